//! Tests with Debian's qemu-guest-agent in the guest. Unpack that package into `target/guest`, beside the kernel.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use vm_autoscale_host::paths::Layout;
use vm_autoscale_pve::guest_agent::{GuestAgentError, GuestAgents};

use crate::guests::{booted, eventually};
use crate::support::guest::{Serial, turn};
use crate::support::{Node, QUICK, Vm};

/// Starts the guest agent anew.
fn start_agent(guest: &mut Serial, options: &str) {
    assert_eq!(guest.run("ls /bin/qemu-ga"), "/bin/qemu-ga", "qemu-guest-agent is not unpacked");
    guest.run("killall -9 qemu-ga; insmod /modules/virtio_console.ko; sleep 2");
    guest.run(&format!("qemu-ga -p /dev/vport*p1 -t /tmp {options} >/tmp/agent 2>&1 &"));
    eventually("the guest agent has opened its port", || open_files(guest).contains("vport"));
}

fn open_files(guest: &mut Serial) -> String {
    guest.run("ls -l /proc/$(pidof qemu-ga)/fd")
}

#[test]
#[ignore = "needs QEMU, busybox, cpio, and a kernel and qemu-guest-agent in target/guest"]
fn report_gets_the_need_of_a_vm_without_a_balloon_from_its_guest_agent() {
    let turn = turn();
    let vm = Vm::new(101).without_hotplug().cores(1).memory(1024);
    let (node, mut guest) = booted(vm.balloon(0).set("agent", 1).real(&turn));
    let memory = || {
        node.agent(["report", "--guest-agent", "--output-format", "json"])
            .json()["guests"][0]["memory"]
            .clone()
    };
    assert!(memory().to_string().contains("does not answer"));

    start_agent(&mut guest, "");
    guest.run("dd if=/dev/zero of=/ram/used bs=1M count=200; killall -STOP qemu-ga");
    assert!(memory().to_string().contains("does not answer"));
    guest.run("killall -CONT qemu-ga");
    let expected = (1024 - guest.meminfo("MemAvailable")) as f64;
    eventually("the need is that of the guest's own /proc", || {
        memory()["peak"].as_f64().is_some_and(|need| (need - expected).abs() < 32.0)
    });
    assert!(!open_files(&mut guest).contains("meminfo"));

    start_agent(&mut guest, "-b guest-file-close");
    eventually("the blocked command is named", || {
        memory().to_string().contains("does not allow guest-file-close")
    });
    assert!(!open_files(&mut guest).contains("meminfo"));
}

#[test]
#[ignore = "needs QEMU, busybox, cpio, and a kernel and qemu-guest-agent in target/guest"]
fn a_guest_without_a_udev_rule_uses_plugged_vcpus_and_dimms() {
    let turn = turn();
    let vm = Vm::new(101).cores(16).memory(1024).without("balloon");
    let (node, mut guest) = booted(vm.set("agent", 1).real(&turn));
    guest.run(
        "touch /tmp/ignore-vcpus; echo offline >/sys/devices/system/memory/auto_online_blocks",
    );
    start_agent(&mut guest, "");
    let before = guest.meminfo("MemTotal");
    // A DIMM that is offline before the agent starts, as after a boot.
    node.qm(["set", "101", "--memory", "1536"]).succeeded();
    eventually("the DIMM is offline", || {
        guest.run("cat /sys/devices/system/memory/memory*/state").contains("offline")
    });

    node.write_config(&format!("{QUICK}    guest_agent: online\n    cpu: {{max: 2}}\n    memory: {{max: 2GiB, method: dimm}}\n"));
    let daemon = node.daemon();
    eventually("the DIMM is online", || guest.meminfo("MemTotal") >= before + 500);
    node.agent(["hint", "101", "--cpu", "2", "--memory", "2GiB"]).succeeded();
    eventually("the guest uses what the agent has plugged", || {
        guest.cpus() == 2 && guest.meminfo("MemTotal") >= before + 1000
    });
    println!("{}", daemon.log());
    daemon.stop();
}

/// Pings the guest agent by the rules of Proxmox VE (QMPClient.pm: mux_input). Returns the number of late answers that it has
/// skipped, or the number at which it fails.
fn ping_as_proxmox(node: &Node) -> Result<usize, u64> {
    const OWN: u64 = 30_001;
    let stream = UnixStream::connect(node.path("run/qemu-server/101.qga")).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let sync = serde_json::json!({"execute": "guest-sync-delimited", "arguments": {"id": OWN}});
    let request = format!("{sync}\n{{\"execute\": \"guest-ping\", \"arguments\": {{}}}}\n");
    (&stream).write_all(request.as_bytes()).unwrap();
    let mut lines = BufReader::new(&stream).split(b'\n').map(Result::unwrap);
    let mut skipped = 0;
    loop {
        let sync = lines.find(|line| line.contains(&0xFF)).unwrap();
        let sync = sync.rsplit(|byte| *byte == 0xFF).next().unwrap();
        let number =
            serde_json::from_slice::<serde_json::Value>(sync).unwrap()["return"].as_u64().unwrap();
        let answer = lines.next().unwrap();
        match number {
            OWN => return Ok(skipped),
            _ if number > OWN || answer.contains(&0xFF) => return Err(number),
            _ => skipped += 1,
        }
    }
}

#[test]
#[ignore = "needs QEMU, busybox, cpio, and a kernel and qemu-guest-agent in target/guest"]
fn a_stalled_guest_agent_costs_proxmox_no_ping_and_its_late_answer_is_collected() {
    let turn = turn();
    let vm = Vm::new(101).without_hotplug().cores(1).memory(512);
    let (node, mut guest) = booted(vm.balloon(0).set("agent", 1).real(&turn));
    start_agent(&mut guest, "");
    // The command ends before the guest agent continues.
    for _ in 0..3 {
        guest.run("killall -STOP qemu-ga");
        let report = node.agent(["report", "--guest-agent", "--output-format", "json"]);
        assert!(report.stdout.contains("does not answer"), "{report:?}");
        guest.run("killall -CONT qemu-ga; sleep 1");
        println!("late answers that Proxmox VE skips: {}", ping_as_proxmox(&node).unwrap());
    }

    let runtime = tokio::runtime::Runtime::new().unwrap();
    let agents = GuestAgents::new(Layout::new(node.root()), "pve1".parse().unwrap());
    guest.run("killall -STOP qemu-ga");
    let need = runtime.block_on(agents.memory_need("101".parse().unwrap()));
    assert_eq!(need, Err(GuestAgentError::Silent));
    guest.run("killall -CONT qemu-ga; sleep 1");
    eventually("qemu-ga is idle again", || {
        let ticks = "cut -d' ' -f14,15 /proc/$(pidof qemu-ga)/stat";
        let both = guest.run(&format!("{ticks}; sleep 1; {ticks}"));
        let sum = |line: &str| {
            line.split_whitespace().map(|ticks| ticks.parse::<u64>().unwrap()).sum::<u64>()
        };
        matches!(Vec::from_iter(both.lines().map(sum))[..], [before, after] if after - before < 10)
    });
    assert_eq!(ping_as_proxmox(&node), Ok(0));
}
