//! The fields of requests: of JSON bodies and of queries. An unknown field is refused with the nearest known name.

use std::time::Duration;

use jiff::civil::Date;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use strum::VariantNames;

use super::answer::{ApiProblem, ProblemCode};
use vm_autoscale_model::{Moment, Period, Reason, VmId, sanitize};
use vm_autoscale_record::VmState;
use vm_autoscale_record::events::Search;

/// The time range of a query for samples.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Range {
    pub(super) from: Moment,
    pub(super) to: Moment,
    pub(super) step: Option<Duration>,
}

impl Range {
    /// Reads `from`, `to` and `step` (in seconds) from a query. The default is the last day before `now`.
    pub(super) fn read(query: Option<&str>, now: Moment) -> Result<Self, ApiProblem> {
        let mut fields = Fields::from_query(query, &["from", "to", "step"])?;
        let to = fields.take_optional("to")?.unwrap_or(now).min(now);
        let day = Duration::from_secs(86_400);
        let from = fields.take_optional("from")?.unwrap_or(to - day);
        if from >= to {
            let why = "must be before `to`, and `to` must not be in the future";
            return Err(ApiProblem::field("from", why.to_owned()));
        }
        let step = fields.number("step")?.map(Duration::from_secs);
        Ok(Self { from, to, step })
    }
}

/// The default number of events in a response.
const EVENTS: u64 = 50;
/// The largest number of events in a response, which limits its memory.
pub const MOST_EVENTS: u64 = 2000;

/// Reads `from`, `to` and `last` from a query for events: of `vm`, or of all VMs.
pub(super) fn events(query: Option<&str>, vm: Option<VmId>) -> Result<Search, ApiProblem> {
    let mut fields = Fields::from_query(query, &["from", "to", "last"])?;
    let last = fields.number("last")?.unwrap_or(EVENTS).min(MOST_EVENTS);
    Ok(Search {
        vm,
        from: fields.take_optional("from")?,
        to: fields.take_optional("to")?,
        last: last as usize,
        ..Search::default()
    })
}

/// The VM with the number `id`.
pub(super) fn parse_vm(id: &str) -> Result<VmId, ApiProblem> {
    id.parse()
        .map_err(|e| ApiProblem::field("vmid", format!("{e}")))
}

/// The VM in the field `vmid` of a query, if there is one.
pub(super) fn vm_of(query: Option<&str>) -> Result<Option<VmId>, ApiProblem> {
    let vmid = Fields::from_query(query, &["vmid"])?.take_optional::<String>("vmid")?;
    vmid.map(|id| parse_vm(&id)).transpose()
}

/// The days in a query for a ledger: `month`, such as `2026-12`, or `from` and `to`, such as `2026-12-01`. `None` means
/// the present month.
pub(super) fn period(query: Option<&str>) -> Result<Option<Period>, ApiProblem> {
    let mut fields = Fields::from_query(query, &["month", "from", "to"])?;
    let month = fields.take_optional::<String>("month")?;
    let (first, last) = (
        fields.take_optional::<Date>("from")?,
        fields.take_optional::<Date>("to")?,
    );
    let (name, period) = match (month, first, last) {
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

/// Reads the required field `text` of a body.
pub(super) fn text(body: &[u8]) -> Result<String, ApiProblem> {
    Fields::parse(body, &["text"])?.required("text")
}

/// Checks that a body has no fields.
pub(super) fn no_fields(body: &[u8]) -> Result<(), ApiProblem> {
    Fields::parse(body, &[]).map(|_| ())
}

/// Checks that a query has no fields.
pub(super) fn no_query(query: Option<&str>) -> Result<(), ApiProblem> {
    Fields::from_query(query, &[]).map(|_| ())
}

/// The filter of a query for VMs. A VM must match every field of the query.
pub(super) struct VmFilter {
    tag: Option<String>,
    state: Option<String>,
    text: Option<String>,
}

impl VmFilter {
    /// Reads `tag`, `state` (the reason code of CPU or memory) and `q` (a part of the name or of the number).
    pub(super) fn read(query: Option<&str>) -> Result<Self, ApiProblem> {
        let mut fields = Fields::from_query(query, &["tag", "state", "q"])?;
        let mut lower = |name| {
            let text = fields.take_optional::<String>(name)?;
            Ok::<_, ApiProblem>(text.map(|text| text.to_lowercase()))
        };
        let [tag, state, text] = [lower("tag")?, lower("state")?, lower("q")?];
        if let Some(state) = &state
            && !Reason::VARIANTS.contains(&state.as_str())
        {
            return Err(ApiProblem::field(
                "state",
                unknown("code", state, Reason::VARIANTS),
            ));
        }
        Ok(Self { tag, state, text })
    }

    pub(super) fn fits(&self, vm: &VmState) -> bool {
        let reasons = [&vm.cpu, &vm.memory].map(|resource| <&str>::from(&resource.reason));
        let has_text = |text: &String| {
            vm.name.to_string().to_lowercase().contains(text) || vm.vmid.to_string().contains(text)
        };
        self.tag.as_ref().is_none_or(|tag| vm.tags.contains(tag))
            && (self.state.as_deref()).is_none_or(|state| reasons.contains(&state))
            && self.text.as_ref().is_none_or(has_text)
    }
}

/// The fields of a body or a query that have not been read yet.
pub(super) struct Fields(Map<String, Value>);

impl Fields {
    /// Parses a JSON body, which may have only the fields in `allowed`. An empty body has no fields.
    pub(super) fn parse(body: &[u8], allowed: &[&str]) -> Result<Self, ApiProblem> {
        if body.iter().all(u8::is_ascii_whitespace) {
            return Ok(Self(Map::new()));
        }
        let fields: Map<String, Value> = serde_json::from_slice(body).map_err(|e| {
            let why = sanitize(&e.to_string(), 120);
            ApiProblem::new(
                ProblemCode::BadRequest,
                format!("the body is not a JSON object: {why}"),
            )
        })?;
        Self(fields).allow_only(allowed)
    }

    fn allow_only(self, allowed: &[&str]) -> Result<Self, ApiProblem> {
        match self.0.keys().find(|name| !allowed.contains(&name.as_str())) {
            None => Ok(self),
            Some(name) => Err(unknown_field(&sanitize(name, 40), allowed)),
        }
    }

    /// Parses a query. All its values are text.
    fn from_query(query: Option<&str>, allowed: &[&str]) -> Result<Self, ApiProblem> {
        let url = format!("http://localhost/?{}", query.unwrap_or_default());
        let url = reqwest::Url::parse(&url)
            .map_err(|e| ApiProblem::new(ProblemCode::BadRequest, format!("the query: {e}")))?;
        let pairs = url.query_pairs();
        let fields =
            pairs.map(|(name, value)| (name.into_owned(), Value::String(value.into_owned())));
        Self(fields.collect()).allow_only(allowed)
    }

    fn number(&mut self, name: &str) -> Result<Option<u64>, ApiProblem> {
        let text = self.take_optional::<String>(name)?;
        let number = text.map(|text| text.parse());
        number
            .transpose()
            .map_err(|_| ApiProblem::field(name, "expected a whole number".to_owned()))
    }

    /// Reads the required field `name`.
    pub(super) fn required<T: DeserializeOwned>(&mut self, name: &str) -> Result<T, ApiProblem> {
        let missing = || ApiProblem::field(name, "missing".to_owned());
        self.take_optional(name)?.ok_or_else(missing)
    }

    /// Reads the optional field `name`.
    pub(super) fn take_optional<T: DeserializeOwned>(
        &mut self,
        name: &str,
    ) -> Result<Option<T>, ApiProblem> {
        let Some(value) = self.0.remove(name) else {
            return Ok(None);
        };
        serde_json::from_value(value)
            .map_err(|e| ApiProblem::field(name, sanitize(&e.to_string(), 120)))
    }
}

fn unknown_field(name: &str, allowed: &[&str]) -> ApiProblem {
    ApiProblem::field(name, unknown("field", name, allowed))
}

/// The message that `word` is unknown, with the nearest known `kind`.
fn unknown(kind: &str, word: &str, known: &[&str]) -> String {
    let distance = |known: &&&str| strsim::damerau_levenshtein(word, known);
    match known.iter().min_by_key(distance) {
        Some(nearest) => format!("unknown; the nearest known {kind} is {nearest:?}"),
        None => "unknown; this request has no fields".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_has_a_bounded_number_of_events() {
        let last = |query| events(query, None).unwrap().last;
        let queries = [None, Some("last=7"), Some("last=1000000")];
        assert_eq!(queries.map(last), [50, 7, 2000]);
    }

    #[test]
    fn the_days_of_a_ledger_are_a_month_or_have_both_ends() {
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

    #[test]
    fn a_query_says_which_time_and_is_refused_like_a_body() {
        let now = Moment::from_millis(1_800_000_000_000);
        let read = |query: &str| Range::read(Some(query), now);
        let day = Duration::from_secs(86_400);
        let range = |from, to, step| Ok(Range { from, to, step });
        assert_eq!(Range::read(None, now), range(now - day, now, None));
        let hour = Duration::from_secs(3600);
        let query = "to=2027-01-14T08%3A00%3A00Z&step=3600";
        let to = now - day;
        assert_eq!(read(query), range(to - day, to, Some(hour)));
        for (bad, field) in [
            ("form=1", "form"),
            ("step=-1", "step"),
            ("from=yesterday", "from"),
            ("from=2030-01-01T00:00:00Z", "from"),
        ] {
            let problem = read(bad).unwrap_err();
            assert!(problem.errors.contains_key(field), "{bad}: {problem:?}");
        }
    }
}
