//! Limits each user's commands and event streams.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use crate::answer::ApiProblem;
use vm_autoscale_model::{Actor, VmId, lock};

/// The largest number of commands of one user for one guest within [`PERIOD`]. Each is an event, and most write to
/// /etc/pve. At this rate, the 20,000 events of the history last for more than a day.
const COMMANDS: u32 = 120;
const PERIOD: Duration = Duration::from_secs(600);
/// The largest number of event streams of one user. Each open page has one.
const STREAMS: usize = 8;
/// The time within which the agent notices that the client of a stream has left.
const STREAM_RETRY: Duration = Duration::from_secs(15);

/// Each user's usage of the agent. The API tokens of a user count as that user.
#[derive(Debug, Default)]
pub(crate) struct Allowances {
    commands: Mutex<BTreeMap<(String, VmId), CommandCount>>,
    /// Each open stream holds one more reference to the name of its user.
    streams: Mutex<Vec<Arc<str>>>,
}

/// The number of commands since the start of a period.
#[derive(Debug)]
struct CommandCount {
    since: Instant,
    commands: u32,
}

impl Allowances {
    /// Counts a command of `by` for `vm`. Root has no limit.
    pub(crate) fn count_command(&self, by: &Actor, vm: Option<VmId>) -> Result<(), ApiProblem> {
        let Some(user) = limited_user(by) else { return Ok(()) };
        let Some(vm) = vm else { return Ok(()) };
        // Each change of the map is one step, so a panic leaves it valid.
        let mut all = lock(&self.commands);
        all.retain(|_, counted| counted.since.elapsed() < PERIOD);
        let counted = all
            .entry((user.to_owned(), vm))
            .or_insert(CommandCount { since: Instant::now(), commands: 0 });
        if counted.commands == COMMANDS {
            let rest = PERIOD.saturating_sub(counted.since.elapsed());
            let wait = rest.as_secs_f64().ceil();
            let why = format!(
                "{user} has sent {COMMANDS} commands for guest {vm}: try again in {wait} s"
            );
            return Err(ApiProblem::too_many(why, rest));
        }
        counted.commands += 1;
        Ok(())
    }

    /// Counts an event stream of `by`, until the result is dropped. Root has no limit.
    pub(crate) fn count_stream(&self, by: &Actor) -> Result<Option<Arc<str>>, ApiProblem> {
        let Some(user) = limited_user(by) else {
            return Ok(None);
        };
        let mut all = lock(&self.streams);
        all.retain(|stream| Arc::strong_count(stream) > 1);
        if all.iter().filter(|of| ***of == *user).count() == STREAMS {
            let why = format!("{user} has {STREAMS} event streams already: close a page");
            return Err(ApiProblem::too_many(why, STREAM_RETRY));
        }
        all.push(user.into());
        Ok(all.last().cloned())
    }
}

/// The user or hook to which the limits for `by` apply.
fn limited_user(by: &Actor) -> Option<&str> {
    match by {
        Actor::Agent | Actor::Root => None,
        Actor::Pve(name) => Some(name.rsplit_once('!').map_or(name, |(user, _)| user)),
        Actor::Hook(name) => Some(name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn actor(name: &str) -> Actor {
        Actor::from(name.to_owned())
    }

    #[tokio::test(start_paused = true)]
    async fn a_storm_of_commands_stops_only_its_user_on_its_guest_for_a_while() {
        let allowances = Allowances::default();
        let sends =
            |name, vm: u32| allowances.count_command(&actor(name), vm.try_into().ok()).is_ok();
        let accepted = |name| (0..500).filter(|_| sends(name, 101)).count();
        assert_eq!(accepted("alice@pve"), 120);
        assert_eq!(accepted("alice@pve!ci"), 0);
        assert_eq!(accepted("root@pam"), 500);
        assert!(sends("alice@pve", 102) && sends("bob@pve", 101));
        tokio::time::advance(PERIOD).await;
        assert!(sends("alice@pve", 101));
    }

    #[test]
    fn one_user_leaves_event_streams_for_the_others() {
        let allowances = Allowances::default();
        let opens = |name| allowances.count_stream(&actor(name)).ok();
        let mut open: Vec<_> = (0..32).filter_map(|_| opens("alice@pve")).collect();
        assert_eq!(open.len(), 8);
        assert!(opens("bob@pve").is_some());
        open.pop();
        assert!(opens("alice@pve").is_some());
    }
}
