//! Capacity to grow without DIMMs: a higher `memory`, with the balloon at the configured size. Proxmox VE sets the
//! balloon at each cold start (QemuServer.pm: vm_start_nolock), so the guest needs nothing but its balloon driver.

use super::{MissingOptions, StartNodes, line};
use crate::start_rules::can_start_larger;
use crate::{Hotplug, TargetSize, VmConfig};
use vm_autoscale_model::{CEILING_PER_OVERHEAD, Mib};

/// The largest `memory` as a multiple of the configured size. The balloon takes the difference at each boot, at about 1 GiB a
/// second, and programs that start meanwhile see too much memory.
pub(super) const MOST_TIMES: u64 = 8;

/// What Linux sets aside once it has memory above the address 4 GiB: 64 MiB of bounce buffers, and the watermarks and
/// reserves of one more zone.
const HIGH_ZONE: Mib = Mib(144);
/// The watermarks for transparent huge pages, which Linux omits or lowers in a guest below 1 GiB (mm/khugepaged.c:
/// set_recommended_min_free_kbytes).
const HUGE_PAGE_WATERMARKS: Mib = Mib(64);
/// The data of further possible vCPUs, and the variation between boots.
const SLACK: Mib = Mib(8);
/// The sizes that admins choose are multiples of this many MiB.
const USUAL_STEP: u64 = 256;

/// The available memory that Linux loses because a VM with `config` has `memory` instead.
fn overhead(config: &VmConfig, memory: Mib) -> Mib {
    // The largest memory that stays below the address 4 GiB (QEMU: hw/i386/pc_q35.c: pc_q35_init; pc_piix.c: pc_init1).
    let is_q35 = config
        .machine
        .as_deref()
        .is_some_and(|it| it.contains("q35"));
    let low = if is_q35 { Mib(2815) } else { Mib(3583) };
    let added = memory.saturating_sub(config.memory);
    let mut overhead = Mib(added.0.div_ceil(CEILING_PER_OVERHEAD)) + SLACK;
    if config.memory <= low && memory > low {
        overhead = overhead + HIGH_ZONE;
    }
    if config.memory < Mib::gib(1) {
        overhead = overhead + HUGE_PAGE_WATERMARKS;
    }
    overhead
}

/// The highest ceiling that the size of the VM allows. The overhead of an earlier ceiling is no part of the size; otherwise
/// each `prepare` would allow more than the last one.
fn highest(config: &VmConfig) -> Mib {
    let mut size = config.configured_options().most_memory();
    if size < config.memory {
        let by_pages = Mib(config.memory.saturating_sub(size).0 / (CEILING_PER_OVERHEAD - 1));
        size = size.saturating_sub(by_pages + HIGH_ZONE + HUGE_PAGE_WATERMARKS + Mib(4 * SLACK.0));
    }
    Mib(size
        .0
        .max(1)
        .div_ceil(USUAL_STEP)
        .saturating_mul(USUAL_STEP * MOST_TIMES))
}

/// The ceiling for `wanted`, and the reason if it is lower.
pub(super) fn capped(config: &VmConfig, places: &StartNodes, wanted: Mib) -> (Mib, Option<String>) {
    let by_size = highest(config);

    if let Some(fits) = places
        .ceiling
        .filter(|fits| *fits < wanted.min(by_size).min(places.memory.unwrap_or(wanted)))
    {
        let why = "with more, the VM could take memory that the other guests of this node need, at a boot or by deflate-on-oom; migrate a VM, or reduce one";
        return (fits, Some(why.to_owned()));
    }
    match within_nodes(places, wanted.min(by_size)) {
        // Linux refuses a mapping above the node's memory and swap (mm/util.c: __vm_enough_memory).
        capped @ (_, Some(_)) => capped,
        _ if by_size < wanted => {
            let why = format!(
                "a VM can grow to {MOST_TIMES} times its configured size, so a higher maximum needs a larger VM"
            );
            (by_size, Some(why))
        }
        _ => (wanted, None),
    }
}

/// As much of `wanted` as the smallest node has, and the reason if that is less.
pub(super) fn within_nodes(places: &StartNodes, wanted: Mib) -> (Mib, Option<String>) {
    let why = "a node on which the VM can start has no more memory";
    let node = places.memory.filter(|node| *node < wanted);
    (node.unwrap_or(wanted), node.map(|_| why.to_owned()))
}

/// Raises `memory` as far towards the wish as possible. An error says why the balloon cannot serve this VM.
pub(super) fn ceiling_step(
    config: &VmConfig,
    places: &StartNodes,
    wish: TargetSize,
) -> MissingOptions {
    // With memory hotplug, `qm set` would plug the new memory at once.
    if config.hotplug.contains(&Hotplug::Memory) || wish.memory <= config.memory {
        return Ok(Vec::new());
    }
    let (Mib(memory), _) = capped(config, places, wish.memory);
    // With NUMA, each socket gets an equal part.
    let memory = Mib(memory - memory % u64::from(config.sockets.max(1)));
    if let Some(why) = obstacle(config, places, memory) {
        return Err(why);
    }
    if memory <= config.memory {
        return Ok(Vec::new());
    }
    let size = config.configured_options().most_memory();
    let overhead = overhead(config, memory);
    let why = format!(
        "the VM starts with its current size, plus the {overhead} that its kernel needs to manage the new maximum"
    );
    let mut step = vec![
        line(
            "memory",
            memory.0,
            "the maximum memory without another power cycle",
        ),
        line("balloon", (size + overhead).min(memory).0, &why),
    ];
    if config.shares != Some(0) {
        step.push(line(
            "shares",
            0,
            "turns off the auto-ballooning of Proxmox VE",
        ));
    }
    Ok(step)
}

fn obstacle(config: &VmConfig, places: &StartNodes, memory: Mib) -> Option<String> {
    let why = if config.is_windows() {
        "Windows touches all memory at boot, before ballooning can limit it"
    } else if let Some(pinned) = config.pinned_because() {
        return Some(pinned.into());
    } else if !config.is_linux() {
        "only a Linux guest is known to have a balloon driver; if this is one, set `ostype: l26`"
    } else if places.memory.is_none() {
        "the VM may start on a node whose memory is not known"
    } else if !can_start_larger(config, memory, places.here) {
        "it is unknown whether the VM starts with more memory, because of its `cpu` and `args` options"
    } else {
        return None;
    };
    Some(why.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_overhead_covers_the_available_memory_that_debian_loses() {
        // Debian 13, in MiB: the size and the ceiling, the balloon, and MemAvailable without and with the ceiling.
        for (size, ceiling, balloon, before, after) in [
            (1024, 4096, 1145, 825, 762),
            (2048, 8192, 2226, 1814, 1724),
            (2048, 16384, 2378, 1869, 1762),
            (4096, 8192, 4096, 3704, 3614),
            (4096, 16384, 4324, 3704, 3668),
        ] {
            let lost = balloon - size + before - after;
            let Mib(added) = overhead(&VmConfig::parse(&format!("memory: {size}")), Mib(ceiling));
            assert!(
                (lost..lost + 48).contains(&added),
                "{size} to {ceiling}: {added}, not {lost}"
            );
        }
    }

    #[test]
    fn an_earlier_ceiling_does_not_change_the_highest_one() {
        for size in [256, 512, 1024, 2048, 3072, 4096, 65536] {
            let plain = VmConfig::parse(&format!("memory: {size}"));
            for memory in [2 * size, 4 * size, 8 * size] {
                let balloon = size + overhead(&plain, Mib(memory)).0;
                let prepared =
                    VmConfig::parse(&format!("memory: {memory}\nballoon: {balloon}\nshares: 0"));
                assert_eq!(highest(&prepared), Mib(8 * size), "{size} to {memory}");
            }
        }
    }
}
