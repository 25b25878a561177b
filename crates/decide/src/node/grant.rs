//! The fourth stage: what the node grants.
//!
//! A [`Grant`] starts as the step that the guest is allowed. The node cuts a scale-up into parts, one for each [`Demand`], and serves
//! the same part of all guests before the next one. It can then plan a step of its own, within the guest's [`Reclaimable`].

use std::collections::BTreeSet;

use vm_autoscale_model::{Change, GrowthLimit, Reason, Size, SmallCache};

use super::request::{Demand, Portion, Request};
use crate::guest::Proposal;
use crate::guest::adjustment::Adjustment;
use crate::guest::allowance::{Allowance, Reclaimable, Step};
use crate::guest::cache_growth::CacheRequest;
use crate::guest::measured::Measured;
use crate::guest::standing::Standing;

/// The node's answer to one proposal, which it cannot change.
pub(crate) struct Grant {
    proposal: Proposal,
    pub(crate) step: Option<Step>,
    /// The reason for the step, or against one.
    pub(crate) reason: Reason,
    /// The part of the scale-up for which the node has no capacity now.
    pub(crate) refused: Option<Request>,
    is_refused_entirely: bool,
    /// See [`vm_autoscale_model::Verdict::small_cache`].
    pub(crate) small_cache: Option<SmallCache>,
}

impl Grant {
    pub(crate) fn new(proposal: Proposal) -> Self {
        let allowed = &proposal.allowed;
        Self {
            step: allowed.step.clone(),
            reason: allowed.reason.clone(),
            refused: None,
            is_refused_entirely: false,
            small_cache: match allowed.cache {
                Some(CacheRequest::Blocked(cache)) => Some(cache),
                _ => None,
            },
            proposal,
        }
    }

    pub(crate) fn into_proposal(self) -> Proposal {
        self.proposal
    }

    pub(crate) fn standing(&self) -> &Standing {
        &self.proposal.standing
    }

    pub(crate) fn measured(&self) -> &Measured {
        &self.proposal.measured
    }

    pub(crate) fn allowed(&self) -> &Allowance {
        &self.proposal.allowed
    }

    pub(crate) fn reclaimable(&self) -> &Reclaimable {
        &self.proposal.allowed.reclaimable
    }

    /// Whether the policy has run.
    pub(crate) fn has_need(&self) -> bool {
        self.proposal.need.is_some()
    }

    pub(crate) fn is_starved(&self) -> bool {
        self.proposal.need.as_ref().is_some_and(|it| it.is_starved)
    }

    /// How far the node may move the guest, after its answer to the scale-up.
    pub(crate) fn adjustment(&self) -> Option<&Adjustment> {
        if self.is_refused_entirely {
            self.reclaimable().adjustment_if_refused.as_deref()
        } else {
            self.reclaimable().adjustment.as_ref()
        }
    }

    /// The change of the allocation; negative for a shrink.
    pub(crate) fn allocation_delta(&self) -> Size {
        self.step.as_ref().map_or(Size::ZERO, Step::delta)
    }

    /// Whether the node has refused memory that the guest needs now, and not only its headroom or a reserve for later.
    pub(crate) fn waits_for_memory(&self) -> bool {
        self.refused.is_some_and(|request| match request.demand {
            Demand::Need => true,
            Demand::Growth => self.is_starved() || self.measured().rises,
            Demand::Headroom | Demand::Announced | Demand::Extra => false,
        })
    }

    /// Whether the node has refused configured memory to a guest that is about to lose a program.
    pub(crate) fn runs_out_within_size(&self) -> bool {
        self.refused.is_some_and(|it| it.demand == Demand::Need)
            && (self.is_starved() || self.measured().rises)
    }

    /// Whether the guest has growth, gets some now, or waits for it.
    pub(super) fn is_growing(&self) -> bool {
        self.planned_growth() > Size::ZERO
            || self.refused.is_some_and(|it| it.demand == Demand::Growth)
    }

    /// The memory above its configured size that the guest has after the step.
    pub(super) fn planned_growth(&self) -> Size {
        let owed = self.allowed().scale_up.owed;
        (self.measured().growth + self.allocation_delta() - owed).max(Size::ZERO)
    }

    pub(crate) fn change(&self, step: &Step, reason: Reason) -> Change {
        step.change(self.standing().vm, &self.standing().name, reason)
    }

    pub(super) fn plan(&mut self, step: Step, reason: Reason) {
        self.step = Some(step);
        self.reason = reason;
    }

    pub(super) fn cancel(&mut self, reason: Reason) {
        self.step = None;
        self.reason = reason;
    }

    /// Adds to the reason that `by` limits the step to less than `wanted`.
    pub(super) fn cut_short(&mut self, wanted: Size, by: GrowthLimit) {
        let (why, wanted) = match std::mem::replace(&mut self.reason, Reason::Fits) {
            // Of two limits, the reason names only the tighter one.
            Reason::CutShort { why, wanted, .. } => (why, wanted),
            why => (Box::new(why), self.standing().resource.amount(wanted)),
        };
        self.reason = Reason::CutShort { why, wanted, by };
    }

    /// Replaces a shrink below the configured vCPUs by the next step of [their test](crate::guest::unplugging).
    pub(crate) fn test_before_unplugging(&mut self) {
        if let Some(unplugging) = &self.allowed().vcpus.unplugging
            && let Some(step) = &self.step
            && unplugging.forbids(step)
        {
            (self.step, self.reason) = unplugging.instead_of(step, &self.reason);
        }
    }

    /// The start and the end of the part of a scale-up that is of the kind `demand`.
    fn part(&self, demand: Demand) -> (Size, Size) {
        let scale_up = &self.allowed().scale_up;
        let cause = self.reason.cause();
        // A starved guest needs the memory now, whatever has announced it.
        let is_announced = !self.is_starved()
            && matches!(
                cause,
                Reason::Hinted { .. }
                    | Reason::PeakAhead { .. }
                    | Reason::NeededBeforeBoot { .. }
                    | Reason::OutsideLimits { .. }
            );
        // After a kill, the guest needs nothing until its program starts again.
        let is_precaution = matches!(cause, Reason::ProgramKilled { .. }) && !self.measured().rises;
        let borrows = scale_up.may_get_idle_memory && !is_precaution && !is_announced;
        let owed = scale_up.owed;
        let needed = scale_up.needed.min(owed);
        let (from, to) = match demand {
            Demand::Need if !is_announced => (Size::ZERO, needed),
            Demand::Headroom if !is_announced => (needed, owed),
            Demand::Announced if is_announced => (Size::ZERO, owed),
            Demand::Growth if borrows => (owed, Size::INFINITE),
            Demand::Extra if !borrows => (owed, Size::INFINITE),
            _ => (Size::ZERO, Size::ZERO),
        };
        (from.max(scale_up.occupied), to)
    }

    fn needs_capacity(&self) -> bool {
        self.allocation_delta() > self.measured().free_huge_pages
    }

    /// The part of the scale-up that is of the kind `demand`, if any.
    fn request(&self, demand: Demand) -> Option<Request> {
        let step = self.step.as_ref()?;
        let (from, to) = self.part(demand);
        let extra = step.delta().min(to) - from;
        if !self.needs_capacity() || extra <= Size::ZERO {
            return None;
        }
        let scale_up = &self.allowed().scale_up;
        // A guest in need takes any memory that the node has, and does not wait for a larger amount.
        let is_in_need = match demand {
            Demand::Need => true,
            Demand::Growth => self.measured().rises,
            Demand::Headroom | Demand::Announced | Demand::Extra => false,
        };
        Some(Request {
            demand,
            extra,
            grain: step.method.grain(),
            kind: self.standing().kind,
            urgent: scale_up.is_urgent,
            was_refused: scale_up.was_refused && !is_in_need,
        })
    }

    /// Cuts the step to the `portion` for `request`, and records the part that was refused.
    fn accept(&mut self, request: Request, portion: Portion) {
        let (earlier, _) = self.part(request.demand);
        let granted = match portion {
            Ok(granted) => granted,
            // The guest keeps the earlier parts of its scale-up.
            Err(_) if earlier > Size::ZERO => Size::ZERO,
            Err(reason) => {
                self.refused = Some(request);
                self.is_refused_entirely = true;
                return self.cancel(reason);
            }
        };
        let extra = request.extra - granted;
        if extra > Size::ZERO
            && let Some(step) = &mut self.step
        {
            let wanted = step.to;
            step.to = step.method.granted(earlier + granted);
            // Less than a step comes from rounding, and is no refusal.
            if extra >= request.grain {
                self.refused = Some(Request { extra, ..request });
                self.cut_short(wanted, GrowthLimit::Node);
            }
        }
    }
}

/// The priorities of the guests that grow, the highest first.
pub(super) fn growing_priorities(grants: &[&mut Grant]) -> Vec<u32> {
    let growing = grants.iter().filter(|g| g.allocation_delta() > Size::ZERO);
    let priorities: BTreeSet<u32> = growing.map(|g| g.standing().priority).collect();
    priorities.into_iter().rev().collect()
}

/// Cuts the scale-ups of the kind `demand` and of one `priority` to the portions that `share` gives them.
pub(super) fn serve(
    grants: &mut [&mut Grant],
    demand: Demand,
    priority: u32,
    share: impl FnOnce(&[Request]) -> Vec<Portion>,
) {
    let (requests, served): (Vec<_>, Vec<_>) = grants
        .iter_mut()
        .filter(|g| g.standing().priority == priority)
        .filter_map(|g| Some((g.request(demand)?, g)))
        .unzip();
    let portions = share(&requests);
    for ((grant, request), portion) in served.into_iter().zip(requests).zip(portions) {
        grant.accept(request, portion);
    }
}

/// Refuses all scale-ups that need capacity of the node.
pub(crate) fn refuse_all(grants: &mut [&mut Grant], why: &Reason) {
    for grant in grants.iter_mut().filter(|g| g.needs_capacity()) {
        grant.cancel(why.clone());
    }
}
