//! The first stage of a decision: one proposal for each resource of each guest, without regard to the other guests.
//!
//! [`learn`] adds the measurements to the learned state and runs the policy. [`answer`] applies the rules for all policies, and
//! [`judge`] turns the answer into a target or into the reason for no change. [`adjustment`] says how far the node may move the guest.

pub(crate) mod adjustment;
mod answer;
pub(crate) mod failover_fit;
mod judge;
pub(crate) mod learn;
pub(crate) mod live;
mod measure;
pub(crate) mod methods;
mod offline_vcpus;
mod outlook;
mod page_cache;
pub(crate) mod proposal;
mod range;
pub(crate) mod request;
pub(crate) mod watchdog;

use std::borrow::Cow;
use std::time::Duration;

use vm_autoscale_model::{
    CurrentSettings, Hold, HostLimits, Limits, Mode, Moment, OpenWindow, Reason, Resource,
    ResourceSettings, Selection, Settings, Size, Snapshot, VmSettings, VmView, Zone,
};

use crate::gates;
use crate::learned::Learned;
use methods::UsableMethod;
use proposal::Proposal;
use range::as_configured;

/// What the evaluation of a guest knows about the memory of its node. All is false if that is unknown.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct NodePressure {
    /// Whether so little is free that the next need can be refused.
    pub(crate) is_buffer_gone: bool,
    /// Whether less than the reserve is available, so that the node's OOM killer is about to end a VM.
    pub(crate) is_below_reserve: bool,
    /// Whether the configured sizes of running guests rank before the memory that others use above theirs.
    pub(crate) claims_used_memory: bool,
    /// Whether the node is below its reserve, or is filling so fast that balloons must move now to prevent that.
    pub(crate) is_running_out: bool,
    /// The memory above its `balloon` that pvestatd would give each auto-ballooned VM without the agent. `None` unless such a VM
    /// did not opt in.
    pub(crate) pvestatd_share: Option<Size>,
}

/// Makes one proposal for every selected VM and resource, without regard to the other VMs.
pub(crate) fn proposals(
    snapshot: &Snapshot,
    learned: &mut Learned,
    settings: &Settings,
    node: NodePressure,
    now: Moment,
) -> Vec<Proposal> {
    let mut proposals = Vec::with_capacity(snapshot.vms.len() * Resource::ALL.len());
    for vm in snapshot.vms.values() {
        let held =
            |reason: Reason| Resource::ALL.map(|r| Proposal::without_change(vm, r, reason.clone()));
        match settings.selection(&vm.candidate()) {
            Selection::No => {
                // The tags of the VM are unknown, so it can have opted in.
                let why = vm.unreadable.clone();
                proposals.extend(
                    why.into_iter()
                        .flat_map(|why| held(Reason::Unreadable { why })),
                );
            }
            Selection::Unusable(why) => proposals.extend(held(Reason::BadSettings { why })),
            Selection::Managed(own) => {
                let users = snapshot.limits.get(&vm.id);
                let admins =
                    own.with_admin_limits(users.map(|users| users.admin).unwrap_or_default());
                let shrinks_always =
                    Resource::ALL.map(|r| admins.shrinks_always(r, &settings.ledger));
                let own = users.map_or(Cow::Borrowed(own), |users| own.with_limits(users));
                let own = own.for_guest(&vm.configured_options);
                let evaluation = Evaluation {
                    snapshot,
                    own: &own,
                    zone: &settings.zone,
                    current: own.scheduled_at(now, &settings.zone),
                    widest: Limits::widest(&own, &vm.configured_options),
                    now,
                    second_of_week: settings.zone.second_of_week(now),
                    oldest: gates::oldest_reading(settings),
                    longest_gap: gates::longest_gap(settings),
                    host: &settings.host,
                    node,
                    shrinks_always,
                };
                for resource in Resource::ALL {
                    let findings = evaluation.learn(vm, resource, learned);
                    let mut proposal = evaluation.judge(vm, resource, findings, learned);
                    if resource == Resource::Cpu {
                        evaluation.allow_for_offline_vcpus(vm, &mut proposal, learned);
                    }
                    proposal.priority = evaluation.vm_settings().priority;
                    proposal.is_automatic = evaluation.vm_settings().mode == Mode::Auto;
                    if resource == Resource::Memory && vm.owner == snapshot.node {
                        let balloon = &learned.state(vm.id, resource).balloon;
                        proposal.reclaimed =
                            live::reclaimed(vm, balloon, evaluation.widest.memory_max, now);
                        proposal.deflatable = live::deflatable(vm, balloon, now);
                    }
                    if let (Some(Hold::Release { why }), None) = (&vm.hold, &proposal.target)
                        && proposal.verdict.method.is_some()
                    {
                        proposal.verdict.reason = Reason::Releasing { why: why.clone() };
                        proposal.adjustment = None;
                    }
                    proposal.verdict.windows = evaluation.open_windows();
                    proposal.verdict.misses_own_size =
                        evaluation.misses_own_size(vm, &proposal.verdict);
                    proposal.verdict.allow = own.allow;
                    proposals.push(proposal);
                }
            }
        }
    }
    proposals
}

/// The inputs that all evaluations of one VM share in one tick.
struct Evaluation<'a> {
    snapshot: &'a Snapshot,
    /// The settings of the VM before any schedule window is applied.
    own: &'a VmSettings,
    /// The time zone of the schedule.
    zone: &'a Zone,
    /// The settings of the VM at this time of the day.
    current: CurrentSettings<'a>,
    /// The widest limits of all schedule windows. Policies learn within these limits, so a window does not reset them.
    widest: Limits,
    now: Moment,
    /// The second of the week in the node's time zone, from Monday 00:00.
    second_of_week: u32,
    oldest: Duration,
    longest_gap: Duration,
    host: &'a HostLimits,
    /// The node before the scale-ups of this tick.
    node: NodePressure,
    /// [`VmSettings::shrinks_always`] for CPU and for memory.
    shrinks_always: [bool; 2],
}

impl Evaluation<'_> {
    fn vm_settings(&self) -> &VmSettings {
        &self.current.settings
    }

    /// The limits of the VM at this time of the day.
    fn limits(&self, vm: &VmView, method: &UsableMethod) -> Limits {
        let limits = Limits::new(self.vm_settings(), &vm.configured_options);
        as_configured(limits, self.vm_settings(), vm, method)
    }

    /// Whether `resource` goes below the configured size also on a node with capacity.
    fn shrinks_always(&self, resource: Resource) -> bool {
        let [cpu, memory] = self.shrinks_always;
        match resource {
            Resource::Cpu => cpu,
            Resource::Memory => memory,
        }
    }

    /// The guest shrinks below this size only if the node runs low. `None` if the guest always follows its need.
    fn resting_size(&self, vm: &VmView, method: &UsableMethod, max: Size) -> Option<Size> {
        (!self.shrinks_always(method.method.resource()))
            .then(|| method.configured_size(vm).min(max))
    }

    fn open_windows(&self) -> Vec<OpenWindow> {
        let open = self.current.windows.iter();
        open.map(|(window, until)| OpenWindow {
            name: window.name.clone(),
            until: *until,
        })
        .collect()
    }

    fn rule(&self, resource: Resource) -> &ResourceSettings {
        match resource {
            Resource::Cpu => &self.vm_settings().cpu.rule,
            Resource::Memory => &self.vm_settings().memory.rule,
        }
    }
}
