//! The page of `pve-sim play`: from the printed link to a bill, to the right sizes, and to enough memory for a failover.

use std::io::{BufRead, BufReader, Lines, Write};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use serde_json::Value;

use super::browser::Browser;
use super::scenarios::{picture_of_manual, pictures};
use super::site::ROOT;
use crate::support::{eventually, eventually_within};

/// `pve-sim play --page`. Its shell ends with its input, also after a panic.
pub(super) struct Play {
    process: Child,
    output: Lines<BufReader<ChildStdout>>,
}

impl Play {
    /// Starts it with `options`, and opens the link that it prints.
    pub(super) fn open(options: &[&str]) -> (Self, Browser) {
        let mut process = Command::new(env!("CARGO_BIN_EXE_pve-sim"))
            .args(["play", "--page"])
            .args(options)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut output = BufReader::new(process.stdout.take().unwrap()).lines();
        let link =
            output.find_map(|line| Some(line.unwrap().strip_prefix("The web page: ")?.to_owned()));
        let browser = Browser::open(1440, false);
        browser.go(&link.unwrap());
        let mut play = Self { process, output };
        // This reads the rest of the greeting.
        play.shell("true");
        (play, browser)
    }

    /// Runs `command` in the shell of the first node, and returns its output.
    #[track_caller]
    pub(super) fn shell(&mut self, command: &str) -> String {
        let input = self.process.stdin.as_mut().unwrap();
        writeln!(input, "({command}) </dev/null 2>&1; echo \"ended with $?\"").unwrap();
        let mut all = String::new();
        loop {
            let line = self.output.next().unwrap().unwrap();
            if let Some(code) = line.strip_prefix("ended with ") {
                assert_eq!(code, "0", "{command}: {all}");
                return all;
            }
            all += &format!("{line}\n");
        }
    }

    pub(super) fn end(mut self) {
        assert!(self.process.wait().unwrap().success());
    }
}

/// Confirms the preview in the open dialog with `button`, and waits until all `count` guests are done.
#[track_caller]
pub(super) fn confirm(browser: &Browser, button: &str, count: u64) {
    browser.says(button);
    browser.click(button);
    for done in 1..=count {
        eventually("the next guest is done", || {
            let good = "return document.querySelectorAll('.batch .good').length";
            browser.run(good).as_u64() >= Some(done)
        });
    }
    browser.says(&format!("Finished: {count} done."));
}

/// The texts of the cells with verdicts and sizes that are wider than their column.
const CUT_CELLS: &str = "return [...document.querySelectorAll('.guests td:not(.labels, .pick)')]
    .filter(cell => cell.scrollWidth > cell.clientWidth).map(cell => cell.innerText).join()";

/// Takes a picture at both widths and in both themes, and checks each view.
fn inspect(browser: &Browser, name: &str) {
    for (width, theme) in [(390, "light"), (390, "dark"), (1440, "dark"), (1440, "light")] {
        browser.emulate(width, theme == "dark");
        assert_eq!(browser.barriers(), "", "{name} at {width}, {theme}");
        assert_eq!(browser.run(CUT_CELLS), "", "{name} at {width}");
        browser.picture(&pictures().join(format!("play-{name}-{width}-{theme}.png")), false);
    }
}

#[test]
#[ignore = "needs chromium-driver"]
fn a_new_user_sees_the_gain_and_opts_all_guests_in() {
    let (play, browser) = Play::open(&[]);
    for text in ["none managed", "Starved: erp", "can be freed", "more guests fit"] {
        browser.says(text);
    }
    // The agent has no overview in its first seconds, and the page asks again.
    let mut complaints = browser.complaints();
    complaints.retain(|text| !(text.contains("v1/overview") && text.contains("503")));
    assert_eq!(complaints, [""; 0]);
    inspect(&browser, "before");
    browser.picture(&picture_of_manual("node"), false);
    browser.click("starved 1");
    browser.says("1 of 19");
    browser.click("starved 1");
    row_says(&browser, 118, "oversized (idle)");
    browser.run("location.hash = '#/?verdict=oversized'");
    browser.says(" of 19");
    browser.click("118 old-ci");
    browser.says("Has its full configured size of 16 GiB.");
    browser.says("Recommended: 8 GiB.");
    browser.click("Guests");
    browser.says("117 erp");

    browser.run("document.querySelector('thead input').click()");
    browser.click("Manage 19…");
    confirm(&browser, "Manage 19 guests", 19);
    browser.click("Close");
    for (name, view, text) in [("after", "", "19 managed"), ("cluster", "cluster", "Reclaimed")] {
        browser.run(&format!("location.hash = '#/{view}'"));
        browser.says(text);
        inspect(&browser, name);
    }
    browser.click("Ledger");
    browser.run("location.hash = '#/ledger?by=pool'");
    browser.click("Previous month");
    eventually("each pool has a whole month", || {
        // VM 118 has 8 cores and 16 GiB, which cost 0.16 an hour.
        let text = browser.text();
        ["107.52", "111.36", "115.20", "119.04"].iter().any(|cost| text.contains(cost))
    });
    let bill = browser.text();
    assert!(!bill.contains("no price") && !bill.contains("begins at"), "{bill}");
    inspect(&browser, "bill");
    browser.picture(&picture_of_manual("bill"), false);
    assert_eq!(browser.complaints(), [""; 0]);

    // The recorded ticket lacks the secret of the link.
    browser.go_as(ROOT, browser.run("return location.origin").as_str().unwrap());
    browser.says("Log in to Proxmox VE");
    play.end();
}

/// Selects the guests `names` in the table: `VM 117`.
fn select(browser: &Browser, names: &[&str]) {
    for name in names {
        let field = format!("document.querySelector('[aria-label=\"Select {name}\"]')");
        eventually(name, || browser.run(&format!("{field}?.click(); return !!{field}")) == true);
    }
}

/// Waits until the row of the guest `vmid` says `text`.
#[track_caller]
fn row_says(browser: &Browser, vmid: u32, text: &str) {
    let row = format!("document.querySelector('.guests tr:has([href$=\"/{vmid}\"])')");
    eventually(&format!("the row of {vmid} says {text}"), || {
        browser.run(&format!("return {row}?.innerText.includes({text:?})")) == true
    });
}

const FILES: &str = "cd $PVE_SIM_ROOT/etc/pve/local && tail -n +1 qemu-server/*.conf lxc/*.conf";
/// Shuts down and starts each VM with pending options.
const POWER_CYCLES: &str =
    "cd $PVE_SIM_ROOT/etc/pve/local/qemu-server && for file in $(grep -l PENDING *.conf); do
    qm shutdown ${file%.conf} && qm start ${file%.conf} || exit; done";

#[test]
#[ignore = "needs chromium-driver"]
fn two_actions_set_each_recommended_size_and_their_undo_restores_each_file() {
    let (mut play, browser) = Play::open(&[]);
    let before = play.shell(FILES);
    row_says(&browser, 118, "8 GiB\t5.8 GiB");

    browser.click("Set 7 sizes…");
    browser.says("Nothing has changed yet");
    browser.says("memory 16 GiB → 8 GiB at the next power cycle");
    inspect(&browser, "set-size");
    assert_eq!(play.shell(FILES), before, "a preview");
    confirm(&browser, "Set the size of 7 guests", 7);
    browser.click("Close");
    row_says(&browser, 118, "8 GiB pending");
    inspect(&browser, "pending");

    // One guest, from its finding.
    let pending = play.shell(FILES);
    browser.click("Let it grow…");
    browser.says("Can grow while running: 2 cores to 4 cores");
    browser.run("document.querySelector('.maximum input').select()");
    browser.press("6");
    browser.says("Can grow while running: 2 cores to 6 cores");
    assert_eq!(play.shell(FILES), pending, "a preview");
    confirm(&browser, "Let 1 guest grow", 1);
    browser.says("CPU can reach 2 of the 6 cores that you allow");
    let config = play.shell("qm config 117");
    assert!(config.contains("maxcpus=") && config.contains("cores: 2"), "{config}");
    browser.click("Undo");
    browser.says("Finished: 1 undone");
    assert_eq!(play.shell(FILES), pending);
    browser.click("Close");
    // The dialog proposes no maximum for a guest that still has one on the page.
    browser.says("none managed");

    select(&browser, &["VM 117", "container 204"]);
    browser.click("Let 2 grow…");
    browser.says("Nothing has changed yet");
    inspect(&browser, "grow");
    confirm(&browser, "Let 2 guests grow", 2);
    browser.click("Close");

    // The page follows without a reload.
    play.shell(POWER_CYCLES);
    row_says(&browser, 118, "of 8 GiB");
    eventually("no guest is starved or waits", || {
        browser.run("return document.querySelector('.starved, .pending')").is_null()
    });

    // A release takes no memory that a guest uses.
    play.shell("load 117 memory 2GiB && load 204 memory 1GiB");
    browser.run("document.querySelector('thead input').click()");
    browser.click("Undo 7 sizes…");
    confirm(&browser, "Undo the size of 7 guests", 7);
    browser.click("Close");
    select(&browser, &["VM 117", "container 204"]);
    browser.click("Release 2…");
    browser.says("Also undo");
    browser.run("document.querySelector('.option input').click()");
    eventually("both guests need less", || {
        let status = play.shell("vm-autoscale status --output-format json; true");
        let status: Value = serde_json::from_str(&status).unwrap();
        let needs = [0, 1].map(|at| status["vms"][at]["memory"]["need"].as_f64());
        matches!(needs, [Some(vm), Some(ct)] if vm < 3072.0 && ct < 1536.0)
    });
    confirm(&browser, "Release 2 guests", 2);
    play.shell(POWER_CYCLES);
    assert_eq!(play.shell(FILES), before);
    assert_eq!(browser.complaints(), [""; 0]);
    play.end();
}

#[test]
#[ignore = "needs chromium-driver"]
fn a_cluster_opens_on_its_failover_and_the_guests_of_all_nodes_make_it_possible() {
    let (mut play, browser) = Play::open(&["--nodes", "3"]);
    for text in ["The cluster cannot lose", "21 guests, none managed"] {
        browser.says(text);
    }
    assert_eq!(browser.run("return location.hash"), "#/cluster");
    browser.says("with memory kept for a failover");
    inspect(&browser, "failover-no");
    browser.picture(&picture_of_manual("cluster"), false);

    browser.click("202 db2");
    browser.says("VM 202 is not managed on pve2");
    browser.click("Manage…");
    confirm(&browser, "Manage 1 guest", 1);
    browser.click("Close");
    for text in ["VM 202 is managed on pve2", "Manage by root@pam"] {
        browser.says(text);
    }
    assert_eq!(browser.barriers(), "");
    browser.click("← All guests");
    browser.says("21 guests, 1 managed");

    browser.run("document.querySelector('thead input').click()");
    browser.click("Manage 20…");
    confirm(&browser, "Manage 20 guests", 20);
    browser.click("Close");
    browser.says("The cluster can lose any node");
    browser.says("yes, with ballooning");
    let config = play.shell("ssh pve3 qm config 301");
    assert!(config.contains("tags: autoscale"), "{config}");
    inspect(&browser, "failover-with-ballooning");
    let mut complaints = browser.complaints();
    // The agent has no answer about failover in its first seconds.
    complaints.retain(|text| !(text.contains("cluster/failover") && text.contains("503")));
    assert_eq!(complaints, [""; 0]);

    browser.says("Managed guests");
    play.shell("power off pve3");
    browser.says("is offline");
    let text = browser.text();
    assert!(!text.contains("21 guests"), "{text}");
    play.end();
}

#[test]
#[ignore = "needs chromium-driver"]
fn a_failed_node_and_its_guests_are_named_and_no_longer_counted() {
    let (mut play, browser) = Play::open(&["--nodes", "3"]);
    browser.click("350 dns3");
    browser.says("350 is not managed on pve3");
    play.shell("power off pve3");
    // A report would take a minute.
    eventually_within(Duration::from_secs(30), "the page names the failed node", || {
        browser.text().to_lowercase().contains("no answer from pve3")
    });
    assert!(!browser.text().contains("Manage…"));

    browser.click("Cluster");
    browser.says("Its guests are not listed: the node is offline; it has");
    let text = browser.text();
    let line = text.lines().find(|line| line.contains("; it has")).unwrap();
    assert!(line.contains("350") && line.matches("offline").count() == 1, "{line}");
    assert!(!text.contains('`'), "{text}");

    // Without quorum, only the guests of this node are left.
    let count = "ls $PVE_SIM_ROOT/etc/pve/local/{qemu-server,lxc}/*.conf | wc -l";
    eventually("HA has moved two guests here", || {
        play.shell(count).trim().parse::<u32>().unwrap() >= 9
    });
    play.shell("power off pve2");
    let guests = format!("{} guests, none managed", play.shell(count).trim());
    browser.says("No quorum");
    browser.says(&format!("Cluster {guests}"));
    browser.click("Node");
    browser.says(&format!("pve1 {guests}"));

    browser.run("location.hash = '#/config'");
    browser.says("Active settings");
    browser.write_into_the_editor("check_interval: 3s\n");
    browser.click("Save");
    browser.says("no quorum");
    play.shell("! grep -s 3s $PVE_SIM_ROOT/etc/pve/vm-autoscale/config.yaml");
    play.end();
}
