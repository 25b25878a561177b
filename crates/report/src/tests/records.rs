//! What the records of Proxmox VE prove: for which guest, and at which resolution.

use super::*;
use crate::past::Tenure;
use vm_autoscale_pve::rrd::CpuRecord;

/// Half hours of a guest with `cpus`, from one quarter of an hour to another.
fn records(quarters: std::ops::Range<u32>, cpus: f64) -> Vec<CpuRecord> {
    Vec::from_iter(quarters.step_by(2).map(|index| CpuRecord {
        from: quarter(index),
        to: quarter(index + 2),
        runs: true,
        mean: 1.0,
        peak: 2.0,
        cpus,
        memory_peak: None,
    }))
}

#[test]
fn the_records_end_at_a_trace_of_another_guest() {
    let stopped = records(40..60, 4.0).into_iter();
    let stopped = Vec::from_iter(stopped.map(|it| CpuRecord { runs: false, ..it }));
    let around =
        |middle: Vec<CpuRecord>| [records(0..40, 4.0), middle, records(60..100, 4.0)].concat();
    let resized = |from| [records(0..40, 2.0), records(from..100, 4.0)].concat();
    for (what, all, [earliest, proven], begin) in [
        ("a stopped guest", around(stopped), [0, 100], Some(0)),
        ("a reboot of the node", around(records(42..60, 4.0)), [0, 100], Some(0)),
        ("hours without a guest", around(Vec::new()), [0, 100], Some(60)),
        ("samples from before the gap", around(Vec::new()), [0, 30], Some(0)),
        ("more cores", resized(40), [0, 100], Some(0)),
        ("other cores after a gap", resized(42), [0, 100], Some(42)),
        ("a known creation", records(0..100, 4.0), [71, 100], Some(72)),
        ("a gap until now", records(0..40, 4.0), [0, 100], None),
    ] {
        let [earliest, proven] = [earliest, proven].map(quarter);
        let own = Tenure { earliest, proven }.own(&all, quarter(100));
        assert_eq!(own.first().map(|it| it.from), begin.map(quarter), "{what}");
    }
}

#[test]
fn half_days_hide_no_nightly_shortage_and_make_none_of_one_night() {
    let verdict = |is_nightly: bool| {
        let mut case = case(PLAIN, 0.4, 5000);
        let mut last_day = case.cpu.split_off(6 * 96);
        for span in &mut last_day[4..8] {
            (span.mean, span.peak) = (4.0, 4.0);
        }
        let half_day = |index: u32| {
            let (mean, peak) =
                if is_nightly && index.is_multiple_of(2) { (0.7, 4.0) } else { (0.4, 0.4) };
            NeedSpan { from: quarter(48 * index), length: QUARTER * 48, mean, peak, has: 4.0 }
        };
        case.cpu = (0..12).map(half_day).chain(last_day).collect();
        case.assess().cpu.verdict
    };
    assert_eq!([true, false].map(verdict), [Starved, Fits]);
}
