//! The page below a path, behind Debian's nginx and Caddy, and requests in the forms of other proxies.

use super::browser::Browser;
use super::site::{CHUNKED, ROOT, Site, status};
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
    let arguments = ["-e", "stderr", "-p", home.path().to_str().unwrap(), "-c", "nginx.conf"];
    Server::start("/usr/sbin/nginx", &arguments, port, home.path())
}

/// The `handle` is that of docs/web.md. The rest gives Caddy one port on loopback and the certificate of the node.
/// HTTP/3 is off, because the UDP port is the lock of the reservation.
fn caddy(site: &Site, port: u16, home: &Scratch) -> Server {
    let (keys, page) = (site.node.path("etc/pve/nodes/pve1"), site.port);
    let keys = keys.display();
    let config = format!(
        "{{
           admin off
           auto_https off
           servers {{
             protocols h1 h2
           }}
         }}
         https://:{port} {{
           bind 127.0.0.1
           tls {keys}/pve-ssl.pem {keys}/pve-ssl.key
           handle /autoscale* {{
             reverse_proxy https://127.0.0.1:{page} {{
               transport http {{
                 tls_insecure_skip_verify
               }}
             }}
           }}
         }}"
    );
    let file = home.path().join("Caddyfile");
    std::fs::write(&file, config).unwrap();
    let arguments = ["run", "--config", file.to_str().unwrap()];
    Server::start("caddy", &arguments, port, home.path())
}

#[test]
#[ignore = "needs chromium-driver and nginx"]
fn reads_commands_and_live_events_pass_nginx_below_a_path() {
    works_behind(nginx, &["--proxy", "127.0.0.1"]);
}

#[test]
#[ignore = "needs chromium-driver and caddy"]
fn reads_commands_and_live_events_pass_caddy_which_keeps_the_path() {
    let options = ["--proxy", "127.0.0.1", "--base-path", "/autoscale"];
    works_behind(caddy, &options);
}

/// Uses the page with `options` through `proxy`, which serves it below /autoscale.
fn works_behind(proxy: fn(&Site, u16, &Scratch) -> Server, options: &[&str]) {
    let site = Site::with(QUICK, options);
    let (home, port) = (Scratch::new(), reserve_port());
    let _proxy = proxy(&site, port, &home);
    let browser = Browser::open(1280, false);
    // Another program on the same host has a cookie that is not ASCII.
    browser.before_each_page("document.cookie = 'city=Köln; path=/'");
    browser.go_as(ROOT, &format!("https://127.0.0.1:{port}/autoscale"));
    browser.says("102 mail");
    site.node.agent(["pause", "--reason", "new disks"]).succeeded();
    browser.says("new disks");
    browser.click("Resume");
    browser.says("Resumed");
    // With a buffer, the proxy would pass on many decisions at once.
    let first = browser.wait_for("fetch('api/v1/events/stream').then(r => r.body.getReader().read()).then(r => r.value.length)");
    assert!(first.as_u64().is_some_and(|bytes| bytes < 2048), "{first}");
    browser.run("location.hash = '#/ledger'");
    browser.says("Save as CSV");
    let csv =
        browser.wait_for("fetch(document.querySelector('[download]').href).then(r => r.text())");
    assert!(csv.as_str().unwrap().starts_with("node,vmid,"), "{csv}");
    assert_eq!(browser.complaints(), [""; 0]);
}

#[test]
fn a_body_in_chunks_is_accepted_up_to_the_limit_below_the_base_path_and_at_the_root() {
    let site = Site::with(QUICK, &["--base-path", "/autoscale"]);
    let cookie = format!("Cookie: PVEAuthCookie={ROOT}");
    let post = |path: &str, body: &str| {
        let first = format!("POST {path} HTTP/1.1");
        let json = "Content-Type: application/json";
        let lines = [&first, &cookie, json, "Sec-Fetch-Site: same-origin", CHUNKED];
        site.ask(&lines, body)
    };
    let in_chunks = |parts: &[&str]| -> String {
        let chunk = |part: &&str| format!("{:x}\r\n{part}\r\n", part.len());
        parts.iter().chain(&[""]).map(chunk).collect()
    };
    let body = in_chunks(&["{\"reason\": \"new ", "disks\"}"]);
    let paused = post("/autoscale/api/v1/node/pause", &body);
    assert_eq!(status(&paused), 200, "{paused}");
    let agent = site.agent.as_ref().unwrap();
    agent.eventually("the reason is whole", |state| state["pause"]["reason"] == "new disks");

    let resume = "/api/v1/node/resume";
    let half = " ".repeat(33 << 10);
    assert_eq!(status(&post(resume, &in_chunks(&[&half, &half]))), 413);
    assert_eq!(status(&post(resume, "no size\r\n")), 400);
    assert_eq!(status(&post(resume, &in_chunks(&["{}"]))), 200);
}
