//! The answer from the files of a real cluster of three nodes with 23.5 GiB each.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use vm_autoscale_fixture::NOW;
use vm_autoscale_model::Stored;
use vm_autoscale_model::failover::{FailoverAnswer, FailoverObstacle, NodeOffer};

use super::*;
use FailoverAnswer::{No, WithAgent, Yes};

macro_rules! recorded {
    ($name:literal) => {
        include_str!(concat!(
            "../../tests/data/recordings/bad-days/cluster-",
            $name
        ))
    };
}

/// The recorded guests: 101, 111 and the stopped 102 and 112 on pve1, and 131 on pve3. Only 101 has high availability.
struct Lab {
    _root: tempfile::TempDir,
    layout: Layout,
}

impl Lab {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let lab = Self {
            layout: Layout::new(root.path()),
            _root: root,
        };
        lab.write(".members", recorded!("members-quorate.txt"));
        lab.write(".vmlist", recorded!("vmlist.txt"));
        lab.write(".rrd", recorded!("rrd-three-nodes.txt"));
        lab.write(".version", r#"{"starttime": 1}"#);
        lab.write("ha/resources.cfg", "vm: 101\n\tstate started\n");
        for (node, vm) in [(1, 101), (1, 102), (1, 111), (1, 112), (3, 131)] {
            lab.configure(node, vm, "memory: 2048\n");
        }
        std::os::unix::fs::symlink("nodes/pve1", lab.layout.pve_local()).unwrap();
        lab
    }

    /// VM 101 must go to pve3, where it and VM 131 fit only if they give way.
    fn packed() -> Self {
        let lab = Self::new();
        lab.write(
            "ha/rules.cfg",
            "node-affinity: a\n\tnodes pve3\n\tresources vm:101\n",
        );
        for (node, vm) in [(1, 101), (3, 131)] {
            lab.configure(node, vm, "memory: 12288\n");
            lab.report(node, vm, |_| {});
        }
        lab
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.layout.pve().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn configure(&self, node: u32, vm: u32, text: &str) {
        self.write(&format!("nodes/pve{node}/qemu-server/{vm}.conf"), text);
    }

    /// The report of an agent whose `vm` of 12 GiB gives way down to 3 GiB.
    fn report(&self, node: u32, vm: u32, edit: impl FnOnce(&mut AgentReport)) {
        let mut report = AgentReport::new("test", NOW, "same".to_owned(), None);
        report.set_interval(Duration::from_secs(1));
        report.offer = Some(Arc::new(NodeOffer {
            kept: Mib::gib(4),
            has_warned: false,
            guests: vec![GuestOffer {
                vmid: vm.try_into().unwrap(),
                owners: Some(Mib::gib(12)),
                peak: Some(Mib::gib(2)),
                least: Some(Mib::gib(3)),
            }],
        }));
        edit(&mut report);
        self.write(
            &format!("vm-autoscale/nodes/pve{node}.json"),
            &report.encode().unwrap(),
        );
    }

    fn answer(&self) -> Failover {
        answer(&self.layout, NOW).unwrap().unwrap()
    }

    fn guest(&self, vm: u32) -> GuestFacts {
        let cluster = Cluster::read(&self.layout, NOW).unwrap().unwrap();
        cluster
            .facts
            .guests
            .into_iter()
            .find(|it| it.id.get() == vm)
            .unwrap()
    }
}

#[test]
fn only_running_guests_need_a_node_and_no_agent_is_needed_for_a_yes() {
    let failover = Lab::new().answer();
    let lines = failover
        .nodes
        .iter()
        .map(|it| (it.ha.guests, it.all.guests, it.all.answer));
    assert_eq!(
        Vec::from_iter(lines),
        [(1, 2, Yes), (0, 0, Yes), (0, 1, Yes)]
    );
    assert_eq!(failover.warning(), None);
}

#[test]
fn a_single_node_has_no_answer() {
    let lab = Lab::new();
    lab.write(".members", r#"{"nodename": "pve1", "version": 0}"#);
    assert_eq!(answer(&lab.layout, NOW), Ok(None));
}

#[test]
fn with_a_node_offline_its_guests_find_room_and_no_further_node_may_fail() {
    let lab = Lab::new();
    lab.write(".members", recorded!("members-one-offline.txt"));
    // The states from the loss of pve1 until its fence.
    for status in recorded!("ha-manager-status.jsonl").lines().skip(5).take(2) {
        lab.write("ha/manager_status", status);
        let failover = lab.answer();
        let lines = failover.nodes.iter().map(|it| (it.online, it.ha.answer));
        assert_eq!(
            Vec::from_iter(lines),
            [(false, Yes), (true, No), (true, No)]
        );
        assert_eq!(failover.nodes[0].all.guests, 1, "VM 111 is not restarted");
        assert_eq!(
            failover.nodes[1].ha.obstacle,
            Some(FailoverObstacle::Quorum)
        );
    }
    lab.write(".members", recorded!("members-no-quorum.txt"));
    assert!(lab.answer().nodes.iter().all(|it| it.ha.answer == No));
}

#[test]
fn only_an_agent_that_works_lets_vms_give_way() {
    assert_eq!(Lab::packed().answer().nodes[0].ha.answer, WithAgent);
    type Trouble = fn(&mut AgentReport);
    let troubles: [(Trouble, AgentGap); 4] = [
        (|it| it.running = false, AgentGap::Stopped),
        (
            |it| it.written = NOW - Duration::from_secs(300),
            AgentGap::Stopped,
        ),
        (|it| it.paused = Some("root".to_owned()), AgentGap::Paused),
        (|it| it.offer = None, AgentGap::NoOffer),
    ];
    for (edit, gap) in troubles {
        let lab = Lab::packed();
        lab.report(3, 131, edit);
        let failover = lab.answer();
        assert_eq!(
            (failover.nodes[0].ha.answer, failover.nodes[2].agent),
            (No, Some(gap))
        );
        assert!(
            failover
                .notes
                .iter()
                .any(|it| it.starts_with("Guests on pve3 count in full"))
        );
    }
}

#[test]
fn a_vm_counts_with_its_owners_size_whatever_its_balloon_is_now() {
    let lab = Lab::packed();
    lab.configure(1, 101, "balloon: 3072\nmemory: 24576\nshares: 0\n");
    assert_eq!(lab.guest(101).size, Mib::gib(12));
    assert!(!lab.guest(101).starts_reduced, "it has enough for its peak");
    lab.configure(3, 131, "balloon: 2048\nmemory: 12288\nshares: 0\n");
    assert!(lab.guest(131).starts_reduced);
    lab.report(1, 101, |it| it.offer = None);
    assert_eq!(
        lab.guest(101).size,
        Mib::gib(3),
        "the admin has fixed the balloon"
    );
    lab.write(&facts_path(101.try_into().unwrap()), "{}");
    assert_eq!(
        lab.guest(101).size,
        Mib::gib(24),
        "an agent may have lowered it"
    );
}

#[test]
fn a_guest_starts_with_its_pending_values() {
    let lab = Lab::new();
    lab.configure(
        1,
        101,
        "memory: 8192\nostype: win11\n[PENDING]\ncores: 4\nmemory: 4096\n",
    );
    let guest = lab.guest(101);
    assert_eq!((guest.size, guest.next_size), (Mib::gib(8), Mib::gib(4)));
    assert_eq!(guest.boot, Boot::Sudden(Mib::gib(4)));
    assert_eq!(
        lab.answer().nodes[0].ha.text,
        "no: too few CPUs for guest 101"
    );
}

#[test]
fn one_agent_warns_and_keeps_that_duty() {
    let lab = Lab::packed();
    let first = || {
        let cluster = Cluster::read(&lab.layout, NOW).unwrap().unwrap();
        ["pve1", "pve3"].map(|node| cluster.is_first_to_warn(&node.parse().unwrap()))
    };
    assert_eq!(first(), [true, false]);
    lab.report(1, 101, |it| it.running = false);
    assert!(first()[1]);
    lab.report(3, 131, |it| {
        Arc::make_mut(it.offer.as_mut().unwrap()).has_warned = true
    });
    lab.report(1, 101, |_| {});
    assert!(!first()[0], "pve1 is back, but pve3 has warned");
}
