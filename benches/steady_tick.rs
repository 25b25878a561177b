//! The cost of the agent on a quiet node: the whole daemon as a process, with recording, for 0, 100 and 1,000 VMs.
//!
//! `cargo bench --workspace --bench steady_tick [VMS…]`. The VMs are simulated, with the same files and monitors as on a node. The
//! CPU time is the time that the kernel reports for the process, so other load on the machine has little effect. The
//! goals: 0.1 ms for each VM and tick, and 1 ms for the tick itself; 20 MiB of memory with 100 VMs, and 60 MiB with
//! 1,000; at most 2 s for a tick with 5,000; no started process; 50 MB of writes a day with 100 VMs. The samples and the ledger add 27 MB:
//! `history::recorder::tests::files` measures them. Exported metrics and an open event stream
//! may add 0.05 ms for each VM. A flood of requests must not make ticks longer.
//!
//! With the word `unmanaged`, it compares the cost of an unmanaged VM with that of a managed one. The goal is a tenth.
//!
//! With the word `fixed`, it prints the cost of a managed VM that cannot change: one as Proxmox VE creates it, on a node with
//! capacity. The goal is 0.05 ms.
//!
//! With the word `hour`, the benchmark instead runs busy VMs for an hour. Every five minutes it prints the memory of the
//! daemon, which must stay flat, and the bytes that the kernel has to write to the disk for the daemon.

#![allow(
    clippy::expect_used,
    clippy::unwrap_used,
    reason = "a figure that cannot be taken ends the benchmark"
)]

use vm_autoscale_support as support;

use std::fs;
use std::io::{Read, Write, copy, sink};
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;
use support::scenario::{Curve, Scenario, Square};
use support::{Daemon, Node, Vm, eventually_within, pause};

/// The number of ticks before the measurement. In these, everything is read for the first time, and the memory for this
/// is freed again. The first minute also has the hourly report, and one event for each guest with little memory.
const WARM_UP: u64 = 80;
/// The number of measured ticks, one a second: a minute, which contains each task that runs once a minute.
const TICKS: u64 = 60;
/// The number of clients that send requests without a pause.
const CLIENTS: usize = 8;
/// The number of times a day that the whole learned state is written: every four hours.
const SAVES_A_DAY: u64 = 6;

/// The free memory of the guests.
#[derive(Clone, Copy, PartialEq)]
enum Guests {
    /// Enough, so the agent queries their QEMUs every five seconds.
    Calm,
    /// Little, so the agent queries their QEMUs whenever there are new statistics.
    Tight,
    /// Enough, and the VMs have no hotplug, so nothing of them can change while the node has capacity.
    Fixed,
    /// Enough, and the guests have not opted in, so the agent samples them once a minute.
    Unmanaged,
}

/// The additional load on the agent.
#[derive(Clone, Copy, PartialEq)]
enum Beside {
    Nothing,
    /// Metrics are written to a file and sent to a server, and a client reads the event stream.
    Export,
    /// Clients send requests without a pause, and pvedaemon does not answer queries for their permissions.
    Flood,
}

fn main() {
    let counts: Vec<u32> = std::env::args().filter_map(|word| word.parse().ok()).collect();
    let counts = if counts.is_empty() { vec![0, 100, 1000] } else { counts };
    if std::env::args().any(|word| word == "hour") {
        return counts.into_iter().for_each(watch_an_hour);
    }
    println!(
        "{:>6} {:>6} {:>7}  {:>12} {:>11}  {:>9} {:>9} {:>7}  {:>9}  {:>10}  {:>9}",
        "VMs",
        "guests",
        "beside",
        "CPU per tick",
        "CPU per VM",
        "tick mean",
        "longest",
        "missed",
        "memory",
        "MB a day",
        "processes"
    );
    if std::env::args().any(|word| word == "unmanaged") {
        return counts.into_iter().filter(|count| *count > 0).for_each(compare_unmanaged);
    }
    if std::env::args().any(|word| word == "fixed") {
        return counts.into_iter().filter(|count| *count > 0).for_each(measure_fixed);
    }
    for count in counts {
        let quiet = measure(count, Guests::Calm, Beside::Nothing);
        if count == 0 {
            continue;
        }
        let export = measure(count, Guests::Calm, Beside::Export);
        let more = (export.as_secs_f64() - quiet.as_secs_f64()) * 1000.0 / f64::from(count);
        println!("{:>22}  {more:+.3} ms for each VM", "difference");
        measure(count, Guests::Calm, Beside::Flood);
        measure(count, Guests::Tight, Beside::Nothing);
    }
}

/// Prints what `count` unmanaged VMs add to an empty node, as a fraction of what managed ones add.
fn compare_unmanaged(count: u32) {
    let empty = measure(0, Guests::Calm, Beside::Nothing);
    let [managed, unmanaged] = [Guests::Calm, Guests::Unmanaged]
        .map(|guests| measure(count, guests, Beside::Nothing).saturating_sub(empty));
    println!(
        "an unmanaged VM costs {:.1} % of a managed one",
        unmanaged.div_duration_f64(managed) * 100.0
    );
}

/// Prints what each of `count` VMs that cannot change adds to an empty node.
fn measure_fixed(count: u32) {
    let empty = measure(0, Guests::Calm, Beside::Nothing);
    let added = measure(count, Guests::Fixed, Beside::Nothing).saturating_sub(empty);
    println!("a VM that cannot change costs {:.1?}", added / count);
}

/// Runs the daemon on a node with `count` busy VMs for an hour, and prints its memory and its writes.
fn watch_an_hour(count: u32) {
    let node = Node::shaped(large(2 * count), (0..count).map(busy_vm));
    node.write_config("check_interval: 1s\n");
    // The node is in memory, where the kernel counts no writes. Only the data of the agent are on a disk.
    let disk = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let data = node.path("var/lib/vm-autoscale");
    fs::remove_dir(&data).unwrap();
    symlink(disk.path(), data).unwrap();
    let daemon = node.daemon();
    let written = || {
        let io = fs::read_to_string(format!("/proc/{}/io", daemon.pid())).unwrap();
        let bytes = io.lines().find_map(|line| line.strip_prefix("write_bytes: "));
        bytes.unwrap().parse::<f64>().unwrap() / 1e6
    };
    for minutes in (5..=60).step_by(5) {
        pause(Duration::from_secs(300));
        let [resident, own] = ["VmRSS", "RssAnon"].map(|key| daemon.memory_kib(key));
        let (mb, commands) = (written(), node.commands().len());
        println!(
            "{count} VMs after {minutes:>2} minutes: {resident} KiB resident, {own} KiB without files, {commands} commands, \
             {mb:.2} MB written"
        );
    }
    let a_day = written() * 24.0;
    assert!(daemon.stop().success());
    let saved = fs::metadata(disk.path().join("memory.json")).unwrap().len();
    let a_day = a_day + (saved * SAVES_A_DAY) as f64 / 1e6;
    println!("{a_day:.1} MB a day");
}

/// A VM whose CPU load changes all the time, and whose need of memory has a peak every 40 to 90 minutes.
fn busy_vm(number: u32) -> Vm {
    let wave = |low, high, period_s, duty| Curve::Square(Square { low, high, period_s, duty });
    let spread = f64::from(number % 100);
    let vm = Vm::new(1000 + number).cores(4).vcpus(1).memory(8192).balloon(4096);
    vm.cpu(wave(0.4, 1.9, 60.0 + 30.0 * spread, 0.1)).uses_memory(wave(
        1500.0,
        3000.0,
        2400.0 + 30.0 * spread,
        0.05,
    ))
}

/// Gives a node capacity for `count` VMs with two vCPUs.
fn large(count: u32) -> impl FnOnce(&mut Scenario) {
    move |scenario| {
        scenario.node.cpus = (2 * count).max(64);
        scenario.node.memory_mib = 16 << 20;
        scenario.node.update_ms = 1000;
    }
}

/// A node with `count` VMs whose sizes fit their needs.
fn node_with(count: u32, guests: Guests) -> Node {
    let used = match guests {
        Guests::Calm | Guests::Fixed | Guests::Unmanaged => 1500.0,
        Guests::Tight => 3600.0,
    };
    // The counters of the simulated node rise in steps, so one sample can contain two of them, and more if the simulator is
    // late with thousands of VMs. These must not fill both vCPUs.
    let cores = if count > 1000 { 0.2 } else { 0.9 };
    let vms = (0..count).map(|i| {
        let vm = Vm::new(1000 + i).cores(4).vcpus(2).memory(4096);
        let vm = match guests {
            Guests::Calm | Guests::Tight => vm,
            Guests::Fixed => vm.cores(2).without("vcpus").without("hotplug"),
            Guests::Unmanaged => vm.without("tags"),
        };
        // With a balloon below its memory, the VM would start small and grow.
        vm.balloon(4096).cpu(cores).uses_memory(used)
    });
    Node::shaped(large(count), vms)
}

/// Runs the daemon on a node with `count` VMs and prints a line. Returns the CPU time of a tick.
fn measure(count: u32, guests: Guests, beside: Beside) -> Duration {
    let node = node_with(count, guests);
    let export = match beside {
        Beside::Export => "metrics: {textfile: true, pve_servers: true}\n",
        Beside::Nothing | Beside::Flood => "",
    };
    node.write_config(&format!("check_interval: 1s\n{export}"));
    node.write("var/lib/prometheus/node-exporter/empty", "");
    let server = "influxdb: db\n\tserver 127.0.0.1\n\tport 9\n";
    node.write("etc/pve/status.cfg", server);
    let daemon = node.daemon();
    let ticks = || daemon.state_file().map_or(0, |state| figure(&state, "/ticks/count"));
    let wait_for = |tick| {
        eventually_within(Duration::from_secs(600), "the agent decides", || {
            pause(Duration::from_millis(200));
            ticks() >= tick
        });
    };
    wait_for(WARM_UP);
    let socket = node.path("run/vm-autoscale/api.sock");
    if beside == Beside::Flood {
        node.write("var/lib/pve-sim/pvedaemon", "silent");
    }
    let is_over = AtomicBool::new(false);
    let [first, last, cpu, grown] = thread::scope(|scope| {
        match beside {
            Beside::Nothing => {}
            Beside::Export => {
                scope.spawn(|| follow(&socket, &is_over));
            }
            Beside::Flood => {
                for client in 0..CLIENTS {
                    let (socket, is_over) = (&socket, &is_over);
                    scope.spawn(move || flood(socket, client, is_over));
                }
            }
        }
        let (first, cpu, written) = (ticks(), cpu_time(&daemon), log_size(&node));
        wait_for(first + TICKS);
        let figures = [
            first,
            ticks(),
            (cpu_time(&daemon) - cpu).as_micros() as u64,
            log_size(&node) - written,
        ];
        is_over.store(true, Ordering::Relaxed);
        figures
    });
    let cpu = Duration::from_micros(cpu);
    let state = daemon.state_file().unwrap();
    // An agent that cannot decide would be cheap.
    let is_measured = |vm: &&serde_json::Value| vm["cpu"]["need"].is_number();
    let judged = state["vms"].as_array().unwrap().iter().filter(is_measured).count();
    if (judged < count as usize && guests != Guests::Unmanaged) || state["problems"].is_array() {
        println!(
            "{judged} of {count} VMs are measured; first problem: {}",
            state["problems"][0]["why"]
        );
    }
    let resident = daemon.memory_kib("VmRSS") / 1024;
    assert!(daemon.stop().success());
    let saved = fs::metadata(node.path("var/lib/vm-autoscale/memory.json")).unwrap().len();
    let a_day = saved * SAVES_A_DAY + grown * 86_400 / (last - first);
    let per_tick = cpu / (last - first) as u32;
    let milliseconds = |pointer| {
        let seconds = state["agent"]["figures"].pointer(pointer);
        seconds.and_then(serde_json::Value::as_f64).unwrap_or(0.0) * 1000.0
    };
    println!(
        "{count:>6} {:>6} {:>7}  {per_tick:>12.2?} {:>11.1?}  {:>6.1} ms {:>6.1} ms {:>7}  {resident:>5} MiB  {:>10.1}  {:>9}",
        match guests {
            Guests::Calm => "calm",
            Guests::Tight => "tight",
            Guests::Fixed => "fixed",
            Guests::Unmanaged => "other",
        },
        match beside {
            Beside::Nothing => "-",
            Beside::Export => "export",
            Beside::Flood => "flood",
        },
        per_tick / count.max(1),
        milliseconds("/ticks/mean"),
        milliseconds("/ticks/longest"),
        figure(&state, "/ticks/missed"),
        a_day as f64 / 1e6,
        node.commands().len(),
    );
    per_tick
}

/// Reads the event stream until the measurement is over.
fn follow(socket: &Path, is_over: &AtomicBool) {
    let mut stream = UnixStream::connect(socket).unwrap();
    stream.write_all(b"GET /api/v1/events/stream HTTP/1.1\r\nHost: h\r\n\r\n").unwrap();
    // Each tick sends an event, so the read ends.
    let mut part = [0; 4096];
    while !is_over.load(Ordering::Relaxed) && stream.read(&mut part).unwrap() > 0 {}
}

/// Requests the whole state repeatedly: as root, or as a user whose permissions pvedaemon must confirm.
fn flood(socket: &Path, client: usize, is_over: &AtomicBool) {
    let user =
        "X-Forwarded-For: 203.0.113.9\r\nCookie: PVEAuthCookie=PVE:alice@pve:6B0E1F5E::c2ln\r\n";
    let header = if client.is_multiple_of(2) { "" } else { user };
    let request = format!("GET /api/v1/node HTTP/1.1\r\nHost: h\r\n{header}\r\n");
    while !is_over.load(Ordering::Relaxed) {
        let mut stream = UnixStream::connect(socket).unwrap();
        // If there are too many connections, the server closes one before it has read the request.
        let _ = stream.write_all(request.as_bytes());
        let _ = copy(&mut stream, &mut sink());
    }
}

/// One of the agent's statistics.
fn figure(state: &serde_json::Value, pointer: &str) -> u64 {
    let figures = &state["agent"]["figures"];
    figures.pointer(pointer).and_then(serde_json::Value::as_u64).unwrap_or(0)
}

/// The total CPU time of the daemon. /proc counts in steps of 10 ms, and an empty node uses about 50 ms in a run.
fn cpu_time(daemon: &Daemon) -> Duration {
    let clock = clock_getcpuclockid(Pid::from_raw(daemon.pid() as i32));
    clock.unwrap().now().unwrap().into()
}

/// The size of the files to which the agent appends: events, changes of the learned state, and notifications.
fn log_size(node: &Node) -> u64 {
    let files = ["history.jsonl", "memory.log", "spool/notify.jsonl"];
    let size = |file: &&str| fs::metadata(node.path("var/lib/vm-autoscale").join(file)).ok();
    files.iter().filter_map(size).map(|file| file.len()).sum()
}
