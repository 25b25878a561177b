//! Tests of hints.

use super::*;
use vm_autoscale_model::{Actor, Hint, PolicyKind};

const HOUR: Duration = Duration::from_secs(3600);

/// A VM that needs only its two cores, with a hint of `cores` cores for an hour.
fn hinted(cores: u32) -> Story {
    let mut content = vm(101);
    content.cpu.usage = cpu_usage(1.0);
    let mut story = Story::with_vms([content]);
    story.snapshot.hints.push(Hint {
        vm: 101.try_into().unwrap(),
        at_least: Amount::Cpu(Cores::whole(cores)),
        until: NOW + HOUR,
        by: Actor::Pve("ci@pve!build".to_owned()),
        reason: "nightly build".to_owned(),
        name: String::new(),
    });
    story
}

#[test]
fn a_hint_raises_the_size_of_a_vm_only_until_the_hint_expires() {
    let mut story = hinted(6);
    while !story.step().changes.is_empty() {}
    assert_eq!(story.vm(101).cpu.vcpus.get(), Some(6));
    let text = story.reason(101, Resource::Cpu).to_string();
    assert!(
        text.starts_with("ci@pve!build asks for at least 6 cores (“nightly build”) until"),
        "{text}"
    );
    for _ in 0..100 {
        assert!(story.step().changes.is_empty(), "the hint holds");
    }
    story.snapshot = later(story.snapshot.clone(), HOUR * 2);
    for _ in 0..2000 {
        story.step();
    }
    assert!(
        story.vm(101).cpu.vcpus.get().unwrap() <= 2,
        "the need decides again"
    );
}

#[test]
fn a_hint_lifts_no_limit_and_takes_nothing() {
    let mut story = hinted(64);
    while !story.step().changes.is_empty() {}
    assert_eq!(story.vm(101).cpu.vcpus.get(), Some(8));
    let text = story.reason(101, Resource::Cpu).to_string();
    assert!(text.contains("maximum is 8 cores"), "{text}");

    let mut story = hinted(1);
    story.vm(101).cpu.usage = wants_four();
    story.step();
    assert_eq!(
        story.vm(101).cpu.vcpus.get(),
        Some(4),
        "the need is larger than the hint"
    );

    let mut story = hinted(6);
    story.profile().mode = Mode::Recommend;
    assert!(
        story.step().changes.is_empty(),
        "the mode leaves changes to people"
    );
}

#[test]
fn the_outlook_names_the_size_to_which_a_hint_limits_the_next_shrink() {
    let mut story = hinted(4);
    story.vm(101).cpu.vcpus = Reading::known(8, NOW, Source::Qemu);
    // A larger hint ends before the shrink.
    story.snapshot.hints.push(Hint {
        at_least: Amount::vcpus(6),
        until: NOW + HOUR / 12,
        ..story.snapshot.hints[0].clone()
    });
    let outlook = story.outlook(Resource::Cpu);
    let mut changes = (0..700).flat_map(|_| story.step().changes);
    let shrink = changes.find(|change| change.lever == Lever::Vcpus).unwrap();
    assert_eq!(outlook.shrink.unwrap().to, shrink.to);
}

#[test]
fn threshold_announces_no_shrink_while_a_hint_holds_the_size() {
    for (hint, announces_shrink) in [(2, false), (1, true)] {
        let mut story = hinted(hint);
        story.profile().policy = PolicyKind::Threshold;
        let shrinks_below = story.outlook(Resource::Cpu).shrinks_below;
        assert_eq!(shrinks_below.is_some(), announces_shrink, "hint of {hint}");
    }
}
