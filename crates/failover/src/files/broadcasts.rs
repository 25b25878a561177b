//! The last status that pvestatd has sent of each node and guest (`.rrd`; pvestatd.pm: generate_rrd_string).

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use vm_autoscale_host::ReadError;
use vm_autoscale_host::file::read_lines;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::failover::Usage;
use vm_autoscale_model::{Mib, NodeName, VmId};

/// The nodes and guests with a status of the last five minutes.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Broadcasts {
    pub nodes: BTreeMap<NodeName, NodeLoad>,
    pub guests: BTreeMap<VmId, GuestStatus>,
}

/// The size and the usage of a node.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct NodeLoad {
    /// The number of logical CPUs.
    pub cpus: u32,
    /// The memory that the kernel manages.
    pub memory: Mib,
    /// See [`vm_autoscale_pve::nodes::NodeStatus::memory_available`].
    pub available: Mib,
    /// The usage, as the scheduler of high availability reads it.
    pub used: Usage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct GuestStatus {
    /// Whether the guest holds memory: it runs, or is paused.
    pub runs: bool,
    /// The configured memory.
    pub memory: Mib,
    /// The memory that the guest occupies on its node. Before Proxmox VE 9, the smaller amount that the guest uses.
    pub occupied: Mib,
}

impl Broadcasts {
    /// Reads `.rrd`. A line that cannot be parsed is left out.
    pub(crate) fn read(layout: &Layout) -> Result<Self, ReadError> {
        let mut all = Self::default();
        read_lines(&layout.rrd(), |line| {
            all.add(line);
            ControlFlow::Continue(())
        })?;
        Ok(all)
    }

    fn add(&mut self, line: &str) -> Option<()> {
        let (key, fields) = line.trim_end().split_once(':')?;
        let (family, name) = key.split_once('/')?;
        let fields: Vec<_> = fields.split(':').collect();
        let number = |at: usize| fields.get(at)?.parse::<f64>().ok().filter(|it| it.is_finite());
        let memory = |at: usize| Some(Mib::from_bytes(number(at)? as u64));
        if let Some((node, status)) = vm_autoscale_pve::nodes::parse(line.trim_end()) {
            let load = NodeLoad {
                cpus: status.cpus,
                memory: status.memory_total,
                available: status.memory_available,
                used: Usage {
                    cores: number(5).unwrap_or(0.0) * f64::from(status.cpus),
                    memory: memory(8)?,
                },
            };
            if load.cpus > 0 && load.memory > Mib::ZERO {
                self.nodes.insert(node, load);
            }
        } else if family == "pve2.3-vm" || family.starts_with("pve-vm-") {
            let status = GuestStatus {
                runs: *fields.get(2)? != "stopped",
                memory: memory(7).unwrap_or_default(),
                occupied: memory(15).filter(|it| *it > Mib::ZERO).or(memory(8)).unwrap_or_default(),
            };
            self.guests.insert(name.parse().ok()?, status);
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_recorded_cluster_has_its_nodes_and_guests() {
        let recorded =
            include_str!("../../../../tests/data/recordings/bad-days/cluster-rrd-three-nodes.txt");
        let mut all = Broadcasts::default();
        for line in recorded.lines().chain(["pve-node-9.0/broken:1::2:U:U", ""]) {
            all.add(line);
        }
        let nodes = all.nodes.values().map(|it| (it.cpus, it.memory.0, it.available.0));
        let expected = [(2, 24102, 19752), (2, 24102, 19904), (2, 24102, 19838)];
        assert_eq!(Vec::from_iter(nodes), expected);
        let guests = all.guests.iter().map(|(id, it)| (id.get(), it.runs, it.occupied.0));
        let expected = [
            (101, true, 213),
            (102, false, 0),
            (111, true, 158),
            (112, false, 0),
            (131, true, 175),
        ];
        assert_eq!(Vec::from_iter(guests), expected);
    }
}
