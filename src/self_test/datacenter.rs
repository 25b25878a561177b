//! The storage and the VMIDs that Proxmox VE allows for the VM of the self-test.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use vm_autoscale_host::ReadError;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{Mib, NodeName};

use vm_autoscale_pve::sections::{LOCAL, Section, is_true, property, sections};

/// The storage for VM disks on `node` that has the most free space, with that space. `None` if none is active. Blocks while /etc/pve blocks.
pub(super) fn storage_for_disks(
    layout: &Layout,
    node: &NodeName,
) -> Result<Option<(String, Mib)>, ReadError> {
    let config =
        LOCAL.to_owned() + &vm_autoscale_pve::sections::read_optional(layout, "storage.cfg")?;
    Ok(largest_storage(&config, &vm_autoscale_pve::sections::read_optional(layout, ".rrd")?, node))
}

fn largest_storage(config: &str, status: &str, node: &NodeName) -> Option<(String, Mib)> {
    let by_name: BTreeMap<&str, Section<'_>> =
        sections(config).into_iter().map(|it| (it.name, it)).collect();
    // pvestatd reports only the active storages of its node, as `pve-storage-9.0/NODE/NAME:TIME:TOTAL:USED` (pvestatd.pm: update_storage_status).
    let storage = |line: &str| {
        let (_, rest) = line.split_once('/').filter(|(kind, _)| kind.contains("storage"))?;
        let mut fields = rest.strip_prefix(node.as_str())?.strip_prefix('/')?.split(':');
        let section = by_name.get(fields.next()?)?;
        let total: u64 = fields.nth(1)?.parse().ok()?;
        let free = Mib::from_bytes(total.saturating_sub(fields.next()?.parse().ok()?));
        let takes_disks =
            section.list("content").any(|it| it == "images") && !section.is_set("disable");
        takes_disks.then(|| (section.name.to_owned(), free))
    };
    status.lines().filter_map(storage).max_by_key(|(_, free)| *free)
}

/// The VMIDs that new guests must have, if `next-id` of datacenter.cfg enforces its range (pve-guest-common: GuestID.pm). Blocks while
/// /etc/pve blocks.
pub(super) fn enforced_vmids(layout: &Layout) -> Result<Option<RangeInclusive<u32>>, ReadError> {
    Ok(enforced_range(&vm_autoscale_pve::sections::read_optional(layout, "datacenter.cfg")?))
}

fn enforced_range(options: &str) -> Option<RangeInclusive<u32>> {
    let next_id = options.lines().find_map(|line| line.strip_prefix("next-id:"))?;
    let number =
        |key, default| property(next_id, key).and_then(|it| it.parse().ok()).unwrap_or(default);
    let upper: u32 = number("upper", 1_000_000);
    is_true(property(next_id, "enforce")?).then(|| number("lower", 100)..=upper.saturating_sub(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_storage_takes_disks_is_active_on_this_node_and_has_the_most_space() {
        let config = format!(
            "{LOCAL}dir: local\n\tcontent iso\nlvmthin: small\n\tcontent images\nrbd: ceph\n\tcontent rootdir,images\n"
        );
        let line = |node, name, gib: u64| {
            format!("pve-storage-9.0/{node}/{name}:1795499628:{}:0\n", gib << 30)
        };
        let status = [
            line("a", "local", 900),
            line("a", "small", 5),
            line("a", "ceph", 50),
            line("b", "small", 7),
        ]
        .concat();
        let found = |node: &str| largest_storage(&config, &status, &node.parse().unwrap());
        assert_eq!(found("a"), Some(("ceph".to_owned(), Mib::gib(50))));
        assert_eq!(found("b"), Some(("small".to_owned(), Mib::gib(7))));
        assert_eq!(found("c"), None);
    }

    #[test]
    fn only_an_enforced_range_limits_the_vmids() {
        assert_eq!(enforced_range("next-id: lower=200,upper=300\n"), None);
        assert_eq!(enforced_range("keyboard: de\nnext-id: enforce=1,upper=300\n"), Some(100..=299));
    }
}
