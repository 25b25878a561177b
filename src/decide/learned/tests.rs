use super::*;
use crate::model::Caps;
use crate::model::fixture::{NOW, vm};

#[test]
fn a_clock_that_is_set_back_lengthens_no_hold_and_no_cap() {
    const DAY: Duration = Duration::from_secs(86_400);
    let (vm, mut learned) = (vm(101), Learned::default());
    let edit = ByHand {
        vm: vm.id,
        option: SizeOption::Vcpus,
        from: Some(4),
        to: Some(2),
        settled: true,
    };
    learned.hold(&vm, &edit, DAY, NOW);
    learned.keep_memory(vm.id, NOW + DAY);
    learned.resource(vm.id, Resource::Cpu).count_change(NOW);
    let caps = Caps {
        per_hour: None,
        per_day: Some(1),
    };

    for (now, holds) in [(NOW - DAY * 7, true), (NOW - DAY * 6, false)] {
        learned.begin(now);
        assert_eq!(
            learned
                .hand_hold(vm.id, Resource::Cpu, now, |_| true)
                .is_some(),
            holds
        );
        assert_eq!(learned.hurt_until(vm.id, now).is_some(), holds);
        let capped = learned.resource(vm.id, Resource::Cpu).capped(&caps, 1, now);
        assert_eq!(capped.is_some(), holds);
    }
}
