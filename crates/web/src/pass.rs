//! Forwards a request to the agent, with the address of its sender. The agent checks the permissions.

use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use flate2::Compression;
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use hyper::client::conn::http1;
use hyper::header::{CONTENT_ENCODING, HeaderName, HeaderValue};
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::UnixStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, TryAcquireError};
use tokio::time::timeout;

use super::page::{accepts_gzip, compress};
use super::server::full_body;

/// The largest size of a body in bytes, and the time limit for receiving it. The agent has the same limits.
const BODY_MAX: usize = 64 << 10;
const BODY_WITHIN: Duration = Duration::from_secs(10);
/// The time limit for the agent's response. The agent answers a command within 60 s.
const ANSWER_WITHIN: Duration = Duration::from_secs(70);
/// The bytes of a response that are read at once. With the growing buffer of hyper, a list of 200 VMs takes many more
/// system calls.
const READ_AT_ONCE: usize = 64 << 10;
/// The sizes between which a response is compressed, in bytes.
const COMPRESSED_FROM: u64 = 1 << 10;
const COMPRESSED_TO: u64 = 16 << 20;
/// The headers that the agent reads. Others are not forwarded, in particular an `X-Forwarded-For` that the sender
/// forged.
const FORWARDED_HEADERS: [&str; 13] = [
    "host",
    "cookie",
    "authorization",
    "origin",
    "sec-fetch-site",
    "content-type",
    "accept",
    "last-event-id",
    "idempotency-key",
    // Another node's agent has passed the request on.
    "x-vm-autoscale-hop",
    // For hooks.
    "x-hub-signature-256",
    "x-signature-256",
    "x-timestamp",
];
/// The headers of the response that are forwarded to the sender.
const ANSWERED: [&str; 4] = ["allow", "content-type", "set-cookie", "retry-after"];

/// The body of a response to a browser.
pub(super) type ResponseBody = BoxBody<Bytes, hyper::Error>;

/// The reason why a request got no response from the agent.
#[derive(Debug, thiserror::Error)]
pub(super) enum PassError {
    #[error("the body is larger than {} KiB", BODY_MAX >> 10)]
    TooLarge,
    #[error("the body is incomplete, or its chunks are malformed")]
    Malformed,
    #[error("the body did not arrive within {} s", BODY_WITHIN.as_secs())]
    Slow,
    #[error("too many requests at a time, try again")]
    Busy(#[from] TryAcquireError),
    #[error("the agent does not run on this node, or has just started")]
    NoAgent(#[from] io::Error),
    #[error("the agent did not answer: {0}")]
    Broken(#[from] hyper::Error),
    #[error("the agent did not answer within {} s", ANSWER_WITHIN.as_secs())]
    Silent,
}

impl PassError {
    /// The `code` of the response, as the agent has it for the same status.
    pub(super) fn code(&self) -> &'static str {
        match self {
            Self::TooLarge => "too-large",
            Self::Malformed => "bad-request",
            Self::Slow => "timeout",
            Self::Busy(_) | Self::NoAgent(_) | Self::Broken(_) | Self::Silent => "unavailable",
        }
    }

    pub(super) fn status(&self) -> StatusCode {
        match self {
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::Malformed => StatusCode::BAD_REQUEST,
            Self::Slow => StatusCode::REQUEST_TIMEOUT,
            Self::Busy(_) | Self::NoAgent(_) | Self::Broken(_) | Self::Silent => {
                StatusCode::SERVICE_UNAVAILABLE
            }
        }
    }
}

/// Forwards `request` from the address `from` and returns the agent's response. The request occupies one of `places`
/// from the end of its body until the agent's response is read, so that slow senders do not block the others.
pub(super) async fn pass_on(
    socket: &Path,
    request: Request<Incoming>,
    from: IpAddr,
    places: &Arc<Semaphore>,
) -> Result<Response<ResponseBody>, PassError> {
    let wants_gzip = accepts_gzip(request.headers());
    let asked = request_for_agent(request, from).await?;
    let place = Arc::clone(places).try_acquire_owned()?;
    let stream = UnixStream::connect(socket).await?;
    let mut http = http1::Builder::new();
    http.read_buf_exact_size(Some(READ_AT_ONCE));
    let (mut sender, connection) = http.handshake(TokioIo::new(stream)).await?;
    // The connection ends when the response has been read or dropped.
    tokio::spawn(connection);
    let answered = timeout(ANSWER_WITHIN, sender.send_request(asked)).await;
    let (head, body) = answered.map_err(|_| PassError::Silent)??.into_parts();

    let mut response = Response::builder().status(head.status);
    for name in ANSWERED {
        for value in head.headers.get_all(name) {
            response = response.header(name, value);
        }
    }

    // nginx would hold the events of a stream back until its buffer is full (ngx_http_proxy_module: proxy_buffering).
    if body.size_hint().exact().is_none() {
        response = response.header("x-accel-buffering", "no");
    }

    // Compress a body of known, moderate size. Any other body is streamed, and holds the place until it ends.
    let size = body.size_hint().exact().unwrap_or(0);
    let is_compressed = wants_gzip && (COMPRESSED_FROM..COMPRESSED_TO).contains(&size);
    let body = if is_compressed {
        let whole = timeout(ANSWER_WITHIN, body.collect()).await;
        let whole = whole.map_err(|_| PassError::Silent)??.to_bytes();
        full_body(compress(&whole, Compression::fast()))
    } else {
        BodyWithPermit { body, _place: place }.boxed()
    };
    let mut response = response.body(body).unwrap_or_default();
    if is_compressed {
        let gzip = HeaderValue::from_static("gzip");
        response.headers_mut().insert(CONTENT_ENCODING, gzip);
    }
    Ok(response)
}

/// Builds the request for the agent: the whole body, and only the headers that the agent reads.
async fn request_for_agent(
    request: Request<Incoming>,
    from: IpAddr,
) -> Result<Request<Full<Bytes>>, PassError> {
    let (head, body) = request.into_parts();
    if body.size_hint().lower() > BODY_MAX as u64 {
        return Err(PassError::TooLarge);
    }
    // A proxy can send any body in chunks. The agent gets it in one piece, with its length.
    let body = timeout(BODY_WITHIN, Limited::new(body, BODY_MAX).collect()).await;
    let body = body.map_err(|_| PassError::Slow)?.map_err(|e| {
        if e.is::<LengthLimitError>() { PassError::TooLarge } else { PassError::Malformed }
    })?;
    let mut asked = Request::new(Full::new(body.to_bytes()));
    *asked.method_mut() = head.method;
    *asked.uri_mut() = head.uri;
    for name in FORWARDED_HEADERS.map(HeaderName::from_static) {
        for value in head.headers.get_all(&name) {
            asked.headers_mut().append(&name, value.clone());
        }
    }
    if let Ok(from) = HeaderValue::from_str(&from.to_string()) {
        asked.headers_mut().insert("x-forwarded-for", from);
    }
    Ok(asked)
}

/// A response body that holds its permit until the body has been sent.
struct BodyWithPermit {
    body: Incoming,
    _place: OwnedSemaphorePermit,
}

impl Body for BodyWithPermit {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
