//! Nine ordinary kinds of guest get a range through the file, the command, and the route of the page.

use serde_json::json;

use super::{await_line, lines, qm, reload, run, start};
use crate::support::container::Ct;
use crate::support::scenario::Statistics;
use crate::support::{Daemon, Node, Vm, eventually};

const WINDOWS: u32 = 107;
const CLONE: u32 = 108;
const CONTAINER: u32 = 200;
const TEMPLATE: u32 = 9000;
/// A container shrinks by a tenth at a time, so a larger range would take minutes.
const CONTAINER_MAX: u64 = 3072;

/// The guest that gets the range, its memory and its maximum in MiB, and what sets it apart.
type Kind = (u32, u64, u64, fn(Vm) -> Vm);

const KINDS: [Kind; 9] = [
    (101, 4096, 8192, |vm| vm),
    (102, 4096, 8192, |vm| vm.balloon(0)),
    (103, 1024, 8192, |vm| vm),
    (104, 2048, 16384, |vm| vm),
    (105, 4096, 8192, |vm| vm.balloon(2048)),
    (106, 2048, 8192, |vm| vm.without("ostype")),
    (WINDOWS, 4096, 8192, |vm| vm.set("ostype", "win11")),
    (TEMPLATE, 2048, 8192, |vm| {
        vm.set("template", 1).set("meta", "creation-qemu=9.2.0,ctime=1760000000").stopped()
    }),
    (CONTAINER, 2048, CONTAINER_MAX, |vm| vm),
];

/// The maximum of the two cores of guest `id`. It has the factor of the memory, but is at most 8.
fn max_cpu(id: u32) -> u32 {
    let id = if id == CLONE { TEMPLATE } else { id };
    let (_, size, max, _) = KINDS.iter().find(|kind| kind.0 == id).unwrap();
    u32::try_from(2 * max / size).unwrap().min(8)
}

/// The default policy waits for hours before it shrinks.
const NO_WAITING: &str = "\
profiles:
  default:
    watch_first: 0s
    cooldown: {down: 1s}
    shrink: when_needed
    policy: threshold
    threshold: {stabilization: {down: 0s}}
    memory: {high: 95%, low: 70%}
";

#[derive(Debug, Clone, Copy, PartialEq)]
enum Way {
    File,
    Command,
    Page,
}

/// Gives each guest its range. Returns the configuration file.
fn set_ranges(node: &Node, daemon: &Daemon, way: Way) -> String {
    let mut file = "select: {vms: [101-9000]}\nvms:\n".to_owned();
    for (id, _, max, _) in KINDS {
        let method = if id == WINDOWS { "cpulimit" } else { "auto" };
        let cores = max_cpu(id);
        match way {
            Way::File => {
                file += &format!(
                    "  {id}: {{prepare: true, cpu: {{max: {cores}, method: {method}}}, memory: {{max: {max}}}}}\n"
                )
            }
            Way::Command => {
                let line = format!(
                    "manage {id} --max-cpu {cores} --max-memory {}G --cpu-method {method} --prepare",
                    max / 1024
                );
                let text = run(node, &line).succeeded().stdout;
                assert!(text.lines().count() <= 6, "{text}");
            }
            Way::Page => {
                let kind = if id == CONTAINER { "lxc" } else { "qemu" };
                let body = json!({"cpu": {"max": cores}, "memory": {"max": max}, "cpu_method": method, "prepare": true});
                daemon.post(&format!("guests/{kind}/{id}/manage"), &body);
            }
        }
    }
    if way != Way::File {
        return String::new();
    }
    reload(node, daemon, &file);
    file
}

/// What a guest has got.
#[derive(Debug)]
struct Got {
    cores: f64,
    memory: u64,
    /// The most that its programs can use without a risk.
    usable: f64,
    kills: u64,
}

fn got(node: &Node, id: u32) -> Got {
    if id == CONTAINER {
        let ct = node.ct(id);
        return Got {
            cores: ct.cpus.into(),
            memory: ct.memory_mib as u64,
            // A container that touches its limit keeps its memory for ten minutes.
            usable: if ct.memory_mib < CONTAINER_MAX as f64 {
                ct.memory_mib * 0.92
            } else {
                2048.0
            },
            kills: ct.oom_kills,
        };
    }
    let vm = node.vm(id);
    Got {
        cores: vm.cpu_limit.unwrap_or(f64::MAX).min(vm.vcpus_online.into()),
        // The balloon of a booting guest is still empty, and a few blocks stay after an unplug.
        memory: vm.balloon_mib.min(vm.balloon_target_mib) + vm.plugged_mib.min(vm.requested_mib),
        // The page structures of plugged memory are a part of the total.
        usable: vm.total_mib - 300.0 - vm.plugged_mib as f64 / 60.0,
        kills: vm.oom_kills,
    }
}

fn load(node: &Node, id: u32, cores: f64, mib: f64) {
    let set = |load: &mut crate::support::scenario::Load| {
        load.cpu = cores.into();
        load.memory_mib = mib.into();
    };
    if id == CONTAINER { node.load_ct(id, set) } else { node.set_load(id, set) }
}

fn scale_all_kinds(way: Way) {
    let vms = KINDS.iter().filter(|(id, ..)| *id != CONTAINER);
    // Without a count of OOM kills, a sudden drop from all of the memory looks like one, and the guest keeps its size for ten minutes.
    let stock = |id| Vm::stock(id).guest(|guest| guest.statistics = Statistics::NewQemuNewKernel);
    let node = Node::shaped(
        |scenario| {
            scenario.node.cpus = 128;
            scenario.node.memory_mib = 256 * 1024;
            scenario.node.update_ms = 250;
            Ct::new(CONTAINER).without("tags").load(|load| load.files_mib = 0.0).on(scenario);
        },
        vms.map(|(id, size, _, adapt)| adapt(stock(*id).memory(*size).uses_memory(100.0))),
    );
    let daemon = start(&node, "");
    let file = set_ranges(&node, &daemon, way);
    for id in 101..=WINDOWS {
        await_line(
            &daemon,
            id,
            &format!(
                "CPU can reach 2 of the {} cores that you allow. Run `qm reboot {id}`.",
                max_cpu(id)
            ),
        );
        qm(&node, &format!("reboot {id}"));
    }
    await_line(&daemon, TEMPLATE, "memory can reach the 8 GiB");
    qm(&node, &format!("clone {TEMPLATE} {CLONE}"));
    node.behave(CLONE, |guest| guest.statistics = Statistics::NewQemuNewKernel);
    qm(&node, &format!("start {CLONE}"));

    let guests = KINDS.map(|(id, size, max, _)| match id {
        TEMPLATE => (CLONE, size, max),
        WINDOWS => (id, size, size),
        _ => (id, size, max),
    });
    // The overhead of the ceiling, and the steps of the balloon.
    let is_back = |(id, size, max): &(u32, u64, u64)| {
        let got = got(&node, *id);
        got.cores <= 2.1 && (*size..size + max / 44 + 256).contains(&got.memory)
    };
    for guest @ (id, ..) in &guests {
        await_line(
            &daemon,
            *id,
            &format!("CPU can reach the {} cores that you allow.", max_cpu(*id)),
        );
        eventually(&format!("{way:?}: guest {id} boots with its size"), || is_back(guest));
    }

    // The programs fill each guest as soon as it has grown. They wait for the cores, which would not grow into a full memory.
    let mut growing = guests.to_vec();
    eventually(&format!("{way:?}: each guest reaches its maximums"), || {
        growing.retain(|(id, _, max)| {
            let got = got(&node, *id);
            let lacks_cores = got.cores < max_cpu(*id).into();
            load(&node, *id, 12.0, if lacks_cores { 100.0 } else { got.usable });
            lacks_cores || got.memory < *max
        });
        growing.is_empty()
    });
    for (id, _, max) in guests {
        let expected = match id {
            WINDOWS => {
                "memory can reach 4 of the 8 GiB that you allow: only Linux on x86_64".to_owned()
            }
            _ => format!("memory can reach the {} GiB that you allow", max / 1024),
        };
        await_line(&daemon, id, &expected);
    }
    assert!(!daemon.log().contains("by hand"), "{}", daemon.log());

    for (id, ..) in guests {
        load(&node, id, 0.05, 100.0);
    }
    reload(&node, &daemon, &(file + NO_WAITING));
    for guest @ (id, ..) in &guests {
        eventually(&format!("{way:?}: guest {id} comes back"), || is_back(guest));
        assert_eq!(got(&node, *id).kills, 0, "{way:?}: {id}: {}", lines(&daemon, *id));
    }
    assert!(!daemon.log().contains("by hand"), "{}", daemon.log());
}

#[test]
fn nine_kinds_of_guest_reach_the_maximums_of_the_file_and_come_back() {
    scale_all_kinds(Way::File);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn nine_kinds_of_guest_reach_the_maximums_of_the_command_and_come_back() {
    scale_all_kinds(Way::Command);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn nine_kinds_of_guest_reach_the_maximums_of_the_page_and_come_back() {
    scale_all_kinds(Way::Page);
}
