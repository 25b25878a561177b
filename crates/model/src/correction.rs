//! The changes of a preparation that the agent makes without a new limit or a command.

use crate::{Amount, Mib, VmId};

/// One such change.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Correction {
    /// An edit in Proxmox VE is the new configured size, and the VM is prepared for it.
    Resized { from: Amount, to: Amount },
    /// An edit that is not followed has lowered the balloon below the guest's need, and waits for the power cycle instead.
    Deferred { to: Amount },
    /// The memory options are taken back, because the guest has no balloon driver.
    CeilingUndone {
        /// The memory that the running guest keeps.
        until_power_cycle: Option<Mib>,
    },
    /// Memory hotplug is taken back, because Windows does not use its DIMMs.
    DimmsUndone {
        /// The memory that the running guest uses.
        has: Mib,
    },
}

impl Correction {
    /// Whether a preparation is taken back. Only the agent does that, and the admin must learn of it.
    pub fn is_undo(&self) -> bool {
        matches!(self, Self::CeilingUndone { .. } | Self::DimmsUndone { .. })
    }

    /// The line about the `corrections` of one command, which continues the name of `vm`; `None` if there are none.
    pub fn sentence(corrections: &[Self], vm: VmId) -> Option<String> {
        let part = |correction: &Self| {
            match correction {
            Self::Resized { from, to } => format!("the edit in Proxmox VE sets the configured {} to {to} (was {from})", to.resource()),
            Self::Deferred { to } => format!("the guest needs more than the {to} of the edit in Proxmox VE, so it keeps its memory until its next power cycle"),
            Self::CeilingUndone { until_power_cycle: None } => "its balloon driver has not answered, so the agent has taken its memory ceiling back".to_owned(),
            Self::CeilingUndone { until_power_cycle: Some(ceiling) } => format!(
                "its balloon driver has not answered, so the guest can take its whole ceiling of {ceiling}. The undo of its memory options is \
                 pending; run `qm reboot {vm}`"
            ),
            Self::DimmsUndone { has } => format!(
                "Windows does not use its DIMMs, and has only {has}. The undo of its memory hotplug is pending; run `qm reboot {vm}`"
            ),
        }
        };
        Some(match corrections {
            [] => return None,
            [
                Self::Resized { from, to },
                Self::Resized {
                    from: other_from,
                    to: other_to,
                },
            ] => format!(
                "the edit in Proxmox VE sets the configured size to {to} and {other_to} (was {from} and {other_from})"
            ),
            _ => Vec::from_iter(corrections.iter().map(part)).join("; "),
        })
    }
}
