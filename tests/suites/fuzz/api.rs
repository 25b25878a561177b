//! The agent's socket, with a state, a hook, a daemon that refuses every command, and another node that answers with the
//! body of the request. An input is
//! `METHOD PATH`, header lines, an empty line and the body. The target adds the framing, which
//! hyper parses, so that no request waits for missing bytes.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::hint::black_box;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hyper::StatusCode;
use hyper::body::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc::Receiver;
use tokio::time::timeout;
use vm_autoscale_api::access::{Access, PveDaemon};
use vm_autoscale_api::{
    ApiProblem, PeerRequest, Peers, Pending, ProblemCode, Request, Server, Sources, StateFeed,
};
use vm_autoscale_model::{Amount, Cores, Hook, NodeName, VmId};
use vm_autoscale_record::State;

use super::Root;

/// The time limit for the server: pvedaemon is not there, and commands are refused at once.
const WITHIN: Duration = Duration::from_secs(5);
const STATE: &[u8] = include_bytes!("../../data/fuzz/state/state");

thread_local! {
    /// One server for all requests, so that a million of them take minutes.
    static AGENT: RefCell<Agent> = RefCell::new(Agent::start());
}

/// Sends the request, and fails unless it is answered or the connection is closed.
pub(super) fn ask(data: &[u8]) {
    AGENT.with_borrow_mut(|agent| agent.ask(data));
}

/// The other node, with its next answer.
#[derive(Default)]
struct Peer(Mutex<Bytes>);

impl Peers for Peer {
    fn names(&self) -> Pending<Vec<NodeName>> {
        Box::pin(ready(Ok(vec!["pve2".parse().expect("a name")])))
    }

    fn guests(&self) -> Pending<BTreeSet<VmId>> {
        ().guests()
    }

    fn send_request(&self, _: NodeName, _: PeerRequest) -> Pending<(StatusCode, Bytes)> {
        let answer = self.0.lock().expect("no thread panics").clone();
        Box::pin(ready(Ok((StatusCode::OK, answer))))
    }
}

struct Agent {
    peer: Arc<Peer>,
    _server: Server,
    _feed: StateFeed,
    requests: Receiver<Request>,
    socket: PathBuf,
    runtime: Runtime,
    _root: Root,
}

impl Agent {
    fn start() -> Self {
        let root = Root::new();
        root.put(&root.layout.state_file(), STATE);
        let state = State::read(&root.layout.state_file()).expect("a state that an agent wrote");
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("a runtime");
        let secret = root.layout.root().join("secret");
        root.put(&secret, b"It's a Secret to Everybody");
        let hook = Hook {
            secret_file: secret,
            vm: VmId::try_from(101).expect("101 is a VMID"),
            at_least: vec![Amount::Cpu(Cores::whole(4))],
            lasts: Duration::from_secs(600),
        };
        let hooks = BTreeMap::from([("build".to_owned(), hook)]);
        let peer = Arc::new(Peer::default());
        let sources = Sources {
            node: state.node.clone(),
            access: Access::new(PveDaemon::new(Some(root.layout.root().join("nobody")))),
            data: root.layout.data_dir(),
            last_read: vm_autoscale_history::LastRead::default(),
            hooks: tokio::sync::watch::Sender::new(hooks).subscribe(),
            peers: peer.clone(),
            report: Box::new(move |_, _| Box::pin(ready(Err(refused())))),
        };
        let feed = StateFeed::new(Some(Arc::new(state)));
        let socket = root.layout.api_socket();
        let opened = runtime.block_on(async { Server::open(&socket, sources, &feed) });
        let (server, requests) = opened.expect("a socket");
        Self { peer, _server: server, _feed: feed, requests, socket, runtime, _root: root }
    }

    fn ask(&mut self, data: &[u8]) {
        *self.peer.0.lock().expect("no thread panics") = Bytes::copy_from_slice(parts(data).1);
        let (requests, socket) = (&mut self.requests, &self.socket);
        let daemon = async {
            while let Some(request) = requests.recv().await {
                black_box(serde_json::to_string(&request.command)).expect("it can be recorded");
                let _ = request.reply.send(Err(refused()));
            }
        };
        let client = async {
            let mut stream = UnixStream::connect(socket).await.expect("the server listens");
            // The server may answer and close before it has read all.
            let _ = stream.write_all(&request(data)).await;
            let mut begin = [0; 7];
            let answered = timeout(WITHIN, stream.read_exact(&mut begin)).await;
            if answered.expect("the server answers or closes").is_ok() {
                assert_eq!(&begin, b"HTTP/1.");
            }
        };
        self.runtime.block_on(async {
            tokio::select! {
                () = client => {}
                () = daemon => {}
            }
        });
    }
}

fn refused() -> ApiProblem {
    ApiProblem::new(ProblemCode::Conflict, "refused")
}

/// The head and the body of an input.
fn parts(data: &[u8]) -> (&[u8], &[u8]) {
    let end = data.windows(2).position(|pair| pair == b"\n\n");
    let (head, body) = data.split_at(end.unwrap_or(data.len()));
    (head, body.get(2..).unwrap_or_default())
}

fn request(data: &[u8]) -> Vec<u8> {
    let (head, body) = parts(data);
    let mut lines = head.split(|byte| *byte == b'\n');
    let first = lines.next().unwrap_or_default();
    let (method, path) = match first.iter().position(|byte| *byte == b' ') {
        Some(at) => (&first[..at], &first[at + 1..]),
        None => (&b"GET"[..], first),
    };
    let length = format!("Host: localhost\r\nContent-Length: {}\r\n", body.len());
    let mut request = [method, b" /api/v1/", path, b" HTTP/1.1\r\n", length.as_bytes()].concat();
    let framing = ["transfer-encoding", "content-length", "expect"];
    for line in lines {
        let text = String::from_utf8_lossy(line).to_lowercase();
        if !framing.iter().any(|name| text.contains(name)) {
            request.extend([line, b"\r\n"].concat());
        }
    }
    [&request[..], b"\r\n", body].concat()
}
