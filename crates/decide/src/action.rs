//! The last stage: what is done. Each [`Grant`] with a step becomes an [`Action`], each one of a managed guest a verdict, and the
//! learned state remembers how the node has answered.

use std::cmp::Reverse;

use vm_autoscale_model::{Change, Moment, ProgramQuestion, Reason, Resource, Size, Verdict};

use crate::guest::Proposal;
use crate::learned::Learned;
use crate::node::grant::Grant;

/// A change that the agent starts.
pub(crate) struct Action {
    pub(crate) change: Change,
    /// Whether the change may use the slot for urgent changes.
    pub(crate) is_urgent: bool,
    place: Place,
}

/// The place of an action in the order in which they start. The fields rank from top to bottom.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    /// The last attempt of a change that has failed or is skipped again and again. It comes last, or it would block all behind it.
    tried_in_vain: Option<Moment>,
    urgency: Urgency,
    priority: Reverse<u32>,
    last_change: Option<Moment>,
}

/// A lack of memory kills programs, while a lack of CPU only slows them down. A shrink frees capacity for other scale-ups.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    LacksMemory,
    LacksCpu,
    Shrink,
    OtherGrowth,
}

impl Action {
    fn new(grant: &Grant, learned: &Learned, now: Moment) -> Option<Self> {
        let step = grant.step.as_ref()?;
        let standing = grant.standing();
        let lacks = grant.allowed().scale_up.is_urgent || grant.is_starved();
        let urgency = match standing.resource {
            _ if step.delta() <= Size::ZERO => Urgency::Shrink,
            _ if !lacks => Urgency::OtherGrowth,
            Resource::Memory => Urgency::LacksMemory,
            Resource::Cpu => Urgency::LacksCpu,
        };
        let grows = step.method.grows_to(step.to);
        let failures = learned.failures(standing.vm, step.method.method, grows);
        let keeps_failing = failures.is_some_and(|it| it.are_repeated(now));
        let mut place = Place {
            tried_in_vain: failures.and_then(|it| it.last(now)),
            urgency,
            priority: Reverse(standing.priority),
            last_change: None,
        };
        // A step without a policy, such as the growth at a boot, does not wait for its turn.
        if grant.has_need() {
            let state = learned.state(standing.vm, standing.resource);
            place.tried_in_vain = place.tried_in_vain.max(state.repeated_skip(now));
            place.last_change = state.last_change;
        }
        Some(Self {
            change: grant.change(step, grant.reason.clone()),
            is_urgent: urgency <= Urgency::LacksCpu && !keeps_failing,
            place,
        })
    }
}

/// The actions in the order in which they start.
pub(crate) fn actions(grants: &[Grant], learned: &Learned, now: Moment) -> Vec<Action> {
    let mut actions: Vec<_> = grants.iter().filter_map(|g| Action::new(g, learned, now)).collect();
    actions.sort_by_key(|action| action.place);
    actions
}

/// Counts the reading behind `grant`, and stores whether the node has refused the scale-up or a part of it. A grant without a reading
/// resets the counts.
pub(crate) fn remember(grant: &Grant, learned: &mut Learned, now: Moment) {
    let standing = grant.standing();
    if matches!(grant.reason, Reason::ReclaimedForNode { .. }) {
        learned.record_reclaiming(standing.resource, now);
    }
    if learned.vm_state(standing.vm).is_none() {
        return;
    }
    let state = learned.state_mut(standing.vm, standing.resource);
    let reclaimable = grant.reclaimable();
    let grows = grant.allocation_delta() > Size::ZERO;
    state.in_use = match grant.adjustment() {
        Some(adjustment) if !grows => Some(adjustment.in_use),
        _ => None,
    };
    let has_unused_growth = reclaimable.without_unused_growth.is_some();
    state.growth_unused_since = has_unused_growth.then(|| now - reclaimable.growth_unused_for);
    state.low = state.low.after(reclaimable.low_reading);
    state.calm = state.calm.after(reclaimable.reclaimable_reading);

    if let Some(request) = grant.refused
        && request.demand.is_above_configured()
        && let Some(kills) = &mut state.kills
    {
        kills.record_refusal(now);
    }
    if grant.waits_for_memory() {
        state.waited = Some(now);
    }
    if grant.runs_out_within_size() {
        state.waited_within_size = Some(now);
    }
    let is_cut = grows && grant.refused.is_some();
    if is_cut || matches!(grant.reason, Reason::HostFull { .. }) {
        state.refused = Some(now);
    } else if !matches!(grant.reason, Reason::WaitsForCapacity { .. }) {
        // A guest that only waits for a larger capacity keeps the time of its refusal, so that the wait ends.
        state.refused = None;
    }
}

/// What a plan tells admins and policy programs.
#[derive(Default)]
pub(crate) struct Report {
    pub(crate) verdicts: Vec<Verdict>,
    pub(crate) recommended: Vec<Change>,
    pub(crate) questions: Vec<ProgramQuestion>,
}

impl Report {
    pub(crate) fn new(grants: Vec<Grant>) -> Self {
        let mut report = Self::default();
        report.verdicts.reserve(grants.len());
        for grant in grants {
            report.add(grant);
        }
        report
    }

    fn add(&mut self, grant: Grant) {
        let target = grant.step.as_ref().map(|it| it.method.amount(it.to));
        let reason = grant.reason.clone();
        let small_cache = grant.small_cache;
        let Proposal { standing, measured, need, allowed } = grant.into_proposal();
        let (recommended, change) = allowed.recommended.map(|it| *it).unzip();
        self.recommended.extend(change);
        let mut verdict = Verdict {
            vm: standing.vm,
            name: standing.name,
            resource: standing.resource,
            need: measured.need,
            allocation: measured.allocation,
            method: allowed.method,
            min: allowed.min,
            max: allowed.max,
            wanted: allowed.wanted,
            bounds: Vec::new(),
            target,
            recommended,
            reason,
            misses_own_size: allowed.misses_own_size,
            is_starved: need.as_ref().is_some_and(|need| need.is_starved),
            has_inferred_kill: need.as_ref().is_some_and(|need| need.has_inferred_kill),
            leaves_vcpus_offline: allowed.vcpus.are_left_offline,
            keeps_vcpus: allowed.vcpus.are_kept,
            small_cache,
            outlook: allowed.outlook,
            peaks: Vec::new(),
            windows: standing.windows,
            allow: standing.allow,
        };
        if let Some(need) = need {
            verdict.bounds = need.bounds(standing.resource);
            verdict.peaks = need.peaks;
            self.questions.extend(need.question);
        }
        if standing.is_selected {
            self.verdicts.push(verdict);
        }
    }
}
