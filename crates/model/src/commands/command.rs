//! The commands that a person can give to the agent, and their results.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Amount, Cores, Mib, Moment, RequestedLimits, Resource, VmId, order, sanitize};

/// The longest reason that a user can give with a command, in characters.
pub const REASON_MAX: usize = 200;

/// The user or program that sent a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(from = "String", into = "String")]
pub enum Actor {
    Agent,
    /// The root user of the node, as Proxmox VE writes it.
    Root,
    /// A user or an API token of Proxmox VE: `alice@pve`, `alice@pve!ci`.
    Pve(String),
    /// A hook of the configuration, by its name.
    Hook(String),
}

impl From<String> for Actor {
    fn from(name: String) -> Self {
        match name.as_str() {
            "vm-autoscale" => Self::Agent,
            "root@pam" => Self::Root,
            // The name of a user of Proxmox VE has no space.
            _ => match name.strip_prefix("hook ") {
                Some(hook) => Self::Hook(sanitize(hook, 100)),
                None => Self::Pve(sanitize(&name, 100)),
            },
        }
    }
}

impl From<Actor> for String {
    fn from(actor: Actor) -> Self {
        actor.to_string()
    }
}

impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Agent => f.pad("vm-autoscale"),
            Self::Root => f.pad("root@pam"),
            Self::Pve(name) => f.pad(name),
            Self::Hook(name) => f.pad(&format!("hook {name}")),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
#[derive(strum::Display)]
#[strum(serialize_all = "lowercase")]
pub enum PauseScope {
    /// The VMs of this node.
    Node,
    /// The VMs of every node of the cluster.
    Cluster,
}

/// A recommendation as the caller of `apply` has read it.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct ExpectedChange {
    /// The allocation before the change.
    pub from: Amount,
    /// The allocation after the change.
    pub to: Amount,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(tag = "command", rename_all = "snake_case")]
pub enum Command {
    /// Change no VM until `resume`.
    Pause {
        scope: PauseScope,
        /// The reason of the admin; may be empty.
        reason: String,
    },
    Resume {
        scope: PauseScope,
    },
    /// Read the configuration again.
    Reload,
    /// Replace the configuration of the cluster.
    Configure {
        /// The new configuration. It is not stored in any record.
        #[serde(skip)]
        text: String,
        /// The SHA-256 of the configuration that the caller read; `None` if there was none.
        digest: Option<String>,
    },
    /// Make the recommended changes of a VM whose mode is not `auto`.
    Apply {
        vmid: VmId,
        #[serde(flatten)]
        order: order::Apply,
    },
    /// Opt a VM in by adding a tag.
    Manage {
        vmid: VmId,
        #[serde(flatten)]
        order: order::Manage,
    },
    /// Prepare a VM for larger sizes: hot-plug, NUMA, a higher ceiling.
    Prepare {
        vmid: VmId,
        #[serde(flatten)]
        order: order::Prepare,
    },
    /// Change the configured size of a guest.
    Rightsize {
        vmid: VmId,
        #[serde(flatten)]
        order: order::Rightsize,
    },
    /// Bring back the configured size from before `rightsize`.
    UndoRightsize {
        vmid: VmId,
        #[serde(flatten)]
        order: order::UndoRightsize,
    },
    /// Restore the VM's own settings and stop managing the VM.
    Release {
        vmid: VmId,
        #[serde(flatten)]
        order: order::Release,
    },
    /// Cancel a release that is not finished.
    CancelRelease {
        vmid: VmId,
    },
    /// Ask the agent of a VM's node to release the VM. The request waits for an agent that does not run.
    OrderRelease(order::RemoteRelease),
    /// Free memory for the start of a guest, and hold it for some minutes.
    MakeRoom(order::MakeRoom),
    /// Give a VM at least a certain size for a limited time.
    Hint {
        vmid: VmId,
        /// The smallest size of one or both resources.
        at_least: Vec<Amount>,
        #[serde(with = "crate::seconds")]
        #[schemars(with = "crate::schema::Seconds")]
        lasts: Duration,
        /// The expected event; may be empty.
        reason: String,
        /// See [`Hint::name`](crate::Hint).
        #[serde(default)]
        name: String,
    },
    /// Withdraw hints before they end.
    Withdraw {
        vmid: VmId,
        /// Only hints for this resource.
        resource: Option<Resource>,
        /// Only hints with this name.
        name: Option<String>,
        /// Only hints of this user.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        by: Option<Actor>,
    },
    /// Set limits for a guest, in place of earlier ones for the same resource.
    Limit {
        vmid: VmId,
        /// The limits in cores.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        cpu: Option<RequestedLimits<Cores>>,
        /// The limits in MiB.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        memory: Option<RequestedLimits<Mib>>,
        /// The end of the limits; `None` if they have no end.
        until: Option<Moment>,
    },
    /// Remove the limits that users set.
    Unlimit {
        vmid: VmId,
        /// Only the limits of this resource.
        resource: Option<Resource>,
    },
}

impl Command {
    /// The VM of the command; `None` if the command concerns no single VM.
    pub fn vm(&self) -> Option<VmId> {
        match self {
            Self::Apply { vmid, .. }
            | Self::Manage { vmid, .. }
            | Self::Prepare { vmid, .. }
            | Self::Rightsize { vmid, .. }
            | Self::UndoRightsize { vmid, .. }
            | Self::Release { vmid, .. }
            | Self::CancelRelease { vmid }
            | Self::OrderRelease(order::RemoteRelease { vmid, .. })
            | Self::Hint { vmid, .. }
            | Self::Withdraw { vmid, .. }
            | Self::Limit { vmid, .. }
            | Self::Unlimit { vmid, .. } => Some(*vmid),
            Self::MakeRoom(order) => order.vmid,
            Self::Pause { .. } | Self::Resume { .. } | Self::Reload | Self::Configure { .. } => {
                None
            }
        }
    }

    pub fn is_dry_run(&self) -> bool {
        match self {
            Self::Manage { order, .. } => order.dry_run,
            Self::Prepare { order, .. } => order.dry_run,
            Self::Release { order, .. } => order.dry_run,
            Self::Rightsize { order, .. } => order.dry_run,
            Self::UndoRightsize { order, .. } => order.dry_run,
            _ => false,
        }
    }

    /// The name of the command: `pause`, `cluster pause`, `apply`.
    pub fn name(&self) -> &'static str {
        use PauseScope::{Cluster, Node};
        match self {
            Self::Pause { scope: Node, .. } => "pause",
            Self::Pause { scope: Cluster, .. } => "cluster pause",
            Self::Resume { scope: Node } => "resume",
            Self::Resume { scope: Cluster } => "cluster resume",
            Self::Reload => "reload",
            Self::Configure { .. } => "configure",
            Self::Apply { .. } => "apply",
            Self::Manage { .. } => "manage",
            Self::Prepare { .. } => "prepare",
            Self::Rightsize { .. } => "rightsize",
            Self::UndoRightsize { .. } => "undo rightsize",
            Self::Release { .. } => "release",
            Self::CancelRelease { .. } => "cancel release",
            Self::OrderRelease { .. } => "request release",
            Self::MakeRoom { .. } => "make room",
            Self::Hint { .. } => "hint",
            Self::Withdraw { .. } => "withdraw hint",
            Self::Limit { .. } => "set limits",
            Self::Unlimit { .. } => "remove limits",
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
#[derive(strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum CommandOutcome {
    Done,
    /// The command is not finished. The agent tries again.
    Waiting,
    /// The agent refused the command and changed nothing.
    Refused,
    Failed,
}

impl CommandOutcome {
    /// The name of the result, also in the journal field `OUTCOME`.
    pub fn word(self) -> &'static str {
        self.into()
    }
}

/// A command and its result, for the journal and the history.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct CommandRecord {
    /// The command's number, unique on the node.
    pub id: u64,
    pub by: Actor,
    /// The command.
    pub order: Command,
    pub outcome: CommandOutcome,
    /// The changes, or the reason for the failure; may be empty.
    pub detail: String,
    /// Whether the command has left options that wait for a power cycle.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_pending: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_reads_back_from_its_json_form() {
        let record = CommandRecord {
            id: 7,
            by: Actor::Root,
            order: Command::Apply {
                vmid: "101".parse().unwrap(),
                order: order::Apply {
                    resource: Some(Resource::Cpu),
                    expect: vec![ExpectedChange {
                        from: Resource::Cpu.amount(1.0),
                        to: Resource::Cpu.amount(4.0),
                    }],
                },
            },
            outcome: CommandOutcome::Done,
            detail: String::new(),
            is_pending: true,
        };
        let json = serde_json::to_string(&record).unwrap();
        assert_eq!(serde_json::from_str::<CommandRecord>(&json).unwrap(), record);
    }
}
