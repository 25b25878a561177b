//! Reads a VM's control group, `qemu.slice/<vmid>.scope` (cgroup v2).
//!
//! The scope also contains the VM's helper processes (swtpm, virtiofsd), so the values include them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{CounterFile, ReadError, parse_stalled};
use vm_autoscale_model::{Cores, Mib, VmId, lock};
use vm_autoscale_options::VmConfig;

/// A VM's control group. If the VM does not run, its readings fail with an error for which [`ReadError::is_missing`] is
/// true. Files that are read repeatedly stay open.
#[derive(Debug, Clone)]
pub struct Cgroup {
    path: PathBuf,
    /// The files that were read, by name.
    files: Arc<Mutex<BTreeMap<&'static str, CounterFile>>>,
}

/// The counters in `cpu.stat`, since the scope was created at the VM's start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CpuStat {
    pub usage: Duration,
    /// The number of quota periods in which the VM had work to run; 0 without a quota.
    pub periods: u64,
    /// The number of quota periods in which the VM was throttled.
    pub throttled_periods: u64,
    /// The time for which the VM was throttled, added up over all CPUs on which a thread waited (Linux,
    /// kernel/sched/fair.c: unthrottle_cfs_rq).
    pub throttled: Duration,
}

/// The memory of a control group (`memory.current`), and the part of it that is page cache of the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryUse {
    /// The bytes that are charged to the scope.
    pub current: u64,
    /// The bytes of `current` that are file cache.
    pub file: u64,
    /// The bytes of `current` that are discarded parts of huge pages: see [`vm_autoscale_host::NodeMemory::discarded`].
    pub discarded: u64,
}

impl CpuStat {
    fn parse(text: &str) -> Option<Self> {
        let keys = ["usage_usec", "nr_periods", "nr_throttled", "throttled_usec"];
        let [usage, periods, throttled_periods, throttled] = values_of(text, keys);
        Some(Self {
            usage: Duration::from_micros(usage?),
            // These counters are absent while the cpu controller is off for the scope. Then there is no quota either.
            periods: periods.unwrap_or(0),
            throttled_periods: throttled_periods.unwrap_or(0),
            throttled: Duration::from_micros(throttled.unwrap_or(0)),
        })
    }
}

impl MemoryUse {
    /// The bytes that the kernel cannot free: without page cache and discarded memory. Reserved huge pages are not included. Memory that is
    /// shared through virtiofs counts as file cache, so the value is far too low for such VMs.
    pub fn without_cache(self) -> u64 {
        self.current.saturating_sub(self.file).saturating_sub(self.discarded)
    }

    /// The node's memory that a VM with this configuration occupies, without huge pages. With virtiofs, the guest's own
    /// memory counts as file cache, so file cache is included.
    pub fn occupied(self, config: &VmConfig) -> Mib {
        Mib::from_bytes(if config.virtiofs {
            self.current.saturating_sub(self.discarded)
        } else {
            self.without_cache()
        })
    }

    /// The file cache of the node and the discarded memory that are charged to a VM with this configuration.
    pub fn cache(self, config: &VmConfig) -> Mib {
        Mib::from_bytes(self.current).saturating_sub(self.occupied(config))
    }
}

impl Cgroup {
    pub(super) fn from_path(path: PathBuf) -> Self {
        Self { path, files: Arc::default() }
    }

    /// The scope of `vm`.
    pub fn new(layout: &Layout, vm: VmId) -> Self {
        Self::from_path(layout.scope(vm))
    }

    /// Reads the file `name`. `expected` names the content that `parse` needs.
    pub(super) fn read<T>(
        &self,
        name: &'static str,
        expected: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<T, ReadError> {
        // A panic leaves at most a closed file.
        let mut files = lock(&self.files);
        let file = files.entry(name);
        let file = file.or_insert_with(|| CounterFile::new(self.path.join(name)));
        let value = file.read(parse)?;
        value.ok_or_else(|| missing_content(file.path(), expected))
    }

    /// Reads the number of bytes in the file `name`.
    pub(super) fn bytes(&self, name: &'static str) -> Result<u64, ReadError> {
        self.read(name, "a number of bytes", |text| text.trim().parse().ok())
    }

    pub fn cpu_stat(&self) -> Result<CpuStat, ReadError> {
        self.read("cpu.stat", "usage_usec", CpuStat::parse)
    }

    /// Reads the CPU limit; `None` means no limit.
    pub fn cpu_limit(&self) -> Result<Option<Cores>, ReadError> {
        self.read("cpu.max", "QUOTA PERIOD", parse_limit)
    }

    /// Reads the memory of the node that the VM uses.
    pub fn memory(&self) -> Result<MemoryUse, ReadError> {
        let current = self.bytes("memory.current")?;
        self.read("memory.stat", "file", |text| {
            let keys = ["file", "anon", "shmem", "swapcached", "active_anon", "inactive_anon"];
            let [file, anon, others @ ..] = values_of(text, keys);
            let [shmem, swapcached, active, inactive] = others.map(Option::unwrap_or_default);
            let unmapped = anon.map(|anon| active.saturating_add(inactive).saturating_sub(anon));
            Some(MemoryUse {
                current,
                file: file?,
                discarded: unmapped
                    .unwrap_or_default()
                    .saturating_sub(shmem)
                    .saturating_sub(swapcached),
            })
        })
    }

    /// The most memory that the group has used since the start of the VM, file cache of the node included. `None` if the
    /// kernel does not report it (before 5.19).
    pub fn memory_peak(&self) -> Option<Mib> {
        self.bytes("memory.peak").ok().map(Mib::from_bytes)
    }

    /// The VM's memory that the node has swapped out; zero if the kernel does not count it.
    pub fn swapped(&self) -> Mib {
        Mib::from_bytes(self.bytes("memory.swap.current").unwrap_or(0))
    }

    /// The total time for which the VM's threads have waited for a CPU of the node, since the start of the VM.
    pub fn waited_for_cpu(&self) -> Result<Duration, ReadError> {
        self.read("cpu.pressure", "a line 'some'", parse_stalled)
    }

    /// The total time for which at least one thread of the group has waited for memory.
    pub fn waited_for_memory(&self) -> Result<Duration, ReadError> {
        self.read("memory.pressure", "a line 'some'", parse_stalled)
    }
}

/// Parses `cpu.max`: microseconds of CPU time per period, or `max` for no limit.
fn parse_limit(text: &str) -> Option<Option<Cores>> {
    let (quota, period) = text.trim().split_once(' ')?;
    let period = period.parse::<u32>().ok().filter(|period| *period > 0)?;
    if quota == "max" {
        return Some(None);
    }
    let quota = quota.parse::<u32>().ok()?;
    let cores = f64::from(quota) / f64::from(period);
    Some(Some(Cores::from_f64(cores)))
}

/// The number after `key` in a file with lines `key number`.
pub(super) fn value_of(text: &str, key: &str) -> Option<u64> {
    let [value] = values_of(text, [key]);
    value
}

/// The numbers after each of `keys`, in one pass.
pub(super) fn values_of<const N: usize>(text: &str, keys: [&str; N]) -> [Option<u64>; N] {
    let mut values = [None; N];
    for (name, number) in text.lines().filter_map(|line| line.split_once(' ')) {
        if let Some(at) = keys.iter().position(|key| *key == name) {
            values[at] = values[at].or(number.trim().parse().ok());
            if values.iter().all(Option::is_some) {
                break;
            }
        }
    }
    values
}

pub(super) fn missing_content(path: &Path, what: &str) -> ReadError {
    ReadError::content(path, format!("expected {what}"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn scope_with(files: &[(&str, &str)]) -> (tempfile::TempDir, Cgroup) {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        let vm = "101".parse().unwrap();
        std::fs::create_dir_all(layout.scope(vm)).unwrap();
        for (name, text) in files {
            std::fs::write(layout.scope(vm).join(name), text).unwrap();
        }
        (dir, Cgroup::new(&layout, vm))
    }

    const CPU_STAT: &str = "usage_usec 8462350\nuser_usec 6000000\nsystem_usec 2462350\nnice_usec 0\n\
        core_sched.force_idle_usec 0\nnr_periods 120\nnr_throttled 30\nthrottled_usec 1500000\nnr_bursts 0\nburst_usec 0\n";

    #[test]
    fn cpu_time_and_throttling_are_read() {
        let (_dir, scope) = scope_with(&[("cpu.stat", CPU_STAT)]);
        let stat = scope.cpu_stat().unwrap();
        assert_eq!(stat.usage, Duration::from_micros(8_462_350));
        assert_eq!((stat.periods, stat.throttled_periods), (120, 30));
        assert_eq!(stat.throttled, Duration::from_millis(1500));
    }

    #[test]
    fn a_missing_scope_is_missing_and_not_idle() {
        let (_dir, scope) = scope_with(&[]);
        assert!(scope.cpu_stat().unwrap_err().is_missing());
        let (_dir, scope) = scope_with(&[("cpu.stat", "user_usec 1\n"), ("cpu.max", "\n")]);
        let error = scope.cpu_stat().unwrap_err();
        assert!(!error.is_missing());
        assert!(error.to_string().contains("101.scope/cpu.stat"), "{error}");
        assert!(scope.cpu_limit().is_err());
    }

    #[test]
    fn the_cpu_limit_is_in_cores_and_max_is_none() {
        let (_dir, scope) = scope_with(&[("cpu.max", "150000 100000\n")]);
        assert_eq!(scope.cpu_limit().unwrap(), Some(Cores::milli(1500)));
        assert_eq!(parse_limit("max 100000\n"), Some(None));
        for bad in ["", "max", "1000 0", "-1 100000", "x 100000", "max max"] {
            assert_eq!(parse_limit(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn memory_without_page_cache_is_never_negative() {
        let (_dir, scope) = scope_with(&[
            ("memory.current", "302358528\n"),
            ("memory.stat", "anon 290000000\nfile 8208384\nfile_mapped 5\n"),
        ]);
        let memory = scope.memory().unwrap();
        assert_eq!(memory.without_cache(), 294_150_144);
        let odd = MemoryUse { discarded: 0, current: 1, file: 2 };
        assert_eq!(odd.without_cache(), 0);
    }

    #[test]
    fn a_file_that_is_read_repeatedly_is_not_opened_again() {
        let (_dir, scope) = scope_with(&[("memory.peak", "1048576\n")]);
        for _ in 0..2 {
            assert_eq!(scope.memory_peak(), Some(Mib(1)));
        }
        std::fs::remove_file(scope.path.join("memory.peak")).unwrap();
        assert_eq!(scope.memory_peak(), Some(Mib(1)));
    }

    proptest! {
        #[test]
        fn no_content_makes_it_panic(text in "(usage_usec|file|max)?[ -~\n]{0,40}") {
            let _ = (CpuStat::parse(&text), parse_limit(&text));
        }
    }
}
