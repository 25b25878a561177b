//! How much memory the agent can reclaim from a VM in a failover, if the VM is at its peak need.
//!
//! Obstacles that end within minutes, such as a cooldown, a backup lock or a running change, are ignored.

use std::borrow::Cow;
use std::time::Duration;

use vm_autoscale_model::failover::GuestOffer;
use vm_autoscale_model::{
    Hint, Hold, Mib, Moment, Resource, Selection, Settings, Size, Snapshot, VmSettings, VmView,
};

use crate::gates;
use crate::guest::least_size::least_size;
use crate::guest::{methods, watchdog};
use crate::learned::{Learned, ManualEditHold};

/// A balloon counts for this long after it last worked, so that a late reading or a guest's reboot changes no answer.
const TRUSTED_FOR: Duration = Duration::from_secs(300);

/// The offer of a managed guest whose highest need of the last weeks is `peak`. The caller keeps `last_worked`, the last
/// time at which its balloon worked.
pub fn offer_of_managed(
    vm: &VmView,
    peak: Option<Mib>,
    last_worked: &mut Option<Moment>,
    snapshot: &Snapshot,
    learned: &Learned,
    settings: &Settings,
) -> GuestOffer {
    let least = |peak: Mib| {
        let Selection::Managed(own) = settings.selection(&vm.candidate()) else {
            return None;
        };
        let users = snapshot.limits.get(&vm.id);
        let own = users.map_or(Cow::Borrowed(&*own), |users| own.with_limits(users));
        let hints = Hint::valid_by_size(&snapshot.hints, vm.id, Resource::Memory, snapshot.at);
        let hinted = hints.last().map(|hint| Size::from(hint.at_least).to_mib());
        let least = least_size(&own, &vm.configured_options, peak)?
            .max(watchdog::least_size(vm, peak))
            .max(hinted.unwrap_or_default());
        if is_reclaimable(vm, &own, snapshot, learned, settings) {
            *last_worked = Some(snapshot.at);
        }
        last_worked.is_some_and(|at| (at..at + TRUSTED_FOR).contains(&snapshot.at)).then_some(least)
    };
    GuestOffer {
        vmid: vm.id,
        configured_size: Some(vm.configured_options.most_memory()),
        peak,
        least: peak.and_then(least),
        recommended: None,
    }
}

/// Whether the balloon of `vm` works, and no lasting obstacle blocks it.
fn is_reclaimable(
    vm: &VmView,
    own: &VmSettings,
    snapshot: &Snapshot,
    learned: &Learned,
    settings: &Settings,
) -> bool {
    let now = snapshot.at;
    let oldest = gates::oldest_reading(settings);
    let Ok(methods) = methods::usable(Resource::Memory, vm, own, now, oldest) else {
        return false;
    };
    let method = methods.first();
    let forbids = |hold: ManualEditHold| hold.forbids(false);
    method.method.moves_balloon()
        && method.no_shrink.is_none()
        && gates::unmanageable(vm, Resource::Memory, snapshot).is_none()
        && !matches!(vm.hold, Some(Hold::Release { .. }))
        && vm.memory.need.value().is_some_and(|need| !need.includes_cache)
        && learned.manual_edit_hold(vm.id, Resource::Memory, now, forbids).is_none()
        && learned.backs_off_until(vm.id, method.method, false, now).is_none()
}

#[cfg(test)]
mod tests {
    use vm_autoscale_fixture as fixture;

    use super::*;

    #[test]
    fn a_vm_whose_balloon_cannot_shrink_offers_nothing() {
        let least = |edit: fn(&mut VmView)| {
            let mut vm = fixture::vm(101);
            edit(&mut vm);
            let (snapshot, peak) = (fixture::with_methods(fixture::node([vm])), Some(Mib::gib(1)));
            let vm = snapshot.vms.values().next().unwrap();
            offer_of_managed(
                vm,
                peak,
                &mut None,
                &snapshot,
                &Learned::default(),
                &Settings::default(),
            )
            .least
        };
        assert_eq!(least(|_| {}), Some(Mib::gib(4)));
        assert_eq!(least(|vm| vm.lock = Some("backup".to_owned())), Some(Mib::gib(4)));
        assert_eq!(least(|vm| vm.memory.balloon.most = Some(Mib::gib(2))), Some(Mib::gib(4)));
        assert_eq!(
            least(|vm| vm.memory.need = vm_autoscale_model::Reading::unknown("silent")),
            None
        );
    }

    #[test]
    fn a_late_reading_changes_no_offer_but_a_silent_guest_does() {
        let (mut snapshot, mut last_worked) =
            (fixture::with_methods(fixture::node([fixture::vm(101)])), None);
        let (learned, settings, began) = (Learned::default(), Settings::default(), snapshot.at);
        let offers = [0, 290, 310].map(|seconds| {
            snapshot.at = began + std::time::Duration::from_secs(seconds);
            let (vm, peak) = (snapshot.vms.values().next().unwrap(), Some(Mib::gib(1)));
            offer_of_managed(vm, peak, &mut last_worked, &snapshot, &learned, &settings).least
        });
        assert_eq!(offers, [Some(Mib::gib(4)), Some(Mib::gib(4)), None]);
    }
}
