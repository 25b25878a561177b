//! The answer from the files of a real cluster of three nodes with 23.5 GiB each.

mod ordinary;
mod recorded;

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use vm_autoscale_fixture::NOW;
use vm_autoscale_model::Stored;
use vm_autoscale_model::failover::{
    FailoverAnswer, FailoverObstacle, FailoverRisk, MoreGuests, NodeMemory, NodeOffer, OwnPeaks,
};
use vm_autoscale_model::report::NeedReport;

use super::*;
use FailoverAnswer::{No, WithBallooning, Yes};

macro_rules! recorded {
    ($name:literal) => {
        include_str!(concat!("../../../../tests/data/recordings/bad-days/cluster-", $name))
    };
}

/// The recorded guests: 101, 111 and the stopped 102 and 112 on pve1, and 131 on pve3. Only 101 has high availability.
struct Lab {
    _root: tempfile::TempDir,
    layout: Layout,
}

impl Lab {
    fn empty() -> Self {
        let root = tempfile::tempdir().unwrap();
        let lab = Self { layout: Layout::new(root.path()), _root: root };
        lab.write(".version", r#"{"starttime": 1}"#);
        lab.write("nodes/pve1/config", "");
        std::os::unix::fs::symlink("nodes/pve1", lab.layout.pve_local()).unwrap();
        lab
    }

    fn new() -> Self {
        let lab = Self::empty();
        lab.write(".members", recorded!("members-quorate.txt"));
        lab.write(".vmlist", recorded!("vmlist.txt"));
        lab.write(".rrd", recorded!("rrd-three-nodes.txt"));
        lab.write("ha/resources.cfg", "vm: 101\n\tstate started\n");
        for (node, vm) in [(1, 101), (1, 102), (1, 111), (1, 112), (3, 131)] {
            lab.configure(node, vm, "memory: 2048\n");
        }
        lab
    }

    /// VM 101 must go to pve3, where it and VM 131 fit only with ballooning.
    fn overcommitted() -> Self {
        let lab = Self::new();
        lab.write("ha/rules.cfg", "node-affinity: a\n\tnodes pve3\n\tresources vm:101\n");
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

    /// The report of an agent whose `vm` of 12 GiB can be ballooned down to 3 GiB.
    fn report(&self, node: u32, vm: u32, edit: impl FnOnce(&mut AgentReport)) {
        let mut report = AgentReport::new("test", NOW, "same".to_owned(), None);
        report.set_interval(Duration::from_secs(1));
        report.offer = Some(Arc::new(NodeOffer {
            kept: Mib::gib(4),
            guests: vec![GuestOffer {
                vmid: vm.try_into().unwrap(),
                configured_size: Some(Mib::gib(12)),
                peak: Some(Mib::gib(2)),
                least: Some(Mib::gib(3)),
                recommended: None,
            }],
            ..NodeOffer::default()
        }));
        edit(&mut report);
        self.write(&format!("vm-autoscale/nodes/pve{node}.json"), &report.encode().unwrap());
    }

    fn answer(&self) -> Failover {
        answer(&self.layout, NOW).unwrap().unwrap()
    }

    fn guest(&self, vm: u32) -> GuestFacts {
        let cluster = Cluster::read(&self.layout, NOW).unwrap().unwrap();
        cluster.facts.guests.into_iter().find(|it| it.id.get() == vm).unwrap()
    }
}

#[test]
fn only_running_guests_need_a_node_and_no_agent_is_needed_for_a_yes() {
    let failover = Lab::new().answer();
    let lines = failover.nodes.iter().map(|it| (it.ha.guests, it.all.guests, it.all.answer));
    assert_eq!(Vec::from_iter(lines), [(1, 2, Yes), (0, 0, Yes), (0, 1, Yes)]);
    assert_eq!(FailoverRisk::ALL.map(|it| crate::text::warning(&failover, it)), [None, None, None]);
}

#[test]
fn a_single_node_has_no_answer() {
    let lab = Lab::new();
    lab.write(".members", r#"{"nodename": "pve1", "version": 0}"#);
    assert_eq!(answer(&lab.layout, NOW), Ok(None));
}

#[test]
fn with_a_node_offline_its_guests_find_capacity_and_no_further_node_may_fail() {
    let lab = Lab::new();
    lab.write(".members", recorded!("members-one-offline.txt"));
    // The states from the loss of pve1 until its fence.
    for status in recorded!("ha-manager-status.jsonl").lines().skip(5).take(2) {
        lab.write("ha/manager_status", status);
        let failover = lab.answer();
        let lines = failover.nodes.iter().map(|it| (it.online, it.ha.answer));
        assert_eq!(Vec::from_iter(lines), [(false, Yes), (true, No), (true, No)]);
        assert_eq!(failover.nodes[0].all.guests, 1, "VM 111 is not restarted");
        assert_eq!(failover.nodes[1].ha.obstacle, Some(FailoverObstacle::Quorum));
    }
    lab.write(".members", recorded!("members-no-quorum.txt"));
    assert!(lab.answer().nodes.iter().all(|it| it.ha.answer == No));
}

#[test]
fn only_an_agent_that_works_reclaims_memory() {
    assert_eq!(Lab::overcommitted().answer().nodes[0].ha.answer, WithBallooning);
    type Trouble = fn(&mut AgentReport);
    let troubles: [(Trouble, AgentObstacle); 4] = [
        (|it| it.running = false, AgentObstacle::Stopped),
        (|it| it.written = NOW - Duration::from_secs(300), AgentObstacle::Stopped),
        (|it| it.paused = Some("root".to_owned()), AgentObstacle::Paused),
        (|it| it.offer = None, AgentObstacle::NoOffer),
    ];
    for (edit, obstacle) in troubles {
        let lab = Lab::overcommitted();
        lab.report(3, 131, edit);
        let failover = lab.answer();
        assert_eq!((failover.nodes[0].ha.answer, failover.nodes[2].agent), (No, Some(obstacle)));
        assert!(
            failover
                .notes
                .iter()
                .any(|it| it.starts_with("Guests on pve3 count at their full size"))
        );
    }
}

#[test]
fn a_vm_counts_with_its_configured_size_whatever_its_balloon_is_now() {
    let lab = Lab::overcommitted();
    lab.configure(1, 101, "balloon: 3072\nmemory: 24576\nshares: 0\n");
    assert_eq!(lab.guest(101).size, Mib::gib(12));
    assert!(!lab.guest(101).starts_reduced, "it has enough for its peak");
    lab.configure(3, 131, "balloon: 2048\nmemory: 12288\nshares: 0\n");
    assert!(lab.guest(131).starts_reduced);
    lab.report(1, 101, |it| it.offer = None);
    assert_eq!(lab.guest(101).size, Mib::gib(3), "the admin has fixed the balloon");
    lab.write(&facts_path(101.try_into().unwrap()), "{}");
    assert_eq!(lab.guest(101).size, Mib::gib(24), "an agent may have lowered it");
}

#[test]
fn a_guest_starts_with_its_pending_values() {
    let lab = Lab::new();
    lab.configure(1, 101, "memory: 8192\nostype: win11\n[PENDING]\ncores: 4\nmemory: 4096\n");
    let guest = lab.guest(101);
    assert_eq!((guest.size, guest.next_size), (Mib::gib(8), Mib::gib(4)));
    assert_eq!(guest.boot, Boot::Sudden(Mib::gib(4)));
    assert_eq!(lab.answer().nodes[0].ha.text, "no: too few CPUs for guest 101");
}

#[test]
fn one_agent_warns_and_keeps_that_duty() {
    let lab = Lab::overcommitted();
    let first = || {
        let cluster = Cluster::read(&lab.layout, NOW).unwrap().unwrap();
        ["pve1", "pve3"].map(|node| cluster.is_first_to_warn(&node.parse().unwrap()))
    };
    assert_eq!(first(), [true, false]);
    lab.report(1, 101, |it| it.running = false);
    assert!(first()[1]);
    lab.report(3, 131, |it| Arc::make_mut(it.offer.as_mut().unwrap()).has_warned = true);
    lab.report(1, 101, |_| {});
    assert!(!first()[0], "pve1 is back, but pve3 has warned");
}

#[test]
fn a_setting_that_is_not_understood_makes_the_answer_unknown_and_is_named() {
    for (file, text, setting) in [
        ("ha/rules.cfg", "rack-affinity: a\n", "rack-affinity"),
        ("ha/rules.cfg", "node-affinity: a\n\tweight 2\n", "weight"),
        ("ha/rules.cfg", "node-affinity: a\n\taffinity soft\n", "affinity soft"),
        ("ha/groups.cfg", "group: a\n\tnodes pve2:high\n", "nodes pve2:high"),
        ("ha/resources.cfg", "vm: 101\n\tstate standby\n", "state standby"),
        ("datacenter.cfg", "crs: ha=clever\n", "ha=clever"),
        ("corosync.conf", "quorum {\n expected_votes: 5\n}\n", "expected_votes"),
    ] {
        let lab = Lab::new();
        lab.write(file, text);
        let failover = lab.answer();
        let (ha, summary) = (&failover.nodes[0].ha, &failover.summary);
        assert_eq!((ha.answer, ha.unknown, &*ha.text), (No, true, "unknown"));
        assert!(summary.ends_with(&format!("`{setting}` in {file}.")), "{summary}");
        assert_eq!(
            FailoverRisk::ALL.map(|it| crate::text::warning(&failover, it)),
            [None, None, None]
        );
    }
}

const UNCHECKED: &str = "unknown: guest 101 needs files that cannot be checked";

#[test]
fn a_guest_starts_only_where_its_disks_and_devices_are() {
    let lab = Lab::new();
    lab.write("storage.cfg", "lvmthin: thin\n\nzfspool: tank\n\nrbd: ceph\n\nlvm: san\n\tshared 1\n\nother: plugin\n\nglusterfs: gluster\n\nnfs: nas\n\tnodes pve1,pve3\n");
    lab.write("replication.cfg", "local: 101-0\n\ttarget pve2\n");
    lab.write("mapping/pci.cfg", "gpu\n\tmap node=pve1,path=0000:01:00\n\nnic\n\tmap node=pve2,path=0000:02:00\n\tmap node=pve1,path=0000:02:00\n");
    let [disk, device] =
        ["disk", "device"].map(|it| format!("no: a {it} of guest 101 is not on pve2"));
    for (option, expected) in [
        ("scsi0: ceph:vm-101-disk-0,size=8G", "yes"),
        ("scsi0: file=san:vm-101-disk-0", "yes"),
        ("scsi0: tank:vm-101-disk-0", "yes"),
        ("scsi0: tank:vm-101-disk-0,replicate=0", &disk),
        ("scsi0: nas:101/vm-101-disk-0.raw", &disk),
        ("scsi0: removed:vm-101-disk-0", &disk),
        ("efidisk0: thin:vm-101-disk-0", &disk),
        ("scsi1: /dev/sdb", UNCHECKED),
        ("scsi1: plugin:vm-101-disk-1", UNCHECKED),
        ("scsi1: gluster:101/vm-101-disk-1.raw", "yes"),
        (
            "cicustom: user=nas:snippets/web.yaml",
            "no: a cloud-init file of guest 101 is not on pve2",
        ),
        ("cicustom: user=gluster:snippets/web.yaml,network=local:snippets/net.yaml", UNCHECKED),
        ("cicustom: user=gluster:snippets/web.yaml", "yes"),
        ("scsi1: /dev/sdb,shared=1", "yes"),
        ("ide2: local:iso/debian.iso,media=cdrom", &disk),
        ("ide2: none,media=cdrom", "yes"),
        ("ide2: thin:vm-101-cloudinit,media=cdrom", "yes"),
        ("unused0: thin:vm-101-disk-0", "yes"),
        ("[old]\nscsi0: thin:vm-101-disk-0", "yes"),
        ("[PENDING]\nhostpci0: 0000:01:00", &device),
        ("hostpci0: mapping=gpu", &device),
        ("hostpci0: mapping=nic,pcie=1", "yes"),
        ("serial0: socket\nusb0: spice", "yes"),
    ] {
        lab.configure(1, 101, &format!("memory: 2048\n{option}\n"));
        assert_eq!(lab.answer().nodes[0].ha.text, expected, "{option}");
    }
}

#[test]
fn a_hookscript_counts_as_the_new_node_has_it() {
    use std::os::unix::fs::PermissionsExt;
    let lab = Lab::overcommitted();
    lab.configure(1, 101, "hookscript: local:snippets/own.sh\nmemory: 12288\nostype: win11\n");
    let too_fast = "no: 5 GiB lacking on pve3; guests boot faster than ballooning works";
    assert_eq!(lab.answer().nodes[0].ha.text, too_fast, "pve3 has not looked");
    let answer = || {
        let cluster = Cluster::read(&lab.layout, NOW).unwrap().unwrap();
        let scripts = cluster.local_hookscripts(&lab.layout);
        lab.report(3, 131, |it| Arc::make_mut(it.offer.as_mut().unwrap()).hookscripts = scripts);
        lab.answer().nodes.remove(0).ha.text
    };
    let missing = "no: the hookscript of guest 101 is not on pve3";
    assert_eq!(answer(), missing);
    let path = lab.layout.root().join("var/lib/vz/snippets/own.sh");
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    let example = include_str!("../../../../examples/make-room.sh");
    for (text, mode, expected) in [
        (example, 0o644, missing),
        ("# make-room", 0o755, too_fast),
        (example, 0o755, WithBallooning.words()),
    ] {
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        assert_eq!(answer(), expected);
    }
}

#[test]
fn the_own_use_of_a_node_counts_with_its_peak_of_30_days() {
    let mut peaks = OwnPeaks::default();
    for (day, used, highest) in
        [(0, 6, 6), (0, 26, 26), (0, 6, 26), (9, 12, 26), (29, 6, 26), (31, 6, 12), (40, 6, 6)]
    {
        peaks.note(NOW + Duration::from_secs(day * 86_400), Mib::gib(used));
        assert_eq!(peaks.highest(), Some(Mib::gib(highest)), "day {day}");
    }
}

#[test]
fn more_guests_fit_beside_a_container_whose_peak_is_known() {
    let count = |provisional: bool| {
        let guest = |vmid: u32, kind: &str, size: u32| {
            let need = serde_json::json!({"verdict": "fits", "days": 7, "provisional": provisional, "full_hours": 0,
                "missing": [], "chart": [], "peak": 300, "size": size});
            let guest = serde_json::json!({"vmid": vmid, "kind": kind, "name": "a", "node": "pve1", "tags": [],
                "managed": false, "verdict": "fits", "cpu": need, "memory": need, "freed_mib": 0, "freed_live_mib": 0,
                "pending": [], "next": []});
            serde_json::from_value(guest).unwrap()
        };
        let node = NodeMemory {
            node: "pve1".parse().unwrap(),
            total: Mib::gib(32),
            available: Mib::gib(26),
        };
        let guests = vec![guest(101, "qemu", 2048), guest(200, "lxc", 32_768)];
        let report = NeedReport::new(NOW, node.node.clone(), guests);
        MoreGuests::at_sufficient_sizes(&[&report], &[node], None).unwrap().count
    };
    assert_eq!([true, false].map(count), [0, 11]);
}
