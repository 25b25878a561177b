//! Need goes before idle memory: the rule for growth above the configured size with `host.memory_overcommit: auto`.
//!
//! 1. A guest in need gets the node's available memory, also if that is configured for VMs that have not touched it.
//! 2. If that is too little, Linux VMs with a range for their memory give up idle memory, if their priority is not higher. The guest gets
//!    that memory once their balloons have freed it.
//! 3. A VM that needs its configured memory gets it. The growth that programs use goes last, after all that VMs with a range can spare.
//! 4. [Growth that is no longer used](return_unused) goes to any guest that lacks memory.
//!
//! The first sentence lets the commitments exceed the node by the growth in use. Untouched memory covers that until the rise of the
//! node's usage is about to reach it, so balloons move while the guest rises, and not for a lead that stays untouched.
//!
//! Reclaiming at each grant would keep the commitments within the node. But it would reduce VMs on a node that has free memory.

use std::collections::BTreeMap;

use vm_autoscale_model::{
    CountsOn, GuestKind, HostLimits, MemoryOvercommit, Power, Reason, Size, Snapshot, VmSettings,
};

use super::grant::Grant;
use super::memory::NodeMemory;
use super::memory_rule::{capacity_for, for_growth, kept_by_guests};
use super::request::Demand;
use crate::tuning::TUNING;

/// The terms of the node's account for this rule. All are zero if the admin has set a ratio.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Growth {
    /// The further growth that the bound allows.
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
/// a guest lacks its configured size, or a stopped VM with pinned memory would. Otherwise it stays for the next job, until the policy takes it.
pub(super) fn return_unused(grants: &mut [&mut Grant], memory: &NodeMemory, is_short: bool) {
    let is_reduced =
        |g: &Grant| g.measured().reclaimed > Size::ZERO && g.reclaimable().resting_size.is_some();
    let is_missed = grants.iter().any(|g| is_reduced(g))
        || memory.available < memory.to_fill_auto_ballooned()
        || memory.lacks_for_pinned() > Size::ZERO;
    for grant in grants.iter_mut().filter(|g| g.allocation_delta() <= Size::ZERO) {
        let is_due =
            is_short || is_missed && grant.reclaimable().growth_unused_for >= TUNING.growth_unused;
        let Some(step) = grant.reclaimable().without_unused_growth.clone() else {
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

/// Asks the rule what it would grant to each guest that wanted all memory now, once the balloons had moved.
pub(crate) fn counts_on(
    grants: &[&mut Grant],
    memory: &NodeMemory,
    snapshot: &Snapshot,
    host: &HostLimits,
) -> CountsOn {
    let owed = kept_by_guests(grants);
    let mut by_priority = BTreeMap::new();
    // `own` is the memory of the guest that the sums of the node count as available, or as reclaimable.
    let mut left_for = |priority: u32, may_get_idle_memory: bool, own: Size, is_container: bool| {
        let (for_growth, uncommitted) = *by_priority.entry(priority).or_insert_with(|| {
            (for_growth(grants, priority), capacity_for(Demand::Extra, priority, grants, memory).0)
        });
        let own = if is_container { own + memory.kept_beside_container() } else { own };
        // The account counts the untouched memory of a VM already.
        let uncommitted =
            if is_container { uncommitted - own } else { uncommitted.max(Size::ZERO) };
        if may_get_idle_memory {
            uncommitted.max(memory.for_growth(for_growth, owed + own))
        } else {
            uncommitted
        }
    };
    let figure = |grant: &&mut Grant| {
        let standing = grant.standing();
        let measured = grant.measured();
        let vm = snapshot.vms.get(&standing.vm).filter(|vm| vm.power == Power::Running)?;
        let configured = Size::from(vm.configured_options.most_memory());
        let below_configured = (configured - measured.allocation.get()?.into()).max(Size::ZERO);
        let untouched = if grant.is_growing() { Size::ZERO } else { measured.untouched };
        let own =
            untouched + below_configured + grant.reclaimable().for_growth - measured.deflatable;
        let left = left_for(
            standing.priority,
            grant.allowed().scale_up.may_get_idle_memory,
            own,
            standing.kind == GuestKind::Lxc,
        );
        let has = configured + grant.planned_growth();
        let least = match standing.kind {
            GuestKind::Qemu => has,
            GuestKind::Lxc => measured.need.get().map_or(has, Size::from),
        };
        Some((vm.id, CountsOn::figure(has + left).max(least.to_mib())))
    };
    let managed = grants.iter().filter_map(figure).collect();
    let may_get_idle_memory = host.memory_overcommit == MemoryOvercommit::Auto;
    CountsOn {
        managed,
        beyond_occupied: left_for(
            VmSettings::default().priority,
            may_get_idle_memory,
            Size::ZERO,
            true,
        ),
        obstacle: memory.obstacle(),
    }
}
