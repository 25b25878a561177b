//! Tests of the daily work that one agent does for the whole cluster.

use std::cell::RefCell;

use vm_autoscale_cluster::SharedFiles;
use vm_autoscale_decide::Learned;
use vm_autoscale_model::{Day, Moment};

use crate::agent::Agent;
use crate::handle::Handle;
use crate::simulation::settings;
use crate::world::{Fate, NODES, World};

const MINUTE_MS: u64 = 60_000;
const HOUR: u64 = 60;
/// The time after which the VMs have another load: long enough for the agents to take back unused resources.
const PHASE: u64 = 3 * HOUR;

/// Three agents with one tick a minute, which is enough for a daily event.
struct Days {
    world: RefCell<World>,
    agents: Vec<Agent>,
    /// Each daily report: the minute, the reporting node and the day.
    reported: Vec<(u64, usize, Day)>,
    minutes: u64,
}

impl Days {
    fn new() -> Self {
        let world = World::new(1, 3);
        let now = Moment::from_millis(world.clock_ms(0));
        let start = |node| Agent::start(node, Learned::default(), settings(), now);
        Self {
            world: RefCell::new(world),
            agents: (0..NODES.len()).map(start).collect(),
            reported: Vec::new(),
            minutes: 0,
        }
    }

    /// Sets the time since the daily work was last done.
    fn since_last(self, minutes: u64) -> Self {
        let files = Handle { world: &self.world, node: 0 };
        let now = self.world.borrow().clock_ms(0);
        let at = Moment::from_millis(now - (minutes * MINUTE_MS) as i64);
        let mark = serde_json::json!({"at": at, "by": "pve1"}).to_string();
        files.replace("vm-autoscale/sweep.json", &mark).unwrap();
        self
    }

    /// Lets time pass until `minute`.
    fn until(&mut self, minute: u64) {
        while self.minutes < minute {
            self.minutes += 1;
            self.world.borrow_mut().advance(MINUTE_MS);
            if self.minutes.is_multiple_of(PHASE) {
                let demand = if (self.minutes / PHASE).is_multiple_of(2) { 0.4 } else { 4.0 };
                for guest in self.world.borrow_mut().guests.values_mut() {
                    guest.demand = demand;
                }
            }
            for agent in &mut self.agents {
                if !self.world.borrow().fate[agent.node].dead {
                    agent.tick(&self.world);
                }
                let days = std::mem::take(&mut agent.days);
                let new = days.into_iter().map(|day| (self.minutes, agent.node, day));
                self.reported.extend(new);
            }
        }
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn one_agent_sends_the_daily_report_and_none_does_during_the_first_day() {
    let mut days = Days::new();
    days.until(23 * HOUR);
    assert_eq!(days.reported, []);
    while days.reported.is_empty() && days.minutes < 25 * HOUR {
        days.until(days.minutes + 1);
    }
    let changes = days.world.borrow().changes as usize;
    days.until(25 * HOUR);
    let [(_, _, day)] = &days.reported[..] else {
        panic!("one of three agents reports: {:?}", days.reported);
    };
    assert_eq!((day.nodes, day.agents, day.vms), (3, 3, 3));
    assert_eq!((day.faults, &day.attention), (0, &Vec::new()));
    // The changes of the current minute are not stored yet.
    assert!(
        (changes - 3..=changes).contains(&day.changes) && day.changes > 10,
        "{} of {changes} changes",
        day.changes
    );
    days.until(49 * HOUR + HOUR / 2);
    assert_eq!(days.reported.len(), 2, "and once more a day later");
}

#[test]
fn an_agent_that_is_silent_for_hours_is_reported_by_another_one() {
    let mut days = Days::new();
    days.until(20 * HOUR);
    days.world.borrow_mut().fate[2].dead = true;
    days.until(25 * HOUR);
    let [(_, by, day)] = &days.reported[..] else {
        panic!("one of two agents reports: {:?}", days.reported);
    };
    assert_ne!(*by, 2);
    assert_eq!((day.nodes, day.agents, day.faults), (3, 2, 1));
    assert_eq!(day.attention, ["pve3: agent does not report"]);
}

#[test]
fn if_the_agent_on_duty_dies_another_agent_takes_over_and_no_day_is_reported_twice() {
    let almost_a_day = || Days::new().since_last(24 * HOUR - 15);
    let mut turn = almost_a_day();
    turn.until(HOUR);
    let (minute, node, _) = turn.reported.remove(0);
    let (mut taken_over, mut lost) = (0, 0);
    // More operations than the daily work has.
    for operations in 1..60 {
        let mut days = almost_a_day();
        days.until(minute - 1);
        days.world.borrow_mut().fate[node] =
            Fate { operations_left: Some(operations), dead: false };
        // The lock of a dead agent expires after two minutes, and the other agents check every ten minutes.
        days.until(minute + 25);
        assert!(days.reported.len() <= 1, "after {operations}: {:?}", days.reported);
        match days.reported.first() {
            Some((_, by, _)) if *by == node => {}
            Some(_) => taken_over += 1,
            None => lost += 1,
        }
    }
    assert!(taken_over > 5, "taken over {taken_over} times");
    // Between marking the day as done and reporting it, the agent only reads.
    assert!(lost < taken_over * 2, "lost {lost}, taken over {taken_over}");
}
