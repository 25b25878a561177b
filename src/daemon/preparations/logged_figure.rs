//! Decides when the journal repeats the memory that a guest can count on. The figure follows every neighbour, so most changes are no news.

use std::time::Duration;

use tokio::time::Instant;

use vm_autoscale_model::Mib;

/// A figure has changed by much if it differs by this fraction, and by at least [`LEAST_CHANGE`].
const MUCH: f64 = 0.25;
const LEAST_CHANGE: Mib = Mib::gib(1);
/// The time for which such a change must last. A neighbour's start or a short job is over by then.
const LASTS: Duration = Duration::from_mins(5);

/// The last figure in the journal, if there is one.
#[derive(Debug, Default)]
pub(super) struct LoggedFigure {
    figure: Option<Mib>,
    /// Whether the guest used more than that figure.
    is_below_use: bool,
    differs_since: Option<Instant>,
}

impl LoggedFigure {
    pub(super) fn new(figure: Option<Mib>) -> Self {
        Self { figure, ..Self::default() }
    }

    /// Whether the journal needs this `figure` for a guest that `uses` this much. From then on, it counts as logged.
    pub(super) fn is_news(&mut self, figure: Mib, uses: Mib, now: Instant) -> bool {
        let Some(logged) = self.figure else {
            return false;
        };
        let change = (figure.as_f64() - logged.as_f64()).abs();
        let differs = change >= (logged.as_f64() * MUCH).max(LEAST_CHANGE.as_f64());
        self.differs_since = differs.then(|| self.differs_since.unwrap_or(now));
        let is_below_use = figure < uses;
        let has_fallen = is_below_use && !self.is_below_use && figure < logged;
        let is_news = has_fallen || self.differs_since.is_some_and(|since| now >= since + LASTS);
        if is_news {
            *self = Self { figure: Some(figure), is_below_use, differs_since: None };
        }
        is_news
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_lasting_change_or_a_fall_below_the_use_is_news() {
        let began = Instant::now();
        let mut logged = LoggedFigure::new(Some(Mib::gib(16)));
        for (minute, figure, uses, is_news, what) in [
            (0, 15, 4, false, "a small change"),
            (10, 14, 4, false, "a small change that lasts"),
            (11, 8, 4, false, "a large change"),
            (12, 16, 4, false, "it has passed"),
            (17, 8, 4, false, "it begins anew"),
            (22, 9, 4, true, "it has lasted"),
            (23, 8, 9, true, "below the use"),
            (24, 7, 9, false, "still below the use"),
        ] {
            let now = began + Duration::from_mins(minute);
            assert_eq!(logged.is_news(Mib::gib(figure), Mib::gib(uses), now), is_news, "{what}");
        }
    }
}
