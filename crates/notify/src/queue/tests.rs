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
struct Harness {
    queue: Queue,
    now: Instant,
    next_id: u64,
}

impl Harness {
    fn new(rules: Rules) -> Self {
        let now = Instant::now();
        Self {
            queue: Queue::new(rules, StoredQueue::default(), now, fastrand::Rng::with_seed(7)),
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

    fn answer(&mut self, answer: &SendResult) -> Option<HealthChange> {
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
                    self.answer(&SendResult::Delivered);
                }
            }
        }
    }
}

fn ids(batch: &Batch) -> Vec<u64> {
    batch.items.iter().map(|item| item.id).collect()
}

fn timed_out() -> SendResult {
    SendResult::retry("gave no answer within 10 s", true)
}

#[test]
fn a_single_event_is_sent_after_the_gathering_time() {
    let mut harness = Harness::new(rules());
    harness.push(refused(101, "no"));
    let sent = harness.deliver_all();
    assert_eq!(sent.len(), 1);
    assert_eq!(sent[0].0, 3 * SECOND);
    assert_eq!(sent[0].1.items.len(), 1);
}

#[test]
fn ten_thousand_events_in_a_second_become_one_digest_and_bounded_memory() {
    let mut harness = Harness::new(rules());
    for n in 0..10_000 {
        harness.push(refused(100 + n, "no"));
        harness.later(Duration::from_micros(100));
        assert!(harness.queue.waiting.len() <= QUEUE);
        assert_eq!(harness.queue.waiting.len(), harness.queue.places.len());
    }
    let sent = harness.deliver_all();
    assert_eq!(sent.len(), 1);
    let digest = &sent[0].1;
    assert_eq!(digest.items.len(), QUEUE);
    assert_eq!(digest.dropped[&Warning] as usize + QUEUE, 10_000);
    assert_eq!(digest.items[0].event.vm.as_ref().unwrap().id.get(), 9_600);
}

#[test]
fn the_weekly_summary_is_a_message_of_its_own_and_outlasts_a_restart() {
    let mut harness = Harness::new(rules());
    harness.push(refused(101, "no"));
    let summary = harness.push(weekly(Default::default())).unwrap();
    assert!(harness.queue.saved().waiting.contains(&summary));
    for vm in 102..110 {
        harness.push(refused(vm, "no"));
    }
    let sent = Vec::from_iter(harness.deliver_all().iter().map(|(_, batch)| ids(batch)));
    assert_eq!(sent, [vec![1, 3, 4, 5, 6, 7, 8, 9, 10], vec![2]]);
}

#[test]
fn the_least_severe_are_dropped_first() {
    let mut harness = Harness::new(rules());
    harness.push(degraded("quorum", "no quorum"));
    for n in 0..2_000 {
        harness.push(vcpus(n + 2, Some(n + 2), Outcome::Applied));
    }
    let digest = harness.later(3 * SECOND).sent();
    assert_eq!(digest.items[0].event.severity(), Warning);
    assert_eq!(digest.dropped.keys().collect::<Vec<_>>(), [&Info]);
}

#[test]
fn a_repeated_failure_with_other_figures_is_sent_once_and_then_counted() {
    let mut harness = Harness::new(rules());
    harness.push(refused(101, "the guest has 3.1 cores in use"));
    assert_eq!(harness.deliver_all().len(), 1);
    for n in 0..20 {
        harness.later(30 * SECOND);
        let again = harness.push(refused(101, &format!("the guest has {n}.7 cores in use")));
        assert_eq!(again, None);
    }
    assert_eq!(harness.deliver_all().len(), 0);
    harness.later(10 * MINUTE);
    // A message about another VM does not erase the count.
    harness.push(refused(102, "no"));
    harness.deliver_all();
    harness.push(refused(101, "still"));
    let sent = harness.deliver_all();
    assert_eq!(sent[0].1.items[0].more, 20);
}

#[test]
fn a_repetition_replaces_the_waiting_event() {
    let mut harness = Harness::new(rules());
    harness.push(refused(101, "first"));
    harness.push(refused(101, "second"));
    let batch = harness.later(3 * SECOND).sent();
    assert_eq!(ids(&batch), [2]);
    assert_eq!(batch.items[0].more, 1);
}

#[test]
fn each_size_that_a_vm_reaches_is_sent() {
    let mut harness = Harness::new(rules());
    for to in [2, 3, 4] {
        harness.push(vcpus(to, Some(to), Outcome::Applied));
    }
    let sent: usize = harness.deliver_all().iter().map(|(_, batch)| batch.items.len()).sum();
    assert_eq!(sent, 3);
}

#[test]
fn one_rise_is_one_message_and_delays_no_warning() {
    let mut harness = Harness::new(rules());
    for to in 2..8 {
        harness.push(vcpus(to, Some(to), Outcome::Applied));
        harness.later(10 * SECOND);
        assert!(matches!(harness.queue.next(harness.now), Next::At(_)));
    }
    harness.push(refused(102, "no"));
    let sent = harness.deliver_all();
    let sent = Vec::from_iter(sent.iter().map(|(at, batch)| (at.as_secs(), ids(batch))));
    assert_eq!(sent, [(3, vec![7]), (20, vec![1, 2, 3, 4, 5, 6])]);
}

#[test]
fn a_rise_without_an_end_is_reported_after_five_minutes_or_when_the_agent_stops() {
    let mut harness = Harness::new(rules());
    for to in 2..17 {
        harness.push(vcpus(to, Some(to), Outcome::Applied));
        harness.later(20 * SECOND);
    }
    assert_eq!(harness.sent().items.len(), 15);
    harness.answer(&SendResult::Delivered);
    harness.push(vcpus(20, Some(20), Outcome::Applied));
    harness.queue.drain();
    assert_eq!(ids(&harness.sent()), [16]);
}

#[test]
fn above_the_rate_limit_events_are_sent_as_a_digest() {
    let mut harness = Harness::new(rules());
    let mut sent = Vec::new();
    for n in 0..60 {
        harness.push(refused(100 + n, "no"));
        let until = harness.now + MINUTE;
        while let Next::At(moment) = harness.queue.next(harness.now) {
            if moment > until {
                break;
            }
            harness.now = moment;
            if let Next::Send(batch) = harness.queue.next(harness.now) {
                sent.push(batch);
                harness.answer(&SendResult::Delivered);
            }
        }
        harness.now = until;
    }
    let events: usize = sent.iter().map(|batch| batch.items.len()).sum();
    assert!(sent.len() <= 30 + 5, "{} messages in an hour", sent.len());
    assert!(events >= 55, "{events} of 60 events sent");
}

#[test]
fn a_channel_that_got_a_problem_also_gets_its_recovery_at_any_severity() {
    let only_warnings = Rules {
        route: Route { severities: BTreeSet::from([Warning]), ..Route::default() },
        ..rules()
    };
    let mut harness = Harness::new(only_warnings);
    let end = recovered("quorum", MINUTE);
    assert!(!harness.queue.accepts(&end));
    harness.push(degraded("quorum", "no quorum"));
    assert!(harness.queue.accepts(&end));
    harness.push(end.clone());
    assert!(!harness.queue.accepts(&end));
}

#[test]
fn a_problem_that_returns_after_its_end_is_news_at_once() {
    let mut harness = Harness::new(rules());
    harness.push(degraded("quorum", "no quorum"));
    harness.deliver_all();
    harness.push(degraded("quorum", "no quorum"));
    assert_eq!(harness.deliver_all().len(), 0);
    harness.push(recovered("quorum", MINUTE));
    harness.deliver_all();
    harness.push(degraded("quorum", "no quorum"));
    assert_eq!(harness.deliver_all().len(), 1);
}

#[test]
fn a_stopping_agent_sends_all_events_at_once() {
    let mut harness = Harness::new(Rules { max_per_hour: 1, ..rules() });
    for n in 0..5 {
        harness.push(refused(100 + n, "no"));
    }
    harness.queue.drain();
    assert_eq!(harness.sent().items.len(), 5);
}

#[test]
fn the_second_end_of_a_problem_is_sent() {
    let mut harness = Harness::new(rules());
    for _ in 0..2 {
        harness.push(degraded("quorum", "no quorum"));
        harness.push(recovered("quorum", MINUTE));
        assert_eq!(harness.deliver_all().len(), 2);
        harness.later(MINUTE);
    }
}

/// With any order of events and answers, each event is sent once, lost once, or counted as a repetition.
#[test]
fn every_event_is_accounted_for_exactly_once() {
    for seed in 0..200 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut harness = Harness::new(rules());
        let (mut done, mut repeated) = (Vec::new(), 0);
        let mut attempt = |harness: &mut Harness, answer: &SendResult| {
            let Next::Send(batch) = harness.queue.next(harness.now) else {
                return;
            };
            let news = harness.answer(answer);
            let is_done = |item: &&Item| match news {
                Some(HealthChange::GaveUp(..)) => {
                    harness.queue.rejected.at_fault.contains(&item.id)
                }
                _ => *answer == SendResult::Delivered,
            };
            for item in batch.items.iter().filter(is_done) {
                done.push(item.id);
                repeated += item.more;
            }
        };
        for _ in 0..300 {
            match random.u32(0..10) {
                0..6 => {
                    harness.push(refused(100 + random.u32(0..40), "no"));
                }
                6 => {
                    harness.later(SECOND * random.u32(0..900));
                }
                _ => {
                    let answer = match random.u32(0..12) {
                        0 => SendResult::Delivered,
                        1 => timed_out(),
                        2 => SendResult::refused("answered 401"),
                        _ => SendResult::Rejected { why: "answered 400".to_owned() },
                    };
                    attempt(&mut harness, &answer);
                }
            }
        }
        while harness.queue.next(harness.now) != Next::Idle {
            attempt(&mut harness, &SendResult::Delivered);
            harness.later(Duration::from_secs(3600));
        }
        repeated += harness.queue.sent.values().map(|sent| sent.more).sum::<u32>();
        let accounted = done.len() as u64 + u64::from(repeated);
        assert_eq!(accounted, harness.next_id - 1, "seed {seed}");
        let once: BTreeSet<u64> = done.iter().copied().collect();
        assert_eq!(once.len(), done.len(), "seed {seed}");
    }
}
