//! Corrects the outlook of a policy for the rules that the policy does not know, so that `explain` announces no change
//! that these rules forbid.

use vm_autoscale_model::{Limits, Moment, Outlook, Reason, Size, Verdict, VmView};

use super::Evaluation;
use super::answer::PolicyAnswer;
use super::methods::{Methods, UsableMethod};
use super::range::{Range, as_configured};
use crate::learned::{Learned, ManualEditHold};

impl PolicyAnswer {
    /// Corrects the outlook for a VM that keeps the size `least`, up to the time `until` if that is known.
    pub(super) fn limit_next_shrink(
        &mut self,
        method: &UsableMethod,
        least: Size,
        until: Option<Moment>,
    ) {
        let Some(outlook) = &mut self.outlook else {
            return;
        };
        let keeps_all = !method.shrinks_to(least);
        outlook.shrinks_below.take_if(|_| keeps_all);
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
}

impl Evaluation<'_> {
    /// The next steps of the policy, as far as the limits, holds, the budget, the method and `watch_first` allow them.
    pub(super) fn outlook(
        &self,
        vm: &VmView,
        verdict: &Verdict,
        outlook: Option<Outlook>,
        methods: &Methods,
        learned: &Learned,
    ) -> Option<Outlook> {
        let mut outlook = outlook?;
        let (method, resource) = (methods.first(), verdict.resource);

        // The next scale-up.
        let next = methods.method_for_growth();
        let is_cut = |hold: ManualEditHold| hold.forbids(true);
        if verdict.max.is_some_and(|max| !method.grows_to(max.into()))
            || next.no_grow.is_some()
            || learned
                .backs_off_until(vm.id, next.method, true, self.now)
                .is_some()
            || learned
                .manual_edit_hold(vm.id, resource, self.now, is_cut)
                .is_some()
            || self.used_up_budget(vm, resource).is_some()
        {
            outlook.grows_at = None;
        }

        // The next shrink.
        let min = verdict.min.map_or(Size::ZERO, Size::from);
        if !method.shrinks_to(min) || matches!(method.no_shrink, Some(Reason::NoMethod { .. })) {
            (outlook.shrinks_below, outlook.shrink) = (None, None);
        }
        outlook.shrink = outlook.shrink.and_then(|mut shrink| {
            // A surplus goes back without a time of watching.
            let state = learned.state(vm.id, resource);
            let is_surplus = state.cache_growth.is_some()
                || (state.lead).is_some_and(|lead| shrink.not_before <= lead.ends().max(self.now));
            let watch_end = self
                .watch_end(vm, resource, learned)
                .filter(|_| !is_surplus);
            if let Some(end) = watch_end.filter(|end| shrink.not_before < *end) {
                (shrink.not_before, shrink.watch_first) = (end, true);
            }
            // The policy knows only the lowest minimum of the schedule, and the smallest step of the method.
            let min = self
                .scheduled_minimum(vm, methods, shrink.not_before)
                .unwrap_or(min);
            shrink.to = method.amount(method.valid_sizes.stop_at_least(min.max(shrink.to.into())));
            method.shrinks_to(min).then_some(shrink)
        });
        Some(outlook)
    }

    /// The minimum of the VM at the time `at`; `None` without a schedule.
    fn scheduled_minimum(&self, vm: &VmView, methods: &Methods, at: Moment) -> Option<Size> {
        (!self.own.schedule.is_empty()).then(|| {
            let (method, settings) = (
                methods.first(),
                self.own.scheduled_at(at, self.zone).settings,
            );
            let limits = Limits::new(&settings, &vm.configured_options);
            let limits = as_configured(limits, &settings, vm, method);
            Range::within_limits(&limits, method, methods.ceiling()).bottom
        })
    }
}
