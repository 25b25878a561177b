//! Inspects one guest once, for commands: the capabilities of its levers, and the settings that would extend them.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{CpuTimes, NodeMemory, clock, pools};
use vm_autoscale_model::{
    Capabilities, Capability, CapabilityCause, GuestKind, Limits, Mib, Moment, NodeName,
    OwnerSettings, Reading, VmId, VmName, VmSettings,
};
use vm_autoscale_pve::advice::{advise_running, growth_range};
use vm_autoscale_pve::ladder::ModuleLimits;
use vm_autoscale_pve::process::QemuProcess;
use vm_autoscale_pve::qmp::{self, Answers, GuestStats};
use vm_autoscale_pve::{
    Advice, Levers, Running, StartNode, StartNodes, TargetSize, VmConfig, advise, capabilities,
    nodes, pmxcfs,
};

use super::container;
use super::guest::{self, GuestSystem, StatsTracker};

/// The number of attempts if the QMP monitor serves another client or answers late.
const TRIES: u32 = 5;
/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(200);

/// The remark about a VM with auto-ballooning.
pub const AUTO_BALLOONING: &str =
    "Proxmox VE also changes the balloon (shares is not 0), until the agent changes it";

/// The result of an inspection.
#[derive(Debug, Clone, Serialize, schemars::JsonSchema)]
pub struct Inspection {
    /// The number of the guest. The output contains it already.
    #[serde(skip)]
    pub vmid: VmId,
    /// VM or container.
    pub kind: GuestKind,
    /// The name of the guest.
    pub name: VmName,
    /// Whether the guest runs on this node.
    pub running: bool,
    /// The capabilities of the levers.
    #[serde(flatten)]
    pub can: Capabilities,
    /// The settings that give the levers more range after a power cycle. The guest starts with each of them. Settings
    /// that already wait for a power cycle are not repeated.
    pub advice: Advice,
    /// The options that already wait for a power cycle.
    pub pending: Vec<String>,
    /// The present need of the guest, or the reason why it is unknown.
    #[serde(skip)]
    pub need: Result<Mib, String>,
    /// The memory that the balloon leaves to a running VM, if QEMU reports it.
    #[serde(skip)]
    pub balloon: Option<Mib>,
    /// Remarks about the guest, as sentences.
    pub hints: Vec<String>,
    /// The configuration of the guest.
    #[serde(skip)]
    pub config: VmConfig,
}

/// Inspects `vm` on `node`. `own` contains its limits. `fails_over` is whether high availability can start it on
/// another node.
///
/// # Errors
/// A sentence for an admin: the guest has no configuration here, or it is not readable.
pub async fn inspect(
    layout: &Layout,
    node: &NodeName,
    vm: VmId,
    own: &VmSettings,
    fails_over: bool,
) -> Result<Inspection, String> {
    inspect_for_owner(layout, node, vm, own, None, fails_over).await
}

/// As [`inspect`], with advice for the sizes of the `owner`, where the agent has replaced them.
///
/// # Errors
/// As [`inspect`].
pub async fn inspect_for_owner(
    layout: &Layout,
    node: &NodeName,
    vm: VmId,
    own: &VmSettings,
    owner: Option<OwnerSettings>,
    fails_over: bool,
) -> Result<Inspection, String> {
    let as_container = move |layout: &_, node: &_| container::inspect(layout, node, vm);
    if let Some(container) = read_files(layout, node, vm, as_container).await? {
        return Ok(container);
    }
    let as_vm = move |layout: &_, node: &_| Files::read(layout, node, vm, fails_over);
    let Files {
        config,
        runs,
        deflates,
        vcpus,
        places,
    } = read_files(layout, node, vm, as_vm).await?;
    let answers = match runs {
        true => Some(monitor_answers(layout, vm).await),
        false => None,
    };
    let now = clock::now();
    let running = answers.as_ref().map(|answers| Running {
        answers: answers.as_ref().map_err(String::as_str),
        vcpus: vcpus.filter(|n| *n > 0).or_else(|| {
            let vcpus = answers.as_ref().ok()?.vcpus.as_ref().ok()?;
            Some(vcpus.len() as u32)
        }),
        now,
        module_limits: places.here.limits,
    });
    let owner = owner.unwrap_or(config.owner_settings());
    let next = config.next_of_owner(&owner);
    let limits = Limits::widest(own, &next.owner_settings());
    let wish = TargetSize {
        cpu: limits.cpu_max,
        memory: limits.memory_max,
        // The settings that the capabilities name must start on each node, too.
        host_cpus: places.cpus().unwrap_or(1),
    };
    let can = capabilities(&config, running, wish);
    let answers = answers.unwrap_or_else(|| Err(CapabilityCause::NotRunning.into()));
    let automatic = runs && config.is_auto_ballooned() && can.balloon.obstacle().is_none();
    let system = GuestSystem::of(&config, deflates);
    let has_device = runs && config.has_balloon() && config.pinned_because().is_none();
    let advice = advice(
        &next,
        runs.then_some((&config, &owner)),
        &places,
        wish,
        Levers::wanted_by(own),
        has_device.then_some(&can.balloon),
    );
    Ok(Inspection {
        vmid: vm,
        kind: config.kind(),
        name: config.name.clone(),
        running: runs,
        can,
        advice,
        pending: config.pending.clone(),
        hints: balloon_remarks(answers.as_ref().ok(), system, automatic),
        balloon: answers.as_ref().ok().and_then(balloon_size),
        need: answers.and_then(|answers| need(answers, system, now)),
        config,
    })
}

/// The advice for a VM that starts with `next`, and may be `running` with the sizes of its owner. `balloon` tells whether its
/// driver answers, if that can be seen.
fn advice(
    next: &VmConfig,
    running: Option<(&VmConfig, &OwnerSettings)>,
    places: &StartNodes,
    wish: TargetSize,
    mut levers: Levers,
    balloon: Option<&Capability>,
) -> Advice {
    let silence = balloon.and_then(Capability::obstacle);
    let silence = silence.filter(|_| levers.ceiling && wish.memory > next.memory);
    if silence.is_some() {
        (levers.ceiling, levers.modules) = (false, false);
    }
    let mut advice = match running {
        Some((config, owner)) => advise_running(config, owner, places, wish, levers),
        None => advise(next, places, wish, levers),
    };
    advice
        .not_advised
        .extend(silence.map(|why| format!("more memory, until the balloon driver answers: {why}")));
    let prepared = advice.applied_to(next);
    if balloon.is_none()
        && prepared.memory > next.memory.max(prepared.owner_settings().most_memory())
    {
        let why = "whether the guest has the driver virtio_balloon; without it, the guest keeps all of the higher memory";
        advice.not_known.push(why.to_owned());
    }
    advice.growth = growth_range(&prepared, places, wish, levers);
    advice
}

fn balloon_size(answers: &Answers) -> Option<Mib> {
    Some(answers.balloon.as_ref().ok()?.as_ref()?.actual)
}

/// The remarks about a VM. `automatic`: Proxmox VE also changes its balloon.
fn balloon_remarks(answers: Option<&Answers>, system: GuestSystem, automatic: bool) -> Vec<String> {
    let stats = answers.and_then(|answers| answers.guest_stats.as_ref().ok()?.as_ref());
    let automatic = automatic.then(|| AUTO_BALLOONING.to_owned());
    // Windows reports only the part of its file cache that is in use at the moment. The total of a deflating guest
    // includes its balloon.
    let cache = stats
        .filter(|_| system == GuestSystem::Linux)
        .and_then(own_cache);
    cache.into_iter().chain(automatic).collect()
}

/// A guest that uses most of its memory and has almost no page cache can have a cache of its own. The ZFS ARC and the
/// buffers of a database count as need.
pub(super) fn own_cache(stats: &GuestStats) -> Option<String> {
    let (total, available, cached) = (stats.total?, stats.available?, stats.disk_caches?);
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

/// The nodes on which a guest can start: this one, and all others if it `fails_over`. Blocks.
///
/// # Errors
/// The list of the other nodes cannot be read.
pub fn start_nodes(layout: &Layout, fails_over: bool) -> Result<StartNodes, String> {
    let limits = ModuleLimits::read(layout);
    let cpus = CpuTimes::read(&layout.proc()).ok();
    let cpus = cpus.map(|times| times.cpus().floor());
    let others = match fails_over {
        true => nodes::all_other_nodes(layout).map_err(|e| e.to_string())?,
        false => BTreeMap::new(),
    };
    // Other nodes report their CPUs but not their limits of modules, so those of this node are assumed.
    let other = |(name, status): (NodeName, Option<nodes::NodeStatus>)| {
        let cpus = status.map(|status| status.cpus);
        (name.to_string(), StartNode { cpus, limits })
    };
    let here = NodeMemory::read(&layout.proc())
        .ok()
        .map(|memory| memory.total);
    let memory = others
        .values()
        .map(|status| status.map(|status| status.memory_total));
    Ok(StartNodes {
        memory: memory.fold(here, Ord::min),
        here: StartNode { cpus, limits },
        others: others.into_iter().map(other).collect(),
    })
}

/// The contents of files about a guest and the node.
struct Files {
    config: VmConfig,
    runs: bool,
    /// Whether the running QEMU offers `deflate-on-oom`.
    deflates: bool,
    /// The number of vCPU threads of QEMU, if it reports them.
    vcpus: Option<u32>,
    places: StartNodes,
}

/// Reads files about `vm` in a thread that may block, with a time limit.
async fn read_files<T: Send + 'static>(
    layout: &Layout,
    node: &NodeName,
    vm: VmId,
    read: impl FnOnce(&Layout, &NodeName) -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let (layout, node) = (layout.clone(), node.clone());
    let read = pools::INSPECTION
        .run_for(vm, move || read(&layout, &node))
        .await;
    read.map_err(|why| format!("cannot read the files of guest {vm}: {why}"))?
}

impl Files {
    fn read(layout: &Layout, node: &NodeName, vm: VmId, fails_over: bool) -> Result<Self, String> {
        let text = pmxcfs::read_vm_config(layout, node, vm).map_err(|e| e.to_string())?;
        let text = text.ok_or_else(|| format!("VM {vm} has no configuration on node {node}"))?;
        let config = VmConfig::parse(&text);
        if let Some(problem) = config.fault(vm) {
            return Err(format!(
                "the configuration of VM {vm} is not readable: {problem}"
            ));
        }
        let process = QemuProcess::find(layout, vm).map_err(|e| e.to_string())?;
        let threads = process.as_ref().map(QemuProcess::vcpu_threads);
        Ok(Self {
            runs: process.is_some(),
            deflates: process.as_ref().is_some_and(QemuProcess::deflates_on_oom),
            vcpus: (threads.and_then(Result::ok)).map(|threads| threads.len() as u32),
            places: start_nodes(layout, fails_over)?,
            config,
        })
    }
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

/// The least size of the balloon for the guest. It includes modules that the guest has not brought online, as the size
/// of the balloon does.
fn need(answers: Answers, system: GuestSystem, now: Moment) -> Result<Mib, String> {
    let both = answers.balloon?.zip(answers.guest_stats?);
    let (balloon, stats) = both.ok_or(CapabilityCause::NoBalloonDevice)?;
    let given = (balloon.actual, None);
    match guest::need(given, &stats, now, &mut StatsTracker::new(system)) {
        Reading::Known { value, .. } => Ok(value.need),
        Reading::Unknown(why) => Err(why),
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
