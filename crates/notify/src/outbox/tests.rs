//! Tests that important events survive every end of the process.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use super::*;
use crate::queue::{Batch, QUEUE};
use crate::spool::remove_others;
use crate::testing::{degraded, recovered, refused, rules, shared, vcpus};
use vm_autoscale_model::Severity;

const MINUTE: Duration = Duration::from_secs(60);

fn open(dir: &Path) -> Outbox {
    Outbox::open(dir, "phone", rules(), Instant::now())
}

/// Queues a refusal event for each of these VMs. The number of the event is the number of the VM.
fn push(outbox: &mut Outbox, vms: impl IntoIterator<Item = u32>) {
    for vm in vms {
        outbox.push(vm.into(), shared(refused(vm, "no")), Instant::now());
    }
}

/// The next message, an hour later.
fn message(outbox: &mut Outbox) -> Batch {
    match outbox.next(Instant::now() + 60 * MINUTE) {
        Next::Send(batch) => batch,
        other => panic!("expected something to send, got {other:?}"),
    }
}

fn ids(batch: &Batch) -> Vec<u64> {
    batch.items.iter().map(|item| item.id).collect()
}

/// The numbers of the events that wait for the channel after a restart.
fn remaining_entries(dir: &Path) -> Vec<u64> {
    let saved = open(dir).queue.saved();
    saved.waiting.iter().map(|item| item.id).collect()
}

#[test]
fn undelivered_events_are_sent_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut outbox = open(dir.path());
    push(&mut outbox, 101..104);
    assert_eq!(ids(&message(&mut outbox)), [101]);
    outbox.record_answer(&SendResult::Delivered, Instant::now());
    let begun = message(&mut outbox);
    assert!(!begun.repeat);

    let mut outbox = open(dir.path());
    let again = message(&mut outbox);
    assert_eq!((ids(&again), again.repeat), (vec![102], true));
    assert_eq!(*again.items[0].event, refused(102, "no"));
    outbox.record_answer(&SendResult::Delivered, Instant::now());
    assert_eq!(ids(&message(&mut outbox)), [103]);
    outbox.record_answer(&SendResult::Delivered, Instant::now());
    assert!(!dir.path().join("phone.jsonl").exists(), "nothing is left");
}

#[test]
fn an_open_problem_is_kept_until_its_end_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let mut outbox = open(dir.path());
    let now = Instant::now();
    for (id, event) in [
        (1, degraded("quorum", "no quorum")),
        (2, degraded("ntp", "no time")),
        (3, recovered("ntp", MINUTE)),
    ] {
        outbox.push(id, shared(event), now);
    }
    let open_problems = |outbox: Outbox| outbox.queue.saved().open;
    let quorum = BTreeSet::from([vm_autoscale_model::Problem::Quorum]);
    assert_eq!(open_problems(open(dir.path())), quorum);
    // The open problems are also kept after all events are sent.
    for _ in 0..3 {
        message(&mut outbox);
        outbox.record_answer(&SendResult::Delivered, now);
    }
    assert_eq!(open_problems(open(dir.path())), quorum);
}

#[test]
fn dropped_events_are_counted_over_restarts_until_a_message_reports_them() {
    let dir = tempfile::tempdir().unwrap();
    let mut outbox = open(dir.path());
    push(&mut outbox, 100..100 + QUEUE as u32 + 3);
    let mut outbox = open(dir.path());
    assert_eq!(outbox.queue.saved().dropped[&Severity::Warning], 3);
    push(&mut outbox, [9_000]);
    let mut outbox = open(dir.path());
    assert_eq!(message(&mut outbox).dropped[&Severity::Warning], 4);
    let mut outbox = open(dir.path());
    assert_eq!(message(&mut outbox).dropped[&Severity::Warning], 4);
    outbox.record_answer(&SendResult::Delivered, Instant::now());
    assert!(open(dir.path()).queue.saved().dropped.is_empty());
}

#[test]
fn a_truncated_file_loses_its_last_line_only() {
    let dir = tempfile::tempdir().unwrap();
    push(&mut open(dir.path()), [101, 102]);
    let bytes = fs::read(dir.path().join("phone.jsonl")).unwrap();
    for cut in 0..=bytes.len() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("phone.jsonl"), &bytes[..cut]).unwrap();
        let whole = bytes[..cut].iter().filter(|&&byte| byte == b'\n').count();
        assert_eq!(remaining_entries(dir.path()), [101, 102][..whole], "cut at {cut}");
        assert!(!dir.path().join("phone.jsonl.damaged").exists());
    }
}

#[test]
fn a_damaged_file_is_renamed_and_its_readable_events_are_sent() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("phone.jsonl");
    push(&mut open(dir.path()), [101]);
    let mut bytes = fs::read(&file).unwrap();
    bytes.extend(b"\xff\0garbage\n{\"queued\":{}}\n[1]\n");
    fs::write(&file, &bytes).unwrap();
    assert_eq!(remaining_entries(dir.path()), [101]);
    let aside = dir.path().join("phone.jsonl.damaged");
    assert_eq!(fs::read(aside).unwrap(), bytes);
}

#[test]
fn the_file_stays_small_and_only_its_owner_can_read_it() {
    use std::os::unix::fs::PermissionsExt;
    let dir = tempfile::tempdir().unwrap();
    push(&mut open(dir.path()), 100..5_100);
    let file = fs::metadata(dir.path().join("phone.jsonl")).unwrap();
    assert!(file.len() <= (1 << 20) + 4096, "{} bytes", file.len());
    assert_eq!(file.permissions().mode() & 0o777, 0o600);
}

#[test]
fn only_important_events_are_written() {
    let dir = tempfile::tempdir().unwrap();
    let mut outbox = open(dir.path());
    let scaled = vcpus(4, Some(4), vm_autoscale_model::Outcome::Applied);
    outbox.push(1, shared(scaled), Instant::now());
    message(&mut outbox);
    assert!(!dir.path().join("phone.jsonl").exists());
}

#[test]
fn without_a_directory_events_are_still_sent() {
    let mut outbox = open(Path::new("/nonexistent/spool"));
    push(&mut outbox, [101]);
    assert_eq!(ids(&message(&mut outbox)), [101]);
}

#[test]
fn events_of_a_removed_channel_are_counted_and_deleted() {
    let dir = tempfile::tempdir().unwrap();
    push(&mut open(dir.path()), [101, 102]);
    assert_eq!(remove_others(dir.path(), |name| name == "phone"), 0);
    assert_eq!(remove_others(dir.path(), |name| name == "mail"), 2);
    assert!(remaining_entries(dir.path()).is_empty());
}
