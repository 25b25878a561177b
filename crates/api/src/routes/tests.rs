//! The routes that join the parts of several nodes, with stand-ins for those nodes and for pvedaemon.

use std::collections::BTreeSet;
use std::future::ready;
use std::path::Path;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes};
use http_body_util::BodyExt;
use hyper::StatusCode;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::UnixListener;

use crate::access::{Access, PveDaemon};
use crate::context::ServerContext;
use crate::route::{Needs, Route};
use crate::router::{SocketPeer, router};
use crate::server::{Sources, StateFeed};
use crate::{PeerRequest, Peers, Pending, peers};
use vm_autoscale_history::{FILE, Reader, Recorder, Sample, Total};
use vm_autoscale_host::clock;
use vm_autoscale_model::{Mib, Moment, NodeName, VmId, Zone};
use vm_autoscale_record::State;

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
    recorder.stop(begin + HOUR, Mib(512), &Zone::default()).await;
}

/// VM 101 was on pve2 before, never on pve3, and pve4 is offline. pve3 has VM 104, which is not managed.
struct Others(PathBuf);

impl Peers for Others {
    fn names(&self) -> Pending<Vec<NodeName>> {
        let names = ["pve2", "pve3", "pve4"].map(|name| name.parse().unwrap());
        Box::pin(ready(Ok(names.to_vec())))
    }

    fn guests(&self) -> Pending<BTreeSet<VmId>> {
        Box::pin(ready(Ok([101, 102, 103].map(vm).into())))
    }

    fn node_of(&self, id: VmId) -> Pending<Option<NodeName>> {
        Box::pin(ready(Ok((id == vm(104)).then(|| "pve3".parse().unwrap()))))
    }

    fn send_request(&self, node: NodeName, request: PeerRequest) -> Pending<(StatusCode, Bytes)> {
        if request.path.contains("/104/") {
            let answer = json!({ "data": [node, request.method.as_str(), request.path] });
            return Box::pin(ready(Ok((StatusCode::OK, answer.to_string().into()))));
        }
        assert!(peers::is_part(&request.headers), "it does not ask others again");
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
            (_, "101/ledger") => ledger(&[(101, Some("0.25"))]),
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
async fn moved() -> ([TempDir; 2], Router) {
    let [here, there] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    record(there.path(), BEGIN, 1.0).await;
    record(here.path(), BEGIN + HOUR, 2.0).await;
    let socket = here.path().join("pvedaemon.sock");
    tokio::spawn(pvedaemon(UnixListener::bind(&socket).unwrap()));
    let lines = [(101, Some("1.50")), (102, Some("0.07")), (103, None)];
    // A paused clock would skip to the time limit of each request to the socket.
    tokio::time::resume();
    let sources = Sources {
        node: "pve1".parse().unwrap(),
        access: Access::new(PveDaemon::new(Some(socket))),
        data: here.path().to_owned(),
        last_read: vm_autoscale_history::LastRead::default(),
        hooks: tokio::sync::watch::Sender::default().subscribe(),
        peers: Arc::new(Others(there.path().to_owned())),
        report: Box::new(move |_, _| Box::pin(ready(Ok(ledger(&lines))))),
    };
    let state = include_str!("../../../../tests/data/fuzz/state/state");
    let mut state: State = serde_json::from_str(state).unwrap();
    state.vms.clear();
    let (shared, _) = ServerContext::new(sources, &StateFeed::new(Some(state.into())));
    ([here, there], router(shared))
}

/// A ledger of a later version, with a line for each guest and cost.
fn ledger(lines: &[(u32, Option<&str>)]) -> Value {
    let line = |(vmid, cost): &(u32, Option<&str>)| {
        json!({
            "node": "pve1", "vmid": vmid, "kind": "qemu", "name": "web", "plan": "default", "later": true,
            "from": "2026-12-01", "to": "2026-12-01",
            "core_seconds": 0.5, "mib_seconds": 20, "seconds": 5, "unseen": 1, "cost": cost,
        })
    };
    let lines = Vec::from_iter(lines.iter().map(line));
    json!({"node": "pve1", "from": "2026-12-01", "to": "2026-12-31", "zone": "UTC", "lines": lines, "total": Total::default()})
}

/// Lets each user see the node and all guests except 103.
async fn pvedaemon(listener: UnixListener) {
    let answer = |request: hyper::Request<Incoming>| {
        let data = match request.uri().query().unwrap().strip_prefix("path=") {
            None => json!([{"vmid": 101}, {"vmid": 102}]),
            Some(path @ "/vms/103") => json!({path: {}}),
            Some(path) => json!({path: {"VM.Audit": 1, "Sys.Audit": 1}}),
        };
        std::future::ready(hyper::Response::builder().body(json!({ "data": data }).to_string()))
    };
    while let Ok((stream, _)) = listener.accept().await {
        tokio::spawn(
            http1::Builder::new().serve_connection(TokioIo::new(stream), service_fn(answer)),
        );
    }
}

/// The body of the response to a user's GET of `path`. `hop` says which agent has passed the request on.
async fn get(router: &Router, path: &str, hop: Option<&str>) -> Value {
    let mut request = hyper::Request::get(format!("/api/v1/{path}"))
        .header("authorization", "PVEAPIToken=alice@pve!x=1")
        .extension(SocketPeer { is_root: false });
    if let Some(hop) = hop {
        request = request.header("x-vm-autoscale-hop", hop);
    }
    let response =
        TowerToHyperService::new(router.clone()).call(request.body(Body::empty()).unwrap());
    let body = response.await.unwrap().collect().await.unwrap();
    serde_json::from_slice(&body.to_bytes()).unwrap()
}

#[tokio::test(start_paused = true)]
async fn the_samples_of_a_moved_vm_come_from_each_node_and_a_missing_node_is_named() {
    let (_directories, router) = moved().await;
    let ask = async |id: u32, hop: Option<&str>| {
        let [from, to] = [BEGIN, BEGIN + HOUR * 2].map(|time| time.rfc3339());
        let path = format!("guests/qemu/{id}/history?from={from}&to={to}&step=60");
        get(&router, &path, hop).await
    };
    let whole = ask(101, Some("whole")).await["data"].take();
    let needs = &whole["cpu"]["need"];
    let ends = [0, 59, 60, 119].map(|index| needs[index].as_f64());
    assert_eq!(ends, [1.0, 1.0, 2.0, 2.0].map(Some), "{whole}");
    assert_eq!(whole["cpu"]["unknown"][0], 0);
    let missing = json!([{"node": "pve4", "why": "the node is offline"}]);
    assert_eq!(whole["missing"], missing);
    let part = ask(101, Some("part")).await["data"].take();
    assert!(part["cpu"]["need"][0].is_null() && part["missing"].is_null());
    let unknown = ask(102, None).await["message"].to_string();
    assert!(unknown.contains("pve4 does not answer"), "{unknown}");
    assert_eq!(ask(102, Some("part")).await["code"], "not-found");
}

#[tokio::test(start_paused = true)]
async fn the_trends_and_events_of_a_moved_vm_are_those_of_all_nodes() {
    let (_directories, router) = moved().await;
    let trends = &get(&router, "guests/qemu/101/trends", None).await["data"];
    // An hour with one core, and an hour with two.
    assert_eq!(trends["months"][0]["cpu"]["need"], 1.5, "{trends}");
    assert_eq!(trends["missing"][0]["node"], "pve4");

    let events = get(&router, "guests/qemu/101/events?last=5", None).await;
    assert_eq!(events["data"], json!([{"at": BEGIN, "node": "pve2"}]));
    assert_eq!(events["missing"][0]["node"], "pve4");
}

#[tokio::test(start_paused = true)]
async fn the_total_of_a_ledger_has_the_other_nodes_and_does_not_reveal_hidden_vms() {
    let (_directories, router) = moved().await;
    let own = &get(&router, "ledger", None).await["data"];
    let total =
        json!({"core_seconds": 1.0, "mib_seconds": 40, "seconds": 10, "unseen": 2, "cost": "1.57"});
    assert_eq!((&own["total"], &own["zone"]), (&total, &json!("UTC")));

    let joined = &get(&router, "guests/qemu/101/ledger", None).await["data"];
    assert_eq!(joined["total"]["cost"], "2.07", "{joined}");
    assert_eq!(joined["lines"][0]["later"], true);
    let csv = get(&router, "guests/qemu/101/ledger.csv", None).await;
    assert_eq!(csv["code"], "unavailable");
}

#[tokio::test(start_paused = true)]
async fn a_request_for_an_unmanaged_guest_goes_to_its_node_but_no_further() {
    let (_directories, router) = moved().await;
    let answer = get(&router, "guests/qemu/104/doctor", None).await;
    assert_eq!(answer["data"], json!(["pve3", "GET", "/api/v1/guests/qemu/104/doctor"]));
    let passed_on = get(&router, "guests/qemu/104/hints", Some("whole")).await;
    assert_eq!(passed_on["code"], "not-found", "{passed_on}");
}

#[test]
fn each_route_has_a_summary_and_that_of_a_guest_needs_a_privilege_on_the_guest() {
    for Route { spec, .. } in super::ROUTES.iter() {
        assert!(!spec.summary.is_empty(), "{}", spec.path);
        let is_on_guest = matches!(spec.needs, Needs::Guest(_) | Needs::Resize);
        assert_eq!(is_on_guest, spec.path.contains("{vmid}"), "{}", spec.path);
    }
}
