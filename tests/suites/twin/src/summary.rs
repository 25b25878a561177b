//! Adds the findings of many days up to a table, with one column for each group of days.

use std::collections::BTreeSet;
use std::fmt;

use crate::Run;
use crate::judge::{Findings, Kind, Rise};

/// The groups of days, each with its heading.
#[derive(Debug)]
pub struct Summary<'a>(pub Vec<(&'a str, Vec<&'a Run>)>);

impl Summary<'_> {
    fn row(
        &self,
        f: &mut fmt::Formatter<'_>,
        name: &str,
        cell: impl Fn(&[&Run]) -> String,
    ) -> fmt::Result {
        write!(f, "{name:<38}")?;
        self.0.iter().try_for_each(|(_, runs)| write!(f, "{:>16}", cell(runs)))?;
        writeln!(f)
    }

    /// A row with the sum of `count` with the agent, and in brackets without it.
    fn both(
        &self,
        f: &mut fmt::Formatter<'_>,
        name: &str,
        count: impl Fn(&Findings) -> usize,
    ) -> fmt::Result {
        self.row(f, name, |runs| {
            let with_agent: usize = runs.iter().map(|run| count(&run.with_agent)).sum();
            let without: usize = runs.iter().map(|run| count(&run.without)).sum();
            format!("{with_agent} ({without})")
        })
    }

    fn sum(
        &self,
        f: &mut fmt::Formatter<'_>,
        name: &str,
        count: impl Fn(&Run) -> usize,
    ) -> fmt::Result {
        self.row(f, name, |runs| runs.iter().map(|run| count(run)).sum::<usize>().to_string())
    }

    fn lost(
        &self,
        f: &mut fmt::Formatter<'_>,
        name: &str,
        is_counted: fn(&Rise) -> bool,
    ) -> fmt::Result {
        self.row(f, name, |runs| {
            let (lost, all) = lost_rises(runs, is_counted);
            format!("{lost} of {all}")
        })
    }

    /// The kinds that any run has.
    fn kinds(&self) -> BTreeSet<Kind> {
        let runs = self.0.iter().flat_map(|(_, runs)| runs);
        let failures =
            runs.flat_map(|run| run.with_agent.failures.iter().chain(&run.without.failures));
        failures.map(|failure| failure.kind).collect()
    }
}

impl fmt::Display for Summary<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<38}", "with the agent (without it)")?;
        self.0.iter().try_for_each(|(heading, _)| write!(f, "{heading:>16}"))?;
        writeln!(f)?;
        self.sum(f, "days", |_| 1)?;
        self.both(f, "  with a loss", |findings| findings.has_loss().into())?;
        self.both(f, "  with a host kill", |findings| {
            (findings.count(Kind::is_host_kill) > 0).into()
        })?;
        self.sum(f, "  worse than without the agent", |run| {
            (run.with_agent.damage() > run.without.damage()).into()
        })?;
        self.sum(f, "  better than without the agent", |run| {
            (run.with_agent.damage() < run.without.damage()).into()
        })?;

        let kinds = self.kinds();
        let kills = [
            ("host kills", Kind::is_host_kill as fn(Kind) -> bool),
            ("guest kills", Kind::is_guest_kill),
        ];
        for (name, is_kill) in kills {
            self.both(f, name, |findings| findings.count(is_kill))?;
            for kind in kinds.iter().filter(|kind| is_kill(**kind)) {
                let cause = match kind {
                    Kind::HostKill(cause) => format!("  {cause:?}"),
                    Kind::GuestKill(cause) => format!("  {cause:?}"),
                    _ => continue,
                };
                self.both(f, &cause, |findings| findings.count(|other| other == *kind))?;
            }
        }
        let has_row =
            |kind: Kind| kind.is_host_kill() || kind.is_guest_kill() || kind == Kind::WorseDay;
        for kind in kinds.iter().filter(|kind| !has_row(**kind)) {
            let count = |findings: &Findings| findings.count(|other| other == *kind);
            if kind.is_loss() {
                self.both(f, &format!("{kind:?}"), count)?
            } else {
                self.sum(f, &format!("{kind:?}"), |run| count(&run.with_agent))?
            }
        }
        self.sum(f, "rises", |run| run.with_agent.rises.len())?;
        self.sum(f, "  beyond the range or the node", |run| {
            run.with_agent.lost_rises(|rise| !rise.is_possible).1
        })?;
        self.lost(f, "  lost, of the others", |rise| rise.is_possible)?;
        self.lost(f, "  lost, of those above the size", |rise| rise.is_above_size)?;
        self.lost(f, "    that the guest can take", |rise| {
            rise.is_above_size && rise.is_reachable
        })?;
        self.lost(f, "      and that the node can back", Rise::is_within_reach)?;
        self.lost(f, "  lost, of those into reclaimed memory", |rise| rise.needs_return)?;
        self.sum(f, "changes", |run| run.with_agent.changes)?;
        self.row(f, "  for each guest and day", |runs| format!("{:.1}", changes_of_a_guest(runs)))?;
        self.row(f, "GiB-hours above size and peak, each", |runs| {
            format!("{:.2}", excess_of_a_guest(runs))
        })?;
        self.sum(f, "ticks", |run| run.with_agent.ticks)
    }
}

/// The sums of [`Findings::lost_rises`] in the `runs` with the agent.
pub fn lost_rises(runs: &[&Run], is_counted: fn(&Rise) -> bool) -> (usize, usize) {
    let counts = runs.iter().map(|run| run.with_agent.lost_rises(is_counted));
    counts.fold((0, 0), |sum, (lost, all)| (sum.0 + lost, sum.1 + all))
}

/// The mean number of changes for each managed guest and day.
pub fn changes_of_a_guest(runs: &[&Run]) -> f64 {
    mean_of_guests(runs, |findings| findings.changes as f64)
}

/// The mean of [`Findings::excess`] for each managed guest and day, in GiB-hours.
pub fn excess_of_a_guest(runs: &[&Run]) -> f64 {
    mean_of_guests(runs, |findings| findings.excess as f64 / 1024.0 / 3600.0)
}

fn mean_of_guests(runs: &[&Run], value: fn(&Findings) -> f64) -> f64 {
    let guests: usize = runs.iter().map(|run| run.with_agent.managed_guests).sum();
    let sum: f64 = runs.iter().map(|run| value(&run.with_agent)).sum();
    sum / guests.max(1) as f64
}
