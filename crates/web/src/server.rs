//! The server: accepts connections, handles TLS, and responds with the page's files or with the responses of the agent.

use std::convert::Infallible;
use std::future::ready;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HOST, HeaderValue, LOCATION, RETRY_AFTER};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use nix::sys::socket::{setsockopt, sockopt::TcpUserTimeout};
use openssl::ssl::Ssl;
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_openssl::SslStream;

use super::base_path::BasePath;
use super::certificate::{self, Current};
use super::page::Page;
use super::pass::{ResponseBody, pass_on};
use super::visitors::{CHANGE_COST, FILE_COST, Visitors};

/// The time limit for the TLS handshake.
const HANDSHAKE_WITHIN: Duration = Duration::from_secs(5);
/// The time limit for receiving the headers, and for a connection without a request.
const HEADER_WITHIN: Duration = Duration::from_secs(10);
/// The time after which a client that receives no data is disconnected, in milliseconds.
const TAKES_WITHIN: u32 = 20_000;
/// The largest size of the request line and the headers, in bytes, and the largest number of headers.
const HEADER_MAX: usize = 16 << 10;
const HEADER_LINES: usize = 64;
/// The largest number of concurrent requests to the agent. The agent accepts 64 connections; the others are reserved
/// for the commands on the node.
const AT_THE_AGENT: usize = 56;
/// The headers of each response. The page may load only its own files and send requests only to its own server, and no
/// other page may embed it.
const GUARDS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self'; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    ("referrer-policy", "no-referrer"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
];

#[derive(Debug, Clone)]
pub struct Options {
    /// The socket of the agent's API.
    pub socket: PathBuf,
    /// The socket on which the agent sends the node's certificate.
    pub certificate: PathBuf,
    /// The address and port to listen on. `[::]` means all addresses, including those of IPv4.
    pub listen: SocketAddr,
    /// The page of Proxmox VE that logs in, if it is not on port 8006 of the same host.
    pub login_url: Option<String>,
    /// The proxies whose `X-Forwarded-For` is trusted.
    pub proxies: Vec<IpAddr>,
    /// A path below which everything is served as well.
    pub base_path: BasePath,
}

#[derive(Debug, thiserror::Error)]
pub enum WebError {
    /// The address is in use, or does not belong to this node.
    #[error("cannot listen on {0}: {1}")]
    Listen(SocketAddr, io::Error),
    #[error("there is no certificate for the page: {0}")]
    NoCertificate(String),
}

struct ServerContext {
    options: Options,
    page: Page,
    visitors: Arc<Visitors>,
    agent: Arc<Semaphore>,
}

/// Serves until the process ends. Calls `ready` with the address when clients can connect.
pub async fn serve(
    options: Options,
    ready: impl FnOnce(SocketAddr),
) -> Result<Infallible, WebError> {
    let refused = |e| WebError::Listen(options.listen, e);
    let listener = listen(options.listen).await.map_err(refused)?;
    let address = listener.local_addr().map_err(refused)?;
    let certificate = certificate::watch_certificate(options.certificate.clone()).await?;
    let shared = Arc::new(ServerContext {
        options,
        page: Page::new(),
        visitors: Arc::default(),
        agent: Arc::new(Semaphore::new(AT_THE_AGENT)),
    });
    ready(address);
    loop {
        let (stream, peer) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(e) => {
                // Usually the process has no free file descriptors; some are free again soon.
                tracing::debug!("a connection: {e}");
                tokio::time::sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let peer = peer.ip().to_canonical();
        let is_proxy = shared.options.proxies.contains(&peer);
        // If there are too many connections, the new one is closed without a response.
        let Some(visit) = shared.visitors.enter(peer, is_proxy) else {
            continue;
        };
        let shared = Arc::clone(&shared);
        let certificate = certificate.clone();
        tokio::spawn(async move {
            if let Err(e) = serve_requests(stream, peer, &shared, &certificate).await {
                tracing::debug!("the connection of {peer}: {e}");
            }
            drop(visit);
        });
    }
}

/// Listens on `address`. If IPv6 is disabled, `[::]` means all IPv4 addresses.
async fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    match TcpListener::bind(address).await {
        Err(e)
            if address.is_ipv6()
                && address.ip().is_unspecified()
                && e.kind() != io::ErrorKind::AddrInUse =>
        {
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, address.port())).await
        }
        bound => bound,
    }
}

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// Responds to the requests of one connection.
async fn serve_requests(
    stream: TcpStream,
    peer: IpAddr,
    shared: &Arc<ServerContext>,
    certificate: &Current,
) -> Result<(), Failure> {
    // Without this, the kernel delays the end of a response by 40 ms.
    stream.set_nodelay(true)?;
    // Without this, a client that receives no data keeps its connection.
    setsockopt(&stream, TcpUserTimeout, &TAKES_WITHIN)?;

    let mut first = [0];
    timeout(HANDSHAKE_WITHIN, stream.peek(&mut first)).await??;
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new())
        .header_read_timeout(HEADER_WITHIN)
        .max_buf_size(HEADER_MAX)
        .max_headers(HEADER_LINES);
    /// The first byte of a TLS handshake (RFC 8446, 5.1). Any other byte comes from a browser that uses HTTP without
    /// TLS.
    const HANDSHAKE: u8 = 22;
    if first != [HANDSHAKE] {
        let redirect = service_fn(|request| ready(Ok::<_, Infallible>(to_tls(&request))));
        return Ok(http.keep_alive(false).serve_connection(TokioIo::new(stream), redirect).await?);
    }

    let ssl = Ssl::new(certificate.borrow().context())?;
    let mut stream = SslStream::new(ssl, stream)?;
    timeout(HANDSHAKE_WITHIN, Pin::new(&mut stream).accept()).await??;
    let service = service_fn(|request| async {
        let mut response = answer(shared, peer, request).await;
        for (name, value) in GUARDS {
            response.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        Ok::<_, Infallible>(response)
    });
    Ok(http.serve_connection(TokioIo::new(stream), service).await?)
}

async fn answer(
    shared: &ServerContext,
    peer: IpAddr,
    mut request: Request<Incoming>,
) -> Response<ResponseBody> {
    let base_path = &shared.options.base_path;
    let with_slash = base_path.with_slash(request.uri());
    // The root stays valid: the agents of other nodes send their requests there.
    if let Some(uri) = base_path.strip(request.uri()) {
        *request.uri_mut() = uri;
    }

    // The rate limit applies to all paths.
    let from = sender(&shared.options.proxies, peer, &request);
    let path = request.uri().path();
    let is_for_agent = path.starts_with("/api/") || path == "/metrics";
    let cost = match (request.method().is_safe(), is_for_agent) {
        (true, true) => 1.0,
        (true, false) => FILE_COST,
        (false, _) => CHANGE_COST,
    };
    if !shared.visitors.may_ask(from, cost) {
        // Alertmanager repeats a request only after a status of 500 or higher (alertmanager: notify/util.go:
        // Retrier.Check).
        let status = match path {
            "/api/v1/hints/alertmanager" => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::TOO_MANY_REQUESTS,
        };
        let mut refused = problem(status, "too-many", "too many requests, wait a moment");
        refused.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("5"));
        return refused;
    }

    // The agent answers the API and the metrics. This process serves everything else.
    if is_for_agent {
        let answered = pass_on(&shared.options.socket, request, from, &shared.agent).await;
        let mut response =
            answered.unwrap_or_else(|e| problem(e.status(), e.code(), &e.to_string()));
        response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        return response;
    }
    if let Some(page) = with_slash {
        return redirect(&page);
    }
    if path == "/login" {
        return redirect(&login(shared, &request));
    }
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    match shared.page.get(path, request.headers()) {
        Some(file) if is_read => file.map(full_body),
        Some(_) => problem(StatusCode::METHOD_NOT_ALLOWED, "method-not-allowed", "use GET"),
        None if is_forwarded(&request) => problem(
            StatusCode::NOT_FOUND,
            "not-found",
            "there is no such page; if the proxy keeps its path, name that path in `vm-autoscale web --base-path`",
        ),
        None => problem(StatusCode::NOT_FOUND, "not-found", "there is no such page"),
    }
}

/// The address of the sender: the one that a trusted proxy reports, or else the peer.
fn sender<T>(proxies: &[IpAddr], peer: IpAddr, request: &Request<T>) -> IpAddr {
    let last = request.headers().get_all("x-forwarded-for").iter().next_back();
    let client = last.and_then(|all| all.to_str().ok()?.rsplit(',').next()?.trim().parse().ok());
    match client {
        Some(client) if proxies.contains(&peer) => IpAddr::to_canonical(&client),
        _ => peer,
    }
}

/// Whether the request says that it comes through a proxy. This selects a message, and grants nothing.
fn is_forwarded<T>(request: &Request<T>) -> bool {
    request.headers().contains_key("x-forwarded-for")
}

/// The host to which the request was sent, with and without the port: `pve1`, `[2001:db8::1]`.
fn host<T>(request: &Request<T>) -> Option<(&str, &str)> {
    let host = request.headers().get(HOST)?.to_str().ok()?;
    let is_sound = |c: char| c.is_ascii_alphanumeric() || "-.:[]_".contains(c);
    if !host.chars().all(is_sound) {
        return None;
    }
    let end = host.rfind(']').map_or(0, |end| end + 1);
    let name = host[end..].find(':').map_or(host, |colon| &host[..end + colon]);
    Some((host, name))
}

/// The URL of the login page of Proxmox VE: the configured one, or else port 8006 of the same host.
fn login<T>(shared: &ServerContext, request: &Request<T>) -> String {
    let own = || host(request).map(|(_, name)| format!("https://{name}:8006/"));
    shared.options.login_url.clone().or_else(own).unwrap_or_else(|| "/".to_owned())
}

fn to_tls<T>(request: &Request<T>) -> Response<ResponseBody> {
    match host(request) {
        // A redirect would lead to the proxy again, without end.
        _ if is_forwarded(request) => problem(
            StatusCode::BAD_REQUEST,
            "bad-request",
            "the proxy connects without TLS: begin the address of its upstream with https://",
        ),
        Some((host, _)) => redirect(&format!("https://{host}/")),
        None => problem(StatusCode::BAD_REQUEST, "bad-request", "use https"),
    }
}

fn redirect(to: &str) -> Response<ResponseBody> {
    let mut response = Response::new(full_body(Bytes::new()));
    *response.status_mut() = StatusCode::FOUND;
    if let Ok(to) = HeaderValue::from_str(to) {
        response.headers_mut().insert(LOCATION, to);
    }
    response
}

/// An error in the format of the agent's API.
fn problem(status: StatusCode, code: &str, message: &str) -> Response<ResponseBody> {
    let mut response =
        Response::new(full_body(json!({ "message": message, "code": code }).to_string()));
    *response.status_mut() = status;
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(CONTENT_TYPE, json);
    response
}

pub(super) fn full_body(body: impl Into<Bytes>) -> ResponseBody {
    Full::new(body.into()).map_err(|never| match never {}).boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(headers: &[(&str, &str)]) -> Request<()> {
        let add = |request: hyper::http::request::Builder, (name, value): &(&str, &str)| {
            request.header(*name, *value)
        };
        headers.iter().fold(Request::get("/"), add).body(()).unwrap()
    }

    #[test]
    fn the_login_is_on_the_host_that_was_asked_and_on_no_made_up_one() {
        for (sent, name) in [
            ("pve1:9808", Some("pve1")),
            ("pve1", Some("pve1")),
            ("192.0.2.1:9808", Some("192.0.2.1")),
            ("[2001:db8::1]:9808", Some("[2001:db8::1]")),
            ("[2001:db8::1]", Some("[2001:db8::1]")),
            ("a@evil.example", None),
            ("evil.example/x", None),
        ] {
            assert_eq!(host(&request(&[("host", sent)])).map(|(_, name)| name), name, "{sent}");
        }
    }

    #[test]
    fn without_tls_a_browser_is_redirected_and_a_proxy_is_not() {
        let host = ("host", "pve1");
        assert_eq!(to_tls(&request(&[host])).status(), StatusCode::FOUND);
        let proxied = request(&[host, ("x-forwarded-for", "203.0.113.5")]);
        assert_eq!(to_tls(&proxied).status(), StatusCode::BAD_REQUEST);
    }

    #[test]
    fn an_address_is_believed_from_a_proxy_that_the_admin_names() {
        let (proxy, other) = ("192.0.2.9".parse().unwrap(), "192.0.2.1".parse().unwrap());
        let forged = request(&[("x-forwarded-for", "127.0.0.1, 203.0.113.5")]);
        assert_eq!(sender(&[proxy], other, &forged), other);
        assert_eq!(sender(&[proxy], proxy, &forged).to_string(), "203.0.113.5");
        assert_eq!(sender(&[proxy], proxy, &request(&[])), proxy);
    }
}
