//! The warnings about a guest that has lacked memory or lost a program.

use super::*;
use vm_autoscale_model::{MemoryNeed, VirtioMem};

/// A VM of 4 GiB that needs nearly all of it, and whose kernel has counted five kills before.
fn nearly_full() -> Life {
    let mut life = Life::new();
    relieve(&mut life);
    assert_eq!(life.live(1, |life| guest(life).memory.killed = Some(5)), [""; 0]);
    life
}

fn guest(life: &mut Life) -> &mut VmView {
    life.snapshot.vms.values_mut().next().unwrap()
}

fn fills(verdict: &mut Verdict) {
    let known = |mib| Reading::known(Amount::Memory(Mib(mib)), Moment::default(), Source::Guest);
    verdict.need = known(3840);
    verdict.allocation = known(4096);
}

/// The node refuses more memory to the VM, which is under pressure.
fn refuse(life: &mut Life) {
    life.reason = Some(Reason::HostFull {
        resource: Resource::Memory,
        free: Amount::Memory(Mib::ZERO),
        committed: None,
    });
    life.adjust = |verdict| {
        fills(verdict);
        verdict.wanted = Some(Amount::Memory(Mib::gib(6)));
        verdict.is_starved = true;
    };
    guest(life).memory.need = memory_need(3840).map(|need| MemoryNeed { pressure: true, ..need });
}

fn relieve(life: &mut Life) {
    life.reason = Some(Reason::InProgress);
    life.adjust = fills;
}

fn kill(life: &mut Life) {
    *guest(life).memory.killed.get_or_insert(0) += 1;
}

#[track_caller]
fn assert_one(lines: &[String], parts: &[&str]) {
    let has_all = |line: &String| parts.iter().all(|part| line.contains(part));
    assert!(matches!(lines, [line] if has_all(line)), "{lines:?}");
}

#[test]
fn a_refusal_that_ends_in_kills_is_one_warning_with_its_cause_and_its_step() {
    let mut life = nearly_full();
    assert_eq!(life.live(5, refuse), [""; 0]);
    let parts = [
        "killed 1 program",
        "needed at least 3.75 GiB and had 4 GiB: the node had no more to spare",
        "To prevent a repeat: migrate a VM",
    ];
    assert_one(&life.live(30, kill), &parts);
    assert_eq!(life.live(600, relieve), [""; 0]);
    assert_eq!(life.live(1, kill), [""; 0], "the episode lasts");

    life.live(901, |_| {});
    assert_one(&life.live(1, kill), &["rose faster than it could grow", "min: 5GiB"]);
}

#[test]
fn a_short_refusal_is_no_warning_and_a_kill_after_a_long_one_gets_its_own() {
    let mut life = nearly_full();
    assert_eq!(life.live(10, refuse), [""; 0]);
    assert_eq!(life.live(60, relieve), [""; 0]);
    assert_one(&life.live(30, refuse), &["no program was seen to die"]);
    assert_one(&life.live(5, kill), &["killed 1 program"]);
}

#[test]
fn an_inferred_kill_and_a_rise_during_a_migration_are_named() {
    let mut life = nearly_full();
    guest(&mut life).lock = Some("migrate".to_owned());
    guest(&mut life).memory.virtio_mem = Some(VirtioMem::default());
    life.live(2, refuse);
    life.adjust = |verdict| {
        fills(verdict);
        verdict.has_inferred_kill = true;
    };
    assert_one(&life.live(1, |_| {}), &["has probably killed a program", "while it migrates"]);
}

#[test]
fn a_silence_loses_no_kill_and_a_restart_of_the_guest_is_none() {
    let mut life = nearly_full();
    let mut after = |killed| life.live(1000, |life| guest(life).memory.killed = killed);
    assert_eq!(after(None), [""; 0]);
    assert_one(&after(Some(7)), &["killed 2 programs"]);
    assert_eq!(after(Some(0)), [""; 0]);
    assert_one(&after(Some(1)), &["killed 1 program"]);
}

#[test]
fn the_screens_keep_a_warning_for_a_day_also_over_a_restart_of_the_agent() {
    let mut life = nearly_full();
    life.live(1, kill);
    life.watch = ProblemTracker::resume(&life.log);
    assert_eq!(life.live(23 * 3600, |_| {}), [""; 0]);
    let shown = life.watch.lasting_problems().into_iter().map(|it| it.why);
    assert_one(&shown.collect::<Vec<_>>(), &["killed 1 program"]);
    assert_eq!(life.live(3600, |_| {}), [""; 0]);
    assert!(life.watch.lasting_problems().is_empty());
}
