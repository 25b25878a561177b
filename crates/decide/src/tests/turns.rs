//! Tests of the order in which changes start.

use super::capacity::holding;
use super::*;
use vm_autoscale_model::OutcomeCause;

const MEMORY_FIRST: [(u32, Method); 3] =
    [(102, Method::Balloon), (101, Method::Vcpus), (102, Method::Vcpus)];
const MEMORY_LAST: [(u32, Method); 3] =
    [(101, Method::Vcpus), (102, Method::Vcpus), (102, Method::Balloon)];

/// Two VMs that lack CPU. VM 102 also has little free memory.
fn three_scale_ups() -> Harness {
    let mut harness =
        Harness::with_vms([holding(101, Mib::gib(4), 2000), holding(102, Mib::gib(4), 3700)]);
    for id in [101, 102] {
        harness.vm(id).cpu.usage = wants_four();
    }
    harness
}

fn order(harness: &mut Harness) -> Vec<(u32, Method)> {
    let changes = harness.tick().changes.into_iter();
    changes.map(|change| (change.vm.get(), change.method)).collect()
}

/// Skips the first change of the next plan, and lets a second pass.
fn skip_first(harness: &mut Harness) {
    end_first(harness, Outcome::Skipped(OutcomeCause::Edited));
}

/// Lets the first change of the next plan end with `outcome` and without an effect, and lets a second pass.
fn end_first(harness: &mut Harness, outcome: Outcome) {
    let change = harness.tick().changes.remove(0);
    let at = harness.snapshot.at;
    harness.learned.record_outcome(&ChangeResult {
        now: Reading::known(change.from, at, Source::Qemu),
        change,
        outcome,
        at,
        took: Duration::ZERO,
    });
    harness.snapshot = later(harness.snapshot.clone(), Duration::from_secs(1));
}

#[test]
fn guests_with_little_free_memory_are_urgent_and_take_turns() {
    let tight = |id| holding(id, Mib::gib(4), 3700);
    let mut harness = Harness::with_vms([tight(101), tight(102)]);
    let (first, earlier) = (harness.vm(101).id, NOW - Duration::from_secs(60));
    harness.learned.start_cool_down(first, Resource::Memory, earlier);
    let plan = harness.tick();
    let order: Vec<u32> = plan.changes.iter().map(|change| change.vm.get()).collect();
    assert_eq!((order, plan.urgent.len()), (vec![102, 101], 2));
}

#[test]
fn memory_comes_before_cpu_also_after_one_skip() {
    let mut harness = three_scale_ups();
    assert_eq!(order(&mut harness), MEMORY_FIRST);
    skip_first(&mut harness);
    assert_eq!(order(&mut harness), MEMORY_FIRST);
}

#[test]
fn a_change_that_was_skipped_twice_comes_last_for_half_a_minute() {
    let mut harness = three_scale_ups();
    skip_first(&mut harness);
    skip_first(&mut harness);
    assert_eq!(order(&mut harness), MEMORY_LAST);
    harness.snapshot = later(harness.snapshot.clone(), Duration::from_secs(30));
    assert_eq!(order(&mut harness), MEMORY_FIRST);
}

#[test]
fn changes_that_are_all_skipped_take_turns() {
    let mut harness = three_scale_ups();
    for _ in 0..6 {
        skip_first(&mut harness);
    }
    for expected in MEMORY_FIRST {
        assert_eq!(order(&mut harness)[0], expected);
        skip_first(&mut harness);
    }
}

#[test]
fn a_scale_up_that_failed_once_is_tried_again_at_once_and_comes_last() {
    let cause = || OutcomeCause::from("qm was ended by a signal".to_owned());
    for outcome in [Outcome::Refused, Outcome::Pending, Outcome::Unknown] {
        let mut harness = three_scale_ups();
        end_first(&mut harness, outcome(cause()));
        assert_eq!(order(&mut harness), MEMORY_LAST);
    }
}

#[test]
fn a_scale_up_that_keeps_failing_leaves_the_urgent_slot_to_other_guests() {
    let mut harness = Harness::with_vms([holding(101, Mib::gib(4), 3700)]);
    for urgent in [1, 0] {
        end_first(&mut harness, Outcome::Refused("no".to_owned().into()));
        harness.snapshot = later(harness.snapshot.clone(), Duration::from_secs(30));
        let plan = harness.tick();
        assert_eq!((plan.changes.len(), plan.urgent.len()), (1, urgent));
    }
}
