//! Tests of the files: damaged, swapped and repaired ones, and the number of bytes that are written.

use std::os::unix::fs::FileExt;
use std::path::Path;

use rusqlite::Connection;

use super::*;
use crate::meter::{Charge, Segment};
use crate::store::DAY;

fn guest(number: u32) -> Guest {
    Guest {
        vmid: id(number),
        kind: GuestKind::Qemu,
        uuid: Some(format!("4c4c4544-0000-2010-8020-{number:012}")),
        uid: None,
        name: format!("server-{number}"),
    }
}

fn minute(t: i64, vms: u32) -> Batch {
    let row = |vm: u32| {
        // Values of the usual size: about 2 cores and 4 GiB.
        let of = |base: i64| Usage {
            seconds: 60,
            need: (base + t / 60 * 7919 % base + i64::from(vm)) * 60,
            busy: base,
            peak: base * 2,
            has: base * 3 * 60,
        };
        Row {
            cpu: of(1000),
            memory: of(4096),
            throttled: 0,
            limits: [Some(1000), Some(8000), Some(1024), Some(16_384)],
        }
    };
    Batch { t, rows: (101..101 + vms).map(|vm| (guest(vm), row(vm))).collect() }
}

fn page(now: i64, segments: Vec<Segment>) -> Page {
    Page { now: Moment::from_millis(now), zone: Zone::default(), segments, first: false }
}

/// A segment that begins at `t` milliseconds.
fn segment(vm: u32, t: i64, ms: i64) -> Segment {
    Segment {
        guest: guest(vm),
        plan: "default".to_owned(),
        labels: crate::meter::Labels::default(),
        t,
        steady: t,
        ms,
        charges: [2000, 4096].map(|has| Charge { ms, sum: ms * has }),
        open: true,
    }
}

/// The names of the damaged files in `directory`.
fn damaged(directory: &Path) -> Vec<String> {
    let files = fs::read_dir(directory).unwrap();
    let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name.contains(".damaged-")).collect()
}

#[tokio::test]
async fn a_damaged_database_is_renamed_and_reported_once_and_a_newer_one_is_not_changed() {
    let (_dir, path) = file();
    fs::write(&path, "this is no database, and long enough to be taken for one".repeat(100))
        .unwrap();
    let mut recorder = Recorder::start(path.clone()).unwrap();
    let mut events = Vec::new();
    for step in 0..60_000 {
        let (snapshot, plan) = decision(Duration::from_secs(step * 20), Some(1.0), None);
        events.extend(recorder.record_decision(&snapshot, &plan, LONGEST, MOST));
        tokio::time::sleep(Duration::from_millis(1)).await;
        if events.len() == 2 {
            break;
        }
    }
    // With paused time, the time limit of the stop cannot expire while it waits for the disk.
    tokio::time::pause();
    recorder.stop(Moment::from_millis(0), MOST, &Zone::default()).await;
    let [Err(why), Ok(())] = &events[..] else {
        panic!("{events:?}");
    };
    assert!(why.contains("renamed to") && why.contains("history.db.damaged"), "{why}");
    assert!(Reader::open(&path).is_ok());

    let db = rusqlite::Connection::open(&path).unwrap();
    db.pragma_update(None, "user_version", 99).unwrap();
    drop(db);
    let error = Store::open(&path, 0).unwrap_err();
    assert!(!error.is_damage() && error.to_string().contains("newer version"), "{error}");
    assert!(matches!(Reader::open(&path), Err(HistoryError::Newer(_))));
}

#[test]
fn a_damaged_page_of_old_rows_is_found_when_the_agent_starts() {
    let (_dir, path) = file();
    let store = Store::open(&path, 0).unwrap();
    let query =
        "SELECT rootpage, page_size FROM sqlite_schema, pragma_page_size WHERE name = 'day'";
    let (page, size): (u32, u32) =
        (store.db).query_row(query, [], |row| Ok((row.get(0)?, row.get(1)?))).unwrap();
    drop(store);
    let file = fs::OpenOptions::new().write(true).open(&path).unwrap();
    let at = u64::from(page - 1) * u64::from(size);
    file.write_all_at(&[0xff; 100], at).unwrap();
    let error = Store::open(&path, 0).unwrap_err();
    assert!(error.is_damage(), "{error}");
}

#[test]
fn minutes_are_written_together_unless_a_program_reads_them() {
    let dir = tempfile::tempdir().unwrap();
    let mut writer = Writer::new(dir.path().join(FILE));
    writer.minutes.push_back(minute(0, 1));
    assert!(writer.is_due(), "the VM is new");
    writer.write(MOST).unwrap();
    writer.minutes.push_back(minute(3600, 1));
    assert!(!writer.is_due());
    writer.last_read.mark_read(Moment::from_minute(59));
    assert!(writer.is_due());
    writer.minutes.push_back(minute(7200, 1));
    assert!(!writer.is_due(), "the program has stopped");
    (3..6).for_each(|n| writer.minutes.push_back(minute(n * 3600, 1)));
    assert!(writer.is_due());
}

#[test]
fn a_damaged_history_leaves_the_ledger_as_it_is() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(FILE);
    let mut writer = Writer::new(path.clone());
    writer.minutes.push_back(minute(0, 1));
    writer.page = Some(page(1000, vec![segment(101, 0, 1000)]));
    writer.write(MOST).unwrap();
    drop(writer);
    let mut writer = Writer::new(path.clone());
    fs::write(&path, "no database".repeat(1000)).unwrap();
    writer.minutes.push_back(minute(60, 1));
    writer.page = Some(page(2000, vec![segment(101, 0, 2000)]));
    let error = writer.write(MOST).unwrap_err();
    let names = damaged(dir.path());
    assert_eq!(names.len(), 1);
    assert!(error.contains(&names[0]), "{error}");
    let ledger = Connection::open(dir.path().join(LEDGER_FILE)).unwrap();
    let sum = ledger.query_row("SELECT sum(ms) FROM ledger", [], |row| row.get(0));
    assert_eq!(sum, Ok(2000));
    writer.write(MOST).unwrap();
    assert!(writer.minutes.is_empty(), "the new database has the minute");
}

#[test]
fn a_copy_without_its_version_is_used_and_one_without_its_tables_is_damaged() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(FILE);
    let mut store = Store::open(&path, 0).unwrap();
    store.add(&[minute(0, 1)], MOST).unwrap();
    // A copy by `sqlite3 OLD .dump | sqlite3 NEW` has no version.
    store.db.pragma_update(None, "user_version", 0).unwrap();
    drop(store);
    let mut store = Store::open(&path, 60).unwrap();
    store.add(&[minute(60, 1)], MOST).unwrap();
    let rows = (Reader::open(&path).unwrap()).rows(id(101), 0, 0, 120);
    assert_eq!(rows.unwrap().len(), 2);
    store.db.execute_batch("DROP TABLE hour").unwrap();
    drop(store);
    let error = Store::open(&path, 120).unwrap_err();
    assert!(error.is_damage(), "{error}");
}

/// The number of bytes that this thread has written to files.
fn written() -> u64 {
    let io = fs::read_to_string("/proc/thread-self/io").unwrap();
    let line = io.lines().find_map(|line| line.strip_prefix("wchar: "));
    line.unwrap().parse().unwrap()
}

#[test]
fn a_hundred_vms_cost_at_most_30_mb_of_writes_a_day() {
    const VMS: u32 = 100;
    const DAY_MS: i64 = DAY * 1000;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(FILE);
    let (begin, vms) = (20_000 * DAY, 101..101 + VMS);
    let begin_ms = begin * 1000;
    // Two months of the ledger are there already.
    let mut ledger = Store::open_ledger(&path.with_file_name(LEDGER_FILE)).unwrap();
    let past = (1..=60).flat_map(|day| {
        let t = begin_ms - day * DAY_MS;
        vms.clone().map(move |vm| segment(vm, t, DAY_MS))
    });
    ledger.charge(&page(begin_ms, past.collect())).unwrap();
    drop(ledger);

    // Six hours, as the agent records them, and the minute after them.
    let (entries, inbox) = channel();
    for at in 0..=360 {
        let now = begin_ms + at * 60_000;
        if at % 5 == 0 {
            let segments = vms.clone().map(|vm| segment(vm, begin_ms, at * 60_000));
            let page = page(now, segments.collect());
            entries.send(Entry::Page(page)).unwrap();
        }
        let batch = minute(begin + at * 60, VMS);
        entries.send(Entry::Minute(batch, MOST)).unwrap();
    }
    drop(entries);
    let (reports, received) = channel();
    let before = written();
    let mut writer = Writer::new(path);
    writer.write_all(&inbox, &reports);
    drop(writer);
    let a_day = (written() - before) * 4 / 1_000_000;
    assert!(received.try_recv().is_err(), "all was written");
    println!("{a_day} MB a day");
    // Their learned state adds 20 MB (`daemon::store`).
    assert!((5..=30).contains(&a_day), "{a_day} MB");
}

#[test]
fn a_request_for_samples_ends_after_the_waiting_minutes_are_written() {
    let (_dir, path) = file();
    let mut writer = Writer::new(path.clone());
    writer.last_read.mark_read(Moment::from_minute(60));
    writer.minutes.push_back(minute(3600, 1));
    let ((entries, inbox), (reports, _news), (done, written)) = (channel(), channel(), channel());
    std::thread::scope(|scope| {
        scope.spawn(move || writer.write_all(&inbox, &reports));
        entries.send(Entry::Request(done)).unwrap();
        assert!(written.recv().is_err());
        assert!(path.exists());
        drop(entries);
    });
}
