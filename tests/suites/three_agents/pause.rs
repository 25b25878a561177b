//! Orders to the whole cluster.

use super::NODES;
use super::served::now_ms;
use super::testbed::{COOLDOWN_MS, Testbed, busy};
use crate::support::eventually;

const VMS: [u32; 3] = [101, 102, 103];

#[test]
#[ignore = "needs /dev/fuse and the right to mount"]
fn a_pause_of_the_cluster_stops_every_agent_until_any_node_takes_it_back() {
    let testbed = Testbed::with(VMS.map(|id| vec![busy(id, 1.5)]));
    testbed.start_all();
    let order = ["pause", "--cluster", "--reason", "storage is being moved"];
    testbed.node(0).agent(order).succeeded();
    // At most one tick, and another for the order to reach all nodes, with a margin for a busy machine.
    let paused = now_ms();
    for node in 0..NODES.len() {
        eventually("each agent knows it", || {
            testbed.state(node).unwrap_or_default()["pause"].is_object()
        });
        eventually("at its second tick at the latest", || {
            testbed.decided_at_ms(node) > paused + 2_000
        });
    }
    let stopped = now_ms();
    for (node, vm) in VMS.into_iter().enumerate() {
        testbed.set_load(node, vm, 10.0);
        eventually("the pause is why it does not grow", || {
            testbed.why(node, vm).contains("paused the agent")
        });
        eventually("the agent decides for longer than a cooldown", || {
            testbed.decided_at_ms(node) > stopped + 2 * COOLDOWN_MS
        });
        let sets = testbed.sets(vm);
        assert!(sets.iter().all(|set| set.at_ms < stopped), "{sets:?}");
    }
    // By then the outcome of a running change is stored.
    let at_rest = stopped + COOLDOWN_MS;
    let shared = testbed.served.accepted();
    let written =
        shared.iter().filter(|one| one.at_ms > at_rest && one.path.starts_with("vm-autoscale/"));
    assert_eq!(written.count(), 0, "agents at rest write nothing: {shared:?}");
    for node in 0..NODES.len() {
        let overview = testbed.overview(node);
        assert_eq!(overview["pause"]["reason"], "storage is being moved");
    }

    testbed.node(1).agent(["resume", "--cluster"]).succeeded();
    for (node, vm) in VMS.into_iter().enumerate() {
        eventually("each agent goes on", || testbed.vcpus(node, vm) >= 10);
    }
    eventually("all see the same", || testbed.is_in_order());
}
