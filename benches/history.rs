//! The cost of the history: its size, the amount written to the disk, and the times of a tick and of queries.
//!
//! `cargo bench --workspace --bench history`. 200 VMs with varying loads for 30 virtual days, with a decision every 10 seconds. The
//! goals: two weeks by 15 minutes within 20 ms, a year by hour within 50 ms.

#![allow(clippy::expect_used, reason = "a figure that cannot be taken ends the benchmark")]

use std::time::{Duration, Instant};

use vm_autoscale_history::{FILE, Reader, Recorder, Sample};
use vm_autoscale_host::clock;
use vm_autoscale_model::{Mib, Moment, VmId, Zone};

const VMS: u32 = 200;
const DAYS: i64 = 30;
const DAY_MS: i64 = 86_400_000;
/// The number of minutes after which the benchmark waits for the writing thread, so that no minute is lost.
const AT_ONCE: i64 = 50;

fn main() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().join(FILE);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let begin = 20_000 * DAY_MS;
    let (written, mut spent, mut decisions) = (written(), Duration::ZERO, 0);
    let mut random = fastrand::Rng::with_seed(1);
    for part in 0..DAYS * 1440 / AT_ONCE {
        let mut recorder = Recorder::start(path.clone()).expect("a thread");
        for step in 0..AT_ONCE * 6 {
            let at = begin + (part * AT_ONCE * 6 + step) * 10_000;
            let samples: Vec<Sample> = (0..VMS).map(|vm| sample(vm, &mut random)).collect();
            let now = Instant::now();
            recorder.record(
                Moment::from_millis(at),
                &samples,
                Duration::from_secs(30),
                Mib::gib(1),
            );
            spent += now.elapsed();
            decisions += 1;
        }
        runtime.block_on(recorder.stop(clock::now(), Mib::gib(1), &Zone::default()));
        assert_eq!(recorder.dropped(), 0, "the disk is too slow for this benchmark");
    }
    let size = std::fs::metadata(&path).expect("the database").len();
    let per_vm_day = |bytes: u64| bytes as f64 / f64::from(VMS) / DAYS as f64 / 1024.0;
    println!(
        "database after {DAYS} days: {:.1} MiB, {:.0} KiB a VM",
        size as f64 / 1048576.0,
        size as f64 / 1024.0 / f64::from(VMS)
    );
    println!("written to the disk: {:.0} KiB a VM and day", per_vm_day(self::written() - written));
    println!("tick: {:.2?} a VM", spent / decisions / VMS);
    add_year(&path, begin / 1000);
    let reader = Reader::open(&path).expect("the database");
    let to = Moment::from_millis(begin + DAYS * DAY_MS);
    let vm: VmId = 1100_u32.try_into().expect("a VMID");
    let mut first = None;
    for (name, days, step) in [
        ("two hours by minute", 0, 60),
        ("two weeks by 15 minutes", 14, 900),
        ("30 days by hour", 30, 3600),
        ("a year by hour", 365, 3600),
    ] {
        let span = Duration::from_secs(if days == 0 { 7200 } else { days * 86_400 });
        let began = Instant::now();
        let series =
            reader.series(vm, to - span, to, Some(Duration::from_secs(step))).expect("samples");
        let took = began.elapsed();
        let times = took.as_secs_f64() / first.get_or_insert(took).as_secs_f64();
        let values = series.throttled.len();
        println!("{name}: {took:.1?} for {values} values, {times:.1} times the first");
    }
}

/// Adds the hours of all VMs in the year before `begin`, in seconds since 1970.
fn add_year(path: &std::path::Path, begin: i64) {
    let hours = "WITH RECURSIVE past(t) AS (SELECT ?1 - 365 * 86400 UNION ALL SELECT t + 3600 FROM past WHERE t + 3600 < ?1)
        INSERT INTO hour SELECT id, t, 3600, 3600000, 1500, 3000, 7200000, 3600, 3686400, 1100, 1200, 7372800, 0
        FROM guest CROSS JOIN past";
    let db = rusqlite::Connection::open(path).expect("the database");
    db.execute(hours, [begin]).expect("a year of samples");
}

fn sample(vm: u32, random: &mut fastrand::Rng) -> Sample {
    let base = f64::from(vm % 16) * 0.3 + 0.1;
    let cpu = base * (0.5 + random.f64());
    let memory = 1024.0 + base * 3000.0 + random.f64() * 200.0;
    let id = (1000 + vm).try_into().expect("a VMID");
    Sample::from_amounts(id, Some([cpu, cpu.ceil()]), Some([memory, (memory * 1.15).ceil()]), 0.0)
}

/// The number of bytes that this process has written to disks.
fn written() -> u64 {
    let io = std::fs::read_to_string("/proc/self/io").expect("/proc/self/io");
    let line = io.lines().find_map(|line| line.strip_prefix("write_bytes: "));
    line.and_then(|bytes| bytes.parse().ok()).unwrap_or(0)
}
