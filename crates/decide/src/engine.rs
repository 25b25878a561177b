//! Turns a snapshot into a plan in three steps. Each VM and resource passes [`super::learn`] and [`super::judge`] alone;
//! the last step grants the proposals from the capacity of the node.

use std::borrow::Cow;
use std::time::Duration;

use vm_autoscale_model::{
    CurrentSettings, Hold, HostLimits, Limits, Mib, Mode, Moment, OpenWindow, Plan, Reason,
    Resource, ResourceSettings, Selection, Settings, Size, Snapshot, VmSettings, VmView, Zone,
};

use super::cpu_capacity;
use super::full_node::{full_node, memory_capacity};
use super::gates;
use super::learn::hold_methods_moved_by_hand;
use super::learned::Learned;
use super::memory_rule;
use super::methods::UsableMethod;
use super::node_memory::{self, NodeMemory};
use super::page_cache::explain_refused_caches;
use super::proposal::{self, Proposal};
use super::range::as_configured;
use super::reclaimed::reclaimed;

/// Decides what to change at `now`.
///
/// Returns one verdict for every managed VM and resource. `learned` is updated from the measurements even if nothing is
/// changed. The caller reports the outcome of each change with [`Learned::record_outcome`].
pub fn plan(snapshot: &Snapshot, learned: &mut Learned, settings: &Settings, now: Moment) -> Plan {
    learned.begin(now);
    let by_hand = hold_methods_moved_by_hand(snapshot, learned, settings, now);
    let mut memory = NodeMemory::new(snapshot, &settings.host, learned, now);
    let mut proposals = learn_and_judge(snapshot, learned, settings, memory.as_ref().ok(), now);

    let (mut of_cpu, mut of_memory): (Vec<_>, Vec<_>) =
        (proposals.iter_mut()).partition(|p| p.verdict.resource == Resource::Cpu);
    cpu_capacity::apply(&mut of_cpu, snapshot, &settings.host);
    match &mut memory {
        Ok(memory) => {
            memory_rule::apply(&mut of_memory, memory);
            explain_refused_caches(&mut of_memory);
        }
        Err(why) => proposal::refuse_all(&mut of_memory, &Reason::Unmeasured { why: why.clone() }),
    }
    let known = memory.as_ref().ok();
    let capacity = known.map(|memory| memory_capacity(&of_memory, memory, snapshot));
    let full = known.and_then(|memory| full_node(&of_memory, memory, snapshot, &settings.host));

    for proposal in &mut proposals {
        proposal.verdict.target = (proposal.target.as_ref()).map(|(method, to)| method.amount(*to));
        learned.record_proposal(proposal, now);
    }
    let changes = proposal::changes(&proposals, learned, now);
    let reclaimed = reclaimed(
        (&proposals, &changes),
        known.map_or(Size::ZERO, NodeMemory::spare),
        snapshot,
        learned,
        (now, gates::oldest_reading(settings)),
    );
    Plan {
        at: now,
        changes,
        recommended: (proposals.iter_mut())
            .filter_map(|p| Some(*p.recommended.take()?))
            .collect(),
        urgent: proposal::urgent(&proposals, learned, now),
        reclaimed,
        by_hand,
        memory_committed: known.map_or(Mib::ZERO, |memory| memory.untouched.to_mib()),
        capacity,
        account: memory.and_then(NodeMemory::into_account),
        full,
        questions: (proposals.iter_mut())
            .filter_map(|p| p.question.take())
            .collect(),
        verdicts: proposals.into_iter().map(|p| p.verdict).collect(),
    }
}

/// Makes one proposal for every selected VM and resource, without regard to the other VMs.
fn learn_and_judge(
    snapshot: &Snapshot,
    learned: &mut Learned,
    settings: &Settings,
    memory: Option<&NodeMemory>,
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
                    memory,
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
                        let trace = &learned.state(vm.id, resource).trace;
                        proposal.reclaimed =
                            node_memory::reclaimed(vm, trace, evaluation.widest.memory_max, now);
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
pub(super) struct Evaluation<'a> {
    pub(super) snapshot: &'a Snapshot,
    /// The settings of the VM before any schedule window is applied.
    pub(super) own: &'a VmSettings,
    /// The time zone of the schedule.
    pub(super) zone: &'a Zone,
    /// The settings of the VM at this time of the day.
    pub(super) current: CurrentSettings<'a>,
    /// The widest limits of all schedule windows. Policies learn within these limits, so a window does not reset them.
    pub(super) widest: Limits,
    pub(super) now: Moment,
    /// The second of the week in the node's time zone, from Monday 00:00.
    pub(super) second_of_week: u32,
    pub(super) oldest: Duration,
    pub(super) longest_gap: Duration,
    pub(super) host: &'a HostLimits,
    /// The memory of the node before the scale-ups of this tick; `None` if it is unknown.
    pub(super) memory: Option<&'a NodeMemory>,
    /// [`VmSettings::shrinks_always`] for CPU and for memory.
    shrinks_always: [bool; 2],
}

impl Evaluation<'_> {
    pub(super) fn vm_settings(&self) -> &VmSettings {
        &self.current.settings
    }

    /// The limits of the VM at this time of the day.
    pub(super) fn limits(&self, vm: &VmView, method: &UsableMethod) -> Limits {
        let limits = Limits::new(self.vm_settings(), &vm.configured_options);
        as_configured(limits, self.vm_settings(), vm, method)
    }

    /// Whether `resource` goes below the configured size also on a node with capacity.
    pub(super) fn shrinks_always(&self, resource: Resource) -> bool {
        let [cpu, memory] = self.shrinks_always;
        match resource {
            Resource::Cpu => cpu,
            Resource::Memory => memory,
        }
    }

    /// The guest shrinks below this size only if the node runs low. `None` if the guest always follows its need.
    pub(super) fn resting_size(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        max: Size,
    ) -> Option<Size> {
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

    pub(super) fn rule(&self, resource: Resource) -> &ResourceSettings {
        match resource {
            Resource::Cpu => &self.vm_settings().cpu.rule,
            Resource::Memory => &self.vm_settings().memory.rule,
        }
    }
}
