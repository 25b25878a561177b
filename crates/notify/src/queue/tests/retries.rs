//! Tests of a channel that fails: retries, their pauses, and the reports of its health.

use super::*;
use crate::queue::health::LONGEST_PAUSE;

#[test]
fn a_failed_message_is_retried_unchanged_with_growing_pauses() {
    let mut harness = Harness::new(rules());
    harness.push(refused(101, "no"));
    let first = harness.later(3 * SECOND).sent();
    let mut pauses = Vec::new();
    for _ in 0..12 {
        harness.answer(&SendResult::retry("cannot be reached", false));
        harness.push(refused(200, "another"));
        let Next::At(moment) = harness.queue.next(harness.now) else {
            panic!("a pause is due");
        };
        pauses.push((moment - harness.now).as_secs());
        harness.now = moment;
        assert_eq!(ids(&harness.sent()), ids(&first));
    }
    assert!((4..=6).contains(&pauses[0]), "{pauses:?}");
    assert!(pauses[0] < pauses[2] && pauses[2] < pauses[5], "{pauses:?}");
    assert!(pauses.iter().all(|pause| *pause <= 36 * 60), "{pauses:?}");
}

#[test]
fn a_server_that_asks_for_patience_gets_it_within_reason() {
    let mut harness = Harness::new(rules());
    harness.push(refused(101, "no"));
    let asks = |seconds| SendResult::Retry {
        why: "answered 429".to_owned(),
        after: Some(Duration::from_secs(seconds)),
        unsure: false,
    };
    harness.later(3 * SECOND).sent();
    harness.answer(&asks(120));
    assert_eq!(harness.queue.next(harness.now), Next::At(harness.now + 120 * SECOND));
    harness.later(120 * SECOND).sent();
    harness.answer(&asks(1_000_000));
    let Next::At(moment) = harness.queue.next(harness.now) else {
        panic!("a pause is due");
    };
    assert!(moment <= harness.now + LONGEST_PAUSE);
}

#[test]
fn only_an_attempt_that_may_have_arrived_makes_a_repeat() {
    let mut harness = Harness::new(rules());
    harness.push(refused(101, "no"));
    harness.later(3 * SECOND).sent();
    harness.answer(&SendResult::retry("connection refused", false));
    assert!(!harness.later(MINUTE).sent().repeat);
    harness.answer(&timed_out());
    assert!(harness.later(MINUTE).sent().repeat);
    harness.answer(&SendResult::retry("connection refused", false));
    assert!(harness.later(MINUTE).sent().repeat);
}

#[test]
fn a_failing_channel_is_reported_once_and_its_recovery_once() {
    let mut harness = Harness::new(rules());
    harness.push(refused(101, "no"));
    harness.later(3 * SECOND).sent();
    let start = harness.now;
    let mut news = Vec::new();
    for _ in 0..8 {
        news.extend(harness.answer(&SendResult::retry("cannot be reached", false)));
        harness.later(Duration::from_secs(3600)).sent();
    }
    assert_eq!(news, [HealthChange::Failing("cannot be reached".to_owned())]);
    let news = harness.answer(&SendResult::Delivered);
    assert_eq!(news, Some(HealthChange::Works(harness.now - start)));
}

#[test]
fn a_wrong_token_is_reported_at_once_and_nothing_is_lost() {
    let mut harness = Harness::new(rules());
    harness.push(refused(101, "no"));
    harness.later(3 * SECOND).sent();
    let news = harness.answer(&SendResult::refused("answered 401"));
    assert_eq!(news, Some(HealthChange::Failing("answered 401".to_owned())));
    for _ in 0..100 {
        harness.later(Duration::from_secs(3600)).sent();
        assert_eq!(harness.answer(&SendResult::refused("answered 401")), None);
    }
    assert_eq!(ids(&harness.later(Duration::from_secs(3600)).sent()), [1]);
}

const HOUR: Duration = Duration::from_secs(3600);

/// Runs for `span` with a server that rejects each message about a VM for which `rejects` is true. Returns the delivered
/// events, and the number of lost ones.
fn serve(
    harness: &mut Harness,
    span: Duration,
    rejects: impl Fn(u32) -> bool,
) -> (Vec<u64>, usize) {
    let (end, mut delivered, mut lost) = (harness.now + span, Vec::new(), 0);
    loop {
        let batch = match harness.queue.next(harness.now) {
            Next::Send(batch) => batch,
            Next::At(moment) if moment < end => {
                harness.now = moment;
                continue;
            }
            _ => {
                harness.now = end;
                return (delivered, lost);
            }
        };
        let is_rejected = |item: &Item| rejects(item.event.vm.as_ref().unwrap().id.get());
        let answer = if batch.items.iter().any(is_rejected) {
            let why = "answered 400".to_owned();
            SendResult::Rejected { why }
        } else {
            delivered.extend(ids(&batch));
            SendResult::Delivered
        };
        if let Some(HealthChange::GaveUp(events, _)) = harness.answer(&answer) {
            lost += events;
        }
    }
}

#[test]
fn a_server_that_rejects_everything_loses_nothing() {
    for is_reloaded in [false, true] {
        let mut harness = Harness::new(rules());
        for vm in 101..=110 {
            harness.push(refused(vm, "no"));
            assert_eq!(serve(&mut harness, 24 * HOUR, |_| true), (vec![], 0));
        }
        let saved = harness.queue.saved();
        assert_eq!(saved.sending.len() + saved.waiting.len(), 10);
        if is_reloaded {
            harness.queue.set_rules(rules(), harness.now);
        }
        let (mut delivered, lost) = serve(&mut harness, HOUR, |_| false);
        delivered.sort_unstable();
        assert_eq!((delivered, lost), (Vec::from_iter(1..=10), 0));
    }
}

#[test]
fn a_rejected_message_does_not_delay_the_next_and_is_then_given_up() {
    let mut harness = Harness::new(rules());
    let only_101 = |vm| vm == 101;
    harness.push(refused(101, "no"));
    assert_eq!(serve(&mut harness, 24 * HOUR, only_101), (vec![], 0));
    harness.push(refused(102, "no"));
    assert_eq!(serve(&mut harness, 4 * SECOND, only_101), (vec![2], 0));
    assert_eq!(serve(&mut harness, 2 * MINUTE, only_101), (vec![], 1));
    assert_eq!(harness.queue.next(harness.now), Next::Idle);
}

#[test]
fn a_message_that_is_given_up_takes_no_later_event_with_it() {
    let mut harness = Harness::new(rules());
    let only_101 = |vm| vm == 101;
    harness.push(refused(101, "no"));
    serve(&mut harness, HOUR, only_101);
    harness.push(refused(102, "no"));
    assert_eq!(ids(&harness.later(3 * SECOND).sent()), [2]);
    for vm in 103..=106 {
        harness.push(refused(vm, "no"));
    }
    harness.answer(&SendResult::Delivered);
    assert_eq!(serve(&mut harness, HOUR, only_101), (vec![3, 4, 5, 6], 1));
}
