//! The condition for the next change of a resource, as the end of the sentence "Acts when …".

use super::reason::just_changed;
use super::text::remaining;
use crate::{Amount, Moment, NextShrink, Outlook, Reason, Resource, Verdict, VmId};

/// The end of the sentence "Acts when …" during a change.
pub const CHANGE_IN_PROGRESS: &str = "now: the change is in progress";

/// The sizes for the highest needs of the last 10 minutes (`lower`) and of the last 24 hours (`upper`), and whether the
/// recommended size is only a first step.
pub fn sufficient_sizes(
    lower: Option<Amount>,
    upper: Option<Amount>,
    first_step: bool,
) -> Option<String> {
    let lower = lower?;
    Some(match upper {
        Some(upper) => {
            format!("at least {lower} for the last 10 minutes, {upper} for the last 24 hours")
        }
        None if first_step => format!(
            "at least {lower}; the VM used its whole allocation, so it can need more after this change"
        ),
        None => format!(
            "at least {lower} for the last 10 minutes; the VM reached its allocation or maximum in the last 24 hours, so its \
             highest need is unknown"
        ),
    })
}

impl Reason {
    /// The condition for the next change, as the end of the sentence "Acts when …". `rule` describes the next step of
    /// the policy.
    pub fn acts_when(
        &self,
        vm: VmId,
        resource: Resource,
        rule: Option<String>,
        now: Moment,
    ) -> String {
        let text = match self {
            // Changes, and an allocation that fits.
            just_changed!() | Self::Fits => {
                return rule.unwrap_or_else(|| {
                    "the policy asks for a size at least one step above or below the allocation"
                        .to_owned()
                });
            }
            Self::PeakAhead { .. } => {
                "the VM needs more during the peak, or the peak does not occur"
            }
            Self::AskedByProgram { .. } => "the policy program asks for another size",
            Self::Hinted { until, .. } => {
                return format!(
                    "the VM needs more than the hint, or the hint ends, in {}",
                    remaining(*until, now)
                );
            }
            Self::InPlaceOfProgram { adaptive, .. } => {
                return adaptive.acts_when(vm, resource, rule, now);
            }

            // Nothing to change.
            Self::AtMax { is_ceiling, .. } => {
                let ceiling = match is_ceiling {
                    true => {
                        format!(", and the VM is configured with more {resource} and power cycled")
                    }
                    false => String::new(),
                };
                return format!(
                    "the maximum is raised{ceiling}; `vm-autoscale check-config --vm {vm}` shows where the maximum is set"
                );
            }
            Self::AtMin { .. } => "the need grows, or the minimum is lowered",
            Self::AtCeiling { .. } => {
                return format!("the VM is configured with more {resource} and power cycled");
            }
            Self::GrowthDelayed { .. } => {
                "usage has been high for `threshold.stabilization.up`, and `threshold.rate` allows the next step"
            }
            Self::FirstLowReading => "the next reading is low as well",
            Self::OneThread { .. } => "more than one thread of the guest has work",
            Self::UnconfirmedNeed { .. } => {
                "the guest writes to the memory that it reports as needed; `memory.min` sets a minimum size for the VM"
            }
            Self::GuestIgnores { .. } => "the guest brings its vCPUs online",

            // Blocked.
            Self::InProgress => "the current change has ended",
            Self::WaitsForSlot => "the change of another guest has finished",
            Self::Watching { until } => {
                return format!(
                    "the agent has observed the VM for long enough (watch_first), in {}; a growth does not wait",
                    remaining(*until, now)
                );
            }
            Self::HeldByHand { until, .. } => {
                return format!(
                    "the VM is throttled or short of memory, or the hold after the change by hand ends (hand_hold), in {}",
                    remaining(*until, now)
                );
            }
            Self::CoolingDown { until } => {
                return format!("the cool-down ends, in {}", remaining(*until, now));
            }
            Self::ChangeCapReached { until, .. } => {
                return format!(
                    "the limits under `changes` allow another change, in {}",
                    remaining(*until, now)
                );
            }
            Self::BudgetUsedUp { per, until, .. } => {
                let shortage = match resource {
                    Resource::Cpu => "",
                    Resource::Memory => "the VM is short of memory, ",
                };
                return format!(
                    "the next {per} begins, in {}, the budget is raised, {shortage}or the VM needs less",
                    remaining(*until, now)
                );
            }
            Self::HostFull { .. } => {
                return format!(
                    "another VM gives {resource} back, or the limits under `host` allow more"
                );
            }
            Self::MemoryNodesFull { .. } => "other VMs free memory on these NUMA nodes",
            Self::WaitsForRoom { wanted, .. } => {
                return format!(
                    "{wanted} are free on the node, or the node has had room for 5 minutes"
                );
            }
            Self::NoFailoverFit { .. } => {
                return format!(
                    "another node has more {resource} free, or `host.failover_fit` no longer requires room on another node"
                );
            }
            Self::Unmeasured { .. } | Self::Unreadable { .. } => "the values can be read",
            Self::NoLever { .. } => "the obstacle named in the decision is removed",
            Self::Fixed { .. } => "the setting named in the decision is changed",
            Self::BackingOff { until, .. } => {
                return format!("the lever is tried again, in {}", remaining(*until, now));
            }
            Self::KeepsMargin { .. } => "the guest needs less",
            Self::MemoryInUse { until } => {
                return format!(
                    "the container is short of memory, or has had enough memory for {}",
                    remaining(*until, now)
                );
            }
            Self::KeepsCache { until } => {
                return format!(
                    "the guest needs more memory or cache, the node is full, or the guest reads little from its disks for {}",
                    remaining(*until, now)
                );
            }
            Self::NoRoomForCache => {
                "the need grows, or the node, the VM's NUMA nodes and a failover node all have spare memory"
            }
            Self::Unlimited => {
                "a limit is set (`pct set VMID --cpulimit N`), or cpu.method is cpulimit"
            }
            Self::NotAutomatic { .. } => {
                return format!(
                    "you run `vm-autoscale apply {vm}`, or the VM's profile has mode: auto"
                );
            }

            // The guest must not be changed.
            Self::OtherNode { node } => {
                return format!("never on this node; run this command on {node}");
            }
            Self::NotRunning => "the VM is started",
            Self::NotExecuting { .. } => "the guest executes again",
            Self::Template => "never: a template does not run",
            Self::Locked { .. } => "the task that locked the VM has ended",
            Self::BadSettings { .. } => "the VM's tags and settings are corrected",
            Self::HighAvailability { .. } => "the HA state is `started` (`ha-manager status`)",
            Self::HandOver { .. } => {
                "the VM's file under /etc/pve/vm-autoscale/vms names this node"
            }
            Self::Releasing { .. } => {
                return format!("the release is cancelled: `vm-autoscale release {vm} --cancel`");
            }
            Self::NoQuorum => "the cluster is quorate again (`pvecm status`)",
            Self::Paused { .. } => "the pause ends (`vm-autoscale resume`)",
        };
        text.to_owned()
    }
}

impl Verdict {
    /// The condition for the next change, as the end of the sentence "Acts when …"; `None` while there is a change.
    pub fn acts_when(&self, now: Moment) -> Option<String> {
        if self.target.is_some() {
            return None;
        }
        let next = self.outlook.as_ref();
        let rule = next.map(|next| outlook(next, self.allocation.get(), now));
        Some(self.reason.acts_when(self.vm, self.resource, rule, now))
    }
}

/// The next growth and the next shrink of the policy, as the end of the sentence "Acts when …".
pub fn outlook(outlook: &Outlook, allocation: Option<Amount>, now: Moment) -> String {
    let of = allocation.map_or(String::new(), |has| format!(" of {has}"));
    let grows = outlook
        .grows_at
        .map(|at| match outlook.grows_after.as_secs_f64() {
            0.0 => format!("usage reaches {at}{of}: the VM grows at once"),
            seconds => format!("usage stays at {at}{of} for {seconds} s: the VM grows"),
        });
    let below = outlook.shrinks_below;
    let below = below.map(|low| format!("usage stays below {low}: the VM shrinks"));
    let shrinks = outlook.shrink.as_ref().map(|next| match grows {
        Some(_) => next_shrink(next, now),
        None => format!("usage stays as it is: {}", next_shrink(next, now)),
    });
    let all: Vec<String> = [grows, below, shrinks].into_iter().flatten().collect();
    match all.is_empty() {
        true => {
            "the policy asks for another size, and the limits, the budget and the lever allow it"
                .to_owned()
        }
        false => all.join("; "),
    }
}

fn next_shrink(next: &NextShrink, now: Moment) -> String {
    let wait = remaining(next.not_before, now);
    let shrinks = format!("the VM shrinks to {} in {wait} at the earliest", next.to);
    match next.peak {
        _ if next.watch_first => {
            format!("{shrinks}, when the agent has observed the VM for long enough (watch_first)")
        }
        Some(peak) => format!("{shrinks}, when the peak of {peak} has passed"),
        None => format!("{shrinks}, when the excess has lasted long enough to justify a change"),
    }
}
