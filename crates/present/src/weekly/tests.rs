//! Tests of the figures of a node, and of their sum.

use serde_json::{Value, json};

use super::*;
use std::collections::BTreeSet;
use std::time::Duration;
use vm_autoscale_model::report::{
    GuestNeed, NeedReport, NoAdvice, PressureEvent, ResourceNeed, SizeVerdict,
};
use vm_autoscale_model::weekly::*;
use vm_autoscale_model::{
    Amount, Change, ChangeResult, Cores, Event, EventKind, GuestKind, Method, Moment, Outcome,
    Reading, Reason, Stored, VmName, VmRef,
};

const NOW: Moment = Moment::from_millis(1_795_515_610_000);
const DAY: Duration = Duration::from_secs(86_400);

fn id(vm: u32) -> VmId {
    vm.try_into().unwrap()
}

/// A VM of 4 GiB that fits, after `change`.
fn guest(vm: u32, change: impl FnOnce(&mut ResourceNeed)) -> GuestNeed {
    let mut memory =
        ResourceNeed { verdict: SizeVerdict::Fits, has: Some(4096.0), ..ResourceNeed::default() };
    change(&mut memory);
    let guest = json!({
        "vmid": vm, "kind": GuestKind::Qemu, "name": "web", "node": "pve1", "pool": Value::Null, "tags": [],
        "managed": false, "verdict": memory.verdict, "cpu": ResourceNeed::default(), "memory": memory,
        "freed_mib": Mib(1024), "freed_live_mib": Mib(0), "pending": [], "next": [],
    });
    serde_json::from_value(guest).unwrap()
}

fn starved(vm: u32) -> GuestNeed {
    guest(vm, |memory| {
        (memory.verdict, memory.grow_to) = (SizeVerdict::Starved, Some(6144.0));
    })
}

fn part(node: &str, guests: Vec<GuestNeed>, events: &[Event]) -> NodeWeek {
    let report = NeedReport::new(NOW, node.parse().unwrap(), guests);
    NodeWeek::new(node.parse().unwrap(), NOW, Some(&report), events)
}

fn described(week: &Week) -> Vec<u32> {
    (week.newly_starved.iter().map(|it| it.guest.vmid.get())).collect()
}

#[test]
fn a_guest_is_newly_starved_once_and_on_one_node() {
    let known = BTreeSet::from([id(101), id(109)]);
    let parts = vec![
        part("pve1", vec![starved(101), starved(102)], &[]).shortened(&known),
        part("pve2", vec![starved(102), guest(109, |_| ())], &[]),
    ];
    let (week, now_starved) = Week::join(NOW, parts, &known);
    assert_eq!(described(&week), [102]);
    assert_eq!(week.still_starved, [id(101)]);
    assert_eq!(now_starved, [id(101), id(102)].into());
    assert_eq!(week.newly_starved[0].next, "vm-autoscale manage 102 --max-memory 6GiB --prepare");
}

#[test]
fn a_shortage_that_is_over_counts_for_a_week_unless_the_guest_has_grown() {
    let killed = |vm, days, size| {
        guest(vm, |memory| {
            memory.pressure_events = vec![PressureEvent {
                kind: PressureKind::OomKill,
                last: NOW - DAY * days,
                size,
                lasts: false,
            }];
        })
    };
    let guests = vec![killed(101, 3, 3900.0), killed(102, 8, 4096.0), killed(103, 3, 2048.0)];
    let (week, now_starved) = Week::join(NOW, vec![part("pve1", guests, &[])], &BTreeSet::new());
    assert_eq!(described(&week), [101]);
    assert_eq!(week.newly_starved[0].until, Some(NOW - DAY * 3));
    assert!(now_starved.is_empty(), "another kill is news again");
}

#[test]
fn only_advised_sizes_count_as_memory_to_free() {
    let guests = vec![
        guest(101, |memory| memory.advised = Some(1024.0)),
        guest(102, |memory| memory.advised = Some(8192.0)),
        guest(103, |memory| memory.no_advice = Some(NoAdvice::TooEarly)),
        guest(104, |memory| memory.no_advice = Some(NoAdvice::Pending)),
    ];
    let memory = part("pve1", guests, &[]).memory;
    assert_eq!((memory.guests, memory.excess_mib), (1, Mib(3072)));
    assert_eq!((memory.freed_mib, memory.provisional_mib), (Mib(1024), Mib(1024)));
}

#[test]
fn only_scale_ups_for_a_need_that_took_effect_in_this_week_count() {
    let cores = |count| Amount::Cpu(Cores::whole(count));
    let change = |days: u32, to, reason: &Reason, outcome| {
        let (at, name) = (NOW - DAY * days, VmName::new("web"));
        let change = Change {
            vm: id(101),
            name: name.clone(),
            method: Method::Vcpus,
            from: cores(2),
            to: cores(to),
            reason: reason.clone(),
        };
        Event {
            at,
            node: "pve1".parse().unwrap(),
            vm: Some(VmRef { id: id(101), name, tags: Vec::new(), kind: GuestKind::Qemu }),
            kind: EventKind::Changed(Box::new(ChangeResult {
                change,
                outcome,
                now: Reading::unknown("not read"),
                at,
                took: Duration::ZERO,
            })),
        }
    };
    let need = Reason::Saturated { usage: cores(2) };
    let before_the_move = [
        change(8, 16, &need, Outcome::Applied),
        change(5, 6, &need, Outcome::Applied),
        change(4, 1, &need, Outcome::Applied),
        change(3, 8, &need, Outcome::Refused("no".to_owned().into())),
        change(3, 8, &Reason::JustStarted, Outcome::Applied),
    ];
    let parts = vec![
        part("pve1", vec![], &before_the_move),
        part("pve2", vec![], &[change(1, 4, &need, Outcome::Applied)]),
    ];
    let scale_ups = Week::join(NOW, parts, &BTreeSet::new()).0.scale_ups;
    assert_eq!((scale_ups.count, scale_ups.vmids.len()), (2, 1));
    assert_eq!((scale_ups.most[0].count, &scale_ups.most[0].up_to), (2, &vec![cores(6)]));
}

#[test]
fn the_figures_of_a_thousand_guests_are_small_and_lose_no_starved_one() {
    let guests = (100..1100).map(|vm| match vm % 2 {
        0 => starved(vm),
        _ => guest(vm, |memory| memory.advised = Some(1024.0)),
    });
    let part = part("pve1", guests.collect(), &[]).shortened(&BTreeSet::new());
    let text = part.encode().unwrap();
    assert!(text.len() < 6_000, "{} bytes", text.len());
    let (week, _) = Week::join(NOW, vec![NodeWeek::decode(text).unwrap()], &BTreeSet::new());
    assert_eq!(in_one_line(&week), "500 newly starved, 500 GiB to free");
    assert!(brief(&week,).len() <= 5, "{:?}", brief(&week,));
}

#[test]
fn a_list_that_leaves_guests_out_says_so() {
    let notes = |count: u32| {
        let guests = (100..100 + count).map(|vm| guest(vm, |memory| memory.advised = Some(1024.0)));
        let parts = vec![part("pve1", guests.collect(), &[])];
        let (week, _) = Week::join(NOW, parts, &BTreeSet::new());
        let sections = sections(&week, &jiff::tz::TimeZone::UTC.into());
        Vec::from_iter(sections.into_iter().flat_map(|section| section.notes))
    };
    assert!(notes(5).is_empty());
    assert_eq!(notes(8), ["The list shows the 5 of 8 guests that free the most."]);
}
