//! Removes what a user of the API may not see from the report of `doctor`.

use super::{DoctorReport, Summary};
use vm_autoscale_model::{Finding, Subject, Viewer};

impl DoctorReport {
    /// Keeps the guests and the findings that `viewer` may see. The summary then counts only these.
    pub(crate) fn restrict(&mut self, viewer: &Viewer) {
        // The user of a guest must learn why the guest does not change.
        for finding in &mut self.attention {
            if finding.about == Subject::Pause && !viewer.sees(&Subject::Pause) {
                *finding = Finding::new(Subject::Agent, "An administrator has paused the agent");
            }
        }
        self.node.retain(|check| viewer.sees(&check.about));
        self.vms.retain(|vm| viewer.sees_guest(vm.vmid));
        let of_vms = self.vms.iter_mut().flat_map(|vm| [&mut vm.faults, &mut vm.attention]);
        for findings in of_vms.chain([&mut self.notes, &mut self.attention]) {
            findings.retain(|finding| viewer.sees(&finding.about));
        }
        self.summary = Summary::count(&self.node, &self.attention, &self.vms);
    }
}
