//! Tests of page caches that grow above the configured size.

use super::lead::{node_with, prepared, run, size, steady};
use super::*;
use vm_autoscale_model::{CacheObstacle, Hours};

/// A VM of 4 GiB whose database reads 40 MiB a second.
fn database(id: u32) -> VmView {
    let mut vm = prepared(id);
    vm.memory.cache_misses = Some(Mib(40));
    vm
}

/// A node on which every guest has `memory.grow_for_cache`.
fn node(vms: impl IntoIterator<Item = VmView>, free: u64) -> Harness {
    let mut harness = node_with(vms, free);
    harness.profile().memory.grow_for_cache = true;
    harness
}

/// The sizes of the next `minutes`, in which VM 101 `reads` this much at each size.
fn sizes(harness: &mut Harness, minutes: usize, reads: impl Fn(u64) -> u64) -> Vec<u64> {
    let mut sizes = Vec::new();
    for _ in 0..minutes * 12 {
        let has = size(harness, 101);
        harness.vm(101).memory.cache_misses = Some(Mib(reads(has)));
        let changes = harness.step().changes.into_iter();
        let of_balloon = changes.filter(|change| change.method == Method::Balloon);
        sizes.extend(of_balloon.map(|change| change.to.value() as u64));
    }
    sizes
}

/// A database that reads at full speed until its 8 GiB fit.
fn until_it_fits(has: u64) -> u64 {
    if has < 9000 { 40 } else { 0 }
}

fn obstacle(harness: &mut Harness) -> Option<CacheObstacle> {
    Some(harness.tick().verdicts[1].small_cache?.obstacle)
}

#[test]
fn a_database_grows_by_what_it_has_read_and_keeps_that_for_an_hour() {
    let mut harness = node([database(101)], 40_000);
    assert_eq!(sizes(&mut harness, 4, until_it_fits), [5696, 7296, 8896, 10_496]);
    assert_eq!(sizes(&mut harness, 58, |_| 0), [0; 0]);
    assert_eq!(sizes(&mut harness, 10, |_| 0).last(), Some(&4096));
}

#[test]
fn reads_of_less_than_a_minute_cause_no_growth_however_often_they_recur() {
    let mut harness = node([database(101)], 40_000);
    for reads in [Some(Mib(400)), None].repeat(10) {
        harness.vm(101).memory.cache_misses = reads;
        assert_eq!(run(&mut harness, 101, steady(1024, 35)), []);
    }
}

#[test]
fn a_grown_cache_goes_back_when_the_key_is_removed() {
    let mut harness = node([database(101)], 40_000);
    assert_eq!(sizes(&mut harness, 10, |_| 400).first(), Some(&8192));
    harness.profile().memory.grow_for_cache = false;
    assert_eq!(sizes(&mut harness, 10, |_| 400).last(), Some(&4096));
}

#[test]
fn a_cache_takes_what_an_arrival_leaves_time_to_free_and_nothing_of_the_arc() {
    let grown = |arc| {
        let mut harness = node([database(101)], 20_000);
        harness.snapshot.host.demand.arc = Mib(arc);
        sizes(&mut harness, 30, |_| 400);
        size(&mut harness, 101) - 4096
    };
    assert!((8000..8800).contains(&grown(0)), "{}", grown(0));
    assert_eq!(grown(20_000), 0);
}

#[test]
fn a_cache_goes_back_when_the_node_fills_above_four_fifths() {
    let mut harness = node([database(101)], 20_000);
    sizes(&mut harness, 10, |_| 400);
    harness.snapshot.host.demand.arc = Mib(10_000);
    assert_eq!(sizes(&mut harness, 30, |_| 400), [6272]);
}

#[test]
fn a_cache_of_a_higher_priority_gets_the_memory_of_a_lower_one() {
    let mut harness = node([database(101), prepared(102)], 14_000);
    // Caches may fill the node to 80 %, so the ARC leaves them about 3 GiB.
    harness.snapshot.host.demand.arc = Mib(2000);
    let mut own = harness.profile().clone();
    own.priority = 200;
    harness.settings.profiles.insert("first".into(), own);
    harness.vm(102).tags = vec!["autoscale-first".into()];
    run(&mut harness, 101, steady(1024, 600));
    let had = size(&mut harness, 101);
    assert!(had > 6144, "{had}");
    harness.vm(102).memory.cache_misses = Some(Mib(40));
    run(&mut harness, 101, steady(1024, 600));
    assert_eq!(size(&mut harness, 101), 4096);
    assert!(size(&mut harness, 102) + 512 > had);
    assert_eq!(run(&mut harness, 101, steady(1024, 3600)), []);
}

#[test]
fn each_guest_that_does_not_grow_for_its_cache_has_a_reason() {
    type Case = (CacheObstacle, fn(&mut Harness));
    let cases: [Case; 6] = [
        (CacheObstacle::Off, |it| it.profile().memory.grow_for_cache = false),
        (CacheObstacle::NoMaximum, |it| it.profile().memory.max = None),
        (CacheObstacle::NotAutomatic, |it| it.profile().mode = Mode::Recommend),
        (CacheObstacle::AtCeiling, |it| it.vm(101).memory.configured = Mib::gib(4)),
        (CacheObstacle::NoIdleMemory, |it| {
            it.snapshot.host.memory_available = Reading::known(Mib(4700), NOW, Source::Proc);
        }),
        (CacheObstacle::Billed, |it| it.profile().budget.memory.per_day = Some(Hours(1000))),
    ];
    for (expected, arrange) in cases {
        let mut harness = node([database(101)], 40_000);
        arrange(&mut harness);
        assert_eq!(sizes(&mut harness, 10, |_| 40), [0; 0], "{expected:?}");
        assert_eq!(obstacle(&mut harness), Some(expected));
    }
}

#[test]
fn a_neighbour_in_need_gets_the_cache_at_once() {
    let mut harness = node([database(101), prepared(102)], 14_000);
    run(&mut harness, 102, steady(1024, 300));
    assert!(size(&mut harness, 101) > 6144);
    run(&mut harness, 102, (1024..15_500).step_by(90));
    assert!(size(&mut harness, 102) >= 15_500 + 400);
    let left = size(&mut harness, 101);
    assert!((4096..6144).contains(&left), "{left}");
}
