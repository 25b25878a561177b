//! The part of pvedaemon that the agent queries for permissions. It replays answers of a real pvedaemon
//! (`tests/data/recordings/auth`).
//!
//! A login with a ticket instead of a password returns a new ticket (`pve-access-control`, `create_ticket_do`). A path
//! that was not recorded has no privileges, except for root@pam, who has all. The file `var/lib/pve-sim/pvedaemon`
//! causes faults: with `silent` there is no answer, with `lies` the answer is an HTML page, with `fails` it has the
//! status 500, and `hides 101` removes all permissions on VM 101. `requires TEXT` refuses a caller whose ticket lacks TEXT.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result};
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response};
use hyper_util::rt::TokioIo;
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use tokio::net::UnixListener;

use super::scenario::STATE_DIR;

/// The factor by which a refused login takes less than the 3 s of a real pvedaemon.
const SPEED: f64 = 5.0;

/// A recorded request with its answer.
#[derive(Clone)]
struct Recorded {
    /// The target, such as `/api2/json/access/permissions?path=/vms/101`.
    target: String,
    /// The header lines of the request, with names in lower case. A ticket was shortened and ends in `…`.
    headers: Vec<(String, String)>,
    status: u16,
    body: String,
    seconds: f64,
}

/// Listens on `run/pvedaemon.sock` under `root`, where the agent expects it.
pub(super) fn serve(root: &Path) -> Result<()> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../data/recordings/auth");
    let mut recorded = Vec::new();
    for entry in fs::read_dir(&directory).with_context(|| directory.display().to_string())? {
        recorded.extend(parse(&fs::read_to_string(entry?.path())?));
    }
    // The recorded token has its own privileges. A token without its own privileges has those of its user
    // (`RPCEnvironment.pm`).
    let of_carol =
        |one: &&Recorded| one.headers.iter().any(|(_, value)| value.contains("PVE:carol@pve:"));
    let token = "PVEAPIToken=carol@pve!full=22222222-2222-3333-4444-555555555555";
    let by_token = |one: &Recorded| Recorded {
        headers: vec![("authorization".to_owned(), token.to_owned())],
        ..one.clone()
    };
    let more: Vec<Recorded> = recorded.iter().filter(of_carol).map(by_token).collect();
    recorded.extend(more);
    let recorded = Rc::new(recorded);
    let socket = root.join("run/pvedaemon.sock");
    // Removes the socket of an earlier node.
    fs::remove_file(&socket).ok();
    let listener = UnixListener::bind(&socket)?;
    let mood = root.join(STATE_DIR).join("pvedaemon");
    let list = root.join("etc/pve/.vmlist");
    tokio::task::spawn_local(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (recorded, mood, list) = (Rc::clone(&recorded), mood.clone(), list.clone());
            let service = service_fn(move |request| {
                answer(Rc::clone(&recorded), mood.clone(), list.clone(), request)
            });
            tokio::task::spawn_local(async move {
                // The agent may have closed the connection.
                http1::Builder::new().serve_connection(TokioIo::new(stream), service).await.ok();
            });
        }
    });
    Ok(())
}

async fn answer(
    recorded: Rc<Vec<Recorded>>,
    mood: PathBuf,
    list: PathBuf,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let reply = |status: u16, body: String| {
        let mut response = Response::new(Full::new(Bytes::from(body)));
        *response.status_mut() = status.try_into().unwrap_or_default();
        Ok(response)
    };
    let mood = fs::read_to_string(mood).unwrap_or_default();
    match mood.trim() {
        "silent" => return std::future::pending().await,
        "lies" => return reply(200, "<html>all is well</html>".to_owned()),
        "fails" => return reply(500, String::new()),
        _ => {}
    }
    if request.method() == Method::POST {
        let body = request.into_body().collect().await;
        let body = body.map(|body| body.to_bytes()).unwrap_or_default();
        return match renewed(&recorded, &String::from_utf8_lossy(&body)) {
            Some(ticket) => reply(200, format!("{{\"data\":{{\"ticket\":\"{ticket}\"}}}}")),
            None => reply(401, String::new()),
        };
    }
    let cookie = request.headers().get("cookie").and_then(|value| value.to_str().ok());
    if let Some(secret) = mood.trim().strip_prefix("requires ")
        && !cookie.is_some_and(|cookie| cookie.contains(secret))
    {
        return reply(401, String::new());
    }
    let hidden = mood.trim().strip_prefix("hides ");
    let target = request.uri().to_string();
    let is_same =
        |one: &&Recorded| one.headers.iter().all(|(name, value)| has(&request, name, value));
    let mut of_caller = recorded.iter().filter(is_same).peekable();
    // An unknown caller is refused like one without credentials.
    let refused = of_caller.peek().is_none();
    match of_caller.find(|one| one.target == target || one.status == 401) {
        Some(one) => {
            tokio::time::sleep(Duration::from_secs_f64(one.seconds / SPEED)).await;
            reply(one.status, without(&one.body, hidden))
        }
        None if refused => {
            tokio::time::sleep(Duration::from_secs_f64(3.0 / SPEED)).await;
            reply(401, String::new())
        }
        None => {
            let path = target.split("path=").nth(1).unwrap_or_default();
            let of_root = |one: &&Recorded| {
                let mut headers = one.headers.iter();
                is_same(one) && headers.any(|(_, value)| value.contains("PVE:root@pam:"))
            };
            let body = match recorded.iter().find(of_root) {
                Some(_) if target.contains("/cluster/resources") => all_guests(&list),
                Some(one) => one.body.replace("/vms/101", path),
                None => {
                    // If there is no recorded request for this path, the list of all paths contains it.
                    let is_list = |one: &&Recorded| one.target.ends_with("/access/permissions");
                    let list = recorded.iter().filter(is_same).find(is_list);
                    let list = list.and_then(|one| serde_json::from_str::<Value>(&one.body).ok());
                    let rights = list.and_then(|list| list["data"].get(path).cloned());
                    json!({"data": {path: rights.unwrap_or(json!({}))}}).to_string()
                }
            };
            reply(200, without(&body, hidden))
        }
    }
}

/// The answer for a user without permissions on the VM `hidden`.
fn without(body: &str, hidden: Option<&str>) -> String {
    let (Some(id), Ok(mut answer)) = (hidden, serde_json::from_str::<Value>(body)) else {
        return body.to_owned();
    };
    if let Some(guests) = answer["data"].as_array_mut() {
        let number = id.parse::<u64>().ok();
        guests.retain(|guest| guest["vmid"].as_u64() != number);
    } else if let Some(privileges) = answer["data"].get_mut(format!("/vms/{id}")) {
        *privileges = json!({});
    }
    answer.to_string()
}

/// All guests of the cluster, as root@pam gets them from `cluster/resources`.
fn all_guests(list: &Path) -> String {
    let text = fs::read_to_string(list).unwrap_or_default();
    let list: Value = serde_json::from_str(&text).unwrap_or_default();
    let ids = list["ids"].as_object().into_iter().flatten();
    let guests = ids.map(|(id, guest)| {
        let kind = &guest["type"];
        json!({"id": format!("{}/{id}", kind.as_str().unwrap_or_default()), "type": kind, "vmid": id.parse::<u32>().ok()})
    });
    json!({"data": guests.collect::<Vec<_>>()}).to_string()
}

/// A new ticket for a login with a ticket as the password, if the ticket belongs to the user of the login.
fn renewed(recorded: &[Recorded], form: &str) -> Option<String> {
    let form = reqwest::Url::parse(&format!("http://localhost/?{form}")).ok()?;
    let fields: BTreeMap<_, _> = form.query_pairs().collect();
    let (user, ticket) = (fields.get("username")?, fields.get("password")?);
    let is_known = |one: &Recorded| {
        let mut headers = one.headers.iter();
        one.status == 200
            && headers.any(|(_, value)| {
                let begin = value.trim_start_matches("PVEAuthCookie=").trim_end_matches('…');
                ticket.starts_with(begin) && ticket.split(':').nth(1) == Some(&**user)
            })
    };
    recorded.iter().any(is_known).then(|| format!("{ticket}renewed"))
}

/// Whether `request` has the header with the recorded part of its value.
fn has(request: &Request<Incoming>, name: &str, value: &str) -> bool {
    let given = request.headers().get(name).and_then(|given| given.to_str().ok());
    given.is_some_and(|given| {
        // pvedaemon also accepts an encoded value (`pve-http-server`, `Formatter.pm`: `extract_auth_value`).
        let decoded = percent_decode_str(given).decode_utf8_lossy();
        let is_it = |given: &str| match value.strip_suffix('…') {
            Some(begin) => given.starts_with(begin),
            None => given == value,
        };
        is_it(given) || is_it(&decoded)
    })
}

/// Parses a recording, if it is a GET request with credentials to pvedaemon itself.
fn parse(text: &str) -> Option<Recorded> {
    let (asked, answered) = text.split_once("\n---\n")?;
    let mut lines = asked.lines();
    let target = lines.next()?.strip_prefix("GET http://127.0.0.1:85")?.to_owned();
    let headers: Vec<(String, String)> = lines
        .filter_map(|line| line.split_once(": "))
        .map(|(name, value)| (name.to_lowercase(), value.to_owned()))
        .collect();
    let (answered, end) = answered.rsplit_once("--- status ")?;
    let (status, seconds) = end.trim().strip_suffix(" s")?.split_once(" after ")?;
    let (_, body) = answered.split_once("\n\n")?;
    (!headers.is_empty()).then(|| Recorded {
        target,
        headers,
        status: status.parse().unwrap_or(500),
        body: body.trim_end().to_owned(),
        seconds: seconds.parse().unwrap_or(0.0),
    })
}
