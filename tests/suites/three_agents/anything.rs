//! A short run with every kind of fault in random order, and the rules that must hold throughout.
//!
//! The seed is printed; `VM_AUTOSCALE_SEED` sets it. It gives the events, not the moments at which processes get to run.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use fastrand::Rng;

use super::NODES;
use super::served::{Era, Hang};
use super::testbed::{Set, Testbed, busy};
use crate::support::{eventually, pause};

const VMS: [u32; 6] = [101, 102, 103, 104, 105, 106];
/// The duration of the random events.
const LASTS: Duration = Duration::from_secs(40);
/// The cooldown of this test.
const BETWEEN_CHANGES_MS: u64 = 2_000;
/// The time from the last check before a change to the start of `qm` on a busy machine, plus the time for which the
/// kernel caches the state of the quorum.
const ON_ITS_WAY_MS: u64 = 2_000;

/// A temporary fault of one node.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    /// The node does not reach the other nodes.
    CutOff,
    /// The same, and the other nodes never receive its last changes.
    CutOffAbruptly,
    /// Its pmxcfs does not answer.
    Hangs,
    /// Its agent was killed.
    NoAgent,
}

/// The events that happen to a cluster.
#[derive(Debug)]
struct Fate<'a> {
    testbed: &'a Testbed,
    dice: Rng,
    began: Instant,
    /// At most one node is in trouble, so that the others can go on.
    trouble: Option<(Fault, usize, Instant)>,
    moves: usize,
    starts: usize,
    faults: usize,
    /// Cuts by which changes may have been lost.
    losses: usize,
}

impl Fate<'_> {
    fn log(&self, what: std::fmt::Arguments<'_>) {
        eprintln!("{:6.2} s: {what}", self.began.elapsed().as_secs_f64());
    }

    fn step(&mut self) {
        if let Some((fault, node, until)) = self.trouble
            && Instant::now() >= until
        {
            self.mend(fault, node);
        }
        match self.dice.u8(0..10) {
            0..5 => self.change_load(),
            5..8 => self.migrate(),
            _ if self.trouble.is_none() => self.break_something(),
            _ => {}
        }
        pause(Duration::from_millis(self.dice.u64(200..900)));
    }

    fn change_load(&mut self) {
        let vm = self.any_vm();
        // The loads are far apart, so a new load usually causes a change.
        let cores = [0.25, 2.5, 7.0, 15.0][self.dice.usize(0..4)];
        let node = self.testbed.served.owner(vm).unwrap();
        self.log(format_args!("VM {vm} wants {cores} cores"));
        self.testbed.set_load(node, vm, cores);
    }

    fn migrate(&mut self) {
        let (vm, to) = (self.any_vm(), self.any_node());
        let from = self.testbed.served.owner(vm).unwrap();
        let able = |node| self.testbed.served.is_able(node);
        if from != to && able(from) && able(to) {
            self.log(format_args!("VM {vm} moves from {} to {}", NODES[from], NODES[to]));
            self.testbed.migrate(vm, to);
            self.moves += 1;
        }
    }

    fn break_something(&mut self) {
        let node = self.any_node();
        let faults = [Fault::CutOff, Fault::CutOffAbruptly, Fault::Hangs, Fault::NoAgent];
        let fault = faults[self.dice.usize(0..faults.len())];
        let until = Instant::now() + Duration::from_millis(self.dice.u64(500..8_000));
        self.log(format_args!("{}: {fault:?}", NODES[node]));
        self.faults += 1;
        let served = &self.testbed.served;
        match fault {
            Fault::CutOff => served.rewire(|fs| fs.set_partition(node, 1)),
            Fault::CutOffAbruptly => {
                served.rewire(|fs| {
                    fs.cut_off_abruptly(node, 1);
                });
                self.losses += 1;
            }
            Fault::Hangs => served.hang(node, Hang::All),
            Fault::NoAgent => self.testbed.kill_agent(node),
        }
        self.trouble = Some((fault, node, until));
    }

    fn mend(&mut self, fault: Fault, node: usize) {
        self.log(format_args!("{}: no longer {fault:?}", NODES[node]));
        let served = &self.testbed.served;
        match fault {
            Fault::CutOff | Fault::CutOffAbruptly => served.rewire(|fs| fs.set_partition(node, 0)),
            Fault::Hangs => served.hang(node, Hang::None),
            Fault::NoAgent => {
                self.testbed.start(node);
                self.starts += 1;
            }
        }
        self.trouble = None;
    }

    fn any_vm(&mut self) -> u32 {
        VMS[self.dice.usize(0..VMS.len())]
    }

    fn any_node(&mut self) -> usize {
        self.dice.usize(0..NODES.len())
    }
}

#[test]
#[ignore = "needs /dev/fuse and the right to mount"]
fn under_random_faults_no_two_agents_conflict_and_the_cluster_recovers() {
    let seed = crate::support::seed();
    eprintln!("seed {seed}");
    let two = |first| vec![busy(first, 3.0), busy(first + 1, 3.0)];
    let testbed = Testbed::with([two(101), two(103), two(105)]);
    // Many changes, each of a few vCPUs.
    testbed.change_settings(|text| {
        let text = text.replace("{cpu:", "{policy: threshold, cpu:");
        text.replace("5s", "2s")
    });
    testbed.start_all();
    for vm in VMS {
        eventually("every VM is known to all", || testbed.facts(vm).is_some());
    }
    let mut fate = Fate {
        testbed: &testbed,
        dice: Rng::with_seed(seed),
        began: Instant::now(),
        trouble: None,
        moves: 0,
        starts: NODES.len(),
        faults: 0,
        losses: 0,
    };
    while fate.began.elapsed() < LASTS {
        fate.step();
    }
    if let Some((fault, node, _)) = fate.trouble {
        fate.mend(fault, node);
    }
    all_is_well_again(&testbed, fate.losses > 0);
    let sets: BTreeMap<u32, Vec<Set>> = VMS.map(|vm| (vm, testbed.sets(vm))).into();
    for of_vm in sets.values() {
        no_two_within_a_cool_down(of_vm);
    }
    let all: Vec<Set> = sets.into_values().flatten().collect();
    none_without_a_quorum(&all, &testbed.served.eras());
    few_writes(&fate, all.len());
}

/// Each VM has enough resources, and its facts name its node as the owner.
fn all_is_well_again(testbed: &Testbed, lost_writes: bool) {
    for vm in VMS {
        let node = testbed.served.owner(vm).unwrap();
        testbed.set_load(node, vm, 2.5);
        eventually("its node's agent has it", || {
            testbed.facts(vm).unwrap()["owner"] == NODES[node]
        });
        eventually("the guest has what it needs", || {
            if lost_writes {
                repair_as_admin(testbed, node, vm);
            }
            testbed.vcpus(node, vm) >= 3
        });
        let facts = testbed.facts(vm).unwrap();
        assert_eq!(facts["baseline"]["vcpus"], 1, "what it had at first: {facts:#}");
        let runs = (0..NODES.len()).filter(|node| testbed.vcpus(*node, vm) > 0);
        assert_eq!(runs.collect::<Vec<_>>(), [node]);
    }
    eventually("all see the same", || testbed.is_in_order());
}

/// Follows the agent's advice for a plug whose pending value the cluster has lost. The agent cannot distinguish the result
/// from an edit of the file. If the agent has seen the pending value, it must repair the VM by itself.
fn repair_as_admin(testbed: &Testbed, node: usize, vm: u32) {
    if !testbed.why(node, vm).contains("write `vcpus: 2`") {
        return;
    }
    let machine = testbed.node(node);
    let _lock = machine.lock_config(vm);
    let config = machine.conf(vm);
    let reverts =
        |(_, argv): &(u64, Vec<String>)| argv.join(" ").contains(&format!("{vm} --revert"));
    if !config.contains("[PENDING]") && !machine.commands_with_times().iter().any(reverts) {
        let file = format!("nodes/{}/qemu-server/{vm}.conf", NODES[node]);
        testbed.put(node, &file, &config.replace("vcpus: 1\n", "vcpus: 2\n"));
    }
}

fn no_two_within_a_cool_down(of_vm: &[Set]) {
    for pair in of_vm.windows(2) {
        let apart = pair[1].at_ms - pair[0].at_ms;
        assert!(
            pair[0].node == pair[1].node || apart >= BETWEEN_CHANGES_MS,
            "{pair:?} are {apart} ms apart"
        );
    }
}

fn none_without_a_quorum(sets: &[Set], eras: &[Era]) {
    for set in sets {
        // The last moment at which the node could change something: an era lasts until the next era begins.
        let until =
            eras.windows(2).filter(|pair| pair[0].able[set.node]).map(|pair| pair[1].from_ms);
        let is_able = |era: &&Era| era.from_ms <= set.at_ms;
        let now = eras.iter().rfind(is_able).unwrap();
        let last = until.filter(|until| *until <= set.at_ms).max().unwrap_or(0);
        let since = set.at_ms - last;
        assert!(now.able[set.node] || since < ON_ITS_WAY_MS, "{set:?}, {since} ms after: {eras:?}");
    }
}

/// Beside a report every two minutes, only events cause writes: a change, a move, a start, or the loss of an earlier write. A write that a fault
/// interrupts is repeated.
fn few_writes(fate: &Fate<'_>, sets: usize) {
    let Fate { moves, starts, faults, losses, .. } = fate;
    let accepted = fate.testbed.served.accepted();
    let replaced = |directory: &str| {
        let paths = accepted.iter().map(|one| one.path.as_str());
        let files = paths.filter(|path| path.starts_with(directory) && path.ends_with(".json"));
        files.count()
    };
    let facts = replaced("vm-autoscale/vms/");
    let reports = replaced("vm-autoscale/nodes/");
    eprintln!(
        "{sets} changes, {moves} moves, {starts} starts, {losses} losses: {facts} facts and {reports} reports written"
    );
    assert!(sets > VMS.len() && *moves > 0, "nothing happened");
    // For each change: the intent, the outcome, and the resulting configuration.
    assert!(facts <= VMS.len() * (1 + losses + faults) + 3 * sets + moves);
    // After a start: the report, its guests, its offer and its load. After a move: the guests and the offer of both nodes.
    let regular = NODES.len() * (fate.began.elapsed().as_secs() / 120) as usize;
    assert!(reports <= 4 * starts + 4 * moves + losses + faults + regular);
}
