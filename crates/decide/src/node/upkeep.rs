//! The work beside the changes: which shrinks must stop, which files must follow, and what virtio-mem devices do next.
//!
//! The agent sets balloons and the memory limits of containers without `qm` or `pct`. Reclaimed memory leaves no trace in the file.
//! A VM with a ceiling gets a lasting size, such as one above the configured size or one of `shrink: always`,
//! written there as soon as nothing blocks a command. The file of a container gets its size with each scale-up, so it lags only if
//! it could not be written then.

use vm_autoscale_model::{
    Change, FileUpdate, GuestKind, Hold, LiveSize, Method, Mib, Moment, Resource, SetBy, Size,
    Snapshot, Upkeep, VirtioMem, VirtioMemStep, VmView,
};

use super::grant::Grant;
use super::live_sizes::LiveGuest;
use crate::gates;
use crate::guest::live::{check_growth, needs_more};
use crate::guest::methods::UsableMethod;
use crate::learned::virtio_mem::Circumstances;
use crate::learned::{Learned, ResourceLearned, has_ceiling, size_at_start, size_for_file};
use crate::tuning::TUNING;

/// The upkeep beside these `changes`. `learned` remembers what it has ordered.
pub(crate) fn upkeep(
    grants: &[Grant],
    guests: &[LiveGuest<'_>],
    changes: &[Change],
    is_node_running_out: bool,
    snapshot: &Snapshot,
    learned: &mut Learned,
    now: Moment,
) -> Upkeep {
    let mut upkeep = Upkeep::default();
    for live in guests {
        let vm = live.vm;
        let Some(method) = &live.method else {
            continue;
        };
        let state = learned.state(vm.id, Resource::Memory);
        let outdated = &mut upkeep.outdated_shrinks;
        outdated.extend(size_before_edit(vm, method, state));
        let Some(configured) = live.configured else {
            continue;
        };
        let guest = Guest { vm, method, configured, grant: live.grant, state };
        outdated.extend(guest.outdated_shrink(is_node_running_out, now));
        outdated.extend(guest.size_without_balloon(now));

        let own: Vec<_> = changes.iter().filter(|change| change.vm == vm.id).collect();
        if own.is_empty()
            && let Some(taken) = guest.taken_size(now)
        {
            outdated.push(taken);
            if state.balloon.rested(now) >= TUNING.repeats_target {
                let balloon = &mut learned.state_mut(vm.id, Resource::Memory).balloon;
                balloon.record_taken_size(taken.size);
            }
            continue;
        }
        let hold = learned.manual_edit_hold(vm.id, Resource::Memory, now, |_| true);
        if let Some(update) = guest.due_update(&own, hold.is_some(), now)
            && vm.running_changes.is_empty()
            && gates::blocked(vm, snapshot).is_none()
        {
            let balloon = &mut learned.state_mut(vm.id, Resource::Memory).balloon;
            balloon.record_file_update(size_after(update, vm));
            upkeep.file_updates.push((vm.id, update));
        }
    }
    for guest in guests.iter().filter(|it| it.vm.memory.virtio_mem.is_some()) {
        if let Some(step) = virtio_mem_step(guest, snapshot, learned, now) {
            upkeep.virtio_mem.push((guest.vm.id, step));
        }
    }
    for grant in grants.iter().filter(|g| g.allowed().vcpus.are_restored) {
        let vm = grant.standing().vm;
        upkeep.file_updates.push((vm, FileUpdate::RestoreVcpus));
    }
    for LiveGuest { vm, .. } in guests {
        let differs = vm.cpu.vcpus.get().is_some_and(|plugged| plugged != vm.cpu.configured);
        let is_idle =
            vm.running_changes.is_empty() && changes.iter().all(|change| change.vm != vm.id);
        if vm.configured_options.has_vcpu_slots
            && differs
            && is_idle
            && gates::blocked(vm, snapshot).is_none()
        {
            upkeep.file_updates.push((vm.id, FileUpdate::FollowVcpus));
        }
    }
    upkeep
}

/// The memory with which `vm` would start after the `update`.
fn size_after(update: FileUpdate, vm: &VmView) -> Mib {
    match update {
        FileUpdate::Size(_, size) => size,
        FileUpdate::RestoreBalloon => vm.configured_options.balloon.unwrap_or(vm.memory.configured),
        FileUpdate::DeleteMinimum => vm.memory.configured,
        FileUpdate::StopAutoBallooning | FileUpdate::RestoreVcpus | FileUpdate::FollowVcpus => {
            size_at_start(vm)
        }
    }
}

fn virtio_mem_step(
    LiveGuest { vm, grant, .. }: &LiveGuest<'_>,
    snapshot: &Snapshot,
    learned: &mut Learned,
    now: Moment,
) -> Option<VirtioMemStep> {
    let state = learned.state_mut(vm.id, Resource::Memory);
    let least = grant.reclaimable().least_size.map_or(Size::INFINITE, Size::from);
    let circumstances = Circumstances {
        may_grow: grant.standing().may_plug && check_growth(vm, snapshot).is_ok(),
        fits_memory: least <= vm.memory.configured.into() && !grant.measured().rises,
        rested: state.balloon.rested(now),
    };
    let step = state.virtio_mem.next_step(vm, circumstances, now)?;
    if let VirtioMemStep::Request { to: VirtioMem::REST, .. } = step {
        learned.forget_failed_shrinks(vm.id, Method::VirtioMem);
    }
    Some(step)
}

/// The size that a VM gets back at once, because an edit is about to leave it less than it needs. Proxmox VE applies a lower `balloon` to
/// the running guest only under `shares: 0` (QemuServer.pm: vmconfig_hotplug_pending), so this counts if vm-autoscale has set that.
fn size_before_edit(
    vm: &VmView,
    method: &UsableMethod,
    state: &ResourceLearned,
) -> Option<LiveSize> {
    let (size, lowered) = state.balloon.lowered_by_others(vm)?;
    // A balloon that was still inflating to that size is above it, and only a raise stops a balloon.
    let size = size.max(method.position_for(method.allocation).to_mib());
    let configured = &vm.configured_options;
    let is_ours = vm.memory.balloon.shares == Some(0)
        && (configured.shares != Some(0) || configured.before_prepare.has_set_shares);
    // A release has checked the need before it lowers a balloon.
    let is_released = matches!(vm.hold, Some(Hold::Release { .. }));
    (is_ours && !is_released && needs_more(vm, method, lowered.into(), 0.5)).then_some(LiveSize {
        vm: vm.id,
        method: method.method,
        size,
        is_lasting: false,
        moving_at: None,
    })
}

/// A guest whose balloon or memory limit can move.
struct Guest<'a> {
    vm: &'a VmView,
    method: &'a UsableMethod,
    configured: Size,
    grant: &'a Grant,
    state: &'a ResourceLearned,
}

impl Guest<'_> {
    fn position(&self, size: Size) -> Mib {
        self.method.position_for(size).to_mib()
    }

    /// The update that the file lacks beside the guest's `own` changes. The memory `is_edited` by hand, or not.
    fn due_update(&self, own: &[&Change], is_edited: bool, now: Moment) -> Option<FileUpdate> {
        let balloon = &self.state.balloon;
        if !self.vm.memory.auto_ballooning().can_raise() {
            let is_settled = own.is_empty() && balloon.is_settled(self.vm, is_edited, now);
            return if is_settled { self.file_update() } else { None };
        }
        // pvestatd sets a new target every ten seconds, so this cannot wait until the size has settled.
        let is_live = own.iter().all(|change| change.method.moves_balloon())
            && self.grant.allowed().method.is_some_and(Method::moves_balloon);
        // A VM that has opted out stays with pvestatd once a pause or a stop has handed it back.
        let is_kept = self.grant.standing().is_automatic || balloon.is_lasting();
        let is_set = !own.is_empty() || is_kept && balloon.set_by() == SetBy::Agent;
        let is_moved = (is_set && !self.only_plugs(own)) || self.awaits_shares();
        (is_live && is_moved && !is_edited).then(|| self.end_of_auto_ballooning())
    }

    /// The size at which a running shrink must stop, because the guest has come to need the rest. On a node that is running out of
    /// memory, it goes on to the configured size.
    fn outdated_shrink(&self, is_node_running_out: bool, now: Moment) -> Option<LiveSize> {
        let vm = self.vm;
        let (_, target) = self.state.balloon.size_and_target(vm, now)?;
        let current = self.position(self.method.allocation);
        let is_agents =
            !vm.running_changes.is_empty() || self.state.balloon.set_by() == SetBy::Agent;
        // The node has not granted the size with which a VM boots, so only a scale-up can keep more than the configured size.
        let inflates_after_boot = self.state.balloon.distance_to_target(vm, now) < Size::ZERO;
        let size = if is_agents && !is_node_running_out && !inflates_after_boot {
            current
        } else {
            current.min(self.position(self.configured))
        };
        let is_outdated = target < size.into()
            && needs_more(vm, self.method, target - self.state.rise.lead(), 0.5);
        let must_stop = (is_agents || self.state.balloon.is_agents(vm))
            && is_outdated
            && self.grant.step.is_none();
        must_stop.then_some(LiveSize {
            vm: vm.id,
            method: self.method.method,
            size,
            is_lasting: false,
            moving_at: None,
        })
    }

    /// Whether the balloon is empty, and stays so with these `changes` by virtio-mem. pvestatd cannot undo them by raising it.
    fn only_plugs(&self, changes: &[&Change]) -> bool {
        let memory = &self.vm.memory;
        memory.virtio_mem.is_some()
            && !memory.auto_ballooning().can_lower()
            && memory.is_balloon_empty()
            && changes.iter().all(|change| change.to.value() >= memory.configured.as_f64())
    }

    /// Whether only auto-ballooning keeps the agent from testing or using virtio-mem.
    fn awaits_shares(&self) -> bool {
        self.grant.standing().may_plug && self.vm.memory.auto_ballooning().can_lower()
    }

    /// The update that takes the balloon away from pvestatd.
    fn end_of_auto_ballooning(&self) -> FileUpdate {
        let vm = self.vm;
        let is_pending = vm.pending.iter().any(|option| option == "balloon");
        if vm.configured_options.auto_ballooning().can_lower() && !is_pending {
            FileUpdate::DeleteMinimum
        } else {
            FileUpdate::StopAutoBallooning
        }
    }

    /// The size of a grown VM whose balloon somebody else has inflated. Setting that size again empties the balloon, and unplugs as much.
    fn size_without_balloon(&self, now: Moment) -> Option<LiveSize> {
        let vm = self.vm;
        let memory = &vm.memory;
        let has_both = memory.plugged_growth() > Mib::ZERO && !memory.is_balloon_empty();
        let is_at_rest =
            vm.running_changes.is_empty() && self.state.balloon.rested(now) >= TUNING.at_rest;
        (has_both && is_at_rest && self.grant.step.is_none()).then(|| LiveSize {
            vm: vm.id,
            method: self.method.method,
            size: self.method.position.to_mib(),
            is_lasting: false,
            moving_at: None,
        })
    }

    /// The size that a VM has taken with `deflate-on-oom` after it has opted out. No scale-up raises the target that far, and nothing
    /// would return the memory once the driver had gone back to the old target.
    fn taken_size(&self, now: Moment) -> Option<LiveSize> {
        let vm = self.vm;
        let balloon = &self.state.balloon;
        balloon.outgrown_target(vm)?;
        // A reboot also empties the balloon. The guest then sends no statistics, and the old target still counts.
        self.grant.allowed().wanted?;
        let (size, target) = balloon.size_and_target(vm, now)?;
        let is_at_rest = size == target && balloon.rested(now) >= TUNING.at_rest * 2;
        (self.grant.standing().has_opted_out && is_at_rest).then(|| LiveSize {
            vm: vm.id,
            method: self.method.method,
            size: self.method.position.to_mib(),
            is_lasting: false,
            moving_at: None,
        })
    }

    /// The update that writes the guest's lasting size to its file, if the file has another one.
    fn file_update(&self) -> Option<FileUpdate> {
        let Self { vm, method, grant, .. } = self;
        let memory = &vm.memory;
        let options = &vm.configured_options;
        let size = size_for_file(vm, method.position.to_mib());
        let in_file = size_at_start(vm).min(size_for_file(vm, size_at_start(vm)));
        let present = FileUpdate::Size(method.method, size);
        let is_within = method.allocation - memory.plugged_growth().into() <= self.configured;
        // DIMMs add to the size of a VM without a change of its balloon.
        let has_own_ceiling = vm.kind() == GuestKind::Lxc || memory.configured == options.memory;
        let is_unknown = self.state.balloon.set_by() == SetBy::Unknown
            && has_own_ceiling
            && grant.standing().is_automatic;
        let is_lasting = self.state.balloon.is_lasting();
        let may_rise = is_within || is_lasting || is_unknown;
        if vm.kind() == GuestKind::Lxc {
            // A pending `memory` is the admin's size for the next start.
            let is_pending = vm.pending.iter().any(|option| option == "memory");
            return (in_file < size && may_rise && !is_pending).then_some(present);
        }
        // A guest has all its memory until its balloon driver runs, which also sends the statistics.
        grant.allowed().wanted?;
        let rests_at_configured = grant
            .reclaimable()
            .resting_size
            .is_some_and(|size| size + method.grain() > self.configured);
        let is_pending =
            |option: &String| ["memory", "balloon", "shares"].contains(&option.as_str());
        let has_pending = vm.pending.iter().any(is_pending);
        if !has_ceiling(vm) && (has_own_ceiling || method.position < options.memory.into()) {
            // Under `shares: 0`, a copy of the VM would stay at this `balloon`.
            let boots_small = in_file < options.memory.min(memory.configured);
            if !boots_small || has_pending {
                return None;
            }
            return Some(if options.auto_ballooning().can_lower() {
                FileUpdate::DeleteMinimum
            } else {
                FileUpdate::RestoreBalloon
            });
        }
        if is_within && rests_at_configured && has_own_ceiling {
            let is_restored = memory.balloon.configured == options.balloon;
            if grant.standing().is_automatic && !has_pending {
                return (!is_restored).then_some(FileUpdate::RestoreBalloon);
            }
            if is_restored || in_file <= size {
                return None;
            }
        }
        // QEMU rounds to pages. Proxmox VE refuses a balloon above a pending `memory`.
        let differs = if in_file < size {
            may_rise && in_file + Mib(1) < size
        } else {
            (is_lasting
                || method.allocation >= self.configured && memory.balloon.configured.is_some())
                && size + Mib(1) < in_file
        };
        (differs && memory.balloon.most.is_none_or(|most| size <= most)).then_some(present)
    }
}
