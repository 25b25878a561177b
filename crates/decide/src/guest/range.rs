//! The allowed range of an allocation: the limits of the admin and of QEMU, in whole steps of the method.

use vm_autoscale_model::{
    CurrentSettings, GrowthLimit, Limits, Reason, Resource, Size, VmSettings, VmView,
};

use super::methods::UsableMethod;

/// The allowed range of an allocation.
pub(super) struct Range {
    pub(super) bottom: Size,
    pub(super) top: Size,
    /// Whether `top` is the maximum of the admin; otherwise it is the reach of the method.
    by_max: bool,
    /// Whether a second method continues above the reach of this one.
    has_next_method: bool,
}

/// The limits for a VM as the admin configured it. The built-in minimum does not raise the configured CPU limit. It does
/// not raise a balloon that Proxmox VE moves either, because Proxmox VE would then stop growing the VM. It is
/// lower for a guest that can take memory back from its balloon.
pub(super) fn as_configured(
    mut limits: Limits,
    own: &VmSettings,
    vm: &VmView,
    method: &UsableMethod,
) -> Limits {
    if method.method.limits_cpu_time()
        && let Some(cpu_limit) = vm.configured_options.unprepared().cpulimit
    {
        // The agent only raises the CPU limit.
        let least = own.cpu.min.map_or(cpu_limit, |_| limits.cpu_min.max(cpu_limit));
        limits.cpu_min = least.min(limits.cpu_max);
    }
    if method.method.moves_balloon() && vm.memory.balloon.deflates_on_oom {
        limits = limits.without_quarter(own, &vm.configured_options);
    }
    if method.method.moves_balloon()
        && own.memory.min.is_none()
        && vm.memory.auto_ballooning().can_lower()
    {
        let has = method.valid_sizes.stop_at_most(method.allocation).to_mib();
        limits.memory_min = limits.memory_min.min(has);
    }
    limits
}

impl Range {
    /// The range in whole steps of the method, within the limits of the admin and of QEMU.
    pub(super) fn within_limits(limits: &Limits, method: &UsableMethod, reach: Size) -> Self {
        let (min, max) = match method.method.resource() {
            Resource::Cpu => (Size::from(limits.cpu_min), Size::from(limits.cpu_max)),
            Resource::Memory => (Size::from(limits.memory_min), Size::from(limits.memory_max)),
        };
        let most = method.valid_sizes.stop_at_most(max);
        let top = most.min(reach);
        Self {
            bottom: method.valid_sizes.stop_at_least(min).min(top),
            top,
            by_max: most <= reach,
            has_next_method: false,
        }
    }

    /// The range of one change by `method`. `highest` is the reach of all methods of the resource together.
    pub(super) fn for_change(limits: &Limits, method: &UsableMethod, highest: Size) -> Self {
        Self {
            has_next_method: highest > method.reach,
            ..Self::within_limits(limits, method, method.reach)
        }
    }

    /// The stop of the method for `size`, within the range. The minimum includes the overhead of the method, so that an idle
    /// VM returns to the CPU limit that the admin set.
    pub(super) fn stop_for(&self, method: &UsableMethod, size: Size) -> Size {
        if size <= self.bottom {
            return self.bottom;
        }
        method.stop_for(size).clamp(self.bottom, self.top)
    }

    /// The reason for no change, if the policy wants `wanted`.
    pub(super) fn reason_to_stay(&self, method: &UsableMethod, wanted: Size) -> Reason {
        let beyond_top = wanted >= self.top + method.grain().min(self.top) * 0.5;
        if beyond_top && self.by_max {
            Reason::AtMax {
                max: method.amount(self.top),
                wants: method.amount(wanted),
                is_ceiling: !self.has_next_method
                    && self.top >= method.valid_sizes.stop_at_most(method.reach),
            }
        } else if beyond_top {
            Reason::AtCeiling { ceiling: method.amount(self.top), wants: method.amount(wanted) }
        } else if wanted <= self.bottom - method.least_step_down() {
            Reason::AtMin { min: method.amount(self.bottom) }
        } else {
            Reason::Fits
        }
    }

    /// Adds to `reason` that the range limits the scale-up to less than `wanted`, if it does.
    pub(super) fn with_growth_limit(
        &self,
        method: &UsableMethod,
        wanted: Size,
        reason: Reason,
    ) -> Reason {
        let by = match self.reason_to_stay(method, wanted) {
            Reason::AtMax { max, .. } => GrowthLimit::Maximum(max),
            Reason::AtCeiling { ceiling, .. } if !self.has_next_method => {
                GrowthLimit::Ceiling(ceiling)
            }
            _ => return reason,
        };
        let wanted = method.amount(wanted);
        let why = Box::new(reason);
        Reason::CutShort { why, wanted, by }
    }

    /// The reason for a change of a VM whose present size is outside of the range.
    pub(super) fn out_of_range_reason(
        &self,
        method: &UsableMethod,
        current: &CurrentSettings<'_>,
    ) -> Option<Reason> {
        // A difference of less than a step comes from the rounding of the limits.
        let below = method.grows_to(self.bottom);
        (below || method.shrinks_to(self.top)).then(|| Reason::OutsideLimits {
            min: method.amount(self.bottom),
            max: method.amount(self.top),
            window: current.window_that_limits(method.method.resource(), below).map(str::to_owned),
        })
    }
}
