//! Files that are as large as a file can be: each is read within the same memory as any other.

use std::fs;
use std::process::{Command, Stdio};

use vm_autoscale_config as config;
use vm_autoscale_notify as notify;

/// The most memory that `check-config` may allocate, in KiB.
const MEMORY: u32 = 50 * 1024;

fn nested_anchors() -> String {
    let items: Vec<String> = (0..60_000).map(|n| format!("a{n}")).collect();
    let innermost = format!("[{}]", items.join(","));
    let nested = (0..25).fold(innermost, |inner, n| format!("&x{n} [{inner}]"));
    format!("select: {{tags: {nested}}}\n")
}

/// One long text, and 20,000 aliases of it: 10 GB if each were a copy.
fn aliases_of_a_long_text() -> String {
    let (text, aliases) = ("y".repeat(500_000), ["*a"; 20_000].join(","));
    format!("x: &a \"{text}\"\nselect: {{tags: [{aliases}]}}\n")
}

/// One long name above 20,000 faults, each of which has the name in its path.
fn faults_below_a_long_key() -> String {
    let keys: Vec<String> = (0..20_000).map(|n| format!("k{n}: 1")).collect();
    let (name, keys) = ("y".repeat(500_000), keys.join(","));
    format!("profiles:\n  ? {name}\n  : {{{keys}}}\n")
}

fn sections(head: &str, line: impl Fn(usize) -> String) -> String {
    let lines: String = (0..10_000).map(line).collect();
    format!("{head}{lines}")
}

/// As many sections of VMs and profiles as the file may have, each VM over each profile.
fn combinations() -> String {
    let profiles: String = (0..63).map(|n| format!("  p{n}: {{priority: {n}}}\n")).collect();
    let vms: String = (0..4_096).map(|n| format!("  {}: {{cpu: {{min: 1}}}}\n", n + 100)).collect();
    format!("profiles:\n{profiles}vms:\n{vms}")
}

#[test]
#[allow(clippy::disallowed_methods, reason = "a test waits for the command that it tests")]
fn the_largest_files_are_checked_within_50_mib() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("config.yaml");
    let vm = |n| format!("  {}: {{cpu: {{min: 1}}}}\n", n + 100);
    let profile = |n| format!("  p{n}: {{cpu: {{min: 1}}}}\n");
    for text in [
        nested_anchors(),
        aliases_of_a_long_text(),
        faults_below_a_long_key(),
        combinations(),
        sections("vms:\n", vm),
        sections("profiles:\n", profile),
        sections("", |n| format!("s{n}: {{a: 1}}\n")),
    ] {
        fs::write(&file, &text).unwrap();
        // Beyond the limit an allocation fails, which ends the process by a signal.
        let limited = format!("ulimit -d {MEMORY}; exec \"$0\" \"$@\"");
        let status = Command::new("sh")
            .args(["-c", limited.as_str(), env!("CARGO_BIN_EXE_vm-autoscale")])
            .arg("--root")
            .arg(dir.path())
            .arg("check-config")
            .arg(&file)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status()
            .unwrap();
        assert_eq!(status.code(), Some(1), "{}", &text[..60]);
    }
}

#[test]
fn more_vms_and_profiles_than_can_be_combined_are_refused() {
    let text = combinations();
    let read = config::read::<notify::Settings>(text.as_bytes(), std::path::Path::new("c.yaml"));
    let why = read.unwrap_err().to_string();
    assert!(why.contains("add the key \"profile\" to each section"), "{why}");
}

#[test]
fn a_value_that_is_too_large_for_an_alias_can_still_have_an_anchor() {
    let read = |text: &str| {
        config::read::<notify::Settings>(text.as_bytes(), std::path::Path::new("c.yaml"))
    };
    let tags: Vec<String> = (0..10_500).map(|n| format!("a{n}")).collect();
    let named = format!("select: {{tags: &all [{}]}}\n", tags.join(","));
    assert!(read(&named).is_ok());
    let why = read(&format!("{named}vms: *all\n")).unwrap_err().to_string();
    assert!(why.contains("aliases make the file too large"), "{why}");
}

#[test]
fn the_refusal_of_a_file_that_would_expand_too_far_names_the_limit() {
    for (text, limit) in [
        (aliases_of_a_long_text(), "10000 values and 1 MiB of text"),
        (faults_below_a_long_key(), "a key has at most 128 characters"),
    ] {
        let read =
            config::read::<notify::Settings>(text.as_bytes(), std::path::Path::new("c.yaml"));
        let why = read.unwrap_err().to_string();
        assert!(why.contains(limit), "{why}");
    }
}

#[test]
fn of_many_unknown_keys_each_is_reported_and_the_first_have_a_hint() {
    let text: String = (0..2000).map(|n| format!("key{n}: 1\n")).collect();
    let read = config::read::<notify::Settings>(text.as_bytes(), std::path::Path::new("c.yaml"));
    let error = read.unwrap_err();
    let faults = error.faults();
    let with_hint = faults.iter().take_while(|fault| fault.hint.is_some());
    assert_eq!((faults.len(), with_hint.count()), (2000, 500));
}
