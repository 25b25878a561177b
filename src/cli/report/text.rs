//! A report as text for 80 columns.

use anstyle::{AnsiColor, Style};

use vm_autoscale_model::report::{GuestNeed, NeedReport, NextCommand, ResourceNeed, SizeVerdict};
use vm_autoscale_model::{Mib, Resource};
use vm_autoscale_report::words;

/// The groups of figures: a title above one or two columns.
const GROUPS: [(&str, &[&str]); 5] = [
    ("CURRENT", &["CPU", "GiB"]),
    ("PEAK", &["CPU", "GiB"]),
    ("RECOMMENDED", &["CPU", "GiB"]),
    ("FREES", &["GiB"]),
    ("DATA", &["days"]),
];
/// The first groups are always shown. The others are left out if they are empty, or if the terminal is too narrow.
const ALWAYS_SHOWN: usize = 3;
/// A name is not cut below this width.
const NAME_LEAST: usize = 7;
const BOLD: Style = Style::new().bold();

/// The summary, one line for each guest, and the next commands. Names are cut so that the lines fit into `width`.
pub(super) fn all_guests(report: &NeedReport, width: usize) -> String {
    let failover_steps = steps(report.failover.iter().flat_map(|failover| &failover.next));
    let Some(first) = report.guests.first() else {
        return lines([format!("{}.", words::subject(report))])
            + &lines(words::omissions(report))
            + &super::failover::text(report)
            + &failover_steps;
    };
    let mut text = format!("{BOLD}{}:{BOLD:#} {}\n", words::subject(report), words::counts(report));
    text += &lines(words::summary(report));
    text += &format!("\n{}\n", table(report, width));
    text += "CPU is in cores. GiB is memory; its peak is counted without page cache.\n";
    let needs = || report.guests.iter().flat_map(|guest| [&guest.cpu, &guest.memory]);
    if needs().any(is_estimate) {
        text += "~ is provisional: less than a week of data can miss the peak.\n";
    }
    if report.guests.iter().any(|guest| guest.managed) {
        text += "* is managed by the agent.\n";
    }
    let cluster = if report.nodes.len() > 1 { " --cluster" } else { "" };
    text += &lines(words::omissions(report));
    text += &super::failover::text(report);
    text += &format!(
        "\nSee the reasons for one guest: `vm-autoscale report {}{cluster}`\n",
        first.vmid
    );
    if needs().any(|need| need.advised.is_some()) {
        text += &format!("Set the recommended sizes: `vm-autoscale rightsize --all{cluster}`\n");
    }
    text + &failover_steps
}

/// The reasons for the verdict about `guest`, and the next commands.
pub(super) fn one_guest(report: &NeedReport, guest: &GuestNeed) -> String {
    let title = words::title(guest);
    let colour = style(guest.verdict);
    let managed = if guest.managed { ", managed" } else { "" };
    let mut text = format!(
        "{BOLD}{title}{BOLD:#} on {}{managed}: {colour}{}{colour:#}\n",
        guest.node,
        guest.verdict_word()
    );
    text += &lines(words::remarks(guest));
    for resource in Resource::ALL {
        let need = guest.resource(resource);
        let head = format!(
            "{:<8}{}  {}",
            resource.to_string(),
            if guest.excluded { String::new() } else { need.verdict.to_string() },
            sparkline(need)
        );
        text += &format!("\n{}\n", head.trim_end());
        text += &lines(words::reasons(resource, need).iter().map(|why| format!("        {why}")));
    }
    let omissions = lines(words::omissions(report));
    if !omissions.is_empty() {
        text += &format!("\n{omissions}");
    }
    text + &steps(&guest.next)
}

fn steps<'a>(commands: impl IntoIterator<Item = &'a NextCommand>) -> String {
    lines(commands.into_iter().map(|next| format!("\n{}:\n  {}", next.effect, next.command)))
}

fn lines(sentences: impl IntoIterator<Item = String>) -> String {
    sentences.into_iter().map(|line| line + "\n").collect()
}

fn style(verdict: SizeVerdict) -> Style {
    match verdict {
        SizeVerdict::Starved => AnsiColor::Red.on_default().bold(),
        SizeVerdict::Oversized | SizeVerdict::Idle => AnsiColor::Cyan.on_default(),
        SizeVerdict::Fits => AnsiColor::Green.on_default(),
        SizeVerdict::Unknown | SizeVerdict::Stopped => Style::new().dimmed(),
    }
}

/// The peaks over time. A full block is the present size.
fn sparkline(need: &ResourceNeed) -> String {
    const BLOCKS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
    let block = |peak: &Option<f64>| match peak.zip(need.has) {
        Some((peak, has)) => BLOCKS[((peak / has * 8.0) as usize).min(7)],
        None => '·',
    };
    need.chart.iter().map(block).collect()
}

/// One line of the table.
struct Row {
    /// The guest, and its node in a report of several nodes.
    place: [String; 2],
    name: String,
    verdict: (String, Style),
    figures: [Vec<String>; GROUPS.len()],
}

impl Row {
    fn new(guest: &GuestNeed) -> Self {
        let [cpu, memory] =
            [Resource::Cpu, Resource::Memory].map(|resource| sizes(guest, resource));
        let [current, peak, recommended] =
            [0, 1, 2].map(|i| vec![cpu[i].clone(), memory[i].clone()]);
        let frees = match guest.excess() {
            Mib::ZERO => String::new(),
            _ => words::number(Resource::Memory, guest.freed_mib.as_f64()),
        };
        let managed = if guest.managed { "*" } else { "" };
        Self {
            place: [format!("{} {}{managed}", guest.kind, guest.vmid), guest.node.to_string()],
            name: guest.name.to_string(),
            verdict: (guest.verdict_word(), style(guest.verdict)),
            figures: [current, peak, recommended, vec![frees], vec![days(guest)]],
        }
    }
}

fn table(report: &NeedReport, width: usize) -> String {
    let mut rows = vec![Row {
        place: ["GUEST", "NODE"].map(str::to_owned),
        name: "NAME".to_owned(),
        verdict: ("VERDICT".to_owned(), Style::new()),
        figures: GROUPS.map(|(_, heads)| heads.iter().map(ToString::to_string).collect()),
    }];
    rows.extend(report.guests.iter().map(Row::new));
    let widest = |cell: &dyn Fn(&Row) -> &String| {
        rows.iter().map(|row| cell(row).chars().count()).max().unwrap_or(0)
    };
    let places = if report.nodes.len() > 1 { 2 } else { 1 };
    let places: Vec<_> = (0..places).map(|i| widest(&|row| &row.place[i])).collect();
    let verdict = widest(&|row| &row.verdict.0);
    let left = places.iter().sum::<usize>() + places.len() + 1 + verdict;

    let mut figures = Vec::new();
    let mut titles = String::new();
    for (group, (title, heads)) in GROUPS.into_iter().enumerate() {
        // Each width includes the space before its column. A pair of columns has a wider one.
        let mut widths: Vec<_> =
            (0..heads.len()).map(|i| 1 + widest(&|row| &row.figures[group][i])).collect();
        widths[0] += (1 + title.len()).saturating_sub(widths.iter().sum()) + heads.len() - 1;
        let total: usize = widths.iter().sum();
        let has_values = rows[1..].iter().any(|row| !row.figures[group][0].is_empty());
        let fits = left + NAME_LEAST + titles.len() + total <= width;
        if group < ALWAYS_SHOWN || (has_values && fits) {
            titles += &format!("{title:>total$}");
            figures.push((group, widths));
        }
    }
    let name =
        widest(&|row| &row.name).min(width.saturating_sub(left + titles.len()).max(NAME_LEAST));
    let titles = " ".repeat(left + name) + &titles;
    let mut all: Vec<_> = rows
        .iter()
        .map(|row| {
            let mut line: String = row
                .place
                .iter()
                .zip(&places)
                .map(|(cell, width)| format!("{cell:<width$} "))
                .collect();
            let (word, colour) = &row.verdict;
            line += &format!(
                "{:<name$} {colour}{word:<verdict$}{colour:#}",
                shortened(&row.name, name)
            );
            for (group, widths) in &figures {
                let cells = row.figures[*group].iter().zip(widths);
                line.extend(cells.map(|(cell, width)| format!("{cell:>width$}")));
            }
            line.trim_end().to_owned()
        })
        .collect();
    all[0] = format!("{BOLD}{titles}\n{}{BOLD:#}", all[0]);
    lines(all)
}

/// Cuts the middle, because the names of related guests differ at their ends.
fn shortened(name: &str, width: usize) -> String {
    let letters: Vec<char> = name.chars().collect();
    if letters.len() <= width {
        return name.to_owned();
    }
    let start = &letters[..width / 2];
    let end = &letters[letters.len() - (width - 1) / 2..];
    start.iter().chain(&['…']).chain(end).collect()
}

/// Whether the size is neither the present nor the configured one, and waits for more data.
fn is_estimate(need: &ResourceNeed) -> bool {
    need.provisional && ![need.has, need.configured].contains(&need.size) && need.advised.is_none()
}

/// The current size, the peak and the recommended size.
fn sizes(guest: &GuestNeed, resource: Resource) -> Vec<String> {
    let need = guest.resource(resource);
    let unknown = if need.verdict == SizeVerdict::Stopped { "" } else { "?" };
    let cell = |value: Option<f64>| {
        value.map_or_else(|| unknown.to_owned(), |value| words::number(resource, value))
    };
    let resized = guest.rightsized.and_then(|done| done.resource(resource));
    let (mark, size) = match resized.filter(|it| it.pending && need.advised.is_none()) {
        Some(pending) => ("pending ", Some(pending.to)),
        None if is_estimate(need) => ("~", need.size),
        None => ("", need.size),
    };
    vec![
        cell(need.has.map(|size| need.shown(size))),
        cell(need.peak),
        format!("{mark}{}", cell(size.map(|size| need.shown(size)))),
    ]
}

/// The whole days of data for the resource that has fewer; empty once both have a week.
fn days(guest: &GuestNeed) -> String {
    let needs = [&guest.cpu, &guest.memory].into_iter().filter(|need| need.peak_source.is_some());
    match needs.map(|need| need.days).reduce(f64::min) {
        Some(..1.0) => "<1".to_owned(),
        Some(days @ ..7.0) => days.floor().to_string(),
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use vm_autoscale_model::report::{PeakSource, Resized, Rightsized};
    use vm_autoscale_model::{GuestKind, Moment};

    use super::*;

    /// A report about an idle VM that needs 2 of its 16 GiB.
    fn report(days: f64) -> NeedReport {
        let need = |verdict, has, peak, size| ResourceNeed {
            verdict,
            has: Some(has),
            peak: Some(peak),
            size: Some(size),
            days,
            peak_source: Some(PeakSource::Samples),
            ..ResourceNeed::default()
        };
        let guest = json!({
            "vmid": 118, "kind": GuestKind::Qemu, "name": "old-build-server", "node": "pve1", "tags": [], "managed": true,
            "verdict": "idle", "cpu": need(SizeVerdict::Idle, 8.0, 0.05, 8.0),
            "memory": need(SizeVerdict::Oversized, 16_384.0, 2048.0, 8192.0),
            "freed_mib": Mib(1024), "freed_live_mib": Mib(0), "pending": [],
            "next": [{"command": "vm-autoscale explain 118", "effect": "See why"}],
        });
        let guests = vec![serde_json::from_value(guest).unwrap()];
        NeedReport::new(Moment::default(), "pve1".parse().unwrap(), guests)
    }

    #[test]
    fn the_days_of_data_are_shown_until_there_is_a_week() {
        assert!(table(&report(6.5), 80).ends_with(" 6\n"));
        assert!(!table(&report(7.0), 80).contains("DATA"));
    }

    #[test]
    fn a_narrow_table_drops_whole_columns_and_keeps_a_pending_size() {
        let mut report = report(3.0);
        report.nodes.push("pve2".parse().unwrap());
        let memory = Some(Resized { from: 16_384.0, to: 8192.0, pending: true });
        report.guests[0].rightsized = Some(Rightsized { at: report.at, cpu: None, memory });
        assert!(table(&report, 120).contains("DATA"));
        let text = table(&report, 80);
        assert!(text.contains("pending 8") && !text.contains("DATA"), "{text}");
    }

    #[test]
    fn the_next_step_is_the_last_line() {
        let mut report = report(7.0);
        report.notes.push("A note.".to_owned());
        report.guests[0].memory.advised = Some(8192.0);
        assert!(all_guests(&report, 80).ends_with("`vm-autoscale rightsize --all`\n"));
        assert!(one_guest(&report, &report.guests[0]).ends_with("  vm-autoscale explain 118\n"));
    }
}
