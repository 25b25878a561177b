//! Tests of hints.

use super::*;
use vm_autoscale_model::{Actor, BoundCause, BoundSide, Hint, PolicyKind, SizeBound};

const HOUR: Duration = Duration::from_secs(3600);

/// A VM that needs only its two cores, with a hint of `cores` cores for an hour.
fn hinted(cores: u32) -> Harness {
    let mut content = vm(101);
    content.cpu.usage = cpu_usage(1.0);
    let mut harness = Harness::with_vms([content]);
    harness.snapshot.hints.push(Hint {
        vm: 101.try_into().unwrap(),
        at_least: Amount::Cpu(Cores::whole(cores)),
        until: NOW + HOUR,
        by: Actor::Pve("ci@pve!build".to_owned()),
        reason: "nightly build".to_owned(),
        name: String::new(),
    });
    harness
}

#[test]
fn a_hint_raises_the_size_of_a_vm_only_until_the_hint_expires() {
    let mut harness = hinted(6);
    while !harness.step().changes.is_empty() {}
    assert_eq!(harness.vm(101).cpu.vcpus.get(), Some(6));
    let text = sentence(&harness.reason(101, Resource::Cpu));
    assert!(
        text.starts_with("ci@pve!build asks for at least 6 cores (“nightly build”) until"),
        "{text}"
    );
    for _ in 0..100 {
        assert!(harness.step().changes.is_empty(), "the hint holds");
    }
    harness.snapshot = later(harness.snapshot.clone(), HOUR * 2);
    for _ in 0..2000 {
        harness.step();
    }
    assert!(harness.vm(101).cpu.vcpus.get().unwrap() <= 2, "the need decides again");
}

#[test]
fn a_verdict_lists_the_floor_of_each_hint_and_marks_the_one_that_decides() {
    let mut harness = hinted(6);
    harness.snapshot.hints.extend(hinted(4).snapshot.hints);
    let floor = |cores, overrules| SizeBound {
        side: BoundSide::Floor,
        size: Amount::Cpu(Cores::whole(cores)),
        cause: BoundCause::Hint,
        overrules,
    };
    let plan = harness.tick();
    let verdict = plan.verdict(101.try_into().unwrap(), Resource::Cpu).unwrap();
    assert_eq!(verdict.bounds, [floor(6, true), floor(4, false)]);
}

#[test]
fn a_hint_lifts_no_limit_and_takes_nothing() {
    let mut harness = hinted(64);
    while !harness.step().changes.is_empty() {}
    assert_eq!(harness.vm(101).cpu.vcpus.get(), Some(8));
    let text = sentence(&harness.reason(101, Resource::Cpu));
    assert!(text.contains("maximum is 8 cores"), "{text}");

    let mut harness = hinted(1);
    harness.vm(101).cpu.usage = wants_four();
    harness.step();
    assert_eq!(harness.vm(101).cpu.vcpus.get(), Some(4), "the need is larger than the hint");

    let mut harness = hinted(6);
    harness.profile().mode = Mode::Recommend;
    assert!(harness.step().changes.is_empty(), "the mode leaves changes to people");
}

#[test]
fn the_outlook_names_the_size_to_which_a_hint_limits_the_next_shrink() {
    let mut harness = hinted(4);
    harness.vm(101).cpu.vcpus = Reading::known(8, NOW, Source::Qemu);
    // A larger hint ends before the shrink.
    harness.snapshot.hints.push(Hint {
        at_least: Amount::vcpus(6),
        until: NOW + HOUR / 12,
        ..harness.snapshot.hints[0].clone()
    });
    let outlook = harness.outlook(Resource::Cpu);
    let mut changes = (0..700).flat_map(|_| harness.step().changes);
    let shrink = changes.find(|change| change.method == Method::Vcpus).unwrap();
    assert_eq!(outlook.shrink.unwrap().to, shrink.to);
}

#[test]
fn threshold_announces_no_shrink_while_a_hint_holds_the_size() {
    for (hint, announces_shrink) in [(2, false), (1, true)] {
        let mut harness = hinted(hint);
        harness.profile().policy = PolicyKind::Threshold;
        let shrinks_below = harness.outlook(Resource::Cpu).shrinks_below;
        assert_eq!(shrinks_below.is_some(), announces_shrink, "hint of {hint}");
    }
}
