//! Lets the snapshot with RAM or the hibernation of a grown VM succeed, or fail cleanly.
//!
//! The [volume](StateVolume) for the state is too small for a grown VM, and after one overflow QEMU refuses every snapshot until it is
//! restarted. The task of Proxmox VE allocates the volume, releases the VM's lock file, and sends three commands to the monitor before it
//! starts the save (Helpers.pm: set_migration_caps). The guard sees the release, and gets into the monitor's queue before it even reads the
//! configuration. While the task waits behind it, it enlarges the volume. It also has QEMU throttle a busy guest sooner. It then follows
//! the save, and cancels it before it can overflow.
//!
//! This repairs an effect of our own device. So it serves every VM that has one, also an unmanaged one, and also during a pause. It
//! takes no part in the ticks, which are far too slow for it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{RwLock, mpsc};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, timeout, timeout_at};

use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::pools;
use vm_autoscale_model::{GuestKind, Mib, NodeName, Remedy, VmId};
use vm_autoscale_options::VmConfig;
use vm_autoscale_pve::qmp::{self, HeldMonitor, Place, PlugLimit, SaveStatus, Throttle};
use vm_autoscale_pve::state_volume::{EnlargeError, SaveKind, Space, StateVolume};
use vm_autoscale_pve::{LockWatch, pmxcfs};

/// The time for which the monitor is held for the storage. The task waits five seconds for it (QMPClient.pm: cmd).
const ENLARGED_WITHIN: Duration = Duration::from_millis(3500);
/// The interval at which a save is checked. A fast storage takes less than the spare 500 MiB of the volume in this time.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// The time for which a stopping guard waits for the monitors that it holds.
const STOPS_WITHIN: Duration = Duration::from_secs(5);
/// The time after which a VM may grow again, because a killed task leaves its lock for ever. A living task has long begun to save by then,
/// and QEMU plugs nothing during a save (hw/virtio/virtio-mem.c: virtio_mem_is_busy).
const LIMITED_AT_MOST: Duration = Duration::from_secs(600);

/// The guard for the VMs of a node.
#[derive(Debug)]
pub struct SaveGuard {
    task: JoinHandle<()>,
    node: Arc<Node>,
}

#[derive(Debug)]
struct Node {
    layout: Layout,
    name: NodeName,
    only: Option<VmId>,
    /// Each held monitor has a read lock.
    holds: RwLock<()>,
}

impl SaveGuard {
    /// Starts the guard in the current runtime, for all VMs or for `only` one.
    pub fn start(layout: &Layout, name: &NodeName, only: Option<VmId>) -> io::Result<Self> {
        let locks = LockWatch::new(layout)?;
        // A task can have released its lock just before, or while a killed agent held its monitor.
        let missed = LockWatch::used_before(layout)?;
        let node = Arc::new(Node {
            layout: layout.clone(),
            name: name.clone(),
            only,
            holds: RwLock::default(),
        });
        let task = tokio::spawn(dispatch(locks, missed, Arc::clone(&node)));
        Ok(Self { task, node })
    }

    /// Whether the guard still sees the lock files.
    pub fn is_running(&self) -> bool {
        !self.task.is_finished()
    }

    /// Ends the guard, after the saves for which it holds a monitor are safe.
    pub async fn stop(self) {
        let _no_holds = timeout(STOPS_WITHIN, self.node.holds.write()).await;
        self.task.abort();
    }
}

/// Tells the task of each VM when its lock file was released.
async fn dispatch(locks: LockWatch, missed: BTreeSet<VmId>, node: Arc<Node>) {
    let mut tasks = JoinSet::new();
    let mut senders = BTreeMap::<_, mpsc::Sender<()>>::new();
    let mut tell = |vms: BTreeSet<VmId>, reads_first| {
        while tasks.try_join_next().is_some() {}
        senders.retain(|_, sender| !sender.is_closed());
        for vm in vms.into_iter().filter(|vm| node.only.is_none_or(|only| only == *vm)) {
            let sender = senders.entry(vm).or_insert_with(|| {
                let (sender, releases) = mpsc::channel(1);
                tasks.spawn(VmGuard::new(Arc::clone(&node), vm, reads_first).run(releases));
                sender
            });
            // A full channel already says the same.
            let _ = sender.try_send(());
        }
    };
    tell(missed, true);
    while let Ok(vms) = locks.released().await {
        tell(vms, false);
    }
}

/// What the guard has done about a save.
enum SaveOutcome {
    /// The VM is not grown, or the save has ended.
    Untouched,
    Enlarged(Mib),
    Refused(String),
    /// Cancelled, because it had begun with the volume of Proxmox VE.
    TooLate,
    /// Cancelled, because the guest rewrites its memory too fast.
    Endless,
}

/// The guard of one VM.
struct VmGuard {
    node: Arc<Node>,
    vm: VmId,
    /// Whether the next release is no reason to hurry to the monitor, because the last configuration had no device. A start adds the device
    /// under the lock, so another release precedes the first save.
    reads_first: bool,
    /// The save that has been dealt with, until it ends.
    save: Option<StateVolume>,
    limit: Option<(PlugLimit, Instant)>,
    /// The most that this save may write, while it is followed.
    most_written: Option<Mib>,
    /// Whether QEMU has our throttle for this save.
    is_throttled: bool,
    /// The last attempt to enlarge a volume, which can outlast its save.
    enlarging: Option<JoinHandle<Result<(), EnlargeError>>>,
}

impl VmGuard {
    fn new(node: Arc<Node>, vm: VmId, reads_first: bool) -> Self {
        Self {
            node,
            vm,
            reads_first,
            save: None,
            limit: None,
            most_written: None,
            is_throttled: false,
            enlarging: None,
        }
    }

    /// Ends when the VM has left the node.
    async fn run(mut self, mut releases: mpsc::Receiver<()>) {
        loop {
            let check_at = match self.most_written {
                Some(_) => Some(Instant::now() + CHECK_INTERVAL),
                None => self.limit.as_ref().map(|(_, until)| *until),
            };
            let released = match check_at {
                Some(at) => timeout_at(at, releases.recv()).await,
                None => Ok(releases.recv().await),
            };
            if let Ok(released) = released
                && (released.is_none() || !Box::pin(self.follow_release()).await)
            {
                return;
            }
            self.limit.take_if(|(_, until)| *until <= Instant::now());
            Box::pin(self.follow_save()).await;
        }
    }

    /// Cancels the save if it is about to outgrow its volume.
    async fn follow_save(&mut self) {
        let Some(most) = self.most_written else { return };
        let Some(volume) = &self.save else { return };
        let _hold = self.node.holds.read().await;
        let socket = self.node.layout.qmp_socket(self.vm);
        let mut monitor = match HeldMonitor::open(&socket, None).await {
            Ok(monitor) => monitor,
            Err(qmp::QmpError::Unreachable { .. }) => {
                self.most_written = None;
                return;
            }
            Err(_) => return,
        };
        match monitor.save_status().await {
            Ok(SaveStatus::Active(written)) if written >= most => {
                let cancelled = monitor.cancel_save().await;
                self.report(volume, cancelled.map(|()| SaveOutcome::Endless));
                self.most_written = None;
            }
            Ok(SaveStatus::Active(_)) | Err(_) => {}
            // The task has not begun yet.
            Ok(SaveStatus::Idle) if self.limit.is_some() => {}
            Ok(_) => self.most_written = None,
        }
    }

    /// Returns whether the VM is still on this node.
    async fn follow_release(&mut self) -> bool {
        let node = Arc::clone(&self.node);
        let vm = self.vm;
        let socket = node.layout.qmp_socket(vm);
        let mut place = if self.reads_first { None } else { Place::take(&socket).await };
        let files = Arc::clone(&node);
        let read = move || pmxcfs::read_vm_config(&files.layout, &files.name, vm);
        let mut read = pin!(pools::SAVES.run_for(vm, read));
        let text = if let Ok(text) = timeout(qmp::LONG_BORROW, &mut read).await {
            text
        } else {
            place = None;
            read.await
        };
        let text = match text {
            Ok(Ok(Some(text))) => text,
            Ok(Ok(None)) => return false,
            // The ticks report a fault of /etc/pve.
            _ => {
                self.reads_first = false;
                return true;
            }
        };
        let has_device = VmConfig::parse(&text).virtio_mem.is_some();
        self.reads_first = !has_device;
        let save = if has_device { StateVolume::find(vm, &text) } else { None };
        if save == self.save {
            return true;
        }
        self.limit = None;
        self.most_written = None;
        let ended = std::mem::replace(&mut self.save, save.clone());
        if let Some(volume) = save {
            let _hold = node.holds.read().await;
            let outcome = match HeldMonitor::open(&socket, place).await {
                Ok(monitor) => self.protect(monitor, &volume).await,
                // A VM that was stopped during a save keeps its lock.
                Err(qmp::QmpError::Unreachable { .. }) => Ok(SaveOutcome::Untouched),
                Err(why) => Err(why.to_string()),
            };
            self.report(&volume, outcome);
        } else if let Some(StateVolume { kind, .. }) = ended {
            if std::mem::take(&mut self.is_throttled)
                && let Ok(mut monitor) = HeldMonitor::open(&socket, place.take()).await
                && let Err(why) = monitor.set_throttle(Throttle::Usual).await
            {
                tracing::debug!("VM {vm} keeps the throttle of its {kind}: {why}");
            }
            drop(place);
            if qmp::save_status(&socket).await == Ok(SaveStatus::Failed) {
                tracing::warn!(
                    VMID = vm.get(),
                    "VM {vm}: its {kind} has failed, and QEMU refuses all further snapshots; migrate the VM or {step}",
                    step = Remedy::PowerCycle.step(GuestKind::Qemu, vm)
                );
            }
        }
        true
    }

    async fn protect(
        &mut self,
        mut monitor: HeldMonitor<'_>,
        volume: &StateVolume,
    ) -> Result<SaveOutcome, String> {
        let deadline = Instant::now() + ENLARGED_WITHIN;
        let Some((growth, limit)) = monitor.stop_growth().await? else {
            return Ok(SaveOutcome::Untouched);
        };
        self.limit = Some((limit, Instant::now() + LIMITED_AT_MOST));
        if growth <= StateVolume::HOLDS_GROWTH {
            return Ok(SaveOutcome::Untouched);
        }
        match monitor.save_status().await? {
            SaveStatus::Idle => {
                let Space { size, live } = volume.space_for(growth);
                match self.enlarge(volume, size, deadline).await {
                    Ok(()) => {
                        self.most_written = Some(live);
                        // Without the throttle, the save is only more likely to be cancelled.
                        self.is_throttled = monitor.set_throttle(Throttle::AtOnce).await.is_ok();
                        Ok(SaveOutcome::Enlarged(size))
                    }
                    Err(why) => monitor.refuse_save().await.map(|()| SaveOutcome::Refused(why)),
                }
            }
            // QEMU has already read the size of the volume.
            SaveStatus::Active(_) => monitor.cancel_save().await.map(|()| SaveOutcome::TooLate),
            SaveStatus::Ending | SaveStatus::Failed => Ok(SaveOutcome::Untouched),
        }
    }

    async fn enlarge(
        &mut self,
        volume: &StateVolume,
        size: Mib,
        deadline: Instant,
    ) -> Result<(), String> {
        // A second attempt usually has a volume of the same name, which the first program could still set to its own size.
        if self.enlarging.as_ref().is_some_and(|it| !it.is_finished()) {
            return Err("the storage still works on an earlier volume".to_owned());
        }
        let node = Arc::clone(&self.node);
        let volume = volume.clone();
        let task = tokio::spawn(async move { volume.enlarge(&node.layout, size).await });
        match timeout_at(deadline, self.enlarging.insert(task)).await {
            Ok(Ok(done)) => done.map_err(|why| why.to_string()),
            Ok(Err(why)) => Err(why.to_string()),
            Err(_) => Err(format!(
                "the storage has not answered within {} s",
                ENLARGED_WITHIN.as_secs_f64()
            )),
        }
    }

    fn report(&self, volume: &StateVolume, outcome: Result<SaveOutcome, String>) {
        let vm = self.vm;
        let kind = volume.kind;
        let again = match kind {
            SaveKind::Snapshot => "try again".to_owned(),
            // Proxmox VE keeps the lock after every failed hibernation (RunState.pm: vm_suspend).
            SaveKind::Hibernation => format!("run `qm unlock {vm}` and try again"),
        };
        let warning = match outcome {
            Ok(SaveOutcome::Untouched) => return,
            Ok(SaveOutcome::Enlarged(size)) => {
                tracing::info!(
                    VMID = vm.get(),
                    "VM {vm} is grown, so the volume for its {kind} now has {size}"
                );
                return;
            }
            Ok(SaveOutcome::Refused(why)) => format!(
                "its {kind} is refused, because the VM is grown and {volume} cannot be enlarged: {why}; check that storage or choose \
                 another with `qm set {vm} --vmstatestorage`, then {again}"
            ),
            Ok(SaveOutcome::Endless) => format!(
                "its {kind} is cancelled, because the guest changes its memory faster than {volume} takes it; wait until the guest \
                 is less busy, then {again}"
            ),
            Ok(SaveOutcome::TooLate) => format!(
                "its {kind} is cancelled, because the VM is grown and the save began before its volume could be enlarged; {again}"
            ),
            Err(why) => format!(
                "cannot check whether its {kind} fits {volume}: {why}; if it fails, run `vm-autoscale doctor {vm}`"
            ),
        };
        tracing::warn!(VMID = vm.get(), "VM {vm}: {warning}");
    }
}
