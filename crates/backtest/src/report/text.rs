//! A backtest as text: charts of need and allocation, and a table that compares the ways of sizing.

use anstyle::{AnsiColor, Style};

use super::{Comparison, Report, SizingMethod, Summary, VmReport};
use crate::bill::{Bill, SizeHistory};
use crate::chart;
use crate::trace::Demand;
use vm_autoscale_model::present::counted;
use vm_autoscale_model::{Resource, sanitize};

/// The width of the first column.
const NAMES: usize = 20;
/// The maximum width of a chart.
const WIDEST: usize = 160;
/// From an empty cell to a full one.
const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

/// The whole report for a terminal of `width` columns.
pub fn text(report: &Report, width: usize) -> String {
    let mut text: String = report
        .vms
        .iter()
        .map(|vm| vm_section(vm, width) + "\n")
        .collect();
    if report.vms.len() > 1 {
        let count = format!("All {} VMs", report.vms.len());
        text += &heading(&count, &length(&report.total), width);
        text += &summary(&report.total);
        text.push('\n');
    }
    text += &verdict(&report.total);
    let dim = Style::new().dimmed();
    for note in &report.notes {
        text += &format!("{dim}{note}{dim:#}\n");
    }
    text
}

fn vm_section(vm: &VmReport, width: usize) -> String {
    let mut ceilings = format!("up to {}", counted(vm.max_cores, "core"));
    if let Some(max) = vm.max_memory_mib {
        ceilings += &format!(" and {} GiB", round(max / 1024.0));
    }
    let about = format!("{}, {ceilings}", length(&vm.summary));
    let mut text = heading(&vm.trace, &about, width);
    text += &charts("CPU", &vm.demand.0, &vm.cpu, vm.max_cores, width);
    if let (Some(demand), Some(max)) = (&vm.demand.1, vm.max_memory_mib) {
        text += &charts("memory", demand, &vm.memory, max, width);
    }
    text + &summary(&vm.summary)
}

fn heading(name: &str, about: &str, width: usize) -> String {
    let bold = Style::new().bold();
    let room = width.saturating_sub(about.chars().count() + 2).max(12);
    format!("{bold}{}{bold:#}  {about}\n", sanitize(name, room))
}

/// `14 days`, `36 h (2 h unknown)`.
pub(super) fn length(summary: &Summary) -> String {
    let text = |hours: f64| match hours {
        hours if hours >= 96.0 => format!("{} days", round(hours / 24.0)),
        hours => format!("{} h", round(hours)),
    };
    match summary.unknown_hours {
        unknown if unknown > 0.0 => {
            format!("{} ({} unknown)", text(summary.hours), text(unknown))
        }
        _ => text(summary.hours),
    }
}

/// A chart of the need, and below it a chart of the allocation, on one scale: a full bar is `most`.
fn charts(
    name: &str,
    demand: &Demand,
    allocations: &SizeHistory,
    most: f64,
    width: usize,
) -> String {
    let count = width.saturating_sub(NAMES + 2).clamp(10, WIDEST);
    let wanted = bars(&chart::peak_needs(demand, count), most);
    let had = bars(&chart::size_points(allocations, demand.end(), count), most);
    let (dim, cyan) = (Style::new().dimmed(), AnsiColor::Cyan.on_default());
    format!(
        "  {:<NAMES$}{dim}{wanted}{dim:#}\n  {:<NAMES$}{cyan}{had}{cyan:#}\n",
        format!("{name} needed"),
        "  given",
    )
}

fn bars(peaks: &[Option<f64>], most: f64) -> String {
    let bar = |peak: &Option<f64>| match peak {
        None => ' ',
        Some(value) => {
            let step = (value / most.max(f64::EPSILON) * BARS.len() as f64).ceil() as usize;
            BARS[step.clamp(1, BARS.len()) - 1]
        }
    };
    peaks.iter().map(bar).collect()
}

fn summary(summary: &Summary) -> String {
    let memory = summary.memory.as_ref().map(table);
    table(&summary.cpu) + &memory.unwrap_or_default()
}

fn table(comparison: &Comparison) -> String {
    let (dim, bold) = (Style::new().dimmed(), Style::new().bold());
    let what = match comparison.resource {
        Resource::Cpu => "CPU, core-h",
        Resource::Memory => "memory, GiB-h",
    };
    let mut text = format!(
        "  {dim}{what:<NAMES$}{:>11}{:>11}{:>11}{:>12}{:>10}{dim:#}\n",
        "ALLOCATED", "SLACK", "UNMET", "TIME SHORT", "CHANGES"
    );
    for way in SizingMethod::ALL {
        let style = if way == SizingMethod::Agent {
            bold
        } else {
            Style::new()
        };
        let row = row(way.name(), comparison.bill(way));
        text += &format!("  {style}{row}{style:#}\n");
    }
    text
}

fn row(name: &str, bill: &Bill) -> String {
    format!(
        "{name:<NAMES$}{:>11}{:>11}{:>11}{:>12}{:>10}",
        round(bill.allocated),
        round(bill.slack),
        round(bill.unmet),
        percent(bill.short, bill.hours),
        bill.changes,
    )
}

/// The savings in one sentence for each resource.
fn verdict(total: &Summary) -> String {
    let all = [Some(&total.cpu), total.memory.as_ref()];
    let sentence = |comparison: &Comparison| {
        let resource = match comparison.resource {
            Resource::Cpu => "CPU",
            Resource::Memory => "Memory",
        };
        let saved = 100.0 - share_of_peak(comparison);
        let word = if saved < 0.0 { "more" } else { "less" };
        let agent = comparison.bill(SizingMethod::Agent);
        let short = percent(agent.short, agent.hours);
        let saved = saved.abs().round();
        format!(
            "{resource}: {saved} % {word} allocated than fixed at peak; VMs short {short} of the time.\n"
        )
    };
    all.into_iter().flatten().map(sentence).collect()
}

/// The agent's allocation in percent of a size fixed at the peak.
pub(super) fn share_of_peak(comparison: &Comparison) -> f64 {
    let peak = comparison.bill(SizingMethod::FixedAtPeak).allocated;
    100.0 * comparison.bill(SizingMethod::Agent).allocated / peak.max(f64::EPSILON)
}

/// `value` with at most two decimals below 10, one below 100, and none from 100 on.
pub(super) fn round(value: f64) -> String {
    match value {
        value if value == 0.0 || value >= 100.0 => format!("{value:.0}"),
        value if value >= 10.0 => format!("{value:.1}").trim_end_matches(".0").to_owned(),
        value if value < 0.005 => "<0.01".to_owned(),
        value => format!("{value:.2}")
            .trim_end_matches('0')
            .trim_end_matches('.')
            .to_owned(),
    }
}

/// `part` of `whole` in percent.
pub(super) fn percent(part: f64, whole: f64) -> String {
    format!("{} %", round(100.0 * part / whole.max(f64::EPSILON)))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// A day of an office server, and a VM with no memory of its own and a gap.
    fn report() -> Report {
        let day = |values: [f64; 6]| {
            let points: Vec<_> = (0..).step_by(14_400_000).zip(values).collect();
            Demand::new(&points, Duration::from_secs(14_400)).unwrap()
        };
        let bill = |allocated, unmet, changes| Bill {
            hours: 24.0,
            demand: 40.0,
            allocated,
            slack: allocated - 40.0,
            unmet,
            short: unmet,
            changes,
            ..Bill::default()
        };
        let compared = |resource| Comparison {
            resource,
            bills: [
                bill(56.5, 0.02, 12),
                bill(71.25, 1.5, 31),
                bill(96.0, 0.0, 0),
                bill(192.0, 0.0, 0),
            ],
        };
        let office = VmReport {
            trace: "office".to_owned(),
            max_cores: 8.0,
            max_memory_mib: Some(8192.0),
            cpu: vec![(0, 2.0), (28_800_000, 4.0), (64_800_000, 1.0)],
            memory: vec![(0, 8192.0), (5000, 2048.0)],
            summary: Summary {
                hours: 24.0,
                unknown_hours: 0.0,
                cpu: compared(Resource::Cpu),
                memory: Some(compared(Resource::Memory)),
            },
            demand: (
                day([0.5, 0.5, 3.4, 3.9, 0.5, 0.2]),
                Some(day([1500.0, 1500.0, 1600.0, 1600.0, 1500.0, 1500.0])),
            ),
            failed: None,
        };
        let mut batch = office.clone();
        batch.trace =
            "batch\u{1b}[31m-with-a-name-that-is-longer-than-most-names-of-machines".to_owned();
        (batch.max_memory_mib, batch.memory) = (None, Vec::new());
        batch.demand = (batch.demand.0.known_for(Duration::from_secs(7200)), None);
        (batch.summary.memory, batch.summary.unknown_hours) = (None, 12.0);
        Report::from_vms(vec![office, batch], vec!["Peaks do not show.".to_owned()])
    }

    fn plain(width: usize) -> String {
        anstream::adapter::strip_str(&text(&report(), width)).to_string()
    }

    #[test]
    fn a_report_fits_80_columns() {
        let text = plain(80);
        assert!(text.lines().all(|line| line.chars().count() <= 80));
        insta::assert_snapshot!("at_80", text);
    }

    #[test]
    fn charts_use_the_width_there_is() {
        insta::assert_snapshot!("at_200", plain(200));
    }

    #[test]
    fn a_terminal_narrower_than_the_table_does_not_break_the_report() {
        for width in [0, 1, 20, 40] {
            assert!(plain(width).contains("fixed at peak"));
        }
    }

    #[test]
    fn a_small_value_is_not_shown_as_zero() {
        assert_eq!(
            [0.0, 0.001, 0.05, 4.5, 12.04, 99.96, 1234.5]
                .map(round)
                .join(" "),
            "0 <0.01 0.05 4.5 12 100 1234"
        );
    }
}
