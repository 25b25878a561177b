//! One order releases the VMs of all nodes.

use super::NODES;
use super::testbed::{Testbed, busy};
use crate::support::eventually;

const VMS: [u32; 3] = [101, 102, 103];

/// Whether `vm` on `node` has its configured options again, and the agents know nothing of it.
fn is_released(testbed: &Testbed, node: usize, vm: u32) -> bool {
    let path = format!("nodes/{}/qemu-server/{vm}.conf", NODES[node]);
    let conf = testbed.served.agreed(&path).unwrap_or_default();
    conf.contains("vcpus: 1\n") && !conf.contains("autoscale") && testbed.facts(vm).is_none()
}

/// The number of orders to release a VM that were given on `node`.
fn orders_in_history(testbed: &Testbed, node: usize) -> usize {
    let history = testbed.node(node).agent(["history"]).succeeded().stdout;
    history.matches("request release by root@pam").count()
}

#[test]
#[ignore = "needs /dev/fuse and the right to mount"]
fn one_command_releases_the_vms_of_all_nodes_and_waits_for_an_agent_that_does_not_run() {
    let testbed = Testbed::with(VMS.map(|id| vec![busy(id, 3.0)]));
    testbed.start_all();
    for (node, vm) in VMS.into_iter().enumerate() {
        eventually("each agent grows its VM", || testbed.vcpus(node, vm) >= 3);
        eventually("and leaves it alone then", || testbed.has_settled(node, vm));
    }
    testbed.stop_agent(2);
    let run = testbed.node(0).agent(["release", "--all", "--cluster"]);
    assert_eq!(run.code, Some(3), "{run:?}");
    for text in [
        "VM 101 is no longer managed",
        "VM 102: the agent of node pve2 is asked to release the guest",
        "VM 103: the agent of node pve3 is asked to release the guest",
        "2 guests released, 1 of them on other nodes.\nNot released yet: 103",
    ] {
        assert!(run.stdout.contains(text), "{text}: {run:?}");
    }
    assert!(is_released(&testbed, 0, 101));
    eventually("the ordering node has both orders in its history", || {
        orders_in_history(&testbed, 0) == 2
    });
    eventually("the other agent releases its VM", || is_released(&testbed, 1, 102));
    assert!(testbed.facts(103).is_some(), "nobody else may change it");

    testbed.start(2);
    eventually("the agent that starts does the same", || is_released(&testbed, 2, 103));
    for vm in VMS {
        let order = format!("vm-autoscale/releases/{vm}.json");
        eventually("no order is left", || testbed.served.agreed(&order).is_none());
    }
    eventually("all see the same", || testbed.is_in_order());
}

#[test]
#[ignore = "needs /dev/fuse and the right to mount"]
fn a_node_without_an_agent_gives_the_orders_only_offline() {
    let testbed = Testbed::with(VMS.map(|id| vec![busy(id, 3.0)]));
    testbed.start_all();
    for (node, vm) in VMS.into_iter().enumerate() {
        eventually("each agent grows its VM", || testbed.vcpus(node, vm) >= 3);
        eventually("and leaves it alone then", || testbed.has_settled(node, vm));
    }
    testbed.stop_agent(0);
    let refused = testbed.node(0).agent(["release", "--all", "--cluster"]);
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert!(refused.stderr.contains("add --offline"), "{refused:?}");
    assert!(!refused.stdout.contains("is asked"), "{refused:?}");

    let offline = ["release", "--all", "--cluster", "--offline"];
    testbed.node(0).agent(offline).succeeded();
    assert_eq!(orders_in_history(&testbed, 0), 2);
    for (node, vm) in VMS.into_iter().enumerate() {
        eventually("each VM is released", || is_released(&testbed, node, vm));
    }
}
