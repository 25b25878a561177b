//! Tests from a decision to a query, and of a damaged or unwritable database.

mod files;
mod ledger;
mod rollups;

use std::fs;
use std::path::{Path, PathBuf};

use proptest::prelude::*;

use super::*;
use crate::store::{LEVELS, Store};
use crate::usage::{Row, Usage};
use crate::{FILE, HistoryError, LEDGER_FILE, Reader};
use vm_autoscale_fixture::{NOW, node, vm};
use vm_autoscale_host::clock;
use vm_autoscale_model::{
    Allow, ContainerView, GuestKind, Reading, Reason, Resource, Source, Verdict, VmName,
};

const MOST: Mib = Mib(512);
const LONGEST: Duration = Duration::from_secs(30);

fn file() -> (tempfile::TempDir, PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(FILE);
    (dir, path)
}

fn id(vm: u32) -> VmId {
    vm.try_into().unwrap()
}

/// A decision at `NOW + after`, with the need of VM 101 in cores and MiB; `None` means unknown.
fn decision(after: Duration, cpu: Option<f64>, memory: Option<f64>) -> (Snapshot, Plan) {
    let mut snapshot = node([vm(101)]);
    snapshot.at = NOW + after;
    let verdict = |resource: Resource, need: Option<f64>, has: f64| {
        let known = |value| Reading::known(resource.amount(value), snapshot.at, Source::Cgroup);
        Verdict {
            vm: id(101),
            name: vm_autoscale_model::VmName::new("web"),
            resource,
            need: need.map_or(Reading::unknown("it does not run"), known),
            allocation: known(has),
            method: None,
            min: None,
            max: None,
            wanted: None,
            target: None,
            recommended: None,
            reason: Reason::Fits,
            misses_own_size: false,
            is_starved: false,
            has_inferred_kill: false,
            leaves_vcpus_offline: false,
            keeps_vcpus: false,
            small_cache: None,
            bounds: Vec::new(),
            outlook: None,
            peaks: Vec::new(),
            windows: Vec::new(),
            allow: Allow::default(),
        }
    };
    let plan = Plan {
        live: Default::default(),
        watched: Default::default(),
        gaps: Default::default(),
        upkeep: Default::default(),
        safeguards: Default::default(),

        recommended: Vec::new(),
        full: None,
        memory_committed: Mib::ZERO,
        account: Ok(Default::default()),
        capacity: None,
        at: snapshot.at,
        changes: Vec::new(),
        urgent: std::collections::BTreeSet::new(),
        by_hand: Vec::new(),
        questions: Vec::new(),
        verdicts: vec![verdict(Resource::Cpu, cpu, 4.0), verdict(Resource::Memory, memory, 4096.0)],
    };
    (snapshot, plan)
}

/// Records decisions: seconds after `NOW`, and the need of VM 101 in cores and MiB.
async fn record(
    path: &std::path::Path,
    decisions: impl Iterator<Item = (u64, Option<f64>, Option<f64>)>,
) {
    let mut recorder = Recorder::start(path.to_owned()).unwrap();
    for (after, cpu, memory) in decisions {
        let (snapshot, plan) = decision(Duration::from_secs(after), cpu, memory);
        assert_eq!(recorder.record_decision(&snapshot, &plan, LONGEST, MOST), None);
    }
    recorder.stop(Moment::from_millis(0), MOST, &Zone::default()).await;
    assert_eq!(recorder.dropped(), 0);
}

#[tokio::test(start_paused = true)]
async fn minutes_have_means_and_peaks_and_unmeasured_time_is_an_interruption() {
    let (_dir, path) = file();
    // Two minutes with one burst, two minutes without a decision, and one minute with an unknown memory need.
    let first = (0..=12).map(|i| (i * 10, Some(if i == 3 { 3.0 } else { 1.0 }), Some(2048.0)));
    let later = (0..=6).map(|i| (240 + i * 10, Some(2.0), None));
    record(&path, first.chain(later)).await;
    let reader = Reader::open(&path).unwrap();
    let to = NOW + Duration::from_secs(300);
    let series = reader.series(id(101), NOW, to, Some(Duration::from_secs(60))).unwrap();
    let close = |got: &[Option<f64>], expected: &[Option<f64>]| {
        assert_eq!(got.len(), expected.len(), "{got:?}");
        for (got, expected) in got.iter().zip(expected) {
            let difference = got.unwrap_or(-1.0) - expected.unwrap_or(-1.0);
            assert!(difference.abs() < 0.01, "{got:?} {expected:?}");
        }
    };
    close(&series.cpu.need, &[Some(1.333), Some(1.0), None, None, Some(2.0)]);
    close(&series.cpu.peak, &[Some(3.0), Some(1.0), None, None, Some(2.0)]);
    assert_eq!(series.cpu.unknown, [0, 0, 60, 60, 0]);
    close(&series.memory.need, &[Some(2048.0), Some(2048.0), None, None, None]);
    assert_eq!(series.memory.unknown, [0, 0, 60, 60, 60]);
    close(&series.cpu.has, &[Some(4.0), Some(4.0), None, None, Some(4.0)]);
}

#[tokio::test(start_paused = true)]
async fn after_a_restart_or_with_a_clock_set_back_samples_are_added_to_the_same_minute() {
    let (_dir, path) = file();
    record(&path, (0..=2).map(|i| (i * 10, Some(1.0), None))).await;
    record(&path, (4..=6).map(|i| (i * 10, Some(3.0), None))).await;
    let minute = || {
        let reader = Reader::open(&path).unwrap();
        let to = NOW + Duration::from_secs(60);
        let series = reader.series(id(101), NOW, to, Some(Duration::from_secs(60))).unwrap();
        (series.cpu.need[0], series.cpu.unknown[0])
    };
    assert_eq!(minute(), (Some(2.0), 20));
    // After an hour, the clock is set back by an hour.
    record(&path, [3600, 3610, 0, 10].map(|at| (at, Some(1.0), None)).into_iter()).await;
    assert_eq!(minute(), (Some(1.8), 10));
}

#[tokio::test(start_paused = true)]
async fn only_the_vms_of_this_node_are_recorded_and_a_container_stays_one() {
    let (_dir, path) = file();
    let mut recorder = Recorder::start(path.clone()).unwrap();
    for step in 0..=6 {
        let (mut snapshot, mut plan) = decision(Duration::from_secs(step * 10), Some(1.0), None);
        for (number, node) in [(102, "pve2"), (200, "pve1")] {
            let mut other = vm(number);
            other.owner = node.parse().unwrap();
            other.container = Some(ContainerView::default());
            snapshot.vms.insert(other.id, other);
            let verdicts = plan.verdicts[..2].to_vec();
            let verdicts =
                verdicts.into_iter().map(|verdict| Verdict { vm: id(number), ..verdict });
            plan.verdicts.extend(verdicts);
        }
        recorder.record_decision(&snapshot, &plan, LONGEST, MOST);
    }
    recorder.stop(NOW, MOST, &Zone::default()).await;
    let reader = Reader::open(&path).unwrap();
    let kind = |vm| reader.trends(id(vm), &[], NOW).map(|trends| trends.kind);
    assert_eq!(kind(101).unwrap(), GuestKind::Qemu);
    assert_eq!(kind(200).unwrap(), GuestKind::Lxc);
    assert!(matches!(kind(102), Err(HistoryError::NoSamples(_))));
    let new = reader.trend_samples(id(102), Some(GuestKind::Lxc), NOW).unwrap();
    let new = new.trends(id(102), &[], NOW);
    assert!(new.kind == GuestKind::Lxc && new.months.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_query_over_thousands_of_years_is_refused() {
    let (_dir, path) = file();
    record(&path, (0..=6).map(|i| (i * 10, Some(1.0), None))).await;
    let reader = Reader::open(&path).unwrap();
    let begin: jiff::Timestamp = "-009998-01-01T00:00:00Z".parse().unwrap();
    for begin in [begin.as_millisecond(), i64::MIN] {
        let series = reader.series(id(101), Moment::from_millis(begin), NOW, None);
        assert!(matches!(series, Err(HistoryError::Query(_))));
    }
    let step = Some(Duration::from_secs(9_223_372_036_854_720_000));
    let series = reader.series(id(101), Moment::from_millis(-60_000), NOW, step);
    assert!(matches!(series, Err(HistoryError::Query(_))));
}

#[test]
fn another_vm_with_the_same_number_has_its_own_history() {
    let (_dir, path) = file();
    let mut store = Store::open(&path, 0).unwrap();
    let guest = |uuid: Option<&str>| Guest {
        vmid: id(101),
        kind: GuestKind::Qemu,
        uuid: uuid.map(str::to_owned),
        uid: None,
        name: "web".to_owned(),
    };
    let mut minute = 0;
    let mut needs = |uuid, need| {
        minute += 60;
        let rows = vec![(guest(uuid), usage(need))];
        store.add(&[Batch { t: minute, rows }], MOST).unwrap();
        let rows = Reader::open(&path).unwrap().rows(id(101), 0, 0, 6000).unwrap();
        rows.len()
    };
    assert_eq!(needs(None, 1000), 1);
    assert_eq!(needs(Some("a"), 1000), 2, "the same VM, whose uuid is known now");
    assert_eq!(needs(Some("b"), 1000), 1, "another VM");
    assert_eq!(needs(None, 1000), 2);
    // The daily peaks of a VM are not those of an earlier one.
    let reader = Reader::open(&path).unwrap();
    let peaks = |uuid| reader.peaks(&guest(uuid), Resource::Cpu, Moment::from_millis(900_000));
    assert_eq!(peaks(Some("b")).unwrap().len(), 1);
    assert!(matches!(peaks(Some("c")), Err(HistoryError::NoSamples(_))));
}

#[test]
fn a_minute_from_a_clock_that_was_ahead_does_not_change_the_others() {
    let (_dir, path) = file();
    let now = clock::now().as_millis().div_euclid(MINUTE_MS) * 60;
    let mut store = Store::open(&path, now).unwrap();
    let guest =
        Guest { vmid: id(101), kind: GuestKind::Qemu, uuid: None, uid: None, name: String::new() };
    let a_year_ahead = now + 365 * 86_400;
    for t in [a_year_ahead, now - 120, now - 60, now] {
        let rows = vec![(guest.clone(), usage(1000))];
        store.add(&[Batch { t, rows }], MOST).unwrap();
    }
    let at = |t: i64| Moment::from_millis(t * 1000);
    let reader = Reader::open(&path).unwrap();
    let minutes = reader.series(id(101), at(now - 120), at(now), Some(Duration::from_secs(60)));
    assert_eq!(minutes.unwrap().cpu.need, [Some(1.0); 2]);
    let present = LEVELS[1].start(now);
    let query = "SELECT count(*) FROM quarter WHERE t = ?1";
    let rolled_up: i64 = (store.db).query_row(query, [present], |row| row.get(0)).unwrap();
    assert_eq!(rolled_up, 0, "the present quarter has not ended");
}

fn usage(need: i64) -> Row {
    let cpu = Usage { seconds: 60, need: need * 60, busy: need, peak: need + 5, has: 4000 * 60 };
    Row {
        cpu,
        memory: if need % 3 == 0 { Usage::default() } else { cpu },
        throttled: need % 7,
        limits: [None; 4],
    }
}

#[test]
fn the_limits_of_each_time_are_known_and_an_older_file_gets_them_from_now_on() {
    let (_dir, path) = file();
    let mut store = Store::open(&path, 0).unwrap();
    let guest =
        Guest { vmid: id(101), kind: GuestKind::Qemu, uuid: None, uid: None, name: String::new() };
    let add = |store: &mut Store, t: i64, limits| {
        let row = Row { limits, ..usage(1000) };
        let rows = vec![(guest.clone(), row)];
        store.add(&[Batch { t, rows }], MOST).unwrap();
    };
    let maximums = |step: u64| {
        let [from, to] = [0, 360_000].map(Moment::from_millis);
        let step = Some(Duration::from_secs(step));
        let series = Reader::open(&path).unwrap().series(id(101), from, to, step);
        series.unwrap().cpu.max
    };
    add(&mut store, 0, [None, Some(4000), None, None]);
    store.db.execute_batch("DROP TABLE limits; PRAGMA user_version = 1").unwrap();
    drop(store);
    assert_eq!(maximums(60), [None; 6], "a reader converts the file");
    let mut store = Store::open(&path, 60).unwrap();
    add(&mut store, 60, [None, Some(4000), None, None]);
    // The VM does not run.
    add(&mut store, 120, [None; 4]);
    add(&mut store, 180, [Some(1000), Some(8000), None, None]);
    add(&mut store, 240, [Some(1000), Some(8000), None, None]);
    let [four, eight] = [4.0, 8.0].map(Some);
    assert_eq!(maximums(60), [None, four, four, eight, eight, None]);
    assert_eq!(maximums(900), [eight]);
    let rows = "SELECT count(*) FROM limits";
    let rows: i64 = store.db.query_row(rows, [], |row| row.get(0)).unwrap();
    assert_eq!(rows, 2, "one for each change");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// Minutes have interruptions and are out of order, as after the clock was set. Each rollup is the sum of its minutes.
    #[test]
    fn rollups_equal_the_sums_of_the_minutes(
        steps in proptest::collection::vec((-90i64..120, 0i64..9000, 101u32..104), 1..150)
    ) {
        let (_dir, path) = file();
        let mut store = Store::open(&path, 0).unwrap();
        let mut model: BTreeMap<(u32, i64), Vec<Row>> = BTreeMap::new();
        let begin = 20_000 * 86_400;
        let mut add = |t: i64, need: i64, vmid: u32| {
            let guest = Guest { vmid: id(vmid), kind: GuestKind::Qemu, uuid: None, uid: None, name: String::new() };
            store.add(&[Batch { t, rows: vec![(guest, usage(need))] }], MOST).unwrap();
            model.entry((vmid, t)).or_default().push(usage(need));
        };
        let (mut t, mut newest) = (begin, begin);
        for (step, need, vmid) in steps {
            // At most an hour and a half back, and within the two days for which minutes are kept.
            t = (t + step * 60).max(newest - 90 * 60).clamp(begin, begin + 47 * 3600);
            newest = newest.max(t);
            add(t, need, vmid);
        }
        // In the end the clock is right again.
        add(newest + 60, 0, 101);
        drop(store);
        let reader = Reader::open(&path).unwrap();
        for vmid in 101..104 {
            let minutes: Vec<(i64, Row)> = model
                .range((vmid, 0)..(vmid + 1, 0))
                .map(|((_, t), rows)| (*t, Row::join(rows)))
                .collect();
            if minutes.is_empty() { continue }
            for (index, level) in LEVELS.iter().enumerate() {
                let mut spans: BTreeMap<i64, Vec<Row>> = BTreeMap::new();
                for (t, row) in reader.rows(id(vmid), index, 0, i64::from(u32::MAX)).unwrap() {
                    spans.entry(level.start(t)).or_default().push(row);
                }
                let mut expected: BTreeMap<i64, Vec<Row>> = BTreeMap::new();
                for (t, row) in &minutes {
                    expected.entry(level.start(*t)).or_default().push(*row);
                }
                let sums = |spans: BTreeMap<i64, Vec<Row>>| -> Vec<_> {
                    let sum = |(t, rows): (i64, Vec<Row>)| {
                        let Row { cpu, memory, throttled, .. } = Row::join(&rows);
                        let of = |usage: Usage| (usage.seconds, usage.need, usage.peak, usage.has);
                        (t, of(cpu), of(memory), throttled)
                    };
                    spans.into_iter().map(sum).collect()
                };
                prop_assert_eq!(sums(spans), sums(expected), "{}", level.table);
            }
        }
    }
}
