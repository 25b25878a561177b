//! Facts that follow from a snapshot alone, for all stages of a decision.

use vm_autoscale_model::{
    Amount, HostView, Method, Missing, Power, Reading, Resource, RunPhase, Size, Snapshot,
    Unselected, VmView,
};

pub(crate) fn unselected(host: &HostView) -> Result<Unselected, Missing> {
    match &host.unselected {
        Reading::Known { value, .. } => Ok(*value),
        Reading::Unknown(why) => Err(Missing::Unselected(why.clone())),
    }
}

/// The VMs that run on this node. A VM with an unknown state counts as running.
pub(crate) fn running(snapshot: &Snapshot) -> impl Iterator<Item = &VmView> {
    let runs = |vm: &&VmView| vm.owner == snapshot.node && vm.power != Power::Stopped;
    snapshot.vms.values().filter(runs)
}

/// The amount that the running changes of `resource` still add to `vm`.
pub(crate) fn pending_growth(vm: &VmView, resource: Resource) -> Size {
    remaining_changes(vm, |method| method.resource() == resource)
        .map(|distance| distance.max(Size::ZERO))
        .sum()
}

/// The amount that the running changes of `resource` still take from `vm`.
pub(crate) fn pending_release(vm: &VmView, resource: Resource) -> Size {
    remaining_changes(vm, |method| method.resource() == resource)
        .map(|distance| (-distance).max(Size::ZERO))
        .sum()
}

/// The remaining distance of each running change whose method `counts` accepts; negative for a shrink.
pub(crate) fn remaining_changes(
    vm: &VmView,
    counts: impl Fn(Method) -> bool,
) -> impl Iterator<Item = Size> {
    let changes = vm.running_changes.iter();
    let changes = changes.filter(move |change| counts(change.method));
    changes.map(|change| {
        let has = position(vm, change.method).unwrap_or(change.from);
        Size::from(change.to) - Size::from(has)
    })
}

/// The position of a method of `vm`, as read back.
pub(crate) fn position(vm: &VmView, method: Method) -> Option<Amount> {
    vm.method(method)?.position.get()
}

/// Whether a running VM has just started or migrated in.
pub(crate) fn is_starting(vm: &VmView) -> bool {
    vm.uptime.get().is_some_and(|uptime| RunPhase::of(None, uptime, || true) == RunPhase::Starting)
}
