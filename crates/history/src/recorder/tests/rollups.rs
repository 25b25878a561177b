//! Tests of the rollups whose minutes are deleted already.

use super::*;

/// A store with each minute of VM 101 from 1970 until `end`. Returns a function that adds a minute.
fn minutes_until(path: &Path, end: i64) -> impl FnMut(i64) {
    let mut store = Store::open(path, 0).unwrap();
    let guest = Guest::new(id(101), GuestKind::Qemu, None, &VmName::new("web"));
    let minute = move |t| Batch { t, rows: vec![(guest.clone(), usage(1000))] };
    let minutes: Vec<Batch> = (0..end).step_by(60).map(&minute).collect();
    store.add(&minutes, MOST).unwrap();
    move |t| store.add(&[minute(t)], MOST).unwrap()
}

/// The measured seconds of VM 101 before `to`, according to the table `level`.
fn measured(path: &Path, level: usize, to: i64) -> i64 {
    let rows = Reader::open(path).unwrap().rows(id(101), level, 0, to);
    rows.unwrap().iter().map(|(_, row)| row.cpu.seconds).sum()
}

#[test]
fn a_query_that_ends_where_the_minutes_begin_has_no_interruption() {
    let (_dir, path) = file();
    let _add = minutes_until(&path, 65 * 3600 + 1800);
    // The minutes begin at 17:00, within the six hours that were rolled up together.
    let to = 17 * 3600 + 2700;
    assert_eq!(measured(&path, 1, to), to);
}

#[test]
fn a_clock_that_is_days_behind_for_a_minute_destroys_no_rollup() {
    let (_dir, path) = file();
    let end = 3 * 86_400;
    let mut add = minutes_until(&path, end);
    add(600);
    add(end);
    for level in 1..=3 {
        assert_eq!(measured(&path, level, 86_400), 86_400, "{level}");
    }
}

#[test]
fn a_start_with_a_clock_that_is_behind_loses_no_rollup() {
    let (_dir, path) = file();
    let stopped = 86_400 + 11 * 3600 + 3000;
    drop(minutes_until(&path, stopped));
    let mut store = Store::open(&path, -86_400).unwrap();
    let guest = Guest::new(id(101), GuestKind::Qemu, None, &VmName::new("web"));
    for t in [-86_400, 3 * 86_400] {
        let rows = vec![(guest.clone(), usage(1000))];
        store.add(&[Batch { t, rows }], MOST).unwrap();
    }
    for level in 1..=3 {
        assert_eq!(measured(&path, level, 2 * 86_400), stopped, "{level}");
    }
}

#[test]
fn a_lower_size_limit_shrinks_the_file_at_the_end_of_the_day_and_keeps_the_days() {
    let (_dir, path) = file();
    let mut store = Store::open(&path, 0).unwrap();
    let name = VmName::new("web");
    let guest = |vm| Guest::new(id(vm), GuestKind::Qemu, None, &name);
    let minute = |t| Batch { t, rows: (101..161).map(|vm| (guest(vm), usage(1000))).collect() };
    let end = 16 * 86_400;
    let hours: Vec<Batch> = (0..end).step_by(3600).map(minute).collect();
    store.add(&hours, MOST).unwrap();
    let size = |store: &Store| {
        let checkpoint = "PRAGMA wal_checkpoint(TRUNCATE)";
        store.db.query_row(checkpoint, [], |_| Ok(())).unwrap();
        Mib::from_bytes(fs::metadata(&path).unwrap().len() + Mib(1).bytes() - 1)
    };
    assert!(size(&store) > Mib(1));
    store.add(&[minute(end)], Mib(1)).unwrap();
    assert_eq!(size(&store), Mib(1));
    assert_eq!(measured(&path, 3, end), 16 * 24 * 60);
}
