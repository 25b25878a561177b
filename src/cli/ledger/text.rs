//! The ledger as tables for a terminal.

use crate::cli::table::{Cell, Table, terminal_width, wrapped};
use vm_autoscale_history::{CustomerKey, Ledger, Total};
use vm_autoscale_model::{Command, Event, EventKind, span};

/// The heading, the customers or the lines, and the notes.
pub(super) fn bill(ledger: &Ledger, by: Option<CustomerKey>, by_day: bool) -> String {
    let Ledger { node, from, to, zone, .. } = ledger;
    let days = ledger.month.clone().unwrap_or_else(|| format!("{from} to {to}"));
    let others: Vec<&str> = ledger.other_nodes.iter().map(|node| node.as_str()).collect();
    let nodes = if others.is_empty() {
        format!("node {node}")
    } else {
        format!("nodes {node}, {}", others.join(", "))
    };
    let width = terminal_width();
    let mut parts = vec![wrapped(&format!("{days} on {nodes}, in the time zone {zone}\n"), width)];
    parts.push(match by {
        _ if ledger.lines.is_empty() => "The ledger has no entries for this time.\n".to_owned(),
        Some(key) => customers(ledger, key, width),
        None => lines(ledger, by_day, width),
    });
    if !ledger.notes.is_empty() {
        parts.push(wrapped(&(ledger.notes.join("\n") + "\n"), width));
    }
    parts.join("\n")
}

fn customers(ledger: &Ledger, key: CustomerKey, width: usize) -> String {
    let (first, nobody) = match key {
        CustomerKey::Pool => ("POOL", "(no pool)"),
        CustomerKey::Tag => ("TAG", "(no tag)"),
    };
    let row = |name: String, total: &Total| {
        let [cores, memory, _, unseen] = total.in_hours();
        [name, cores, memory, unseen, total.unmanaged_hours(), cost(total)]
    };
    let mut rows = Vec::new();
    for customer in &ledger.customers {
        rows.push(row(customer.name.as_deref().unwrap_or(nobody).to_owned(), &customer.total));
        for guest in &customer.guests {
            rows.push(row(
                format!("- {} {}", guest.kind.number(guest.vmid), guest.name),
                &guest.total,
            ));
        }
    }
    rows.push(row("total".to_owned(), &ledger.total));
    let headings =
        [first, "CORE-HOURS", "GiB-HOURS", "NOT SEEN", "NOT MANAGED", &cost_heading(ledger)];
    table(headings, &rows, width)
}

fn lines(ledger: &Ledger, by_day: bool, width: usize) -> String {
    let row = |first: String, plan: &str, total: &Total| {
        let [cores, memory, ran, unseen] = total.in_hours();
        [first, plan.to_owned(), cores, memory, ran, unseen, cost(total)]
    };
    let mut rows = Vec::new();
    for line in &ledger.lines {
        let mut first = if by_day {
            line.from.to_string()
        } else {
            format!("{} {}", line.kind.number(line.vmid), line.name)
        };
        if !ledger.other_nodes.is_empty() {
            first = format!("{} {first}", line.node);
        }
        rows.push(match line.total.unmanaged {
            0 => row(first, &line.plan, &line.total),
            _ => [&first, "not managed", "-", "-", &line.total.unmanaged_hours(), "-", "-"]
                .map(str::to_owned),
        });
    }
    let ran = ledger.total.seconds + ledger.total.unmanaged;
    rows.push(row("total".to_owned(), "", &Total { seconds: ran, ..ledger.total }));
    let first = if by_day { "DAY" } else { "VM" };
    let headings =
        [first, "PLAN", "CORE-HOURS", "GiB-HOURS", "RAN", "NOT SEEN", &cost_heading(ledger)];
    table(headings, &rows, width)
}

/// On a narrow screen the first column is cut, but never a number.
fn table<const N: usize>(headings: [&str; N], rows: &[[String; N]], width: usize) -> String {
    /// The width of a date.
    const NARROWEST: usize = 10;
    let widest = |at: usize| {
        rows.iter().map(|row| row[at].chars().count()).fold(headings[at].len(), usize::max)
    };
    let others: usize = (1..N).map(|at| widest(at) + 2).sum();
    let mut columns = headings.map(|heading| (heading, usize::MAX));
    columns[0].1 = width.saturating_sub(others).max(NARROWEST);
    let mut table = Table::new(&columns);
    for row in rows {
        table.row(row.iter().map(Cell::from).collect());
    }
    table.render(usize::MAX)
}

fn cost_heading(ledger: &Ledger) -> String {
    ledger.currency.as_deref().map_or("COST".to_owned(), |of| format!("COST ({of})"))
}

fn cost(total: &Total) -> String {
    total.cost.map_or("no price".to_owned(), |cost| cost.to_string())
}

/// The hints as a table below the ledger.
pub(super) fn hints(events: &[Event]) -> String {
    if events.is_empty() {
        return String::new();
    }
    let columns = [("HINT", 20), ("AT LEAST", 24), ("FOR", 8), ("BY", 24), ("REASON", 200)];
    let mut table = Table::new(&columns);
    for event in events {
        let EventKind::Command(record) = &event.kind else {
            continue;
        };
        let Command::Hint { at_least, lasts, reason, .. } = &record.order else {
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
