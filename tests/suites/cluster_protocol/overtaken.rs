//! Tests of an agent that misses something: it is stopped, it crashes, or its rounds are far apart.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use vm_autoscale::daemon::learn_from_cluster;
use vm_autoscale_cluster::{AppliedChange, Member, Round, View, authorize, record_intent};
use vm_autoscale_decide::{Learned, VmLearned};
use vm_autoscale_model::{
    Amount, Change, ChangeResult, Method, Moment, NodeName, Outcome, Reading, Reason, Source, VmId,
    VmName, VmPresence,
};
use vm_autoscale_options::VmConfig;

use crate::agent::CPU;
use crate::cluster_fs;
use crate::handle::Handle;
use crate::world::{NODES, World, config};

const VM: u32 = 101;

/// A VM, and the agents of two nodes without their decision logic.
struct Pair {
    world: RefCell<World>,
    members: [Member; 2],
    home: usize,
}

fn name(node: usize) -> NodeName {
    NODES[node].parse().unwrap()
}

fn vm() -> VmId {
    VmId::try_from(VM).unwrap()
}

impl Pair {
    fn new() -> Self {
        let mut pair = Self {
            world: RefCell::new(World::new(1, 1)),
            members: [0, 1].map(|node| Member::new(name(node))),
            home: 0,
        };
        pair.round(0, None);
        pair
    }

    fn now(&self, node: usize) -> Moment {
        Moment::from_millis(self.world.borrow().clock_ms(node))
    }

    /// One round of one agent, ten seconds later, with a change to write down.
    fn round(&mut self, node: usize, note: Option<AppliedChange>) -> View {
        self.world.borrow_mut().advance(10_000);
        let world = &self.world;
        let text = world.borrow().text(node, &config(node, VM));
        let config = text.map(|text| VmConfig::parse(&text));
        let seen = VmPresence {
            owner: name(self.home),
            uuid: config.as_ref().and_then(|config| config.uuid.clone()),
            free: true,
            settings: config.map(|config| config.configured_options()),
        };
        let round = Round {
            now: self.now(node),
            at: Duration::from_millis(world.borrow().now_ms),
            quorate: true,
            vms: BTreeMap::from([(vm(), seen)]),
            notes: note.into_iter().collect(),
            report: crate::agent::hourly_report(self.now(node)),
        };
        self.members[node].round(&Handle { world, node }, round).unwrap()
    }

    /// A change by the agent of `node` that was seen to take effect, not written down yet.
    fn change(&mut self, node: usize, from: u32, to: u32) -> AppliedChange {
        let now = self.now(node);
        let world = &self.world;
        authorize(&Handle { world, node }, &name(node), vm(), now).unwrap();
        let (from, to) = (Amount::vcpus(from), Amount::vcpus(to));
        let change = Change {
            vm: vm(),
            name: VmName::new("web"),
            method: Method::Vcpus,
            from,
            to,
            reason: Reason::NeedsMore { need: to },
        };
        let done = ChangeResult {
            change,
            outcome: Outcome::Applied,
            now: Reading::known(to, now, Source::Qemu),
            at: now,
            took: Duration::from_secs(1),
        };
        AppliedChange { done, learned: None }
    }

    /// The agent of the first node stores its intent and sets the vCPUs.
    fn set_vcpus(&self, vcpus: u32) {
        self.record_intent("vcpus", &vcpus.to_string());
        self.world.borrow_mut().qm_set_vcpus(0, VM, vcpus).unwrap();
    }

    fn record_intent(&self, option: &str, value: &str) {
        let (world, now) = (&self.world, self.now(0));
        let options = [(option, value.to_owned())];
        record_intent(&Handle { world, node: 0 }, &name(0), vm(), &options, now).unwrap();
    }

    fn migrate(&mut self, to: usize) {
        let from = std::mem::replace(&mut self.home, to);
        let rename = cluster_fs::Change::Rename { from: config(from, VM), to: config(to, VM) };
        let mut world = self.world.borrow_mut();
        world.send(from, rename).unwrap();
        world.advance(5_000);
    }

    /// The node and the target of the last change that all nodes know.
    fn last(&self) -> (String, Amount) {
        let facts = self.world.borrow().agreed_facts(VM).unwrap();
        let change = &facts.changes[&CPU];
        (change.node.to_string(), change.to)
    }
}

#[test]
fn a_late_note_does_not_overwrite_the_newer_change_of_another_agent() {
    let mut pair = Pair::new();
    let late = pair.change(0, 1, 2);
    pair.migrate(1);
    pair.round(1, None);
    let younger = pair.change(1, 2, 6);
    pair.round(1, Some(younger));
    pair.migrate(0);
    pair.round(0, Some(late));
    assert_eq!(pair.last(), ("pve2".to_owned(), Amount::vcpus(6)));
    pair.round(0, None);
    let next = pair.change(0, 6, 3);
    pair.round(0, Some(next));
    assert_eq!(pair.last(), ("pve1".to_owned(), Amount::vcpus(3)));
}

#[test]
fn a_late_note_is_written_if_no_other_agent_made_a_change_since() {
    let mut pair = Pair::new();
    pair.migrate(1);
    pair.round(1, None);
    let first = pair.change(1, 1, 2);
    pair.round(1, Some(first));
    pair.migrate(0);
    pair.round(0, None);
    let late = pair.change(0, 2, 4);
    pair.migrate(1);
    pair.round(1, None);
    pair.migrate(0);
    pair.round(0, Some(late));
    assert_eq!(pair.last(), ("pve1".to_owned(), Amount::vcpus(4)));
}

#[test]
fn a_change_that_is_stored_after_an_unfinished_release_makes_no_edit_of_the_configured_value() {
    let mut pair = Pair::new();
    let first = pair.change(0, 1, 2);
    pair.set_vcpus(2);
    pair.round(0, Some(first));
    let late = pair.change(0, 2, 4);
    pair.set_vcpus(4);
    // The release restores the vCPUs, and its next command fails.
    pair.set_vcpus(1);
    pair.record_intent("delete", "tags");
    assert_eq!(pair.round(0, Some(late)).by_hand, []);
    assert_eq!(pair.round(0, None).by_hand, []);
    assert_eq!(pair.last(), ("pve1".to_owned(), Amount::vcpus(4)));
}

#[test]
fn an_edit_by_hand_is_reported_once_if_the_rounds_are_a_minute_apart() {
    for was_changed in [false, true] {
        let mut pair = Pair::new();
        let note = was_changed.then(|| pair.change(0, 1, 2));
        pair.round(0, note);
        pair.world.borrow_mut().qm_set_vcpus(0, VM, 7).unwrap();
        let mut settled = Vec::new();
        for _ in 0..4 {
            pair.world.borrow_mut().advance(50_000);
            settled.extend(pair.round(0, None).by_hand.iter().map(|edit| edit.settled));
        }
        assert_eq!(settled, [false, true], "{was_changed}");
    }
}

#[test]
fn a_cool_down_that_a_crash_kept_from_the_disk_comes_from_the_shared_data() {
    let mut pair = Pair::new();
    let note = pair.change(0, 1, 2);
    let mut expected = Learned::default();
    expected.start_cool_down(vm(), CPU, note.done.at);
    pair.round(0, Some(note));

    // The agent restarts with the state that it stored before the change.
    pair.members[0] = Member::new(name(0));
    let mut learned = Learned::default();
    learned.resume(vm(), VmLearned::default());
    let view = pair.round(0, None);
    learn_from_cluster(&mut learned, &view, &name(0), pair.now(0));
    assert_eq!(learned, expected);
}

#[test]
fn the_sizes_of_the_next_vm_with_the_same_number_are_no_edit() {
    let mut pair = Pair::new();
    for cores in [2, 4] {
        let uuid = format!("00000000-0000-4000-8000-00000000000{cores}");
        let text = format!("cores: 8\nvcpus: {cores}\nsmbios1: uuid={uuid}\n");
        assert!(pair.world.borrow_mut().put(0, &config(0, VM), &text));
        pair.world.borrow_mut().advance(300_000);
        assert_eq!(pair.round(0, None).by_hand, []);
    }
}

#[test]
fn an_interruption_between_rounds_starts_no_cool_down_again() {
    let mut pair = Pair::new();
    let note = pair.change(0, 1, 2);
    pair.round(0, Some(note));
    pair.world.borrow_mut().advance(300_000);
    assert_eq!(pair.round(0, None).cool_downs, []);
}
