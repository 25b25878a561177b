//! `vm-autoscale ledger [GUEST…]`: the resource use of each VM in a month or on some days, and its cost. For one VM also
//! the hints.

use jiff::civil::Date;
use serde::Serialize;

use super::output::OutputFormat;
use super::selection::Selection;
use super::table::{Table, terminal_width};
use super::{
    CommandResult, Exit, Failure, etc_pve, print, print_stderr, read_active_settings, show,
};
use vm_autoscale_history::{LEDGER_FILE, Ledger, Line, Reader, Total, ledger_csv};
use vm_autoscale_host::clock;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::present::span;
use vm_autoscale_model::{Candidate, Command, CommandOutcome, Event, EventKind, Period, VmPattern};
use vm_autoscale_pve::node_name;
use vm_autoscale_record::events::{self, EventWithText};

/// The ledger, with the hints of its days if it is the ledger of one VM.
#[derive(Serialize, schemars::JsonSchema)]
pub(super) struct WithHints<'a> {
    #[serde(flatten)]
    ledger: &'a Ledger,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    hints: Vec<EventWithText<'a>>,
}

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    selection: Selection,
    /// The month, such as 2026-12; the present one by default
    #[arg(long, value_name = "MONTH", value_parser = Period::month_from)]
    month: Option<Period>,
    /// The first day, such as 2026-12-01, instead of a month
    #[arg(long, value_name = "DAY", value_parser = read_day, requires = "to", conflicts_with = "month")]
    from: Option<Date>,
    /// The last day
    #[arg(long, value_name = "DAY", value_parser = read_day, requires = "from")]
    to: Option<Date>,
    /// Print comma-separated values, for spreadsheets
    #[arg(long)]
    csv: bool,
    /// Accept the VMID of a deleted VM without lines. For the API, which adds the lines of the other nodes
    #[arg(long, hide = true)]
    any_vmid: bool,
}

pub(super) fn run(args: &Args, layout: &Layout, format: OutputFormat) -> CommandResult {
    let settings = read_active_settings(layout)?;
    let (now, vm) = (clock::now(), args.selection.single());
    // The default period is the current month in the node's time zone.
    let today = settings
        .zone
        .date(now)
        .ok_or("the clock of this node has no valid date")?;
    let period = match (args.month, args.from.zip(args.to)) {
        (Some(month), _) => month,
        (None, Some((first, last))) => Period::new(first, last)?,
        (None, None) => Period::month_of(today)?,
    };
    let reader = Reader::open(&layout.data_dir().join(LEDGER_FILE))?;
    let mut ledger = reader.ledger(node_name(layout)?, &settings, period, vm, now)?;
    // A deleted VM can still have lines. Without lines, an unknown number is probably a typing error.
    let unknown = |vm| etc_pve::no_such_vm(layout, vm);
    if ledger.lines.is_empty()
        && !args.any_vmid
        && let Some(why) = vm.and_then(unknown)
    {
        return Err(why.into());
    }
    let missing = match vm.is_some() || args.selection.is_whole_node() {
        true => Vec::new(),
        false => keep_selected(&mut ledger, &args.selection, layout)?,
    };
    missing.iter().for_each(print_stderr);
    let exit = |shown| {
        if missing.is_empty() {
            shown
        } else {
            Exit::Failed
        }
    };
    if args.csv {
        let currency = ledger.currency.as_deref();
        return Ok(exit(print(&ledger_csv(&ledger.lines, currency))));
    }
    // The hints of the period show who asked for a larger size.
    let mut events = match vm {
        Some(vm) => events::vm_events(&layout.data_dir(), vm, is_hint, usize::MAX)?,
        None => Vec::new(),
    };
    let day = |at| settings.zone.date(at);
    events.retain(|event| day(event.at).is_some_and(|day| period.has(day)));
    let shown = WithHints {
        ledger: &ledger,
        hints: events::with_texts(&events),
    };
    Ok(exit(show(format, &shown, || {
        text(&ledger, vm.is_some()) + &hints(&events)
    })))
}

/// Drops the lines of guests that are not selected. Returns a message for each part of the selection that this ledger
/// does not cover.
fn keep_selected(
    ledger: &mut Ledger,
    selection: &Selection,
    layout: &Layout,
) -> Result<Vec<String>, Failure> {
    // A deleted guest is known only by the VMID and the name of its lines.
    let names = |pattern: &VmPattern, line: &Line| {
        pattern.matches(&Candidate {
            name: &line.name,
            ..Candidate::new(line.vmid, &[])
        })
    };
    let mut selected = selection.resolve(layout)?;
    ledger.lines.retain(|line| {
        let mut present = selected.here.iter().chain(&selected.elsewhere);
        present.any(|guest| guest.id == line.vmid && guest.uuid == line.uuid)
            || selection.patterns().any(|pattern| names(pattern, line))
    });
    ledger.total = Total::of(&ledger.lines);
    selected
        .unmatched
        .retain(|pattern| !ledger.lines.iter().any(|line| names(pattern, line)));
    Ok(selected.not_here())
}

/// Whether the event is a hint that the agent accepted.
fn is_hint(event: &EventKind) -> bool {
    let EventKind::Command(record) = event else {
        return false;
    };
    matches!(record.order, Command::Hint { .. }) && record.outcome == CommandOutcome::Done
}

/// The hints as a table below the ledger.
fn hints(events: &[Event]) -> String {
    if events.is_empty() {
        return String::new();
    }
    let columns = [
        ("HINT", 20),
        ("AT LEAST", 24),
        ("FOR", 8),
        ("BY", 24),
        ("REASON", 200),
    ];
    let mut table = Table::new(&columns);
    for event in events {
        let EventKind::Command(record) = &event.kind else {
            continue;
        };
        let Command::Hint {
            at_least,
            lasts,
            reason,
            ..
        } = &record.order
        else {
            continue;
        };
        let sizes: Vec<String> = at_least.iter().map(ToString::to_string).collect();
        table.row(vec![
            event.at.into(),
            sizes.join(", ").into(),
            span(*lasts).into(),
            (&record.by).into(),
            reason.into(),
        ]);
    }
    format!("\n{}", table.render(terminal_width()))
}

fn read_day(text: &str) -> Result<Date, &'static str> {
    let day = text.parse().ok().filter(|_| text.len() == 10);
    day.ok_or("expected a day such as 2026-12-01")
}

fn text(ledger: &Ledger, by_day: bool) -> String {
    let Ledger {
        node,
        from,
        to,
        zone,
        ..
    } = ledger;
    let days = (ledger.month.clone()).unwrap_or_else(|| format!("{from} to {to}"));
    let heading = format!("{days} on node {node}, in the time zone {zone}\n\n");
    if ledger.lines.is_empty() {
        return format!("{heading}The ledger has no entries for this time.\n");
    }
    let cost = ledger
        .currency
        .as_deref()
        .map_or("COST".to_owned(), |of| format!("COST ({of})"));
    let first = if by_day { "DAY" } else { "VM" };
    // On a narrow screen, a long name is cut and not the cost.
    let [name, plan] = match terminal_width() {
        ..100 => [14, 8],
        _ => [24, 16],
    };
    let mut table = Table::new(&[
        (first, name),
        ("PLAN", plan),
        ("CORE-HOURS", 14),
        ("GiB-HOURS", 14),
        ("RAN", 12),
        ("NOT SEEN", 12),
        (&cost, 20),
    ]);
    let mut row = |first: String, plan: &str, total: &Total| {
        let mut cells = vec![first, plan.to_owned()];
        cells.extend(total.in_hours());
        cells.push(
            total
                .cost
                .map_or("no price".to_owned(), |cost| cost.to_string()),
        );
        table.row(cells.into_iter().map(Into::into).collect());
    };
    for line in &ledger.lines {
        let first = match by_day {
            true => line.from.to_string(),
            false => format!("{} {}", line.kind.number(line.vmid), line.name),
        };
        row(first, &line.plan, &line.total);
    }
    row("total".to_owned(), "", &ledger.total);
    format!("{heading}{}", table.render(terminal_width()))
}
