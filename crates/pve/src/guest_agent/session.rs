//! One connection to a guest agent, limited in time and in the size of all answers (qemu-ga-ref(7)).

use std::hash::{BuildHasher, RandomState};
use std::path::Path;
use std::time::Duration;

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
/// A byte that JSON cannot contain. It resets the parser of the agent, and precedes the answer to a synchronisation.
const DELIMITER: u8 = 0xFF;
const OPEN: &str = "guest-file-open";
const READ: &str = "guest-file-read";
const CLOSE: &str = "guest-file-close";

pub(super) struct Session {
    stream: BufReader<Take<UnixStream>>,
    deadline: Instant,
}

#[derive(Deserialize)]
struct Answer<T> {
    #[serde(rename = "return")]
    value: Option<T>,
    error: Option<Refusal>,
    id: Option<String>,
}

#[derive(Deserialize)]
struct Refusal {
    desc: String,
}

/// The `id` of a request, which the agent repeats in its answer.
fn id_of(command: &str) -> String {
    format!("vm-autoscale {command}")
}

fn request(command: &str, arguments: &Value) -> String {
    let request = json!({"execute": command, "arguments": arguments, "id": id_of(command)});
    format!("{request}\n")
}

impl Session {
    /// Connects, and skips the answers that earlier clients did not wait for. Closes the file of an earlier session
    /// that timed out while the agent opened it.
    pub(super) async fn open(socket: &Path) -> Result<Self, GuestAgentError> {
        let deadline = Instant::now() + SYNC_WITHIN;
        let stream = within(deadline, UnixStream::connect(socket)).await?;
        let mut session = Self {
            stream: BufReader::new(stream.take(MOST_BYTES)),
            deadline,
        };
        let token = RandomState::new().hash_one(socket) >> 12;
        let sync = request("guest-sync-delimited", &json!({"id": token}));
        session
            .send(&[&[DELIMITER], sync.as_bytes()].concat())
            .await?;
        let mut left_open = None;
        loop {
            let line = session.line().await?;
            let text = line
                .rsplit(|byte| *byte == DELIMITER)
                .next()
                .unwrap_or_default();
            match serde_json::from_slice::<Answer<u64>>(text) {
                Ok(answer) if answer.value == Some(token) => break,
                Ok(answer) if answer.id == Some(id_of(OPEN)) => left_open = answer.value,
                _ => {}
            }
        }
        session.deadline = Instant::now() + ANSWERS_WITHIN;
        if let Some(handle) = left_open {
            session
                .send(request(CLOSE, &json!({"handle": handle})).as_bytes())
                .await?;
            // An agent that was restarted since refuses the handle.
            session.line().await?;
        }
        Ok(session)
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
        let is_enabled = |name: &str| {
            info.supported_commands
                .iter()
                .any(|it| it.enabled && it.name == name)
        };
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
        self.send(request(command, &arguments).as_bytes()).await?;
        self.answer(command).await
    }

    /// The first `count` bytes of a file in the guest, in base 64.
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
        self.require(&[OPEN, READ, CLOSE]).await?;
        let handle: u64 = self.call(OPEN, json!({"path": path, "mode": "r"})).await?;
        // With both requests in one write, the agent closes the file also if its answer comes too late.
        let read = request(READ, &json!({"handle": handle, "count": count}));
        let close = request(CLOSE, &json!({"handle": handle}));
        self.send((read + &close).as_bytes()).await?;
        let read = self.answer::<Read>(READ).await;
        let closed = self.answer::<IgnoredAny>(CLOSE).await;
        read.and_then(|read| closed.map(|_| read.encoded))
    }

    async fn answer<T: DeserializeOwned>(
        &mut self,
        command: &'static str,
    ) -> Result<T, GuestAgentError> {
        match serde_json::from_slice::<Answer<T>>(&self.line().await?) {
            Ok(Answer {
                error: Some(error), ..
            }) => Err(Failed(command, sanitize(&error.desc, 120))),
            Ok(Answer {
                value: Some(value), ..
            }) => Ok(value),
            _ => Err(Invalid("it does not follow the protocol")),
        }
    }

    async fn send(&mut self, bytes: &[u8]) -> Result<(), GuestAgentError> {
        within(
            self.deadline,
            self.stream.get_mut().get_mut().write_all(bytes),
        )
        .await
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
