//! One connection to a guest agent, limited in time and in the size of all answers (qemu-ga-ref(7)).
//!
//! A guest keeps an answer that comes too late for the next client. If Proxmox VE stumbles over it, a backup skips its freeze.
//! So each request looks like one of Proxmox VE: a synchronisation and a command in one write. Proxmox VE skips the pair of
//! answers if its number is below its own (QMPClient.pm: check_queue, mux_input). No request has the member `id`, which agents
//! before 4.0 refuse.

use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Take};
use tokio::net::UnixStream;
use tokio::time::{Instant, timeout_at};

use super::GuestAgentError::{self, Blocked, Failed, Invalid, Silent};
use vm_autoscale_model::sanitize;

/// The time limit for the first answer, and that for all further ones together. Proxmox VE waits 10 s for the lock file.
const SYNC_WITHIN: Duration = Duration::from_secs(1);
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);
/// The size limit of all answers: enough for the list of the memory blocks of 2 TiB.
const MOST_BYTES: u64 = 1 << 20;
/// The time for which a connection without a request waits for late answers.
const LISTEN: Duration = Duration::from_millis(200);
/// A byte that JSON cannot contain. It precedes the answer to a synchronisation.
const DELIMITER: u8 = 0xFF;
/// The numbers of the synchronisations stay below this. Those of Proxmox VE are its process ID, a zero and a counter.
const NUMBERS: u64 = 10_000;
const SYNC: &str = "guest-sync-delimited";
const OPEN: &str = "guest-file-open";
const READ: &str = "guest-file-read";
const WRITE: &str = "guest-file-write";
const CLOSE: &str = "guest-file-close";
/// The commands that a caller requires before it reads files, or reads and writes them.
pub(super) const FILE_READS: [&str; 3] = [OPEN, READ, CLOSE];
pub(super) const FILE_EDITS: [&str; 4] = [OPEN, READ, WRITE, CLOSE];

pub(super) struct Session {
    stream: BufReader<Take<UnixStream>>,
    deadline: Instant,
    has_answered: bool,
    /// The handle of a file whose opening an earlier session did not wait for.
    left_open: Option<u64>,
}

#[derive(Deserialize)]
struct AgentReply<T> {
    #[serde(rename = "return")]
    value: Option<T>,
    error: Option<Refusal>,
}

#[derive(Deserialize)]
struct Refusal {
    desc: String,
}

/// A command with the number of its synchronisation.
struct Request {
    command: &'static str,
    number: u64,
    text: String,
}

impl Request {
    fn new(command: &'static str, arguments: &Value) -> Self {
        // The random start tells these numbers from those of an earlier process.
        static COUNT: LazyLock<AtomicU64> =
            LazyLock::new(|| RandomState::new().hash_one(SYNC).into());
        let even = 2 + 2 * (COUNT.fetch_add(1, Ordering::Relaxed) % (NUMBERS / 2 - 1));
        let number = even + u64::from(command == OPEN);
        let sync = json!({"execute": SYNC, "arguments": {"id": number}});
        let request = json!({"execute": command, "arguments": arguments});
        Self { command, number, text: format!("{sync}\n{request}\n") }
    }

    /// Whether `number` belongs to the opening of a file by this program.
    fn is_open(number: u64) -> bool {
        number < NUMBERS && !number.is_multiple_of(2)
    }
}

/// The number in `line`, if it answers a synchronisation.
fn sync_number(line: &[u8]) -> Option<u64> {
    let start = line.iter().rposition(|byte| *byte == DELIMITER)?;
    returned_number(&line[start + 1..])
}

fn returned_number(line: &[u8]) -> Option<u64> {
    serde_json::from_slice::<AgentReply<u64>>(line).ok()?.value
}

impl Session {
    pub(super) async fn open(socket: &Path) -> Result<Self, GuestAgentError> {
        let deadline = Instant::now() + SYNC_WITHIN;
        let stream = within(deadline, UnixStream::connect(socket)).await?;
        Ok(Self {
            stream: BufReader::new(stream.take(MOST_BYTES)),
            deadline,
            has_answered: false,
            left_open: None,
        })
    }

    /// Reads the answers that earlier sessions did not wait for, and closes a file that one of them opened. Returns whether
    /// there were any.
    pub(super) async fn collect_late_answers(&mut self) -> bool {
        self.deadline = Instant::now() + LISTEN;
        let mut has_read = false;
        let mut number = None;
        while let Ok(line) = self.line().await {
            number = self.skip(&line, number);
            has_read = true;
        }
        self.deadline = Instant::now() + SYNC_WITHIN;
        has_read && self.close_left_file().await.is_ok()
    }

    /// Notes a file that `line` opened, which follows the answer to the synchronisation `after`. Returns the number in `line`
    /// if it answers a synchronisation itself.
    fn skip(&mut self, line: &[u8], after: Option<u64>) -> Option<u64> {
        if after.is_some_and(Request::is_open) {
            self.left_open = returned_number(line).or(self.left_open);
        }
        sync_number(line)
    }

    async fn close_left_file(&mut self) -> Result<(), GuestAgentError> {
        let Some(handle) = self.left_open.take() else {
            return Ok(());
        };
        match self.call::<IgnoredAny>(CLOSE, json!({"handle": handle})).await {
            // An agent that was restarted since refuses the handle.
            Ok(_) | Err(Failed(..)) => Ok(()),
            Err(why) => Err(why),
        }
    }

    /// Checks that all `commands` are enabled.
    pub(super) async fn require(
        &mut self,
        commands: &[&'static str],
    ) -> Result<(), GuestAgentError> {
        #[derive(Deserialize)]
        struct Info {
            supported_commands: Vec<Command>,
        }
        #[derive(Deserialize)]
        struct Command {
            name: String,
            enabled: bool,
        }
        let info: Info = self.call("guest-info", json!({})).await?;
        self.close_left_file().await?;
        let is_enabled =
            |name: &str| info.supported_commands.iter().any(|it| it.enabled && it.name == name);
        match commands.iter().find(|name| !is_enabled(name)) {
            Some(name) => Err(Blocked(name)),
            None => Ok(()),
        }
    }

    pub(super) async fn call<T: DeserializeOwned>(
        &mut self,
        command: &'static str,
        arguments: Value,
    ) -> Result<T, GuestAgentError> {
        let request = Request::new(command, &arguments);
        self.send(request.text.as_bytes()).await?;
        self.answer(&request).await
    }

    /// The first `count` bytes of a file in the guest.
    pub(super) async fn read_file(
        &mut self,
        path: &str,
        count: usize,
    ) -> Result<String, GuestAgentError> {
        #[derive(Deserialize)]
        struct Read {
            #[serde(rename = "buf-b64")]
            encoded: String,
        }
        let handle: u64 = self.call(OPEN, json!({"path": path, "mode": "r"})).await?;
        // With both requests in one write, the agent closes the file also if its answer comes too late.
        let read = Request::new(READ, &json!({"handle": handle, "count": count}));
        let close = Request::new(CLOSE, &json!({"handle": handle}));
        self.send(format!("{}{}", read.text, close.text).as_bytes()).await?;
        let read = self.answer::<Read>(&read).await;
        let closed = self.answer::<IgnoredAny>(&close).await;
        let encoded = read?.encoded;
        closed?;
        let bytes = STANDARD.decode(encoded).map_err(|_| Invalid("it is not base 64"))?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Replaces the content of a file in the guest with `text`.
    pub(super) async fn write_file(
        &mut self,
        path: &str,
        text: &str,
    ) -> Result<(), GuestAgentError> {
        let handle: u64 = self.call(OPEN, json!({"path": path, "mode": "w"})).await?;
        let encoded = STANDARD.encode(text);
        let write = Request::new(WRITE, &json!({"handle": handle, "buf-b64": encoded}));
        let close = Request::new(CLOSE, &json!({"handle": handle}));
        self.send(format!("{}{}", write.text, close.text).as_bytes()).await?;
        let written = self.answer::<IgnoredAny>(&write).await;
        let closed = self.answer::<IgnoredAny>(&close).await;
        written.and(closed).map(drop)
    }

    async fn answer<T: DeserializeOwned>(
        &mut self,
        request: &Request,
    ) -> Result<T, GuestAgentError> {
        self.synchronise(request.number).await?;
        match serde_json::from_slice::<AgentReply<T>>(&self.line().await?) {
            Ok(AgentReply { error: Some(error), .. }) => {
                Err(Failed(request.command, sanitize(&error.desc, 120)))
            }
            Ok(AgentReply { value: Some(value), .. }) => Ok(value),
            _ => Err(Invalid("it does not follow the protocol")),
        }
    }

    /// Skips the answers that earlier clients did not wait for, up to that of the synchronisation `number`.
    async fn synchronise(&mut self, number: u64) -> Result<(), GuestAgentError> {
        let mut last = None;
        let mut refusal = None::<Refusal>;
        while last != Some(number) {
            let line = self.line().await.map_err(|why| match (why, refusal.take()) {
                (Silent, Some(refusal)) => Failed(SYNC, sanitize(&refusal.desc, 120)),
                (why, _) => why,
            })?;
            // An error that follows a synchronisation belongs to an earlier command.
            if last.is_none() {
                let answer = serde_json::from_slice::<AgentReply<IgnoredAny>>(&line);
                refusal = refusal.or(answer.ok().and_then(|answer| answer.error));
            }
            last = self.skip(&line, last);
        }
        if !std::mem::replace(&mut self.has_answered, true) {
            self.deadline = Instant::now() + ANSWERS_WITHIN;
        }
        Ok(())
    }

    async fn send(&mut self, bytes: &[u8]) -> Result<(), GuestAgentError> {
        within(self.deadline, self.stream.get_mut().get_mut().write_all(bytes)).await
    }

    async fn line(&mut self) -> Result<Vec<u8>, GuestAgentError> {
        // A flood of short lines is in the buffer, and would never wait for the socket.
        tokio::task::yield_now().await;
        if Instant::now() > self.deadline {
            return Err(Silent);
        }
        let mut line = Vec::new();
        within(self.deadline, self.stream.read_until(b'\n', &mut line)).await?;
        match line.last() {
            Some(b'\n') => Ok(line),
            _ => Err(Invalid("it is too long or cut off")),
        }
    }
}

async fn within<T>(
    deadline: Instant,
    io: impl Future<Output = std::io::Result<T>>,
) -> Result<T, GuestAgentError> {
    let done = timeout_at(deadline, io).await.map_err(|_| Silent)?;
    done.map_err(GuestAgentError::unreachable)
}
