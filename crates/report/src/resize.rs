//! The sizes that a guest accepts.

use super::node::NodeFacts;
use vm_autoscale_model::{Amount, Cores, Mib, VmId, sufficient_size};
use vm_autoscale_pve::{Hotplug, Hugepages, Ladder, VmConfig};

/// A guest on its node.
pub(crate) struct Resize<'a> {
    pub(crate) id: VmId,
    pub(crate) config: &'a VmConfig,
    pub(crate) node: &'a NodeFacts,
}

impl Resize<'_> {
    /// The size that would do for `peak`, fitted to the guest's topology and to the node.
    pub(crate) fn sufficient(&self, peak: Amount) -> Amount {
        let config = self.config;
        let sockets = config.sockets.max(1);
        // Windows 11 requires two cores and 4 GiB, and refuses upgrades with less.
        let size = match (sufficient_size(config.kind(), peak), config.ostype.as_str()) {
            (Amount::Cpu(cores), "win11") => Amount::Cpu(cores.max(Cores::whole(2))),
            (Amount::Memory(size), "win11") => Amount::Memory(size.max(Mib::gib(4))),
            (size, _) => size,
        };
        match size {
            Amount::Cpu(cores) => {
                let most = self
                    .node
                    .for_start_of(self.id)
                    .cpus
                    .or(self.node.cpus)
                    .unwrap_or(u32::MAX);
                Amount::vcpus(cores.ceil().div_ceil(sockets).min(most / sockets).max(1) * sockets)
            }
            Amount::Memory(size) if config.hotplug.contains(&Hotplug::Memory) => {
                let ladder = Ladder::on_node(config, self.node.modules);
                let fitting = ladder
                    .sizes()
                    .take_while(|size| self.node.memory.is_none_or(|most| *size <= most));
                let most = fitting.last().unwrap_or(config.memory);
                Amount::Memory(ladder.at_least(size).map_or(most, |size| size.min(most)))
            }
            Amount::Memory(size) => {
                // Each NUMA node gets an equal share, in whole pages (QemuServer/Memory.pm: config).
                let page = if config.hugepages == Some(Hugepages::Gib1) {
                    1024
                } else {
                    128
                };
                let step = page * u64::from(if config.numa { sockets } else { 1 });
                let most = self.node.memory.map_or(u64::MAX, |most| most.0);
                Amount::Memory(Mib(size.0.div_ceil(step).min(most / step).max(1) * step))
            }
        }
    }
}
