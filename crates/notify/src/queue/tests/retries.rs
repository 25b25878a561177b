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

#[test]
fn a_rejected_message_does_not_block_the_next() {
    let mut story = Story::new(rules());
    let too_large = Answer::Rejected {
        why: "answered 413".to_owned(),
    };
    story.push(refused(101, "no"));
    for _ in 0..REJECTIONS - 1 {
        story.later(Duration::from_secs(3600)).sent();
        let gave_up = matches!(story.answer(&too_large), Some(HealthChange::GaveUp(..)));
        assert!(!gave_up);
    }
    story.push(refused(102, "no"));
    story.later(Duration::from_secs(3600)).sent();
    let news = story.answer(&too_large);
    assert_eq!(
        news,
        Some(HealthChange::GaveUp(1, "answered 413".to_owned()))
    );
    assert_eq!(ids(&story.later(MINUTE).sent()), [2]);
}
