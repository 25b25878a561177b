//! A load raises an alert in a real Prometheus; a real Alertmanager sends it to the page's server; the VM grows, until the alert is
//! resolved.

use std::fs;

use super::site::Site;
use crate::prometheus::example;
use crate::server::{Server, reserve_port};
use crate::support::scenario::Curve;
use crate::support::{QUICK, eventually};

/// Fires while VM 101 needs more than a core and a half.
const RULE: &str = r#"
groups:
  - name: hints
    rules:
      - alert: WebIsBusy
        expr: vm_autoscale_cpu_need_cores{id="qemu/101"} > 1.5
        annotations: {summary: the sale has begun, vm_autoscale_cpu: "8"}
"#;

#[test]
#[ignore = "needs Debian's prometheus and prometheus-alertmanager: .ci/run full"]
fn an_alert_of_a_real_alertmanager_makes_the_vm_grow_and_its_end_withdraws_that() {
    let site = Site::with(QUICK, &[]);
    site.node.set_load(101, |load| load.cpu = Curve::Constant(0.2));
    let dir = site.node.path("prometheus");
    fs::create_dir_all(&dir).unwrap();
    let at = |name: &str| dir.join(name).display().to_string();
    let write = |name: &str, text: &str| fs::write(at(name), text).unwrap();
    write("hints.token", "alice@pve!ci=11111111-2222-3333-4444-555555555555");
    write("scrape.token", "carol@pve!full=22222222-2222-3333-4444-555555555555");
    write("rules.yml", RULE);
    // The certificate of this node is its own authority.
    let page = format!("127.0.0.1:{}", site.port);
    let here = |text: String| {
        let certificate = site.node.path("etc/pve/nodes/pve1/pve-ssl.pem");
        text.replace("/etc/prometheus/pve-root-ca.pem", &certificate.display().to_string())
            .replace("/etc/prometheus/vm-autoscale-hints.token", &at("hints.token"))
            .replace("/etc/prometheus/vm-autoscale.token", &at("scrape.token"))
    };
    let (prometheus, alertmanager) = (reserve_port(), reserve_port());
    let receiver = here(example("alertmanager.yml")).replace("pve1:9808", &page);
    write(
        "alertmanager.yml",
        &receiver.replace("group_wait: 1s", "group_wait: 1s\n  group_interval: 1s"),
    );
    let scrape = here(example("prometheus-scrape.yml"))
        .replace("[\"pve1:9808\", \"pve2:9808\"]", &format!("[\"{page}\"]"));
    write(
        "prometheus.yml",
        &format!(
            "global: {{scrape_interval: 1s, scrape_timeout: 1s, evaluation_interval: 1s}}\nrule_files: [{}]\n\
             alerting: {{alertmanagers: [{{static_configs: [{{targets: [\"127.0.0.1:{alertmanager}\"]}}]}}]}}\n{scrape}",
            at("rules.yml")
        ),
    );
    let options = |program: &str, data: &str, port: u16| {
        [
            format!("--config.file={}", at(&format!("{program}.yml"))),
            format!("--storage.{data}={}", at(program)),
            format!("--web.listen-address=127.0.0.1:{port}"),
        ]
    };
    let own = options("prometheus", "tsdb.path", prometheus);
    let _prometheus = Server::start("/usr/bin/prometheus", &own, prometheus, &dir);
    let own = options("alertmanager", "path", alertmanager);
    let mut own = own.each_ref().map(String::as_str).to_vec();
    own.push("--cluster.listen-address=");
    let _alertmanager = Server::start("/usr/bin/prometheus-alertmanager", &own, alertmanager, &dir);

    let agent = site.agent.as_ref().unwrap();
    let is_hinted = |state: &serde_json::Value| state["vms"][0]["hints"].is_array();
    assert!(!is_hinted(&agent.state().unwrap()));
    site.node.set_load(101, |load| load.cpu = Curve::Constant(2.0));
    eventually("the alert gives the VM all that it may have", || site.node.vm(101).vcpus == 8);
    agent.eventually("the hint is the reason", |state| {
        state["vms"][0]["cpu"]["reason"]["by"] == "alice@pve!ci"
    });
    site.node.set_load(101, |load| load.cpu = Curve::Constant(0.2));
    agent.eventually("the resolved alert withdraws the hint", |state| !is_hinted(state));
}
