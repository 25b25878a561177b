//! The upper bounds on the rates of failures. They hold for the seeds 1 to 100; [`Kind::is_forbidden`] holds for any.
//!
//! A bound is about a quarter above its rate, and leaves room for one more case. A percentage stays below 100, or it could not fail.
//! The exception is the rises into a ceiling on an overcommitted node: a whole ceiling must fit, and that node has no memory for one.
//! The two figures for each guest have a twentieth to spare.

use vm_autoscale_twin::Run;
use vm_autoscale_twin::judge::{Findings, GuestCause, Kind, Rise};
use vm_autoscale_twin::summary::{changes_of_a_guest, excess_of_a_guest, lost_rises};

/// The rates of a group of days, or their bounds.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rates {
    /// In percent of the days.
    days_with_host_kill: f64,
    worse_days: f64,
    /// In percent of the rises that a size of their guest can hold, and of those that need the ceiling of a prepared VM.
    lost_rises: f64,
    lost_rises_into_ceiling: f64,
    /// In 100 days.
    kills_within_size: f64,
    flaps: f64,
    /// Scale-ups without a need, `make-room` in vain, and sizes that a release leaves for a reason.
    oddities: f64,
    changes_a_day: f64,
    /// For each managed guest and day. The excess is in GiB-hours above both the configured size and the peak.
    changes_of_a_guest: f64,
    excess_of_a_guest: f64,
}

/// The bounds of each group, in the order of the fields of [`Rates`].
#[rustfmt::skip]
const BOUNDS: &[(&str, [f64; 10])] = &[
    ("yes",             [  0.0,   3.0,   1.0,   4.0,   3.0,   3.0,   3.0,   3.0,  0.15,  0.01]),
    ("balloon, slow",   [  3.0,   3.0,   1.0,   4.0,   3.0,   3.0,   3.0,  23.0,  2.48,  0.01]),
    ("balloon, fast",   [  3.0,   3.0,   1.0,   4.0,   6.0,   3.0,   3.0,  24.0,  2.27,  0.01]),
    ("plain",           [  4.0,   3.0,  11.0,  99.5,  88.0,  10.0,  31.0,  76.0,  8.51,  0.14]),
    ("swap",            [  3.0,  36.0,  10.0,  61.0, 184.0,  15.0,  41.0, 119.0, 15.23,  0.13]),
    ("deflate",         [  3.0,  13.0,   7.0,   4.0, 141.0,  19.0,   3.0, 159.0, 20.40,  0.05]),
    ("sizes fit",       [  0.0,   3.0,   4.0,  88.0,  38.0,  10.0,   8.0,  27.0,  4.08,  0.60]),
    ("overcommitted",   [ 57.0,   2.0,  26.0, 100.0, 778.0,  44.0,  13.0, 328.0, 36.23,  0.03]),
    ("roomy",           [  0.0,   3.0,   1.0,  33.0,   3.0,   3.0,   3.0,  29.0,  4.40,  1.87]),
    ("fit, KVM",        [  0.0,   3.0,   3.0,  75.0,  38.0,  10.0,   8.0,  29.0,  4.33,  0.38]),
    ("overcom., KVM",   [ 30.0,   8.0,  22.0,  99.0, 349.0,  51.0,  16.0, 258.0, 30.92,  0.08]),
    ("roomy, KVM",      [  0.0,   3.0,   1.0,   8.0,   5.0,   3.0,   3.0,  30.0,  4.55,  1.47]),
    ("opt-outs",        [ 57.0,   9.0,  11.0,  99.0, 325.0,  10.0,  33.0, 131.0, 16.33,  0.14]),
    ("databases",       [  0.0,   3.0,   1.0,  32.0,   3.0,  10.0,   3.0,  32.0,  5.45,  2.59]),
    ("small, fit",      [  0.0,   3.0,   2.0,  16.0,   7.0,   3.0,  32.0,  17.0,  2.80,  0.48]),
    ("small, overcom.", [ 16.0,  23.0,   4.0,  81.0,  52.0,   8.0,  63.0,  28.0,  3.68,  0.26]),
    ("administered",    [  0.0,   3.0,   4.0,  22.0,   6.0,   3.0,  44.0,  83.0,  8.32,  3.94]),
    ("edited",          [  0.0,   3.0,   5.0,  21.0,   7.0,   3.0,   3.0,  90.0, 11.67,  4.07]),
];

impl Rates {
    pub(crate) fn of(runs: &[&Run]) -> Self {
        let percent = |part: usize, all: usize| 100.0 * part as f64 / all.max(1) as f64;
        let in_100_days = |count: &dyn Fn(&Findings) -> usize| {
            percent(
                runs.iter().map(|run| count(&run.with_agent)).sum(),
                runs.len(),
            )
        };
        let failures =
            |is_counted: fn(Kind) -> bool| in_100_days(&|findings| findings.count(is_counted));
        let lost = |is_counted: fn(&Rise) -> bool| {
            let (lost, all) = lost_rises(runs, is_counted);
            percent(lost, all)
        };
        let worse = runs
            .iter()
            .filter(|run| run.with_agent.damage() > run.without.damage());
        Self {
            days_with_host_kill: in_100_days(&|findings| findings.count(Kind::is_host_kill).min(1)),
            worse_days: percent(worse.count(), runs.len()),
            lost_rises: lost(|rise| rise.is_possible),
            lost_rises_into_ceiling: lost(|rise| rise.needs_ceiling),
            kills_within_size: failures(|kind| {
                kind.is_guest_kill() && kind != Kind::GuestKill(GuestCause::AboveConfiguredSize)
            }),
            flaps: failures(|kind| matches!(kind, Kind::OwnShrink | Kind::ShrinksAndGrows)),
            oddities: failures(|kind| {
                matches!(
                    kind,
                    Kind::GrowsWithoutNeed
                        | Kind::MakeRoomInVain
                        | Kind::EditToAgentsSize
                        | Kind::AwaitsPowerCycle
                )
            }),
            changes_a_day: in_100_days(&|findings| findings.changes) / 100.0,
            changes_of_a_guest: changes_of_a_guest(runs),
            excess_of_a_guest: excess_of_a_guest(runs),
        }
    }

    fn named(self) -> [(&'static str, f64); 10] {
        [
            ("% of the days have a host kill", self.days_with_host_kill),
            (
                "% of the days are worse than without the agent",
                self.worse_days,
            ),
            ("% of the possible rises are lost", self.lost_rises),
            (
                "% of the rises into a ceiling are lost",
                self.lost_rises_into_ceiling,
            ),
            (
                "guest kills in 100 days are within the configured size",
                self.kills_within_size,
            ),
            ("flaps in 100 days", self.flaps),
            ("oddities in 100 days", self.oddities),
            ("changes a day", self.changes_a_day),
            ("changes for each guest and day", self.changes_of_a_guest),
            (
                "GiB-hours for each guest and day are above its size and its peak",
                self.excess_of_a_guest,
            ),
        ]
    }

    /// The rates as a row of [`BOUNDS`].
    pub(crate) fn row(self, group: &str) -> String {
        format!("({group:?}, {:.2?})", self.named().map(|(_, rate)| rate))
    }

    /// One line for each rate that is above its bound for `group`.
    pub(crate) fn above_bounds(self, group: &str) -> String {
        let bounds = BOUNDS
            .iter()
            .filter(|(name, _)| *name == group)
            .flat_map(|(_, bounds)| bounds);
        let exceeded = self
            .named()
            .into_iter()
            .zip(bounds)
            .filter(|((_, rate), bound)| rate > bound);
        exceeded
            .map(|((what, rate), bound)| {
                format!("{group}: {rate:.2} {what}; the bound is {bound}\n")
            })
            .collect()
    }
}
