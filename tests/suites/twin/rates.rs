//! The table of the speeds that a guest survives: `cargo test --test twin -- --ignored rates`.

use std::fmt::Write as _;
use std::io::Write as _;

use vm_autoscale_twin::day::{BalloonSpeed, LARGE, LARGE_BY_THRESHOLD, SHRINKING, System};
use vm_autoscale_twin::rates::{ATTEMPTS, Trial};

/// In MiB a second.
const SPEEDS: [i64; 6] = [50, 100, 200, 500, 1000, 2000];
/// The survivors of the same trials with the twin of 0.7.0: the name of a trial, a colon, and a count for each speed.
const RELEASED: &str = include_str!("../../data/twin/rates-0.7.0.txt");

/// A VM with virtio-mem.
const ORDINARY: Trial = Trial {
    system: System::Linux,
    tag: LARGE,
    memory: 4096,
    balloon: BalloonSpeed::KVM,
    plugs: true,
    is_locked: false,
    guests: 1,
    full: 70,
    rises_to: 175,
    speed: 0,
};

/// A trial for each kind and size of guest.
fn kinds(trial: Trial) -> Vec<Trial> {
    let container = System::Container { has_huge_pages: true };
    let kinds = [
        (System::Linux, BalloonSpeed::KVM, true),
        (System::Linux, BalloonSpeed::KVM, false),
        (System::Linux, BalloonSpeed::EMULATED, false),
        (container, BalloonSpeed::KVM, false),
    ];
    let sizes = |(system, balloon, plugs)| {
        [2048, 4096, 16384].map(|memory| Trial { system, memory, balloon, plugs, ..trial })
    };
    kinds.into_iter().flat_map(sizes).collect()
}

/// The speed up to which docs/figures.md says that every rise survives.
fn stated_speed(trial: &Trial) -> i64 {
    let has_memory_for_the_fastest = trial.memory * (100 - trial.full) >= 4096 * 30;
    if trial.balloon == BalloonSpeed::EMULATED {
        200
    } else if trial.plugs && trial.guests == 1 && has_memory_for_the_fastest {
        2000
    } else {
        1000
    }
}

/// Prints the survivors of the `trials` at each speed, and fails if a rise within the stated speed is lost.
fn check(trials: Vec<Trial>) {
    let speeds = SPEEDS.map(|speed| format!("{speed:>10}")).concat();
    let heading = format!("Survivors of {ATTEMPTS} attempts (0.7.0) at MiB a second");
    let mut table = format!("\n{heading:<64}{speeds}\n");
    let mut wrong = Vec::new();
    for trial in trials {
        let name = format!("{trial}:");
        let released = RELEASED.lines().find_map(|line| line.strip_prefix(&name));
        let mut released = released.unwrap_or_default().split_whitespace();
        write!(table, "{name:<64}").unwrap();
        for speed in SPEEDS {
            let survivors = Trial { speed, ..trial }.survivors();
            let cell = format!("{survivors} ({})", released.next().unwrap_or("?"));
            write!(table, "{cell:>10}").unwrap();
            if speed <= stated_speed(&trial) && survivors < ATTEMPTS * trial.guests {
                wrong.push(format!("{name} {speed} MiB a second"));
            }
        }
        table.push('\n');
    }
    std::io::stderr().write_all(table.as_bytes()).unwrap();
    assert!(wrong.is_empty(), "programs are lost: {wrong:#?}");
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn growing_guests_survive_the_stated_rates_with_both_policies() {
    let mut trials = Vec::new();
    for tag in [LARGE, LARGE_BY_THRESHOLD] {
        for is_locked in [false, true] {
            trials.extend(kinds(Trial { tag, is_locked, full: 40, ..ORDINARY }));
        }
    }
    check(trials);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn fuller_guests_survive_the_stated_rates() {
    check(kinds(ORDINARY));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn reduced_vms_and_crowds_survive_the_stated_rates() {
    let reduced = [4096, 16384].map(|memory| Trial {
        tag: SHRINKING,
        memory,
        plugs: false,
        full: 25,
        rises_to: 90,
        ..ORDINARY
    });
    let crowds = [40, 70].map(|full| Trial { guests: 30, full, ..ORDINARY });
    check([reduced, crowds].concat());
}

#[test]
fn a_program_that_takes_little_at_once_gets_no_gigabytes() {
    for (full, mib) in [(70, 100), (85, 100), (70, 400)] {
        let trial = Trial { full, speed: 2000, ..ORDINARY };
        let growth = trial.largest_growth(mib);
        // The margin of 512 MiB, or five seconds of a rise that has taken this much in a second.
        assert!(growth <= 512 + 5 * mib, "{mib} MiB at {full} %: {growth}");
        assert!(growth > 0 || full == 70, "the guest lacks its margin");
    }
}
