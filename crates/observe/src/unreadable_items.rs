//! Lists the items of this node that are not readable, and how the agent counts them. `doctor` prints the list; the
//! daemon continues with the rest.

use vm_autoscale_host::NodeMemory;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{Finding, NodeName, Subject, VmId};
use vm_autoscale_options::VmConfig;
use vm_autoscale_pve::{Members, VmList, pmxcfs};

/// One sentence for each item. VMs for which `examined` is true are omitted, because `doctor` reports them separately.
/// Blocks.
pub fn unreadable_items(
    layout: &Layout,
    node: &NodeName,
    examined: impl Fn(VmId) -> bool,
) -> Vec<Finding> {
    let mut all = Vec::new();
    let of_node = |text: String| Finding::new(Subject::Node, text);
    let of_any_guest = |text: String| Finding::new(Subject::Unknown, text);
    // Guests: entries of the list, and configurations on this node.
    match VmList::read(layout) {
        Ok(list) => {
            let left_out = |(key, why): (&String, &String)| {
                format!("/etc/pve/.vmlist: the entry {key:?} is ignored: {why}")
            };
            all.extend(list.unreadable.iter().map(left_out).map(of_any_guest));
            let own = list.vms().filter(|(_, guest)| guest.node == *node);
            let others = own.map(|(vm, _)| vm).filter(|vm| !examined(*vm));
            all.extend(others.filter_map(|vm| {
                let why = unreadable_config(layout, node, vm)?;
                Some(Finding::new(Subject::guest(vm), why))
            }));
        }
        Err(e) => all.push(of_any_guest(e.to_string())),
    }
    // Other nodes of the cluster.
    match Members::read(layout) {
        Ok(members) => {
            let left_out = |(key, why): (&String, &String)| {
                format!(
                    "/etc/pve/.members: the node {key:?} is ignored, and so is its free capacity: {why}"
                )
            };
            all.extend(members.unreadable.iter().map(left_out).map(of_node));
        }
        Err(e) => all.push(of_node(e.to_string())),
    }
    // Values of this node for which the agent uses a cautious substitute.
    if let Err(e) = vm_autoscale_pve::hardware::host_address_bits(layout) {
        all.push(of_node(format!(
            "the address bits of the node's CPUs are unknown, so 36 bits are assumed, which limits DIMMs to 32 GiB: {e}"
        )));
    }
    if let Err(e) = NodeMemory::arc_reclaimable(&layout.proc()) {
        all.push(of_node(format!("the ZFS cache counts as used memory: {e}")));
    }
    all
}

/// The reason why the configuration of an unmanaged VM is not reliable, if so.
fn unreadable_config(layout: &Layout, node: &NodeName, vm: VmId) -> Option<String> {
    const COUNTS: &str = "the agent assumes the largest size that the VM's QEMU process allows";
    match pmxcfs::read_vm_config(layout, node, vm) {
        Ok(Some(text)) => {
            let config = VmConfig::parse(&text);
            let problem = config.size_problem.as_ref()?;
            Some(format!(
                "VM {vm} (not managed): {problem}; Proxmox VE ignores the line at the next start, and {COUNTS} until it is corrected"
            ))
        }
        // The VM was deleted meanwhile.
        Ok(None) => None,
        Err(e) => Some(format!("VM {vm} (not managed): {e}; {COUNTS}")),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn each_item_that_cannot_be_read_is_reported_and_hides_no_other() {
        let root = tempfile::tempdir().unwrap();
        let layout = Layout::new(root.path());
        let node: NodeName = "pve1".parse().unwrap();
        let ids = ["99", "300", "301", "302"]
            .map(|id| format!(r#""{id}":{{"node":"pve1","type":"qemu","version":1}}"#));
        fs::create_dir_all(layout.proc()).unwrap();
        let config = |id: u32| layout.vm_config(&node, VmId::try_from(id).unwrap());
        fs::create_dir_all(config(300).parent().unwrap()).unwrap();
        let files = [
            (layout.vmlist(), format!(r#"{{"version":1,"ids":{{{}}}}}"#, ids.join(","))),
            (layout.members(), r#"{"nodename":"pve1","nodelist":{"pve2":{}}}"#.to_owned()),
            (config(300), "cores: 2  # two\nmemory: 512\n".to_owned()),
            (config(301), "cores: 2\nagent: what\nmemory: 512\n".to_owned()),
            (config(302), "memory: lots\n".to_owned()),
            (layout.proc().join("cpuinfo"), "processor : 0\n".to_owned()),
        ];
        for (path, text) in files {
            fs::write(path, text).unwrap();
        }
        let items = unreadable_items(&layout, &node, |vm| vm.get() == 302);
        for (item, part) in items.iter().zip([
            "\"99\"",
            "VM 300 (not managed): line 1: cores",
            "pve2",
            "address bits",
        ]) {
            assert!(item.text.contains(part), "{item}");
        }
        assert_eq!(items.len(), 4, "{items:#?}");
    }
}
