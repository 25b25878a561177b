//! Measures how fast memory is reclaimed and returned, with the real daemon.
//!
//! `cargo bench --workspace --bench memory_return` prints the time from the decision until the simulated QEMU has the higher target, with
//! a `qm` of 1 s and of 17 s, and until 50 VMs have a lower one.
//! `-- guest` finds the fastest rise that a real guest survives; it has the requirements of
//! `tests/suites/real_guests`. Numbers after that word replace the rates that are tried.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a figure that cannot be taken ends the benchmark"
)]

use std::time::Duration;

use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::EventKind;
use vm_autoscale_record::events;
use vm_autoscale_support::guest::{Serial, Turn, turn};
use vm_autoscale_support::scenario::{Curve, Scenario};
use vm_autoscale_support::{Daemon, GIVES_BACK, Node, QUICK, Vm, eventually, pause};

const OWN: u64 = 4096;
/// The size of the reduced VMs.
const QUARTER: u64 = OWN / 4;
/// The number of returns of memory for each speed of `qm`.
const ROUNDS: u32 = 10;
/// The rates of a rise, in MiB per second.
const RATES: [u64; 6] = [50, 100, 150, 200, 300, 600];
/// The number of rises at each rate. They begin at different phases of the agent's readings.
const TRIALS: u32 = 3;

fn main() {
    if std::env::args().any(|word| word == "guest") {
        let rates = Vec::from_iter(std::env::args().filter_map(|word| word.parse().ok()));
        return rises(if rates.is_empty() { &RATES } else { &rates });
    }
    let (count, longest) = reclaim_delay();
    println!("{count} VMs have a lower target {longest} ms after the decision");
    for qm_seconds in [1, 17] {
        let mut delays = delays(qm_seconds);
        delays.sort_unstable();
        let (median, longest) = (delays[delays.len() / 2], delays[delays.len() - 1]);
        println!(
            "qm takes {qm_seconds:>2} s: QEMU has the target after {median} ms (median), {longest} ms at most"
        );
    }
}

/// A VM as Proxmox VE creates it.
fn ordinary(id: u32) -> Vm {
    let vm = Vm::new(id).without_hotplug().without("balloon");
    vm.cores(1).memory(OWN).uses_memory(100.0)
}

/// Starts the agent, and reduces `vms` to a quarter. The agent then has the default policy, and returns only what is needed.
fn reduced(node: &Node, vms: impl Iterator<Item = u32> + Clone) -> Daemon {
    node.write_config(&format!("{QUICK}{GIVES_BACK}    memory: {{min: {QUARTER}MiB, low: 40%}}\n"));
    let daemon = node.daemon();
    let is_reduced = |id| node.conf(id).contains(&format!("balloon: {QUARTER}\n"));
    eventually("the VMs are reduced", || vms.clone().all(is_reduced));
    assert!(daemon.stop().success());
    node.write_config("profiles: {default: {shrink: always}}\n");
    let daemon = node.daemon();
    pause(Duration::from_secs(8));
    daemon
}

/// The milliseconds from the start of each return of memory until the simulated node shows the target, which it does every 5 ms.
fn delays(qm_seconds: u32) -> Vec<i64> {
    let vms = 101..101 + ROUNDS;
    let node = Node::shaped(|it| it.node.update_ms = 5, vms.clone().map(ordinary));
    let _daemon = reduced(&node, vms.clone());
    node.slow_commands(Duration::from_secs(qm_seconds.into()));
    let delay = |id| {
        node.set_load(id, |load| load.memory_mib = Curve::Constant(500.0));
        let has_target = loop {
            let truth = node.truth();
            if truth.vms[&id].balloon_target_mib > QUARTER {
                break i64::try_from(truth.at_ms).unwrap();
            }
            pause(Duration::from_millis(1));
        };
        let mut decided = None;
        eventually("the change is recorded", || {
            let (events, _) = events::read(&Layout::new(node.root()).data_dir()).unwrap();
            decided = events.iter().find_map(|event| match &event.kind {
                EventKind::Changed(done) if done.change.vm.get() == id && done.change.grows() => {
                    Some(done.at - done.took)
                }
                _ => None,
            });
            decided.is_some()
        });
        has_target - decided.unwrap().as_millis()
    };
    vms.map(delay).collect()
}

/// The number of VMs that one decision reduces, and the milliseconds until the simulated node shows all their targets.
fn reclaim_delay() -> (usize, i64) {
    let shape = |it: &mut Scenario| (it.node.update_ms, it.node.memory_mib) = (20, 210 * 1024);
    let node = Node::shaped(shape, (101..151).map(ordinary));
    node.write_config("profiles: {default: {watch_first: 0s}}\n");
    let _daemon = node.daemon();
    pause(Duration::from_secs(20));
    let mut request = node.agent_process(["make-room", "60GiB"]).spawn().unwrap();
    let has_targets = loop {
        let truth = node.truth();
        if truth.vms.values().all(|vm| vm.balloon_target_mib < OWN) {
            break i64::try_from(truth.at_ms).unwrap();
        }
        pause(Duration::from_millis(10));
    };
    request.wait().unwrap();
    let mut decided = Vec::new();
    eventually("the changes are recorded", || {
        let (events, _) = events::read(&Layout::new(node.root()).data_dir()).unwrap();
        decided = Vec::from_iter(events.iter().filter_map(|event| match &event.kind {
            EventKind::Changed(done) => Some((done.at - done.took).as_millis()),
            _ => None,
        }));
        decided.len() >= 50
    });
    (decided.len(), has_targets - decided.iter().min().unwrap())
}

/// Prints the number of rises that a real guest survives at each rate, until it survives none.
fn rises(rates: &[u64]) {
    let turn = turn();
    for rate in rates {
        let reached = Vec::from_iter((0..TRIALS).filter_map(|trial| rise(&turn, *rate, trial)));
        println!(
            "{rate:>4} MiB/s: {} of {TRIALS} survived; their real rates: {reached:?}",
            reached.len()
        );
        if reached.is_empty() {
            return;
        }
    }
}

/// Lets a program in a reduced guest allocate 2 GiB at `rate`. Returns the rate that it reached; `None` if it was killed.
fn rise(turn: &Turn, rate: u64, trial: u32) -> Option<u64> {
    const RISE: u64 = 2048;
    let node = Node::with([ordinary(101).real(turn)]);
    let mut guest = Serial::connect(&node.path("run/qemu-server/101.serial0"));
    let _daemon = reduced(&node, 101..102);
    // The simulated `qm` lacks the second that Perl needs to start.
    node.slow_commands(Duration::from_secs(1));
    pause(Duration::from_millis(700) * trial);
    let began = std::time::Instant::now();
    guest.run(&format!("hog {RISE} {rate} > /tmp/hog &"));
    loop {
        pause(Duration::from_secs(1));
        if guest.oom_kills() > 0 {
            return None;
        }
        if guest.run("cat /tmp/hog").starts_with("has") {
            return Some((RISE as f64 / began.elapsed().as_secs_f64()) as u64);
        }
    }
}
