//! The next step for an admin. Whatever finds a gap returns one of these, and this file has their commands and their words.

use std::fmt::Display;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    ADD_UDEV_RULE, Amount, CONFIG_FILE, CPU_LIMIT_COSTS, GuestKind, Resource, VmId, range_command,
    range_section,
};

/// The next step for a guest.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "code", rename_all = "snake_case")]
pub enum Remedy {
    /// Stop the guest and start it, which applies its pending options.
    PowerCycle,
    /// Let the agent prepare the guest for its limits by itself.
    AllowPreparation,
    /// Prepare it once.
    Prepare,
    /// Set all options that `prepare` advises, which also repairs a VM that would not start.
    Repair,
    /// Prepare the guest for higher maximums.
    Range {
        /// The new maximums.
        maximums: Vec<Amount>,
    },
    /// Raise a maximum that is below the configured size.
    RaiseMaximum {
        /// The resource of that maximum.
        resource: Resource,
    },
    /// Scale the CPU by a limit instead of vCPUs.
    UseCpuLimit,
    /// Make the guest bring new vCPUs online.
    AddUdevRule,
    /// Scale the memory by the balloon instead of virtio-mem.
    UseBalloon,
    /// Lower a `memory` that the node cannot back.
    LowerCeiling,
    /// Let the other VMs give up their idle memory.
    ShareMemory,
    /// Take another VM out of the hands of pvestatd.
    EndAutoBallooning {
        /// That VM.
        vmid: VmId,
    },
    /// Take load off the node.
    FreeMemory,
    /// Make the recommended change.
    Apply,
    /// End the pause.
    Resume {
        /// Whether the whole cluster is paused.
        cluster: bool,
    },
    /// Restore the configured size.
    Release,
    /// Scale a released guest again.
    Manage,
    /// Give the guest another fixed size.
    Rightsize,
    /// Restore the size from before `rightsize`.
    UndoRightsize,
}

impl Remedy {
    /// The command for the node's shell; `None` if the step is an edit of the file, or is taken elsewhere.
    pub fn command(&self, kind: GuestKind, vm: impl Display) -> Option<String> {
        Some(match self {
            Self::PowerCycle => format!("{} reboot {vm}", kind.program()),
            Self::Prepare => range_command(kind, vm, &[]),
            Self::Repair => format!("vm-autoscale prepare {vm} --yes"),
            Self::Range { maximums } => range_command(kind, vm, maximums),
            Self::UseCpuLimit => {
                format!("vm-autoscale manage {vm} --prepare --cpu-method cpulimit")
            }
            Self::LowerCeiling => format!("qm set {vm} --memory MIB"),
            Self::EndAutoBallooning { vmid } => format!("qm set {vmid} --delete balloon"),
            Self::Apply => format!("vm-autoscale apply {vm}"),
            Self::Resume { cluster: false } => "vm-autoscale resume".to_owned(),
            Self::Resume { cluster: true } => "vm-autoscale resume --cluster".to_owned(),
            Self::Release => format!("vm-autoscale release {vm}"),
            Self::Manage => format!("vm-autoscale manage {vm}"),
            Self::Rightsize => format!("vm-autoscale rightsize {vm}"),
            Self::UndoRightsize => format!("vm-autoscale rightsize {vm} --undo"),
            Self::AllowPreparation
            | Self::RaiseMaximum { .. }
            | Self::AddUdevRule
            | Self::UseBalloon
            | Self::ShareMemory
            | Self::FreeMemory => return None,
        })
    }

    /// The step as a clause without a capital letter or a full stop, such as "run `qm reboot 101`".
    pub fn step(&self, kind: GuestKind, vm: impl Display) -> String {
        let command = self.command(kind, &vm).unwrap_or_default();
        match self {
            Self::PowerCycle | Self::Prepare | Self::Repair | Self::Apply | Self::Resume { .. } | Self::Manage => format!("run `{command}`"),
            Self::AllowPreparation => "set `prepare: true` for it".to_owned(),
            Self::Range { maximums } => format!("add `{}` to {CONFIG_FILE}", range_section(kind, vm, maximums)),
            Self::RaiseMaximum { resource } => format!("raise {}.max, for example to 200%", resource.key()),
            Self::UseCpuLimit => format!("`{command}` needs nothing in the guest, but {CPU_LIMIT_COSTS}"),
            Self::AddUdevRule => format!("run this in the guest: `{ADD_UDEV_RULE}`"),
            Self::UseBalloon => "set `memory.method: balloon`, which works without that".to_owned(),
            Self::LowerCeiling => format!("migrate a VM, or lower the ceiling with `{command}`"),
            Self::ShareMemory => "select the other VMs and give them `memory: {min: 50%}`, so that they share their idle memory, or migrate a VM".to_owned(),
            Self::EndAutoBallooning { vmid } => format!("select VM {vmid} and give it `memory: {{min: 50%}}`, or turn its auto-ballooning off with `{command}`"),
            Self::FreeMemory => "migrate a VM, give one a smaller size, or raise the limits under `host`".to_owned(),
            Self::Release => format!("run `{command}` to restore the configured size"),
            Self::Rightsize => format!("run `{command}` to see a larger fixed size"),
            Self::UndoRightsize => format!("run `{command}` to restore the previous size"),
        }
    }

    /// The same at the beginning of a sentence.
    pub fn sentence(&self, kind: GuestKind, vm: impl Display) -> String {
        let mut step = self.step(kind, vm);
        step[..1].make_ascii_uppercase();
        step
    }
}
