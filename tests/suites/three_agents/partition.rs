//! Nodes that do not reach each other.

use super::served::now_ms;
use super::testbed::{COOLDOWN_MS, Testbed, busy};
use crate::support::eventually;

/// The kernel caches the attributes of /etc/pve for a second, and `qm` starts late on a busy machine.
const BELIEVED_MS: u64 = 3_000;

#[test]
#[ignore = "needs /dev/fuse and the right to mount"]
fn the_agent_of_a_node_that_is_cut_off_changes_nothing_and_goes_on_when_it_is_back() {
    let vms = [101, 102, 103].map(|id| vec![busy(id, 1.5)]);
    let testbed = Testbed::with(vms);
    testbed.start_all();
    for (node, vm) in [101, 102, 103].into_iter().enumerate() {
        eventually("each agent grows its VM", || testbed.vcpus(node, vm) > 1);
        eventually("the agent writes the shared data", || testbed.facts(vm).is_some());
    }
    // A change that the partition interrupts would report the lost quorum a second time.
    eventually("no change is in progress", || testbed.has_settled(2, 103));

    testbed.served.rewire(|fs| fs.set_partition(2, 1));
    let cut_off = now_ms();
    testbed.set_load(0, 101, 10.0);
    testbed.set_load(2, 103, 10.0);
    let no_quorum = "the cluster has no quorum";
    eventually("the log has the fault", || testbed.log(2).contains(no_quorum));
    eventually("its VM is left alone", || testbed.why(2, 103) == no_quorum);
    let pause = testbed.node(2).agent(["pause", "--cluster"]);
    assert_eq!(pause.code, Some(1), "nobody would hear of it: {pause:?}");
    eventually("the others go on", || testbed.vcpus(0, 101) >= 10);
    let had = testbed.vcpus(2, 103);
    let long = cut_off + BELIEVED_MS + 2 * COOLDOWN_MS;
    eventually("the agent decides for longer than a cooldown", || testbed.decided_at_ms(2) > long);
    let of_103 = testbed.sets(103);
    let late = of_103.iter().filter(|set| set.at_ms > cut_off + BELIEVED_MS);
    assert_eq!(late.count(), 0, "{of_103:?}, cut off at {cut_off}");
    assert_eq!(testbed.vcpus(2, 103), had);
    let shared = testbed.served.accepted();
    let mut of_pve3 = shared.iter().filter(|one| one.node == 2);
    assert!(of_pve3.next_back().unwrap().at_ms <= cut_off, "{shared:?}");
    assert_eq!(quorum_reports(&testbed.log(2), no_quorum), 1);
    assert!((0..2).all(|node| !testbed.log(node).contains(no_quorum)));

    testbed.served.rewire(|fs| fs.set_partition(2, 0));
    eventually("the VM grows again", || testbed.vcpus(2, 103) > had);
    eventually("all see the same", || testbed.is_in_order());
    assert_eq!(quorum_reports(&testbed.log(2), no_quorum), 1);
}

/// How many lines of `log` report the problem itself, not a command that failed because of it.
fn quorum_reports(log: &str, no_quorum: &str) -> usize {
    let lines = log.lines().filter(|line| line.contains(no_quorum));
    lines.filter(|line| !line.contains("pause")).count()
}
