//! Tests of the order in which changes start.

use super::room::holding;
use super::*;
use vm_autoscale_model::OutcomeCause;

const MEMORY_FIRST: [(u32, Lever); 3] = [
    (102, Lever::Balloon),
    (101, Lever::Vcpus),
    (102, Lever::Vcpus),
];
const MEMORY_LAST: [(u32, Lever); 3] = [
    (101, Lever::Vcpus),
    (102, Lever::Vcpus),
    (102, Lever::Balloon),
];

/// Two VMs that lack CPU. VM 102 also has little free memory.
fn three_growths() -> Story {
    let mut story = Story::with_vms([
        holding(101, Mib::gib(4), 2000),
        holding(102, Mib::gib(4), 3700),
    ]);
    for id in [101, 102] {
        story.vm(id).cpu.usage = wants_four();
    }
    story
}

fn order(story: &mut Story) -> Vec<(u32, Lever)> {
    let changes = story.tick().changes.into_iter();
    changes
        .map(|change| (change.vm.get(), change.lever))
        .collect()
}

/// Skips the first change of the next plan, and lets a second pass.
fn skip_first(story: &mut Story) {
    end_first(story, Outcome::Skipped(OutcomeCause::Edited));
}

/// Lets the first change of the next plan end with `outcome` and without an effect, and lets a second pass.
fn end_first(story: &mut Story, outcome: Outcome) {
    let change = story.tick().changes.remove(0);
    let at = story.snapshot.at;
    story.learned.record_outcome(&ChangeResult {
        now: Reading::known(change.from, at, Source::Qemu),
        change,
        outcome,
        at,
        took: Duration::ZERO,
    });
    story.snapshot = later(story.snapshot.clone(), Duration::from_secs(1));
}

#[test]
fn guests_with_little_free_memory_are_urgent_and_take_turns() {
    let tight = |id| holding(id, Mib::gib(4), 3700);
    let mut story = Story::with_vms([tight(101), tight(102)]);
    let (first, earlier) = (story.vm(101).id, NOW - Duration::from_secs(60));
    story
        .learned
        .start_cool_down(first, Resource::Memory, earlier);
    let plan = story.tick();
    let order: Vec<u32> = plan.changes.iter().map(|change| change.vm.get()).collect();
    assert_eq!((order, plan.urgent.len()), (vec![102, 101], 2));
}

#[test]
fn memory_comes_before_cpu_also_after_one_skip() {
    let mut story = three_growths();
    assert_eq!(order(&mut story), MEMORY_FIRST);
    skip_first(&mut story);
    assert_eq!(order(&mut story), MEMORY_FIRST);
}

#[test]
fn a_change_that_was_skipped_twice_comes_last_for_half_a_minute() {
    let mut story = three_growths();
    skip_first(&mut story);
    skip_first(&mut story);
    assert_eq!(order(&mut story), MEMORY_LAST);
    story.snapshot = later(story.snapshot.clone(), Duration::from_secs(30));
    assert_eq!(order(&mut story), MEMORY_FIRST);
}

#[test]
fn changes_that_are_all_skipped_take_turns() {
    let mut story = three_growths();
    for _ in 0..6 {
        skip_first(&mut story);
    }
    for expected in MEMORY_FIRST {
        assert_eq!(order(&mut story)[0], expected);
        skip_first(&mut story);
    }
}

#[test]
fn a_growth_that_failed_once_is_tried_again_at_once_and_comes_last() {
    let cause = || OutcomeCause::from("qm was ended by a signal".to_owned());
    for outcome in [Outcome::Refused, Outcome::Pending, Outcome::Unknown] {
        let mut story = three_growths();
        end_first(&mut story, outcome(cause()));
        assert_eq!(order(&mut story), MEMORY_LAST);
    }
}

#[test]
fn a_growth_that_keeps_failing_leaves_the_urgent_slot_to_other_guests() {
    let mut story = Story::with_vms([holding(101, Mib::gib(4), 3700)]);
    for urgent in [1, 0] {
        end_first(&mut story, Outcome::Refused("no".to_owned().into()));
        story.snapshot = later(story.snapshot.clone(), Duration::from_secs(30));
        let plan = story.tick();
        assert_eq!((plan.changes.len(), plan.urgent.len()), (1, urgent));
    }
}
