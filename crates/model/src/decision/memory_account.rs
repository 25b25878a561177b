//! The answer to "does the memory fit on this node?".

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{FailedPlug, LastBoot, Mib, Size, VmId};

/// The memory of a node as one decision has counted it. Commands check their sizes against it, and compute no figure of
/// their own.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct MemoryAccount {
    /// The memory above the reserve that is committed to no guest, no incoming migration and no `make-room`. It is
    /// negative on an overcommitted node.
    pub free: Size,
    /// `free` plus the committed memory that running guests have not touched. It bounds the configured size of a container, which
    /// commits nothing.
    pub unoccupied: Size,
    /// The memory with which each running VM is counted.
    pub vms: BTreeMap<VmId, Mib>,
    /// The targets of the balloons that are still taking memory from their VMs. QEMU does not report them.
    pub shrinking: BTreeMap<VmId, Mib>,
    /// The memory of the VMs that have only just stopped. It is a part of `free`, but they may be in a power cycle.
    pub just_stopped: Mib,
    /// The memory above the reserve that the node has for its VMs.
    pub capacity: Size,
    /// For each VM that runs, starts with the node or has a ceiling: its configured size, or what it can take without asking if that is
    /// more. All of them boot together after a reboot of the node.
    pub peaks: BTreeMap<VmId, Mib>,
    /// The sizes of the other VMs of the node, which are all stopped.
    pub stopped: BTreeMap<VmId, Mib>,
    /// The memory that guests can count on.
    pub counts_on: CountsOn,
    /// The last boots of the VMs that have a ceiling, and of the others as far as they are known.
    pub boots: BTreeMap<VmId, LastBoot>,
    /// The running VMs that are not known to use the memory of their virtio-mem device.
    pub failed_plugs: BTreeMap<VmId, FailedPlug>,
}

/// The sizes that the node would grant if a guest asked for its maximum now.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct CountsOn {
    /// For each running managed guest.
    pub managed: BTreeMap<VmId, Mib>,
    /// The memory that any other guest could get beyond what it occupies, if it were managed.
    pub beyond_occupied: Size,
    pub obstacle: NodeObstacle,
}

/// What keeps a node from granting more, apart from its size.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeObstacle {
    /// Whether the node runs VMs that give no memory for growth, because they are not managed or have no limit for their memory.
    pub has_vms_without_range: bool,
    /// The VM without a range that Proxmox VE would shrink if the node were fuller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub auto_ballooned: Option<VmId>,
}

impl CountsOn {
    /// The figure for a guest that could have `size`. It moves in steps, because the node's usage always moves a little.
    pub fn figure(size: Size) -> Mib {
        const STEP: u64 = 512;
        Mib(size.max(Size::ZERO).to_mib().0 / STEP * STEP)
    }
}

impl MemoryAccount {
    /// The memory that the node lacks for `more`, if any.
    pub fn lacks(&self, more: Mib) -> Option<Mib> {
        missing(more, self.free)
    }

    pub fn last_boot(&self, vm: VmId) -> LastBoot {
        self.boots.get(&vm).copied().unwrap_or_default()
    }

    /// The most that `vm` can take without asking, so that all other VMs still get their [`Self::peaks`]. A VM that `deflates` on OOM keeps
    /// such memory for as long as it needs it, so it must also leave enough for each VM that an admin may start.
    pub fn left_for(&self, vm: VmId, deflates: bool) -> Mib {
        let stopped = deflates.then_some(&self.stopped).into_iter().flatten();
        let others = self.peaks.iter().chain(stopped).filter(|(other, _)| **other != vm);
        (self.capacity - others.map(|(_, peak)| Size::from(*peak)).sum()).max(Size::ZERO).to_mib()
    }

    /// Whether `vm`, of the configured `size`, can take more than the node has left for it. The capacity varies with the node's own use,
    /// so a small excess does not count.
    pub fn is_ceiling_too_high(&self, vm: VmId, size: Mib, deflates: bool) -> bool {
        const TOLERANCE: Mib = Mib::gib(1);
        self.peaks.get(&vm).is_some_and(|peak| {
            *peak > size + TOLERANCE && *peak > self.left_for(vm, deflates) + TOLERANCE
        })
    }

    /// The memory that the node lacks if the configured size of a container rises by `more`.
    pub fn lacks_for_container(&self, more: Mib) -> Option<Mib> {
        missing(more, self.unoccupied)
    }

    /// The memory that the node lacks if `vm` keeps `size` from now on. A VM that does not run takes none.
    ///
    /// This also checks a VM that is counted with that size already. It has all its memory while it boots, but only until
    /// its balloon driver runs. The VMs that have only just stopped count as running, because a raise cannot be taken back
    /// in time for their start.
    pub fn lacks_for(&self, vm: VmId, size: Mib) -> Option<Mib> {
        self.lacks(size.saturating_sub(*self.vms.get(&vm)?) + self.just_stopped)
    }

    /// The account if the VMs that have only just stopped stay off.
    #[must_use]
    pub fn without_restarts(&self) -> Self {
        Self { just_stopped: Mib::ZERO, ..self.clone() }
    }

    /// Whether `vm` can have `size` only if the VMs that have only just stopped stay off.
    pub fn depends_on_restarts(&self, vm: VmId, size: Mib) -> bool {
        self.lacks_for(vm, size).is_some() && self.without_restarts().lacks_for(vm, size).is_none()
    }

    /// Counts `vm` with at least `size`, if it runs.
    pub fn commit(&mut self, vm: VmId, size: Mib) {
        if let Some(counted) = self.vms.get_mut(&vm) {
            self.free -= size.saturating_sub(*counted).into();
            *counted = size.max(*counted);
        }
    }

    /// Counts each of the `reduced` VMs with the size that its balloon leaves it, which its file does not show.
    pub fn count_balloons(&mut self, reduced: &BTreeMap<VmId, Mib>) {
        for (vm, has) in reduced {
            if let Some(counted) = self.vms.get_mut(vm) {
                self.free += counted.saturating_sub(*has).into();
                *counted = (*has).min(*counted);
            }
        }
    }

    /// The memory that is committed beyond what the node has, and few VMs whose stop or migration frees that much: the
    /// largest ones, and as the last one the smallest that is enough.
    pub fn shortfall(&self) -> (Mib, Vec<VmId>) {
        let lacks = (-self.free).max(Size::ZERO).to_mib();
        let mut vms: Vec<_> = self.vms.iter().map(|(vm, size)| (*size, *vm)).collect();
        vms.sort();
        let mut left = lacks;
        let mut to_move = Vec::new();
        while left > Mib::ZERO && !vms.is_empty() {
            let enough = vms.iter().position(|(size, _)| *size >= left);
            let (size, vm) = vms.remove(enough.unwrap_or(vms.len() - 1));
            left = left.saturating_sub(size);
            to_move.push(vm);
        }
        to_move.sort();
        (lacks, to_move)
    }
}

fn missing(wanted: Mib, left: Size) -> Option<Mib> {
    let lacks = (Size::from(wanted) - left).max(Size::ZERO).to_mib();
    (lacks > Mib::ZERO).then_some(lacks)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vm(id: u32) -> VmId {
        id.try_into().unwrap()
    }

    /// An account with `free` GiB, and with VMs from 101 on that have these `sizes` in GiB.
    fn account(free: f64, sizes: &[u64]) -> MemoryAccount {
        let sizes = sizes.iter().copied().map(Mib::gib);
        MemoryAccount {
            free: Size(free * 1024.0),
            vms: (101..).map(vm).zip(sizes).collect(),
            ..MemoryAccount::default()
        }
    }

    #[test]
    fn committed_memory_is_not_given_again() {
        let (mut account, size) = (account(6.0, &[2, 2]), Mib::gib(8));
        let mut raise = |id| {
            let lacks = account.lacks_for(vm(id), size);
            account.commit(vm(id), size);
            lacks
        };
        assert_eq!(raise(101), None);
        assert_eq!(raise(101), None, "it counts once");
        assert_eq!(raise(102), Some(Mib::gib(6)));
        assert_eq!(raise(102), Some(Mib::gib(6)), "it may be booting");
        assert_eq!(raise(103), None, "it does not run");
    }

    #[test]
    fn the_fewest_and_then_the_smallest_vms_are_named() {
        let named = |free| account(free, &[4, 16, 2, 8]).shortfall().1;
        assert_eq!(named(0.0), []);
        assert_eq!(named(-3.0), [vm(101)]);
        assert_eq!(named(-17.0), [vm(102), vm(103)]);
    }
}
