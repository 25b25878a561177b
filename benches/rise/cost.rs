//! The CPU time for watching 100 VMs that can grow. The share of QEMU is measured by sending the agent's requests to a real one.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use nix::time::clock_getcpuclockid;
use nix::unistd::Pid;
use serde_json::Value;
use vm_autoscale_support::scenario::Curve;
use vm_autoscale_support::{eventually, pause};

use crate::growing;

const VMS: u32 = 100;
const BUSY_VMS: u32 = 10;
const MEASURED_FOR: Duration = Duration::from_secs(30);
/// The number of visits that the real QEMU gets, as a sample of all.
const REPLAYED: usize = 300;

pub(super) fn run(agents: &[PathBuf]) {
    for agent in agents {
        println!("{}", agent.display());
        let node = growing(agent, 101..101 + VMS, 4096, 100);
        for id in 101..101 + BUSY_VMS {
            // 70 % full.
            node.set_load(id, |load| load.memory_mib = Curve::Constant(2500.0));
        }
        pause(Duration::from_secs(3));
        let daemon = node.daemon_of(agent);
        pause(Duration::from_secs(50));
        for busy in [0, BUSY_VMS] {
            for id in 101..101 + busy {
                node.set_load(id, |load| load.cpu = Curve::Constant(1.5));
            }
            pause(Duration::from_secs(15));
            let began = Instant::now();
            let before = cpu_time(daemon.pid());
            let requests = node.monitor_requests(|| pause(MEASURED_FOR));
            let seconds = began.elapsed().as_secs_f64();
            let of_agent = (cpu_time(daemon.pid()) - before).as_secs_f64() / seconds * 1000.0;

            let visits = visits(requests);
            let rate = visits.len() as f64 / seconds;
            let of_qemu = cost_of_a_visit(&visits).as_secs_f64() * rate * 1000.0;
            println!(
                "{busy} busy: {:.1} % of a core; the agent {of_agent:.1} ms a second and {} MiB; QEMU {of_qemu:.1} ms for {rate:.1} visits",
                (of_agent + of_qemu) / 10.0,
                daemon.memory_kib("VmRSS") / 1024,
            );
        }
    }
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
