//! Tests of the weekly summary, which one agent sends for the whole cluster.

use std::cell::RefCell;
use std::time::Duration;

use vm_autoscale_cluster::weekly::{Draft, Sender, share};
use vm_autoscale_cluster::{AgentReport, FilesError, SharedFiles, report_path};
use vm_autoscale_model::weekly::{NoFigures, NodeWeek, WEEK, Week};
use vm_autoscale_model::{Moment, Stored, VmId};

use crate::handle::Handle;
use crate::world::{Fate, NODES, World};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(86_400);

/// Three agents. VM 101 is on the first node, 102 on the second and 103 on the third.
struct Weeks {
    world: RefCell<World>,
    senders: [Sender; 3],
    /// The first appointed time of each node after the start; `None` on a node without the setting or without channels.
    appointed: [Option<Moment>; 3],
    starved: [Vec<u32>; 3],
    /// Each summary with its node.
    sent: Vec<(usize, Week)>,
}

impl Weeks {
    /// The summary is due after one day.
    fn new(seed: u64) -> Self {
        let mut weeks = Self {
            world: RefCell::new(World::new(seed, 3)),
            senders: Default::default(),
            appointed: [None; 3],
            starved: Default::default(),
            sent: Vec::new(),
        };
        weeks.appointed = [Some(weeks.now() + DAY); 3];
        weeks
    }

    fn now(&self) -> Moment {
        Moment::from_millis(self.world.borrow().clock_ms(0))
    }

    fn set_dead(&self, node: usize, dead: bool) {
        self.world.borrow_mut().fate[node] = Fate { operations_left: None, dead };
    }

    /// What the daemon of `node` does.
    fn tick(&mut self, node: usize) -> Result<(), FilesError> {
        let (world, now) = (&self.world, self.now());
        let files = Handle { world, node };
        let starved = self.starved[node].iter();
        let own = NodeWeek {
            guests: Some(1),
            more_starved: starved.map(|vm| VmId::try_from(*vm).unwrap()).collect(),
            ..NodeWeek::new(NODES[node].parse().unwrap(), now, None, &[])
        };
        share(&files, own.clone())?;
        let Some(first) = self.appointed[node] else {
            return Ok(());
        };
        let times = (0..).map(|week| first - WEEK + WEEK * week);
        let appointed = times.take_while(|time| *time <= now).last().unwrap();
        if self.senders[node].is_due(&files, appointed, now)? {
            let clock = || Duration::from_millis(world.borrow().now_ms);
            let send = |week| self.sent.push((node, week));
            self.senders[node].send(&files, appointed, Draft::gather(&files, own)?, clock, send)?;
        }
        Ok(())
    }

    /// Lets `span` pass, with a tick of each agent after each `step`.
    fn pass(&mut self, span: Duration, step: Duration) {
        for _ in 0..span.as_secs() / step.as_secs() {
            let step = step.as_millis().try_into().unwrap();
            self.world.borrow_mut().advance(step);
            for node in 0..NODES.len() {
                // A dead agent and one without quorum fail, and try again.
                let _ = self.tick(node);
            }
        }
    }

    fn senders(&self) -> Vec<usize> {
        self.sent.iter().map(|(node, _)| *node).collect()
    }
}

#[test]
fn one_agent_sends_each_week_also_if_all_restart_every_hour() {
    for seed in 0..5 {
        let mut weeks = Weeks::new(seed);
        weeks.pass(23 * HOUR, HOUR);
        assert!(weeks.sent.is_empty(), "a new setting sends nothing at once");
        for _ in 0..15 * 24 {
            weeks.senders = Default::default();
            weeks.pass(HOUR, HOUR);
        }
        assert_eq!(weeks.sent.len(), 3);
        assert!(weeks.sent.iter().all(|(_, week)| week.guests == 3));
    }
}

#[test]
fn a_node_without_the_setting_shares_its_figures_four_times_a_day_and_sends_nothing() {
    let mut weeks = Weeks::new(1);
    (weeks.appointed[0], weeks.appointed[1]) = (None, None);
    weeks.pass(2 * DAY, HOUR);
    assert_eq!(weeks.senders(), [2]);
    assert_eq!(weeks.sent[0].1.nodes.len(), 3);
    let before = weeks.world.borrow().writes;
    weeks.pass(DAY, HOUR);
    assert_eq!(weeks.world.borrow().writes - before, 3 * 4);
}

#[test]
fn nodes_with_different_times_send_one_summary_a_week() {
    for later in [HOUR, 2 * DAY, 4 * DAY] {
        let mut weeks = Weeks::new(1);
        weeks.appointed[1] = weeks.appointed[0].map(|time| time + later);
        weeks.pass(WEEK, HOUR);
        weeks.sent.clear();
        weeks.pass(3 * WEEK, HOUR);
        assert_eq!(weeks.sent.len(), 3, "{later:?}");
    }
}

#[test]
fn missed_summaries_are_made_up_for_by_one_and_the_next_comes_on_time() {
    let mut weeks = Weeks::new(1);
    weeks.pass(HOUR, HOUR);
    (0..3).for_each(|node| weeks.set_dead(node, true));
    weeks.pass(2 * WEEK + 5 * DAY, DAY);
    (0..3).for_each(|node| weeks.set_dead(node, false));
    weeks.pass(2 * DAY, HOUR);
    assert_eq!(weeks.sent.len(), 1);
    weeks.pass(DAY, HOUR);
    assert_eq!(weeks.sent.len(), 2);
}

#[test]
fn a_node_without_quorum_sends_nothing_then_or_later() {
    let mut weeks = Weeks::new(1);
    weeks.pass(HOUR, HOUR);
    weeks.world.borrow_mut().fs.set_partition(0, 1);
    weeks.pass(2 * DAY, HOUR);
    weeks.world.borrow_mut().fs.set_partition(0, 0);
    weeks.pass(DAY, HOUR);
    assert_eq!(weeks.senders(), [1]);
    let missing = &weeks.sent[0].1.missing;
    assert_eq!((missing[0].node.as_str(), missing[0].why), ("pve1", NoFigures::Offline));
}

#[test]
fn a_silent_node_is_named_and_its_starved_guests_are_not_new_afterwards() {
    let mut weeks = Weeks::new(1);
    weeks.starved = [vec![101], vec![], vec![103]];
    weeks.pass(2 * DAY, HOUR);
    weeks.starved[0].clear();
    weeks.set_dead(1, true);
    weeks.set_dead(2, true);
    weeks.pass(WEEK - DAY - 2 * HOUR, HOUR);
    // An agent writes its report, but no figures.
    let mut report = AgentReport::new("1.0.0", weeks.now(), String::new(), None);
    report.set_interval(HOUR);
    let (world, node) = (&weeks.world, 0);
    let path = report_path(&"pve2".parse().unwrap());
    (Handle { world, node }.replace(&path, &report.encode().unwrap())).unwrap();
    weeks.pass(DAY, HOUR);
    let missing = Vec::from_iter(weeks.sent[1].1.missing.iter().map(|it| it.why));
    assert_eq!(missing, [NoFigures::NotShared, NoFigures::NoAgent]);

    weeks.starved[0].push(101);
    weeks.set_dead(2, false);
    weeks.pass(WEEK, HOUR);
    let numbers = |guests: &[VmId]| Vec::from_iter(guests.iter().map(|vm| vm.get()));
    let last = &weeks.sent[2].1;
    assert_eq!(numbers(&last.more_newly_starved), [101]);
    assert_eq!(numbers(&last.still_starved), [103]);
}

#[test]
fn wherever_the_sender_dies_the_summary_is_not_lost() {
    let (mut taken_over, mut twice) = (0, 0);
    // More operations than a summary has.
    for operations in 1..60 {
        let mut weeks = Weeks::new(1);
        weeks.pass(23 * HOUR, HOUR);
        weeks.world.borrow_mut().fate[0].operations_left = Some(operations);
        weeks.pass(HOUR, HOUR);
        weeks.pass(10 * MINUTE, MINUTE);
        match weeks.senders()[..] {
            [0] => {}
            [_] => taken_over += 1,
            [0, _] => twice += 1,
            ref senders => panic!("after {operations} operations: {senders:?}"),
        }
    }
    assert!(taken_over > 5, "taken over {taken_over} times");
    // Only between the message and its marker.
    assert!(twice < taken_over, "twice {twice}, taken over {taken_over}");
}
