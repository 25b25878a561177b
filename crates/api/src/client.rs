//! The client with which the command line sends requests to the daemon. Every request has a time limit.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::{Method, Request, StatusCode};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::answer::{ApiProblem, Waiting};
use crate::access::http_exchange;
use vm_autoscale_host::clock;

/// The time limit for a request. The server answers within 60 s.
pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_secs(65);
/// The header with the time at which the client stops waiting, in milliseconds since 1970. The daemon refuses a command
/// that it reads later.
pub(super) const DEADLINE: &str = "x-deadline";
/// The largest size of a response, in bytes: many times the 2 KiB for each VM of the largest node.
const ANSWER_MAX: usize = 32 << 20;

/// The client of one socket.
#[derive(Debug, Clone)]
pub struct Client {
    socket: PathBuf,
}

/// The response of the daemon.
#[derive(Debug, Clone, PartialEq)]
pub enum Reply<T> {
    /// The command ended.
    Done(T),
    /// The command has not ended, and the agent continues it.
    Waiting(Waiting),
}

#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    #[error(
        "the agent does not run on this node (no process listens on {}): `systemctl start vm-autoscale`, and see \
         `journalctl -u vm-autoscale`",
        .0.display()
    )]
    NoAgent(PathBuf),
    #[error("{} may be used by root only", .0.display())]
    NotRoot(PathBuf),
    #[error("the agent did not answer within {} s: `systemctl status vm-autoscale`", .0.as_secs())]
    Silent(Duration),
    /// The connection was closed early, or the response is invalid.
    #[error("the agent's answer on {} cannot be used: {why}", socket.display())]
    Broken { socket: PathBuf, why: String },
    /// The daemon refused the request, or the command failed.
    #[error("{0}")]
    Refused(ApiProblem),
}

impl Client {
    pub fn new(socket: PathBuf) -> Self {
        Self { socket }
    }

    /// Sends a command and waits for its outcome.
    pub async fn request_json<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        fields: &serde_json::Value,
    ) -> Result<Reply<T>, ClientError> {
        let answered = timeout(COMMAND_TIMEOUT, self.call(method, path, fields)).await;
        let (status, body) = answered.map_err(|_| ClientError::Silent(COMMAND_TIMEOUT))??;
        if status == StatusCode::ACCEPTED {
            return Ok(Reply::Waiting(self.data(&body)?));
        }
        if status.is_success() {
            return Ok(Reply::Done(self.data(&body)?));
        }
        match serde_json::from_slice::<ApiProblem>(&body) {
            Ok(problem) => Err(ClientError::Refused(problem)),
            Err(_) => Err(self.response_error(format!("status {status}"))),
        }
    }

    /// Returns the text of a route whose response is not JSON.
    pub async fn text(&self, path: &str) -> Result<String, ClientError> {
        let answered =
            timeout(COMMAND_TIMEOUT, self.call(Method::GET, path, &serde_json::Value::Null)).await;
        let (status, body) = answered.map_err(|_| ClientError::Silent(COMMAND_TIMEOUT))??;
        match serde_json::from_slice::<ApiProblem>(&body) {
            Ok(problem) if !status.is_success() => Err(ClientError::Refused(problem)),
            _ if !status.is_success() => Err(self.response_error(format!("status {status}"))),
            _ => Ok(String::from_utf8_lossy(&body).into_owned()),
        }
    }

    async fn call(
        &self,
        method: Method,
        path: &str,
        fields: &serde_json::Value,
    ) -> Result<(StatusCode, Bytes), ClientError> {
        let stream = UnixStream::connect(&self.socket).await.map_err(|e| self.connect_error(&e))?;
        let request = Request::builder()
            .method(method)
            .uri(format!("/api/v1/{path}"))
            .header(HOST, "localhost")
            .header(CONTENT_TYPE, "application/json")
            .header(DEADLINE, (clock::now() + COMMAND_TIMEOUT).as_millis())
            .body(Full::new(Bytes::from(fields.to_string())))
            .map_err(|e| self.response_error(e.to_string()))?;
        let answered = http_exchange(stream, request, ANSWER_MAX).await;
        answered.map_err(|e| self.response_error(e.to_string()))
    }

    fn connect_error(&self, error: &io::Error) -> ClientError {
        let socket = self.socket.clone();
        match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => {
                ClientError::NoAgent(socket)
            }
            io::ErrorKind::PermissionDenied => ClientError::NotRoot(socket),
            _ => self.response_error(error.to_string()),
        }
    }

    fn data<T: DeserializeOwned>(&self, body: &[u8]) -> Result<T, ClientError> {
        #[derive(Deserialize)]
        struct Envelope<T> {
            data: T,
        }
        serde_json::from_slice::<Envelope<T>>(body)
            .map(|envelope| envelope.data)
            .map_err(|e| self.response_error(e.to_string()))
    }

    fn response_error(&self, why: String) -> ClientError {
        ClientError::Broken { socket: self.socket.clone(), why }
    }
}
