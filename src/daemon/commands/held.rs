//! Holds the answer to a command back until the published state shows its effect. The caller's next command, such as a
//! hint after `manage`, is checked against that state.

use std::time::Duration;

use tokio::time::Instant;

use crate::daemon::agent::Agent;
use crate::daemon::releases::Reply;
use vm_autoscale_api::{Answer, ApiProblem};
use vm_autoscale_model::Selection;

/// The longest time for which an answer waits. A tick notices a newly registered tag within 10 s.
const HELD_AT_MOST: Duration = Duration::from_secs(12);

/// The answer to a finished command, which waits for a decision.
#[derive(Debug)]
pub(super) struct HeldAnswer {
    answer: Answer,
    reply: Reply,
    since: Instant,
}

impl Agent {
    /// Sends the result of a command: at once, or after the next decision if the command changed which guests are managed
    /// or their limits. Hints are answered at once, because one request can have a hundred alerts.
    pub(super) fn answer(&mut self, reply: Reply, result: Result<Answer, ApiProblem>) {
        let waits = match &result {
            _ if self.commands.stops => false,
            Ok(Answer::Managed(_) | Answer::Limited(_)) => true,
            Ok(Answer::Prepared(prepared)) => prepared.done,
            Ok(Answer::Reloaded(_)) => self.commands.need_decision,
            _ => false,
        };
        match result {
            Ok(answer) if waits => self.commands.held.push(HeldAnswer {
                answer,
                reply,
                since: Instant::now(),
            }),
            result => {
                // The caller may have disconnected.
                let _ = reply.send(result);
            }
        }
    }

    /// Sends the held answers whose effect the last decision shows, and all of them if the daemon stops.
    pub(in crate::daemon) fn send_held_answers(&mut self) {
        for held in std::mem::take(&mut self.commands.held) {
            let is_overdue = self.commands.stops || held.since.elapsed() >= HELD_AT_MOST;
            if is_overdue || self.shows(&held.answer) {
                // The caller may have disconnected.
                let _ = held.reply.send(Ok(held.answer));
            } else {
                self.commands.held.push(held);
            }
        }
    }

    /// Whether the last decision, which followed the command, knew the effect of `answer`. A decision can have used old
    /// tags if /etc/pve was slow.
    fn shows(&self, answer: &Answer) -> bool {
        let Answer::Managed(managed) = answer else {
            return true;
        };
        let guest = self.observer.candidate(managed.vmid);
        let selection = guest.map(|guest| self.config.settings.selection(&guest));
        matches!(selection, Some(Selection::Managed(own)) if own.profile == managed.profile)
    }
}
