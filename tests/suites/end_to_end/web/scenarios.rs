//! User actions on the page, in a real Chromium.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};

use serde_json::json;
use vm_autoscale_loads::Shape;

use super::browser::Browser;
use super::past::{self, Repeated};
use super::site::{ALICE, ROOT, Site};
use crate::support::{Node, QUICK, eventually};

/// Decides every second, but leaves changes to people. VM 101 has less than its minimum: that is recommended at each
/// decision.
const RECOMMEND: &str = "\
check_interval: 1s
profiles:
  default:
    mode: recommend
    memory: {method: off}
vms:
  101: {cpu: {min: 4}}
";

/// `later(60000)` runs the page's timer as if a minute had passed. `asked` has each request.
const LATER: &str = "{
const [clock, repeat, send, all] = [Date.now, setInterval, fetch, []];
window.asked = [];
window.fetch = (path, request) => (asked.push(path), send(path, request));
window.setInterval = (run, pause) => (all.push(run), repeat(run, pause));
window.later = (ms) => { Date.now = () => clock() + ms; all.forEach((run) => run()) };
}";

/// Keys by their code points in WebDriver.
const TAB: &str = "\u{E004}";
const ENTER: &str = "\u{E007}";

/// The page of Proxmox VE: its button logs alice in, by the cookie that the real one sets
/// (proxmox-widget-toolkit: src/Utils.js: setAuthData). The browser can open connections that it does not use.
fn proxmox_ve() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://127.0.0.1:{}/", listener.local_addr().unwrap().port());
    let cookie = format!("PVEAuthCookie={}; path=/; SameSite=Lax", ALICE.replace(':', "%3A"));
    let page = format!(
        "<title>Proxmox VE</title><button onclick=\"document.cookie='{cookie}'; document.title='in'\">Login</button>"
    );
    std::thread::spawn(move || {
        let answer = format!(
            "HTTP/1.1 200 OK\r\nContent-Type: text/html\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{page}",
            page.len()
        );
        for stream in listener.incoming().flatten() {
            let answer = answer.clone();
            std::thread::spawn(move || {
                let mut lines = BufReader::new(&stream).lines().map_while(Result::ok);
                while lines.next().is_some_and(|line| !line.is_empty()) {}
                let _ = write!(&stream, "{answer}");
            });
        }
    });
    url
}

#[test]
#[ignore = "needs chromium-driver"]
fn a_user_of_proxmox_ve_sees_only_the_vms_and_actions_that_the_login_grants() {
    let site = Site::with(RECOMMEND, &["--login-url", &proxmox_ve()]);
    let browser = Browser::open(1280, false);
    browser.before_each_page(LATER);
    browser.go(&site.url());
    browser.says("Log in to Proxmox VE");
    browser.run("later(60000)");
    let asked = browser.run("return asked");
    assert_eq!(asked, json!(["api/v1/session"]), "nobody is asked for once");
    browser.click("Log in to Proxmox VE");
    browser.newest_window();
    browser.click("Login");
    browser.close_window();
    browser.says("alice@pve");
    browser.says("mail");
    eventually("the old ticket is renewed", || {
        let cookie = browser.run("return document.cookie");
        cookie.as_str().unwrap().contains("renewed")
    });
    let text = browser.text();
    assert!(!text.contains("secret"), "a VM that alice may not see: {text}");
    assert!(text.contains("<img src=x"), "a name is text: {text}");
    for of_the_node in ["Pause…", "Cluster", "Configuration"] {
        assert!(!text.contains(of_the_node), "{of_the_node} is offered: {text}");
    }
    browser.click("102 mail");
    browser.says("Recent events");
    assert!(!browser.text().contains("Release"), "{}", browser.text());
    browser.go(&format!("{}#/vm/103", site.url()));
    browser.says("Guest 103 is not on pve1, or you may not see it");
    let mut complaints = browser.complaints();
    // The requests before the login.
    complaints.retain(|text| !text.contains("401 (Unauthorized)"));
    assert_eq!(complaints, [""; 0]);
}

#[test]
#[ignore = "needs chromium-driver"]
fn a_recommendation_is_applied_unless_it_has_changed() {
    let mut site = Site::with(RECOMMEND, &[]);
    let browser = Browser::open(1280, false);
    browser.go_as(ALICE, &site.url());
    browser.says("Recommended changes");
    // As if the page had been open for long: the change that it shows is no longer recommended.
    browser.run(
        "const sent = window.fetch;
         window.fetch = (path, request) => sent(path, {...request, body: request.body?.replace(/\"to\":{\"cpu\":\\d+}/, '\"to\":{\"cpu\":7}')})
           .finally(() => (window.fetch = path.endsWith('/apply') ? sent : window.fetch))",
    );
    browser.click("Apply");
    browser.says("The recommendation has changed");
    assert_eq!(site.node.vm(101).vcpus, 1, "nothing was changed");
    browser.click("Apply");
    eventually("VM 101 has what was recommended", || site.node.vm(101).vcpus >= 4);
    // The outcome stays visible after the recommendation is gone.
    browser.says("VM 101: 1 core → ");
    browser.go(&format!("{}#/vm/101", site.url()));
    browser.says("Apply by alice@pve");

    // The remedy beside the range does the same.
    site.node.write_config(&RECOMMEND.replace("min: 4", "min: 8"));
    site.agent.take().unwrap().stop();
    site.agent.insert(site.node.daemon()).await_decisions(2);
    browser.says("→ 8 cores");
    browser.click("Apply…");
    super::play::confirm(&browser, "Apply the change of 1 guest", 1);
    assert_eq!(site.node.vm(101).vcpus, 8);
}

#[test]
#[ignore = "needs chromium-driver"]
fn a_user_limits_his_vm_where_the_administrator_allows_it() {
    let allow = format!("{QUICK}    allow: {{cpu: {{max: 2..6}}}}\n");
    let site = Site::with(&allow, &[]);
    let browser = Browser::open(1280, false);
    browser.go_as(ALICE, &format!("{}#/vm/101", site.url()));
    browser.says("Own limits");
    // A hint has a field with the same maximum.
    let field = "[...document.querySelectorAll('label')].find(l => l.innerText.startsWith('At most')).querySelector('input')";
    let write = |cores: &str| {
        browser.run(&format!("{field}.select()"));
        browser.press(cores);
        // A person clicks when the number is there.
        eventually("the field has the number", || {
            browser.run(&format!("return {field}.value")) == cores
        });
    };
    write("7");
    browser.click("Limit CPU");
    browser.says("not within 2 cores to 6 cores");
    write("6");
    browser.click("Limit CPU");
    browser.says("At most 6 cores");
    let agent = site.agent.as_ref().unwrap();
    agent.eventually("the limit is valid", |state| state["vms"][0]["cpu"]["max"] == 6.0);
    // The form has no field for an end, and keeps the one that the user has set through the API.
    let answer = browser.wait_for(
        "import('/live.js').then(({ask}) =>
           ask('guests/qemu/101/limits', 'PUT', {cpu: {max: 5}, until: new Date(Date.now() + 7200e3)}))",
    );
    assert!(answer.is_object(), "{answer}");
    browser.says("At most 5 cores until");
    write("4");
    browser.click("Limit CPU");
    browser.says("At most 4 cores until");
    browser.click("Remove");
    agent.eventually("the limit is removed", |state| state["vms"][0]["cpu"]["max"] == 8.0);
    site.node.agent(["limits", "101", "--max-cpu", "3"]).succeeded();
    browser.says("At most 3 cores");
    browser.click("Remove");
    browser.says("root@pam has set the limits of the CPU");
    browser.go(&format!("{}#/vm/102", site.url()));
    browser.says("Recent events");
    assert!(!browser.text().contains("Own limits"), "alice only sees it");
}

#[test]
#[ignore = "needs chromium-driver"]
fn root_pauses_the_node_mends_the_configuration_and_sees_the_agent_restart() {
    let mut site = Site::with(QUICK, &[]);
    let browser = Browser::open(1280, false);
    browser.go_as(ROOT, &site.url());
    browser.click("Pause…");
    // The dialog opens after the click.
    browser.says("Pause the agent");
    browser.press("works on the UPS");
    browser.click("Pause pve1");
    browser.says("Paused by root@pam on pve1: works on the UPS");
    browser.click("Resume");
    eventually("the node is resumed", || !browser.text().contains("Paused"));
    browser.go(&format!("{}#/vm/200", site.url()));
    // The events of a guest's own page do not repeat its name.
    browser.says("Stored the options before the first change");

    browser.go(&format!("{}#/config", site.url()));
    browser.says("Active settings");
    let write = |text: &str| browser.write_into_the_editor(text);
    write("check_intervall: 2s\n");
    browser.says("Line 1");
    browser.says("check_intervall");
    write("check_interval: 2s\n");
    eventually("the fault is gone", || !browser.text().contains("check_intervall"));
    browser.click("Save");
    eventually("the file is written", || {
        let file = site.node.path("etc/pve/vm-autoscale/config.yaml");
        std::fs::read_to_string(file).is_ok_and(|text| text == "check_interval: 2s\n")
    });
    browser.says("Saved");

    browser.go(&site.url());
    browser.says("102 mail");
    site.agent.take().unwrap().stop();
    browser.says("The agent does not answer");
    browser.run("location.hash = '#/vm/101'");
    browser.says("No timeline");
    site.agent = Some(site.node.daemon());
    browser.says("Live");
    // The page repeats the requests that failed before.
    browser.says("Stop managing it");
    eventually("the page is as before", || !browser.text().contains("does not answer"));
}

#[test]
#[ignore = "needs chromium-driver"]
fn the_settings_of_the_cluster_can_be_edited_while_the_nodes_file_is_faulty() {
    let site = Site::with(QUICK, &[]);
    site.node.write_config("check_intervall: 1s\n");
    let browser = Browser::open(1280, false);
    browser.go_as(ROOT, &format!("{}#/config", site.url()));
    browser.says("/etc/pve/vm-autoscale/config.yaml");
    assert_eq!(browser.complaints(), [""; 0]);
}

#[test]
#[ignore = "needs chromium-driver"]
fn all_examples_together_are_a_valid_configuration() {
    let site = Site::with("", &[]);
    let browser = Browser::open(1280, false);
    browser.go_as(ROOT, &format!("{}#/config", site.url()));
    browser.says("Manage a pool");
    assert!(!browser.text().contains("Ledger"), "there are no prices");
    eventually("all examples are in the editor", || {
        browser.run(
            "const next = document.querySelector('.examples button'); next?.click(); return !next",
        ) == true
    });
    browser.click("Save");
    browser.says("Saved");
    assert!(site.node.read("etc/pve/vm-autoscale/config.yaml").contains("core_hour"));
    browser.click("Events");
    browser.click("Ledger");
    browser.says("Save as CSV");
}

#[test]
#[ignore = "needs chromium-driver"]
fn the_page_is_used_by_keyboard_alone() {
    let site = Site::with(QUICK, &[]);
    let browser = Browser::open(1280, false);
    browser.go_as(ALICE, &site.url());
    browser.says("mail");
    let focused = || {
        browser
            .run("return document.activeElement.innerText")
            .as_str()
            .unwrap_or_default()
            .to_owned()
    };
    let tab_to = |text: &str| {
        let found = (0..60).any(|_| {
            browser.press(TAB);
            focused().contains(text)
        });
        assert!(found, "{text} cannot be reached");
    };
    tab_to("To the content");
    tab_to("101 web");
    browser.press(ENTER);
    browser.says("Recent events");
    tab_to("Week");
    browser.press(ENTER);
    eventually("a week is shown", || browser.run("return location.hash") == "#/vm/101?span=week");
}

/// Screenshots of this run, for manual inspection.
pub(super) fn pictures() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("target/pictures")
}

#[test]
#[ignore = "needs chromium-driver"]
fn each_view_fits_each_screen_and_passes_the_accessibility_check() {
    let site = Site::with(RECOMMEND, &[]);
    for (width, is_dark) in [(1280, false), (360, true), (3840, false)] {
        let browser = Browser::open(width, is_dark);
        browser.go_as(ROOT, &site.url());
        for (view, says) in [
            ("", "102 mail"),
            ("vm/101", "The agent acts when"),
            ("events", "Each change"),
            ("ledger", "Save as CSV"),
            ("cluster", "Reclaimed"),
            ("doctor", "pass"),
            ("config", "Active settings"),
        ] {
            browser.go(&format!("{}#/{view}", site.url()));
            browser.says(says);
            let over = browser
                .run("const e = document.documentElement; return e.scrollWidth - e.clientWidth");
            assert!(over.as_i64() <= Some(0), "{view} at {width} is wider than the screen: {over}");
            assert_eq!(browser.barriers(), "", "{view} at {width}");
            let name = view.replace('/', "-");
            browser.picture(&pictures().join(format!("web-{width}-{name}.png")), true);
        }
        assert_eq!(browser.complaints(), [""; 0], "at {width}");
    }
}

/// Four VMs with a generated week behind them. One has just grown under load, and one waits for approval.
fn with_a_week() -> Site {
    let week = [
        ("shop", Shape::Office),
        ("api", Shape::Leak),
        ("wiki", Shape::NightlyJob),
        ("mail", Shape::Bursts),
    ];
    let vms: Vec<Repeated> =
        (101..).zip(week).map(|(id, (name, shape))| Repeated::new(id, name, shape)).collect();
    let node = Node::with(vms.iter().map(Repeated::vm));
    // The policy decides the size after the week. A minimum above this size gives a recommendation.
    let min = node.vm(102).vcpus + 1;
    node.write_config(&format!(
        "vms:\n  101: {{memory: {{min: {}}}}}\n  102: {{cpu: {{min: {min}}}, mode: recommend}}\n",
        past::LEAST_MIB
    ));
    past::write(&node, &vms);
    let site = Site::with_node(node, &[]);
    site.node.set_load(101, |load| load.cpu = 2.8.into());
    eventually("VM 101 has grown", || site.node.vm(101).vcpus >= 3);
    site
}

/// The file for a picture of README.md and docs/web.md: `UPDATE=1` writes it there.
pub(super) fn picture_of_manual(name: &str) -> PathBuf {
    let folder = match std::env::var_os("UPDATE") {
        Some(_) => Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/images"),
        None => pictures(),
    };
    folder.join(format!("web-{name}.webp"))
}

#[test]
#[ignore = "needs chromium-driver"]
fn a_week_of_changes_is_drawn_with_their_reasons() {
    let site = with_a_week();
    let shoot = |browser: &Browser, name: &str| browser.picture(&picture_of_manual(name), false);
    let browser = Browser::open(1280, false);
    browser.go_as(ROOT, &site.url());
    browser.says("Recommended changes");

    // How long the charts take to draw.
    browser.run(
        "const Plot = uPlot; window.drawn = [];
         window.uPlot = class extends Plot {
           constructor(...all) { const began = performance.now(); super(...all); queueMicrotask(() => drawn.push(performance.now() - began)) }
         }",
    );
    browser.run("location.hash = '#/vm/101?span=week'");
    browser.says("cores instead of the configured");
    browser.says("because the guest needed more");
    eventually("both charts are drawn", || browser.run("return drawn.length >= 2") == true);
    let weight = browser.run(
        "const files = ['navigation', 'resource'].flatMap(kind => performance.getEntriesByType(kind));
         return files.filter(file => !file.name.includes('/api/')).reduce((sum, file) => sum + file.encodedBodySize, 0)",
    );
    let figures = format!(
        "bytes of the page as sent: {weight}\nmilliseconds to draw a week, by chart: {}\n",
        browser.run("return drawn.slice(0, 2).map(Math.round)")
    );
    std::fs::create_dir_all(pictures()).unwrap();
    std::fs::write(pictures().join("figures.txt"), figures).unwrap();
    // The picture shows both charts.
    browser.resize(1280, 1140);
    browser.run("location.hash = '#/vm/101'");
    let span_of_chart = "return document.querySelector('.u-over') && document.querySelector('.spans [aria-pressed=true]').innerText";
    eventually("the day is drawn", || browser.run(span_of_chart) == "Day");
    let text = browser.hover_over_a_change();
    assert!(text.contains(" → ") && text.contains("vCPUs"), "{text}");
    assert!(!browser.text().contains("Ledger"), "there are no prices");
    shoot(&browser, "vm");
    browser.emulate(1280, false);

    let hint = ["hint", "101", "--cpu", "8", "--for", "2h"];
    let hint = hint.into_iter().chain(["--reason", "nightly build"]);
    site.node.agent(hint).succeeded();
    browser.says("nightly build");
    browser.says("because a hint asked for more");

    browser.go(&format!("{}#/config", site.url()));
    browser.says("Active settings");
    browser.write_into_the_editor("vms:\n  102: {cpu: {min: 4}, mode: recomend}\n");
    browser.says("Line 2");
    shoot(&browser, "config");
    assert_eq!(browser.complaints(), [""; 0]);

    let phone = Browser::open(390, true);
    phone.go_as(ROOT, &site.url());
    phone.says("101 shop");
    shoot(&phone, "phone");
}
