//! Tests of a VM that is busy from 09:00 to 10:00 every day, in the time zone of Vienna.

use super::*;
use vm_autoscale_model::{Change, Moment, Reason, Zone};

const HOUR: u32 = 3600;
const DAY: u32 = 24 * HOUR;

/// A VM with 1 of 8 cores, on a node in the time zone of Vienna.
fn harness() -> Harness {
    let mut calm = vm(101);
    calm.cpu.vcpus = Reading::known(1, NOW, Source::Qemu);
    let mut harness = Harness::with_vms([calm]);
    harness.settings.zone = Zone::from(jiff::tz::TimeZone::get("Europe/Vienna").unwrap());
    set_predict(&mut harness, true);
    harness
}

fn set_predict(harness: &mut Harness, predict: bool) {
    let own = harness.profile();
    own.cpu.rule.predict = predict;
}

/// The present second of the day.
fn clock(harness: &Harness) -> u32 {
    harness.settings.zone.second_of_week(harness.snapshot.at) % DAY
}

/// Runs ticks until the clock shows `until`. Returns the changes of CPU, each with the second of the day.
fn live(harness: &mut Harness, until: u32) -> Vec<(u32, Change)> {
    let mut changes = Vec::new();
    loop {
        let now = clock(harness);
        // Around 09:00 every tick counts. At other times, one tick a minute is enough.
        let near = (8 * HOUR + 3000..9 * HOUR + 600).contains(&now);
        let demand = if (9 * HOUR..10 * HOUR).contains(&now) { 5.2 } else { 0.5 };
        let has = harness.vm(101).cpu.vcpus.get().unwrap();
        harness.vm(101).cpu.usage = cpu_usage(f64::min(demand, has.into()));
        let wait = if near { Duration::ZERO } else { Duration::from_secs(55) };
        harness.snapshot = later(harness.snapshot.clone(), wait);
        let at = clock(harness);
        let plan = harness.step();
        let cpu = plan.changes.into_iter().filter(|c| c.method == Method::Vcpus);
        changes.extend(cpu.map(|change| (at, change)));
        // The last tick can be less than a minute after `until`.
        if clock(harness).wrapping_sub(until) < 60 {
            return changes;
        }
    }
}

/// Runs ticks to the next 08:00 and for `count` more days.
fn days(harness: &mut Harness, count: u32) {
    live(harness, 8 * HOUR);
    for _ in 0..count {
        live(harness, 12 * HOUR);
        live(harness, 8 * HOUR);
    }
}

/// The days of learning. The fixture's time is a Friday; after that day and five more, it is Thursday morning.
const LEARNED: u32 = 5;

#[test]
fn vcpus_are_there_a_moment_before_nine_and_the_reason_says_why() {
    let mut harness = harness();
    days(&mut harness, LEARNED);
    let changes = live(&mut harness, 9 * HOUR - 3);
    let [(at, change)] = changes.as_slice() else {
        panic!("{changes:?}");
    };
    assert!((9 * HOUR - 120..9 * HOUR - 60).contains(at), "{at}");
    assert_eq!(change.to, Amount::Cpu(Cores::whole(7)));
    let why = sentence(&change.reason);
    assert_eq!(why, "usually needs 5.2 cores from about 09:00");
    let peaks = &harness.tick().verdicts[0].peaks;
    let lines: Vec<String> = peaks.iter().map(ToString::to_string).collect();
    assert_eq!(lines, ["5.2 cores from about 09:00, mon tue wed thu fri"]);
    // Until the peak begins, it is the reason why the VM has more than it needs.
    assert!(matches!(harness.reason(101, Resource::Cpu), Reason::PeakAhead { .. }));
    let busy = live(&mut harness, 9 * HOUR + 1800);
    assert!(busy.is_empty(), "no more is needed, and nothing is given back: {busy:?}");
}

#[test]
fn with_prediction_off_a_vm_does_not_grow_before_its_daily_peak() {
    let mut harness = harness();
    set_predict(&mut harness, false);
    days(&mut harness, LEARNED);
    assert!(live(&mut harness, 9 * HOUR - 3).is_empty());
    assert!(harness.tick().verdicts[0].peaks.is_empty());
    // The policy learned the peak although `predict` was off.
    set_predict(&mut harness, true);
    live(&mut harness, 8 * HOUR);
    assert_eq!(live(&mut harness, 9 * HOUR - 3).len(), 1);
}

#[test]
fn no_peak_leads_beyond_the_maximum_or_against_the_mode() {
    let mut harness = harness();
    days(&mut harness, LEARNED);
    let own = harness.profile();
    own.cpu.max = Some(Cores::whole(4));
    (own.schedule, own.mode) = (Vec::new(), Mode::Recommend);
    assert!(live(&mut harness, 9 * HOUR - 3).is_empty());
    let plan = harness.tick();
    assert_eq!(plan.verdicts[0].recommended, Some(Amount::Cpu(Cores::whole(4))));
}

#[test]
fn the_next_node_knows_the_peak() {
    let mut harness = harness();
    days(&mut harness, LEARNED);
    let id = 101.try_into().unwrap();
    let overcommitted = harness.learned.vm_state(id).unwrap().packed();
    let now = harness.snapshot.at;
    harness.learned = Learned::default();
    harness.learned.take_over(id, overcommitted, now, now);
    let changes = live(&mut harness, 9 * HOUR - 3);
    assert!(matches!(changes[0].1.reason, Reason::PeakAhead { .. }), "{changes:?}");
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn nine_stays_nine_where_the_clocks_are_changed() {
    let mut harness = harness();
    // On Sunday, 2027-03-28, the hour from 02:00 to 03:00 is skipped.
    let wednesday: jiff::Timestamp = "2027-03-17T07:00:00Z".parse().unwrap();
    let until = Moment::from_millis(wednesday.as_millisecond());
    harness.snapshot = later(harness.snapshot.clone(), until.since(NOW));
    days(&mut harness, 11);
    let monday = harness.settings.zone.second_of_week(harness.snapshot.at) / DAY;
    assert_eq!(monday, 0, "the day after");
    let changes = live(&mut harness, 9 * HOUR - 3);
    assert!(matches!(changes[0].1.reason, Reason::PeakAhead { .. }), "{changes:?}");
}
