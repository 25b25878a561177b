//! The weekly summary, from the setting to a webhook. `tests/suites/cluster_protocol` has the tests of several agents.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;

use serde_json::Value;

use crate::support::{Node, Vm, eventually};

const MARKER: &str = "etc/pve/vm-autoscale/weekly.json";

/// A webhook that answers when it is asked for a message.
struct Hook(TcpListener);

impl Hook {
    fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        Self(listener)
    }

    /// The section `notify` with this webhook, whose channel has the further `keys`.
    fn settings(&self, keys: &str) -> String {
        let address = self.0.local_addr().unwrap();
        let channel = format!("{{type: webhook, url: 'http://{address}/', timeout: 120s{keys}}}");
        format!("notify: {{weekly: monday 08:00, gather: 0s, channels: {{hook: {channel}}}}}\n")
    }

    fn next(&self) -> Value {
        let mut accepted = None;
        eventually("a message arrives", || {
            accepted = self.0.accept().ok();
            accepted.is_some()
        });
        let mut stream = BufReader::new(accepted.unwrap().0);
        let head = (&mut stream).lines().map(Result::unwrap);
        let head = Vec::from_iter(head.take_while(|line| !line.is_empty()));
        let length = head.iter().find_map(|it| it.strip_prefix("content-length: "));
        let mut body = vec![0; length.unwrap().parse().unwrap()];
        stream.read_exact(&mut body).unwrap();
        let answer = b"HTTP/1.1 204 No Content\r\n\r\n";
        stream.get_mut().write_all(answer).unwrap();
        serde_json::from_slice(&body).unwrap()
    }
}

#[test]
fn a_new_setting_waits_for_its_day_and_a_missed_day_is_made_up_for() {
    let (node, hook) = (Node::with([Vm::new(101).without("tags")]), Hook::new());
    // Without the sampler, the summary does not wait for the first report.
    let settings = hook.settings(", events: [weekly]");
    node.write_config(&format!("check_interval: 1s\nhistory: {{all_guests: false}}\n{settings}"));
    let daemon = node.daemon();
    eventually("the schedule has begun", || node.path(MARKER).exists());
    assert!(!daemon.log().contains("weekly summary"), "{}", daemon.log());
    daemon.stop();

    node.write(MARKER, r#"{"after": "2020-01-01T00:00:00Z", "starved": []}"#);
    let daemon = node.daemon();
    let event = &hook.next()["events"][0];
    assert_eq!(event["event"], "weekly");
    assert_eq!(event["missing"][0]["why"], "not_sampled");
    daemon.says("weekly summary");
    eventually("the summary is noted", || !node.read(MARKER).contains("2020"));
    assert!(!node.read("var/lib/vm-autoscale/history.jsonl").contains("weekly"));
}

#[test]
fn the_test_sends_the_summary_now_without_an_agent_and_notes_nothing() {
    let (node, hook) = (Node::with([Vm::new(101).without("tags")]), Hook::new());
    node.write_config(&hook.settings(", severities: [error]"));
    let run = node.agent(["notify-test", "--weekly"]);
    assert_eq!(run.code, Some(1), "{run:?}");
    assert!(run.stderr.contains("no channel takes"), "{run:?}");

    node.write_config(&hook.settings(""));
    let message = std::thread::scope(|scope| {
        let message = scope.spawn(|| hook.next());
        let run = node.agent(["notify-test", "--weekly"]).succeeded();
        assert!(run.stdout.contains("hook: delivered"), "{run:?}");
        message.join().unwrap()
    });
    assert_eq!(message["events"][0]["guests"], 1);
    assert!(!node.path(MARKER).exists());

    let checked = node.agent(["check-config", "--output-format", "json"]);
    let checked = checked.succeeded().stdout;
    for shown in ["monday 08:00", "notify.channels.hook.type", "[warning, error]"] {
        assert!(checked.contains(shown), "{checked}");
    }
    assert!(!checked.contains("127.0.0.1"), "{checked}");
}
