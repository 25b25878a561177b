//! Corrects the outlook of a policy for the rules that the policy does not know, so that `explain` announces no change
//! that these rules forbid.

use std::ops::RangeInclusive;

use vm_autoscale_model::{BoundCause, Limits, Moment, Outlook, Reason, Size, VmView};

use super::Evaluation;
use super::bounds::Wanted;
use super::methods::{Methods, UsableMethod};
use super::need::Need;
use super::range::{Range, as_configured};
use crate::learned::{Learned, ManualEditHold};

/// Corrects the `outlook` for those floors of the `wanted` size that last long enough to stop a later shrink.
pub(super) fn keep_floors(outlook: &mut Outlook, method: &UsableMethod, wanted: &Wanted) {
    for bound in wanted.bounds() {
        let least = match bound.cause {
            BoundCause::GrownCache | BoundCause::Cache => bound.size,
            BoundCause::NextBoot | BoundCause::Report | BoundCause::Hint => {
                method.stop_for(bound.size)
            }
            _ => continue,
        };
        keep_size(outlook, method, least, bound.until);
    }
}

/// Corrects the `outlook` for a VM that keeps the size `least`, up to the time `until` if that is known.
fn keep_size(outlook: &mut Outlook, method: &UsableMethod, least: Size, until: Option<Moment>) {
    let keeps_all = !method.shrinks_to(least);
    if keeps_all {
        outlook.shrinks_below = None;
    }
    let Some(shrink) = &mut outlook.shrink else {
        return;
    };
    match until {
        Some(until) if until <= shrink.not_before => {}
        Some(until) if keeps_all => shrink.not_before = until,
        None if keeps_all => outlook.shrink = None,
        _ => shrink.to = method.amount(least.max(shrink.to.into())),
    }
}

impl Evaluation<'_> {
    /// The next steps of the policy, as far as the `limits`, the size that the guest `keeps` at rest, holds, the budget, the method and
    /// `watch_first` allow them.
    pub(super) fn outlook(
        &self,
        vm: &VmView,
        methods: &Methods,
        need: &Need,
        limits: RangeInclusive<Size>,
        keeps: Option<Size>,
        learned: &Learned,
    ) -> Option<Outlook> {
        let mut outlook = need.outlook.clone()?;
        let method = methods.first();
        let resource = method.method.resource();
        let (min, max) = limits.into_inner();

        // The next scale-up.
        let next = methods.method_for_growth();
        let is_cut = |hold: ManualEditHold| hold.forbids(true);
        if !method.grows_to(max)
            || next.no_grow.is_some()
            || learned.backs_off_until(vm.id, next.method, true, self.now).is_some()
            || learned.manual_edit_hold(vm.id, resource, self.now, is_cut).is_some()
            || self.used_up_budget(vm, resource).is_some()
        {
            outlook.grows_at = None;
        }

        // The next shrink.
        if let Some(least) = keeps {
            keep_size(&mut outlook, method, least, None);
        }
        if !method.shrinks_to(min) || matches!(method.no_shrink, Some(Reason::NoMethod { .. })) {
            outlook.shrinks_below = None;
            outlook.shrink = None;
        }
        outlook.shrink = outlook.shrink.and_then(|mut shrink| {
            // A surplus goes back without a time of watching.
            let state = learned.state(vm.id, resource);
            let is_surplus = state.cache_growth.is_some()
                || state.lead.is_some_and(|lead| shrink.not_before <= lead.ends().max(self.now));
            if !is_surplus
                && let Some(end) = self.watch_end(vm, resource, learned)
                && shrink.not_before < end
            {
                shrink.not_before = end;
                shrink.watch_first = true;
            }
            // The policy knows only the lowest minimum of the schedule, and the smallest step of the method.
            let min = self.scheduled_minimum(vm, methods, shrink.not_before).unwrap_or(min);
            shrink.to = method.amount(method.valid_sizes.stop_at_least(min.max(shrink.to.into())));
            method.shrinks_to(min).then_some(shrink)
        });
        Some(outlook)
    }

    /// The minimum of the VM at the time `at`; `None` without a schedule.
    fn scheduled_minimum(&self, vm: &VmView, methods: &Methods, at: Moment) -> Option<Size> {
        (!self.own.schedule.is_empty()).then(|| {
            let method = methods.first();
            let settings = self.own.scheduled_at(at, self.zone).settings;
            let limits = Limits::new(&settings, &vm.configured_options);
            let limits = as_configured(limits, &settings, vm, method);
            Range::within_limits(&limits, method, methods.reach()).bottom
        })
    }
}
