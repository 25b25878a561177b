//! The node's certificate. The agent sends it, because this process reads no file of Proxmox VE.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use openssl::error::ErrorStack;
use openssl::pkey::PKey;
use openssl::ssl::{AlpnError, SslAcceptor, SslMethod, select_next_proto};
use openssl::x509::X509;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::WebError;

/// The interval at which the certificate is requested again. Proxmox VE renews it automatically, and then restarts its
/// own page.
const REREAD_INTERVAL: Duration = Duration::from_secs(60);
/// The time limit for the agent, which reads /etc/pve for at most 5 s.
const WITHIN: Duration = Duration::from_secs(12);
/// The largest size of a certificate with its chain and key, in bytes.
const MOST: u64 = 256 << 10;
/// The number of attempts at the start. At boot, the agent can start later than this process.
const TRIES: u32 = 30;
const TRY_EVERY: Duration = Duration::from_secs(2);

/// The certificate for new connections. Open connections keep the one with which they started.
pub(super) type Current = watch::Receiver<SslAcceptor>;

/// Requests the certificate, and then keeps it up to date: within a minute after the node's certificate was replaced,
/// or at once after SIGHUP. If the new certificate is missing or unusable, the previous one stays in use.
pub(super) async fn watch_certificate(socket: PathBuf) -> Result<Current, WebError> {
    let pem = ask_at_start(&socket).await?;
    let first = acceptor(&pem).map_err(|e| WebError::NoCertificate(unusable(&pem, &e)))?;

    let (current, follower) = watch::channel(first);
    let reload =
        signal(SignalKind::hangup()).map_err(|e| WebError::NoCertificate(e.to_string()))?;
    tokio::spawn(keep_current(socket, pem, reload, current));
    Ok(follower)
}

/// Requests the first certificate. Retries while the agent does not answer; a refusal is final.
async fn ask_at_start(socket: &Path) -> Result<String, WebError> {
    let mut tries = 0;
    loop {
        match request_certificate(socket).await {
            Ok(Ok(pem)) => return Ok(pem),
            Ok(Err(why)) => return Err(WebError::NoCertificate(why)),
            Err(e) if tries == TRIES => {
                let why = format!(
                    "the agent does not provide the certificate on {}: {e}",
                    socket.display()
                );
                return Err(WebError::NoCertificate(why));
            }
            Err(_) => tries += 1,
        }
        sleep(TRY_EVERY).await;
    }
}

/// Requests the certificate at each interval and at each `reload`, and sends a successor of `pem` to `current`.
async fn keep_current(
    socket: PathBuf,
    mut pem: String,
    mut reload: Signal,
    current: watch::Sender<SslAcceptor>,
) {
    let mut is_missing = false;
    loop {
        tokio::select! {
            () = sleep(REREAD_INTERVAL) => {}
            _ = reload.recv() => {}
        }
        let new = match request_certificate(&socket).await {
            Ok(Ok(new)) => new,
            Ok(Err(why)) => {
                if !is_missing {
                    tracing::warn!("{why}; the previous certificate stays in use");
                }
                is_missing = true;
                continue;
            }
            // The agent does not run. The page itself shows this.
            Err(_) => continue,
        };
        is_missing = false;
        if new == pem {
            continue;
        }
        match acceptor(&new) {
            Ok(acceptor) => {
                tracing::info!("the new certificate of {} is in use", file(&new));
                if current.send(acceptor).is_err() {
                    return;
                }
            }
            Err(e) => {
                tracing::warn!("{}; the previous certificate stays in use", unusable(&new, &e))
            }
        }

        // Remember an unusable certificate too, so that it causes only one warning.
        pem = new;
    }
}

/// Requests the certificate, the chain and the key as one text, after a line with the name of the file. The inner error
/// is the reason why the agent has none.
async fn request_certificate(socket: &Path) -> io::Result<Result<String, String>> {
    let asked = async {
        let mut text = String::new();
        let stream = UnixStream::connect(socket).await?;
        stream.take(MOST).read_to_string(&mut text).await?;
        match text.strip_prefix("! ") {
            Some(why) => Ok(Err(why.to_owned())),
            None if text.is_empty() => Err(io::ErrorKind::PermissionDenied.into()),
            None => Ok(Ok(text)),
        }
    };
    timeout(WITHIN, asked).await?
}

fn unusable(pem: &str, why: &ErrorStack) -> String {
    format!("the certificate {} cannot be used: {why}", file(pem))
}

fn file(pem: &str) -> &str {
    pem.lines().next().unwrap_or_default().trim_start_matches("# ")
}

/// Creates the TLS configuration for TLS 1.2 and 1.3, with the certificate, its chain and its key.
fn acceptor(pem: &str) -> Result<SslAcceptor, ErrorStack> {
    let mut builder = SslAcceptor::mozilla_intermediate_v5(SslMethod::tls_server())?;
    let mut chain = X509::stack_from_pem(pem.as_bytes())?.into_iter();
    if let Some(own) = chain.next() {
        builder.set_certificate(&own)?;
    }
    for authority in chain {
        builder.add_extra_chain_cert(authority)?;
    }
    let key = PKey::private_key_from_pem(pem.as_bytes())?;
    builder.set_private_key(&key)?;
    builder.check_private_key()?;
    builder.set_alpn_select_callback(|_, offered| {
        select_next_proto(b"\x08http/1.1", offered).ok_or(AlpnError::NOACK)
    });
    Ok(builder.build())
}
