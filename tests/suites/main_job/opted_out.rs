//! Guests that opt out while the agent has them below their configured size.

use nix::sys::signal::Signal;

use crate::support::container::Ct;
use crate::support::{ALWAYS, GIVES_BACK, Node, QUICK, Vm, eventually};

fn plain(id: u32) -> Vm {
    Vm::new(id).without_hotplug().without("balloon").memory(8192).uses_memory(1000.0)
}

#[test]
fn release_all_finds_a_vm_that_opted_out_on_a_full_node_while_the_agent_was_stopped() {
    let visitor = plain(110).tags("").uses_memory(7500.0);
    let node = Node::shaped(|scenario| scenario.node.memory_mib = 16 * 1024, [plain(101), visitor]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("the VM is reduced", || node.vm(101).balloon_mib < 6000);
    let report = node.agent(["report", "--output-format", "json"]).stdout;
    let report: serde_json::Value = serde_json::from_str(&report).unwrap();
    let mut guests = report["guests"].as_array().unwrap().iter();
    assert_eq!(guests.find(|guest| guest["vmid"] == 101).unwrap()["memory"]["configured"], 8192.0);
    daemon.stop();
    node.qm(["set", "101", "--delete", "tags"]).succeeded();
    node.qm(["stop", "110"]).succeeded();

    let listed = node.agent(["release", "--all", "--list-reduced"]).succeeded();
    assert_eq!(listed.stdout, "101\n");
    node.agent(["release", "--all", "--offline"]).succeeded();
    eventually("the VM has its memory", || node.vm(101).balloon_mib == 8192);
}

#[test]
fn guests_that_were_shrunk_for_good_get_their_memory_and_their_cores_back() {
    let vm = Vm::new(101).cores(4).vcpus(4).without("balloon").memory(8192).uses_memory(1000.0);
    let node = Node::shaped(|scenario| Ct::new(200).on(scenario), [vm]);
    let config = format!("{QUICK}{ALWAYS}{GIVES_BACK}");
    node.write_config(&config);
    let limit = node.ct(200).hard_mib;
    let daemon = node.daemon();
    eventually("the guests are small", || {
        let vm = node.vm(101);
        vm.vcpus < 4
            && vm.balloon_mib < 8192
            && !node.ct_conf(200).contains(&format!("memory: {limit}\n"))
    });

    node.write_config(&format!("{config}select: {{exclude: [101, 200]}}\n"));
    daemon.signal(Signal::SIGHUP);
    eventually("the guests have their sizes", || {
        let vm = node.vm(101);
        (vm.vcpus_online, vm.balloon_mib) == (4, 8192) && node.ct(200).hard_mib >= limit
    });
    eventually("the files have them too", || {
        !node.conf(101).contains("balloon: ")
            && node.ct_conf(200).contains(&format!("memory: {limit}\n"))
    });
    daemon.eventually("no guest counts as managed", |state| state["vms"] == serde_json::json!([]));
}
