//! One HTTP/1.1 request and its response, for the clients of pvedaemon, of the agent and of other nodes.

use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

/// Sends `request` over `stream`. Returns the status and the body. The caller sets the time limit.
pub async fn http_exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    request: Request<Full<Bytes>>,
    body_max: usize,
) -> Result<(StatusCode, Bytes), Box<dyn std::error::Error + Send + Sync>> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let answered = async {
        let (head, body) = sender.send_request(request).await?.into_parts();
        let body = Limited::new(body, body_max).collect().await?;
        Ok((head.status, body.to_bytes()))
    };
    tokio::pin!(answered);
    // `connection` transfers the data. It can end before the response has been read.
    tokio::select! {
        answered = &mut answered => answered,
        _ = connection => answered.await,
    }
}
