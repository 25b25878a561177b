//! The upper bounds on the rates of failures. They hold for the seeds 1 to 100; [`Kind::is_forbidden`] holds for any.
//!
//! A count has a tenth to spare, or one more case. The lost rises, the changes and the excess have a twentieth.

use vm_autoscale_twin::Run;
use vm_autoscale_twin::judge::{Findings, GuestCause, Kind, Rise};
use vm_autoscale_twin::summary::{changes_of_a_guest, excess_of_a_guest, lost_rises};

/// The rates of a group of days, or their bounds.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Rates {
    /// In percent of the days.
    days_with_host_kill: f64,
    worse_days: f64,
    /// In percent of the rises that the admin's range and the node allow, and of those among them above the configured size.
    lost_rises: f64,
    lost_rises_above_size: f64,
    /// In percent of the rises that are [within reach](Rise::is_within_reach).
    lost_reachable_rises: f64,
    /// In 100 days.
    kills_within_size: f64,
    flaps: f64,
    /// Scale-ups without a need, kills at pvestatd's target, `make-room` in vain, and sizes that a release leaves for a reason.
    oddities: f64,
    changes_a_day: f64,
    /// For each managed guest and day. The excess is in GiB-hours above both the configured size and the peak.
    changes_of_a_guest: f64,
    excess_of_a_guest: f64,
}

/// For a rate that cannot fail, because the days of its group have no such rise.
const NO_BOUND: f64 = f64::INFINITY;

/// The bounds of each group, in the order of the fields of [`Rates`].
#[rustfmt::skip]
const BOUNDS: &[(&str, [f64; 11])] = &[
    ("ordinary",        [  4.0,   4.0,   3.3,  11.5,   9.8,  27.0,   1.0,   4.0, 119.1, 21.46,  2.15]),
    ("yes",             [  0.0,   3.0,   1.0, NO_BOUND, NO_BOUND,   3.0,   3.0,   3.0,   1.2,  0.15,  0.01]),
    ("balloon, slow",   [  3.0,   3.0,   1.0, NO_BOUND, NO_BOUND,   3.0,   3.0,   3.0,  18.0,  2.34,  0.01]),
    ("balloon, fast",   [  3.0,   3.0,   1.0, NO_BOUND, NO_BOUND,   3.0,   3.0,   3.0,  19.4,  2.23,  0.01]),
    ("plain",           [  4.0,   3.0,  12.1,  61.2,  27.7,  25.0,  13.0,   4.0, 122.4, 16.48,  0.14]),
    ("swap",            [  3.0,   3.0,  13.0,  68.7,  34.0,  30.0,   4.0,   3.0, 141.7, 18.67,  0.10]),
    ("deflate",         [  3.0,  10.0,  18.1,  92.6,  77.9,  77.0,  31.0,   4.0, 174.8, 22.10,  0.09]),
    ("sizes fit",       [  0.0,   3.0,  13.0,  65.6,  15.5,  25.0,   3.0,   5.0,  34.2,  6.15,  0.57]),
    ("overcommitted",   [ 48.0,   4.0,  26.5,  96.7,  94.2, 426.0,  50.0,   2.0, 259.7, 34.25,  0.02]),
    ("roomy",           [  0.0,   3.0,  11.6,  60.0,   7.6,   3.0,   3.0,   3.0,  23.7,  4.35,  1.21]),
    ("ceiling, fit",    [  0.0,   3.0,  13.9,  71.1,  11.6,  28.0,   8.0,   6.0,  32.9,  6.03,  0.61]),
    ("ceiling, overc.", [ 65.0,   8.0,  32.0, 100.0, 100.0, 448.0,  36.0,   4.0, 238.5, 34.07,  0.07]),
    ("opt-outs",        [ 38.0,  10.0,  13.6,  81.0,  48.8, 170.0,  14.0,   2.0, 112.2, 16.65,  0.23]),
    ("databases",       [  0.0,   3.0,  10.9,  58.5,   8.1,   6.0,   3.0,   3.0,  33.2,  6.08,  2.08]),
    ("small, fit",      [  0.0,   3.0,  11.7,  61.3,  35.7,   6.0,   3.0,   3.0,  13.1,  2.70,  0.32]),
    ("small, overcom.", [  8.0,  15.0,   9.6,  56.4,  11.5,  36.0,   8.0,   8.0,  36.1,  5.75,  0.17]),
    ("administered",    [  0.0,   2.0,   7.4,  34.1,  21.7,   2.0,   2.0,   2.0,  67.6,  8.09,  2.30]),
    ("edited",          [  0.0,   2.0,   9.2,  32.5,  25.1,   8.0,   2.0,   2.0,  87.2, 13.44,  2.73]),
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
            lost_rises_above_size: lost(|rise| rise.is_above_size),
            lost_reachable_rises: lost(Rise::is_within_reach),
            kills_within_size: failures(|kind| {
                kind.is_guest_kill() && kind != Kind::GuestKill(GuestCause::AboveConfiguredSize)
            }),
            flaps: failures(|kind| matches!(kind, Kind::OwnShrink | Kind::ShrinksAndGrows)),
            oddities: failures(|kind| {
                matches!(
                    kind,
                    Kind::GrowsWithoutNeed
                        | Kind::KillAtPvestatdTarget
                        | Kind::KillBeyondAgent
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

    fn named(self) -> [(&'static str, f64); 11] {
        [
            ("% of the days have a host kill", self.days_with_host_kill),
            (
                "% of the days are worse than without the agent",
                self.worse_days,
            ),
            ("% of the possible rises are lost", self.lost_rises),
            (
                "% of the possible rises above the configured size are lost",
                self.lost_rises_above_size,
            ),
            (
                "% of the reachable rises are lost",
                self.lost_reachable_rises,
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
