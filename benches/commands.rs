//! The time of each command and route on a simulated node with many guests that can grow.
//!
//! `cargo bench --workspace --profile quick --bench commands -- GUESTS [PROGRAM]`. `PROGRAM` is another build of `vm-autoscale`.

#![allow(clippy::unwrap_used, reason = "a figure that cannot be taken ends the benchmark")]

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;
use vm_autoscale_support::{Node, Vm, eventually_within, pause, programs};

const FILE: &str = "\
select: {vms: [\"100-9999\"]}
profiles: {default: {cpu: {max: 200%}, memory: {max: 200%}}}
";
/// A command that takes longer is ended.
const LIMIT: Duration = Duration::from_secs(300);

const READING: [&str; 16] = [
    "status",
    "status --cluster",
    "explain 101",
    "history",
    "trends 101",
    "ledger",
    "metrics",
    "check-config",
    "limits 101",
    "doctor",
    "doctor 101",
    "report",
    "report 101",
    "rightsize --all",
    "prepare --all",
    "backtest --all",
];
const ROUTES: [&str; 12] = [
    "/metrics",
    "/api/v1/node",
    "/api/v1/guests",
    "/api/v1/guests/qemu/101",
    "/api/v1/events",
    "/api/v1/recommendations",
    "/api/v1/ledger",
    "/api/v1/config",
    "/api/v1/cluster",
    "/api/v1/report",
    "/api/v1/overview",
    "/api/v1/doctor",
];
const CHANGING: [&str; 5] =
    ["hint 101 --cpu 2", "pause", "resume", "manage --all", "release --all --undo-prepare"];

fn main() {
    let mut words = std::env::args().skip(1).filter(|word| word != "--bench");
    let guests: u32 = words.next().map_or(100, |count| count.parse().unwrap());
    let agent = words.next().map_or_else(programs::agent, PathBuf::from);
    let ids = 101..101 + guests;
    let vm = |id: u32| {
        let vm = Vm::stock(id).cores(1 + id % 4).memory(2048 << (id % 3));
        vm.cpu(0.02).stopped()
    };
    let node = Node::shaped(
        |scenario| {
            scenario.node.cpus = 256;
            scenario.node.memory_mib = 16 << 20;
            scenario.node.update_ms = 1000;
        },
        ids.clone().map(vm),
    );
    node.write_config(FILE);
    let daemon = node.daemon_of(&agent);
    daemon.eventually("the agent runs", |_| true);
    time_command(&node, &agent, "prepare --all --yes");
    let qm = node.path("usr/sbin/qm");
    for some in Vec::from_iter(ids).chunks(25) {
        let start = |id: &u32| Command::new(&qm).args(["start", &id.to_string()]).spawn().unwrap();
        for mut started in Vec::from_iter(some.iter().map(start)) {
            assert!(started.wait().unwrap().success());
        }
    }
    // The guests boot, and the agent tests their devices.
    pause(Duration::from_secs(40));
    eventually_within(LIMIT, "the agent decides", || daemon.log().contains("can reach"));

    for command in READING {
        time_command(&node, &agent, command);
    }
    for route in ROUTES {
        time_route(&node, route);
    }
    for command in CHANGING {
        time_command(&node, &agent, command);
    }
}

fn time_command(node: &Node, agent: &Path, words: &str) {
    let mut command = Command::new(agent);
    command.arg("--root").arg(node.root()).args(words.split(' '));
    let began = Instant::now();
    let mut child = command.stdout(Stdio::null()).spawn().unwrap();
    let pid = Pid::from_raw(child.id() as i32);
    let ended = || {
        waitid(Id::Pid(pid), WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT | WaitPidFlag::WNOHANG)
            .unwrap()
    };
    while ended() == WaitStatus::StillAlive {
        if began.elapsed() > LIMIT {
            child.kill().unwrap();
        }
        pause(Duration::from_millis(2));
    }
    let took = began.elapsed().as_secs_f64();
    // The clock of a process stays readable until it is reaped, and leaves out the simulator's `qm` and `pvesh`.
    let own = Duration::from(clock_getcpuclockid(pid).unwrap().now().unwrap()).as_secs_f64();
    println!("{took:7.2} s, {own:6.3} s of its own CPU time  {words} ({})", child.wait().unwrap());
}

fn time_route(node: &Node, route: &str) {
    let began = Instant::now();
    let mut socket = UnixStream::connect(node.path("run/vm-autoscale/api.sock")).unwrap();
    write!(socket, "GET {route} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").unwrap();
    let mut answer = String::new();
    socket.read_to_string(&mut answer).unwrap();
    let status = answer.lines().next().unwrap();
    println!("{:7.2} s  GET {route} ({status})", began.elapsed().as_secs_f64());
}
