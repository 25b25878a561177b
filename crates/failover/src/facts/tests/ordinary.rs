//! Clusters as people have them: the answer is true, its remedy works, and a rolling reboot raises no warning.

use std::time::Instant;

use serde_json::json;

use super::*;
use crate::warnings::Warnings;

const NONE: [&str; 0] = [];

/// A guest that uses 300 MiB.
struct Guest {
    id: u32,
    node: u32,
    kind: GuestKind,
    gib: u64,
    storage: &'static str,
    has_ha: bool,
}

/// An HA VM. The first digit of `id` is its node.
fn vm(id: u32, gib: u64, storage: &'static str) -> Guest {
    Guest { id, node: id / 100, kind: GuestKind::Qemu, gib, storage, has_ha: true }
}

/// A cluster with an agent on each node, in virtual time.
struct Site {
    lab: Lab,
    /// The memory of each node, and the part that it keeps for itself, in GiB.
    nodes: Vec<(u64, u64)>,
    guests: Vec<Guest>,
    has_peaks: bool,
    offline: Option<u32>,
    warnings: Warnings,
    now: Instant,
}

impl Site {
    fn new(nodes: &[(u64, u64)], guests: impl IntoIterator<Item = Guest>) -> Self {
        let lab = Lab::empty();
        lab.write("storage.cfg", "lvmthin: local-lvm\n\nzfspool: tank\n\nnfs: nas\n\nrbd: ceph\n");
        Self {
            lab,
            nodes: nodes.to_vec(),
            guests: guests.into_iter().collect(),
            has_peaks: true,
            offline: None,
            warnings: Warnings::default(),
            now: Instant::now(),
        }
    }

    /// Writes /etc/pve, and reads the answer from it.
    fn answer(&self) -> Failover {
        let (lab, used) = (&self.lab, Mib(300));
        let (mut members, mut list) = (BTreeMap::new(), BTreeMap::new());
        let (mut rrd, mut resources) = (String::new(), String::new());
        for Guest { id, node, kind, gib, storage, has_ha } in &self.guests {
            let (service, folder, disk) = match kind {
                GuestKind::Qemu => ("vm", "qemu-server", "scsi0"),
                GuestKind::Lxc => ("ct", "lxc", "rootfs"),
            };
            let config =
                format!("cores: 2\nmemory: {}\n{disk}: {storage}:vm-{id}-disk-0\n", gib << 10);
            lab.write(&format!("nodes/pve{node}/{folder}/{id}.conf"), &config);
            list.insert(
                id,
                json!({"node": format!("pve{node}"), "type": kind.key(), "version": 1}),
            );
            rrd += &format!("pve2.3-vm/{id}:9:a:running:0:1:2:0.1:0:{}\n", used.bytes());
            resources.extend(has_ha.then(|| format!("{service}: {id}\n\n")));
        }
        for (node, (memory, kept)) in (1..).zip(&self.nodes) {
            let online = u8::from(self.offline != Some(node));
            members.insert(format!("pve{node}"), json!({"online": online}));
            rrd += &format!("pve2-node/pve{node}:9::1:0.4:16:0.1:0:{}:0\n", memory << 30);
            let here = self.guests.iter().filter(|it| it.node == node && self.has_peaks);
            let guests = here.map(|it| json!({"vmid": it.id, "peak": used}));
            let offer = json!({"kept": kept << 10, "counted": "all_guests", "guests": Vec::from_iter(guests)});
            lab.report(node, 100, |it| it.offer = serde_json::from_value(offer).unwrap());
        }
        lab.write(".members", &json!({"nodename": "pve1", "nodelist": members}).to_string());
        lab.write(".vmlist", &json!({"version": 1, "ids": list}).to_string());
        lab.write(".rrd", &rrd);
        lab.write("ha/resources.cfg", &resources);
        lab.answer()
    }

    fn texts(&self) -> Vec<String> {
        self.answer().nodes.into_iter().map(|it| it.ha.text).collect()
    }

    /// The problems that are open at any time of the next `minutes`.
    fn problems(&mut self, minutes: u32) -> Vec<String> {
        let (answer, mut seen) = (self.answer(), BTreeSet::new());
        let nodes = Cluster::read(&self.lab.layout, NOW).unwrap().unwrap().facts.nodes;
        for _ in 0..minutes {
            self.now += Duration::from_secs(60);
            self.warnings.follow_nodes(&nodes, &nodes[0].name, false, self.now);
            self.warnings.judge(&answer, |_| true, self.now);
            seen.extend(self.warnings.open.keys().map(ToString::to_string));
        }
        seen.into_iter().collect()
    }

    /// Each node goes into maintenance, is off for ten minutes, and gets its HA guests back after its return.
    fn reboots_quietly(&mut self) {
        let count = self.nodes.len() as u32;
        for node in 1..=count {
            assert_eq!(self.problems(1), NONE);
            let moved = self.guests.iter_mut().filter(|it| it.has_ha && it.node == node);
            moved.for_each(|it| it.node = node % count + 1);
            let status = json!({"node_status": {format!("pve{node}"): "maintenance"}});
            self.lab.write("ha/manager_status", &status.to_string());
            assert_eq!(self.problems(10), NONE);
            self.offline = Some(node);
            assert_eq!(self.answer().for_ha(), No);
            assert_eq!(self.problems(10), NONE);
            self.offline = None;
            self.lab.write("ha/manager_status", "{}");
            assert_eq!(self.problems(3), NONE);
            self.guests.iter_mut().for_each(|it| it.node = it.id / 100);
        }
        assert_eq!(self.problems(60), NONE);
    }

    fn notes(&self, part: &str) -> bool {
        self.answer().notes.iter().any(|it| it.contains(part))
    }
}

#[test]
fn two_nodes_with_a_qdevice_and_zfs_replication() {
    let mut site = Site::new(&[(64, 6); 2], [101, 102, 201].map(|id| vm(id, 16, "tank")));
    assert_eq!(site.problems(5), ["failover-quorum"]);
    assert!(site.notes("add a QDevice"));
    site.lab.write("corosync.conf", "quorum {\n device {\n model: net\n net {\n algorithm: ffsplit\n host: 192.0.2.9\n tls: on\n }\n votes: 1\n }\n \
        provider: corosync_votequorum\n}\n");

    let job = |id: u32| {
        format!("local: {id}-0\n\tsource pve{}\n\ttarget pve{}\n\n", id / 100, 3 - id / 100)
    };
    site.lab.write("replication.cfg", &[101, 201].map(job).concat());
    assert_eq!(site.texts(), ["no: a disk of guest 102 is not on pve2", "yes"]);
    assert_eq!(site.problems(5), ["failover-start"]);
    assert!(site.notes("replicate them"));
    site.guests[2].gib = 48;
    assert_eq!(site.problems(5), ["failover", "failover-start"]);
    site.guests[2].gib = 16;

    site.lab.write("replication.cfg", &[101, 102, 201].map(job).concat());
    assert_eq!(site.texts(), ["yes"; 2]);
    site.reboots_quietly();
}

#[test]
fn three_mini_pcs_with_many_containers_and_local_disks() {
    let container = |id| Guest { kind: GuestKind::Lxc, has_ha: false, ..vm(id, 4, "local-lvm") };
    let ids = (101..108).chain(201..208).chain(301..309);
    let mut site = Site::new(&[(16, 4), (16, 4), (32, 4)], ids.map(container));
    assert!(site.answer().summary.ends_with("a disk of guest 101 is not on pve2."));
    assert_eq!(site.problems(5), NONE, "nobody has asked for HA");

    (site.guests[0].has_ha, site.has_peaks) = (true, false);
    assert_eq!(site.problems(5), ["failover-start"]);
    assert!(site.notes("Move them to shared storage"));
    site.guests[0].storage = "nas";
    assert_eq!(site.texts()[0], "unknown: containers need a week of data");
    assert_eq!(site.problems(5), NONE);

    site.has_peaks = true;
    assert_eq!(site.texts(), ["yes"; 3]);
    assert_eq!(site.answer().nodes[0].all.cannot_start.len(), 6);
    site.reboots_quietly();
}

#[test]
fn three_nodes_with_ceph() {
    let guests = [101, 102, 103, 201, 202, 203].map(|id| vm(id, 12, "ceph"));
    let mut site = Site::new(&[(128, 18), (128, 18), (48, 18)], guests);
    site.lab.write("datacenter.cfg", "crs: ha-rebalance-on-start=1\n");
    let answer = site.answer();
    assert_eq!(answer.nodes[0].ha.text, "no: 7 GiB lacking on pve3");
    assert_eq!(answer.moves[0], "HA guests of pve1: 101, 102, 103 to pve3 (full).");
    assert_eq!(site.problems(5), ["failover"]);
    let crs = "ha=static,ha-rebalance-on-start=1";
    assert_eq!(answer.next[0].command, format!("pvesh set /cluster/options --crs {crs}"));

    site.lab.write("datacenter.cfg", &format!("crs: {crs}\n"));
    assert_eq!(site.texts(), ["yes"; 3]);
    site.reboots_quietly();

    site.offline = Some(3);
    assert_eq!(site.problems(600), ["offline-pve3"]);
    site.offline = None;
    assert_eq!(site.problems(60), NONE);
}

#[test]
fn guests_that_are_kept_apart_are_a_remark_and_hide_no_lack_of_memory() {
    let mut site = Site::new(&[(64, 4); 3], [101, 201, 301].map(|id| vm(id, 4, "ceph")));
    site.lab.write(
        "ha/rules.cfg",
        "resource-affinity: a\n\taffinity negative\n\tresources vm:101,vm:201,vm:301\n",
    );
    let answer = site.answer();
    assert_eq!(answer.moves[0], "HA guests of pve1: 101 would stay down because of an HA rule.");
    assert!(answer.spare.unwrap().count > 0);
    assert_eq!(site.problems(60), NONE);
    site.guests.push(vm(102, 58, "ceph"));
    assert_eq!(site.problems(1), ["failover"]);
    site.offline = Some(3);
    assert_eq!(site.problems(5), ["failover"], "a reboot ends no problem");
}
