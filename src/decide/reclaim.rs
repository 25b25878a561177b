//! Takes unused allocation from VMs with a low need, for VMs for which the node has no room.

use crate::model::{Reason, Resource, Size};

use super::node_room::{NodeRoom, Request, Shortage};
use super::proposal::Proposal;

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
        let shrinks = of_resource().map(|p| (-p.allocation_delta()).max(Size::ZERO));
        shortage.available += shrinks.sum::<Size>();
        let refused = of_resource().filter_map(|p| Some((p.priority, p.refused?)));
        let mut refused: Vec<(u32, Request)> = refused.collect();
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
    let all: Size = calm.iter().map(|p| p.reclaimable_amount()).sum();
    if shortage.available + all < request.grain + hysteresis {
        return;
    }
    // VMs with the lowest priority give first; among those, the VM that can spare the most.
    calm.sort_by(|one, other| {
        let most_first = other
            .reclaimable_amount()
            .0
            .total_cmp(&one.reclaimable_amount().0);
        one.priority.cmp(&other.priority).then(most_first)
    });
    for proposal in calm {
        let left = wanted + hysteresis - shortage.available;
        if left <= Size::ZERO {
            break;
        }
        shortage.available += take(proposal, left);
    }
    // The next request must not count on the same room.
    shortage.available -= wanted.min(shortage.available.max(Size::ZERO));
    shortage.most -= wanted;
}

/// Shrinks a VM by `amount`, or by as much as it can give up. Returns the amount.
fn take(proposal: &mut Proposal, amount: Size) -> Size {
    let Some((lever, enough)) = proposal.reclaimable.clone() else {
        return Size::ZERO;
    };
    let had = lever.allocation + proposal.allocation_delta();
    let to = lever.stops.stop_at_most(had - amount).max(enough);
    proposal.verdict.reason = Reason::GivesWay {
        enough: lever.amount(enough),
    };
    proposal.verdict.target = Some(lever.amount(to));
    proposal.target = Some((lever, to));
    had - to
}
