//! The first stage of a decision: one proposal for each resource of each guest, without regard to the other guests.
//!
//! [`learn`] adds the measurements to the learned state and runs the policy. [`answer`] applies the rules for all policies, and
//! [`judge`] turns the answer into a target or into the reason for no change. [`adjustment`] says how far the node may move the guest.

pub(crate) mod absence;
pub(crate) mod adjustment;
mod answer;
mod boot_growth;
mod cache_growth;
pub(crate) mod failover_fit;
mod judge;
mod lead;
pub(crate) mod learn;
pub(crate) mod least_size;
pub(crate) mod live;
mod measure;
pub(crate) mod methods;
mod offline_vcpus;
mod opted_out;
mod outlook;
mod page_cache;
pub(crate) mod proposal;
mod range;
pub(crate) mod request;
pub(crate) mod surplus;
mod unplugging;
pub(crate) mod watchdog;

use std::borrow::Cow;
use std::time::Duration;

use vm_autoscale_model::{
    Capability, CurrentSettings, Hold, HostLimits, Limits, MemoryOvercommit, Method, Mode, Moment,
    OpenWindow, Power, Reason, Resource, ResourceSettings, Selection, Settings, Size, Snapshot,
    VmSettings, VmView, Zone,
};

use crate::gates;
use crate::learned::Learned;
use least_size::least_size;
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
    /// Whether a guest waits for memory that it needs now.
    pub(crate) has_waiting_need: bool,
    /// Whether the node has the configured sizes of all its running guests.
    pub(crate) sizes_fit: bool,
    /// Whether a guest uses memory above its configured size.
    pub(crate) has_growth: bool,
    /// Whether pvestatd keeps memory from managed VMs only, because the agent has given more to others than it would have.
    pub(crate) displaces_auto_ballooned: bool,
    /// The memory above its `balloon` that pvestatd would give each auto-ballooned VM without the agent. `None` unless such a VM
    /// did not opt in.
    pub(crate) pvestatd_share: Option<Size>,
}

/// Makes one proposal for every selected VM and resource, without regard to the other VMs. A guest that is not selected gets one for
/// each resource that has yet to return to it.
pub(crate) fn proposals(
    snapshot: &Snapshot,
    learned: &mut Learned,
    settings: &Settings,
    node: NodePressure,
    now: Moment,
) -> Vec<Proposal> {
    let mut proposals = Vec::with_capacity(snapshot.vms.len() * Resource::ALL.len());
    for vm in snapshot.vms.values() {
        let selection = settings.selection(&vm.candidate());
        let selected = match &selection {
            Selection::Managed(own) => Some(&**own),
            Selection::No | Selection::Unusable(_) => None,
        };
        let users = snapshot.limits.get(&vm.id);
        let shrinks_always = selected.map_or([false; 2], |own| {
            let admins = own.with_admin_limits(users.map(|users| users.admin).unwrap_or_default());
            Resource::ALL
                .map(|r| admins.shrinks_always(r, &vm.configured_options, &settings.ledger))
        });
        let own =
            selected.map(|own| users.map_or(Cow::Borrowed(own), |users| own.with_limits(users)));
        let own = own
            .as_ref()
            .map(|own| own.for_guest(&vm.configured_options));
        let managed = own.as_ref().map(|own| Evaluation {
            shrinks_always,
            has_range: own.has_memory_range(&vm.configured_options),
            ..Evaluation::new(vm, own, snapshot, settings, node, now)
        });
        let current = managed.as_ref().map(Evaluation::vm_settings);

        for resource in Resource::ALL {
            let for_return =
                opted_out::settings_for_return(vm, resource, current, snapshot, learned);
            let held = |reason| Proposal::without_change(vm, resource, reason);
            let proposal = match (&for_return, &managed, &selection) {
                (Some(for_return), ..) => {
                    let evaluation = Evaluation {
                        has_opted_out: true,
                        ..Evaluation::new(vm, for_return, snapshot, settings, node, now)
                    };
                    Some(evaluation.propose(vm, resource, learned))
                }
                (_, Some(managed), _) => Some(managed.propose(vm, resource, learned)),
                (.., Selection::Unusable(why)) => {
                    Some(held(Reason::BadSettings { why: why.clone() }))
                }
                // The tags of an unreadable VM are unknown, so it can have opted in.
                _ => vm
                    .unreadable
                    .clone()
                    .map(|why| held(Reason::Unreadable { why })),
            };
            proposals.extend(proposal.map(|proposal| Proposal {
                is_selected: selection != Selection::No || vm.unreadable.is_some(),
                ..proposal
            }));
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
    /// See [`VmSettings::has_memory_range`].
    has_range: bool,
    /// Whether the guest has a price or a budget.
    is_billed: bool,
    /// Whether the guest only gets back what the agent has taken: see [`opted_out`].
    has_opted_out: bool,
}

impl<'a> Evaluation<'a> {
    fn new(
        vm: &VmView,
        own: &'a VmSettings,
        snapshot: &'a Snapshot,
        settings: &'a Settings,
        node: NodePressure,
        now: Moment,
    ) -> Self {
        Self {
            snapshot,
            own,
            zone: &settings.zone,
            current: own.scheduled_at(now, &settings.zone),
            widest: Limits::widest(own, &vm.configured_options),
            now,
            second_of_week: settings.zone.second_of_week(now),
            oldest: gates::oldest_reading(settings),
            longest_gap: gates::longest_gap(settings),
            host: &settings.host,
            node,
            shrinks_always: [false; 2],
            has_range: false,
            is_billed: own.is_billed(&settings.ledger),
            has_opted_out: false,
        }
    }

    fn propose(&self, vm: &VmView, resource: Resource, learned: &mut Learned) -> Proposal {
        let findings = self.learn(vm, resource, learned);
        let mut proposal = self.judge(vm, resource, findings, learned);
        if resource == Resource::Cpu {
            self.allow_for_offline_vcpus(vm, &mut proposal, learned);
            self.guard_vcpus(vm, &mut proposal, learned);
            proposal.restores_vcpus = self.would_boot_reduced(vm);
            proposal.follows_memory = self.own.memory_that_vcpus_follow(&vm.configured_options);
        } else {
            self.grow_at_boot(vm, &mut proposal, learned);
        }
        proposal.priority = self.vm_settings().priority;
        proposal.is_automatic = self.vm_settings().mode == Mode::Auto;
        proposal.has_opted_out = self.has_opted_out;
        proposal.may_plug = proposal.is_automatic
            && self
                .vm_settings()
                .uses(Method::VirtioMem, &vm.configured_options)
            && self.widest.memory_max > vm.memory.configured
            && matches!(vm.can.virtio_mem, Some(Capability::Now { .. }));
        if resource == Resource::Memory && vm.owner == self.snapshot.node {
            let balloon = &learned.state(vm.id, resource).balloon;
            proposal.reclaimed = live::reclaimed(vm, balloon, self.widest.memory_max, self.now);
            // DIMMs could not be taken back.
            proposal.may_borrow = self.host.memory_overcommit == MemoryOvercommit::Auto
                && proposal.verdict.method == Some(live::memory_method(vm));
            let occupied = vm.memory.resident.get().unwrap_or_default();
            let has = proposal
                .verdict
                .allocation
                .get()
                .map_or(Size::ZERO, Size::from);
            let within_size = has.min(vm.configured_options.most_memory().into());
            proposal.untouched = (within_size - occupied.into()).max(Size::ZERO);
            proposal.has_range = self.has_range;
            proposal.is_auto_ballooned =
                vm.power == Power::Running && vm.memory.auto_ballooning().can_lower();
            proposal.growth = live::growth(vm, balloon, self.now);
            proposal.rises = learned.state(vm.id, resource).rise.goes_on(self.now);
            proposal.lendable = (proposal.adjustment.as_ref())
                .filter(|_| self.has_range)
                .map_or(Size::ZERO, |it| it.lendable(occupied.into()));
            proposal.grown_cache = cache_growth::held(vm, learned, self.now);
            proposal.deflatable = live::deflatable(vm, balloon, self.now);
            if proposal.verdict.method.is_some_and(Method::moves_balloon) && !self.has_opted_out {
                let need = measure::current_usage(vm, Method::Balloon).to_mib();
                proposal.least_size = least_size(self.own, &vm.configured_options, need);
            }
        }
        if let (Some(Hold::Release { why }), None) = (&vm.hold, &proposal.target)
            && proposal.verdict.method.is_some()
        {
            proposal.verdict.reason = Reason::Releasing { why: why.clone() };
            proposal.adjustment = None;
        }
        proposal.verdict.windows = self.open_windows();
        proposal.verdict.misses_own_size = self.misses_own_size(vm, &proposal.verdict);
        proposal.verdict.allow = self.own.allow;
        proposal
    }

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
