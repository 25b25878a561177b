//! Tests of the samples: every reader can read them after the agent has ended.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "what fails here fails the test")]

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Command as Process, Stdio};
use std::time::Duration;

use crate::support::{Daemon, Node, QUICK, Run, Vm, eventually, pause};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use rusqlite::{Connection, OpenFlags};
use serde_json::Value;
use vm_autoscale_history::{FILE, Recorder, Sample};
use vm_autoscale_host::clock;
use vm_autoscale_model::{Mib, Moment, Zone};

/// VM 101 has grown to four cores, and the agent has ended.
fn after_a_scale_up() -> Node {
    let vm = Vm::new(101).name("web").cores(8).vcpus(1).cpu(3.5);
    let node = Node::with([vm.set("smbios1", "uuid=00000000-0000-4000-8000-000000000001")]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    daemon.eventually("VM 101 has grown", has_grown);
    daemon.eventually("what it needs is seen", |state| {
        state["vms"][0]["cpu"]["need"].as_f64() >= Some(3.0)
    });
    // The history drops the fraction of a second before a full minute.
    crate::hand::decides(&daemon, 3);
    assert!(daemon.stop().success());
    node
}

fn state(daemon: &Daemon) -> Value {
    daemon.state().unwrap_or_default()
}

fn has_grown(state: &Value) -> bool {
    state["vms"][0]["cpu"]["last"]["outcome"] == "applied"
        && state["vms"][0]["cpu"]["allocation"].as_f64() >= Some(4.0)
}

#[test]
fn samples_last_changes_and_daily_peaks_outlive_the_agent() {
    let node = after_a_scale_up();
    let words = ["history", "--samples", "101", "--since", "10m", "--step", "1m"];
    let series =
        node.agent(words.into_iter().chain(["--output-format", "json"])).succeeded().json();
    let peaks = series["cpu"]["peak"].as_array().unwrap().iter().filter_map(Value::as_f64);
    assert!(peaks.fold(0.0, f64::max) >= 3.0, "{series}");
    assert_eq!(series["memory"]["unit"], "MiB");
    let text = node.agent(words).succeeded().stdout;
    // The minutes before the first sample are left out.
    let rows = text.lines().skip(1).collect::<Vec<_>>();
    assert!(text.contains("CPU need") && !rows.is_empty(), "{text}");
    assert!(!rows[0].contains('?'), "{text}");
    let trends = node.agent(["trends", "101"]).succeeded().stdout;
    assert!(trends.contains("unknown: this needs 14 days of data"), "{trends}");

    // Two weeks with a peak in each hour. The agent's learned state for these weeks is lost.
    let quarter = clock::now().as_millis() / 900_000 * 900;
    let past = "WITH RECURSIVE past(t) AS (SELECT ?1 - 14 * 86400 UNION ALL SELECT t + 900 FROM past WHERE t < ?1 - 900)
        INSERT OR REPLACE INTO quarter (guest, t, cpu_s, cpu, cpu_busy, cpu_peak, cpu_has)
        SELECT 1, t, 900, 900000, 1000, iif(t % 3600 = 0, 3000, 1000), 3600000 FROM past";
    let data = node.path("var/lib/vm-autoscale");
    let db = Connection::open(data.join(FILE)).unwrap();
    db.execute(past, [quarter]).unwrap();
    drop(db);
    fs::remove_file(data.join("memory.json")).unwrap();
    node.write_config(&format!("{QUICK}    cpu: {{predict: true}}\n"));

    let again = node.daemon();
    again.eventually("the agent has decided again", |state| state["agent"]["pid"] == again.pid());
    again.eventually("the daily peaks are known", |state| {
        state["vms"][0]["cpu"]["peaks"].is_array()
    });
    assert_eq!(state(&again)["vms"][0]["cpu"]["last"]["outcome"], "applied");
    assert!(again.stop().success());
}

#[test]
fn a_history_query_that_cannot_be_answered_fails_with_an_explanation() {
    let node = Node::with([Vm::new(101)]);
    let none = node.agent(["history", "--samples", "101"]);
    assert_eq!(none.code, Some(1));
    assert!(none.stderr.contains("history.db does not exist"), "{none:?}");
    let node = after_a_scale_up();
    let message_of = |words: &[&str]| {
        let run = node.agent(words);
        assert_eq!(run.code, Some(1), "{run:?}");
        run.stderr
    };
    let unknown = message_of(&["trends", "999"]);
    assert!(unknown.contains("there is no VM or container 999"), "{unknown}");
    let fine = message_of(&["history", "--samples", "101", "--since", "7d", "--step", "1m"]);
    assert!(fine.contains("1-minute values are kept for 2 days"), "{fine}");
    let long = message_of(&["history", "--samples", "101", "--since", "9999999999d"]);
    assert!(long.contains("more than 20000 steps"), "{long}");
    let odd = message_of(&["history", "--samples", "101", "--step", "90s"]);
    assert!(odd.contains("whole number of minutes"), "{odd}");
}

#[test]
fn backtest_takes_the_agents_own_samples_first() {
    let node = after_a_scale_up();
    let run = node.agent(["backtest", "--vm", "101"]).succeeded();
    let text = run.stdout.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(text.contains("from the agent's samples since 20"), "{text}");
    assert!(!text.contains("with page cache: the real need"), "{text}");

    // The next VM with this number has no samples.
    let uuid = "uuid=00000000-0000-4000-8000-000000000002";
    node.set_conf(101, "smbios1", Some(uuid));
    let run = node.agent(["backtest", "--vm", "101"]);
    assert!(run.stderr.contains("has no record"), "{run:?}");
}

#[test]
fn another_program_may_read_the_database_while_the_agent_writes() {
    let dir = crate::support::Scratch::new();
    let path = dir.path().join("history.db");
    let mut process = Process::new(env!("CARGO_BIN_EXE_pve-sim"));
    process.args(["record", "--minute", "30000000", "--database"]).arg(&path);
    let mut child = process.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut newest_after = |minutes: usize| -> rusqlite::Result<Option<i64>> {
        assert!(lines.nth(minutes).unwrap().is_ok());
        let db = Connection::open(&path)?;
        db.query_row("SELECT max(t) FROM minute", [], |row| row.get(0))
    };
    // A separate thread writes the samples some time after the minute ends.
    let mut seen = None;
    eventually("the first minute is written", || {
        seen = newest_after(500).unwrap_or_default();
        seen.is_some()
    });
    for _ in 0..2 {
        let before = seen;
        eventually("a newer minute is written", || {
            seen = newest_after(100).unwrap();
            seen > before
        });
    }
    child.kill().unwrap();
    child.wait().unwrap();
}

/// Stops `recorder` and waits for its thread. Virtual time stands still meanwhile, so a busy machine loses no minute.
pub(crate) fn finish_writing(recorder: &mut Recorder, now: Moment) {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().start_paused(true).build().unwrap();
    runtime.block_on(recorder.stop(now, Mib::gib(1), &Zone::default()));
}

/// A directory with a small disk of its own, until the test ends.
struct SmallDisk(tempfile::TempDir);

impl SmallDisk {
    fn resize(&self, size: &str, flags: MsFlags) -> nix::Result<()> {
        let (kind, size) = (Some("tmpfs"), format!("size={size}"));
        mount(kind, self.0.path(), kind, flags, Some(size.as_str()))
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Nothing is mounted if the mount failed.
        let _ = umount2(self.0.path(), MntFlags::MNT_DETACH);
    }
}

#[test]
#[ignore = "needs the right to mount"]
fn a_full_disk_is_reported_once_and_no_minute_is_lost_when_there_is_space_again() {
    let disk = SmallDisk(tempfile::tempdir().unwrap());
    disk.resize("512k", MsFlags::empty()).unwrap();
    let path = disk.0.path().join(FILE);
    let mut recorder = Recorder::start(path.clone()).unwrap();
    let sample =
        |vm: u32| Sample::from_amounts(vm.try_into().unwrap(), Some([1.0, 2.0]), None, 0.0);
    let samples: Vec<Sample> = (1000..1100).map(sample).collect();
    let at = |minute| Moment::from_millis((30_000_000 + minute) * 60_000);
    let (mut minute, mut events) = (0, Vec::new());
    let mut record_until = |count: usize| {
        eventually("the recorder reports the disk", || {
            let longest = Duration::from_secs(90);
            events.extend(recorder.record(at(minute), &samples, longest, Mib::gib(1)));
            minute += 1;
            // The recorder holds 60 minutes. Its thread must not fall behind by as many on a busy machine.
            pause(Duration::from_millis(150));
            events.len() == count
        });
    };
    record_until(1);
    disk.resize("64m", MsFlags::MS_REMOUNT).unwrap();
    record_until(2);
    let [Err(why), Ok(())] = &events[..] else {
        panic!("{events:?}");
    };
    assert!(why.contains("full"), "{why}");
    finish_writing(&mut recorder, at(minute));
    assert_eq!(recorder.dropped(), 0);
    let db = Connection::open(&path).unwrap();
    let query = "SELECT count(DISTINCT t) FROM minute";
    let written: i64 = db.query_row(query, [], |row| row.get(0)).unwrap();
    assert_eq!(written, minute - 1, "a minute ends at the next decision");
}

/// Kills a writing process repeatedly, and checks the database.
fn kill_while_writing(times: u32) {
    let dir = crate::support::Scratch::new();
    let path = dir.path().join("history.db");
    let mut minute = 30_000_000;
    for turn in 0..times {
        let mut process = Process::new(env!("CARGO_BIN_EXE_pve-sim"));
        process.args(["record", "--minute", &minute.to_string(), "--database"]).arg(&path);
        let mut child = process.stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        // Each kill is at another point: in the first minutes, or when an hour or a day ends.
        for _ in 0..=(turn * 37 % 200) {
            minute = lines.next().unwrap().unwrap().parse().unwrap();
        }
        child.kill().unwrap();
        child.wait().unwrap();
        let db = Connection::open(&path).unwrap();
        let found: String = db.query_row("PRAGMA quick_check(1)", [], |row| row.get(0)).unwrap();
        assert_eq!(found, "ok", "after kill {turn}");
        // Every quarter of an hour that was closed is the sum of its minutes, as far as these are kept.
        let wrong = "SELECT count(*) FROM quarter q WHERE t >= (SELECT min(t) + 900 FROM minute) AND cpu <>
            (SELECT sum(cpu) FROM minute m WHERE m.guest = q.guest AND m.t >= q.t AND m.t < q.t + 900)";
        let tables: i64 =
            db.query_row("SELECT count(*) FROM sqlite_schema", [], |row| row.get(0)).unwrap();
        if tables > 0 {
            let wrong: i64 = db.query_row(wrong, [], |row| row.get(0)).unwrap();
            assert_eq!(wrong, 0, "after kill {turn}");
        }
    }
    let files = fs::read_dir(dir.path()).unwrap();
    let names = files.map(|file| file.unwrap().file_name().into_string().unwrap());
    let names: Vec<String> = names.collect();
    assert!(names.iter().all(|name| !name.contains("damaged")), "{names:?}");
    println!("{times} kills");
}

#[test]
fn a_kill_at_any_instant_leaves_a_sound_database() {
    kill_while_writing(20);
}

#[test]
#[ignore = "a thousand kills take minutes: tests/suites/campaign runs it"]
fn a_thousand_kills_leave_a_sound_database() {
    kill_while_writing(1000);
}

#[test]
#[ignore = "needs Debian's sqlite3: .ci/run full"]
fn the_documented_query_answers_while_the_agent_writes() {
    let page = include_str!("../../../docs/commands.md");
    let (_, query) = page.split_once("history.db \"").unwrap();
    let (query, _) = query.split_once('"').unwrap();
    let dir = crate::support::Scratch::new();
    let path = dir.path().join(FILE);
    let minute = clock::now().as_millis() / 60_000;
    let mut process = Process::new(env!("CARGO_BIN_EXE_pve-sim"));
    process.args(["record", "--minute", &minute.to_string(), "--database"]).arg(&path);
    let mut writer = process.stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(writer.stdout.take().unwrap()).lines();
    // A day and more: the query asks for whole days.
    assert!(lines.nth(3000).unwrap().is_ok());
    eventually("a day is written", || {
        assert!(lines.nth(100).unwrap().is_ok());
        let db = Connection::open_with_flags(&path, OpenFlags::SQLITE_OPEN_READ_ONLY);
        db.is_ok_and(|db| db.query_row("SELECT 1 FROM day", [], |_| Ok(())).is_ok())
    });
    let mut process = Process::new("sqlite3");
    process.args(["-readonly", "-bail"]).arg(&path).arg(query);
    let answered = Run::execute(process, "sqlite3").succeeded().stdout;
    assert!(lines.nth(100).unwrap().is_ok(), "it still writes");
    writer.kill().unwrap();
    writer.wait().unwrap();
    let vms: Vec<&str> = answered.lines().collect();
    assert_eq!((vms.len(), vms[0]), (10, "101|1.0"), "{answered}");
}

#[test]
#[ignore = "takes minutes: `tests/suites/campaign history` runs it"]
fn thirty_days_of_two_hundred_vms_stay_within_their_size() {
    const VMS: u32 = 200;
    const MINUTES: i64 = 30 * 1440;
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(FILE);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut random = fastrand::Rng::with_seed(1);
    let mut recorder = Recorder::start(path.clone()).unwrap();
    let zone = Zone::default();
    let at = |minute| Moment::from_millis((30_000_000 + minute) * 60_000);
    for minute in 0..MINUTES {
        let now = at(minute);
        // At most this many minutes are queued for the thread.
        if minute % 50 == 0 {
            runtime.block_on(recorder.stop(now, Mib::gib(1), &zone));
            assert_eq!(recorder.dropped(), 0, "the thread has taken all");
            recorder = Recorder::start(path.clone()).unwrap();
        }
        let sample = |vm: u32| {
            let cores = f64::from(vm % 16) * 0.3 * (0.5 + random.f64()) + 0.1;
            let memory = 1024.0 + cores * 3000.0;
            let id = (1000 + vm).try_into().unwrap();
            Sample::from_amounts(
                id,
                Some([cores, cores.ceil()]),
                Some([memory, memory * 1.15]),
                0.0,
            )
        };
        let samples: Vec<Sample> = (0..VMS).map(sample).collect();
        recorder.record(now, &samples, Duration::from_secs(90), Mib::gib(1));
    }
    runtime.block_on(recorder.stop(at(MINUTES), Mib::gib(1), &zone));
    let size = fs::metadata(&path).unwrap().len();
    println!("{} KiB a VM", size / 1024 / u64::from(VMS));
    assert!(size <= u64::from(VMS) * (400 << 10), "{size} bytes");
}
