//! Tests of the reach of a hold after a change by hand.

use super::*;

/// VM 101, whose admin has just changed the vCPUs from `from` to two.
fn set_to_two_vcpus(from: u64) -> Harness {
    let mut harness = Harness::with_vms([vm(101)]);
    let own = harness.profile();
    (own.hand_hold, own.cooldown.up) = (Duration::from_secs(3600), Duration::ZERO);
    harness.by_hand(SizeOption::Vcpus, Some(from), Some(2));
    harness
}

/// The methods that the next tick moves.
fn moved(harness: &mut Harness) -> Vec<Method> {
    harness.tick().changes.iter().map(|c| c.method).collect()
}

#[test]
fn a_busy_vm_grows_further_after_an_increase_by_hand_but_not_after_a_cut() {
    for (from, expected) in [(1, &[Method::Vcpus][..]), (4, &[])] {
        let mut harness = set_to_two_vcpus(from);
        harness.vm(101).cpu.usage = cpu_usage(2.0);
        assert_eq!(moved(&mut harness), expected, "from {from}");
    }
}

#[test]
fn a_cut_to_an_earlier_value_of_the_agent_holds_no_scale_up_and_an_increase_is_held() {
    for (from, hold) in [(4, 0), (1, 3600)] {
        let mut harness = set_to_two_vcpus(from);
        harness.snapshot.cluster.by_hand[0].was_agents = true;
        harness.vm(101).cpu.usage = cpu_usage(2.0);
        let plan = harness.tick();
        assert_eq!(plan.changes[0].method, Method::Vcpus);
        assert_eq!(plan.by_hand[0].hold, Duration::from_secs(hold));
    }
}

#[test]
fn a_lower_minimum_that_the_agents_shares_make_a_size_holds_no_scale_up() {
    for (admins_shares, hold) in [(None, 0), (Some(0), 3600)] {
        let mut harness = Harness::with_vms([vm(101)]);
        harness.profile().hand_hold = Duration::from_secs(3600);
        harness.vm(101).memory.balloon.shares = Some(0);
        harness.vm(101).configured_options.shares = admins_shares;
        harness.by_hand(SizeOption::Balloon, Some(8192), Some(4096));
        assert_eq!(harness.tick().by_hand[0].hold, Duration::from_secs(hold));
    }
}

#[test]
fn a_cut_of_the_vcpus_does_not_hold_the_memory() {
    let mut harness = set_to_two_vcpus(4);
    harness.vm(101).memory.need = memory_need(3700);
    assert_eq!(moved(&mut harness), [Method::Balloon]);
}

#[test]
fn the_outlook_announces_no_scale_up_after_a_cut() {
    for (from, grows) in [(1, true), (4, false)] {
        let outlook = set_to_two_vcpus(from).outlook(Resource::Cpu);
        assert_eq!(outlook.grows_at.is_some(), grows, "from {from}");
    }
}
