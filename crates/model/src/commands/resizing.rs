//! The answers about the configured size of a guest, and about how far it can grow. Sizes are in cores or MiB.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::report::Resized;
use crate::{GuestKind, Resource, ScalingRange, VmId};

/// The result of `rightsize` or of its undo for one guest.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SizesSet {
    pub vmid: VmId,
    pub kind: GuestKind,
    /// The change of the CPU, in cores.
    pub cpu: Option<Resized>,
    /// The change of the memory, in MiB.
    pub memory: Option<Resized>,
    /// Whether a change was made, and not only shown.
    pub done: bool,
    /// The resources that keep their size although another one was asked for.
    pub left_out: Vec<LeftOut>,
    /// What the admin should know about the changes, one sentence each.
    pub warnings: Vec<String>,
}

/// A resource that keeps its size.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LeftOut {
    pub resource: Resource,
    /// The reason, as the end of a sentence.
    pub why: String,
}

impl SizesSet {
    pub fn unchanged(vmid: VmId, kind: GuestKind) -> Self {
        Self {
            vmid,
            kind,
            cpu: None,
            memory: None,
            done: false,
            left_out: Vec::new(),
            warnings: Vec::new(),
        }
    }

    /// The changes, each with its resource.
    pub fn changes(&self) -> impl Iterator<Item = (Resource, Resized)> {
        let all = Resource::ALL.into_iter().zip([self.cpu, self.memory]);
        all.filter_map(|(resource, change)| Some((resource, change?)))
    }
}

/// How far a guest can grow towards its maximums.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GuestReach {
    /// In cores; null unless the maximum is above the configured size.
    pub cpu: Option<Reach>,
    /// The same in MiB.
    pub memory: Option<Reach>,
    /// Whether `prepare` has options to set for the limits.
    pub needs_prepare: bool,
    /// The reasons why `prepare` sets no more, one sentence each.
    pub not_advised: Vec<String>,
    /// The requested and the reachable range of each resource.
    #[serde(default)]
    pub ranges: Vec<ScalingRange>,
}

/// How far one resource can grow.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Reach {
    /// The configured size.
    pub size: f64,
    /// The maximum of the limits.
    pub maximum: f64,
    /// The most that the running guest can get; null if the VM is stopped, or this is unknown.
    pub now: Option<f64>,
    /// The most that the guest can get after `prepare` and a power cycle.
    pub prepared: f64,
}

impl GuestReach {
    /// The resources whose maximum is above the configured size.
    pub fn resources(&self) -> impl Iterator<Item = (Resource, Reach)> {
        let all = Resource::ALL.into_iter().zip([self.cpu, self.memory]);
        all.filter_map(|(resource, reach)| Some((resource, reach?)))
    }
}
