use std::future::ready;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hyper::Request;
use hyper::body::Bytes;
use tempfile::TempDir;

use super::*;
use crate::access::{Access, Credential, PveDaemon};
use crate::{PeerRequest, Peers, Pending, Sources, StateFeed};
use vm_autoscale_history::{FILE, Recorder, Sample};
use vm_autoscale_host::clock;
use vm_autoscale_model::{Mib, Zone};

const BEGIN: Moment = Moment::from_millis(29_000_000 * 60_000);
const HOUR: Duration = Duration::from_secs(3600);
const MINUTE: Duration = Duration::from_secs(60);

fn vm(id: u32) -> VmId {
    id.try_into().unwrap()
}

/// Records VM 101 in `directory` for an hour from `begin` on.
async fn record(directory: &Path, begin: Moment, need: f64) {
    let mut recorder = Recorder::start(directory.join(FILE)).unwrap();
    let sample = Sample::from_amounts(vm(101), Some([need, 4.0]), None, 0.0);
    for minute in 0..=60 {
        let samples = std::slice::from_ref(&sample);
        recorder.record(begin + MINUTE * minute, samples, MINUTE, Mib(512));
    }
    recorder
        .stop(begin + HOUR, Mib(512), &Zone::default())
        .await;
}

/// The VM was on pve2 before, never on pve3, and pve4 is offline.
struct Others(PathBuf);

impl Peers for Others {
    fn names(&self) -> Pending<Vec<NodeName>> {
        let names = ["pve2", "pve3", "pve4"].map(|name| name.parse().unwrap());
        Box::pin(ready(Ok(names.to_vec())))
    }

    fn send_request(&self, node: NodeName, request: PeerRequest) -> Pending<(StatusCode, Bytes)> {
        assert!(is_part(&request.headers), "it does not ask others again");
        let reader = Reader::open(&self.0.join(FILE)).unwrap();
        let path = request.path.strip_prefix("/api/v1/guests/qemu/").unwrap();
        let path = path.split('?').next().unwrap();
        let data = match (node.as_str(), path) {
            ("pve4", _) => return Box::pin(ready(Err("the node is offline".to_owned()))),
            ("pve2", "101/history") => {
                let series = reader.series(vm(101), BEGIN, BEGIN + HOUR * 2, Some(MINUTE));
                json!(series.unwrap())
            }
            ("pve2", "101/trends") => {
                json!(reader.trend_samples(vm(101), None, clock::now()).unwrap())
            }
            ("pve2", "101/events") => json!([{"at": BEGIN, "node": "pve2"}]),
            (_, "101/events") => json!([]),
            _ => {
                let unknown = (StatusCode::NOT_FOUND, Bytes::from("{}"));
                return Box::pin(ready(Ok(unknown)));
            }
        };
        let answer = json!({ "data": data }).to_string();
        Box::pin(ready(Ok((StatusCode::OK, Bytes::from(answer)))))
    }
}

/// VM 101 has been on this node for an hour, after an hour on pve2.
async fn moved() -> ([TempDir; 2], ServerContext) {
    let [here, there] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    record(there.path(), BEGIN, 1.0).await;
    record(here.path(), BEGIN + HOUR, 2.0).await;
    let refused = || ApiProblem::new(ProblemCode::Failed, "no report");
    let sources = Sources {
        node: "pve1".parse().unwrap(),
        access: Access::new(PveDaemon::new(None)),
        data: here.path().to_owned(),
        last_read: vm_autoscale_history::LastRead::default(),
        hooks: tokio::sync::watch::Sender::default().subscribe(),
        peers: Arc::new(Others(there.path().to_owned())),
        report: Box::new(move |_, _| Box::pin(ready(Err(refused())))),
    };
    let (shared, _) = ServerContext::new(sources, &StateFeed::default());
    ([here, there], shared)
}

/// A user, and the head of a request for `route` of the VM `id`. `hop` says which agent has passed it on.
fn asked(id: u32, route: &str, hop: Option<&str>) -> (Caller, Parts) {
    let token = Credential::Token("alice@pve!x=1".to_owned());
    let mut request = Request::get(format!("/api/v1/guests/qemu/{id}/{route}"));
    if let Some(hop) = hop {
        request = request.header("x-vm-autoscale-hop", hop);
    }
    let (head, ()) = request.body(()).unwrap().into_parts();
    (Caller::User(token, "192.0.2.1".to_owned()), head)
}

fn json_in(answered: Result<ApiResponse, ApiProblem>) -> Result<Value, ApiProblem> {
    match answered? {
        ApiResponse::Json(_, body) => Ok(take_data(&mut serde_json::from_slice(&body).unwrap())),
        _ => panic!("no JSON"),
    }
}

#[tokio::test(start_paused = true)]
async fn the_samples_of_a_moved_vm_come_from_each_node_and_a_missing_node_is_named() {
    let (_directories, shared) = moved().await;
    let ask = async |id: u32, hop: Option<&str>| {
        let (caller, head) = asked(id, "history", hop);
        let range = Range {
            from: BEGIN,
            to: BEGIN + HOUR * 2,
            step: Some(MINUTE),
        };
        json_in(shared.all_samples(&caller, &head, vm(id), range).await)
    };
    let whole = ask(101, Some("whole")).await.unwrap();
    let needs = &whole["cpu"]["need"];
    let ends = [0, 59, 60, 119].map(|index| needs[index].as_f64());
    assert_eq!(ends, [1.0, 1.0, 2.0, 2.0].map(Some), "{whole}");
    assert_eq!(whole["cpu"]["unknown"][0], 0);
    let missing = json!([{"node": "pve4", "why": "the node is offline"}]);
    assert_eq!(whole["missing"], missing);
    let part = ask(101, Some("part")).await.unwrap();
    assert!(part["cpu"]["need"][0].is_null() && part["missing"].is_null());
    let unknown = ask(102, None).await.unwrap_err();
    assert!(
        unknown.message.contains("pve4 does not answer"),
        "{unknown}"
    );
    let unknown = ask(102, Some("part")).await.unwrap_err();
    assert_eq!(unknown.code, ProblemCode::NotFound);
}

#[tokio::test(start_paused = true)]
async fn the_trends_and_events_of_a_moved_vm_are_those_of_all_nodes() {
    let (_directories, shared) = moved().await;
    let (caller, head) = asked(101, "trends", None);
    let trends = json_in(shared.trends(&caller, &head, vm(101)).await).unwrap();
    // An hour with one core, and an hour with two.
    assert_eq!(trends["months"][0]["cpu"]["need"], 1.5, "{trends}");
    assert_eq!(trends["missing"][0]["node"], "pve4");

    let (caller, head) = asked(101, "events?last=5", None);
    let events = shared.events(&caller, &head, vm(101), None).await;
    let Ok(ApiResponse::Partial(events, missing)) = events else {
        panic!("no node is missing");
    };
    assert_eq!((events.len(), &events[0]["node"]), (1, &json!("pve2")));
    assert_eq!(missing[0].node.as_str(), "pve4");
}
