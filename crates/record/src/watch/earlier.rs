//! The problems that were open when the previous process ended. The agent does not report them a second time.

use std::collections::BTreeMap;
use std::time::Duration;

use super::absence::{Absence, absence};
use vm_autoscale_model::{Event, EventKind, Moment, Plan, Problem, ProblemEnd, Snapshot, VmRef};

/// The time after the start in which such a problem must be found again. The guests of a rebooted node need minutes.
const FOUND_WITHIN: Duration = Duration::from_secs(600);

/// Reported problems that this process has not confirmed yet.
#[derive(Debug, Default)]
pub(super) struct EarlierProblems {
    /// The guest of each problem, and the time of its report.
    open: BTreeMap<Problem, (Option<VmRef>, Moment)>,
    /// The first evaluation of this process.
    pub(super) started: Option<Moment>,
}

impl EarlierProblems {
    /// The problems that begin in `events`, oldest first, and do not end there.
    pub(super) fn in_events(events: &[Event]) -> Self {
        let mut open = BTreeMap::new();
        for event in events {
            let begun = match (&event.kind, &event.vm) {
                // The tracker does not find these problems, so it cannot end them.
                (
                    EventKind::Degraded {
                        what: Problem::Channel(_) | Problem::Shortage(_) | Problem::Other(_),
                        ..
                    },
                    _,
                ) => continue,
                (EventKind::Degraded { what, .. }, _) => key(what),
                (EventKind::WantsMore { resource, .. }, Some(vm)) => {
                    Problem::AtMax(vm.id, *resource)
                }
                (EventKind::HostLimit { resource, .. }, _) => Problem::HostFull(*resource),
                (EventKind::Recovered { what, .. }, _) => {
                    open.remove(&key(what));
                    continue;
                }
                _ => continue,
            };
            open.insert(begun, (event.vm.clone(), event.at));
        }
        Self { open, started: None }
    }

    /// Removes `problem`, which still exists. Returns the time of its report, if there was one.
    pub(super) fn confirm(&mut self, problem: &Problem) -> Option<Moment> {
        self.open.remove(&key(problem)).map(|(_, at)| at)
    }

    /// Removes the problems that are overdue and not among the `ongoing` ones, and returns the events of their ends.
    pub(super) fn ended<'a>(
        &mut self,
        ongoing: impl Iterator<Item = &'a Problem>,
        snapshot: &Snapshot,
        plan: &Plan,
    ) -> Vec<(Option<VmRef>, EventKind)> {
        let started = *self.started.get_or_insert(snapshot.at);
        let mut events = Vec::new();
        if self.open.is_empty() || snapshot.at.since(started) < FOUND_WITHIN {
            return events;
        }
        let ongoing: Vec<Problem> = ongoing.map(key).collect();
        self.open.retain(|what, (vm, since)| {
            let why = match absence(what, vm.as_ref(), snapshot, plan) {
                _ if ongoing.contains(what) => return true,
                Absence::Hidden => return true,
                Absence::NotJudged(why) => why,
                Absence::Solved | Absence::Replaced => ProblemEnd::NotFoundAgain(what.clone()),
            };
            let kind = EventKind::Recovered {
                what: what.clone(),
                after: started.since(*since),
                why: Some(why),
            };
            events.push((vm.clone(), kind));
            false
        });
        events
    }
}

/// One name for the problems that [`EventKind::WantsMore`] reports, because the event does not tell them apart.
fn key(problem: &Problem) -> Problem {
    match problem {
        Problem::AtCeiling(vm, resource) | Problem::NoFailoverFit(vm, resource) => {
            Problem::AtMax(*vm, *resource)
        }
        other => other.clone(),
    }
}
