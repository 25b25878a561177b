//! The table of the speeds that a growing guest survives: `cargo test --test twin -- --ignored rates`.

use std::fmt::Write as _;
use std::io::Write as _;

use vm_autoscale_twin::day::{BalloonSpeed, LARGE, LARGE_BY_THRESHOLD, System};
use vm_autoscale_twin::rates::{ATTEMPTS, Trial};

/// In MiB a second.
const SPEEDS: [i64; 5] = [50, 100, 200, 500, 1000];
/// The survivors of the same trials with the decision of 0.5.0, one line for each row of the table.
const RELEASED: &str = include_str!("../../data/releases/e060d048/rates.txt");

/// The trials without their speed, in the order of the table.
fn rows(tag: &'static str, full: i64) -> Vec<Trial> {
    let container = System::Container {
        has_huge_pages: true,
    };
    let kinds = [
        (System::Linux, BalloonSpeed::KVM, false),
        (System::Linux, BalloonSpeed::EMULATED, false),
        (container, BalloonSpeed::KVM, false),
        (System::Linux, BalloonSpeed::KVM, true),
    ];
    let mut rows = Vec::new();
    for (system, balloon, plugs) in kinds {
        for memory in [2048, 4096, 16384] {
            rows.extend([false, true].map(|is_locked| Trial {
                system,
                tag,
                memory,
                balloon,
                plugs,
                is_locked,
                full,
                speed: 0,
            }));
        }
    }
    rows
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn growing_guests_survive_the_stated_rates_with_both_policies() {
    let mut table =
        format!("\nSurvivors of {ATTEMPTS} rises from 40 % full, and in brackets with 0.5.0\n");
    let mut released = RELEASED.lines();
    let mut wrong = Vec::new();
    for (policy, tag) in [("adaptive", LARGE), ("threshold", LARGE_BY_THRESHOLD)] {
        let heading = format!("policy {policy}; MiB a second");
        writeln!(
            table,
            "{heading:<40}{}",
            SPEEDS.map(|speed| format!("{speed:>8}")).concat()
        )
        .unwrap();
        let mut fastest = Vec::new();
        for row in rows(tag, 40) {
            let survivors = SPEEDS.map(|speed| Trial { speed, ..row }.survivors());
            // That release had no virtio-mem.
            let before = (!row.plugs)
                .then(|| released.next())
                .flatten()
                .unwrap_or("? ? ? ? ?")
                .split_whitespace()
                .rev()
                .take(SPEEDS.len());
            let before = Vec::from_iter(before).into_iter().rev();
            let cells = survivors
                .iter()
                .zip(before)
                .map(|(now, before)| format!("{now:>4} ({before})"));
            writeln!(table, "{row:<40}{}", String::from_iter(cells)).unwrap();

            let is_kvm = row.balloon == BalloonSpeed::KVM;
            let stated = if is_kvm { 500 } else { 200 };
            let lost = SPEEDS
                .into_iter()
                .zip(survivors)
                .filter(|(speed, count)| *speed <= stated && *count < ATTEMPTS);
            wrong.extend(lost.map(|(speed, _)| format!("{policy}, {row}: {speed} MiB a second")));
            if is_kvm && row.system == System::Linux && !row.plugs {
                fastest.push(survivors[SPEEDS.len() - 1]);
            }
        }
        if fastest.iter().sum::<u32>() * 3 < fastest.len() as u32 * ATTEMPTS * 2 {
            wrong.push(format!("{policy}: more than a third of the fastest rises"));
        }
    }
    std::io::stderr().write_all(table.as_bytes()).unwrap();
    assert!(wrong.is_empty(), "programs are lost: {wrong:#?}");
}

/// No lead helps before the first reading, so the free memory of a fuller guest must last for some seconds.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn fuller_guests_survive_the_stated_rates() {
    let speeds = SPEEDS.map(|speed| format!("{speed:>8}")).concat();
    let mut table = format!(
        "\nSurvivors of {ATTEMPTS} rises from 70 % full\n{:<40}{speeds}\n",
        "MiB a second"
    );
    let mut wrong = Vec::new();
    for row in rows(LARGE, 70).into_iter().filter(|row| !row.is_locked) {
        let survivors = SPEEDS.map(|speed| Trial { speed, ..row }.survivors());
        let cells = survivors.map(|count| format!("{count:>8}")).concat();
        writeln!(table, "{row:<40}{cells}").unwrap();
        let stated = if row.balloon == BalloonSpeed::KVM && row.memory >= 4096 {
            500
        } else {
            200
        };
        let lost = SPEEDS
            .into_iter()
            .zip(survivors)
            .filter(|(speed, count)| *speed <= stated && *count < ATTEMPTS);
        wrong.extend(lost.map(|(speed, _)| format!("{row}: {speed} MiB a second")));
    }
    std::io::stderr().write_all(table.as_bytes()).unwrap();
    assert!(wrong.is_empty(), "programs are lost: {wrong:#?}");
}
