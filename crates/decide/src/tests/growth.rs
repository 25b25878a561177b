//! Tests of growth into the idle memory of other VMs.

use super::memory_rule::set_priority;
use super::when_needed::Node;
use super::*;
use vm_autoscale_model::{AutoBallooned, NextStart, Percent};

const GIB: u64 = 1024;

/// VM 101 of 8 GiB may grow to 24 GiB. With its neighbours of 16 and 24 GiB, it leaves 1 GiB of the node.
fn just_fitting() -> Node {
    let mut node = Node::with(&[8, 16, 24]);
    for vm in node.harness.snapshot.vms.values_mut() {
        vm.memory.configured = Mib::gib(24);
        vm.memory.total = Reading::known(Mib::gib(24), NOW, Source::Qemu);
        vm.can.balloon = can(8, 24 * GIB).balloon;
    }
    let options = &mut node.harness.vm(101).configured_options;
    (options.memory, options.balloon, options.shares) = (Mib::gib(24), Some(Mib::gib(8)), Some(0));
    node.harness.profile().memory.max = Some(Mib::gib(24));
    node.capacity = 49 * GIB;
    node
}

/// Raises the need of the VM at `index` slowly to `need`. Returns whether the VM has always had that memory.
fn rise(node: &mut Node, index: usize, need: u64) -> bool {
    while node.needs[index] < need {
        node.needs[index] += 128;
        if node.needs[index] > node.sizes()[index] {
            return false;
        }
        node.step();
    }
    true
}

#[test]
fn a_guest_in_need_gets_memory_that_others_have_not_touched_and_nobody_is_reduced() {
    let mut node = just_fitting();
    node.touched = vec![u64::MAX, 4 * GIB, 4 * GIB];
    assert!(rise(&mut node, 0, 13 * GIB));
    assert_eq!(node.run(60), []);
    assert_eq!(node.sizes()[1..], [16 * GIB, 24 * GIB]);
}

#[test]
fn idle_caches_are_reclaimed_during_the_rise_and_go_back_after_it() {
    let mut node = just_fitting();
    assert_eq!(node.run(60), []);
    assert!(rise(&mut node, 0, 13 * GIB));
    node.run(10);
    assert_eq!(node.run(120), []);
    let sizes = node.sizes();
    assert!(sizes.iter().sum::<u64>() <= node.capacity, "{sizes:?}");
    node.needs[0] = GIB;
    node.run(30);
    assert_eq!(node.sizes()[1..], [16 * GIB, 24 * GIB]);
}

#[test]
fn a_present_need_goes_before_the_past_peak_of_a_neighbour_but_not_before_its_half() {
    let mut node = just_fitting();
    node.needs = vec![GIB, 15 * GIB, 21 * GIB];
    node.run(5);
    node.needs = vec![GIB; 3];
    node.run(15);
    assert!(rise(&mut node, 0, 16 * GIB));
    let sizes = node.sizes();
    assert!(sizes[1] >= 8 * GIB && sizes[2] >= 12 * GIB, "{sizes:?}");
}

/// The same node, on which only VM 101 has a limit for its memory.
fn without_ranges() -> Node {
    let mut node = just_fitting();
    let settings = &mut node.harness.settings;
    let plain = VmSettings { profile: "plain".to_owned(), ..VmSettings::default() };
    settings.profiles.insert("plain".to_owned(), plain);
    for id in [102, 103] {
        node.harness.vm(id).tags = vec!["autoscale-plain".to_owned()];
    }
    node
}

#[test]
fn a_vm_without_a_range_gives_nothing_for_growth() {
    let mut node = without_ranges();
    assert!(!rise(&mut node, 0, 13 * GIB));
    node.run(5);
    assert_eq!(node.sizes()[1..], [16 * GIB, 24 * GIB]);
    let account = node.step().account.unwrap();
    assert!(account.counts_on.obstacle.has_vms_without_range);
    assert!(counts_on(&mut node) < 9 * GIB, "only the free GiB of the node is left");
}

#[test]
fn on_an_overcommitted_node_a_vm_without_a_range_keeps_what_it_would_have_without_growth() {
    let mut node = without_ranges();
    node.capacity = 45 * GIB;
    node.run(10);
    let before = node.sizes();
    assert!(before[1] + before[2] < 40 * GIB, "{before:?}");
    rise(&mut node, 0, 7 * GIB);
    node.run(10);
    let at_configured_size = node.sizes();
    rise(&mut node, 0, 13 * GIB);
    node.run(10);
    let sizes = node.sizes();
    assert!(sizes[1] + sizes[2] >= at_configured_size[1] + at_configured_size[2], "{sizes:?}");
}

#[test]
fn growth_gets_only_memory_that_is_free_also_in_the_first_hour() {
    let mut node = just_fitting();
    node.harness.learned = Learned::default();
    while node.needs[0] < 13 * GIB {
        node.needs[0] += 128;
        let before = node.sizes();
        assert!(node.needs[0] <= before[0], "{before:?}");
        node.step();
        // The shrinks of this tick have not been read back yet.
        assert!(node.sizes()[0] + before[1] + before[2] <= node.capacity);
    }
}

#[test]
fn growth_never_rests_on_the_untouched_memory_of_the_growing_guest() {
    let mut node = without_ranges();
    node.touched[0] = 2 * GIB;
    rise(&mut node, 0, 13 * GIB);
    assert!(node.sizes().iter().sum::<u64>() <= node.capacity, "{:?}", node.sizes());
}

#[test]
fn the_growth_of_a_finished_job_goes_back_within_half_a_minute_only_if_a_neighbour_lacks_memory() {
    for (capacity, stays) in [(49 * GIB, false), (62 * GIB, true)] {
        let mut node = just_fitting();
        node.capacity = capacity;
        assert!(rise(&mut node, 0, 13 * GIB));
        node.run(2);
        node.needs[0] = GIB;
        for _ in 0..6 {
            node.step();
        }
        let sizes = node.sizes();
        assert_eq!(sizes[0] > 13 * GIB, stays, "{sizes:?}");
        assert_eq!(sizes[1..], [16 * GIB, 24 * GIB]);
    }
}

#[test]
fn during_a_pause_a_neighbour_gets_its_configured_size_from_the_grown_guest() {
    let mut node = just_fitting();
    assert!(rise(&mut node, 0, 13 * GIB));
    node.run(2);
    let pause = Pause::new("root", node.harness.snapshot.at, "", false);
    node.harness.snapshot.cluster.pause = Some(pause);
    node.run(2);
    assert!(rise(&mut node, 1, 15 * GIB) && rise(&mut node, 2, 23 * GIB));
    assert!(node.sizes()[0] >= 8 * GIB, "{:?}", node.sizes());
}

#[test]
fn a_stop_returns_all_memory_that_was_taken_for_growth() {
    let mut node = just_fitting();
    assert!(rise(&mut node, 0, 13 * GIB));
    node.run(2);
    assert!(node.sizes()[1..] != [16 * GIB, 24 * GIB]);
    for change in node.step().safeguards.at_stop {
        node.harness.apply(&change);
    }
    assert_eq!(node.sizes()[1..], [16 * GIB, 24 * GIB]);
}

#[test]
fn the_sizes_and_the_growth_stay_within_the_bound() {
    let mut node = just_fitting();
    assert!(!rise(&mut node, 0, 23 * GIB));
    let growth = node.sizes()[0] - 8 * GIB;
    assert!((10 * GIB..=49 * GIB * 6 / 5 - 48 * GIB).contains(&growth), "{growth}");
}

#[test]
fn nothing_is_reclaimed_for_a_lower_priority_or_against_a_written_ratio() {
    let cases: [fn(&mut Node); 2] = [
        |node| set_priority(node, 101, 1),
        |node| node.harness.settings.host.memory_overcommit = RATIO_OF_ONE,
    ];
    for arrange in cases {
        let mut node = just_fitting();
        arrange(&mut node);
        assert!(!rise(&mut node, 0, 13 * GIB));
        node.run(5);
        assert_eq!(node.sizes()[1..], [16 * GIB, 24 * GIB]);
    }
}

#[test]
fn neighbours_that_need_their_configured_sizes_get_them_from_the_grown_guest() {
    let mut node = just_fitting();
    assert!(rise(&mut node, 0, 13 * GIB));
    assert!(rise(&mut node, 1, 15 * GIB) && rise(&mut node, 2, 23 * GIB));
    assert!(node.sizes()[0] < 11 * GIB, "{:?}", node.sizes());
}

/// The memory that VM 101 can count on.
fn counts_on(node: &mut Node) -> u64 {
    node.step().account.unwrap().counts_on.managed[&101.try_into().unwrap()].0
}

fn write_max_memory(node: &mut Node, percent: u32) {
    let host = &mut node.harness.settings.host;
    host.max_memory = Percent::whole(percent);
    host.is_max_memory_written = true;
}

/// Adds an unmanaged auto-ballooned VM that occupies this much above its minimum. The node's use stays the same.
fn add_auto_ballooned(node: &mut Node, target: u32, above_minimum: u64) {
    let mut others = AutoBallooned { target: Percent::whole(target), ..AutoBallooned::default() };
    others.add(200.try_into().unwrap(), Mib(above_minimum), Mib::ZERO);
    node.harness.snapshot.host.demand.auto_ballooned = Some(others);
}

#[test]
fn a_guest_gets_what_it_can_count_on() {
    type Arrange = fn(&mut Node);
    let cases: [(&str, Arrange, u64); 5] = [
        ("neighbours with a range", |_| {}, 18),
        ("untouched memory", |node| node.touched = vec![u64::MAX, 4 * GIB, 4 * GIB], 18),
        ("a lower priority", |node| set_priority(node, 101, 1), 8),
        ("a written limit", |node| write_max_memory(node, 70), 10),
        (
            "an auto-ballooned VM",
            |node| {
                // pvestatd holds the node at its target.
                node.capacity = 59 * GIB;
                add_auto_ballooned(node, 80, 16 * GIB);
            },
            10,
        ),
    ];
    for (what, arrange, at_least) in cases {
        let mut node = just_fitting();
        arrange(&mut node);
        node.run(30);
        let figure = counts_on(&mut node).min(24 * GIB);
        assert!(figure >= at_least * GIB, "{what}: {figure}");
        assert!(rise(&mut node, 0, figure - 256), "{what}: {:?} of {figure}", node.sizes());
    }
}

#[test]
fn the_agent_reclaims_to_stay_below_a_written_limit() {
    let mut node = just_fitting();
    write_max_memory(&mut node, 70);
    node.run(60);
    let used: u64 = node.sizes().iter().sum();
    let available = node.harness.snapshot.host.memory_available.get().unwrap();
    let total = node.harness.snapshot.host.memory_total;
    assert!(
        used < 48 * GIB && available.0 + GIB >= total.0 * 3 / 10,
        "{used} used, {available} of {total} available"
    );
    assert!(rise(&mut node, 2, 23 * GIB), "the limit keeps no guest from its configured size");
}

#[test]
fn growth_in_use_goes_after_the_caches_and_the_headroom_of_neighbours() {
    let mut node = just_fitting();
    assert!(rise(&mut node, 0, 14 * GIB));
    node.run(10);
    // The three needs and their margins fit, but not their headroom.
    assert!(rise(&mut node, 1, 13 * GIB) && rise(&mut node, 2, 18 * GIB));
    for _ in 0..30 {
        node.step();
        assert!(node.sizes()[0] > 14 * GIB, "{:?}", node.sizes());
    }
}

#[test]
fn growth_in_use_goes_after_half_of_the_margins_which_return_after_the_job() {
    let mut node = just_fitting();
    assert!(rise(&mut node, 0, 14 * GIB) && rise(&mut node, 1, 14 * GIB));
    node.run(10);
    // The three needs leave 1,792 MiB for two margins of 512 MiB, and the two of the rising VM.
    assert!(rise(&mut node, 2, 19 * GIB + 256), "{:?}", node.sizes());
    node.run(2);
    assert_eq!(node.run(10), []);
    let free = |node: &Node| {
        node.sizes().iter().zip(&node.needs).map(|(has, need)| has.saturating_sub(*need)).min()
    };
    assert!(free(&node) >= Some(256), "{:?}", node.sizes());

    node.needs[0] = GIB;
    node.run(2);
    assert!(free(&node) >= Some(512), "{:?}", node.sizes());
}

#[test]
fn an_auto_ballooned_vm_stops_growth_and_is_named_unless_it_is_at_its_minimum() {
    for (above_minimum, grows) in [(0, true), (32 * GIB, false)] {
        let mut node = without_ranges();
        node.capacity = 58 * GIB;
        add_auto_ballooned(&mut node, 70, above_minimum);
        let obstacle = node.step().account.unwrap().counts_on.obstacle;
        assert_eq!(obstacle.auto_ballooned.is_none(), grows);
        assert_eq!(rise(&mut node, 0, 11 * GIB), grows, "{above_minimum}");
    }
}

#[test]
fn unused_growth_goes_back_while_a_stopped_vm_with_pinned_memory_would_not_fit() {
    for (size, goes_back) in [(2, false), (16, true)] {
        let mut node = without_ranges();
        node.capacity = 64 * GIB;
        let start = NextStart {
            size: Mib::gib(size),
            ceiling: None,
            deflates: false,
            is_expected: false,
            pins_memory: true,
        };
        node.harness.snapshot.host.demand.starts.insert(200.try_into().unwrap(), start);
        assert!(rise(&mut node, 0, 13 * GIB));
        node.needs[0] = GIB;
        node.run(30);
        assert_eq!(node.sizes()[0] == 8 * GIB, goes_back, "{size}: {:?}", node.sizes());
    }
}
