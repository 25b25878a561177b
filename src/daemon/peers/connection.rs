//! The encrypted connection to the web service of another node.

use std::pin::Pin;

use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{HOST, ORIGIN};
use hyper::{Request, StatusCode};
use openssl::hash::MessageDigest;
use openssl::ssl::{SslConnector, SslMethod, SslVerifyMode};
use openssl::x509::X509;
use tokio::net::TcpStream;
use tokio_openssl::SslStream;

use super::{PeerEndpoint, WEB_PORT};
use vm_autoscale_api::PeerRequest;
use vm_autoscale_api::access::http_exchange;

/// The largest size of an answer, in bytes: 4 KiB for each of a thousand guests.
const ANSWER_MAX: usize = 4 << 20;

/// Connects to the web service at `place`. Nothing is sent before the certificate was compared.
pub(super) async fn open(place: &PeerEndpoint) -> Result<SslStream<TcpStream>, String> {
    let PeerEndpoint { address, certificates } = place;
    let failed = |e: &dyn std::fmt::Display| format!("no connection to {address}:{WEB_PORT}: {e}");
    let stream = TcpStream::connect((address.as_str(), WEB_PORT)).await;
    let stream = stream
        .map_err(|e| format!("{}; is vm-autoscale-web.service enabled there?", failed(&e)))?;

    let connector = || {
        let mut connector = SslConnector::builder(SslMethod::tls_client())?;
        // The comparison below replaces the verification of the chain, and is stricter.
        connector.set_verify(SslVerifyMode::NONE);
        let connection = connector.build().configure()?;
        let connection = connection.verify_hostname(false).use_server_name_indication(false);
        connection.into_ssl(address)
    };
    let ssl = connector().map_err(|e| failed(&e))?;
    let mut stream = SslStream::new(ssl, stream).map_err(|e| failed(&e))?;
    Pin::new(&mut stream).connect().await.map_err(|e| failed(&e))?;

    // Accept only a certificate that /etc/pve has for this node.
    let digest = |certificate: &X509| certificate.digest(MessageDigest::sha256()).ok();
    let shown = stream.ssl().peer_certificate();
    let shown = shown.as_ref().and_then(digest).map(|digest| digest.to_vec());
    let is_known = |pem: &String| {
        let own = X509::from_pem(pem.as_bytes()).ok();
        own.as_ref().and_then(digest).map(|digest| digest.to_vec()) == shown
    };
    if shown.is_some() && certificates.iter().any(is_known) {
        Ok(stream)
    } else {
        Err(format!(
            "{address}:{WEB_PORT} presents another certificate, not that of the node in /etc/pve"
        ))
    }
}

/// Sends `request` to the server `host` and returns the status and the body.
pub(super) async fn exchange(
    stream: SslStream<TcpStream>,
    host: &str,
    request: PeerRequest,
) -> Result<(StatusCode, Bytes), String> {
    let effect = if request.method.is_safe() { "" } else { "; the command may have taken effect" };
    let mut sent = Request::builder()
        .method(request.method)
        .uri(request.path)
        .header(HOST, host)
        // The agent accepts commands with a cookie only from pages of its own server.
        .header(ORIGIN, format!("https://{host}"))
        .body(Full::new(request.body))
        .map_err(|e| e.to_string())?;
    sent.headers_mut().extend(request.headers);
    let answered = http_exchange(stream, sent, ANSWER_MAX).await;
    answered.map_err(|e| format!("the connection broke: {e}{effect}"))
}
