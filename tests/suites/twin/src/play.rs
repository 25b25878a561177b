//! One run of a day: the world, the judge and the agent, second by second.

use crate::agent::Agent;
use crate::day::{Command, Day, END, What};
use crate::judge::{Findings, Judge};
use crate::world::World;

/// The seconds between two guests that the admin shuts down because releases wait for memory. Each release
/// tries again in that time.
const NEXT_SHUTDOWN: u32 = 80;
/// The seconds in which the balloon of the largest released VM empties.
const EMPTIES: u32 = 180;

#[derive(Debug)]
pub(crate) struct Play<'a> {
    pub(crate) world: World<'a>,
    agent: Option<Agent>,
    judge: Judge,
    /// Whether the time in which the world is at rest is skipped. This changes no finding.
    pub(crate) skips: bool,
}

impl<'a> Play<'a> {
    pub(crate) fn new(day: &'a Day, with_agent: bool) -> Self {
        Self {
            world: World::new(day, with_agent),
            agent: with_agent.then(|| Agent::new(day)),
            judge: Judge::new(with_agent),
            skips: true,
        }
    }

    /// Plays all seconds up to `last`.
    pub(crate) fn until(&mut self, last: u32) {
        while self.world.now < last {
            if self.skips {
                let wakes_at = self.agent.as_ref().map(|agent| agent.wakes_at(&self.world));
                self.world.skip_rest(wakes_at.unwrap_or(last).min(last));
            }
            self.step();
        }
    }

    fn step(&mut self) {
        let world = &mut self.world;
        let events = world.step();
        self.judge.watch(world, events);
        let Some(agent) = &mut self.agent else { return };
        self.judge.forget_scale_ups(world, |vm| agent.is_recording(vm));
        for event in events {
            match event.what {
                What::Command { vm, command } => agent.order(vm, command),
                What::StopService => agent.stop(world),
                _ => {}
            }
        }
        if world.now == END {
            for command in world.day.last_commands {
                for guest in &world.day.guests {
                    agent.order(guest.id, command);
                }
            }
            world.stirred = END;
        }
        agent.step(world, &mut self.judge);
        self.judge.count_excess(world);
        agent.visit(world, &mut self.judge);
    }

    /// The guests whose release has not ended.
    fn waiting(&self) -> Vec<u32> {
        let guests = self.world.day.guests.iter().map(|guest| guest.id);
        let waits = |id: &u32| {
            let agent = self.agent.as_ref();
            agent.is_some_and(|agent| agent.waits_with(*id, Command::Release))
        };
        guests.filter(waits).collect()
    }

    /// Judges the guests after the last commands. While releases wait for memory, the admin shuts their guests down one by
    /// one, so that every guest is judged.
    pub(crate) fn check_restored(&mut self) {
        self.judge.check_waiting(&self.world, &self.waiting());
        let runs = |play: &Self, id: &u32| play.world.vm(*id).runs();
        while let Some(id) = self.waiting().into_iter().find(|id| runs(self, id)) {
            self.world.stop(id);
            self.until(self.world.now + NEXT_SHUTDOWN);
        }
        self.until(self.world.now + EMPTIES);
        self.judge.check_restored(&self.world, &self.waiting());
    }

    pub(crate) fn findings(self) -> Findings {
        let mut findings = self.judge.findings;
        if let Some(agent) = self.agent {
            findings.log = agent.log;
            findings.changes = agent.changes;
            findings.ticks = agent.ticks;
            let guests = self.world.day.guests_that_run();
            findings.managed_guests = guests.filter(|guest| guest.opts_in()).count();
        }
        findings
    }
}
