//! Reads a container's control group, `lxc/<vmid>` (cgroup v2), and sets its memory limits.
//!
//! Proxmox VE sets the limits on `lxc/<vmid>`. The container's processes are in the group `ns` below it, with all
//! nested groups (pve-container: LXC.pm). The values of `lxc/<vmid>` include them all.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::cgroup::{Cgroup, missing_content, value_of, values_of};
use vm_autoscale_host::ReadError;
use vm_autoscale_host::file::{read_counters, read_text};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{Mib, VmId, gap_above};
use vm_autoscale_options::config_file::cpu_count;

const MIB: u64 = 1 << 20;
/// A number of pages (4 MiB). If the kernel rereads more dropped pages than this, the container uses its file cache.
pub const USED_CACHE: u64 = 1024;

/// From this size on, the soft limit is [`SOFT_GAP_MOST`] below the hard limit (Config.pm:
/// calculate_memory_constraints).
const LARGE: Mib = Mib::gib(16);
const SOFT_GAP_MOST: Mib = Mib(128);

/// A container's control group. If the container does not run, its readings fail with an error for which
/// [`ReadError::is_missing`] is true.
#[derive(Debug, Clone)]
pub struct ContainerCgroup {
    path: PathBuf,
    /// CPU time, CPU limit and pressure, which the control group of a VM has, too. It keeps the files open.
    pub common: Cgroup,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContainerRunState {
    /// The container has running processes.
    Runs,
    /// All processes of the container are frozen (by `pct suspend`, or briefly by a backup).
    Frozen,
    /// The container has no processes.
    Stopped,
}

/// The memory of a container in bytes, and the counters that show a shortage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ContainerMemory {
    /// All memory that is charged to the container (`memory.current`).
    pub current: u64,
    /// The memory that the kernel can reclaim: file pages other than tmpfs and locked ones, and reclaimable kernel
    /// memory.
    pub droppable: u64,
    /// The memory that the kernel cannot reclaim: anonymous and shared memory, and kernel memory for the container.
    pub kept: u64,
    pub swapped: u64,
    /// The number of pages that were reclaimed and read again, however long afterwards.
    pub refaults: u64,
    /// The number of times that the soft limit was reached.
    pub high: u64,
    /// The number of times that the hard limit was reached.
    pub max: u64,
    /// The number of times that the hard limit left no memory for an allocation, so that the kernel killed a process.
    /// It is no number of kills: one kill has raised it by 34,680.
    pub out_of_memory: u64,
    /// The time for which at least one process waited for memory.
    pub stalled: Duration,
    /// The lower one of the soft and the hard limit; the largest number if there is none.
    pub limit: u64,
}

/// The OOM counters of a control group and of all groups below it (`memory.events`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct OomCounters {
    /// The number of times that one of these groups ran out of memory at its own limit.
    pub at_limit: u64,
    /// The number of processes that any OOM killer has ended, also that of the node.
    pub kills: u64,
}

impl OomCounters {
    pub fn read(directory: &Path) -> Result<Self, ReadError> {
        let path = directory.join("memory.events");
        let text = read_counters(&path)?;
        let event = |key: &str| value_of(&text, key).ok_or_else(|| missing_content(&path, key));
        Ok(Self { at_limit: event("oom")?, kills: event("oom_kill")? })
    }
}

impl ContainerMemory {
    /// Whether the container came near its own limit since `before`. Otherwise its programs wait and read dropped files
    /// again at limits of their own, for example those of Docker, and more memory for the container does not help.
    pub fn was_full(&self, before: &Self) -> bool {
        let is_near = self.current.saturating_mul(10) >= self.limit.saturating_mul(9);
        is_near || self.reached_limit(before) || self.out_of_memory > before.out_of_memory
    }

    /// Whether the kernel reclaimed memory at the container's own soft or hard limit since `before`.
    pub fn reached_limit(&self, before: &Self) -> bool {
        self.high > before.high || self.max > before.max
    }

    /// The memory that the container needs: all but the reclaimable memory, plus the swapped-out memory. Shared memory
    /// and tmpfs are included, although the value of Proxmox VE counts them as file cache.
    pub fn need(&self) -> Mib {
        let in_memory = self.current.saturating_sub(self.droppable).max(self.kept);
        Mib(in_memory.saturating_add(self.swapped).div_ceil(MIB))
    }

    /// The node's memory that the container occupies, without reclaimable memory.
    pub fn occupied(&self) -> Mib {
        Mib::from_bytes(self.current.saturating_sub(self.droppable).max(self.kept))
    }
}

impl ContainerCgroup {
    pub fn new(layout: &Layout, vm: VmId) -> Self {
        let path = layout.container_group(vm);
        Self { common: Cgroup::from_path(path.clone()), path }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Reads whether the container runs. If the control group does not exist, the container is stopped.
    pub fn run_state(&self) -> Result<ContainerRunState, ReadError> {
        let path = self.path.join("cgroup.events");
        let text = match read_text(&path) {
            Err(error) if error.is_missing() => return Ok(ContainerRunState::Stopped),
            text => text?,
        };
        match (value_of(&text, "populated"), value_of(&text, "frozen")) {
            (Some(0), _) => Ok(ContainerRunState::Stopped),
            (Some(_), Some(1..)) => Ok(ContainerRunState::Frozen),
            (Some(_), _) => Ok(ContainerRunState::Runs),
            (None, _) => Err(missing_content(&path, "populated")),
        }
    }

    /// The number of CPUs that the container may use and that its programs see.
    pub fn cpus(&self) -> Result<u32, ReadError> {
        let parse = |text: &str| cpu_count(text.trim()).ok().filter(|count| *count > 0);
        self.common.read("cpuset.cpus.effective", "a list of CPUs", parse)
    }

    /// Reads the numbers after the `keys` in the file `name`.
    fn values<const N: usize>(
        &self,
        name: &'static str,
        keys: [&str; N],
    ) -> Result<[u64; N], ReadError> {
        self.common.read(name, "all counters of cgroup v2", |text| {
            let values = values_of(text, keys);
            values.iter().all(Option::is_some).then(|| values.map(Option::unwrap_or_default))
        })
    }

    /// Reads the used memory and the counters of shortage.
    ///
    /// # Errors
    /// When a file cannot be read or parsed. Missing swap accounting or pressure information is no error; these values
    /// are then zero.
    pub fn memory(&self) -> Result<ContainerMemory, ReadError> {
        let keys = [
            "anon",
            "shmem",
            "kernel",
            "inactive_file",
            "active_file",
            "slab_reclaimable",
            "workingset_refault_file",
            "workingset_refault_anon",
        ];
        let [anon, shmem, kernel, inactive, active, slab, file_refaults, anon_refaults] =
            self.values("memory.stat", keys)?;
        let sum = |parts: [u64; 3]| parts.into_iter().fold(0, u64::saturating_add);
        // The kernel counts `high`, `max` and `oom` in the group whose limit was reached, and `oom_kill` in the group of
        // the killed process, which is never this one. `memory.events` adds the events of all nested groups, so it does
        // not show whose limit killed a process (admin-guide/cgroup-v2.rst; mm/memcontrol.c: mem_cgroup_oom).
        let [high, max, out_of_memory] =
            self.values("memory.events.local", ["high", "max", "oom"])?;
        let limits = [self.limit("memory.high")?, self.limit("memory.max")?];
        let swapped = match self.common.bytes("memory.swap.current") {
            Err(error) if error.is_missing() => 0,
            swapped => swapped?,
        };
        let stalled = self.common.waited_for_memory().unwrap_or_default();
        Ok(ContainerMemory {
            current: self.common.bytes("memory.current")?,
            droppable: sum([inactive, active, slab]),
            kept: sum([anon, shmem, kernel]).saturating_sub(slab),
            swapped,
            refaults: file_refaults.saturating_add(anon_refaults),
            high,
            max,
            out_of_memory,
            stalled,
            limit: limits.into_iter().flatten().min().unwrap_or(u64::MAX),
        })
    }

    /// The number of processes of the container that any OOM killer has ended, also at the limit of a nested group.
    pub fn kills(&self) -> Result<u64, ReadError> {
        let [kills] = self.values("memory.events", ["oom_kill"])?;
        Ok(kills)
    }

    /// The memory that the container may allocate before the agent can react: a tenth of the occupied memory, at least
    /// 64 MiB, and not above the container's size. The unused part of a gap below the hard limit is added.
    pub fn growth_capacity(&self) -> Result<Mib, ReadError> {
        const LEAST: Mib = Mib(64);
        let occupied = self.memory()?.occupied();
        let capacity = Mib(occupied.0 / 10).max(LEAST);
        let Some((size, hard)) = self.limits()? else {
            return Ok(capacity);
        };
        let gap = hard.min(size + gap_above(size)).saturating_sub(size.max(occupied));
        Ok(capacity.min(size.saturating_sub(occupied)) + gap)
    }

    /// The bytes that the container has read from block devices (admin-guide/cgroup-v2.rst). Reads through ZFS are not among them.
    pub fn disk_reads(&self) -> Result<u64, ReadError> {
        let text = read_text(&self.path.join("io.stat"))?;
        let bytes =
            text.split_whitespace().filter_map(|word| word.strip_prefix("rbytes=")?.parse().ok());
        Ok(bytes.fold(0, u64::saturating_add))
    }

    /// The most memory that the container has used since its start, with page cache (`memory.peak`). Kernels before 5.19
    /// know only the present use. `None` if the container does not run.
    pub fn memory_peak(&self) -> Option<Mib> {
        let bytes =
            self.common.bytes("memory.peak").or_else(|_| self.common.bytes("memory.current"));
        Some(Mib(bytes.ok()?.div_ceil(MIB)))
    }

    /// Reads the present size: the `memory` to which the soft limit belongs, and at most the hard limit. `None` means no
    /// limit.
    pub fn memory_limit(&self) -> Result<Option<Mib>, ReadError> {
        Ok(self.limits()?.map(|(size, _)| size))
    }

    /// Reads the present size and the hard limit. `None` means no limit.
    pub fn limits(&self) -> Result<Option<(Mib, Mib)>, ReadError> {
        let soft = self.limit("memory.high")?.and_then(size_of_soft_limit);
        let hard = self.hard_limit()?;
        Ok(hard.map(|hard| (soft.unwrap_or(hard).min(hard), hard)))
    }

    /// Reads the hard limit (`memory.max`); `None` means no limit.
    pub fn hard_limit(&self) -> Result<Option<Mib>, ReadError> {
        Ok(self.limit("memory.max")?.map(Mib::from_bytes))
    }

    /// The limit in `file` in bytes.
    fn limit(&self, file: &str) -> Result<Option<u64>, ReadError> {
        let path = self.path.join(file);
        let text = read_text(&path)?;
        if text.trim() == "max" {
            return Ok(None);
        }
        let bytes = text.trim().parse::<u64>();
        let bytes = bytes.map_err(|_| missing_content(&path, "a number of bytes, or max"))?;
        Ok(Some(bytes))
    }

    /// Sets the soft limit (`memory.high`) to the value that belongs to a `memory` of `limit`. The kernel then reclaims
    /// the memory above it, and kills no process.
    pub fn set_soft_limit(&self, limit: Mib) -> io::Result<()> {
        self.write("memory.high", &soft_limit(limit).to_string())
    }

    /// Whether the container has a soft limit. Proxmox VE 8 and 9 set one at each start and with each change of
    /// `memory` (pve-container: LXC.pm: update_lxc_config).
    pub fn has_soft_limit(&self) -> Result<bool, ReadError> {
        Ok(read_text(&self.path.join("memory.high"))?.trim() != "max")
    }

    pub fn lift_soft_limit(&self) -> io::Result<()> {
        self.write("memory.high", "max")
    }

    /// Sets the hard limit. The kernel kills processes if it cannot reclaim the memory above it.
    pub fn set_hard_limit(&self, limit: Mib) -> io::Result<()> {
        self.write("memory.max", &limit.bytes().to_string())
    }

    /// Sets the limits for a `memory` of `size`, and lowers no hard limit. The hard limit becomes `hard` if there is a soft limit,
    /// and `size` otherwise.
    pub fn set_limits(&self, size: Mib, hard: Mib) -> io::Result<()> {
        let has_soft_limit = self.has_soft_limit().map_err(io::Error::other)?;
        let hard = if has_soft_limit { hard } else { size };
        if self.hard_limit().ok().flatten() < Some(hard) {
            self.set_hard_limit(hard)?;
        }
        if has_soft_limit {
            self.set_soft_limit(size)?;
        }
        Ok(())
    }

    fn write(&self, file: &str, value: &str) -> io::Result<()> {
        fs::write(self.path.join(file), value)
    }
}

/// The soft limit in bytes that Proxmox VE sets for a `memory` of `limit`: 1016/1024 of it, or 128 MiB less from 16 GiB
/// on.
fn soft_limit(limit: Mib) -> u64 {
    if limit >= LARGE { limit.saturating_sub(SOFT_GAP_MOST).bytes() } else { limit.0 * 1024 * 1016 }
}

/// The inverse of [`soft_limit`]; `None` for another value, such as that of a raw line in the configuration.
fn size_of_soft_limit(bytes: u64) -> Option<Mib> {
    // The kernel rounds a limit down to whole pages.
    const LARGEST_PAGE: u64 = 64 << 10;
    let size = Mib(bytes.div_ceil(1024 * 1016)).min(Mib(bytes.div_ceil(MIB)) + SOFT_GAP_MOST);
    (soft_limit(size).abs_diff(bytes) < LARGEST_PAGE).then_some(size)
}

/// Whether the node uses control groups of version 1, which have other files: Proxmox VE 7 and earlier, and nodes that
/// are configured to keep them.
pub fn is_cgroup_v1(layout: &Layout) -> bool {
    let of_version_2 = layout.root().join("sys/fs/cgroup/cgroup.controllers");
    !of_version_2.exists()
}

#[cfg(test)]
mod tests {
    use super::*;
    use vm_autoscale_fixture::MEMORY_STAT;

    fn container(files: &[(&str, &str)]) -> (tempfile::TempDir, ContainerCgroup) {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        let vm = "200".parse().unwrap();
        fs::create_dir_all(layout.container_group(vm)).unwrap();
        for (name, text) in files {
            fs::write(layout.container_group(vm).join(name), text).unwrap();
        }
        (dir, ContainerCgroup::new(&layout, vm))
    }

    #[test]
    fn tmpfs_and_swap_are_need_and_droppable_cache_is_not() {
        let (_dir, container) = container(&[
            ("memory.stat", MEMORY_STAT),
            ("memory.current", "377487360\n"),
            ("memory.swap.current", "52428800\n"),
            ("memory.events", "low 0\nhigh 9\nmax 8\noom 7\noom_kill 6\n"),
            ("memory.events.local", "low 0\nhigh 3\nmax 1\noom 0\noom_kill 0\n"),
            ("memory.high", "max\n"),
            ("memory.max", "1073741824\n"),
        ]);
        let memory = container.memory().unwrap();
        // 360 MiB minus 54 MiB that can be reclaimed, plus 50 MiB in swap.
        assert_eq!(memory.need(), Mib(356));
        assert_eq!(memory.occupied(), Mib(306));
        assert_eq!((memory.refaults, memory.high, memory.max), (42, 3, 1));
        assert_eq!(memory.out_of_memory, 0, "the kills happened at limits of nested groups");
        assert!(!memory.was_full(&memory));

        assert_eq!(container.growth_capacity().unwrap(), Mib(64));
        container.set_soft_limit(Mib(896)).unwrap();
        assert_eq!(container.growth_capacity().unwrap(), Mib(64 + 128), "with a gap");
    }

    #[test]
    fn the_need_is_never_below_the_memory_that_the_kernel_cannot_drop() {
        let memory = ContainerMemory {
            current: 0,
            kept: 10 * MIB,
            swapped: 5 * MIB,
            ..ContainerMemory::default()
        };
        assert_eq!(memory.need(), Mib(15));
    }

    #[test]
    fn a_group_that_is_gone_is_a_container_that_stopped() {
        let (_dir, gone) = container(&[]);
        assert_eq!(gone.run_state().unwrap(), ContainerRunState::Stopped);
        for (text, life) in [
            ("populated 1\nfrozen 0\n", ContainerRunState::Runs),
            ("populated 1\nfrozen 1\n", ContainerRunState::Frozen),
            ("populated 0\nfrozen 0\n", ContainerRunState::Stopped),
        ] {
            let (_dir, group) = container(&[("cgroup.events", text)]);
            assert_eq!(group.run_state().unwrap(), life);
        }
        let (_dir, odd) = container(&[("cgroup.events", "x\n")]);
        assert!(odd.run_state().is_err());
    }

    #[test]
    fn the_soft_limit_gives_the_size_below_a_higher_hard_limit() {
        for size in (16..20_000).map(Mib) {
            assert_eq!(size_of_soft_limit(soft_limit(size)), Some(size));
        }
        let (_dir, group) =
            container(&[("memory.max", "4294967296"), ("memory.high", "2147483648")]);
        assert_eq!(group.memory_limit().unwrap(), Some(Mib(4096)), "a raw line");
        group.set_limits(Mib(1024), Mib(1152)).unwrap();
        assert_eq!(group.memory_limit().unwrap(), Some(Mib(1024)));
        assert_eq!(group.hard_limit().unwrap(), Some(Mib(4096)));
    }

    #[test]
    fn the_soft_limit_is_the_one_that_pve_sets() {
        assert_eq!(soft_limit(Mib(1024)), 1016 * MIB);
        assert_eq!(soft_limit(Mib::gib(16)), (16 * 1024 - 128) * MIB);
        let (_dir, container) = container(&[
            ("memory.max", "max\n"),
            ("memory.high", "max\n"),
            ("cpuset.cpus.effective", "0-3,8\n"),
        ]);
        assert_eq!(container.memory_limit().unwrap(), None);
        assert_eq!(container.cpus().unwrap(), 5);
        container.set_limits(Mib(1024), Mib(1152)).unwrap();
        assert_eq!(container.memory_limit().unwrap(), Some(Mib(1024)));
        assert!(!container.has_soft_limit().unwrap(), "none is introduced");
        container.set_soft_limit(Mib(1024)).unwrap();
        container.set_limits(Mib(2048), Mib(2176)).unwrap();
        let high = fs::read_to_string(container.path.join("memory.high")).unwrap();
        assert_eq!(high, (2032 * MIB).to_string());
        assert_eq!(container.limits().unwrap(), Some((Mib(2048), Mib(2176))));
    }
}
