//! Tests of a container's memory limit: growth, shrinks, and the soft limit that a shrink tries first.

use super::*;
use crate::support::command::Command;
use crate::support::scenario::Curve;

#[test]
#[ignore = "slow: .ci/run runs it"]
fn memory_grows_before_the_container_is_out_of_it_and_only_beyond_its_size_on_request() {
    let node = Node::with_containers([Ct::new(200).uses(0.2, 1000.0)]);
    node.write_config(&memory("{max: 8GiB}"));
    let daemon = node.daemon();
    eventually("the agent watches", || !code(&daemon, 200, "memory").is_empty());
    node.load_ct(200, |load| {
        load.memory_mib = Curve::Ramp(support::scenario::Ramp {
            from: 1000.0,
            to: 2600.0,
            over_s: 60.0,
            after_s: 0.0,
        });
    });
    eventually("the processes have all that they want", || node.ct(200).kept_mib > 2600.0);
    assert_eq!(node.ct(200).oom_kills, 0, "{}", daemon.log());
    eventually("the configuration says what the kernel has", || {
        let limit = node.ct(200).memory_mib;
        node.ct_conf(200).contains(&format!("memory: {limit}\n"))
    });
    daemon.stop();
}

#[test]
fn memory_is_taken_in_small_steps_and_never_below_the_need_with_its_margin() {
    let node = Node::with_containers([Ct::new(200).set("memory", 4096).uses(0.2, 600.0)]);
    node.write_config(&memory("{min: 512MiB}"));
    let daemon = node.daemon();
    eventually("two steps were taken", || node.ct(200).memory_mib < 3300.0);
    let sizes = node.commands().into_iter().filter_map(|argv| {
        let at = argv.iter().position(|word| word == "--memory")?;
        argv.get(at + 1)?.parse::<f64>().ok()
    });
    let mut has = 4096.0;
    for size in sizes {
        assert!(size >= has * 0.89, "from {has} to {size}");
        has = size;
    }
    assert_eq!(node.ct(200).oom_kills, 0);
    daemon.stop();
}

#[test]
fn a_cache_that_is_in_use_is_not_taken_and_the_container_rests() {
    // 1900 MiB of files that are read again and again, and 100 MiB of processes.
    let ct = Ct::new(200).load(|load| {
        (load.memory_mib, load.files_mib) = (Curve::Constant(100.0), 1900.0);
    });
    let node = Node::with_containers([ct]);
    node.write_config(&memory("{min: 512MiB, max: 8GiB}"));
    let daemon = node.daemon();
    eventually("the shrink was undone", || {
        guest_state(&daemon, 200)["memory"]["outcome"] == "undone"
    });
    eventually("nothing more is tried", || code(&daemon, 200, "memory") == "memory_in_use");
    let ct = node.ct(200);
    assert_eq!((ct.memory_mib, ct.soft_mib), (2048.0, Some(2032.0)), "all of it is back");
    assert_eq!(ct.oom_kills, 0);
    daemon.stop();
}

#[test]
fn a_full_tmpfs_is_need() {
    let ct = Ct::new(200).load(|load| {
        load.memory_mib = Curve::Constant(100.0);
        load.shmem_mib = Curve::Constant(1200.0);
    });
    let node = Node::with_containers([ct]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("it is part of the need", || guest_state(&daemon, 200)["memory"]["need"] == 1304.0);
    daemon.stop();
}

#[test]
fn an_older_pve_without_a_soft_limit_gets_none() {
    let ct = Ct::new(200).set("memory", 4096).uses(0.2, 600.0);
    let node = Node::with_containers([ct.without_soft_limit()]);
    node.write_config(&memory("{min: 512MiB}"));
    let daemon = node.daemon();
    eventually("a step was taken", || node.ct(200).hard_mib < 4000.0);
    eventually("there is no soft limit again", || node.ct(200).soft_mib.is_none());
    daemon.stop();
}

/// A container of 2 GiB that the agent is about to reduce to 1856 MiB, while `pct` has these `faults`.
fn shrinking(faults: &str) -> (Node, Daemon) {
    let node = Node::with_containers([Ct::new(200).uses(0.2, 100.0)]);
    node.faults(faults);
    node.write_config(&memory("{min: 1856MiB}").replace("hand_hold: 0s", "hand_hold: 1h"));
    let daemon = node.daemon();
    (node, daemon)
}

/// The size and the hard limit of the container.
fn limits(node: &Node) -> (f64, f64) {
    let ct = &node.truth_now().containers[&200];
    (ct.memory_mib, ct.hard_mib)
}

/// Lets a program take nearly the configured size at once.
fn rise(node: &Node) {
    node.load_ct(200, |load| load.memory_mib = Curve::Constant(2000.0));
    eventually("the program is above the reduced size", || node.ct(200).kept_mib > 1856.0);
}

#[test]
fn a_reduced_container_is_throttled_and_not_killed_even_without_the_agent() {
    let (node, daemon) = shrinking("");
    daemon.says("applied");
    daemon.stop();
    rise(&node);
    assert_eq!(limits(&node), (1856.0, 2048.0));
    node.agent(["release", "200", "--offline"]).succeeded();
    assert_eq!(limits(&node), (2048.0, 2048.0));
    assert_eq!(node.ct(200).oom_kills, 0);
}

#[test]
fn the_hard_limit_is_raised_after_a_start_and_not_after_an_edit() {
    let (node, daemon) = shrinking("");
    daemon.says("applied");
    daemon.stop();
    node.control(&Command::Stop { vm: 200 });
    node.control(&Command::Start { vm: 200 });
    eventually("it has started", || limits(&node) == (1856.0, 1856.0));
    let daemon = node.daemon();
    eventually("it is raised", || limits(&node) == (1856.0, 2048.0));
    node.pct(["set", "200", "--memory", "1900"]).succeeded();
    decides(&daemon, 3);
    assert_eq!(limits(&node), (1900.0, 1900.0));
}

#[test]
fn a_slow_pct_is_stopped_if_the_container_outgrows_its_size() {
    let (node, daemon) =
        shrinking("- {command: pct, args: --memory, do: delay, seconds: 8, times: 1}\n");
    eventually("pct has started", || !node.fired().is_empty());
    node.agent(["pause"]).succeeded();
    rise(&node);
    decides(&daemon, 9);
    assert_eq!(limits(&node), (2048.0, 2048.0));
    assert_eq!(node.ct(200).oom_kills, 0);
    let sets_memory = |words: &&Vec<String>| words.iter().any(|word| word == "--memory");
    assert_eq!(node.commands().iter().filter(sets_memory).count(), 1, "no undo was needed");
    eventually("the shrink counts as reverted", || {
        let history = node.agent(["history", "200", "--output-format", "json"]);
        history.stdout.contains("\"undone\"")
    });
}

/// A node whose agent was killed while it tried a lower soft limit.
fn killed_in_a_shrink() -> Node {
    let node = Node::with_containers([Ct::new(200).set("memory", 4096).uses(0.2, 600.0)]);
    node.write_config(&memory("{min: 512MiB}"));
    let daemon = node.daemon();
    eventually("the soft limit is lowered", || {
        let ct = node.ct(200);
        ct.hard_mib == 4096.0 && ct.soft_mib.is_some_and(|soft| soft < 4000.0)
    });
    daemon.crash();
    node
}

#[test]
fn a_release_without_the_agent_leaves_no_limit_behind() {
    let node = killed_in_a_shrink();
    eventually("the guest is released", || {
        node.agent(["release", "200", "--offline"]).code == Some(0)
    });
    eventually("the guest has its soft limit", || node.ct(200).soft_mib == Some(4064.0));
}

#[test]
fn an_agent_killed_in_the_middle_of_a_shrink_leaves_no_limit_behind() {
    let node = killed_in_a_shrink();
    node.write_config("select: {tags: [none]}\n");
    let daemon = node.daemon();
    eventually("the next one has put it back", || {
        let ct = node.ct(200);
        ct.soft_mib == Some(ct.hard_mib * 1016.0 / 1024.0)
    });
    daemon.stop();
}

#[test]
fn the_memory_of_containers_that_are_not_managed_counts_as_used() {
    let node = Node::shaped(
        |scenario| {
            scenario.node.memory_mib = 16 * 1024;
            let other = Ct::new(201).without("tags").set("memory", 13312);
            other.uses(0.2, 12300.0).on(scenario);
            Ct::new(200).uses(0.2, 1900.0).on(scenario);
        },
        [],
    );
    node.write_config(&memory("{max: 8GiB}"));
    let daemon = node.daemon();
    node.load_ct(200, |load| {
        load.memory_mib = Curve::Ramp(support::scenario::Ramp {
            from: 1900.0,
            to: 3500.0,
            over_s: 16.0,
            after_s: 0.0,
        });
    });
    eventually("the node is the reason", || code(&daemon, 200, "memory") == "host_full");
    assert_eq!(node.ct(201).oom_kills, 0);
    daemon.stop();
}
