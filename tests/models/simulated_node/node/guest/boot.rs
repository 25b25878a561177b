//! The beginning and the end of a guest: its boot, the start of its programs, and its death by the balloon.

use super::{Counters, Guest, MIN_FREE_MIB};
use crate::node::machine::{BOOT_S, MIB, Machine};
use crate::node::scenario::GuestSpec;

/// The seconds for which a guest survives a balloon that takes every free page. This is an estimate.
const PRESSED_S: f64 = 2.0;

/// The phase of a guest's life. Sizes in MiB.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) enum Phase {
    /// The balloon driver is not loaded, so the guest has all its memory. `touched` of it occupy the node.
    Booting { left_s: f64, touched: f64 },
    /// The programs allocate their memory.
    Starting { allocated: f64 },
    /// The programs follow their load.
    #[default]
    Running,
    /// The balloon has taken the memory of the kernel. The guest reacts to nothing until it is reset.
    Hung,
}

impl Guest {
    /// A guest in a QEMU that has just started.
    pub(crate) fn booting(spec: GuestSpec, is_windows: bool, machine: &mut Machine) -> Self {
        let mut guest = Self { spec, is_windows, ..Self::default() };
        guest.begin_boot(machine, 0.0);
        guest
    }

    /// Reboots the guest in the same QEMU, which keeps the memory that it occupies.
    pub(crate) fn reboot(&mut self, machine: &mut Machine) {
        self.begin_boot(machine, self.memory(machine).resident);
    }

    fn begin_boot(&mut self, machine: &mut Machine, touched: f64) {
        *self = Self {
            spec: self.spec.clone(),
            is_windows: self.is_windows,
            phase: Phase::Booting { left_s: self.spec.boot_s, touched },
            oom_kills: self.oom_kills,
            peak: self.peak,
            short_s: self.short_s,
            counters: Counters {
                disk_reads_mib: self.counters.disk_reads_mib,
                disk_reads: self.counters.disk_reads,
                ..Counters::default()
            },
            ..Self::default()
        };
        machine.requests.clear();
        if let Some(device) = &mut machine.virtio_mem {
            device.reset();
        }
        for vcpu in &mut machine.vcpus {
            (vcpu.online, vcpu.used_s) = (true, vcpu.used_s.max(BOOT_S));
        }
        self.find_dimms(machine);
        // As recorded, QEMU forgets the statistics, but shows the old balloon until the new driver reports its own.
        if let Some(balloon) = &mut machine.balloon {
            (balloon.statistics, balloon.wanted) = (None, balloon.asked);
        }
    }

    /// The kernel treats the DIMMs that it finds at its boot like plugged ones.
    pub(super) fn find_dimms(&self, machine: &mut Machine) {
        for dimm in &mut machine.dimms {
            dimm.online = self.spec.onlines_memory;
        }
    }

    /// Whether the balloon driver is not loaded yet.
    pub(crate) fn is_booting(&self) -> bool {
        matches!(self.phase, Phase::Booting { .. })
    }

    /// Whether the kernel reacts to its devices.
    pub(crate) fn is_awake(&self) -> bool {
        matches!(self.phase, Phase::Starting { .. } | Phase::Running)
    }

    /// Continues a boot for `dt` seconds. Windows writes zeroes to all its memory before its driver loads.
    pub(super) fn boot(&mut self, machine: &mut Machine, dt: f64) {
        let zeroed = if self.is_windows { self.total(machine) } else { 0.0 };
        let Phase::Booting { left_s, touched } = &mut self.phase else {
            return;
        };
        *left_s -= dt;
        *touched = touched.max((*touched + self.spec.touches_mib_per_s * dt).min(zeroed));
        self.peak = self.peak.max(*touched);
        if *left_s <= 0.0 && *touched >= zeroed {
            self.phase = Phase::Starting { allocated: 0.0 };
            if let Some(balloon) = &mut machine.balloon {
                balloon.inflated = 0;
            }
        }
    }

    /// Lets programs that want `wanted` MiB allocate for `dt` seconds. Returns the fraction that they have.
    pub(super) fn start_programs(&mut self, wanted: f64, dt: f64) -> f64 {
        if let Phase::Starting { allocated } = &mut self.phase {
            *allocated += self.spec.touches_mib_per_s * dt;
            if *allocated < wanted {
                return *allocated / wanted;
            }
            self.phase = Phase::Running;
        }
        1.0
    }

    /// A balloon that `presses` wants more than the guest can free. Its own allocations only fail, but the next one of a
    /// program starts the OOM killer. If the target leaves nothing for the kernel, the guest then hangs.
    pub(super) fn endure(&mut self, machine: &Machine, presses: bool, (now, dt): (f64, f64)) {
        self.is_spared &= presses;
        let Some(balloon) = &machine.balloon else {
            return;
        };
        let deflates = balloon.deflates_on_oom && !self.is_windows;
        if !presses || deflates || self.is_spared {
            self.pressed_s = 0.0;
            return;
        }
        self.pressed_s += dt;
        if self.pressed_s < PRESSED_S {
            return;
        }
        self.pressed_s = 0.0;
        let outstanding = balloon.wanted.saturating_sub(balloon.inflated) as f64 / MIB as f64;
        let at_target = self.total(machine) - outstanding;
        if self.counters.oom_kills > 0 && at_target < Self::kernel(machine) + MIN_FREE_MIB {
            self.phase = Phase::Hung;
        } else if !self.is_struck(now) {
            self.short_s += dt;
            self.kill(machine, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::super::tests::{demand, machine};
    use super::*;
    use crate::node::load::Demand;
    use crate::node::machine::GuestStatistics;

    const STEP_S: f64 = 0.1;

    /// A guest in virtual time.
    struct Run {
        machine: Machine,
        guest: Guest,
        demand: Demand,
        now: f64,
    }

    impl Run {
        fn booting(lines: &[(&str, &str)], spec: GuestSpec, uses_mib: f64) -> Self {
            let mut machine = machine(lines);
            let is_windows = lines.contains(&("ostype", "win11"));
            Self {
                guest: Guest::booting(spec, is_windows, &mut machine),
                machine,
                demand: demand(uses_mib),
                now: 0.0,
            }
        }

        fn until(&mut self, end: f64) {
            while self.now + STEP_S / 2.0 < end {
                self.now += STEP_S;
                let time = (self.now, STEP_S, self.now);
                self.guest.advance(&mut self.machine, &self.demand, time);
                self.guest.report(&mut self.machine, self.now, self.now as u64);
            }
        }

        fn statistics(&self) -> Option<GuestStatistics> {
            self.machine.balloon.as_ref().unwrap().statistics
        }

        fn actual_mib(&self) -> f64 {
            (self.machine.actual() / MIB) as f64
        }

        fn resident_mib(&self) -> f64 {
            self.guest.memory(&self.machine).resident
        }

        fn ask_for(&mut self, mib: u64) {
            self.machine.set_balloon(mib * MIB);
        }
    }

    #[test]
    fn linux_has_all_its_memory_until_the_driver_loads_and_touches_little() {
        let lines = [("memory", "8192"), ("balloon", "4096")];
        let mut run = Run::booting(&lines, GuestSpec::default(), 2500.0);
        run.until(4.5);
        assert_eq!((run.actual_mib(), run.statistics()), (8192.0, None));
        assert!(run.resident_mib() < 100.0);
        run.until(6.0);
        assert!((7000.0..7400.0).contains(&run.actual_mib()));
        assert!((800.0..1300.0).contains(&run.resident_mib()));
        run.until(10.0);
        assert_eq!((run.actual_mib(), run.guest.anonymous), (4096.0, 2500.0));
        assert_eq!((run.guest.phase, run.guest.oom_kills), (Phase::Running, 0));
    }

    #[test]
    fn windows_touches_all_its_memory_at_a_finite_speed_also_in_a_reboot() {
        let lines = [("memory", "16384"), ("balloon", "4096"), ("ostype", "win11")];
        let mut run = Run::booting(&lines, GuestSpec::default(), 2000.0);
        run.until(8.0);
        assert!((run.resident_mib() - 8192.0).abs() < 1.0);
        run.until(40.0);
        assert!(run.guest.peak > 16_000.0 && run.resident_mib() < 4096.0);
        run.guest.reboot(&mut run.machine);
        run.until(50.0);
        assert!(run.resident_mib() > 13_000.0);
        assert_eq!(run.actual_mib(), 4096.0, "QEMU shows the old balloon");
    }

    #[test]
    fn a_reboot_inside_the_guest_gives_the_recorded_readings() {
        let recorded = include_str!(
            "../../../../data/recordings/bad-days/reboot-inside-a-guest-with-deflate-on-oom.txt"
        );
        let lines = [
            ("memory", "3072"),
            ("balloon", "2048"),
            ("args", "-global virtio-balloon-pci.deflate-on-oom=on"),
        ];
        let mut run = Run::booting(&lines, GuestSpec::emulated(), 0.0);
        const BEGIN: f64 = 60.0;
        let mut has_rebooted = false;
        let mut compared = 0;
        for line in recorded.lines().filter(|line| !line.starts_with('#')) {
            let row = Vec::from_iter(line.split(' ').map(|word| word.parse::<f64>().unwrap()));
            let [second, actual, _, total, _, stalls] = row[..] else {
                panic!("{line}");
            };
            if second > 3.5 && !has_rebooted {
                run.until(BEGIN + 3.5);
                run.guest.reboot(&mut run.machine);
                has_rebooted = true;
            }
            run.until(BEGIN + second + 2.0 * STEP_S);
            let ours = run.actual_mib();
            assert!((ours - actual).abs() < 150.0, "{line}: {ours}");
            match run.statistics() {
                None => assert_eq!(total, -1.0, "{line}"),
                Some(ours) => {
                    assert!(((ours.total / MIB) as f64 - total).abs() < 64.0, "{line}");
                    assert_eq!(ours.alloc_stalls as f64, stalls, "{line}");
                }
            }
            compared += 1;
        }
        assert_eq!((compared, run.actual_mib()), (15, 2048.0));
    }

    #[test]
    fn statistics_are_a_second_old_on_average_and_no_fresher_than_the_recorded_ones() {
        let recorded = include_str!(
            "../../../../data/recordings/bad-days/reboot-inside-a-guest-with-deflate-on-oom.txt"
        );
        let rows = recorded.lines().filter(|line| !line.starts_with('#'));
        let rows = rows.filter(|line| !line.ends_with("-1"));
        let recorded: Vec<f64> =
            rows.map(|line| line.split(' ').nth(2).unwrap().parse().unwrap()).collect();
        let mut run = Run::booting(&[("memory", "4096")], GuestSpec::default(), 0.0);
        run.until(10.0);
        // The need rises by 100 MiB a second, so the error of a report tells its age.
        let mut ages = Vec::new();
        for step in 1..=200 {
            run.demand = demand(f64::from(step) * 100.0 * STEP_S);
            run.until(run.now + STEP_S);
            let reported = run.statistics().unwrap().available as f64 / MIB as f64;
            ages.push((reported - run.guest.memory(&run.machine).available) / 100.0);
        }
        let mean = |ages: &[f64]| ages.iter().sum::<f64>() / ages.len() as f64;
        let oldest = |ages: &[f64]| ages.iter().copied().fold(0.0, f64::max);
        assert!((mean(&recorded)..1.1).contains(&mean(&ages)), "{ages:?}");
        assert_eq!(oldest(&ages).round(), oldest(&recorded));
    }

    /// In three real VMs, the first 1,344 MiB of the balloon freed 8 to 106 MiB.
    #[test]
    fn a_balloon_takes_free_pages_first_which_frees_nothing_on_the_node() {
        let mut run = Run::booting(&[("memory", "4096")], GuestSpec::emulated(), 300.0);
        run.demand.files_mib = 2000.0;
        run.until(30.0);
        let before = run.resident_mib();
        run.ask_for(4096 - 1344);
        run.until(40.0);
        assert_eq!((run.actual_mib(), run.resident_mib()), (2752.0, before));
        run.ask_for(1536);
        run.until(50.0);
        assert!(before - run.resident_mib() > 900.0, "then the cache goes");
    }

    #[test]
    fn a_balloon_beside_offline_dimms_hangs_the_guest_as_recorded() {
        let recorded =
            include_str!("../../../../data/recordings/bad-days/balloon-with-offline-modules.txt");
        let recorded: Value = serde_json::from_str(recorded.lines().last().unwrap()).unwrap();
        let recorded = |name: &str| recorded["stats"][name].as_u64().unwrap();
        let lines = [("memory", "3072"), ("balloon", "1536"), ("numa", "1"), ("hotplug", "memory")];
        let spec = GuestSpec { onlines_memory: false, ..GuestSpec::emulated() };
        let mut run = Run::booting(&lines, spec, 20.0);
        assert!((run.guest.memory(&run.machine).total - 903.0).abs() < 8.0);
        run.until(60.0);
        assert_eq!(run.guest.phase, Phase::Hung);
        assert!((run.actual_mib() - 2283.0).abs() < 16.0);
        let last = run.statistics().unwrap();
        assert!(last.at < 25, "the statistics are not renewed");
        assert!(last.total.abs_diff(recorded("stat-total-memory")) < 16 * MIB);
        assert_eq!(last.available, recorded("stat-available-memory"));
        assert_eq!(last.oom_kills, recorded("stat-oom-kills"));
        run.ask_for(3072);
        run.until(90.0);
        assert!(run.actual_mib() < 2300.0, "a higher target comes too late");
    }

    #[test]
    fn a_balloon_below_the_need_costs_a_program_and_not_the_guest() {
        let mut run = Run::booting(&[("memory", "4096")], GuestSpec::default(), 1200.0);
        run.until(10.0);
        run.ask_for(1024);
        run.until(18.0);
        assert_eq!((run.guest.oom_kills, run.actual_mib()), (1, 1024.0));
        assert_eq!(run.guest.phase, Phase::Running);
    }

    #[test]
    fn a_balloon_step_into_the_cache_shows_as_reclaim_and_stalls() {
        let mut run = Run::booting(&[("memory", "4096")], GuestSpec::default(), 500.0);
        run.demand.files_mib = 9000.0;
        run.until(30.0);
        let before = run.statistics().unwrap();
        run.ask_for(3072);
        run.until(30.5);
        assert!((3500.0..3700.0).contains(&run.actual_mib()));
        run.until(34.0);
        let after = run.statistics().unwrap();
        assert!((after.direct_reclaims - before.direct_reclaims) / MIB >= 1000);
        assert!(after.alloc_stalls - before.alloc_stalls >= 47);
        assert_eq!((run.guest.oom_kills, run.guest.short_s), (0, 0.0));
    }
}
