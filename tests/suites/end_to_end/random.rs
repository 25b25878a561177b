//! Five hundred random changes against guests that refuse, follow in part, act late or fall silent, while commands are
//! killed, lie or leave values pending: not one that is reported as applied may be contradicted by QEMU or the guest.
//!
//! The seed is printed; `VM_AUTOSCALE_SEED` sets it.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "what fails here fails the test")]

mod dimms;

use crate::support;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use fastrand::Rng;
use support::command::Command;
use support::scenario::{MonitorState, STATE_DIR};
use support::truth::{Truth, VmTruth};
use support::{Node, Vm, eventually_within, pause};
use vm_autoscale_act::{Executor, ExecutorUpdate};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{
    Amount, Change, ChangeResult, Cores, LiveSize, Method, Mib, Outcome, Reason, VmName,
};
use vm_autoscale_pve::{CommandLimits, Qm};

const CHANGES: usize = 500;
const VMS: u32 = 12;
/// Of so many changes at least one must have been applied and have moved something, or the run proves little.
const ONE_MOVES_OF: usize = 4;

/// Between two reads of the truth: less than the node's step of 20 ms, so that no truth is missed.
const READ_AGAIN: Duration = Duration::from_millis(10);

/// The defect of a guest, by its index. The first guests have none, so that most changes succeed.
fn guest(place: u32) -> Vm {
    let vm = Vm::new(101 + place)
        .cores(8)
        .vcpus(2)
        .memory(4096)
        .balloon(4096)
        .set("shares", 0)
        .cpu(8.0)
        .uses_memory(400.0)
        .guest(|guest| guest.boot_s = 0.0);
    vm.guest(|guest| match place {
        6 => guest.onlines_vcpus = false,
        7 => guest.releases_vcpus = false,
        8 => guest.onlines_memory = false,
        9 => guest.balloon_driver = false,
        // Statistics stop, and the guest follows requests late.
        10 => guest.fresh_statistics = false,
        11 => (guest.vcpu_delay_s, guest.memory_delay_s) = (1.5, 3.0),
        _ => {}
    })
}

fn faults(dice: &mut Rng) -> String {
    let mut rules = String::new();
    for (args, at, action) in [
        ("set --vcpus", "half_plugged", "kill"),
        ("set --memory", "half_plugged", "kill"),
        ("set --vcpus", "unrecorded", "kill"),
        ("set --memory", "unrecorded", "kill"),
        ("set --balloon", "pending_written", "kill"),
        ("set", "start", "nothing"),
        ("set --vcpus", "start", "leave_pending"),
        ("set --memory", "start", "leave_pending"),
        ("set", "locked", "kill"),
    ] {
        let (vm, times) = (101 + dice.u64(0..=5), dice.u64(1..=4));
        let args = args.replacen("set", &format!("set {vm}"), 1);
        rules +=
            &format!("- {{command: qm, args: {args}, at: {at}, do: {action}, times: {times}}}\n");
    }
    rules
}

fn truth(root: &Path) -> Truth {
    let text = std::fs::read_to_string(root.join(STATE_DIR).join("truth.json")).unwrap();
    serde_json::from_str(&text).unwrap()
}

/// A random change of a VM in this state.
fn change(dice: &mut Rng, vm: u32, now: &VmTruth) -> Change {
    let cores = |n: u64| Amount::Cpu(Cores::whole(n as u32));
    let mib = |n: u64| Amount::Memory(Mib(n));
    let (method, from, to) = match dice.u64(0..=9) {
        0..=2 => (Method::Vcpus, cores(now.vcpus.into()), cores(dice.u64(1..=8))),
        3 => {
            let limit = now
                .cpu_limit
                .map_or(cores(now.vcpus.into()), |limit| Amount::Cpu(Cores::from_f64(limit)));
            (Method::Cpulimit, limit, Amount::Cpu(Cores::milli(dice.u32(1..=80) * 100)))
        }
        4..=7 => {
            let most = now.memory_mib;
            (Method::Balloon, mib(now.balloon_mib), mib(dice.u64(16..=most / 64) * 64))
        }
        _ => (Method::Dimm, mib(now.memory_mib), mib(dice.u64(4..=16) * 512)),
    };
    Change {
        vm: vm.try_into().unwrap(),
        name: VmName::new("web"),
        method,
        from,
        to,
        reason: Reason::Fits,
    }
}

/// Whether the state `now` matches an applied change. `before` is the state before the change.
fn agrees(change: &Change, before: &VmTruth, now: &VmTruth) -> bool {
    let (to, grows) = (change.to.value(), change.grows());
    let beyond = |value: f64, slack: f64| {
        if grows { value >= to - slack } else { value <= to + slack }
    };
    match change.method {
        Method::Vcpus => {
            beyond(now.vcpus.into(), 0.0) && (!grows || f64::from(now.vcpus_online) >= to)
        }
        // PVE keeps whole percents. A limit for all vCPUs leaves room for QEMU's threads, and at the top there is none.
        Method::Cpulimit => match now.cpu_limit {
            // The configuration can have fewer vCPUs than QEMU, so any growth can include that capacity.
            Some(limit) if grows && (to..to + 0.222).contains(&limit) => true,
            Some(limit) => (limit - to).abs() < 0.022 || (to >= f64::from(now.vcpus) && limit > to),
            None => to >= f64::from(now.vcpus),
        },
        Method::ContainerCpuLimit | Method::Limit | Method::Cores => {
            panic!("{change} is of a container")
        }
        Method::Balloon | Method::VirtioMem => beyond(now.balloon_mib as f64, 2.0),
        Method::Dimm => {
            let plugged = to - change.from.value();
            let online = now.dimms_online_mib.saturating_sub(before.dimms_online_mib);
            beyond(now.memory_mib as f64, 0.0) && (!grows || online as f64 >= plugged)
        }
    }
}

/// The record of the run.
#[derive(Default)]
struct Record {
    /// Each truth that the node wrote, in order.
    truths: Vec<Truth>,
    /// Each outcome, with the state before the change, and the state right after it with the time of its write.
    done: Vec<(ChangeResult, VmTruth, (u64, VmTruth))>,
}

/// Keeps every truth that the node writes until the run has ended.
fn read_truths(root: &Path, ended: &AtomicBool, record: &Mutex<Record>) {
    let mut last_ms = 0;
    while !ended.load(Ordering::SeqCst) {
        let now = truth(root);
        if now.at_ms > last_ms {
            last_ms = now.at_ms;
            record.lock().unwrap().truths.push(now);
        }
        pause(READ_AGAIN);
    }
}

fn runtime() -> tokio::runtime::Runtime {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().build().unwrap()
}

/// Changes one VM again and again until all changes are made.
fn worker(root: PathBuf, vm: u32, seed: u64, made: &AtomicUsize, record: &Mutex<Record>) {
    let mut dice = Rng::with_seed(seed);
    let runtime = runtime();
    let layout = Layout::new(&root);
    let limits = CommandLimits { attempts: 1, ..CommandLimits::default() };
    let executor = Executor::new(layout.clone(), "pve1".parse().unwrap(), Qm::new(&layout, limits));
    while made.fetch_add(1, Ordering::SeqCst) < CHANGES {
        // A late answer to the last change could move the method between an outcome and the next truth.
        let is_calm = || {
            let now = truth(&root).vms.remove(&vm).unwrap();
            if now.hung {
                revive(&root, vm);
            }
            now.open_requests == 0 && !now.hung && !now.booting
        };
        eventually_within(Duration::from_secs(60), "the guest answers", is_calm);
        let before = truth(&root).vms.remove(&vm).unwrap();
        let change = change(&mut dice, vm, &before);
        let (sender, mut reports) = tokio::sync::mpsc::unbounded_channel();
        runtime.block_on(make(&executor, change, sender));
        while let Ok(report) = reports.try_recv() {
            if let ExecutorUpdate::Done(done) = report {
                let after = after(&root, vm, &done);
                record.lock().unwrap().done.push((*done, before.clone(), after));
            }
        }
    }
}

/// Makes `change` in the way that the daemon chooses for its method.
async fn make(
    executor: &Executor,
    change: Change,
    reports: tokio::sync::mpsc::UnboundedSender<ExecutorUpdate>,
) {
    match (change.method, change.to) {
        (method @ Method::Balloon, Amount::Memory(size)) => {
            let live = LiveSize { vm: change.vm, method, size, is_lasting: true, moving_at: None };
            executor.set_live(change, live, reports).await;
        }
        _ => executor.carry_out(None, vec![change], &["autoscale".into()], reports).await,
    }
}

/// Resets a guest whose balloon has taken its last memory, which random sizes do now and then.
fn revive(root: &Path, vm: u32) {
    let socket = root.join(format!("run/qemu-server/{vm}.qmp"));
    let mut monitor = crate::support::Monitor::connect(&socket).unwrap();
    monitor.get("balloon", serde_json::json!({"value": 1_u64 << 40}));
    monitor.get("system_reset", serde_json::json!({}));
}

/// The first truth that was read in whole after `done`: the second one that is written after it, since the node reads
/// its files, and then writes the truth, once a step.
fn after(root: &Path, vm: u32, done: &ChangeResult) -> (u64, VmTruth) {
    let mut since = done.at.as_millis() as u64;
    let mut steps = 0;
    loop {
        let mut now = truth(root);
        if now.at_ms > since {
            (since, steps) = (now.at_ms, steps + 1);
            if steps == 2 {
                return (now.at_ms, now.vms.remove(&vm).unwrap());
            }
        }
        pause(READ_AGAIN);
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn not_one_of_500_random_changes_is_called_applied_that_qemu_or_the_guest_contradicts() {
    let seed = crate::support::seed();
    eprintln!("seed {seed}");
    let mut dice = Rng::with_seed(seed);
    let node = Node::shaped(
        |scenario| {
            scenario.node.update_ms = 20;
            scenario.node.memory_mib = 256 * 1024;
            scenario.node.cpus = 64;
        },
        (0..VMS).map(guest),
    );
    node.speed(25.0);
    node.faults(&faults(&mut dice));
    let (made, record) = (Arc::new(AtomicUsize::new(0)), Arc::new(Mutex::new(Record::default())));
    let workers: Vec<_> = (0..VMS)
        .map(|place| {
            let (made, record) = (Arc::clone(&made), Arc::clone(&record));
            let (root, seed) = (node.root().to_owned(), dice.u64(..));
            std::thread::spawn(move || worker(root, 101 + place, seed, &made, &record))
        })
        .collect();
    let ended = Arc::new(AtomicBool::new(false));
    let reader = {
        let (ended, record, root) = (ended.clone(), record.clone(), node.root().to_owned());
        std::thread::spawn(move || read_truths(&root, &ended, &record))
    };
    let mut hung: Option<u32> = None;
    eventually_within(Duration::from_secs(400), "all changes are made", || {
        // Now and then a monitor hangs for a while.
        if dice.u64(0..=40) == 0 {
            let vm = hung.unwrap_or_else(|| 101 + dice.u32(0..=5));
            let (state, next) = match hung {
                None => (MonitorState::Hangs, Some(vm)),
                Some(_) => (MonitorState::Answers, None),
            };
            node.control(&Command::Monitor { vm, state });
            hung = next;
        }
        workers.iter().all(std::thread::JoinHandle::is_finished)
    });
    for worker in workers {
        worker.join().unwrap();
    }
    ended.store(true, Ordering::SeqCst);
    reader.join().unwrap();
    judge(&record.lock().unwrap(), seed);
}

/// Each claim is compared with the state at its time: the truths that the node wrote from then on, until the node had
/// read everything again.
fn judge(record: &Record, seed: u64) {
    let mut words: BTreeMap<&str, usize> = BTreeMap::new();
    let mut moved = 0;
    for (done, before, (until, after)) in &record.done {
        *words.entry(done.outcome.word()).or_default() += 1;
        if done.outcome != Outcome::Applied {
            continue;
        }
        moved += usize::from(done.change.from != done.change.to);
        let (vm, at) = (done.change.vm.get(), done.at.as_millis() as u64);
        let then = at..=*until;
        let truths = record.truths.iter().filter(|one| then.contains(&one.at_ms));
        let truths = truths.filter_map(|one| one.vms.get(&vm)).chain([after]);
        assert!(
            truths.into_iter().any(|now| agrees(&done.change, before, now)),
            "seed {seed}: VM {vm}: {done:?}, but\nbefore: {before:?}\nafter: {after:?}"
        );
    }
    eprintln!("{} outcomes, {moved} moved something: {words:?}", record.done.len());
    assert!(record.done.len() >= CHANGES);
    assert!(
        moved * ONE_MOVES_OF >= CHANGES,
        "seed {seed}: only {moved} of {CHANGES} changes moved something"
    );
    for word in ["applied", "partial", "refused", "unknown"] {
        assert!(words.contains_key(word), "seed {seed}: no change was {word}: {words:?}");
    }
}
