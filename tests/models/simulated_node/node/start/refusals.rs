//! The configurations that Proxmox VE and QEMU refuse to start, apart from the layout of memory and vCPUs.
//!
//! Source: `qemu-server: QemuServer.pm: config_to_command (3383-3395)`, `CPUConfig.pm: print_cpu_device (675)`,
//! `Memory.pm: config, get_max_mem`. Errors of QEMU have the text of QEMU.

use anyhow::{Result, bail, ensure};

use super::{Config, STATIC_MIB, hotplugs, memory_mib, number};

/// The address bits of the simulated node's CPUs, as in its /proc/cpuinfo.
const HOST_BITS: u32 = 48;
/// The address bits that Proxmox VE assumes for CPU models other than that of the node (`Memory.pm: get_max_mem`).
const COMMON_BITS: u32 = 40;
/// The largest memory that Proxmox VE gives to a VM (`Memory.pm: get_max_mem`).
const MOST_MIB: u64 = 4_194_304;
/// The CPU models of QEMU without long mode.
const NARROW: [&str; 9] =
    ["486", "athlon", "coreduo", "kvm32", "n270", "pentium", "pentium2", "pentium3", "qemu32"];

/// The property `key` of a property string. The name of the key `default` can be omitted.
fn property<'a>(text: &'a str, key: &str, default: &str) -> Option<&'a str> {
    text.split(',').find_map(|part| match part.split_once('=') {
        Some((name, value)) => (name == key).then_some(value),
        None => (key == default).then_some(part),
    })
}

/// The type in `machine`, which is optional (`Machine.pm: $machine_fmt`).
fn machine_type(config: &Config) -> &str {
    let machine = config.get("machine").map_or("", String::as_str);
    property(machine, "type", "type").unwrap_or("pc")
}

/// Whether a network card gets `vhost=on` (`QemuServer.pm: print_netdev_full`).
pub(super) fn uses_vhost(config: &Config) -> bool {
    let mut cards = config.iter().filter(|(key, _)| key.starts_with("net"));
    cards.any(|(_, card)| {
        let is_virtio = property(card, "virtio", "").is_some()
            || property(card, "model", "model") == Some("virtio");
        is_virtio && property(card, "bridge", "").is_some()
    })
}

/// Whether all vCPUs except the first are separate devices.
pub(super) fn plugs_one_by_one(config: &Config) -> bool {
    let version = machine_type(config).rsplit('-').next().unwrap_or_default();
    let mut parts = version.split(['.', '+']).map(str::parse::<u32>);
    let old = matches!((parts.next(), parts.next()), (Some(Ok(major)), Some(Ok(minor))) if (major, minor) < (2, 7));
    hotplugs(config, "cpu") && !old
}

/// The checks of `CPUConfig.pm: print_cpu_device`, and the errors of QEMU if custom arguments change the CPUs so that
/// the devices do not match.
pub(super) fn check_cpu_devices(config: &Config, vcpus: u32) -> Result<()> {
    if !plugs_one_by_one(config) || vcpus < 2 {
        return Ok(());
    }
    let virt = machine_type(config).starts_with("virt");
    let arch = config.get("arch").map_or("x86_64", String::as_str);
    ensure!(arch == "x86_64" && !virt, "Hotplug of non x86_64 CPU not yet supported");
    let args = config.get("args").map_or("", String::as_str);
    ensure!(
        !args.split_whitespace().any(|word| word == "-cpu"),
        "Invalid CPU type, expected cpu type: the one of -cpu"
    );
    Ok(())
}

/// The checks of `Memory.pm: config` and `get_max_mem`.
pub(super) fn check_reach(config: &Config) -> Result<()> {
    let cpu = config.get("cpu").map_or("", String::as_str);
    let model = property(cpu, "cputype", "cputype").unwrap_or("kvm64");
    let bits = match property(cpu, "phys-bits", "cputype") {
        Some("host") => HOST_BITS,
        Some(bits) => bits.parse()?,
        None if matches!(model, "host" | "max") => HOST_BITS,
        None => HOST_BITS.min(COMMON_BITS),
    };
    let most = 1_u64.checked_shl((bits & !1).saturating_sub(21)).unwrap_or(MOST_MIB).min(MOST_MIB);
    ensure!(memory_mib(config) <= most, "Total memory is bigger than {most}MB");
    ensure!(
        !NARROW.contains(&model),
        "Address space limit 0xfffffffff < 0x80bfffffff phys-bits too low (36)"
    );
    Ok(())
}

/// The checks of the NUMA topology (`Memory.pm: config`), and of the sum in QEMU (`hw/core/numa.c:
/// numa_complete_configuration`).
pub(super) fn check_numa(config: &Config) -> Result<()> {
    let numa = number(config, "numa") == Some(1);
    ensure!(numa || !config.contains_key("hugepages"), "numa needs to be enabled to use hugepages");
    if !numa {
        return Ok(());
    }
    let sockets = number(config, "sockets").unwrap_or(1).max(1);
    let gigantic = config.get("hugepages").is_some_and(|size| size == "1024");
    let fixed = if hotplugs(config, "memory") {
        STATIC_MIB * if gigantic { sockets } else { 1 }
    } else {
        memory_mib(config)
    };
    let mut total = None;
    for node in 0..8 {
        let Some(text) = config.get(&format!("numa{node}")) else {
            continue;
        };
        let Some(memory) = property(text, "memory", "") else {
            bail!("missing NUMA node{node} memory value");
        };
        ensure!(property(text, "cpus", "").is_some(), "missing NUMA node{node} cpus");
        if let Some(hosts) = property(text, "hostnodes", "") {
            ensure!(
                property(text, "policy", "").is_some(),
                "you need to define a policy for hostnode {hosts}"
            );
        }
        total = Some(total.unwrap_or(0) + memory.parse::<u64>()?);
    }
    match total {
        Some(total) => {
            ensure!(total == fixed, "total memory for NUMA nodes must be equal to vm static memory")
        }
        None => ensure!(fixed % sockets == 0, "total memory for NUMA nodes should equal RAM size"),
    }
    Ok(())
}
