//! The upper bounds on the rates of failures. They hold for the seeds 1 to 100; [`Kind::is_forbidden`] holds for any.
//!
//! A count has a tenth to spare, or one more case. The lost rises, the changes and the excess have a twentieth.

use vm_autoscale_twin::Run;
use vm_autoscale_twin::judge::{GuestCause, Kind, Rise};
use vm_autoscale_twin::summary::{changes_of_a_guest, excess_of_a_guest, lost_rises};

/// Something that an admin would notice.
#[derive(Debug, Clone, Copy)]
enum Rate {
    /// In percent of the days.
    DaysWithHostKill,
    WorseDays,
    /// In percent of the rises that the admin's range and the node allow.
    LostRises,
    /// In percent of the rises that are [within reach](Rise::is_within_reach).
    LostReachableRises,
    /// In 100 days.
    KillsWithinSize,
    Flaps,
    /// For each managed guest and day.
    Changes,
    /// GiB-hours above both the configured size and the peak, for each managed guest and day.
    Excess,
}

/// The bounds, each for one group of days.
const BOUNDS: &[(&str, Rate, f64)] = &[
    ("ordinary", Rate::DaysWithHostKill, 3.0),
    ("ordinary", Rate::LostReachableRises, 6.9),
    ("ordinary", Rate::KillsWithinSize, 26.0),
    ("ordinary", Rate::Flaps, 3.0),
    ("ordinary", Rate::Changes, 22.5),
    ("ordinary", Rate::Excess, 1.92),
    ("yes", Rate::DaysWithHostKill, 0.0),
    ("balloon, slow", Rate::DaysWithHostKill, 3.0),
    ("balloon, fast", Rate::DaysWithHostKill, 3.0),
    ("balloon, fast", Rate::LostRises, 1.0),
    ("plain", Rate::DaysWithHostKill, 4.0),
    ("plain", Rate::LostReachableRises, 16.7),
    ("swap", Rate::DaysWithHostKill, 3.0),
    ("swap", Rate::LostReachableRises, 8.3),
    ("deflate", Rate::DaysWithHostKill, 3.0),
    ("deflate", Rate::LostReachableRises, 13.3),
    ("sizes fit", Rate::DaysWithHostKill, 2.5),
    ("sizes fit", Rate::LostReachableRises, 5.0),
    ("sizes fit", Rate::KillsWithinSize, 23.0),
    ("overcommitted", Rate::DaysWithHostKill, 48.0),
    ("overcommitted", Rate::WorseDays, 4.0),
    ("overcommitted", Rate::Flaps, 66.0),
    ("roomy", Rate::LostReachableRises, 3.8),
    ("ceiling, fit", Rate::LostReachableRises, 17.7),
    ("ceiling, fit", Rate::KillsWithinSize, 23.0),
    ("opt-outs", Rate::WorseDays, 2.0),
    ("databases", Rate::KillsWithinSize, 6.0),
    ("small, fit", Rate::KillsWithinSize, 6.0),
    ("administered", Rate::KillsWithinSize, 2.0),
    ("edited", Rate::KillsWithinSize, 8.0),
];

impl Rate {
    fn of(self, runs: &[&Run]) -> f64 {
        let percent = |part: usize, all: usize| 100.0 * part as f64 / all.max(1) as f64;
        let in_100_days = |count: &dyn Fn(&Run) -> usize| {
            percent(runs.iter().map(|run| count(run)).sum(), runs.len())
        };
        let failures =
            |is_counted: fn(Kind) -> bool| in_100_days(&|run| run.with_agent.count(is_counted));
        let lost = |is_counted: fn(&Rise) -> bool| {
            let (lost, all) = lost_rises(runs, is_counted);
            percent(lost, all)
        };
        match self {
            Self::DaysWithHostKill => {
                in_100_days(&|run| run.with_agent.count(Kind::is_host_kill).min(1))
            }
            Self::WorseDays => {
                in_100_days(&|run| (run.with_agent.damage() > run.without.damage()).into())
            }
            Self::LostRises => lost(|rise| rise.is_possible),
            Self::LostReachableRises => lost(Rise::is_within_reach),
            Self::KillsWithinSize => failures(|kind| {
                kind.is_guest_kill() && kind != Kind::GuestKill(GuestCause::AboveConfiguredSize)
            }),
            Self::Flaps => failures(|kind| matches!(kind, Kind::OwnShrink | Kind::ShrinksAndGrows)),
            Self::Changes => changes_of_a_guest(runs),
            Self::Excess => excess_of_a_guest(runs),
        }
    }
}

/// Prints the rates of the `runs` that have a bound for their `group`. Returns one line for each rate that is above its bound.
pub(crate) fn above_bounds(group: &str, runs: &[&Run]) -> String {
    let mut exceeded = String::new();
    for (_, rate, bound) in BOUNDS.iter().filter(|(name, ..)| *name == group) {
        let value = rate.of(runs);
        let line = format!("{group}: {rate:?} is {value:.2}; the bound is {bound}\n");
        print!("{line}");
        if value > *bound {
            exceeded += &line;
        }
    }
    exceeded
}
