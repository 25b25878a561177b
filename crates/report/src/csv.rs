//! A report as comma-separated values, for spreadsheets.

use vm_autoscale_history::csv_table;
use vm_autoscale_model::report::{GuestNeed, NeedReport};

const HEADING: &str = "node,vmid,kind,name,managed,verdict,\
    cpu_verdict,cpu_has,cpu_peak,cpu_size,cpu_evidence,cpu_days,cpu_provisional,\
    memory_verdict,memory_has_mib,memory_peak_mib,memory_size_mib,memory_evidence,memory_days,memory_provisional,\
    freed_mib,freed_live_mib";

/// One line for each guest (RFC 4180). An unknown value is empty.
pub fn csv(report: &NeedReport) -> String {
    csv_table(HEADING, report.guests.iter().map(cells))
}

fn cells(guest: &GuestNeed) -> Vec<String> {
    let mut cells = vec![
        guest.node.to_string(),
        guest.vmid.to_string(),
        guest.kind.key().to_owned(),
        guest.name.to_string(),
        guest.managed.to_string(),
        guest.verdict.to_string(),
    ];
    for need in [&guest.cpu, &guest.memory] {
        cells.push(need.verdict.to_string());
        cells.extend([need.has, need.peak, need.size].map(or_empty));
        cells.extend([
            or_empty(need.peak_source),
            need.days.to_string(),
            need.provisional.to_string(),
        ]);
    }
    cells.extend([guest.freed_mib, guest.freed_live_mib].map(|mib| mib.0.to_string()));
    cells
}

fn or_empty(value: Option<impl ToString>) -> String {
    value.map(|value| value.to_string()).unwrap_or_default()
}
