//! Reused VM numbers: the next VM that is created gets the lowest free number.

use super::testbed::{Testbed, busy};
use crate::support::{Vm, eventually};

/// A VM of its own, as `qm create` makes it.
fn with_identity(vm: Vm, uuid: &str) -> Vm {
    vm.set("smbios1", format!("uuid={uuid}"))
}

#[test]
#[ignore = "needs /dev/fuse and the right to mount"]
fn a_new_vm_under_an_old_number_inherits_nothing() {
    let old = with_identity(busy(101, 3.0), "11111111-2222-4333-8444-555555555555");
    let testbed = Testbed::with([vec![old], vec![], vec![]]);
    testbed.start_all();
    eventually("its agent grows it", || testbed.vcpus(0, 101) > 1);
    eventually("the agent writes the shared data", || {
        testbed.facts(101).is_some_and(|facts| !facts["learned"].is_null())
    });
    assert_eq!(testbed.facts(101).unwrap()["baseline"]["vcpus"], 1);

    testbed.destroy(101);
    let new = busy(101, 10.0).vcpus(3);
    testbed.create(1, &with_identity(new, "66666666-7777-4888-9999-000000000000"));
    eventually("the guest grows on its own node", || testbed.vcpus(1, 101) >= 10);
    eventually("the agent reports it", || {
        testbed.facts(101).unwrap()["changes"]["cpu"]["node"] == "pve2"
    });
    let facts = testbed.facts(101).unwrap();
    assert_eq!(facts["baseline"]["vcpus"], 3, "what it had is put back on release: {facts:#}");
    let changes = facts["learned"]["cpu"]["changes"].as_array().unwrap();
    // A running change may not be recorded yet. No change of the former VM is recorded.
    let begun = testbed.sets_on(1).len();
    assert!(changes.len() <= begun, "{begun} changes: {facts:#}");
    assert!(testbed.log(1).contains("the VMID was reused"));
    testbed.node(1).agent(["release", "101"]).succeeded();
    assert_eq!(testbed.vcpus(1, 101), 3);
}
