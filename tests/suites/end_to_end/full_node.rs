//! Tests of a node whose memory runs out, with the default of `shrink`.

use crate::support;

use support::scenario::{Curve, OtherSpec, Ramp, Scenario};
use support::{GIVES_BACK, Node, QUICK, Vm, eventually};

const CONFIG: &str = "\
profiles:
  default: {watch_first: 0s, cooldown: {down: 2s}}
vms:
  101: {priority: 10}
  103: {priority: 500}
";
const OWN: u64 = 8192;

/// A node of 32 GiB beside an empty one. The page caches of three managed VMs fill their 8 GiB. VM 200 is not managed.
fn node(unmanaged_mib: f64) -> Node {
    let shape = |scenario: &mut Scenario| {
        scenario.node.memory_mib = 32 * 1024;
        // A node that is overfull from the start must stay so.
        scenario.node.oom_killer = unmanaged_mib < 4096.0;
        scenario.node.cluster = Some("lab".to_owned());
        let empty =
            OtherSpec { online: true, cpus: 16, memory_mib: 64 * 1024, memory_free_mib: 60 * 1024 };
        scenario.others.insert("pve2".to_owned(), empty);
    };
    let vm = |id| Vm::new(id).without_hotplug().without("vcpus").without("balloon");
    let cached = |id| vm(id).memory(OWN).uses_memory(1000.0).load(|load| load.files_mib = 9000.0);
    let other = vm(200).tags("other").memory(28 * 1024).uses_memory(unmanaged_mib);
    let node = Node::shaped(shape, [cached(101), cached(102), cached(103), other]);
    node.write_config(CONFIG);
    node
}

fn sizes(node: &Node) -> [u64; 3] {
    [101, 102, 103].map(|id| node.vm(id).balloon_mib)
}

fn ramp(node: &Node, vm: u32, from: f64, to: f64, over_s: f64) {
    let ramp = Ramp { from, to, over_s, after_s: 0.0 };
    node.set_load(vm, |load| load.memory_mib = Curve::Ramp(ramp));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_node_fills_and_guests_are_reduced_in_order_and_get_their_memory_back() {
    let node = node(256.0);
    let daemon = node.daemon();
    let explains = |vm: &str, text: &str| {
        eventually(text, || node.agent(["explain", vm]).stdout.contains(text));
    };
    explains("101", "keeps its 8 GiB: the node has");
    assert_eq!(sizes(&node), [OWN; 3]);

    ramp(&node, 200, 256.0, 11_000.0, 100.0);
    eventually("the lowest priority is reduced", || sizes(&node)[0] < OWN);
    assert_eq!(sizes(&node)[1..], [OWN; 2]);
    eventually("the next priority follows", || sizes(&node)[1] < OWN - 1024);
    eventually("the lowest priority keeps a quarter", || sizes(&node)[0] < OWN / 4 + 512);
    explains("101", "gets its 8 GiB back");

    ramp(&node, 101, 1000.0, 2200.0, 30.0);
    eventually("a guest in need grows on the full node", || sizes(&node)[0] > 2700);
    assert_eq!(sizes(&node)[2], OWN, "{}", daemon.log());

    node.qm(["stop", "200"]).succeeded();
    eventually("all have their memory back", || sizes(&node) == [OWN; 3]);
    for id in [101, 102, 103] {
        assert_eq!((node.vm(id).oom_kills, node.vm(id).vcpus), (0, 4), "{id}");
    }
    assert!(daemon.stop().success());
}

#[test]
fn a_node_that_stays_full_names_a_migration_once() {
    let node = node(24_000.0);
    let daemon = node.daemon();
    daemon.says(" pve2 --online`");
    node.qm(["stop", "200"]).succeeded();
    daemon.says("the node has enough free memory again");
    let log = daemon.log();
    assert_eq!(log.matches("the node lacks").count(), 1, "{log}");
    assert!(!node.commands().concat().contains(&"migrate".to_owned()));
    assert!(daemon.stop().success());
}

#[test]
fn a_pause_and_a_stop_restore_auto_ballooning_only_on_a_node_that_needs_it() {
    for (node_gib, is_needed) in [(20, true), (64, false)] {
        let vm = |id| Vm::stock(id).tags("autoscale").memory(OWN).balloon(2048).uses_memory(300.0);
        let node = Node::shaped(|it| it.node.memory_mib = node_gib * 1024, [101, 102, 103].map(vm));
        node.write_config(&format!("{QUICK}{GIVES_BACK}"));
        let minimums =
            || (101..=103).filter(|id| node.conf(*id).contains("\nballoon: 2048")).count();
        let restored = if is_needed { 3 } else { 0 };
        let daemon = node.daemon();
        eventually("the agent takes the balloons over", || minimums() == 0);

        node.agent(["pause"]).succeeded();
        daemon.await_decisions(3);
        eventually("the pause has its effect", || minimums() == restored);
        node.agent(["resume"]).succeeded();
        eventually("the agent takes them over again", || minimums() == 0);
        daemon.await_decisions(3);
        daemon.stop();
        assert_eq!(minimums(), restored);
    }
}
