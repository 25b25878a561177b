//! Tests of the schedule of visits with real decisions, and of decisions that are less than a second apart.

use super::lead::{node_with, prepared, run, size, steady};
use super::*;
use vm_autoscale_model::{MemoryNeed, VmId};
use vm_autoscale_schedule::visits::Visits;

fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// The need of a guest of 4 GiB.
fn need(mib: u64) -> MemoryNeed {
    MemoryNeed { available: Some(Mib(4096 - mib)), ..memory_need(mib).value().unwrap().clone() }
}

/// VMs at rest, with the schedule of their visits.
struct Watch {
    visits: Visits,
    needs: Vec<u64>,
    now: Duration,
}

impl Watch {
    /// One VM with two vCPUs for each of the `needs`, from 101 on.
    fn new(needs: &[u64]) -> Self {
        let guest = |(id, mib): (u32, &u64)| {
            let mut vm = prepared(id);
            vm.memory.need = Reading::known(need(*mib), NOW, Source::Guest);
            vm
        };
        let mut harness = node_with((101..).zip(needs).map(guest), 40_000);
        let plan = harness.tick();
        let mut visits = Visits::default();
        visits.follow(&harness.snapshot, &plan, Duration::ZERO);
        let mut watch = Self { visits, needs: needs.to_vec(), now: Duration::ZERO };
        watch.play(60, Duration::ZERO, |_| Duration::ZERO);
        watch
    }

    /// The visits to each VM in the next `seconds`. Each visit `takes` this long, and `vcpu_time` gives the clock of all VMs.
    fn play(
        &mut self,
        seconds: u64,
        takes: Duration,
        vcpu_time: impl Fn(Duration) -> Duration,
    ) -> Vec<u32> {
        let began = self.now;
        let mut counts = vec![0; self.needs.len()];
        while let Some(now) = self.visits.wakes_at(self.now)
            && now < began + Duration::from_secs(seconds)
        {
            self.now = now;
            for vm in self.visits.to_read(now) {
                let time = Some(vcpu_time(now - began));
                self.visits.record_cpu_time(vm, time, now);
            }
            for vm in self.visits.begin(now, |_| true) {
                let index = vm.get() as usize - 101;
                counts[index] += 1;
                let need = need(self.needs[index]);
                self.visits.end(vm, Some(&need), now + takes);
            }
        }
        counts
    }
}

#[test]
fn a_visit_is_due_by_the_time_of_the_vcpus_and_the_available_memory() {
    let mut watch = Watch::new(&[1024, 3072]);
    assert_eq!(watch.play(60, millis(5), |_| Duration::ZERO), [0, 0]);
    // 2 GiB above the reserve last for a second of a vCPU, and a quarter of 1 GiB for an eighth.
    let counts = watch.play(101, millis(5), |time| time / 10);
    assert!(matches!(counts[..], [9..=10, 70..=80]), "{counts:?}");
}

#[test]
fn a_guest_that_only_computes_leaves_the_monitor_free_for_at_least_half_of_the_time() {
    for (takes, most) in [(5, 40), (100, 40), (400, 12)] {
        let counts = Watch::new(&[3500]).play(10, millis(takes), |time| time * 8);
        assert!((most * 9 / 10..=most).contains(&counts[0]), "{counts:?}");
    }
}

#[test]
fn the_visits_of_a_guest_do_not_depend_on_its_neighbours() {
    let first = |needs: &[u64]| Watch::new(needs).play(20, millis(5), |time| time * 4)[0];
    let crowd = [[2867].as_slice(), &[3500; 8]].concat();
    assert_eq!(first(&crowd), first(&[2867]));
}

#[test]
fn a_guest_without_its_margin_is_visited_every_second_also_while_it_is_idle() {
    let counts = Watch::new(&[3700]).play(20, millis(5), |_| Duration::ZERO);
    assert!(counts[0] >= 20, "{counts:?}");
}

#[test]
fn a_guest_is_quiet_until_it_has_run_or_is_stirred_and_for_a_minute_at_most() {
    let vm = VmId::try_from(101).unwrap();
    // The CPU time in each second, the second in which a command works on the VM, and the seconds for which it is quiet.
    for (busy, stirred, quiet) in [(0, 99, 59), (20, 99, 24), (100, 99, 0), (0, 5, 4)] {
        let Watch { mut visits, .. } = Watch::new(&[2048]);
        let at = |second: u64| Duration::from_secs(100 + second);
        visits.record_cpu_time(vm, Some(Duration::ZERO), at(0));
        visits.record_query(vm, true, at(0));
        let is_quiet = |second: &u64| {
            visits.record_cpu_time(vm, Some(millis(busy * second)), at(*second));
            if *second == stirred {
                visits.stir(vm, at(*second));
            }
            visits.is_quiet(vm, at(*second))
        };
        assert_eq!((1..).take_while(is_quiet).count(), quiet, "{busy} ms, {stirred}");
    }
}

#[test]
fn only_a_notable_part_of_the_available_memory_is_decided_at_once() {
    let vm = VmId::try_from(101).unwrap();
    for (step, is_rise) in [(100, false), (300, true)] {
        let mut watch = Watch::new(&[2867]);
        watch.visits.end(vm, Some(&need(2867 + step)), watch.now);
        assert_eq!(watch.visits.has_rise(), is_rise, "{step} MiB");
    }
}

#[test]
fn a_visit_without_an_answer_is_repeated() {
    let mut watch = Watch::new(&[2048]);
    watch.visits.end(101.try_into().unwrap(), None, watch.now);
    assert_eq!(watch.play(10, millis(5), |_| Duration::ZERO), [1]);
}

#[test]
fn a_vm_at_its_maximum_gets_no_visit() {
    let mut harness = node_with([prepared(101)], 40_000);
    harness.profile().memory.max = Some(Mib::gib(4));
    let plan = harness.tick();
    let mut visits = Visits::default();
    visits.follow(&harness.snapshot, &plan, Duration::ZERO);
    assert_eq!(visits.wakes_at(Duration::ZERO), None);
}

/// The size of VM 101 after it has rested at 3,400 MiB, and has then been decided for each of the `needs`, 100 ms apart.
fn size_after(needs: impl IntoIterator<Item = u64>) -> u64 {
    let mut harness = node_with([prepared(101)], 40_000);
    run(&mut harness, 101, steady(3400, 3));
    for need in needs {
        harness.vm(101).memory.need = memory_need(need);
        harness.snapshot = later(harness.snapshot.clone(), millis(100));
        for change in harness.tick().changes {
            harness.apply(&change);
        }
    }
    size(&mut harness, 101)
}

#[test]
fn a_close_reading_makes_no_fast_rise_of_one_step() {
    let grown = size_after(steady(3500, 30));
    assert!((4097..=3500 + 2 * 512 + 300 + 64).contains(&grown), "{grown}");
}

#[test]
fn the_lead_of_a_fast_rise_builds_up_within_the_second() {
    // 2,000 MiB a second.
    let grown = size_after([3600, 3800, 4000, 4200]);
    assert!(grown >= 4200 + 512 + 3 * 800, "{grown}");
}

#[test]
fn a_short_program_that_got_its_memory_in_time_was_not_killed() {
    let with_program = size_after([3400, 4050]);
    assert_eq!(size_after([3400, 4050, 3400, 3400]), with_program);
}
