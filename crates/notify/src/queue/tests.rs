//! Tests of the queue, with the time as an argument.

mod retries;

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::*;
use crate::testing::{degraded, recovered, refused, rules, shared, vcpus, weekly};
use vm_autoscale_model::Outcome;
use vm_autoscale_model::Severity::{Info, Warning};

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// A queue and its clock.
struct Story {
    queue: Queue,
    now: Instant,
    next_id: u64,
}

impl Story {
    fn new(rules: Rules) -> Self {
        let now = Instant::now();
        Self {
            queue: Queue::new(
                rules,
                StoredQueue::default(),
                now,
                fastrand::Rng::with_seed(7),
            ),
            now,
            next_id: 1,
        }
    }

    fn push(&mut self, event: Event) -> Option<Item> {
        let id = self.next_id;
        self.next_id += 1;
        self.queue.push(id, shared(event), self.now)
    }

    fn later(&mut self, span: Duration) -> &mut Self {
        self.now += span;
        self
    }

    /// The batch that is sent now.
    fn sent(&mut self) -> Batch {
        match self.queue.next(self.now) {
            Next::Send(batch) => batch,
            other => panic!("expected something to send, got {other:?}"),
        }
    }

    fn answer(&mut self, answer: &Answer) -> Option<HealthChange> {
        self.queue.record_answer(answer, self.now)
    }

    /// All batches that are sent from now on, with every answer `Delivered`, and their times.
    fn deliver_all(&mut self) -> Vec<(Duration, Batch)> {
        let start = self.now;
        let mut all = Vec::new();
        loop {
            match self.queue.next(self.now) {
                Next::Idle => return all,
                Next::At(moment) => self.now = moment,
                Next::Send(batch) => {
                    all.push((self.now - start, batch));
                    self.answer(&Answer::Delivered);
                }
            }
        }
    }
}

fn ids(batch: &Batch) -> Vec<u64> {
    batch.items.iter().map(|item| item.id).collect()
}

fn timed_out() -> Answer {
    Answer::retry("gave no answer within 10 s", true)
}

#[test]
fn a_single_event_is_sent_after_the_gathering_time() {
    let mut story = Story::new(rules());
    story.push(vcpus(4, Some(4), Outcome::Applied));
    let sent = story.deliver_all();
    assert_eq!(sent.len(), 1);
    assert_eq!(sent[0].0, 3 * SECOND);
    assert_eq!(sent[0].1.items.len(), 1);
}

#[test]
fn ten_thousand_events_in_a_second_become_one_digest_and_bounded_memory() {
    let mut story = Story::new(rules());
    for n in 0..10_000 {
        story.push(refused(100 + n, "no"));
        story.later(Duration::from_micros(100));
        assert!(story.queue.waiting.len() <= QUEUE);
        assert_eq!(story.queue.waiting.len(), story.queue.places.len());
    }
    let sent = story.deliver_all();
    assert_eq!(sent.len(), 1);
    let digest = &sent[0].1;
    assert_eq!(digest.items.len(), QUEUE);
    assert_eq!(digest.dropped[&Warning] as usize + QUEUE, 10_000);
    assert_eq!(digest.items[0].event.vm.as_ref().unwrap().id.get(), 9_600);
}

#[test]
fn the_weekly_summary_is_a_message_of_its_own_and_outlasts_a_restart() {
    let mut story = Story::new(rules());
    story.push(refused(101, "no"));
    let summary = story.push(weekly(Default::default())).unwrap();
    assert!(story.queue.saved().waiting.contains(&summary));
    for vm in 102..110 {
        story.push(refused(vm, "no"));
    }
    let sent = Vec::from_iter(story.deliver_all().iter().map(|(_, batch)| ids(batch)));
    assert_eq!(sent, [vec![1, 3, 4, 5, 6, 7, 8, 9, 10], vec![2]]);
}

#[test]
fn the_least_severe_are_dropped_first() {
    let mut story = Story::new(rules());
    story.push(degraded("quorum", "no quorum"));
    for n in 0..2_000 {
        story.push(vcpus(n + 2, Some(n + 2), Outcome::Applied));
    }
    let digest = story.later(3 * SECOND).sent();
    assert_eq!(digest.items[0].event.severity(), Warning);
    assert_eq!(digest.dropped.keys().collect::<Vec<_>>(), [&Info]);
}

#[test]
fn a_repeated_failure_with_other_figures_is_sent_once_and_then_counted() {
    let mut story = Story::new(rules());
    story.push(refused(101, "the guest has 3.1 cores in use"));
    assert_eq!(story.deliver_all().len(), 1);
    for n in 0..20 {
        story.later(30 * SECOND);
        let again = story.push(refused(101, &format!("the guest has {n}.7 cores in use")));
        assert_eq!(again, None);
    }
    assert_eq!(story.deliver_all().len(), 0);
    story.later(10 * MINUTE);
    // A message about another VM does not erase the count.
    story.push(refused(102, "no"));
    story.deliver_all();
    story.push(refused(101, "still"));
    let sent = story.deliver_all();
    assert_eq!(sent[0].1.items[0].more, 20);
}

#[test]
fn a_repetition_replaces_the_waiting_event() {
    let mut story = Story::new(rules());
    story.push(refused(101, "first"));
    story.push(refused(101, "second"));
    let batch = story.later(3 * SECOND).sent();
    assert_eq!(ids(&batch), [2]);
    assert_eq!(batch.items[0].more, 1);
}

#[test]
fn each_size_that_a_vm_reaches_is_sent() {
    let mut story = Story::new(rules());
    for to in [2, 3, 4] {
        story.push(vcpus(to, Some(to), Outcome::Applied));
    }
    let sent: usize = story
        .deliver_all()
        .iter()
        .map(|(_, batch)| batch.items.len())
        .sum();
    assert_eq!(sent, 3);
}

#[test]
fn above_the_rate_limit_events_are_sent_as_a_digest() {
    let mut story = Story::new(rules());
    let mut sent = Vec::new();
    for n in 0..60 {
        story.push(refused(100 + n, "no"));
        let until = story.now + MINUTE;
        while let Next::At(moment) = story.queue.next(story.now) {
            if moment > until {
                break;
            }
            story.now = moment;
            if let Next::Send(batch) = story.queue.next(story.now) {
                sent.push(batch);
                story.answer(&Answer::Delivered);
            }
        }
        story.now = until;
    }
    let events: usize = sent.iter().map(|batch| batch.items.len()).sum();
    assert!(sent.len() <= 30 + 5, "{} messages in an hour", sent.len());
    assert!(events >= 55, "{events} of 60 events sent");
}

#[test]
fn a_channel_that_got_a_problem_also_gets_its_recovery_at_any_severity() {
    let only_warnings = Rules {
        route: Route {
            severities: BTreeSet::from([Warning]),
            ..Route::default()
        },
        ..rules()
    };
    let mut story = Story::new(only_warnings);
    let end = recovered("quorum", MINUTE);
    assert!(!story.queue.accepts(&end));
    story.push(degraded("quorum", "no quorum"));
    assert!(story.queue.accepts(&end));
    story.push(end.clone());
    assert!(!story.queue.accepts(&end));
}

#[test]
fn a_problem_that_returns_after_its_end_is_news_at_once() {
    let mut story = Story::new(rules());
    story.push(degraded("quorum", "no quorum"));
    story.deliver_all();
    story.push(degraded("quorum", "no quorum"));
    assert_eq!(story.deliver_all().len(), 0);
    story.push(recovered("quorum", MINUTE));
    story.deliver_all();
    story.push(degraded("quorum", "no quorum"));
    assert_eq!(story.deliver_all().len(), 1);
}

#[test]
fn a_stopping_agent_sends_all_events_at_once() {
    let mut story = Story::new(Rules {
        max_per_hour: 1,
        ..rules()
    });
    for n in 0..5 {
        story.push(refused(100 + n, "no"));
    }
    story.queue.drain();
    assert_eq!(story.sent().items.len(), 5);
}

#[test]
fn the_second_end_of_a_problem_is_sent() {
    let mut story = Story::new(rules());
    for _ in 0..2 {
        story.push(degraded("quorum", "no quorum"));
        story.push(recovered("quorum", MINUTE));
        assert_eq!(story.deliver_all().len(), 2);
        story.later(MINUTE);
    }
}

/// With any order of events and answers, each event is sent once, lost once, or counted as a repetition.
#[test]
fn every_event_is_accounted_for_exactly_once() {
    for seed in 0..200 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut story = Story::new(rules());
        let (mut done, mut repeated) = (Vec::new(), 0);
        let mut attempt = |story: &mut Story, answer: &Answer| {
            let Next::Send(batch) = story.queue.next(story.now) else {
                return;
            };
            let news = story.answer(answer);
            let is_done = |item: &&Item| match news {
                Some(HealthChange::GaveUp(..)) => story.queue.rejected.at_fault.contains(&item.id),
                _ => *answer == Answer::Delivered,
            };
            for item in batch.items.iter().filter(is_done) {
                done.push(item.id);
                repeated += item.more;
            }
        };
        for _ in 0..300 {
            match random.u32(0..10) {
                0..6 => {
                    story.push(refused(100 + random.u32(0..40), "no"));
                }
                6 => {
                    story.later(SECOND * random.u32(0..900));
                }
                _ => {
                    let answer = match random.u32(0..12) {
                        0 => Answer::Delivered,
                        1 => timed_out(),
                        2 => Answer::refused("answered 401"),
                        _ => Answer::Rejected {
                            why: "answered 400".to_owned(),
                        },
                    };
                    attempt(&mut story, &answer);
                }
            }
        }
        while story.queue.next(story.now) != Next::Idle {
            attempt(&mut story, &Answer::Delivered);
            story.later(Duration::from_secs(3600));
        }
        repeated += story.queue.sent.values().map(|sent| sent.more).sum::<u32>();
        let accounted = done.len() as u64 + u64::from(repeated);
        assert_eq!(accounted, story.next_id - 1, "seed {seed}");
        let once: BTreeSet<u64> = done.iter().copied().collect();
        assert_eq!(once.len(), done.len(), "seed {seed}");
    }
}
