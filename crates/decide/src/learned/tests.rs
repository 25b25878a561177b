use super::*;
use vm_autoscale_fixture::{NOW, vm};
use vm_autoscale_model::{Amount, ByHand, Caps, Change, Reading, Reason, SizeOption, VmName};

const DAY: Duration = Duration::from_secs(86_400);

#[test]
fn a_clock_that_is_set_back_lengthens_no_hold_and_no_cap() {
    holds_last_a_day_from(NOW - DAY * 7, Duration::ZERO);
}

#[test]
fn a_clock_that_is_set_forward_shortens_no_hold_and_no_cap() {
    holds_last_a_day_from(NOW + DAY * 7, DAY * 7);
}

/// Starts holds of a day. Then the clock shows `start`, of which `advance` is known as a step forward.
fn holds_last_a_day_from(start: Moment, advance: Duration) {
    let (vm, mut learned) = (vm(101), Learned::default());
    let edit = ByHand {
        vm: vm.id,
        option: SizeOption::Vcpus,
        from: Some(4),
        to: Some(2),
        settled: true,
        was_agents: false,
    };
    learned.hold(&vm, &edit, DAY, NOW);
    learned.keep_memory(vm.id, NOW + DAY);
    learned.state_mut(vm.id, Resource::Cpu).count_change(NOW);
    let caps = Caps { per_hour: None, per_day: Some(1) };

    learned.postpone(advance);
    for (now, holds) in [(start, true), (start + DAY, false)] {
        learned.begin(now);
        assert_eq!(learned.manual_edit_hold(vm.id, Resource::Cpu, now, |_| true).is_some(), holds);
        assert_eq!(learned.keep_memory_until(vm.id, now).is_some(), holds);
        let capped = learned.state_mut(vm.id, Resource::Cpu).capped(&caps, 1, now);
        assert_eq!(capped.is_some(), holds);
    }
}

#[test]
fn one_scale_up_that_cannot_be_read_back_does_not_delay_the_next() {
    let (vm, mut learned) = (vm(101).id, Learned::default());
    let done = ChangeResult {
        change: Change {
            vm,
            name: VmName::default(),
            method: Method::Vcpus,
            from: Amount::vcpus(1),
            to: Amount::vcpus(2),
            reason: Reason::Fits,
        },
        outcome: Outcome::Unknown("QEMU's monitor is busy".to_owned().into()),
        now: Reading::unknown("QEMU's monitor is busy"),
        at: NOW,
        took: Duration::ZERO,
    };
    for until in [None, Some(NOW + Duration::from_secs(30))] {
        learned.record_outcome(&done);
        assert_eq!(learned.backs_off_until(vm, Method::Vcpus, true, NOW), until);
    }
}
