//! The result of `vm-autoscale report`: the need of every guest, compared with its present size.

mod advice;
mod shortage;
pub(crate) mod sizing;

use std::cmp::Reverse;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::failover::{Failover, MoreGuests};
use crate::{GuestKind, Mib, Moment, NodeName, Resource, VmId, VmName};
pub use advice::{HISTORY_FOR_LESS, NoAdvice, RIGHTSIZE_WATCHED, Resized, Rightsized};
pub use shortage::{MANY_CACHE_MISSES, PressureEvent, PressureKind, is_full};

/// The needs of the guests of one or more nodes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NeedReport {
    /// The time of the report.
    pub at: Moment,
    /// The nodes whose guests are listed.
    pub nodes: Vec<NodeName>,
    /// The nodes that were asked and gave no report.
    pub unanswered: Vec<UnansweredNode>,
    /// The sums of the listed guests.
    pub totals: NeedTotals,
    /// The guests, the most urgent first.
    pub guests: Vec<GuestNeed>,
    /// Remarks about the data, as sentences. They name no guest.
    pub notes: Vec<String>,
    /// Whether the cluster can lose a node. Only a report of a cluster has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failover: Option<Failover>,
    /// The further guests that fit. Only a report of whole nodes has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub more_guests: Option<MoreGuests>,
    /// How far each node with a running agent is overcommitted. Only a report of whole nodes has it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overcommit: Vec<NodeOvercommit>,
}

/// How far a node is overcommitted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeOvercommit {
    pub node: NodeName,
    pub memory: crate::Overcommit,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnansweredNode {
    pub node: NodeName,
    pub why: String,
}

/// The sums of a report.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NeedTotals {
    pub guests: usize,
    pub starved: usize,
    /// The memory of the guests that are not stopped.
    pub memory_mib: Mib,
    /// The memory that oversized guests have above the recommended sizes.
    pub excess_mib: Mib,
    /// The part of `excess_mib` that the guests occupy, which their nodes would get back.
    pub freed_mib: Mib,
    /// The part of `freed_mib` that needs no power cycle.
    pub freed_live_mib: Mib,
    /// The part of `freed_mib` that `rightsize` would free today. The rest is provisional, or pending already.
    #[serde(default)]
    pub freed_advised_mib: Mib,
}

/// How a size compares with the need, the most urgent first.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    JsonSchema,
    strum::Display,
    strum::VariantArray,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum SizeVerdict {
    /// The guest needs more than it has now, or often needs more than it can get.
    Starved,
    /// Much less memory would be enough.
    Oversized,
    /// The guest uses almost no CPU. It can be oversized as well: see the verdict about its memory.
    Idle,
    /// The need cannot be measured, or the guest is excluded.
    #[default]
    Unknown,
    /// The size suits the need.
    Fits,
    /// The guest does not run.
    Stopped,
}

/// The need of one guest.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct GuestNeed {
    pub vmid: VmId,
    pub kind: GuestKind,
    pub name: VmName,
    pub node: NodeName,
    pub pool: Option<String>,
    pub tags: Vec<String>,
    /// Whether the guest has opted in.
    pub managed: bool,
    /// Whether `select.exclude` or the tag `no-autoscale` excludes the guest. It then gets no verdict and no advice.
    #[serde(default)]
    pub excluded: bool,
    /// Whether it has options that `prepare --undo` takes back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub prepared: bool,
    /// The verdict about the whole guest.
    pub verdict: SizeVerdict,
    /// The CPU, in cores.
    pub cpu: ResourceNeed,
    /// The memory, in MiB. The need excludes page cache.
    pub memory: ResourceNeed,
    /// The memory that the node would get back at the recommended size.
    pub freed_mib: Mib,
    /// The part of `freed_mib` that needs no power cycle.
    pub freed_live_mib: Mib,
    /// The options of the size that wait for a power cycle.
    pub pending: Vec<String>,
    /// What `rightsize` has changed and can undo.
    #[serde(default)]
    pub rightsized: Option<Rightsized>,
    /// The commands that an admin can run next on the node of the guest. They are alternatives.
    pub next: Vec<NextCommand>,
}

/// The need of one resource, in cores or MiB. An unknown value is null.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ResourceNeed {
    pub verdict: SizeVerdict,
    /// The present size.
    pub has: Option<f64>,
    /// The configured size. It differs from `has` only if the agent has changed the guest.
    pub configured: Option<f64>,
    /// The part of `configured` that `prepare` has added, because the ceiling costs the guest as much.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overhead: Option<f64>,
    /// Whether the guest is managed, and its next power cycle raises its ceiling.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ceiling_is_pending: bool,
    /// The present need.
    pub now: Option<f64>,
    /// The memory that the guest occupies on its node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub occupied: Option<f64>,
    /// The CPU of the busiest minute, or the highest reading of the memory.
    pub peak: Option<f64>,
    /// The peak from before the last 30 days, if it is higher than all later ones.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier_peak: Option<EarlierPeak>,
    /// The recommended size. A guest whose peak fits its configured size keeps that size, and a VM at least half of its memory.
    pub size: Option<f64>,
    /// The size that `rightsize` would set: `size`, if it is worth a change and there is enough data.
    #[serde(default)]
    pub advised: Option<f64>,
    /// The reason why `advised` is null, unless the guest simply fits, is stopped, cannot be measured or is `left_out`.
    #[serde(default)]
    pub no_advice: Option<NoAdvice>,
    /// The reason why `rightsize` would not set the recommended size now, as a sentence. `advised` is null then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub left_out: Option<String>,
    /// The peak with headroom, and no less than the pressure events and the minimum allow, even if a change to it is not worth while.
    #[serde(default)]
    pub least: Option<f64>,
    /// The minimum in the settings of the guest, if it is above the peak with headroom.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub minimum: Option<f64>,
    /// The OOM kills that the kernel has counted since the start of the guest, if `signs` has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unseen_kills: Option<u64>,
    /// Whether the guest needs more, and no preparation would let the agent add it while the guest runs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cannot_grow: bool,
    /// The maximum in the settings of the guest, if one is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub maximum: Option<f64>,
    /// The maximum that lets a starved or nearly full guest grow, never below `maximum`; null if it can grow far enough,
    /// or no maximum helps.
    #[serde(default)]
    pub grow_to: Option<f64>,
    /// The pressure events of the last 30 days, the gravest first. Each kind appears once, with its largest size unless
    /// it lasts.
    #[serde(default)]
    #[serde(rename = "signs")]
    pub pressure_events: Vec<PressureEvent>,
    /// Whether the guest has almost no page cache, so that its need can be a cache of its own, such as the ZFS ARC.
    #[serde(default)]
    pub may_be_cache: bool,
    /// The source of `peak`.
    pub peak_source: Option<PeakSource>,
    /// The time that the data covers, in days.
    pub days: f64,
    /// Whether the data covers less than a week. No smaller size is advised then.
    pub provisional: bool,
    /// The time from which a provisional size holds, if the guest and the agent keep running.
    #[serde(default)]
    pub holds_from: Option<Moment>,
    /// The time in which the guest used nearly all that it had, in hours.
    pub full_hours: f64,
    /// The sources that could not be read, as sentences.
    pub missing: Vec<String>,
    /// The start of `chart`.
    pub from: Option<Moment>,
    /// The peaks of equal spans, from `from` to the time of the report.
    pub chart: Vec<Option<f64>>,
}

/// A peak from before the last 30 days. It prevents a smaller size, but never leads to a larger one.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct EarlierPeak {
    /// The day of the peak.
    pub at: Moment,
    /// The size that is enough without this peak and all others of that age, in cores or MiB.
    pub size_without: f64,
}

/// The source of a peak.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, strum::Display)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum PeakSource {
    /// The records of Proxmox VE.
    Records,
    /// The samples of the agent.
    Samples,
    /// Only the present reading.
    Now,
}

/// A command that a report suggests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NextCommand {
    pub command: String,
    pub effect: String,
}

impl NeedReport {
    pub fn new(at: Moment, node: NodeName, guests: Vec<GuestNeed>) -> Self {
        let mut report = Self {
            at,
            nodes: vec![node],
            unanswered: Vec::new(),
            totals: NeedTotals::default(),
            guests,
            notes: Vec::new(),
            failover: None,
            more_guests: None,
            overcommit: Vec::new(),
        };
        report.sort_and_sum();
        report
    }

    /// Keeps the guests for which `keep` is true. The totals then cover only these, and the answers about whole nodes
    /// are removed.
    pub fn retain(&mut self, keep: impl FnMut(&GuestNeed) -> bool) {
        self.guests.retain(keep);
        (self.failover, self.more_guests, self.overcommit) = Default::default();
        self.sort_and_sum();
    }

    /// Sets the figures about overcommit of `node`, from the `capacity` in the state of its agent.
    pub fn set_overcommit(&mut self, node: &NodeName, capacity: Option<crate::MemoryCapacity>) {
        self.overcommit.retain(|it| it.node != *node);
        let node = node.clone();
        let figures = capacity.and_then(|capacity| capacity.overcommit);
        self.overcommit.extend(figures.map(|memory| NodeOvercommit { node, memory }));
        self.overcommit.sort_by(|a, b| a.node.cmp(&b.node));
    }

    /// Adds the report of other nodes.
    pub fn add(&mut self, other: Self) {
        self.nodes.extend(other.nodes);
        self.nodes.sort();
        self.unanswered.extend(other.unanswered);
        self.guests.extend(other.guests);
        self.notes.extend(other.notes);
        self.overcommit.extend(other.overcommit);
        self.sort_and_sum();
    }

    pub fn guest(&self, vm: VmId) -> Option<&GuestNeed> {
        self.guests.iter().find(|guest| guest.vmid == vm)
    }

    /// The number of guests that are shown with `verdict`.
    pub fn count(&self, verdict: SizeVerdict) -> usize {
        self.guests.iter().filter(|guest| guest.shown_verdict() == verdict).count()
    }

    /// Orders the guests and computes the totals, after a change of `guests`.
    pub fn sort_and_sum(&mut self) {
        self.guests.sort_by_key(|guest| {
            // The gain alone orders the guests that have too much.
            let urgency = match guest.verdict {
                SizeVerdict::Idle => SizeVerdict::Oversized,
                other => other,
            };
            (urgency, Reverse((guest.freed_mib, guest.excess())), guest.vmid)
        });
        let running = || self.guests.iter().filter(|g| g.verdict != SizeVerdict::Stopped);
        self.totals = NeedTotals {
            guests: self.guests.len(),
            starved: self.count(SizeVerdict::Starved),
            memory_mib: running().filter_map(|g| g.memory.has).map(Mib::from_f64).sum(),
            excess_mib: running().map(GuestNeed::excess).sum(),
            freed_mib: running().map(|g| g.freed_mib).sum(),
            freed_live_mib: running().map(|g| g.freed_live_mib).sum(),
            freed_advised_mib: running()
                .filter(|g| g.memory.advised.is_some())
                .map(|g| g.freed_mib)
                .sum(),
        };
    }
}

impl GuestNeed {
    pub fn resource(&self, resource: Resource) -> &ResourceNeed {
        match resource {
            Resource::Cpu => &self.cpu,
            Resource::Memory => &self.memory,
        }
    }

    /// The verdict under which screens count the guest: an idle guest with too much memory is oversized.
    pub fn shown_verdict(&self) -> SizeVerdict {
        match (self.verdict, self.memory.verdict) {
            (SizeVerdict::Idle, SizeVerdict::Oversized) => SizeVerdict::Oversized,
            (verdict, _) => verdict,
        }
    }

    /// The verdict on a screen, which can also be `excluded` or `oversized (idle)`.
    pub fn verdict_word(&self) -> String {
        match self.shown_verdict() {
            SizeVerdict::Unknown if self.excluded => "excluded".to_owned(),
            shown if shown != self.verdict => format!("{shown} ({})", self.verdict),
            shown => shown.to_string(),
        }
    }

    /// The memory above the recommended size. What the agent has added does not count, because it goes back without a resize.
    pub fn excess(&self) -> Mib {
        let both = self.memory.has.zip(self.memory.size);
        both.map_or(Mib::ZERO, |(has, size)| {
            let lasting = has.min(self.memory.configured.unwrap_or(has));
            Mib::from_f64((lasting - size).max(0.0))
        })
    }
}
