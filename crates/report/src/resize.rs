//! The sizes that a guest accepts, and the command that sets them.

use super::node::NodeFacts;
use vm_autoscale_model::report::NextCommand;
use vm_autoscale_model::{Amount, Cores, GuestKind, Mib, VmId, sufficient_size};
use vm_autoscale_pve::start_rules::{can_start_larger, obstacles};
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

    /// The command that gives the guest these sizes. `None` if nothing would change, or if the VM might not start.
    pub(crate) fn command(&self, cpus: Option<u32>, memory: Option<Mib>) -> Option<NextCommand> {
        let old = self.config.next();
        let mut new = old.clone();
        if let Some(cpus) = cpus {
            // A VM with `vcpus` keeps its room for hotplug.
            if old.vcpus.is_none() || cpus > old.max_vcpus() {
                new.cores = cpus.div_ceil(old.sockets.max(1));
            }
            new.vcpus = old.vcpus.map(|_| cpus);
            new.cpulimit = old.cpulimit.map(|_| Cores::whole(cpus));
        }
        if let Some(memory) = memory {
            new.memory = memory;
            // Proxmox VE refuses a balloon above `memory`. One that pvestatd does not move is the size of the guest.
            new.balloon =
                old.balloon.map(
                    |balloon| match old.is_auto_ballooned() || !old.has_balloon() {
                        true => balloon.min(memory),
                        false => memory,
                    },
                );
        }
        let changed = options(old)
            .into_iter()
            .zip(options(&new))
            .filter(|(old, new)| old != new);
        let changed: String = changed
            .filter_map(|(_, (option, value))| Some(format!(" --{option} {}", value?)))
            .collect();
        let kind = old.kind();
        let starts = kind == GuestKind::Lxc
            || (obstacles(&new, self.node.for_start_of(self.id)).is_empty()
                && (new.memory <= old.memory || can_start_larger(old, new.memory)));
        let plugs = |what| self.config.hotplug.contains(&what);
        // QemuServer.pm: vmconfig_hotplug_pending.
        let live = [
            ("vcpus", new.vcpus != old.vcpus && plugs(Hotplug::Cpu)),
            ("cpulimit", new.cpulimit != old.cpulimit),
            ("memory", new.memory != old.memory && plugs(Hotplug::Memory)),
            ("balloon", new.balloon != old.balloon),
        ];
        let live: Vec<&str> = live
            .iter()
            .filter(|(_, is)| *is)
            .map(|(option, _)| *option)
            .collect();
        let effect = match kind {
            GuestKind::Lxc => "Set a fixed size, at once".to_owned(),
            GuestKind::Qemu if live.is_empty() => {
                "Set a fixed size, for the next power cycle".to_owned()
            }
            GuestKind::Qemu => format!(
                "Set a fixed size while the VM is off (a running VM gets {} at once, which can fail)",
                live.join(" and ")
            ),
        };
        (starts && !changed.is_empty()).then(|| NextCommand {
            command: format!("{} set {}{changed}", kind.program(), self.id),
            effect,
        })
    }
}

fn options(config: &VmConfig) -> [(&'static str, Option<f64>); 5] {
    [
        ("cores", Some(config.cores.into())),
        ("vcpus", config.vcpus.map(f64::from)),
        ("cpulimit", config.cpulimit.map(Cores::as_f64)),
        ("memory", Some(config.memory.as_f64())),
        ("balloon", config.balloon.map(Mib::as_f64)),
    ]
}
