//! Tests of a channel that fails: retries, their pauses, and the reports of its health.

use super::*;
use crate::queue::health::LONGEST_PAUSE;

#[test]
fn a_failed_message_is_retried_unchanged_with_growing_pauses() {
    let mut story = Story::new(rules());
    story.push(refused(101, "no"));
    let first = story.later(3 * SECOND).sent();
    let mut pauses = Vec::new();
    for _ in 0..12 {
        story.answer(&Answer::retry("cannot be reached", false));
        story.push(refused(200, "another"));
        let Next::At(moment) = story.queue.next(story.now) else {
            panic!("a pause is due");
        };
        pauses.push((moment - story.now).as_secs());
        story.now = moment;
        assert_eq!(ids(&story.sent()), ids(&first));
    }
    assert!((4..=6).contains(&pauses[0]), "{pauses:?}");
    assert!(pauses[0] < pauses[2] && pauses[2] < pauses[5], "{pauses:?}");
    assert!(pauses.iter().all(|pause| *pause <= 36 * 60), "{pauses:?}");
}

#[test]
fn a_server_that_asks_for_patience_gets_it_within_reason() {
    let mut story = Story::new(rules());
    story.push(refused(101, "no"));
    let asks = |seconds| Answer::Retry {
        why: "answered 429".to_owned(),
        after: Some(Duration::from_secs(seconds)),
        unsure: false,
    };
    story.later(3 * SECOND).sent();
    story.answer(&asks(120));
    assert_eq!(
        story.queue.next(story.now),
        Next::At(story.now + 120 * SECOND)
    );
    story.later(120 * SECOND).sent();
    story.answer(&asks(1_000_000));
    let Next::At(moment) = story.queue.next(story.now) else {
        panic!("a pause is due");
    };
    assert!(moment <= story.now + LONGEST_PAUSE);
}

#[test]
fn only_an_attempt_that_may_have_arrived_makes_a_repeat() {
    let mut story = Story::new(rules());
    story.push(refused(101, "no"));
    story.later(3 * SECOND).sent();
    story.answer(&Answer::retry("connection refused", false));
    assert!(!story.later(MINUTE).sent().repeat);
    story.answer(&timed_out());
    assert!(story.later(MINUTE).sent().repeat);
    story.answer(&Answer::retry("connection refused", false));
    assert!(story.later(MINUTE).sent().repeat);
}

#[test]
fn a_failing_channel_is_reported_once_and_its_recovery_once() {
    let mut story = Story::new(rules());
    story.push(refused(101, "no"));
    story.later(3 * SECOND).sent();
    let start = story.now;
    let mut news = Vec::new();
    for _ in 0..8 {
        news.extend(story.answer(&Answer::retry("cannot be reached", false)));
        story.later(Duration::from_secs(3600)).sent();
    }
    assert_eq!(
        news,
        [HealthChange::Failing("cannot be reached".to_owned())]
    );
    let news = story.answer(&Answer::Delivered);
    assert_eq!(news, Some(HealthChange::Works(story.now - start)));
}

#[test]
fn a_wrong_token_is_reported_at_once_and_nothing_is_lost() {
    let mut story = Story::new(rules());
    story.push(refused(101, "no"));
    story.later(3 * SECOND).sent();
    let news = story.answer(&Answer::refused("answered 401"));
    assert_eq!(news, Some(HealthChange::Failing("answered 401".to_owned())));
    for _ in 0..100 {
        story.later(Duration::from_secs(3600)).sent();
        assert_eq!(story.answer(&Answer::refused("answered 401")), None);
    }
    assert_eq!(ids(&story.later(Duration::from_secs(3600)).sent()), [1]);
}

const HOUR: Duration = Duration::from_secs(3600);

/// Runs for `span` with a server that rejects each message about a VM for which `rejects` is true. Returns the delivered
/// events, and the number of lost ones.
fn serve(story: &mut Story, span: Duration, rejects: impl Fn(u32) -> bool) -> (Vec<u64>, usize) {
    let (end, mut delivered, mut lost) = (story.now + span, Vec::new(), 0);
    loop {
        let batch = match story.queue.next(story.now) {
            Next::Send(batch) => batch,
            Next::At(moment) if moment < end => {
                story.now = moment;
                continue;
            }
            _ => {
                story.now = end;
                return (delivered, lost);
            }
        };
        let is_rejected = |item: &Item| rejects(item.event.vm.as_ref().unwrap().id.get());
        let answer = if batch.items.iter().any(is_rejected) {
            let why = "answered 400".to_owned();
            Answer::Rejected { why }
        } else {
            delivered.extend(ids(&batch));
            Answer::Delivered
        };
        if let Some(HealthChange::GaveUp(events, _)) = story.answer(&answer) {
            lost += events;
        }
    }
}

#[test]
fn a_server_that_rejects_everything_loses_nothing() {
    for is_reloaded in [false, true] {
        let mut story = Story::new(rules());
        for vm in 101..=110 {
            story.push(refused(vm, "no"));
            assert_eq!(serve(&mut story, 24 * HOUR, |_| true), (vec![], 0));
        }
        let saved = story.queue.saved();
        assert_eq!(saved.sending.len() + saved.waiting.len(), 10);
        if is_reloaded {
            story.queue.set_rules(rules(), story.now);
        }
        let (mut delivered, lost) = serve(&mut story, HOUR, |_| false);
        delivered.sort_unstable();
        assert_eq!((delivered, lost), (Vec::from_iter(1..=10), 0));
    }
}

#[test]
fn a_rejected_message_does_not_delay_the_next_and_is_then_given_up() {
    let mut story = Story::new(rules());
    let only_101 = |vm| vm == 101;
    story.push(refused(101, "no"));
    assert_eq!(serve(&mut story, 24 * HOUR, only_101), (vec![], 0));
    story.push(refused(102, "no"));
    assert_eq!(serve(&mut story, 4 * SECOND, only_101), (vec![2], 0));
    assert_eq!(serve(&mut story, 2 * MINUTE, only_101), (vec![], 1));
    assert_eq!(story.queue.next(story.now), Next::Idle);
}

#[test]
fn a_message_that_is_given_up_takes_no_later_event_with_it() {
    let mut story = Story::new(rules());
    let only_101 = |vm| vm == 101;
    story.push(refused(101, "no"));
    serve(&mut story, HOUR, only_101);
    story.push(refused(102, "no"));
    assert_eq!(ids(&story.later(3 * SECOND).sent()), [2]);
    for vm in 103..=106 {
        story.push(refused(vm, "no"));
    }
    story.answer(&Answer::Delivered);
    assert_eq!(serve(&mut story, HOUR, only_101), (vec![3, 4, 5, 6], 1));
}
