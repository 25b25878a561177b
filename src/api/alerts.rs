//! The webhook of Alertmanager, which Grafana also supports. Each alert is a hint for the VM that it names, until the
//! alert is resolved.

use std::collections::BTreeMap;
use std::time::Duration;

use hyper::HeaderMap;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::answer::{ApiProblem, ProblemCode};
use super::caller::Caller;
use super::command::CommandKind;
use super::respond::{ApiResponse, ServerContext, data, unavailable};
use super::server::Sources;
use crate::access::AccessError;
use crate::model::{Command, NodeName, VmId, sanitize};

/// The largest number of alerts in one request.
const AT_ONCE: usize = 100;
/// The default duration of a hint. Alertmanager repeats an alert after 4 h (`repeat_interval`), which renews the hint.
const LASTS: Duration = Duration::from_secs(5 * 3600);
/// The prefix of the annotations that are fields of a hint, such as `vm_autoscale_cpu`.
const PREFIX: &str = "vm_autoscale_";
/// The largest length of an alert's text in a response, in characters.
const SHOWN: usize = 100;

/// The fields that the agent reads. Version 4 of Alertmanager's format has more (alertmanager:
/// notify/webhook/webhook.go).
#[derive(Debug, Deserialize)]
struct Webhook {
    alerts: Vec<Alert>,
}

/// One alert.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Alert {
    status: Status,
    #[serde(default)]
    labels: BTreeMap<String, String>,
    #[serde(default)]
    annotations: BTreeMap<String, String>,
    /// The identifier of the alert. It stays the same when the alert is repeated and when it is resolved.
    fingerprint: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Status {
    Firing,
    Resolved,
}

/// The result for one alert.
#[derive(Debug, Serialize, Deserialize)]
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

impl ServerContext {
    /// Applies each valid alert. Alerts for guests of another node are passed on to the agent there, in one request. If
    /// no alert is valid, returns the first problem. If a service or a node is unavailable, or an alert exceeds the rate
    /// limit, returns 503, so that the sender repeats the request. An alert that is applied twice is one hint.
    pub(super) async fn follow_alerts(
        &self,
        caller: &Caller,
        headers: &HeaderMap,
        body: &[u8],
    ) -> Result<ApiResponse, ApiProblem> {
        if let Caller::Nobody = caller {
            return Err(AccessError::Login.into());
        }

        // Apply the alerts for this node, and group the others by node.
        let Sources { node, access, .. } = &*self.sources;
        let (mut all, mut first, mut retry) = (Vec::new(), None, None);
        let mut by_other_node: BTreeMap<NodeName, Vec<Alert>> = BTreeMap::new();
        for alert in read(body)? {
            let followed = async {
                let command = alert.command()?;
                let actor = caller.authorize_command(access, node, &command).await?;
                let vm = command.vm();
                match vm.and_then(|vm| self.other_node(caller, headers, vm)) {
                    Some(there) => {
                        by_other_node.entry(there).or_default().push(alert.clone());
                        Ok(())
                    }
                    None => self.submit_command(command, actor, None).await.map(|_| ()),
                }
            };
            let problem = followed.await.err();
            all.push(AlertResult {
                fingerprint: alert.fingerprint(),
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
            match self.pass_alerts(there, headers, alerts).await {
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
        answer_to_sender(&all, first)
    }

    /// Passes `alerts` on to the agent of `node`, and returns the result for each.
    ///
    /// # Errors
    /// The agent does not answer, or did not read the alerts.
    async fn pass_alerts(
        &self,
        node: NodeName,
        headers: &HeaderMap,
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
        let path = "/api/v1/hints/alertmanager".to_owned();
        let (status, body) = self
            .forward_post(node, path, headers, webhook.into())
            .await?;
        if status.is_success() {
            let parsed = serde_json::from_slice(&body).map(|PeerAnswer { data }| data);
            return parsed.map_err(|e| unavailable(&format!("the answer of the other agent: {e}")));
        }
        match serde_json::from_slice::<ApiProblem>(&body) {
            // The other agent requests a retry.
            Ok(problem) if matches!(status.as_u16(), 429 | 503) => {
                Err(unavailable(&problem.message))
            }
            Ok(problem) => Ok(of_all(&problem.message)),
            Err(_) => Err(unavailable(&format!("the answer was {status}"))),
        }
    }
}

/// The response with the results of `all` alerts. If all were refused, the error is this node's `first` problem.
fn answer_to_sender(
    all: &[AlertResult],
    first: Option<ApiProblem>,
) -> Result<ApiResponse, ApiProblem> {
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

/// Reads the alerts of a request.
///
/// # Errors
/// The body is not a webhook of Alertmanager, or has no alerts or too many.
fn read(body: &[u8]) -> Result<Vec<Alert>, ApiProblem> {
    let refused = |why| ApiProblem::new(ProblemCode::BadRequest, why);
    let webhook: Webhook = serde_json::from_slice(body).map_err(|e| {
        let why = sanitize(&e.to_string(), SHOWN);
        refused(format!("the body is not a webhook of Alertmanager: {why}"))
    })?;
    match webhook.alerts.len() {
        0 => Err(refused("the body has no alerts".to_owned())),
        1..=AT_ONCE => Ok(webhook.alerts),
        many => Err(refused(format!(
            "{many} alerts in one request; {AT_ONCE} at most"
        ))),
    }
}

impl Alert {
    fn fingerprint(&self) -> String {
        sanitize(&self.fingerprint, SHOWN)
    }

    /// Converts the alert to a command.
    ///
    /// # Errors
    /// The alert names no VM, or its annotations are not a valid hint.
    fn command(&self) -> Result<Command, ApiProblem> {
        // Build the body of a hint request, so that an alert goes through the same parser.
        let annotations = self.annotations.iter();
        let mut fields: Map<String, Value> = annotations
            .filter_map(|(name, text)| {
                let field = name.strip_prefix(PREFIX)?;
                // All annotations are text, even `cpu`, `memory` and `for`.
                let value = match field {
                    "reason" => text.clone().into(),
                    _ => serde_json::from_str(text).unwrap_or_else(|_| text.clone().into()),
                };
                Some((field.to_owned(), value))
            })
            .collect();
        let why = self.annotations.get("summary");
        let why = why.or(self.labels.get("alertname"));
        fields.entry("for").or_insert(LASTS.as_secs().into());
        fields
            .entry("reason")
            .or_insert(why.map_or("", String::as_str).into());
        fields.insert("name".to_owned(), self.fingerprint().into());
        let body = Value::Object(fields).to_string();
        let hint = CommandKind::Hint(self.vm()?).read(body.as_bytes())?;

        // A resolved alert withdraws its hint, whose name is the fingerprint.
        match hint {
            Command::Hint {
                vmid,
                at_least,
                name,
                ..
            } if self.status == Status::Resolved => Ok(Command::Withdraw {
                vmid,
                // The same resource, so that the same permission is required as for the hint.
                resource: match at_least.as_slice() {
                    [one] => Some(one.resource()),
                    _ => None,
                },
                name: Some(name),
                by: None,
            }),
            hint => Ok(hint),
        }
    }

    /// The VM in the label `vmid`, or in the label `id` of the agent's metrics and of the PVE exporter: `qemu/101`.
    fn vm(&self) -> Result<VmId, ApiProblem> {
        let label = |name: &str| self.labels.get(name).map(String::as_str);
        let id = label("vmid").or_else(|| label("id")?.rsplit('/').next());
        let missing = || ApiProblem::field("vmid", "the alert has no label vmid or id".to_owned());
        let id = id.ok_or_else(missing)?;
        id.parse()
            .map_err(|e| ApiProblem::field("vmid", format!("{e}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn alert(status: &str, labels: Value, annotations: Value) -> Alert {
        let alert = json!({"status": status, "labels": labels, "annotations": annotations, "fingerprint": "c1ca",
            "startsAt": "2026-12-01T00:00:00Z", "generatorURL": "http://prometheus/"});
        let body = json!({"version": "4", "alerts": [alert]}).to_string();
        read(body.as_bytes()).unwrap().remove(0)
    }

    #[test]
    fn an_alert_is_a_hint_of_its_own_name_and_takes_back_that_one() {
        let annotations =
            json!({"summary": "queue is long", "vm_autoscale_cpu": "6", "vm_autoscale_for": "600"});
        let firing = alert("firing", json!({"id": "qemu/101"}), annotations.clone());
        let Command::Hint {
            vmid,
            at_least,
            lasts,
            reason,
            name,
        } = firing.command().unwrap()
        else {
            panic!("no hint");
        };
        assert_eq!(
            (vmid.to_string().as_str(), lasts),
            ("101", Duration::from_secs(600))
        );
        assert_eq!(at_least, [crate::model::Resource::Cpu.amount(6.0)]);
        assert_eq!((reason.as_str(), name.as_str()), ("queue is long", "c1ca"));
        let resolved = alert("resolved", json!({"vmid": "101"}), annotations);
        let withdraw = Command::Withdraw {
            vmid,
            resource: Some(crate::model::Resource::Cpu),
            name: Some(name),
            by: None,
        };
        assert_eq!(resolved.command(), Ok(withdraw));
    }

    #[test]
    fn an_alert_that_is_no_hint_says_what_is_missing() {
        for (labels, annotations, field) in [
            (json!({}), json!({"vm_autoscale_cpu": "6"}), "vmid"),
            (
                json!({"id": "node/pve1"}),
                json!({"vm_autoscale_cpu": "6"}),
                "vmid",
            ),
            (json!({"vmid": "101"}), json!({"summary": "x"}), "cpu"),
            (
                json!({"vmid": "101"}),
                json!({"vm_autoscale_cpus": "6"}),
                "cpus",
            ),
            (
                json!({"vmid": "101"}),
                json!({"vm_autoscale_cpu": "many"}),
                "cpu",
            ),
        ] {
            let problem = alert("firing", labels, annotations).command().unwrap_err();
            assert!(problem.errors.contains_key(field), "{field}: {problem:?}");
        }
        assert!(read(b"{}").is_err());
        assert!(read(br#"{"alerts": []}"#).is_err());
    }
}
