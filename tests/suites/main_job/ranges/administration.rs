//! A grown, a resting and a reduced VM go through the ordinary events of their second week.

use std::fs;
use std::time::Instant;

use super::{await_line, lines, qm, start};
use crate::support::scenario::{OtherSpec, Statistics};
use crate::support::{Daemon, Node, Vm, eventually};

const GROWN: u32 = 101;
const RESTING: u32 = 102;
const REDUCED: u32 = 103;
const ALL: [u32; 3] = [GROWN, RESTING, REDUCED];

const CONFIG: &str = "\
profiles:
  default:
    prepare: true
    cpu: {max: 200%}
    memory: {max: 200%}
  shrinking:
    watch_first: 0s
    hand_hold: 0s
    cooldown: {down: 1s}
    shrink: always
    policy: threshold
    threshold: {stabilization: {down: 0s}}
";

/// The cores and the MiB that a guest would have without the agent.
type Size = (u32, u64);
const ORIGINAL: Size = (2, 4096);

struct Event {
    name: &'static str,
    /// Takes the running agent, and returns the one that runs afterwards.
    happens: fn(&Node, Daemon) -> Daemon,
    /// What the guests have added to their VMIDs afterwards.
    offset: u32,
    size: Size,
}

const fn event(name: &'static str, size: Size, happens: fn(&Node, Daemon) -> Daemon) -> Event {
    Event { name, happens, offset: 0, size }
}

const EVENTS: [Event; 9] = [
    event("resize up", (3, 10240), |node, daemon| {
        for_all(node, "set {} --cores 3 --memory 10240");
        await_size(&daemon, 10240);
        restart(node, "reboot {}");
        daemon
    }),
    event("resize down", (1, 3072), |node, daemon| {
        for_all(node, "shutdown {}");
        for_all(node, "set {} --cores 1 --memory 3072 --balloon 3072");
        await_size(&daemon, 3072);
        restart(node, "start {}");
        daemon
    }),
    Event {
        offset: 100,
        ..event("clone and resize", (3, 10240), |node, daemon| {
            // The playbook is faster than the agent.
            daemon.stop();
            for id in ALL {
                let clone = id + 100;
                qm(node, &format!("clone {id} {clone}"));
                qm(node, &format!("set {clone} --cores 3 --memory 10240"));
                node.behave(clone, |guest| guest.statistics = Statistics::NewQemuNewKernel);
            }
            qm(node, "start 202");
            let daemon = start(node, CONFIG);
            // The agent does not guess whose `vcpus` a resized clone has, and names this command instead.
            eventually("status names the command", || {
                node.agent(["status"]).stdout.contains("`qm set 203 --delete vcpus`")
            });
            qm(node, "set 203 --delete vcpus");
            await_size_of(&daemon, REDUCED + 100, 10240);
            qm(node, "start 203");
            await_size_of(&daemon, GROWN + 100, 10240);
            qm(node, &format!("start {}", GROWN + 100));
            await_line(&daemon, RESTING + 100, "of the 20 GiB that you allow. Run `qm reboot 202`");
            eventually("the clone has its size at its first start", || {
                has(node, RESTING + 100, (3, 10240))
            });
            qm(node, "reboot 202");
            daemon
        })
    },
    event("restore", ORIGINAL, |node, daemon| {
        let backups = ALL.map(|id| node.conf(id));
        for_all(node, "set {} --cores 3 --memory 10240");
        await_size(&daemon, 10240);
        for_all(node, "stop {}");
        for (id, backup) in ALL.into_iter().zip(backups) {
            let _lock = node.lock_config(id);
            node.write(&file("pve1", id), &backup.replace("vmgenid: 0", "vmgenid: 1"));
        }
        restart(node, "start {}");
        daemon
    }),
    event("rollback", ORIGINAL, |node, daemon| {
        for_all(node, "snapshot {} before");
        for_all(node, "set {} --cores 3 --memory 10240");
        await_size(&daemon, 10240);
        for_all(node, "rollback {} before");
        restart(node, "start {}");
        daemon
    }),
    event("migration", ORIGINAL, |node, daemon| {
        let balloons = ALL.map(|id| node.vm(id).balloon_mib);
        let daemon = move_away(node, daemon);
        for (id, balloon) in ALL.into_iter().zip(balloons) {
            node.begin_migration(id, 4096.0, Some(balloon));
            node.switch_over(id);
            node.set_conf(id, "lock", None);
        }
        daemon
    }),
    event("failover", ORIGINAL, |node, daemon| {
        let daemon = move_away(node, daemon);
        node.take_over("pve2", &ALL);
        daemon
    }),
    event("a playbook that runs twice", (3, 10240), |node, daemon| {
        for _ in 0..2 {
            for_all(node, "set {} --cores 3 --memory 10240 --balloon 10240");
            await_size(&daemon, 10240);
        }
        restart(node, "reboot {}");
        daemon
    }),
    event("node reboot", ORIGINAL, |node, daemon| {
        ALL.into_iter().for_each(|id| load(node, id, 0.05, 300.0));
        node.reboot(daemon)
    }),
];

fn file(node: &str, id: u32) -> String {
    format!("etc/pve/nodes/{node}/qemu-server/{id}.conf")
}

/// Runs `qm` for each guest, with its VMID in place of `{}`.
fn for_all(node: &Node, line: &str) {
    for id in ALL {
        qm(node, &line.replace("{}", &id.to_string()));
    }
}

/// Ends the jobs of the guests, and runs `line` for each.
fn restart(node: &Node, line: &str) {
    ALL.into_iter().for_each(|id| load(node, id, 0.05, 300.0));
    for_all(node, line);
}

/// Puts the files on the other node as they are, and returns the agent that the guests come to.
fn move_away(node: &Node, daemon: Daemon) -> Daemon {
    daemon.stop();
    restart(node, "stop {}");
    for id in ALL {
        node.write(&file("pve2", id), &node.conf(id));
        fs::remove_file(node.path(&file("pve1", id))).unwrap();
    }
    start(node, CONFIG)
}

/// Waits until the ranges of all guests follow a configured size of `mib`.
fn await_size(daemon: &Daemon, mib: u64) {
    ALL.into_iter().for_each(|id| await_size_of(daemon, id, mib));
}

fn await_size_of(daemon: &Daemon, id: u32, mib: u64) {
    eventually(&format!("VM {id} is prepared for {mib} MiB"), || {
        let lines = lines(daemon, id);
        lines.contains(&format!("{} GiB that you allow", 2 * mib / 1024))
            && !lines.contains("The running agent prepares")
    });
}

fn load(node: &Node, id: u32, cores: f64, mib: f64) {
    node.set_load(id, |load| (load.cpu, load.memory_mib) = (cores.into(), mib.into()));
}

fn has(node: &Node, id: u32, (cores, mib): Size) -> bool {
    node.running_vm(id).is_some_and(|vm| {
        !vm.booting && vm.vcpus_online >= cores && vm.balloon_mib + vm.plugged_mib >= mib
    })
}

/// Lets the programs of the `guests` take what they get, until each has `size`.
fn grow(node: &Node, what: &str, guests: &[u32], size: Size) {
    // The cores come first, because they would not grow into a full memory.
    eventually(&format!("{what}: the guests have {} cores", size.0), || {
        guests.iter().for_each(|id| load(node, *id, 12.0, 300.0));
        guests.iter().all(|id| has(node, *id, (size.0, 0)))
    });
    let (mut growing, began) = (guests.to_vec(), Instant::now());
    eventually(&format!("{what}: the guests reach {size:?}"), || {
        // A jump could meet a shrink that is still in progress.
        let wanted = 300.0 + 250.0 * began.elapsed().as_secs_f64();
        growing.retain(|id| {
            load(node, *id, 12.0, wanted.min(node.vm(*id).total_mib - 300.0));
            !has(node, *id, size)
        });
        growing.is_empty()
    });
}

/// A node whose three VMs are prepared, and are grown, resting and reduced.
fn scaled_node() -> (Node, Daemon) {
    let vm = |id: u32| {
        Vm::stock(id)
            .memory(ORIGINAL.1)
            .uses_memory(300.0)
            .tags(if id == REDUCED { "autoscale-shrinking" } else { "autoscale" })
            .set("meta", format!("creation-qemu=9.2.0,ctime=1760000{id}"))
            .set("smbios1", format!("uuid=00000000-0000-4000-8000-000000000{id}"))
            .set("vmgenid", format!("00000000-0000-4000-8000-100000000{id}"))
            .guest(|guest| guest.statistics = Statistics::NewQemuNewKernel)
            .stopped()
    };
    let node = Node::shaped(
        |scenario| {
            (scenario.node.cpus, scenario.node.memory_mib) = (128, 256 * 1024);
            (scenario.node.update_ms, scenario.node.cluster) = (250, Some("lab".to_owned()));
            scenario.others.insert("pve2".to_owned(), OtherSpec::default());
        },
        ALL.map(vm),
    );
    let daemon = start(&node, CONFIG);
    for id in ALL {
        await_line(&daemon, id, "memory can reach the 8 GiB");
    }
    restart(&node, "start {}");
    await_boots(&node, &ALL);
    grow(&node, "before", &[GROWN], (4, 5120));
    eventually("the third VM is reduced", || node.vm(REDUCED).balloon_mib < 3072);
    (node, daemon)
}

fn await_boots(node: &Node, guests: &[u32]) {
    eventually("the balloons are in place", || {
        let is_up = |id: &u32| {
            node.running_vm(*id)
                .is_some_and(|vm| !vm.booting && vm.balloon_mib == vm.balloon_target_mib)
        };
        guests.iter().all(is_up)
    });
}

fn check(event: &Event) {
    let (node, daemon) = scaled_node();
    let daemon = (event.happens)(&node, daemon);
    let (name, (cores, mib)) = (event.name, event.size);
    let guests = ALL.map(|id| id + event.offset);
    await_boots(&node, &guests);
    for id in &guests[..2] {
        eventually(&format!("{name}: VM {id} has its size without a load"), || {
            has(&node, *id, event.size)
        });
    }
    grow(&node, name, &guests, (2 * cores, 2 * mib));
    for id in guests {
        assert_eq!(node.vm(id).oom_kills, 0, "{name}: {id}: {}", daemon.log());
        let (memory, cpu) = (
            format!("reach the {} GiB that", 2 * mib / 1024),
            format!("reach the {} cores that", 2 * cores),
        );
        eventually(&format!("{name}: the limits of VM {id} follow its size"), || {
            let lines = lines(&daemon, id);
            lines.contains(&memory) && lines.contains(&cpu)
        });
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_scaled_vm_has_its_size_and_its_range_after_each_event_of_its_administration() {
    for events in EVENTS.chunks(3) {
        std::thread::scope(|scope| {
            for event in events {
                std::thread::Builder::new()
                    .name(event.name.to_owned())
                    .spawn_scoped(scope, || check(event))
                    .unwrap();
            }
        });
    }
}
