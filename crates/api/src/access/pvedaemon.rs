//! Sends requests to pvedaemon. On a node it listens on 127.0.0.1:85. Only root can open this port, so no other program
//! can answer instead.

use std::path::PathBuf;
use std::time::Duration;

use http_body_util::Full;
use hyper::Request;
use hyper::body::Bytes;
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::http::request;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::{AccessError, Credential, http_exchange};

/// The time limit for an answer. pvedaemon answers a rejected login after 3 s (pve-http-server, AnyEvent.pm).
const WITHIN: Duration = Duration::from_secs(6);
/// The largest number of concurrent requests. pvedaemon has three workers, and Proxmox VE needs them too.
const AT_A_TIME: usize = 8;
/// The largest size of an answer, in bytes: 400 for each of ten thousand guests.
const ANSWER_MAX: usize = 4 << 20;

/// The client for pvedaemon.
#[derive(Debug)]
pub struct PveDaemon {
    /// The socket of a simulated node, for a root other than `/`.
    socket: Option<PathBuf>,
    slots: Semaphore,
}

impl PveDaemon {
    /// A client for the pvedaemon of this node, or for the one on `socket`.
    pub fn new(socket: Option<PathBuf>) -> Self {
        Self { socket, slots: Semaphore::new(AT_A_TIME) }
    }

    /// Requests `/api2/json/QUERY` with `credential` and returns the status and the body. Proxmox VE logs `from` as the
    /// address of the caller.
    pub(super) async fn get(
        &self,
        query: &str,
        credential: &Credential,
        from: &str,
    ) -> Result<(u16, Bytes), AccessError> {
        let (name, value) = credential.header();
        let request = Request::get(format!("/api2/json/{query}")).header(name, value);
        self.call_pvedaemon(request, String::new(), from).await
    }

    /// Logs in and returns the status and the body.
    pub(super) async fn log_in(
        &self,
        user: &str,
        password: &str,
        from: &str,
    ) -> Result<(u16, Bytes), AccessError> {
        let encode = |text| utf8_percent_encode(text, NON_ALPHANUMERIC);
        let form = format!("username={}&password={}", encode(user), encode(password));
        let request = Request::post("/api2/json/access/ticket")
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        self.call_pvedaemon(request, form, from).await
    }

    async fn call_pvedaemon(
        &self,
        request: request::Builder,
        body: String,
        from: &str,
    ) -> Result<(u16, Bytes), AccessError> {
        // A full queue does not mean that pvedaemon is silent. The semaphore is never closed.
        let Ok(Ok(_slot)) = timeout(WITHIN, self.slots.acquire()).await else {
            return Err(AccessError::Busy);
        };
        let asked = async {
            let request = request
                .header(HOST, "127.0.0.1:85")
                .header("PVEClientIP", from)
                .body(Full::new(Bytes::from(body)))
                .map_err(|_| "the credential is not a valid HTTP header value".to_owned())?;
            match &self.socket {
                Some(socket) => exchange(UnixStream::connect(socket).await, request).await,
                None => exchange(TcpStream::connect(("127.0.0.1", 85)).await, request).await,
            }
        };
        let silent = || format!("pvedaemon did not answer within {} s", WITHIN.as_secs());
        let asked = timeout(WITHIN, asked).await;
        let asked = asked.unwrap_or_else(|_| Err(silent()));
        asked.map_err(AccessError::Silent)
    }
}

async fn exchange(
    stream: std::io::Result<impl AsyncRead + AsyncWrite + Unpin>,
    request: Request<Full<Bytes>>,
) -> Result<(u16, Bytes), String> {
    let stream = stream.map_err(|e| format!("pvedaemon cannot be reached: {e}"))?;
    let answered = http_exchange(stream, request, ANSWER_MAX).await;
    let (status, body) = answered.map_err(|e| format!("pvedaemon: {e}"))?;
    Ok((status.as_u16(), body))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::Access;

    #[tokio::test(start_paused = true)]
    async fn a_full_queue_does_not_count_as_an_outage_of_proxmox_ve() {
        let access = Access::new(PveDaemon::new(None));
        let all = u32::try_from(AT_A_TIME).unwrap();
        let _all = access.pve.slots.acquire_many(all).await.unwrap();
        for n in 0..5 {
            let credential = Credential::Token(format!("alice@pve!x={n}"));
            let seen = access.visible(&credential, "192.0.2.1").await;
            assert_eq!(seen, Err(AccessError::Busy));
        }
        assert_eq!(*access.watch_outage().borrow(), None);
    }
}
