//! Channels that are programs: Proxmox VE's mail forwarder, and a command of the admin's.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tempfile::TempDir;
use vm_autoscale_notify::{Command, Kind, NodeContext, Pve, SendResult, test as test_channels};

use super::{answer, answer_within, around, only, refused, send_through};

/// A directory that no other user can write to, which excludes /tmp, and a program in it.
fn program(script: &str) -> (TempDir, PathBuf) {
    let home = std::env::var_os("HOME").map(PathBuf::from);
    let places = [Some(env!("CARGO_TARGET_TMPDIR").into()), home];
    let is_private = |dir: &PathBuf| {
        dir.ancestors().all(|parent| {
            let parent = parent.metadata();
            parent.is_ok_and(|parent| parent.permissions().mode() & 0o022 == 0)
        })
    };
    let place = places.into_iter().flatten().find(is_private);
    let place = place
        .unwrap_or_else(|| panic!("others can write to the checkout, and to the home directory"));
    let dir = tempfile::tempdir_in(place).unwrap();
    let path = dir.path().join("hook");
    write(&path, script);
    (dir, path)
}

/// Writes a program, in a process of its own. A program that another test starts meanwhile would inherit this process's open
/// file for a moment, and the kernel starts no file that is open for writing (ETXTBSY).
fn write(path: &Path, script: &str) {
    let written = std::process::Command::new("/bin/sh")
        .args(["-c", r#"printf '#!/bin/sh\n%s\n' "$2" > "$1""#, "sh"])
        .arg(path)
        .arg(script)
        .status();
    assert!(written.unwrap().success());
    fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
}

fn command(program: &Path, args: &[&str]) -> Kind {
    Kind::Command(Command {
        program: program.to_owned(),
        args: args.iter().map(|&arg| arg.to_owned()).collect(),
    })
}

#[tokio::test]
async fn a_command_gets_the_message_as_json_and_its_arguments_as_they_are() {
    let (dir, hook) = program(r#"cat > "$1"; printf %s "$2" > "$1.arg""#);
    let out = dir.path().join("out");
    let spool = tempfile::tempdir().unwrap();
    let settings = only(command(&hook, &[out.to_str().unwrap(), "$(id) `id` ; rm -rf x"]));
    let hostile = refused(101, "$(reboot)\n; reboot", "no");
    send_through(&settings, spool.path(), &[hostile]).await;
    let message: serde_json::Value = serde_json::from_slice(&fs::read(&out).unwrap()).unwrap();
    assert_eq!(message["events"][0]["vm"]["name"], "$(reboot)?; reboot");
    assert_eq!(message["node"], "pve1");
    let arg = fs::read_to_string(dir.path().join("out.arg")).unwrap();
    assert_eq!(arg, "$(id) `id` ; rm -rf x");
}

#[tokio::test]
async fn the_exit_code_says_what_to_do() {
    let (_dir, hook) = program(r#"printf 'b\303\303d\n' >&2; exit "$1""#);
    assert_eq!(answer(command(&hook, &["0"])).await, SendResult::Delivered);
    assert!(matches!(
        answer(command(&hook, &["75"])).await,
        SendResult::Retry { unsure: false, .. }
    ));
    let rejected = answer(command(&hook, &["3"])).await;
    let SendResult::Rejected { why } = rejected else { panic!("{rejected:?}") };
    assert!(why.ends_with("ended with exit code 3: b\u{fffd}\u{fffd}d"), "{why}");
}

#[tokio::test]
async fn a_command_that_hangs_is_stopped_with_all_its_children() {
    let (dir, hook) = program(r#"sleep 600 & echo $! > "$1"; wait"#);
    let pid = dir.path().join("pid");
    let kind = command(&hook, &[pid.to_str().unwrap()]);
    // Long enough for the hook to start and to write the number, also on a busy machine.
    let answer = answer_within(kind, Duration::from_secs(5)).await;
    assert!(matches!(&answer, SendResult::Retry { unsure: true, .. }), "{answer:?}");
    let child = fs::read_to_string(&pid).unwrap();
    super::eventually("the child is gone", || {
        let stat = fs::read_to_string(format!("/proc/{}/stat", child.trim()));
        stat.is_err() || stat.is_ok_and(|stat| stat.contains(") Z "))
    })
    .await;
}

#[tokio::test]
async fn a_command_that_others_can_write_is_not_started() {
    let (dir, hook) = program(r#"touch "$1""#);
    fs::set_permissions(&hook, Permissions::from_mode(0o777)).unwrap();
    let mark = dir.path().join("mark");
    let SendResult::Refused { why } = answer(command(&hook, &[mark.to_str().unwrap()])).await
    else {
        panic!("it must be refused");
    };
    assert!(why.contains("can be changed by others"), "{why}");
    assert!(!mark.exists());
}

#[tokio::test]
async fn proxmox_gets_a_mail_to_root_wherever_its_forwarder_is() {
    for place in ["usr/libexec", "usr/bin"] {
        let root = tempfile::tempdir().unwrap();
        let forwarder = root.path().join(place);
        fs::create_dir_all(&forwarder).unwrap();
        let mail = root.path().join("mail");
        write(&forwarder.join("proxmox-mail-forward"), &format!("cat > {}", mail.display()));
        let around = NodeContext { root: root.path().to_owned(), ..around() };
        let settings = only(Kind::Pve(Pve::default()));
        let answers = test_channels(&settings, None, &around).await.unwrap();
        assert_eq!(answers[0].1, SendResult::Delivered);
        let mail = fs::read_to_string(mail).unwrap();
        assert!(mail.contains("Subject: [pve1] Test: the channel x works\r\n"), "{mail}");
        assert!(mail.contains("root@pve1"), "{mail}");
    }
}

#[tokio::test]
async fn a_node_without_the_forwarder_says_what_to_install() {
    let root = tempfile::tempdir().unwrap();
    let around = NodeContext { root: root.path().to_owned(), ..around() };
    let answers = test_channels(&only(Kind::Pve(Pve::default())), None, &around).await.unwrap();
    assert!(
        answers[0].1.failure_text().unwrap().contains("install the package proxmox-mail-forward")
    );
}
