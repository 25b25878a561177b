//! Tests of the memory rule on the bad days of an overcommitted node.

use proptest::prelude::*;
use vm_autoscale_model::{AutoBallooned, MakeRoomRequest, Percent, ReclaimCause};

use super::when_needed::{BUFFER, Node};
use super::*;

const GIB: u64 = 1024;

/// Four VMs of 8 GiB on a node that has its full buffer and nothing more.
fn just_fitting() -> Node {
    let mut node = Node::with(&[8; 4]);
    node.capacity = 32 * GIB + BUFFER + 10;
    assert_eq!(node.run(5), []);
    node
}

/// Four VMs of 8 GiB that share 16 GiB.
fn overcommitted() -> Node {
    let mut node = Node::with(&[8; 4]);
    node.capacity = 16 * GIB + BUFFER;
    node.run(30);
    node
}

fn total(node: &Node) -> u64 {
    node.sizes().iter().sum()
}

/// The one cause for which all `changes` give up memory.
fn cause(changes: &[Change]) -> ReclaimCause {
    let cause = |change: &Change| match change.reason {
        Reason::ReclaimedForNode { cause, .. } => cause.unwrap(),
        _ => panic!("{change:?}"),
    };
    let first = cause(&changes[0]);
    assert!(changes.iter().all(|c| cause(c) == first), "{changes:?}");
    first
}

fn set_uptime(node: &mut Node, vm: u32, seconds: u64) {
    node.harness.vm(vm).uptime = Reading::known(Duration::from_secs(seconds), NOW, Source::Proc);
}

fn set_untouched(node: &mut Node, untouched: Mib) {
    let cores = Cores::ZERO;
    node.harness.snapshot.host.unselected =
        Reading::known(Unselected { cores, untouched }, NOW, Source::ConfigFile);
}

pub(super) fn set_priority(node: &mut Node, vm: u32, priority: u32) {
    let own = VmSettings { priority, ..node.harness.profile().clone() };
    node.harness.settings.profiles.insert("other".into(), own);
    node.harness.vm(vm).tags = vec!["autoscale-other".into()];
}

#[test]
fn stopped_vms_keep_no_memory_from_one_that_starts() {
    let mut node = overcommitted();
    node.touched = vec![GIB; 4];
    for vm in 101..=104 {
        node.harness.vm(vm).power = Power::Stopped;
    }
    node.run(6);
    node.harness.vm(101).power = Power::Running;
    set_uptime(&mut node, 101, 70);
    assert_eq!(node.run(1)[0].reason, Reason::JustStarted);
    assert_eq!(node.sizes()[0], 8192);
    for vm in 102..=104 {
        node.harness.vm(vm).power = Power::Running;
    }
    node.run(1);
    assert!(total(&node) <= 16 * GIB, "{:?}", node.sizes());
}

#[test]
fn memory_is_reclaimed_before_it_is_touched_unless_the_configured_sizes_fit() {
    let mut node = just_fitting();
    (node.touched, node.capacity) = (vec![GIB; 4], 32 * GIB);
    node.harness.snapshot.host.demand.arc = Mib::gib(2);
    assert_eq!(node.run(10), []);
    node.capacity = 24 * GIB;
    assert_eq!(node.step().changes.len(), 4);
    assert!(total(&node) <= 24 * GIB - BUFFER);
}

#[test]
fn a_failed_reading_of_one_vm_reduces_no_other() {
    let mut node = overcommitted();
    let memory = &mut node.harness.vm(101).memory;
    (memory.balloon.actual, memory.resident) =
        (Reading::unknown("silent"), Reading::unknown("silent"));
    assert_eq!(node.harness.step().changes, []);
    node.harness.learned = Learned::default();
    assert!((0..10).all(|_| node.harness.step().changes.is_empty()));
}

#[test]
fn with_a_ratio_growth_in_use_goes_after_idle_memory_and_before_a_need() {
    let mut node = Node::with(&[8, 8]);
    node.harness.settings.host.memory_overcommit = RATIO_OF_ONE;
    node.harness.profile().memory.max = Some(Mib::gib(16));
    for need in [8000, 11_000] {
        node.needs[0] = need;
        node.run(2);
    }
    let grown = node.sizes()[0];
    assert!(grown > 11_000);
    let memory = Mib::gib(40);
    node.harness.snapshot.host.demand.requests = vec![MakeRoomRequest { memory, vm: None }];
    node.run(2);
    assert!(node.sizes()[0] > 11_000, "a mere request ends no process");
    node.harness.snapshot.host.demand.requests.clear();
    node.capacity = 16 * GIB;
    node.run(10);
    assert!(node.sizes()[0] > 11_000, "{:?}", node.sizes());
    node.needs[1] = 7500;
    node.run(10);
    assert_eq!(node.sizes(), [8192, 8192]);
}

#[test]
fn windows_is_reduced_last() {
    let mut node = Node::with(&[8; 3]);
    node.harness.vm(103).memory.balloon.is_filled_at_boot = true;
    node.capacity = 21 * GIB;
    node.run(5);
    let sizes = node.sizes();
    assert!(sizes[0] < 6144 && sizes[1] < 6144 && sizes[2] == 8192, "{sizes:?}");

    let memory = Mib::gib(12);
    node.harness.snapshot.host.demand.requests = vec![MakeRoomRequest { memory, vm: None }];
    node.run(5);
    assert!(node.sizes()[2] < 8192);
    assert!(node.step().capacity.unwrap().lacks > Mib::gib(2), "its memory admits no start");
}

#[test]
fn a_fast_rise_gets_memory_before_the_margin_also_in_a_pause() {
    // The rise of one tick, in percent of the memory above the margin.
    for (rise, is_paused, grows) in
        [(10, false, false), (75, false, true), (10, true, false), (75, true, true)]
    {
        let mut node = overcommitted();
        node.harness.snapshot.cluster.pause = is_paused.then(|| Pause::new("root", NOW, "", false));
        let has = node.harness.vm(101).memory.balloon.actual.get().unwrap().0;
        node.needs[0] += (has - node.needs[0] - 512) * rise / 100;
        let changes = node.step().changes;
        assert_eq!(changes.iter().any(Change::grows), grows, "{rise}, {is_paused}");
        assert!(!is_paused || changes.iter().all(Change::grows));
    }
}

#[test]
fn the_safe_limit_follows_the_managed_vms() {
    let mut node = overcommitted();
    let figure = |node: &mut Node| node.step().capacity.unwrap().overcommit.unwrap().to_string();
    assert_eq!(figure(&mut node), "Overcommitted 1.72 times; safe up to 1.10 times");
    node.harness.profile().mode = Mode::Recommend;
    assert!(figure(&mut node).ends_with("up to 1.00 times"));
}

#[test]
fn untouched_memory_is_reclaimed_only_during_a_start() {
    let mut node = just_fitting();
    set_untouched(&mut node, Mib::gib(8));
    assert_eq!(node.run(10), []);
    node.harness.snapshot.host.demand.starting = Mib::gib(8);
    assert_eq!(cause(&node.run(1)), ReclaimCause::Start);
    assert!(total(&node).abs_diff(24 * GIB) < BUFFER / 4);
    node.harness.snapshot.host.demand.starting = Mib::ZERO;
    node.run(10);
    assert_eq!(node.sizes(), [8192; 4], "the neighbour does not use its memory");
}

#[test]
fn a_linux_vm_that_boots_counts_only_with_its_balloon() {
    for (uptime, gives_up) in [(5, false), (90, true)] {
        let mut node = just_fitting();
        node.harness.profile().memory.min = Some(Mib::gib(2));
        node.touched[0] = GIB;
        set_uptime(&mut node, 101, uptime);
        let memory = &mut node.harness.vm(101).memory;
        memory.balloon.actual = Reading::known(Mib::gib(16), NOW, Source::Qemu);
        let changes = node.step().changes;
        assert_eq!(changes.iter().any(|c| c.vm.get() != 101), gives_up);
    }
}

#[test]
fn the_shrink_of_a_vm_that_boots_does_not_free_its_untouched_memory_twice() {
    let mut node = just_fitting();
    node.touched[0] = GIB;
    set_uptime(&mut node, 101, 20);
    node.harness.snapshot.host.demand.starting = Mib::gib(4);
    let vm = node.harness.vm(101);
    vm.memory.balloon.actual = Reading::known(Mib::gib(16), NOW, Source::Qemu);
    vm.running_changes.push(RunningChange {
        method: Method::Balloon,
        from: Amount::Memory(Mib::gib(16)),
        to: Amount::Memory(Mib::gib(8)),
    });
    assert_eq!(cause(&node.step().changes), ReclaimCause::Start);
}

#[test]
fn headroom_leaves_the_memory_that_another_vm_has_just_got() {
    let mut node = overcommitted();
    node.harness.snapshot.cluster.pause = Some(Pause::new("root", NOW, "", false));
    let before = node.sizes();
    node.touched.clone_from(&before);
    for (index, size) in before.iter().enumerate().take(3) {
        for need in (1024..size - 800).step_by(100) {
            node.needs[index] = need;
            node.step();
        }
        node.needs[index] = size - 500;
        node.run(1);
        assert!(node.sizes()[index] >= node.needs[index] + 1024);
    }
    assert!(total(&node) <= node.capacity + 2 * 1088, "{:?}", node.sizes());
}

#[test]
fn below_the_reserve_a_vm_keeps_only_its_need() {
    let mut node = Node::with(&[8]);
    for need in [6000, 3000] {
        node.needs[0] = need;
        node.run(1);
    }
    node.capacity = 5000;
    node.run(1);
    assert!((3712..5000).contains(&node.sizes()[0]), "{:?}", node.sizes());
}

#[test]
fn a_balloon_that_still_moves_after_its_change_is_not_replaced_by_another() {
    let mut node = overcommitted();
    node.capacity -= BUFFER / 3;
    let changes = node.step().changes;
    assert_ne!(changes, []);
    for change in changes {
        let actual = &mut node.harness.vm(change.vm.get()).memory.balloon.actual;
        *actual = Reading::known(Mib::from_f64(change.from.value()), NOW, Source::Qemu);
        let reached = change.from;
        node.harness.learned.record_outcome(&ChangeResult {
            change,
            outcome: Outcome::Partial(vm_autoscale_model::OutcomeCause::StillMoving { reached }),
            now: Reading::known(reached, NOW, Source::Qemu),
            at: node.harness.snapshot.at,
            took: Duration::ZERO,
        });
    }
    assert!((0..2).all(|_| node.step().changes.is_empty()));
    assert_ne!(node.run(1), [], "it has not moved for ten seconds");
}

#[test]
fn a_make_room_request_counts_as_a_start_until_its_vm_runs() {
    let mut node = just_fitting();
    let capacity = node.step().capacity.unwrap();
    assert_eq!(capacity.can_start, Mib(BUFFER + 10));
    assert_eq!(capacity.can_start_after_reclaiming, capacity.overcommit.unwrap().left());

    let vm = Some(300.try_into().unwrap());
    let memory = Mib::gib(16);
    node.harness.snapshot.host.demand.requests = vec![MakeRoomRequest { memory, vm }];
    let capacity = node.step().capacity.unwrap();
    assert_eq!(capacity.lacks, Mib(16 * GIB - BUFFER - 10));
    assert_eq!(capacity.lacks_after_reclaiming, Mib::ZERO);
    node.run(1);
    assert_eq!(node.step().capacity.unwrap().lacks, Mib::ZERO);

    node.harness.snapshot.host.demand.running.extend(vm);
    node.capacity -= 16 * GIB;
    assert_eq!(node.run(10), []);
}

#[test]
fn the_lack_of_a_node_has_no_upper_end() {
    let mut node = just_fitting();
    let demand = &mut node.harness.snapshot.host.demand;
    let memory = Mib::gib(100);
    (demand.requests, demand.swapped) = (vec![MakeRoomRequest { memory, vm: None }], Mib::gib(3));
    node.run(5);
    let plan = node.step();
    let lacks = Mib(76 * GIB - BUFFER - 10);
    assert_eq!(plan.capacity.unwrap().lacks_after_reclaiming, lacks);
    assert_eq!(plan.full.unwrap().lacks, plan.capacity.unwrap().lacks);
}

#[test]
fn a_watched_vm_is_reduced_only_when_the_buffer_is_gone() {
    let causes: [fn(&mut Node); 2] =
        [|node| node.harness.learned = Learned::default(), |node| set_uptime(node, 101, 30)];
    for watch in causes {
        let mut node = Node::with(&[8]);
        watch(&mut node);
        node.capacity = 8 * GIB;
        assert_eq!(node.run(2), []);
        node.capacity = 7 * GIB;
        assert_eq!(cause(&node.run(1)), ReclaimCause::Buffer);
    }
}

#[test]
fn a_node_that_swaps_has_no_buffer_unless_it_clearly_has_memory() {
    let range = Some(Mib::gib(2));
    for (more, min, gives_up) in [(0, range, true), (12 * GIB, range, false), (0, None, false)] {
        let mut node = just_fitting();
        node.harness.profile().memory.min = min;
        node.capacity += more;
        node.harness.snapshot.host.demand.is_strained = true;
        let changes = node.run(1);
        assert!(changes.is_empty() || cause(&changes) == ReclaimCause::Swapping);
        assert_eq!(!changes.is_empty(), gives_up);
    }
}

#[test]
fn with_a_ratio_only_a_higher_priority_grows_into_reclaimed_memory() {
    for (priority, grows) in [(100, false), (200, true)] {
        let mut node = Node::with(&[8; 4]);
        node.harness.profile().memory.max = Some(Mib::gib(16));
        node.harness.settings.host.memory_overcommit = RATIO_OF_ONE;
        node.harness.profile().cooldown.down = Duration::from_secs(86_400);
        set_priority(&mut node, 101, priority);
        node.needs[0] = 7200;
        node.capacity = 20 * GIB;
        node.run(30);
        // The others have given up 14 GiB, and do not have it back yet.
        (node.capacity, node.needs[0]) = (32 * GIB, 8000);
        node.run(5);
        assert_eq!(node.sizes()[0] > 8192, grows, "{:?}", node.sizes());
    }
}

#[test]
fn a_limit_refuses_a_scale_up_and_takes_nothing_that_others_use() {
    let mut node = Node::with(&[8; 4]);
    node.harness.profile().memory.max = Some(Mib::gib(16));
    node.harness.settings.host.max_memory = Percent::whole(35);
    node.harness.settings.host.is_max_memory_written = true;
    node.needs = vec![8000, 7500, 7500, 7500];
    assert_eq!(node.run(60), []);
    let reason = node.harness.reason(101, Resource::Memory);
    assert!(matches!(reason, Reason::HostFull { .. }), "{reason:?}");
}

#[test]
fn a_cache_in_use_takes_idle_cache_of_the_same_priority_only() {
    for (priority, grows) in [(100, true), (50, false)] {
        let mut node = Node::with(&[8; 4]);
        set_priority(&mut node, 101, priority);
        node.capacity = 16 * GIB + BUFFER;
        node.run(30);
        node.harness.vm(101).memory.cache_misses = Some(Mib(40));
        let changes = node.run(10);
        if grows {
            let shrinks = Vec::from_iter(changes.into_iter().filter(|it| !it.grows()));
            assert_eq!(cause(&shrinks[..1]), ReclaimCause::FairShare);
            assert_eq!(node.sizes()[0], 8192);
        } else {
            assert_eq!(changes, []);
            let reason = node.harness.reason(101, Resource::Memory);
            assert_eq!(reason, Reason::NoMemoryForCache);
        }
        node.harness.vm(101).memory.cache_misses = None;
        assert_eq!(node.run(120), []);
    }
}

#[test]
fn on_an_overcommitted_node_idle_cache_goes_before_the_last_of_the_arc() {
    let mut node = overcommitted();
    let before = total(&node);
    node.harness.snapshot.host.demand.arc = Mib::gib(2);
    assert_eq!(cause(&node.run(10)), ReclaimCause::Arc);
    assert!((before - total(&node)).abs_diff(2 * GIB) < 256);
}

#[test]
fn only_an_auto_ballooned_vm_shrinks_for_one_that_did_not_opt_in() {
    let mut node = just_fitting();
    node.harness.vm(101).configured_options.balloon = Some(Mib::gib(2));
    // pvestatd shrinks this one itself.
    let balloon = &mut node.harness.vm(104).memory.balloon;
    (balloon.configured, balloon.shares) = (Some(Mib::gib(2)), None);
    node.harness.snapshot.host.demand.auto_ballooned = Some(AutoBallooned {
        target: Percent::whole(80),
        vms: 1,
        above_minimum: Mib::gib(1),
        below_size: Mib::ZERO,
        largest: Some((Mib::gib(1), 200.try_into().unwrap())),
    });
    assert_eq!(cause(&node.run(10)), ReclaimCause::AutoBallooning);
    assert!(node.sizes()[0] < 4096);
    assert_eq!(node.sizes()[1..], [8192; 3]);
    assert_eq!(node.run(120), []);
}

#[test]
fn a_guest_whose_total_includes_its_balloon_keeps_a_tenth_of_it_available() {
    let mut node = Node::with(&[16]);
    node.harness.vm(101).memory.balloon.deflates_on_oom = true;
    node.capacity = 2 * GIB;
    node.run(30);
    assert_eq!(node.sizes(), [2944]);
    (node.capacity, node.needs[0]) = (5 * GIB, 1500);
    node.run(1);
    assert!(node.sizes()[0] > 1500 + 1639, "{:?}", node.sizes());
}

/// What sets a VM apart from an idle one of the usual priority.
#[derive(Debug, Clone, Copy)]
enum Role {
    Plain,
    HighPriority,
    MissesCache,
}

/// A VM under a constant load: its GiB, the MiB that it needs, the MiB that it has touched, and its role.
type Loaded = (u64, u64, u64, Role);

/// A node on which `vms` have run for an hour with enough capacity.
fn loaded(vms: &[Loaded]) -> Node {
    let gib: Vec<u64> = vms.iter().map(|vm| vm.0).collect();
    let mut node = Node::new(&gib);
    node.harness.profile().memory.max = Some(Mib::gib(16));
    for (index, (id, &(_, need, touched, role))) in (101..).zip(vms).enumerate() {
        (node.needs[index], node.touched[index]) = (need, touched);
        match role {
            Role::Plain => {}
            Role::HighPriority => set_priority(&mut node, id, 200),
            Role::MissesCache => node.harness.vm(id).memory.cache_misses = Some(Mib(40)),
        }
    }
    node.capacity = 256 * GIB;
    node.run(65);
    node
}

/// Runs `node` for half an hour with this `capacity` and `arc` in MiB. Returns the number of VMs that shrink, and fails if
/// one of them grows again.
fn shrinks_without_regrowth(mut node: Node, capacity: u64, arc: u64) -> usize {
    (node.capacity, node.harness.snapshot.host.demand.arc) = (capacity, Mib(arc));
    let mut shrunk = std::collections::BTreeSet::new();
    for change in node.run(30) {
        let grows = change.grows();
        assert!(!grows || !shrunk.contains(&change.vm), "{change:?}");
        shrunk.extend((!grows).then_some(change.vm));
    }
    shrunk.len()
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn under_a_constant_load_no_guest_shrinks_and_grows_again() {
    let role = prop_oneof![6 => Just(Role::Plain), 1 => Just(Role::HighPriority), 1 => Just(Role::MissesCache)];
    let vm =
        (2_u64..=16, 0.05..0.7_f64, 0.0..1.5_f64, role).prop_map(|(gib, need, cache, role)| {
            let fraction = |fraction: f64| ((gib * GIB) as f64 * fraction) as u64;
            (gib, fraction(need), fraction(need + cache), role)
        });
    let nodes = (prop::collection::vec(vm, 2..6), 0.3..1.2_f64, 0_u64..4096);
    let shrinks = std::cell::Cell::new(0);
    proptest!(ProptestConfig::with_cases(96), |((vms, fits, arc) in nodes)| {
        let node = loaded(&vms);
        let capacity = (total(&node) as f64 * fits) as u64;
        shrinks.set(shrinks.get() + shrinks_without_regrowth(node, capacity, arc.saturating_sub(2048)));
    });
    assert!(shrinks.get() > 50, "{shrinks:?}");
}

#[test]
fn a_vm_is_not_reduced_for_its_own_deficit() {
    let node = loaded(&[
        (2, 525, 1110, Role::Plain),
        (13, 6795, u64::MAX, Role::MissesCache),
        (2, 862, u64::MAX, Role::Plain),
    ]);
    assert!(shrinks_without_regrowth(node, 15_382, 1009) > 0);
}

#[test]
fn a_vm_does_not_get_back_what_was_reclaimed_for_the_arc() {
    let node = loaded(&[
        (2, 159, 2000, Role::Plain),
        (11, 664, u64::MAX, Role::MissesCache),
        (2, 234, u64::MAX, Role::Plain),
        (3, 1457, 1896, Role::Plain),
    ]);
    assert!(shrinks_without_regrowth(node, 15_588, 1462) > 0);
}

#[test]
fn a_higher_priority_does_not_give_the_part_of_a_vm_that_is_between_two_steps() {
    let mut node =
        loaded(&[(8, 1967, u64::MAX, Role::HighPriority), (5, 2407, u64::MAX, Role::Plain)]);
    (node.capacity, node.harness.snapshot.host.demand.arc) = (11_590, Mib(951));
    node.run(30);
    assert_eq!(node.sizes(), [7552, 2944]);
}
