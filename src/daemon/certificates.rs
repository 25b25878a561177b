//! Sends the node's certificate and its key to the process that serves the web page, which cannot read /etc/pve.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use nix::unistd::{Uid, User, geteuid};
use tokio::io::AsyncWriteExt;
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use vm_autoscale_api::{self as api, WEB_USER};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::pools;
use vm_autoscale_pve::page_certificate;

/// The time limit for sending the certificate.
const WITHIN: Duration = Duration::from_secs(5);

/// The listening socket. A permitted peer gets the certificate, or `!` and the reason why there is none. Then the
/// connection is closed.
#[derive(Debug)]
pub(super) struct Certificates {
    path: PathBuf,
    handing: JoinHandle<()>,
}

impl Certificates {
    /// Opens the socket and replaces one that an earlier process left.
    pub(super) fn open(layout: &Layout) -> io::Result<Self> {
        let path = layout.web_socket();
        let listener = api::listen(&path)?;
        Ok(Self { path, handing: tokio::spawn(hand_over(listener, layout.clone())) })
    }
}

impl Drop for Certificates {
    fn drop(&mut self) {
        self.handing.abort();
        // The next start replaces a socket that could not be removed.
        let _ = std::fs::remove_file(&self.path);
    }
}

async fn hand_over(listener: UnixListener, layout: Layout) {
    loop {
        let Ok((mut stream, _)) = listener.accept().await else {
            tokio::time::sleep(WITHIN).await;
            continue;
        };
        if !is_web(&stream) {
            continue;
        }
        let layout = layout.clone();
        let text = match pools::WEB_CERTIFICATE.run(move || page_certificate(&layout)).await {
            Ok(Ok(certificate)) => certificate,
            Ok(Err(e)) => format!("! {e}"),
            Err(_) => "! /etc/pve does not answer".to_owned(),
        };
        // A peer that has disconnected sends another request.
        let _ = timeout(WITHIN, stream.write_all(text.as_bytes())).await;
    }
}

/// Whether the peer is the process of the web page or root. The user of the daemon counts as root.
fn is_web(stream: &UnixStream) -> bool {
    let Ok(peer) = stream.peer_cred() else {
        return false;
    };
    let uid = Uid::from_raw(peer.uid());
    let is_user = || matches!(User::from_name(WEB_USER), Ok(Some(user)) if user.uid == uid);
    uid.is_root() || uid == geteuid() || is_user()
}
