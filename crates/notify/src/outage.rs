//! Decides when the failure of a channel or of the heartbeat, and its end, are reported.

use std::time::Duration;

use tokio::time::Instant;

/// A failure that returns within this time after its end stays open until it was absent for this time.
const STABLE: Duration = Duration::from_secs(3600);

/// The reported failure of one receiver. A receiver that fails and works in turns is reported twice, not at each turn.
#[derive(Debug, Default)]
pub(super) struct Outage {
    open: Option<OpenOutage>,
    /// The time at which the end of the last failure was reported.
    ended: Option<Instant>,
}

#[derive(Debug)]
struct OpenOutage {
    since: Instant,
    last_failure: Instant,
    has_returned: bool,
}

impl Outage {
    /// Notes that the receiver has failed from `since` until `now`. Returns whether this must be reported.
    pub(super) fn failed(&mut self, since: Instant, now: Instant) -> bool {
        if let Some(open) = &mut self.open {
            open.last_failure = now;
            return false;
        }
        self.open = Some(OpenOutage {
            since,
            last_failure: now,
            has_returned: self.ended.is_some_and(|ended| now < ended + STABLE),
        });
        true
    }

    /// Notes that the receiver works. Returns the duration of the failure if its end must be reported.
    pub(super) fn note_success(&mut self, now: Instant) -> Option<Duration> {
        let is_over =
            |open: &mut OpenOutage| !open.has_returned || now >= open.last_failure + STABLE;
        let open = self.open.take_if(is_over)?;
        self.ended = Some(now);
        Some(now.saturating_duration_since(open.since))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_receiver_that_fails_every_few_minutes_is_reported_twice_and_recovers_after_a_quiet_hour() {
        let (mut outage, began) = (Outage::default(), Instant::now());
        let mut reports = Vec::new();
        for minute in 0..400 {
            let now = began + Duration::from_secs(60 * minute);
            if minute <= 200 && minute % 4 == 0 {
                reports.extend(outage.failed(now, now).then_some((minute, "fails")));
            } else {
                reports.extend(outage.note_success(now).map(|_| (minute, "works")));
            }
        }
        let expected = [(0, "fails"), (1, "works"), (4, "fails"), (260, "works")];
        assert_eq!(reports, expected);
    }
}
