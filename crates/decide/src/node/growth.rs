//! Need goes before idle memory: the rule for growth above the configured size with `host.memory_overcommit: auto`.
//!
//! 1. A guest in need gets the node's available memory, also if that is configured for VMs that have not touched it.
//! 2. If that is too little, managed Linux VMs of the same or a lower priority give up idle memory. [The division](super::memory_rule)
//!    ranks the growth in use before the rest of their configured sizes.
//! 3. A VM that needs its configured memory gets it, in the end also from the grown guest.
//!
//! The first sentence lets the commitments exceed the node by the growth in use. Untouched memory covers that until the rise of the
//! node's usage is about to reach it, so balloons move while the guest rises, and not for a lead that stays untouched.
//!
//! Reclaiming at each grant would keep the commitments within the node. But it would reduce VMs on a node that has free memory.

use std::collections::BTreeMap;

use vm_autoscale_model::{Mib, Size, Snapshot, VmId};

use super::memory::NodeMemory;
use super::overcommit::gives;
use crate::guest::proposal::Proposal;
use crate::tuning::WORTHWHILE;

/// The terms of the node's account for this rule. All are zero if the admin has set a ratio.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Growth {
    /// The growth that the bound allows to all VMs together.
    pub(super) bound: Size,
    /// The further growth that the bound and a written `host.max_memory` allow.
    pub(super) allowed: Size,
    /// The fraction of the present growth that is within the bound. It is less than 1 after other guests have arrived.
    pub(super) within_bound: f64,
    /// The growth that guests use.
    pub(super) in_use: Size,
    /// The available memory without that which starting and grown guests are about to touch.
    pub(super) unclaimed: Size,
    /// The untouched memory that covers no growth yet; negative if the rise of the node's usage is about to exceed it.
    pub(super) cover: Size,
}

impl Growth {
    /// The memory that guests of this `priority` can get at once or by reclaiming.
    pub(super) fn left(self, priority: u32, proposals: &[&mut Proposal]) -> Size {
        let lenders = proposals.iter().filter(|p| p.priority <= priority);
        (self.unclaimed + lenders.map(|p| p.lendable).sum()).min(self.allowed)
    }

    /// Adds a scale-up by `amount`. Returns the part of it for which nothing is reclaimed yet.
    pub(super) fn add(&mut self, amount: Size) -> Size {
        let covered = (amount + self.cover).clamp(Size::ZERO, amount);
        self.cover += amount - covered;
        self.allowed -= amount;
        self.in_use += amount;
        covered
    }
}

/// See [`vm_autoscale_model::MemoryAccount::short_ranges`]. The amount holds if no other guest grows, and all fill their page caches.
pub(crate) fn short_ranges(
    proposals: &[&mut Proposal],
    memory: &NodeMemory,
    snapshot: &Snapshot,
) -> BTreeMap<VmId, Mib> {
    let lends = |p: &Proposal| {
        let vm = snapshot.vms.get(&p.verdict.vm)?;
        (!vm.memory.balloon.is_filled_at_boot).then_some(gives((vm, p.least_size?)))
    };
    let mut by_priority = BTreeMap::<u32, Size>::new();
    for proposal in proposals {
        *by_priority.entry(proposal.priority).or_default() += lends(proposal).unwrap_or_default();
    }
    let short_range = |p: &Proposal| {
        let vm = snapshot.vms.get(&p.verdict.vm)?;
        let configured = Size::from(vm.configured_options.most_memory());
        let has = (Size::from(p.verdict.allocation.get()?) - configured).max(Size::ZERO);
        let mut most = has + memory.for_extra(Size::ZERO).max(Size::ZERO);
        if p.may_borrow {
            let lent: Size = by_priority.range(..=p.priority).map(|(_, it)| *it).sum();
            let idle = lent - lends(p).unwrap_or_default();
            let free = memory.capacity - memory.configured - memory.usual_buffer;
            most = most.max((free + idle).min(memory.growth.bound));
        }
        let steps = Mib(most.to_mib().0 / WORTHWHILE.0 * WORTHWHILE.0);
        (configured + most < p.verdict.max?.into()).then_some((vm.id, steps))
    };
    proposals.iter().filter_map(|p| short_range(p)).collect()
}
