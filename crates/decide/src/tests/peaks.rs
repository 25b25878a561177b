//! Tests of a VM that is busy from 09:00 to 10:00 every day, in the time zone of Vienna.

use super::*;
use vm_autoscale_model::{Change, Moment, Reason, Zone};

const HOUR: u32 = 3600;
const DAY: u32 = 24 * HOUR;

/// A VM with 1 of 8 cores, on a node in the time zone of Vienna.
fn story() -> Story {
    let mut calm = vm(101);
    calm.cpu.vcpus = Reading::known(1, NOW, Source::Qemu);
    let mut story = Story::with_vms([calm]);
    story.settings.zone = Zone::from(jiff::tz::TimeZone::get("Europe/Vienna").unwrap());
    set_predict(&mut story, true);
    story
}

fn set_predict(story: &mut Story, predict: bool) {
    let own = story.profile();
    own.cpu.rule.predict = predict;
}

/// The present second of the day.
fn clock(story: &Story) -> u32 {
    story.settings.zone.second_of_week(story.snapshot.at) % DAY
}

/// Runs ticks until the clock shows `until`. Returns the changes of CPU, each with the second of the day.
fn live(story: &mut Story, until: u32) -> Vec<(u32, Change)> {
    let mut changes = Vec::new();
    loop {
        let now = clock(story);
        // Around 09:00 every tick counts. At other times, one tick a minute is enough.
        let near = (8 * HOUR + 3000..9 * HOUR + 600).contains(&now);
        let demand = if (9 * HOUR..10 * HOUR).contains(&now) {
            5.2
        } else {
            0.5
        };
        let has = story.vm(101).cpu.vcpus.get().unwrap();
        story.vm(101).cpu.usage = cpu_usage(f64::min(demand, has.into()));
        let wait = if near {
            Duration::ZERO
        } else {
            Duration::from_secs(55)
        };
        story.snapshot = later(story.snapshot.clone(), wait);
        let at = clock(story);
        let plan = story.step();
        let cpu = plan.changes.into_iter().filter(|c| c.lever == Lever::Vcpus);
        changes.extend(cpu.map(|change| (at, change)));
        // The last tick can be less than a minute after `until`.
        if clock(story).wrapping_sub(until) < 60 {
            return changes;
        }
    }
}

/// Runs ticks to the next 08:00 and for `count` more days.
fn days(story: &mut Story, count: u32) {
    live(story, 8 * HOUR);
    for _ in 0..count {
        live(story, 12 * HOUR);
        live(story, 8 * HOUR);
    }
}

/// The days of learning. The fixture's time is a Friday; after that day and five more, it is Thursday morning.
const LEARNED: u32 = 5;

#[test]
fn vcpus_are_there_a_moment_before_nine_and_the_reason_says_why() {
    let mut story = story();
    days(&mut story, LEARNED);
    let changes = live(&mut story, 9 * HOUR - 3);
    let [(at, change)] = changes.as_slice() else {
        panic!("{changes:?}");
    };
    assert!((9 * HOUR - 120..9 * HOUR - 60).contains(at), "{at}");
    assert_eq!(change.to, Amount::Cpu(Cores::whole(7)));
    let why = change.reason.to_string();
    assert_eq!(why, "usually needs 5.2 cores from about 09:00");
    let peaks = &story.tick().verdicts[0].peaks;
    let lines: Vec<String> = peaks.iter().map(ToString::to_string).collect();
    assert_eq!(lines, ["5.2 cores from about 09:00, mon tue wed thu fri"]);
    // Until the peak begins, it is the reason why the VM has more than it needs.
    assert!(matches!(
        story.reason(101, Resource::Cpu),
        Reason::PeakAhead { .. }
    ));
    let busy = live(&mut story, 9 * HOUR + 1800);
    assert!(
        busy.is_empty(),
        "no more is needed, and nothing is given back: {busy:?}"
    );
}

#[test]
fn with_prediction_off_a_vm_does_not_grow_before_its_daily_peak() {
    let mut story = story();
    set_predict(&mut story, false);
    days(&mut story, LEARNED);
    assert!(live(&mut story, 9 * HOUR - 3).is_empty());
    assert!(story.tick().verdicts[0].peaks.is_empty());
    // The policy learned the peak although `predict` was off.
    set_predict(&mut story, true);
    live(&mut story, 8 * HOUR);
    assert_eq!(live(&mut story, 9 * HOUR - 3).len(), 1);
}

#[test]
fn no_peak_leads_beyond_the_maximum_or_against_the_mode() {
    let mut story = story();
    days(&mut story, LEARNED);
    let own = story.profile();
    own.cpu.max = Some(Cores::whole(4));
    (own.schedule, own.mode) = (Vec::new(), Mode::Recommend);
    assert!(live(&mut story, 9 * HOUR - 3).is_empty());
    let plan = story.tick();
    assert_eq!(
        plan.verdicts[0].recommended,
        Some(Amount::Cpu(Cores::whole(4)))
    );
}

#[test]
fn the_next_node_knows_the_peak() {
    let mut story = story();
    days(&mut story, LEARNED);
    let id = 101.try_into().unwrap();
    let packed = story.learned.vm_state(id).unwrap().packed();
    let now = story.snapshot.at;
    story.learned = Learned::default();
    story.learned.take_over(id, packed, now, now);
    let changes = live(&mut story, 9 * HOUR - 3);
    assert!(
        matches!(changes[0].1.reason, Reason::PeakAhead { .. }),
        "{changes:?}"
    );
}

#[test]
fn nine_stays_nine_where_the_clocks_are_changed() {
    let mut story = story();
    // On Sunday, 2027-03-28, the hour from 02:00 to 03:00 is skipped.
    let wednesday: jiff::Timestamp = "2027-03-17T07:00:00Z".parse().unwrap();
    let until = Moment::from_millis(wednesday.as_millisecond());
    story.snapshot = later(story.snapshot.clone(), until.since(NOW));
    days(&mut story, 11);
    let monday = story.settings.zone.second_of_week(story.snapshot.at) / DAY;
    assert_eq!(monday, 0, "the day after");
    let changes = live(&mut story, 9 * HOUR - 3);
    assert!(
        matches!(changes[0].1.reason, Reason::PeakAhead { .. }),
        "{changes:?}"
    );
}
