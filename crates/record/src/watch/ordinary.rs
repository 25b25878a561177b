//! Recognises a guest that keeps its size only because of a common configuration, such as a VM without hotplug.

use vm_autoscale_model::{
    CapabilityCause, MethodObstacle, Reason, Resource, Selection, Settings, Verdict, VmView,
};

/// The fraction of its allocation from which a guest without a method is under pressure.
const NEARLY_FULL: f64 = 0.98;
/// The same for the memory of a guest that also swaps or stalls.
const FULL_UNDER_PRESSURE: f64 = 0.9;

/// Whether the obstacle in `verdict` is ordinary, and the settings ask for nothing that it prevents. A limit that
/// is a percentage, such as `max: 200%`, is meant for unlike guests, and asks only for what each of them can do.
pub(super) fn is_ordinary(verdict: &Verdict, vm: &VmView, settings: &Settings) -> bool {
    let resource = verdict.resource;
    let is_accepted = || match settings.selection(&vm.candidate()) {
        Selection::Managed(own) => {
            !verdict.misses_own_size
                && (is_prepared(vm) || !own.demands_method(resource, &vm.configured_options))
        }
        _ => false,
    };
    let has = verdict.allocation.get();
    let is_within_max = has.zip(verdict.max).is_some_and(|(has, max)| has.value() <= max.value());
    match &verdict.reason {
        Reason::NoMethod { why } => match why {
            MethodObstacle::KeepsVcpus => is_within_max,
            MethodObstacle::Incapable(cause) => cause.is_ordinary() && is_accepted(),
            _ => false,
        },
        // An unknown allocation means that QEMU does not answer.
        Reason::Unmeasured { .. } if resource == Resource::Memory && has.is_some() => {
            let obstacle = vm.can.balloon.obstacle();
            obstacle.is_some_and(CapabilityCause::hides_memory_need) && is_accepted()
        }
        reason => {
            reason.lacks_only_margin(verdict.need.get())
                && vm.memory.need.value().is_some_and(|need| !need.pressure)
        }
    }
}

/// Whether the VM gets other methods with its next power cycle. `status` and `doctor` remind of that.
fn is_prepared(vm: &VmView) -> bool {
    vm.pending.iter().any(|option| matches!(option.as_str(), "args" | "hotplug" | "balloon"))
}

/// Whether a guest for which no policy runs uses all of its allocation.
pub(super) fn is_under_pressure(verdict: &Verdict, vm: &VmView) -> bool {
    let full = match (verdict.resource, vm.memory.need.value()) {
        (Resource::Memory, Some(need)) if need.includes_cache => return false,
        (Resource::Memory, Some(need)) if need.pressure => FULL_UNDER_PRESSURE,
        _ => NEARLY_FULL,
    };
    let both = verdict.need.get().zip(verdict.allocation.get());
    both.is_some_and(|(need, has)| need.value() >= has.value() * full)
}
