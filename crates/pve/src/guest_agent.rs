//! The QEMU guest agent of a Linux VM: reads the memory need, and brings vCPUs and memory online. It starts no program
//! in the guest. The guest controls every answer, so none is trusted.
//!
//! The socket serves one client at a time, and a backup needs it for its freeze. A backup first sets `lock`, for which
//! it needs the lock file of the VM (VZDump/QemuServer.pm: lock_vm; AbstractConfig.pm: set_lock). So a call holds that
//! file, and takes place only if the VM has no `lock`, or if QEMU is writing the backup. The freeze comes before that
//! (VZDump/QemuServer.pm: archive_pbs, archive_vma), and a frozen guest agent refuses all our commands.
//!
//! After a time-out, short calls without a request collect the late answer. Until a client reads it, qemu-ga retries its
//! write without a pause, which takes a whole vCPU.

mod commands;
mod session;

use std::collections::BTreeMap;
use std::fs::File;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::{pmxcfs, qmp};
use session::Session;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::pools;
use vm_autoscale_model::{GuestKind, Mib, NodeName, Resource, VmId, lock};
use vm_autoscale_options::VmConfig;

/// The time without calls after a time-out. It doubles with each further one: a guest that boots answers soon, and a
/// guest without an agent never does.
const FIRST_REST: Duration = Duration::from_secs(30);
const LONGEST_REST: Duration = Duration::from_secs(600);
/// The pauses before the calls that collect a late answer. They double up to [`FIRST_REST`], until the next request is due.
const FIRST_COLLECTION: Duration = Duration::from_millis(500);
/// The time for which a command waits for late answers before it ends.
const COMMAND_WAITS: Duration = Duration::from_secs(5);
/// The time that a call waits for the lock file, and the pause between two attempts.
const LOCK_WAIT: Duration = Duration::from_secs(1);
const LOCK_PAUSE: Duration = Duration::from_millis(50);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum GuestAgentError {
    /// See [`vm_autoscale_options::VmConfig::has_guest_agent`].
    #[error("the guest agent is used only in a Linux VM with `agent: 1`")]
    Unsuitable,
    /// Proxmox VE works on the VM.
    #[error("the guest agent is not asked while the VM is locked")]
    Locked,
    /// A file of the VM or the socket cannot be used.
    #[error("the guest agent cannot be reached: {0}")]
    Unreachable(String),
    /// This call or a recent one timed out.
    #[error(
        "the guest agent does not answer in time; if that goes on, check that qemu-guest-agent runs in the guest"
    )]
    Silent,
    #[error(
        "the guest agent does not allow {0}: the command is blocked in the guest, or its file systems are frozen"
    )]
    Blocked(&'static str),
    /// A command failed, with the sanitised text of the guest.
    #[error("the guest agent reports an error for {0}: {1:?}")]
    Failed(&'static str, String),
    #[error("the answer of the guest agent is ignored: {0}")]
    Invalid(&'static str),
}

impl GuestAgentError {
    fn unreachable(why: impl ToString) -> Self {
        Self::Unreachable(why.to_string())
    }
}

/// The devices that a guest is asked to bring online.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Plugged {
    /// The vCPUs from this number on. Proxmox VE plugs them in order (QemuServer.pm: qemu_cpu_hotplug), and Linux numbers them in that
    /// order from 0. A lower vCPU that is offline stays so, because the guest's admin can have wanted that.
    VcpusFrom(u32),
    /// All memory blocks.
    Memory,
}

impl Plugged {
    pub fn resource(self) -> Resource {
        match self {
            Self::VcpusFrom(_) => Resource::Cpu,
            Self::Memory => Resource::Memory,
        }
    }

    fn includes(self, number: u32) -> bool {
        match self {
            Self::VcpusFrom(first) => number >= first,
            Self::Memory => true,
        }
    }
}

/// The guest agents of a node. Clones share the list of those that do not answer.
#[derive(Debug, Clone)]
pub struct GuestAgents {
    layout: Layout,
    node: NodeName,
    /// The last time-out of each silent agent, and the length of its rest.
    silent: Arc<Mutex<BTreeMap<VmId, (Instant, Duration)>>>,
    collectors: Arc<Mutex<JoinSet<()>>>,
}

/// An open connection. The lock file is released after the socket is closed.
struct Call {
    session: Session,
    config: VmConfig,
    _lock: File,
}

impl GuestAgents {
    pub fn new(layout: Layout, node: NodeName) -> Self {
        Self { layout, node, silent: Arc::default(), collectors: Arc::default() }
    }

    /// The memory that the guest needs, without page cache, according to its /proc/meminfo.
    pub async fn memory_need(&self, vm: VmId) -> Result<Mib, GuestAgentError> {
        self.unless_silent(vm, async {
            let mut call = self.begin_call(vm).await?;
            commands::memory_need(&mut call.session, commands::most_memory(&call.config)).await
        })
        .await
    }

    /// Brings the `plugged` vCPUs or memory blocks online. Returns how many the guest was asked for.
    pub async fn bring_online(&self, vm: VmId, plugged: Plugged) -> Result<usize, GuestAgentError> {
        self.unless_silent(vm, async {
            let mut call = self.begin_call(vm).await?;
            commands::bring_online(&mut call.session, plugged, &call.config).await
        })
        .await
    }

    /// Lets the guest bring plugged memory online by itself for the rest of its boot, and brings the present blocks online.
    pub async fn keep_memory_online(&self, vm: VmId) -> Result<(), GuestAgentError> {
        // A call before the guest agent runs would time out, and delay the next one.
        if qmp::is_guest_agent_port_closed(&self.layout.qmp_socket(vm)).await == Ok(true) {
            return Err(GuestAgentError::Silent);
        }
        let choose_policy = async {
            let mut call = self.begin_call(vm).await?;
            commands::keep_memory_online(&mut call.session).await
        };
        match self.unless_silent(vm, choose_policy).await {
            // The RHEL family blocks the commands for files, but not those for memory blocks.
            Ok(()) | Err(GuestAgentError::Blocked(_) | GuestAgentError::Failed(..)) => {}
            Err(why) => return Err(why),
        }
        self.bring_online(vm, Plugged::Memory).await.map(drop)
    }

    async fn unless_silent<T>(
        &self,
        vm: VmId,
        call: impl Future<Output = Result<T, GuestAgentError>>,
    ) -> Result<T, GuestAgentError> {
        let last = lock(&self.silent).get(&vm).copied();
        if last.is_some_and(|(since, rest)| since.elapsed() < rest) {
            return Err(GuestAgentError::Silent);
        }
        let result = call.await;
        let mut silent = lock(&self.silent);
        silent.retain(|id, (since, _)| *id != vm && since.elapsed() < 2 * LONGEST_REST);
        if matches!(result, Err(GuestAgentError::Silent)) {
            let rest = last.map_or(FIRST_REST, |(_, rest)| LONGEST_REST.min(2 * rest));
            silent.insert(vm, (Instant::now(), rest));
            let mut collectors = lock(&self.collectors);
            while collectors.try_join_next().is_some() {}
            // The task must not keep the set alive that owns it.
            let agents = Self::new(self.layout.clone(), self.node.clone());
            collectors.spawn(async move { agents.collect_late_answer(vm, rest).await });
        }
        result
    }

    /// Calls `vm` until its late answer has come, or for the time of its `rest`.
    async fn collect_late_answer(&self, vm: VmId, rest: Duration) {
        let began = Instant::now();
        let mut pause = FIRST_COLLECTION;
        while began.elapsed() + pause < rest {
            sleep(pause).await;
            pause = FIRST_REST.min(2 * pause);
            match self.begin_call(vm).await {
                Ok(mut call) => {
                    if call.session.collect_late_answers().await {
                        return;
                    }
                }
                Err(GuestAgentError::Locked | GuestAgentError::Silent) => {}
                Err(_) => return,
            }
        }
    }

    /// Waits a few seconds for the late answers of the calls that timed out. A command calls this before it ends.
    pub async fn finish(&self) {
        let mut collectors = std::mem::take(&mut *lock(&self.collectors));
        let all = async { while collectors.join_next().await.is_some() {} };
        // A later answer stays for the next client, which skips it.
        let _ = timeout(COMMAND_WAITS, all).await;
    }

    async fn begin_call(&self, vm: VmId) -> Result<Call, GuestAgentError> {
        let path = self.layout.config_lock(GuestKind::Qemu, vm);
        let file = blocking(move || File::options().create(true).append(true).open(path)).await?;
        let began = Instant::now();
        while file.try_lock().is_err() {
            if began.elapsed() > LOCK_WAIT {
                return Err(GuestAgentError::Locked);
            }
            sleep(LOCK_PAUSE).await;
        }
        let layout = self.layout.clone();
        let node = self.node.clone();
        let text = blocking(move || pmxcfs::read_vm_config(&layout, &node, vm)).await?;
        let config = VmConfig::parse(
            &text.ok_or_else(|| GuestAgentError::unreachable("the VM has left the node"))?,
        );
        if let Some(problem) = config.problems.first() {
            return Err(GuestAgentError::unreachable(problem));
        }
        if !config.has_guest_agent() {
            return Err(GuestAgentError::Unsuitable);
        }
        let is_free = match config.lock.as_deref() {
            None => true,
            Some("backup") => qmp::writes_backup(&self.layout.qmp_socket(vm)).await == Ok(true),
            Some(_) => false,
        };
        if !is_free {
            return Err(GuestAgentError::Locked);
        }
        let session = Session::open(&self.layout.guest_agent_socket(vm)).await?;
        Ok(Call { session, config, _lock: file })
    }
}

async fn blocking<T: Send + 'static, E: ToString + Send + 'static>(
    work: impl FnOnce() -> Result<T, E> + Send + 'static,
) -> Result<T, GuestAgentError> {
    let done = pools::GUEST_AGENTS.run(work).await;
    done.map_err(GuestAgentError::unreachable)?.map_err(GuestAgentError::unreachable)
}
