//! The page says what the command says, before and after a change.

use super::browser::Browser;
use super::play::{Play, confirm};
use crate::support::eventually;

const FILE: &str = "$PVE_SIM_ROOT/etc/pve/vm-autoscale/config.yaml";

fn configure(play: &mut Play, text: &str) {
    play.shell(&format!("echo '{text}' >{FILE} && systemctl reload vm-autoscale"));
}

fn open_guest(browser: &Browser, vmid: u32, state: &str) {
    browser.run(&format!("location.hash = '#/vm/{vmid}'"));
    browser.says(&format!("{vmid} is {state} on pve1"));
}

/// Waits until `command` succeeds.
fn until(play: &mut Play, command: &str) {
    play.shell(&format!("for _ in $(seq 150); do {command} && exit; sleep 1; done; false"));
}

/// Checks that the dialog has each line of the preview of `vm-autoscale prepare`, but for the offer of further flags.
fn has_preview_of(play: &mut Play, browser: &Browser, vmid: u32) {
    browser.says("Nothing has changed yet");
    let words = |text: &str| {
        String::from_iter(text.split_whitespace()).replace('`', "").replace("Copy", "")
    };
    let shown = words(&browser.text());
    let printed = play.shell(&format!("COLUMNS=999 vm-autoscale prepare {vmid}; true"));
    let lines =
        printed.lines().filter(|line| !line.contains("--yes") && !line.starts_with("With --"));
    for line in lines {
        assert!(shown.contains(&words(line)), "{line}\n{}", browser.text());
    }
}

#[test]
#[ignore = "needs chromium-driver"]
fn a_vm_is_prepared_grown_and_released_with_the_words_of_the_commands() {
    let (mut play, browser) = Play::open(&[]);
    configure(&mut play, "{select: {vms: [117]}, vms: {117: {memory: {max: 200%}}}}");
    open_guest(&browser, 117, "managed");

    // Only the device is missing.
    browser.click("Let it grow…");
    browser.says("Nothing has changed yet");
    for field in 0..2 {
        browser.run(&format!(
            "const field = document.querySelectorAll('.maximum input')[{field}]; field.value = ''; field.dispatchEvent(new Event('input'))"
        ));
    }
    for text in [
        "VM 117 gets other args",
        "args: a virtio-mem device",
        "only root can change",
        "only after a power cycle",
        "Nothing has changed yet",
    ] {
        browser.says(text);
    }
    confirm(&browser, "Let 1 guest grow", 1);
    browser.says("qm reboot 117");
    browser.click("Close");

    // The advice follows the power cycle.
    let advice = "return [...document.querySelectorAll('.card')].find((card) => card.innerText.startsWith('Settings and advice')).innerText";
    let asks_for_reboot = || browser.run(advice).as_str().unwrap().contains("qm reboot 117");
    eventually("the advice has the power cycle", asks_for_reboot);
    play.shell("qm set 117 --agent 1 && qm reboot 117 && load 117 memory 5GiB");
    eventually("the advice no longer has it", || !asks_for_reboot());
    until(&mut play, "vm-autoscale history 117 | grep -q 'GiB → .*applied'");

    // An event offers only its command for copying.
    play.shell("vm-autoscale manage 106 --max-cpu 200% --prepare");
    open_guest(&browser, 106, "managed");
    browser.says("Manage by root@pam");
    let commands = browser.run("return [...document.querySelectorAll('.events .command code')].map((code) => code.innerText).join('|')");
    assert!(
        commands
            .as_str()
            .unwrap()
            .split('|')
            .any(|line| line.starts_with("qm set 106 --tags") && !line.contains("hotplug")),
        "{commands}"
    );

    open_guest(&browser, 117, "managed");
    browser.click("Release…");
    browser.says("the release waits: the guest still uses its growth");
    browser.says("The VM stays prepared");
    browser.click("Release 1 guest");
    browser.says("Finished: 0 done, 1 waiting.");
    browser.click("Close");
    play.shell("load 117 memory 1GiB");
    browser.says("117 is not managed on pve1");
    browser.click("Undo the preparation…");
    browser.click("Undo the preparation of 1 guest");
    for text in ["Finished: 1 done", "A power cycle is due for 117"] {
        browser.says(text);
    }
    play.end();
}

#[test]
#[ignore = "needs chromium-driver"]
fn the_preview_of_a_preparation_is_that_of_the_command() {
    let (mut play, browser) = Play::open(&[]);
    configure(&mut play, "{profiles: {default: {memory: {max: 200%}}}}");
    for vmid in [106, 109] {
        open_guest(&browser, vmid, "not managed");
        browser.click("Prepare…");
        has_preview_of(&mut play, &browser, vmid);
        browser.click("Cancel");
    }

    browser.click("Let it grow…");
    browser.says("Nothing has changed yet");
    browser.run("document.querySelector('.maximum input').select()");
    browser.press("1");
    browser.says("Enter a maximum for CPU above the configured");
    browser.run("document.querySelectorAll('.maximum input')[1].select()");
    browser.press("-1");
    browser.says("Enter a maximum for memory above the configured");

    // Back closes the dialog.
    browser.run("history.back()");
    browser.says("106 is not managed");
    eventually("the dialog is closed", || {
        browser.run("return document.querySelector('dialog')").is_null()
    });

    // A phone shows the button that confirms.
    browser.resize(360, 560);
    browser.click("Let it grow…");
    browser.says("Nothing has changed yet");
    let is_visible = "const button = document.querySelector('dialog .main'), {left, bottom} = button.getBoundingClientRect();
        return document.elementFromPoint(left + 10, bottom - 2) == button";
    assert_eq!(browser.run(is_visible), true);
    browser.click("Cancel");
    browser.resize(1440, 900);

    // A faulty address leaves the page working.
    browser.run("location.hash = '#/vm/105?from=x&to=y&span=constructor'");
    browser.says("105 is not managed");
    browser.says("Drag in a chart to zoom in");

    // The remedy of a range is a button, on the start page and on the page of the guest.
    configure(
        &mut play,
        "{select: {vms: [117]}, vms: {117: {memory: {max: 200%}}, 106: {memory: {max: 50%}}}}",
    );
    browser.click("Guests");
    browser.click("Prepare…");
    has_preview_of(&mut play, &browser, 117);
    confirm(&browser, "Prepare 1 guest", 1);
    browser.click("Close");
    eventually("only the power cycle is left", || {
        let range = browser.run("return document.querySelector('.ranges .range')?.innerText");
        range.as_str().is_some_and(|it| it.contains("qm reboot 117") && !it.contains("Prepare…"))
    });
    play.shell("vm-autoscale manage 106; true");
    open_guest(&browser, 106, "managed");
    browser.click("Raise the maximum…");
    browser.says("Let 1 guest grow");
    browser.says("Can grow while running");
    play.end();
}

#[test]
#[ignore = "needs chromium-driver"]
fn the_buttons_give_windows_a_cpu_limit_and_prepare_a_container() {
    let (mut play, browser) = Play::open(&[]);
    configure(
        &mut play,
        "{select: {vms: [107, 204]}, vms: {107: {cpu: {max: 6}}, 204: {cpu: {max: 6}}}}",
    );
    for (vmid, button, shows_it) in [
        (107, "Use a CPU limit…", "qm pending 107 | grep -q 'new cpulimit: 4'"),
        (204, "Prepare…", "load 204 cpu 6 && pct config 204 | grep -qx 'cores: 6'"),
    ] {
        open_guest(&browser, vmid, "managed");
        browser.says(button);
        browser.click(button);
        browser.says("Nothing has changed yet");
        confirm(&browser, "Let 1 guest grow", 1);
        browser.click("Close");
        until(&mut play, shows_it);
    }
    play.end();
}

#[test]
#[ignore = "needs chromium-driver"]
fn the_release_of_a_container_waits_until_it_no_longer_uses_its_growth() {
    let (mut play, browser) = Play::open(&[]);
    let size = "pct config 204 | grep ^memory";
    let configured = play.shell(size);
    configure(&mut play, "{select: {vms: [204]}, vms: {204: {memory: {max: 200%}}}}");
    play.shell("load 204 memory 2.5GiB");
    until(&mut play, &format!("{size} | grep -qvx '{}'", configured.trim()));
    open_guest(&browser, 204, "managed");
    eventually("the page has the need", || {
        let need = browser.run("return parseFloat(document.querySelectorAll('.facts')[1]?.querySelector('dd').innerText)");
        need.as_f64().is_some_and(|gib| (2.3..3.0).contains(&gib))
    });
    browser.says("instead of the configured");
    browser.click("Release…");
    browser.says("the release waits: the guest still uses its growth");
    browser.click("Release 1 guest");
    browser.says("Finished: 0 done, 1 waiting.");
    browser.says("the guest still uses its growth");
    browser.click("Close");
    browser.says("204 is managed on pve1");

    play.shell("load 204 memory 0.3GiB");
    browser.says("204 is not managed on pve1");
    until(&mut play, &format!("{size} | grep -qx '{}'", configured.trim()));
    play.end();
}

#[test]
#[ignore = "needs chromium-driver"]
fn the_editor_names_an_overridden_value_and_keeps_a_draft_in_a_conflict() {
    let (mut play, browser) = Play::open(&[]);
    play.shell("echo 'check_interval: 1s' >$PVE_SIM_ROOT/etc/vm-autoscale/config.yaml");
    browser.run("location.hash = '#/config'");
    browser.says("Active settings");
    browser.write_into_the_editor("check_interval: 2s\n");
    browser.says("because line 1 of its own file overrides it");

    configure(&mut play, "record_in_notes: false");
    browser.click("Save");
    browser.says("Somebody else has changed the settings");
    browser.click("Compare my text with theirs");
    browser.says("- record_in_notes: false");
    assert!(!browser.text().contains("Somebody else"));
    browser.click("Save");
    browser.says("Saved");
    browser.says("its own file overrides it");
    assert_eq!(play.shell(&format!("cat {FILE}")).trim(), "check_interval: 2s");
    play.end();
}
