//! A month in the life of one agent process, on clocks that the test moves. Four times a day a VM becomes busy, something
//! else happens to another VM, and the clocks jump by six hours. The agent must serve each busy VM, must stay small, and must
//! restore all settings in the end.
//!
//! The agent sees each jump as an interruption, after which `adaptive` takes nothing. So every second VM has the policy `threshold`;
//! `tests/suites/decisions` has weeks of `adaptive`. `VM_AUTOSCALE_SEED` sets the seed, which is printed with each step.
//! After a failure, the test prints the shortest history that fails, too.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use nix::sys::signal::Signal;

use crate::kills::{RESTLESS, lines};
use crate::support::command::Command;
use crate::support::kept_open::is_kept_open;
use crate::support::scenario::{OtherSpec, Scenario};
use crate::support::{Daemon, Node, Run, Scratch, Vm, eventually, library, seed};

const STEP_S: i64 = 6 * 3600;
const CORES: u32 = 8;
/// The vCPUs that the owner gives a VM, and a load in cores that they serve.
const VCPUS: u32 = 2;
const CALM: f64 = 1.0;

/// The events of each day.
#[derive(Debug, Clone, Copy)]
enum Event {
    /// A backup locks the VM until the next step.
    Backup,
    /// The VM is on another node until the next step.
    Migration,
    /// The owner edits the VM and restarts it.
    Edit,
    /// The VM is deleted, and one with a new number is created.
    Replacement,
}

const DAY: [Event; 4] = [Event::Backup, Event::Migration, Event::Edit, Event::Replacement];

/// Six hours in which `event` happens to the VM that the agent has just `changed`, and the VM `busy` needs more.
#[derive(Debug, Clone, Copy)]
struct Episode {
    event: Event,
    changed: u32,
    busy: u32,
}

/// The resources that the agent holds at the end of a day.
#[derive(Debug, Clone, Copy)]
struct Footprint {
    anonymous_kib: u64,
    /// Without one for each existing file that the agent keeps open: their number follows the vCPUs.
    descriptors: usize,
    data_bytes: u64,
    /// Files with the baseline of a VM that no longer exists.
    stale_baselines: usize,
}

struct Month {
    daemon: Daemon,
    node: Node,
    clock: File,
    ahead_s: i64,
    /// The configuration that the owner gave each VM.
    owned: BTreeMap<u32, BTreeSet<String>>,
    next_id: u32,
}

fn vm(id: u32) -> Vm {
    let tags = ["autoscale", "autoscale-usual"][id as usize % 2];
    let vm = Vm::new(id).tags(tags).cores(CORES).vcpus(VCPUS);
    vm.cpu(CALM).uses_memory(2000.0)
}

fn config_file(node: &str, id: u32) -> String {
    format!("etc/pve/nodes/{node}/qemu-server/{id}.conf")
}

impl Month {
    /// Starts a node with the VMs `ids`. New VMs get numbers from `next_id` on.
    fn begin(ids: &[u32], next_id: u32) -> Self {
        let (vms, ids) = (ids.len() as u32, ids.iter().copied());
        let root = Scratch::new();
        let clock_file = root.path().join("clock");
        let clock = File::create(&clock_file).unwrap();
        clock.set_len(16).unwrap();
        let variables =
            [("LD_PRELOAD", library("clocks", root.path())), ("CLOCK_AHEAD", clock_file)];
        let shape = |scenario: &mut Scenario| {
            scenario.node.cpus = vms * CORES;
            scenario.node.memory_mib = u64::from(vms) * 8192;
            scenario.node.update_ms = 50 + u64::from(vms);
            scenario.node.cluster = Some("test".into());
            scenario.others.insert("pve2".into(), OtherSpec::default());
        };
        let node = Node::under(root, &variables, shape, ids.clone().map(vm));
        fs::create_dir_all(node.path("etc/pve/nodes/pve2/qemu-server")).unwrap();
        node.write_config(&format!("{RESTLESS}  usual: {{policy: adaptive}}\n"));
        Self {
            next_id,
            owned: ids.map(|id| (id, lines(&node.conf(id)))).collect(),
            daemon: node.daemon(),
            node,
            clock,
            ahead_s: 0,
        }
    }

    /// Makes a VM busy until the agent has served it.
    fn burst(&self, id: u32) {
        let load = |cores: f64| self.node.set_load(id, |load| load.cpu = cores.into());
        load(CORES.into());
        eventually(&format!("VM {id} grows"), || self.node.vm(id).vcpus > VCPUS);
        load(CALM / 2.0);
    }

    /// Moves the clocks. The agent is stopped until the counters of the node have caught up.
    fn jump(&mut self) {
        self.daemon.signal(Signal::SIGSTOP);
        let before = self.node.truth().at_ms;
        self.ahead_s += STEP_S;
        let ahead = self.ahead_s.to_ne_bytes();
        self.clock.write_all_at(&ahead, 0).unwrap();
        eventually("the node has the new time", || {
            self.node.truth().at_ms >= before + STEP_S.unsigned_abs() * 1000
        });
        self.daemon.signal(Signal::SIGCONT);
    }

    /// Runs `step` and checks the invariants.
    fn step(&mut self, step: Episode) {
        self.start_event(step.event, step.changed);
        self.jump();
        self.burst(step.busy);
        self.end_event(step.event, step.changed);

        assert!(self.daemon.is_alive());
        for (id, vm) in self.node.truth().vms {
            assert!((1..=CORES).contains(&vm.vcpus), "VM {id}: {vm:?}");
            assert!((1024..=4096).contains(&vm.balloon_mib), "VM {id}: {vm:?}");
            assert_eq!(vm.oom_kills, 0, "VM {id}");
        }
    }

    /// Prints the agent's journal and its explanation of the VM `id`.
    fn print_agent_view(&self, id: u32) {
        let explain = self.node.agent_process(["explain", &id.to_string()]);
        let explain = Run::execute(explain, "vm-autoscale");
        println!("{}\n{}{}", self.daemon.log(), explain.stdout, explain.stderr);
    }

    fn start_event(&mut self, event: Event, id: u32) {
        let node = &self.node;
        let _no_command = node.lock_config(id);
        match event {
            Event::Backup => node.set_conf(id, "lock", Some("backup")),
            Event::Migration => {
                self.move_config(id, "pve1", "pve2");
                node.control(&Command::Stop { vm: id });
            }
            Event::Edit => {
                node.control(&Command::Stop { vm: id });
                node.set_conf(id, "shares", Some("500"));
                self.owned.get_mut(&id).unwrap().insert("shares: 500".into());
            }
            Event::Replacement => {
                node.control(&Command::Stop { vm: id });
                fs::remove_file(node.path(&config_file("pve1", id))).unwrap();
                self.owned.remove(&id);
            }
        }
    }

    fn end_event(&mut self, event: Event, id: u32) {
        let node = &self.node;
        match event {
            Event::Backup => drop(node.qm(["unlock", &id.to_string()]).succeeded()),
            Event::Migration => {
                self.move_config(id, "pve2", "pve1");
                node.control(&Command::Start { vm: id });
            }
            Event::Edit => node.control(&Command::Start { vm: id }),
            Event::Replacement => {
                let (id, config) = (self.next_id, vm(self.next_id).config());
                self.next_id += 1;
                node.write(&config_file("pve1", id), &config);
                node.control(&Command::Start { vm: id });
                self.owned.insert(id, lines(&config));
            }
        }
    }

    fn move_config(&self, id: u32, from: &str, to: &str) {
        let [from, to] = [from, to].map(|node| self.node.path(&config_file(node, id)));
        fs::rename(from, to).unwrap();
    }

    fn footprint(&self) -> Footprint {
        let process = format!("/proc/{}", self.daemon.pid());
        let data = fs::read_dir(self.node.path("var/lib/vm-autoscale")).unwrap();
        let data = data.flatten().filter_map(|file| file.metadata().ok());
        let deleted = (101..self.next_id).filter(|id| !self.owned.contains_key(id));
        let baselines = deleted.map(|id| format!("etc/pve/vm-autoscale/vms/{id}.json"));
        let open = fs::read_dir(format!("{process}/fd")).unwrap().flatten();
        let open: Vec<_> = open.flat_map(|fd| fs::read_link(fd.path())).collect();
        let kept: BTreeSet<_> = open.iter().filter(|path| is_kept_open(path)).collect();
        Footprint {
            anonymous_kib: self.daemon.memory_kib("RssAnon"),
            descriptors: open.len() - kept.len(),
            data_bytes: data.map(|file| file.len()).sum(),
            stale_baselines: baselines.filter(|file| self.node.path(file).exists()).count(),
        }
    }

    fn release_all(self) {
        // `release --all` takes one VM after the other, which lasts minutes on a busy machine.
        let release = |id: &&u32| self.node.agent_process(["release", &id.to_string()]);
        let ids = Vec::from_iter(self.owned.keys());
        std::thread::scope(|scope| {
            for part in ids.chunks(ids.len().div_ceil(3)) {
                let releases: Vec<_> = part.iter().map(release).collect();
                scope.spawn(move || {
                    for release in releases {
                        let run = Run::execute(release, "vm-autoscale");
                        assert!(matches!(run.code, Some(0 | 3)), "{run:?}");
                    }
                });
            }
        });
        for (id, owned) in &self.owned {
            eventually(&format!("VM {id} has {owned:?}"), || lines(&self.node.conf(*id)) == *owned);
        }
        assert!(!self.daemon.log().contains("panicked"));
        assert!(self.daemon.stop().success());
    }
}

/// The shortest end of `history` that fails on a new node, among those with 1, 2, 4, … steps; else the whole history. Each
/// step comes with the VMs and the next free number before it.
fn shortest_failing(history: &[(Vec<u32>, u32, Episode)]) -> Vec<Episode> {
    let last = |length: usize| &history[history.len() - length..];
    let fails = |length: &usize| {
        let (ids, next_id, first) = &last(*length)[0];
        let replay = || {
            let mut month = Month::begin(ids, *next_id);
            month.burst(first.changed);
            last(*length).iter().for_each(|(.., step)| month.step(*step));
        };
        catch_unwind(replay).is_err()
    };
    let mut lengths = (0..).map(|n| 1 << n).take_while(|length| *length < history.len());
    let length = lengths.find(fails).unwrap_or(history.len());
    last(length).iter().map(|(.., step)| *step).collect()
}

/// Lets the days pass, and returns the footprint after each.
fn live(days: usize, vms: u32) -> Vec<Footprint> {
    let mut month = Month::begin(&Vec::from_iter(101..101 + vms), 101 + vms);
    let seed = seed();
    let mut dice = fastrand::Rng::with_seed(seed);
    let (mut footprints, mut history) = (Vec::new(), Vec::new());
    let mut changed = 101;
    month.burst(changed);
    for day in 1..=days {
        for event in DAY {
            let ids: Vec<u32> = month.owned.keys().copied().collect();
            let others: Vec<&u32> = ids.iter().filter(|id| **id != changed).collect();
            let busy = *dice.choice(others).unwrap();
            let step = Episode { event, changed, busy };
            println!("seed {seed}, day {day}: {step:?}");
            history.push((ids, month.next_id, step));
            if let Err(violation) = catch_unwind(AssertUnwindSafe(|| month.step(step))) {
                month.print_agent_view(busy);
                drop(month);
                let shortest = shortest_failing(&history);
                println!("seed {seed}, the shortest history that fails: {shortest:#?}");
                resume_unwind(violation);
            }
            changed = busy;
        }
        let footprint = month.footprint();
        println!("day {day}: {footprint:?}");
        // Only the VM that was deleted today can still have one.
        assert!(footprint.stale_baselines <= 1);
        footprints.push(footprint);
    }
    month.release_all();
    println!("{days} virtual days of {vms} VMs");
    footprints
}

#[test]
#[ignore = "takes minutes: tests/suites/campaign runs it"]
fn in_a_month_of_two_hundred_vms_the_agent_stays_small() {
    const VMS: u32 = 200;
    let days = live(30, VMS);
    let (second_week, last_week) = (&days[7..14], &days[23..]);
    // The minimum over a week, since a single day can end in the middle of a tick.
    let least =
        |week: &[Footprint], figure: fn(&Footprint) -> u64| week.iter().map(figure).min().unwrap();
    let growth = |figure| least(last_week, figure).saturating_sub(least(second_week, figure));
    // The goals are 20 MiB for 100 VMs and 60 MiB for 1,000.
    assert!(least(last_week, |day| day.anonymous_kib) <= 25_000, "{days:?}");
    // Flat: the last week is at most a tenth above the second week.
    let kib = |day: &Footprint| day.anonymous_kib;
    assert!(growth(kib) <= least(second_week, kib) / 10, "{days:?}");
    assert!(growth(|day| day.descriptors as u64) <= 4, "{days:?}");
    // The history may take 0.8 MB for each VM.
    assert!(days[29].data_bytes <= u64::from(VMS) * 800_000, "{days:?}");
}
