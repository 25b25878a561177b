//! Tests of limits that are percentages, and of `prepare` for many guests with its undo.

use std::collections::BTreeMap;

use crate::support::container::Ct;
use crate::support::scenario::Curve;
use crate::support::{Daemon, Node, QUICK, Vm, eventually};

pub(super) const LIMITS: &str =
    "profiles:\n  default:\n    cpu: {max: 200%}\n    memory: {max: 150%}\n";

pub(super) fn plain(id: u32) -> Vm {
    let vm = Vm::new(id).without("hotplug").without("numa").cores(2).memory(4096);
    vm.without("vcpus").without("balloon").set("ostype", "l26")
}

/// A VM of 4 GiB with a ceiling of 6.
pub(super) fn with_ceiling(id: u32) -> Vm {
    plain(id).memory(6144).balloon(4096).set("shares", 0)
}

pub(super) fn started(node: &Node) -> Daemon {
    let daemon = node.daemon();
    daemon.eventually("the agent has decided", |state| state["vms"].is_array());
    daemon
}

/// Runs a command that must succeed, and returns its output.
#[track_caller]
pub(super) fn run(node: &Node, line: &str) -> String {
    let output = node.agent(line.split(' ')).succeeded().stdout;
    println!("$ vm-autoscale {line}\n{output}");
    output
}

/// Runs a `prepare --yes` for one running VM, which then needs a power cycle.
pub(super) fn set_pending(node: &Node, line: &str) -> String {
    let run = node.agent(line.split(' '));
    assert_eq!(run.code, Some(3), "{run:?}");
    run.stdout
}

/// Proxmox VE sorts the options when it writes a file.
pub(super) fn sorted(config: String) -> Vec<String> {
    let mut lines: Vec<_> = config.lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

pub(super) fn power_cycle(node: &Node, vm: u32) {
    let pid = node.vm(vm).pid;
    node.qm(["reboot", &vm.to_string()]).succeeded();
    eventually("the VM runs again", || node.running_vm(vm).is_some_and(|vm| vm.pid != pid));
}

/// The CPUs and the MiB of each running guest.
fn sizes(node: &Node) -> BTreeMap<u32, (u32, u64)> {
    let truth = node.truth();
    let vms = truth
        .vms
        .iter()
        .map(|(id, vm)| (*id, (vm.vcpus_online, vm.balloon_mib + vm.plugged_mib / 64 * 64)));
    let containers = truth.containers.iter().map(|(id, ct)| (*id, (ct.cpus, ct.memory_mib as u64)));
    vms.chain(containers).collect()
}

fn load(node: &Node, id: u32, cpu: f64, mib: f64) {
    let load = (Curve::Constant(cpu), Curve::Constant(mib));
    match id {
        200.. => node.load_ct(id, |it| (it.cpu, it.memory_mib) = load),
        _ => node.set_load(id, |it| (it.cpu, it.memory_mib) = load),
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn two_limits_and_a_power_cycle_let_the_fleet_grow_and_all_of_it_is_undone() {
    let node = Node::fleet();
    let before = sizes(&node);
    let vms = || before.keys().copied().filter(|id| *id < 200);
    node.write_config(LIMITS);
    let configs = || -> Vec<_> {
        let of_containers = before.range(200..).map(|(id, _)| node.ct_conf(*id));
        vms().chain([124]).map(|id| node.conf(id)).chain(of_containers).map(sorted).collect()
    };
    let original = configs();
    let shown = node.agent(["prepare", "--all"]);
    println!("{}", shown.stdout);
    assert_eq!((shown.code, configs()), (Some(3), original.clone()));

    let daemon = started(&node);
    run(&node, "manage --all");
    run(&node, "prepare --all --yes");
    let status = node.agent(["status"]).stdout;
    assert!(status.contains("A crash"), "{status}");
    vms().for_each(|vm| power_cycle(&node, vm));
    eventually("VM 117 and CT 204 are no longer starved", || {
        let vm = node.vm(117);
        vm.vcpus_online >= 3 && vm.available_mib > 300.0 && node.ct(204).memory_mib > 2200.0
    });

    // The node is too small for all guests to grow at once. VM 107 is Windows. VM 109 is an unknown system, and VM 110
    // has passthrough, so their memory cannot grow.
    before.keys().for_each(|id| load(&node, *id, 0.05, 100.0));
    let guests: Vec<_> = before
        .range(200..)
        .chain(before.range(..200))
        .filter(|(id, _)| ![107, 109, 110].contains(*id))
        .collect();
    for group in guests.chunks(2) {
        // The cores come first, because they would not grow into a full memory.
        for &(&id, &(cpus, _)) in group {
            load(&node, id, f64::from(cpus) + 0.5, 100.0);
        }
        for &(&id, &(cpus, mib)) in group {
            eventually(&format!("guest {id} gets more CPUs"), || sizes(&node)[&id].0 > cpus);
            let full = if id < 200 { mib as f64 * 0.97 - 250.0 } else { mib as f64 * 0.97 };
            load(&node, id, f64::from(cpus) + 0.5, full);
        }
        for &(&id, &(cpus, mib)) in group {
            eventually(&format!("guest {id} grows"), || {
                let now = sizes(&node)[&id];
                now.0 > cpus && now.1 > mib
            });
            load(&node, id, 0.05, 100.0);
        }
    }
    for (id, now) in sizes(&node) {
        let (cpus, mib) = before[&id];
        println!("{id}: {cpus} → {} CPUs, {mib} → {} MiB", now.0, now.1);
        assert!(now.0 <= 2 * cpus && now.1 <= mib * 3 / 2);
    }
    assert!(!daemon.log().contains("by hand"), "{}", daemon.log());

    let released = node.agent(["release", "--all"]).stdout;
    println!("{released}");
    assert!(released.contains("--undo"));
    run(&node, "prepare --all --undo");
    // A release unplugs no DIMMs of a running VM.
    for vm in vms() {
        node.qm(["stop", &vm.to_string()]).succeeded();
    }
    run(&node, "release --all");
    for (now, original) in configs().iter().zip(&original) {
        assert_eq!(now, original);
    }
    daemon.stop();
}

#[test]
fn a_failure_stops_no_other_guest_and_an_undo_keeps_later_edits() {
    let node = Node::with([
        plain(101).set("lock", "backup"),
        plain(102),
        plain(103),
        plain(104).set("balloon", 0),
    ]);
    node.write_config(LIMITS);
    let original = [102, 104].map(|id| sorted(node.conf(id)));
    let pending = node.agent(["prepare", "--all", "--yes"]);
    assert_eq!(pending.code, Some(1), "{pending:?}");
    assert!(pending.stdout.contains("3 guests prepared, 0 unchanged, 1 failed"), "{pending:?}");
    node.write_config(&LIMITS.replace("150", "200"));
    set_pending(&node, "prepare 102 --yes");
    assert!(node.conf(102).contains("size=4096M"));

    node.qm(["set", "103", "--cores", "3"]).succeeded();
    node.write_config("not: valid");
    run(&node, "prepare --all --undo");
    assert_eq!([102, 104].map(|id| sorted(node.conf(id))), original);
    assert!(node.conf(103).ends_with("[PENDING]\ncores: 3\n"));
}

#[test]
fn a_deflating_guest_survives_a_sudden_rise_and_its_args_stay_secret() {
    let args = "-fw_cfg name=opt/key,string=hunter2";
    let node = Node::with([with_ceiling(101).set("args", args).uses_memory(500.0)]);
    node.write_config(LIMITS);
    let original = sorted(node.conf(101));
    let daemon = started(&node);
    let mut seen = set_pending(&node, "prepare 101 --deflate-on-oom --terraform --yes");
    assert!(seen.contains("floating  = 4096") && seen.contains("kvm_arguments"));
    seen += &node.read("etc/pve/vm-autoscale/prepared/101.json");
    power_cycle(&node, 101);
    assert!(node.conf(101).contains(&format!("deflate-on-oom=on {args}\n")));
    daemon.eventually("the balloon is no need", |state| {
        state["vms"][0]["memory"]["need"].as_f64().is_some_and(|need| need < 1000.0)
    });
    load(&node, 101, 0.1, 4600.0);
    eventually("the agent adds memory", || {
        let vm = node.vm(101);
        vm.memory_used_mib > 4500.0 && vm.available_mib > 300.0
    });
    assert_eq!(node.vm(101).oom_kills, 0);

    // The guest keeps the memory that it needs until its power cycle.
    node.agent(["release", "101"]);
    seen += &run(&node, "prepare 101 --undo");
    assert!(node.vm(101).balloon_target_mib > 4600 && node.vm(101).vcpus == 2);
    power_cycle(&node, 101);
    node.set_conf(101, "tags", Some("autoscale"));
    assert_eq!(sorted(node.conf(101)), original);
    seen += &format!("{}{:?}", daemon.log(), node.commands());
    assert!(!seen.contains("hunter2"), "{seen}");
}

#[test]
fn a_release_takes_back_what_a_guest_took_from_its_balloon_without_the_agent() {
    let node = Node::with([with_ceiling(101).uses_memory(500.0)]);
    node.write_config(LIMITS);
    let original = sorted(node.conf(101));
    set_pending(&node, "prepare 101 --deflate-on-oom --yes");
    power_cycle(&node, 101);
    node.await_boot(101);
    eventually("the balloon has its size", || node.vm(101).balloon_mib == 4096);
    load(&node, 101, 0.1, 4600.0);
    eventually("the guest takes memory", || node.vm(101).balloon_mib > 4600);
    load(&node, 101, 0.1, 500.0);
    eventually("its program has ended", || node.vm(101).memory_used_mib < 1500.0);
    node.agent(["prepare", "101", "--undo"]);
    let daemon = started(&node);
    daemon.eventually("the agent knows the need", |state| {
        let need = state["vms"][0]["memory"]["need"].as_f64();
        need.is_some_and(|need| need < 2000.0)
    });
    run(&node, "release 101");
    eventually("the guest has its size", || node.vm(101).balloon_mib <= 4096);
    power_cycle(&node, 101);
    node.set_conf(101, "tags", Some("autoscale"));
    assert_eq!(sorted(node.conf(101)), original);
}

#[test]
fn a_shrunk_vm_is_prepared_for_its_configured_size() {
    let node = Node::with([plain(101).uses_memory(200.0)]);
    node.write_config(&format!("{QUICK}    memory: {{max: 75%}}\n"));
    let daemon = started(&node);
    eventually("the VM is at its maximum", || node.vm(101).balloon_mib == 3072);
    daemon.stop();
    node.write_config(LIMITS);
    let text = set_pending(&node, "prepare 101 --yes");
    assert!(node.conf(101).contains("size=2048M"), "{text}");
    assert_eq!(node.vm(101).balloon_target_mib, 3072);
    power_cycle(&node, 101);
    assert_eq!(node.vm(101).balloon_target_mib, 4096);
}

#[test]
fn manage_sets_limits_without_a_configuration() {
    let container = Ct::new(200).without("tags").set("memory", 1024);
    let node = Node::with_containers([container.uses(0.1, 950.0)]);
    node.write_config("");
    let _daemon = started(&node);
    for wrong in ["200%..100%", "..0%", "..1MiB", "150%"] {
        let refused = node.agent(["manage", "200", "--memory", wrong]);
        assert!(refused.code != Some(0) && !node.ct_conf(200).contains("autoscale"), "{refused:?}");
    }
    run(&node, "manage 200 --memory ..150%");
    eventually("the container grows", || node.ct(200).memory_mib > 1100.0);
    assert!(run(&node, "limits 200").contains("memory.max 150%"));
    assert!(run(&node, "prepare 200").contains("1 GiB to 1.5 GiB"));
    run(&node, "manage 200 --memory ..");
    assert!(run(&node, "limits 200").contains("limits of the configuration"));
}

#[test]
fn each_vm_of_a_selection_gets_only_what_its_limits_need_and_what_is_safe() {
    let node = Node::with([
        plain(101),
        plain(102).set("balloon", 0),
        plain(103).set("balloon", 2048),
        plain(104).memory(8192),
        plain(105),
        plain(106),
    ]);
    node.qm(["set", "104", "--memory", "4096"]).succeeded();
    node.write_config(
        "vms:
  103: {memory: {max: 150%}}
  104: {memory: {max: 150%, method: balloon}}
  105: {cpu: {max: 200%}}
  106: {cpu: {max: 200%}}
",
    );
    let configs = || [101, 102, 104].map(|id| node.conf(id));
    let before = configs();
    let text = run(&node, "prepare --all --yes");
    assert_eq!((configs(), node.vm(104).balloon_target_mib), (before, 8192));
    assert!(node.conf(103).contains("virtio-mem") && !node.conf(103).contains("-smp"));
    assert!(
        text.contains("Side effects for 103, 105, 106: see `vm-autoscale prepare --help`"),
        "{text}"
    );
    set_pending(&node, "prepare 101 --yes");
    assert!(node.conf(101).contains("-smp"));
}
