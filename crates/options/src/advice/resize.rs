//! The options that give a guest another size, and whether it starts with them. The functions have no side effects.

use super::StartNodes;
use crate::start_rules::{Obstacle, can_start_larger, is_sized_by_args};
use crate::{Hotplug, VmConfig};
use vm_autoscale_model::{Amount, ConfiguredOptions, Cores, GuestKind, Mib, Resource, Setting};

/// The size of a guest with these configured options; `None` for a container with all CPUs of its node.
pub fn size_of(configured: &ConfiguredOptions, resource: Resource) -> Option<Amount> {
    Some(match resource {
        Resource::Cpu => {
            let cpus = configured.cpu_size()?;
            Amount::Cpu(configured.cpulimit.map_or(cpus, |limit| limit.min(cpus)))
        }
        Resource::Memory => Amount::Memory(configured.most_memory()),
    })
}

/// The settings that give a guest with `config` this `size`. If `vcpus` or the balloon holds a part of the VM back, it keeps its
/// ceiling where it can.
pub fn settings(config: &VmConfig, size: Amount) -> Vec<Setting> {
    let values = match size {
        Amount::Cpu(size) => cpu(config, size),
        Amount::Memory(size) => memory(config, size),
    };
    // A value that stays keeps its spelling.
    let changes = |setting: &Setting| config.with(&[setting]) != *config;
    values.into_iter().filter(changes).collect()
}

fn cpu(config: &VmConfig, size: Cores) -> Vec<Setting> {
    let count = size.ceil();
    let limit = Setting::new("cpulimit", count);
    let is_limited = config.cpulimit.is_some_and(|limit| limit < size);
    // A container without `cores` has only its CPU limit.
    if config.cores == 0 || is_limited && config.plugged_vcpus() >= count {
        return vec![limit];
    }
    let most = match config.vcpus {
        Some(_) => config.max_vcpus().max(count),
        None => count,
    };
    let mut settings = vec![Setting::new("cores", most.div_ceil(config.sockets.max(1)))];
    settings.extend(config.vcpus.map(|_| Setting::new("vcpus", count)));
    settings.extend(is_limited.then_some(limit));
    settings
}

fn memory(config: &VmConfig, size: Mib) -> Vec<Setting> {
    let memory = if config.configured_options().most_memory() < config.memory {
        config.memory.max(size)
    } else {
        size
    };
    // Proxmox VE refuses a balloon above `memory`. One that pvestatd does not move is the size of the guest.
    let balloon = if config.has_balloon() { config.balloon } else { None };
    let balloon = balloon
        .map(|least| if config.auto_ballooning().can_lower() { least.min(size) } else { size });
    let mut settings = vec![Setting::new("memory", memory.0)];
    settings.extend(balloon.map(|size| Setting::new("balloon", size.0)));
    settings
}

/// The reason why a VM may not start on one of `places` once `resource` has changed `from` → `to`.
pub fn doubt(
    (from, to): (&VmConfig, &VmConfig),
    resource: Resource,
    places: &StartNodes,
) -> Option<String> {
    if to.kind() == GuestKind::Lxc {
        return None;
    }
    let mut obstacles = places.obstacles_of(&[resource], to).into_iter();
    if let Some(found) = obstacles.find(|it| !matches!(it, Obstacle::Condition { .. })) {
        return Some(found.why().to_owned());
    }
    let grows = resource == Resource::Memory && to.memory > from.memory;
    let keeps_topology = (to.max_vcpus(), to.memory) == (from.max_vcpus(), from.memory);
    let why = if keeps_topology {
        return None;
    } else if to.has_custom_numa() {
        "its NUMA topology (numa0 to numa7) has a fixed number of cores and a fixed memory size"
    } else if is_sized_by_args(to, resource) {
        "its `args` option may depend on the current size"
    } else if !grows {
        return None;
    } else if to.hugepages.is_some() {
        "it is unknown whether the node has more huge pages at the next start"
    } else if !can_start_larger(to, to.memory, places.here) {
        "it is unknown whether it starts with more memory, because of its `cpu` and `args` options"
    } else if places.memory.is_none_or(|most| to.memory > most) {
        "a node on which it can start has less memory, or does not report it"
    } else {
        return None;
    };
    Some(why.to_owned())
}

/// The reason why a VM with `config` certainly does not start on one of `places`, as far as it depends on `resource`.
pub fn refusal(config: &VmConfig, resource: Resource, places: &StartNodes) -> Option<String> {
    let first = places.obstacles_of(&[resource], config).into_iter().next();
    match first? {
        Obstacle::Refused { why } if config.kind() == GuestKind::Qemu => Some(why),
        _ => None,
    }
}

/// The options with which `qm set` raises a `running` VM to the size of `target` at once (QemuServer.pm:
/// vmconfig_hotplug_pending). Empty if that needs a power cycle. None of them takes anything from the guest.
pub fn live_options(
    running: &VmConfig,
    target: &VmConfig,
    resource: Resource,
) -> Vec<&'static str> {
    let plugs = |what| running.is_linux() && running.hotplug.contains(&what);
    let mut options = Vec::new();
    match resource {
        Resource::Cpu => {
            if target.plugged_vcpus() > running.plugged_vcpus() {
                let fits = target.vcpus.is_some_and(|it| it <= running.max_vcpus());
                if !plugs(Hotplug::Cpu) || !fits {
                    return options;
                }
                options.push("vcpus");
            }
            let rises = running.cpulimit.is_some() && target.cpulimit > running.cpulimit;
            options.extend(rises.then_some("cpulimit"));
        }
        Resource::Memory if running.hotplug.contains(&Hotplug::Memory) => {
            let is_whole = |config: &VmConfig| config.memory_given() == config.memory;
            if plugs(Hotplug::Memory)
                && target.memory > running.memory
                && running.pinned_because().is_none()
                && is_whole(running)
                && is_whole(target)
            {
                options.push("memory");
                let follows = running.has_balloon() && target.balloon > running.balloon;
                options.extend(follows.then_some("balloon"));
            }
        }
        Resource::Memory => {
            let size = target.memory_given();
            let is_fixed = |it: &VmConfig| it.shares == Some(0) && it.balloon > Some(Mib::ZERO);
            let rises = running.memory_given() < size && size <= running.memory;
            options.extend((is_fixed(running) && is_fixed(target) && rises).then_some("balloon"));
        }
    }
    options
}

#[cfg(test)]
mod tests;
