//! The conditions under which a VM is not changed, and the least memory that a guest keeps.

use std::time::Duration;

use vm_autoscale_model::{
    GuestKind, Hold, LONGEST_INTERRUPTION, MemoryNeed, Mib, Missing, Moment, Power, Reading,
    Reason, Resource, Settings, Snapshot, VmView, is_little_available, pressure_margin,
};

pub use vm_autoscale_model::memory_margin;

/// The [`memory_margin`] of `vm` for this need.
pub(super) fn margin(vm: &VmView, need: Mib) -> Mib {
    memory_margin(need, vm.configured_options.most_memory())
}

/// The free memory below which `vm` grows, whatever the policy wants.
pub(super) fn least_free(vm: &VmView, need: Mib) -> Mib {
    least_free_of(vm.kind(), vm.configured_options.most_memory(), need)
}

/// The same for a guest of this `kind` and configured `size`.
///
/// A container often runs well with less than the margin of a VM, because the kernel drops file cache first. A tenth of
/// the need is enough there, so that a container with its configured memory does not count as under pressure. A shrink still
/// leaves the whole margin.
pub(super) fn least_free_of(kind: GuestKind, size: Mib, need: Mib) -> Mib {
    match kind {
        GuestKind::Qemu => memory_margin(need, size),
        GuestKind::Lxc => least_memory(need).saturating_sub(need),
    }
}

/// The least memory for a container with this need: a tenth more, at least 64 MiB more.
pub fn least_memory(need: Mib) -> Mib {
    need + Mib(need.0 / 10).min(memory_margin(need, need)).max(Mib(64))
}

/// Whether the programs of `vm` lack memory. A container with much available memory waits for its page cache, which is no need.
pub(super) fn has_pressure(vm: &VmView, need: &MemoryNeed) -> bool {
    let limit = if vm.container.is_some() { vm.memory.total.get() } else { None };
    let occupied = vm.memory.resident.get().unwrap_or_default().max(need.need);
    let waits_for_cache =
        limit.is_some_and(|limit| !is_little_available(occupied, limit.saturating_sub(occupied)));
    need.pressure && (need.out_of_memory || !waits_for_cache)
}

/// Whether a shortage is so near that a scale-up does not wait for the cooldown.
pub(super) fn is_under_pressure(vm: &VmView, need: &MemoryNeed) -> bool {
    let least = pressure_margin(need.need, vm.configured_options.most_memory());
    let is_used_up = need.available.is_some_and(|available| available < least);
    need.out_of_memory || has_pressure(vm, need) || is_used_up
}

/// The age at which a reading is too old for a decision.
pub fn oldest_reading(settings: &Settings) -> Duration {
    // Proxmox VE polls guests for memory statistics every 2 s. A driver that missed five polls does not respond.
    (settings.check_interval * 2).max(Duration::from_secs(10))
}

/// The longest time between two ticks that does not interrupt the observation of a VM.
pub(super) fn longest_interruption(settings: &Settings) -> Duration {
    oldest_reading(settings).max(LONGEST_INTERRUPTION)
}

/// The value of `reading` if it is recent enough at `now`. An error says why there is none.
pub(super) fn fresh_value<T: Clone>(
    reading: &Reading<T>,
    now: Moment,
    oldest: Duration,
) -> Result<T, Missing> {
    match reading {
        Reading::Known { value, at, .. } if now.since(*at) <= oldest => Ok(value.clone()),
        Reading::Known { at, .. } => Err(Missing::Stale { seconds: now.since(*at).as_secs() }),
        Reading::Unknown(why) => Err(Missing::Text(why.clone())),
    }
}

/// The reason why `resource` of the VM cannot be managed now: the VM is on another node, not running, a template or unreadable.
pub(super) fn unmanageable(vm: &VmView, resource: Resource, snapshot: &Snapshot) -> Option<Reason> {
    if vm.owner != snapshot.node {
        return Some(Reason::OtherNode { node: vm.owner.clone() });
    }
    if vm.template {
        return Some(Reason::Template);
    }
    // A release can wait for hours, so a guest that needs its reclaimed memory gets it sooner.
    let has = vm.memory.allocated().get().or(vm.memory.total.get());
    let is_reduced = has.is_some_and(|has| has < vm.configured_options.most_memory());
    if let Some(Hold::Release { why }) = &vm.hold
        && !(resource == Resource::Memory && is_reduced)
    {
        return Some(Reason::Releasing { why: why.clone() });
    }
    if let Some(why) = &vm.unreadable {
        return Some(Reason::Unreadable { why: why.clone() });
    }
    match &vm.power {
        Power::Running => None,
        Power::Stopped => Some(Reason::NotRunning),
        Power::Suspended(state) => Some(Reason::NotExecuting { state: state.clone() }),
        Power::Unknown(why) => Some(Reason::Unreadable { why: why.clone() }),
    }
}

/// The reason why a managed and measured VM must not be changed now: a lock, no quorum, a pause or a hold.
pub(super) fn blocked(vm: &VmView, snapshot: &Snapshot) -> Option<Reason> {
    if let Some(lock) = &vm.lock {
        return Some(Reason::Locked { lock: lock.clone() });
    }
    match &snapshot.cluster.quorate {
        Reading::Known { value: true, .. } => {}
        Reading::Known { value: false, .. } => return Some(Reason::NoQuorum),
        Reading::Unknown(why) => {
            return Some(Reason::Unmeasured { why: Missing::Quorum(why.clone()) });
        }
    }
    if let Some(pause) = &snapshot.cluster.pause {
        return Some(Reason::Paused { by: pause.by.clone() });
    }
    Some(match vm.hold.clone()? {
        Hold::Ha { state } => Reason::HighAvailability { state },
        Hold::HandOver { why } => Reason::HandOver { why },
        Hold::Release { why } => Reason::Releasing { why },
    })
}

/// The least memory that a shrink leaves to a guest. An error says why memory must not be taken.
pub(super) fn memory_floor(vm: &VmView, need: &MemoryNeed) -> Result<Mib, Reason> {
    if need.includes_cache {
        return Err(Reason::Unmeasured { why: Missing::PageCache });
    }
    if has_pressure(vm, need) {
        return Err(Reason::UnderMemoryPressure {
            need: vm_autoscale_model::Amount::Memory(need.need),
        });
    }
    Ok(need.need + margin(vm, need.need))
}
