//! The CPU time for watching guests that can grow. The share of QEMU is measured by sending the agent's requests to a real one.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write, copy, sink};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;
use serde_json::Value;
use vm_autoscale_support::scenario::Curve;
use vm_autoscale_support::{eventually, pause};

use crate::{Guests, fill, for_each, growing};

const BUSY_VMS: u32 = 10;
const MEASURED_FOR: Duration = Duration::from_secs(30);
/// The number of visits that the real QEMU gets, as a sample of all.
const REPLAYED: usize = 200;
const SCRAPES: u32 = 20;

/// What an agent has done in the measured time.
struct Sample {
    seconds: f64,
    cpu_time: Duration,
    mib: u64,
    visits: Vec<Vec<Value>>,
}

pub(super) fn run(agents: &[PathBuf]) {
    println!("a scrape of node_exporter: {:.1?}", cost_of_a_scrape());
    compare(agents, Guests::of_4_gib(100, 2), &[false, true]);
    compare(agents, Guests::of_4_gib(100, 8), &[false]);
}

pub(super) fn run_mixed(agents: &[PathBuf]) {
    let guests = Guests { containers: 300, ..Guests::of_4_gib(50, 2) };
    compare(agents, guests, &[false, true]);
}

/// Prints the costs of the `agents` in each of the `phases`, which says whether ten VMs and all containers are busy.
fn compare(agents: &[PathBuf], guests: Guests, phases: &[bool]) {
    println!("{guests:?}");
    let samples = for_each(agents, |agent| measure(agent, guests, phases));
    for (agent, samples) in agents.iter().zip(samples) {
        for (is_busy, sample) in phases.iter().zip(samples) {
            let of_agent = sample.cpu_time.as_secs_f64() / sample.seconds * 1000.0;
            let rate = sample.visits.len() as f64 / sample.seconds;
            let of_qemu = cost_of_a_visit(&sample.visits).as_secs_f64() * rate * 1000.0;
            println!(
                "{}, {}: {:.1} % of a core; the agent {of_agent:.1} ms a second and {} MiB; QEMU {of_qemu:.1} ms for {rate:.1} visits",
                agent.display(),
                if *is_busy { "busy" } else { "idle" },
                (of_agent + of_qemu) / 10.0,
                sample.mib,
            );
        }
    }
}

fn measure(agent: &Path, guests: Guests, phases: &[bool]) -> Vec<Sample> {
    let node = growing(agent, guests, 200);
    let busy_vms = 101..101 + BUSY_VMS;
    fill(&node, busy_vms.clone(), 70);
    let daemon = node.daemon_of(agent);
    pause(Duration::from_secs(30));
    let sample = |is_busy: &bool| {
        if *is_busy {
            for id in busy_vms.clone() {
                node.set_load(id, |load| load.cpu = Curve::Constant(1.5));
            }
            for id in 501..501 + guests.containers {
                node.load_ct(id, |load| load.cpu = Curve::Constant(0.5));
            }
        }
        pause(Duration::from_secs(10));
        let began = Instant::now();
        let before = cpu_time(daemon.pid());
        let requests = node.monitor_requests(|| pause(MEASURED_FOR));
        Sample {
            seconds: began.elapsed().as_secs_f64(),
            cpu_time: cpu_time(daemon.pid()) - before,
            mib: daemon.memory_kib("VmRSS") / 1024,
            visits: visits(requests),
        }
    };
    phases.iter().map(sample).collect()
}

/// The CPU time of node_exporter for one scrape of this machine.
fn cost_of_a_scrape() -> Duration {
    let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let mut exporter = Command::new("prometheus-node-exporter")
        .arg(format!("--web.listen-address={address}"))
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    eventually("node_exporter listens", || TcpStream::connect(address).is_ok());
    let before = cpu_time(exporter.id());
    for _ in 0..SCRAPES {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
        copy(&mut stream, &mut sink()).unwrap();
        pause(Duration::from_millis(100));
    }
    let used = cpu_time(exporter.id()) - before;
    exporter.kill().unwrap();
    exporter.wait().unwrap();
    used / SCRAPES
}

fn cpu_time(pid: u32) -> Duration {
    let clock = clock_getcpuclockid(Pid::from_raw(pid as i32));
    clock.unwrap().now().unwrap().into()
}

/// The requests of each connection.
fn visits(requests: Vec<(u32, Value)>) -> Vec<Vec<Value>> {
    let mut by_vm: BTreeMap<u32, Vec<Vec<Value>>> = BTreeMap::new();
    for (vm, request) in requests {
        let visits = by_vm.entry(vm).or_default();
        if request["execute"] == "qmp_capabilities" {
            visits.push(Vec::new());
        }
        if let Some(visit) = visits.last_mut() {
            visit.push(request);
        }
    }
    by_vm.into_values().flatten().collect()
}

/// The mean CPU time that a QEMU without a guest spends on one of the `visits`.
fn cost_of_a_visit(visits: &[Vec<Value>]) -> Duration {
    let folder = tempfile::tempdir().unwrap();
    let socket = folder.path().join("qmp");
    let devices = "-S -nodefaults -display none -m 128,maxmem=4G -device virtio-balloon-pci,id=balloon0 \
                   -object memory-backend-ram,id=mem,size=1G -device virtio-mem-pci,id=vmas,memdev=mem -qmp";
    let mut qemu = Command::new("qemu-system-x86_64")
        .args(devices.split(' '))
        .arg(format!("unix:{},server=on,wait=off", socket.display()))
        .spawn()
        .unwrap();
    eventually("QEMU has its monitor", || socket.exists());
    pause(Duration::from_secs(1));

    let before = cpu_time(qemu.id());
    for index in 0..REPLAYED {
        // A QEMU that has slept needs longer than one with warm caches.
        pause(Duration::from_millis(20));
        let mut monitor = BufReader::new(UnixStream::connect(&socket).unwrap());
        monitor.read_line(&mut String::new()).unwrap();
        for request in &visits[index * visits.len() / REPLAYED] {
            let line = format!("{request}\n");
            monitor.get_mut().write_all(line.as_bytes()).unwrap();
            let mut answer = String::new();
            monitor.read_line(&mut answer).unwrap();
            assert!(answer.contains("\"return\""), "{request}: {answer}");
        }
    }
    let used = cpu_time(qemu.id()) - before;
    qemu.kill().unwrap();
    qemu.wait().unwrap();
    used / REPLAYED as u32
}
