//! One connection to a QMP monitor: lines of JSON with a size limit, one command at a time, as in the client of Proxmox
//! VE.

use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;

use crate::model::sanitize;

/// The size limit of a line. 512 vCPUs need about 120 KiB.
const LINE_MAX: u64 = 1 << 20;

/// The reason why a command has no answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Refusal {
    /// QEMU returned an error with this class and description.
    Error { class: String, text: String },
    /// The connection was closed, or the answer was unexpected. No further command is possible.
    Broken(String),
}

/// A connection to a monitor. Dropping it frees the monitor for other clients.
pub(super) struct Session {
    stream: BufReader<UnixStream>,
    next_id: u64,
}

impl Session {
    pub(super) fn new(stream: UnixStream) -> Self {
        Self {
            stream: BufReader::new(stream),
            next_id: 0,
        }
    }

    /// Waits for the greeting and ends the negotiation mode.
    pub(super) async fn greet(&mut self) -> Result<(), String> {
        self.line().await?.get("QMP").ok_or("no QMP greeting")?;
        match self.command("qmp_capabilities", None).await {
            Ok(_) => Ok(()),
            Err(Refusal::Error { text, .. } | Refusal::Broken(text)) => Err(text),
        }
    }

    /// Sends one command and waits for its answer. Events in between are ignored. `arguments` is a JSON object.
    pub(super) async fn command(
        &mut self,
        name: &'static str,
        arguments: Option<&'static str>,
    ) -> Result<Value, Refusal> {
        self.next_id += 1;
        let id = format!("vm-autoscale-{}", self.next_id);
        let mut request = format!(r#"{{"execute":"{name}","id":"{id}""#);
        if let Some(arguments) = arguments {
            request.extend([r#","arguments":"#, arguments]);
        }
        request.push_str("}\n");
        let sent = self.stream.get_mut().write_all(request.as_bytes()).await;
        sent.map_err(|error| Refusal::Broken(error.to_string()))?;
        loop {
            let mut line = self.line().await.map_err(Refusal::Broken)?;
            if line.get("event").is_some() {
                continue;
            }
            if line.get("id").and_then(Value::as_str) != Some(&id) {
                return Err(Refusal::Broken("an answer to another question".to_owned()));
            }
            if let Some(answer) = line.get_mut("return") {
                return Ok(answer.take());
            }
            let part = |key: &str| {
                let text = line
                    .pointer(&format!("/error/{key}"))
                    .and_then(Value::as_str);
                sanitize(text.unwrap_or("unknown error"), 200)
            };
            return Err(Refusal::Error {
                class: part("class"),
                text: part("desc"),
            });
        }
    }

    /// Reads the next line as JSON. serde_json limits the depth, [`LINE_MAX`] the length.
    async fn line(&mut self) -> Result<Value, String> {
        let mut line = Vec::new();
        let mut bounded = (&mut self.stream).take(LINE_MAX);
        let read = bounded.read_until(b'\n', &mut line).await;
        read.map_err(|error| error.to_string())?;
        if line.last() != Some(&b'\n') {
            let why = if line.len() as u64 == LINE_MAX {
                "a line without end"
            } else {
                "the connection was closed"
            };
            return Err(why.to_owned());
        }
        serde_json::from_slice(&line).map_err(|error| sanitize(&error.to_string(), 200))
    }
}
