//! The change of a preparation that the agent makes without a new limit or a command.

use crate::{GuestKind, Mib, Remedy, VmId};

/// Memory hotplug is taken back, because Windows does not use its DIMMs.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct DimmsUndone {
    /// The memory that the running guest uses.
    pub has: Mib,
}

impl DimmsUndone {
    /// The line that continues the name of `vm`.
    pub fn sentence(self, vm: VmId) -> String {
        let has = self.has;
        format!(
            "Windows does not use its DIMMs, and has only {has}. The undo of its memory hotplug is pending; {step}",
            step = Remedy::PowerCycle.step(GuestKind::Qemu, vm)
        )
    }
}
