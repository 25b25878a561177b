//! The health of a channel, and the time of the next attempt after a failure.

use std::time::Duration;

use tokio::time::Instant;

use super::HealthChange;
use crate::outage::Outage;

/// The pause after the first failure. It doubles with each further failure.
pub(super) const FIRST_PAUSE: Duration = Duration::from_secs(5);
/// The longest pause before the jitter of up to 20%, and the longest wait that a server can request.
pub(super) const LONGEST_PAUSE: Duration = Duration::from_secs(30 * 60);
/// The number of failures in a row after which a temporary failure is reported: about 35 s with the pauses above.
const PATIENCE: u32 = 4;

/// The failures of a channel in a row, and whether they were reported.
pub(super) struct Health {
    failures: u32,
    failing_since: Option<Instant>,
    outage: Outage,
    not_before: Instant,
    random: fastrand::Rng,
}

impl Health {
    pub(super) fn new(now: Instant, random: fastrand::Rng) -> Self {
        Self {
            failures: 0,
            failing_since: None,
            outage: Outage::default(),
            not_before: now,
            random,
        }
    }

    /// The earliest time of the next attempt.
    pub(super) fn not_before(&self) -> Instant {
        self.not_before
    }

    /// Allows an attempt at once, because the channel has new settings.
    pub(super) fn try_now(&mut self, now: Instant) {
        self.not_before = now;
    }

    /// Resets the pause after a message that the server rejects, because it may accept the next one.
    pub(super) fn next_message(&mut self, now: Instant) {
        self.failures = 0;
        self.not_before = now + FIRST_PAUSE;
    }

    /// Records a delivery. Returns [`HealthChange::Works`] if a reported outage now counts as ended.
    pub(super) fn succeeded(&mut self, now: Instant) -> Option<HealthChange> {
        self.failures = 0;
        self.not_before = now;
        self.failing_since = None;
        self.outage.note_success(now).map(HealthChange::Works)
    }

    /// Records a failure with its reason `why`; `after` is the wait that the server requests. Returns
    /// [`HealthChange::Failing`] once for each outage: at once, or for a `temporary` failure after several attempts.
    pub(super) fn failed(
        &mut self,
        why: &str,
        after: Option<Duration>,
        now: Instant,
        temporary: bool,
    ) -> Option<HealthChange> {
        self.failures = self.failures.saturating_add(1);
        let since = *self.failing_since.get_or_insert(now);
        let doubled = FIRST_PAUSE.saturating_mul(1 << (self.failures - 1).min(10));
        let requested = after.unwrap_or_default();
        // Jitter, so that the nodes of a cluster do not all try at the same time.
        let jitter = 0.8 + 0.4 * self.random.f64();
        let pause = doubled.min(LONGEST_PAUSE).mul_f64(jitter);
        self.not_before = now + pause.max(requested.min(LONGEST_PAUSE));
        let lasts = !temporary || self.failures >= PATIENCE;
        (lasts && self.outage.failed(since, now)).then(|| HealthChange::Failing(why.to_owned()))
    }
}
