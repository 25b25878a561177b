//! Schedules the queries to QEMU's monitors. A working monitor answers in 2 ms, and the tick waits for it. A monitor
//! that does not answer is queried at growing intervals, and no tick waits for it. After two such queries it counts as
//! slow: it gets more time and is queried less often, until a query is fast again.
//!
//! A [visit](vm_autoscale_schedule::visits) is a query that begins between the ticks. A monitor has at most one query of either kind.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, timeout, timeout_at};

use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::VmId;
use vm_autoscale_pve::qmp::{self, Answers, Polling, Questions};
use vm_autoscale_schedule::ticks::{LOW_MEMORY_INTERVAL, NORMAL_INTERVAL, SHORT_INTERVAL};

/// The number of monitors that are queried at the same time.
const AT_A_TIME: usize = 16;
/// The same for slow monitors, which must not delay the others. On an overloaded node, all are slow.
const SLOW_AT_A_TIME: usize = 64;
/// The time that a tick waits for all answers. Later answers are used in the next tick.
const WITHIN: Duration = Duration::from_millis(250);
/// The shortest interval for a slow monitor.
const SLOW_INTERVAL: Duration = Duration::from_millis(2900);
/// The longest pause after a monitor did not answer. The first pause is one second, and each further one is twice as
/// long. A QEMU that was only busy must be queried again soon, because its guest can need memory.
const LONGEST: Duration = Duration::from_millis(9900);

/// The state of the guest, from the last answers of QEMU. It determines when the monitor is queried again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GuestState {
    /// The guest has enough memory.
    Calm,
    /// The guest has little memory.
    Tight {
        /// Whether the last statistics were new.
        has_new_statistics: bool,
    },
    /// The guest has just started, and has not reported yet.
    Boots,
    /// The guest is paused or sleeps. It can be busy as soon as it resumes.
    Paused,
    /// The CPU usage of the guest raises a question for this tick.
    Busy,
    /// Nothing is known of this QEMU process.
    Unknown,
}

/// A query to a monitor, sent only if it is due.
#[derive(Debug)]
pub(super) struct Question {
    pub(super) vm: VmId,
    pub(super) guest_state: GuestState,
    pub(super) questions: Questions,
}

/// A query that has ended.
#[derive(Debug)]
pub(super) struct Ended {
    pub(super) vm: VmId,
    pub(super) polling: Polling,
    /// The answers of QEMU, or the reason why there are none.
    pub(super) answers: Result<Answers, String>,
    /// Whether the VM was changed during the query. The answers can then have the old sizes.
    pub(super) is_outdated: bool,
    took: Duration,
}

/// The time and the result of the last query of each monitor.
#[derive(Debug)]
pub(super) struct Monitors {
    queries: BTreeMap<VmId, QueryState>,
    results: mpsc::UnboundedReceiver<Ended>,
    report: mpsc::UnboundedSender<Ended>,
    /// The results that were received and not taken yet.
    ended: Vec<Ended>,
    slots: Arc<Semaphore>,
    slow_slots: Arc<Semaphore>,
    runtime: Handle,
}

#[derive(Debug, Clone, Copy)]
struct QueryState {
    at: Instant,
    is_running: bool,
    is_visit: bool,
    /// The number of consecutive queries without an answer.
    silent: u32,
    /// The time that the last query took, if the monitor is slow.
    slow: Option<Duration>,
    /// Whether the VM was changed since the query began.
    is_outdated: bool,
    /// The time by which the next query of a calm guest comes earlier.
    early: Duration,
}

impl Monitors {
    /// `runtime` runs the queries. It must not be the runtime of the ticks: a slow tick would keep monitors occupied.
    pub(super) fn new(runtime: Handle) -> Self {
        let (report, results) = mpsc::unbounded_channel();
        Self {
            queries: BTreeMap::new(),
            results,
            report,
            ended: Vec::new(),
            slots: Arc::new(Semaphore::new(AT_A_TIME)),
            slow_slots: Arc::new(Semaphore::new(SLOW_AT_A_TIME)),
            runtime,
        }
    }

    /// Starts the queries that are due. Returns those that a tick can wait for: their monitors answered fast the last time.
    pub(super) fn start_due(&mut self, layout: &Layout, questions: Vec<Question>) -> Vec<VmId> {
        let now = Instant::now();
        let mut prompt = Vec::new();
        for question in questions {
            let before = self.queries.get(&question.vm);
            if before.is_some_and(|query| !query.is_due(question.guest_state, now)) {
                continue;
            }
            if before.is_none_or(|query| query.is_prompt()) {
                prompt.push(question.vm);
            }
            self.start(layout, question);
        }
        prompt
    }

    /// Whether the monitor of `vm` can take a visit now. One miss does not count: Proxmox VE can have held the monitor.
    pub(super) fn is_free(&self, vm: VmId) -> bool {
        self.queries.get(&vm).is_none_or(|query| {
            let is_healthy = query.silent <= 1 && query.slow.is_none();
            !query.is_running && (is_healthy || query.is_due(GuestState::Unknown, Instant::now()))
        })
    }

    /// Waits until all visits have ended, unless they hang.
    pub(super) async fn finish_visits(&mut self) {
        let all_ended = async {
            while self.queries.values().any(|query| query.is_running && query.is_visit) {
                self.next_end().await;
            }
        };
        let _ = timeout(qmp::LONG_BORROW * 2, all_ended).await;
    }

    /// The VMs with a running query whose monitors answered fast the last time.
    pub(super) fn running(&self) -> impl Iterator<Item = VmId> {
        let queries = self.queries.iter();
        let running = queries.filter(|(_, query)| query.is_running && query.is_prompt());
        running.map(|(vm, _)| *vm)
    }

    /// Waits until the queries to `vms` have ended, but not longer than a tick can.
    pub(super) async fn wait_for(&mut self, mut vms: Vec<VmId>) {
        let deadline = Instant::now() + WITHIN;
        loop {
            vms.retain(|vm| self.queries.get(vm).is_some_and(|query| query.is_running));
            if vms.is_empty() || timeout_at(deadline, self.next_end()).await.is_err() {
                return;
            }
        }
    }

    /// Waits until a further query has ended. The future can be dropped without a loss.
    pub(super) async fn next_end(&mut self) {
        // The channel stays open, because `self` has a sender.
        if let Some(ended) = self.results.recv().await {
            self.record(ended);
        }
    }

    /// The queries that have ended since the last call.
    pub(super) fn take_ended(&mut self) -> Vec<Ended> {
        while let Ok(ended) = self.results.try_recv() {
            self.record(ended);
        }
        std::mem::take(&mut self.ended)
    }

    fn record(&mut self, mut ended: Ended) {
        if let Some(query) = self.queries.get_mut(&ended.vm) {
            let has_answered = ended.answers.as_ref().is_ok_and(|it| !it.is_memory_cut_off());
            query.end(has_answered, ended.took);
            ended.is_outdated = query.is_outdated;
            self.ended.push(ended);
        }
    }

    /// Drops the answers of a running query to `vm`, which was changed: they can have the old sizes.
    pub(super) fn changed(&mut self, vm: VmId) {
        if let Some(query) = self.queries.get_mut(&vm) {
            query.is_outdated = true;
        }
    }

    pub(super) fn retain_vms(&mut self, runs: impl Fn(VmId) -> bool) {
        self.queries.retain(|vm, query| query.is_running || runs(*vm));
    }

    /// The number of monitors that did not answer the last query.
    pub(super) fn silent(&self) -> usize {
        self.queries.values().filter(|query| query.silent > 0).count()
    }

    /// Starts a query, whether it is due or not.
    pub(super) fn start(&mut self, layout: &Layout, question: Question) {
        let Question { vm, questions, .. } = question;
        let query = QueryState {
            is_visit: questions.polling == Polling::Fetch,
            ..QueryState::start(vm, self.queries.get(&vm).copied(), Instant::now())
        };
        self.queries.insert(vm, query);
        let is_slow = query.slow.is_some();
        let limit = if is_slow { qmp::LONG_BORROW } else { qmp::BORROW };
        // A visit waits for no other VM.
        let slots = match (is_slow, query.is_visit) {
            (true, _) => Some(Arc::clone(&self.slow_slots)),
            (false, false) => Some(Arc::clone(&self.slots)),
            (false, true) => None,
        };
        let socket = layout.qmp_socket(vm);
        let report = self.report.clone();
        self.runtime.spawn(async move {
            // The semaphore is never closed.
            let _slot = match &slots {
                Some(slots) => slots.acquire().await.ok(),
                None => None,
            };
            let began = Instant::now();
            // Queries that wait for a slot stay small.
            let answers = Box::pin(qmp::query_monitor_for(questions, &socket, limit)).await;
            // The receiver is gone only if the agent stops.
            let _ = report.send(Ended {
                vm,
                polling: questions.polling,
                answers: answers.map_err(|error| error.to_string()),
                is_outdated: false,
                took: began.elapsed(),
            });
        });
    }
}

impl QueryState {
    /// The state of a query to `vm` that begins `now`. `before` is that of the last query.
    fn start(vm: VmId, before: Option<Self>, now: Instant) -> Self {
        // The first interval of each VM has another length, so that later ticks query a fifth of the VMs each.
        let early = if before.is_none() { vm.get() % 5 } else { 0 };
        Self {
            early: Duration::from_secs(early.into()),
            at: now,
            is_running: true,
            is_visit: false,
            is_outdated: false,
            silent: before.map_or(0, |query| query.silent),
            slow: before.and_then(|query| query.slow),
        }
    }

    fn is_prompt(self) -> bool {
        self.silent == 0 && self.slow.is_none()
    }

    /// Stores that the query has ended after `took`.
    fn end(&mut self, has_answered: bool, took: Duration) {
        self.is_running = false;
        self.silent = if has_answered { 0 } else { self.silent.saturating_add(1) };
        let stays_slow = self.slow.is_some() && took > qmp::BORROW;
        let is_slow = stays_slow || qmp::borrow_after(self.silent) > qmp::BORROW;
        self.slow = is_slow.then_some(took);
    }

    fn is_due(self, guest_state: GuestState, now: Instant) -> bool {
        let pause = match (self.silent, guest_state) {
            (0, GuestState::Unknown | GuestState::Busy) => Duration::ZERO,
            (0, GuestState::Tight { has_new_statistics: true }) => LOW_MEMORY_INTERVAL,
            (
                0,
                GuestState::Tight { has_new_statistics: false }
                | GuestState::Boots
                | GuestState::Paused,
            ) => SHORT_INTERVAL,
            (0, GuestState::Calm) => NORMAL_INTERVAL - self.early,
            // Slightly less than whole seconds, because ticks are one second apart.
            (silent, _) => {
                let seconds = 1 << silent.saturating_sub(1).min(8);
                Duration::from_millis(seconds * 1000 - 100).min(LONGEST)
            }
        };
        // Other clients have a slow monitor for at least half of the time.
        let least = self.slow.map_or(Duration::ZERO, |took| SLOW_INTERVAL.max(took * 2));
        let pause = pause.max(least);
        !self.is_running && now.saturating_duration_since(self.at) >= pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queries(silent: u32) -> QueryState {
        QueryState {
            at: Instant::now(),
            is_running: false,
            is_visit: false,
            early: Duration::ZERO,
            slow: None,
            is_outdated: false,
            silent,
        }
    }

    /// The seconds after which a monitor is queried again, if it is checked every second.
    fn pause(silent: u32, guest_state: GuestState) -> u64 {
        let queries = queries(silent);
        let due =
            |second: &u64| queries.is_due(guest_state, queries.at + Duration::from_secs(*second));
        (0..100).find(due).unwrap()
    }

    #[test]
    fn a_guest_under_memory_pressure_is_asked_when_it_has_news_and_a_silent_monitor_ever_more_seldom()
     {
        assert_eq!(pause(0, GuestState::Calm), 5);
        assert_eq!(pause(0, GuestState::Tight { has_new_statistics: true }), 2);
        assert_eq!(pause(0, GuestState::Tight { has_new_statistics: false }), 1);
        assert_eq!(pause(0, GuestState::Paused), 1);
        assert_eq!(pause(0, GuestState::Boots), 1);
        assert_eq!(pause(0, GuestState::Unknown), 0);
        let silent = [1, 2, 3, 4, 5, 6, 99]
            .map(|n| pause(n, GuestState::Tight { has_new_statistics: false }));
        assert_eq!(silent, [1, 2, 4, 8, 10, 10, 10]);
    }

    #[test]
    fn a_monitor_is_slow_from_its_second_miss_until_it_answers_fast() {
        let mut query = queries(0);
        // Whether QEMU answered, the milliseconds, whether it is slow then, and the seconds until the next query.
        for (answered, took, is_slow, pause) in [
            (false, 200, false, 1),
            (true, 400, false, 1),
            (false, 200, false, 1),
            (false, 200, true, 3),
            (true, 600, true, 3),
            (false, 1000, true, 3),
            (true, 2400, true, 5),
            (true, 5, false, 1),
        ] {
            query.end(answered, Duration::from_millis(took));
            let is_due =
                |s: &u64| query.is_due(GuestState::Paused, query.at + Duration::from_secs(*s));
            let seen = (query.slow.is_some(), (0..100).find(is_due));
            assert_eq!(seen, (is_slow, Some(pause)), "{answered} after {took} ms");
        }
    }

    #[tokio::test]
    async fn the_result_of_a_query_from_before_a_change_is_outdated() {
        let vm = VmId::try_from(101).unwrap();
        let mut monitors = Monitors::new(Handle::current());
        for is_changed in [true, false] {
            let query = QueryState::start(vm, monitors.queries.get(&vm).copied(), Instant::now());
            monitors.queries.insert(vm, query);
            let ended = Ended {
                vm,
                polling: Polling::Leave,
                answers: Ok(Answers::timed_out()),
                is_outdated: false,
                took: qmp::BORROW,
            };
            monitors.report.send(ended).unwrap();
            if is_changed {
                monitors.changed(vm);
            }
            assert_eq!(monitors.take_ended()[0].is_outdated, is_changed);
            assert!(!monitors.queries[&vm].is_running);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_agent_does_not_wait_twice_for_a_monitor_that_accepts_and_stays_silent() {
        let folder = tempfile::tempdir().unwrap();
        let (layout, vm) = (Layout::new(folder.path()), VmId::try_from(101).unwrap());
        let socket = layout.qmp_socket(vm);
        std::fs::create_dir_all(socket.parent().unwrap()).unwrap();
        let _listener = tokio::net::UnixListener::bind(&socket).unwrap();
        let mut monitors = Monitors::new(Handle::current());
        let question =
            || Question { vm, guest_state: GuestState::Unknown, questions: Questions::SIZES };
        let awaited = monitors.start_due(&layout, vec![question()]);
        monitors.wait_for(awaited).await;
        let first = monitors.take_ended();
        assert!(first[0].answers.is_err(), "{first:?}");
        assert!(monitors.is_free(vm), "one miss stops no visit");
        tokio::time::sleep(Duration::from_millis(950)).await;
        let awaited = monitors.start_due(&layout, vec![question()]);
        assert!(awaited.is_empty(), "it is asked, and not waited for");
        assert_eq!(monitors.silent(), 1);
        assert!(monitors.queries[&vm].is_running);
        monitors.next_end().await;
        assert!(!monitors.is_free(vm), "a slow monitor gets fewer visits");
        tokio::time::sleep(SLOW_INTERVAL).await;
        assert!(monitors.is_free(vm));
    }
}
