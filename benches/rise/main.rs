//! How fast a program can allocate memory under the real daemon, and what watching for that costs.
//!
//! `cargo bench --workspace --profile quick --bench rise -- rates|reaction|cost|mixed|guest [PROGRAM…]`. With the paths of builds of `vm-autoscale`,
//! each figure is measured for all of them in the same run.
//!
//! - `rates` counts the programs that survive their rise on a simulated node.
//! - `reaction` times the way from an allocation to its plug, and counts the survivors beside 48 busy vCPUs.
//! - `cost` measures the CPU time of the agent and of QEMU for 100 VMs that can grow, and that of a scrape of node_exporter. It needs
//!   `qemu-system-x86_64` and `prometheus-node-exporter`.
//! - `mixed` does the same for 300 containers and 50 VMs.
//! - `guest` counts the survivors in a real Debian 12. It has the requirements of `tests/suites/real_guests`.

#![allow(clippy::unwrap_used, reason = "a figure that cannot be taken ends the benchmark")]

mod cost;
mod guest;
mod rates;
mod reaction;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use vm_autoscale_support::container::Ct;
use vm_autoscale_support::scenario::Curve;
use vm_autoscale_support::{Node, Vm, eventually_within, pause, programs};

/// The range of the README for all VMs.
const FILE: &str = "\
select: {vms: [\"100-999\"]}
profiles: {default: {prepare: true, memory: {max: 200%}}}
";
/// The time limit of a step that includes all VMs of a node.
const LIMIT: Duration = Duration::from_secs(600);

fn main() {
    let words = Vec::from_iter(std::env::args().skip(1).filter(|word| word != "--bench"));
    let mut agents = Vec::from_iter(words.iter().skip(1).map(PathBuf::from));
    if agents.is_empty() {
        agents.push(programs::agent());
    }
    match words.first().map(String::as_str) {
        Some("cost") => cost::run(&agents),
        Some("mixed") => cost::run_mixed(&agents),
        Some("reaction") => reaction::run(&agents),
        Some("guest") => guest::run(&agents),
        Some("rates") | None => rates::run(&agents),
        Some(other) => panic!("`{other}` is none of rates, reaction, cost, mixed and guest"),
    }
}

/// The results of `measure` for all `agents`. They run at the same time, so that they share the noise of the machine.
fn for_each<T: Send>(agents: &[PathBuf], measure: impl Fn(&Path) -> T + Sync) -> Vec<T> {
    thread::scope(|scope| {
        let runs: Vec<_> = agents.iter().map(|agent| scope.spawn(|| measure(agent))).collect();
        runs.into_iter().map(|run| run.join().unwrap()).collect()
    })
}

/// The guests of a node. The VMs have the numbers from 101 on, and the containers those from 501 on.
#[derive(Debug, Clone, Copy)]
struct Guests {
    vms: u32,
    cores: u32,
    mib: u64,
    containers: u32,
}

impl Guests {
    fn of_4_gib(vms: u32, cores: u32) -> Self {
        Self { vms, cores, mib: 4096, containers: 0 }
    }
}

/// Lets the programs of the VMs with these `ids` use `percent` of their memory.
fn fill(node: &Node, ids: Range<u32>, percent: u32) {
    for id in ids {
        let vm = node.vm(id);
        let stays_available = vm.memory_mib as f64 * f64::from(100 - percent) / 100.0;
        let to = vm.memory_used_mib + vm.available_mib - stays_available;
        node.set_load(id, |load| load.memory_mib = Curve::Constant(to));
    }
    pause(Duration::from_secs(3));
}

/// A node with `guests`, whose VMs `agent` has prepared. They have booted and passed the test of their devices. The agent is stopped.
fn growing(agent: &Path, guests: Guests, update_ms: u64) -> Node {
    let ids = 101..101 + guests.vms;
    let vm = |id| {
        let vm = Vm::stock(id).cores(guests.cores).memory(guests.mib).cpu(0.02).stopped();
        vm.load(|load| load.files_mib = 4.0 * guests.mib as f64)
    };
    let node = Node::shaped(
        |scenario| {
            scenario.node.cpus = 256;
            scenario.node.memory_mib = 2 << 20;
            scenario.node.update_ms = update_ms;
            for id in 501..501 + guests.containers {
                Ct::new(id).uses(0.01, 200.0).on(scenario);
            }
        },
        ids.clone().map(vm),
    );
    node.write_config(FILE);
    let daemon = node.daemon_of(agent);
    for id in ids.clone() {
        eventually_within(LIMIT, "the VM is prepared", || node.conf(id).contains("virtio-mem-pci"));
        node.qm(["start", &id.to_string()]).succeeded();
    }
    pause(Duration::from_secs(25));
    eventually_within(LIMIT, "the tests are over", || {
        node.truth().vms.values().all(|vm| vm.requested_mib == 0)
    });
    assert!(daemon.stop().success());
    node
}
