//! Takes unused allocation from VMs with a low need, for VMs for which the node has no room.

use std::time::Duration;

use vm_autoscale_model::{GuestKind, Mode, Reason, Resource, Size, VmView};

use super::engine::Evaluation;
use super::learned::Learned;
use super::levers::UsableLever;
use super::node_room::{NodeRoom, Request, Shortage};
use super::proposal::Proposal;
use super::range::Range;

/// The cool-down after a shrink for a VM that gives way: two readings of its memory at the new size.
const BETWEEN_STEPS: Duration = Duration::from_secs(10);

/// The allocation that a VM can give up if others need it.
#[derive(Clone)]
pub(super) struct Reclaimable {
    pub(super) lever: UsableLever,
    /// The smallest size that one change can reach.
    pub(super) next_size: Size,
    /// The size that is enough for now. Reaching it can take several changes.
    enough: Size,
    /// The memory that the VM occupies on the node, if known.
    resident: Option<Size>,
}

impl Evaluation<'_> {
    /// The allocation above `enough` that the VM can give up; `None` if the VM cannot give way.
    pub(super) fn reclaimable(
        &self,
        vm: &VmView,
        lever: &UsableLever,
        range: &Range,
        enough: Size,
        learned: &Learned,
    ) -> Option<Reclaimable> {
        let (settings, resource) = (self.vm_settings(), lever.lever.resource());
        let mut enough = range.stop_for(lever, enough);
        // A VM above its maximum shrinks anyway.
        let is_within = lever.allocation <= range.top;
        let may = lever.shrinks_to(enough) && is_within && settings.mode == Mode::Auto;
        // A container counts with its usage, so a lower limit frees no room.
        if !may || lever.no_shrink.is_some() || vm.kind() == GuestKind::Lxc {
            return None;
        }
        self.check_obstacles(vm, lever, false, learned).ok()?;
        if resource == Resource::Memory {
            let floor = self.memory_floor(vm).ok()?;
            enough = enough.max(lever.stops.stop_at_least(floor.into()));
        }

        // The cool-down prevents flapping, and a further shrink is no flapping. A cache does not grow into the freed room.
        let state = learned.state(vm.id, resource);
        let cannot_flap =
            state.last_shrink == state.last_change || state.keep_cache_until.is_some();
        let cooldown = match cannot_flap {
            true => settings.cooldown.down.min(BETWEEN_STEPS),
            false => settings.cooldown.down,
        };
        Some(Reclaimable {
            next_size: self.shrink(vm, lever, enough, cooldown, learned).ok()?,
            lever: lever.clone(),
            enough,
            resident: vm.memory.resident.get().map(Size::from),
        })
    }
}

/// The room that the VM of `proposal` can still free, in any number of changes.
fn room_to_free(proposal: &Proposal, shortage: &Shortage) -> Size {
    proposal
        .reclaimable
        .as_ref()
        .map_or(Size::ZERO, |reclaimable| {
            let has = reclaimable.lever.allocation + proposal.allocation_delta();
            match reclaimable.resident.filter(|_| shortage.by_usage) {
                // Several changes are too many for a small amount of occupied memory.
                Some(resident) if resident - reclaimable.enough < shortage.hysteresis => Size::ZERO,
                Some(resident) => has.min(resident) - reclaimable.enough,
                None => has - reclaimable.enough,
            }
        })
}

/// Shrinks VMs with unused allocation in favour of VMs that were refused. A VM never gives way to one of a lower
/// priority. The lowest priority gives way first, and within it the VM with the most unused allocation.
///
/// Nothing is taken if all unused allocation together is not enough for one step.
pub(super) fn reclaim(proposals: &mut [Proposal], room: &NodeRoom) {
    for resource in Resource::ALL {
        let Some(mut shortage) = room.shortage(resource) else {
            continue;
        };
        let of_resource = || proposals.iter().filter(|p| p.verdict.resource == resource);
        // Planned shrinks already free a part of the room.
        let vms = of_resource().filter(|p| p.kind == GuestKind::Qemu);
        let shrinks = vms.map(|p| (-p.allocation_delta()).max(Size::ZERO));
        shortage.available += shrinks.sum::<Size>();
        let refused = of_resource().filter_map(|p| Some((p.priority, p.refused?)));
        let mut refused: Vec<(u32, Request)> = refused.collect();
        // Fewer vCPUs of VMs give a container no more CPU time.
        refused.retain(|(_, r)| (r.kind, resource) != (GuestKind::Lxc, Resource::Cpu));
        refused.sort_by_key(|(priority, _)| std::cmp::Reverse(*priority));
        if refused.is_empty() {
            continue;
        }
        let mut calm: Vec<&mut Proposal> = proposals.iter_mut().collect();
        for (priority, request) in refused {
            calm.retain(|p| {
                p.verdict.resource == resource
                    && p.priority <= priority
                    && p.reclaimable_amount() > Size::ZERO
                    && room_to_free(p, &shortage) > Size::ZERO
            });
            give_way(&mut calm, &request, &mut shortage);
        }
    }
}

/// Takes the missing amount for `request` from the VMs in `calm`, and subtracts it from the available room.
fn give_way(calm: &mut [&mut Proposal], request: &Request, shortage: &mut Shortage) {
    let wanted = request.extra.min(shortage.most);
    if wanted < request.grain {
        return;
    }
    // No VM shrinks unless the result is enough for at least one step of the request.
    let hysteresis = if request.urgent {
        Size::ZERO
    } else {
        shortage.hysteresis
    };
    let all: Size = calm.iter().map(|p| room_to_free(p, shortage)).sum();
    if shortage.available + all < request.grain + hysteresis {
        return;
    }
    // VMs with the lowest priority give first; among those, the VM that can spare the most.
    calm.sort_by(|one, other| {
        let [of_one, of_other] = [one, other].map(|p| room_to_free(p, shortage).0);
        let most_first = of_other.total_cmp(&of_one);
        one.priority.cmp(&other.priority).then(most_first)
    });
    for proposal in calm {
        let left = wanted + hysteresis - shortage.available;
        if left <= Size::ZERO {
            break;
        }
        shortage.available += reclaim_from(proposal, left, shortage);
    }
    // The next request must not count on the same room.
    shortage.available -= wanted.min(shortage.available.max(Size::ZERO));
    shortage.most -= wanted;
}

/// Shrinks a VM until `amount` is freed, or as far as one change can. Returns the size of the change, also if only
/// later changes free occupied memory: otherwise all VMs would give way at once.
fn reclaim_from(proposal: &mut Proposal, amount: Size, shortage: &Shortage) -> Size {
    let Some(Reclaimable {
        lever,
        next_size,
        enough,
        resident,
    }) = proposal.reclaimable.clone()
    else {
        return Size::ZERO;
    };
    let had = lever.allocation + proposal.allocation_delta();
    let occupied = resident.filter(|_| shortage.by_usage);
    let frees_below = occupied.map_or(had, |occupied| had.min(occupied));
    let to = lever
        .stops
        .stop_at_most(frees_below - amount)
        .max(next_size);
    proposal.verdict.reason = Reason::GivesWay {
        enough: lever.amount(enough),
    };
    proposal.verdict.target = Some(lever.amount(to));
    proposal.target = Some((lever, to));
    had - to
}
