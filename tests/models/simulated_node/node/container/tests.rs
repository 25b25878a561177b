use super::*;

/// Simulates a container with the limits `soft` and `hard` in MiB for ten seconds. Returns its memory and the fraction
/// of the last second in which it waited.
fn lives(soft: f64, hard: f64, swap: f64, wants: Wants) -> (Memory, f64) {
    let mut memory = Memory::default();
    let limits = Limits { hard: Some(hard), soft: Some(soft), swap };
    let mut waited = 0.0;
    for second in 0..10 {
        waited = memory.advance(limits, wants, (f64::from(second), 1.0));
    }
    (memory, waited)
}

const WANTS: Wants =
    Wants { anonymous: 200.0, shared: 100.0, files: 400.0, read_once: 0.0, reread: 0.0 };

#[test]
fn a_limit_below_the_need_kills_and_one_below_the_cache_makes_it_read_again() {
    let (calm, waited) = lives(1000.0, 1008.0, 0.0, WANTS);
    assert_eq!((calm.oom_kills, calm.refaults, waited), (0, 0.0, 0.0));
    let (thrashes, waited) = lives(400.0, 404.0, 0.0, WANTS);
    assert!(thrashes.refaults > 10_000.0 && waited > 0.0, "{thrashes:?}");
    assert_eq!(thrashes.oom_kills, 0);
    let (killed, _) = lives(200.0, 202.0, 0.0, WANTS);
    assert!(killed.oom_kills > 0);
    let (swaps, _) = lives(200.0, 202.0, 512.0, WANTS);
    assert_eq!(swaps.oom_kills, 0);
    assert!(swaps.swapped > 100.0);
}

#[test]
fn a_container_occupies_no_more_than_its_limit_in_the_step_of_a_kill() {
    let (mut memory, _) = lives(1000.0, 1008.0, 0.0, WANTS);
    let limits = Limits { hard: Some(1008.0), soft: Some(1000.0), swap: 0.0 };
    let leap = Wants { anonymous: 9000.0, ..WANTS };
    memory.advance(limits, leap, (10.0, 1.0));
    assert_eq!((memory.oom_kills, memory.kept() + memory.cache), (1, 1008.0));
}

#[test]
fn the_soft_limit_alone_kills_nothing() {
    let (held_back, waited) = lives(100.0, 1008.0, 0.0, WANTS);
    assert_eq!(held_back.oom_kills, 0);
    assert!(waited >= 0.5);
}

/// The column `name` of a recording in `recordings/containers`.
fn column(recording: &str, name: &str) -> Vec<f64> {
    let mut rows = recording.lines().map(|line| line.split(','));
    let at = rows.next().unwrap().position(|title| title == name).unwrap();
    rows.map(|mut row| row.nth(at).unwrap().parse().unwrap()).collect()
}

/// The rise of the counter `name` during a recording.
fn rise(recording: &str, name: &str) -> f64 {
    let values = column(recording, name);
    values[values.len() - 1] - values[0]
}

/// The recorded container: an idle system in 512 MiB.
const IDLE: Wants = Wants { anonymous: 4.0, shared: 8.0, files: 20.0, read_once: 0.0, reread: 0.0 };
const LIMITS: Limits = Limits { hard: Some(512.0), soft: Some(508.0), swap: 0.0 };
/// The 1.2 GB that `tar` read in the recordings, in MiB.
const ARCHIVE_MIB: f64 = 1144.0;

#[track_caller]
fn assert_near(ours: f64, recorded: f64, tolerance: f64) {
    let is_near = (ours - recorded).abs() <= recorded * tolerance;
    assert!(is_near, "{ours}, but recorded: {recorded}");
}

#[test]
fn a_first_pass_over_many_files_fills_the_limit_without_a_refault_as_recorded() {
    let recorded = include_str!("../../../../data/recordings/containers/tar-first-pass.csv");
    let mut memory = Memory::default();
    let mut stalled_s = 0.0;
    for second in 0..10 {
        let read_once = (f64::from(second) * 300.0).min(ARCHIVE_MIB);
        let wants = Wants { read_once, ..IDLE };
        stalled_s += memory.advance(LIMITS, wants, (f64::from(second), 1.0));
    }
    let current = column(recorded, "memory.current").pop().unwrap() / MIB as f64;
    assert_near(memory.kept() + memory.cache, current, 0.01);
    assert_eq!(memory.refaults, rise(recorded, "workingset_refault_file"));
    assert_near(stalled_s * 1e6, rise(recorded, "pressure.some_us"), 0.3);
    assert_near(memory.high as f64, rise(recorded, "local.high"), 0.1);
}

#[test]
fn rereads_of_old_files_count_as_refaults_and_hardly_stall_as_recorded() {
    // `dd` read 20 MiB at once, and `tar` 300 MiB at 20 MiB/s.
    let once = include_str!("../../../../data/recordings/containers/one-reread.csv");
    let slowly = include_str!("../../../../data/recordings/containers/tar-second-pass.csv");
    for (recorded, total_mib) in [(once, 20.0), (slowly, 300.0)] {
        let mut memory = Memory::default();
        let mut wants = Wants { read_once: ARCHIVE_MIB, ..IDLE };
        memory.advance(LIMITS, wants, (0.0, 1.0));
        let mut stalled_s = 0.0;
        for second in 1..20 {
            wants.reread = (f64::from(second) * 20.0).min(total_mib);
            stalled_s += memory.advance(LIMITS, wants, (f64::from(second), 1.0));
        }
        let refaults = rise(recorded, "workingset_refault_file");
        assert_near(memory.refaults, refaults, 0.05);
        assert_near(stalled_s * 1e6, rise(recorded, "pressure.some_us"), 0.3);
        assert_eq!((memory.kept() + memory.cache, memory.max), (508.0, 0));
    }
}

#[test]
fn old_files_make_room_for_processes_without_a_stall() {
    let mut memory = Memory::default();
    let mut wants = Wants { read_once: ARCHIVE_MIB, ..IDLE };
    memory.advance(LIMITS, wants, (0.0, 1.0));
    wants.anonymous = 400.0;
    let waited = memory.advance(LIMITS, wants, (1.0, 1.0));
    assert_eq!((waited, memory.cache, memory.oom_kills), (0.0, 96.0, 0));
}

#[test]
fn a_program_is_killed_in_the_gap_of_proxmox_and_held_in_a_wide_one_as_recorded() {
    let held = include_str!("../../../../data/recordings/containers/nearly-full-throttled.csv");
    let killed = include_str!("../../../../data/recordings/containers/nearly-full-killed.csv");
    let rises = |recorded| {
        let limits = Limits { hard: Some(column(recorded, "memory.max")[0]), ..LIMITS };
        let mut memory = Memory::default();
        for (second, anonymous) in [(0.0, 440.0), (1.0, 740.0)] {
            memory.advance(limits, Wants { anonymous, ..IDLE }, (second, 1.0));
        }
        assert_eq!(memory.oom_kills as f64, rise(recorded, "oom_kill"));
        memory
    };
    assert_near(rises(held).kept(), column(held, "current")[1], 0.01);
    assert_eq!(rises(killed).ooms, 2);
}

#[test]
fn a_held_program_creeps_on_until_it_is_killed() {
    let (memory, _) = lives(280.0, 295.0, 0.0, WANTS);
    assert_eq!(memory.oom_kills, 1);
}

#[test]
fn a_log_that_is_written_into_a_full_cache_raises_only_the_high_events() {
    let mut memory = Memory::default();
    let wants = |read_once| Wants { read_once, ..IDLE };
    memory.advance(LIMITS, wants(ARCHIVE_MIB), (0.0, 1.0));
    let before = memory.high;
    let waited = memory.advance(LIMITS, wants(ARCHIVE_MIB + 1.0), (1.0, 1.0));
    assert!(memory.high > before && memory.refaults == 0.0 && waited < 0.001);
}
