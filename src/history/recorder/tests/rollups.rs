//! Tests of the rollups whose minutes are deleted already.

use super::*;

/// A store with each minute of VM 101 from 1970 until `end`. Returns a function that adds a minute.
fn minutes_until(path: &Path, end: i64) -> impl FnMut(i64) {
    let mut store = Store::open(path, 0).unwrap();
    let guest = Guest::new(id(101), GuestKind::Qemu, None, &VmName::new("web"));
    let minute = move |t| Batch {
        t,
        rows: vec![(guest.clone(), usage(1000))],
    };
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
fn a_query_that_ends_where_the_minutes_begin_has_no_gap() {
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
