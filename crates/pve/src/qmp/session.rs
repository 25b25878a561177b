//! One connection to a QMP monitor: lines of JSON with a size limit, usually one command at a time, as in the client
//! of Proxmox VE.
//!
//! QEMU sends the answer for a closed connection to its next client, and the client of Proxmox VE fails on it (QMPClient.pm:
//! mux_input). So a connection stays open until its last command is answered. Other clients lose nothing by that, because
//! QEMU runs one command after the other.

use std::sync::LazyLock;
use std::time::Duration;

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;

use vm_autoscale_model::sanitize;

/// The size limit of a line. 512 vCPUs need about 120 KiB.
const LINE_MAX: u64 = 1 << 20;
/// The size of one read in bytes. The statistics of a guest, the longest usual answer, have about 700.
const READ_SIZE: usize = 1000;
const CLOSED: &str = "the connection was closed";
/// The time after which an answer counts as lost, so that it cannot block the monitor for ever.
const ANSWER_LOST_AFTER: Duration = Duration::from_secs(60);
/// The time for which a process waits for late answers before it ends.
const EXIT_WAITS: Duration = Duration::from_secs(3);

/// Each connection that waits for a late answer holds a receiver of this channel.
static WAITING: LazyLock<watch::Sender<()>> = LazyLock::new(watch::Sender::default);

/// Waits a few seconds for the answers to the commands that timed out. A process calls this before its runtime ends.
pub async fn collect_late_answers() {
    let _ = timeout(EXIT_WAITS, WAITING.closed()).await;
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Refusal {
    Error {
        class: String,
        text: String,
    },
    /// The connection was closed, or the answer was unexpected. No further command is possible.
    Broken(String),
}

/// A line from QEMU: the greeting, an event, an answer or an error.
#[derive(Deserialize)]
struct Line {
    #[serde(rename = "QMP")]
    greeting: Option<IgnoredAny>,
    event: Option<IgnoredAny>,
    id: Option<Box<RawValue>>,
    #[serde(rename = "return")]
    answer: Option<Box<RawValue>>,
    error: Option<Failure>,
}

#[derive(Deserialize, Default)]
struct Failure {
    class: Option<String>,
    desc: Option<String>,
}

impl Line {
    /// Whether QEMU is done with the command `id`. The error about a request that QEMU cannot parse has no id.
    fn settles(&self, id: &str) -> bool {
        self.event.is_none() && self.id.as_ref().is_none_or(|it| it.get() == id)
    }
}

/// A connection to a monitor. Dropping it frees the monitor for other clients, as soon as QEMU has answered.
pub(super) struct Session {
    /// `None` only after the drop.
    stream: Option<BufReader<UnixStream>>,
    next_id: u64,
    /// Whether QEMU still has to answer the last command.
    is_answer_due: bool,
}

impl Drop for Session {
    fn drop(&mut self) {
        if self.is_answer_due
            && let Some(mut stream) = self.stream.take()
            && let Ok(runtime) = Handle::try_current()
        {
            let id = self.next_id.to_string();
            let waiting = WAITING.subscribe();
            runtime.spawn(async move {
                let answer = async {
                    while read_line(&mut stream).await.is_ok_and(|line| !line.settles(&id)) {}
                };
                let _ = timeout(ANSWER_LOST_AFTER, answer).await;
                drop(waiting);
            });
        }
    }
}

impl Session {
    pub(super) fn new(stream: UnixStream) -> Self {
        Self {
            stream: Some(BufReader::with_capacity(READ_SIZE, stream)),
            next_id: 0,
            is_answer_due: false,
        }
    }

    /// Waits for the greeting and ends the negotiation mode.
    pub(super) async fn greet(&mut self) -> Result<(), String> {
        self.line().await?.greeting.ok_or("no QMP greeting")?;
        match self.command("qmp_capabilities", None).await {
            Ok(_) => Ok(()),
            Err(Refusal::Error { text, .. } | Refusal::Broken(text)) => Err(text),
        }
    }

    /// Sends one command and waits for its answer, which is JSON. Events in between are ignored. `arguments` is a JSON object.
    pub(super) async fn command(
        &mut self,
        name: &'static str,
        arguments: Option<&str>,
    ) -> Result<Box<RawValue>, Refusal> {
        self.commands(name, &[arguments]).await
    }

    /// Sends the command once with each of the `arguments`, in one write, and waits for the last answer. QEMU runs them all, even if
    /// the caller stops waiting.
    pub(super) async fn commands(
        &mut self,
        name: &'static str,
        arguments: &[Option<&str>],
    ) -> Result<Box<RawValue>, Refusal> {
        // QEMU repeats the id in its answer, which shows that the answer belongs to this command. The id is short,
        // because QEMU reads a request byte by byte (monitor/monitor.c: monitor_can_read).
        let mut ids = Vec::new();
        let mut request = String::new();
        for arguments in arguments {
            self.next_id += 1;
            let id = ids.push_mut(self.next_id.to_string());
            request.extend([r#"{"execute":""#, name, r#"","id":"#, id]);
            if let Some(arguments) = arguments {
                request.extend([r#","arguments":"#, arguments]);
            }
            request.push_str("}\n");
        }
        let id = ids.pop().unwrap_or_default();
        let stream = self.stream().map_err(Refusal::Broken)?;
        let sent = stream.get_mut().write_all(request.as_bytes()).await;
        sent.map_err(|error| Refusal::Broken(error.to_string()))?;
        self.is_answer_due = true;
        // The caller's time limit ends this loop if QEMU sends only events.
        loop {
            let line = self.line().await;
            self.is_answer_due = line.as_ref().is_ok_and(|line| !line.settles(&id));
            let line = line.map_err(Refusal::Broken)?;
            let answers_earlier = |id: &String| line.id.as_ref().is_some_and(|it| it.get() == id);
            if line.event.is_some() || ids.iter().any(answers_earlier) {
                continue;
            }
            if line.id.is_none_or(|answered| answered.get() != id) {
                return Err(Refusal::Broken("an answer to another question".to_owned()));
            }
            return line.answer.ok_or_else(|| {
                let Failure { class, desc } = line.error.unwrap_or_default();
                let clean = |text: Option<String>| {
                    sanitize(text.as_deref().unwrap_or("unknown error"), 200)
                };
                Refusal::Error { class: clean(class), text: clean(desc) }
            });
        }
    }

    async fn line(&mut self) -> Result<Line, String> {
        read_line(self.stream()?).await
    }

    fn stream(&mut self) -> Result<&mut BufReader<UnixStream>, String> {
        self.stream.as_mut().ok_or_else(|| CLOSED.to_owned())
    }
}

/// Reads the next line as JSON, with at most [`LINE_MAX`] bytes.
async fn read_line(stream: &mut BufReader<UnixStream>) -> Result<Line, String> {
    let mut line = Vec::new();
    let mut bounded = stream.take(LINE_MAX);
    let read = bounded.read_until(b'\n', &mut line).await;
    read.map_err(|error| error.to_string())?;
    if line.last() != Some(&b'\n') {
        let why = if line.len() as u64 == LINE_MAX { "a line without end" } else { CLOSED };
        return Err(why.to_owned());
    }
    serde_json::from_slice(&line).map_err(|error| sanitize(&error.to_string(), 200))
}
