//! Reads one guest once, for commands.

use std::time::Duration;

use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{clock, pools};
use vm_autoscale_model::{
    Capabilities, CapabilityCause, Mib, Moment, NodeName, Power, VmId, VmView,
};
use vm_autoscale_options::VmConfig;
use vm_autoscale_pve::pmxcfs;
use vm_autoscale_pve::qmp::{self, Answers, GuestStats};

use super::container;
use super::guest::{GuestSystem, StatsTracker};
use super::running::{RunningVm, memory_need};

/// The number of attempts if the QMP monitor serves another client or answers late.
const TRIES: u32 = 5;
/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(200);

/// Reads the configuration of `vm` on `node`, with a time limit.
pub async fn read_config(layout: &Layout, node: &NodeName, vm: VmId) -> Result<VmConfig, String> {
    let node = node.clone();
    let read = move |layout: &Layout| {
        let text = pmxcfs::read_vm_config(layout, &node, vm).map_err(|e| e.to_string())?;
        let text = text.ok_or_else(|| format!("VM {vm} has no configuration on node {node}"))?;
        Ok(VmConfig::parse(&text))
    };
    read_files(layout, vm, read).await
}

fn check_readable(vm: VmId, config: &VmConfig) -> Result<(), String> {
    let kind = config.kind();
    config.fault(vm).map_or(Ok(()), |fault| {
        Err(format!("the configuration of {kind} {vm} is not readable: {fault}"))
    })
}

/// What the kernel reports about a container.
#[derive(Debug, Clone)]
pub struct ContainerReadings {
    pub power: Power,
    pub can: Capabilities,
    /// The memory that it needs; `None` if it does not run. An error says why this is unknown.
    pub need: Result<Option<Mib>, String>,
    /// The most memory that it has used since its start, with page cache; `None` if it does not run.
    pub most_used: Option<Mib>,
    /// Its memory limit in the kernel, if it has one.
    pub limit: Result<Option<Mib>, String>,
}

impl ContainerReadings {
    pub async fn read(layout: &Layout, vm: VmId, config: &VmConfig) -> Result<Self, String> {
        check_readable(vm, config)?;
        let config = config.clone();
        let read = move |layout: &Layout| Ok(container::read_container(layout, vm, &config));
        read_files(layout, vm, read).await
    }
}

/// What the process and the monitor of a VM report.
#[derive(Debug, Clone)]
pub struct VmReadings {
    pub at: Moment,
    /// The answers of QEMU's monitor, or the reason why there are none. `None` if the VM does not run.
    pub answers: Option<Result<Answers, String>>,
    /// The number of vCPU threads, if QEMU names them.
    pub vcpus: Option<u32>,
    /// Whether the running QEMU offers `deflate-on-oom`.
    pub deflates_on_oom: bool,
    /// Whether a boot would explain that the guest sends no statistics.
    pub may_be_booting: bool,
    /// The memory in DIMMs that the guest does not use. That takes several readings, so only the agent knows it.
    pub offline: Option<Mib>,
}

/// The memory that the balloon leaves to a running VM, if that is less than its `config` says. No file shows reclaimed memory.
pub async fn reduced_balloon(layout: &Layout, vm: VmId, config: &VmConfig) -> Option<Mib> {
    moved_balloon(layout, vm, config).await.filter(|has| *has < config.memory_given())
}

/// The same if it is less, or more without auto-ballooning, as after the release of a VM that needed more.
pub async fn moved_balloon(layout: &Layout, vm: VmId, config: &VmConfig) -> Option<Mib> {
    if config.container.is_some() || !config.has_balloon() {
        return None;
    }
    let has = qmp::query_allocated(&layout.qmp_socket(vm)).await.ok()??;
    let size = config.memory_given();
    let is_grown = has > size + Mib(1) && config.shares == Some(0)
        || config.virtio_mem.is_some() && has > config.memory;
    (has + Mib(1) < size || is_grown).then_some(has)
}

impl VmReadings {
    pub async fn read(layout: &Layout, vm: VmId, config: &VmConfig) -> Result<Self, String> {
        check_readable(vm, config)?;

        let read = move |layout: &Layout| {
            let running = RunningVm::find(layout, vm)?;
            let vcpus = running.as_ref().and_then(RunningVm::vcpus);
            Ok((running, vcpus))
        };
        let (running, vcpus) = read_files(layout, vm, read).await?;
        let answers = match running {
            Some(_) => Some(monitor_answers(layout, vm).await),
            None => None,
        };
        let answers = answers.filter(|it| {
            !it.as_ref().is_ok_and(|answers| crate::vm::is_only_backup(config, answers))
        });
        Ok(Self {
            at: clock::now(),
            answers,
            vcpus,
            deflates_on_oom: running.as_ref().is_some_and(|it| it.process.deflates_on_oom()),
            may_be_booting: running.is_some_and(|it| it.uptime < VmView::LONGEST_BOOT),
            offline: None,
        })
    }

    /// Whether the VM runs on this node.
    pub fn runs(&self) -> bool {
        self.answers.is_some()
    }

    pub fn answered(&self) -> Option<&Answers> {
        self.answers.as_ref()?.as_ref().ok()
    }

    /// The remark about a guest whose need can be a cache of its own. Windows reports only the part of its file cache that is in use at the
    /// moment, and the total of a deflating guest includes its balloon.
    pub fn own_cache(&self, config: &VmConfig) -> Option<String> {
        if GuestSystem::of(config, self.deflates_on_oom) != GuestSystem::Linux {
            return None;
        }
        own_cache(self.answered()?.guest_stats.as_ref().ok()?.as_ref()?)
    }

    /// Whether the balloon driver sends the statistics of Linux.
    pub fn reports_as_linux(&self) -> bool {
        let stats = self.answered().map(|answers| &answers.guest_stats);
        matches!(stats, Some(Ok(Some(stats))) if stats.are_from_linux())
    }

    /// `config` with the system of the guest, if only its statistics show that.
    pub fn with_known_system(&self, config: &VmConfig) -> VmConfig {
        if self.reports_as_linux() { config.as_linux() } else { config.clone() }
    }

    /// The memory that the balloon leaves to the guest and that virtio-mem adds, if QEMU reports it.
    pub fn allocated(&self) -> Option<Mib> {
        self.answered()?.allocated().ok()?
    }

    /// The part of that memory which virtio-mem adds.
    pub fn plugged_growth(&self) -> Mib {
        let memory = self.answered().and_then(|answers| answers.memory.as_ref().ok());
        memory.map_or(Mib::ZERO, |memory| memory.growth())
    }

    /// The least size of the balloon for the guest with this `config`. It includes DIMMs that the guest has not brought
    /// online, as the size of the balloon does.
    pub fn need(&self, config: &VmConfig) -> Result<Mib, String> {
        let answers = self.answers.as_ref().ok_or(CapabilityCause::NotRunning)?;
        let answers = answers.as_ref().map_err(String::clone)?;
        let mut tracker = StatsTracker::new(GuestSystem::of(config, self.deflates_on_oom));
        Ok(memory_need(answers, None, self.at, &mut tracker)?.need)
    }
}

/// A guest that uses most of its memory and has almost no page cache can have a cache of its own. The ZFS ARC and the
/// buffers of a database count as need.
pub(super) fn own_cache(stats: &GuestStats) -> Option<String> {
    let total = stats.total?;
    let available = stats.available?;
    let cached = stats.disk_caches?;
    let used = total.saturating_sub(available);
    let has_own_cache =
        total >= Mib::gib(2) && used.0 * 10 >= total.0 * 6 && cached.0 * 50 <= total.0;
    has_own_cache.then(|| {
        format!(
            "the guest uses {used} of {total} and has almost no page cache. If it runs ZFS or a database, their \
             cache counts as need; limit it in the guest (zfs_arc_max, the buffer size of the database)"
        )
    })
}

/// Reads files about `vm` in a thread that may block, with a time limit.
async fn read_files<T: Send + 'static>(
    layout: &Layout,
    vm: VmId,
    read: impl FnOnce(&Layout) -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let layout = layout.clone();
    let read = pools::INSPECTION.run_for(vm, move || read(&layout)).await;
    read.map_err(|why| format!("cannot read the files of guest {vm}: {why}"))?
}

async fn monitor_answers(layout: &Layout, vm: VmId) -> Result<Answers, String> {
    let mut tries = 1;
    loop {
        match qmp::query_monitor(&layout.qmp_socket(vm), qmp::borrow_after(tries - 1)).await {
            Ok(answers) if tries >= TRIES || !answers.are_cut_off() => return Ok(answers),
            Err(e) if tries >= TRIES => return Err(e.to_string()),
            _ => tries += 1,
        }
        tokio::time::sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::UnixListener;
    use tokio::sync::mpsc::unbounded_channel;

    use super::*;

    #[test]
    fn a_guest_that_caches_next_to_no_files_gets_a_hint() {
        let stats = |total, available, cached| GuestStats {
            total: Some(Mib(total)),
            available: Some(Mib(available)),
            disk_caches: Some(Mib(cached)),
            ..GuestStats::default()
        };
        let hint = own_cache(&stats(8192, 1024, 60)).unwrap();
        assert!(hint.contains("zfs_arc_max"), "{hint}");
        assert_eq!(own_cache(&stats(8192, 1024, 2000)), None, "it caches files");
        assert_eq!(own_cache(&stats(8192, 6000, 60)), None, "it uses little");
        assert_eq!(own_cache(&GuestStats::default()), None, "it tells nothing");
    }

    #[test]
    fn a_container_whose_memory_cannot_be_read_is_not_taken_for_a_stopped_one() {
        let dir = tempfile::tempdir().unwrap();
        let (layout, vm) = (Layout::new(dir.path()), "200".parse().unwrap());
        let config = VmConfig::parse("arch: amd64\nrootfs: local:200/disk\n");
        let need = || container::read_container(&layout, vm, &config).need;
        assert_eq!(need(), Ok(None));
        let folder = layout.container_group(vm);
        std::fs::create_dir_all(&folder).unwrap();
        std::fs::write(folder.join("memory.stat"), "anon many\n").unwrap();
        assert!(need().is_err_and(|why| why.contains("memory.stat")));
    }

    #[tokio::test(start_paused = true)]
    async fn a_monitor_that_answers_late_is_asked_again() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        let vm: VmId = "101".parse().unwrap();
        let socket = layout.qmp_socket(vm);
        std::fs::create_dir_all(socket.parent().unwrap()).unwrap();
        let listener = UnixListener::bind(&socket).unwrap();
        // The simulated monitor greets each client and answers only the first command.
        let (visits, mut visited) = unbounded_channel();
        tokio::spawn(async move {
            loop {
                let mut stream = BufReader::new(listener.accept().await.unwrap().0);
                stream
                    .write_all(b"{\"QMP\": {\"version\": {}, \"capabilities\": []}}\r\n")
                    .await
                    .unwrap();
                let mut line = String::new();
                stream.read_line(&mut line).await.unwrap();
                let command: serde_json::Value = serde_json::from_str(&line).unwrap();
                let answer = serde_json::json!({ "return": {}, "id": command["id"] });
                let answer = format!("{answer}\r\n");
                stream.write_all(answer.as_bytes()).await.unwrap();
                visits.send(stream).unwrap();
            }
        });
        let answers = monitor_answers(&layout, vm).await.unwrap();
        assert!(answers.are_cut_off());
        visited.close();
        let mut number = 0;
        while visited.recv().await.is_some() {
            number += 1;
        }
        assert_eq!(number, TRIES);
    }
}
