//! An old qemu-server applies pending values when it resumes a hibernated VM, and QEMU then refuses the saved state. So ours wait in the
//! record while the VM is hibernated. Its lock keeps everybody else from editing it meanwhile.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Preparation, Record};
use vm_autoscale_options::OwnArgs;
use vm_autoscale_options::advice::deflation;
use vm_autoscale_options::config_file::ConfigLines;

/// The pending values that were taken out.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Withheld {
    /// `None` is a pending deletion.
    values: BTreeMap<String, Option<String>>,
    args: Option<OwnWords>,
}

/// Our part of a pending `args`. The rest is in the active line, and can hold secrets.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct OwnWords {
    /// The words of [`OwnArgs`].
    device: Option<String>,
    deflates: bool,
}

impl Preparation<'_> {
    /// Whether pending values wait in the record.
    pub fn is_withheld(&self) -> bool {
        self.record.withheld.is_some()
    }

    /// The record and the lines of the VM without our pending values; `None` if it has none. Store the record first.
    pub fn withhold(&self) -> Option<(Record, ConfigLines)> {
        let before = self.file.lines;
        let config = self.file.config;
        let mut lines = before.clone();
        let mut withheld = Withheld::default();
        for name in &config.pending {
            let value = before.at_next_start(name);
            if name == "args" && self.record.awaited.has_own_args(before) {
                withheld.args = Some(OwnWords {
                    device: config.next().own_args().written_to(None),
                    deflates: value.is_some_and(|args| args.contains(deflation::ARGUMENT)),
                });
            } else if name != "args" && self.waits_for(name) {
                withheld.values.insert(name.clone(), value.map(str::to_owned));
            } else {
                continue;
            }
            lines.set_pending(name, before.active(name));
        }
        let record = Record { withheld: Some(Box::new(withheld)), ..self.record.clone() };
        (lines.text() != before.text()).then_some((record, lines))
    }

    /// The record and the lines of the VM with the withheld values; `None` if there are none. Store the lines first.
    pub fn with_withheld(&self) -> Option<(Record, ConfigLines)> {
        let mut record = self.record.clone();
        let mut lines = self.file.lines.clone();
        let withheld = record.withheld.take()?;
        for (name, value) in &withheld.values {
            lines.set_pending(name, value.as_deref());
        }
        if let Some(OwnWords { device, deflates }) = withheld.args {
            let mut change = self.no_change();
            change.own_args = OwnArgs::find(&device.unwrap_or_default()).0;
            change.deflation = record.deflate_on_oom.then_some(deflates);
            lines.set_pending("args", self.args_after(&change).as_deref());
        }
        Some((record, lines))
    }
}
