//! `check-config` names VMIDs in the configuration that have no effect: of VMs that do not exist or are not managed.

use std::collections::BTreeSet;

use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{Candidate, NodeName, Settings, VmId, VmPattern};
use vm_autoscale_options::VmConfig;
use vm_autoscale_present::stays_released;
use vm_autoscale_pve::{Datacenter, VmList, pmxcfs};

/// A sentence about each VMID in the configuration whose guest does not exist, or has settings but is not selected.
/// The list is empty if the cluster cannot be read.
pub(crate) fn unused_vmids(layout: &Layout, settings: &Settings) -> Vec<String> {
    let Ok(list) = VmList::read(layout) else {
        return Vec::new();
    };
    let entries = settings.select.vms.iter().chain(&settings.select.exclude);
    let single = entries.filter_map(|entry| match entry {
        VmPattern::Ids(first, last) if first == last => Some(*first),
        _ => None,
    });
    let named: BTreeSet<VmId> = settings.vms.keys().copied().chain(single).collect();
    let missing = named.iter().filter(|vm| !list.has(**vm));
    let missing = missing.map(|vm| {
        format!("the configuration names VM {vm}, but this cluster has no VM or container {vm}")
    });
    let unused =
        unused_sections(layout, settings).into_iter().chain(released_guests(layout, settings));
    missing.chain(unused.map(|(.., why)| why)).collect()
}

/// The guests whose section has no effect, each with its node and the warning.
pub(super) fn unused_sections(
    layout: &Layout,
    settings: &Settings,
) -> Vec<(VmId, NodeName, String)> {
    let guests = |_: &Datacenter| settings.vms.keys().copied().collect();
    describe(layout, guests, |guest| settings.unused_section(guest))
}

/// The guests that stay released although `select.vms` has them, each with its node and its line.
pub(super) fn released_guests(
    layout: &Layout,
    settings: &Settings,
) -> Vec<(VmId, NodeName, String)> {
    let line = |guest: &Candidate<'_>| {
        settings.is_released_but_listed(guest).then(|| stays_released(guest.id))
    };
    describe(layout, |datacenter| datacenter.released().collect(), line)
}

/// Those `guests` that have a `line`, which continues their name.
fn describe(
    layout: &Layout,
    guests: impl FnOnce(&Datacenter) -> Vec<VmId>,
    line: impl Fn(&Candidate<'_>) -> Option<String>,
) -> Vec<(VmId, NodeName, String)> {
    let Ok(list) = VmList::read(layout) else { return Vec::new() };
    let Ok(datacenter) = Datacenter::read(layout) else { return Vec::new() };
    let described = guests(&datacenter).into_iter().filter_map(|vm| {
        let node = &list.get(vm)?.node;
        let config = VmConfig::parse(&pmxcfs::read_vm_config(layout, node, vm).ok()??);
        let line = line(&datacenter.candidate(vm, &config))?;
        Some((vm, node.clone(), format!("{} {vm} {line}", config.kind())))
    });
    described.collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use vm_autoscale_model::VmEntry;

    #[test]
    fn a_vmid_that_does_not_exist_or_is_not_managed_is_named() {
        let root = tempfile::tempdir().unwrap();
        let layout = Layout::new(root.path());
        let node = layout.pve().join("nodes/pve1/qemu-server");
        fs::create_dir_all(&node).unwrap();
        let guest = r#"{"node": "pve1", "type": "qemu", "version": 1}"#;
        let list = format!(r#"{{"version": 1, "ids": {{"101": {guest}, "103": {guest}}}}}"#);
        fs::write(layout.vmlist(), list).unwrap();
        fs::write(layout.version(), "{}").unwrap();
        fs::write(node.join("101.conf"), "tags: autoscale\n").unwrap();
        fs::write(node.join("103.conf"), "tags: web\n").unwrap();
        let mut settings = Settings::default();
        let [here, idle, missing, other] =
            ["101", "103", "555", "999"].map(|vm| vm.parse::<VmId>().unwrap());
        for vm in [here, idle, other] {
            let entry = VmEntry {
                profile: None,
                by_profile: [("default".to_owned(), Ok(Box::default()))].into(),
            };
            settings.vms.insert(vm, entry);
        }
        settings.select.vms = vec![VmPattern::Ids(missing, missing)];
        let reported = unused_vmids(&layout, &settings).join("\n");
        assert!(!reported.contains("101"), "{reported}");
        for words in ["VM 555, but", "VM 999, but", "VM 103 has settings, but it is not managed"] {
            assert!(reported.contains(words), "{words}: {reported}");
        }
    }
}
