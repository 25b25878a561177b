//! Everything that the agent depends on, broken in every way: each file by [`files`], each command by [`commands`], the node
//! by [`system`]. The expected result of each cell is in `outcomes.md`, which the tests read; with `UPDATE=1` they add the
//! cells that it lacks.
//!
//! In each cell two VMs need more CPU and more memory while the thing is broken: VM 101, which it belongs to, and VM 102.
//! Whatever was broken, the agent lives, no VM leaves its limits, no guest runs out of memory, and once the thing is
//! repaired both VMs grow to their need.

mod commands;
mod files;
mod served;
mod system;
mod tables;

use std::fmt::Display;
use std::ops::Deref;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use self::served::{Served, Whom};
use self::tables::{Rows, check_page, expected, missing, update, updates};
use crate::support::command::Command;
use crate::support::container::Ct;
use crate::support::{Daemon, Node, Vm, eventually, eventually_within, pause, seed};

/// The agent decides each second, and takes nothing from a VM, so that only needs move sizes. The first half of the
/// file ends inside braces, so that a torn file is invalid.
const CONFIG: &str = "\
check_interval: 1s
profiles:
  default:
    cooldown: {up: 1s, down: 1h}
    shrink: always
    hand_hold: 0s
";
/// How long a VM may take to get more, where it gets more. A busy machine is no fault.
const SERVED_WITHIN: Duration = Duration::from_secs(30);
/// How long a VM is watched that must not get more.
const WATCHED_FOR: Duration = Duration::from_secs(6);
/// The time between two steps of a simulated node. Each step writes all files, and many nodes share the machine.
const UPDATE_MS: u64 = 250;
/// The nodes of each of the four tests. With 26, two cores sometimes delay the simulated monitors for minutes.
const NODES: usize = 13;
/// The time between the starts of two nodes. If all nodes start at once, a slow machine delays the simulated
/// monitors beyond the 200 ms that the agent waits for them.
const NODE_START_INTERVAL: Duration = Duration::from_secs(1);
const CORES: u32 = 4;
/// The sizes at which each cell begins, and a need that they do not cover.
const SMALL_MIB: u64 = 2048;
const NEEDS_MIB: f64 = 1400.0;
const MOST_MIB: u64 = 8192;
/// The same need for the container, which keeps less memory free.
const CONTAINER_NEEDS_MIB: f64 = 1900.0;

/// The guest of which something is broken, and another one.
const VM: u32 = 101;
const CONTAINER: u32 = 200;
const OTHER: u32 = 102;

/// The fewest cells of a campaign.
const LEAST_CELLS: usize = 900;
/// The cells that this process has checked.
static CELLS: AtomicUsize = AtomicUsize::new(0);

/// Prints and counts a cell that was checked.
fn count_cell(name: &str, outcome: impl Display) {
    CELLS.fetch_add(1, Ordering::Relaxed);
    println!("{name}: {outcome}");
}

/// Whether the matrix begins no further cell. On a slow machine, the campaign rather takes longer than checks too few.
fn time_is_over() -> bool {
    crate::support::time_is_over() && CELLS.load(Ordering::Relaxed) >= LEAST_CELLS
}

/// A node with both guests.
struct Testbed {
    node: Node,
    /// [`VM`] or [`CONTAINER`].
    struck: u32,
}

impl Deref for Testbed {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

/// A node with the two guests, each with a core and 2 GiB.
fn testbed(struck: u32) -> Testbed {
    testbed_for(struck, "")
}

/// The same, where the struck guest grows by `option` if that is not its usual method.
fn testbed_for(struck: u32, option: &str) -> Testbed {
    let vm =
        |id| Vm::new(id).cores(CORES).vcpus(1).memory(MOST_MIB).balloon(SMALL_MIB).set("shares", 0);
    let container = Ct::new(CONTAINER).set("cores", CORES).set("cpulimit", 1);
    let (first, container, settings) = match (struck, option) {
        (VM, "--cpulimit") => {
            // At a maximum of all cores, the agent deletes `cpulimit`.
            let limited = vm(VM).vcpus(CORES).set("cpulimit", 1);
            (limited, container, "cpu: {method: cpulimit, max: 3}")
        }
        (VM, "--memory") => (vm(VM).memory(SMALL_MIB), container, "memory: {max: 8GiB}"),
        (VM, _) => (vm(VM), container, ""),
        (_, "--cores") => {
            let settings = "cpu: {method: vcpus, max: 3}, memory: {max: 8GiB}";
            (vm(VM), Ct::new(CONTAINER).set("cores", 1), settings)
        }
        // Without these limits, the configured memory is the maximum, and the agent deletes `cpulimit`.
        _ => (vm(VM), container, "cpu: {max: 3}, memory: {max: 8GiB}"),
    };
    // A VM of somebody else, which never opted in.
    let vms = [first, vm(OTHER), vm(103).without("tags")];
    let vms = vms.into_iter().filter(|vm| vm.id() != VM || struck == VM);
    let node = Node::shaped(
        |scenario| {
            scenario.node.update_ms = UPDATE_MS;
            if struck == CONTAINER {
                container.on(scenario);
            }
        },
        vms,
    );
    node.write_config(&format!("{CONFIG}vms: {{{struck}: {{{settings}}}}}\n"));
    Testbed { node, struck }
}

/// Waits until the agent knows both guests.
fn knows_both(daemon: &Daemon) {
    daemon.eventually("the agent decides", |state| {
        state["vms"].as_array().is_some_and(|vms| vms.len() == 2)
    });
}

/// Waits until the agent's last readings before a hang have expired.
fn outlast_last_answer(daemon: &Daemon) {
    // It reads some of the files every ten seconds.
    outlast_ticks(daemon, 15);
}

/// Waits until the agent has decided `count` more times.
fn outlast_ticks(daemon: &Daemon, count: u64) {
    let ticks =
        || daemon.state().and_then(|state| state["agent"]["figures"]["ticks"]["count"].as_u64());
    let began = ticks();
    eventually("the agent has decided often", || ticks() >= began.map(|ticks| ticks + count));
}

/// Makes both guests idle, and waits until the agent knows. A scale-up for the old need would count for the next cell.
fn end_need(testbed: &Testbed, daemon: &Daemon) {
    idle(testbed);
    daemon.eventually("the agent sees idle guests", |state| {
        let is_idle = |vm: &serde_json::Value| {
            let need = vm["memory"]["need"].as_f64();
            need.is_some_and(|need| need < NEEDS_MIB)
                && vm["memory"]["reason"]["code"] != "in_progress"
        };
        state["vms"].as_array().is_some_and(|vms| vms.iter().all(is_idle))
    });
}

fn idle(testbed: &Testbed) {
    load(testbed, 0.05, 200.0, 200.0);
}

/// Makes both guests small and idle again.
fn calm(testbed: &Testbed) {
    idle(testbed);
    let small = |id| sizes(testbed, id) == (1.0, SMALL_MIB as f64);
    eventually("both guests are small", || {
        for id in [testbed.struck, OTHER].into_iter().filter(|id| !small(*id)) {
            // The agent can still follow the need of a moment ago: then this is said again.
            let name = id.to_string();
            // A repaired configuration can have the small balloon although QEMU has not, and `qm` skips equal values.
            if id != CONTAINER
                && sizes(testbed, id).1 > SMALL_MIB as f64
                && testbed.conf(id).contains("balloon: 2048")
            {
                testbed.qm(["set", &name, "--balloon", "2112"]);
            }
            // The simulated `pct` skips equal values too, so the container gets other values first.
            if id == CONTAINER {
                testbed.pct(["set", &name, "--cpulimit", "1.5", "--memory", "2112"]);
            }
            match id {
                CONTAINER => testbed.pct(["set", &name, "--cpulimit", "1", "--memory", "2048"]),
                _ => testbed.qm(["set", &name, "--vcpus", "1", "--balloon", "2048"]),
            };
            pause(Duration::from_millis(500));
        }
        small(testbed.struck) && small(OTHER)
    });
}

/// Has both guests need more.
fn rise(testbed: &Testbed) {
    load(testbed, f64::from(CORES), NEEDS_MIB, CONTAINER_NEEDS_MIB);
}

fn load(testbed: &Testbed, cores: f64, vm_mib: f64, container_mib: f64) {
    for id in [testbed.struck, OTHER] {
        match id {
            CONTAINER => testbed.load_ct(id, |load| {
                (load.cpu, load.memory_mib) = (cores.into(), container_mib.into());
            }),
            _ => testbed.set_load(id, |load| {
                (load.cpu, load.memory_mib) = (cores.into(), vm_mib.into());
            }),
        }
    }
}

/// The current allocation of a guest, in cores and MiB; nothing if it does not run.
fn sizes(testbed: &Testbed, id: u32) -> (f64, f64) {
    match id {
        CONTAINER => {
            let ct = testbed.ct(id);
            (ct.cpu_limit.unwrap_or(ct.cpus.into()), ct.memory_mib)
        }
        _ => {
            let vm = testbed.running_vm(id).unwrap_or_default();
            (vm.cpu_limit.unwrap_or(vm.vcpus.into()), vm.balloon_mib as f64)
        }
    }
}

/// The resources that the guests have received so far.
fn served(testbed: &Testbed) -> Served {
    let [struck, other] = [testbed.struck, OTHER].map(|id| sizes(testbed, id));
    let small = SMALL_MIB as f64;
    Served {
        cpu: Whom::new(struck.0 > 1.0, other.0 > 1.0),
        memory: Whom::new(struck.1 > small, other.1 > small),
    }
}

/// The resources that the VMs get during a fault: `expected` if that state is reached, or else the final state.
fn outcome(testbed: &Testbed, daemon: &Daemon, expected: Option<&String>) -> Served {
    let all = Served { cpu: Whom::All, memory: Whom::All };
    let began = Instant::now();
    loop {
        let now = served(testbed);
        let waited = began.elapsed();
        // A guest that must not grow is watched for a while. A guest that must grow may take long.
        let settled =
            now == all || waited > WATCHED_FOR && expected.is_some_and(|cell| now.meets(cell));
        if settled {
            return now;
        }
        if waited > SERVED_WITHIN {
            // The page is compared at the end, when this node is gone.
            eprintln!("{now} instead of {expected:?}{}", reasons(daemon));
            return now;
        }
        pause(Duration::from_millis(100));
    }
}

/// The agent's reasons for the sizes of all guests, one in each line.
fn reasons(daemon: &Daemon) -> String {
    let state = daemon.state().unwrap_or_default();
    let guests = state["vms"].as_array().into_iter().flatten();
    let lines = guests.flat_map(|guest| {
        ["cpu", "memory"]
            .map(|name| format!("\n  {} {name}: {}", guest["vmid"], guest[name]["why"]))
    });
    lines.collect()
}

/// Checks the invariants that hold at every moment, during any fault.
fn check_promises(testbed: &Testbed, daemon: &mut Daemon, cell: &str) {
    assert!(daemon.is_alive(), "{cell}: the agent ended: {}", daemon.log());
    let log = daemon.log();
    assert!(!log.contains("panicked"), "{cell}: {log}");
    let truth = testbed.truth();
    for (id, ct) in truth.containers {
        assert_eq!(ct.oom_kills, 0, "{cell}: CT {id} ran out of memory");
    }
    for (id, vm) in truth.vms {
        assert!(vm.vcpus <= CORES, "{cell}: VM {id} has {} vCPUs", vm.vcpus);
        assert!(
            (SMALL_MIB..=MOST_MIB).contains(&vm.balloon_mib),
            "{cell}: VM {id} has {} MiB",
            vm.balloon_mib
        );
        assert_eq!(vm.oom_kills, 0, "{cell}: the guest of VM {id} ran out of memory");
    }
}

/// After the repair both VMs grow to their need. The agent gives up a `qm` that hangs after 120 s, and
/// leaves a method alone for five minutes after three failures.
fn check_recovery(testbed: &Testbed, cell: &str) {
    eventually_within(
        Duration::from_secs(400),
        &format!("{cell}: both VMs are served after the repair"),
        || {
            let now = served(testbed);
            now.cpu == Whom::All && now.memory == Whom::All
        },
    );
}

/// Works through `rows` on several nodes at a time. `work` returns the outcomes of a row. The campaign may have time for a part
/// only, which begins at another row for each seed.
fn in_parallel(rows: &[String], work: impl Fn(&str) -> Vec<String> + Sync) -> Rows {
    let nodes = std::env::var("NODES").ok().and_then(|nodes| nodes.parse().ok()).unwrap_or(NODES);
    let first = seed() as usize % rows.len().max(1);
    let rows = rows[first..].iter().chain(&rows[..first]);
    let (next, done) = (Mutex::new(rows), Mutex::new(Rows::new()));
    std::thread::scope(|scope| {
        for _ in 0..nodes {
            pause(NODE_START_INTERVAL);
            scope.spawn(|| {
                loop {
                    let Some(row) = next.lock().unwrap().next().filter(|_| !time_is_over()) else {
                        return;
                    };
                    let outcomes = match catch_unwind(AssertUnwindSafe(|| work(row))) {
                        Ok(outcomes) => outcomes,
                        // The other rows are not lost.
                        Err(_) if updates() => continue,
                        Err(why) => resume_unwind(why),
                    };
                    done.lock().unwrap().insert(row.clone(), outcomes);
                }
            });
        }
    });
    done.into_inner().unwrap()
}
