//! What pressure events, and the changes of `rightsize`, do to a verdict.

use super::*;
use crate::words;
use vm_autoscale_model::Resource;
use vm_autoscale_model::report::PressureKind::{
    self, AtLimit, CacheMisses, Full, OomKill, Pressure,
};
use vm_autoscale_model::report::Resized;
use vm_autoscale_present::rightsize_problem;

pub(super) fn pressure_event(
    kind: PressureKind,
    days_ago: u32,
    size: f64,
    lasts: bool,
) -> PressureEvent {
    let last = quarter(WEEK) - QUARTER * 96 * days_ago;
    PressureEvent { kind, last, size, lasts }
}

#[test]
fn each_pressure_event_starves_while_it_lasts_and_then_forbids_its_size() {
    for kind in [OomKill, Pressure, Full, CacheMisses, AtLimit] {
        let mut case = case(PLAIN, 1.5, 1000);
        case.reading.memory_need = Ok(Mib(4200));
        case.pressure_events = vec![pressure_event(kind, 0, 8192.0, true)];
        let guest = case.assess();
        assert_eq!(guest.verdict, Starved, "{kind:?}");
        assert_eq!(guest.memory.advised, Some(11_776.0), "{kind:?}");
        assert_eq!(guest.memory.grow_to.is_some(), kind != CacheMisses);

        case.pressure_events = vec![pressure_event(kind, 20, 8192.0, false)];
        let memory = case.assess().memory;
        assert!(memory.verdict == Fits && memory.size >= Some(8192.0), "{kind:?}");
        assert!(kind == OomKill || memory.no_advice == Some(NoAdvice::WasUnderPressure));

        case.reading.memory_need = Ok(Mib(1000));
        case.pressure_events = vec![pressure_event(kind, 20, 3584.0, false)];
        assert_eq!(case.assess().memory.advised, Some(5120.0), "{kind:?}");
    }
}

#[test]
fn a_guest_that_needs_far_less_than_it_has_gets_no_more_memory_and_no_cut() {
    for (kind, verdict) in [(CacheMisses, Fits), (Pressure, Starved)] {
        let mut case = case(PLAIN, 1.5, 1000);
        case.pressure_events = vec![pressure_event(kind, 0, 8192.0, true)];
        let memory = case.assess().memory;
        assert_eq!((memory.verdict, memory.size), (verdict, Some(8192.0)));
        assert_eq!(case.commands(), [""; 0]);
    }
}

#[test]
fn a_kill_that_only_the_kernel_has_counted_forbids_a_cut_and_asks_for_no_more() {
    let mut case = case(PLAIN, 1.5, 1000);
    case.reading.kills = 2;
    let memory = case.assess().memory;
    assert_eq!((memory.verdict, memory.size, memory.advised), (Fits, Some(8192.0), None));
    assert!(words::no_advice(Resource::Memory, &memory).unwrap().contains("2 OOM kills"));

    case.pressure_events = vec![pressure_event(OomKill, 20, 2048.0, false)];
    assert_eq!(case.assess().memory.advised, Some(4096.0), "the agent knows the size of that time");
}

#[test]
fn a_present_reading_shows_its_pressure_events_without_the_agent() {
    let changes: [fn(&mut GuestReading); 3] = [
        |reading| reading.out_of_memory = true,
        |reading| reading.pressure = true,
        |reading| reading.cache_misses = Some(Mib(80)),
    ];
    for change in changes {
        let mut case = case(PLAIN, 1.5, 5000);
        change(&mut case.reading);
        assert_eq!(case.assess().verdict, Starved);
    }
}

#[test]
fn a_shortage_ends_with_a_larger_size_and_a_kill_begins_the_week_again() {
    let mut case = case(PLAIN, 1.5, 1000);
    case.pressure_events = vec![pressure_event(OomKill, 0, 2048.0, true)];
    let memory = case.assess().memory;
    assert_eq!((memory.verdict, memory.advised), (Oversized, None));
    assert_eq!(memory.holds_from, Some(quarter(2 * WEEK)));
}

#[test]
fn kills_on_three_days_of_a_week_are_starvation() {
    let mut case = case(CONTAINER, 0.5, 1000);
    case.pressure_events = [1, 2].map(|day| pressure_event(OomKill, day, 8192.0, false)).to_vec();
    assert_eq!(case.assess().verdict, Fits);
    case.pressure_events.push(pressure_event(OomKill, 5, 8192.0, false));
    assert_eq!(case.assess().verdict, Starved);
}

#[test]
fn a_container_that_swaps_beyond_its_memory_is_starved() {
    assert_eq!(case(CONTAINER, 0.5, 8600).assess().verdict, Starved);
}

#[test]
fn a_vm_is_full_at_the_memory_that_auto_ballooning_leaves_it() {
    let mut case = case(&format!("{PLAIN}balloon: 2048\n"), 1.5, 2030);
    case.reading.memory = Some(Mib(2048));
    let memory = case.assess().memory;
    assert_eq!(
        (memory.verdict, memory.size, memory.no_advice),
        (Starved, Some(8192.0), Some(NoAdvice::HeldBelow))
    );
}

#[test]
fn a_peak_of_memory_counts_within_the_first_minutes() {
    let mut case = case(PLAIN, 0.5, 400);
    case.memory.drain(..case.memory.len() - 1);
    case.memory[0].length /= 5;
    case.memory[0].peak = 3600.0;
    assert_eq!(case.assess().memory.peak, Some(3600.0));
}

#[test]
fn the_recorded_peak_of_a_container_is_a_floor() {
    let mut case = case(CONTAINER, 0.5, 400);
    assert_eq!(case.assess().memory.least, Some(640.0));
    case.recorded_peak = Some(6144.0);
    assert_eq!(case.assess().memory.least, Some(8704.0));
}

#[test]
fn a_larger_size_for_a_guest_without_page_cache_names_zfs() {
    let names_zfs = |mib| {
        let mut case = case(PLAIN, 1.5, mib);
        case.reading.may_be_cache = true;
        let reasons = words::reasons(Resource::Memory, &case.assess().memory);
        reasons.concat().contains("ZFS")
    };
    assert_eq!([8000, 6000].map(names_zfs), [true, false]);
}

#[test]
fn a_pending_size_is_not_advised_again_and_a_starved_guest_gets_the_undo() {
    let cut = |from, to, pending| {
        Some(Rightsized {
            at: quarter(WEEK),
            cpu: None,
            memory: Some(Resized { from, to, pending }),
        })
    };
    let mut waits = case(PLAIN, 1.5, 1000);
    waits.rightsized = cut(8192.0, 4096.0, true);
    assert_eq!(waits.assess().memory.no_advice, Some(NoAdvice::Pending));
    assert_eq!(rightsize_problem(&waits.assess(), quarter(WEEK)), None);
    waits.memory[9].peak = 4000.0;
    assert_eq!(waits.assess().memory.advised, Some(5632.0), "the peak has risen");

    assert_eq!(waits.commands()[0], "rightsize 101 --undo");
    waits.memory[9].peak = 5000.0;
    let guest = waits.assess();
    assert_eq!((guest.verdict, guest.memory.advised), (Fits, Some(8192.0)));
    let problem = rightsize_problem(&guest, quarter(9 * WEEK)).unwrap();
    assert!(problem.contains("after its next start"), "{problem}");

    let mut starved = case(PLAIN, 1.5, 8100);
    starved.rightsized = cut(16_384.0, 8192.0, false);
    assert_eq!(starved.commands()[0], "rightsize 101 --undo");
    let problem = |days: u32| rightsize_problem(&starved.assess(), quarter(WEEK + 96 * days));
    assert_eq!(
        problem(30).unwrap(),
        "the VM is starved of memory, and `rightsize` reduced it from 16 GiB to 8 GiB; \
         run `vm-autoscale rightsize 101 --undo` to restore the previous size"
    );
    assert_eq!(problem(32), None);
}
