//! Need goes before idle memory: the rule for growth above the configured size with `host.memory_overcommit: auto`.
//!
//! 1. A guest in need gets the node's available memory, also if that is configured for VMs that have not touched it.
//! 2. If that is too little, Linux VMs with a range for their memory give up idle memory, if their priority is not higher. The guest gets
//!    that memory once their balloons have freed it. [The division](super::memory_rule) ranks the growth in use before their past peaks.
//! 3. A VM that needs its configured memory gets it, in the end also from the grown guest.
//! 4. [Growth that is no longer used](return_unused) goes to any guest that lacks memory.
//!
//! The first sentence lets the commitments exceed the node by the growth in use. Untouched memory covers that until the rise of the
//! node's usage is about to reach it, so balloons move while the guest rises, and not for a lead that stays untouched.
//!
//! Reclaiming at each grant would keep the commitments within the node. But it would reduce VMs on a node that has free memory.

use std::collections::BTreeMap;

use vm_autoscale_model::{Mib, Reason, Size, Snapshot, VmId};

use super::grant::Grant;
use super::memory::NodeMemory;
use super::overcommit::gives;
use crate::tuning::TUNING;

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
    pub(super) fn left(self, priority: u32, grants: &[&mut Grant]) -> Size {
        let lenders = grants.iter().filter(|g| g.standing().priority <= priority);
        (self.unclaimed + lenders.map(|g| g.offer().lendable).sum()).min(self.allowed)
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

/// Takes back the growth that guests do not use: at once if the node `is_short` of memory for a scale-up, and after [`growth_unused`](crate::tuning::Tuning::growth_unused) if
/// a guest lacks its configured size. Otherwise it stays for the next job, until the policy takes it.
pub(super) fn return_unused(grants: &mut [&mut Grant], memory: &NodeMemory, is_short: bool) {
    let is_reduced =
        |g: &Grant| g.measured().reclaimed > Size::ZERO && g.offer().resting_size.is_some();
    let is_missed =
        grants.iter().any(|g| is_reduced(g)) || memory.available < memory.to_fill_auto_ballooned();
    for grant in grants
        .iter_mut()
        .filter(|g| g.allocation_delta() <= Size::ZERO)
    {
        let is_due =
            is_short || is_missed && grant.offer().growth_unused_for >= TUNING.growth_unused;
        let Some(step) = grant.offer().without_unused_growth.clone() else {
            continue;
        };
        // A guest at the top of its job has a little more than its headroom, and would grow again.
        let amount = -step.delta();
        let is_worth = amount >= TUNING.worthwhile.into() || amount >= grant.measured().growth;
        if is_due && is_worth && !grant.measured().rises && amount > -grant.allocation_delta() {
            grant.plan(step, Reason::UnusedGrowth);
        }
    }
}

/// See [`vm_autoscale_model::MemoryAccount::short_ranges`]. The amount holds if no other guest grows, and all fill their page caches.
pub(crate) fn short_ranges(
    grants: &[&mut Grant],
    memory: &NodeMemory,
    snapshot: &Snapshot,
) -> BTreeMap<VmId, Mib> {
    let reclaimable = |g: &Grant| {
        let vm = snapshot.vms.get(&g.standing().vm)?;
        (g.standing().has_range && !vm.memory.balloon.is_filled_at_boot)
            .then_some(gives((vm, g.offer().least_size?)))
    };
    let mut by_priority = BTreeMap::<u32, Size>::new();
    for grant in grants {
        *by_priority.entry(grant.standing().priority).or_default() +=
            reclaimable(grant).unwrap_or_default();
    }
    let short_range = |g: &Grant| {
        let vm = snapshot.vms.get(&g.standing().vm)?;
        let configured = Size::from(vm.configured_options.most_memory());
        let has = (Size::from(g.measured().allocation.get()?) - configured).max(Size::ZERO);
        let mut most = has + memory.for_extra(Size::ZERO).max(Size::ZERO);
        if g.allowed().scale_up.may_borrow {
            let up_to_priority: Size = by_priority
                .range(..=g.standing().priority)
                .map(|(_, it)| *it)
                .sum();
            let idle = up_to_priority - reclaimable(g).unwrap_or_default();
            let kept = memory.usual_buffer.max(memory.for_auto_ballooned());
            let free = memory.capacity - memory.configured - kept;
            most = most.max((free + idle).min(memory.growth.bound));
        }
        let steps = Mib(most.to_mib().0 / TUNING.worthwhile.0 * TUNING.worthwhile.0);
        (configured + most < g.allowed().max?.into()).then_some((vm.id, steps))
    };
    grants.iter().filter_map(|g| short_range(g)).collect()
}
