//! Memory below the configured size comes back whatever else is wrong, and the agent knows its own changes.

use super::*;
use vm_autoscale_model::{FileUpdate, HandOverObstacle, Hold, LiveSize, MemoryNeed, OutcomeCause};

fn known(harness: &Harness, mib: u64) -> Reading<Mib> {
    Reading::known(Mib(mib), harness.snapshot.at, Source::Qemu)
}

/// VM 101 has 4 of its 16 GiB, and needs `mib`.
fn reclaimed(mib: u64) -> Harness {
    let mut harness = Harness::with_vms([vm(101)]);
    harness.vm(101).memory.need = memory_need(mib);
    harness
}

fn wait(harness: &mut Harness, seconds: u64) {
    harness.snapshot = later(harness.snapshot.clone(), Duration::from_secs(seconds));
}

fn returned(harness: &mut Harness) -> Option<LiveSize> {
    let plan = harness.tick();
    (plan.changes.iter()).find_map(|change| plan.live.live_size(change))
}

/// Reports the end of a change of the balloon, which only QEMU gets.
fn ended(harness: &mut Harness, (from, to): (u64, u64), outcome: Outcome) {
    let amount = |mib| Amount::Memory(Mib(mib));
    let reached = match &outcome {
        Outcome::Applied => amount(to),
        Outcome::Partial(OutcomeCause::StillMoving { reached }) => *reached,
        _ => amount(from),
    };
    harness.vm(101).memory.balloon.actual = known(harness, reached.value() as u64);
    let change = Change {
        vm: harness.vm(101).id,
        name: harness.vm(101).name.clone(),
        method: Method::Balloon,
        from: amount(from),
        to: amount(to),
        reason: Reason::Fits,
    };
    harness.learned.record_outcome(&ChangeResult {
        change,
        outcome,
        now: Reading::known(reached, harness.snapshot.at, Source::Qemu),
        at: harness.snapshot.at,
        took: Duration::ZERO,
    });
}

fn running(harness: &mut Harness, from: u64, to: u64) {
    let [from, to] = [from, to].map(|mib| Amount::Memory(Mib(mib)));
    let method = Method::Balloon;
    harness.vm(101).running_changes = vec![RunningChange { method, from, to }];
}

type Trouble = fn(&mut Harness);

/// The conditions that block every command.
const TROUBLES: [(&str, Trouble); 10] = [
    ("migration", |it| it.vm(101).lock = Some("migrate".into())),
    ("backup", |it| it.vm(101).lock = Some("backup".into())),
    ("snapshot", |it| it.vm(101).lock = Some("snapshot".into())),
    ("no quorum", |it| {
        it.snapshot.cluster.quorate = Reading::known(false, NOW, Source::Proc);
    }),
    ("hung /etc/pve", |it| {
        it.snapshot.cluster.quorate = Reading::unknown("no answer");
    }),
    ("HA", |it| {
        let state = "freeze".into();
        it.vm(101).hold = Some(Hold::Ha { state });
    }),
    ("handover", |it| {
        let why = HandOverObstacle::NotRead;
        it.vm(101).hold = Some(Hold::HandOver { why });
    }),
    ("a release that waits", |it| {
        let why = "locked".into();
        it.vm(101).hold = Some(Hold::Release { why });
    }),
    ("a slow change of the vCPUs", |it| {
        let (method, from, to) = (Method::Vcpus, Amount::vcpus(2), Amount::vcpus(4));
        it.vm(101).running_changes = vec![RunningChange { method, from, to }];
    }),
    ("back-off", |it| {
        for _ in 0..3 {
            ended(it, (4096, 8192), Outcome::Refused(OutcomeCause::TargetIgnored));
        }
    }),
];

#[test]
fn reclaimed_memory_is_returned_in_any_trouble_and_a_guest_grows_in_most() {
    for (name, trouble) in TROUBLES {
        let mut harness = reclaimed(3900);
        trouble(&mut harness);
        assert!(returned(&mut harness).is_some(), "{name}");

        let mut harness = Harness::with_vms([above_its_configured_size(vm(101))]);
        harness.vm(101).memory.need = memory_need(3900);
        assert_eq!(harness.tick().changes.len(), 1, "{name}");
        trouble(&mut harness);
        let waits = ["hung /etc/pve", "a release that waits", "back-off"].contains(&name);
        assert_eq!(returned(&mut harness).is_none(), waits, "{name}");
    }
}

#[test]
fn only_a_pause_stops_returning_memory() {
    let mut harness = reclaimed(3900);
    harness.snapshot.cluster.pause = Some(Pause::new("root", NOW, "", false));
    let plan = harness.tick();
    assert_eq!((plan.changes.len(), plan.live.configured.len()), (0, 1));
}

#[test]
fn returning_memory_ends_at_the_configured_size_and_waits_for_no_cooldown() {
    let mut harness = reclaimed(3700);
    harness.profile().cooldown.up = Duration::from_secs(600);
    let own = &mut harness.vm(101).configured_options;
    (own.balloon, own.shares) = (Some(Mib(4224)), Some(0));
    ended(&mut harness, (4224, 4096), Outcome::Applied);
    assert_eq!(returned(&mut harness).map(|it| it.size), Some(Mib(4224)));
}

#[test]
fn a_balloon_that_pvestatd_has_filled_is_returned_and_only_then_taken_over() {
    let mut harness = reclaimed(1000);
    let balloon = &mut harness.vm(101).memory.balloon;
    (balloon.shares, balloon.configured) = (None, Some(Mib(1024)));
    for _ in 0..3 {
        assert_eq!(harness.tick().upkeep.file_updates, []);
        wait(&mut harness, 40);
    }

    harness.vm(101).lock = Some("backup".into());
    harness.vm(101).memory.need = memory_need(3900);
    wait(&mut harness, 1);
    let live = returned(&mut harness).unwrap();
    ended(&mut harness, (4096, live.size.0), Outcome::Applied);
    harness.vm(101).lock = None;
    harness.tick();
    wait(&mut harness, 3);
    assert_eq!(harness.tick().upkeep.file_updates, [(live.vm, FileUpdate::StopAutoBallooning)]);
}

#[test]
fn a_pending_memory_does_not_stop_returning_memory() {
    let mut harness = reclaimed(3900);
    harness.vm(101).memory.balloon.most = Some(Mib(4096));
    assert!(returned(&mut harness).is_some_and(|it| it.size > Mib(4096)));
}

#[test]
fn returning_memory_overtakes_only_a_change_that_leaves_the_guest_too_little() {
    for (need, from, to, overtakes) in
        [(3900, 5120, 3840, true), (3900, 3072, 16_384, false), (2000, 5120, 3840, false)]
    {
        let mut harness = reclaimed(need);
        running(&mut harness, from, to);
        assert_eq!(returned(&mut harness).is_some(), overtakes, "{need}: {from} to {to}");
    }
}

#[test]
fn a_slow_shrink_is_stopped_when_the_need_passes_its_target() {
    for (need, keeps) in [(2000, None), (3000, Some(Mib(4096)))] {
        let mut harness = reclaimed(need);
        running(&mut harness, 4096, 3072);
        let outdated = harness.tick().upkeep.outdated_shrinks;
        assert_eq!(outdated.first().map(|it| it.size), keeps);
    }
}

#[test]
fn an_edit_below_the_need_is_undone_at_once_if_our_shares_have_applied_it() {
    // The agent can see the file or the falling balloon first.
    for (need, has_set_shares, (in_file, actual), keeps) in [
        (3000, true, (2048, 4096), Some(Mib(4096))),
        (3000, true, (4096, 3100), Some(Mib(4096))),
        (1000, true, (2048, 3100), None),
        (3000, false, (2048, 3100), None),
    ] {
        let mut harness = reclaimed(need);
        let configured = &mut harness.vm(101).configured_options;
        (configured.balloon, configured.shares) = (Some(Mib(4096)), Some(0));
        configured.before_prepare.has_set_shares = has_set_shares;
        harness.tick();
        wait(&mut harness, 1);
        harness.vm(101).memory.balloon.configured = Some(Mib(in_file));
        harness.vm(101).memory.balloon.actual = known(&harness, actual);
        let raised = harness.tick().upkeep.outdated_shrinks;
        assert_eq!(raised.first().map(|it| it.size), keeps, "{need} {in_file}");
    }
}

#[test]
fn a_vm_without_a_ceiling_never_keeps_a_balloon_with_which_a_copy_would_boot_small() {
    for (configured, in_file, update) in [
        (None, None, None),
        (None, Some(Mib(4096)), Some(FileUpdate::RestoreBalloon)),
        (Some(Mib(2048)), None, None),
        (Some(Mib(2048)), Some(Mib(2048)), Some(FileUpdate::DeleteMinimum)),
    ] {
        let mut harness = reclaimed(3900);
        let options = &mut harness.vm(101).configured_options;
        (options.balloon, options.shares) = (configured, None);
        harness.tick();
        ended(&mut harness, (4096, 6144), Outcome::Applied);
        harness.vm(101).memory.balloon.configured = in_file;
        harness.tick();
        wait(&mut harness, 30);
        let updates = harness.tick().upkeep.file_updates;
        assert_eq!(
            updates.first().map(|(_, update)| *update),
            update,
            "{configured:?} {in_file:?}"
        );
    }
}

#[test]
fn the_file_gets_a_lasting_size_when_nothing_blocks_it() {
    let unrecorded = |harness: &mut Harness| {
        harness.tick().upkeep.file_updates.first().map(|(_, update)| *update)
    };
    let mut harness = reclaimed(3900);
    let options = &mut harness.vm(101).configured_options;
    (options.balloon, options.shares) = (Some(Mib::gib(8)), Some(0));
    harness.tick();
    ended(&mut harness, (4096, 6144), Outcome::Applied);
    assert_eq!(unrecorded(&mut harness), None, "another one can follow");
    wait(&mut harness, 2);
    harness.vm(101).lock = Some("backup".into());
    assert_eq!(unrecorded(&mut harness), None);
    harness.vm(101).lock = None;
    assert_eq!(unrecorded(&mut harness), Some(FileUpdate::Size(Method::Balloon, Mib(6144))));

    // After a restart or a migration, the agent cannot tell the size from a balloon on its way down.
    harness.learned = Learned::default();
    assert_eq!(unrecorded(&mut harness), None);
    wait(&mut harness, 30);
    assert_eq!(unrecorded(&mut harness), Some(FileUpdate::Size(Method::Balloon, Mib(6144))));
    harness.vm(101).memory.need = Reading::unknown("the guest boots");
    assert_eq!(unrecorded(&mut harness), None);
}

#[test]
fn a_balloon_that_still_moves_starts_no_back_off() {
    let mut harness = reclaimed(1000);
    for _ in 0..3 {
        let reached = Amount::Memory(Mib(3500));
        ended(&mut harness, (4096, 3072), Outcome::Partial(OutcomeCause::StillMoving { reached }));
    }
    let id = harness.vm(101).id;
    assert_eq!(harness.learned.backs_off_until(id, Method::Balloon, false, NOW), None);
}

#[test]
fn the_reclaim_of_a_balloon_step_is_no_shortage() {
    for (seconds_later, is_under_pressure) in [(2, false), (8, true)] {
        let mut harness = reclaimed(2200);
        harness.tick();
        ended(&mut harness, (4096, 3072), Outcome::Applied);
        harness.vm(101).memory.need = memory_need(2200).map(|need| MemoryNeed {
            available: Some(Mib(872)),
            pressure: true,
            ..need
        });
        for _ in 0..seconds_later {
            harness.tick();
            wait(&mut harness, 1);
        }
        assert_eq!(returned(&mut harness).is_some(), is_under_pressure, "{seconds_later}");
    }
}

/// The ticks at which a VM with deflate-on-oom and a target of 4 GiB counts as deflated, if it has these sizes and needs.
fn deflations(harness: &mut Harness, seconds: &[(u64, u64)]) -> usize {
    harness.vm(101).memory.balloon.deflates_on_oom = true;
    let deflated = seconds.iter().filter(|(has, need)| {
        wait(harness, 1);
        harness.vm(101).memory.balloon.actual = known(harness, *has);
        harness.vm(101).memory.need = memory_need(*need);
        wait(harness, 0);
        let changes = harness.tick().changes;
        changes.iter().any(|it| *it.reason.cause() == Reason::Deflated)
    });
    deflated.count()
}

#[test]
fn a_reboot_and_a_scale_up_by_the_agent_are_no_deflation() {
    let out_of_memory = [(4096, 3000), (4400, 4300)];
    assert_eq!(deflations(&mut reclaimed(3000), &out_of_memory), 1);

    // The sizes of reboot-inside-a-guest-with-deflate-on-oom.txt, doubled.
    let reboot = [4096, 6136, 5722, 5376, 4934, 4502, 4096, 4096].map(|has| (has, 480));
    assert_eq!(deflations(&mut reclaimed(480), &reboot), 0);

    // The file has the old size, and the guest needs more than that.
    let mut harness = reclaimed(3900);
    assert_eq!(deflations(&mut harness, &[(4096, 3900)]), 0);
    let reached = Amount::Memory(Mib(4500));
    ended(&mut harness, (4096, 6144), Outcome::Partial(OutcomeCause::StillMoving { reached }));
    assert_eq!(deflations(&mut harness, &[(5000, 4200); 1]), 0);
    assert_eq!(deflations(&mut harness, &[(6144, 4200); 9]), 0);
    assert_eq!(deflations(&mut harness, &[(6400, 6300)]), 1);
}

#[test]
fn a_rise_that_another_program_may_have_started_is_no_deflation_of_a_guest_full_of_page_cache() {
    let counts_as_deflated = |at_rest: usize, is_auto_ballooned: bool| {
        let mut harness = reclaimed(700);
        harness.vm(101).memory.peak = Some(Mib(4196));
        harness.vm(101).memory.balloon.shares = (!is_auto_ballooned).then_some(0);
        assert_eq!(deflations(&mut harness, &vec![(4096, 700); at_rest]), 0);
        harness.vm(101).memory.balloon.shares = Some(0);
        deflations(&mut harness, &[(4196, 700); 8]) > 0
    };
    assert!(counts_as_deflated(20, false));
    assert!(!counts_as_deflated(1, false), "the agent has just started");
    assert!(!counts_as_deflated(20, true), "shares: 0 has just been repaired");
}

/// Whether the agent writes the size of a reduced container to its file, when the container has the last of these `needs`. It has
/// had 1 GiB for a minute, and the node cannot return more.
fn updates_file_of_container(needs: &[u64], pressure: bool) -> bool {
    let mut container = super::starts::container(None);
    container.configured_options.kind = vm_autoscale_model::GuestKind::Lxc;
    container.memory.configured = Mib(512);
    container.memory.balloon.configured = None;
    container.memory.balloon.actual = Reading::unknown("it is a container");
    container.memory.total = Reading::known(Mib(1024), NOW, Source::Cgroup);
    let mut harness = Harness::with_vms([container]);
    harness.snapshot.host.memory_available = Reading::known(Mib(1024), NOW, Source::Proc);
    let mut updates = false;
    for need in [needs[0]; 60].iter().chain(needs) {
        wait(&mut harness, 1);
        let need = memory_need(*need).value().cloned().unwrap();
        let need = MemoryNeed { pressure, ..need };
        harness.vm(101).memory.need = Reading::known(need, harness.snapshot.at, Source::Cgroup);
        updates = !harness.tick().upkeep.file_updates.is_empty();
    }
    updates
}

#[test]
fn the_file_of_a_reduced_container_is_written_also_while_it_is_throttled_or_rises() {
    assert!(updates_file_of_container(&[700], true));
    assert!(updates_file_of_container(&[510, 605, 700], false));
}

#[test]
fn the_target_of_an_opted_out_vm_follows_a_deflation_but_not_a_reboot() {
    for (has, keeps) in [(16_384, None), (8192, Some(Mib(8192)))] {
        let mut harness = reclaimed(1000);
        let vm = harness.vm(101);
        vm.memory.balloon.deflates_on_oom = true;
        vm.configured_options.balloon = Some(Mib(8192));
        vm.configured_options.shares = Some(0);
        harness.tick();
        ended(&mut harness, (8192, 4096), Outcome::Applied);
        harness.vm(101).tags.clear();
        harness.vm(101).memory.balloon.actual = known(&harness, has);
        // A rebooting guest does not touch the memory of its empty balloon.
        harness.vm(101).memory.touched = known(&harness, keeps.map_or(4096, |size| size.0));
        let mut after = |seconds| {
            wait(&mut harness, seconds);
            let raised = harness.tick().upkeep.outdated_shrinks;
            raised.first().map(|it| it.size)
        };
        assert_eq!([after(5), after(15)], [None, keeps], "{has}");
        if keeps.is_some() {
            assert_eq!([after(20), after(5)], [keeps, None]);
        }
    }
}
