//! The texts of a [`Reason`]: the sentence, and the short text for a column.

use std::fmt;

use serde::Serialize;

use super::counted;
use super::text::{remaining, span};
use crate::{Amount, GuestKind, Moment, NoAnswer, Reason, RecentNeed};

/// The urgency of a text, which decides its colour.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Tone {
    /// No change is necessary.
    Calm,
    /// The agent is changing something.
    Acts,
    /// The agent waits for a time, for capacity on the node, or for the admin.
    Waits,
    /// A problem prevents changes.
    Stuck,
}

/// The pattern for the reasons that need no attention: the agent has just changed the VM, and nothing holds it back. It is a
/// macro, so that the compiler still asks each `match` for a text for every other reason.
#[macro_export]
macro_rules! just_changed {
    () => {
        $crate::Reason::NeedsMore { .. }
            | $crate::Reason::NeedRises { .. }
            | $crate::Reason::UnusedAfterRise
            | $crate::Reason::UnusedGrowth
            | $crate::Reason::UnusedCache { .. }
            | $crate::Reason::Saturated { .. }
            | $crate::Reason::Throttled { .. }
            | $crate::Reason::WaitsForCpu { .. }
            | $crate::Reason::ProgramKilled { .. }
            | $crate::Reason::CutShort { .. }
            | $crate::Reason::LastChange { .. }
            | $crate::Reason::JustStarted
            | $crate::Reason::NeededBeforeBoot { .. }
            | $crate::Reason::TestsVcpus
            | $crate::Reason::UnderMemoryPressure { .. }
            | $crate::Reason::CacheTooSmall { .. }
            | $crate::Reason::AboveThreshold { .. }
            | $crate::Reason::CalmedDown { .. }
            | $crate::Reason::BelowThreshold { .. }
            | $crate::Reason::ReclaimedForNode { .. }
            | $crate::Reason::GetsBack { .. }
            | $crate::Reason::Deflated
            | $crate::Reason::OutsideLimits { .. }
    };
}

impl fmt::Display for Reason {
    /// The rest of the sentence "VM 101 (web), CPU: …", with points in time. A guest of any kind needs [`Reason::sentence`].
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.sentence(GuestKind::Qemu, None))
    }
}

impl Reason {
    /// The rest of the sentence "VM 101 (web), CPU: …" about a guest of this `kind`. With `now`, times are counted from
    /// it: `in cooldown for another 12 s`.
    pub fn sentence(&self, kind: GuestKind, now: Option<Moment>) -> String {
        let guest = kind.noun();
        let is_container = kind == GuestKind::Lxc;
        let until = |until: Moment| match now {
            Some(now) => format!("for another {}", remaining(until, now)),
            None => format!("until {until}"),
        };
        match self {
            // Changes.
            Self::NeedsMore {
                need: Amount::Memory(need),
            } => format!("needs {need} plus a margin of free memory"),
            Self::NeedsMore { need } => format!("needs {need}"),
            Self::NeedRises { need, per_second } => format!("needs {need}, and {per_second} more each second"),
            Self::UnusedAfterRise => "has not used the memory that it got ahead of a rise".to_owned(),
            Self::UnusedGrowth => "does not use this memory above its configured size".to_owned(),
            Self::UnusedCache { was_in_vain: true } => {
                "the larger page cache has not lowered the reads from the guest's disks".to_owned()
            }
            Self::UnusedCache { was_in_vain: false } => {
                "the reads for which the guest got a larger page cache have ended".to_owned()
            }
            Self::Saturated { usage } => format!("uses its whole allocation ({usage})"),
            Self::Throttled { usage, held_back } => {
                format!("uses {usage}, and its CPU limit throttles it {held_back} of the time")
            }
            Self::WaitsForCpu { usage, waiting } => {
                let waiters = if is_container { "programs" } else { "vCPUs" };
                format!("uses {usage}, and its {waiters} wait for {waiting} more")
            }
            Self::ProgramKilled { need, counted: true } => {
                format!("needs {need} now: the guest's OOM killer ended a process")
            }
            Self::ProgramKilled { need, .. } => format!(
                "needs {need}: its memory use dropped suddenly from nearly all of its allocation, as when the guest's \
                 OOM killer ends a process"
            ),
            Self::CacheTooSmall { reads } => {
                format!("the guest reads {reads} a second from its disks while its page cache is full")
            }
            Self::LastChange { why, per } => format!(
                "{}; the {guest} grows towards its configured size, because changes.per_{per} allows no further scale-up",
                why.sentence(kind, now)
            ),
            Self::JustStarted => format!("the {guest} was just started, so it grows towards its configured size"),
            Self::NeededBeforeBoot { need } => format!("the VM boots, and needed {need} before it stopped"),
            Self::TestsVcpus => "tests whether the guest brings a new vCPU online, before any configured one is taken".to_owned(),
            Self::CutShort { why, wanted, by } => {
                let asks = match why.as_ref() {
                    // This reason names the size itself.
                    Self::AskedByProgram { .. } => String::new(),
                    _ => format!("; the {guest} would get {wanted}"),
                };
                format!("{}{asks}, but {by} allows no more", why.sentence(kind, now))
            }
            Self::UnderMemoryPressure { need } if is_container => {
                format!("needs {need}: the container waits for memory, or reads dropped files again")
            }
            Self::UnderMemoryPressure { need } => {
                format!("needs {need}: the guest is under memory pressure")
            }
            Self::AboveThreshold { usage, high } => {
                format!("usage {usage} is above the threshold of {high}")
            }
            Self::PeakAhead { expected, at } => {
                format!("usually needs {expected} from about {at}")
            }
            Self::AskedByProgram { wants } => format!("the policy program asks for {wants}"),
            Self::Hinted {
                at_least,
                until: end,
                by,
                why,
            } => {
                let why = match why.as_str() {
                    "" => String::new(),
                    why => format!(" (“{why}”)"),
                };
                format!("{by} asks for at least {at_least}{why} {}", until(*end))
            }
            Self::InPlaceOfProgram { why, adaptive } => {
                let adaptive = match adaptive.as_ref() {
                    // The VM can have more than it needs: it keeps its size for a while.
                    Self::Fits => "no change".to_owned(),
                    adaptive => adaptive.sentence(kind, now),
                };
                format!("{adaptive}; the policy adaptive decides because the policy program {why}")
            }
            Self::CalmedDown { enough, recent: None } => match enough {
                Some(enough) => format!("needs no more than {enough}"),
                None => "needs less".to_owned(),
            },
            Self::CalmedDown { recent: Some(RecentNeed { need, peak, within }), .. } => {
                let peak = match peak {
                    Amount::Cpu(cores) => cores.to_string(),
                    Amount::Memory(_) => peak.to_string(),
                };
                format!("needs {need}, peak of the last {} {peak}", span(*within))
            }
            Self::ReclaimedForNode { enough, cause: Some(cause) } => format!("needs no more than {enough} now; the agent reclaims {} because {cause}", enough.resource()),
            Self::ReclaimedForNode { enough, cause: None } => format!("needs no more than {enough} now; the agent reclaims {} for the node", enough.resource()),
            Self::GetsBack { original } => format!("the node has free capacity, so the agent returns {}, up to the configured size", original.resource()),
            Self::Deflated => "the guest ran out of memory and took some from its balloon".to_owned(),
            Self::BelowThreshold { usage, low } => {
                format!("usage {usage} is below the threshold of {low}")
            }
            Self::OutsideLimits { min, max, window } => {
                let window = window.as_ref().map_or(String::new(), |window| {
                    format!(" of the schedule's window {window}")
                });
                format!("the allocation is outside the limits {min} to {max}{window}")
            }

            // Nothing to change.
            Self::Fits => "has enough for its need".to_owned(),
            Self::KeepsSize { size, free: Some(free) } => format!("keeps its {size}: the node has {free} free"),
            Self::KeepsSize { size, .. } => format!("keeps its {size}: a smaller size would free nothing on the node"),
            Self::Reclaimable { original } => format!("has enough, and gets its {original} back when the node has free capacity"),
            Self::AtMax { max, wants, .. } => {
                format!("at maximum, wants about {wants}; the maximum is {max}")
            }
            Self::AtMin { min } => format!("has its minimum of {min}"),
            Self::AtCeiling { ceiling, wants } if is_container => {
                format!("at ceiling, wants about {wants}; the container can have {ceiling}")
            }
            Self::AtCeiling { ceiling, wants } => format!(
                "at ceiling, wants about {wants}; the {guest} can have {ceiling} before a power cycle"
            ),
            Self::GrowthDelayed { wants } => format!(
                "wants {wants}, but threshold.rate or threshold.stabilization delays the scale-up"
            ),
            Self::FirstLowReading => {
                "usage is low in one reading; a second low reading is required".to_owned()
            }
            Self::OneThread { busiest } => format!(
                "one thread uses {busiest} of a vCPU and the other vCPUs are not busy: more vCPUs do not help"
            ),
            Self::UnconfirmedNeed { reports, seen } => format!(
                "the guest reports a need of {reports}, but the node sees only {seen} in use; the {guest} does not grow for \
                 memory that may only be reserved"
            ),
            Self::Booting => "the guest is booting, which is no reason for more vCPUs".to_owned(),
            Self::GuestIgnores { plugged, running } => format!(
                "the {guest} got {plugged} vCPUs but the guest runs on {running}: the guest does not bring hot-plugged vCPUs online"
            ),

// Blocked.
            Self::InProgress => "an earlier change is still in progress".to_owned(),
            Self::WaitsForSlot => {
                "the agent is changing other VMs and decides again when one of these changes has finished".to_owned()
            }
            Self::Watching { until: end } => format!(
                "needs less than its allocation; the agent observes the {guest} before the first shrink, {}",
                until(*end)
            ),
            Self::HeldByHand { value, until: end } => format!(
                "an admin set {value}; the agent keeps that value {}, unless the {guest} is throttled or under memory pressure",
                until(*end)
            ),
            Self::CoolingDown { until: end } => format!("in cooldown {}", until(*end)),
            Self::ChangeCapReached {
                most,
                per,
                until: end,
            } => {
                format!(
                    "the limit of {} per {per} delays this change {}",
                    counted(most, "change"),
                    until(*end)
                )
            }
            Self::BudgetUsedUp {
                budget,
                unit,
                per,
                until: end,
            } => format!(
                "the budget of {} per {per} is used up: the {guest} does not grow {}",
                counted(budget, &unit.to_string()),
                until(*end)
            ),
            Self::HostFull {
                resource,
                free,
                committed,
            } => format!(
                "the node has too little free {resource} ({free} free{})",
                committed_suffix(committed)
            ),
            Self::MemoryNodesFull { free } => format!(
                "the NUMA nodes to which the {guest} is bound have too little memory ({free} free)"
            ),
            Self::WaitsForCapacity {
                resource,
                wanted,
                free,
                committed,
            } => format!(
                "the node had too little free {resource} recently; the {guest} waits until {wanted} are free (now {free}{})",
                committed_suffix(committed)
            ),
            Self::VcpusFollowMemory { memory, .. } => format!(
                "the memory that came with its load would grow with more vCPUs, beyond the {memory} that it can count on"
            ),
            Self::MemoryStillRises => {
                "it is not known yet how much memory its load takes, and whether that would fit with more vCPUs".to_owned()
            }
            Self::NoFailoverFit { most, node } => {
                format!("no other node could run the {guest} at a larger size: {node} has capacity for {most}")
            }
            Self::Unmeasured { why } => format!("not measured: {why}"),
            Self::NoMethod { why } => format!("keeps its size: {why}"),
            Self::Fixed { why } => format!("the size is fixed: {why}"),
            Self::BackingOff { method, until: end } => {
                format!("a change of {} failed and is not tried again {}", method.label(), until(*end))
            }
            Self::KeepsMargin { floor } => format!("the guest needs at least {floor}"),
            Self::MemoryInUse { until: end } => format!(
                "the container used all of its memory recently, file cache included; the agent does not shrink it {}",
                until(*end)
            ),
            Self::KeepsCache { until: end } => format!(
                "the guest recently read heavily from its disks with a full page cache; the {guest} keeps its memory {}, unless \
                 the node is full",
                until(*end)
            ),
            Self::NoMemoryForCache => {
                "the guest reads heavily from its disks, but there is no spare memory for a larger page cache".to_owned()
            }
            Self::Unlimited => "no CPU limit is set: the container may use all of its CPUs".to_owned(),
            Self::NotAutomatic { mode, to, why } => {
                format!("{}, so the agent recommends {to} (mode: {mode})", why.sentence(kind, now))
            }

            // The guest must not be changed.
            Self::OtherNode { node } => format!("the {guest} is on node {node}"),
            Self::NotRunning => format!("the {guest} is not running"),
            Self::NotExecuting { state } if is_container => format!("the guest does not execute: {state}"),
            Self::NotExecuting { state } => format!("the guest does not execute: QEMU is {state}"),
            Self::Template => format!("the {guest} is a template"),
            Self::Locked { lock } => format!("the {guest}'s configuration is locked ({lock})"),
            Self::Unreadable { why } => format!("the {guest} cannot be read: {why}"),
            Self::BadSettings { why } => format!("the {guest}'s settings are invalid: {why}"),
            Self::HighAvailability { state } => format!("the {guest}'s HA state is {state}"),
            Self::HandOver { why } => format!("the {guest} is not handed over to this node yet: {why}"),
            Self::Releasing { why } => format!("the {guest} is being released: {why}"),
            Self::NoQuorum => "the cluster has no quorum".to_owned(),
            Self::Paused { by } => format!("{by} paused the agent"),
        }
    }

    /// The urgency of the reason, which does not depend on the time.
    pub fn tone(&self) -> Tone {
        self.short(Moment::default()).0
    }

    /// A few words for a column, with times counted from `now`.
    pub fn short(&self, now: Moment) -> (Tone, String) {
        let (tone, text) = match self {
            // Changes.
            just_changed!() => (Tone::Acts, "just changed"),
            Self::PeakAhead { .. } => (Tone::Acts, "peak ahead"),
            Self::AskedByProgram { .. } => (Tone::Calm, "by program"),
            Self::Hinted { until, .. } => {
                return (Tone::Acts, format!("hint {}", remaining(*until, now)));
            }
            Self::InPlaceOfProgram { why: NoAnswer::NotYet, .. } => (Tone::Waits, "program starts"),
            Self::InPlaceOfProgram { .. } => (Tone::Stuck, "program fails"),

            // Nothing to change.
            Self::Fits => (Tone::Calm, "fits"),
            Self::KeepsSize { .. } => (Tone::Calm, "keeps its size"),
            Self::Reclaimable { .. } => (Tone::Calm, "reclaimed"),
            Self::AtMax { wants, .. } => {
                return (Tone::Stuck, format!("at maximum, wants about {wants}"));
            }
            Self::AtMin { .. } => (Tone::Calm, "at minimum"),
            Self::AtCeiling { wants, .. } => {
                return (Tone::Stuck, format!("at ceiling, wants about {wants}"));
            }
            Self::UnconfirmedNeed { .. } => (Tone::Waits, "need not seen"),
            Self::GrowthDelayed { .. } => (Tone::Waits, "scale-up delayed"),
            Self::FirstLowReading => (Tone::Calm, "rechecking"),
            Self::OneThread { .. } => (Tone::Calm, "one thread"),
            Self::Booting => (Tone::Calm, "booting"),
            Self::GuestIgnores { .. } => (Tone::Stuck, "vCPUs offline"),

            // Blocked.
            Self::InProgress => (Tone::Acts, "changing"),
            Self::WaitsForSlot => (Tone::Waits, "next in line"),
            Self::Watching { until } => {
                return (Tone::Calm, format!("observing {}", remaining(*until, now)));
            }
            Self::HeldByHand { until, .. } => {
                return (Tone::Waits, format!("held {}", remaining(*until, now)));
            }
            Self::CoolingDown { until } => {
                return (Tone::Waits, format!("cooldown {}", remaining(*until, now)));
            }
            Self::ChangeCapReached { until, .. } => {
                return (Tone::Waits, format!("capped {}", remaining(*until, now)));
            }
            Self::BudgetUsedUp { until, .. } => {
                return (Tone::Waits, format!("budget {}", remaining(*until, now)));
            }
            Self::HostFull { .. } | Self::MemoryNodesFull { .. } => (Tone::Stuck, "node is full"),
            Self::WaitsForCapacity { .. } => (Tone::Waits, "node was full"),
            Self::VcpusFollowMemory { .. } => (Tone::Stuck, "needs memory first"),
            Self::MemoryStillRises => (Tone::Waits, "memory rises"),
            Self::NoFailoverFit { .. } => (Tone::Waits, "failover limit"),
            Self::Unmeasured { .. } => (Tone::Stuck, "not measured"),
            // A missing method is ordinary. Where it matters, the guest has a problem.
            Self::NoMethod { .. } => (Tone::Calm, "keeps its size"),
            Self::Fixed { .. } => (Tone::Calm, "fixed"),
            Self::BackingOff { until, .. } => {
                return (Tone::Stuck, format!("retry in {}", remaining(*until, now)));
            }
            Self::KeepsMargin { .. } => (Tone::Calm, "keeps margin"),
            Self::MemoryInUse { .. } => (Tone::Calm, "memory in use"),
            Self::KeepsCache { .. } => (Tone::Calm, "keeps cache"),
            Self::NoMemoryForCache => (Tone::Waits, "cache limited"),
            Self::Unlimited => (Tone::Calm, "no limit"),
            Self::NotAutomatic { .. } => (Tone::Waits, "waits for apply"),

            // The guest must not be changed.
            Self::OtherNode { node } => return (Tone::Calm, format!("on {node}")),
            Self::NotRunning => (Tone::Calm, "not running"),
            Self::NotExecuting { state } => return (Tone::Waits, state.clone()),
            Self::Template => (Tone::Calm, "template"),
            Self::Locked { lock } => return (Tone::Waits, format!("locked: {lock}")),
            Self::Unreadable { .. } => (Tone::Stuck, "unreadable"),
            Self::BadSettings { .. } => (Tone::Stuck, "bad settings"),
            Self::HighAvailability { state } => return (Tone::Waits, format!("HA: {state}")),
            Self::HandOver { .. } => (Tone::Waits, "hand-over"),
            Self::Releasing { .. } => (Tone::Waits, "releasing"),
            Self::NoQuorum => (Tone::Stuck, "no quorum"),
            Self::Paused { .. } => (Tone::Waits, "paused"),
        };
        (tone, text.to_owned())
    }
}

/// The CPU or memory that is committed to VMs, for the end of a parenthesis.
pub fn committed_suffix(committed: &Option<Amount>) -> String {
    committed.map_or(String::new(), |committed| format!("; {committed} committed to VMs"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{GrowthLimit, Resource};

    #[test]
    fn a_sentence_names_the_kind_of_its_guest_and_quotes_other_texts_unchanged() {
        let why = "QEMU build for the VM team".to_owned();
        assert_eq!(
            Reason::Unreadable { why }.sentence(GuestKind::Lxc, None),
            "the container cannot be read: QEMU build for the VM team"
        );
    }

    #[test]
    fn a_size_beyond_the_maximum_is_named_once() {
        let cores = |cores| Resource::Cpu.amount(cores);
        for (why, expected) in [
            (
                Reason::AskedByProgram { wants: cores(5.0) },
                "the policy program asks for 5 cores, but the maximum of 3 cores allows no more",
            ),
            (
                Reason::NeedsMore { need: cores(4.0) },
                "needs 4 cores; the VM would get 5 cores, but the maximum of 3 cores allows no more",
            ),
        ] {
            let cut = Reason::CutShort {
                why: Box::new(why),
                wanted: cores(5.0),
                by: GrowthLimit::Maximum(cores(3.0)),
            };
            assert_eq!(cut.to_string(), expected);
        }
    }
}
