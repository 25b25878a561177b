//! A simulated node with the agent and its page, and a client that can also send invalid requests.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use openssl::ssl::{SslConnector, SslMethod, SslStream, SslVerifyMode};

use crate::support::container::Ct;
use crate::support::{Daemon, Node, Vm, eventually};

use pve_sim::certificate;

/// Users of the recordings, as their browsers send them: alice sees VMs 101, 102 and 104 and may change 101, root may do
/// everything.
pub(super) const ALICE: &str = "PVE:alice@pve:6B0E1F5E::c2ln";
pub(super) const ROOT: &str = "PVE:root@pam:6B0E1F5D::c2ln";

/// With this header, the body of a request is sent as it is, without a length.
pub(super) const CHUNKED: &str = "Transfer-Encoding: chunked";

/// Longer than any time limit of the server.
const PATIENCE: Duration = Duration::from_secs(90);

/// The page of a node.
pub(super) struct Site {
    /// The agent; none while it is down.
    pub(super) agent: Option<Daemon>,
    pub(super) web: Daemon,
    pub(super) node: Node,
    pub(super) port: u16,
}

impl Site {
    /// VMs 101 to 104, as in the recordings, and the busy container 200, with `config`; more options for the page in `options`.
    pub(super) fn with(config: &str, options: &[&str]) -> Self {
        let ct = Ct::new(200).set("cores", 4).set("cpulimit", 1);
        let vms = [
            Vm::new(101).name("web").cores(8).vcpus(1).cpu(4.0),
            Vm::new(102).name("mail"),
            Vm::new(103).name("secret"),
            Vm::new(104).name("<img src=x onerror=document.title='broken'>"),
        ];
        let node = Node::shaped(|scenario| ct.uses(3.0, 300.0).on(scenario), vms);
        node.write_config(config);
        Self::with_node(node, options)
    }

    /// The page of `node`, whose agent does not run yet.
    pub(super) fn with_node(node: Node, options: &[&str]) -> Self {
        certify(&node, "pve1");
        let agent = node.daemon();
        agent.eventually("the agent decides", |state| state["vms"][3]["vmid"].is_number());
        let words = ["web", "--listen", "127.0.0.1:0"];
        let web = node.beside(words.iter().chain(options));
        let port = || {
            let log = web.log();
            let after = log.split("the page is on https://127.0.0.1:").nth(1)?;
            after.lines().next()?.parse().ok()
        };
        eventually("the page is served", || port().is_some());
        let port = port().unwrap();
        Self { node, agent: Some(agent), web, port }
    }

    pub(super) fn url(&self) -> String {
        format!("https://127.0.0.1:{}/", self.port)
    }

    /// A connection that is encrypted by whatever certificate the server has.
    pub(super) fn connect(&self) -> SslStream<TcpStream> {
        let stream = TcpStream::connect(("127.0.0.1", self.port)).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let mut connector = SslConnector::builder(SslMethod::tls_client()).unwrap();
        connector.set_verify(SslVerifyMode::NONE);
        connector.build().connect("127.0.0.1", stream).unwrap()
    }

    /// The whole answer to a request, whose lines are given without their ends.
    pub(super) fn ask(&self, lines: &[&str], body: &str) -> String {
        let mut stream = self.connect();
        let mut request = lines.join("\r\n");
        request += &format!("\r\nHost: 127.0.0.1:{}\r\nConnection: close\r\n", self.port);
        if !body.is_empty() && !lines.contains(&CHUNKED) {
            request += &format!("Content-Length: {}\r\n", body.len());
        }
        // The server may answer and close before it has read all.
        let _ = stream.write_all(format!("{request}\r\n{body}").as_bytes());
        let mut answer = Vec::new();
        let _ = stream.read_to_end(&mut answer);
        String::from_utf8_lossy(&answer).into_owned()
    }

    /// The status of a GET by the owner of `ticket`.
    pub(super) fn get(&self, ticket: &str, path: &str) -> String {
        let cookie = format!("Cookie: PVEAuthCookie={ticket}");
        self.ask(&[&format!("GET /api/v1/{path} HTTP/1.1"), &cookie], "")
    }
}

/// The status of an answer.
pub(super) fn status(answer: &str) -> u16 {
    let status = answer.split(' ').nth(1).and_then(|status| status.parse().ok());
    status.unwrap_or(0)
}

/// Gives the node a certificate for 127.0.0.1, in the name `name`, as Proxmox VE keeps it.
pub(super) fn certify(node: &Node, name: &str) {
    let (certificate, key) = certificate::made(name).unwrap();
    node.write("etc/pve/nodes/pve1/pve-ssl.key", &key);
    node.write("etc/pve/nodes/pve1/pve-ssl.pem", &certificate);
}
