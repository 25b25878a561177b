//! The ledger as comma-separated values, for spreadsheets.

use super::{Line, Total};

/// The lines of a ledger as comma-separated values (RFC 4180). The columns are always the same.
pub fn ledger_csv(lines: &[Line], currency: Option<&str>) -> String {
    let heading =
        "node,vmid,name,plan,from,to,core_hours,gib_hours,hours,hours_not_seen,cost,currency\r\n";
    let line = |line: &Line| {
        let mut cells = vec![
            line.node.to_string(),
            line.vmid.to_string(),
            line.name.clone(),
            line.plan.clone(),
            line.from.to_string(),
            line.to.to_string(),
        ];
        cells.extend(line.total.in_hours());
        let cost = line.total.cost.map(|cost| cost.to_string());
        cells.push(cost.unwrap_or_default());
        cells.push(currency.unwrap_or_default().to_owned());
        let cells: Vec<String> = cells.iter().map(|cell| quoted(cell)).collect();
        cells.join(",") + "\r\n"
    };
    let lines = lines.iter().map(line);
    std::iter::once(heading.to_owned()).chain(lines).collect()
}

impl Total {
    /// The core-hours, the GiB-hours, the hours in which the VM ran, and those that the agent did not see.
    pub fn in_hours(&self) -> [String; 4] {
        [
            hours(self.used.core_ms, 3_600_000),
            hours(self.used.mib_s, 3600 * 1024),
            hours(self.seconds, 3600),
            hours(self.unseen, 3600),
        ]
    }
}

/// `amount` in units of `hour` with three decimals. Integers avoid a rounding error.
fn hours(amount: i64, hour: i64) -> String {
    let thousandths = (i128::from(amount) * 2000 + i128::from(hour)) / (2 * i128::from(hour));
    format!("{}.{:03}", thousandths / 1000, thousandths % 1000)
}

/// A cell, quoted if necessary. A spreadsheet must not run the name of a VM as a formula.
pub fn quoted(cell: &str) -> String {
    let cell = match cell.starts_with(['=', '+', '-', '@', '\t', '\r']) {
        true => format!("'{cell}"),
        false => cell.to_owned(),
    };
    match cell.contains(['"', ',', '\n', '\r']) {
        true => format!("\"{}\"", cell.replace('"', "\"\"")),
        false => cell,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hours_have_three_decimals() {
        assert_eq!(hours(3_600_000, 3_600_000), "1.000");
        assert_eq!(hours(1_800, 3_600_000), "0.001");
        assert_eq!(hours(1_799, 3_600_000), "0.000");
        assert_eq!(hours(i64::MAX, 3600).len(), 20);
    }

    #[test]
    fn the_name_of_a_vm_is_neither_a_formula_nor_two_cells() {
        assert_eq!(quoted("web"), "web");
        assert_eq!(quoted("=HYPERLINK(\"x\")"), "\"'=HYPERLINK(\"\"x\"\")\"");
        assert_eq!(quoted("a,b"), "\"a,b\"");
    }

    #[test]
    fn lines_in_json_give_the_same_values() {
        let line = r#"{"node": "pve1", "vmid": 101, "kind": "qemu", "name": "web", "plan": "default",
            "from": "2026-12-01", "to": "2026-12-31", "core_seconds": 7200.5, "mib_seconds": 3686400,
            "seconds": 3600, "unseen": 0, "cost": "1.07"}"#;
        let line: Line = serde_json::from_str(line).unwrap();
        let csv = ledger_csv(&[line], Some("EUR"));
        let expected =
            "pve1,101,web,default,2026-12-01,2026-12-31,2.000,1.000,1.000,0.000,1.07,EUR";
        assert_eq!(csv.lines().nth(1), Some(expected));
    }
}
