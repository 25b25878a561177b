//! Where the balloons and the memory limits of containers stand, and which guests can get more memory.

use std::collections::BTreeSet;
use std::time::Duration;

use vm_autoscale_model::{LiveSizes, Mib, Moment, Resource, Size, Snapshot, VmId, VmView};

use super::grant::Grant;
use crate::guest::live::{known_configured_size, memory_method};
use crate::guest::methods::{UsableMethod, usable_method};
use crate::learned::Learned;

/// A guest that has a method for its memory.
pub(crate) struct LiveGuest<'a> {
    pub(super) vm: &'a VmView,
    pub(super) grant: &'a Grant,
    /// Its balloon or memory limit, if that can move now.
    pub(super) method: Option<UsableMethod>,
    /// See [`known_configured_size`].
    pub(super) configured: Option<Size>,
}

pub(crate) fn live_guests<'a>(
    grants: &'a [Grant],
    snapshot: &'a Snapshot,
    oldest: Duration,
    now: Moment,
) -> Vec<LiveGuest<'a>> {
    let has_method =
        |g: &&Grant| g.standing().resource == Resource::Memory && g.allowed().method.is_some();
    let guest = |grant: &'a Grant| {
        let vm = snapshot.vms.get(&grant.standing().vm)?;
        let method = usable_method(vm, memory_method(vm), now, oldest).ok();
        let configured = method.as_ref().and_then(|it| known_configured_size(vm, it, snapshot));
        Some(LiveGuest { vm, grant, method, configured })
    };
    grants.iter().filter(has_method).filter_map(guest).collect()
}

impl LiveGuest<'_> {
    /// The position of the method at the configured size, if the guest has less.
    fn position_to_return_to(&self) -> Option<Mib> {
        let method = self.method.as_ref()?;
        let configured = self.configured?;
        method.grows_to(configured).then(|| method.position_for(configured).to_mib())
    }

    /// Whether the agent would give the guest more memory for a rise.
    fn can_grow(&self) -> bool {
        let Some(method) = &self.method else { return false };
        let Some(configured) = self.configured else { return false };
        let max = self.grant.allowed().max.map_or(Size::ZERO, Size::from);
        // The maximum is within the reach of all methods, so DIMMs count too.
        let is_below_max = method.grows_to(max);
        method.grows_to(configured) || (is_below_max && self.grant.standing().is_automatic)
    }
}

pub(crate) fn live_sizes(guests: &[LiveGuest<'_>], learned: &Learned, now: Moment) -> LiveSizes {
    let mut sizes = LiveSizes::default();
    for guest in guests {
        let vm = guest.vm;
        let balloon = &learned.state(vm.id, Resource::Memory).balloon;
        if let Some(target) = balloon.shown(vm) {
            sizes.targets.insert(vm.id, target);
        }
        if let Some(size) = vm.memory.balloon.actual.get()
            && balloon.distance_to_target(vm, now) != Size::ZERO
        {
            sizes.moving.insert(vm.id, size);
        }
        if let Some(position) = guest.position_to_return_to() {
            sizes.configured.insert(vm.id, position);
        }
    }
    sizes
}

/// See [`vm_autoscale_model::Plan::watched`].
pub(crate) fn watched(guests: &[LiveGuest<'_>]) -> BTreeSet<VmId> {
    guests.iter().filter(|it| it.can_grow()).map(|it| it.vm.id).collect()
}
