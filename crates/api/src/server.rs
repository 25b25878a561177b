//! The server of the API: accepts connections, identifies the peer, reads a request of limited size, and sends the
//! response. It runs in parallel to the ticks.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs;
use std::io;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use hyper::body::Incoming;
use hyper::header::CONTENT_TYPE;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use nix::unistd::{Group, Uid, geteuid};
use serde_json::Value;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::answer::{ApiProblem, CommandResult};
use super::caller::CallerRights;
use super::context::ServerContext;
use super::peers::Peers;
use super::response::EVENT_STREAM;
use super::router::{SocketPeer, router};
use crate::access::Access;
use vm_autoscale_history::LastRead;
use vm_autoscale_model::{Actor, Command, Hook, NodeName, RequestKey};
use vm_autoscale_record::State;

/// The largest number of connections. Further ones get the status 503 at once.
const CONNECTIONS: usize = 64;
/// The largest size of the request line and the headers, in bytes.
const HEADER_MAX: usize = 16 << 10;
/// The time limit for receiving the headers.
const HEADER_WITHIN: Duration = Duration::from_secs(5);
/// The time limit for a connection: the headers, the body (10 s), the outcome of a command (60 s), and 5 s for a slow
/// reader.
const CONNECTION_WITHIN: Duration = Duration::from_secs(80);
/// The user and the group of `vm-autoscale-web.service`. The group's members may connect, but their requests need a
/// credential.
pub const WEB_USER: &str = "vm-autoscale-web";
/// The response to a connection above the limit.
const FULL: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\ncontent-type: application/json\r\nconnection: close\r\n\
content-length: 67\r\n\r\n{\"message\":\"too many connections, try again\",\"code\":\"unavailable\"}\n";

/// A command for the daemon, with the channel for its response.
#[derive(Debug)]
pub struct Request {
    /// The number of the request, unique on the node.
    pub id: u64,
    pub command: Command,
    pub by: Actor,
    /// The rights of the sender that the daemon checks itself.
    pub rights: CallerRights,
    /// The key of a request for a hint, if it has one. A copy of the request has no effect.
    pub key: Option<RequestKey>,
    /// The channel for the response. The caller may have disconnected.
    pub reply: oneshot::Sender<Result<CommandResult, ApiProblem>>,
}

/// The sender of the state that the API shows; `None` before the first decision.
pub type StateFeed = watch::Sender<Option<Arc<State>>>;

/// The listening socket. Dropping it ends the service and removes the socket.
#[derive(Debug)]
pub struct Server {
    path: PathBuf,
    accepting: JoinHandle<()>,
}

/// The data sources of the API besides the state.
pub struct Sources {
    pub node: NodeName,
    pub access: Access,
    /// The directory of events and samples.
    pub data: PathBuf,
    /// Notes each request for samples.
    pub last_read: LastRead,
    /// The hooks of the configuration by name.
    pub hooks: watch::Receiver<BTreeMap<String, Hook>>,
    /// The agents of the other nodes.
    pub peers: Arc<dyn Peers>,
    /// Runs a read-only command of the program, with its arguments and its standard input, and returns the JSON that
    /// the command prints.
    pub report: Box<dyn Fn(Vec<String>, String) -> ReportFuture + Send + Sync>,
}

/// JSON, or the reason why there is none: [`ProblemCode::Failed`](super::ProblemCode) if the command itself reported
/// it.
pub type ReportFuture = Pin<Box<dyn Future<Output = Result<Value, ApiProblem>> + Send>>;

impl Server {
    /// Listens on the socket `path` and replaces one that an earlier process left. The caller must hold the lock of the
    /// node. Also returns the receiver of the requested commands.
    pub fn open(
        path: &Path,
        sources: Sources,
        state: &StateFeed,
    ) -> io::Result<(Self, mpsc::Receiver<Request>)> {
        let listener = listen(path)?;
        let (shared, requests) = ServerContext::new(sources, state);
        let server = Self {
            path: path.to_owned(),
            accepting: tokio::spawn(accept(listener, router(shared))),
        };
        Ok((server, requests))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.accepting.abort();
        // If the socket cannot be removed, the next start replaces it.
        let _ = fs::remove_file(&self.path);
    }
}

/// Listens on the socket `path`. Root and the members of the group `vm-autoscale-web` may connect. The socket gets its
/// mode before its final name.
pub fn listen(path: &Path) -> io::Result<UnixListener> {
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)?;
    }
    let new = path.with_extension("new");
    match fs::remove_file(&new) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
        _ => {}
    }
    let listener = UnixListener::bind(&new)?;
    fs::set_permissions(&new, fs::Permissions::from_mode(0o660))?;
    if let Ok(Some(group)) = Group::from_name(WEB_USER)
        && let Some(directory) = path.parent()
    {
        for path in [directory, &new] {
            chown(path, None, Some(group.gid.as_raw()))?;
        }
        // The members can open the socket by name, but cannot list the directory.
        fs::set_permissions(directory, fs::Permissions::from_mode(0o710))?;
    }
    fs::rename(&new, path)?;
    Ok(listener)
}

async fn accept(listener: UnixListener, router: Router) {
    let slots = Arc::new(Semaphore::new(CONNECTIONS));
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(e) => {
                // Usually the process has no free file descriptors; some are free again soon.
                tracing::debug!("the API socket: {e}");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let Ok(slot) = Arc::clone(&slots).try_acquire_owned() else {
            let _ = stream.try_write(FULL);
            continue;
        };
        let router = router.clone();
        tokio::spawn(async move {
            serve(stream, router).await;
            drop(slot);
        });
    }
}

/// Answers the single request of a connection, within [`CONNECTION_WITHIN`] unless the response is an event stream.
/// `axum::serve` has no setting for this limit or for those of the headers.
async fn serve(stream: UnixStream, router: Router) {
    let is_root = is_root(&stream);
    let streams = AtomicBool::new(false);
    let router = TowerToHyperService::new(router);
    let service = service_fn(|mut request: hyper::Request<Incoming>| {
        request.extensions_mut().insert(SocketPeer { is_root });
        let response = router.call(request);
        let streams = &streams;
        async move {
            let response = response.await?;
            let kind = response.headers().get(CONTENT_TYPE);
            streams.store(kind.is_some_and(|kind| kind == EVENT_STREAM), Ordering::Relaxed);
            Ok::<_, Infallible>(response)
        }
    });
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_WITHIN)
        .max_buf_size(HEADER_MAX)
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service);
    // The timeout only borrows the connection, so an event stream can continue after the time limit.
    tokio::pin!(served);
    let served = match timeout(CONNECTION_WITHIN, &mut served).await {
        Err(_) if streams.load(Ordering::Relaxed) => served.await,
        Err(_) => return,
        Ok(served) => served,
    };
    if let Err(e) = served {
        tracing::debug!("a connection to the API socket: {e}");
    }
}

/// Whether the peer is root, as reported by the kernel. The user of the daemon counts as root.
fn is_root(stream: &UnixStream) -> bool {
    let uid = stream.peer_cred().map(|peer| Uid::from_raw(peer.uid()));
    uid.is_ok_and(|uid| uid.is_root() || uid == geteuid())
}
