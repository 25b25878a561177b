//! The metric servers of Proxmox VE (`/etc/pve/status.cfg`) that support InfluxDB's line protocol.
//!
//! The tags are the same as in Proxmox VE's own lines (`PVE/Status/InfluxDB.pm`). The fields have the names of the
//! metrics for Prometheus.

use std::collections::BTreeMap;
use std::time::Duration;

use reqwest::Url;
use tokio::net::{UdpSocket, lookup_host};

use vm_autoscale_model::{Amount, Resource, sanitize, with_causes};
use vm_autoscale_record::{ResourceState, State};

/// The largest size of a datagram, in bytes: a packet of 1,500 bytes minus its headers.
const DATAGRAM: usize = 1400;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Server {
    pub(super) id: String,
    /// The type, such as `influxdb` or `graphite`.
    kind: String,
    options: BTreeMap<String, String>,
}

/// The enabled servers in `status.cfg`.
pub(super) fn parse(text: &str) -> Vec<Server> {
    let mut servers: Vec<Server> = Vec::new();
    for line in text.lines().filter(|line| !line.trim().is_empty() && !line.starts_with('#')) {
        // A line `TYPE: ID` starts a server. Indented lines are its options; an option without a value means 1.
        if line.starts_with([' ', '\t'])
            && let Some(server) = servers.last_mut()
        {
            let (key, value) =
                line.trim().split_once(char::is_whitespace).unwrap_or((line.trim(), "1"));
            server.options.insert(key.to_owned(), value.trim().to_owned());
        } else if let Some((kind, id)) = line.split_once(':') {
            servers.push(Server {
                id: id.trim().to_owned(),
                kind: kind.trim().to_owned(),
                options: BTreeMap::new(),
            });
        }
    }
    servers.retain(|server| server.get("disable") != Some("1"));
    servers
}

impl Server {
    fn get(&self, key: &str) -> Option<&str> {
        self.options.get(key).map(String::as_str)
    }

    /// The reason why the agent cannot send metrics to this server, if it cannot.
    pub(super) fn skipped(&self) -> Option<String> {
        let id = sanitize(&self.id, 40);
        let kind = sanitize(&self.kind, 40);
        (kind != "influxdb").then(|| {
            format!("the metric server {id} gets no metrics: the agent sends to InfluxDB servers only, and this is a {kind} server")
        })
    }

    /// The host and the port, with an IPv6 address in brackets.
    fn address(&self) -> String {
        let host = self.get("server").unwrap_or_default();
        let port = self.get("port").unwrap_or("8089");
        if host.contains(':') && !host.starts_with('[') {
            format!("[{host}]:{port}")
        } else {
            format!("{host}:{port}")
        }
    }

    /// The URL for lines over HTTP.
    fn url(&self, protocol: &str) -> Result<Url, String> {
        let prefix = self.get("api-path-prefix").unwrap_or_default().trim_matches('/');
        let base = format!("{protocol}://{}/{prefix}", self.address());
        let url = format!("{}/api/v2/write", base.trim_end_matches('/'));
        let [org, bucket] =
            ["organization", "bucket"].map(|key| self.get(key).unwrap_or("proxmox"));
        Url::parse_with_params(&url, [("org", org), ("bucket", bucket)]).map_err(|e| e.to_string())
    }

    /// Sends `lines`, with the access token of the server if it has one.
    pub(super) async fn send(&self, lines: &str, token: Option<&str>) -> Result<(), String> {
        // InfluxDB 2 refuses a request without lines (http/points/points_parser.go).
        if lines.is_empty() {
            return Ok(());
        }
        let protocol = self.get("influxdbproto").unwrap_or("udp");
        if protocol == "udp" {
            let failed = |e: std::io::Error| e.to_string();
            let mut addresses = lookup_host(self.address()).await.map_err(failed)?;
            let to = addresses.next().ok_or("the server's host name resolves to no address")?;
            let any = if to.is_ipv6() { "[::]:0" } else { "0.0.0.0:0" };
            let socket = UdpSocket::bind(any).await.map_err(failed)?;
            socket.connect(to).await.map_err(failed)?;
            for datagram in datagrams(lines) {
                socket.send(datagram.as_bytes()).await.map_err(failed)?;
            }
            return Ok(());
        }

        // All other protocols use the HTTP API of InfluxDB.
        let url = self.url(protocol)?;
        let seconds = self.get("timeout").and_then(|timeout| timeout.parse().ok()).unwrap_or(1);
        let mut client = reqwest::Client::builder().timeout(Duration::from_secs(seconds));
        #[cfg(feature = "tls")]
        if self.get("verify-certificate") == Some("0") {
            client = client.tls_danger_accept_invalid_certs(true);
        }
        client = client.redirect(reqwest::redirect::Policy::none());
        // The error message must not contain the URL, which can include a token.
        let failed = |e: reqwest::Error| with_causes(&e.without_url());
        let mut request = client.build().map_err(failed)?.post(url).body(lines.to_owned());
        if let Some(token) = token {
            request = request.header("Authorization", format!("Token {}", token.trim()));
        }
        let answer = request.send().await.map_err(failed)?;
        match answer.status() {
            status if status.is_success() => Ok(()),
            status => Err(format!("the server answered {status}")),
        }
    }
}

/// Splits `lines` into parts that fit into one packet.
fn datagrams(lines: &str) -> Vec<String> {
    let mut parts: Vec<String> = Vec::new();
    for line in lines.split_inclusive('\n') {
        match parts.last_mut() {
            Some(part) if part.len() + line.len() <= DATAGRAM => part.push_str(line),
            _ => parts.push(line.to_owned()),
        }
    }
    parts
}

/// One line for each VM, such as
/// `vm_autoscale,object=qemu,vmid=101,nodename=pve1,host=web cpu_need_cores=1.2 1795521600000000000`
pub(super) fn lines(state: &State) -> String {
    let mut text = String::new();
    // The agents of other nodes send their own VMs.
    for vm in state.vms.iter().filter(|vm| vm.node == state.node) {
        let fields: Vec<String> = [(&vm.cpu, "cpu", "cores"), (&vm.memory, "memory", "bytes")]
            .into_iter()
            .flat_map(|(resource, key, unit)| fields(resource, key, unit))
            .collect();
        if fields.is_empty() {
            continue;
        }
        let name = match vm.name.as_str() {
            "" => String::new(),
            name => format!(",host={}", tag(name)),
        };
        let kind = vm.kind.key();
        let id = vm.vmid;
        let node = &vm.node;
        let at = state.at.as_millis();
        let fields = fields.join(",");
        text += &format!(
            "vm_autoscale,object={kind},vmid={id},nodename={node}{name} {fields} {at}000000\n"
        );
    }
    text
}

fn fields(state: &ResourceState, key: &str, unit: &str) -> Vec<String> {
    let base = |amount: Amount| match state.resource {
        Resource::Cpu => amount.value(),
        Resource::Memory => amount.value() * f64::from(1 << 20),
    };
    let known = [
        ("need", state.need.get()),
        ("allocation", state.allocation.get()),
        ("wanted", state.wanted),
    ];
    let field = |(what, value): (&str, Option<Amount>)| {
        Some(format!("{key}_{what}_{unit}={}", base(value?)))
    };
    known.into_iter().filter_map(field).collect()
}

/// Escapes the characters that end a tag in InfluxDB's line protocol, because the owner of the VM chose the text.
fn tag(text: &str) -> String {
    let escaped = text.chars().flat_map(|c| match c {
        ' ' | ',' | '=' | '\\' => vec!['\\', c],
        c => vec![c],
    });
    escaped.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_servers_of_proxmox_ve_are_read_and_other_types_are_named() {
        let text = "influxdb: db\n\tserver 10.0.0.9\n\tport 8086\n\tinfluxdbproto http\n\n\
            graphite: old\n\tserver 10.0.0.8\n\tport 2003\n\n# mine\ninfluxdb: off\n\tdisable 1\n\tserver x\n\tport 1\n";
        let servers = parse(text);
        let seen: Vec<_> =
            servers.iter().map(|server| (server.id.as_str(), server.get("port"))).collect();
        assert_eq!(seen, [("db", Some("8086")), ("old", Some("2003"))]);
        assert_eq!(servers[0].skipped(), None);
        let why = servers[1].skipped().unwrap();
        assert!(why.contains("old gets no metrics") && why.contains("graphite"), "{why}");
        assert_eq!(parse("\tport 1\nnonsense\n"), []);
    }

    #[tokio::test]
    async fn an_ipv6_address_has_brackets_and_a_failure_names_its_cause() {
        let server = |host: &str, port: u16| {
            let text =
                format!("influxdb: db\n\tserver {host}\n\tport {port}\n\tinfluxdbproto http\n");
            parse(&text).remove(0)
        };
        let url = server("2001:db8::1", 8086).url("http").unwrap();
        let expected = "http://[2001:db8::1]:8086/api/v2/write?org=proxmox&bucket=proxmox";
        assert_eq!(url.as_str(), expected);
        // No process listens on port 1, and no other test can get this port.
        let sent = server("127.0.0.1", 1).send("a b=1\n", None).await;
        let why = sent.unwrap_err();
        assert!(why.contains("refused"), "{why}");
    }

    #[tokio::test]
    async fn without_lines_there_is_no_request() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let port = listener.local_addr().unwrap().port();
        let text =
            format!("influxdb: db\n\tserver 127.0.0.1\n\tport {port}\n\tinfluxdbproto http\n");
        assert_eq!(parse(&text).remove(0).send("", None).await, Ok(()));
        let no_client = listener.accept().unwrap_err();
        assert_eq!(no_client.kind(), std::io::ErrorKind::WouldBlock);
    }

    #[test]
    fn a_file_that_proxmox_ve_wrote_is_read() {
        let text = include_str!("../../../tests/data/recordings/with-the-agent/status.cfg");
        let [udp, http] = <[Server; 2]>::try_from(parse(text)).unwrap();
        assert_eq!(udp.address(), "127.0.0.1:8089");
        assert_eq!(
            http.url("http").unwrap().as_str(),
            "http://127.0.0.1:8086/in/api/v2/write?org=my+org&bucket=b1"
        );
    }

    #[test]
    fn a_packet_holds_whole_lines_and_a_name_cannot_forge_a_field() {
        let line = format!("{}\n", "x".repeat(600));
        let parts = datagrams(&line.repeat(5));
        assert_eq!(parts.iter().map(String::len).collect::<Vec<_>>(), [1202, 1202, 601]);
        assert_eq!(tag("a b,c=1"), "a\\ b\\,c\\=1");
    }
}
