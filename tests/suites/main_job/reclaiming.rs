//! Reclaiming for the node needs only QEMU's monitor, and leaves the configuration alone.

use crate::support;

use support::command::Command;
use support::scenario::{OtherSpec, Scenario};
use support::{LARGE_RESERVE, Node, Vm, eventually};

const SIZE: u64 = 4096;

/// A VM as Proxmox VE creates it.
fn ordinary(id: u32) -> Vm {
    let vm = Vm::new(id).without_hotplug().without("balloon");
    vm.cores(1).memory(SIZE).uses_memory(300.0)
}

/// A node in a cluster that has 6.3 GiB for `vms`.
fn node(vms: impl IntoIterator<Item = Vm>) -> Node {
    let shape = |scenario: &mut Scenario| {
        (scenario.node.memory_mib, scenario.node.base_memory_mib) = (10 * 1024, 2048);
        scenario.node.cluster = Some("lab".to_owned());
        (scenario.others).insert("pve2".to_owned(), OtherSpec::default());
    };
    let node = Node::shaped(shape, vms);
    node.write_config(&format!(
        "profiles: {{default: {{watch_first: 0s, cooldown: {{down: 1s}}}}}}\n{LARGE_RESERVE}"
    ));
    node
}

fn sizes_fit(node: &Node) -> bool {
    node.vm(101).balloon_mib + node.vm(102).balloon_mib <= 6150
}

#[test]
fn memory_is_reclaimed_under_a_lock_and_without_quorum_and_a_restarted_agent_returns_it() {
    let node = node([ordinary(101), ordinary(102)]);
    node.qm(["set", "101", "--lock", "backup"]).succeeded();
    node.qm(["set", "102", "--memory", "2048"]).succeeded();
    node.control(&Command::Quorum { quorate: false });
    let files = || [101, 102].map(|vm| node.conf(vm));
    let (before, daemon) = (files(), node.daemon());
    eventually("the sizes fit", || sizes_fit(&node));
    assert!([101, 102].iter().all(|vm| node.vm(*vm).balloon_mib < SIZE));
    node.control(&Command::Quorum { quorate: true });

    for command in ["status", "report", "doctor"] {
        let text = node.agent([command]).stdout;
        assert!(text.contains("Overcommitted 1.2") && text.contains("safe up to 1.10"), "{text}");
    }
    assert_eq!(files(), before);

    daemon.crash();
    node.qm(["stop", "102"]).succeeded();
    let _daemon = node.daemon();
    eventually("the VM has its size", || node.vm(101).balloon_mib == SIZE);
    assert_eq!(node.conf(101), before[0]);
}

#[test]
fn an_auto_ballooned_vm_loses_its_minimum_so_that_a_copy_boots_with_all_memory() {
    let node = node([ordinary(101).balloon(2048).uses_memory(1600.0), ordinary(102)]);
    let _daemon = node.daemon();
    eventually("pvestatd skips the VM", || {
        !node.conf(101).contains("balloon: ") && sizes_fit(&node)
    });
    assert!(!node.conf(101).contains("shares: "));
    assert!(node.vm(101).balloon_mib >= 2048);
    assert_eq!(node.conf(102), ordinary(102).config());
}

#[test]
fn a_paused_agent_raises_only_the_auto_ballooned_vm_in_need_and_leaves_its_file() {
    let reduced = |id| ordinary(id).balloon(2048);
    // pvestatd returns nothing in the time of this test.
    let shape = |scenario: &mut Scenario| scenario.ballooning.every_s = 3600.0;
    let node = Node::shaped(shape, [reduced(101), reduced(102)]);
    node.write_config("");
    node.agent(["pause", "--offline"]).succeeded();
    let daemon = node.daemon();
    daemon.eventually("the need is known", |state| state["vms"][0]["memory"]["need"].is_number());
    let idle_size = node.vm(102).balloon_target_mib;
    assert!(idle_size < 2300);

    node.set_load(101, |load| load.memory_mib = 1600.0.into());
    eventually("the VM in need has more", || node.vm(101).balloon_mib > 2500);
    daemon.says("VM 101 (vm101): balloon 2");
    assert_eq!(node.vm(101).oom_kills, 0);
    assert_eq!(node.vm(102).balloon_target_mib, idle_size);
    assert!(node.conf(101).contains("balloon: 2048\n") && !node.conf(101).contains("shares"));
}

#[test]
fn pvestatd_does_not_cancel_the_shrink_of_a_locked_vm() {
    let shape = |scenario: &mut Scenario| {
        (scenario.node.memory_mib, scenario.node.base_memory_mib) = (10 * 1024, 2048);
        scenario.ballooning.every_s = 3.0;
    };
    // The shrink takes longer than one round of pvestatd.
    let slow = ordinary(101).guest(|guest| guest.balloon_mib_per_s = 350.0);
    let node = Node::shaped(shape, [slow, ordinary(102)]);
    node.write_config(&format!("profiles: {{default: {{watch_first: 0s}}}}\n{LARGE_RESERVE}"));
    node.qm(["set", "101", "--balloon", "1024"]).succeeded();
    node.qm(["set", "101", "--lock", "backup"]).succeeded();
    assert_eq!(node.vm(101).balloon_target_mib, SIZE);
    let _daemon = node.daemon();
    eventually("the sizes fit", || sizes_fit(&node));
    let history = node.agent(["history", "101", "--output-format", "json"]).succeeded().stdout;
    assert!(!history.contains("\"partial\""), "{history}");
}

#[test]
fn a_stopping_agent_returns_what_fits_and_release_empties_a_balloon_that_is_left() {
    let node = node([ordinary(101), ordinary(102)]);
    let daemon = node.daemon();
    daemon.eventually("both VMs rest", |state| {
        (0..2).all(|vm| state["vms"][vm]["memory"]["reason"]["code"] == "lends")
    });
    eventually("the sizes fit", || sizes_fit(&node));
    daemon.await_decisions(3);
    daemon.signal(nix::sys::signal::Signal::SIGTERM);
    daemon.says("VM 101 (vm101) has less than its configured 4 GiB");
    daemon.stop();
    let sum = node.vm(101).balloon_target_mib + node.vm(102).balloon_target_mib;
    assert!((6144..=6450).contains(&sum), "{sum}");

    node.set_conf(101, "tags", None);
    node.qm(["stop", "102"]).succeeded();
    let doctor = node.agent(["doctor"]).stdout;
    assert!(doctor.contains("its balloon leaves it"), "{doctor}");
    node.agent(["release", "101"]).succeeded();
    eventually("the VM has its size", || node.vm(101).balloon_mib == SIZE);
}

#[test]
fn the_backup_of_a_stopped_vm_is_no_start() {
    let node = node([ordinary(101), ordinary(102).stopped(), ordinary(103).tags("").stopped()]);
    let daemon = node.daemon();
    node.begin_backup(102);
    node.begin_backup(103);
    daemon.await_decisions(12);
    assert_eq!(node.vm(101).balloon_target_mib, SIZE);
    node.end_backup(103);
    node.qm(["start", "103"]).succeeded();
    eventually("a start counts", || node.vm(101).balloon_mib < SIZE);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_file_that_an_earlier_version_has_reduced_is_restored_while_the_vm_stays_reduced() {
    let node = node([ordinary(101).balloon(2560).set("shares", 0), ordinary(102)]);
    let intent = |value: u64| serde_json::json!({"from": value, "to": value, "at": "2026-12-01T00:00:00.000Z"});
    let facts = serde_json::json!({
        "version": 1, "owner": "pve1", "term": 1, "written": "2026-12-01T00:00:00.000Z", "uuid": null,
        "baseline": {
            "kind": "qemu", "max_vcpus": node.vm(101).vcpus, "vcpus": null, "balloon": null, "shares": null, "cpulimit": null, "memory": SIZE,
            "intents": {"balloon": intent(2560), "shares": intent(0)},
        },
        "changes": {}, "change_minutes": [], "learned": null,
    });
    std::fs::create_dir_all(node.path("etc/pve/vm-autoscale/vms")).unwrap();
    node.write("etc/pve/vm-autoscale/vms/101.json", &facts.to_string());
    let daemon = node.daemon();
    eventually("the file is as configured", || {
        assert!(node.vm(101).balloon_target_mib < SIZE);
        node.conf(101) == ordinary(101).config()
    });
    assert!(!daemon.log().contains("by hand"), "{}", daemon.log());
}
