//! The warning about a node that the agent has packed, and that has no swap.

use vm_autoscale_cluster::{Mounted, OwnedConfig};
use vm_autoscale_host::NodeMemory;
use vm_autoscale_host::file::read_text;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{Finding, GuestKind, Mib, NodeName, Subject};
use vm_autoscale_pve::VmList;

/// The warning, if the owners' sizes of the running VMs exceed the node's memory, and a VM is below its size. Other checks
/// report the files that cannot be read.
pub(super) fn packed_without_swap(layout: &Layout, node: &NodeName) -> Option<Finding> {
    let meminfo = read_text(&layout.proc().join("meminfo")).ok()?;
    let swap = meminfo
        .lines()
        .find_map(|line| line.strip_prefix("SwapTotal:"))?;
    if swap.trim() != "0 kB" {
        return None;
    }
    let total = NodeMemory::read(&layout.proc()).ok()?.total;
    let (list, files) = (VmList::read(layout).ok()?, Mounted::new(layout.clone()));
    // The files of a process can hang, and its control group cannot.
    let running = list.valid_guests().filter(|(vm, guest)| {
        guest.node == *node && guest.kind != Some(GuestKind::Lxc) && layout.scope(*vm).exists()
    });
    let vms =
        Vec::from_iter(running.filter_map(|(vm, _)| OwnedConfig::read(&files, node, vm).ok()));
    let sizes: Mib = vms.iter().map(|vm| vm.owner.most_memory()).sum();
    let is_reduced =
        |vm: &OwnedConfig| vm.config.owner_settings().most_memory() < vm.owner.most_memory();
    (sizes > total && vms.iter().any(is_reduced)).then(|| {
        let text = format!(
            "the running VMs have {sizes} at their owners' sizes, and the node has {total} and no swap: if they take memory faster \
             than others give way, the OOM killer ends a VM. `apt install zram-tools` adds compressed swap; see \
             /usr/share/doc/vm-autoscale/docs/troubleshooting.md"
        );
        Finding::new(Subject::Node, text)
    })
}
