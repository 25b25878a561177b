//! The time limit of a connection to QEMU's monitor.
//!
//! QEMU's own threads share the CPU time of the VM, so the monitor of a busy VM is slow under a CPU limit or on an
//! overloaded node. The agent then continues its queries in a new connection, and clients that wait are served in between.

use std::io;
use std::path::Path;
use std::time::Duration;

use serde_json::value::RawValue;
use tokio::net::UnixStream;
use tokio::time::{Instant, timeout_at};

use super::QmpError;
use super::session::{Refusal, Session};

/// The reason if the deadline passed before a query was answered.
pub(super) const LATE: &str = "no answer in time";

/// A connection with a deadline. After the deadline or a connection error, all further queries fail.
pub(super) struct Connection<'a> {
    pub(super) socket: &'a Path,
    limit: Duration,
    deadline: Instant,
    /// The open session, or the reason why it was closed.
    session: Result<Session, String>,
}

impl<'a> Connection<'a> {
    /// Connects to `socket` and waits for the greeting. The connection can be used until `limit` from now.
    pub(super) async fn open(socket: &'a Path, limit: Duration) -> Result<Self, QmpError> {
        let deadline = Instant::now() + limit;
        let busy = || busy(socket, limit);
        let connected = timeout_at(deadline, UnixStream::connect(socket)).await;
        let stream = connected.map_err(|_| busy())?.map_err(|error| match error.kind() {
            // The queue of waiting clients is full.
            io::ErrorKind::WouldBlock => busy(),
            _ => QmpError::Unreachable { socket: socket.to_owned(), error },
        })?;
        Self::over(stream, socket, limit).await
    }

    /// As [`Self::open`], with a `stream` that is already connected to `socket`.
    pub(super) async fn over(
        stream: UnixStream,
        socket: &'a Path,
        limit: Duration,
    ) -> Result<Self, QmpError> {
        let deadline = Instant::now() + limit;
        let mut session = Session::new(stream);
        let greeted = timeout_at(deadline, session.greet()).await;
        greeted
            .map_err(|_| busy(socket, limit))?
            .map_err(|why| QmpError::Protocol { socket: socket.to_owned(), why })?;
        Ok(Self { socket, limit, deadline, session: Ok(session) })
    }

    /// Whether a timeout or an error has closed the connection.
    pub(super) fn is_closed(&self) -> bool {
        self.session.is_err()
    }

    /// Replaces this connection if more than half of its time has passed. Another client can change the VM in between.
    ///
    /// A query that has timed out is not repeated, because QEMU still works on it.
    pub(super) async fn renew_if_slow(&mut self) {
        if self.session.is_ok() && Instant::now() + self.limit / 2 > self.deadline {
            // QEMU greets the new connection only after the old one is closed.
            self.session = Err(LATE.to_owned());
            match Self::open(self.socket, self.limit).await {
                Ok(next) => *self = next,
                Err(QmpError::Busy { .. }) => {}
                Err(error) => self.session = Err(error.to_string()),
            }
        }
    }

    /// As [`Self::query`], but in a new connection if QEMU is slow.
    pub(super) async fn next_query(
        &mut self,
        command: &'static str,
        arguments: Option<&str>,
    ) -> Result<Box<RawValue>, Refusal> {
        self.renew_if_slow().await;
        self.query(command, arguments).await
    }

    /// Sends one command and waits for its answer until the deadline. `arguments` is a JSON object.
    pub(super) async fn query(
        &mut self,
        command: &'static str,
        arguments: Option<&str>,
    ) -> Result<Box<RawValue>, Refusal> {
        self.queries(command, &[arguments]).await
    }

    /// As [`Self::query`], for [`Session::commands`].
    pub(super) async fn queries(
        &mut self,
        command: &'static str,
        arguments: &[Option<&str>],
    ) -> Result<Box<RawValue>, Refusal> {
        let session = self.session.as_mut().map_err(|why| Refusal::Broken(why.clone()))?;
        let answer = timeout_at(self.deadline, session.commands(command, arguments)).await;
        let answer = answer.unwrap_or_else(|_| Err(Refusal::Broken(LATE.to_owned())));
        if let Err(Refusal::Broken(why)) = &answer {
            self.session = Err(why.clone());
        }
        answer
    }
}

fn busy(socket: &Path, limit: Duration) -> QmpError {
    QmpError::Busy { socket: socket.to_owned(), limit }
}
