//! A page that stays open: through a storm of events, with a browser whose clock is wrong, and in a hidden tab.

use std::fs::OpenOptions;
use std::io::Write;

use pve_sim::node::command::Command;

use super::browser::Browser;
use super::site::{ROOT, Site};
use crate::support::{QUICK, eventually};

const FILE: &str = "etc/pve/vm-autoscale/config.yaml";
const TAB: &str = "\u{E004}";
const ENTER: &str = "\u{E007}";

#[test]
#[ignore = "needs chromium-driver"]
fn many_events_at_once_are_few_requests_and_times_are_by_the_nodes_clock() {
    let site = Site::with(QUICK, &[]);
    let browser = Browser::open(1280, false);
    browser.before_each_page("const own = Date.now; Date.now = () => own() + 3600000");
    browser.go_as(ROOT, &format!("{}#/events", site.url()));
    browser.says("Live");
    site.node.agent(["pause", "--reason", "a"]).succeeded();
    // Events of the node itself arrive as well.
    browser.says("Pause by root@pam (a)");

    let history = site.node.read("var/lib/vm-autoscale/history.jsonl");
    let paused = history.lines().find(|line| line.contains("\"pause\""));
    let many = format!("{}\n", paused.unwrap()).repeat(80);
    let path = site.node.path("var/lib/vm-autoscale/history.jsonl");
    let mut file = OpenOptions::new().append(true).open(path).unwrap();
    file.write_all(many.as_bytes()).unwrap();
    eventually("each event is shown", || {
        let shown = browser.run("return document.querySelectorAll('.events li').length");
        shown.as_u64() > Some(80)
    });
    let refused = "const all = performance.getEntriesByType('resource');
        return all.filter((one) => one.responseStatus == 429).length";
    assert_eq!(browser.run(refused), 0);
    let text = browser.text();
    assert!(!text.contains("has not decided"), "{text}");

    browser.run(
        "Object.defineProperty(document, 'hidden', {get: () => window.isAway, configurable: true});
         window.look = (isAway) => { window.isAway = isAway; document.dispatchEvent(new Event('visibilitychange')) };
         look(true)",
    );
    let decided = "return document.querySelector('.pulse').title";
    eventually("a hidden tab knows of no decision", || browser.run(decided) == "");
    browser.run("look(false)");
    eventually("the page is up to date again", || browser.run(decided) != "");
}

#[test]
#[ignore = "needs chromium-driver"]
fn an_order_is_confirmed_by_keyboard_and_its_outcome_stays() {
    let site = Site::with(QUICK, &[]);
    let browser = Browser::open(1280, false);
    browser.go_as(ROOT, &format!("{}#/vm/101", site.url()));
    browser.says("Stop managing it");
    browser.run(
        "const sent = window.fetch;
         window.fetch = (path, request) => path.endsWith('/release') && !request.body.includes('dry_run') ? (window.fetch = sent, Promise.reject()) : sent(path, request)",
    );
    browser.click("Release…");
    let confirm = || {
        browser.says("Nothing has changed yet");
        let has_reached_the_button = (0..8).any(|_| {
            browser.press(TAB);
            browser.run("return document.activeElement.innerText") == "Release 1 guest"
        });
        assert!(has_reached_the_button);
        browser.press(ENTER);
    };
    confirm();
    browser.says("The server cannot be reached");
    browser.click("Close");
    // The focus is on the button again.
    eventually("the button has the focus", || {
        browser.run("return document.activeElement.innerText") == "Release…"
    });
    browser.press(ENTER);
    confirm();
    browser.says("VM 101 is not managed on pve1");
    browser.says("Finished: 1 done");
    // The button is gone, so the view gets the focus.
    assert_eq!(browser.run("return document.activeElement.innerText"), "Close");
    browser.press(ENTER);
    eventually("the view has the focus", || {
        browser.run("return document.activeElement.id") == "main"
    });
}

/// The first event stream is dead: it delivers nothing and reports no error, as after the computer has slept. The agent
/// decides once a minute, the last time 40 s ago.
const ASLEEP: &str = "
const [Stream, send] = [EventSource, fetch];
window.streams = 0;
window.EventSource = class {
  static CLOSED = 2;
  constructor(url) { if (streams++) return new Stream(url) }
  addEventListener() {}
  close() {}
};
window.fetch = async (path, request) => {
  const response = await send(path, request);
  if (streams > 1 || !path.endsWith('/node')) return response;
  const {data} = await response.json();
  data.agent.check_interval = 60;
  data.at = new Date(Date.parse(data.at) - 40000).toISOString();
  return new Response(JSON.stringify({data}), {headers: response.headers});
};
";

#[test]
#[ignore = "needs chromium-driver"]
fn a_page_that_wakes_up_listens_anew_and_a_slow_agent_is_not_called_silent() {
    let site = Site::with(QUICK, &[]);
    let browser = Browser::open(1280, false);
    browser.before_each_page(ASLEEP);
    browser.go_as(ROOT, &site.url());
    browser.says("102 mail");
    let text = browser.text();
    assert!(text.contains("Live") && !text.contains("has not decided"), "{text}");
    browser.run("const own = Date.now; Date.now = () => own() + 28800000");
    eventually("there is another stream", || browser.run("return streams > 1") == true);
    browser.says("Live");
}

#[test]
#[ignore = "needs chromium-driver"]
fn a_configuration_that_is_not_saved_survives_a_switch_to_another_view() {
    let site = Site::with(QUICK, &[]);
    let browser = Browser::open(1280, false);
    browser.go_as(ROOT, &format!("{}#/config", site.url()));
    browser.says("Active settings");
    browser.write_into_the_editor("check_interval: 2s\n");
    browser.says("What would change");
    browser.run("location.hash = '#/events'");
    browser.says("Events of the node");
    browser.run("location.hash = '#/config'");
    browser.says("What would change");
    assert!(!browser.text().contains("The file has changed"));

    browser.click("Events");
    browser.says("Events of the node");
    site.node.write(FILE, "record_in_notes: false\n");
    browser.click("Configuration");
    for text in ["The file has changed since", "- record_in_notes: false", "+ check_interval: 2s"] {
        browser.says(text);
    }
    browser.click("Undo");
    eventually("the text is that of the file", || {
        browser.run("return document.querySelector('textarea').value") == "record_in_notes: false\n"
    });

    // Without quorum, the file stays as it is, and so does the draft.
    site.node.control(&Command::Quorum { quorate: false });
    browser.write_into_the_editor("check_interval: 3s\n");
    browser.click("Save");
    browser.says("no quorum");
    let text = browser.text();
    assert!(text.contains("+ check_interval: 3s") && !text.contains("Saved"), "{text}");
    assert_eq!(site.node.read(FILE), "record_in_notes: false\n");
    site.node.control(&Command::Quorum { quorate: true });
}
