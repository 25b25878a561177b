//! The requests that the page's server accepts and refuses. They must not affect the agent.

use std::io::{Read, Write};
use std::net::TcpStream;

use nix::sys::signal::Signal;

use super::site::{ALICE, Site, certify, status};
use crate::support::{QUICK, eventually};

/// The agent's own count of its decisions, and of those that it missed.
fn ticks(site: &Site) -> [u64; 2] {
    let state = site.agent.as_ref().unwrap().state().unwrap();
    let ticks = &state["agent"]["figures"]["ticks"];
    ["count", "missed"].map(|of| ticks[of].as_u64().unwrap())
}

/// The agent has missed few decisions since `before`. A busy machine can delay one.
#[track_caller]
fn assert_decides_in_time(site: &Site, before: &[u64; 2]) {
    let now = ticks(site);
    let (made, missed) = (now[0] - before[0], now[1] - before[1]);
    assert!(missed <= 1 + made / 4, "{missed} of {made} decisions were missed");
}

#[test]
fn each_answer_is_guarded_and_the_page_needs_no_login() {
    let site = Site::with(QUICK, &[]);
    let page = site.ask(&["GET / HTTP/1.1"], "");
    assert_eq!(status(&page), 200, "{page}");
    for line in [
        "default-src 'none'; script-src 'self'; style-src 'self'",
        "frame-ancestors 'none'",
        "x-content-type-options: nosniff",
        "referrer-policy: no-referrer",
        "cross-origin-resource-policy: same-origin",
    ] {
        assert!(page.contains(line), "{line}: {page}");
    }
    let compressed = site.ask(&["GET /main.js HTTP/1.1", "Accept-Encoding: gzip, br"], "");
    assert!(compressed.contains("content-encoding: gzip"), "{compressed}");
    assert_eq!(status(&site.ask(&["GET /nothing HTTP/1.1"], "")), 404);
    for method in ["POST", "OPTIONS", "TRACE"] {
        let refused = site.ask(&[&format!("{method} / HTTP/1.1")], "");
        assert_eq!(status(&refused), 405, "{method}: {refused}");
    }

    let login = site.ask(&["GET /login HTTP/1.1"], "");
    assert!(login.contains("location: https://127.0.0.1:8006/"), "{login}");
    let mut plain = TcpStream::connect(("127.0.0.1", site.port)).unwrap();
    plain.write_all(b"GET / HTTP/1.1\r\nHost: pve1:9808\r\n\r\n").unwrap();
    let mut answer = String::new();
    plain.read_to_string(&mut answer).unwrap();
    assert!(answer.contains("location: https://pve1:9808/"), "{answer}");
}

#[test]
fn no_header_makes_a_visitor_root() {
    let site = Site::with(QUICK, &[]);
    assert_eq!(status(&site.ask(&["GET /api/v1/node HTTP/1.1"], "")), 401);
    for forged in ["X-Forwarded-For: 127.0.0.1", "x-forwarded-for:", "Forwarded: for=127.0.0.1"] {
        let answer = site.ask(&["GET /api/v1/node HTTP/1.1", forged], "");
        assert_eq!(status(&answer), 401, "{forged}: {answer}");
    }
    assert_eq!(status(&site.get(ALICE, "guests/qemu/101")), 200);
    assert_eq!(status(&site.get(ALICE, "guests/qemu/103")), 404);
}

#[test]
fn no_page_of_another_server_can_order() {
    let site = Site::with(QUICK, &[]);
    let other = "Origin: https://127.0.0.1:9999";
    let cookie = format!("Cookie: PVEAuthCookie={ALICE}");
    let own = format!("Origin: {}", site.url().trim_end_matches('/'));
    let json = "Content-Type: application/json";
    let order = |lines: &[&str]| {
        let first = ["POST /api/v1/guests/qemu/102/apply HTTP/1.1", &cookie];
        status(&site.ask(&[&first, lines].concat(), "{}"))
    };
    assert_eq!(order(&[&own, json]), 403, "alice may not change VM 102");
    // Browsers send these headers, including the cookie, for a page on another port of the same host (measured).
    for foreign in [
        &[other, "Sec-Fetch-Site: same-site", "Content-Type: text/plain"][..],
        &[other, json],
        &[&own, "Content-Type: text/plain"],
        &[&own, json, "Sec-Fetch-Site: cross-site"],
        &[json],
    ] {
        assert_eq!(order(foreign), 400, "{foreign:?}");
    }

    // Six orders are as many as one address may send at once.
    let mut preflight = String::new();
    eventually("the address may ask again", || {
        preflight = site.ask(&["OPTIONS /api/v1/guests/qemu/101/apply HTTP/1.1", other], "");
        status(&preflight) != 429
    });
    assert_eq!(status(&preflight), 405, "{preflight}");
    assert!(!preflight.to_lowercase().contains("access-control"), "{preflight}");
}

#[test]
fn requests_that_are_too_large_or_too_frequent_are_refused() {
    let site = Site::with(QUICK, &[]);
    let post = "POST /api/v1/node/pause HTTP/1.1";
    assert_eq!(status(&site.ask(&[post], &"x".repeat(70 << 10))), 413);
    let long = format!("X-Long: {}", "x".repeat(20 << 10));
    assert_eq!(status(&site.ask(&["GET / HTTP/1.1", &long], "")), 431);
    let many: Vec<String> = (0..70).map(|i| format!("X-{i}: 1")).collect();
    let mut lines = vec!["GET / HTTP/1.1"];
    lines.extend(many.iter().map(String::as_str));
    assert_eq!(status(&site.ask(&lines, "")), 431);

    let before = ticks(&site);
    // On one connection, so that only the requests count.
    let mut stream = site.connect();
    let request = format!("GET /api/v1/health HTTP/1.1\r\nHost: 127.0.0.1:{}\r\n\r\n", site.port);
    let mut answers = Vec::new();
    let mut buffer = [0; 4096];
    while !answers.contains(&429) {
        assert!(answers.len() < 5000, "a flood is never refused");
        stream.write_all(request.as_bytes()).unwrap();
        let read = stream.read(&mut buffer).unwrap();
        answers.push(status(&String::from_utf8_lossy(&buffer[..read])));
    }
    assert!(answers.len() > 20, "{answers:?}");
    // Alertmanager repeats its alerts after a status from 500 on, and after no other.
    let alerts = "POST /api/v1/hints/alertmanager HTTP/1.1";
    let mut answers = (0..500).map(|_| status(&site.ask(&[alerts], "{}")));
    assert_eq!(answers.find(|status| *status != 401), Some(503));
    assert_decides_in_time(&site, &before);
}

#[test]
fn slow_connections_are_cut_off_and_the_agent_goes_on_without_the_page() {
    let site = Site::with(QUICK, &[]);
    let before = ticks(&site);
    let files = format!("/proc/{}/fd", site.web.pid());
    let open = || std::fs::read_dir(&files).unwrap().count();
    let at_first = open();
    // The client never reads, and the answers exceed the buffers of the kernel.
    let mut deaf = site.connect();
    let request = "GET /uplot.js HTTP/1.1\r\nHost: h\r\n\r\n";
    deaf.write_all(request.repeat(20_000).as_bytes()).unwrap();
    let mut slow: Vec<_> = (1..32).map(|_| site.connect()).collect();
    for stream in &mut slow {
        stream.write_all(b"GET / HTT").unwrap();
    }
    let mut refused = TcpStream::connect(("127.0.0.1", site.port)).unwrap();
    assert_eq!(
        refused.read(&mut [0; 1]).unwrap_or(0),
        0,
        "one address has its number of connections"
    );
    for stream in &mut slow {
        let mut rest = Vec::new();
        let _ = stream.read_to_end(&mut rest);
    }
    assert_eq!(status(&site.ask(&["GET / HTTP/1.1"], "")), 200, "there is room again");
    eventually("the deaf client is cut off as well", || open() <= at_first);
    assert_decides_in_time(&site, &before);

    let agent = site.agent.as_ref().unwrap();
    let before = agent.state().unwrap()["at"].clone();
    let Site { web, agent: Some(agent), node, .. } = site else { unreachable!() };
    web.crash();
    agent.eventually("the agent goes on", |state| state["at"] != before);
    eventually("VM 101 gets what it needs", || node.vm(101).vcpus >= 4);
}

#[test]
fn requests_whose_body_does_not_arrive_leave_connections_for_others() {
    // A proxy may open more connections than one visitor.
    let site = Site::with(QUICK, &["--proxy", "127.0.0.1"]);
    let slow: Vec<_> = (0..60)
        .map(|i| {
            let mut stream = site.connect();
            let request = format!(
                "GET /api/v1/session HTTP/1.1\r\nHost: h\r\nX-Forwarded-For: 192.0.2.{i}\r\n\
                 Expect: 100-continue\r\nContent-Length: 5\r\n\r\n"
            );
            stream.write_all(request.as_bytes()).unwrap();
            let mut buffer = [0; 64];
            let read = stream.read(&mut buffer).unwrap();
            let answer = String::from_utf8_lossy(&buffer[..read]);
            assert_eq!(status(&answer), 100, "the server waits for the body");
            stream
        })
        .collect();
    assert_eq!(status(&site.get(ALICE, "guests/qemu/101")), 200);
    drop(slow);
}

#[test]
fn a_new_certificate_is_used_at_once_and_one_that_is_broken_changes_nothing() {
    let site = Site::with(QUICK, &[]);
    let name = || {
        let stream = site.connect();
        let certificate = stream.ssl().peer_certificate().unwrap();
        format!("{:?}", certificate.subject_name())
    };
    assert!(name().contains("pve1"), "{}", name());
    certify(&site.node, "renewed");
    site.web.signal(Signal::SIGHUP);
    eventually("the new certificate is in use", || name().contains("renewed"));
    site.node.write("etc/pve/nodes/pve1/pve-ssl.pem", "-----BEGIN CERTIFICATE-----\nbroken\n");
    site.web.signal(Signal::SIGHUP);
    eventually("the fault is reported", || site.web.log().contains("pve-ssl.pem cannot be used"));
    std::fs::remove_file(site.node.path("etc/pve/nodes/pve1/pve-ssl.pem")).unwrap();
    site.web.signal(Signal::SIGHUP);
    eventually("the missing file is reported", || {
        site.web.log().contains("the previous certificate stays in use")
    });
    assert!(name().contains("renewed"));
}

#[test]
fn without_a_certificate_nothing_is_served_and_the_file_is_named() {
    let node = crate::support::Node::with([]);
    node.write_config(QUICK);
    let agent = node.daemon();
    eventually("the agent listens", || node.path("run/vm-autoscale/web.sock").exists());
    let run = node.agent(["web", "--listen", "127.0.0.1:0"]);
    assert_eq!(run.code, Some(1), "{run:?}");
    assert!(run.stderr.contains("pve-ssl.pem"), "{run:?}");
    drop(agent);
}
