//! The tick waits for nothing: not for files of a process, not for /etc/pve, not for `qm`.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::time::Duration;

use nix::sys::stat::Mode;
use nix::unistd::mkfifo;
use serde_json::Value;

use super::support::command::Command;
use super::support::container::Ct;
use super::support::scenario::Scenario;
use super::support::{Daemon, Node, QUICK, Vm, eventually, library};
use super::{code, log_of, resource_state};

/// Replaces a file with a pipe that has no writer, so a process that opens it for reading blocks.
pub(super) fn hang(path: &Path) {
    let pipe = path.with_extension("pipe");
    mkfifo(&pipe, Mode::S_IRWXU).unwrap();
    fs::rename(pipe, path).unwrap();
}

/// The command line of a VM's QEMU hangs, as it does while the process is stuck in the kernel.
pub(super) fn hang_process(node: &Node, vm: u32) {
    let pid = node.read(&format!("run/qemu-server/{vm}.pid"));
    hang(&node.path(&format!("proc/{}/cmdline", pid.trim())));
}

/// One of the agent's own figures.
fn figure(daemon: &Daemon, pointer: &str) -> Value {
    let state = daemon.state().unwrap_or_default();
    let figures = state["agent"]["figures"].pointer(pointer);
    figures.cloned().unwrap_or_default()
}

fn decides_on(daemon: &Daemon) {
    let ticks = || figure(daemon, "/ticks/count").as_u64();
    let before = ticks();
    eventually("the agent goes on deciding", || ticks() > before.map(|ticks| ticks + 2));
}

pub(super) fn busy(vm: u32) -> Vm {
    Vm::new(vm).cores(4).vcpus(1).cpu(4.0)
}

#[test]
fn the_guests_of_a_booting_node_do_not_wait_for_an_agent_that_hangs() {
    let node = Node::with([busy(101)]);
    node.write_config(QUICK);
    let socket = node.path("notify");
    let systemd = UnixDatagram::bind(&socket).unwrap();
    systemd.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    node.write("lock-hangs", "");
    let _daemon = node.daemon_where([
        ("NOTIFY_SOCKET", socket),
        ("LD_PRELOAD", library("hanging", node.root())),
        ("LIMIT_HANGS", node.path("lock-hangs")),
        ("LIMIT_FILE", "run/vm-autoscale/lock".into()),
    ]);
    let mut message = [0; 64];
    let length = systemd.recv(&mut message).unwrap();
    assert_eq!(&message[..length], b"READY=1", "the watchdog is not notified");
}

#[test]
fn a_process_whose_files_hang_costs_its_own_vm_alone() {
    let node = Node::with([busy(101), busy(102), busy(103).without("tags")]);
    hang_process(&node, 102);
    hang_process(&node, 103);
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("VM 101 has 4 vCPUs", || node.vm(101).vcpus == 4);
    eventually("VM 102 is left alone", || code(&daemon, 102, "cpu") == "unreadable");
    decides_on(&daemon);
    // A read that is only slow is also counted for a moment.
    eventually("both processes are counted, and no other", || {
        let screen = node.agent(["status", "--agent"]).succeeded().stdout;
        screen.contains("the process files of 2 VMs")
    });
    assert!(log_of(&node, daemon).contains("stopped: SIGTERM"));
}

#[test]
fn a_vm_grows_while_the_files_of_120_others_hang() {
    let stuck = 101..=220;
    let vms = stuck.clone().map(Vm::new).chain([busy(221)]);
    let large = |scenario: &mut Scenario| {
        (scenario.node.cpus, scenario.node.memory_mib) = (1024, 1 << 20);
        scenario.node.update_ms = 250;
    };
    let node = Node::shaped(large, vms);
    stuck.for_each(|vm| hang_process(&node, vm));
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("VM 221 has 4 vCPUs", || node.vm(221).vcpus == 4);
    eventually("the processes are counted", || figure(&daemon, "/silent/processes") == 120);
    assert!(log_of(&node, daemon).contains("stopped: SIGTERM"));
}

#[test]
fn four_hanging_commands_keep_no_vm_waiting_and_nothing_old_is_carried_out() {
    let calm = [105, 106].map(|vm| busy(vm).cpu(0.1));
    let vms = (101..=104).map(busy).chain(calm);
    let node = Node::shaped(|scenario| scenario.node.cpus = 64, vms);
    // A return of memory needs no slot.
    node.write_config(&format!("{QUICK}    memory: {{method: off}}\n"));
    let hanging = (101..=104).map(|vm| format!("- {{command: qm, args: set {vm}, do: hang}}\n"));
    node.faults(&hanging.collect::<String>());
    let daemon = node.daemon();
    // A VM that was busy from the start could take the slot for urgent changes before VM 104.
    eventually("four commands hang", || node.fired().lines().count() >= 4);
    for vm in [105, 106] {
        node.set_load(vm, |load| load.cpu = 4.0.into());
    }
    eventually("VM 105 waits for a slot", || code(&daemon, 105, "cpu") == "waits_for_slot");
    // The admin opts the VM out while it waits.
    node.set_conf(105, "tags", None);
    eventually("VM 106 has 4 vCPUs", || node.vm(106).vcpus == 4);
    let of_vm_105 = |argv: &Vec<String>| argv.iter().any(|word| word == "105");
    assert!(!node.commands_but_checks().iter().any(of_vm_105), "{:?}", node.commands());
    eventually("the four that hang give their slots back", || {
        figure(&daemon, "/slots/waiting") == 4
    });
    // The agent stops without waiting for the commands that hang.
    let log = log_of(&node, daemon);
    assert!(log.contains("VM 101: `qm` has not ended"), "{log}");
    assert!(log.contains("stopped: SIGTERM"), "{log}");
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn while_etc_pve_hangs_the_agent_goes_on_and_every_command_ends() {
    let node = Node::with([busy(101)]);
    node.write_config("check_interval: 1s\nprofiles:\n  default: {mode: observe}\n");
    let daemon = node.daemon();
    eventually("the agent watches", || !code(&daemon, 101, "cpu").is_empty());
    hang(&node.path("etc/pve/.members"));
    eventually("the agent knows", || figure(&daemon, "/silent/etc_pve") == true);
    decides_on(&daemon);
    assert!(!resource_state(&daemon, 101, "cpu").is_null());
    for words in [
        "doctor",
        "doctor 101",
        "status --cluster",
        "prepare 101",
        "notify-test",
        "backtest --vm 101",
        "release 101 --offline",
        "release --all",
        "pause --cluster --offline",
    ] {
        let run = node.agent(words.split(' '));
        assert_eq!(run.code, Some(1), "{words}: {run:?}");
        assert!(run.stderr.contains("has not answered for 3 s"), "{words}: {run:?}");
    }
    let checked = node.agent(["check-config"]).succeeded();
    assert!(checked.stderr.contains("without the cluster's settings"), "{checked:?}");
    for words in ["release 101", "prepare 101 --yes", "pause --cluster"] {
        let run = node.agent(words.split(' '));
        assert!(matches!(run.code, Some(0 | 1 | 3)), "{words}: {run:?}");
    }
    // The pause of the node needs only its own disk, also while a command for the cluster hangs.
    hang(&node.path("etc/pve/vm-autoscale/pause"));
    let run = node.agent(["resume"]);
    assert!(run.stderr.contains("the node has no pause now"), "{run:?}");
    node.agent(["pause"]).succeeded();
    assert!(daemon.stop().success());
}

#[test]
fn the_attempts_to_release_a_vm_whose_process_hangs_occupy_one_thread() {
    let node = Node::with([Vm::new(101), Vm::new(102)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    decides_on(&daemon);
    hang_process(&node, 101);
    let waiting_threads = || {
        let tasks = fs::read_dir(format!("/proc/{}/task", daemon.pid())).unwrap();
        let waits = |task: &fs::DirEntry| {
            fs::read_to_string(task.path().join("wchan"))
                .is_ok_and(|place| place == "wait_for_partner" || place == "fifo_open")
        };
        tasks.flatten().filter(waits).count()
    };
    let release = || node.agent(["release", "101"]);
    assert!(!release().stdout.contains("released"));
    let after_one = waiting_threads();
    assert!(after_one > 0, "the kernel shows no thread that waits");
    release();
    release();
    assert!(waiting_threads() <= after_one + 1, "one more for the tick");
    node.agent(["release", "102"]).succeeded();
}

#[test]
fn vms_grow_and_the_agent_stops_while_each_write_to_the_disk_and_the_log_hangs() {
    let node = Node::with([Vm::new(101).cores(4).vcpus(1), busy(102)]);
    node.write_config(QUICK);
    let flags = ["disk-hangs", "log-hangs"].map(|flag| node.path(flag));
    let daemon = node.daemon_where([
        ("LD_PRELOAD", &library("hanging", node.root())),
        ("DISK_HANGS", &flags[0]),
        ("LOG_HANGS", &flags[1]),
    ]);
    decides_on(&daemon);
    flags.iter().for_each(|flag| fs::write(flag, "").unwrap());
    node.set_load(101, |load| load.cpu = 4.0.into());
    eventually("both VMs have 4 vCPUs", || node.vm(101).vcpus == 4 && node.vm(102).vcpus == 4);
    eventually("both kinds of writes hang", || {
        flags.iter().all(|flag| flag.metadata().unwrap().len() > 0)
    });
    decides_on(&daemon);
    // The stop reads this directory.
    fs::create_dir_all(node.path("var/lib/vm-autoscale/lowered")).unwrap();
    hang(&node.path("var/lib/vm-autoscale/lowered/200"));
    assert!(daemon.stop().success());
}

#[test]
fn an_order_that_cannot_be_removed_is_answered_once() {
    let node = Node::with([Vm::new(101).without("tags"), Vm::new(102)]);
    node.write_config(QUICK);
    node.write("etc/pve/vm-autoscale/releases/101.json/in-the-way", "");
    let daemon = node.daemon();
    daemon.says("is not managed");
    decides_on(&daemon);
    decides_on(&daemon);
    let log = log_of(&node, daemon);
    assert_eq!(log.matches("is not managed").count(), 1, "{log}");
}

#[test]
fn the_api_answers_while_the_control_groups_of_changing_containers_hang() {
    let containers = 200..203;
    let shape = |scenario: &mut Scenario| {
        for id in containers.clone() {
            let ct = Ct::new(id).set("cores", 4).set("cpulimit", 1);
            ct.uses(3.5, 300.0).on(scenario);
        }
    };
    let node = Node::shaped(shape, [Vm::new(101).cores(4).vcpus(1)]);
    node.write_config(QUICK);
    node.faults("- {command: pct, args: set, do: delay, seconds: 5}\n");
    let daemon = node.daemon();
    eventually("all changes have begun", || node.fired().lines().count() >= 3);
    let files = containers.map(|id| format!("sys/fs/cgroup/lxc/{id}/cpu.max"));
    let files: Vec<_> = files.map(Into::into).collect();
    node.control(&Command::LeaveAlone { files: files.clone() });
    files.iter().for_each(|file| hang(&node.root().join(file)));
    daemon.says("no answer within 10 s");
    node.set_load(101, |load| load.cpu = 4.0.into());
    eventually("VM 101 has 4 vCPUs", || node.vm(101).vcpus == 4);
    node.agent(["pause"]).succeeded();
}

#[test]
fn files_of_a_gigabyte_are_not_read_into_memory() {
    let node = Node::with([busy(101)]);
    node.write_config(QUICK);
    let data = node.path("var/lib/vm-autoscale");
    fs::create_dir_all(data.join("spool")).unwrap();
    for name in ["pause.json", "memory.json", "spool/notify.jsonl", "releases/101.json"] {
        fs::create_dir_all(data.join(name).parent().unwrap()).unwrap();
        let file = fs::File::create(data.join(name)).unwrap();
        file.set_len(1 << 30).unwrap();
    }
    let daemon = node.daemon();
    eventually("a file that nobody can read is a pause all the same", || {
        code(&daemon, 101, "cpu") == "paused"
    });
    decides_on(&daemon);
    let highest = fs::read_to_string(format!("/proc/{}/status", daemon.pid())).unwrap();
    let highest = highest.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kib: u64 = highest.unwrap().trim().trim_end_matches(" kB").parse().unwrap();
    assert!(kib < 150 << 10, "{kib} KiB");
}

#[test]
fn the_metrics_answer_while_the_history_hangs() {
    let node = Node::with([Vm::new(101)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("the agent watches", || !code(&daemon, 101, "cpu").is_empty());
    hang(&node.path("var/lib/vm-autoscale/history.jsonl"));
    for _ in 0..2 {
        assert!(node.agent(["metrics"]).succeeded().stdout.contains("qemu/101"));
    }
}
