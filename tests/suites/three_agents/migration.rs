//! VMs that move.

use serde_json::Value;

use super::testbed::{COOLDOWN_MS, Testbed, busy, milliseconds};
use crate::support::eventually;

#[test]
#[ignore = "needs /dev/fuse and the right to mount"]
fn a_vm_that_migrates_is_taken_over_with_all_that_is_known_of_it() {
    let vms = [101, 102, 103].map(|id| vec![busy(id, 1.0)]);
    let testbed = Testbed::with(vms);
    testbed.start_all();
    for (node, vm) in [101, 102, 103].into_iter().enumerate() {
        eventually("each agent grows its VM", || testbed.vcpus(node, vm) > 1);
    }
    eventually("and leaves it alone then", || testbed.has_settled(0, 101));
    eventually("all see the same", || testbed.is_in_order());
    let before = testbed.facts(101).unwrap();
    let by_pve1 = testbed.sets(101).len();

    testbed.migrate(101, 1);
    testbed.set_load(1, 101, 10.0);
    eventually("its new node takes it over", || testbed.facts(101).unwrap()["owner"] == "pve2");
    let taken = testbed.facts(101).unwrap();
    assert_eq!(taken["term"], 2);
    for kept in ["baseline", "changes", "learned"] {
        assert_eq!(taken[kept], before[kept], "{kept}");
    }
    let has = testbed.vcpus(1, 101);
    eventually("the guest waits for the cooldown", || testbed.why(1, 101).contains("cool"));
    eventually("the guest grows there", || testbed.vcpus(1, 101) > has);
    let first = testbed.sets(101)[by_pve1];
    assert_eq!(first.node, 1);
    let waited = first.at_ms - milliseconds(taken["written"].as_str().unwrap());
    assert!(waited >= COOLDOWN_MS, "waited {waited} ms only");

    let changes = |facts: &Value| facts["learned"]["cpu"]["changes"].as_array().unwrap().len();
    eventually("what was learned grows", || {
        changes(&testbed.facts(101).unwrap()) > changes(&before)
    });
    eventually("all see the same again", || testbed.is_in_order());
    assert!(testbed.why(0, 101).contains("pve2"), "{}", testbed.why(0, 101));
    let late = testbed.sets(101).split_off(by_pve1);
    assert!(late.iter().all(|set| set.node == 1), "{late:?}");
}
