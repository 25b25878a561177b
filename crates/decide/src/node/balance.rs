//! Moves guests towards their target sizes. Each change has a cost, so a few guests move by a large step, instead of all
//! guests by a small one.
//!
//! All functions take the grants for one resource.

use vm_autoscale_model::{Amount, GuestKind, Reason, ReclaimCause, Resource, Size};

use super::grant::Grant;
use crate::guest::adjustment::{Adjustment, GrowReason, worthwhile};
use crate::guest::allowance::Step;

/// The allocation that the planned shrinks free. Of a container, the node counts only the memory above its configured size.
pub(super) fn planned_shrinks(grants: &[&mut Grant]) -> Size {
    let freed = |g: &Grant| {
        let counted = match (g.standing().kind, g.standing().resource, g.adjustment()) {
            (GuestKind::Qemu, ..) => Size::INFINITE,
            (_, Resource::Memory, Some(it)) => it.current - it.configured,
            _ => Size::ZERO,
        };
        (-g.allocation_delta()).min(counted).max(Size::ZERO)
    };
    grants.iter().map(|g| freed(g)).sum()
}

/// One of the guests among which a resource is divided.
pub(super) struct GuestTarget<'a> {
    pub(super) grant: &'a mut Grant,
    pub(super) adjustment: Adjustment,
    /// The allocation after the running and the planned changes.
    pub(super) current: Size,
    pub(super) target: Size,
    /// The smallest size to which a worthwhile step may take the guest.
    pub(super) least: Size,
}

/// The guests that can shrink or grow for the node. The target size of each starts as its present size.
pub(super) fn targets<'a>(grants: &'a mut [&mut Grant]) -> Vec<GuestTarget<'a>> {
    let party = |grant: &'a mut &mut Grant| {
        let adjustment = grant.adjustment()?.clone();
        let current = grant.step.as_ref().map_or(adjustment.current, |step| step.to);
        Some(GuestTarget { grant, adjustment, current, target: current, least: current })
    };
    grants.iter_mut().filter_map(party).collect()
}

/// Shrinks the guests that are furthest above their target sizes until `amount` is freed. A guest that cannot shrink yet
/// still counts, so that no other shrinks in its place. Returns the amount that will be freed, now or by later changes.
pub(super) fn reclaim(targets: &mut [GuestTarget<'_>], amount: Size, cause: ReclaimCause) -> Size {
    targets.sort_by(|a, b| a.lacks().0.total_cmp(&b.lacks().0));
    targets.sort_by_key(|guest| !guest.holds_extra());
    let mut freed = Size::ZERO;
    for guest in targets.iter_mut().filter(|guest| guest.target < guest.current) {
        let method = &guest.adjustment.method;
        let step = worthwhile(method.method.resource());
        let part = (-guest.lacks()).max(step).min(amount - freed);
        let end = method.valid_sizes.stop_at_most(guest.current - part).max(guest.least);
        let to = guest.adjustment.shrinks_to.map(|reach| reach.max(end));
        let is_worth = |to: &Size| method.shrinks_to(*to) && guest.current - *to >= step * 0.25;
        if let Some(to) = to.filter(|to| freed < amount && is_worth(to)) {
            freed += guest.current - end;
            let reason = Reason::ReclaimedForNode {
                enough: method
                    .amount(guest.adjustment.peak_size.min(guest.least).max(guest.adjustment.need)),
                cause: Some(cause),
            };
            guest.grant.plan(Step::new(method.clone(), to), reason);
        }
    }
    freed
}

/// Hands `spare` out to the guests that `gets` accepts, first to the one furthest below its target size. Returns the
/// amount handed out.
pub(super) fn hand_out_spare(
    targets: &mut [GuestTarget<'_>],
    spare: Size,
    gets: impl Fn(&GuestTarget<'_>) -> bool,
) -> Size {
    targets.sort_by(|a, b| b.lacks().0.total_cmp(&a.lacks().0));
    let mut given = Size::ZERO;
    for guest in targets.iter_mut().filter(|guest| guest.target > guest.current && gets(guest)) {
        let Some(reach) = guest.adjustment.grows_to else {
            continue;
        };
        let least = reach.min(guest.current + worthwhile(guest.grant.standing().resource));
        let most = reach.min(guest.current + spare - given);
        if least <= most && guest.grant.refused.is_none() {
            given += guest.grow(guest.target.clamp(least, most));
        }
    }
    given
}

impl GuestTarget<'_> {
    /// The amount by which the guest is below its target size.
    pub(super) fn lacks(&self) -> Size {
        self.target - self.current
    }

    /// Whether the guest can shrink and is above both its configured and its target size. That excess is reclaimed first.
    pub(super) fn holds_extra(&self) -> bool {
        self.current
            >= self.target.max(self.adjustment.configured)
                + self.adjustment.method.least_step_down() * 2.0
    }

    /// Whether the guest must wait for spare capacity, because the agent has just reclaimed some.
    pub(super) fn waits(&self) -> bool {
        self.adjustment.grow_reason == GrowReason::Return { waits: true }
    }

    /// Plans a scale-up up to `size`. Returns the amount.
    fn grow(&mut self, size: Size) -> Size {
        let method = self.adjustment.method.clone();
        let to = if Some(size) == self.adjustment.grows_to {
            size
        } else {
            method.valid_sizes.stop_at_most(size)
        };
        if to <= self.current || !method.grows_to(to) {
            return Size::ZERO;
        }
        let reason = match self.adjustment.grow_reason {
            GrowReason::Return { .. } => {
                Reason::GetsBack { original: method.amount(self.adjustment.resting_size) }
            }
            GrowReason::Rise => self.grant.reason.clone(),
            GrowReason::Start => Reason::JustStarted,
            GrowReason::Cache(reads) => Reason::CacheTooSmall { reads: Amount::Memory(reads) },
        };
        self.grant.plan(Step::new(method, to), reason);
        self.adjustment.shrinks_to = None;
        to - std::mem::replace(&mut self.current, to)
    }
}
