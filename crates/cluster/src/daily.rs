//! The daily summary of the cluster. The agent that holds the lock of the daily duties creates it.

use std::time::Duration;

use vm_autoscale_model::{Day, Moment, VmId};
use vm_autoscale_pve::{Members, VmList};

use super::facts::VmFacts;
use super::files::{FilesError, SharedFiles, read_list};
use super::overview::{NodeOverview, Overview, VmOverview};

const DAY: Duration = Duration::from_secs(24 * 3600);

/// The largest number of listed problems.
const FAULTS: usize = 20;

/// The summary of the day that ends at `now`.
pub(super) fn day(files: &impl SharedFiles, vms: &VmList, now: Moment) -> Result<Day, FilesError> {
    let members: Members = read_list(files, ".members")?;
    let seen = Overview::read(files, &members, vms, now)?;
    let runs = |node: &&NodeOverview| {
        let agent = node.agent.as_ref();
        node.online && agent.is_some_and(|agent| agent.running && agent.is_recent(now))
    };
    // Collect the findings of all nodes and VMs, each with the name of its subject. A node that stays offline has
    // had its one warning.
    let mut attention = Vec::new();
    for NodeOverview { node, attention: of_node, .. } in seen.nodes.iter().filter(|it| it.online) {
        attention.extend(of_node.iter().map(|what| format!("{node}: {what}")));
    }
    for VmOverview { vmid, kind, attention: of_vm, .. } in &seen.vms {
        let kind = kind.unwrap_or_default();
        attention.extend(of_vm.iter().map(|what| format!("{kind} {vmid}: {what}")));
    }
    // The summary counts all findings, but lists only the first ones.
    let faults = attention.len();
    attention.truncate(FAULTS);
    let changes = seen.vms.iter().map(|vm| changes(files, vm.vmid, now));
    Ok(Day {
        nodes: seen.nodes.len(),
        agents: seen.nodes.iter().filter(runs).count(),
        vms: seen.vms.len(),
        changes: changes.sum(),
        faults,
        attention,
    })
}

/// The number of changes of `vm` in the last day, as shared by its owner.
fn changes(files: &impl SharedFiles, vm: VmId, now: Moment) -> usize {
    let facts = VmFacts::read(files, vm).ok().flatten();
    facts.map_or(0, |facts| facts.changes_since(now - DAY))
}

#[cfg(test)]
mod tests {
    use vm_autoscale_host::paths::Layout;

    use super::*;

    #[test]
    fn a_node_that_is_offline_is_no_fault_of_the_day() {
        let root = tempfile::tempdir().unwrap();
        let layout = Layout::new(root.path());
        std::fs::create_dir_all(layout.pve().join("nodes/pve2")).unwrap();
        std::os::unix::fs::symlink("nodes/pve2", layout.pve_local()).unwrap();
        let members =
            include_str!("../../../tests/data/recordings/bad-days/cluster-members-one-offline.txt");
        std::fs::write(layout.members(), members).unwrap();
        std::fs::write(layout.version(), r#"{"starttime": 1}"#).unwrap();
        let list = serde_json::from_str(r#"{"version": 1, "ids": {}}"#).unwrap();
        let day = day(&crate::Mounted::new(layout), &list, Moment::default()).unwrap();
        assert_eq!(day.attention, ["pve2: no agent", "pve3: no agent"]);
        assert_eq!((day.nodes, day.faults), (3, 2));
    }
}
