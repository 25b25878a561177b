//! The time of `vm-autoscale report` for 100 guests with a month of records. The goal is 30 s.
//!
//! `cargo bench --workspace --bench report`. It needs Debian's rrdcached and rrdtool. The simulated `pvesh` waits for its recorded
//! 0.75 s; the real one computes in that time, so the fallback takes longer on a node with fewer than eight idle cores.

#![allow(
    clippy::expect_used,
    clippy::unwrap_used,
    reason = "a figure that cannot be taken ends the benchmark"
)]

use vm_autoscale_support::{self as support, records};

use std::ops::Range;
use std::time::Instant;

use support::scenario::Scenario;
use support::{Node, Vm};

const GUESTS: Range<u32> = 1000..1100;

fn main() {
    let large = |scenario: &mut Scenario| {
        (scenario.node.cpus, scenario.node.memory_mib) = (256, 1 << 20);
        scenario.node.update_ms = 1000;
    };
    let node = Node::shaped(large, GUESTS.map(|id| Vm::new(id).without("tags").cores(4).vcpus(4)));
    node.write("var/lib/pve-sim/delays.yaml", "startup_s: 0.75\n");
    let file = |vm| node.path(&format!("var/lib/rrdcached/db/pve-vm-9.0/{vm}"));
    records::create(&node, 999, records::PVE_9, 0..30 * records::DAY, |ago| {
        0.1 + (ago % 97) as f64 / 50.0
    });
    for vm in GUESTS {
        std::fs::copy(file(999), file(vm)).unwrap();
    }
    let rrdcached = records::rrdcached(&node);
    measure(&node, "rrdcached");
    rrdcached.crash();

    GUESTS.for_each(|vm| records::simulate(&node, vm, 4.0, 1.0, 30));
    measure(&node, "pvesh");
}

fn measure(node: &Node, source: &str) {
    let (began, before) = (Instant::now(), node.commands().len());
    let report = node.agent(["report", "--output-format", "json"]).json();
    let (took, processes) = (began.elapsed(), node.commands().len() - before);
    let guests = report["guests"].as_array().unwrap().iter();
    let read = guests.filter(|guest| guest["cpu"]["days"].as_f64() > Some(29.0)).count();
    println!(
        "{source:>9}: {read} guests with a month of records in {took:.1?}, {processes} processes"
    );
}
