//! Removes what a user of the API may not see from the report of `check-config`.

use super::ConfigReport;
use vm_autoscale_config::Scalar;
use vm_autoscale_model::{Settings, Subject, Viewer, VmPattern};

/// Restricts `report` to what `viewer` may see. A file with faults has no `settings`.
pub(super) fn restrict(report: &mut ConfigReport, settings: Option<&Settings>, viewer: &Viewer) {
    if let Some(cluster) = &mut report.cluster {
        cluster.text = if viewer.secrets { cluster.text } else { None };
    }
    if viewer.sees(&Subject::Unknown) {
        return;
    }
    // A fault quotes the file, so only its place remains.
    report.error = report.error.as_ref().map(|_| Viewer::HIDDEN.to_owned());
    report.overridden.clear();
    for fault in report.faults.iter_mut().chain(&mut report.warnings) {
        fault.path.clear();
        fault.hint = None;
        Viewer::HIDDEN.clone_into(&mut fault.message);
    }
    let Some(Settings { select, hooks, .. }) = settings else {
        return;
    };
    for (name, _) in hooks.iter().filter(|(_, of)| !viewer.sees_guest(of.vm)) {
        let key = format!("hooks.{name}");
        report.effective.retain(|setting| setting.key != key);
    }
    for setting in &mut report.effective {
        match setting.key.as_str() {
            "select.vms" => setting.value = visible(&select.vms, viewer),
            "select.exclude" => setting.value = visible(&select.exclude, viewer),
            _ => {}
        }
    }
}

/// The list of the `patterns` that name no hidden guest, in the notation of the file.
fn visible(patterns: &[VmPattern], viewer: &Viewer) -> String {
    let kept = patterns.iter().filter(|pattern| match pattern {
        VmPattern::Ids(first, last) => viewer.sees_guest(*first) && viewer.sees_guest(*last),
        VmPattern::Name(_) => false,
        VmPattern::Pool(_) | VmPattern::Tag(_) => true,
    });
    format!("[{}]", kept.map(Scalar::show).collect::<Vec<_>>().join(", "))
}
