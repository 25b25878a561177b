//! The fields of the commands. One struct is the request of the command line, the body of its route, and a part of its record.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{ExpectedChange, Mib, Resource, VmId};

/// Opts a guest in. Its route has the fields of `limits` at the top level.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Manage {
    /// The profile for the VM, if one is given.
    pub profile: Option<String>,
    /// The limits for the guest.
    #[serde(default, skip_serializing_if = "crate::AdminLimits::is_empty")]
    pub limits: crate::AdminLimits,
    /// The guest was selected together with others, so it keeps its configured size unless it has a maximum.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_group: bool,
    /// Also prepare the VM for these limits.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub prepare: bool,
    /// Only show the result.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
}

/// Gives a VM the options with which it can grow, or takes them back.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "PrepareBody")]
pub struct Prepare {
    /// Only show the settings.
    #[serde(default)]
    pub dry_run: bool,
    /// Undo the preparation. Cannot be combined with other fields.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub undo: bool,
    /// Also add `deflate-on-oom` to `args`; only for root@pam.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deflate_on_oom: bool,
    /// Only the settings that the limits of the VM need, as the command does for several guests.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub only_needed: bool,
}

/// Changes the configured size of a guest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RightsizeBody")]
pub struct Rightsize {
    /// The new number of cores.
    pub cpu: Option<u32>,
    /// The new memory, in MiB.
    pub memory: Option<Mib>,
    /// Only show the result.
    #[serde(default)]
    pub dry_run: bool,
}

/// Brings back the configured size from before `rightsize`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "UndoRightsizeBody")]
pub struct UndoRightsize {
    /// Only this resource.
    pub resource: Option<Resource>,
    /// Only show the result.
    #[serde(default)]
    pub dry_run: bool,
}

/// Restores the configured size of a guest, and stops managing it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ReleaseBody")]
pub struct Release {
    /// Restore the configured memory even if the node has too little free. Needs Sys.Modify on /.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
    /// Also revert the options that `prepare` has set, as `release --undo-prepare` does. Needs the privileges of `prepare`.
    #[serde(default, skip_serializing)]
    pub undo_prepare: bool,
    /// Only show the warnings.
    #[serde(default, skip_serializing)]
    pub dry_run: bool,
}

/// Asks the agent of a guest's node to release it. The request waits for an agent that does not run.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ReleaseBody", inline)]
pub struct RemoteRelease {
    pub vmid: VmId,
    /// Also give back memory that the guest's node does not have.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// Frees memory for the start of a guest, and holds it for some minutes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "RoomBody", inline)]
pub struct MakeRoom {
    /// The guest that is to start on this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vmid: Option<VmId>,
    /// MiB; without this field, the memory of the guest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory: Option<Mib>,
}

/// Makes the recommended changes of a guest whose mode is not `auto`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ApplyBody")]
pub struct Apply {
    /// Only this resource.
    pub resource: Option<Resource>,
    /// The changes that the caller has seen; others are not carried out.
    #[serde(default)]
    pub expect: Vec<ExpectedChange>,
}
