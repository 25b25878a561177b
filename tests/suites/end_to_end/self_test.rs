//! `doctor --self-test`: its refusals, its clean-up, and the VMs that it must leave alone. The tests play the guest's console.

use std::io::Write;
use std::os::unix::net::UnixListener;

use nix::sys::signal::Signal;

use crate::support::command::Command;
use crate::support::scenario::MonitorState;
use crate::support::{Daemon, Node, Run, Vm, eventually};

const VM: u32 = 999_999;
const RUN: [&str; 3] = ["doctor", "--self-test", "--yes"];

/// Gives `node` a kernel, and the test VM a console that stays silent.
fn with_kernel(node: Node) -> (Node, UnixListener) {
    node.write_config("");
    node.write("proc/sys/kernel/osrelease", "6.14.8-2-pve\n");
    node.write("boot/vmlinuz-6.14.8-2-pve", "");
    node.write("lib/modules/6.14.8-2-pve/modules.dep", "");
    let console = UnixListener::bind(node.path("run/qemu-server/999999.serial0")).unwrap();
    console.set_nonblocking(true).unwrap();
    (node, console)
}

fn booting(node: &Node) -> Daemon {
    let test = node.beside(RUN);
    eventually("the test VM runs", || node.running_vm(VM).is_some());
    test
}

fn exists(node: &Node, vm: u32) -> bool {
    node.path(&format!("etc/pve/local/qemu-server/{vm}.conf")).exists()
}

#[track_caller]
fn assert_clean(node: &Node) {
    assert!(!exists(node, VM) && node.running_vm(VM).is_none());
    for file in [
        "run/vm-autoscale/self-test.cpio",
        "var/lib/vz/images/999999/vm-999999-state-self-test.raw",
        "etc/pve/vm-autoscale/released/999999.json",
        "etc/pve/vm-autoscale/vms/999999.json",
    ] {
        assert!(!node.path(file).exists(), "{file}");
    }
}

#[track_caller]
fn assert_fails(run: Run, text: &str) {
    let printed = run.stdout + &run.stderr;
    assert!(run.code == Some(1) && printed.contains(text), "{printed}");
}

fn fail(node: &Node, args: &str) {
    node.faults(&format!(
        "- {{command: qm, args: {args}, do: fail, text: broken on pve1, code: 255}}"
    ));
}

fn doctor_warns(node: &Node) -> bool {
    node.agent(["doctor"]).stdout.contains("WARN VM 999999 is left over from a self-test")
}

#[test]
fn nothing_is_created_without_confirmation_kernel_quorum_or_memory() {
    let (node, _console) = with_kernel(Node::shaped(
        |scenario| {
            scenario.node.memory_mib = 16_384;
            scenario.node.cluster = Some("lab".to_owned());
        },
        [Vm::new(101).without_hotplug().without("balloon").memory(15_360).stopped()],
    ));
    let preview = node.agent(&RUN[..2]).succeeded().stdout;
    assert!(preview.ends_with("doctor --self-test --yes\n"), "{preview}");
    for other in ["101", "--cluster"] {
        assert_eq!(node.agent(RUN.into_iter().chain([other])).code, Some(2));
    }
    node.qm(["start", "101"]).succeeded();
    assert_fails(node.agent(RUN), "the node lacks");
    node.write("proc/sys/kernel/osrelease", "6.8\n");
    assert_fails(node.agent(RUN), "vmlinuz-6.8 is missing");
    node.control(&Command::Quorum { quorate: false });
    assert_fails(node.agent(RUN), "no quorum");
    assert!(!node.commands().concat().contains(&"create".to_owned()));
    assert_clean(&node);
}

#[test]
fn a_change_counts_only_if_the_guest_sees_it() {
    let (node, console) = with_kernel(Node::with([]));
    // The program in the test VM brings new vCPUs online.
    node.behave(VM, |guest| guest.onlines_vcpus = true);
    node.write("dev/kvm", "");
    node.faults("- {command: qm, args: snapshot, at: allocated, do: delay, seconds: 2}");
    let mut test = booting(&node);
    assert!(node.conf(VM).contains("kvm: 1\n"));
    // The guest keeps the second CPU.
    for (cpus, memory) in [(1, 960), (1, 448), (1, 960), (1, 1472), (1, 968), (2, 960), (2, 960)] {
        let line = format!("noise\r\n{{\"Ok\":{{\"cpus\":{cpus},\"memory\":{memory}}}}}\r\n");
        eventually("the self-test reads the console", || {
            assert!(test.is_alive(), "{}", test.log());
            console.accept().and_then(|(mut reader, _)| reader.write_all(line.as_bytes())).is_ok()
        });
    }
    test.says("PASS plug memory: the guest sees 1 CPU and 1.44 GiB");
    test.says("PASS snapshot with RAM");
    let enlarged = node.commands().into_iter().find(|argv| argv[0] == "perl");
    assert_eq!(enlarged.unwrap().pop(), Some(((3 * 1536 + 500_u64) << 20).to_string()));
    test.says("PASS add a vCPU: the guest sees 2 CPUs and 960 MiB");
    test.says("FAIL remove a vCPU: the VM has stopped; the guest sees 2 CPUs");
    assert_clean(&node);
}

#[test]
fn the_version_is_reported_of_a_qemu_that_answers_only_after_its_start() {
    let (node, console) = with_kernel(Node::with([]));
    node.faults("- {command: qm, args: start, at: end, do: delay, seconds: 2}");
    let test = booting(&node);
    let monitor = |state| node.control(&Command::Monitor { vm: VM, state });
    monitor(MonitorState::Refuses);
    let mut reader = None;
    eventually("the self-test reads the console", || {
        reader = console.accept().ok();
        reader.is_some()
    });
    monitor(MonitorState::Answers);
    drop(reader);
    test.says("FAIL boot: the VM has stopped");
    assert!(!test.log().contains("QEMU unknown"), "{}", test.log());
}

#[test]
fn the_vm_is_removed_after_a_signal_even_during_a_slow_qm() {
    for (signal, verb) in
        [(Signal::SIGINT, "create"), (Signal::SIGTERM, "start"), (Signal::SIGHUP, "start")]
    {
        let (node, _console) = with_kernel(Node::with([]));
        node.faults(&format!("- {{command: qm, args: {verb}, do: delay, seconds: 2}}"));
        let test = node.beside(RUN);
        eventually("qm runs", || !node.fired().is_empty());
        test.signal(signal);
        test.says("FAIL boot: interrupted");
        assert_clean(&node);
    }
}

#[test]
fn the_vm_is_removed_after_an_error_and_the_result_names_no_node() {
    for verb in ["create", "start"] {
        let (node, _console) = with_kernel(Node::with([]));
        fail(&node, verb);
        let run = node.agent(RUN.into_iter().chain(["--output-format", "json"]));
        assert_eq!(crate::output::faults("self-test", &run.json()), [""; 0]);
        assert!(!run.stdout.contains("pve1"), "{}", run.stdout);
        assert_fails(run, "broken on NODE");
        assert_clean(&node);
    }
}

#[test]
fn doctor_finds_the_vm_of_a_killed_test_and_the_next_test_removes_only_that() {
    let (node, _console) = with_kernel(Node::with([]));
    let test = booting(&node);
    assert_fails(node.agent(RUN), "another self-test is running");
    assert!(!doctor_warns(&node));
    test.crash();
    eventually("doctor warns", || doctor_warns(&node));
    node.qm(["clone", "999999", "999990", "--name", "vm-autoscale-self-test"]).succeeded();
    node.agent(&RUN[..2]).succeeded();
    node.set_conf(VM, "lock", Some("backup"));
    assert_fails(node.agent(RUN), "Remove the test VM later");
    node.set_conf(VM, "lock", None);

    fail(&node, "create");
    node.set_conf(VM, "scsi0", Some("local:vm-999999-disk-0"));
    assert_fails(node.agent(RUN), "qm create 999998");
    assert!(node.running_vm(VM).is_some() && doctor_warns(&node));
    node.set_conf(VM, "scsi0", None);
    assert_fails(node.agent(RUN), "remove VM 999999 of an earlier self-test");
    assert_clean(&node);
    assert!(exists(&node, 999_990) && !doctor_warns(&node));
}

#[test]
fn a_guest_that_wins_the_race_for_the_vmid_stays() {
    let (node, _console) = with_kernel(Node::with([]));
    node.speed(0.2);
    let lock = node.lock_config(VM);
    let test = node.beside(RUN);
    test.says("create the VM");
    node.write("etc/pve/local/qemu-server/999999.conf", "name: db\n");
    drop(lock);
    test.says("guest 999999 was not removed");
    assert_eq!(node.conf(VM), "name: db\n");
    assert!(!node.path("etc/pve/vm-autoscale/released/999999.json").exists());
}

#[test]
fn an_agent_that_selects_all_guests_does_not_manage_the_vm() {
    let (node, _console) = with_kernel(Node::with([Vm::new(101).tags("")]));
    // With a maximum below the size of a VM, the tag `no-autoscale` does not count.
    node.write_config(
        "select: {vms: [100-999999]}\nprofiles: {default: {memory: {max: 256MiB}}}\n",
    );
    let daemon = node.daemon();
    let manages = |state: &serde_json::Value, vm: u32| {
        state["vms"].as_array().unwrap().iter().any(|managed| managed["vmid"] == vm)
    };
    daemon.eventually("VM 101 is managed", |state| manages(state, 101));
    let _test = booting(&node);
    node.qm(["clone", "999999", "102"]).succeeded();
    daemon.eventually("a later VM with the same tag is managed", |state| {
        assert!(!manages(state, VM));
        manages(state, 102)
    });
}
