//! Tests of costs: prices by plan and first day, and rounding.

use super::*;
use vm_autoscale_model::Price;

/// Sets prices: plan, first day, and the prices of a core-hour and a GiB-hour in millionths.
fn set_prices(settings: &mut Settings, prices: &[(&str, Date, u64, u64)]) {
    for (plan, from, core_hour, gib_hour) in prices {
        let of_plan = settings.ledger.prices.entry((*plan).to_owned()).or_default();
        let (core_hour, gib_hour) = (Price(*core_hour), Price(*gib_hour));
        of_plan.insert(*from, Prices { core_hour, gib_hour });
    }
}

/// The example in docs/ledger.md.
#[test]
fn the_example_in_the_documentation_is_correct() {
    let mut world = World::new("Europe/Vienna", date(2026, 12, 1).at(0, 0, 0, 0));
    set_prices(&mut world.settings, &[("default", date(2026, 1, 1), 12_000, 4_000)]);
    let longest = Duration::from_secs(1800);
    for half in 0..=48 {
        // The agent does not run from 20:00 to 20:30.
        if half == 41 {
            world.kill();
        }
        world.has = [if (24..36).contains(&half) { 6000 } else { 2000 }, 4096];
        for resource in vm_autoscale_model::Resource::ALL {
            world.meter.changed(vm(), resource, world.steady);
        }
        world.record(longest, true);
        world.pass(HOUR / 2);
    }
    let ledger = world.ledger(date(2026, 12, 1), Some(vm()));
    let Line { total, plan, .. } = &ledger.lines[0];
    assert_eq!(plan, "default");
    assert_eq!((total.used.core_ms, total.used.mib_s), (71 * HOUR, 94 * 3600 * 1024));
    assert_eq!((total.seconds, total.unseen), (84_600, 1800));
    assert_eq!(total.cost.unwrap().to_string(), "1.23");
}

#[test]
fn a_price_is_valid_from_its_first_day_and_without_a_price_the_cost_is_unknown() {
    let mut world = World::new("Europe/Vienna", date(2026, 12, 30).at(0, 0, 0, 0));
    let first = |core_hour| ("default", date(2026, 1, 1), core_hour, 0);
    set_prices(
        &mut world.settings,
        &[first(1_000_000), ("default", date(2026, 12, 31), 2_000_000, 0)],
    );
    for _ in 0..=72 {
        world.record(Duration::from_secs(3600), true);
        world.pass(HOUR);
    }
    world.write();
    let cost = |world: &World, day| world.ledger(day, None).total.cost.map(|cost| cost.to_string());
    assert_eq!(cost(&world, date(2026, 12, 1)), Some("72.00".to_owned()));
    assert_eq!(cost(&world, date(2027, 1, 1)), Some("48.00".to_owned()));
    world.settings.ledger.prices.clear();
    assert_eq!(cost(&world, date(2026, 12, 1)), None);
}

#[test]
fn half_a_hundredth_is_rounded_to_the_even_hundredth() {
    let half = COST / 2;
    for (hundredths, expected) in [(0, 0), (1, 2), (2, 2), (3, 4)] {
        assert_eq!(rounded(hundredths * COST + half), Money(expected));
        assert_eq!(rounded(hundredths * COST + half - 1), Money(hundredths as i64));
    }
}
