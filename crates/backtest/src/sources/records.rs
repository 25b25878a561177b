//! Histories from the samples of the agent and the records of Proxmox VE (`rrddata`).

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::{MethodOverrides, Sources, check_unique};
use crate::recorded::{self, Point};
use crate::run::History;
use crate::setup::{RealGuest, with_explicit_shrink};
use crate::trace::Trace;
use vm_autoscale_cluster::{Mounted, OwnedConfig};
use vm_autoscale_history::{self as history, Guest, Reader, Series};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{CpuTimes, NodeMemory, clock};
use vm_autoscale_model::{
    ConfiguredOptions, Cores, CpuMethod, GuestKind, Mib, Moment, NodeName, Settings, VmId,
    VmSettings,
};
use vm_autoscale_options::{StartNode, StartNodes, VmConfig};
use vm_autoscale_present::unknown_guest;
use vm_autoscale_pve::{CommandLimits, Datacenter, Pvesh, RrdPoint, Timeframe, VmList, hardware};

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
    /// The VM's settings, or those that it gets when it is opted in.
    own: VmSettings,
    config: VmConfig,
    configured: ConfiguredOptions,
}

/// Reads the histories of the VMs `ids`. VMs that do not exist, cannot be managed, or have no readable record are left
/// out. `done` gets the number of finished VMs.
pub async fn from_records(
    ids: &[VmId],
    timeframe: Timeframe,
    methods: MethodOverrides,
    layout: &Layout,
    settings: &Settings,
    done: impl Fn(usize),
) -> Result<Sources, String> {
    check_unique(ids, |id| format!("VM {id}"))?;
    let list = VmList::read(layout).map_err(|e| e.to_string())?;
    let mut vms = Vec::new();
    let mut unreadable = Vec::new();
    for id in ids {
        match find(*id, &list, methods, layout, settings) {
            Ok(vm) => vms.push(vm),
            Err(why) => unreadable.push(why),
        }
    }
    let records = fetch(&vms, layout, timeframe, |n| done(n + unreadable.len())).await;
    let places = this_node(layout);

    // Join the agent's samples with the record of Proxmox VE. Either source alone is enough for a VM.
    let mut histories = Vec::new();
    let mut notes = Vec::new();
    let mut empty = Vec::new();
    for (vm, record) in vms.iter().zip(records) {
        // If the samples cannot be read, the record of Proxmox VE is used. `history --samples` shows the error.
        let reader = Reader::open(&layout.data_dir().join(history::FILE)).ok();
        let reader = reader.map(|reader| reader.restricted_to(Some(vm.guest.clone())));
        let own = reader.as_ref().and_then(|reader| samples(reader, vm.id, timeframe));
        let record = match (record, &own) {
            (Ok(record), _) => record,
            (Err(_), Some(_)) => Vec::new(),
            (Err(why), None) => {
                unreadable.push(format!("{} {} is left out: {why}", vm.kind, vm.id));
                continue;
            }
        };
        let points = recorded::joined(
            own.as_ref().map(own_points).unwrap_or_default(),
            &record.iter().map(point).collect::<Vec<_>>(),
        );
        let Some(trace) = trace(vm, &record, own.as_ref(), &points) else {
            empty.push(vm.id.to_string());
            continue;
        };
        notes.extend(
            notes_about(vm, &trace, own.as_ref(), &points).into_iter().map(|note| (note, vm)),
        );
        let guest = RealGuest {
            config: &vm.config,
            configured: vm.configured,
            own: &vm.own,
            places: &places,
        };
        let sufficient = reader.and_then(|reader| sufficient_sizes(&reader, vm.id));
        histories.push(History::of_guest(trace, &guest, sufficient.unwrap_or_default()));
    }

    if !empty.is_empty() {
        unreadable.push(no_records_message(&empty, timeframe));
    }
    if histories.is_empty() {
        return Err(unreadable.join("; "));
    }
    let means = "The records have means over a minute and longer: shorter peaks are not visible.";
    let notes = [vec![means.to_owned()], grouped(notes), unreadable].concat();
    Ok(Sources { histories, notes })
}

/// The size of this node, which limits what `prepare` sets.
fn this_node(layout: &Layout) -> StartNodes {
    StartNodes {
        virtio_mem: Default::default(),
        cpus_elsewhere: Default::default(),
        ceiling: None,
        here: StartNode {
            cpus: CpuTimes::read(&layout.proc()).ok().map(|times| times.cpus().floor()),
            limits: hardware::dimm_limits(layout),
        },
        others: Vec::new(),
        memory: NodeMemory::read(&layout.proc()).ok().map(|memory| memory.total),
    }
}

/// Each note once, after the guests that it is about.
fn grouped(mut notes: Vec<(String, &Recorded)>) -> Vec<String> {
    notes.sort_by(|a, b| a.0.cmp(&b.0));
    let line = |same: &[(String, &Recorded)]| {
        let guests = match same {
            [(_, vm)] => vm.name.clone(),
            _ => same.iter().map(|(_, vm)| vm.id.to_string()).collect::<Vec<_>>().join(", "),
        };
        format!("{guests}: {}", same[0].0)
    };
    notes.chunk_by(|a, b| a.0 == b.0).map(line).collect()
}

/// The cores and the MiB that cover the peaks with headroom. The means of a record hide the peaks, so a size needs
/// a day of samples.
fn sufficient_sizes(reader: &Reader, vm: VmId) -> Option<[Option<f64>; 2]> {
    let trends = reader.trends(vm, &[], clock::now()).ok()?;
    Some(
        [trends.cpu, trends.memory]
            .map(|trend| Some(trend.fixed_size.filter(|size| size.days >= 1.0)?.for_all)),
    )
}

/// Reads the VM's configuration and settings.
fn find(
    vm: VmId,
    list: &VmList,
    methods: MethodOverrides,
    layout: &Layout,
    settings: &Settings,
) -> Result<Recorded, String> {
    let (node, kind) = place_of(vm, list)?;
    let left_out = |why: &dyn Display| format!("{kind} {vm} is left out: {why}");
    let files = Mounted::new(layout.clone());
    let read = OwnedConfig::read(&files, &node, vm).map_err(|e| left_out(&e))?;
    let datacenter = Datacenter::read(layout).map_err(|e| e.to_string())?;
    let own =
        settings.after_opt_in(&datacenter.candidate(vm, &read.config)).map_err(|e| left_out(&e))?;
    let own = with_explicit_shrink(
        &own,
        &read.known_preparation(&files).percentage_base(),
        &settings.ledger,
    );
    let own = read.with_limits(&files, &own).map_err(|e| left_out(&e))?;
    let OwnedConfig { config, mut configured, .. } = read;
    // The agent never changes `cores` of a VM.
    configured.max_vcpus = config.configured_options().max_vcpus;
    Ok(Recorded {
        id: vm,
        kind,
        guest: Guest::new(vm, kind, config.uuid.clone(), &config.name).with_uid(config.uid.clone()),
        node,
        name: format!("{vm} {}", config.name).trim_end().to_owned(),
        own: methods.applied_to(own),
        config,
        configured,
    })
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
        let guest = (vm.kind, vm.id);
        let node = vm.node.clone();
        let slots = Arc::clone(&slots);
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
fn samples(reader: &Reader, vm: VmId, timeframe: Timeframe) -> Option<Series> {
    let (days, step) = match timeframe {
        Timeframe::Day => (1, 60),
        Timeframe::Week => (7, 900),
        Timeframe::Month => (30, 900),
        Timeframe::Year => (365, 3600),
    };
    let [span, step] = [days * 86_400, step].map(Duration::from_secs);
    let now = clock::now();
    let series = reader.series(vm, now - span, now, Some(step)).ok()?;
    series.cpu.need.iter().any(Option::is_some).then_some(series)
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
            "memory is the value that Proxmox VE reports, with page cache: the real need is lower."
        }
        GuestKind::Lxc => {
            "memory is the value that Proxmox VE reports, without page cache and without files in a tmpfs: the \
             real need can be higher."
        }
    }
}

/// The note about the time at which the agent's samples begin; `None` if they cover the whole timeframe.
fn since(own: &Series, kind: GuestKind) -> Option<String> {
    let first = own.cpu.need.iter().position(Option::is_some).filter(|index| *index > 0)?;
    let first = own.times().nth(first)?.to_string();
    let memory = match kind {
        GuestKind::Qemu => "includes page cache",
        GuestKind::Lxc => "does not include files in a tmpfs",
    };
    Some(format!(
        "from the agent's samples since {}; before that from the record of Proxmox VE, whose memory {memory}.",
        first.get(..16).unwrap_or_default().replace('T', " ")
    ))
}

/// The need of `vm`; `None` if the record is empty.
fn trace(
    vm: &Recorded,
    record: &[RrdPoint],
    own: Option<&Series>,
    points: &[Point],
) -> Option<Trace> {
    let (mut max_cores, mut max_memory) = largest(record);
    let reports_memory = vm.kind == GuestKind::Lxc || vm.config.has_balloon();
    let mut knows_memory = reports_memory && !has_memory_of_the_host(record);
    if let Some(own) = own {
        let most = |had: &[Option<f64>]| had.iter().flatten().copied().fold(0.0, f64::max);
        max_cores = max_cores.max(Cores::from_f64(most(&own.cpu.has)));
        max_memory = max_memory.max(Mib::from_f64(most(&own.memory.has)));
        knows_memory &= own.memory.need.iter().any(Option::is_some);
    }
    let max_memory = knows_memory.then_some(max_memory);
    recorded::trace(&vm.name, points, max_cores, max_memory)
}

/// Whether a record has the memory of the QEMU process instead of the guest's. Proxmox VE 9 records that value for a
/// guest without balloon statistics. It does not show the need, and can exceed the VM's memory.
fn has_memory_of_the_host(record: &[RrdPoint]) -> bool {
    let exceeds =
        |point: &RrdPoint| point.mem.zip(point.maxmem).is_some_and(|(mem, max)| mem > max);
    record.iter().any(exceeds)
}

/// The notes about the sources of a history, its interruptions, and the methods of its guest.
fn notes_about(
    vm: &Recorded,
    trace: &Trace,
    own: Option<&Series>,
    points: &[Point],
) -> Vec<String> {
    let mut notes: Vec<_> = match (&trace.memory, own) {
        (None, _) => Some(
            "memory is left out: the records do not show the need of the guest, which only a balloon driver reports.".to_owned(),
        ),
        (Some(_), Some(own)) => since(own, vm.kind),
        (Some(_), None) => Some(memory_of(vm.kind).to_owned()),
    }.into_iter().collect();
    let unknown = trace.cpu.unknown() as f64 / 3_600_000.0;
    if unknown >= 0.05 {
        notes.push(format!("the record has no data for {unknown:.1} h, which are left out."));
    }
    let full = recorded::full_hours(points, trace.memory.is_some());
    if full >= 0.05 {
        notes.push(format!(
            "the guest used 99 % or more of its CPU for {full:.1} h. That counts as starved; how much more it needed is unknown."
        ));
    }
    if vm.kind == GuestKind::Lxc
        && vm.configured.cpulimit.is_none()
        && vm.own.cpu.method == CpuMethod::Auto
    {
        notes.push("the agent sets a CPU limit only with cpu.method: cpulimit.".to_owned());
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
    Point { time: point.time, cpu: point.cores(), max_cpu: point.maxcpu, memory: point.mebibytes() }
}

/// The most vCPUs and memory that the VM had while it was recorded.
fn largest(record: &[RrdPoint]) -> (Cores, Mib) {
    let most = |values: &dyn Fn(&RrdPoint) -> Option<f64>| {
        record.iter().filter_map(values).fold(0.0, f64::max)
    };
    let memory = most(&|point| point.maxmem) / f64::from(1 << 20);
    (Cores::from_f64(most(&|point| point.maxcpu)), Mib::from_f64(memory))
}
