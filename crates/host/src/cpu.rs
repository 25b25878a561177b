//! The CPUs of the node, read from /proc/stat.

use std::path::Path;

use procfs::{FromBufReadSI, KernelStats};

use super::file::{ReadError, read_text};
use vm_autoscale_model::{Cores, numbers};

/// The counters of /proc/stat at one moment, in clock ticks, summed over all CPUs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CpuTimes {
    used: u64,
    total: u64,
    cpus: u32,
}

impl CpuTimes {
    /// Reads `stat` under `proc`.
    ///
    /// Used time has the same parts as in Proxmox VE: user, nice, system, irq, softirq and steal, but not iowait. The
    /// time of guests is part of user (ProcFSTools.pm: read_proc_stat).
    pub fn read(proc: &Path) -> Result<Self, ReadError> {
        let path = proc.join("stat");
        let text = read_text(&path)?;
        Self::parse(&text).map_err(|why| ReadError::content(&path, why))
    }

    fn parse(text: &str) -> Result<Self, String> {
        let stats = KernelStats::from_buf_read(text.as_bytes(), procfs::current_system_info());
        let stats = stats.map_err(|error| error.to_string())?;
        let time = &stats.total;
        let or_zero = |ticks: Option<u64>| ticks.unwrap_or(0);
        let used = [
            time.user,
            time.nice,
            time.system,
            or_zero(time.irq),
            or_zero(time.softirq),
            or_zero(time.steal),
        ];
        let used = used.into_iter().fold(0, u64::saturating_add);
        let cpus = u32::try_from(stats.cpu_time.len()).unwrap_or(u32::MAX);
        if cpus == 0 {
            return Err("expected a line for each CPU".to_owned());
        }
        Ok(Self {
            used,
            total: used.saturating_add(time.idle).saturating_add(or_zero(time.iowait)),
            cpus,
        })
    }

    /// The number of logical CPUs that are online.
    pub fn cpus(self) -> Cores {
        Cores::whole(self.cpus)
    }

    /// The used fraction of all CPU time since `earlier`; `None` if no time has passed or a counter went backwards.
    pub fn used_since(self, earlier: Self) -> Option<f64> {
        let used = self.used.checked_sub(earlier.used)?;
        let total = self.total.checked_sub(earlier.total)?;
        (total > 0).then(|| used as f64 / total as f64)
    }
}

/// Converts `cpus` logical CPUs to the equivalent number of CPUs of the node's fastest kind.
///
/// The cores of a hybrid CPU differ in speed. Linux lists each kind in `devices/cpu_atom/cpus` and
/// `devices/cpu_core/cpus` (kernel: tools/perf/Documentation/intel-hybrid.txt), and compares CPUs by `highest_perf`
/// (kernel: drivers/cpufreq/intel_pstate.c: hybrid_set_cpu_capacity). CPUs of one kind count as equal, since other
/// vendors use that number only as a ranking.
pub fn in_fast_cpus(sys: &Path, cpus: Cores) -> Cores {
    let speed = |cpu: u64| {
        let file = format!("devices/system/cpu/cpu{cpu}/acpi_cppc/highest_perf");
        let text = read_text(&sys.join(file)).ok()?;
        text.trim().parse::<u32>().ok().map(f64::from)
    };
    let kind = |name: &str| {
        let text = read_text(&sys.join(format!("devices/{name}/cpus"))).ok()?;
        let cpus = numbers(&text, ',')?;
        let total: f64 = cpus.iter().map(|cpu| speed(*cpu)).sum::<Option<_>>()?;
        Some((cpus.len() as f64, total / cpus.len() as f64))
    };
    let slow = kind("cpu_atom").zip(kind("cpu_core"));
    let missing =
        slow.map_or(0.0, |((count, slow), (_, fast))| count * (1.0 - slow / fast).clamp(0.0, 1.0));
    Cores::from_f64(cpus.as_f64() - missing)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn stat(total: &str) -> String {
        format!(
            "cpu  {total}\ncpu0 1 0 0 0 0 0 0 0 0 0\ncpu1 1 0 0 0 0 0 0 0 0 0\nintr 1 2\nctxt 3\n\
             btime 1795498458\nprocesses 9\nprocs_running 1\nprocs_blocked 0\n"
        )
    }

    #[test]
    fn used_is_everything_but_idle_and_waiting_for_io() {
        // user nice system idle iowait irq softirq steal guest guest_nice
        let earlier = CpuTimes::parse(&stat("1000 100 200 5000 50 10 20 30 900 0")).unwrap();
        let later = CpuTimes::parse(&stat("1060 100 210 5110 60 10 25 35 960 0")).unwrap();
        // 60 + 10 + 5 + 5 = 80 used of 200 ticks.
        assert_eq!(later.used_since(earlier), Some(0.4));
        assert_eq!(later.cpus(), Cores::whole(2));
    }

    #[test]
    fn no_time_or_counters_that_went_back_give_no_usage() {
        let earlier = CpuTimes::parse(&stat("1000 100 200 5000 50 10 20 30 0 0")).unwrap();
        assert_eq!(earlier.used_since(earlier), None);
        let restarted = CpuTimes::parse(&stat("10 0 0 100 0 0 0 0 0 0")).unwrap();
        assert_eq!(restarted.used_since(earlier), None);
    }

    #[test]
    fn an_efficiency_core_counts_for_its_share_of_a_fast_one() {
        let dir = tempfile::tempdir().unwrap();
        let write = |file: &str, text: &str| {
            let path = dir.path().join("devices").join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        let counted = || in_fast_cpus(dir.path(), Cores::whole(24));
        assert_eq!(counted(), Cores::whole(24), "all are of one kind");
        write("cpu_core/cpus", "0-15\n");
        write("cpu_atom/cpus", "16-23\n");
        assert_eq!(counted(), Cores::whole(24), "nothing tells how fast they are");
        for cpu in 0..24 {
            let speed = if cpu < 16 { "70\n" } else { "42\n" };
            write(&format!("system/cpu/cpu{cpu}/acpi_cppc/highest_perf"), speed);
        }
        assert_eq!(counted(), Cores::milli(20_800));
    }

    #[test]
    fn this_machine_can_be_read() {
        let now = CpuTimes::read(Path::new("/proc")).unwrap();
        assert!(now.cpus() >= Cores::whole(1));
    }

    #[test]
    fn a_torn_file_is_an_error_with_its_path() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("stat"), "cpu  1 2\n").unwrap();
        let error = CpuTimes::read(dir.path()).unwrap_err().to_string();
        assert!(error.contains("/stat"), "{error}");
        assert!(CpuTimes::parse("cpu 1 1 1 1\nctxt 1\nbtime 1\nprocesses 1\n").is_err());
    }

    proptest! {
        #[test]
        fn no_content_makes_it_panic(text in "(cpu|cpu0|ctxt |btime )?[ -~\u{e9}\n]{0,60}") {
            let _ = CpuTimes::parse(&text);
        }
    }
}
