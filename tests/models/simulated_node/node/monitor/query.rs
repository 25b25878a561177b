//! The queries of the monitor, with replies in the recorded formats.

use serde_json::{Value, json};

use super::super::machine::{GuestStatistics, Machine, UNKNOWN};
use super::super::scenario::Statistics;
use super::super::virtio_mem::BLOCK;
use super::{Reply, balloon};

pub(crate) fn query_status(machine: &Machine) -> Value {
    json!({"status": machine.run_state(), "running": machine.running})
}

pub(crate) fn query_machines(machine: &Machine) -> Value {
    json!([{
        "name": "pc-i440fx-10.2",
        "alias": "pc",
        "is-default": true,
        "is-current": true,
        "pve-version": "pve0",
        "cpu-max": 255,
        "hotpluggable-cpus": true,
        "numa-mem-supported": true,
        "deprecated": false,
        "acpi": true,
        "default-cpu-type": machine.cpu_type,
        "default-ram-id": "pc.ram",
    }])
}

pub(crate) fn query_proxmox_support() -> Value {
    json!({
        "backup-max-workers": true,
        "pbs-dirty-bitmap": true,
        "pbs-dirty-bitmap-savevm": true,
        "pbs-library-version": "1.5.2 (pvelab)",
        "pbs-masterkey": true,
        "query-bitmap-info": true,
    })
}

/// The position of a CPU. With NUMA, it includes the node.
fn cpu_props(machine: &Machine, index: u32) -> Value {
    let (socket, core) = (index / machine.topology.cores, index % machine.topology.cores);
    let mut props = json!({"core-id": core, "thread-id": 0, "socket-id": socket});
    if machine.numa {
        props["node-id"] = json!(machine.topology.node(index).unwrap_or(0));
    }
    props
}

pub(crate) fn query_cpus_fast(machine: &Machine) -> Value {
    let cpus = machine.vcpus.iter().map(|vcpu| {
        json!({
            "thread-id": vcpu.tid,
            "qom-type": machine.cpu_type,
            "props": cpu_props(machine, vcpu.index),
            "qom-path": vcpu.path(),
            "cpu-index": vcpu.index,
            "target": "x86_64",
        })
    });
    Value::Array(cpus.collect())
}

/// The answer to `query-stats` for the counters of halt polling.
pub(crate) fn query_halt_polling(machine: &Machine) -> Value {
    let cpus = machine.vcpus.iter().map(|vcpu| {
        json!({
            "provider": "kvm",
            "stats": [
                {"name": "halt_poll_fail_ns", "value": 0},
                {"name": "halt_poll_success_ns", "value": (vcpu.polled_s * 1e9) as u64},
            ],
            "qom-path": vcpu.path(),
        })
    });
    Value::Array(cpus.collect())
}

pub(crate) fn query_hotpluggable_cpus(machine: &Machine) -> Value {
    let places = (0..machine.max_vcpus()).rev().map(|index| {
        let mut place = json!({
            "props": cpu_props(machine, index),
            "vcpus-count": 1,
            "type": machine.cpu_type,
        });
        if let Some(vcpu) = machine.vcpus.iter().find(|vcpu| vcpu.index == index) {
            place["qom-path"] = json!(vcpu.path());
        }
        place
    });
    Value::Array(places.collect())
}

pub(crate) fn query_memory_devices(machine: &Machine) -> Value {
    let dimms = machine.dimms.iter().map(|dimm| {
        json!({
            "type": "dimm",
            "data": {
                "memdev": format!("/objects/{}", dimm.memdev),
                "hotplugged": dimm.hotplugged,
                "addr": dimm.addr,
                "hotpluggable": true,
                "size": dimm.size,
                "slot": dimm.slot,
                "node": dimm.node,
                "id": dimm.id,
            },
        })
    });
    let virtio_mem = machine.virtio_mem.iter().map(|device| {
        json!({
            "type": "virtio-mem",
            "data": {
                "memdev": format!("/objects/{}", device.memdev),
                "id": device.id,
                "memaddr": device.addr,
                "node": 0,
                "requested-size": device.requested,
                "size": device.plugged,
                "max-size": device.size,
                "block-size": BLOCK,
            },
        })
    });
    Value::Array(dimms.chain(virtio_mem).collect())
}

pub(crate) fn query_memory_size_summary(machine: &Machine) -> Value {
    json!({
        "base-memory": machine.boot_memory,
        "plugged-memory": machine.ram() - machine.boot_memory + machine.plugged().0,
    })
}

/// The extended form of Proxmox VE. It contains the guest's numbers only while polling is on and after the first
/// report.
pub(crate) fn query_balloon(machine: &Machine) -> Reply {
    let balloon = balloon(machine)?;
    let mut info = json!({"actual": machine.actual(), "max_mem": machine.ram()});
    if let (Some(statistics), true) = (balloon.reported(), balloon.polling_s > 0) {
        info["mem_swapped_in"] = json!(statistics.swap_in);
        info["mem_swapped_out"] = json!(statistics.swap_out);
        info["major_page_faults"] = json!(statistics.major_faults);
        info["minor_page_faults"] = json!(statistics.minor_faults);
        info["free_mem"] = json!(statistics.free);
        info["total_mem"] = json!(statistics.total);
        info["last_update"] = json!(statistics.at);
    }
    Ok(info)
}

/// The counters of the disks. As in the recordings, a guest that has read nothing has no disk.
pub(crate) fn query_blockstats(bytes_read: u64, reads: u64) -> Value {
    match bytes_read {
        0 => json!([]),
        _ => {
            json!([{"device": "drive-scsi0", "stats": {"rd_bytes": bytes_read, "rd_operations": reads, "wr_bytes": 0}}])
        }
    }
}

/// Selects one of the guest's numbers.
type Counter = fn(&GuestStatistics) -> u64;

pub(crate) fn guest_stats(now: Option<&GuestStatistics>, kind: Statistics) -> Value {
    let known = |value: Counter| now.map_or(UNKNOWN, value);
    let mut stats = json!({
        "stat-swap-in": known(|now| now.swap_in),
        "stat-swap-out": known(|now| now.swap_out),
        "stat-major-faults": known(|now| now.major_faults),
        "stat-minor-faults": known(|now| now.minor_faults),
        "stat-free-memory": known(|now| now.free),
        "stat-total-memory": known(|now| now.total),
        "stat-available-memory": known(|now| now.available),
        "stat-disk-caches": known(|now| now.caches),
        "stat-htlb-pgalloc": known(|_| 0),
        "stat-htlb-pgfail": known(|_| 0),
    });
    let newer: [(&str, Counter); 6] = [
        ("stat-oom-kills", |now| now.oom_kills),
        ("stat-alloc-stalls", |now| now.alloc_stalls),
        ("stat-async-scans", |now| now.direct_reclaims.saturating_mul(2)),
        ("stat-async-reclaims", |now| now.direct_reclaims),
        ("stat-direct-scans", |now| now.direct_reclaims.saturating_mul(2)),
        ("stat-direct-reclaims", |now| now.direct_reclaims),
    ];
    for (name, value) in newer {
        match kind {
            Statistics::OldQemu => {}
            Statistics::NewQemu => stats[name] = json!(UNKNOWN),
            Statistics::NewQemuNewKernel => stats[name] = json!(known(value)),
        }
    }
    json!({"stats": stats, "last-update": now.map_or(0, |now| now.at)})
}
