//! A backtest as text: the charts of one guest or a list of several, the notes, and a summary that fits a screen.

use anstyle::{AnsiColor, Style};

use super::{BacktestReport, SizingMethod, VmReport, overview};
use crate::chart;
use vm_autoscale_model::{Resource, sanitize};

/// The width of the first column.
const NAMES: usize = 22;
/// The maximum width of a chart.
const WIDEST: usize = 160;
/// From an empty cell to a full one.
const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
const DIM: Style = Style::new().dimmed();
const BOLD: Style = Style::new().bold();

/// The whole report for a terminal of `width` columns. Sentences are not wrapped. The tables are left out if the agent
/// would have changed nothing.
pub fn text(report: &BacktestReport, width: usize) -> String {
    let guests = overview::sorted(&report.vms);
    let has_changes = report.vms.iter().any(overview::is_resized);
    let mut text = match guests[..] {
        [vm] => Resource::ALL.map(|resource| charts(vm, resource, width)).concat(),
        _ if has_changes => list(&guests, width),
        _ => String::new(),
    };
    if !report.notes.is_empty() {
        text += &format!("\n{DIM}{}{DIM:#}\n", report.notes.join("\n"));
    }
    let comparison = if has_changes {
        ways(&guests)
    } else {
        "With your settings, the agent would have changed nothing, unless the node ran low on memory or CPU.\n".to_owned()
    };
    text += &format!(
        "\n{BOLD}{}{BOLD:#}\n{comparison}\n{}\n",
        overview::subject(&guests),
        overview::conclusions(&guests).join("\n")
    );
    text.trim_start_matches('\n').to_owned()
}

/// Cells that are aligned to the right.
fn columns(cells: &[impl AsRef<str>], widths: &[usize]) -> String {
    let cells = cells.iter().map(AsRef::as_ref).zip(widths.iter().copied());
    cells.map(|(cell, width)| format!(" {cell:>width$}")).collect()
}

fn list(guests: &[&VmReport], width: usize) -> String {
    const WIDTHS: [usize; 8] = [6, 6, 6, 7, 5, 6, 7, 7];
    let longest = guests.iter().map(|vm| vm.trace.chars().count()).max();
    let names = longest.unwrap_or(0).clamp(NAMES, NAMES + width.saturating_sub(80));
    let above = columns(
        &["average memory, GiB", "average CPU cores", "STARVED", "SCALES"],
        &[20, 20, 7, 7],
    );
    let heads = ["TODAY", "AGENT", "SHRUNK", "TODAY", "AGENT", "SHRUNK", "TODAY", "LIVE"];
    let heads = columns(&heads, &WIDTHS);
    let mut text = format!("{DIM}{:names$}{above}\n{:names$}{heads}{DIM:#}\n", "", "GUEST");
    for vm in guests {
        let cells = columns(&overview::guest_cells(vm), &WIDTHS);
        text += &format!("{:names$}{cells}\n", sanitize(&vm.trace, names));
    }
    text + &format!(
        "{DIM}AGENT: with your settings. SHRUNK: with `shrink: always`. Both assume a node with free capacity.{DIM:#}\n"
    )
}

fn ways(guests: &[&VmReport]) -> String {
    const WIDTHS: [usize; 6] = [9, 8, 8, 11, 8, 8];
    let heads = ["AVG GiB", "STARVED", "CHANGES", "AVG CORES", "STARVED", "CHANGES"];
    let mut text = format!("{DIM}{:NAMES$}{}{DIM:#}\n", "", columns(&heads, &WIDTHS));
    for (way, cells) in overview::ways(guests) {
        let style = if way == SizingMethod::Agent { BOLD } else { Style::new() };
        text += &format!("{style}{:NAMES$}{}{style:#}\n", way.name(), columns(&cells, &WIDTHS));
    }
    text + &format!(
        "{DIM}STARVED: the part of the time in which a guest needed more than it had.{DIM:#}\n"
    )
}

/// A chart of the need, and below it those of the allocation, on one scale: a full bar is the maximum.
fn charts(vm: &VmReport, resource: Resource, width: usize) -> String {
    let Some(course) = vm.course(resource) else {
        return String::new();
    };
    let count = width.saturating_sub(NAMES).clamp(10, WIDEST);
    let line = |name: &str, style: Style, points: Vec<Option<f64>>| {
        format!("{name:NAMES$}{style}{}{style:#}\n", bars(&points, course.max))
    };
    let sizes = |sizes| chart::size_points(sizes, course.demand.end(), count);
    let cyan = AnsiColor::Cyan.on_default();
    let mut text =
        line(&format!("{resource} needed"), DIM, chart::peak_needs(course.demand, count));
    text += &line("  given", cyan, sizes(course.given));
    if let Some(shrinking) = course.shrinking {
        text += &line(SizingMethod::Shrinking.name(), cyan, sizes(shrinking));
    }
    text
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::History;
    use crate::trace::Trace;
    use vm_autoscale_model::{Settings, VmSettings};

    const OFFICE: (&str, &str) = (
        "office",
        "# step_s=14400 max_cores=8 max_memory_mib=8192\ntime_s,cpu_cores,memory_mib\n\
         0,0.5,1500\n28800,3.4,1600\n57600,0.5,1500\n72000,0.2,1500\n",
    );
    /// A starved VM whose memory is unknown.
    const BATCH: (&str, &str) = (
        "batch\u{1b}[31m-with-a-name-that-is-longer-than-most-names-of-machines",
        "# step_s=3600 max_cores=2\ntime_s,cpu_cores\n0,1\n3600,2.5\n7200,1\n",
    );

    fn plain(traces: &[(&str, &str)], width: usize) -> String {
        let run = |(name, text): &(&str, &str)| {
            let trace = Trace::parse(name, text).unwrap();
            History::new(trace, &VmSettings::default()).run(&Settings::default())
        };
        let notes = vec!["Peaks do not show.".to_owned()];
        let report = BacktestReport::from_vms(traces.iter().map(run).collect(), notes);
        anstream::adapter::strip_str(&text(&report, width)).to_string()
    }

    #[test]
    fn the_tables_fit_80_columns_and_begin_with_the_starved_guest() {
        let text = plain(&[OFFICE, BATCH], 80);
        let mut tables = text.lines().filter(|line| !line.ends_with('.'));
        assert!(tables.all(|line| line.chars().count() <= 80), "{text}");
        insta::assert_snapshot!("at_80", text);
    }

    #[test]
    fn charts_use_the_width_there_is() {
        insta::assert_snapshot!("at_200", plain(&[OFFICE], 200));
    }

    #[test]
    fn a_terminal_narrower_than_the_table_does_not_break_the_report() {
        for width in [0, 1, 20, 40] {
            assert!(plain(&[OFFICE], width).contains("today's sizes"));
            assert!(plain(&[OFFICE, BATCH], width).contains("today's sizes"));
        }
    }
}
