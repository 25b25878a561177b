//! Tells commands how much of the node's memory is free, and tells the next decision how much they have committed.
//!
//! In the daemon, a command waits for a decision that starts after its request, so the account includes every earlier
//! change. Without the daemon, the command reads the node and runs the decision code once.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{OwnedMutexGuard, watch};
use tokio::time::{Instant, timeout};

use super::Context;
use vm_autoscale_decide::{self as decide, Learned};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::pools;
use vm_autoscale_model::{Hindrance, MemoryAccount, Mib, NodeName, Settings, VmId, lock};
use vm_autoscale_observe::{Readings, snapshot_of_node};
use vm_autoscale_plans::HeldMemory;
use vm_autoscale_record::State;

/// The longest wait for a decision. One normally begins within a second.
const DECIDES_WITHIN: Duration = Duration::from_secs(15);

/// The account, or the reason why it is unknown.
type Account = Result<MemoryAccount, String>;

/// The account of the daemon.
#[derive(Debug)]
pub(crate) struct SharedAccount {
    began: Instant,
    held: Mutex<HeldMemory>,
    /// The last account, and the time since `began` at which its decision began.
    last: watch::Sender<(Duration, Account)>,
    is_wanted: AtomicBool,
    /// Held from the request of a command until it has committed its memory.
    turn: Arc<tokio::sync::Mutex<()>>,
}

/// The memory that a command is giving to a VM. It is held until shortly after this value is dropped.
#[derive(Debug)]
pub(super) struct Commitment(Arc<SharedAccount>, VmId);

impl Drop for Commitment {
    fn drop(&mut self) {
        let Self(account, vm) = self;
        lock(&account.held).end_command(*vm, account.now());
    }
}

impl Default for SharedAccount {
    fn default() -> Self {
        Self {
            began: Instant::now(),
            held: Mutex::default(),
            last: watch::Sender::new((Duration::ZERO, Err(String::new()))),
            is_wanted: AtomicBool::new(false),
            turn: Arc::default(),
        }
    }
}

impl SharedAccount {
    fn now(&self) -> Duration {
        self.began.elapsed()
    }

    /// Whether a command waits for a decision.
    pub(super) fn is_wanted(&self) -> bool {
        self.is_wanted.load(Ordering::SeqCst)
    }

    /// Notes that a decision begins. Returns the time for [`Self::publish`].
    pub(crate) fn begin_decision(&self) -> Duration {
        self.is_wanted.store(false, Ordering::SeqCst);
        self.now()
    }

    /// Adds the held memory to the `readings` of a decision.
    pub(crate) fn fill_in(&self, readings: &mut Readings) {
        lock(&self.held).fill_in(readings, self.now());
    }

    /// Stores the `account` of the decision that `began` at this time.
    pub(crate) fn publish(&self, began: Duration, account: Account) {
        self.last.send_modify(|last| *last = (began, account));
    }

    /// Fails all further requests at once, because no decision follows.
    pub(super) fn close(&self) {
        self.publish(Duration::MAX, Err("the agent is stopping".to_owned()));
    }

    pub(super) fn hold_for_start(&self, vm: Option<VmId>, memory: Mib) {
        lock(&self.held).hold_for_start(vm, memory, self.now());
    }

    pub(super) fn commit(self: &Arc<Self>, vm: VmId, size: Mib) -> Commitment {
        lock(&self.held).commit(vm, size);
        Commitment(Arc::clone(self), vm)
    }

    /// The account of a decision that began after the time `asked`, with all that commands have committed since.
    async fn read(&self, asked: Duration) -> Account {
        let mut last = self.last.subscribe();
        if last.borrow().0 <= asked {
            self.is_wanted.store(true, Ordering::SeqCst);
        }
        let decided = timeout(DECIDES_WITHIN, last.wait_for(|(began, _)| *began > asked)).await;
        let mut account = match decided {
            Ok(Ok(last)) => last.1.clone()?,
            _ => return Err("the agent has not read the node in time".to_owned()),
        };
        lock(&self.held).update(&mut account);
        Ok(account)
    }
}

impl Context {
    /// The account of the daemon's last decision, if there is one.
    pub(crate) fn last_account(&self) -> Option<MemoryAccount> {
        self.account.as_ref()?.last.borrow().1.clone().ok()
    }

    /// An account that is good enough for a command that commits no memory.
    pub(super) async fn recent_account(&self) -> Account {
        if let Some(account) = self.last_account() {
            return Ok(account);
        }
        let read = async || self.memory_account().await.1;
        self.first_account.get_or_init(read).await.clone()
    }

    /// The present account. Other commands of the daemon wait for theirs until the guard is dropped.
    pub(super) async fn memory_account(&self) -> (Option<OwnedMutexGuard<()>>, Account) {
        let Some(shared) = &self.account else {
            let Self { layout, node, settings, .. } = self.clone();
            // A VM whose monitor does not answer counts with the size in its file.
            let reduced = super::offline::still_reduced_vms(&layout, &node).await;
            let read = pools::PLANS.run(move || {
                let mut account = account_without_daemon(&layout, &node, &settings)?;
                account.count_balloons(&reduced?);
                Ok(account)
            });
            return (None, read.await.map_err(|why| why.to_string()).flatten());
        };
        let asked = shared.now();
        let turn = Arc::clone(&shared.turn).lock_owned().await;
        (Some(turn), shared.read(asked).await)
    }
}

/// The account from one reading of `node`. It has the boots that a daemon has seen, but lacks the memory that it holds. Blocks.
pub(crate) fn account_without_daemon(
    layout: &Layout,
    node: &NodeName,
    settings: &Settings,
) -> Account {
    let snapshot = snapshot_of_node(layout, node)?;
    let state = State::read(&layout.state_file()).ok();
    let known = state.iter().flat_map(|state| &state.vms);
    let mut learned = Learned::with_boots(known.clone().map(|vm| (vm.vmid, vm.last_boot)));
    let plan = decide::plan(&snapshot, &mut learned, settings, snapshot.at);
    let mut account = plan.account.map_err(|why| why.to_string())?;
    // One reading shows neither peaks nor what the agent has reclaimed, so the figures of a running agent replace its own.
    if state.as_ref().is_some_and(|state| state.has_process() && !state.is_old(snapshot.at)) {
        for (vm, range) in known.flat_map(|vm| vm.ranges.iter().map(|range| (vm.vmid, range))) {
            account.counts_on.managed.extend(range.counts_on().map(|most| (vm, most)));
            if let Some(Hindrance::NodeLacksMemory { obstacle, .. }) = range.hindrance {
                account.counts_on.obstacle = obstacle;
            }
        }
    }
    Ok(account)
}

#[cfg(test)]
mod tests {
    use super::*;
    use vm_autoscale_model::Size;

    #[tokio::test(start_paused = true)]
    async fn a_command_waits_for_a_new_decision_and_sees_what_others_have_committed_since() {
        let (shared, vm) = (Arc::new(SharedAccount::default()), "101".parse().unwrap());
        let account = |free| MemoryAccount {
            free: Size(free),
            vms: [(vm, Mib(2048))].into(),
            ..MemoryAccount::default()
        };
        shared.publish(shared.begin_decision(), Ok(account(9000.0)));
        let decide = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            assert!(shared.is_wanted());
            let began = shared.begin_decision();
            let commitment = shared.commit(vm, Mib(3048));
            shared.publish(began, Ok(account(5000.0)));
            commitment
        };
        let (read, _commitment) = tokio::join!(shared.read(shared.now()), decide);
        assert_eq!(read.unwrap().free, Size(4000.0));
        assert!(!shared.is_wanted());
        assert!(shared.read(shared.now()).await.is_err(), "nothing decides");
    }
}
