//! The tick waits for nothing: not for files of a process, not for /etc/pve, not for `qm`.

use std::fs;
use std::path::Path;
use std::thread;

use nix::sys::stat::Mode;
use nix::unistd::mkfifo;
use serde_json::Value;

use super::support::command::Command;
use super::support::scenario::Scenario;
use super::support::{Daemon, Node, QUICK, Vm, eventually};
use super::{code, log_of, resource_state};

/// Replaces a file with a pipe that has no writer, so a process that opens it for reading blocks.
fn hang(path: &Path) {
    let pipe = path.with_extension("pipe");
    mkfifo(&pipe, Mode::S_IRWXU).unwrap();
    fs::rename(pipe, path).unwrap();
}

/// The command line of a VM's QEMU hangs, as it does while the process is stuck in the kernel.
fn hang_process(node: &Node, vm: u32) {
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
    eventually("the agent goes on deciding", || {
        ticks() > before.map(|ticks| ticks + 2)
    });
}

fn busy(vm: u32) -> Vm {
    Vm::new(vm).cores(4).vcpus(1).cpu(4.0)
}

#[test]
fn a_process_whose_files_hang_costs_its_own_vm_alone() {
    let node = Node::with([busy(101), busy(102), busy(103).without("tags")]);
    hang_process(&node, 102);
    hang_process(&node, 103);
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("VM 101 has 4 vCPUs", || node.vm(101).vcpus == 4);
    eventually("VM 102 is left alone", || {
        code(&daemon, 102, "cpu") == "unreadable"
    });
    decides_on(&daemon);
    // A read that is only slow is also counted for a moment.
    eventually("both processes are counted, and no other", || {
        figure(&daemon, "/silent/processes") == 2
    });
    let screen = node.agent(["status", "--agent"]).succeeded().stdout;
    assert!(screen.contains("the process files of 2 VMs"), "{screen}");
    assert!(log_of(&node, daemon).contains("stopped: SIGTERM"));
}

#[test]
fn a_vm_grows_while_the_files_of_120_others_hang() {
    let stuck = 101..=220;
    let vms = stuck.clone().map(Vm::new).chain([busy(221)]);
    let roomy = |scenario: &mut Scenario| {
        (scenario.node.cpus, scenario.node.memory_mib) = (1024, 1 << 20);
        scenario.node.update_ms = 250;
    };
    let node = Node::shaped(roomy, vms);
    stuck.for_each(|vm| hang_process(&node, vm));
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("VM 221 has 4 vCPUs", || node.vm(221).vcpus == 4);
    eventually("the processes are counted", || {
        figure(&daemon, "/silent/processes") == 120
    });
    assert!(log_of(&node, daemon).contains("stopped: SIGTERM"));
}

#[test]
fn four_hanging_commands_keep_no_vm_waiting_and_nothing_old_is_carried_out() {
    let node = Node::with((101..=106).map(busy));
    node.write_config(QUICK);
    let hanging = (101..=104).map(|vm| format!("- {{command: qm, args: set {vm}, do: hang}}\n"));
    node.faults(&hanging.collect::<String>());
    let daemon = node.daemon();
    eventually("VM 105 waits for a slot", || {
        code(&daemon, 105, "cpu") == "waits_for_slot"
    });
    // The admin opts the VM out while it waits.
    node.set_conf(105, "tags", None);
    eventually("VM 106 has 4 vCPUs", || node.vm(106).vcpus == 4);
    let of_vm_105 = |argv: &Vec<String>| argv.iter().any(|word| word == "105");
    assert!(
        !node.commands().iter().any(of_vm_105),
        "{:?}",
        node.commands()
    );
    eventually("the four that hang give their slots back", || {
        figure(&daemon, "/slots/waiting") == 4
    });
    // The agent stops without waiting for the commands that hang.
    let log = log_of(&node, daemon);
    assert!(log.contains("VM 101: `qm` has not ended"), "{log}");
    assert!(log.contains("stopped: SIGTERM"), "{log}");
}

#[test]
fn a_vm_that_opts_out_between_the_decision_and_the_command_is_not_changed() {
    let node = Node::with([busy(101)]);
    node.write_config(QUICK);
    node.faults("- {command: qm, args: config 101, do: delay, seconds: 5}\n");
    let daemon = node.daemon_with(["--verbose"]);
    eventually("the change has begun", || !node.fired().is_empty());
    node.set_conf(101, "tags", None);

    daemon.says("skipped: its tags were changed after the decision");
    assert_eq!(node.vm(101).vcpus, 1);
    assert!(!node.path("etc/pve/vm-autoscale/vms/101.json").exists());
}

#[test]
fn while_etc_pve_hangs_the_agent_goes_on_and_every_command_ends() {
    let node = Node::with([busy(101)]);
    node.write_config("check_interval: 1s\nprofiles:\n  default: {mode: observe}\n");
    let daemon = node.daemon();
    eventually("the agent watches", || {
        !code(&daemon, 101, "cpu").is_empty()
    });
    hang(&node.path("etc/pve/.members"));
    eventually("the agent knows", || {
        figure(&daemon, "/silent/etc_pve") == true
    });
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
        assert!(
            run.stderr.contains("has not answered for 3 s"),
            "{words}: {run:?}"
        );
    }
    let checked = node.agent(["check-config"]).succeeded();
    assert!(
        checked.stderr.contains("without the cluster's settings"),
        "{checked:?}"
    );
    for words in ["release 101", "prepare 101 --yes", "pause --cluster"] {
        let run = node.agent(words.split(' '));
        assert!(matches!(run.code, Some(0 | 1 | 3)), "{words}: {run:?}");
    }
    // The pause of the node needs only its own disk, also while a command for the cluster hangs.
    hang(&node.path("etc/pve/vm-autoscale/pause"));
    let run = node.agent(["resume"]);
    assert!(run.stderr.contains("may still be paused"), "{run:?}");
    node.agent(["pause"]).succeeded();
    assert!(daemon.stop().success());
}

#[test]
fn commands_end_if_etc_pve_begins_to_hang_while_they_work() {
    let interrupted = |words: &str, file: &str| {
        let node = Node::with([busy(101)]);
        node.write_config(QUICK);
        let file = node.path(file);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        hang(&file);
        node.control(&Command::LeaveAlone {
            files: vec!["etc/pve/.members".into()],
        });
        let members = node.path("etc/pve/.members");
        let silent_writer = thread::spawn(move || {
            // This returns when the command has opened the file, after its first check of /etc/pve.
            let pipe = fs::File::options().write(true).open(&file).unwrap();
            hang(&members);
            pipe
        });
        let run = node.agent(words.split(' '));
        assert_eq!(run.code, Some(1), "{words}: {run:?}");
        assert!(run.stderr.contains("has not answered for 15 s"), "{run:?}");
        silent_writer.join().unwrap();
    };
    thread::scope(|scope| {
        let settings = "etc/pve/vm-autoscale/config.yaml";
        for (words, file) in [
            ("doctor", settings),
            ("check-config", settings),
            ("notify-test", settings),
            ("prepare 101", settings),
            ("release --all", settings),
            ("release 101 --offline", settings),
            ("status --cluster", "etc/pve/vm-autoscale/nodes/pve1.json"),
        ] {
            scope.spawn(move || interrupted(words, file));
        }
    });
}

#[test]
fn a_release_of_all_vms_ends_although_the_process_of_another_vm_hangs() {
    let node = Node::with([Vm::new(101), Vm::new(102).without("tags")]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("the agent watches", || {
        !code(&daemon, 101, "cpu").is_empty()
    });
    hang_process(&node, 102);
    let run = node.agent(["release", "--all"]).succeeded();
    assert!(run.stderr.contains("no answer within 15 s"), "{run:?}");
}

#[test]
fn files_of_a_gigabyte_are_not_read_into_memory() {
    let node = Node::with([busy(101)]);
    node.write_config(QUICK);
    let data = node.path("var/lib/vm-autoscale");
    fs::create_dir_all(data.join("spool")).unwrap();
    for name in [
        "pause.json",
        "memory.json",
        "spool/notify.jsonl",
        "releases/101.json",
    ] {
        fs::create_dir_all(data.join(name).parent().unwrap()).unwrap();
        let file = fs::File::create(data.join(name)).unwrap();
        file.set_len(1 << 30).unwrap();
    }
    let daemon = node.daemon();
    eventually(
        "a file that nobody can read is a pause all the same",
        || code(&daemon, 101, "cpu") == "paused",
    );
    decides_on(&daemon);
    let highest = fs::read_to_string(format!("/proc/{}/status", daemon.pid())).unwrap();
    let highest = highest.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kib: u64 = highest
        .unwrap()
        .trim()
        .trim_end_matches(" kB")
        .parse()
        .unwrap();
    assert!(kib < 150 << 10, "{kib} KiB");
}

#[test]
fn the_metrics_answer_while_the_history_hangs() {
    let node = Node::with([Vm::new(101)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("the agent watches", || {
        !code(&daemon, 101, "cpu").is_empty()
    });
    hang(&node.path("var/lib/vm-autoscale/history.jsonl"));
    for _ in 0..2 {
        assert!(
            node.agent(["metrics"])
                .succeeded()
                .stdout
                .contains("qemu/101")
        );
    }
}
