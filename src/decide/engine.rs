//! Turns a snapshot into a plan: judges each VM and resource alone, then divides the room of the node.

use std::borrow::Cow;
use std::time::Duration;

use crate::model::{
    Amount, Cores, CpuMethod, CurrentSettings, HeldByHand, HostLimits, Limits, Mode, Moment,
    OpenWindow, Plan, Reason, Resource, ResourceSettings, Selection, Settings, Size, Snapshot,
    VmSettings, VmView,
};

use super::answer::PolicyAnswer;
use super::gates::{self, LOW_READINGS};
use super::learned::Learned;
use super::levers::{self, Levers, UsableLever};
use super::node_room::NodeRoom;
use super::page_cache::{grant_caches, room_for_cache};
use super::proposal::{self, Proposal};
use super::range::{Range, as_configured};
use super::reclaim::reclaim;
use super::usage;

/// Decides what to change at `now`.
///
/// Returns one verdict for every managed VM and resource. `learned` is updated from the measurements even if nothing is
/// changed. The caller reports the outcome of each change with [`Learned::record_outcome`].
pub fn plan(snapshot: &Snapshot, learned: &mut Learned, settings: &Settings, now: Moment) -> Plan {
    // Learn: start the tick, and hold the levers that an admin moved by hand.
    learned.begin(now);
    let by_hand = hold_levers_moved_by_hand(snapshot, learned, settings, now);
    // Judge: each VM and resource alone.
    let mut room = NodeRoom::new(snapshot, &settings.host);
    let mut proposals = judge(snapshot, learned, settings, &room, now);
    // Grant: divide the room of the node.
    proposal::share_out(&mut proposals, &mut room);
    reclaim(&mut proposals, &room);
    grant_caches(&mut proposals, &room);
    for proposal in &proposals {
        let (verdict, is_cut) = (&proposal.verdict, proposal.is_cut());
        learned.note_room(verdict.vm, verdict.resource, &verdict.reason, is_cut, now);
    }
    Plan {
        at: now,
        changes: proposal::changes(&proposals),
        urgent: proposal::urgent(&proposals),
        by_hand,
        memory_promised: room.memory_promised(),
        questions: (proposals.iter_mut())
            .filter_map(|p| p.question.take())
            .collect(),
        verdicts: proposals.into_iter().map(|p| p.verdict).collect(),
    }
}

/// Holds the levers that an admin moved by hand. Returns each edit once, when its value has settled.
fn hold_levers_moved_by_hand(
    snapshot: &Snapshot,
    learned: &mut Learned,
    settings: &Settings,
    now: Moment,
) -> Vec<HeldByHand> {
    let mut settled = Vec::new();
    for change in &snapshot.cluster.by_hand {
        let Some(vm) = snapshot.vms.get(&change.vm) else {
            continue;
        };
        if let Selection::Managed(own) = settings.selection(&vm.candidate()) {
            let hold = own.at(now, &settings.zone).settings.hand_hold;
            learned.hold(vm, change, hold, now);
            let change = *change;
            settled.extend(change.settled.then_some(HeldByHand { change, hold }));
        }
    }
    settled
}

/// Makes one proposal for every selected VM and resource, without regard to the other VMs.
fn judge(
    snapshot: &Snapshot,
    learned: &mut Learned,
    settings: &Settings,
    room: &NodeRoom,
    now: Moment,
) -> Vec<Proposal> {
    let room_for_cache = room_for_cache(room, learned, now);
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
                let own = users.map_or(Cow::Borrowed(own), |users| own.with_limits(users));
                let evaluation = Evaluation {
                    snapshot,
                    current: own.at(now, &settings.zone),
                    widest: Limits::widest(&own, &vm.owner_settings),
                    now,
                    second_of_week: settings.zone.second_of_week(now),
                    oldest: gates::oldest_reading(settings),
                    longest_gap: gates::longest_gap(settings),
                    host: &settings.host,
                    room_for_cache,
                };
                for resource in Resource::ALL {
                    let mut proposal = evaluation.judge(vm, resource, learned);
                    proposal.verdict.windows = evaluation.open_windows();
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
    /// See [`room_for_cache`].
    pub(super) room_for_cache: Option<Size>,
}

impl Evaluation<'_> {
    pub(super) fn vm_settings(&self) -> &VmSettings {
        &self.current.settings
    }

    /// The limits of the VM at this time of the day.
    pub(super) fn limits(&self, vm: &VmView, lever: &UsableLever) -> Limits {
        let limits = Limits::new(self.vm_settings(), &vm.owner_settings);
        as_configured(limits, self.vm_settings(), vm, lever)
    }

    fn judge(&self, vm: &VmView, resource: Resource, learned: &mut Learned) -> Proposal {
        let levers = match self.levers(vm, resource) {
            Ok(levers) => levers,
            Err(reason) => {
                learned.interrupt(vm.id, resource);
                let reason = self.starved(vm, resource, &reason).unwrap_or(reason);
                return Proposal::without_change(vm, resource, reason);
            }
        };
        learned.track_identity(vm);

        // Fill in the lever and the limits first, so that the verdict has them even if a reading is missing.
        let mut proposal = Proposal::without_change(vm, resource, Reason::Fits);
        proposal.verdict.lever = Some(levers.first().lever);
        if let Some(Reason::MemoryInUse { until }) = &levers.first().no_shrink {
            learned.keep_memory(vm.id, *until);
        }
        proposal.priority = self.vm_settings().priority;
        if resource == Resource::Memory {
            proposal.own_room = vm.memory.huge_pages_free.into();
        }
        let limits = self.limits(vm, levers.first());
        let limits = Range::within_limits(&limits, levers.first(), levers.ceiling());
        proposal.verdict.min = Some(resource.amount(limits.bottom));
        proposal.verdict.max = Some(resource.amount(limits.top));

        let mut answer = match self.ask_policy(vm, &levers, learned) {
            Ok(answer) => answer,
            Err(why) => {
                learned.interrupt(vm.id, resource);
                proposal.verdict.reason = Reason::Unmeasured { why };
                return proposal;
            }
        };
        proposal.question = answer.question.take();
        learned
            .resource(vm.id, resource)
            .watch(self.now, self.longest_gap);
        if self.rule(resource).predict {
            let policy = learned
                .resource(vm.id, resource)
                .policy(self.vm_settings().policy);
            proposal.verdict.peaks = policy.peaks(resource);
        }
        self.settle(proposal, vm, levers, answer, learned)
    }

    /// The reason for a VM without a lever for CPU that uses all the cores that it may have.
    fn starved(&self, vm: &VmView, resource: Resource, why: &Reason) -> Option<Reason> {
        let has_no_lever = matches!(why, Reason::Fixed { .. } | Reason::NoLever { .. });
        let is_scaled =
            resource == Resource::Cpu && self.vm_settings().cpu.method != CpuMethod::Off;
        if !has_no_lever || !is_scaled {
            return None;
        }
        let has = Cores::whole(vm.cpu.vcpus.get()?);
        let max = Limits::new(self.vm_settings(), &vm.owner_settings).cpu_max;
        let usage = usage::measure(vm, resource, self.now, self.oldest, None).ok()?;
        let wants = usage::ends_shortage(vm, &usage, resource, has.into())?;
        (has >= max).then(|| Reason::AtMax {
            max: Amount::Cpu(max),
            wants: Amount::vcpus(wants.0.ceil() as u32),
        })
    }

    /// Turns the answer of the policy into a target, or into the reason for no change.
    fn settle(
        &self,
        mut proposal: Proposal,
        vm: &VmView,
        levers: Levers,
        mut answer: PolicyAnswer,
        learned: &mut Learned,
    ) -> Proposal {
        let resource = proposal.verdict.resource;
        let outlook = answer.outlook.take();
        proposal.verdict.outlook = self.outlook(vm, &proposal.verdict, outlook, &levers, learned);
        proposal.was_refused = learned.resource(vm.id, resource).was_refused(self.now);

        // A VM that wants to grow has nothing to spare for others.
        let enough = if answer.wanted > levers.first().allocation {
            Size::INFINITE
        } else {
            answer.enough
        };
        let (short, read, ends_shortage) = (answer.short, answer.read, answer.ends_shortage);
        proposal.starved = ends_shortage.is_some();

        // Choose the lever. A permitted change is a target in mode `auto`, and a recommendation otherwise.
        let lever = levers.lever_towards(answer.wanted);
        proposal.verdict.lever = Some(lever.lever);
        proposal.verdict.wanted = Some(lever.amount(answer.wanted));
        let range = Range::within_limits(&self.limits(vm, &lever), &lever, lever.ceiling);
        let mut reclaimable = None;
        match self.evaluate_change(vm, &lever, &range, answer, learned) {
            Ok((to, reason)) if self.vm_settings().mode == Mode::Auto => {
                proposal.urgent = short || matches!(reason, Reason::OutsideLimits { .. });
                proposal.target = Some((lever.clone(), to));
                proposal.verdict.reason = reason;
            }
            Ok((to, why)) => {
                let (mode, to) = (self.vm_settings().mode, lever.amount(to));
                let why = Box::new(why);
                proposal.verdict.recommended = Some(to);
                proposal.verdict.reason = Reason::NotAutomatic { mode, to, why };
            }
            Err(reason) => {
                proposal.verdict.reason = match ends_shortage {
                    // A policy never wants more than the maximum, so a shortage at the maximum is reported here.
                    Some(size) if reason == Reason::Fits && lever.allocation >= range.top => {
                        proposal.verdict.wanted = Some(lever.amount(size));
                        let beyond = size.max(range.top + lever.grain().min(range.top));
                        range.reason_to_stay(&lever, beyond)
                    }
                    _ => reason,
                };
                reclaimable = self.reclaimable(vm, &lever, &range, enough, learned);
            }
        }

        // Other VMs can reclaim the spare amount only after consecutive readings have shown it.
        let calm = &mut learned.resource(vm.id, resource).calm;
        calm.count(reclaimable.as_ref().map(|_| read));
        proposal.reclaimable = reclaimable.filter(|_| calm.readings >= LOW_READINGS);
        proposal
    }

    /// The levers that can be moved now. An error says why there are none.
    fn levers(&self, vm: &VmView, resource: Resource) -> Result<Levers, Reason> {
        match gates::unmanageable(vm, self.snapshot) {
            Some(reason) => Err(reason),
            None => levers::usable(resource, vm, self.vm_settings(), self.now, self.oldest),
        }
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
