//! The back-off: after failed changes, the agent does not use a method in that direction for a while.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use vm_autoscale_model::{ChangeResult, Method, Mib, Moment, Outcome, OutcomeCause};

/// The number of consecutive failures at which the exponential back-off starts.
const FAILURES_BEFORE_BACKOFF: u32 = 3;
/// The first exponential back-off. Each further failure doubles it, up to [`LONGEST_BACKOFF`].
const FIRST_BACKOFF: Duration = Duration::from_secs(5 * 60);
/// A guest can be repaired at any time, so the agent tries a method again within the hour.
const LONGEST_BACKOFF: Duration = Duration::from_secs(60 * 60);
/// The back-off after a failed shrink or a second failed scale-up: a guest that could not free a CPU or a DIMM
/// will hardly succeed in the next second.
const BACKOFF_AFTER_FAILURE: Duration = Duration::from_secs(30);
/// The age at which failures no longer lengthen the back-off of the next one. Reversals last equally long.
const FAILURES_EXPIRE_AFTER: Duration = Duration::from_secs(24 * 3600);

/// The consecutive failures of a method in one direction, and the end of its back-off.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Failures {
    in_a_row: u32,
    #[serde(rename = "rest_until")]
    backoff_until: Option<Moment>,
    /// The time of the last failure. Earlier versions did not store it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    last: Option<Moment>,
}

impl Failures {
    /// The end of the back-off, if it is after `now`.
    pub(super) fn backoff_end(&self, now: Moment) -> Option<Moment> {
        let until = self.backoff_until?;
        // If the clock was set back, the back-off still ends after the longest one.
        (until > now).then(|| until.min(now + LONGEST_BACKOFF))
    }

    /// The time of the last failure, unless it has expired at `now`.
    pub(crate) fn last(&self, now: Moment) -> Option<Moment> {
        self.last.filter(|at| now.since(*at) <= FAILURES_EXPIRE_AFTER)
    }

    /// Whether the method has failed more than once in a row, and these failures have not expired at `now`.
    pub(crate) fn are_repeated(&self, now: Moment) -> bool {
        self.in_a_row > 1 && self.last(now).is_some()
    }

    /// Whether the last failure was before `at`.
    pub(super) fn ended_before(&self, at: Moment) -> bool {
        self.last.is_some_and(|last| last < at)
    }

    /// Counts a change that the agent has tried. Returns the end of the back-off if repeated failures start one now.
    pub(super) fn record(&mut self, done: &ChangeResult) -> Option<Moment> {
        if has_worked(done) {
            *self = Self::default();
            return None;
        }
        // Memory that does not unplug is ordinary, and can become a rest at the next attempt.
        if let Outcome::Partial(OutcomeCause::StaysPlugged(_)) = done.outcome {
            self.backoff_until = Some(done.at + BACKOFF_AFTER_FAILURE);
            return None;
        }
        if self.ended_before(done.at - FAILURES_EXPIRE_AFTER) {
            self.in_a_row = 0;
        }
        self.in_a_row = self.in_a_row.saturating_add(1);
        self.last = Some(done.at);
        // One failure can be an accident, such as a signal that ended `qm`, and the guest waits for its scale-up.
        if self.in_a_row == 1 && done.change.grows() {
            return None;
        }

        // A failure blocks the method for a while. Repeated failures start an exponential back-off.
        let doublings = self.in_a_row.checked_sub(FAILURES_BEFORE_BACKOFF);
        let backoff = doublings.map_or(BACKOFF_AFTER_FAILURE, |doublings| {
            (FIRST_BACKOFF * 2u32.pow(doublings.min(8))).min(LONGEST_BACKOFF)
        });
        self.backoff_until = Some(done.at + backoff);
        doublings.and(self.backoff_until)
    }

    /// Corrects the times after the clock was set back to `now`.
    pub(super) fn limit_times(&mut self, now: Moment) {
        self.backoff_until = self.backoff_until.map(|at| at.min(now + LONGEST_BACKOFF));
        self.last = self.last.map(|at| at.min(now));
    }

    /// Moves the times later after the clock was set forward by `advance`.
    pub(super) fn postpone(&mut self, advance: Duration) {
        self.backoff_until = self.backoff_until.map(|at| at + advance);
        self.last = self.last.map(|at| at + advance);
    }
}

/// Whether the method has done its part, so that the next change need not wait.
fn has_worked(done: &ChangeResult) -> bool {
    let change = &done.change;
    match done.outcome {
        _ if done.outcome.is_on_course() => true,
        // No DIMM is plugged while one is offline. A back-off would only delay a guest that brings them online late.
        Outcome::Partial(OutcomeCause::MemoryOffline { online, .. }) => online == Mib::ZERO,
        // Such a plug has its own waiting time: see `offline_vcpus`.
        Outcome::Partial(OutcomeCause::VcpusOffline { .. }) => true,
        // The agent raises the memory limit of a container in the kernel, even while `pct set` fails.
        Outcome::Partial(_) => {
            change.method == Method::Limit && change.grows() && done.now.get() == Some(change.to)
        }
        _ => false,
    }
}
