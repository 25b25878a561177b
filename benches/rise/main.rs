//! How fast a program can allocate memory under the real daemon, and what watching for that costs.
//!
//! `cargo bench --workspace --profile quick --bench rise -- rates|cost|guest [PROGRAM…]`. With the paths of builds of `vm-autoscale`,
//! each figure is measured for all of them in the same run.
//!
//! - `rates` counts the programs that survive their rise on a simulated node.
//! - `cost` measures the CPU time of the agent and of QEMU for 100 VMs that can grow. It needs `qemu-system-x86_64`.
//! - `guest` counts the survivors in a real Debian 12. It has the requirements of `tests/suites/real_guests`.

#![allow(
    clippy::unwrap_used,
    reason = "a figure that cannot be taken ends the benchmark"
)]

mod cost;
mod guest;
mod rates;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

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
        Some("guest") => guest::run(&agents),
        Some("rates") | None => rates::run(&agents),
        Some(other) => panic!("`{other}` is none of rates, cost and guest"),
    }
}

/// A node with a VM of `mib` for each of the `ids`, which `agent` has prepared. Their guests have booted and passed the test of their devices.
/// The agent is stopped.
fn growing(agent: &Path, ids: Range<u32>, mib: u64, update_ms: u64) -> Node {
    let vm = |id| {
        let vm = Vm::stock(id).memory(mib).cpu(0.02).stopped();
        vm.load(|load| load.files_mib = 4.0 * mib as f64)
    };
    let node = Node::shaped(
        |scenario| {
            scenario.node.cpus = 256;
            scenario.node.memory_mib = 2 << 20;
            scenario.node.update_ms = update_ms;
        },
        ids.clone().map(vm),
    );
    node.write_config(FILE);
    let daemon = node.daemon_of(agent);
    for id in ids.clone() {
        eventually_within(LIMIT, "the VM is prepared", || {
            node.conf(id).contains("virtio-mem-pci")
        });
        node.qm(["start", &id.to_string()]).succeeded();
    }
    pause(Duration::from_secs(25));
    eventually_within(LIMIT, "the tests are over", || {
        node.truth().vms.values().all(|vm| vm.requested_mib == 0)
    });
    assert!(daemon.stop().success());
    node
}
