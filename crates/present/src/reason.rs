//! The texts of a [`Reason`]: the sentence, and the short text for a column.

use serde::Serialize;

use vm_autoscale_model::{
    Amount, GuestKind, Moment, NoAnswer, OutcomeCause, Reason, RecentNeed, counted, remaining, span,
};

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
macro_rules! just_changed {
    () => {
        Reason::NeedsMore { .. }
            | Reason::NeedRises { .. }
            | Reason::UnusedAfterRise
            | Reason::UnusedGrowth
            | Reason::UnusedCache { .. }
            | Reason::Saturated { .. }
            | Reason::Throttled { .. }
            | Reason::WaitsForCpu { .. }
            | Reason::ProgramKilled { .. }
            | Reason::CutShort { .. }
            | Reason::LastChange { .. }
            | Reason::JustStarted
            | Reason::NeededBeforeBoot { .. }
            | Reason::TestsVcpus
            | Reason::UnderMemoryPressure { .. }
            | Reason::CacheTooSmall { .. }
            | Reason::AboveThreshold { .. }
            | Reason::CalmedDown { .. }
            | Reason::BelowThreshold { .. }
            | Reason::ReclaimedForNode { .. }
            | Reason::GetsBack { .. }
            | Reason::Deflated
            | Reason::OutsideLimits { .. }
    };
}
pub(crate) use just_changed;

/// The rest of the sentence "VM 101 (web), CPU: …" about a guest of this `kind`. With `now`, times are counted from
/// it: `in cooldown for another 12 s`.
pub fn sentence(reason: &Reason, kind: GuestKind, now: Option<Moment>) -> String {
    let guest = kind.noun();
    let is_container = kind == GuestKind::Lxc;
    let until = |until: Moment| match now {
        Some(now) => format!("for another {}", remaining(until, now)),
        None => format!("until {until}"),
    };
    match reason {
            // Changes.
            Reason::NeedsMore {
                need: Amount::Memory(need),
            } => format!("needs {need} plus a margin of free memory"),
            Reason::NeedsMore { need } => format!("needs {need}"),
            Reason::NeedRises { need, per_second } => format!("needs {need}, and {per_second} more each second"),
            Reason::UnusedAfterRise => "has not used the memory that it got ahead of a rise".to_owned(),
            Reason::UnusedGrowth => "does not use this memory above its configured size".to_owned(),
            Reason::UnusedCache { was_in_vain: true } => {
                "the larger page cache has not lowered the reads from the guest's disks".to_owned()
            }
            Reason::UnusedCache { was_in_vain: false } => {
                "the reads for which the guest got a larger page cache have ended".to_owned()
            }
            Reason::Saturated { usage } => format!("uses its whole allocation ({usage})"),
            Reason::Throttled { usage, held_back } => {
                format!("uses {usage}, and its CPU limit throttles it {held_back} of the time")
            }
            Reason::WaitsForCpu { usage, waiting } => {
                let waiters = if is_container { "programs" } else { "vCPUs" };
                format!("uses {usage}, and its {waiters} wait for {waiting} more")
            }
            Reason::ProgramKilled { need, counted: true } => {
                format!("needs {need} now: the guest's OOM killer ended a process")
            }
            Reason::ProgramKilled { need, .. } => format!(
                "needs {need}: its memory use dropped suddenly from nearly all of its allocation, as when the guest's \
                 OOM killer ends a process"
            ),
            Reason::CacheTooSmall { reads } => {
                format!("the guest reads {reads} a second from its disks while its page cache is full")
            }
            Reason::LastChange { why, per } => format!(
                "{}; the {guest} grows towards its configured size, because changes.per_{per} allows no further scale-up",
                sentence(why, kind, now)
            ),
            Reason::JustStarted => format!("the {guest} was just started, so it grows towards its configured size"),
            Reason::NeededBeforeBoot { need } => format!("the VM boots, and needed {need} before it stopped"),
            Reason::TestsVcpus => "tests whether the guest brings a new vCPU online, before any configured one is taken".to_owned(),
            Reason::CutShort { why, wanted, by } => {
                let asks = match why.as_ref() {
                    // This reason names the size itself.
                    Reason::AskedByProgram { .. } => String::new(),
                    _ => format!("; the {guest} would get {wanted}"),
                };
                format!("{}{asks}, but {by} allows no more", sentence(why, kind, now))
            }
            Reason::UnderMemoryPressure { need } if is_container => {
                format!("needs {need}: the container waits for memory, or reads dropped files again")
            }
            Reason::UnderMemoryPressure { need } => {
                format!("needs {need}: the guest is under memory pressure")
            }
            Reason::AboveThreshold { usage, high } => {
                format!("usage {usage} is above the threshold of {high}")
            }
            Reason::PeakAhead { expected, at } => {
                format!("usually needs {expected} from about {at}")
            }
            Reason::AskedByProgram { wants } => format!("the policy program asks for {wants}"),
            Reason::Hinted {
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
            Reason::InPlaceOfProgram { why, adaptive } => {
                let adaptive = match adaptive.as_ref() {
                    // The VM can have more than it needs: it keeps its size for a while.
                    Reason::Fits => "no change".to_owned(),
                    adaptive => sentence(adaptive, kind, now),
                };
                format!("{adaptive}; the policy adaptive decides because the policy program {why}")
            }
            Reason::CalmedDown { enough, recent: None } => match enough {
                Some(enough) => format!("needs no more than {enough}"),
                None => "needs less".to_owned(),
            },
            Reason::CalmedDown { recent: Some(RecentNeed { need, peak, within }), .. } => {
                let peak = match peak {
                    Amount::Cpu(cores) => cores.to_string(),
                    Amount::Memory(_) => peak.to_string(),
                };
                format!("needs {need}, peak of the last {} {peak}", span(*within))
            }
            Reason::ReclaimedForNode { enough, cause: Some(cause) } => format!("needs no more than {enough} now; the agent reclaims {} because {cause}", enough.resource()),
            Reason::ReclaimedForNode { enough, cause: None } => format!("needs no more than {enough} now; the agent reclaims {} for the node", enough.resource()),
            Reason::GetsBack { original } => format!("the node has free capacity, so the agent returns {}, up to the configured size", original.resource()),
            Reason::Deflated => "the guest ran out of memory and took some from its balloon".to_owned(),
            Reason::BelowThreshold { usage, low } => {
                format!("usage {usage} is below the threshold of {low}")
            }
            Reason::OutsideLimits { min, max, window } => {
                let window = window.as_ref().map_or(String::new(), |window| {
                    format!(" of the schedule's window {window}")
                });
                format!("the allocation is outside the limits {min} to {max}{window}")
            }

            // Nothing to change.
            Reason::Fits => "has enough for its need".to_owned(),
            Reason::KeepsSize { size, free: Some(free) } => format!("keeps its {size}: the node has {free} free"),
            Reason::KeepsSize { size, .. } => format!("keeps its {size}: a smaller size would free nothing on the node"),
            Reason::Reclaimable { original } => format!("has enough, and gets its {original} back when the node has free capacity"),
            Reason::AtMax { max, wants, .. } => {
                format!("at maximum, wants about {wants}; the maximum is {max}")
            }
            Reason::AtMin { min } => format!("has its minimum of {min}"),
            Reason::AtCeiling { ceiling, wants } if is_container => {
                format!("at ceiling, wants about {wants}; the container can have {ceiling}")
            }
            Reason::AtCeiling { ceiling, wants } => format!(
                "at ceiling, wants about {wants}; the {guest} can have {ceiling} before a power cycle"
            ),
            Reason::GrowthDelayed { wants } => format!(
                "wants {wants}, but threshold.rate or threshold.stabilization delays the scale-up"
            ),
            Reason::FirstLowReading => {
                "usage is low in one reading; a second low reading is required".to_owned()
            }
            Reason::OneThread { busiest } => format!(
                "one thread uses {busiest} of a vCPU and the other vCPUs are not busy: more vCPUs do not help"
            ),
            Reason::UnconfirmedNeed { reports, seen } => format!(
                "the guest reports a need of {reports}, but the node sees only {seen} in use; the {guest} does not grow for \
                 memory that may only be reserved"
            ),
            Reason::Booting => "the guest is booting, which is no reason for more vCPUs".to_owned(),
            Reason::GuestIgnores { plugged, running } => format!(
                "the {guest} got {plugged} vCPUs but the guest runs on {running}: the guest does not bring hot-plugged vCPUs online"
            ),

// Blocked.
            Reason::InProgress => "an earlier change is still in progress".to_owned(),
            Reason::WaitsForSlot => {
                "the agent is changing other VMs and decides again when one of these changes has finished".to_owned()
            }
            Reason::Watching { until: end } => format!(
                "needs less than its allocation; the agent observes the {guest} before the first shrink, {}",
                until(*end)
            ),
            Reason::HeldByHand { value, until: end } => format!(
                "an admin set {value}; the agent keeps that value {}, unless the {guest} is throttled or under memory pressure",
                until(*end)
            ),
            Reason::CoolingDown { until: end } => format!("in cooldown {}", until(*end)),
            Reason::ChangeCapReached {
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
            Reason::BudgetUsedUp {
                budget,
                unit,
                per,
                until: end,
            } => format!(
                "the budget of {} per {per} is used up: the {guest} does not grow {}",
                counted(budget, &unit.to_string()),
                until(*end)
            ),
            Reason::HostFull {
                resource,
                free,
                committed,
            } => format!(
                "the node has too little free {resource} ({free} free{})",
                committed_suffix(committed)
            ),
            Reason::MemoryNodesFull { free } => format!(
                "the NUMA nodes to which the {guest} is bound have too little memory ({free} free)"
            ),
            Reason::WaitsForCapacity {
                resource,
                wanted,
                free,
                committed,
            } => format!(
                "the node had too little free {resource} recently; the {guest} waits until {wanted} are free (now {free}{})",
                committed_suffix(committed)
            ),
            Reason::VcpusFollowMemory { memory, .. } => format!(
                "the memory that came with its load would grow with more vCPUs, beyond the {memory} that it can count on"
            ),
            Reason::MemoryStillRises => {
                "it is not known yet how much memory its load takes, and whether that would fit with more vCPUs".to_owned()
            }
            Reason::NoFailoverFit { most, node } => {
                format!("no other node could run the {guest} at a larger size: {node} has capacity for {most}")
            }
            Reason::Unmeasured { why } => format!("not measured: {why}"),
            Reason::NoMethod { why } => format!("keeps its size: {why}"),
            Reason::Fixed { why } => format!("the size is fixed: {why}"),
            Reason::BackingOff { method, until: end } => {
                format!("a change of {} failed and is not tried again {}", method.label(), until(*end))
            }
            Reason::KeepsMargin { floor } => format!("the guest needs at least {floor}"),
            Reason::MemoryInUse { until: end } => format!(
                "the container used all of its memory recently, file cache included; the agent does not shrink it {}",
                until(*end)
            ),
            Reason::KeepsCache { until: end } => format!(
                "the guest recently read heavily from its disks with a full page cache; the {guest} keeps its memory {}, unless \
                 the node is full",
                until(*end)
            ),
            Reason::NoMemoryForCache => {
                "the guest reads heavily from its disks, but there is no spare memory for a larger page cache".to_owned()
            }
            Reason::Unlimited => "no CPU limit is set: the container may use all of its CPUs".to_owned(),
            Reason::NotAutomatic { mode, to, why } => {
                format!("{}, so the agent recommends {to} (mode: {mode})", sentence(why, kind, now))
            }

            // The guest must not be changed.
            Reason::OtherNode { node } => format!("the {guest} is on node {node}"),
            Reason::NotRunning => format!("the {guest} is not running"),
            Reason::NotExecuting { state } if is_container => format!("the guest does not execute: {state}"),
            Reason::NotExecuting { state } => format!("the guest does not execute: QEMU is {state}"),
            Reason::Template => format!("the {guest} is a template"),
            Reason::Locked { lock } => format!("the {guest}'s configuration is locked ({lock})"),
            Reason::Unreadable { why } => format!("the {guest} cannot be read: {why}"),
            Reason::BadSettings { why } => format!("the {guest}'s settings are invalid: {why}"),
            Reason::HighAvailability { state } => format!("the {guest}'s HA state is {state}"),
            Reason::HandOver { why } => format!("the {guest} is not handed over to this node yet: {why}"),
            Reason::Releasing { why } => format!("the {guest} is being released: {why}"),
            Reason::NoQuorum => OutcomeCause::NoQuorum.to_string(),
            Reason::Paused { by } => format!("{by} paused the agent"),
        }
}

/// The urgency of the reason, which does not depend on the time.
pub fn tone(reason: &Reason) -> Tone {
    short(reason, Moment::default()).0
}

/// A few words for a column, with times counted from `now`.
pub fn short(reason: &Reason, now: Moment) -> (Tone, String) {
    let (tone, text) = match reason {
        // Changes.
        just_changed!() => (Tone::Acts, "just changed"),
        Reason::PeakAhead { .. } => (Tone::Acts, "peak ahead"),
        Reason::AskedByProgram { .. } => (Tone::Calm, "by program"),
        Reason::Hinted { until, .. } => {
            return (Tone::Acts, format!("hint {}", remaining(*until, now)));
        }
        Reason::InPlaceOfProgram { why: NoAnswer::NotYet, .. } => (Tone::Waits, "program starts"),
        Reason::InPlaceOfProgram { .. } => (Tone::Stuck, "program fails"),

        // Nothing to change.
        Reason::Fits => (Tone::Calm, "fits"),
        Reason::KeepsSize { .. } => (Tone::Calm, "keeps its size"),
        Reason::Reclaimable { .. } => (Tone::Calm, "reclaimed"),
        Reason::AtMax { wants, .. } => {
            return (Tone::Stuck, format!("at maximum, wants about {wants}"));
        }
        Reason::AtMin { .. } => (Tone::Calm, "at minimum"),
        Reason::AtCeiling { wants, .. } => {
            return (Tone::Stuck, format!("at ceiling, wants about {wants}"));
        }
        Reason::UnconfirmedNeed { .. } => (Tone::Waits, "need not seen"),
        Reason::GrowthDelayed { .. } => (Tone::Waits, "scale-up delayed"),
        Reason::FirstLowReading => (Tone::Calm, "rechecking"),
        Reason::OneThread { .. } => (Tone::Calm, "one thread"),
        Reason::Booting => (Tone::Calm, "booting"),
        Reason::GuestIgnores { .. } => (Tone::Stuck, "vCPUs offline"),

        // Blocked.
        Reason::InProgress => (Tone::Acts, "changing"),
        Reason::WaitsForSlot => (Tone::Waits, "next in line"),
        Reason::Watching { until } => {
            return (Tone::Calm, format!("observing {}", remaining(*until, now)));
        }
        Reason::HeldByHand { until, .. } => {
            return (Tone::Waits, format!("held {}", remaining(*until, now)));
        }
        Reason::CoolingDown { until } => {
            return (Tone::Waits, format!("cooldown {}", remaining(*until, now)));
        }
        Reason::ChangeCapReached { until, .. } => {
            return (Tone::Waits, format!("capped {}", remaining(*until, now)));
        }
        Reason::BudgetUsedUp { until, .. } => {
            return (Tone::Waits, format!("budget {}", remaining(*until, now)));
        }
        Reason::HostFull { .. } | Reason::MemoryNodesFull { .. } => (Tone::Stuck, "node is full"),
        Reason::WaitsForCapacity { .. } => (Tone::Waits, "node was full"),
        Reason::VcpusFollowMemory { .. } => (Tone::Stuck, "needs memory first"),
        Reason::MemoryStillRises => (Tone::Waits, "memory rises"),
        Reason::NoFailoverFit { .. } => (Tone::Waits, "failover limit"),
        Reason::Unmeasured { .. } => (Tone::Stuck, "not measured"),
        // A missing method is ordinary. Where it matters, the guest has a problem.
        Reason::NoMethod { .. } => (Tone::Calm, "keeps its size"),
        Reason::Fixed { .. } => (Tone::Calm, "fixed"),
        Reason::BackingOff { until, .. } => {
            return (Tone::Stuck, format!("retry in {}", remaining(*until, now)));
        }
        Reason::KeepsMargin { .. } => (Tone::Calm, "keeps margin"),
        Reason::MemoryInUse { .. } => (Tone::Calm, "memory in use"),
        Reason::KeepsCache { .. } => (Tone::Calm, "keeps cache"),
        Reason::NoMemoryForCache => (Tone::Waits, "cache limited"),
        Reason::Unlimited => (Tone::Calm, "no limit"),
        Reason::NotAutomatic { .. } => (Tone::Waits, "waits for apply"),

        // The guest must not be changed.
        Reason::OtherNode { node } => return (Tone::Calm, format!("on {node}")),
        Reason::NotRunning => (Tone::Calm, "not running"),
        Reason::NotExecuting { state } => return (Tone::Waits, state.clone()),
        Reason::Template => (Tone::Calm, "template"),
        Reason::Locked { lock } => return (Tone::Waits, format!("locked: {lock}")),
        Reason::Unreadable { .. } => (Tone::Stuck, "unreadable"),
        Reason::BadSettings { .. } => (Tone::Stuck, "bad settings"),
        Reason::HighAvailability { state } => return (Tone::Waits, format!("HA: {state}")),
        Reason::HandOver { .. } => (Tone::Waits, "hand-over"),
        Reason::Releasing { .. } => (Tone::Waits, "releasing"),
        Reason::NoQuorum => (Tone::Stuck, "no quorum"),
        Reason::Paused { .. } => (Tone::Waits, "paused"),
    };
    (tone, text.to_owned())
}

/// The CPU or memory that is committed to VMs, for the end of a parenthesis.
pub(crate) fn committed_suffix(committed: &Option<Amount>) -> String {
    committed.map_or(String::new(), |committed| format!("; {committed} committed to VMs"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use vm_autoscale_model::{GrowthLimit, Resource};

    #[test]
    fn a_sentence_names_the_kind_of_its_guest_and_quotes_other_texts_unchanged() {
        let why = "QEMU build for the VM team".to_owned();
        assert_eq!(
            sentence(&Reason::Unreadable { why }, GuestKind::Lxc, None),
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
            assert_eq!(sentence(&cut, GuestKind::Qemu, None), expected);
        }
    }

    /// The sentence of a stored reason. The reason must have the same JSON when it is stored again.
    fn of_stored(stored: Value) -> String {
        let reason: Reason = serde_json::from_str(&stored.to_string()).unwrap();
        assert_eq!(serde_json::to_value(&reason).unwrap(), stored);
        sentence(&reason, GuestKind::Qemu, None)
    }

    #[test]
    fn a_stored_text_gives_the_same_sentence_as_its_variant() {
        let size = json!({"memory": 2048});
        let fits = json!({"code": "fits"});
        let cut = json!({"code": "cut_short", "why": fits, "wanted": size});
        let program = json!({"code": "in_place_of_program", "adaptive": fits});
        let code = |code: &str| json!({"code": code});
        for (reason, key, variant, text) in [
            (cut.clone(), "by", json!("node"), "the node's free capacity"),
            (cut, "by", json!({"maximum": size}), "the maximum of 2 GiB"),
            (
                program,
                "why",
                json!({"silent": {"seconds": 9}}),
                "has answered no question of the last 9 s about this resource",
            ),
            (code("unmeasured"), "why", json!({"quorum": "EIO"}), "quorum: EIO"),
            (code("no_lever"), "why", json!("keeps_vcpus"), "the guest does not release vCPUs"),
            (code("fixed"), "why", json!("one_core"), "the VM has one core"),
            (
                code("hand_over"),
                "why",
                json!("being_read"),
                "the guest's shared data are being read",
            ),
        ] {
            let (mut new, mut old) = (reason.clone(), reason);
            (new[key], old[key]) = (variant, json!(text));
            assert_eq!(of_stored(new), of_stored(old));
        }
    }
}
