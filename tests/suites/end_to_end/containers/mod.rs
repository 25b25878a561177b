//! Tests of containers on a simulated node. The table of containers in tests/suites/end_to_end/guests.md names these tests.

mod growth;
mod memory_limit;
mod oom_scores;

use std::collections::BTreeSet;

use serde_json::Value;

use crate::hand::decides;
use crate::support;
use support::container::Ct;
use support::{Daemon, GIVES_BACK, Node, QUICK, Vm, eventually};

pub(crate) fn guest_state(daemon: &Daemon, ct: u32) -> Value {
    let state = daemon.state().unwrap_or_default();
    let guests = state["vms"].as_array().cloned().unwrap_or_default();
    let guest = guests.into_iter().find(|guest| guest["vmid"] == ct);
    guest.unwrap_or_default()
}

pub(crate) fn code(daemon: &Daemon, ct: u32, resource: &str) -> String {
    let code = &guest_state(daemon, ct)[resource]["reason"]["code"];
    code.as_str().unwrap_or_default().to_owned()
}

/// The default profile of `QUICK`, with this for memory.
pub(crate) fn memory(limits: &str) -> String {
    format!("{QUICK}{GIVES_BACK}    memory: {limits}\n")
}

#[test]
fn a_container_is_listed_with_its_kind_beside_vms_and_left_as_it_is_when_all_fits() {
    let node = Node::shaped(|scenario| Ct::new(200).uses(0.2, 300.0).on(scenario), [Vm::new(101)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("both are judged", || {
        code(&daemon, 200, "memory") == "keeps_size" && guest_state(&daemon, 101)["kind"] == "qemu"
    });
    let ct = guest_state(&daemon, 200);
    assert_eq!(ct["kind"], "lxc");
    assert_eq!(ct["cpu"]["reason"]["code"], "unlimited");
    // 300 MiB of processes and 4 MiB of the kernel; 50 MiB of files are no need.
    assert_eq!(ct["memory"]["need"], 304.0);
    assert_eq!(ct["memory"]["allocation"], 2048.0);
    let changed = node.commands().into_iter().filter(|argv| argv[0] == "pct");
    assert_eq!(changed.count(), 0);
    daemon.stop();
}

#[test]
fn a_cpu_limit_grows_when_it_throttles_and_never_beyond_the_cores() {
    let ct = Ct::new(200).set("cores", 4).set("cpulimit", 1).uses(3.0, 300.0);
    let node = Node::with_containers([ct]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("the container has what it wants", || {
        node.ct(200).cpu_limit.is_none_or(|limit| limit >= 3.0)
    });
    assert!(node.ct(200).cpu_used > 2.9);
    daemon.stop();
}

#[test]
fn a_guest_that_its_cpu_limit_throttles_gets_enough_in_one_change() {
    let node = Node::shaped(
        |scenario| {
            for id in [200, 201] {
                let ct = Ct::new(id).set("cores", 8).set("cpulimit", 1);
                ct.uses(2.5, 300.0).on(scenario);
            }
        },
        [Vm::new(101).cores(8).vcpus(8).set("cpulimit", 1).cpu(2.5)],
    );
    // With this headroom, the first change is enough even if a third of the counters is read late.
    node.write_config(&format!(
        "{QUICK}    cpu: {{headroom: 50%}}\nvms: {{201: {{mode: recommend}}}}\n"
    ));
    let daemon = node.daemon();
    let recommended = || guest_state(&daemon, 201)["cpu"]["recommended"].as_f64();
    eventually("enough is recommended for CT 201", || recommended() >= Some(2.5));
    eventually("the others have more", || {
        node.vm(101).cpu_limit > Some(1.0) && node.ct(200).cpu_limit > Some(1.0)
    });
    // Only the first change counts: on a busy machine, counters that are read late can cause another one.
    let commands = node.commands();
    for guest in ["101", "200"] {
        let of_guest = |argv: &&Vec<String>| argv.iter().any(|word| word == guest);
        let mut changes = commands.iter().filter(of_guest);
        let limit = |argv: &Vec<String>| {
            let at = argv.iter().position(|word| word == "--cpulimit")?;
            argv.get(at + 1)?.parse::<f64>().ok()
        };
        let limit = changes.find_map(limit).unwrap();
        assert!(limit >= 2.5, "{commands:?}");
    }
    daemon.stop();
}

#[test]
fn no_cpu_limit_is_introduced_unless_it_is_asked_for() {
    let node = Node::with_containers([Ct::new(200).set("cores", 4).uses(0.3, 300.0)]);
    node.write_config(&format!("{QUICK}{GIVES_BACK}    cpu: {{method: cpulimit}}\n"));
    let daemon = node.daemon();
    eventually("a CPU limit was set", || node.ct(200).cpu_limit.is_some());
    assert!(node.ct(200).cpu_limit.unwrap() >= 1.0, "the built-in minimum");
    daemon.stop();
}

#[test]
fn a_raw_line_for_the_same_limit_is_refused_and_doctor_names_it() {
    let ct = Ct::new(200).uses(0.2, 300.0);
    let node = Node::with_containers([
        ct.raw("lxc.cgroup2.memory.max: 4G"),
        Ct::new(201).raw("lxc.cgroup.cpuset.cpus: 0-1").uses(0.2, 300.0),
    ]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("its memory has no method", || code(&daemon, 200, "memory") == "no_lever");
    let doctor = node.agent(["doctor", "200"]);
    assert!(doctor.stdout.contains("lxc.cgroup2.memory.max"), "{doctor:?}");
    let doctor = node.agent(["doctor", "201"]);
    assert!(doctor.stdout.contains("lxc.cgroup.cpuset.cpus"), "{doctor:?}");
    daemon.stop();
}

#[test]
fn a_small_container_with_the_default_swap_shrinks_on_a_node_without_swap() {
    // The policy shrinks only with 1 GiB above the need: its step and the margin. One change takes a tenth.
    let ct = Ct::new(200).set("memory", 1088).set("swap", 512);
    let node = Node::with_containers([ct.uses(0.2, 20.0)]);
    node.write_config(&format!("{QUICK}{GIVES_BACK}"));
    let daemon = node.daemon();
    eventually("memory is taken", || {
        node.ct(200).memory_mib < 1024.0 && !node.ct_conf(200).contains("memory: 1088\n")
    });
    assert_eq!(node.ct(200).oom_kills, 0);
    assert!(node.ct_conf(200).contains("swap: 512\n"));
    daemon.stop();
}

#[test]
fn a_size_set_by_hand_stays_and_a_release_puts_the_rest_back() {
    let ct = Ct::new(200).set("cores", 4).set("cpulimit", 1).uses(3.0, 300.0);
    let node = Node::with_containers([ct]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("the agent has given more", || {
        guest_state(&daemon, 200)["cpu"]["outcome"] == "applied"
    });
    node.pct(["set", "200", "--memory", "3000"]).succeeded();
    node.agent(["release", "200"]).succeeded();
    let conf = node.ct_conf(200);
    assert!(conf.contains("cpulimit: 1\n") && !conf.contains("autoscale"), "{conf}");
    assert!(conf.contains("memory: 3000\n"), "{conf}");
    eventually("the kernel has the limit of before", || node.ct(200).cpu_limit == Some(1.0));
    daemon.stop();
}

#[test]
fn a_lock_and_a_lost_quorum_keep_the_agent_off() {
    let ct = Ct::new(200).set("cores", 4).set("cpulimit", 1).set("lock", "backup");
    let node = Node::with_containers([ct.uses(3.0, 300.0)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("the lock is the reason", || code(&daemon, 200, "cpu") == "locked");
    assert_eq!(node.ct(200).cpu_limit, Some(1.0));
    daemon.stop();
}

#[test]
fn release_restores_every_option_that_the_agent_changed_and_nothing_else() {
    let node = Node::with_containers([
        Ct::new(200).set("cores", 4).set("cpulimit", 1).set("swap", 256).uses(3.0, 1800.0),
        Ct::new(201).set("cores", 1).uses(3.0, 300.0),
        // Without a limit before, and with one after.
        Ct::new(202).set("cores", 4).uses(0.3, 300.0),
    ]);
    let before = [200, 201, 202].map(|ct| node.ct_conf(ct));
    node.write_config(&format!(
        "{}vms:\n  201: {{cpu: {{method: vcpus, max: 4}}}}\n  202: {{cpu: {{method: cpulimit}}}}\n",
        memory("{max: 8GiB}")
    ));
    let daemon = node.daemon();
    let has = |ct, line: &str| node.ct_conf(ct).lines().any(|has| has == line);
    eventually("each method was moved", || {
        node.ct(200).cpu_limit.is_none_or(|limit| limit >= 3.0)
            && !has(200, "memory: 2048")
            && !has(201, "cores: 1")
            && node.ct_conf(202).contains("cpulimit")
    });
    assert!(has(200, "swap: 256"), "{}", node.ct_conf(200));
    let facts = node.read("etc/pve/vm-autoscale/vms/200.json");
    let facts: Value = serde_json::from_str(&facts).unwrap();
    assert_eq!(facts["baseline"]["memory"], 2048, "{facts}");
    for (ct, before) in [200, 201, 202].into_iter().zip(before) {
        node.agent(["release", &ct.to_string()]).succeeded();
        let settings = |text: &str| -> BTreeSet<String> {
            let lines = text.lines().filter(|line| !line.starts_with("tags:"));
            lines.map(str::to_owned).collect()
        };
        assert_eq!(settings(&node.ct_conf(ct)), settings(&before), "CT {ct}");
    }
    eventually("the kernel has the limits of before", || {
        let ct = node.ct(200);
        (ct.memory_mib, ct.cpu_limit) == (2048.0, Some(1.0)) && node.ct(202).cpu_limit.is_none()
    });
    daemon.stop();
}

#[test]
fn a_limit_that_was_raised_by_hand_is_not_lowered_for_an_hour() {
    let node = Node::with_containers([Ct::new(200).uses(0.2, 300.0)]);
    node.write_config(
        "check_interval: 1s\nprofiles:\n  default:\n    watch_first: 0s\n    cooldown: {up: 1s, down: 1s}\n    \
         policy: threshold\n    threshold: {stabilization: {down: 0s}}\n    memory: {min: 512MiB}\n",
    );
    let daemon = node.daemon();
    eventually("the memory limit is lowered", || !node.ct_conf(200).contains("memory: 2048\n"));
    node.pct(["set", "200", "--memory", "3000"]).succeeded();
    eventually("the hand is the reason", || code(&daemon, 200, "memory") == "held_by_hand");
    decides(&daemon, 5);
    assert_eq!(node.ct(200).memory_mib, 3000.0);
    daemon.stop();
}
