//! The configuration that the agent leaves must also be right after a power cycle, and together with pending values.

use serde_json::json;
use vm_autoscale_options::config_file::ConfigLines;

use crate::containers::memory;
use crate::half_done::{first_outcome, scale};
use crate::support::container::Ct;
use crate::support::{GIVES_BACK, Node, QUICK, Vm, eventually};

#[test]
fn a_vm_gets_no_more_vcpus_than_its_pending_cores() {
    let node = Node::with([Vm::new(101).cores(8).vcpus(2).cpu(8.0)]);
    node.qm(["set", "101", "--cores", "4"]).succeeded();
    scale(&node, 101, "cpu", "{min: 6}");
    assert!(node.conf(101).contains("vcpus: 4\n"), "{}", node.conf(101));
}

#[test]
fn a_shrink_that_does_not_fit_the_pending_cores_is_refused() {
    let node = Node::with([Vm::new(101).cores(8).without("vcpus").cpu(0.1)]);
    node.qm(["set", "101", "--cores", "4"]).succeeded();
    node.write_config(&format!("{QUICK}{GIVES_BACK}    cpu: {{min: 6}}\n"));
    let daemon = node.daemon();
    assert_eq!(first_outcome(&daemon, 101, "cpu"), "refused");
    daemon.says("would not start again: vcpus is more than sockets × cores (4)");
}

#[test]
fn a_balloon_grows_up_to_the_pending_memory() {
    let vm = Vm::new(101).memory(8192).balloon(2048).set("shares", 0);
    let node = Node::with([vm.without_hotplug()]);
    node.qm(["set", "101", "--memory", "4096"]).succeeded();
    node.write_config(&format!("{QUICK}    memory: {{min: 6GiB}}\n"));
    let _daemon = node.daemon();
    eventually("the file has followed", || node.conf(101).contains("balloon: 4096\n"));
    assert_eq!(node.vm(101).balloon_target_mib, 4096);
}

#[test]
fn new_dimms_do_not_switch_auto_ballooning_on() {
    let node = Node::with([Vm::new(101).memory(4096).balloon(4096)]);
    scale(&node, 101, "memory", "{min: 6GiB, max: 6GiB}");
    assert!(!node.conf(101).contains("\nballoon: "));
    node.qm(["stop", "101"]).succeeded();
    node.agent(["release", "101", "--offline"]).succeeded();
    let conf = node.conf(101);
    assert!(conf.contains("balloon: 4096\n") && conf.contains("memory: 4096\n"), "{conf}");
}

#[test]
fn a_release_warns_of_auto_ballooning_only_if_it_restores_the_balloon() {
    for (pending, warns) in [(None, true), (Some("0"), false)] {
        let node = Node::with([Vm::new(101).memory(4096).balloon(4096)]);
        scale(&node, 101, "memory", "{min: 6GiB, max: 6GiB}");
        let file = "etc/pve/nodes/pve1/qemu-server/101.conf";
        let mut lines = ConfigLines::new(&node.conf(101));
        lines.set_pending("balloon", pending);
        node.write(file, &lines.text());
        let run = node.agent(["release", "101", "--offline"]);
        let lines = ConfigLines::new(&node.conf(101));
        assert_eq!(lines.active("balloon"), warns.then_some("4096"));
        let has_warned = run.stdout.contains("balloon is now below memory");
        assert_eq!(has_warned, warns, "{run:?}");
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn an_unplug_does_not_lower_the_minimum_of_auto_ballooning() {
    let vm = |id, balloon| Vm::new(id).memory(4096).balloon(balloon).uses_memory(300.0);
    let node = Node::with([vm(101, 4096), vm(102, 3584)]);
    node.write_config(&memory("{min: 3GiB, method: dimm, unplug: true}"));
    let daemon = node.daemon();
    eventually("both have their least memory", || {
        node.vm(101).memory_mib == 3072 && node.vm(102).memory_mib == 3584
    });
    crate::hand::decides(&daemon, 10);

    assert_eq!(node.vm(102).memory_mib, 3584);
    assert!(!node.conf(101).contains("\nballoon: "));
    daemon.stop();
    node.write_config(&memory("{min: 4GiB, method: dimm}"));
    let _daemon = node.daemon();
    eventually("the VM has its DIMM again", || {
        let conf = node.conf(102);
        conf.contains("memory: 4096\n") && !conf.contains("[PENDING]")
    });
    assert!(node.conf(102).contains("balloon: 3584\n"));
}

#[test]
fn no_unplug_is_tried_while_a_pending_balloon_makes_proxmox_refuse_it() {
    let node = Node::with([Vm::new(101).memory(4096).balloon(4096).uses_memory(300.0)]);
    node.qm(["set", "101", "--balloon", "0"]).succeeded();
    let before = node.conf(101);
    node.write_config(&memory("{min: 3GiB, method: dimm, unplug: true}"));
    let _daemon = node.daemon();
    eventually("the agent names the obstacle", || {
        let explained = node.agent(["explain", "101"]).stdout;
        explained.contains("a new `balloon` waits")
    });
    assert_eq!(node.conf(101), before);
}

#[test]
fn a_container_without_cores_keeps_its_cpu_limit_for_a_larger_node() {
    let node = Node::shaped(
        |scenario| {
            scenario.node.cpus = 8;
            Ct::new(200).without("cores").set("cpulimit", 7).on(scenario);
        },
        [],
    );
    scale(&node, 200, "cpu", "{min: 8, max: 8}");
    assert!(node.ct_conf(200).contains("cpulimit: 8\n"));
}

#[test]
fn a_release_restores_a_larger_balloon_although_the_guest_needs_even_more() {
    let vm = Vm::new(101).memory(4096).balloon(4096).set("shares", 0);
    let node = Node::with([vm.uses_memory(300.0)]);
    scale(&node, 101, "memory", "{min: 6GiB, max: 6GiB}");
    node.write_config(&memory("{min: 3968MiB, max: 3968MiB}"));
    let daemon = node.daemon();
    eventually("the balloon is smaller", || node.vm(101).balloon_mib < 4096);
    daemon.stop();
    node.set_load(101, |load| load.memory_mib = 3600.0.into());
    eventually("the guest reports its shortage", || {
        let stats = json!({"path": "/machine/peripheral/balloon0", "property": "guest-stats"});
        let stats = node.monitor(101).get("qom-get", stats);
        stats["stats"]["stat-available-memory"].as_u64().unwrap() < 300 << 20
    });
    let run = node.agent(["release", "101", "--offline"]);
    assert!(node.conf(101).contains("balloon: 4096\n"), "{run:?}");
}
