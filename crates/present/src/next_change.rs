//! The condition for the next change of a resource, as the end of the sentence "Acts when …".

use crate::reason::just_changed;
use vm_autoscale_model::{
    Amount, FixedBy, GuestKind, MemoryLimit, Moment, NextShrink, Outlook, Reason, Resource,
    Verdict, VmId, remaining,
};

/// The end of the sentence "Acts when …" during a change.
pub const CHANGE_IN_PROGRESS: &str = "now: the change is in progress";

/// The sizes for the highest needs of the last 10 minutes (`lower`) and of the last 24 hours (`upper`), and whether the
/// recommended size is only a first step.
pub fn sufficient_sizes(
    kind: GuestKind,
    lower: Option<Amount>,
    upper: Option<Amount>,
    first_step: bool,
) -> Option<String> {
    let guest = kind.noun();
    let lower = lower?;
    Some(match upper {
        Some(upper) => {
            format!("at least {lower} for the last 10 minutes, {upper} for the last 24 hours")
        }
        None if first_step => format!(
            "at least {lower}; the {guest} used its whole allocation, so it can need more after this change"
        ),
        None => format!(
            "at least {lower} for the last 10 minutes; the {guest} reached its allocation or maximum in the last 24 hours, so its \
             highest need is unknown"
        ),
    })
}

/// The condition for the next change, as the end of the sentence "Acts when …". `rule` describes the next step of
/// the policy.
pub fn acts_when(
    reason: &Reason,
    kind: GuestKind,
    vm: VmId,
    resource: Resource,
    rule: Option<String>,
    now: Moment,
) -> String {
    let guest = kind.noun();
    match reason {
            // Changes, and an allocation that fits.
            just_changed!() | Reason::Fits => {
                rule.unwrap_or_else(|| {
                    "the need rises or falls".to_owned()
                })
            }
            Reason::PeakAhead { .. } => {
                format!("the {guest} needs more during the peak, or the peak does not occur")
            }
            Reason::AskedByProgram { .. } => "the policy program asks for another size".to_owned(),
            Reason::Hinted { until, .. } => {
                format!(
                    "the {guest} needs more than the hint, or the hint ends, in {}",
                    remaining(*until, now)
                )
            }
            Reason::InPlaceOfProgram { adaptive, .. } => {
                acts_when(adaptive, kind, vm, resource, rule, now)
            }

            // Nothing to change.
            Reason::KeepsSize { free: Some(_), .. } => {
                format!("the node runs low on memory, or the {guest} needs more and is below its maximum")
            }
            Reason::KeepsSize { .. } => format!("the {guest} needs more and is below its maximum"),
            Reason::Reclaimable { .. } => format!("the {guest} needs more, or the node's free capacity changes"),
            Reason::AtMax { is_ceiling: true, .. } if kind == GuestKind::Qemu => format!(
                "the VM has `prepare: true` and a higher {}.max, and is power cycled",
                resource.key()
            ),
            Reason::AtMax { is_ceiling: true, .. } => format!(
                "{}, if {}.max allows the new size (`vm-autoscale check-config --vm {vm}`)",
                higher_ceiling(kind, resource),
                resource.key()
            ),
            Reason::AtMax { .. } => format!(
                "the maximum is raised; `vm-autoscale check-config --vm {vm}` shows where the maximum is set"
            ),
            Reason::AtMin { .. } => "the need grows, or the minimum is lowered".to_owned(),
            Reason::AtCeiling { .. } => {
                higher_ceiling(kind, resource)
            }
            Reason::GrowthDelayed { .. } => {
                "usage has been high for `threshold.stabilization.up`, and `threshold.rate` allows the next step".to_owned()
            }
            Reason::FirstLowReading => "the next reading is low as well".to_owned(),
            Reason::OneThread { .. } => "more than one thread of the guest has work".to_owned(),
            Reason::UnconfirmedNeed { .. } => {
                format!("the guest writes to the memory that it reports as needed; `memory.min` with `shrink: when_needed` sets a minimum size for the {guest}")
            }
            Reason::Booting => "the boot has ended".to_owned(),
            Reason::GuestIgnores { .. } => "the guest brings its vCPUs online".to_owned(),

            // Blocked.
            Reason::InProgress => "the current change has ended".to_owned(),
            Reason::WaitsForSlot => "the change of another guest has finished".to_owned(),
            Reason::Watching { until } => {
                format!(
                    "the agent has observed the {guest} for long enough (watch_first), in {}; a scale-up does not wait",
                    remaining(*until, now)
                )
            }
            Reason::HeldByHand { until, .. } => {
                format!(
                    "the {guest} is throttled or under memory pressure, or the hold after the change by hand ends (hand_hold), in {}",
                    remaining(*until, now)
                )
            }
            Reason::CoolingDown { until } => {
                format!("the cooldown ends, in {}", remaining(*until, now))
            }
            Reason::ChangeCapReached { until, .. } => {
                format!(
                    "the limits under `changes` allow another change, in {}",
                    remaining(*until, now)
                )
            }
            Reason::BudgetUsedUp { per, until, .. } => {
                let shortage = match resource {
                    Resource::Cpu => String::new(),
                    Resource::Memory => format!("the {guest} is under memory pressure, "),
                };
                format!(
                    "the next {per} begins, in {}, the budget is raised, {shortage}or the {guest} needs less",
                    remaining(*until, now)
                )
            }
            Reason::HostFull { .. } => {
                format!(
                    "another VM gives {resource} back, or the limits under `host` allow more"
                )
            }
            Reason::MemoryNodesFull { .. } => "other VMs free memory on these NUMA nodes".to_owned(),
            Reason::WaitsForCapacity { wanted, .. } => {
                format!(
                    "{wanted} are free on the node, or the node has had free capacity for 5 minutes"
                )
            }
            Reason::VcpusFollowMemory { limit, .. } => format!(
                "{}; if its programs need no memory for each CPU, raise `cpu.min`",
                match limit {
                    MemoryLimit::Guest => format!("the {guest} has more memory, or a higher `memory.max` that it can reach"),
                    MemoryLimit::Node => "the node has more memory to spare".to_owned(),
                }
            ),
            Reason::MemoryStillRises => "its memory use has stopped rising".to_owned(),
            Reason::NoFailoverFit { .. } => {
                format!(
                    "another node has more {resource} free, or `host.failover_fit` no longer requires that"
                )
            }
            Reason::Unmeasured { .. } | Reason::Unreadable { .. } => "the values can be read".to_owned(),
            Reason::NoMethod { .. } => format!("the {guest} allows a live change: see `vm-autoscale doctor {vm}`"),
            Reason::Fixed { why: FixedBy::OneCore } => format!("cpu.max allows more cores, and `vm-autoscale prepare {vm}` has added them"),
            Reason::Fixed { why: FixedBy::AmbiguousLimit } => format!("the limit is corrected: see `vm-autoscale doctor {vm}`"),
            Reason::Fixed { .. } => format!("{}.method is no longer off", resource.key()),
            Reason::BackingOff { until, .. } => {
                format!("the failed change is tried again, in {}", remaining(*until, now))
            }
            Reason::KeepsMargin { .. } => "the guest needs less".to_owned(),
            Reason::MemoryInUse { until } => {
                format!(
                    "the container is under memory pressure, or has had enough memory for {}",
                    remaining(*until, now)
                )
            }
            Reason::KeepsCache { until } => {
                format!(
                    "the guest needs more memory or cache, the node is full, or the guest reads little from its disks for {}",
                    remaining(*until, now)
                )
            }
            Reason::NoMemoryForCache => {
                format!("the need grows, other VMs give up idle memory, or the node and the {guest}'s NUMA nodes have spare memory")
            }
            Reason::Unlimited => {
                format!("a limit is set (`pct set {vm} --cpulimit N`), or cpu.method is cpulimit")
            }
            Reason::NotAutomatic { .. } => {
                format!(
                    "you run `vm-autoscale apply {vm}`, or the {guest}'s profile has mode: auto"
                )
            }

            // The guest must not be changed.
            Reason::OtherNode { node } => {
                format!("the agent of {node} decides so, because the {guest} is on that node")
            }
            Reason::NotRunning => format!("the {guest} is started"),
            Reason::NotExecuting { .. } => "the guest executes again".to_owned(),
            Reason::Template => "a clone of this template runs; the template itself never changes".to_owned(),
            Reason::Locked { .. } => format!("the task that locked the {guest} has ended"),
            Reason::BadSettings { .. } => format!("the {guest}'s tags and settings are corrected"),
            Reason::HighAvailability { .. } => "the HA state is `started` (`ha-manager status`)".to_owned(),
            Reason::HandOver { .. } => {
                format!("the {guest}'s file under /etc/pve/vm-autoscale/vms names this node")
            }
            Reason::Releasing { .. } => {
                format!("the release is cancelled: `vm-autoscale release {vm} --cancel`")
            }
            Reason::NoQuorum => "the cluster is quorate again (`pvecm status`)".to_owned(),
            Reason::Paused { .. } => "the pause ends (`vm-autoscale resume`)".to_owned(),
        }
}

/// The condition for the next change, as the end of the sentence "Acts when …"; `None` while there is a change.
pub fn next_change_of(verdict: &Verdict, kind: GuestKind, now: Moment) -> Option<String> {
    if verdict.target.is_some() {
        return None;
    }
    let next = verdict.outlook.as_ref();
    let rule = next.map(|next| outlook(kind, next, verdict.allocation.get(), now));
    Some(acts_when(&verdict.reason, kind, verdict.vm, verdict.resource, rule, now))
}

/// The next scale-up and the next shrink of the policy, as the end of the sentence "Acts when …".
pub fn outlook(
    kind: GuestKind,
    outlook: &Outlook,
    allocation: Option<Amount>,
    now: Moment,
) -> String {
    let guest = kind.noun();
    let of = allocation.map_or(String::new(), |has| format!(" of {has}"));
    let grows = outlook.grows_at.map(|at| match outlook.grows_after.as_secs_f64() {
        0.0 => format!("usage reaches {at}{of}: the {guest} grows at once"),
        seconds => format!("usage stays at {at}{of} for {seconds} s: the {guest} grows"),
    });
    let below = outlook.shrinks_below;
    let below = below.map(|low| format!("usage stays below {low}: the {guest} shrinks"));
    let shrinks = outlook.shrink.as_ref().map(|next| match grows {
        Some(_) => next_shrink(guest, next, now),
        None => format!("usage stays the same: {}", next_shrink(guest, next, now)),
    });
    let all: Vec<String> = [grows, below, shrinks].into_iter().flatten().collect();
    if all.is_empty() {
        format!("the need or a limit changes; until then the {guest} keeps its size")
    } else {
        all.join("; ")
    }
}

/// The step that raises the ceiling of a guest.
fn higher_ceiling(kind: GuestKind, resource: Resource) -> String {
    match (kind, resource) {
        (GuestKind::Qemu, _) => {
            format!("the VM is configured with more {resource} and power cycled")
        }
        (GuestKind::Lxc, Resource::Cpu) => "the container is configured with more CPU".to_owned(),
        (GuestKind::Lxc, Resource::Memory) => {
            "the container moves to a node with more memory".to_owned()
        }
    }
}

fn next_shrink(guest: &str, next: &NextShrink, now: Moment) -> String {
    let wait = remaining(next.not_before, now);
    let shrinks = format!("the {guest} shrinks to {} in {wait} at the earliest", next.to);
    match next.peak {
        _ if next.watch_first => {
            format!(
                "{shrinks}, when the agent has observed the {guest} for long enough (watch_first)"
            )
        }
        Some(peak) => format!("{shrinks}, when the peak of {peak} has passed"),
        None => shrinks,
    }
}
