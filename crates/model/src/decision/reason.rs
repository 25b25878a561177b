//! The reasons for a change or for no change. `display::reason` contains their texts.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    Amount, BudgetUnit, FixedBy, GrowthLimit, HandOverObstacle, MemoryLimit, Method,
    MethodObstacle, Mib, Missing, Mode, Moment, NoAnswer, NodeName, Per, Percent, ReclaimCause,
    Resource,
};

/// The reason for a change, or for no change.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(tag = "code", rename_all = "snake_case")]
#[derive(strum::IntoStaticStr, strum::VariantNames)]
#[strum(serialize_all = "snake_case")]
pub enum Reason {
    // Changes.
    /// The guest needs more, because less than its reserve of memory is free.
    NeedsMore {
        need: Amount,
    },
    /// The need of memory rises so fast that the guest gets more in advance.
    NeedRises {
        need: Amount,
        /// Its rise in one second.
        per_second: Amount,
    },
    /// The guest has not used the memory that it got in advance.
    UnusedAfterRise,
    /// The guest does not use this memory above its configured size. Another guest lacks memory, or the agent is paused or stops.
    UnusedGrowth,
    /// The guest no longer needs the memory that it got for its page cache.
    UnusedCache {
        /// True only in records of version 0.6.0: the guest read as much from its disks at its maximum.
        was_in_vain: bool,
    },
    /// The guest uses its whole allocation, so its need is unknown and larger.
    Saturated {
        usage: Amount,
    },
    /// The CPU limit throttles the guest, so its need is larger than its usage.
    Throttled {
        usage: Amount,
        /// The fraction of scheduler periods in which the guest was throttled.
        held_back: Percent,
    },
    /// vCPUs waited for a CPU of the node, so the need is larger than the usage.
    WaitsForCpu {
        usage: Amount,
        /// The mean number of waiting vCPUs.
        waiting: Amount,
    },
    /// Usage dropped suddenly from nearly all of the guest's memory: its kernel has probably killed a program.
    ProgramKilled {
        need: Amount,
        /// Whether the guest has counted the kill. Otherwise the agent concludes it from the usage.
        #[serde(default)]
        counted: bool,
    },
    /// The VM gets its configured size, because a cap on changes allows no further scale-up.
    LastChange {
        /// The reason of the policy.
        why: Box<Reason>,
        /// The period of the cap.
        per: Per,
    },
    /// The VM was started with a reduced size, and gets its configured size.
    JustStarted,
    /// The VM boots, and gets the memory above its configured size that it needed before.
    NeededBeforeBoot {
        /// The highest need in the last minutes of its previous run.
        need: Amount,
    },
    /// The VM gets one more vCPU before its first shrink below the configured size, to test whether the guest brings it online.
    TestsVcpus,
    /// The guest gets less than the policy wants.
    CutShort {
        /// The reason of the policy.
        why: Box<Reason>,
        /// The size that the policy wants.
        wanted: Amount,
        /// The limit.
        by: GrowthLimit,
    },
    /// The guest reports a shortage: swap-in, major faults, failed allocations.
    #[serde(rename = "short_of_memory")]
    #[strum(serialize = "short_of_memory")]
    UnderMemoryPressure {
        need: Amount,
    },
    /// The guest keeps reading from its disks while its page cache is full.
    CacheTooSmall {
        /// The reads per second.
        reads: Amount,
    },
    /// Usage stayed above the upper threshold.
    AboveThreshold {
        /// Usage in percent of the allocation.
        usage: Percent,
        high: Percent,
    },
    /// A daily peak begins soon.
    PeakAhead {
        /// The expected need.
        expected: Amount,
        /// The start of the peak in the node's time zone: `09:00`.
        at: String,
    },
    /// The policy program wants this size.
    AskedByProgram {
        wants: Amount,
    },
    /// A hint announces a higher need.
    Hinted {
        /// The least size.
        at_least: Amount,
        /// The end of the hint.
        until: Moment,
        /// The user or program that gave the hint.
        #[serde(default)]
        by: String,
        /// The expected event; may be empty.
        #[serde(default)]
        why: String,
    },
    /// The policy program does not answer, so `adaptive` decides.
    InPlaceOfProgram {
        /// The problem.
        why: NoAnswer,
        /// The reason of `adaptive`.
        adaptive: Box<Reason>,
    },
    /// The need was below the allocation for long enough.
    CalmedDown {
        /// The size that is enough. Some stored events lack it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        enough: Option<Amount>,
        /// The figures behind this size. The events of the first release lack them.
        #[serde(flatten)]
        recent: Option<RecentNeed>,
    },
    /// The guest has more than it needs now, and the node needs the capacity.
    #[serde(rename = "gives_way")]
    #[strum(serialize = "gives_way")]
    ReclaimedForNode {
        /// The size that is enough now.
        enough: Amount,
        /// The reason why the node needs it. The events of earlier releases lack it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        cause: Option<ReclaimCause>,
    },
    /// The guest is below its configured size, and the node has free capacity for more.
    GetsBack {
        /// The configured size.
        original: Amount,
    },
    /// The guest has taken memory from its balloon (`deflate-on-oom`).
    Deflated,
    /// Usage stayed below the lower threshold.
    BelowThreshold {
        /// Usage in percent of the allocation.
        usage: Percent,
        low: Percent,
    },
    /// The allocation lies outside the admin's limits.
    OutsideLimits {
        min: Amount,
        max: Amount,
        /// The schedule window that sets the limit, if one does.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        window: Option<String>,
    },

    // Nothing to change.
    /// The allocation fits the need.
    Fits,
    /// The guest needs less than it has, but the node does not need the rest.
    KeepsSize {
        /// The allocation.
        size: Amount,
        /// The available memory of the node; `None` if it is unknown, or if a shrink would free no memory.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        free: Option<Amount>,
    },
    /// The guest has enough, and stays below its configured size until the node has free capacity.
    #[serde(rename = "lends")]
    #[strum(serialize = "lends")]
    Reclaimable {
        /// The configured size.
        original: Amount,
    },
    /// The guest needs more than its maximum.
    AtMax {
        max: Amount,
        /// The estimated need.
        wants: Amount,
        /// Whether the guest cannot grow beyond the maximum live, so that a higher maximum alone does not help.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_ceiling: bool,
    },
    /// The guest needs less than its minimum.
    AtMin {
        min: Amount,
    },
    /// The guest needs more than QEMU can give it before a power cycle.
    AtCeiling {
        ceiling: Amount,
        /// The estimated need.
        wants: Amount,
    },
    /// Usage is above the upper threshold, but `threshold.rate` or `threshold.stabilization` delays the scale-up.
    GrowthDelayed {
        /// The size that the thresholds ask for.
        wants: Amount,
    },
    /// Usage is low, but a shrink needs more than one low reading.
    FirstLowReading,
    /// One thread of the guest uses a whole vCPU while others are idle, so more vCPUs do not help.
    OneThread {
        /// The usage of that vCPU.
        busiest: Percent,
    },
    /// The guest reports more memory usage than the node can confirm, so it does not grow.
    #[serde(rename = "unseen")]
    #[strum(serialize = "unseen")]
    UnconfirmedNeed {
        /// The reported usage.
        #[serde(rename = "claims")]
        reports: Amount,
        /// The confirmed usage.
        seen: Amount,
    },
    /// The guest boots with its configured vCPUs, and gets no further ones for that.
    Booting,
    /// The guest did not bring plugged vCPUs online, so it gets no more for now.
    GuestIgnores {
        /// The number of plugged vCPUs.
        plugged: u32,
        /// The number of vCPUs that the guest uses.
        running: u32,
    },

    // Blocked.
    /// An earlier change of the guest is not finished.
    InProgress,
    /// All slots for changes are in use. The change is decided again when a slot is free.
    WaitsForSlot,
    /// The guest was not watched for long enough to shrink it.
    Watching {
        /// The end of the watch time.
        until: Moment,
    },
    /// An admin set the value by hand, and the agent keeps it for a while.
    HeldByHand {
        value: Amount,
        /// The end of the hold.
        until: Moment,
    },
    /// The cool-down after the last change is not over.
    CoolingDown {
        /// The end of the cool-down.
        until: Moment,
    },
    /// The cap on changes is reached. A shrink always leaves one change for a scale-up.
    #[serde(rename = "enough_changes")]
    #[strum(serialize = "enough_changes")]
    ChangeCapReached {
        /// The cap.
        most: u32,
        /// The period of the cap.
        per: Per,
        /// The time of the next allowed change.
        until: Moment,
    },
    /// The budget of the VM for this day or month is used up. The VM does not grow before the next one.
    BudgetUsedUp {
        /// The budget, in `unit`.
        budget: u32,
        unit: BudgetUnit,
        /// The period of the budget.
        per: Per,
        /// The start of the next period.
        until: Moment,
    },
    /// The node has no capacity for more.
    HostFull {
        resource: Resource,
        /// The free amount under the host limits.
        free: Amount,
        /// The memory that guests may use but do not occupy yet; for CPU, all allocated vCPUs if `cpu_overcommit`
        /// limits them. `None` if it is less than a step.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[serde(rename = "promised")]
        committed: Option<Amount>,
    },
    /// The NUMA nodes to which the VM is bound have no capacity for more, even if the whole node has.
    MemoryNodesFull {
        /// Their free memory.
        free: Amount,
    },
    /// The node had no capacity recently, and too little is free since.
    #[serde(rename = "waits_for_room")]
    #[strum(serialize = "waits_for_room")]
    WaitsForCapacity {
        /// The resource.
        resource: Resource,
        /// The amount that must be free.
        wanted: Amount,
        /// The free amount.
        free: Amount,
        /// See `HostFull`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[serde(rename = "promised")]
        committed: Option<Amount>,
    },
    /// The memory that came with the guest's load would no longer fit if it grew like the vCPUs.
    VcpusFollowMemory {
        /// The memory that the guest can count on.
        memory: Amount,
        limit: MemoryLimit,
        /// The CPU that the policy wants.
        wants: Amount,
    },
    /// More vCPUs wait until it is known how much memory the guest's new load takes.
    MemoryStillRises,
    /// No other node could run a larger guest after a failover.
    NoFailoverFit {
        /// The most that another node could give the guest.
        most: Amount,
        /// The node with that capacity.
        node: NodeName,
    },
    /// A value that the decision needs is unknown.
    Unmeasured {
        /// The value, and why it is unknown.
        why: Missing,
    },
    /// No method can change this resource of the guest.
    #[serde(rename = "no_lever")]
    #[strum(serialize = "no_lever")]
    NoMethod {
        /// The obstacle.
        why: MethodObstacle,
    },
    /// The settings allow only one size: the resource is switched off, or the VM has one core and its maximum is one
    /// core.
    Fixed {
        /// The setting.
        why: FixedBy,
    },
    /// A change in this direction failed, so the agent does not try it again for a while.
    #[serde(rename = "resting")]
    #[strum(serialize = "resting")]
    BackingOff {
        /// The method.
        #[serde(rename = "lever")]
        method: Method,
        /// The end of the back-off.
        until: Moment,
    },
    /// A shrink would leave the guest less than its need plus the margin.
    KeepsMargin {
        /// The least memory that must remain.
        floor: Mib,
    },
    /// The kernel had to reclaim memory that the container uses, so it does not shrink for a while.
    MemoryInUse {
        /// The end of that time.
        until: Moment,
    },
    /// The page cache of the guest was too small recently, so the VM does not shrink for a while.
    KeepsCache {
        /// The end of that time.
        until: Moment,
    },
    /// The page cache of the guest is too small, and there is no spare memory for it.
    #[serde(rename = "no_room_for_cache")]
    #[strum(serialize = "no_room_for_cache")]
    NoMemoryForCache,
    /// The container has no CPU limit: it can already use all of its CPUs.
    Unlimited,
    /// The mode of the guest leaves the change to an admin.
    NotAutomatic {
        mode: Mode,
        /// The recommended size.
        to: Amount,
        /// The reason for this size.
        why: Box<Reason>,
    },

    // The guest must not be changed.
    OtherNode {
        node: NodeName,
    },
    NotRunning,
    /// QEMU runs, but the guest is suspended.
    NotExecuting {
        /// The state in QEMU.
        state: String,
    },
    Template,
    Locked {
        lock: String,
    },
    Unreadable {
        why: String,
    },
    BadSettings {
        why: String,
    },
    /// High availability works on the guest, or waits for an admin.
    HighAvailability {
        /// The state in Proxmox VE.
        state: String,
    },
    /// The guest came from another node, and the handover between the agents is not complete.
    HandOver {
        /// The missing part.
        why: HandOverObstacle,
    },
    /// The release of the guest is not finished.
    Releasing {
        /// The obstacle.
        why: String,
    },
    NoQuorum,
    /// An admin paused the agent.
    Paused {
        /// The user that paused the agent.
        by: String,
    },
}

/// The need of a guest, now and in the window of its policy.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct RecentNeed {
    pub need: Amount,
    /// The highest need in the window.
    pub peak: Amount,
    /// The length of the window.
    #[serde(with = "crate::seconds")]
    #[schemars(with = "crate::schema::Seconds")]
    pub within: Duration,
}

impl Reason {
    /// Whether the guest has the size that it should have.
    pub fn fits(&self) -> bool {
        matches!(self, Self::Fits | Self::KeepsSize { .. })
    }

    /// The cause of a change, without the reasons that only adjust its size.
    pub fn cause(&self) -> &Self {
        match self {
            Self::CutShort { why, .. } | Self::LastChange { why, .. } => why.cause(),
            cause => cause,
        }
    }
}
