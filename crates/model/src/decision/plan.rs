//! The result of a decision: the changes, and a verdict for every managed guest and resource.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    Allow, Amount, KnownPeak, LiveSizes, MemoryAccount, Method, Mib, Missing, Moment, NodeName,
    Outlook, ProgramQuestion, Reading, Reason, Resource, Safeguards, SizeBound, SizeOption,
    SizeValue, Upkeep, VmId, VmName,
};

/// The changes and verdicts of one tick.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Plan {
    /// The time of the decision.
    pub at: Moment,
    /// The changes in the order in which they start.
    pub changes: Vec<Change>,
    /// The changes that wait for `apply`. As in `changes`, the sizes are positions of the method, not allocations.
    #[serde(skip)]
    pub recommended: Vec<Change>,
    /// The scale-ups of guests that are under pressure. They can use the reserved slot.
    pub urgent: BTreeSet<(VmId, Resource)>,
    /// The sizes that the agent sets without a command.
    #[serde(skip)]
    pub live: LiveSizes,
    /// The guests that can get more memory, and therefore get visits.
    #[serde(skip)]
    pub watched: BTreeSet<VmId>,
    /// The containers that keep [a gap](crate::gap_above) between their size and their hard limit, each with its maximum.
    #[serde(skip)]
    pub gaps: BTreeMap<VmId, Mib>,
    /// The work beside the changes.
    #[serde(skip)]
    pub upkeep: Upkeep,
    /// The precautions for a time without the agent.
    #[serde(skip)]
    pub safeguards: Safeguards,
    /// The options that people changed by hand, with the time for which the agent keeps them. Each edit appears once.
    pub by_hand: Vec<HeldByHand>,
    /// The memory that guests of the node may use but do not occupy yet.
    pub memory_committed: Mib,
    /// The memory that is free for starting guests; `None` if the available memory is unknown.
    #[serde(skip)]
    pub capacity: Option<MemoryCapacity>,
    /// The node's memory after the changes, for commands; or the reading that is missing for it.
    #[serde(skip)]
    pub account: Result<MemoryAccount, Missing>,
    /// The memory that the node lacks, if it is full.
    #[serde(skip)]
    pub full: Option<FullNode>,
    /// One verdict for every managed guest and resource, also without a change, in the order of both.
    pub verdicts: Vec<Verdict>,
    /// The questions to policy programs. The next decision uses the answers.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub questions: Vec<ProgramQuestion>,
}

impl Plan {
    pub fn is_urgent(&self, change: &Change) -> bool {
        self.urgent.contains(&(change.vm, change.method.resource()))
    }

    /// Marks `change` as not started in this tick because of `why`.
    pub fn postpone(&mut self, change: &Change, why: Reason) {
        let place = self.verdict_index(change.vm, change.method.resource());
        if let Some(verdict) = place.and_then(|place| self.verdicts.get_mut(place)) {
            verdict.target = None;
            verdict.reason = why;
        }
    }

    pub fn verdict(&self, vm: VmId, resource: Resource) -> Option<&Verdict> {
        self.verdicts.get(self.verdict_index(vm, resource)?)
    }

    fn verdict_index(&self, vm: VmId, resource: Resource) -> Option<usize> {
        let key = |verdict: &Verdict| (verdict.vm, verdict.resource);
        self.verdicts.binary_search_by_key(&(vm, resource), key).ok()
    }
}

/// The memory above the reserve that the node has for starts, or lacks.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema,
)]
#[schemars(rename = "MemoryRoom")]
pub struct MemoryCapacity {
    /// The memory that is committed neither to a guest nor to a `make-room` request.
    pub can_start: Mib,
    /// The same after reclaiming all idle memory, within the safe limit of overcommit.
    pub can_start_after_reclaiming: Mib,
    /// The memory that is still missing for starts, `make-room` requests and refused scale-ups.
    pub lacks: Mib,
    /// The part of `lacks` that no VM can give.
    pub lacks_after_reclaiming: Mib,
    /// How far the node is overcommitted, and how far that is safe.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overcommit: Option<crate::Overcommit>,
}

/// A node that has too little memory for its guests.
#[derive(Debug, Clone, PartialEq)]
pub struct FullNode {
    /// The memory that is missing for starts, refused scale-ups, the buffer, and what the node has swapped out.
    pub lacks: Mib,
    /// A migration that would help, if one is known.
    pub migration: Option<Migration>,
}

/// A migration that an admin could start.
#[derive(Debug, Clone, PartialEq)]
pub struct Migration {
    pub vm: VmId,
    pub name: VmName,
    /// The memory that the VM occupies on this node.
    pub frees: Mib,
    /// The node on which the VM fits.
    pub to: NodeName,
}

/// An option that a person changed in a guest's configuration. Changes by pvestatd or by the guest do not count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct ByHand {
    pub vm: VmId,
    pub option: SizeOption,
    pub from: SizeValue,
    pub to: SizeValue,
    /// Whether the value has not changed for a while. Until then the agent keeps the value but does not report it,
    /// because the person may still be editing.
    pub settled: bool,
    /// Whether the agent itself had set the new value lately, so that it does not become the configured value.
    pub was_agents: bool,
}

/// A change by hand that the agent keeps for a while.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct HeldByHand {
    pub change: ByHand,
    /// The duration (`hand_hold`).
    pub hold: Duration,
}

/// One change of one resource of one VM.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Change {
    pub vm: VmId,
    pub name: VmName,
    /// The method.
    #[serde(rename = "lever")]
    pub method: Method,
    /// The position of the method before the change.
    pub from: Amount,
    /// The new position.
    pub to: Amount,
    pub reason: Reason,
}

impl Change {
    /// Whether the change is made although the agent is paused, because it takes back growth.
    pub fn ignores_pause(&self) -> bool {
        matches!(
            self.reason,
            Reason::UnusedGrowth
                | Reason::ReclaimedForNode { cause: Some(crate::ReclaimCause::Pause), .. }
        )
    }

    /// Whether the guest gets more.
    pub fn grows(&self) -> bool {
        self.to.value() > self.from.value()
    }
}

/// The decision about one resource of one guest.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Verdict {
    pub vm: VmId,
    pub name: VmName,
    pub resource: Resource,
    /// The present need.
    pub need: Reading<Amount>,
    /// The present size.
    pub allocation: Reading<Amount>,
    /// The method for this resource, if there is one.
    pub method: Option<Method>,
    /// The minimum, in whole steps of the method.
    pub min: Option<Amount>,
    /// The maximum: from the settings, or the most that the method reaches before a power cycle.
    pub max: Option<Amount>,
    /// The size that the policy wants, before limits, holds and the node's capacity; `None` if the policy did not run.
    pub wanted: Option<Amount>,
    /// The floors and caps that `wanted` includes, in the order in which they apply.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub bounds: Vec<SizeBound>,
    /// The new size in this tick; `None` without a change.
    pub target: Option<Amount>,
    /// The size that the mode `auto` would set; `None` in that mode, or without a change.
    pub recommended: Option<Amount>,
    pub reason: Reason,
    /// Whether the agent has made the guest smaller than its configured size, and the guest needs more or cannot be measured.
    #[serde(skip)]
    pub misses_own_size: bool,
    /// Whether the guest uses all that it has, or is under pressure.
    #[serde(skip)]
    pub is_starved: bool,
    /// Whether the usage of a guest that does not count its OOM kills has just dropped as it does after one.
    #[serde(skip)]
    pub has_inferred_kill: bool,
    /// Whether the guest has ignored the last vCPUs that the agent plugged.
    #[serde(skip)]
    pub leaves_vcpus_offline: bool,
    /// Whether the guest keeps its configured vCPUs, because it has once left one of them offline.
    #[serde(skip)]
    pub keeps_vcpus: bool,
    /// The guest's page cache, if it is too small and does not grow.
    #[serde(skip)]
    pub small_cache: Option<crate::SmallCache>,
    /// The next steps of the policy; `None` if the policy did not run or does not predict them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outlook: Option<Outlook>,
    /// The daily peaks that the policy expects.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub peaks: Vec<KnownPeak>,
    /// The open windows of the guest's schedule.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub windows: Vec<OpenWindow>,
    /// The ranges in which users can set limits.
    #[serde(default, skip_serializing_if = "Allow::is_nothing")]
    pub allow: Allow,
}

/// An open window of a guest's schedule.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct OpenWindow {
    pub name: String,
    /// The time at which the window closes.
    pub until: Moment,
}
