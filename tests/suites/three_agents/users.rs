//! The hints and limits of users on a VM that moves.

use serde_json::Value;

use super::testbed::{Testbed, busy};
use crate::support::{Vm, eventually};

/// A VM with a UUID, as `qm create` makes it.
fn with_uuid(vm: Vm, uuid: &str) -> Vm {
    vm.set("smbios1", format!("uuid={uuid}"))
}

/// The state of `vm` as the agent of `node` knows it.
fn known(testbed: &Testbed, node: usize, vm: u32) -> Value {
    let state = testbed.state(node).unwrap_or_default();
    let mut vms = state["vms"].as_array().into_iter().flatten();
    let found = vms.find(|one| one["vmid"] == vm);
    found.cloned().unwrap_or_default()
}

#[test]
#[ignore = "needs /dev/fuse and the right to mount"]
fn a_hint_and_a_limit_are_valid_on_the_node_to_which_the_vm_migrates() {
    let vm = with_uuid(busy(101, 0.5), "11111111-2222-4333-8444-555555555555");
    let testbed = Testbed::with([vec![vm], Vec::new(), Vec::new()]);
    testbed.change_settings(|text| text.replace("{cpu:", "{allow: {cpu: {max: 4..12}}, cpu:"));
    testbed.start_all();
    let first = testbed.node(0);
    first.agent(["hint", "101", "--cpu", "6", "--for", "1h"]).succeeded();
    first.agent(["limits", "101", "--cpu", "..8"]).succeeded();
    eventually("the VM has what the hint asks for", || testbed.vcpus(0, 101) == 6);
    eventually("its node knows both", || {
        let vm = known(&testbed, 0, 101);
        vm["hints"].is_array() && vm["cpu"]["max"] == 8.0
    });
    let before = known(&testbed, 0, 101);

    testbed.migrate(101, 1);
    eventually("the new node follows both", || {
        let vm = known(&testbed, 1, 101);
        vm["cpu"]["reason"]["code"] == "hinted" && vm["cpu"]["max"] == 8.0
    });
    let after = known(&testbed, 1, 101);
    for kept in ["hints", "limits"] {
        assert_eq!(after[kept], before[kept], "{kept}");
    }
    testbed.node(1).agent(["hint", "101", "--withdraw"]).succeeded();
    eventually("the hint is withdrawn there", || known(&testbed, 1, 101)["hints"].is_null());

    testbed.destroy(101);
    let new = with_uuid(busy(101, 15.0), "66666666-7777-4888-9999-000000000000");
    testbed.create(2, &new);
    eventually("a new VM with the same number has no limits", || {
        let vm = known(&testbed, 2, 101);
        vm["cpu"]["max"] == 16.0 && vm["limits"].is_null()
    });
}
