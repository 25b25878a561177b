//! Measures the time from the onset of a load until the guest has more capacity, with the real daemon. The time is
//! split into four parts.
//!
//! `cargo bench --workspace --bench onset` uses simulated nodes and prints p50 and p95 for 50 calm VMs that become busy, each at
//! another phase of the second. `cargo bench --workspace --bench onset -- guest` does the same with 50 real QEMUs that run Linux in
//! software emulation; it has the same requirements as `tests/suites/real_guests` and reports a missing one. The agent has its
//! default settings. In both cases `qm` is that of pve-sim: it waits as long as in Proxmox VE, but without the second
//! that Perl needs to start. Emulation makes the part of the guest longer than on a real node.
//!
//! - sensing: from the first instruction of the load to the reading that led to the scale-up
//! - deciding: from that reading to the start of `qm`, including the checks directly before it
//! - qm: from the start of `qm` to the read-back of the result
//! - guest: from the read-back until the guest has more capacity; zero if it had more before

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a figure that cannot be taken ends the benchmark"
)]

use vm_autoscale_support as support;

use std::time::{Duration, Instant};

use support::guest::{Serial, Turn, turn};
use support::scenario::Curve;
use support::{Daemon, Node, Vm, pause};
use vm_autoscale_host::clock;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{EventKind, Moment, Resource};
use vm_autoscale_record::{ResourceState, State, events};

/// The number of VMs that become busy, and the number of VMs on each simulated node.
const ROUNDS: u32 = 50;
const ON_A_NODE: u32 = 10;
/// The time between two readings of the node and the guest.
const EVERY: Duration = Duration::from_millis(10);
/// The time limit of a scale-up.
const LIMIT: Duration = Duration::from_secs(120);

fn main() {
    println!(
        "{:<28} {:>9} {:>9} {:>9} {:>9} {:>9}",
        "seconds", "sensing", "deciding", "qm", "guest", "total"
    );
    let (kind, rounds): (_, Vec<[f64; 5]>) = if std::env::args().any(|arg| arg == "guest") {
        let turn = turn();
        ("real guest", (0..ROUNDS).map(|round| real(round, &turn)).collect())
    } else {
        ("simulated", (0..ROUNDS / ON_A_NODE).flat_map(simulated).collect())
    };
    for (name, fraction) in [("p50", 0.5), ("p95", 0.95)] {
        show(
            &format!("{kind}, {name}"),
            [0, 1, 2, 3, 4].map(|part| {
                let mut seconds: Vec<f64> = rounds.iter().map(|round| round[part]).collect();
                seconds.sort_by(f64::total_cmp);
                seconds[(seconds.len() as f64 * fraction).ceil() as usize - 1]
            }),
        );
    }
}

fn show(name: &str, parts: [f64; 5]) {
    let [sensing, deciding, qm, guest, total] = parts.map(|part| format!("{part:.2}"));
    println!("{name:<28} {sensing:>9} {deciding:>9} {qm:>9} {guest:>9} {total:>9}");
}

/// The parts for each VM of one simulated node. The VMs are calm with 2 of 8 cores, and then need all cores.
fn simulated(batch: u32) -> Vec<[f64; 5]> {
    let ids: Vec<u32> = (101..101 + ON_A_NODE).collect();
    let vms = ids.iter().map(|id| Vm::new(*id).cores(8).vcpus(2).cpu(1.2));
    let node = Node::shaped(|scenario| scenario.node.cpus = 256, vms);
    node.speed(1.0);
    node.write_config("");
    let daemon = node.daemon();
    await_need(&daemon);
    let mut rounds = Vec::new();
    for id in ids {
        shift_phase(batch * ON_A_NODE + id);
        let began = clock::now();
        node.set_load(id, |load| load.cpu = Curve::Constant(8.0));
        let saw = until(|| grows(&daemon, id, began));
        let live = until(|| (node.vm(id).vcpus > 2).then(clock::now));
        let (started, ended) = until(|| life_of_the_change(&node, id, began));
        node.set_load(id, |load| load.cpu = Curve::Constant(0.2));
        rounds.push(parts(began, saw, (started, ended), live));
    }
    daemon.stop();
    rounds
}

/// The seconds of each part, and the total.
fn parts(began: Moment, saw: Moment, qm: (Moment, Moment), live: Moment) -> [f64; 5] {
    let between = |from: Moment, to: Moment| (to.as_millis() - from.as_millis()) as f64 / 1000.0;
    [
        between(began, saw),
        between(saw, qm.0),
        between(qm.0, qm.1),
        between(qm.1, live).max(0.0),
        between(began, live),
    ]
}

/// The parts for one real guest. It is idle with 1 of 4 vCPUs, and then runs a busy program.
fn real(round: u32, turn: &Turn) -> [f64; 5] {
    let vm = Vm::new(101).cores(4).vcpus(1).memory(1024);
    let node = Node::with([vm.real(turn)]);
    // The commands wait as long as in Proxmox VE, because the guest is real, too.
    node.speed(1.0);
    let mut guest = Serial::connect(&node.path("run/qemu-server/101.serial0"));
    node.write_config("");
    let daemon = node.daemon();
    await_need(&daemon);
    shift_phase(round);

    let began = clock::now();
    // The agent's state is read from before the load begins, because the serial line of a loaded guest can be slow.
    let (saw, live) = std::thread::scope(|scope| {
        let saw = scope.spawn(|| until(|| grows(&daemon, 101, began)));
        guest.run("burn &");
        let live = until(|| (guest.cpus() > 1).then(clock::now));
        (saw.join().unwrap(), live)
    });
    let qm = until(|| life_of_the_change(&node, 101, began));
    parts(began, saw, qm, live)
}

/// Waits until the agent has measured the first VM.
fn await_need(daemon: &Daemon) {
    until(|| cpu_state(daemon, 101).filter(|(_, cpu)| cpu.need.value().is_some()));
}

/// Waits, so that each round begins at another phase of the daemon's second.
fn shift_phase(round: u32) {
    pause(Duration::from_secs(1) * (round % ROUNDS) / ROUNDS);
}

/// The time of the reading after which the agent wanted more; `None` before.
fn grows(daemon: &Daemon, vm: u32, since: Moment) -> Option<Moment> {
    let (at, state) = cpu_state(daemon, vm)?;
    let (target, allocation) = (state.target?, state.allocation.get()?);
    (at > since && target.value() > allocation.value()).then_some(at)
}

/// The start of `qm` for the first scale-up after `since`, and the time of the read-back.
fn life_of_the_change(node: &Node, vm: u32, since: Moment) -> Option<(Moment, Moment)> {
    let (events, _) = events::read(&Layout::new(node.root()).data_dir()).ok()?;
    events.into_iter().map(|event| event.kind).find_map(|kind| match kind {
        EventKind::Changed(done)
            if done.change.vm.get() == vm
                && done.change.method.resource() == Resource::Cpu
                && done.change.grows()
                && done.at > since =>
        {
            let took = i64::try_from(done.took.as_millis()).unwrap();
            Some((Moment::from_millis(done.at.as_millis() - took), done.at))
        }
        _ => None,
    })
}

/// The time of the state, and the state of the CPU.
fn cpu_state(daemon: &Daemon, vm: u32) -> Option<(Moment, ResourceState)> {
    let state: State = serde_json::from_value(daemon.state()?).unwrap();
    let vm = state.vms.into_iter().find(|state| state.vmid.get() == vm)?;
    Some((state.at, vm.cpu))
}

/// Calls `found` until it returns a value.
fn until<T>(mut found: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + LIMIT;
    loop {
        if let Some(value) = found() {
            return value;
        }
        assert!(Instant::now() < deadline, "nothing was found in {LIMIT:?}");
        pause(EVERY);
    }
}
