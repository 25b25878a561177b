//! One running container: the demand of its processes, and the usage that the limits of its control group allow.
//!
//! `pct`, pvestatd and others write the files with the limits. The node reads these files, and writes the files that
//! the kernel generates. The effects at each limit were measured with a real kernel: above the hard limit, it kills a
//! process within a second; at the soft limit, it drops file cache, which is then read again. A program that
//! allocates is held a little above the soft limit, so the few MiB up to the hard limit of Proxmox VE do not save it. Old files fill the
//! rest of the limit. To read one of them again is a refault too, but the container hardly stalls for it.
//!
//! Files on ZFS are cached by the ARC of the node, which no control group is charged for.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result};

use super::cpu::{CpuDemand, CpuStat, Pressure, parse_cpu_max};
use super::files::ContainerCpuLimit;
use super::layout::{Layout, read_limit};
use super::load::Demand;
use super::machine::{Config, MIB};
use super::scenario::ContainerSpec;
use super::truth::ContainerTruth;

/// The kernel memory of a container, in MiB.
const KERNEL_MIB: f64 = 4.0;
/// The number of seconds until a service runs again after the OOM killer ended it.
const RECOVERS_S: f64 = 10.0;
/// The fraction of the uncached files that is read again each second.
const READ_AGAIN: f64 = 0.5;
/// The seconds for which a process stalls while the kernel drops one MiB of old files. The recordings have 0.7 to 1 ms.
const STALL_S_PER_MIB: f64 = 0.0008;
/// The number of times that a process exceeds `memory.high` while it reads one MiB at that limit, as recorded.
const HIGH_EVENTS_PER_MIB: f64 = 4.0;
/// The fraction above `memory.high` at which the kernel holds a program that allocates: 15 of 508 MiB, as recorded.
const HELD_ABOVE: f64 = 0.03;
/// The MiB that a held program still gets each second. The kernel delays an allocation, here of a huge page, by two seconds at most.
const CREEPS: f64 = 1.0;
/// The `oom` events of one kill, as recorded: when a program reaches `memory.max`, and when that is set below the use.
const OOMS_OF_RISE: u64 = 2;
const OOMS_OF_CUT: u64 = 34_680;
/// The file in a control group in which `pct` leaves a `memory.max` below the use. A real kernel kills during that write, however
/// soon the limit is raised again.
pub(crate) const CUT: &str = "cut";
/// The number of pages in a mebibyte.
const PAGES: f64 = 256.0;

/// The limits in MiB; `None` means no limit.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Limits {
    /// `memory.max`.
    pub(crate) hard: Option<f64>,
    /// `memory.high`.
    pub(crate) soft: Option<f64>,
    /// The memory that may be swapped out: `memory.swap.max`, or the swap space of the node.
    pub(crate) swap: f64,
}

/// The memory of a container in MiB, and the counters of the kernel.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct Memory {
    pub(crate) anonymous: f64,
    pub(crate) shared: f64,
    /// The page cache, including `old_files`.
    pub(crate) cache: f64,
    /// The cached files that no process uses any more.
    old_files: f64,
    /// The totals of [`Wants`] in the last step.
    read_once: f64,
    reread: f64,
    pub(crate) swapped: f64,
    pub(crate) refaults: f64,
    pub(crate) high: u64,
    pub(crate) max: u64,
    pub(crate) oom_kills: u64,
    ooms: u64,
    struck_until: f64,
}

impl Memory {
    /// The memory that the kernel cannot drop.
    pub(crate) fn kept(&self) -> f64 {
        self.anonymous + self.shared + KERNEL_MIB
    }

    /// Simulates `dt` seconds with this demand. Returns the fraction of the time in which processes waited.
    fn advance(&mut self, limits: Limits, wants: Wants, (now, dt): (f64, f64)) -> f64 {
        let struck = now < self.struck_until;
        let wanted = if struck { wants.anonymous * 0.3 } else { wants.anonymous };
        let soft = limits.soft.unwrap_or(f64::INFINITY);
        let hard = limits.hard.unwrap_or(f64::INFINITY);
        let (all, had) = (wanted + wants.shared + KERNEL_MIB, self.kept());
        let is_cut = had + self.swapped - limits.swap.max(self.swapped) > hard;
        self.shared = wants.shared;
        self.swapped = (all - soft.min(hard)).clamp(0.0, limits.swap.min(wanted));
        let held_at = (soft * (1.0 + HELD_ABOVE)).max(had + CREEPS * dt);
        let held_back = (all - self.swapped - held_at).clamp(0.0, wanted - self.swapped);
        self.anonymous = wanted - self.swapped - held_back;
        if is_cut || self.kept() > hard {
            // The kernel drops the cache, and kills before it charges more than the limit.
            self.anonymous = (hard - self.shared - KERNEL_MIB).clamp(0.0, self.anonymous);
            (self.cache, self.old_files) = (0.0, 0.0);
            self.max += 1;
            self.oom_kills += 1;
            self.ooms += if is_cut { OOMS_OF_CUT } else { OOMS_OF_RISE };
            self.struck_until = now + RECOVERS_S;
            return 1.0;
        }
        let capacity = (soft.min(hard) - self.kept()).max(0.0);
        self.cache = wants.files.min(capacity);
        let missing = wants.files - self.cache;
        let mut waited = if self.swapped > 0.0 { 0.1 } else { 0.0 };
        let dropped = self.read_old_files(wants, capacity - self.cache);
        self.cache += self.old_files;
        let events = (dropped * HIGH_EVENTS_PER_MIB).ceil() as u64;
        if soft < hard {
            self.high += events
        } else {
            self.max += events
        }
        waited += dropped * STALL_S_PER_MIB / dt.max(1e-9);
        if missing > wants.files * 0.05 {
            self.refaults += missing * READ_AGAIN * PAGES * dt;
            self.high += 1;
            waited += 0.3 * missing / wants.files;
        }
        if self.kept() > soft {
            self.high += 1;
            waited += if held_back > 0.0 { 1.0 } else { 0.5 };
        }
        waited.min(1.0)
    }

    /// Reads the files that are used only once into the memory that is left. Returns the MiB that these reads pushed out.
    fn read_old_files(&mut self, wants: Wants, capacity: f64) -> f64 {
        let first = (wants.read_once - self.read_once).max(0.0);
        let again = (wants.reread - self.reread).max(0.0);
        (self.read_once, self.reread) = (wants.read_once, wants.reread);
        self.refaults += again * PAGES;
        let all = self.old_files.min(capacity) + first + again;
        self.old_files = all.min(capacity);
        all - self.old_files
    }
}

/// The demand of the processes without any limits, in MiB.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
struct Wants {
    anonymous: f64,
    shared: f64,
    files: f64,
    /// The totals of the files that were read once, and that were read again after the kernel had dropped them.
    read_once: f64,
    reread: f64,
}

/// A running container.
#[derive(Debug)]
pub(crate) struct Container {
    id: u32,
    /// The demand of the processes.
    pub(crate) demand: Demand,
    /// The start of the demand, in seconds of the node.
    pub(crate) demand_since: f64,
    /// Whether the files of the container are on ZFS.
    on_zfs: bool,
    cpus: u32,
    quota: ContainerCpuLimit,
    limits: Limits,
    /// See [`CUT`].
    cut: Option<f64>,
    pub(crate) memory: Memory,
    /// The MiB that the programs have read from the disk, and the number of these reads.
    disk_reads: (f64, f64),
    cpu_wanted: f64,
    cpu_used: f64,
    cpu_stat: CpuStat,
    cpu_pressure: Pressure,
    memory_pressure: Pressure,
    /// The fraction of the last step in which processes waited for memory.
    pub(crate) stalled: f64,
}

impl Container {
    /// Starts a container and creates its control group, as LXC does with the configuration from Proxmox VE (LXC.pm:
    /// update_lxc_config).
    pub(crate) fn start(
        layout: &Layout,
        id: u32,
        (config, spec): (&Config, &ContainerSpec),
        (now, cpus): (f64, u32),
    ) -> Result<Self> {
        let number = |key: &str| config.get(key).and_then(|text| text.parse::<f64>().ok());
        let group = group(layout, id);
        fs::create_dir_all(&group).with_context(|| format!("making {}", group.display()))?;
        let memory = number("memory").unwrap_or(512.0);
        let soft = if spec.soft_limit {
            format!("{}\n", soft_limit(memory as u64))
        } else {
            "max\n".to_owned()
        };
        let quota = number("cpulimit").filter(|limit| *limit > 0.0);
        let quota =
            quota.map_or("max".to_owned(), |limit| ((limit * 100_000.0) as u64).to_string());
        for (name, text) in [
            ("memory.max", format!("{}\n", memory as u64 * MIB)),
            ("memory.high", soft),
            ("memory.swap.max", format!("{}\n", number("swap").unwrap_or(0.0) as u64 * MIB)),
            ("cpu.max", format!("{quota} 100000\n")),
            ("cpuset.cpus.effective", cpu_list(config, cpus)),
        ] {
            layout.replace_at(&group.join(name), &text)?;
        }
        let container = Self {
            id,
            demand: Demand::new(&spec.load)?,
            demand_since: now,
            // The name that the installer of Proxmox VE gives the storage.
            on_zfs: config.get("rootfs").is_some_and(|volume| volume.starts_with("local-zfs:")),
            cpus,
            quota: ContainerCpuLimit::default(),
            limits: Limits::default(),
            cut: None,
            memory: Memory::default(),
            disk_reads: (0.0, 0.0),
            cpu_wanted: 0.0,
            cpu_used: 0.0,
            cpu_stat: CpuStat::default(),
            cpu_pressure: Pressure::default(),
            memory_pressure: Pressure::default(),
            stalled: 0.0,
        };
        container.write(layout)?;
        layout.replace_at(&group.join("cgroup.events"), "populated 1\nfrozen 0\n")?;
        Ok(container)
    }

    /// Removes the control group, as LXC does.
    pub(crate) fn stop(&self, layout: &Layout) {
        fs::remove_dir_all(group(layout, self.id)).ok();
        layout.forget(&group(layout, self.id));
    }

    /// Reads the limits that other processes have set. If a file is being written, its last value stays.
    pub(crate) fn read_limits(&mut self, layout: &Layout, host_swap: f64) {
        let read = |name: &str| read_limit(&group(layout, self.id).join(name));
        let mebibytes = |name: &str| match read(name)?.trim() {
            "max" => Some(None),
            bytes => bytes.parse::<f64>().ok().map(|bytes| Some(bytes / MIB as f64)),
        };
        self.limits = Limits {
            hard: mebibytes("memory.max").unwrap_or(self.limits.hard),
            soft: mebibytes("memory.high").unwrap_or(self.limits.soft),
            swap: mebibytes("memory.swap.max").flatten().unwrap_or(f64::INFINITY).min(host_swap),
        };
        if let Some(cut) = mebibytes(CUT) {
            fs::remove_file(group(layout, self.id).join(CUT)).ok();
            self.cut = cut;
        }
        if let Some((limit, period)) = read("cpu.max").and_then(|text| parse_cpu_max(&text)) {
            self.quota = ContainerCpuLimit { limit, period, ..self.quota };
        }
        if let Some(cpus) = read("cpuset.cpus.effective").and_then(|list| count(&list)) {
            self.cpus = cpus;
        }
    }

    /// Applies `cores` as pvestatd does in each round (pvestatd.pm: rebalance_lxc_containers).
    pub(crate) fn rebalance(&self, layout: &Layout, config: &Config, host_cpus: u32) -> Result<()> {
        let cpu_sets = ["lxc.cgroup.cpuset.cpus", "lxc.cgroup2.cpuset.cpus"];
        if cpu_sets.iter().any(|key| config.contains_key(*key)) {
            return Ok(());
        }
        let file = group(layout, self.id).join("cpuset.cpus.effective");
        layout.replace_at(&file, &cpu_list(config, host_cpus))
    }

    /// The demand for CPU time of the node.
    pub(crate) fn cpu_demand(&self, now: f64) -> CpuDemand {
        let wants = self.demand.cpu(now - self.demand_since);
        CpuDemand {
            runnable: wants.min(f64::from(self.cpus)),
            limit: self.quota.limit,
            weight: self.quota.weight,
        }
    }

    /// Simulates `dt` seconds, in which the container had this demand and used `used` cores.
    pub(crate) fn advance(&mut self, now: f64, dt: f64, cpu_demand: CpuDemand, used: f64) {
        let age = now - self.demand_since;
        let charged = |mib: f64| if self.on_zfs { 0.0 } else { mib };
        let wants = Wants {
            anonymous: self.demand.memory_mib(age),
            shared: self.demand.shmem_mib(age),
            files: charged(self.demand.files_mib),
            read_once: charged(self.demand.read_once_mib(age)),
            reread: charged(self.demand.reread_mib(age)),
        };
        let hard = self.cut.take().or(self.limits.hard);
        self.stalled = self.memory.advance(Limits { hard, ..self.limits }, wants, (now, dt));
        if wants.files > self.memory.cache {
            let read = self.demand.reads_mib_per_s * (1.0 - self.memory.cache / wants.files) * dt;
            self.disk_reads.0 += read;
            self.disk_reads.1 += read * self.demand.reads_per_mib;
        }
        (self.memory_pressure).advance(self.stalled, self.stalled / 2.0, dt);
        self.cpu_stat.advance(cpu_demand, used, self.quota.period, dt);
        let missing = (cpu_demand.runnable - used).max(0.0) / cpu_demand.runnable.max(1e-9);
        self.cpu_pressure.advance(missing, missing, dt);
        (self.cpu_wanted, self.cpu_used) = (self.demand.cpu(age), used);
    }

    /// The memory of the node that the container occupies beside its page cache, in KiB.
    pub(crate) fn resident_kib(&self) -> u64 {
        (self.memory.kept() * 1024.0) as u64
    }

    /// Updates the files that the kernel generates.
    pub(crate) fn write(&self, layout: &Layout) -> Result<()> {
        let memory = &self.memory;
        let bytes = |mib: f64| (mib * MIB as f64) as u64 / 4096 * 4096;
        let (anon, shmem, cache) =
            (bytes(memory.anonymous), bytes(memory.shared), bytes(memory.cache));
        let kernel = bytes(KERNEL_MIB);
        let active = (cache.saturating_sub(bytes(memory.old_files))) / 2;
        let group = group(layout, self.id);
        let kills = memory.oom_kills;
        let events = |kills_of_own: u64| {
            format!(
                "low 0\nhigh {}\nmax {}\noom {}\noom_kill {kills_of_own}\noom_group_kill 0\n",
                memory.high, memory.max, memory.ooms
            )
        };
        for (name, text) in [
            ("memory.current", format!("{}\n", anon + shmem + cache + kernel)),
            ("memory.swap.current", format!("{}\n", bytes(memory.swapped))),
            (
                "memory.stat",
                format!(
                    "anon {anon}\nfile {}\nkernel {kernel}\nshmem {shmem}\ninactive_anon {}\nactive_anon 0\n\
                     inactive_file {}\nactive_file {}\nunevictable 0\nslab_reclaimable 0\nslab_unreclaimable {kernel}\n\
                     workingset_refault_anon 0\nworkingset_refault_file {}\n",
                    cache + shmem,
                    anon + shmem,
                    cache - active,
                    active,
                    memory.refaults as u64,
                ),
            ),
            ("memory.events", events(kills)),
            // All processes are in nested groups, where the kernel counts their deaths.
            ("memory.events.local", events(0)),
            ("memory.pressure", self.memory_pressure.text()),
            ("cpu.pressure", self.cpu_pressure.text()),
            ("cpu.stat", self.cpu_stat.text()),
            (
                "io.stat",
                format!(
                    "252:7 rbytes={} wbytes=0 rios={} wios=0 dbytes=0 dios=0\n",
                    bytes(self.disk_reads.0),
                    self.disk_reads.1 as u64
                ),
            ),
        ] {
            layout.update_at(group.join(name), text)?;
        }
        Ok(())
    }

    /// The real state.
    pub(crate) fn truth(&self) -> ContainerTruth {
        let hard_mib = self.limits.hard.unwrap_or(0.0);
        let size = |soft: f64| (soft * 1024.0 / 1016.0).min(soft + 128.0).round();
        ContainerTruth {
            cpus: self.cpus,
            cpu_limit: self.quota.limit,
            cpu_wanted: self.cpu_wanted,
            cpu_used: self.cpu_used,
            memory_mib: self.limits.soft.map_or(hard_mib, size).min(hard_mib),
            hard_mib,
            soft_mib: self.limits.soft,
            kept_mib: self.memory.kept(),
            cache_mib: self.memory.cache,
            swapped_mib: self.memory.swapped,
            oom_kills: self.memory.oom_kills,
            refaults: self.memory.refaults as u64,
        }
    }
}

fn group(layout: &Layout, id: u32) -> PathBuf {
    layout.path(&format!("sys/fs/cgroup/lxc/{id}"))
}

/// The `memory.high` in bytes for a `memory` in MiB (Config.pm: calculate_memory_constraints).
pub(crate) fn soft_limit(memory: u64) -> u64 {
    if memory >= 16 * 1024 { (memory - 128) * MIB } else { memory * 1024 * 1016 }
}

/// The list of CPUs for `cores`; without `cores`, all CPUs of the node.
fn cpu_list(config: &Config, host_cpus: u32) -> String {
    let cores = config.get("cores").and_then(|text| text.parse::<u32>().ok());
    let cpus = cores.unwrap_or(host_cpus).min(host_cpus);
    match cpus {
        1 => "0\n".to_owned(),
        _ => format!("0-{}\n", cpus - 1),
    }
}

/// The number of CPUs in a list such as `0-3`.
fn count(list: &str) -> Option<u32> {
    match list.trim().split_once('-') {
        Some((first, last)) => Some(last.parse::<u32>().ok()? - first.parse::<u32>().ok()? + 1),
        None => list.trim().parse::<u32>().ok().map(|_| 1),
    }
}

#[cfg(test)]
mod tests;
