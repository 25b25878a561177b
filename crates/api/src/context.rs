//! The data that all connections share, and limits on concurrent access to the daemon's state and queue, the disk, and
//! processes for reports.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::de::DeserializeOwned;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::time::timeout;

use crate::allowances::Allowances;
use crate::answer::{ApiProblem, CommandResult, ProblemCode, Waiting};
use crate::caller::CallerRights;
use crate::response::{ApiResult, LastBody, answered, unavailable};
use crate::routes::LastReport;
use crate::server::{Request, Sources, StateFeed};
use vm_autoscale_history::{Guest, HistoryError, LEDGER_FILE, Reader};
use vm_autoscale_host::clock;
use vm_autoscale_metrics::Counts;
use vm_autoscale_model::{Actor, Command, Moment, RequestKey, Viewer, VmId, lock};
use vm_autoscale_record::{State, VmState};

/// The time for which a request waits for the result of its command. After that, the status is 202.
const OUTCOME_WITHIN: Duration = Duration::from_secs(60);
/// The time for which a request waits for its turn to read from the disk or to start a process.
pub(crate) const TURN_WITHIN: Duration = Duration::from_secs(5);
/// The largest number of commands that wait for the daemon. The daemon receives a command within microseconds, so a
/// full queue means that it hangs.
const QUEUE: usize = 64;
/// The largest number of event streams. Half of the server's connections stay free for requests.
const STREAMS: usize = 32;
/// The largest number of concurrent processes that create reports.
const REPORTS: usize = 2;

pub(crate) struct ServerContext {
    commands: mpsc::Sender<Request>,
    pub(crate) state: watch::Receiver<Option<Arc<State>>>,
    pub(crate) sources: Arc<Sources>,
    /// The counters for `/metrics`.
    pub(crate) counts: Arc<Mutex<Counts>>,
    pub(crate) last_list: LastBody<Vec<VmId>>,
    pub(crate) last_state: LastBody<Viewer>,
    pub(crate) last_report: LastReport,
    /// The guests of the cluster at the last reading of their list.
    last_guests: Mutex<Option<BTreeSet<VmId>>>,
    pub(crate) streams: Arc<Semaphore>,
    reports: Semaphore,
    /// The slot for reading from the disk. There is only one, because the runtime has few threads that may block, and
    /// the tick needs them.
    reads: Arc<Semaphore>,
    /// The slot for reading the secret of a hook.
    pub(crate) secrets: Arc<Semaphore>,
    pub(crate) allowances: Allowances,
    next_id: AtomicU64,
    ended_commands: AtomicU64,
}

impl ServerContext {
    /// Creates the shared data from `sources` and `state`. Also returns the receiver of the requested commands.
    pub(crate) fn new(sources: Sources, state: &StateFeed) -> (Self, mpsc::Receiver<Request>) {
        let (commands, requests) = mpsc::channel(QUEUE);
        let began = u64::try_from(clock::now().as_millis()).unwrap_or(0);
        let shared = Self {
            commands,
            state: state.subscribe(),
            counts: Arc::new(Mutex::new(Counts::from_now(&sources.data))),
            sources: Arc::new(sources),
            last_list: LastBody::default(),
            last_state: LastBody::default(),
            last_report: LastReport::default(),
            last_guests: Mutex::default(),
            streams: Arc::new(Semaphore::new(STREAMS)),
            reports: Semaphore::new(REPORTS),
            reads: Arc::new(Semaphore::new(1)),
            secrets: Arc::new(Semaphore::new(1)),
            allowances: Allowances::default(),
            // The first number is the present time, so that numbers do not repeat after a restart.
            next_id: AtomicU64::new(began),
            ended_commands: AtomicU64::new(0),
        };
        (shared, requests)
    }

    pub(crate) fn state(&self) -> Result<Arc<State>, ApiProblem> {
        let state = self.state.borrow().clone();
        state.ok_or_else(ApiProblem::no_state_yet)
    }

    /// The state of a managed VM.
    pub(crate) fn guest_state(&self, vm: VmId) -> Result<VmState, ApiProblem> {
        let state = self.state()?;
        let guest = state.vm(vm);
        guest.cloned().ok_or_else(|| {
            ApiProblem::new(ProblemCode::NotFound, format!("guest {vm} is not managed"))
        })
    }

    /// The state of a managed VM of this node. Only the agent of its node knows the hints and limits of a VM.
    pub(crate) fn own_guest(&self, vm: VmId) -> Result<VmState, ApiProblem> {
        let known = self.guest_state(vm)?;
        if known.node == self.sources.node {
            return Ok(known);
        }
        let why = format!("VM {vm} is on node {}: run the command there", known.node);
        Err(ApiProblem::new(ProblemCode::Conflict, why))
    }

    /// The managed guest that has the number `vm` now.
    pub(crate) fn present_guest(&self, vm: VmId) -> Result<Guest, ApiProblem> {
        let vm = self.guest_state(vm)?;
        Ok(Guest::new(vm.vmid, vm.kind, vm.uuid, &vm.name))
    }

    /// Whether the last tick found that /etc/pve hangs.
    fn etc_pve_hangs(&self) -> Result<bool, ApiProblem> {
        Ok(self.state()?.agent.figures.silent.etc_pve)
    }

    /// All guests of the cluster, managed or not. While their list cannot be read, the last one applies.
    pub(crate) async fn all_guests(&self) -> Option<BTreeSet<VmId>> {
        if self.etc_pve_hangs() != Ok(true)
            && let Ok(guests) = self.sources.peers.guests().await
        {
            *lock(&self.last_guests) = Some(guests);
        }
        lock(&self.last_guests).clone()
    }

    /// The number of commands that have been answered.
    pub(crate) fn ended_commands(&self) -> u64 {
        self.ended_commands.load(Ordering::Relaxed)
    }

    /// Sends `command` to the daemon and waits for its result. A copy of a hint with the same `key` has no effect.
    pub(crate) async fn submit_command(
        &self,
        command: Command,
        by: Actor,
        rights: CallerRights,
        key: Option<RequestKey>,
    ) -> ApiResult {
        let is_dry_run = command.is_dry_run();
        answered(&self.run_command(command, by, rights, key).await?, is_dry_run)
    }

    /// As [`Self::submit_command`], but returns the result itself.
    pub(crate) async fn run_command(
        &self,
        command: Command,
        by: Actor,
        rights: CallerRights,
        key: Option<RequestKey>,
    ) -> Result<CommandResult, ApiProblem> {
        // The limit on commands and the bounded queue protect the daemon's loop from a flood.
        self.allowances.count_command(&by, command.vm())?;
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (reply, outcome) = oneshot::channel();
        let request = Request { id, command, by, rights, key, reply };
        self.commands.try_send(request).map_err(|_| {
            unavailable("the agent is stopping or not responding, and accepts no commands")
        })?;
        // A command that takes longer continues in the daemon; the caller gets its id.
        let outcome = timeout(OUTCOME_WITHIN, outcome).await;
        self.ended_commands.fetch_add(1, Ordering::Relaxed);
        match outcome {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(unavailable("the agent stopped before the command had ended")),
            Err(_) => Ok(CommandResult::Waiting(Waiting {
                id,
                why: format!("the command has not ended within {} s", OUTCOME_WITHIN.as_secs()),
                next_try: None,
                lacks: None,
                growth: None,
            })),
        }
    }

    /// Reads from the directory of the history, in a thread that may block.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, ApiProblem> {
        let turn = timeout(TURN_WITHIN, Arc::clone(&self.reads).acquire_owned()).await;
        let turn = turn.map_err(|_| unavailable("the disk does not answer"))?;
        let sources = Arc::clone(&self.sources);
        let read = tokio::task::spawn_blocking(move || {
            // The thread keeps the slot, so that no other read starts while this one hangs.
            let _turn = turn;
            read(&sources.data)
        });
        let read = read.await.unwrap_or_else(|e| Err(io::Error::other(e)));
        read.map_err(|e| {
            let why = format!("the history cannot be read: {e}");
            ApiProblem::new(ProblemCode::Failed, why)
        })
    }

    /// Reads from the database of samples, without those of an earlier guest with the number `vm`.
    pub(crate) async fn samples<T: Send + 'static>(
        &self,
        vm: VmId,
        read: impl FnOnce(Reader) -> Result<T, HistoryError> + Send + 'static,
    ) -> Result<T, ApiProblem> {
        let last_read = self.sources.last_read.clone();
        let present = self.present_guest(vm).ok();
        let asked = move |directory: &Path| {
            last_read.mark_read(clock::now());
            let reader = Reader::open(&directory.join(vm_autoscale_history::FILE));
            Ok(reader.and_then(|reader| read(reader.restricted_to(present))))
        };
        Ok(self.read(asked).await??)
    }

    /// When the guest `only` got its VMID: earlier events belong to a deleted guest. `None` if all events may be shown.
    pub(crate) async fn events_from(
        &self,
        only: Option<Guest>,
    ) -> Result<Option<Moment>, ApiProblem> {
        let Some(guest) = only else { return Ok(None) };
        // The ledger outlasts the samples, which an admin may delete.
        let read = move |directory: &Path| match Reader::open(&directory.join(LEDGER_FILE)) {
            Err(HistoryError::Missing(_)) => Ok(None),
            reader => reader
                .and_then(|reader| reader.vmid_assigned_at(&guest, clock::now()))
                .map_err(io::Error::other),
        };
        self.read(read).await
    }

    /// Runs a command of the program with the standard input `input`, and returns its output. The command reads files that
    /// can hang, so it has its own process.
    pub(crate) async fn report<T: DeserializeOwned>(
        &self,
        arguments: Vec<String>,
        input: String,
    ) -> Result<T, ApiProblem> {
        // A process that hangs while it reads /etc/pve cannot be killed, and the unit allows only a few
        // processes.
        if self.etc_pve_hangs()? {
            return Err(unavailable("/etc/pve does not answer"));
        }
        let turn = timeout(TURN_WITHIN, self.reports.acquire()).await;
        let _turn = turn.map_err(|_| unavailable("other reports are being made, try again"))?;
        let output = (self.sources.report)(arguments, input).await?;
        serde_json::from_value(output).map_err(|e| {
            ApiProblem::new(ProblemCode::Failed, format!("the report cannot be read: {e}"))
        })
    }
}
