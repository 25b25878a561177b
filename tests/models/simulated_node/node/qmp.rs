//! The QMP socket of a VM. Like that of QEMU, it serves one client at a time: another client can connect, but gets no
//! greeting until the first one has disconnected. The answer for a client that has disconnected goes to the client that
//! waits (recording: bad-days/qmp-late-answer.txt).

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::OwnedReadHalf;
use tokio::net::{UnixListener, UnixStream};
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use super::Shared;
use super::monitor::{self, Failure};
use super::scenario::MonitorState;

/// The interval at which a hanging monitor checks whether it still hangs, and at which events are sent.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The time that a slow monitor needs for each line.
const SLOW_ANSWER: Duration = Duration::from_millis(100);

/// Listens on `path` for the VM `id` until the handle is aborted. The caller must remove the socket file.
pub(crate) fn serve(node: &Rc<Shared>, id: u32, path: &Path) -> Result<AbortHandle> {
    std::fs::remove_file(path).ok();
    let listener =
        UnixListener::bind(path).with_context(|| format!("QMP socket {}", path.display()))?;
    let node = Rc::clone(node);
    let task = tokio::task::spawn_local(async move {
        let mut late = None;
        loop {
            let accepted = match late {
                None => Ok(listener.accept().await),
                Some(_) => timeout(Duration::ZERO, listener.accept()).await,
            };
            match accepted {
                // If a client disconnects during a reply, that is not an error of the node.
                Ok(Ok((stream, _))) => converse(&node, id, stream, &mut late).await.unwrap_or(()),
                Ok(Err(_)) => return,
                // Without a client, QEMU drops the answer.
                Err(_) => late = None,
            }
        }
    });
    Ok(task.abort_handle())
}

/// Serves one client from the greeting until it disconnects. `late` is an answer that has not reached its client.
async fn converse(
    node: &Shared,
    id: u32,
    stream: UnixStream,
    late: &mut Option<Value>,
) -> std::io::Result<()> {
    let (read, mut write) = stream.into_split();
    let mut requests = Requests { read, received: Vec::new() };
    until_it_answers(node, id).await;
    let version = node.with_vm(id, |vm, _| monitor::version(vm.guest.spec.statistics));
    let greeting = json!({"QMP": {"version": version, "capabilities": ["oob"]}});
    send(&mut write, greeting).await?;
    if let Some(reply) = late.take() {
        send(&mut write, reply).await?;
    }
    let mut negotiated = false;
    loop {
        let request = tokio::select! {
            request = requests.next() => request?,
            () = sleep(POLL_INTERVAL) => {
                if negotiated {
                    send_events(node, id, &mut write).await?;
                }
                continue;
            }
        };
        let Some(request) = request else {
            return Ok(());
        };
        if let Ok(request) = &request {
            node.log_request(id, request);
        }
        until_it_answers(node, id).await;
        let reply = match (node.with_vm(id, |vm, _| vm.monitor), request) {
            (Some(MonitorState::Garbage), _) => return write.write_all(b"\xff}not JSON\n").await,
            (Some(MonitorState::CutOff), _) => return write.write_all(br#"{"return": {"#).await,
            (Some(MonitorState::Endless), _) => loop {
                write.write_all(&[b' '; 4096]).await?;
            },
            (Some(MonitorState::Fails), Ok(request)) if negotiated => {
                failed(Failure::generic("the command failed"), request.get("id"))
            }
            (_, Ok(request)) => answer(node, id, &request, &mut negotiated),
            (_, Err(error)) => failed(Failure::generic(format!("JSON parse error, {error}")), None),
        };
        let sent = send(&mut write, reply.clone()).await;
        sent.inspect_err(|_| *late = Some(reply))?;
    }
}

/// The requests of a client: JSON values, with or without line breaks between them.
struct Requests {
    read: OwnedReadHalf,
    received: Vec<u8>,
}

impl Requests {
    /// The next value, or its error; `None` at the end. The future can be dropped at any time without a loss of data.
    async fn next(&mut self) -> std::io::Result<Option<serde_json::Result<Value>>> {
        loop {
            let mut values = serde_json::Deserializer::from_slice(&self.received).into_iter();
            let next = values.next();
            let end = values.byte_offset();
            match next {
                Some(Ok(value)) => {
                    self.received.drain(..end);
                    return Ok(Some(Ok(value)));
                }
                Some(Err(error)) if !error.is_eof() => {
                    self.received.clear();
                    return Ok(Some(Err(error)));
                }
                Some(Err(_)) | None => {}
            }
            if self.read.read_buf(&mut self.received).await? == 0 {
                return Ok(None);
            }
        }
    }
}

async fn until_it_answers(node: &Shared, id: u32) {
    let hangs = || node.with_vm(id, |vm, _| vm.monitor == MonitorState::Hangs);
    while hangs() == Some(true) {
        sleep(POLL_INTERVAL).await;
    }
    if node.with_vm(id, |vm, _| vm.monitor) == Some(MonitorState::Slow) {
        sleep(SLOW_ANSWER).await;
    }
}

async fn send_events(
    node: &Shared,
    id: u32,
    write: &mut (impl AsyncWriteExt + Unpin),
) -> std::io::Result<()> {
    let events = node.with_vm(id, |vm, _| std::mem::take(&mut vm.events));
    let now = super::clock::unix_millis();
    for mut event in events.unwrap_or_default() {
        event["timestamp"] = json!({"seconds": now / 1000, "microseconds": now % 1000 * 1000});
        send(write, event).await?;
    }
    Ok(())
}

/// The reply to one request.
fn answer(node: &Shared, id: u32, request: &Value, negotiated: &mut bool) -> Value {
    let tag = request.get("id");
    let Some(command) = request.get("execute").and_then(Value::as_str) else {
        let desc = "QMP input lacks member 'execute'";
        return failed(Failure::generic(desc), tag);
    };
    if !*negotiated {
        if command == "qmp_capabilities" {
            *negotiated = true;
            return done(json!({}), tag);
        }
        let failure = Failure {
            class: "CommandNotFound",
            desc: "Expecting capabilities negotiation with 'qmp_capabilities'".to_owned(),
        };
        return failed(failure, tag);
    }
    let arguments = request.get("arguments").cloned().unwrap_or(json!({}));
    let reply = node.with_vm(id, |vm, now| monitor::execute(vm, command, &arguments, now));
    match reply {
        Some(Ok(value)) => done(value, tag),
        Some(Err(failure)) => failed(failure, tag),
        None => failed(Failure::generic("QEMU is gone"), tag),
    }
}

fn done(value: Value, tag: Option<&Value>) -> Value {
    tagged(json!({"return": value}), tag)
}

fn failed(failure: Failure, tag: Option<&Value>) -> Value {
    tagged(json!({"error": {"class": failure.class, "desc": failure.desc}}), tag)
}

fn tagged(mut reply: Value, tag: Option<&Value>) -> Value {
    if let Some(tag) = tag {
        reply["id"] = tag.clone();
    }
    reply
}

async fn send(write: &mut (impl AsyncWriteExt + Unpin), message: Value) -> std::io::Result<()> {
    let line = format!("{message}\r\n");
    write.write_all(line.as_bytes()).await
}
