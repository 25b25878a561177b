//! Reads the properties of nodes that decide whether a VM starts there. All functions block.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use crate::nodes;
use vm_autoscale_host::file::{read_lines, read_text};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{CpuTimes, NodeMemory, ReadError};
use vm_autoscale_model::NodeName;
use vm_autoscale_options::ladder::DimmLimits;
use vm_autoscale_options::virtio_mem::Support;
use vm_autoscale_options::{StartNode, StartNodes};

/// The nodes on which a guest can start: this one, and all others if it `fails_over`. Blocks.
pub fn start_nodes(layout: &Layout, fails_over: bool) -> Result<StartNodes, String> {
    let this_node = start_node(layout);
    let limits = this_node.limits;
    let mut others = match nodes::all_other_nodes(layout) {
        Ok(others) => others,
        Err(why) if fails_over => return Err(why.to_string()),
        // The agent of a smaller node repairs a VM that arrives there.
        Err(_) => BTreeMap::new(),
    };
    let known =
        others.iter().filter_map(|(name, status)| Some((name.to_string(), status.as_ref()?.cpus)));
    let cpus_elsewhere: BTreeMap<_, _> = known.collect();
    if !fails_over {
        others.clear();
    }
    // Other nodes report their CPUs but not their limits of DIMMs, so those of this node are assumed.
    let other = |(name, status): (NodeName, Option<nodes::NodeStatus>)| {
        let cpus = status.map(|status| status.cpus);
        (name.to_string(), StartNode { cpus, limits })
    };
    let here = NodeMemory::read(&layout.proc()).ok().map(|memory| memory.total);
    let memory = others.values().map(|status| status.map(|status| status.memory_total));
    Ok(StartNodes {
        virtio_mem: Support::default(),
        ceiling: None,
        memory: memory.fold(here, Ord::min),
        here: this_node,
        others: others.into_iter().map(other).collect(),
        cpus_elsewhere,
    })
}

/// This node.
pub fn start_node(layout: &Layout) -> StartNode {
    let times = CpuTimes::read(&layout.proc()).ok();
    StartNode { cpus: times.map(|times| times.cpus().floor()), limits: dimm_limits(layout) }
}

/// The limits of this node. They stay the same until a reboot, or until the kernel module vhost is loaded again.
pub fn dimm_limits(layout: &Layout) -> DimmLimits {
    let regions = read_text(&layout.sys().join("module/vhost/parameters/max_mem_regions"));
    DimmLimits {
        address_bits: host_address_bits(layout).ok(),
        vhost_regions: regions.ok().and_then(|text| text.trim().parse().ok()),
        is_arm: is_arm(layout),
    }
}

/// Whether the node's CPUs have an implementer, as only those of ARM do (Linux: arch/arm64/kernel/cpuinfo.c).
fn is_arm(layout: &Layout) -> bool {
    let mut is_arm = false;
    // The lines of the first CPU end with an empty one.
    let _ = read_lines(&layout.proc().join("cpuinfo"), |line| {
        is_arm = line.starts_with("CPU implementer");
        if is_arm || line.trim().is_empty() {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    });
    is_arm
}

/// The address bits of the node's CPUs, from /proc/cpuinfo. Only the entry of the first CPU is read, as Proxmox VE does
/// (qemu-server: Helpers.pm: get_host_phys_address_bits): on a node with 768 CPUs, the file has more than a mebibyte.
pub fn host_address_bits(layout: &Layout) -> Result<u32, ReadError> {
    let path = layout.proc().join("cpuinfo");
    let mut bits = None;
    read_lines(&path, |line| {
        let Some(rest) = line.strip_prefix("address sizes") else {
            return ControlFlow::Continue(());
        };
        let number = rest.trim_start_matches([' ', '\t', ':']).split(' ').next();
        bits = number.and_then(|bits| bits.parse().ok());
        ControlFlow::Break(())
    })?;
    bits.ok_or_else(|| {
        ReadError::content(&path, "expected a line 'address sizes : N bits physical'")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_bits_of_a_node_with_768_cpus_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        std::fs::create_dir_all(layout.proc()).unwrap();
        let flags = "fpu vme de pse tsc msr pae mce cx8 apic ".repeat(40);
        let one = |n: u32| {
            format!(
                "processor\t: {n}\nflags\t\t: {flags}\naddress sizes\t: 52 bits physical, 57 bits virtual\n\n"
            )
        };
        let text: String = (0..768).map(one).collect();
        assert!(text.len() > 1 << 20);
        let path = layout.proc().join("cpuinfo");
        std::fs::write(&path, text).unwrap();
        assert_eq!(host_address_bits(&layout).unwrap(), 52);
        std::fs::write(&path, "processor\t: 0\n").unwrap();
        let why = host_address_bits(&layout).unwrap_err().to_string();
        assert!(why.contains("address sizes"), "{why}");
    }

    #[test]
    fn the_regions_of_vhost_are_read_or_unknown() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        assert_eq!(dimm_limits(&layout).vhost_regions, None);
        let folder = layout.sys().join("module/vhost/parameters");
        std::fs::create_dir_all(&folder).unwrap();
        for (text, regions) in [("509\n", Some(509)), ("many\n", None)] {
            std::fs::write(folder.join("max_mem_regions"), text).unwrap();
            assert_eq!(dimm_limits(&layout).vhost_regions, regions);
        }
    }

    #[test]
    fn a_cpu_with_an_implementer_is_of_arm() {
        let root = tempfile::tempdir().unwrap();
        let layout = Layout::new(root.path());
        std::fs::create_dir_all(layout.proc()).unwrap();
        for (cpu, is_arm) in
            [("vendor_id\t: GenuineIntel", false), ("CPU implementer\t: 0x41", true)]
        {
            let text = format!("processor\t: 0\n{cpu}\n\n");
            std::fs::write(layout.proc().join("cpuinfo"), text).unwrap();
            assert_eq!(dimm_limits(&layout).is_arm, is_arm, "{cpu}");
        }
    }
}
