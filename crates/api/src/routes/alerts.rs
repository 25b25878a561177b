//! The webhook of Alertmanager, which Grafana also supports. Each alert is a hint for the VM that it names, until the
//! alert is resolved.

use std::collections::BTreeMap;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};

use super::hints::hint;
use crate::access::AccessError;
use crate::answer::{ApiProblem, ProblemCode};
use crate::call::Call;
use crate::caller::Caller;
use crate::response::{ApiResult, data, unavailable};
use crate::route::{DaemonChecks, Input, Needs, Output, Route};
use crate::{fields, peers};
use vm_autoscale_config::Scalar;
use vm_autoscale_model::{Actor, Command, Mib, NodeName, Resource, VmId, sanitize};

/// The largest number of alerts in one request.
const AT_ONCE: usize = 100;
/// The default duration of a hint. Alertmanager repeats an alert after 4 h (`repeat_interval`), which renews the hint.
const LASTS: Duration = Duration::from_secs(5 * 3600);
/// The prefix of the annotations that are fields of a hint, such as `vm_autoscale_cpu`.
const PREFIX: &str = "vm_autoscale_";
/// The largest length of an alert's text in a response, in characters.
const SHOWN: usize = 100;

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::post("hints/alertmanager", Needs::ByItem)
            .summary("Each alert is a hint for the guest in its label `vmid` or `id`")
            .responds_to(
                Input::Body(fields::schema::<Webhook>),
                Output::own::<Vec<AlertResult>>("alerts"),
                follow_alerts,
            ),
    ]
}

/// The fields that the agent reads. Version 4 of Alertmanager's format has more (alertmanager:
/// notify/webhook/webhook.go).
#[derive(Debug, Deserialize, JsonSchema)]
#[schemars(extend("additionalProperties" = true))]
struct Webhook {
    /// Each alert is parsed separately, so that an invalid one does not discard the others.
    #[schemars(with = "Vec<Alert>", length(min = 1, max = AT_ONCE))]
    alerts: Vec<Value>,
}

/// One alert. The senders are written in Go, which encodes a map that was never filled as `null`.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
struct Alert {
    status: Status,
    labels: Option<BTreeMap<String, String>>,
    annotations: Option<BTreeMap<String, String>>,
    /// The identifier of the alert. It stays the same when the alert is repeated and when it is resolved.
    fingerprint: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
enum Status {
    Firing,
    Resolved,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
struct AlertResult {
    fingerprint: String,
    /// The reason why the agent does not apply the alert, if it does not.
    problem: Option<String>,
}

/// The answer of another agent to its alerts.
#[derive(Debug, Deserialize)]
struct PeerAnswer {
    data: Vec<AlertResult>,
}

/// Applies each valid alert. Alerts for guests of another node are passed on to the agent there, in one request. If
/// no alert is valid, returns the first problem. If a service or a node is unavailable, or an alert exceeds the rate
/// limit, returns 503, so that the sender repeats the request. An alert that is applied twice is one hint.
async fn follow_alerts(call: Call) -> ApiResult {
    if let Caller::Nobody = call.caller {
        return Err(AccessError::Login.into());
    }

    // Apply the alerts for this node, and group the others by node.
    let access = &call.shared.sources.access;
    let mut all = Vec::new();
    let mut first = None;
    let mut retry = None;
    let mut by_other_node: BTreeMap<NodeName, Vec<Alert>> = BTreeMap::new();
    let mut has_ignored = false;
    for sent in read(&call.body)? {
        let alert = Alert::read(&sent);
        let fingerprint = match &alert {
            Ok(alert) => alert.fingerprint(),
            Err(_) => sanitize(sent["fingerprint"].as_str().unwrap_or_default(), SHOWN),
        };
        if let Some(why) = alert.as_ref().ok().and_then(Alert::reason_to_ignore) {
            // This checks the login, which is the purpose of a test.
            call.audits_node().await?;
            has_ignored = true;
            all.push(AlertResult { fingerprint, problem: Some(why.to_owned()) });
            continue;
        }
        let followed = async {
            let alert = alert?;
            let (command, actor) = authorize_alert(&call, &alert).await?;
            let vm = command.vm();
            if let Some(vm) = vm
                && let Some(there) = peers::other_node(&call, vm).await
            {
                by_other_node.entry(there).or_default().push(alert);
                return Ok(());
            }
            let checks = match alert.status {
                Status::Firing => DaemonChecks::Nothing,
                Status::Resolved => DaemonChecks::Authors,
            };
            let rights = call.caller.rights_for(access, checks).await?;
            let answer = call.shared.submit_command(command, actor, rights, None).await;
            answer.map(|_| ())
        };
        let problem = followed.await.err();
        all.push(AlertResult {
            fingerprint,
            problem: problem.as_ref().map(|problem| problem.message.clone()),
        });
        match problem {
            Some(problem) if problem.code == ProblemCode::Unavailable => return Err(problem),
            // Alertmanager repeats a request only after a status of 5xx (alertmanager: notify/webhook/webhook.go).
            Some(problem) if problem.code == ProblemCode::TooMany => {
                retry = Some(ApiProblem::new(ProblemCode::Unavailable, problem.message));
            }
            Some(problem) => first = first.or(Some(problem)),
            None => {}
        }
    }

    // The result from another node replaces the provisional entry of each forwarded alert.
    for (there, alerts) in by_other_node {
        match pass_alerts(&call, there, alerts).await {
            Ok(there) => {
                all.retain(|taken| !there.iter().any(|t| t.fingerprint == taken.fingerprint));
                all.extend(there);
            }
            Err(problem) => retry = retry.or(Some(problem)),
        }
    }
    if let Some(problem) = retry {
        return Err(problem);
    }
    if has_ignored && first.is_none() { data(&all) } else { answer_to_sender(&all, first) }
}

/// The command for `alert`, and the name under which it is recorded. The end of an alert need not name a resource, so
/// it withdraws the hints of those resources that the caller may change.
async fn authorize_alert(call: &Call, alert: &Alert) -> Result<(Command, Actor), ApiProblem> {
    let mut command = alert.command()?;
    let mut actor = call.authorize(Needs::Resize, &command).await;
    for only in Resource::ALL {
        let is_denied = actor.as_ref().is_err_and(|problem| {
            matches!(problem.code, ProblemCode::Forbidden | ProblemCode::NotFound)
        });
        if is_denied && let Command::Withdraw { resource, .. } = &mut command {
            *resource = Some(only);
            actor = call.authorize(Needs::Resize, &command).await;
        }
    }
    Ok((command, actor?))
}

/// Passes `alerts` on to the agent of `node`, and returns the result for each.
async fn pass_alerts(
    call: &Call,
    node: NodeName,

    alerts: Vec<Alert>,
) -> Result<Vec<AlertResult>, ApiProblem> {
    let of_all = |why: &str| {
        let taken = alerts.iter().map(|alert| AlertResult {
            fingerprint: alert.fingerprint(),
            problem: Some(why.to_owned()),
        });
        taken.collect()
    };
    let webhook = json!({ "alerts": &alerts }).to_string();
    let (status, body) = peers::forward_post(call, node, webhook.into()).await?;
    if status.is_success() {
        let parsed = serde_json::from_slice(&body).map(|PeerAnswer { data }| data);
        return parsed.map_err(|e| unavailable(&format!("the answer of the other agent: {e}")));
    }
    match serde_json::from_slice::<ApiProblem>(&body) {
        // The other agent requests a retry.
        Ok(problem) if matches!(status.as_u16(), 429 | 503) => Err(unavailable(&problem.message)),
        Ok(problem) => Ok(of_all(&problem.message)),
        Err(_) => Err(unavailable(&format!("the answer was {status}"))),
    }
}

/// The response with the results of `all` alerts. If all were refused, the error is this node's `first` problem.
fn answer_to_sender(all: &[AlertResult], first: Option<ApiProblem>) -> ApiResult {
    // The collection is `Some` only if no alert was accepted.
    let refused = all.iter().map(|taken| taken.problem.as_deref());
    match refused.collect::<Option<Vec<&str>>>() {
        // If this node found no problem, another node has refused all alerts.
        Some(whys) => Err(first.unwrap_or_else(|| {
            let why = whys.first().copied().unwrap_or_default();
            ApiProblem::new(ProblemCode::BadRequest, why.to_owned())
        })),
        None => data(&all),
    }
}

fn read(body: &[u8]) -> Result<Vec<Value>, ApiProblem> {
    let refused = |why| ApiProblem::new(ProblemCode::BadRequest, why);
    let webhook: Webhook = serde_json::from_slice(body).map_err(|e| {
        let why = sanitize(&e.to_string(), SHOWN);
        refused(format!("the body is not a webhook of Alertmanager: {why}"))
    })?;
    match webhook.alerts.len() {
        0 => Err(refused("the body has no alerts".to_owned())),
        1..=AT_ONCE => Ok(webhook.alerts),
        many => Err(refused(format!(
            "{many} alerts in one request; {AT_ONCE} at most: group them by more labels"
        ))),
    }
}

impl Alert {
    /// Reads one item of the list `alerts`.
    fn read(sent: &Value) -> Result<Self, ApiProblem> {
        Self::deserialize(sent).map_err(|e| {
            let why = sanitize(&e.to_string(), SHOWN);
            ApiProblem::field("alerts", format!("this is not an alert: {why}"))
        })
    }

    /// The sender's identifier of the alert, or else a digest of the labels, from which the senders compute theirs.
    fn fingerprint(&self) -> String {
        match self.fingerprint.as_deref() {
            None | Some("") => {
                let digest = Sha256::digest(json!(self.labels).to_string());
                let bytes = digest.iter().take(8);
                let number = bytes.fold(0, |all: u64, byte| (all << 8) | u64::from(*byte));
                format!("{number:016x}")
            }
            Some(fingerprint) => sanitize(fingerprint, SHOWN),
        }
    }

    fn label(&self, name: &str) -> Option<&str> {
        filled(self.labels.as_ref()?.get(name)?)
    }

    /// The reason why this message of Grafana is no hint, although it is valid.
    fn reason_to_ignore(&self) -> Option<&'static str> {
        match self.label("alertname")? {
            // These have the labels and the annotations of the rule, whose condition is unknown.
            "DatasourceNoData" | "DatasourceError" if self.status == Status::Firing => {
                Some("the rule has no data, so the alert gives no hint")
            }
            "TestAlert" if self.vm().is_err() => Some("a test without a guest gives no hint"),
            _ => None,
        }
    }

    /// Converts the alert to a command.
    fn command(&self) -> Result<Command, ApiProblem> {
        let vmid = self.vm()?;
        // The name of the hint is the fingerprint. The annotations of a resolved alert can be missing, or be filled in
        // from other values than when it fired.
        if self.status == Status::Resolved {
            return Ok(Command::Withdraw {
                vmid,
                resource: None,
                name: Some(self.fingerprint()),
                by: None,
            });
        }

        // Build the body of a hint request, so that an alert goes through the same parser.
        let mut fields = Map::new();
        let annotations = || self.annotations.iter().flatten();
        for (name, text) in annotations() {
            if let Some(field) = name.strip_prefix(PREFIX)
                && let Some(text) = filled(text)
            {
                let value = field_value(field, text).map_err(|expected| {
                    let text = sanitize(text, SHOWN);
                    ApiProblem::field(field, format!("{name} is {text:?}: {expected}"))
                })?;
                fields.insert(field.to_owned(), value);
            }
        }
        if fields.keys().all(|field| field == "for" || field == "reason") {
            let why = format!("the alert needs the annotation {PREFIX}cpu or {PREFIX}memory");
            return Err(ApiProblem::field("cpu", why));
        }
        let summary = annotations().find(|(name, _)| *name == "summary");
        let summary = summary.and_then(|(_, text)| filled(text));
        let why = summary.or(self.label("alertname")).unwrap_or_default();
        fields.entry("for").or_insert(LASTS.as_secs().into());
        fields.entry("reason").or_insert(why.into());
        fields.insert("name".to_owned(), self.fingerprint().into());
        hint(vmid, fields::from_map(fields)?)
    }

    /// The VM in the label `vmid`, or in the label `id` of the agent's metrics and of the PVE exporter: `qemu/101`.
    fn vm(&self) -> Result<VmId, ApiProblem> {
        let id = self.label("vmid").or(self.label("id"));
        let missing = || ApiProblem::field("vmid", "the alert has no label vmid or id".to_owned());
        let id = id.and_then(|id| id.rsplit('/').next());
        id.ok_or_else(missing)?.parse().map_err(|e| ApiProblem::field("vmid", format!("{e}")))
    }
}

/// `text` without the white space that templates leave around it; `None` if nothing else is there.
fn filled(text: &str) -> Option<&str> {
    Some(text.trim()).filter(|text| !text.is_empty())
}

/// The value of `field` in a request for a hint. `text` has a unit of the configuration, or is a number in the unit of the
/// request. Templates compute fractions, so memory and time are rounded up. The error says what is expected.
fn field_value(field: &str, text: &str) -> Result<Value, String> {
    let plain = number(text);
    match field {
        "cpu" => plain
            .map(Value::from)
            .ok_or_else(|| "expected a number of cores such as 4 or 0.5".to_owned()),
        "memory" => {
            let mib = plain.map_or_else(|| mebibytes(text), Ok)?;
            Ok(Mib::from_f64(mib.ceil()).0.into())
        }
        "for" => {
            let with_unit = || scalar::<Duration>(text).map(|lasts| lasts.as_secs_f64());
            // `as` saturates, and the daemon refuses a hint that is too long.
            Ok((plain.map_or_else(with_unit, Ok)?.ceil() as u64).into())
        }
        _ => Ok(text.into()),
    }
}

/// A number that is not negative, also with an exponent, as Go prints large ones.
fn number(text: &str) -> Option<f64> {
    let number = text.trim().parse::<f64>().ok()?;
    (number.is_finite() && number >= 0.0).then_some(number)
}

/// A size with a unit of the configuration. Unlike there, it need not be whole mebibytes: `2.345GiB`.
fn mebibytes(text: &str) -> Result<f64, String> {
    let digits = text.trim_end_matches(char::is_alphabetic);
    let of_1024 = Mib::read(&format!("1024{}", &text[digits.len()..])).ok();
    match number(digits).zip(of_1024) {
        Some((number, of_1024)) => Ok(number * of_1024.as_f64() / 1024.0),
        None => scalar::<Mib>(text).map(Mib::as_f64),
    }
}

fn scalar<T: Scalar>(text: &str) -> Result<T, String> {
    T::read(text).map_err(|hint| hint.unwrap_or_else(|| format!("expected {}", T::expected())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn alert(status: &str, labels: Value, annotations: Value) -> Alert {
        let alert = json!({"status": status, "labels": labels, "annotations": annotations, "fingerprint": "c1ca",
            "startsAt": "2026-12-01T00:00:00Z", "generatorURL": "http://prometheus/", "values": null});
        let body = json!({"version": "4", "alerts": [alert]}).to_string();
        Alert::read(&read(body.as_bytes()).unwrap()[0]).unwrap()
    }

    fn vm() -> VmId {
        101.try_into().unwrap()
    }

    #[test]
    fn an_alert_is_a_hint_of_its_own_name() {
        let annotations = json!({"summary": "queue is long", "vm_autoscale_cpu": "6",
            "vm_autoscale_memory": "", "vm_autoscale_for": "600"});
        let firing = alert("firing", json!({"vmid": "", "id": "qemu/101"}), annotations);
        let hint = Command::Hint {
            vmid: vm(),
            at_least: vec![Resource::Cpu.amount(6.0)],
            lasts: Duration::from_secs(600),
            reason: "queue is long".to_owned(),
            name: "c1ca".to_owned(),
        };
        assert_eq!(firing.command(), Ok(hint));
        let own = json!({"summary": "x", "vm_autoscale_cpu": "6", "vm_autoscale_reason": "42"});
        let hint = alert("firing", json!({"vmid": "101"}), own).command();
        assert!(matches!(hint, Ok(Command::Hint { reason, .. }) if reason == "42"));
    }

    #[test]
    fn a_resolved_alert_withdraws_its_hint_whatever_its_annotations() {
        let withdraw = Command::Withdraw {
            vmid: vm(),
            resource: None,
            name: Some("c1ca".to_owned()),
            by: None,
        };
        for annotations in [
            json!({"vm_autoscale_cpu": "6"}),
            json!({"vm_autoscale_cpu": "0"}),
            json!({"vm_autoscale_cpu": "[no value]", "grafana_state_reason": "MissingSeries"}),
            json!({}),
            Value::Null,
        ] {
            let resolved = alert("resolved", json!({"vmid": "101"}), annotations);
            assert_eq!(resolved.command().as_ref(), Ok(&withdraw), "{resolved:?}");
        }
    }

    #[test]
    fn annotations_have_units_or_are_numbers_as_templates_print_them() {
        for (field, texts, value) in [
            ("cpu", &["2.5", "2.5e+00"][..], json!(2.5)),
            ("memory", &["3GiB", "3 GiB", "3072MiB", "3072", "3071.2", "3.072e+03"], json!(3072)),
            ("memory", &["2.345GiB", "2459000KiB"], json!(2402)),
            ("for", &["2h", "120m", "2h 0m 0s", "7200", "7199.5"], json!(7200)),
        ] {
            for text in texts {
                assert_eq!(field_value(field, text).as_ref(), Ok(&value), "{text}");
            }
        }
        for (field, text, advice) in [
            ("memory", "3 gigs", "a size such as"),
            ("memory", "[no value]", "a size such as"),
            ("memory", "3é", "a size such as"),
            ("for", "1d", "write 24h"),
            ("cpu", "NaN", "a number of cores"),
            ("cpu", "+Inf", "a number of cores"),
            ("cpu", "-1", "a number of cores"),
        ] {
            let why = field_value(field, text).unwrap_err();
            assert!(why.contains(advice), "{text}: {why}");
        }
        let block = json!({"vm_autoscale_memory": " 3GiB\n"});
        assert!(alert("firing", json!({"vmid": "101"}), block).command().is_ok());
    }

    #[test]
    fn an_alert_without_a_fingerprint_is_identified_by_its_labels() {
        let name = |status: &str, rule: &str| {
            let sent = json!({"status": status, "labels": {"alertname": rule, "vmid": "101"}});
            Alert::read(&sent).unwrap().fingerprint()
        };
        assert_eq!(name("firing", "Queue"), name("resolved", "Queue"));
        assert_ne!(name("firing", "Queue"), name("firing", "Backlog"));
    }

    #[test]
    fn an_alert_that_is_no_hint_says_what_is_missing() {
        let of_vm = || json!({"vmid": "101"});
        let hint = || json!({"vm_autoscale_cpu": "6"});
        for (labels, annotations, field) in [
            (json!({}), hint(), "vmid"),
            (Value::Null, hint(), "vmid"),
            (json!({"id": "node/pve1"}), hint(), "vmid"),
            (of_vm(), json!({"summary": "x"}), "cpu"),
            (of_vm(), Value::Null, "cpu"),
            (of_vm(), json!({"vm_autoscale_cpus": "6"}), "cpus"),
            (of_vm(), json!({"vm_autoscale_cpu": "many"}), "cpu"),
        ] {
            let problem = alert("firing", labels, annotations).command().unwrap_err();
            assert!(problem.errors.contains_key(field), "{field}: {problem:?}");
        }
        assert!(read(b"{}").is_err());
        assert!(read(br#"{"alerts": []}"#).is_err());
    }
}
