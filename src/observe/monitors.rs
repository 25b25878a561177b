//! Schedules the queries to QEMU's monitors. A working monitor answers in 2 ms, and the tick waits for it. A monitor
//! that does not answer is queried at growing intervals, and no tick waits for it.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::iter::from_fn;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, timeout_at};

use crate::model::VmId;
use crate::paths::Layout;
use crate::pve::qmp::{self, Answers, Questions};

/// The number of monitors that are queried at the same time.
const AT_A_TIME: usize = 16;
/// The time that a tick waits for all answers. Later answers are used in the next tick.
const WITHIN: Duration = Duration::from_millis(250);
/// The interval while a guest has enough memory: five ticks, which is half of the largest age of a reading.
const NORMAL_INTERVAL: Duration = Duration::from_millis(4500);
/// The interval while a guest has little memory. Proxmox VE polls guests every 2 s (QemuServer.pm: vm_start_nolock), so
/// after new statistics the next ones come 2 s later.
const LOW_MEMORY_INTERVAL: Duration = Duration::from_millis(1900);
/// The interval while a guest is paused, or has little memory and its last statistics were not new.
const SHORT_INTERVAL: Duration = Duration::from_millis(900);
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
    /// The guest is paused or sleeps. It can be busy as soon as it resumes.
    Paused,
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

/// The answers of QEMU, or the reason why there are none.
pub(super) type QueryResult = (VmId, Result<Answers, String>);

/// The time and the result of the last query of each monitor.
#[derive(Debug)]
pub(super) struct Monitors {
    queries: BTreeMap<VmId, QueryState>,
    /// The results that were not taken yet, at most one for each VM.
    results: mpsc::UnboundedReceiver<QueryResult>,
    report: mpsc::UnboundedSender<QueryResult>,
    slots: Arc<Semaphore>,
    runtime: Handle,
}

#[derive(Debug, Clone, Copy)]
struct QueryState {
    at: Instant,
    /// Whether the query is still running.
    is_running: bool,
    /// The number of consecutive queries without an answer.
    silent: u32,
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
            slots: Arc::new(Semaphore::new(AT_A_TIME)),
            runtime,
        }
    }

    /// Queries the monitors that are due. Returns the answers that have arrived, including late ones of earlier calls.
    pub(super) async fn query_due(
        &mut self,
        layout: &Layout,
        questions: Vec<Question>,
    ) -> Vec<QueryResult> {
        let now = Instant::now();
        // The tick waits only for monitors that answered the last time. Each of their queries has a sender until it ends.
        let (awaited, mut all_ended) = mpsc::channel(1);
        for question in questions {
            let before = self.queries.get(&question.vm).copied();
            if before.is_some_and(|query| !query.is_due(question.guest_state, now)) {
                continue;
            }
            let silent = before.map_or(0, |query| query.silent);
            self.note_start(question.vm, silent, now);
            self.start_query(layout, question, (silent == 0).then(|| awaited.clone()));
        }
        drop(awaited);
        let _ = timeout_at(now + WITHIN, all_ended.recv()).await;
        let results: Vec<QueryResult> = from_fn(|| self.results.try_recv().ok()).collect();
        results.iter().for_each(|result| self.store_result(result));
        results
    }

    /// Removes the VMs for which `runs` is false.
    pub(super) fn retain_vms(&mut self, runs: impl Fn(VmId) -> bool) {
        self.queries
            .retain(|vm, query| query.is_running || runs(*vm));
    }

    /// The number of monitors that did not answer the last query.
    pub(super) fn silent(&self) -> usize {
        self.queries
            .values()
            .filter(|query| query.silent > 0)
            .count()
    }

    /// Stores that a query begins `now`, after `silent` queries without an answer.
    fn note_start(&mut self, vm: VmId, silent: u32, now: Instant) {
        // The first interval of each VM has another length, so that later ticks query a fifth of the VMs each.
        let is_first = !self.queries.contains_key(&vm);
        let early = if is_first { vm.get() % 5 } else { 0 };
        let query = QueryState {
            early: Duration::from_secs(early.into()),
            at: now,
            is_running: true,
            silent,
        };
        self.queries.insert(vm, query);
    }

    /// Starts a query, which drops `awaited` after it has sent its result.
    fn start_query(
        &self,
        layout: &Layout,
        question: Question,
        awaited: Option<mpsc::Sender<Infallible>>,
    ) {
        let Question { vm, questions, .. } = question;
        let (socket, slots) = (layout.qmp_socket(vm), Arc::clone(&self.slots));
        let report = self.report.clone();
        self.runtime.spawn(async move {
            // The semaphore is never closed.
            let _slot = slots.acquire().await;
            // Queries that wait for a slot stay small.
            let answers = Box::pin(qmp::query_monitor_for(questions, &socket, qmp::BORROW)).await;
            // The receiver is gone only if the agent stops.
            let _ = report.send((vm, answers.map_err(|e| e.to_string())));
            drop(awaited);
        });
    }

    /// Stores the result of a query.
    fn store_result(&mut self, (vm, answers): &QueryResult) {
        if let Some(query) = self.queries.get_mut(vm) {
            query.is_running = false;
            query.silent = match answers {
                Ok(answers) if !answers.is_memory_cut_off() => 0,
                _ => query.silent.saturating_add(1),
            };
        }
    }
}

impl QueryState {
    fn is_due(self, guest_state: GuestState, now: Instant) -> bool {
        let pause = match (self.silent, guest_state) {
            (0, GuestState::Unknown) => Duration::ZERO,
            (
                0,
                GuestState::Tight {
                    has_new_statistics: true,
                },
            ) => LOW_MEMORY_INTERVAL,
            (
                0,
                GuestState::Tight {
                    has_new_statistics: false,
                }
                | GuestState::Paused,
            ) => SHORT_INTERVAL,
            (0, GuestState::Calm) => NORMAL_INTERVAL - self.early,
            // Slightly less than whole seconds, because ticks are one second apart.
            (silent, _) => {
                let seconds = 1 << silent.saturating_sub(1).min(8);
                Duration::from_millis(seconds * 1000 - 100).min(LONGEST)
            }
        };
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
            early: Duration::ZERO,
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
    fn a_guest_short_of_memory_is_asked_when_it_has_news_and_a_silent_monitor_ever_more_seldom() {
        assert_eq!(pause(0, GuestState::Calm), 5);
        assert_eq!(
            pause(
                0,
                GuestState::Tight {
                    has_new_statistics: true
                }
            ),
            2
        );
        assert_eq!(
            pause(
                0,
                GuestState::Tight {
                    has_new_statistics: false
                }
            ),
            1
        );
        assert_eq!(pause(0, GuestState::Paused), 1);
        assert_eq!(pause(0, GuestState::Unknown), 0);
        let silent = [1, 2, 3, 4, 5, 6, 99].map(|n| {
            pause(
                n,
                GuestState::Tight {
                    has_new_statistics: false,
                },
            )
        });
        assert_eq!(silent, [1, 2, 4, 8, 10, 10, 10]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_agent_does_not_wait_twice_for_a_monitor_that_accepts_and_stays_silent() {
        let folder = tempfile::tempdir().unwrap();
        let (layout, vm) = (Layout::new(folder.path()), VmId::try_from(101).unwrap());
        let socket = layout.qmp_socket(vm);
        std::fs::create_dir_all(socket.parent().unwrap()).unwrap();
        let _listener = tokio::net::UnixListener::bind(&socket).unwrap();
        let mut monitors = Monitors::new(Handle::current());
        let question = || Question {
            vm,
            guest_state: GuestState::Unknown,
            questions: Questions::SIZES,
        };
        let first = monitors.query_due(&layout, vec![question()]).await;
        assert!(matches!(first.as_slice(), [(_, Err(_))]), "{first:?}");
        tokio::time::sleep(Duration::from_millis(950)).await;
        let again = monitors.query_due(&layout, vec![question()]).await;
        assert!(again.is_empty(), "it is asked, and not waited for");
        assert_eq!(monitors.silent(), 1);
        assert!(monitors.queries[&vm].is_running);
    }
}
