use super::*;

const NOW: Moment = Moment::from_millis(1_800_000_000_000);

fn stats(seconds: u64) -> GuestStats {
    GuestStats {
        last_update: Some(NOW + Duration::from_secs(seconds)),
        fetched: None,
        digest: 0,
        total: Some(Mib(4000)),
        free: Some(Mib(300)),
        available: Some(Mib(1000)),
        disk_caches: Some(Mib(900)),
        swap_in: Some(0),
        swap_out: Some(0),
        major_faults: Some(10),
        oom_kills: Some(0),
        alloc_stalls: Some(0),
        direct_reclaims: Some(0),
    }
}

/// The need according to statistics that `change` derived from calm ones two seconds before.
fn after(change: impl FnOnce(&mut GuestStats)) -> MemoryNeed {
    after_on(GuestSystem::Linux, change)
}

fn after_on(system: GuestSystem, change: impl FnOnce(&mut GuestStats)) -> MemoryNeed {
    let mut tracker = StatsTracker::new(system);
    let given = (Mib(4096), None);
    need(given, &stats(0), NOW, &mut tracker);
    let mut later = stats(2);
    change(&mut later);
    let now = NOW + Duration::from_secs(2);
    let seen = need(given, &later, now, &mut tracker);
    // The same statistics give the same result again.
    assert_eq!(need(given, &later, now, &mut tracker), seen);
    seen.value().unwrap().clone()
}

#[test]
fn page_cache_is_not_need_and_a_calm_guest_has_no_shortage() {
    let calm = after(|_| {});
    assert_eq!((calm.need, calm.pressure, calm.out_of_memory), (Mib(3096), false, false));
}

#[test]
fn fetches_within_one_second_have_their_own_times_and_report_a_kill_once() {
    let mut tracker = StatsTracker::default();
    let given = (Mib(4096), None);
    need(given, &stats(0), NOW, &mut tracker);
    let seen = [1100, 1100, 1200].map(|millis| {
        let at = NOW + Duration::from_millis(millis);
        let stats =
            GuestStats { fetched: Some(at), oom_kills: Some(1), alloc_stalls: Some(1), ..stats(1) };
        let reading = need(given, &stats, at, &mut tracker);
        assert_eq!(reading.age(at), Some(Duration::ZERO));
        reading.value().unwrap().out_of_memory
    });
    assert_eq!(seen, [true, true, false]);
}

/// The statistics at second `at` of a guest with 500 MiB in use, and with 100 MiB that its kernel does not count.
fn reported(at: u64, given: u64) -> GuestStats {
    GuestStats { total: Some(Mib(given - 100)), available: Some(Mib(given - 600)), ..stats(at) }
}

fn need_at(tracker: &mut StatsTracker, second: u64, has: u64, reported: &GuestStats) -> Mib {
    let memory = MemorySize { virtio_mem: None, base: Mib(2048), plugged: Mib::ZERO };
    let now = NOW + Duration::from_secs(second);
    let seen = need((Mib(has), Some(memory)), reported, now, tracker);
    seen.value().unwrap().need
}

#[test]
fn a_shrink_just_after_the_start_of_the_agent_does_not_change_the_need() {
    let mut tracker = StatsTracker::default();
    for (second, has, stats) in [
        (1, 1664, reported(0, 1664)),
        (2, 1216, reported(0, 1664)),
        (3, 1024, reported(2, 1216)),
        (6, 1024, reported(6, 1024)),
    ] {
        assert_eq!(need_at(&mut tracker, second, has, &stats), Mib(600), "at {second} s");
    }
}

/// The need and the offline memory of a guest with 1 GiB and DIMMs of `plugged` MiB.
fn with_dimms(
    tracker: &mut StatsTracker,
    second: u64,
    plugged: u64,
    reported: &GuestStats,
) -> (Option<Mib>, Option<Mib>) {
    let memory = MemorySize { virtio_mem: None, base: Mib(1024), plugged: Mib(plugged) };
    let now = NOW + Duration::from_secs(second);
    let seen = need((memory.total(), Some(memory)), reported, now, tracker);
    (seen.value().map(|need| need.need), tracker.offline(memory))
}

#[test]
fn a_dimm_that_stays_offline_is_found_and_one_that_came_is_not() {
    let mut tracker = StatsTracker::default();
    let mut seen = |second, plugged, reported: &GuestStats| {
        let (need, offline) = with_dimms(&mut tracker, second, plugged, reported);
        assert_eq!(need, Some(Mib(600)), "at {second} s: a DIMM is no need");
        offline
    };
    assert_eq!(seen(0, 0, &reported(0, 1024)), Some(Mib::ZERO));
    assert_eq!(seen(2, 0, &reported(2, 1024)), Some(Mib::ZERO));
    // The guest has sent no statistics since the DIMM was plugged.
    assert_eq!(seen(3, 512, &reported(2, 1024)), None);
    assert_eq!(seen(6, 512, &reported(6, 1024)), Some(Mib(512)));
    assert_eq!(seen(8, 512, &reported(8, 1536)), Some(Mib::ZERO));
}

#[test]
fn an_agent_that_was_restarted_finds_the_dimms_that_are_offline() {
    let mut tracker = StatsTracker::default();
    let first = with_dimms(&mut tracker, 1, 3072, &reported(0, 1024));
    assert_eq!(first, (None, None), "not known yet");
    let next = with_dimms(&mut tracker, 3, 3072, &reported(2, 1024));
    assert_eq!(next, (Some(Mib(600)), Some(Mib(3072))));
    let online = with_dimms(&mut StatsTracker::default(), 1, 3072, &reported(0, 4096));
    assert_eq!(online, (Some(Mib(600)), Some(Mib::ZERO)), "known at once");
}

#[test]
fn of_a_guest_that_does_not_report_its_total_the_dimms_stay_unknown() {
    let mut tracker = StatsTracker::default();
    for second in [0, 2, 4] {
        let silent = GuestStats { total: None, ..reported(second, 1536) };
        let (need, offline) = with_dimms(&mut tracker, second, 512, &silent);
        assert_eq!((need, offline), (Some(Mib(600)), None));
    }
}

#[test]
fn statistics_from_before_a_balloon_moved_are_not_held_against_its_new_size() {
    let mut tracker = StatsTracker::default();
    assert_eq!(need_at(&mut tracker, 0, 2048, &reported(0, 2048)), Mib(600));
    assert_eq!(need_at(&mut tracker, 3, 2048, &reported(2, 2048)), Mib(600));
    // The balloon has taken half. The guest still reports the available memory from before.
    assert_eq!(need_at(&mut tracker, 4, 1024, &reported(2, 2048)), Mib(600));
    assert_eq!(need_at(&mut tracker, 6, 1024, &reported(6, 1024)), Mib(600));
    // The balloon returns the memory.
    assert_eq!(need_at(&mut tracker, 7, 2048, &reported(6, 1024)), Mib(600));
    assert_eq!(need_at(&mut tracker, 9, 2048, &reported(9, 2048)), Mib(600));
}

#[test]
fn a_first_total_above_the_balloon_gives_no_need_until_newer_statistics_explain_it() {
    let memory = MemorySize { virtio_mem: None, base: Mib(2048), plugged: Mib::ZERO };
    // The balloon of Linux has just moved, or the guest is a Windows with another `ostype`.
    for (first, next) in [
        (reported(0, 2048), reported(2, 1024)),
        (of_windows(0, 2048, 424), of_windows(2, 2048, 424)),
    ] {
        let mut tracker = StatsTracker::default();
        let now = NOW + Duration::from_secs(1);
        let seen = need((Mib(1024), Some(memory)), &first, now, &mut tracker);
        assert_eq!(seen.value(), None);
        assert_eq!(need_at(&mut tracker, 3, 1024, &next), Mib(600));
    }
}

/// The statistics of Windows with the stamp `at`. The balloon lowers only the available memory.
fn of_windows(at: u64, total: u64, available: u64) -> GuestStats {
    GuestStats { total: Some(Mib(total)), available: Some(Mib(available)), ..stats(at) }
}

#[test]
fn the_balloon_of_windows_is_no_need_at_the_first_reading_or_while_it_moves() {
    let mut tracker = StatsTracker::new(GuestSystem::Windows);
    // The second, the balloon, the stamp, the reported available memory, and the need.
    for (second, has, stamp, available, expected) in [
        (0, 1024, 0, 424, 600),
        // A shrink. Statistics with a newer stamp still show the old size.
        (4, 768, 2, 424, 600),
        (5, 768, 5, 424, 600),
        (7, 768, 7, 168, 600),
        (9, 768, 9, 68, 700),
        // A scale-up.
        (10, 1536, 9, 68, 700),
        (11, 1536, 11, 68, 700),
        (13, 1536, 13, 836, 700),
        (15, 1536, 15, 736, 800),
        // A rise that the move cannot explain is seen at once.
        (16, 1436, 16, 136, 1300),
    ] {
        let now = NOW + Duration::from_secs(second);
        let stats = of_windows(stamp, 2048, available);
        let seen = need((Mib(has), None), &stats, now, &mut tracker);
        let seen = seen.value().unwrap();
        let expected = (Mib(expected), Some(Mib(has - expected)));
        assert_eq!((seen.need, seen.available), expected, "at {second} s");
    }
}

#[test]
fn the_balloon_of_a_deflating_guest_is_no_need_and_a_deflation_is_not_available() {
    let mut tracker = StatsTracker::new(GuestSystem::DeflatingLinux);
    // The second, the balloon, the stamp, the reported available memory, and the need.
    for (second, has, stamp, available, expected) in [
        (0, 1024, 0, 724, 300),
        (2, 1024, 2, 0, 1024),
        (3, 1765, 2, 0, 1024),
        (4, 1765, 4, 0, 1765),
        // A scale-up by the agent.
        (5, 2304, 4, 0, 1765),
        (6, 2304, 6, 539, 1765),
    ] {
        let stats =
            GuestStats { total: Some(Mib(2922)), available: Some(Mib(available)), ..stats(stamp) };
        let now = NOW + Duration::from_secs(second);
        let seen = need((Mib(has), None), &stats, now, &mut tracker);
        let seen = seen.value().unwrap();
        let expected = (Mib(expected), Some(Mib(available)));
        assert_eq!((seen.need, seen.available), expected, "at {second} s");
    }
}

#[test]
fn a_dimm_that_windows_does_not_use_is_found_beside_a_balloon() {
    let mut tracker = StatsTracker::new(GuestSystem::Windows);
    let mut seen = |second, plugged, total, available| {
        let memory = MemorySize { virtio_mem: None, base: Mib(2048), plugged: Mib(plugged) };
        let given = (Mib(1024 + plugged), Some(memory));
        let now = NOW + Duration::from_secs(second);
        let seen = need(given, &of_windows(second, total, available), now, &mut tracker);
        assert_eq!(seen.value().unwrap().need, Mib(600), "at {second} s");
        tracker.offline(memory)
    };
    assert_eq!(seen(0, 0, 2048, 424), Some(Mib::ZERO));
    assert_eq!(seen(1, 512, 2048, 424), None);
    assert_eq!(seen(3, 512, 2048, 424), None, "collected before the plug");
    assert_eq!(seen(5, 512, 2048, 424), Some(Mib(512)));
    assert_eq!(seen(9, 512, 2560, 936), Some(Mib::ZERO));
}

/// Whether a guest of 4 GiB with `available` MiB is under pressure after each of three intervals of two seconds. `count`
/// sets a counter to a number of pages.
fn pressure_with(
    system: GuestSystem,
    available: u64,
    count: fn(&mut GuestStats, u64),
) -> [bool; 3] {
    let mut tracker = StatsTracker::new(system);
    let mut at = |second: u64| {
        let mut stats = stats(second);
        stats.available = Some(Mib(available));
        count(&mut stats, 300 * second);
        let now = NOW + Duration::from_secs(second);
        need((Mib(4096), None), &stats, now, &mut tracker).value().unwrap().pressure
    };
    at(0);
    [2, 4, 6].map(at)
}

#[test]
fn windows_is_under_pressure_when_it_writes_pages_out_and_not_when_it_reads_files() {
    let reads =
        |s: &mut GuestStats, pages| (s.swap_in, s.major_faults) = (Some(pages * PAGE), Some(pages));
    assert_eq!(pressure_with(GuestSystem::Windows, 300, reads), [false; 3]);
    let writes = |s: &mut GuestStats, pages| s.swap_out = Some(pages * PAGE);
    assert_eq!(pressure_with(GuestSystem::Windows, 300, writes), [false, false, true]);
}

#[test]
fn each_counter_shows_pressure_as_a_lasting_rate_with_little_available_memory() {
    let counters: [fn(&mut GuestStats, u64); 3] = [
        |s, pages| s.swap_in = Some(pages * PAGE),
        |s, pages| s.major_faults = Some(pages),
        |s, pages| (s.direct_reclaims, s.alloc_stalls) = (Some(pages * PAGE), Some(pages / 32)),
    ];
    for count in counters {
        assert_eq!(pressure_with(GuestSystem::Linux, 300, count), [false, false, true]);
        assert_eq!(pressure_with(GuestSystem::Linux, 3000, count), [false; 3]);
    }
}

#[test]
fn kills_from_before_the_first_statistics_are_counted_and_are_no_present_shortage() {
    for (stalls, counted) in [(Some(40), 2), (None, 2), (Some(0), 0)] {
        let (mut tracker, mut first) = (StatsTracker::default(), stats(0));
        (first.oom_kills, first.alloc_stalls) = (Some(2), stalls);
        assert!(!tracker.pressure_events(NOW, &first, Mib(4096)).out_of_memory);
        assert_eq!(tracker.kills(), Some(counted));
    }
}

#[test]
fn an_oom_kill_is_a_shortage_at_once() {
    let killed = after(|s| (s.oom_kills, s.alloc_stalls) = (Some(1), None));
    assert!(killed.pressure && killed.out_of_memory);
}

#[test]
fn a_kill_at_the_limit_of_a_control_group_in_the_guest_is_no_shortage() {
    let mut tracker = StatsTracker::default();
    let counters = [
        // Measured on Linux 6.12: three kills at a `memory.max`, then two because the guest was full.
        (0, 0, false),
        (1, 0, false),
        (3, 0, false),
        (4, 102, true),
        (5, 136, true),
        // A kill whose stalls were in the previous statistics, then one more at the limit.
        (5, 238, false),
        (6, 238, true),
        (7, 238, false),
    ];
    for ((kills, stalls, is_shortage), second) in counters.into_iter().zip((0..).step_by(2)) {
        let mut stats = stats(second);
        (stats.oom_kills, stats.alloc_stalls) = (Some(kills), Some(stalls));
        let pressure_events =
            tracker.pressure_events(stats.last_update.unwrap(), &stats, Mib(4096));
        assert_eq!(pressure_events.out_of_memory, is_shortage, "{kills}, {stalls}");
    }
    assert_eq!(tracker.kills(), Some(3));
}

#[test]
fn missing_guest_counters_mean_no_pressure_and_stale_statistics_mean_an_unknown_need() {
    let silent = after(|s| (s.oom_kills, s.alloc_stalls, s.swap_in) = (None, None, None));
    assert!(!silent.pressure);
    let mut stale = stats(0);
    stale.last_update = Some(NOW - Duration::from_secs(11));
    let given = (Mib(4096), None);
    let seen = need(given, &stale, NOW, &mut StatsTracker::default());
    assert!(matches!(seen, Reading::Unknown(why) if why.contains("not answered for 11 s")));
}

#[test]
fn a_crash_kernel_is_no_offline_dimm() {
    let without_320_mib = reported(0, 2048 - 320);
    let (_, offline) = with_dimms(&mut StatsTracker::default(), 1, 1024, &without_320_mib);
    assert_eq!(offline, Some(Mib::ZERO));
}

#[test]
fn a_scale_up_right_after_the_first_reading_is_no_need() {
    let before = GuestStats { total: Some(Mib(900)), available: Some(Mib(100)), ..stats(0) };
    let mut tracker = StatsTracker::default();
    assert_eq!(need_at(&mut tracker, 0, 1024, &before), Mib(924));
    assert_eq!(need_at(&mut tracker, 1, 2048, &before), Mib(924));
}
