//! Checks that the node has the memory that a release gives back to a running VM.
//!
//! A release fits if the node keeps its reserve after each guest has touched all that it has. Each check reads the files
//! again, because the last tick does not know the releases since, and `--offline` has no tick.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use tokio::sync::Mutex;

use crate::commands::Context;
use vm_autoscale_cluster::{Mounted, OwnedConfig};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{NodeMemory, pools};
use vm_autoscale_model::{GuestKind, Mib, NodeName, OwnerSettings, VmId, VmRef};
use vm_autoscale_pve::{Cgroup, ContainerCgroup, QemuProcess, VmConfig, VmList, pmxcfs};
use vm_autoscale_record::State;

/// The memory of VMs where it can be above that of their configuration.
pub(crate) type Sizes = BTreeMap<VmId, Mib>;

/// The memory of the managed VMs at the last tick.
pub(crate) fn sizes_in(state: Option<&State>) -> Sizes {
    let vms = state.into_iter().flat_map(|state| &state.vms);
    vms.filter_map(|vm| Some((vm.vmid, Mib::from_f64(vm.memory.allocation.get()?.value()))))
        .collect()
}

/// The memory that running releases are about to give, so that two of them do not count on the same room.
#[derive(Debug, Clone, Default)]
pub(crate) struct Promises(Arc<Mutex<BTreeMap<VmId, Weak<Mib>>>>);

/// The result of a check.
#[derive(Debug)]
pub(crate) enum Room {
    /// The memory is promised to the VM while this value exists.
    Enough { _promise: Option<Arc<Mib>> },
    /// The node lacks this much.
    Lacks(Mib),
}

impl Promises {
    /// Checks that the node has room for the release of `vm`, beside the memory `held` for guests that are to start.
    ///
    /// # Errors
    /// The release would add memory to the VM, and the room is unknown.
    pub(crate) async fn check(
        &self,
        context: &Context,
        vm: VmId,
        mut sizes: Sizes,
        held: Mib,
    ) -> Result<Room, String> {
        let config = context.executor.config(vm).await?;
        let size = match context.executor.facts(vm).await? {
            Some(facts) => released_size(&config, &facts.baseline.own),
            None => Mib::ZERO,
        };
        // The limit of a container is no promise: nodes usually give their containers more than they have.
        if config.kind() == GuestKind::Lxc || size <= config.memory_given() {
            return Ok(Room::Enough { _promise: None });
        }

        // A promise that has ended before this point is in the configuration that is read below.
        let mut promises = self.0.lock().await;
        promises.retain(|_, size| size.strong_count() > 0);
        let promised = promises.iter();
        sizes.extend(promised.filter_map(|(vm, size)| Some((*vm, *size.upgrade()?))));
        let (layout, node) = (context.layout.clone(), context.node.clone());
        let read = pools::RELEASE_ROOM.run(move || NodeUse::read(&layout, &node, &sizes));
        let read = read.await.map_err(|why| why.to_string()).flatten();
        let mut used = read.map_err(|why| {
            format!("it is unknown whether the node has room for the VM's own {size} ({why}); --force does not check that")
        })?;
        let adds_memory = used.raise(vm, size);
        let lacks = used.lacks(context.settings.host.reserve_memory + held);
        if adds_memory && lacks > Mib::ZERO {
            return Ok(Room::Lacks(lacks));
        }
        let promise = Arc::new(size);
        promises.insert(vm, Arc::downgrade(&promise));
        Ok(Room::Enough {
            _promise: Some(promise),
        })
    }
}

/// The memory that a running VM can rely on with the settings `own` of its owner. It keeps the modules that it has.
fn released_size(config: &VmConfig, own: &OwnerSettings) -> Mib {
    let memory = own.memory.max(config.memory);
    let balloon = own.balloon.filter(|size| *size > Mib::ZERO);
    balloon.map_or(memory, |size| size.min(memory))
}

/// The memory that the node lacks for the releases that wait.
#[derive(Debug, PartialEq)]
pub(crate) struct Shortfall {
    pub(crate) lacks: Mib,
    /// Few VMs whose stop or migration frees that memory.
    pub(crate) to_move: Vec<VmRef>,
}

/// What the node lacks for the release of all `waiting` VMs. Blocks.
///
/// # Errors
/// The memory of the node, its guests, or the owner's settings of a waiting VM cannot be read.
pub(crate) fn shortfall(
    layout: &Layout,
    node: &NodeName,
    reserve: Mib,
    sizes: &Sizes,
    waiting: &[VmId],
) -> Result<Shortfall, String> {
    let mut used = NodeUse::read(layout, node, sizes)?;
    let files = Mounted::new(layout.clone());
    for vm in waiting {
        let guest = OwnedConfig::read(&files, node, *vm).map_err(|e| e.to_string())?;
        used.raise(*vm, released_size(&guest.config, &guest.owner));
    }
    Ok(used.shortfall(reserve))
}

/// The memory of the node, and what its running guests can still take of it.
#[derive(Debug)]
struct NodeUse {
    available: Mib,
    vms: Vec<VmUse>,
    /// The memory that containers can take before the agent reacts.
    containers: Mib,
}

#[derive(Debug)]
struct VmUse {
    vm: VmRef,
    occupies: Mib,
    /// The most that the VM can occupy.
    claims: Mib,
}

impl NodeUse {
    /// Blocks. A guest with an unreadable configuration counts only with the memory that it occupies.
    fn read(layout: &Layout, node: &NodeName, sizes: &Sizes) -> Result<Self, String> {
        let list = VmList::read(layout).map_err(|e| e.to_string())?;
        let (mut vms, mut containers) = (Vec::new(), Mib::ZERO);
        for (id, guest) in list.valid_guests().filter(|(_, guest)| guest.node == *node) {
            if guest.kind == Some(GuestKind::Lxc) {
                let room = ContainerCgroup::new(layout, id).growth_room();
                containers = containers + room.unwrap_or_default();
            } else if !matches!(QemuProcess::find(layout, id), Ok(None))
                && let Ok(Some(text)) = pmxcfs::read_vm_config(layout, node, id)
            {
                let size = sizes.get(&id).copied().unwrap_or_default();
                vms.push(VmUse::read(layout, id, VmConfig::parse(&text), size));
            }
        }
        // Memory that a guest touches between the two readings counts twice, and never not at all.
        let memory = NodeMemory::read(&layout.proc()).map_err(|e| e.to_string())?;
        Ok(Self {
            available: memory.free(),
            vms,
            containers,
        })
    }

    /// Gives `vm` the memory `size`. Returns whether the VM runs and can occupy more than before.
    fn raise(&mut self, vm: VmId, size: Mib) -> bool {
        let mut vms = self.vms.iter_mut();
        let smaller = vms.find(|it| it.vm.id == vm && it.claims < size);
        smaller.map(|it| it.claims = size).is_some()
    }

    fn lacks(&self, reserve: Mib) -> Mib {
        let untouched = |vm: &VmUse| vm.claims.saturating_sub(vm.occupies);
        let untouched: Mib = self.vms.iter().map(untouched).sum();
        (untouched + self.containers + reserve).saturating_sub(self.available)
    }

    /// Takes the largest VMs, and as the last one the smallest that is enough.
    fn shortfall(mut self, reserve: Mib) -> Shortfall {
        let lacks = self.lacks(reserve);
        self.vms.sort_by_key(|vm| vm.claims);
        let (mut left, mut to_move) = (lacks, Vec::new());
        while left > Mib::ZERO && !self.vms.is_empty() {
            let enough = self.vms.iter().position(|vm| vm.claims >= left);
            let moved = self.vms.remove(enough.unwrap_or(self.vms.len() - 1));
            left = left.saturating_sub(moved.claims);
            to_move.push(moved.vm);
        }
        to_move.sort_by_key(|vm| vm.id);
        Shortfall { lacks, to_move }
    }
}

impl VmUse {
    /// A running VM with at least the memory `size`. If its control group cannot be read, it has touched nothing.
    fn read(layout: &Layout, id: VmId, config: VmConfig, size: Mib) -> Self {
        let occupies = match Cgroup::new(layout, id).memory() {
            _ if config.is_pinned() => config.memory,
            Ok(used) => used.occupied(&config),
            Err(_) => Mib::ZERO,
        };
        Self {
            claims: config.memory_given().max(size).max(occupies),
            occupies,
            vm: VmRef {
                id,
                name: config.name,
                tags: config.tags,
                kind: GuestKind::Qemu,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RESERVE: Mib = Mib::gib(2);

    /// VMs from 101 on, each with the GiB that it occupies and has.
    fn node(available: u64, vms: &[(u64, u64)]) -> NodeUse {
        let vm = |(id, (occupies, has)): (u32, &(u64, u64))| VmUse {
            vm: VmRef {
                id: id.try_into().unwrap(),
                name: Default::default(),
                tags: Vec::new(),
                kind: GuestKind::Qemu,
            },
            occupies: Mib::gib(*occupies),
            claims: Mib::gib(*has),
        };
        NodeUse {
            available: Mib::gib(available),
            vms: (101..).zip(vms).map(vm).collect(),
            containers: Mib::ZERO,
        }
    }

    #[test]
    fn memory_that_was_given_back_is_not_given_again_although_it_is_still_available() {
        let mut used = node(8, &[(2, 2), (2, 2)]);
        let mut release = |vm: u32| {
            let adds_memory = used.raise(vm.try_into().unwrap(), Mib::gib(8));
            (adds_memory, used.lacks(RESERVE))
        };
        assert_eq!(release(101), (true, Mib::ZERO));
        assert_eq!(release(102), (true, Mib::gib(6)));
        assert!(!release(101).0, "it has its size");
        assert!(!release(103).0, "it does not run");
    }

    #[test]
    fn the_fewest_and_then_the_smallest_vms_are_named() {
        let named = |available| {
            let used = node(available, &[(1, 4), (1, 16), (1, 2), (1, 8)]);
            let to_move = used.shortfall(RESERVE).to_move;
            Vec::from_iter(to_move.iter().map(|vm| vm.id.get()))
        };
        assert!(named(28).is_empty());
        assert_eq!(named(25), [101]);
        assert_eq!(named(11), [102, 103]);
    }

    #[test]
    fn an_auto_ballooned_vm_gets_only_its_minimum_for_sure() {
        let size = |own: &str, is: &str| {
            released_size(&VmConfig::parse(is), &VmConfig::parse(own).owner_settings())
        };
        let reduced = "memory: 8192\nballoon: 1024\nshares: 0\n";
        assert_eq!(size("memory: 8192\n", reduced), Mib(8192));
        assert_eq!(size("memory: 8192\nballoon: 2048\n", reduced), Mib(2048));
        assert_eq!(size("memory: 4096\n", reduced), Mib(8192), "modules stay");
    }
}
