//! The routes with the ledger of this node, of the cluster, and of one guest on all nodes.

use jiff::civil::Date;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::answer::ApiProblem;
use crate::call::Call;
use crate::peers;
use crate::peers::{Dated, Missing, Verbatim};
use crate::response::{ApiResponse, ApiResult, CSV, data, unavailable};
use crate::route::{Elsewhere, Needs, Output, Route};
use vm_autoscale_history::{CustomerKey, Ledger};
use vm_autoscale_model::report::UnansweredNode;
use vm_autoscale_model::{Period, VmId};

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("ledger", Needs::AUDIT_NODE)
            .summary("The core-hours and GiB-hours of each guest, as `vm-autoscale ledger`")
            .responds(Output::Printed("ledger"), as_json),
        Route::get("ledger.csv", Needs::AUDIT_NODE)
            .summary("The ledger as comma-separated values, as `vm-autoscale ledger --csv`")
            .responds(Output::Document(&["text/csv"]), as_csv),
        Route::get("cluster/ledger", Needs::Cluster(&["Sys.Audit"]))
            .summary("The ledgers of all nodes, as `vm-autoscale ledger --cluster`")
            .responds(Output::Printed("ledger"), cluster_as_json),
        Route::get("cluster/ledger.csv", Needs::Cluster(&["Sys.Audit"]))
            .summary("The ledgers of all nodes as CSV; the last column names missing nodes")
            .responds(Output::Document(&["text/csv"]), cluster_as_csv),
        Route::get("guests/{kind}/{vmid}/ledger", Needs::AUDIT_GUEST)
            .summary("The core-hours and GiB-hours of the guest on all nodes, day by day")
            .elsewhere(Elsewhere::Join)
            .responds(Output::Printed("ledger"), as_json),
        Route::get("guests/{kind}/{vmid}/ledger.csv", Needs::AUDIT_GUEST)
            .summary("The guest's ledger as comma-separated values; 503 if a node is missing")
            .elsewhere(Elsewhere::Join)
            .responds(Output::Document(&["text/csv"]), as_csv),
    ]
}

#[derive(Deserialize, JsonSchema)]
struct BillQuery {
    /// Such as 2026-12, by default the present one.
    month: Option<String>,
    /// The first day, instead of a month.
    #[schemars(with = "Option<vm_autoscale_model::schema::Date>")]
    from: Option<Date>,
    /// The last day.
    #[schemars(with = "Option<vm_autoscale_model::schema::Date>")]
    to: Option<Date>,
    /// Adds one total for each pool or tag.
    by: Option<CustomerKey>,
}

impl BillQuery {
    /// `None` means the present month.
    fn period(&self) -> Result<Option<Period>, ApiProblem> {
        let (name, period) = match (&self.month, self.from, self.to) {
            (None, None, None) => return Ok(None),
            (Some(month), None, None) => ("month", Period::month_from(month)),
            (None, Some(first), Some(last)) => ("from", Period::new(first, last)),
            (None, Some(_), None) => ("to", Err("missing")),
            (None, None, Some(_)) => ("from", Err("missing")),
            (Some(_), ..) => ("month", Err("not possible together with `from` and `to`")),
        };
        period.map(Some).map_err(|why| ApiProblem::field(name, why.to_owned()))
    }
}

/// The output of `ledger` on this node or on another one.
#[derive(Serialize, Deserialize)]
struct Bill {
    #[serde(flatten)]
    ledger: Ledger,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    hints: Vec<Verbatim<Dated>>,
}

impl Bill {
    /// The lines that the caller may see: those of the guest in the path, or else of this node or of `all_nodes`.
    async fn read(call: &Call, query: &BillQuery, all_nodes: bool) -> Result<Self, ApiProblem> {
        let mut arguments = vec!["ledger".to_owned(), "--any-vmid".to_owned()];
        if let Some(period) = query.period()? {
            arguments.push(format!("--from={}", period.first()));
            arguments.push(format!("--to={}", period.last()));
        }
        let mut bill = match call.guest {
            Some((_, vm)) => Self::of_guest(call, vm, arguments).await?,
            None => call.report(arguments).await?,
        };
        if all_nodes {
            let path = format!("/api/v1/ledger?{}", bill.days());
            let within = super::report::REPORT_WITHIN;
            let (parts, missing) =
                peers::ask_all(call, path, within, peers::data_of::<Self>).await?;
            bill.add(parts, missing);
        }
        let ledger = &mut bill.ledger;
        let vms = ledger.lines.iter().map(|line| line.vmid).collect();
        let hidden = call.hidden(vms).await?;
        ledger.retain(|line| !hidden.contains(&line.vmid));
        for line in &mut ledger.lines {
            if let Some(pool) = &line.pool
                && !call.sees_pool(pool).await?
            {
                line.pool = None;
            }
        }
        if let Some(key) = query.by {
            ledger.group(key, &[]);
        }
        Ok(bill)
    }

    /// The lines and hints of `vm` on all nodes.
    async fn of_guest(
        call: &Call,
        vm: VmId,
        mut arguments: Vec<String>,
    ) -> Result<Self, ApiProblem> {
        let only = call.only_guest(vm).await?;
        arguments.push(vm.to_string());
        let mut bill: Self = call.report(arguments).await?;
        if let Some(guest) = only {
            bill.ledger.retain(|line| line.uuid.as_deref() == guest.uuid());
            let from = call.shared.events_from(Some(guest)).await?;
            bill.hints.retain(|hint| Some(hint.known.at) >= from);
        }
        let (parts, mut missing) =
            peers::ask_for_parts(call, &bill.days(), peers::data_of::<Self>).await;
        // A node without an agent has recorded nothing.
        missing.retain(|node| !node.no_agent);
        bill.add(parts, missing);
        // Without any line, an unknown number is probably a typing error.
        if !peers::is_part(&call.head.headers)
            && bill.ledger.missing.is_empty()
            && bill.ledger.lines.is_empty()
        {
            call.shared.guest_state(vm)?;
        }
        Ok(bill)
    }

    /// The query for the same days.
    fn days(&self) -> String {
        format!("from={}&to={}", self.ledger.from, self.ledger.to)
    }

    fn add(&mut self, parts: Vec<Self>, missing: Vec<Missing>) {
        for part in parts {
            self.ledger.add(Ok(part.ledger));
            self.hints.splice(..0, part.hints);
            self.hints.sort_by_key(|hint| hint.known.at);
        }
        for Missing { node, why, .. } in missing {
            self.ledger.add(Err(UnansweredNode { node, why }));
        }
    }
}

async fn as_json(call: Call, query: BillQuery) -> ApiResult {
    data(&Bill::read(&call, &query, false).await?)
}

async fn cluster_as_json(call: Call, query: BillQuery) -> ApiResult {
    data(&Bill::read(&call, &query, true).await?)
}

async fn as_csv(call: Call, query: BillQuery) -> ApiResult {
    let Bill { ledger, .. } = Bill::read(&call, &query, false).await?;
    require_all_nodes(&ledger)?;
    Ok(ApiResponse::Text(CSV, ledger.csv(query.by)))
}

async fn cluster_as_csv(call: Call, query: BillQuery) -> ApiResult {
    let Bill { ledger, .. } = Bill::read(&call, &query, true).await?;
    // Only a row can name a missing node.
    if ledger.lines.is_empty() {
        require_all_nodes(&ledger)?;
    }
    Ok(ApiResponse::Text(CSV, ledger.csv(query.by)))
}

fn require_all_nodes(ledger: &Ledger) -> Result<(), ApiProblem> {
    match ledger.missing.first() {
        Some(UnansweredNode { node, why }) => Err(unavailable(&format!(
            "the ledger lacks the time on {node}, which does not answer: {why}"
        ))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_days_of_a_ledger_are_a_month_or_have_both_ends() {
        let period = |query| crate::fields::from_query::<BillQuery>(query)?.period();
        let days = |query| {
            let period = period(Some(query)).unwrap().unwrap();
            format!("{} {}", period.first(), period.last())
        };
        assert_eq!(days("month=2026-11"), "2026-11-01 2026-11-30");
        let week = "from=2026-12-01&to=2026-12-07";
        assert_eq!(days(week), "2026-12-01 2026-12-07");
        assert_eq!(period(None), Ok(None));
        for (bad, field) in [
            ("month=2026", "month"),
            ("month=2026-11&from=2026-11-01", "month"),
            ("from=2026-12-01", "to"),
            ("to=2026-12-01", "from"),
            ("from=2026-12-02&to=2026-12-01", "from"),
            ("from=yesterday&to=2026-12-01", "from"),
        ] {
            let problem = period(Some(bad)).unwrap_err();
            assert!(problem.errors.contains_key(field), "{bad}: {problem:?}");
        }
    }
}
