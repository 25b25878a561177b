//! The time of the answer about failover for 32 nodes and 5,000 guests. The goal is one second.
//!
//! `cargo bench --workspace --bench failover`. The time is that of `vm-autoscale report` on a node without guests of its
//! own, which reads all files of the cluster and computes the answer. The files are ordinary ones, and not in pmxcfs.

#![allow(clippy::unwrap_used, reason = "a figure that cannot be taken ends the benchmark")]

use std::fmt::Write;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::{Map, Value, json};

use vm_autoscale_cluster::AgentReport;
use vm_autoscale_host::clock;
use vm_autoscale_model::failover::{GuestOffer, NodeOffer};
use vm_autoscale_model::{Mib, Stored};
use vm_autoscale_support::{Run, programs};

const NODES: u32 = 32;
const GUESTS: u32 = 5000;

fn main() {
    for scheduler in ["basic", "static"] {
        // The guests fit at their configured sizes, only with ballooning, and not at all.
        for gib in [1536, 1024, 640] {
            let root = tempfile::tempdir().unwrap();
            write_cluster(&root.path().join("etc/pve"), scheduler, Mib::gib(gib));
            let mut command = Command::new(programs::agent());
            command
                .args(["report", "--cluster", "--output-format", "json", "--root"])
                .arg(root.path());
            let began = Instant::now();
            let run = Run::execute(command, "report");
            let (took, report) =
                (began.elapsed(), serde_json::from_str::<Value>(&run.stdout).unwrap());
            let failover = &report["failover"];
            println!(
                "{scheduler:>6}, nodes of {gib:>4} GiB: {took:>5.0?}; {} more guests; pve2: {}",
                failover["spare"]["count"], failover["nodes"][1]["ha"]["text"]
            );
        }
    }
}

/// Four of five guests have high availability, and three of four are managed. The first node has none.
fn write_cluster(pve: &Path, scheduler: &str, memory: Mib) {
    let write = |path: &str, text: &str| {
        std::fs::create_dir_all(pve.join(path).parent().unwrap()).unwrap();
        std::fs::write(pve.join(path), text).unwrap();
    };
    let mut rng = fastrand::Rng::with_seed(1);
    let (mut members, mut list) = (Map::new(), Map::new());
    let (mut rrd, mut resources) = (String::new(), String::new());
    for node in 1..=NODES {
        let name = format!("pve{node}");
        members.insert(name.clone(), json!({"id": node, "online": 1}));
        writeln!(rrd, "pve2-node/{name}:9::1:0.4:128:0.1:0:{}:0:0:0", memory.bytes()).unwrap();
        let mut guests = Vec::new();
        for vm in (100..100 + GUESTS).filter(|vm| vm % (NODES - 1) + 2 == node) {
            let size = Mib::gib(rng.choice([2, 4, 4, 8, 8, 16]).unwrap());
            write(
                &format!("nodes/{name}/qemu-server/{vm}.conf"),
                &format!("cores: 4\nmemory: {}\n", size.0),
            );
            list.insert(vm.to_string(), json!({"node": name, "type": "qemu", "version": 1}));
            writeln!(rrd, "pve2.3-vm/{vm}:9:vm:running:0:1:4:0.1:{}:0", size.bytes()).unwrap();
            if vm % 5 > 0 {
                writeln!(resources, "vm: {vm}\n\tstate started\n").unwrap();
            }
            guests.push(GuestOffer {
                vmid: vm.try_into().unwrap(),
                configured_size: (vm % 4 > 0).then_some(size),
                peak: Some(Mib(size.0 * 2 / 5)),
                least: Some(Mib(size.0 / 2)),
                recommended: Some(Mib(size.0 / 2)),
            });
        }
        let mut report = AgentReport::new("bench", clock::now(), String::new(), None);
        report.set_interval(Duration::from_secs(1));
        report.offer =
            Some(Arc::new(NodeOffer { kept: Mib::gib(8), guests, ..NodeOffer::default() }));
        write(&format!("vm-autoscale/nodes/{name}.json"), &report.encode().unwrap());
    }
    let cluster = json!({"name": "large", "quorate": 1});
    write(
        ".members",
        &json!({"nodename": "pve1", "cluster": cluster, "nodelist": members}).to_string(),
    );
    write(".vmlist", &json!({"version": 1, "ids": list}).to_string());
    write(".version", r#"{"starttime": 1}"#);
    write(".rrd", &rrd);
    write("ha/resources.cfg", &resources);
    write("datacenter.cfg", &format!("crs: ha={scheduler}\n"));
    write("nodes/pve1/config", "");
    std::os::unix::fs::symlink("nodes/pve1", pve.join("local")).unwrap();
}
