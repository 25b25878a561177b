//! The agent is killed at each step of a change, and at any instant. Afterwards each VM goes back to its configured
//! options, the agent has reported no false manual change, and no cooldown was forgotten.
//!
//! `VM_AUTOSCALE_SEED` sets the seed, which is printed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::support;
use support::container::Ct;
use support::{Daemon, Node, Vm, eventually, eventually_within, pause};

/// Changes in both directions all the time.
pub(crate) const RESTLESS: &str = "\
check_interval: 1s
profiles:
  default:
    watch_first: 0s
    cooldown: {up: 1s, down: 3s}
    policy: threshold
    threshold: {stabilization: {down: 0s}}
    memory: {min: 1GiB}
";
const COOL_DOWN_MS: u64 = 3_000;
/// The most that a busy machine delays a command between the agent's decision and the time in `commands.log`.
const LATE_MS: u64 = 1_000;

/// A container whose CPU limit the agent changes.
const CONTAINER: u32 = 200;

fn container() -> Ct {
    let ct = Ct::new(CONTAINER).set("cores", 4).set("cpulimit", 1);
    ct.uses(0.5, 300.0)
}

/// One VM of each kind of configuration that the agent changes.
fn kinds() -> Vec<Vm> {
    let vm = |id| Vm::new(id).cores(8).memory(8192).cpu(0.5).uses_memory(700.0);
    vec![
        vm(101).vcpus(2),
        vm(102).without("vcpus"),
        vm(103).vcpus(3).balloon(2048),
        vm(104).vcpus(1).balloon(2048).set("shares", 500),
        vm(105).vcpus(1).without("balloon"),
        vm(106).vcpus(1).balloon(6144).set("shares", 0),
        vm(107).without_hotplug().set("cpulimit", 2),
        vm(108).vcpus(4).tags("Prod;AutoScale;Ubuntu-24.04"),
    ]
}

/// The lines of a configuration, without the tag by which the VM opted in. PVE may change their order.
pub(crate) fn lines(config: &str) -> BTreeSet<String> {
    let without_opt_in = |line: &str| {
        let Some(tags) = line.strip_prefix("tags: ") else {
            return Some(line.to_owned());
        };
        let tags = tags
            .split(';')
            .filter(|tag| !tag.eq_ignore_ascii_case("autoscale") && *tag != "autoscale-usual");
        let tags: Vec<&str> = tags.collect();
        (!tags.is_empty()).then(|| format!("tags: {}", tags.join(";")))
    };
    config.lines().filter(|line| !line.is_empty()).filter_map(without_opt_in).collect()
}

/// The lines of the configuration of a VM or of the container.
fn configuration(node: &Node, id: u32) -> BTreeSet<String> {
    lines(&match id {
        CONTAINER => node.ct_conf(id),
        _ => node.conf(id),
    })
}

/// Releases every VM, and checks that each is as its owner left it.
pub(crate) fn all_is_as_it_was(node: &Node, before: &BTreeMap<u32, BTreeSet<String>>) {
    let daemon = node.daemon();
    daemon.eventually("the agent decides", |state| state["agent"]["pid"] == daemon.pid());
    for vm in before.keys() {
        let run = node.agent(["release".to_owned(), vm.to_string()]);
        // An agent that was killed can have released it already.
        let is_released = run.stderr.contains("is not managed");
        assert!(is_released || matches!(run.code, Some(0 | 3)), "VM {vm}: {run:?}");
    }
    for (vm, lines) in before {
        let what = format!("VM {vm} is released");
        eventually_within(Duration::from_secs(120), &what, || configuration(node, *vm) == *lines);
        let facts = format!("etc/pve/vm-autoscale/vms/{vm}.json");
        eventually("nothing is kept of it", || !node.path(&facts).exists());
    }
    let log = daemon.log();
    assert!(!log.contains("by hand"), "nobody changed anything: {log}");
    daemon.stop();
}

/// The sizes that were made smaller before the guest had cooled down from the change before.
fn hasty_changes(node: &Node) -> Vec<String> {
    let mut last: BTreeMap<(String, &str), (u64, f64)> = BTreeMap::new();
    let mut hasty = Vec::new();
    for (at, argv) in node.commands_with_times() {
        for option in ["--balloon", "--vcpus", "--cpulimit"] {
            let size = argv.iter().position(|word| word == option);
            let size = size.and_then(|place| argv.get(place + 1)?.parse::<f64>().ok());
            let Some(size) = size else { continue };
            let before = last.insert((argv[2].clone(), option), (at, size));
            if let Some((then, was)) = before
                && size < was
                && at - then + LATE_MS < COOL_DOWN_MS
            {
                hasty.push(format!("{argv:?} {} ms after {was}", at - then));
            }
        }
    }
    hasty
}

/// How long the test waits for a change, and how soon after the start of the change it kills the agent.
const CHANGE_WITHIN: Duration = Duration::from_secs(8);
const KILLED_WITHIN_MS: u64 = 1_500;

/// Kills the agent this many times, each time while it changes VMs with new loads. Returns the number of
/// changes that the agent had begun.
fn killed_on_one_node(kills: u64, seed: u64) -> usize {
    let mut dice = fastrand::Rng::with_seed(seed);
    let shape = |scenario: &mut support::scenario::Scenario| {
        // Ten nodes share two cores.
        scenario.node.update_ms = 150;
        container().on(scenario);
    };
    let node = Node::shaped(shape, kinds());
    keep_tags(&node);
    let before = configurations(&node);
    node.write_config(RESTLESS);
    for killed in 0..kills {
        for vm in before.keys().filter(|id| **id != CONTAINER) {
            let cpu = dice.u64(..70) as f64 / 10.0;
            // VM 106 fits its configured balloon, which only the agent moves: a release takes no
            // memory that the guest needs.
            let memory = 500.0 + dice.u64(..4000) as f64;
            node.set_load(*vm, |load| (load.cpu, load.memory_mib) = (cpu.into(), memory.into()));
        }
        let cpu = dice.u64(..40) as f64 / 10.0;
        node.load_ct(CONTAINER, |load| load.cpu = cpu.into());
        let begun = node.commands_but_checks().len();
        let daemon = node.daemon();
        // Some agents die before their first change.
        if killed % 5 > 0 {
            let since = Instant::now();
            while node.commands_but_checks().len() == begun && since.elapsed() < CHANGE_WITHIN {
                pause(Duration::from_millis(20));
            }
        }
        let lives = Duration::from_millis(dice.u64(..KILLED_WITHIN_MS));
        let dies = std::thread::spawn(move || {
            pause(lives);
            daemon.crash();
        });
        // The last agent dies before, while or after it releases a VM. A release waits for no cooldown.
        if killed + 1 == kills {
            let hasty = hasty_changes(&node);
            assert!(hasty.is_empty(), "{hasty:#?}");
            node.agent(["release", "103"]);
        }
        dies.join().unwrap();
    }
    let changes = node.commands_but_checks().len();
    all_is_as_it_was(&node, &before);
    changes
}

/// Kills so many agents, on several nodes at a time.
fn killed_at_any_instant(nodes: u64, kills: u64) {
    let seed = support::seed();
    println!("VM_AUTOSCALE_SEED={seed}");
    let killed = nodes * kills;
    let changes: usize = std::thread::scope(|scope| {
        let nodes = (0..nodes).map(|node| {
            let seed = seed.wrapping_mul(1_000).wrapping_add(node);
            scope.spawn(move || killed_on_one_node(kills, seed))
        });
        let nodes: Vec<_> = nodes.collect();
        nodes.into_iter().map(|node| node.join().unwrap()).sum()
    });
    println!("{killed} kills during {changes} changes");
    assert!(changes as u64 >= killed / 2, "only {changes} changes were under way");
}

/// PVE keeps the case and the order of tags only where the datacenter says so.
fn keep_tags(node: &Node) {
    node.write("etc/pve/datacenter.cfg", "tag-style: case-sensitive=1,ordering=config\n");
}

fn configurations(node: &Node) -> BTreeMap<u32, BTreeSet<String>> {
    let ids = kinds().into_iter().map(|vm| vm.id()).chain([CONTAINER]);
    ids.map(|id| (id, configuration(node, id))).collect()
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn killed_at_any_instant_the_agent_loses_no_baseline() {
    killed_at_any_instant(1, 10);
}

#[test]
#[ignore = "needs the machine for itself: .ci/run full runs it"]
fn killed_at_three_hundred_instants_the_agent_loses_no_baseline() {
    killed_at_any_instant(10, 30);
}

#[test]
#[ignore = "takes minutes: tests/suites/campaign runs it"]
fn killed_at_a_thousand_instants_the_agent_loses_no_baseline() {
    killed_at_any_instant(10, 100);
}

/// The steps of a `qm set` at which the agent is killed. `qm` itself goes on, or dies as well.
const STEPS: [(&str, &str); 6] = [
    ("start", "before qm does anything"),
    ("locked", "with the VM's lock held"),
    ("pending_written", "with the value pending"),
    ("unrecorded", "with a vCPU that only QEMU has"),
    ("half_plugged", "with half of the vCPUs plugged"),
    ("end", "with all done, and the outcome not read"),
];

#[test]
#[ignore = "slow: .ci/run runs it"]
fn killed_at_each_step_of_a_change_the_agent_loses_no_baseline() {
    for both_die in [false, true] {
        let vms = (101..).zip(STEPS);
        let busy = vms.clone().map(|(id, _)| Vm::new(id).cores(8).vcpus(2).cpu(3.5));
        let node = Node::shaped(|scenario| scenario.node.cpus = 64, busy);
        let before: BTreeMap<u32, BTreeSet<String>> =
            vms.clone().map(|(id, _)| (id, lines(&node.conf(id)))).collect();
        node.write_config(RESTLESS);
        let mut rules = String::new();
        for (id, (at, _)) in vms.clone() {
            let action = if both_die { "kill_both" } else { "kill_agent" };
            rules += &format!(
                "- {{command: qm, args: set {id} --vcpus, at: {at}, times: 1, do: {action}}}\n"
            );
        }
        node.faults(&rules);
        let mut daemon: Daemon = node.daemon();
        let mut deaths = 0;
        eventually_within(
            Duration::from_secs(180),
            "each VM was hit, and has what it needs",
            || {
                if !daemon.is_alive() {
                    deaths += 1;
                    daemon = node.daemon();
                }
                let fired = node.fired();
                let is_served =
                    |id: u32| node.vm(id).vcpus >= 4 && fired.contains(&format!("set {id} "));
                vms.clone().all(|(id, _)| is_served(id))
            },
        );
        println!("{deaths} deaths at {} steps", STEPS.len());
        assert!(deaths >= 1, "nothing was killed");
        let text = node.fired();
        for (id, (at, when)) in vms {
            assert!(text.contains(&format!("set {id} ")), "{at}, {when}: {text}");
            eventually("nothing waits for a power cycle", || !node.conf(id).contains("[PENDING]"));
        }
        daemon.crash();
        all_is_as_it_was(&node, &before);
    }
}

#[test]
fn killed_during_a_change_by_apply_the_agent_loses_no_baseline() {
    let node = Node::with([Vm::new(101).cores(8).vcpus(2).cpu(7.0)]);
    let before = BTreeMap::from([(101, lines(&node.conf(101)))]);
    node.write_config("profiles: {default: {mode: recommend}}\n");
    node.faults(
        "- {command: qm, args: set 101 --vcpus, at: half_plugged, times: 1, do: kill_both}\n",
    );
    let mut daemon = node.daemon();
    eventually("the agent dies", || {
        node.agent(["apply", "101"]);
        !daemon.is_alive()
    });
    assert!(node.vm(101).vcpus > 2);
    all_is_as_it_was(&node, &before);
}

/// The steps of a command that plugs nothing.
const PLAIN_STEPS: [&str; 4] = ["start", "locked", "pending_written", "end"];

/// Rules by which the agent dies at each step of `set ID OPTION`, for one VM after another.
fn dies_at_each_step(first: u32, option: &str) -> String {
    let rule = |(id, at): (u32, &str)| {
        format!("- {{command: qm, args: set {id} {option}, at: {at}, times: 1, do: kill_agent}}\n")
    };
    (first..).zip(PLAIN_STEPS).map(rule).collect()
}

/// Starts the agent again whenever it has died, until each of `ids` was hit.
fn restarted_until_all_are_hit(
    node: &Node,
    daemon: &mut Daemon,
    ids: &[u32],
    mut order: impl FnMut(),
) {
    let time_limit = Duration::from_secs(180);
    eventually_within(time_limit, "each guest was hit", || {
        if !daemon.is_alive() {
            *daemon = node.daemon();
        }
        order();
        let fired = node.fired();
        let mut ids = ids.iter();
        ids.all(|id| fired.contains(&format!("set {id} ")))
    });
}

#[test]
#[ignore = "tests/suites/campaign runs it"]
fn killed_at_each_step_of_the_other_commands_the_agent_loses_no_baseline() {
    let balloons = (101..105).map(|id| {
        // Only the file of a VM with a ceiling follows its balloon.
        let vm = Vm::new(id).memory(8192).balloon(3840).set("shares", 0);
        vm.uses_memory(3000.0)
    });
    let cpu_limits = (105..109).map(|id| {
        let vm = Vm::new(id).cores(8).without_hotplug().cpu(3.5);
        vm.set("cpulimit", 1)
    });
    let vms = balloons.chain(cpu_limits);
    let node = Node::shaped(
        |scenario| {
            scenario.node.cpus = 64;
            container().uses(3.0, 300.0).on(scenario);
        },
        vms.map(|vm| vm.tags("Prod;autoscale")),
    );
    keep_tags(&node);
    let ids: Vec<u32> = (101..109).chain([CONTAINER]).collect();
    let before = ids.iter().map(|id| (*id, configuration(&node, *id)));
    let before: BTreeMap<u32, BTreeSet<String>> = before.collect();
    node.write_config(RESTLESS);
    let of_container = format!(
        "- {{command: pct, args: set {CONTAINER}, at: locked, times: 1, do: kill_agent}}\n"
    );
    node.faults(
        &(dies_at_each_step(101, "--balloon")
            + &dies_at_each_step(105, "--cpulimit")
            + &of_container),
    );
    let mut daemon = node.daemon();
    restarted_until_all_are_hit(&node, &mut daemon, &ids, || {});
    eventually("all have more", || ids.iter().all(|id| configuration(&node, *id) != before[id]));

    // A release restores `balloon`, and sets the tags that remain.
    std::fs::remove_file(node.path("var/lib/pve-sim/faults.log")).unwrap();
    node.faults(&(dies_at_each_step(101, "--balloon") + &dies_at_each_step(105, "--tags")));
    restarted_until_all_are_hit(&node, &mut daemon, &ids[..8], || {
        let left = ids.iter().find(|id| configuration(&node, **id) != before[id]);
        if let Some(id) = left {
            node.agent(["release".to_owned(), id.to_string()]);
        }
    });
    daemon.crash();
    all_is_as_it_was(&node, &before);
}
