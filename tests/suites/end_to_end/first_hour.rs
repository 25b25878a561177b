//! The settings that opting in changes in the first hour, and those that `release` restores, for each kind of VM.
//!
//! The table in tests/suites/end_to_end/guests.md is made of the kinds below: `UPDATE=1 cargo test --test end_to_end first_hour`.

use std::collections::BTreeSet;

use crate::hand::decides;
use crate::kills::lines;
use crate::page::has_table;
use crate::support::scenario::{Curve, Ramp};
use crate::support::{Node, Vm, eventually};

/// The check interval of one second is the only setting that is not built in.
const EMPTY: &str = "check_interval: 1s\n";

/// A kind of VM.
struct Kind {
    name: &'static str,
    /// Makes this kind from a VM of 4 cores and 8 GiB that currently has 2 cores and 2 GiB.
    shape: fn(Vm) -> Vm,
    /// The options that the agent changes when the VM needs all its cores and twice its memory.
    changes: &'static [&'static str],
    /// Why it changes no others.
    why: &'static str,
    /// The settings that `release` restores.
    restored: &'static str,
}

/// The settings that `release` restores at once, or with the next power cycle.
const ALL_OF_IT: &str = "the whole configuration";

const fn kind(
    name: &'static str,
    shape: fn(Vm) -> Vm,
    changes: &'static [&'static str],
    why: &'static str,
) -> Kind {
    Kind { name, shape, changes, why, restored: ALL_OF_IT }
}

const ALL: &[&str] = &["balloon", "vcpus"];
const KINDS: [Kind; 15] = [
    kind("CPU hotplug, `balloon` below `memory`", |vm| vm, ALL, ""),
    kind("CPU hotplug, `cores: 8`, `vcpus: 2`", |vm| vm.cores(8), ALL, ""),
    kind(
        "CPU hotplug and a `cpulimit`",
        |vm| vm.set("cpulimit", 2),
        &["balloon", "cpulimit", "vcpus"],
        "",
    ),
    kind(
        "as Proxmox VE creates it: no CPU hotplug, no `balloon`",
        |vm| vm.without_hotplug().without("balloon"),
        &[],
        "it has all that it is configured with",
    ),
    kind(
        "a `cpulimit`, no CPU hotplug",
        |vm| vm.without_hotplug().without("balloon").set("cpulimit", 1),
        &["cpulimit"],
        "",
    ),
    kind("no balloon device (`balloon: 0`)", |vm| vm.balloon(0), &["vcpus"], ""),
    kind(
        "no balloon driver in the guest",
        |vm| vm.guest(|guest| guest.balloon_driver = false),
        &["vcpus"],
        "its need of memory is unknown",
    ),
    kind("`shares` that is not 0", |vm| vm.set("shares", 500), ALL, ""),
    kind("`affinity`", |vm| vm.set("affinity", "0-3"), ALL, ""),
    Kind {
        restored: "the whole configuration; `vcpus` takes effect with the next power cycle",
        ..kind(
            "Windows",
            |vm| vm.set("ostype", "win11").guest(|guest| guest.releases_vcpus = false),
            ALL,
            "",
        )
    },
    kind(
        "a passed-through device (`hostpci0`)",
        |vm| vm.set("hostpci0", "0000:01:00.0").without("balloon"),
        &["vcpus"],
        "its memory is pinned",
    ),
    kind(
        "`hugepages`",
        |vm| vm.set("hugepages", 2).without("balloon"),
        &["vcpus"],
        "its memory is pinned",
    ),
    kind(
        "`amd-sev`, no CPU hotplug",
        |vm| vm.without_hotplug().set("amd-sev", "type=std").without("balloon"),
        &[],
        "its memory is pinned",
    ),
    kind(
        "`virtiofs0`",
        |vm| vm.set("virtiofs0", "share").set("hotplug", "disk,network,cpu"),
        ALL,
        "",
    ),
    kind("stopped", Vm::stopped, &[], "it does not run"),
];

fn table() -> String {
    let row = |kind: &Kind| {
        let options: Vec<String> = kind.changes.iter().map(|o| format!("`{o}`")).collect();
        let changed = match (options.is_empty(), kind.why) {
            (true, why) => format!("nothing: {why}"),
            (false, "") => options.join(", "),
            (false, why) => format!("{}; {why}", options.join(", ")),
        };
        format!("| {} | {changed} | nothing | {} |\n", kind.name, kind.restored)
    };
    "| VM | changed when it needs more | taken | restored by `release` |\n|---|---|---|---|\n"
        .to_owned()
        + &KINDS.iter().map(row).collect::<String>()
}

#[test]
fn the_table_of_the_first_hour_is_up_to_date() {
    has_table("tests/suites/end_to_end/guests.md", "first_hour", &table());
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn in_the_first_hour_each_kind_of_vm_is_only_given_more_and_release_restores_it() {
    let vm = |(id, kind): (u32, &Kind)| {
        let vm = Vm::new(id).vcpus(2).memory(8192).balloon(2048);
        (kind.shape)(vm).cpu(0.2).uses_memory(600.0)
    };
    let node = Node::shaped(
        |scenario| {
            scenario.node.cpus = 128;
            scenario.node.memory_mib = 256 * 1024;
        },
        (101..).zip(&KINDS).map(vm),
    );
    node.write_config(EMPTY);
    let ids = || (101..).zip(&KINDS);
    let before: Vec<String> = ids().map(|(id, _)| node.conf(id)).collect();
    let changed = |id: u32| -> BTreeSet<String> {
        let now = lines(&node.conf(id));
        let then = lines(&before[id as usize - 101]);
        let options = now.symmetric_difference(&then);
        let options = options.filter(|line| !line.starts_with('#'));
        options.map(|line| line.split(':').next().unwrap_or_default().to_owned()).collect()
    };
    let sizes = || -> Vec<_> {
        let running = node.truth().vms.into_values();
        running
            .map(|vm| {
                let cpu_limit = vm.cpu_limit.unwrap_or(f64::INFINITY);
                [f64::from(vm.vcpus), vm.balloon_mib as f64, cpu_limit]
            })
            .collect()
    };

    let daemon = node.daemon();
    decides(&daemon, 8);
    assert_eq!(node.commands_but_checks(), [[""; 0]; 0]);

    for (id, _) in ids() {
        node.set_load(id, |load| {
            load.cpu = Curve::Constant(4.0);
            load.memory_mib =
                Curve::Ramp(Ramp { from: 600.0, to: 4000.0, after_s: 0.0, over_s: 90.0 });
        });
    }
    for (id, kind) in ids() {
        let expected: BTreeSet<String> = kind.changes.iter().map(|&o| o.to_owned()).collect();
        eventually(&format!("{}: it is given more", kind.name), || changed(id) == expected);
    }
    eventually("all have what they need", || {
        let vms = node.truth().vms;
        vms.values().all(|vm| {
            let cpu_limit = vm.cpu_limit.unwrap_or(f64::INFINITY);
            vm.vcpus >= 4 && cpu_limit >= 4.0 && vm.balloon_mib >= 4000
        })
    });
    decides(&daemon, 8);
    let most = sizes();

    // The VMs keep the resources that they no longer need.
    for (id, _) in ids() {
        node.set_load(id, |load| {
            load.cpu = Curve::Constant(0.1);
            load.memory_mib = Curve::Constant(600.0);
        });
    }
    decides(&daemon, 20);
    // A scale-up that was decided before can still end.
    let now = sizes();
    let pairs = now.iter().flatten().zip(most.iter().flatten());
    assert!(
        pairs.into_iter().all(|(now, most)| now >= most),
        "nothing is taken: {now:?}, before {most:?}"
    );

    let run = node.agent(["release", "--all"]);
    assert!(matches!(run.code, Some(0 | 3)), "{run:?}");
    for (id, kind) in ids() {
        let then = lines(&before[id as usize - 101]);
        if kind.restored == ALL_OF_IT {
            assert_eq!(lines(&node.conf(id)), then, "{}", kind.name);
            continue;
        }
        node.qm(["reboot", &id.to_string()]).succeeded();
        eventually(&format!("{}: it has its own again", kind.name), || {
            let mut now = lines(&node.conf(id));
            // Ignore the notes, which record the configured options for earlier copies.
            now.retain(|line| !line.starts_with('#'));
            now == then
        });
    }
}
