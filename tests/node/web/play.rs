//! The page of `pve-sim play`, from the printed link to a bill.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use super::browser::Browser;
use super::site::ROOT;
use super::stories::{picture_of_manual, pictures};

/// Takes a picture at both widths and in both themes, and checks each view.
fn inspect(browser: &Browser, name: &str) {
    for (width, theme) in [
        (390, "light"),
        (390, "dark"),
        (1440, "dark"),
        (1440, "light"),
    ] {
        browser.emulate(width, theme == "dark");
        assert_eq!(browser.barriers(), "", "{name} at {width}, {theme}");
        browser.picture(
            &pictures().join(format!("play-{name}-{width}-{theme}.png")),
            false,
        );
    }
}

#[test]
#[ignore = "needs chromium-driver"]
fn a_new_user_sees_the_gain_and_opts_all_guests_in() {
    // The shell of `play` ends with its input, also after a panic.
    let mut play = Command::new(env!("CARGO_BIN_EXE_pve-sim"))
        .args(["play", "--page"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(play.stdout.take().unwrap()).lines();
    let link =
        lines.find_map(|line| Some(line.unwrap().strip_prefix("The web page: ")?.to_owned()));
    let browser = Browser::open(1440, false);
    browser.go(&link.unwrap());
    for text in [
        "none managed",
        "Starved: erp",
        "can be freed",
        "more guests fit",
    ] {
        browser.says(text);
    }
    inspect(&browser, "before");
    browser.picture(&picture_of_manual("node"), false);
    browser.click("starved 1");
    browser.says("1 of 19");
    browser.click("starved 1");
    browser.says("118 old-ci");

    browser.run("document.querySelector('thead input').click()");
    browser.click("Manage 19…");
    browser.click("Manage 19 guests");
    for done in 1..=19 {
        crate::support::eventually("the next guest is managed", || {
            browser.text().matches("Managed with").count() >= done
        });
    }
    browser.says("Finished: 19 done.");
    browser.click("Close");
    for (name, view, text) in [
        ("after", "", "19 managed"),
        ("cluster", "cluster", "Taken back"),
    ] {
        browser.run(&format!("location.hash = '#/{view}'"));
        browser.says(text);
        inspect(&browser, name);
    }
    browser.run("location.hash = '#/ledger?by=pool'");
    browser.click("Previous month");
    crate::support::eventually("each pool has a whole month", || {
        // VM 118 has 8 cores and 16 GiB, which cost 0.16 an hour.
        let text = browser.text();
        ["107.52", "111.36", "115.20", "119.04"]
            .iter()
            .any(|cost| text.contains(cost))
    });
    let bill = browser.text();
    assert!(
        !bill.contains("no price") && !bill.contains("begins at"),
        "{bill}"
    );
    inspect(&browser, "bill");
    browser.picture(&picture_of_manual("bill"), false);
    assert_eq!(browser.complaints(), [""; 0]);

    // The recorded ticket lacks the secret of the link.
    browser.go_as(
        ROOT,
        browser.run("return location.origin").as_str().unwrap(),
    );
    browser.says("Log in to Proxmox VE");
    assert!(play.wait().unwrap().success());
}
