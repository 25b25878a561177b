//! The report, `status`, `doctor` and the API agree about a shortage, while it lasts and when it is over.

use std::time::Duration;

use serde_json::{Value, json};

use super::guests;
use crate::support::container::Ct;
use crate::support::{Daemon, Node, QUICK, Vm, eventually_within};

/// Whether the report, `status`, `doctor` and the API's last and new report call VM 101 starved.
fn starved(node: &Node, daemon: &Daemon) -> [Option<bool>; 5] {
    let says = |command: &str| Some(node.agent([command]).stdout.contains("starved"));
    let served =
        |path: &str| Some(daemon.get(path)?["report"]["guests"][0]["verdict"] == "starved");
    [
        Some(guests(node)[&101]["verdict"] == "starved"),
        says("status"),
        says("doctor"),
        served("overview?report=last"),
        served("overview"),
    ]
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_full_cache_with_steady_reads_starves_on_every_screen_and_then_forbids_a_cut() {
    let vm = Vm::new(101).memory(8192).balloon(8192).cpu(0.2).uses_memory(4200.0);
    let node = Node::with([vm.load(|load| {
        (load.files_mib, load.reads_mib_per_s) = (20_000.0, 400.0);
    })]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    let long = Duration::from_secs(180);
    eventually_within(long, "the agent sees the reads", || {
        node.agent(["status"]).stdout.contains("starved")
    });
    eventually_within(long, "all say starved", || starved(&node, &daemon) == [Some(true); 5]);

    node.set_load(101, |load| load.reads_mib_per_s = 0.0);
    eventually_within(long, "none says starved", || starved(&node, &daemon) == [Some(false); 5]);
    let memory: &Value = &guests(&node)[&101]["memory"];
    assert_eq!(
        [&memory["size"], &memory["advised"], &memory["signs"][0]["kind"]],
        [&json!(8192.0), &Value::Null, &json!("cache_misses")]
    );
}

#[test]
fn rightsize_is_suggested_only_for_the_guests_that_it_would_change() {
    let full = |id| Ct::new(id).without("tags").uses(0.2, 2020.0);
    let vm = |id, mib| Vm::new(id).tags("").without("hotplug").memory(mib).balloon(mib);
    // VM 102 overcommits the node with memory that it has not touched.
    let node = Node::shaped(
        |scenario| {
            scenario.node.memory_mib = 24 * 1024;
            full(200).on(scenario);
            full(201).raw("lxc.cgroup2.memory.max: 2G").on(scenario);
        },
        [vm(101, 4096).uses_memory(3750.0), vm(102, 20_480).uses_memory(500.0)],
    );
    node.write_config(QUICK);
    let daemon = node.daemon();
    let reported = guests(&node);
    for (id, changes) in [(101, false), (200, true), (201, false)] {
        let guest = &reported[&id];
        let preview = node.agent(["rightsize", &id.to_string()]);
        assert_eq!(preview.code == Some(3), changes, "{preview:?}");
        assert_eq!(guest["next"].to_string().contains("rightsize"), changes, "{guest}");
        eventually_within(Duration::from_secs(60), "the daemon agrees", || {
            let served = daemon.get("overview?report=last").unwrap_or_default();
            let mut all = served["report"]["guests"].as_array().into_iter().flatten();
            let keys = ["advised", "no_advice", "left_out"];
            all.any(|it| {
                it["vmid"] == id && keys.iter().all(|key| it["memory"][key] == guest["memory"][key])
            })
        });
    }
    assert_eq!(reported[&101]["memory"]["no_advice"], "no_capacity");
    let text = node.agent(["report", "201"]).stdout;
    assert!(text.contains("lxc.cgroup2.memory.max"), "{text}");
}
