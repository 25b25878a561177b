//! The text of `rightsize`.

use std::collections::BTreeMap;

use crate::SizesSet;
use vm_autoscale_model::VmId;
use vm_autoscale_present::{power_cycle_due, ranges};

/// The changes of one guest. The command line has them in a table.
pub fn text(set: &SizesSet) -> String {
    let mut text = String::new();
    for (resource, change) in set.changes() {
        let [from, to] = [change.from, change.to].map(|size| resource.amount(size));
        let when = if change.pending { "at the next power cycle" } else { "now" };
        text += &format!("{resource} {from} → {to} {when}.\n");
    }
    text += &remarks([set]);
    if set.done && set.changes().any(|(_, change)| change.pending) {
        text += &power_cycle_due(&[set.vmid]);
    }
    if text.is_empty() {
        text += "Nothing to change.\n";
    }
    text
}

/// The warnings and the reasons, each once with its guests.
pub fn remarks<'a>(guests: impl IntoIterator<Item = &'a SizesSet>) -> String {
    let mut by_remark: BTreeMap<_, Vec<VmId>> = BTreeMap::new();
    for set in guests {
        let left_out = set.left_out.iter();
        let left_out = left_out.map(|it| (format!("Left out, {} of", it.resource), &it.why));
        let warnings = set.warnings.iter();
        for remark in left_out.chain(warnings.map(|it| ("Warning for".to_owned(), it))) {
            by_remark.entry(remark).or_default().push(set.vmid);
        }
    }
    let lines = by_remark.into_iter();
    lines.map(|((label, why), ids)| format!("{label} {}: {why}.\n", ranges(&ids))).collect()
}
