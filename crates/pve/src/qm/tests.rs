use std::os::unix::fs::symlink;

use super::*;

fn pauses(causes: impl IntoIterator<Item = Cause>) -> Vec<Option<u64>> {
    let mut tries = Tries::new(&CommandLimits { attempts: 4, ..CommandLimits::default() });
    let pauses = causes.into_iter().map(|cause| tries.again_after(&cause));
    pauses.map(|pause| pause.map(|p| p.as_secs())).collect()
}

#[test]
fn a_held_lock_is_tried_again_after_growing_pauses_and_not_for_ever() {
    let locked = std::iter::repeat_n(Cause::LockTimeout, 5);
    assert_eq!(pauses(locked), [Some(1), Some(2), Some(4), None, None]);
}

#[test]
fn a_failure_that_a_retry_cannot_fix_is_not_retried() {
    for cause in [Cause::Locked("backup".to_owned()), Cause::TimedOut, Cause::NoQuorum] {
        assert_eq!(pauses([cause]), [None]);
    }
}

/// A root directory in which `qm` is a link to `program`.
fn node_with_qm(program: &str) -> (tempfile::TempDir, Qm) {
    let dir = tempfile::tempdir().unwrap();
    let layout = Layout::new(dir.path());
    std::fs::create_dir_all(layout.qm().parent().unwrap()).unwrap();
    symlink(program, layout.qm()).unwrap();
    let qm = Qm::new(&layout, CommandLimits::default());
    (dir, qm)
}

#[tokio::test]
async fn a_program_that_returns_is_a_success_and_one_that_fails_is_named_with_its_arguments() {
    let vm = "101".parse().unwrap();
    let (_dir, qm) = node_with_qm("/bin/true");
    let options = [("shares", "0".to_owned()), ("balloon", "1024".to_owned())];
    let spawned = tokio::spawn({
        let (qm, options) = (qm.clone(), options.clone());
        async move { qm.set(vm, &options).await }
    });
    let returned = spawned.await.unwrap().unwrap();
    assert_eq!((returned.attempts, returned.warnings.as_str()), (1, ""));

    let (_dir, qm) = node_with_qm("/bin/false");
    let commands = [
        qm.set(vm, &options).await.unwrap_err().command,
        qm.revert(vm, "memory").await.unwrap_err().command,
        qm.set(vm, &[("delete", "cpulimit".to_owned())]).await.unwrap_err().command,
    ];
    assert_eq!(
        commands,
        [
            "qm set 101 --shares 0 --balloon 1024",
            "qm set 101 --revert memory",
            "qm set 101 --delete cpulimit",
        ]
    );
}

/// A root directory with a `qm` that logs its arguments, prints `complaint` and exits with `code`.
fn node_with_complaint(complaint: &str, code: u8) -> (tempfile::TempDir, Qm) {
    let dir = tempfile::tempdir().unwrap();
    let layout = Layout::new(dir.path());
    std::fs::create_dir_all(layout.qm().parent().unwrap()).unwrap();
    let script =
        format!("#!/bin/sh\necho \"$*\" >>\"$0.log\"\necho \"{complaint}\" >&2\nexit {code}\n");
    // Another process writes the script, because the kernel does not execute a file that a child of this process
    // may still have open for writing.
    let written = std::process::Command::new("/bin/sh")
        .args(["-c", "printf %s \"$1\" >\"$2\" && chmod 755 \"$2\"", "sh"])
        .arg(script)
        .arg(layout.qm())
        .status();
    assert!(written.unwrap().success());
    let limits = CommandLimits { first_pause: Duration::ZERO, ..CommandLimits::default() };
    let qm = Qm::new(&layout, limits);
    (dir, qm)
}

#[tokio::test]
async fn a_change_of_the_moment_is_not_tried_again_and_an_order_is() {
    let (dir, qm) = node_with_complaint("can't lock file 'x' - got timeout", 4);
    let (vm, options) = ("101".parse().unwrap(), [("vcpus", "2".to_owned())]);
    let calls = || {
        let log = std::fs::read_to_string(dir.path().join("usr/sbin/qm.log")).unwrap();
        log.lines().count()
    };
    let error = qm.set_once(vm, &options, std::future::pending()).await.unwrap_err();
    assert_eq!((error.cause, calls()), (Cause::LockTimeout, 1));
    assert!(qm.set(vm, &options).await.is_err());
    assert_eq!(calls(), 1 + 3);
}

#[tokio::test]
async fn a_change_is_tried_again_once_if_qemu_was_busy() {
    let (dir, qm) =
        node_with_complaint("VM 101 qmp command 'device_add' failed - got timeout", 255);
    let vm = "101".parse().unwrap();
    let options = [("delete", "vcpus".to_owned()), ("digest", "5a".to_owned())];
    assert!(qm.set_once(vm, &options, std::future::pending()).await.is_err());
    let log = std::fs::read_to_string(dir.path().join("usr/sbin/qm.log")).unwrap();
    assert_eq!(log, "set 101 --delete vcpus --digest 5a\nset 101 --delete vcpus\n");
}

#[tokio::test]
async fn a_memory_change_is_not_tried_again_if_the_timeout_names_another_option() {
    let complaint = "balloon: hotplug problem - VM 101 qmp command 'balloon' failed - got timeout";
    let (dir, qm) = node_with_complaint(complaint, 255);
    let options = [("memory", "6144".to_owned()), ("delete", "balloon".to_owned())];
    let error = qm.set("101".parse().unwrap(), &options).await.unwrap_err();
    assert!(error.cause.retryable(), "{error}");
    let log = std::fs::read_to_string(dir.path().join("usr/sbin/qm.log")).unwrap();
    assert_eq!(log.lines().count(), 1);
}

#[tokio::test]
async fn a_line_that_proxmox_ve_would_delete_is_reported_by_its_own_words() {
    let vm = "101".parse().unwrap();
    let why = "unable to parse value of 'mykey' - unknown setting 'mykey'";
    let (_dir, qm) = node_with_complaint(&format!("vm 101 - {why}"), 0);
    assert_eq!(qm.first_config_error(vm).await.unwrap().as_deref(), Some(why));
    let (_dir, qm) = node_with_complaint("perl: warning: Setting locale failed.", 0);
    assert_eq!(qm.first_config_error(vm).await.unwrap(), None);
}

#[test]
fn only_the_marks_of_running_commands_stay() {
    let dir = tempfile::tempdir().unwrap();
    let running = CommandMarkers::new(&Layout::new(dir.path()));
    let [ended, runs] = ["101", "102"].map(|vm| vm.parse().unwrap());
    // Closing is not enough: a process that another test starts shares the open file for a moment.
    running.marker(ended).unwrap().unlock().unwrap();
    let _held = running.marker(runs).unwrap();
    running.clean_up();
    assert_eq!(running.vms(), [runs].into());
    assert_eq!(running.files().count(), 1);
}

#[tokio::test]
async fn a_node_without_qm_says_that_it_could_not_be_started() {
    let (_dir, qm) = node_with_qm("/no/such/program");
    let error = qm.revert("101".parse().unwrap(), "memory").await.unwrap_err();
    assert!(matches!(error.cause, Cause::NotStarted(_)), "{error}");
}
