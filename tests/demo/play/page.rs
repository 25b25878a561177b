//! The web page of `play`, and a login for it.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::process::{Child, Command};

use super::remote;
use pve_sim::node::scenario::STATE_DIR;
use vm_autoscale_host::paths::{Layout, WEB_PORT};
use vm_autoscale_pve::Members;

/// The ticket of root@pam in the recordings of the simulated pvedaemon.
const TICKET: &str = "PVE:root@pam:6B0E1F5D::c2ln";

/// Serves the page of the node under `root` until the result is dropped, and prints the address that logs in. In a
/// cluster, each node also gets its web service, through which the agents ask each other.
pub(super) async fn serve(root: &Path) -> Result<Vec<Child>> {
    let mut random = [0; 16];
    File::open("/dev/urandom")?.read_exact(&mut random)?;
    let secret = format!("{:032x}", u128::from_ne_bytes(random));
    let login = TcpListener::bind("127.0.0.1:0").await?;
    let address = format!("http://{}/", login.local_addr()?);
    for root in remote::roots(root) {
        require_secret(&root, &secret)?;
        #[cfg(feature = "tls")]
        {
            let (certificate, key) = pve_sim::certificate::made(&super::node_name(&root)?)?;
            fs::write(root.join("etc/pve/local/pve-ssl.key"), key)?;
            fs::write(root.join("etc/pve/local/pve-ssl.pem"), certificate)?;
        }
    }
    let (web, page) = start(root, "127.0.0.1:0", &address).await?;
    let mut all = vec![web];
    for (name, member) in Members::read(&Layout::new(root))?.nodes {
        if let Some(ip) = member.ip.filter(|ip| ip.starts_with("127.")) {
            let (root, listen) = (root.with_file_name(name.as_str()), format!("{ip}:{WEB_PORT}"));
            all.push(start(&root, &listen, &address).await?.0);
        }
    }
    tokio::spawn(log_in(login, page, secret.clone()));
    anstream::println!("The web page: {address}{secret}\nIts certificate is self-signed.\n");
    Ok(all)
}

/// Starts the web service of the node under `root`. Returns it with the address of its page.
async fn start(root: &Path, listen: &str, login: &str) -> Result<(Child, String)> {
    let log = root.join(STATE_DIR).join(format!("web-{listen}.log"));
    let output = File::create(&log)?;
    let mut web = Command::new(root.join("usr/bin/vm-autoscale"))
        .args(["web", "--listen", listen, "--login-url", login])
        .env("PVE_SIM_ROOT", root)
        .stdin(Stdio::null())
        .stdout(output.try_clone()?)
        .stderr(output)
        // Ctrl-C in the shell must not end it.
        .process_group(0)
        .kill_on_drop(true)
        .spawn()?;
    loop {
        let has_ended = web.try_wait()?.is_some();
        let said = fs::read_to_string(&log)?;
        ensure!(!has_ended, "the web page did not start: {said}");
        if let Some((page, _)) =
            said.split_once("the page is on ").and_then(|(_, rest)| rest.split_once('\n'))
        {
            return Ok((web, page.to_owned()));
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Makes the simulated pvedaemon accept only tickets with `secret`. The recorded ones are public, and root@pam can
/// make the agent run programs.
fn require_secret(root: &Path, secret: &str) -> Result<()> {
    let path = root.join(STATE_DIR).join("pvedaemon");
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    Ok(write!(file, "requires {secret}")?)
}

/// Gives a visitor of `/SECRET` the cookie of a login, as Proxmox VE does on its own port, and redirects to `page`.
async fn log_in(listener: TcpListener, page: String, secret: String) {
    const REFUSED: &str = "HTTP/1.1 403 Forbidden\r\nConnection: close\r\n\r\nOpen the link that pve-sim play has printed.\n";
    while let Ok((mut stream, _)) = listener.accept().await {
        let expected = format!("GET /{secret} HTTP/1.1");
        let granted = format!(
            "HTTP/1.1 302 Found\r\nLocation: {page}\r\nSet-Cookie: PVEAuthCookie={TICKET}{secret}; Path=/; SameSite=Lax\r\n\
             Content-Length: 0\r\nConnection: close\r\n\r\n"
        );
        tokio::spawn(async move {
            let mut lines = BufReader::new(&mut stream).lines();
            let has_secret = lines.next_line().await? == Some(expected);
            while lines.next_line().await?.is_some_and(|line| !line.is_empty()) {}
            let answer = if has_secret { granted.as_str() } else { REFUSED };
            stream.write_all(answer.as_bytes()).await
        });
    }
}
