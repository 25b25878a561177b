//! The sizes that a guest accepts.

use super::node::NodeFacts;
use vm_autoscale_model::{
    Amount, ConfiguredOptions, Cores, CpuMethod, GuestKind, MemoryMethod, Mib, VmId, VmSettings,
    sufficient_size,
};
use vm_autoscale_options::advice::growth_range;
use vm_autoscale_options::{
    Hotplug, Hugepages, Ladder, Methods, StartNodes, TargetSize, VmConfig, advice_for,
};

/// A guest on its node.
pub(crate) struct Resize<'a> {
    pub(crate) id: VmId,
    pub(crate) config: &'a VmConfig,
    pub(crate) node: &'a NodeFacts,
}

impl Resize<'_> {
    /// The size that holds `peak` with headroom, fitted to the guest's topology and to the node.
    pub(crate) fn sufficient(&self, peak: Amount) -> Amount {
        let config = self.config;
        // Windows 11 requires two cores and 4 GiB, and refuses upgrades with less.
        let size = match (sufficient_size(config.kind(), peak), config.ostype.as_str()) {
            (Amount::Cpu(cores), "win11") => Amount::Cpu(cores.max(Cores::whole(2))),
            (Amount::Memory(size), "win11") => Amount::Memory(size.max(Mib::gib(4))),
            (size, _) => size,
        };
        self.fitting(size)
    }

    /// The smallest size from `size` on that the guest accepts, or else the largest one that its node allows.
    pub(crate) fn fitting(&self, size: Amount) -> Amount {
        let config = self.config;
        let sockets = config.sockets.max(1);
        match size {
            Amount::Cpu(cores) => {
                let most =
                    self.node.for_start_of(self.id).cpus.or(self.node.cpus).unwrap_or(u32::MAX);
                Amount::vcpus(cores.ceil().div_ceil(sockets).min(most / sockets).max(1) * sockets)
            }
            Amount::Memory(size) if config.hotplug.contains(&Hotplug::Memory) => {
                let ladder = Ladder::on_node(config, self.node.dimms);
                let fitting = ladder
                    .sizes()
                    .take_while(|size| self.node.memory.is_none_or(|most| *size <= most));
                let most = fitting.last().unwrap_or(config.memory);
                Amount::Memory(ladder.at_least(size).map_or(most, |size| size.min(most)))
            }
            Amount::Memory(size) => {
                // Each NUMA node gets an equal share, in whole pages (QemuServer/Memory.pm: config).
                let page = if config.hugepages == Some(Hugepages::Gib1) { 1024 } else { 128 };
                let step = page * u64::from(if config.numa { sockets } else { 1 });
                let most = self.node.memory.map_or(u64::MAX, |most| most.0);
                Amount::Memory(Mib(size.0.div_ceil(step).min(most / step).max(1) * step))
            }
        }
    }

    /// Whether the agent could take the running guest above its configured size towards `size`, with the settings `own`
    /// and after `prepare`.
    pub(crate) fn can_grow(
        &self,
        size: Amount,
        own: &VmSettings,
        configured: &ConfiguredOptions,
    ) -> bool {
        let is_container = configured.kind == GuestKind::Lxc;
        let mut wish = self.present_size(configured);
        match size {
            Amount::Cpu(_) if own.cpu.method == CpuMethod::Off => return false,
            Amount::Memory(_) if own.memory.method == MemoryMethod::Off => return false,
            _ if is_container => return true,
            Amount::Cpu(_)
                if configured.cpulimit.is_some() && configured.cpulimit < configured.cpu_size() =>
            {
                return true;
            }
            Amount::Cpu(cores) => wish.cpu = cores,
            Amount::Memory(memory) => wish.memory = memory,
        }
        let next = self.config.next_as_configured(configured);
        let places = self.places();
        let methods = Methods::wanted_by(own, configured);
        // A guest is starved of memory only if its balloon driver reports. `prepare` checks that it is the one of Linux.
        let next = next.as_linux();
        let prepared = advice_for(&next, &places, wish, methods).applied_to(&next);
        let range = growth_range(&prepared, &places, wish, methods);
        match size {
            Amount::Cpu(_) => range.cpu.is_some_and(|span| span.most > span.least),
            Amount::Memory(_) => {
                range.memory.is_some_and(|span| span.most > configured.most_memory())
            }
        }
    }

    /// Whether `prepare` would give the VM a balloon device.
    pub(crate) fn can_get_balloon(&self, own: &VmSettings, configured: &ConfiguredOptions) -> bool {
        let next = self.config.next_as_configured(configured);
        let advice = advice_for(
            &next,
            &self.places(),
            self.present_size(configured),
            Methods::wanted_by(own, configured),
        );
        !next.has_balloon() && advice.applied_to(&next).has_balloon()
    }

    fn present_size(&self, configured: &ConfiguredOptions) -> TargetSize {
        TargetSize {
            cpu: configured.cpu_size().unwrap_or_default(),
            memory: configured.most_memory(),
            host_cpus: self.node.cpus.unwrap_or(u32::MAX),
        }
    }

    fn places(&self) -> StartNodes {
        let mut here = self.node.for_start_of(self.id);
        here.cpus = here.cpus.or(self.node.cpus);
        StartNodes {
            virtio_mem: Default::default(),
            cpus_elsewhere: Default::default(),
            ceiling: None,
            here,
            others: Vec::new(),
            memory: self.node.memory,
        }
    }
}
