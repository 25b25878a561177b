//! The QEMU of one VM: its vCPUs, DIMMs and balloon, first from the configuration file and then as changed
//! through the monitor. The functions have no side effects. [`super::guest`] simulates the guest's reaction.

use std::collections::BTreeMap;

use anyhow::{Result, bail};

use super::monitor::save::Save;
use super::start::topology::Topology;
use super::virtio_mem::VirtioMem;

/// A mebibyte.
pub(crate) const MIB: u64 = 1024 * 1024;
/// The CPU time in which a guest brings a vCPU online. An ignored vCPU uses none.
pub(crate) const BOOT_S: f64 = 0.05;
/// The address of the first DIMM in the guest, as recorded.
const DIMMS_AT: u64 = 4 << 30;

/// The active part of a configuration file: the lines before the first section.
pub(crate) type Config = BTreeMap<String, String>;

/// A virtual CPU in QEMU.
#[derive(Debug, Clone)]
pub(crate) struct Vcpu {
    /// The device id (`cpu2`); `None` for the boot CPUs.
    pub(crate) id: Option<String>,
    /// The index over sockets and cores.
    pub(crate) index: u32,
    /// The thread ID on the node.
    pub(crate) tid: u32,
    /// Whether the guest uses the vCPU.
    pub(crate) online: bool,
    /// The used CPU time in seconds.
    pub(crate) used_s: f64,
    /// The time for which the vCPU was ready to run but had no CPU of the node, in seconds.
    pub(crate) waited_s: f64,
    /// The part of `used_s` in which KVM has polled.
    pub(crate) polled_s: f64,
}

impl Vcpu {
    /// The path of the vCPU's object.
    pub(crate) fn path(&self) -> String {
        match &self.id {
            Some(id) => format!("/machine/peripheral/{id}"),
            None => format!("/machine/unattached/device[{}]", self.index * 2),
        }
    }

    /// Whether `device` is the id or the path of this vCPU.
    pub(crate) fn is(&self, device: &str) -> bool {
        self.id.as_deref() == Some(device) || self.path() == device
    }
}

/// A DIMM in QEMU.
#[derive(Debug, Clone)]
pub(crate) struct Dimm {
    /// The device id (`dimm0`).
    pub(crate) id: String,
    /// The memory backend (`mem-dimm0`).
    pub(crate) memdev: String,
    /// The size in bytes.
    pub(crate) size: u64,
    /// The slot number.
    pub(crate) slot: u64,
    /// The address in the guest.
    pub(crate) addr: u64,
    /// The NUMA node.
    pub(crate) node: u64,
    /// Whether the DIMM was plugged after the start.
    pub(crate) hotplugged: bool,
    /// Whether the guest uses the DIMM.
    pub(crate) online: bool,
}

/// The balloon device.
#[derive(Debug, Clone, Default)]
pub(crate) struct Balloon {
    /// The requested size of the balloon: the memory that the guest must return, in bytes.
    pub(crate) asked: u64,
    /// The size that the guest's driver aims at. It is below the requested one after a deflation on OOM.
    pub(crate) wanted: u64,
    /// The memory that the guest has returned, in bytes.
    pub(crate) inflated: u64,
    /// Whether the device offers `deflate-on-oom`.
    pub(crate) deflates_on_oom: bool,
    /// The interval of statistics in seconds; 0 means off. Proxmox VE sets 2 at every start.
    pub(crate) polling_s: u64,
    /// The time at which the guest sends its next statistics, in seconds of the node.
    pub(crate) reports_at: f64,
    pub(crate) delays: super::reaction::Delays,
    /// The last statistics of the guest.
    pub(crate) statistics: Option<GuestStatistics>,
}

/// The value of a statistic that the guest does not report.
pub(crate) const UNKNOWN: u64 = u64::MAX;

/// The statistics of the guest's balloon driver. Each value can be [`UNKNOWN`].
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct GuestStatistics {
    /// The time in seconds since 1970.
    pub(crate) at: u64,
    /// MemTotal in bytes.
    pub(crate) total: u64,
    /// MemFree in bytes.
    pub(crate) free: u64,
    /// MemAvailable in bytes.
    pub(crate) available: u64,
    /// Page cache with shared memory, in bytes.
    pub(crate) caches: u64,
    /// The number of bytes that were swapped in.
    pub(crate) swap_in: u64,
    /// The number of bytes that were swapped out.
    pub(crate) swap_out: u64,
    /// The number of major faults.
    pub(crate) major_faults: u64,
    /// The number of minor faults.
    pub(crate) minor_faults: u64,
    /// The number of OOM kills.
    pub(crate) oom_kills: u64,
    /// The number of allocations that had to wait.
    pub(crate) alloc_stalls: u64,
    /// The number of bytes that programs had to reclaim themselves.
    pub(crate) direct_reclaims: u64,
}

impl GuestStatistics {
    /// Statistics without values, received at `at`.
    pub(crate) fn empty(at: u64) -> Self {
        Self {
            at,
            total: UNKNOWN,
            free: UNKNOWN,
            available: UNKNOWN,
            caches: UNKNOWN,
            swap_in: UNKNOWN,
            swap_out: UNKNOWN,
            major_faults: UNKNOWN,
            minor_faults: UNKNOWN,
            oom_kills: UNKNOWN,
            alloc_stalls: UNKNOWN,
            direct_reclaims: UNKNOWN,
        }
    }
}

impl Balloon {
    /// Sets the interval of the statistics. QEMU polls at once only if polling was off (virtio-balloon.c: balloon_stats_set_poll_interval).
    pub(crate) fn set_polling(&mut self, seconds: u64, now: f64) {
        let before = std::mem::replace(&mut self.polling_s, seconds);
        if before == 0 {
            self.reports_at = now + self.delays.next_s();
        } else if before != seconds {
            self.reports_at = now + seconds as f64;
        }
    }

    /// The last statistics, if they have values.
    pub(crate) fn reported(&self) -> Option<GuestStatistics> {
        self.statistics.filter(|stats| stats.total != UNKNOWN)
    }
}

/// A request to the guest that is not answered yet.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Request {
    /// The device id.
    pub(crate) device: String,
    /// The time at which the guest reacts, in seconds of the node.
    pub(crate) due: f64,
    /// The requested action.
    pub(crate) wish: Wish,
}

/// The action for a device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wish {
    /// Bring the device online.
    Online,
    /// Release the device.
    Release,
}

/// A live migration into a QEMU.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Incoming {
    /// The highest occupied vCPU slot on the other node, counted from one.
    pub(crate) last_vcpu: u32,
    /// The speed of the transfer.
    pub(crate) mib_per_s: f64,
    /// The seconds since the transfer began. They are negative until QEMU has written its pid file.
    pub(crate) age_s: f64,
}

impl Incoming {
    /// The memory that can have arrived, in MiB.
    pub(crate) fn received_mib(self) -> f64 {
        self.age_s.max(0.0) * self.mib_per_s
    }
}

/// The QEMU of a VM.
#[derive(Debug, Clone)]
pub(crate) struct Machine {
    pub(crate) topology: Topology,
    /// The QOM type of the CPUs.
    pub(crate) cpu_type: &'static str,
    /// Whether NUMA is on. Each CPU then belongs to a node.
    pub(crate) numa: bool,
    /// Whether the VM was started with memory hotplug.
    pub(crate) memory_hotplug: bool,
    /// Whether the memory is in huge pages. The node provides all of it at the start, and no control group counts it.
    pub(crate) hugepages: bool,
    /// The vCPUs, the boot CPUs first.
    pub(crate) vcpus: Vec<Vcpu>,
    /// The memory without DIMMs, in bytes.
    pub(crate) boot_memory: u64,
    /// The DIMMs, sorted by address.
    pub(crate) dimms: Vec<Dimm>,
    /// The number of DIMMs for which vhost has regions; `None` if no device uses vhost.
    pub(crate) most_dimms: Option<usize>,
    /// The memory backends: the size in bytes by id.
    pub(crate) backends: BTreeMap<String, u64>,
    /// The balloon device, if there is one.
    pub(crate) balloon: Option<Balloon>,
    /// The virtio-mem device, if `args` has one.
    pub(crate) virtio_mem: Option<VirtioMem>,
    /// The last snapshot or hibernation.
    pub(crate) save: Save,
    /// Whether the first throttle of a save nearly stops the vCPUs.
    pub(crate) throttles_at_once: bool,
    /// Whether the guest runs.
    pub(crate) running: bool,
    /// Whether QEMU was started with `-S`, and the guest has never run.
    pub(crate) prelaunch: bool,
    /// The migration for which QEMU waits. The devices get their state at its end.
    pub(crate) incoming: Option<Incoming>,
    /// The requests to the guest that are not answered yet.
    pub(crate) requests: Vec<Request>,
    /// The thread ID of the next vCPU.
    pub(crate) next_tid: u32,
}

impl Machine {
    /// The run state, as `query-status` names it.
    pub(crate) fn run_state(&self) -> &'static str {
        match (self.incoming, self.running, self.prelaunch) {
            (Some(_), _, _) => "inmigrate",
            (None, true, _) => "running",
            (None, false, true) => "prelaunch",
            (None, false, false) if self.save == (Save::Completed { resumes: true }) => "save-vm",
            (None, false, false) => "paused",
        }
    }

    /// Pauses or resumes the guest.
    pub(crate) fn set_running(&mut self, running: bool) {
        self.running = running;
        self.prelaunch &= !running;
    }

    /// The maximum number of vCPUs.
    pub(crate) fn max_vcpus(&self) -> u32 {
        self.topology.slots()
    }

    /// The whole memory of the guest in bytes, including the memory in the balloon.
    pub(crate) fn ram(&self) -> u64 {
        self.boot_memory + self.dimms.iter().map(|dimm| dimm.size).sum::<u64>()
    }

    /// The memory that virtio-mem has plugged, and the part of it that is online, in bytes. [`Self::ram`] has neither.
    pub(crate) fn plugged(&self) -> (u64, u64) {
        let device = self.virtio_mem.as_ref();
        device.map_or((0, 0), |device| (device.plugged, device.plugged - device.offline))
    }

    /// The memory outside of the balloon, in bytes.
    pub(crate) fn actual(&self) -> u64 {
        let balloon = self.balloon.as_ref().filter(|_| self.incoming.is_none());
        let inflated = balloon.map_or(0, |balloon| balloon.inflated);
        self.ram().saturating_sub(inflated)
    }

    /// Sets the target for the memory outside of the balloon. QEMU stores the whole pages that the guest must return from its
    /// present memory, so a later DIMM increases the memory of the guest (`virtio-balloon.c: virtio_balloon_to_target`).
    pub(crate) fn set_balloon(&mut self, bytes: u64) {
        let size = self.ram().saturating_sub(bytes) / 4096 * 4096;
        if let (Some(balloon), None) = (&mut self.balloon, self.incoming) {
            (balloon.asked, balloon.wanted) = (size, size);
        }
    }

    /// The number of vCPUs that the guest uses.
    pub(crate) fn online_vcpus(&self) -> u32 {
        self.vcpus.iter().filter(|vcpu| vcpu.online).count() as u32
    }

    /// Adds a vCPU at `index`.
    pub(crate) fn add_vcpu(&mut self, id: Option<String>, index: u32, online: bool) {
        let tid = self.next_tid;
        self.next_tid += 1;
        self.vcpus.push(Vcpu {
            id,
            index,
            tid,
            online,
            used_s: if online { BOOT_S } else { 0.0 },
            waited_s: 0.0,
            polled_s: 0.0,
        });
    }

    /// Plugs a DIMM with an existing backend, in the first free slot and at the first free address.
    pub(crate) fn add_dimm(&mut self, id: String, memdev: String, node: u64) -> Result<()> {
        let Some(&size) = self.backends.get(&memdev) else {
            bail!("Device '{memdev}' not found");
        };
        if self.dimms.iter().any(|dimm| dimm.memdev == memdev) {
            bail!("can't use already busy memdev: {memdev}");
        }
        let used = |slot: &u64| self.dimms.iter().any(|dimm| dimm.slot == *slot);
        let Some(slot) = (0..255).find(|slot| !used(slot)) else {
            bail!("no free memory slots available");
        };
        let mut addr = DIMMS_AT;
        for dimm in &self.dimms {
            if dimm.addr >= addr + size {
                break;
            }
            addr = dimm.addr + dimm.size;
        }
        let at = self.dimms.partition_point(|dimm| dimm.addr < addr);
        self.dimms.insert(
            at,
            Dimm { id, memdev, size, slot, addr, node, hotplugged: true, online: false },
        );
        Ok(())
    }

    /// Whether a device with this id exists.
    pub(crate) fn has_device(&self, id: &str) -> bool {
        self.vcpus.iter().any(|vcpu| vcpu.is(id))
            || self.dimms.iter().any(|dimm| dimm.id == id)
            || (id == "balloon0" && self.balloon.is_some())
    }

    /// Removes a device, as after the guest has released it.
    pub(crate) fn remove_device(&mut self, id: &str) {
        self.vcpus.retain(|vcpu| !vcpu.is(id));
        self.dimms.retain(|dimm| dimm.id != id);
    }
}
