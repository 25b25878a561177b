//! The marks and the limits in the timeline of a VM.

use std::time::Duration;

use serde_json::{Value, json};
use vm_autoscale_host::clock;

use super::browser::Browser;
use super::site::{ROOT, Site};
use crate::support::eventually;

/// The agent changes nothing, so there are no other events.
const WATCH: &str = "\
check_interval: 1s
profiles:
  default: {mode: recommend}
";
const LEFT: &str = "\u{E012}";

/// Events of VM 101 in the last hour: an OOM kill, memory pressure, and a need above its maximum.
fn events() -> Vec<Value> {
    let now = clock::now();
    let ago = |minutes: u64| now - Duration::from_secs(60 * minutes);
    let event = |minutes, more: Value| {
        let vm = json!({"id": 101, "name": "web", "tags": [], "kind": "qemu"});
        let mut event = json!({"at": ago(minutes), "node": "pve1", "vm": vm});
        let fields = more.as_object().unwrap().clone();
        event.as_object_mut().unwrap().extend(fields);
        event
    };
    let grew = |minutes, reason: Value| {
        let (from, to) = (json!({"memory": 2048}), json!({"memory": 4096}));
        let known = json!({"value": to, "at": ago(minutes), "source": "qemu"});
        let change = json!({"vm": 101, "name": "web", "lever": "balloon", "from": from, "to": to, "reason": reason});
        event(
            minutes,
            json!({"event": "changed", "change": change, "outcome": "applied", "now": {"known": known},
                "read_back_at": ago(minutes), "took": 1.2}),
        )
    };
    let need = json!({"memory": 2000});
    let killed = json!({"code": "program_killed", "need": need});
    let cut =
        json!({"code": "cut_short", "why": killed, "wanted": {"memory": 8192}, "by": "the budget"});
    let problem = json!({"event": "degraded", "what": "vm-101-memory-max", "why": "needs more than its maximum"});
    vec![
        grew(50, cut),
        grew(30, json!({"code": "short_of_memory", "need": need})),
        event(10, problem),
    ]
}

/// Adds the limits of the past to the samples: unknown in the first half.
const LIMITS: &str = "
const send = fetch;
window.fetch = async (path, request) => {
  const response = await send(path, request);
  if (!path.includes('/history?')) return response;
  const {data} = await response.json();
  for (const columns of [data.cpu, data.memory]) {
    const half = columns.need.length / 2;
    columns.min = columns.need.map((_, i) => (i < half ? null : 1));
    columns.max = columns.need.map((_, i) => (i < half ? null : 3));
  }
  return new Response(JSON.stringify({data}), {headers: response.headers});
};
";

#[test]
#[ignore = "needs chromium-driver"]
fn a_kill_a_shortage_and_a_problem_have_marks_whose_words_the_keyboard_reaches() {
    let site = Site::with(WATCH, &[]);
    let path = "var/lib/vm-autoscale/history.jsonl";
    let lines: String = events().iter().map(|event| format!("{event}\n")).collect();
    site.node.write(path, &lines);
    let browser = Browser::open(1280, false);
    browser.before_each_page(LIMITS);
    browser.go_as(ROOT, &format!("{}#/vm/101?span=hour", site.url()));
    let marks = "document.querySelector('input[aria-label=\"Events of Memory of VM 101\"]')";
    eventually("the events have marks", || browser.run(&format!("return {marks}?.max")) == "2");
    browser.run(&format!("{marks}.focus()"));
    for (sign, words) in [
        ("!", "Needs more than its maximum"),
        ("▲!", "is under memory pressure"),
        ("☠", "OOM killer ends a process"),
    ] {
        eventually(words, || {
            let reported = browser.run("return document.querySelector('.tip')?.innerText ?? ''");
            let reported = reported.as_str().unwrap();
            reported.contains(words) && reported.contains(sign)
        });
        let spoken = browser.run(&format!("return {marks}.getAttribute('aria-valuetext')"));
        assert!(spoken.as_str().unwrap().contains(words), "{spoken}");
        browser.press(LEFT);
    }
    let cpu = "return document.querySelector('input[aria-label=\"Events of CPU of VM 101\"]')";
    assert_eq!(browser.run(cpu), Value::Null, "they concern only memory");

    let legend = browser.run("return document.querySelector('figcaption').innerText");
    let legend = legend.as_str().unwrap();
    assert!(legend.contains("Limits") && !legend.contains("Limits now"), "{legend}");
    browser
        .run("document.querySelectorAll('figcaption details').forEach((all) => (all.open = true))");
    browser.says("1 MiB to 3 MiB");
}
