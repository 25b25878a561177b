//! The routes with the ledger of this node, and with that of one guest on all nodes.

use jiff::civil::Date;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::answer::ApiProblem;
use crate::call::Call;
use crate::peers;
use crate::peers::{Dated, Missing, Verbatim};
use crate::response::{ApiResponse, ApiResult, CSV, data, unavailable};
use crate::route::{Elsewhere, Needs, Output, Route};
use vm_autoscale_history::{Line, Total, ledger_csv};
use vm_autoscale_model::{Period, VmId};

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("ledger", Needs::AUDIT_NODE)
            .summary("The core-hours and GiB-hours of each guest, as `vm-autoscale ledger`")
            .responds(Output::Printed("ledger"), as_json),
        Route::get("ledger.csv", Needs::AUDIT_NODE)
            .summary("The ledger as comma-separated values, as `vm-autoscale ledger --csv`")
            .responds(Output::Document(&["text/csv"]), as_csv),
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
struct Days {
    /// Such as 2026-12, by default the present one.
    month: Option<String>,
    /// The first day, instead of a month.
    #[schemars(with = "Option<vm_autoscale_model::schema::Date>")]
    from: Option<Date>,
    /// The last day.
    #[schemars(with = "Option<vm_autoscale_model::schema::Date>")]
    to: Option<Date>,
}

impl Days {
    /// `None` means the present month.
    fn period(self) -> Result<Option<Period>, ApiProblem> {
        let (name, period) = match (self.month, self.from, self.to) {
            (None, None, None) => return Ok(None),
            (Some(month), None, None) => ("month", Period::month_from(&month)),
            (None, Some(first), Some(last)) => ("from", Period::new(first, last)),
            (None, Some(_), None) => ("to", Err("missing")),
            (None, None, Some(_)) => ("from", Err("missing")),
            (Some(_), ..) => ("month", Err("not possible together with `from` and `to`")),
        };
        period
            .map(Some)
            .map_err(|why| ApiProblem::field(name, why.to_owned()))
    }
}

/// The output of `ledger` on this node or on another one.
#[derive(Serialize, Deserialize)]
struct Ledger {
    from: Date,
    to: Date,
    currency: Option<String>,
    lines: Vec<Verbatim<Line>>,
    total: Total,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    hints: Vec<Verbatim<Dated>>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    missing: Vec<Missing>,
    /// The keys that do not depend on the lines.
    #[serde(flatten)]
    heading: Map<String, Value>,
}

impl Ledger {
    /// The lines that the caller may see, with their total.
    async fn read(call: &Call, days: Days) -> Result<Self, ApiProblem> {
        let mut arguments = vec!["ledger".to_owned(), "--any-vmid".to_owned()];
        if let Some(period) = days.period()? {
            arguments.push(format!("--from={}", period.first()));
            arguments.push(format!("--to={}", period.last()));
        }
        let mut ledger = match call.guest {
            Some((_, vm)) => Self::of_guest(call, vm, arguments).await?,
            None => call.report(arguments).await?,
        };
        let vms = ledger.lines.iter().map(|line| line.known.vmid).collect();
        let hidden = call.hidden(vms).await?;
        ledger
            .lines
            .retain(|line| !hidden.contains(&line.known.vmid));
        ledger.total = Total::of(&ledger.known_lines());
        Ok(ledger)
    }

    /// The lines and hints of `vm` on all nodes.
    async fn of_guest(
        call: &Call,
        vm: VmId,
        mut arguments: Vec<String>,
    ) -> Result<Self, ApiProblem> {
        let only = call.only_guest(vm).await?;
        arguments.push(vm.to_string());
        let mut ledger: Self = call.report(arguments).await?;
        if let Some(guest) = only {
            ledger
                .lines
                .retain(|line| line.known.uuid.as_deref() == guest.uuid());
            let from = call.shared.events_from(Some(guest)).await?;
            ledger.hints.retain(|hint| Some(hint.known.at) >= from);
        }

        let query = format!("from={}&to={}", ledger.from, ledger.to);
        let (parts, missing) = peers::ask_for_parts(call, &query, peers::data_of::<Self>).await;
        for part in parts {
            merge(&mut ledger.lines, part.lines, |line| line.known.from);
            merge(&mut ledger.hints, part.hints, |hint| hint.known.at);
        }
        // Without any line, an unknown number is probably a typing error.
        if !peers::is_part(&call.head.headers) && missing.is_empty() && ledger.lines.is_empty() {
            call.shared.guest_state(vm)?;
        }
        Ok(Self { missing, ..ledger })
    }

    fn known_lines(&self) -> Vec<Line> {
        self.lines.iter().map(|line| line.known.clone()).collect()
    }
}

/// Adds the items of another node. At the same `time` they come first, because the guest was there before.
fn merge<T, K: Ord>(own: &mut Vec<T>, theirs: Vec<T>, time: fn(&T) -> K) {
    if !theirs.is_empty() {
        own.splice(..0, theirs);
        own.sort_by_key(time);
    }
}

async fn as_json(call: Call, days: Days) -> ApiResult {
    data(&Ledger::read(&call, days).await?)
}

/// The request fails if the part of a node is missing, because this format cannot show that.
async fn as_csv(call: Call, days: Days) -> ApiResult {
    let ledger = Ledger::read(&call, days).await?;
    if let Some(Missing { node, why, .. }) = ledger.missing.first() {
        let why = format!("the ledger lacks the time on {node}, which does not answer: {why}");
        return Err(unavailable(&why));
    }
    let text = ledger_csv(&ledger.known_lines(), ledger.currency.as_deref());
    Ok(ApiResponse::Text(CSV, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_days_of_a_ledger_are_a_month_or_have_both_ends() {
        let period = |query| crate::fields::from_query::<Days>(query)?.period();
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
