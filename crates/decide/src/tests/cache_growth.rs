//! Tests of page caches that grow above the configured size.

use super::lead::{node_with, prepared, run, size, steady};
use super::*;
use vm_autoscale_model::{CacheObstacle, Hours};

/// A VM of 4 GiB whose database reads 40 MiB a second.
fn database(id: u32) -> VmView {
    let mut vm = prepared(id);
    vm.memory.cache_misses = Some(Mib(40));
    vm.memory.has_small_reads = true;
    vm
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
fn a_database_grows_until_its_data_fits_and_keeps_that_for_a_day_once_a_shrink_has_shown_it() {
    let mut harness = node_with([database(101)], 40_000);
    assert_eq!(sizes(&mut harness, 14, until_it_fits), [6144, 9216]);
    assert_eq!(sizes(&mut harness, 5, until_it_fits), [6912, 10_368]);
    assert_eq!(sizes(&mut harness, 23 * 60, until_it_fits), [0; 0]);
}

#[test]
fn a_backup_of_small_files_leaves_nothing_behind() {
    let mut harness = node_with([database(101)], 40_000);
    assert_eq!(sizes(&mut harness, 1, until_it_fits).last(), Some(&9216));
    assert_eq!(sizes(&mut harness, 20, |_| 0).last(), Some(&4096));
}

#[test]
fn reads_that_have_not_fallen_at_the_maximum_lose_all_of_it_for_a_day() {
    let mut harness = node_with([database(101)], 40_000);
    assert_eq!(
        sizes(&mut harness, 23 * 60, |_| 40),
        [6144, 9216, 13_824, 16_384, 4096]
    );
    assert!(matches!(
        obstacle(&mut harness),
        Some(CacheObstacle::DidNotHelp { .. })
    ));
    assert_eq!(sizes(&mut harness, 2 * 60, |_| 40).first(), Some(&6144));
}

#[test]
fn reads_that_have_fallen_at_the_maximum_keep_it() {
    let mut harness = node_with([database(101)], 40_000);
    let reads = |has| if has < 16_384 { 40 } else { 20 };
    assert_eq!(sizes(&mut harness, 300, reads).last(), Some(&16_384));
    assert_eq!(obstacle(&mut harness), Some(CacheObstacle::AtMaximum));
}

#[test]
fn each_guest_that_does_not_grow_for_its_cache_has_a_reason() {
    type Case = (CacheObstacle, fn(&mut Harness));
    let cases: [Case; 6] = [
        (CacheObstacle::Stream, |it| {
            it.vm(101).memory.has_small_reads = false
        }),
        (CacheObstacle::NoMaximum, |it| {
            it.profile().memory.max = None
        }),
        (CacheObstacle::NotAutomatic, |it| {
            it.profile().mode = Mode::Recommend
        }),
        (CacheObstacle::AtCeiling, |it| {
            it.vm(101).memory.configured = Mib::gib(4)
        }),
        (CacheObstacle::NoIdleMemory, |it| {
            it.snapshot.host.memory_available = Reading::known(Mib(4700), NOW, Source::Proc);
        }),
        (CacheObstacle::Billed, |it| {
            it.profile().budget.memory.per_day = Some(Hours(1000))
        }),
    ];
    for (expected, arrange) in cases {
        let mut harness = node_with([database(101)], 40_000);
        arrange(&mut harness);
        assert_eq!(sizes(&mut harness, 10, |_| 40), [0; 0], "{expected:?}");
        assert_eq!(obstacle(&mut harness), Some(expected));
    }
}

#[test]
fn a_neighbour_in_need_gets_the_cache_at_once() {
    let mut harness = node_with([database(101), prepared(102)], 4096);
    run(&mut harness, 102, steady(1024, 60));
    assert_eq!(size(&mut harness, 101), 8192);
    run(&mut harness, 102, (1024..6000).step_by(90));
    assert!(size(&mut harness, 102) >= 6000 + 400);
    let left = size(&mut harness, 101);
    assert!((4096..6000).contains(&left), "{left}");
}
