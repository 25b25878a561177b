//! The other nodes of the cluster: which of them are online (`.members`), and the last status that each reported
//! (`.rrd`).
//!
//! pvestatd sends the status every ten seconds, and pmxcfs drops a status after five minutes (status.c:
//! rrd_entry_is_old). Reading them starts no process.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use super::vmlist::{Member, Members};
use vm_autoscale_host::ReadError;
use vm_autoscale_host::file::read_lines;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{Mib, NodeName, Power, VmId};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeStatus {
    /// The number of logical CPUs.
    pub cpus: u32,
    /// The memory that the node's kernel manages.
    pub memory_total: Mib,
    /// The memory that the node can still give to guests. It includes the ZFS ARC above its minimum, but only since
    /// Proxmox VE 9, whose status has the size of the ARC.
    pub memory_available: Mib,
}

/// The other online nodes with their status; `None` if a node reported no status, or its status cannot be parsed. Empty
/// on a standalone node.
pub fn other_online_nodes(
    layout: &Layout,
) -> Result<BTreeMap<NodeName, Option<NodeStatus>>, ReadError> {
    other_nodes(layout, |member| member.online == 1)
}

/// The last status of each other node that `is_wanted` accepts.
fn other_nodes(
    layout: &Layout,
    is_wanted: impl Fn(&Member) -> bool,
) -> Result<BTreeMap<NodeName, Option<NodeStatus>>, ReadError> {
    let members = Members::read(layout)?;
    let all = members.nodes.into_iter();
    let wanted = all.filter(|(name, member)| *name != members.nodename && is_wanted(member));
    let mut nodes: BTreeMap<_, _> = wanted.map(|(name, _)| (name, None)).collect();
    if nodes.is_empty() {
        return Ok(nodes);
    }
    // The file has a line for each guest and each storage of the cluster, more than a mebibyte in a large cluster.
    read_lines(&layout.rrd(), |line| {
        if let Some((name, status)) = parse(line)
            && let Some(node) = nodes.get_mut(&name)
        {
            *node = Some(status);
        }
        ControlFlow::Continue(())
    })?;
    Ok(nodes)
}

/// The status of every other node of the cluster, online or not; `None` if a node reported no status.
/// Empty on a standalone node.
pub fn all_other_nodes(
    layout: &Layout,
) -> Result<BTreeMap<NodeName, Option<NodeStatus>>, ReadError> {
    other_nodes(layout, |_| true)
}

/// The state of `vm`, according to the text of `.rrd`; `None` if its node has reported no status for it. The key
/// is `pve-vm-9.0/VMID`, before Proxmox VE 9 `pve2.3-vm/VMID`, also for a container.
pub fn guest_power(statuses: &str, vm: VmId) -> Option<Power> {
    let id = vm.to_string();
    statuses.lines().find_map(|line| {
        let status = guest_fields(line, &id)?.nth(2)?;
        Some(match status {
            "running" => Power::Running,
            "stopped" => Power::Stopped,
            other => Power::Suspended(other.to_owned()),
        })
    })
}

/// Parses a node's line of `.rrd`. The key is `pve-node-9.0/NAME`, before Proxmox VE 9 `pve2-node/NAME`. Later versions
/// only append columns (pvestatd.pm: generate_rrd_string).
pub fn parse(line: &str) -> Option<(NodeName, NodeStatus)> {
    let (key, fields) = line.split_once(':')?;
    let (family, name) = key.split_once('/')?;
    if family != "pve2-node" && !family.starts_with("pve-node-") {
        return None;
    }
    let fields: Vec<&str> = fields.split(':').collect();
    let number = |at: usize| fields.get(at)?.parse::<u64>().ok();
    let total = number(7)?;
    let used = number(8)?;
    let available = number(15).unwrap_or_else(|| total.saturating_sub(used));
    // The status lacks the minimum of the ARC, so its default counts (OpenZFS: arc.c: arc_c_min).
    let arc = number(16).unwrap_or(0).saturating_sub(total / 32);
    let status = NodeStatus {
        cpus: u32::try_from(number(4)?).ok()?,
        memory_total: Mib::from_bytes(total),
        memory_available: Mib::from_bytes(available.saturating_add(arc).min(total)),
    };
    Some((name.parse().ok()?, status))
}

/// The memory that the guest `vm` uses with its page cache, as its node has last reported it. Unlike `maxmem`, this includes virtio-mem
/// (QemuServer.pm: vmstatus; pvestatd.pm: update_qemu_status).
pub fn reported_memory(layout: &Layout, vm: VmId) -> Option<Mib> {
    let id = vm.to_string();
    let mut found = None;
    let read = read_lines(&layout.rrd(), |line| match guest_fields(line, &id) {
        Some(mut fields) => {
            found = fields.nth(8).and_then(|bytes| bytes.parse().ok());
            ControlFlow::Break(())
        }
        None => ControlFlow::Continue(()),
    });
    read.ok().and(found).map(Mib::from_bytes)
}

/// The fields after the key, if `line` is about the guest with this `id`.
fn guest_fields<'a>(line: &'a str, id: &str) -> Option<impl Iterator<Item = &'a str> + use<'a>> {
    let mut fields = line.split(':');
    let (family, name) = fields.next()?.split_once('/')?;
    let is_guest = family == "pve2.3-vm" || family.starts_with("pve-vm-");
    (is_guest && name == id).then_some(fields)
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    fn cluster(members: &str, rrd: Option<&str>) -> (tempfile::TempDir, Layout) {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        std::fs::create_dir_all(layout.pve()).unwrap();
        std::fs::write(layout.members(), members).unwrap();
        if let Some(text) = rrd {
            std::fs::write(layout.rrd(), text).unwrap();
        }
        (dir, layout)
    }

    /// Node `pve1` in a cluster of four nodes, of which `pve4` is offline.
    fn members() -> String {
        let node =
            |(name, online): (&str, u8)| format!(r#""{name}": {{"id": 1, "online": {online}}}"#);
        let nodes = [("pve1", 1), ("pve2", 1), ("pve3", 1), ("pve4", 0)].map(node);
        format!(
            r#"{{"nodename": "pve1", "version": 5, "cluster": {{"name": "c", "version": 3, "nodes": 4, "quorate": 1}},
            "nodelist": {{{}}}}}"#,
            nodes.join(",")
        )
    }

    fn node_status(cpus: u32, total: u64, available: u64) -> Option<NodeStatus> {
        Some(NodeStatus { cpus, memory_total: Mib(total), memory_available: Mib(available) })
    }

    #[test]
    fn a_recorded_line_reports_cpus_and_memory_that_is_available() {
        let recorded = include_str!("../../../tests/data/recordings/samples-base/etc-pve-rrd.txt");
        let found: Vec<_> = recorded.lines().filter_map(parse).collect();
        let name: NodeName = "vm".parse().unwrap();
        let (total, available) = (25_276_063_744_u64 >> 20, 23_771_987_968_u64 >> 20);
        assert_eq!(found, [(name, node_status(8, total, available).unwrap())]);
    }

    #[test]
    fn the_recorded_lines_of_three_nodes_tell_which_guests_run() {
        let recorded =
            include_str!("../../../tests/data/recordings/bad-days/cluster-rrd-three-nodes.txt");
        let runs = |id: u32| guest_power(recorded, id.try_into().unwrap());
        let expected = [Some(Power::Running), Some(Power::Stopped), Some(Power::Running), None];
        assert_eq!([101, 102, 131, 999].map(runs), expected);
    }

    #[test]
    fn only_others_that_are_online_count_and_a_silent_node_has_no_capacity() {
        let line = |name: &str| format!("pve-node-9.0/{name}::::::16:::{}:0\n", 64 * GIB);
        let broken = line("pve3");
        let lines: String = ["pve1", "pve4"]
            .map(|name| format!("pve2-node/{name}:9::1:0.4:16:0.1:0:{}:{}:0:0\n", 64 * GIB, GIB))
            .concat();
        let (_dir, layout) = cluster(&members(), Some(&(lines + &broken)));
        let names: Vec<_> = other_online_nodes(&layout).unwrap().into_iter().collect();
        assert_eq!(names, [("pve2".parse().unwrap(), None), ("pve3".parse().unwrap(), None)]);
    }

    #[test]
    fn the_free_memory_of_an_older_node_is_computed_from_its_used_memory() {
        let line = format!("pve2-node/pve2:9::1:0.4:16:0.1:0:{}:{}:0:0\n", 64 * GIB, 24 * GIB);
        let (_dir, layout) = cluster(&members(), Some(&line));
        let others_now = other_online_nodes(&layout).unwrap();
        let pve2: NodeName = "pve2".parse().unwrap();
        assert_eq!(others_now[&pve2], node_status(16, 64 * 1024, 40 * 1024));
    }

    #[test]
    fn the_arc_above_its_minimum_is_available() {
        for (arc, available) in [(0, 6), (1, 6), (32, 36)] {
            let [total, used, free, arc] = [64, 58, 6, arc].map(|gib| gib * GIB);
            let line = format!(
                "pve-node-9.0/pve2:9::1:0.4:16:0.1:0:{total}:{used}:0:0:9:1:0:0:{free}:{arc}:0"
            );
            assert_eq!(parse(&line).unwrap().1.memory_available, Mib::gib(available));
        }
    }

    #[test]
    fn a_cluster_of_many_guests_reports_as_much_as_a_small_one() {
        let guest = |n: u32| {
            format!(
                "pve-vm-9.0/{n}:4711:vm{n}:running:0:1:4:0.1:{GIB}:{GIB}:{GIB}:0:1:2:3:4:U:5:6:7:8:9\n"
            )
        };
        let mut text: String = (100..20_000).map(guest).collect();
        assert!(text.len() > 1 << 20);
        text += &format!("pve2-node/pve2:9::1:0.4:16:0.1:0:{}:{}:0:0\n", 64 * GIB, GIB);
        let (_dir, layout) = cluster(&members(), Some(&text));
        let pve2: NodeName = "pve2".parse().unwrap();
        assert_eq!(
            other_online_nodes(&layout).unwrap()[&pve2],
            node_status(16, 64 * 1024, 63 * 1024)
        );
    }

    #[test]
    fn a_member_that_cannot_be_read_hides_no_other() {
        let members = members().replace(
            r#""pve3": {"id": 1, "online": 1}"#,
            r#""pve3": {"online": "yes"}, "no/name": 7"#,
        );
        let line = format!("pve2-node/pve2:9::1:0.4:16:0.1:0:{}:{}:0:0\n", 64 * GIB, GIB);
        let (_dir, layout) = cluster(&members, Some(&line));
        let names: Vec<String> =
            other_online_nodes(&layout).unwrap().into_keys().map(Into::into).collect();
        assert_eq!(names, ["pve2"]);
        let unreadable = Members::read(&layout).unwrap().unreadable;
        assert_eq!(unreadable.len(), 2, "{unreadable:?}");
    }

    #[test]
    fn a_standalone_node_has_no_others_and_needs_no_numbers() {
        let (_dir, layout) = cluster(r#"{"nodename": "pve1", "version": 0}"#, None);
        assert!(other_online_nodes(&layout).unwrap().is_empty());
        let (_dir, layout) = cluster(&members(), None);
        let error = other_online_nodes(&layout).unwrap_err().to_string();
        assert!(error.contains("etc/pve/.rrd"), "{error}");
    }
}
