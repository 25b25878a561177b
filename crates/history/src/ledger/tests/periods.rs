//! Tests of days, months and budget periods, also with daylight saving time and a clock that is set.

use super::*;

/// The core-hours of each day in the ledger, for a VM with one core that runs for `hours` from the start of the day
/// `first`. `set` is the hour in which the node's clock is set, and the number of hours by which it is set.
fn days(zone: &str, first: Date, hours: i64, set: Option<(i64, i64)>) -> Vec<(String, f64)> {
    let mut world = World::new(zone, first.at(0, 0, 0, 0));
    let longest = Duration::from_secs(3600);
    world.record(longest, true);
    for hour in 0..hours {
        if let Some((_, by)) = set.filter(|(at, _)| *at == hour) {
            world.wall += by * HOUR + 1;
        }
        for _ in 0..6 {
            world.pass(HOUR / 6);
            world.record(longest, true);
        }
    }
    world.write();
    let ledger = world.ledger(first, Some(vm()));
    assert_eq!(ledger.total.unseen, 0, "{ledger:?}");
    let hours = |line: &Line| line.total.used.core_ms as f64 / HOUR as f64;
    ledger.lines.iter().map(|line| (line.from.to_string(), hours(line))).collect()
}

#[test]
fn daylight_saving_time_and_a_clock_that_is_set_neither_add_nor_lose_hours() {
    let vienna = "Europe/Vienna";
    let table = [
        ("an ordinary day", vienna, date(2026, 12, 1), None, vec![24.0, 24.0]),
        ("clocks put forward", vienna, date(2026, 3, 29), None, vec![23.0, 24.0, 1.0]),
        ("clocks put back", vienna, date(2026, 10, 25), None, vec![25.0, 23.0]),
        ("a zone with half hours", "Asia/Kolkata", date(2026, 12, 1), None, vec![24.0, 24.0]),
        ("set forward at 10:00", vienna, date(2026, 12, 1), Some((10, 2)), vec![22.0, 24.0, 2.0]),
        ("set back at 10:00", vienna, date(2026, 12, 1), Some((10, -3)), vec![27.0, 21.0]),
        (
            "set forward over midnight",
            vienna,
            date(2026, 12, 1),
            Some((23, 3)),
            vec![23.0 + 1.0 / 6.0, 22.0 - 1.0 / 6.0, 3.0],
        ),
    ];
    for (what, zone, first, set, expected) in table {
        let days = days(zone, first, 48, set);
        let hours: Vec<f64> = days.iter().map(|(_, hours)| *hours).collect();
        let sum: f64 = hours.iter().sum();
        assert!((sum - 48.0).abs() < 1e-6, "{what}: {days:?}");
        let is_close = |(one, other): (&f64, &f64)| (one - other).abs() < 0.001;
        assert!(
            hours.len() == expected.len() && hours.iter().zip(&expected).all(is_close),
            "{what}: {days:?}"
        );
    }
}

#[test]
fn a_budget_period_starts_at_midnight_or_on_the_first_of_the_month() {
    let mut world = World::new("Europe/Vienna", date(2026, 11, 30).at(0, 0, 0, 0));
    let longest = Duration::from_secs(3600);
    let hours = |world: &mut World| {
        let spent = world.write().0[&vm()].1;
        [spent.day, spent.month].map(|since| since.used.core_ms / HOUR)
    };
    for (passes, expected) in [(20, [20, 20]), (7, [3, 3]), (24, [3, 27])] {
        for _ in 0..passes {
            world.record(longest, true);
            world.pass(HOUR);
        }
        world.record(longest, true);
        assert_eq!(hours(&mut world), expected);
    }
}

#[test]
fn a_period_across_months_has_the_sum_of_its_days_only() {
    let mut world = World::new("Europe/Vienna", date(2026, 11, 29).at(0, 0, 0, 0));
    for _ in 0..=96 {
        world.record(Duration::from_secs(3600), true);
        world.pass(HOUR);
    }
    world.write();
    let ledger = |vm| {
        let (node, now) = ("pve1".parse().unwrap(), Moment::from_millis(world.wall));
        let period = Period::new(date(2026, 11, 30), date(2026, 12, 1)).unwrap();
        (world.reader).ledger(node, &world.settings, period, vm, now)
    };
    let hours = |of: &Total| of.used.core_ms / HOUR;
    let all = ledger(None).unwrap();
    assert_eq!((all.lines.len(), hours(&all.total), all.month), (1, 48, None));
    let days = ledger(Some(vm())).unwrap().lines;
    assert_eq!(days.iter().map(|day| hours(&day.total)).collect::<Vec<_>>(), [24, 24]);
}
