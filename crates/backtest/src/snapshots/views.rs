//! The parts of the view of a simulated VM: its capabilities, its sizes and its readings.

use std::time::Duration;

use crate::bill::Grid;
use crate::meter::Usage;
use vm_autoscale_model::{
    Balloon, Capabilities, Capability, Cores, CpuSample, CpuUsage, CpuView, GuestKind, MemoryNeed,
    MemoryView, Method, Mib, Moment, Percent, Reading, Resource,
};

use super::{ENDLESS, trace_reading};

/// The size of the smallest DIMM in Proxmox VE.
const DIMM_MIB: u64 = 512;

pub(super) fn guest_capabilities(
    (kind, resource): (GuestKind, Resource),
    grid: Grid,
    shrinks: bool,
) -> Capabilities {
    let least = resource.amount(grid.min);
    let most = resource.amount(grid.top());
    let moves = || Capability::Now { least, most, shrinks };
    let mut can = Capabilities::none("not simulated");
    if kind == GuestKind::Lxc {
        let methods = [Method::ContainerCpuLimit, Method::Limit, Method::Cores];
        let methods = methods.into_iter().filter(|l| l.resource() == resource);
        can.container = methods.map(|method| (method, moves())).collect();
        return can;
    }
    match resource {
        Resource::Cpu => (can.vcpus, can.cpulimit) = (moves(), moves()),
        Resource::Memory => {
            can.balloon = moves();
            can.dimm = moves();
            let least = Mib::from_f64(grid.min).0;
            let most = Mib::from_f64(grid.top()).0;
            let count = most.saturating_sub(least) / DIMM_MIB;
            can.sizes = (0..=count).map(|n| Mib(least + n * DIMM_MIB)).collect();
        }
    }
    can
}

pub(super) fn cpu(resource: Resource, method: Option<Method>, grid: Grid, start: f64) -> CpuView {
    let (top, start) = match resource {
        Resource::Cpu => (Cores::from_f64(grid.top()), Cores::from_f64(start)),
        Resource::Memory => (Cores::whole(1), Cores::whole(1)),
    };
    let by_cpu_limit = method.is_some_and(Method::limits_cpu_time);
    let vcpus = if by_cpu_limit { top } else { start };
    let now = Moment::default();
    CpuView {
        most_vcpus: top.ceil(),
        configured: vcpus.ceil(),
        vcpus: trace_reading(vcpus.ceil(), now),
        idle: 0,
        is_booting: false,
        is_known_to_online: true,
        limit: trace_reading(by_cpu_limit.then_some(start), now),
        usage: Reading::unknown("not simulated"),
    }
}

pub(super) fn memory(
    resource: Resource,
    method: Option<Method>,
    grid: Grid,
    start: f64,
) -> MemoryView {
    let (top, start) = match resource {
        Resource::Cpu => (Mib::gib(1), Mib::gib(1)),
        Resource::Memory => (Mib::from_f64(grid.top()), Mib::from_f64(start)),
    };
    let now = Moment::default();
    let by_dimms = method
        .is_some_and(|method| method.resource() == Resource::Memory && !method.moves_balloon());
    let actual = if by_dimms {
        Reading::unknown("the VM has no balloon")
    } else {
        trace_reading(start, now)
    };
    MemoryView {
        configured: top,
        total: trace_reading(if by_dimms { start } else { top }, now),
        balloon: Balloon {
            is_filled_at_boot: false,
            deflates_on_oom: false,
            device: !by_dimms,
            configured: (!by_dimms).then_some(start),
            most: None,
            shares: (!by_dimms).then_some(0),
            actual,
        },
        resident: trace_reading(Mib::ZERO, now),
        // Large enough to confirm every need in the history.
        touched: trace_reading(Mib::gib(u64::from(ENDLESS)), now),
        peak: None,
        spike: None,
        cache_misses: None,
        virtio_mem: None,
        guest_total: None,
        huge_pages_free: Mib::ZERO,
        bound_free: None,
        pinned: false,
        offline: Some(Mib::ZERO),
        need: Reading::unknown("not simulated"),
        killed: None,
    }
}

/// The CPU usage, as read from the control group.
pub(super) fn cpu_usage(
    usage: &[Usage],
    throttled: Option<Percent>,
    waiting: Option<Cores>,
    now: Moment,
) -> Reading<CpuUsage> {
    if usage.is_empty() {
        return Reading::unknown("not in the history");
    }
    let sample =
        |sample: &Usage| CpuSample { span: sample.span, mean: Cores::from_f64(sample.value) };
    let span: Duration = usage.iter().map(|sample| sample.span).sum();
    let used: f64 = usage.iter().map(|sample| sample.value * sample.span.as_secs_f64()).sum();
    let usage = CpuUsage {
        mean: Cores::from_f64(used / span.as_secs_f64()),
        samples: usage.iter().map(sample).collect(),
        throttled,
        waiting,
        more_can_wait: false,
        busiest_vcpu: None,
        qemu_threads: None,
        polled: Cores::ZERO,
    };
    trace_reading(usage, now)
}

/// The memory need, as reported by the guest. A guest that needs more than its allocation reports pressure.
pub(super) fn memory_need(
    kind: GuestKind,
    usage: &[Usage],
    held: f64,
    now: Moment,
) -> Reading<MemoryNeed> {
    let Some(sample) = usage.last() else {
        return Reading::unknown("not in the history");
    };
    let is_under_pressure = sample.value >= held;
    let need = MemoryNeed {
        need: Mib::from_f64(sample.value),
        includes_cache: false,
        // Only the balloon driver of a VM reports available memory.
        available: (kind == GuestKind::Qemu && !is_under_pressure)
            .then(|| Mib::from_f64(held - sample.value)),
        pressure: is_under_pressure,
        out_of_memory: false,
    };
    trace_reading(need, now)
}
