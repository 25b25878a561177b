//! The two kinds of guest of Proxmox VE.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::VmId;

/// The kind of a guest, as in the API of Proxmox VE. VMs and containers share one number range.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    schemars::JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum GuestKind {
    /// A virtual machine. This is the default because older files contain only VMs.
    #[default]
    Qemu,
    Lxc,
}

impl GuestKind {
    /// The word of Proxmox VE's API: `qemu` or `lxc`.
    pub fn key(self) -> &'static str {
        match self {
            Self::Qemu => "qemu",
            Self::Lxc => "lxc",
        }
    }

    /// The word for a guest in a sentence: `VM` or `container`.
    pub fn noun(self) -> &'static str {
        match self {
            Self::Qemu => "VM",
            Self::Lxc => "container",
        }
    }

    /// The step that applies the pending options of a guest.
    pub fn restart(self) -> &'static str {
        match self {
            Self::Qemu => "power cycle",
            Self::Lxc => "restart",
        }
    }

    /// The number of a guest in a table, where containers are marked: `101`, `CT 200`.
    pub fn number(self, vm: VmId) -> String {
        match self {
            Self::Qemu => vm.to_string(),
            Self::Lxc => format!("{self} {vm}"),
        }
    }

    /// The program of Proxmox VE that changes guests of this kind.
    pub fn program(self) -> &'static str {
        match self {
            Self::Qemu => "qm",
            Self::Lxc => "pct",
        }
    }
}

impl fmt::Display for GuestKind {
    /// `VM` or `CT`, as in Proxmox VE's own messages (AbstractConfig.pm: guest_type).
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Qemu => "VM",
            Self::Lxc => "CT",
        })
    }
}
