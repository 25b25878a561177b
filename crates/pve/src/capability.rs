//! The capabilities of each method of a VM by the rules of Proxmox VE, derived from the active configuration and from
//! the state of QEMU and the guest. If these disagree, QEMU's state counts, and the disagreement is reported.
//!
//! The functions have no side effects. Sources: qemu-server: QemuServer.pm: vmconfig_hotplug_pending, qemu_cpu_hotplug;
//! Memory.pm: config; pve-docs: qm.adoc.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::qmp::Answers;
use vm_autoscale_model::{
    Amount, Capabilities, Capability, CapabilityCause, Cores, Mib, Moment, Setting,
};
use vm_autoscale_options::advice::{Methods, StartNodes, advice_for, hotplug_by_hand};
use vm_autoscale_options::config_file::{Hotplug, VmConfig};
use vm_autoscale_options::ladder::{DimmLimits, Ladder};
use vm_autoscale_options::{TargetSize, virtio_mem};

/// Proxmox VE makes QEMU poll the guest every 2 s (QemuServer.pm: vm_start_nolock). After five missed polls, the
/// balloon driver counts as not responding.
const SILENT: Duration = Duration::from_secs(10);
/// The first machine version in which vCPUs can be unplugged (QemuServer.pm: qemu_cpu_hotplug).
const UNPLUG_SINCE: (u32, u32) = (2, 7);

/// The known state of a running VM.
#[derive(Debug, Clone, Copy)]
pub struct Running<'a> {
    /// The answers of QEMU, or the reason why there are none.
    pub answers: Result<&'a Answers, &'a str>,
    /// The number of vCPUs in QEMU, if known.
    pub vcpus: Option<u32>,
    pub now: Moment,
    pub dimm_limits: DimmLimits,
}

/// The capabilities of a VM's methods. `wish` is the largest size that the administrator allows.
pub fn capabilities(
    config: &VmConfig,
    running: Option<Running<'_>>,
    wish: TargetSize,
) -> Capabilities {
    let Some(running) = running else {
        return Capabilities::none(CapabilityCause::NotRunning);
    };
    let ladder = Ladder::on_node(config, running.dimm_limits).including(config.memory);
    let (dimm, sizes) = dimm(config, &running, &ladder, wish);
    let balloon = balloon(config, &running, wish);
    Capabilities {
        vcpus: vcpus(config, &running, wish),
        cpulimit: Capability::Now {
            least: Amount::Cpu(Cores::milli(100)),
            most: Amount::vcpus(running.vcpus.unwrap_or(config.plugged_vcpus())),
            shrinks: true,
        },
        virtio_mem: virtio_mem(config, &running, &balloon),
        balloon,
        dimm,
        sizes,
        disagreements: disagreements(config, &running),
        container: BTreeMap::new(),
    }
}

fn vcpus(config: &VmConfig, running: &Running<'_>, wish: TargetSize) -> Capability {
    if !config.is_x86(running.dimm_limits) {
        return Capability::blocked_by(CapabilityCause::VcpusNeedX86);
    }
    let by_hand = || hotplug_by_hand(config, wish.cpu.ceil().min(wish.host_cpus));
    if !config.has_vcpu_hotplug() {
        return after_power_cycle(CapabilityCause::NoCpuHotplug, by_hand());
    }
    if config.most_vcpus() == 1 {
        return after_power_cycle(CapabilityCause::OneCore, by_hand());
    }
    match running.vcpus {
        Some(vcpus) if vcpus > config.plugged_vcpus() && !config.is_plugged_by_agent() => {
            Capability::blocked_by(vcpu_disagreement(config, vcpus))
        }
        _ => Capability::Now {
            least: Amount::vcpus(1),
            most: Amount::vcpus(config.most_vcpus().min(wish.host_cpus).max(config.max_vcpus())),
            // Proxmox VE documents vCPU hotplug for Linux only (pve-docs: qm.adoc: vCPU hot-plug). Windows guests can
            // get more vCPUs, but the agent does not unplug any.
            shrinks: !config.is_windows()
                && config.machine_version().is_none_or(|v| v >= UNPLUG_SINCE),
        },
    }
}

fn balloon(config: &VmConfig, running: &Running<'_>, wish: TargetSize) -> Capability {
    if !config.has_balloon() {
        return after_power_cycle(
            CapabilityCause::BalloonOff,
            settings(config, running, wish, Methods::BALLOON),
        );
    }
    if let Some(why) = config.pinned_because() {
        return Capability::blocked_by(why);
    }

    // The configuration allows a balloon. The guest's driver must also have reported its memory recently.
    let answers = match running.answers {
        Ok(answers) => answers,
        Err(why) => return Capability::blocked_by(why),
    };
    let silent = |why: CapabilityCause| {
        if config.is_windows() {
            Capability::blocked_by(CapabilityCause::NoBalloonService)
        } else {
            Capability::blocked_by(why)
        }
    };
    let last_update = match &answers.guest_stats {
        Ok(Some(stats))
            if stats.last_update.is_some()
                && stats.total.is_none()
                && stats.available.is_none() =>
        {
            return silent(CapabilityCause::NoMemoryStatistics);
        }
        Ok(Some(stats)) => stats.last_update,
        Ok(None) => return Capability::blocked_by(CapabilityCause::NoBalloonDevice),
        Err(why) => return Capability::blocked_by(why.clone()),
    };
    match last_update.map(|at| running.now.since(at)) {
        None => return silent(CapabilityCause::NoDriver),
        Some(age) if age > SILENT => {
            let seconds = age.as_secs();
            return silent(CapabilityCause::DriverSilent { seconds });
        }
        Some(_) => {}
    }

    match &answers.memory {
        Ok(memory) => Capability::Now {
            least: Amount::Memory(Mib(16)),
            most: Amount::Memory(memory.total()),
            shrinks: true,
        },
        Err(why) => Capability::blocked_by(why.clone()),
    }
}

/// The capability of the virtio-mem device, if QEMU has one. The `balloon` reports the need, so it must work too.
fn virtio_mem(
    config: &VmConfig,
    running: &Running<'_>,
    balloon: &Capability,
) -> Option<Capability> {
    let memory = running.answers.ok()?.memory.as_ref().ok()?;
    let device = memory.virtio_mem?;
    if config.virtio_mem.is_none() || virtio_mem::conflict(config, running.dimm_limits).is_some() {
        return Some(Capability::blocked_by(CapabilityCause::VirtioMemConflict));
    }
    Some(match balloon.obstacle() {
        Some(why) => Capability::blocked_by(why.clone()),
        None => Capability::Now {
            least: Amount::Memory(memory.total()),
            most: Amount::Memory(memory.total() + device.most),
            shrinks: true,
        },
    })
}

/// The capability of DIMMs, and the memory sizes that they can reach.
fn dimm(
    config: &VmConfig,
    running: &Running<'_>,
    ladder: &Ladder,
    wish: TargetSize,
) -> (Capability, Arc<[Mib]>) {
    let no = |why: CapabilityCause| (Capability::blocked_by(why), Arc::default());
    if config.virtiofs {
        return no(CapabilityCause::Virtiofs);
    }
    if config.has_custom_numa() {
        return no(CapabilityCause::CustomNuma);
    }
    if !config.is_x86(running.dimm_limits) {
        return no(CapabilityCause::DimmsNeedX86);
    }

    let after = |why: CapabilityCause| {
        (after_power_cycle(why, settings(config, running, wish, Methods::DIMMS)), Arc::default())
    };
    if !config.hotplug.contains(&Hotplug::Memory) {
        return after(CapabilityCause::NoMemoryHotplug);
    }

    // The running QEMU must agree with the configuration.
    let memory = match running.answers {
        Err(why) => return no(why.into()),
        Ok(answers) => match &answers.memory {
            Ok(memory) => *memory,
            Err(why) => return no(why.as_str().into()),
        },
    };
    if memory.base != ladder.fixed() {
        return after(CapabilityCause::StartedWithoutSlots);
    }
    if memory.total() != config.memory {
        return no(memory_disagreement(config, memory.total()));
    }

    let sizes = ladder.shared_sizes();
    let most = sizes.last().copied().unwrap_or(memory.total());
    let now = Capability::Now {
        least: Amount::Memory(ladder.fixed()),
        most: Amount::Memory(most),
        shrinks: !config.is_windows(),
    };
    (now, sizes)
}

/// The options to set for one method, if the VM is started on this node.
fn settings(
    config: &VmConfig,
    running: &Running<'_>,
    wish: TargetSize,
    method: Methods,
) -> Vec<Setting> {
    let places = StartNodes::this_node(wish, running.dimm_limits);
    advice_for(config, &places, wish, method).settings()
}

fn after_power_cycle(why: CapabilityCause, set: Vec<Setting>) -> Capability {
    if set.is_empty() {
        return Capability::blocked_by(why);
    }
    Capability::AfterPowerCycle { why, set }
}

fn disagreements(config: &VmConfig, running: &Running<'_>) -> Vec<String> {
    let vcpus = running.vcpus.filter(|vcpus| *vcpus != config.plugged_vcpus());
    let memory = running.answers.ok().and_then(|answers| answers.memory.as_ref().ok());
    let memory = memory.map(|memory| memory.total()).filter(|total| *total != config.memory);
    let vcpus = vcpus.map(|vcpus| vcpu_disagreement(config, vcpus));
    let memory = memory.map(|total| memory_disagreement(config, total));
    vcpus.into_iter().chain(memory).map(String::from).collect()
}

/// If the configuration has more vCPUs than QEMU, `qm set --vcpus` with QEMU's number corrects it (recorded in
/// 22-vcpus-1-after-divergence.txt). If it has fewer, Proxmox VE refuses every plug, and every unplug times out.
fn vcpu_disagreement(config: &VmConfig, vcpus: u32) -> CapabilityCause {
    CapabilityCause::VcpusDiffer { configured: config.plugged_vcpus(), plugged: vcpus }
}

/// Proxmox VE derives the number of DIMMs from the configuration, so a change would now remove one DIMM too many
/// (recorded in 23-memory-2048-after-divergence.txt).
fn memory_disagreement(config: &VmConfig, total: Mib) -> CapabilityCause {
    CapabilityCause::MemoryDiffers { configured: config.memory, plugged: total }
}

#[cfg(test)]
mod tests;
