//! Sends the requests of commands to the daemon of the node.

use std::io::ErrorKind::{ConnectionRefused, NotFound};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use hyper::Method;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::status::read_state;
use super::{Failure, block_on, etc_pve};
use crate::diagnose::inactivity_reason;
use vm_autoscale_api::{Client, ClientError, Reply};
use vm_autoscale_host::clock;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{GuestKind, VmId, lock};
use vm_autoscale_record::State;

/// The time limit for a reading request. The daemon answers within milliseconds unless it hangs.
const READ_WITHIN: Duration = Duration::from_secs(1);
/// The pause after a request without an answer. So a short command waits only once, and `top` notices a recovery.
const ASK_AGAIN: Duration = Duration::from_secs(5);

/// The daemon's answer to `GET path`; `None` if the daemon does not run, hangs or has no such data. The command then
/// reads the daemon's files, and reports their errors.
pub(super) fn read<T: DeserializeOwned + Send>(layout: &Layout, path: &str) -> Option<T> {
    /// The end of the last request, if it got no answer.
    static SILENT: Mutex<Option<Instant>> = Mutex::new(None);
    let mut silent = lock(&SILENT);
    if silent.is_some_and(|since| since.elapsed() < ASK_AGAIN) {
        return None;
    }
    let client = Client::new(layout.api_socket());
    let asked =
        async { timeout(READ_WITHIN, client.request_json(Method::GET, path, &Value::Null)).await };
    // In a thread of its own, because some commands call this from within a runtime.
    let answer = std::thread::scope(|scope| {
        let asking = std::thread::Builder::new().spawn_scoped(scope, || block_on(asked).ok()?.ok());
        asking.ok()?.join().ok()?
    });
    *silent = answer.is_none().then(Instant::now);
    match answer? {
        Ok(Reply::Done(data)) => Some(data),
        _ => None,
    }
}

/// Whether no daemon runs. A daemon that hangs still has its socket.
pub(super) fn is_absent(layout: &Layout) -> bool {
    let connected = block_on(async { UnixStream::connect(layout.api_socket()).await.map(drop) });
    matches!(connected, Ok(Err(e)) if [NotFound, ConnectionRefused].contains(&e.kind()))
}

/// The path of a route for `vm`.
pub(super) fn path(layout: &Layout, vm: VmId, route: &str) -> String {
    // The daemon checks the kind only for a managed guest, so the request need not wait for /etc/pve.
    let kind = managed_kind(layout, vm).unwrap_or_default();
    format!("guests/{}/{vm}/{route}", kind.key())
}

/// The kind of `vm` in the daemon's state, or else in the cluster's list of guests.
pub(super) fn kind(layout: &Layout, vm: VmId) -> GuestKind {
    managed_kind(layout, vm).unwrap_or_else(|| etc_pve::kind(layout, vm))
}

fn managed_kind(layout: &Layout, vm: VmId) -> Option<GuestKind> {
    Some(read_state(layout).ok()?.vm(vm)?.kind)
}

/// Sends a command to the daemon and waits until the command is finished. `fields` without a value are not sent.
pub(super) fn send_command<T: DeserializeOwned>(
    layout: &Layout,
    method: Method,
    path: &str,
    fields: Value,
) -> Result<T, Failure> {
    match send(layout, method, path, fields)? {
        Reply::Done(data) => Ok(data),
        Reply::Waiting(waiting) => Err(Failure::attention(format!(
            "not finished yet: {}; the agent continues, see `vm-autoscale history` (command {})",
            waiting.why, waiting.id
        ))),
    }
}

/// Sends a command to the daemon and returns the reply, which can be that the command is not finished.
pub(super) fn send<T: DeserializeOwned>(
    layout: &Layout,
    method: Method,
    path: &str,
    mut fields: Value,
) -> Result<Reply<T>, Failure> {
    if let Value::Object(fields) = &mut fields {
        fields.retain(|_, value| !value.is_null());
    }
    match block_on(client(layout)?.request_json(method, path, &fields))? {
        Err(error @ ClientError::NoAgent(_)) => Err(Failure::from(format!(
            "{error}; `release --all` works without the agent: add --offline"
        ))),
        reply => Ok(reply?),
    }
}

/// The client of the daemon. A daemon that hangs is an error, because it would not answer.
pub(super) fn client(layout: &Layout) -> Result<Client, Failure> {
    // The state has all guests, so a command for many of them reads it only once.
    static HANGS: OnceLock<Option<String>> = OnceLock::new();
    let hangs = HANGS.get_or_init(|| {
        // If the daemon does not run, the client reports this.
        let state = read_state(layout).ok().filter(State::has_process)?;
        inactivity_reason(&state, clock::now())
    });
    match hangs {
        Some(why) => Err(Failure::attention(why.clone())),
        None => Ok(Client::new(layout.api_socket())),
    }
}
