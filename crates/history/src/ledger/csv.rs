//! The ledger as comma-separated values, for spreadsheets.

use csv::{Terminator, WriterBuilder};

use super::{Customer, CustomerKey, Ledger, Line, Total};

/// The columns of a [`Total`].
const SUMS: &str = "core_hours,gib_hours,hours,hours_not_seen,cost,currency,hours_not_managed";

impl Ledger {
    /// The lines as comma-separated values (RFC 4180), or with `by` the customers of [`Self::group`]. The last column
    /// has the reasons why the bill is incomplete.
    pub fn csv(&self, by: Option<CustomerKey>) -> String {
        let heading = match by {
            None => format!("node,vmid,name,plan,from,to,{SUMS},pool,tags"),
            Some(CustomerKey::Pool) => format!("pool,vmids,from,to,{SUMS}"),
            Some(CustomerKey::Tag) => format!("tag,vmids,from,to,{SUMS}"),
        };
        let rows: Vec<Vec<String>> = match by {
            None => self.lines.iter().map(|line| self.line_cells(line)).collect(),
            Some(_) => self.customers.iter().map(|one| self.customer_cells(one)).collect(),
        };
        let omissions = self.omissions().join(" ");
        let rows = rows.into_iter().map(|cells| [cells, vec![omissions.clone()]].concat());
        csv_table(&(heading + ",incomplete"), rows)
    }

    fn line_cells(&self, line: &Line) -> Vec<String> {
        let mut cells = vec![
            line.node.to_string(),
            line.vmid.to_string(),
            line.name.clone(),
            line.plan.clone(),
            line.from.to_string(),
            line.to.to_string(),
        ];
        cells.extend(self.sum_cells(&line.total));
        cells.extend([line.pool.clone().unwrap_or_default(), line.tags.join(" ")]);
        cells
    }

    fn customer_cells(&self, customer: &Customer) -> Vec<String> {
        let vmids: Vec<String> =
            customer.guests.iter().map(|guest| guest.vmid.to_string()).collect();
        let name = customer.name.clone().unwrap_or_default();
        let mut cells = vec![name, vmids.join(" "), self.from.to_string(), self.to.to_string()];
        cells.extend(self.sum_cells(&customer.total));
        cells
    }

    fn sum_cells(&self, total: &Total) -> impl Iterator<Item = String> {
        let cost = total.cost.map(|cost| cost.to_string()).unwrap_or_default();
        let currency = self.currency.clone().unwrap_or_default();
        total.in_hours().into_iter().chain([cost, currency, total.unmanaged_hours()])
    }
}

impl Total {
    /// The hours in which the VM ran without being managed.
    pub fn unmanaged_hours(&self) -> String {
        hours(self.unmanaged, 3600)
    }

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

/// The `heading` and the `rows` as comma-separated values (RFC 4180).
pub fn csv_table(heading: &str, rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut writer =
        WriterBuilder::new().terminator(Terminator::CRLF).flexible(true).from_writer(Vec::new());
    for row in rows {
        // A write to memory cannot fail.
        let _ = writer.write_record(row.into_iter().map(without_formula));
    }
    let rows = writer.into_inner().unwrap_or_default();
    format!("{heading}\r\n{}", String::from_utf8_lossy(&rows))
}

/// A spreadsheet must not run the name of a VM as a formula.
fn without_formula(cell: String) -> String {
    if cell.starts_with(['=', '+', '-', '@', '\t', '\r']) { format!("'{cell}") } else { cell }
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
        let row = ["web", "=HYPERLINK(\"x\")", "a,b"].map(str::to_owned);
        let table = csv_table("a,b,c", [row.into()]);
        assert_eq!(table, "a,b,c\r\nweb,\"'=HYPERLINK(\"\"x\"\")\",\"a,b\"\r\n");
    }

    #[test]
    fn lines_in_json_give_the_same_values() {
        let line = r#"{"node": "pve1", "vmid": 101, "kind": "qemu", "name": "web", "plan": "default",
            "from": "2026-12-01", "to": "2026-12-31", "core_seconds": 7200.5, "mib_seconds": 3686400,
            "seconds": 3600, "unseen": 0, "cost": "1.07"}"#;
        let ledger = format!(
            r#"{{"node": "pve1", "from": "2026-12-01", "to": "2026-12-31", "zone": "UTC", "currency": "EUR",
            "lines": [{line}], "total": {line}}}"#
        );
        let csv = serde_json::from_str::<Ledger>(&ledger).unwrap().csv(None);
        let expected =
            "pve1,101,web,default,2026-12-01,2026-12-31,2.000,1.000,1.000,0.000,1.07,EUR,0.000,,,";
        assert_eq!(csv.lines().nth(1), Some(expected));
    }
}
