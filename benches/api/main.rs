//! The cost of API responses with 200 VMs, as multiples of the cheapest response in the same run.
//!
//! `cargo bench --workspace --features tls --bench api`. Each request on the socket has its own connection, as from the command line
//! and from the process of the web page. The last line is for a browser, which keeps its connection to the page. The
//! goals: half of the responses within 1 ms and 99 % within 10 ms, also through the page; metrics within 5 ms, with at
//! most 25 series for each VM.

#![allow(clippy::expect_used, reason = "a figure that cannot be taken ends the benchmark")]

use std::future::ready;
use std::io::{Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use vm_autoscale_api::access::{Access, PveDaemon};
use vm_autoscale_api::{ApiProblem, ProblemCode, Server, Sources, StateFeed};
use vm_autoscale_history::{FILE, Recorder, Sample};
use vm_autoscale_host::clock;
use vm_autoscale_model::{Mib, VmId, Zone};
use vm_autoscale_record::State;

#[cfg(feature = "tls")]
mod page;

const VMS: u32 = 200;
/// The number of requests for each line of the output.
const REQUESTS: usize = 2000;
/// A state file that an agent wrote.
const STATE: &str = include_str!("../../tests/data/fuzz/state/state");
/// Events that an agent wrote.
const EVENTS: &str = include_str!("../../tests/data/fuzz/history/events");
/// A ticket. The simulated pvedaemon grants its owner all permissions.
const TICKET: &str = "X-Forwarded-For: 203.0.113.9\r\nCookie: PVEAuthCookie=PVE:a@pve:6B0E1F5E::c2ln\r\n\
    Origin: https://localhost\r\nContent-Type: application/json\r\n";

fn main() {
    let dir = tempfile::tempdir().expect("a directory");
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("a runtime");
    write_samples(&runtime, dir.path());
    write_events(dir.path());
    grant_all(&dir.path().join("pvedaemon"));
    let socket = dir.path().join("api.sock");
    let feed = StateFeed::new(Some(Arc::new(state(dir.path()))));
    let refused = || ApiProblem::new(ProblemCode::Conflict, "refused");
    let sources = Sources {
        node: "pve1".parse().expect("a node's name"),
        access: Access::new(PveDaemon::new(Some(dir.path().join("pvedaemon")))),
        data: dir.path().to_owned(),
        last_read: vm_autoscale_history::LastRead::default(),
        hooks: tokio::sync::watch::Sender::default().subscribe(),
        peers: Arc::new(()),
        report: Box::new(move |_, _| Box::pin(ready(Err(refused())))),
    };
    let _within = runtime.enter();
    let (_server, mut commands) = Server::open(&socket, sources, &feed).expect("a socket");
    runtime.spawn(async move {
        while let Some(command) = commands.recv().await {
            let _ = command.reply.send(Err(refused()));
        }
    });

    println!("{:>28} {:>9} {:>9} {:>7} {:>9}", "", "50 %", "99 %", "times", "KiB");
    let mut cheapest = None;
    let mut measure = |name: &str, ask: &mut dyn FnMut() -> usize| {
        let (mut times, mut size) = (Vec::new(), 0);
        for _ in 0..REQUESTS {
            let began = Instant::now();
            size = ask();
            times.push(began.elapsed());
        }
        times.sort_unstable();
        let (half, most) = (times[REQUESTS / 2], times[REQUESTS * 99 / 100]);
        let times = half.as_secs_f64() / cheapest.get_or_insert(half).as_secs_f64();
        println!("{name:>28} {half:>9.1?} {most:>9.1?} {times:>7.1} {:>9.1}", size as f64 / 1024.0);
    };
    for (name, request, headers) in [
        ("health", "GET health", ""),
        ("one VM", "GET guests/qemu/1100", ""),
        ("all VMs", "GET guests", ""),
        ("the state", "GET node", ""),
        ("metrics", "GET metrics", ""),
        ("a day of samples", "GET guests/qemu/1100/history", ""),
        ("events of one VM", "GET guests/qemu/1100/events", ""),
        ("events of all VMs", "GET events", ""),
        ("one VM, with a ticket", "GET guests/qemu/1100", TICKET),
        ("all VMs, with a ticket", "GET guests", TICKET),
        ("a command, rights asked anew", "POST guests/qemu/1100/apply", TICKET),
    ] {
        measure(name, &mut || ask(&socket, request, headers).len());
    }
    #[cfg(feature = "tls")]
    {
        let mut page = page::Connection::open(dir.path(), &socket);
        let cookie = "Cookie: PVEAuthCookie=PVE:a@pve:6B0E1F5E::c2ln";
        measure("all VMs, through the page", &mut || page.ask("guests", cookie).len());
    }
    let metrics = ask(&socket, "GET metrics", "");
    let series = metrics.lines().filter(|line| line.contains("id=\"qemu/1100\""));
    println!("series of a VM: {}", series.count());
}

/// Sends a request and returns the whole response, which must not be a server error.
fn ask(socket: &Path, request: &str, headers: &str) -> String {
    let (method, path) = request.split_once(' ').expect("a method and a path");
    let mut stream = UnixStream::connect(socket).expect("the server listens");
    let head = format!(
        "{method} /api/v1/{path} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n{headers}\r\n"
    );
    stream.write_all(head.as_bytes()).expect("the server reads");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("the server answers");
    // A command is refused after its rights were checked.
    let status = answer.get(9..12);
    assert!(matches!(status, Some("200" | "409" | "429")), "{request}: {answer}");
    answer
}

/// The state of a node with 200 VMs, which are copies of the VM in [`STATE`].
fn state(dir: &Path) -> State {
    let mut state: Value = serde_json::from_str(STATE).expect("JSON");
    let one = state["vms"][0].clone();
    let vm = |id| {
        let mut vm = one.clone();
        vm["vmid"] = json!(id);
        vm
    };
    state["at"] = json!(clock::now());
    state["vms"] = (1000..1000 + VMS).map(vm).collect();
    let path = dir.join("state.json");
    std::fs::write(&path, state.to_string()).expect("a file");
    State::read(&path).expect("a state")
}

/// Writes one day of samples of one VM.
fn write_samples(runtime: &tokio::runtime::Runtime, dir: &Path) {
    let vm: VmId = 1100_u32.try_into().expect("a VMID");
    let sample = Sample::from_amounts(vm, Some([1.5, 2.0]), Some([2000.0, 2400.0]), 0.0);
    let begin = clock::now() - Duration::from_secs(86_400);
    // The samples are written by the hour, because only a limited number of minutes can wait for the writing thread.
    for hour in 0..24 {
        let mut recorder = Recorder::start(dir.join(FILE)).expect("a thread");
        for minute in 0..55 {
            let at = begin + Duration::from_secs(hour * 3600 + minute * 60);
            recorder.record(
                at,
                std::slice::from_ref(&sample),
                Duration::from_secs(90),
                Mib::gib(1),
            );
        }
        runtime.block_on(recorder.stop(clock::now(), Mib::gib(1), &Zone::default()));
    }
}

/// Writes as many events as the agent keeps: two full files with changes of all VMs.
fn write_events(dir: &Path) {
    let mut events = EVENTS.lines();
    let change = events.find(|line| line.contains("\"changed\""));
    let change = change.expect("a change");
    for file in ["history.1.jsonl", "history.jsonl"] {
        let of = |n| change.replace("\"id\":101", &format!("\"id\":{}", 1000 + n % VMS)) + "\n";
        let lines: String = (0..20_000).map(of).collect();
        std::fs::write(dir.join(file), lines).expect("a file");
    }
}

/// Answers every query for permissions as pvedaemon does for a user with all permissions.
fn grant_all(socket: &Path) {
    let listener = UnixListener::bind(socket).expect("a socket");
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut request = [0; 4096];
            let length = stream.read(&mut request).unwrap_or(0);
            let request = String::from_utf8_lossy(&request[..length]);
            let path = request.split("path=").nth(1).and_then(|rest| rest.split(' ').next());
            let rights = json!({"VM.Audit": 1, "VM.Config.CPU": 1, "VM.Config.Memory": 1});
            let data = match path {
                Some(path) => json!({path: rights}),
                // The list of all VMs.
                None => (1000..1000 + VMS).map(|vm| json!({"vmid": vm})).collect(),
            };
            let body = json!({ "data": data }).to_string();
            let head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n", body.len());
            // The server may have closed the connection.
            let _ = stream.write_all((head + &body).as_bytes());
        }
    });
}
