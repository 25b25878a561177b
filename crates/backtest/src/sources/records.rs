//! Histories from the samples of the agent and the records of Proxmox VE (`rrddata`).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::{Methods, Sources, check_unique};
use crate::recorded::{self, Point};
use crate::run::History;
use vm_autoscale_cluster::{Mounted, VmFacts};
use vm_autoscale_config::DEFAULT_PROFILE;
use vm_autoscale_history::{self as history, Guest, Reader, Series};
use vm_autoscale_host::clock;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::present::{counted, unknown_guest};
use vm_autoscale_model::{
    Cores, CpuMethod, GuestKind, Limits, Mib, Moment, NodeName, OwnerSettings, Selection, Settings,
    VmId, VmSettings,
};
use vm_autoscale_pve::{
    CommandLimits, Datacenter, Pvesh, RrdPoint, Timeframe, VmConfig, VmList, pmxcfs,
};

/// The number of records that are read in parallel. Each read is a Perl process that uses a second of CPU.
const PARALLEL: usize = 4;

/// A VM whose record is to be read.
struct Recorded {
    id: VmId,
    kind: GuestKind,
    /// Distinguishes the VM from an earlier one with its number.
    guest: Guest,
    node: NodeName,
    /// The name in the report.
    name: String,
    /// The VM's settings; those of the default profile if the VM is not managed.
    own: VmSettings,
    is_managed: bool,
    /// The settings of its owner.
    owner: OwnerSettings,
}

/// Reads the histories of the VMs `ids`. VMs that do not exist, cannot be managed, or have no readable record are left
/// out. `done` gets the number of finished VMs.
///
/// # Errors
/// A sentence: a VM is repeated, or all VMs are left out.
pub async fn from_records(
    ids: &[VmId],
    timeframe: Timeframe,
    methods: Methods,
    layout: &Layout,
    settings: &Settings,
    done: impl Fn(usize),
) -> Result<Sources, String> {
    check_unique(ids, |id| format!("VM {id}"))?;
    let list = VmList::read(layout).map_err(|e| e.to_string())?;
    let (mut vms, mut unreadable) = (Vec::new(), Vec::new());
    for id in ids {
        match find(*id, &list, methods, layout, settings) {
            Ok(vm) => vms.push(vm),
            Err(why) => unreadable.push(why),
        }
    }
    let records = fetch(&vms, layout, timeframe, |n| done(n + unreadable.len())).await;
    let mut sources = Sources {
        histories: Vec::new(),
        notes: vec![
            "The records have means over a minute and longer: shorter peaks are not visible."
                .to_owned(),
        ],
    };

    // Join the agent's samples with the record of Proxmox VE. Either source alone is enough for a VM.
    let (mut by_proxmox, mut empty) = (BTreeSet::new(), Vec::new());
    for (vm, record) in vms.into_iter().zip(records) {
        let (kind, id, name) = (vm.kind, vm.id, vm.name.clone());
        let about_cpu = beyond_qemu(&vm).or_else(|| without_limit(&vm));
        let own = samples(layout, &vm, timeframe);
        let record = match (record, &own) {
            (Ok(record), _) => record,
            (Err(_), Some(_)) => Vec::new(),
            (Err(why), None) => {
                unreadable.push(format!("{kind} {id} is left out: {why}"));
                continue;
            }
        };
        let points = recorded::joined(
            own.as_ref().map(own_points).unwrap_or_default(),
            &record.iter().map(point).collect::<Vec<_>>(),
        );
        match history(vm, &record, own.as_ref(), &points) {
            Some(history) => {
                match &own {
                    Some(own) => sources.notes.push(since(&name, own, kind)),
                    None => {
                        by_proxmox.insert(kind);
                    }
                }
                sources.notes.extend(notes(&name, &history, &points));
                sources.notes.extend(about_cpu);
                sources.histories.push(history);
            }
            None => empty.push(id.to_string()),
        }
    }

    for kind in by_proxmox {
        sources.notes.insert(1, memory_of(kind).to_owned());
    }
    if !empty.is_empty() {
        unreadable.push(no_records_message(&empty, timeframe));
    }
    if sources.histories.is_empty() {
        return Err(unreadable.join("; "));
    }
    sources.notes.extend(unreadable);
    Ok(sources)
}

/// Reads the VM's configuration and settings.
fn find(
    vm: VmId,
    list: &VmList,
    methods: Methods,
    layout: &Layout,
    settings: &Settings,
) -> Result<Recorded, String> {
    let (node, kind) = place_of(vm, list)?;
    let text = pmxcfs::read_vm_config(layout, &node, vm).map_err(|e| e.to_string())?;
    let text = text.unwrap_or_default();
    let config = VmConfig::parse(&text);
    let owner = owner_settings(layout, &node, vm, &text);
    let datacenter = Datacenter::read(layout).map_err(|e| e.to_string())?;
    let own = match settings.selection(&datacenter.candidate(vm, &config)) {
        Selection::Managed(own) => Some(limited(own.clone(), &owner)),
        Selection::No => None,
        Selection::Unusable(why) => return Err(format!("{kind} {vm}: {why}")),
    };
    let default = || settings.profiles.get(DEFAULT_PROFILE).cloned();
    Ok(Recorded {
        id: vm,
        kind,
        guest: Guest::new(vm, kind, config.uuid.clone(), &config.name),
        node,
        name: format!("{vm} {}", config.name).trim_end().to_owned(),
        is_managed: own.is_some(),
        own: methods.applied_to(own.or_else(default).unwrap_or_default()),
        owner,
    })
}

/// The settings of the VM's owner. An agent can have changed the sizes since.
fn owner_settings(layout: &Layout, node: &NodeName, vm: VmId, text: &str) -> OwnerSettings {
    let is = VmConfig::parse(text).owner_settings();
    // If the data of the agents cannot be read, the present sizes count.
    match VmFacts::find(&Mounted::new(layout.clone()), node, vm, text) {
        Ok(Some(mut facts)) => {
            facts.accept(text, clock::now());
            OwnerSettings {
                max_vcpus: is.max_vcpus,
                ..facts.baseline.own
            }
        }
        _ => is,
    }
}

/// The settings `own`, with missing limits derived from the settings of the VM's owner, as in the agent.
fn limited(mut own: VmSettings, owner: &OwnerSettings) -> VmSettings {
    let limits = Limits::new(&own, owner);
    // A container without a limit has all CPUs of its node.
    if owner.kind == GuestKind::Qemu || owner.cores.is_some() || owner.cpulimit.is_some() {
        own.cpu.max.get_or_insert(limits.cpu_max);
    }
    own.memory.min.get_or_insert(limits.memory_min);
    own.memory.max.get_or_insert(limits.memory_max);
    own
}

/// The node that owns the guest and has its record, and the kind of the guest.
fn place_of(vm: VmId, list: &VmList) -> Result<(NodeName, GuestKind), String> {
    let guest = list.get(vm);
    let place = guest.and_then(|guest| Some((guest.node.clone(), guest.kind?)));
    place.ok_or_else(|| unknown_guest(vm))
}

/// Reads the record of each VM, in the order of `vms`.
async fn fetch(
    vms: &[Recorded],
    layout: &Layout,
    timeframe: Timeframe,
    done: impl Fn(usize),
) -> Vec<Result<Vec<RrdPoint>, String>> {
    let slots = Arc::new(Semaphore::new(PARALLEL));
    let mut reads = JoinSet::new();
    for (index, vm) in vms.iter().enumerate() {
        let (guest, node, slots) = ((vm.kind, vm.id), vm.node.clone(), Arc::clone(&slots));
        let pvesh = Pvesh::new(layout, CommandLimits::default());
        reads.spawn(async move {
            let _slot = slots.acquire().await;
            (index, pvesh.rrddata(&node, guest, timeframe).await)
        });
    }
    let mut records = vec![Err("the record was not read".to_owned()); vms.len()];
    while let Some(read) = reads.join_next().await {
        // If a read panicked, its VM is omitted.
        if let Ok((index, record)) = read {
            records[index] = record.map_err(|why| why.to_string());
        }
        done(vms.len() - reads.len());
    }
    records
}

/// The agent's samples of `vm` for the time span of the record; `None` if there are no samples.
fn samples(layout: &Layout, vm: &Recorded, timeframe: Timeframe) -> Option<Series> {
    let (days, step) = match timeframe {
        Timeframe::Day => (1, 60),
        Timeframe::Week => (7, 900),
        Timeframe::Month => (30, 900),
        Timeframe::Year => (365, 3600),
    };
    let [span, step] = [days * 86_400, step].map(Duration::from_secs);
    let now = clock::now();
    // If the samples cannot be read, the record of Proxmox VE is used. `history --samples` shows the error.
    let reader = Reader::open(&layout.data_dir().join(history::FILE)).ok()?;
    let reader = reader.restricted_to(Some(vm.guest.clone()));
    let series = reader.series(vm.id, now - span, now, Some(step)).ok()?;
    series
        .cpu
        .need
        .iter()
        .any(Option::is_some)
        .then_some(series)
}

fn own_points(own: &Series) -> Vec<Point> {
    let point = |(index, at): (usize, Moment)| Point {
        time: at.as_millis() / 1000,
        cpu: own.cpu.need[index],
        max_cpu: own.cpu.has[index],
        memory: own.memory.need[index],
    };
    own.times().enumerate().map(point).collect()
}

/// The note about the memory in a record of Proxmox VE. For a container, this is the use of its control group without
/// all files, also those that are in memory only.
fn memory_of(kind: GuestKind) -> &'static str {
    match kind {
        GuestKind::Qemu => {
            "Memory is the value that Proxmox VE reports, with page cache: the real need is lower."
        }
        GuestKind::Lxc => {
            "Memory of a container is the value that Proxmox VE reports, without page cache and without files in a tmpfs: the \
             real need can be higher."
        }
    }
}

/// The note about the time at which the agent's samples begin.
fn since(name: &str, own: &Series, kind: GuestKind) -> String {
    let mut known = own
        .times()
        .zip(&own.cpu.need)
        .filter(|(_, need)| need.is_some());
    let first = known
        .next()
        .map(|(at, _)| at.to_string())
        .unwrap_or_default();
    let memory = match kind {
        GuestKind::Qemu => "includes page cache",
        GuestKind::Lxc => "does not include files in a tmpfs",
    };
    format!(
        "{name}: from the agent's samples since {}; before that from the record of Proxmox VE, whose memory {memory}.",
        first.get(..16).unwrap_or_default().replace('T', " ")
    )
}

/// The history of `vm`; `None` if the record is empty.
fn history(
    vm: Recorded,
    record: &[RrdPoint],
    own: Option<&Series>,
    points: &[Point],
) -> Option<History> {
    let (mut max_cores, mut max_memory) = largest(record);
    let mut knows_memory = !has_memory_of_the_host(record);
    if let Some(own) = own {
        let most = |had: &[Option<f64>]| had.iter().flatten().copied().fold(0.0, f64::max);
        max_cores = max_cores.max(Cores::from_f64(most(&own.cpu.has)));
        max_memory = max_memory.max(Mib::from_f64(most(&own.memory.has)));
        knows_memory &= own.memory.need.iter().any(Option::is_some);
    }
    let max_memory = knows_memory.then_some(max_memory);
    let trace = recorded::trace(&vm.name, points, max_cores, max_memory)?;
    let history = match vm.is_managed {
        true => History::with_settings(trace, &vm.own),
        // The VM is not managed yet: its largest allocation so far is the maximum.
        false => History::new(trace, &vm.own),
    };
    Some(history.with_guest_kind(vm.kind))
}

/// Whether a record has the memory of the QEMU process instead of the guest's. Proxmox VE 9 records that value for a
/// guest without balloon statistics. It does not show the need, and can exceed the VM's memory.
fn has_memory_of_the_host(record: &[RrdPoint]) -> bool {
    let exceeds = |point: &RrdPoint| {
        point
            .mem
            .zip(point.maxmem)
            .is_some_and(|(mem, max)| mem > max)
    };
    record.iter().any(exceeds)
}

/// The note about a VM whose maximum is higher than the vCPUs that it can have without a power cycle.
fn beyond_qemu(vm: &Recorded) -> Option<String> {
    let max = vm.own.cpu.max.filter(|_| vm.is_managed)?;
    let most = Cores::whole(vm.owner.max_vcpus);
    (vm.kind == GuestKind::Qemu && max > most).then(|| {
        let (name, id) = (&vm.name, vm.id);
        let max = counted(max, "core");
        format!(
            "{name}: the backtest uses up to {max}, as configured; the VM itself can have {most} (sockets × cores) until \
             `vm-autoscale prepare {id}` and a power cycle."
        )
    })
}

/// The note about a container whose CPU the agent does not change, because the owner set no limit.
fn without_limit(vm: &Recorded) -> Option<String> {
    let is_unlimited = vm.kind == GuestKind::Lxc && vm.owner.cpulimit.is_none();
    (is_unlimited && vm.own.cpu.method == CpuMethod::Auto).then(|| {
        format!(
            "{}: the container has no CPU limit, and the agent sets one only with cpu.method: cpulimit; the CPU figures are \
             those of that method.",
            vm.name
        )
    })
}

/// The notes about missing data in the record of a VM.
fn notes(name: &str, history: &History, points: &[Point]) -> Vec<String> {
    let mut notes = Vec::new();
    let unknown = history.trace.cpu.unknown() as f64 / 3_600_000.0;
    if unknown > 0.0 {
        notes.push(format!(
            "{name}: the record has no data for {unknown:.1} h, which are left out."
        ));
    }
    if history.trace.memory.is_none() {
        notes.push(format!(
            "{name}: memory is left out: the records do not show the need of the guest. A VM reports its need only with a \
             balloon driver; without one, Proxmox VE records the memory of the QEMU process."
        ));
    }
    let full = recorded::full_hours(points, history.trace.memory.is_some());
    if full > 0.0 {
        notes.push(format!(
            "{name}: the VM used 99 % or more of its vCPUs for {full:.1} h; the need in that time may have been larger."
        ));
    }
    notes
}

fn no_records_message(vms: &[String], timeframe: Timeframe) -> String {
    let (vms, were) = match vms {
        [vm] => (format!("VM {vm}"), "was the VM"),
        vms => (format!("VMs {}", vms.join(", ")), "were the VMs"),
    };
    let timeframe = timeframe.word();
    format!(
        "{vms}: Proxmox VE has no record of the last {timeframe}; {were} running, and is pvestatd running?"
    )
}

fn point(point: &RrdPoint) -> Point {
    Point {
        time: point.time,
        cpu: point.cores(),
        max_cpu: point.maxcpu,
        memory: point.mebibytes(),
    }
}

/// The most vCPUs and memory that the VM had while it was recorded.
fn largest(record: &[RrdPoint]) -> (Cores, Mib) {
    let most = |values: &dyn Fn(&RrdPoint) -> Option<f64>| {
        record.iter().filter_map(values).fold(0.0, f64::max)
    };
    let memory = most(&|point| point.maxmem) / f64::from(1 << 20);
    (
        Cores::from_f64(most(&|point| point.maxcpu)),
        Mib::from_f64(memory),
    )
}
