//! The page behind Debian's nginx, below a path.

use super::browser::Browser;
use super::site::{ROOT, Site};
use crate::server::{Server, reserve_port};
use crate::support::{QUICK, Scratch};

/// The `location` is that of docs/web.md. The rest keeps nginx in one process and in the folder `home`.
fn nginx(site: &Site, port: u16, home: &Scratch) -> Server {
    let (keys, page) = (site.node.path("etc/pve/nodes/pve1"), site.url());
    let keys = keys.display();
    let folders = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|of| format!("{of}_temp_path {of};"))
        .concat();
    let config = format!(
        "daemon off; master_process off; pid nginx.pid; error_log stderr; events {{}}
         http {{ access_log off; {folders}
           server {{
             listen 127.0.0.1:{port} ssl;
             ssl_certificate {keys}/pve-ssl.pem; ssl_certificate_key {keys}/pve-ssl.key;
             location /autoscale/ {{
               proxy_pass {page};
               proxy_set_header Host $http_host;
               proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
             }}
         }} }}"
    );
    std::fs::write(home.path().join("nginx.conf"), config).unwrap();
    let arguments = [
        "-e",
        "stderr",
        "-p",
        home.path().to_str().unwrap(),
        "-c",
        "nginx.conf",
    ];
    Server::start("/usr/sbin/nginx", &arguments, port, home.path())
}

#[test]
#[ignore = "needs chromium-driver and nginx"]
fn reads_commands_and_live_events_pass_nginx_below_a_path() {
    let site = Site::with(QUICK, &["--proxy", "127.0.0.1"]);
    let (home, port) = (Scratch::new(), reserve_port());
    let _nginx = nginx(&site, port, &home);
    let browser = Browser::open(1280, false);
    // Another program on the same host has a cookie that is not ASCII.
    browser.before_each_page("document.cookie = 'city=Köln; path=/'");
    browser.go_as(ROOT, &format!("https://127.0.0.1:{port}/autoscale"));
    browser.says("102 mail");
    site.node
        .agent(["pause", "--reason", "new disks"])
        .succeeded();
    browser.says("new disks");
    browser.click("Resume");
    browser.says("Resumed");
    // With its buffer, nginx would pass on many decisions at once.
    let first = browser.wait_for("fetch('api/v1/events/stream').then(r => r.body.getReader().read()).then(r => r.value.length)");
    assert!(first.as_u64().is_some_and(|bytes| bytes < 2048), "{first}");
    browser.click("Ledger");
    browser.says("Save as CSV");
    let csv =
        browser.wait_for("fetch(document.querySelector('[download]').href).then(r => r.text())");
    assert!(csv.as_str().unwrap().starts_with("node,vmid,"), "{csv}");
    assert_eq!(browser.complaints(), [""; 0]);
}
