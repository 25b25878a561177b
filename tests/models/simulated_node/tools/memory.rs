//! Changes the memory of a running VM through DIMMs: the ladder of sizes, plug and unplug, and the
//! checks at the start.
//!
//! Source: `qemu-server: src/PVE/QemuServer/Memory.pm`. The calculation starts with the value in the configuration, not
//! with that in QEMU. So a repeated shrink after a late unplug removes too much (recorded in 21 to 23).

use serde_json::{Value, json};

use super::failure::{Done, Failure};
use super::monitor::Monitor;
use super::session::Session;
use super::store;
use crate::faults::Point;
use crate::vmconf::VmConfig;

/// The boot memory of a VM with memory hotplug.
const STATIC_MIB: u64 = 1024;
/// The size of the first DIMMs.
const FIRST_DIMM_MIB: u64 = 512;
/// The size of the first DIMMs with huge pages of 1 GiB.
const FIRST_HUGE_DIMM_MIB: u64 = 1024;
/// The number of DIMMs of each size, and the number of sizes. Each size is twice as large as the one before.
const DIMMS_PER_SIZE: u64 = 32;
const SIZES: u64 = 8;
/// The largest memory of any VM: 4 TiB.
const MOST_MIB: u64 = 4 * 1024 * 1024;
/// The number of physical address bits that Proxmox VE assumes if those of the node are unknown.
const FALLBACK_ADDRESS_BITS: u32 = 36;
/// The largest number of address bits for CPU types other than `host` and `max`.
const COMMON_ADDRESS_BITS: u32 = 40;
/// The time between an unplug request and the check, in seconds.
const UNPLUG_PAUSE: f64 = 3.0;
/// The number of repeated unplug requests.
const UNPLUG_RETRIES: u32 = 5;
/// Bytes in a MiB.
const MIB: u64 = 1024 * 1024;

/// One DIMM of the ladder.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Dimm {
    name: String,
    size_mib: u64,
    /// The NUMA node in the guest.
    node: u64,
    /// The memory of the VM with this DIMM and all lower ones.
    total_mib: u64,
}

/// The DIMMs of a VM with at least `target` MiB, in order. The last one reaches or exceeds the target.
fn ladder(config: &VmConfig, target: u64) -> Vec<Dimm> {
    let huge = config.get("hugepages") == Some("1024");
    let (sockets, _) = config.topology();
    let mut size_mib = if huge { FIRST_HUGE_DIMM_MIB } else { FIRST_DIMM_MIB };
    let mut total_mib = static_mib(config);
    let mut dimms = Vec::new();
    for group in 0..SIZES {
        for index in 0..DIMMS_PER_SIZE {
            if total_mib >= target {
                return dimms;
            }
            total_mib += size_mib;
            let name = format!("dimm{}", group * DIMMS_PER_SIZE + index);
            dimms.push(Dimm { name, size_mib, node: index % sockets, total_mib });
        }
        size_mib *= 2;
    }
    dimms
}

fn static_mib(config: &VmConfig) -> u64 {
    let (sockets, _) = config.topology();
    if config.get("hugepages") == Some("1024") { STATIC_MIB * sockets } else { STATIC_MIB }
}

/// The largest memory for QEMU: half of the physical address space.
fn most_mib(session: &Session, config: &VmConfig) -> u64 {
    let host = host_address_bits(session);
    let mut model = None;
    let mut asked = None;
    for part in config.get("cpu").unwrap_or_default().split(',') {
        match part.split_once('=') {
            Some(("phys-bits", "host")) => asked = host,
            Some(("phys-bits", bits)) => asked = bits.parse().ok(),
            Some(("cputype", name)) => model = Some(name),
            None if !part.is_empty() => model = Some(part),
            _ => {}
        }
    }
    let host = host.unwrap_or(FALLBACK_ADDRESS_BITS);
    let common =
        if matches!(model, Some("host" | "max")) { host } else { host.min(COMMON_ADDRESS_BITS) };
    let bits = asked.unwrap_or(common) & !1;
    1_u64.checked_shl(bits.saturating_sub(21)).unwrap_or(MOST_MIB).min(MOST_MIB)
}

/// Whether `maxmem` in `args`, the hole below 4 GiB and the PCI range do not fit into the address bits that `cpu: host` has on this node
/// (QEMU: hw/i386/pc.c: pc_memory_init).
fn exceeds_address_bits_of_node(session: &Session, config: &VmConfig) -> bool {
    let maxmem_gib = || -> Option<u64> {
        config.get("args")?.split_once("maxmem=")?.1.split_once('G')?.0.parse().ok()
    };
    let is_host = config.get("cpu").is_some_and(|cpu| cpu.starts_with("host"));
    let sizes = maxmem_gib().filter(|_| is_host).zip(host_address_bits(session));
    sizes.is_some_and(|(gib, bits)| gib + 36 > 1 << bits.saturating_sub(30))
}

fn host_address_bits(session: &Session) -> Option<u32> {
    let cpuinfo = session.read("proc/cpuinfo")?;
    let line = cpuinfo.lines().find_map(|line| line.strip_prefix("address sizes"))?;
    line.trim_start_matches([' ', '\t', ':']).split_whitespace().next()?.parse().ok()
}

/// Changes the memory of the running VM towards `target` MiB. The configuration then has the reached size: after a
/// growth at least the target, and after a shrink at most the target.
pub(crate) fn hotplug(
    session: &Session,
    vmid: u32,
    config: &mut VmConfig,
    target: u64,
) -> Done<()> {
    let current = config.memory_mib();
    if target == current {
        return Ok(());
    }
    let least = static_mib(config);
    if target < least {
        let place = "at /usr/share/perl5/PVE/QemuServer/Memory.pm line 219.";
        return Err(Failure::died(format!("memory can't be lower than {least} MB {place}")));
    }
    let most = most_mib(session, config);
    if target > most {
        return Err(Failure::died(format!("you cannot add more memory than max mem {most} MB!")));
    }
    if target > current {
        grow(session, vmid, config, target)
    } else {
        shrink(session, vmid, config, target)
    }
}

fn grow(session: &Session, vmid: u32, config: &mut VmConfig, target: u64) -> Done<()> {
    let monitor = Monitor::new(session, vmid);
    let current = config.memory_mib();
    let dimms: Vec<Dimm> =
        ladder(config, target).into_iter().filter(|dimm| dimm.total_mib > current).collect();
    for (done, dimm) in dimms.iter().enumerate() {
        let backend = format!("mem-{}", dimm.name);
        let plugged = monitor.command("object-add", backend_of(config, &backend, dimm.size_mib)).and_then(|_| {
            let device = json!({ "driver": "pc-dimm", "id": dimm.name, "memdev": backend, "node": dimm.node });
            monitor.command("device_add", device)
        });
        if let Err(failure) = plugged {
            let _ = monitor.command("object-del", json!({ "id": backend }));
            return Err(failure);
        }
        session.reach(Point::Unrecorded)?;
        record(session, vmid, config, dimm.total_mib)?;
        if done + 1 == dimms.len().div_ceil(2) {
            session.reach(Point::HalfPlugged)?;
        }
    }
    Ok(())
}

fn backend_of(config: &VmConfig, id: &str, size_mib: u64) -> Value {
    let size = size_mib * MIB;
    match config.get("hugepages") {
        Some(pages) => {
            let page_mib: u64 = pages.parse().unwrap_or(2);
            let path = format!("/run/hugepages/kvm/{}kB", page_mib * 1024);
            json!({ "qom-type": "memory-backend-file", "id": id, "size": size, "mem-path": path, "share": true, "prealloc": true })
        }
        None => json!({ "qom-type": "memory-backend-ram", "id": id, "size": size }),
    }
}

fn shrink(session: &Session, vmid: u32, config: &mut VmConfig, target: u64) -> Done<()> {
    let monitor = Monitor::new(session, vmid);
    let mut current = config.memory_mib();
    let mut present = dimms_present(&monitor)?;
    present.sort_by_key(|(number, _)| std::cmp::Reverse(*number));
    let needed = present.iter().scan(current, |left, (_, size)| {
        let more = *left > target;
        *left = left.saturating_sub(*size);
        more.then_some(())
    });
    let steps = needed.count();
    for (done, (number, size_mib)) in present.into_iter().take(steps).enumerate() {
        let name = format!("dimm{number}");
        session.print(&format!("try to unplug memory dimm {name}\n"));
        unplug(session, &monitor, number)?;
        session.reach(Point::Unrecorded)?;
        current = current.saturating_sub(size_mib);
        let _ = monitor.command("object-del", json!({ "id": format!("mem-{name}") }));
        record(session, vmid, config, current)?;
        if done + 1 == steps.div_ceil(2) {
            session.reach(Point::HalfPlugged)?;
        }
    }
    Ok(())
}

fn unplug(session: &Session, monitor: &Monitor<'_>, number: u64) -> Done<()> {
    let mut retry = 0;
    loop {
        // If the guest refuses, the only sign is that the DIMM stays.
        let _ = monitor.human(&format!("device_del dimm{number}"));
        session.sleep(UNPLUG_PAUSE);
        if dimms_present(monitor)?.iter().all(|(present, _)| *present != number) {
            return Ok(());
        }
        if retry > UNPLUG_RETRIES {
            return Err(Failure::parameter(format!("dimm{number}"), "error unplug memory module"));
        }
        retry += 1;
    }
}

/// The numbers and the sizes in MiB of the DIMMs in QEMU.
fn dimms_present(monitor: &Monitor<'_>) -> Done<Vec<(u64, u64)>> {
    let devices = monitor.command("query-memory-devices", json!({}))?;
    let dimm = |device: &Value| {
        let number = device["data"]["id"].as_str()?.strip_prefix("dimm")?.parse().ok()?;
        Some((number, device["data"]["size"].as_u64()? / MIB))
    };
    Ok(devices.as_array().into_iter().flatten().filter_map(dimm).collect())
}

fn record(session: &Session, vmid: u32, config: &mut VmConfig, mib: u64) -> Done<()> {
    config.active.insert("memory".to_owned(), mib.to_string());
    store::write(session, vmid, config)
}

/// The memory checks of Proxmox VE at the start of a VM.
pub(crate) fn check_at_start(session: &Session, config: &VmConfig) -> Done<()> {
    if config.get("hugepages").is_some() && !config.flag("numa") {
        return Err(Failure::died("numa needs to be enabled to use hugepages"));
    }
    if exceeds_address_bits_of_node(session, config) {
        return Err(Failure::died("start failed: QEMU exited with code 1"));
    }
    if !config.hotplugs("memory") {
        return Ok(());
    }
    let memory = config.memory_mib();
    let refuse = |message: String| Err(Failure::died(message));
    if !config.flag("numa") {
        return refuse("NUMA needs to be enabled for memory hotplug".to_owned());
    }
    let most = most_mib(session, config);
    if memory > most {
        return refuse(format!("Total memory is bigger than {most}MB"));
    }
    if (0..8).any(|node| config.get(&format!("numa{node}")).is_some()) {
        return refuse("cannot enable memory hotplugging with custom NUMA topology".to_owned());
    }
    let least = static_mib(config);
    if memory < least {
        return refuse(format!("minimum memory must be {least}MB"));
    }
    if (0..10).any(|index| config.get(&format!("virtiofs{index}")).is_some()) {
        return refuse("Memory hotplug does not work in combination with virtio-fs.".to_owned());
    }
    match ladder(config, memory).last() {
        Some(last) if last.total_mib > memory => refuse(format!(
            "memory size ({memory}) must be aligned to {} for hotplugging",
            last.size_mib
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(text: &str) -> VmConfig {
        VmConfig::parse(101, text).0
    }

    #[test]
    fn dimm_sizes_double_after_every_32() {
        let dimms = ladder(&config("sockets: 2\n"), 66_560);
        let count = |size| dimms.iter().filter(|dimm| dimm.size_mib == size).count();
        assert_eq!((count(512), count(1024), count(2048), dimms.len()), (32, 32, 8, 72));
        assert_eq!(dimms.last().map(|dimm| dimm.total_mib), Some(66_560));
        assert_eq!((dimms[0].node, dimms[1].node, dimms[32].node), (0, 1, 0));
    }

    #[test]
    fn an_unaligned_size_ends_above_itself() {
        assert_eq!(ladder(&config(""), 2100).last().map(|dimm| dimm.total_mib), Some(2560));
        assert_eq!(ladder(&config(""), 1024), []);
    }

    #[test]
    fn huge_pages_of_1_gib_start_with_1_gib_for_each_socket() {
        let dimms = ladder(&config("hugepages: 1024\nsockets: 2\n"), 4096);
        let shape: Vec<(u64, u64)> =
            dimms.iter().map(|dimm| (dimm.size_mib, dimm.total_mib)).collect();
        assert_eq!(shape, [(1024, 3072), (1024, 4096)]);
    }
}
