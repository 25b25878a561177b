//! A real Prometheus reads the agent through a real nginx, with an API token of Proxmox VE; a real VictoriaMetrics takes what the
//! agent sends to the datacenter's metric servers.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "what fails here fails the test")]

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command as Process;

use serde_json::Value;

use crate::server::{Server, reserve_port};
use crate::support::{Node, QUICK, Run, Vm, eventually};

/// A file of examples/.
pub(crate) fn example(name: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("examples").join(name)).unwrap()
}

/// A server's answer to a GET; null while it does not answer JSON.
fn get(port: u16, path: &str, parameters: &[(&str, &str)]) -> Value {
    let url = format!("http://127.0.0.1:{port}{path}");
    let url = reqwest::Url::parse_with_params(&url, parameters).unwrap();
    let Ok(mut stream) = TcpStream::connect(("127.0.0.1", port)) else {
        return Value::Null;
    };
    let query = url.query().unwrap_or_default();
    let request = format!("GET {path}?{query} HTTP/1.0\r\nHost: h\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok();
    let body = answer.split_once("\r\n\r\n").map(|(_, body)| body);
    body.and_then(|body| serde_json::from_str(body).ok()).unwrap_or_default()
}

/// How many series Prometheus or VictoriaMetrics finds; `None` if it refuses the query.
fn series(port: u16, query: &str) -> Option<usize> {
    let answer = get(port, "/api/v1/query", &[("query", query)]);
    (answer["status"] == "success").then(|| answer["data"]["result"].as_array().unwrap().len())
}

/// A node whose VM 101 needs more than its maximum.
fn cpu_bound(config: &str) -> Node {
    let node = Node::with([Vm::new(101).name("web").cores(4).vcpus(1).cpu(4.0)]);
    node.write_config(&format!("{config}{QUICK}    cpu: {{max: 2}}\n"));
    node
}

#[test]
#[ignore = "needs Debian's prometheus and nginx-light: .ci/run full"]
fn prometheus_scrapes_with_a_token_alerts_and_answers_every_query_of_the_dashboard() {
    let node = cpu_bound("");
    let daemon = node.daemon();
    let dir = node.path("prometheus");
    fs::create_dir_all(&dir).unwrap();
    let at = |name: &str| dir.join(name).display().to_string();
    daemon.eventually("VM 101 is at its maximum", |state| {
        state["vms"][0]["cpu"]["reason"]["code"] == "at_max"
    });

    // nginx as in the example, without TLS and on a port of its own. It is one process, because a worker would outlive the test.
    let (proxy, prometheus) = (reserve_port(), reserve_port());
    let socket = node.path("run/vm-autoscale/api.sock");
    let server = example("nginx.conf")
        .replace("listen 9808 ssl;", &format!("listen 127.0.0.1:{proxy};"))
        .replace("/run/vm-autoscale/api.sock", &socket.display().to_string());
    let server: String = server
        .lines()
        .filter(|line| !line.contains("ssl_"))
        .map(|line| format!("{line}\n"))
        .collect();
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|kind| format!("{kind}_temp_path {};\n", at(kind)));
    let nginx = format!(
        "daemon off; master_process off; user root; pid {}; error_log stderr;\nevents {{}}\nhttp {{ access_log off;\n{}{server}}}\n",
        at("pid"),
        temporary.concat()
    );
    fs::write(at("nginx.conf"), nginx).unwrap();
    let _nginx = Server::start("/usr/sbin/nginx", &["-c", &at("nginx.conf")], proxy, &dir);

    // Prometheus as in the examples, but alerts fire at once instead of after a duration.
    fs::write(at("token"), "carol@pve!full=22222222-2222-3333-4444-555555555555").unwrap();
    fs::write(at("alerts.yml"), example("prometheus-alerts.yml").replace("for: 15m", "for: 0s"))
        .unwrap();
    let scrape = example("prometheus-scrape.yml")
        .replace("scheme: https", "scheme: http")
        .replace("/etc/prometheus/vm-autoscale.token", &at("token"))
        .replace("[\"pve1:9808\", \"pve2:9808\"]", &format!("[\"127.0.0.1:{proxy}\"]"));
    let scrape: String = scrape
        .lines()
        .filter(|line| {
            !line.contains("tls_config") && !line.contains("ca_file") && !line.contains("root-ca")
        })
        .map(|line| format!("{line}\n"))
        .collect();
    let global = "global: {scrape_interval: 1s, scrape_timeout: 1s, evaluation_interval: 1s}\n";
    fs::write(
        at("prometheus.yml"),
        format!("{global}rule_files: [{}]\n{scrape}", at("alerts.yml")),
    )
    .unwrap();
    let arguments = [
        format!("--config.file={}", at("prometheus.yml")),
        format!("--storage.tsdb.path={}", at("data")),
        format!("--web.listen-address=127.0.0.1:{prometheus}"),
    ];
    let _prometheus = Server::start("/usr/bin/prometheus", &arguments, prometheus, &dir);
    eventually("Prometheus has the VM's need", || {
        series(prometheus, "vm_autoscale_cpu_need_cores{id=\"qemu/101\"}") == Some(1)
    });

    eventually("an alert fires for the VM", || {
        let alerts = get(prometheus, "/api/v1/alerts", &[]);
        let alerts = alerts["data"]["alerts"].as_array().cloned().unwrap_or_default();
        alerts.iter().any(|alert| {
            alert["labels"]["alertname"] == "VmAutoscaleVmAtMaximum"
                && alert["labels"]["name"] == "web"
                && alert["state"] == "firing"
        })
    });
    let dashboard: Value = serde_json::from_str(&example("grafana-dashboard.json")).unwrap();
    let panels = dashboard["panels"].as_array().unwrap();
    let queries = panels.iter().flat_map(|panel| panel["targets"].as_array().unwrap());
    for query in queries {
        let query = query["expr"].as_str().unwrap().replace("$node", ".*").replace("$vm", ".*");
        eventually(&query, || series(prometheus, &query).expect("Prometheus takes the query") > 0);
    }
    let metrics = node.agent(["metrics"]).succeeded().stdout;
    fs::write(at("metrics"), metrics).unwrap();
    let mut check = Process::new("sh");
    check.args(["-c", "promtool check metrics < \"$0\"", &at("metrics")]);
    Run::execute(check, "promtool").succeeded();
    let mut rules = Process::new("promtool");
    rules.args(["test", "rules", "examples/prometheus-alerts.test.yml"]);
    Run::execute(rules, "promtool").succeeded();
}

#[test]
#[ignore = "needs Debian's victoria-metrics: .ci/run full"]
fn victoria_metrics_accepts_the_data_for_the_datacenters_metric_servers() {
    let node = cpu_bound("metrics: {pve_servers: true, textfile: true}\n");
    let port = reserve_port();
    let server =
        format!("influxdb: victoria\n\tserver 127.0.0.1\n\tport {port}\n\tinfluxdbproto http\n");
    node.write("etc/pve/status.cfg", &server);
    let dir = node.path("victoria");
    fs::create_dir_all(&dir).unwrap();
    fs::create_dir_all(node.path("var/lib/prometheus/node-exporter")).unwrap();
    let arguments = [
        format!("-storageDataPath={}", dir.display()),
        format!("-httpListenAddr=127.0.0.1:{port}"),
        // New samples are visible at once, not after 30 s.
        "-search.latencyOffset=1ms".to_owned(),
    ];
    let _victoria = Server::start("/usr/bin/victoria-metrics", &arguments, port, &dir);
    eventually("VictoriaMetrics is up", || series(port, "1") == Some(1));
    let _daemon = node.daemon();
    // The need for memory is known at the first decision. The need for CPU would be sent a minute later.
    let query = "vm_autoscale_memory_need_bytes{vmid=\"101\",nodename=\"pve1\",host=\"web\"}";
    eventually("VictoriaMetrics has the VM's need", || series(port, query) == Some(1));
    let file = node.read("var/lib/prometheus/node-exporter/vm-autoscale.prom");
    assert!(file.contains("vm_autoscale_memory_need_bytes{id=\"qemu/101\"}"), "{file}");
}
