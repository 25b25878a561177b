//! Tests of the outcome for each result of `qm` and each value that is read back.

use super::*;
use vm_autoscale_model::{Moment, Reason, Source, VmName};
use vm_autoscale_pve::CommandError;

fn vcpus(from: u32, to: u32) -> Change {
    Change {
        vm: "101".parse().unwrap(),
        name: VmName::new("web"),
        method: Method::Vcpus,
        from: Amount::Cpu(Cores::whole(from)),
        to: Amount::Cpu(Cores::whole(to)),
        reason: Reason::Fits,
    }
}

fn read_back(cores: u32) -> Reading<Amount> {
    Reading::known(Amount::Cpu(Cores::whole(cores)), Moment::from_millis(0), Source::Qemu)
}

#[test]
fn a_size_that_a_person_has_set_is_no_progress_of_a_change_that_did_not_run() {
    let edited = CommandResult::NothingSet(OutcomeCause::Edited);
    for cores in [1, 2, 3] {
        let guest = &GuestReaction::UsesAll;
        let outcome = judge(&vcpus(4, 2), &edited, &read_back(cores), guest, false);
        assert_eq!(outcome, Outcome::Skipped(OutcomeCause::Edited));
    }
}

#[test]
fn the_outcome_follows_the_observed_value_and_not_the_result_of_the_command() {
    let failed = CommandResult::Failed("error hotplugging cpu3".to_owned().into());
    let moved =
        CommandResult::Declined("the VM has no configuration on this node".to_owned().into());
    let hung = CommandResult::Interrupted("qm did not end within 120 s".to_owned().into());
    let blind = Reading::unknown("QEMU is busy");
    let cases = [
        (vcpus(1, 4), &CommandResult::Returned, read_back(4), false, "applied"),
        (vcpus(1, 4), &failed, read_back(4), false, "applied"),
        (vcpus(1, 4), &hung, read_back(4), false, "applied"),
        (
            vcpus(1, 4),
            &failed,
            read_back(2),
            false,
            "partial: reached 2 cores instead of 4 cores (error hotplugging cpu3)",
        ),
        (
            vcpus(4, 1),
            &CommandResult::Returned,
            read_back(2),
            true,
            "partial: reached 2 cores instead of 1 core",
        ),
        (
            vcpus(1, 4),
            &CommandResult::Returned,
            read_back(1),
            true,
            "pending: the value waits for the next power cycle",
        ),
        (
            vcpus(1, 4),
            &failed,
            read_back(1),
            true,
            "pending: the value waits for the next power cycle (error hotplugging cpu3)",
        ),
        (vcpus(1, 4), &failed, read_back(1), false, "refused: error hotplugging cpu3"),
        (
            vcpus(1, 4),
            &CommandResult::Returned,
            read_back(1),
            false,
            "refused: qm reported success, but the value did not change",
        ),
        (
            vcpus(1, 4),
            &hung,
            read_back(1),
            false,
            "unknown: qm did not end within 120 s; the change can still take effect",
        ),
        (
            vcpus(4, 1),
            &CommandResult::Returned,
            read_back(6),
            false,
            "refused: qm reported success, but the value did not change",
        ),
        (
            vcpus(1, 4),
            &CommandResult::Returned,
            blind,
            false,
            "unknown: the value cannot be read back: QEMU is busy",
        ),
        (
            vcpus(1, 4),
            &moved,
            read_back(1),
            false,
            "skipped: the VM has no configuration on this node",
        ),
    ];
    for (change, ran, read_back, pending, expected) in cases {
        assert_eq!(
            judge(&change, ran, &read_back, &GuestReaction::UsesAll, pending).to_string(),
            expected,
            "{ran:?} {read_back:?}"
        );
    }
}

#[test]
fn a_dimm_that_only_qemu_has_lost_makes_the_change_partial() {
    let [from, to] = [Mib(4096), Mib(3584)].map(Amount::Memory);
    let failed = CommandResult::Failed("error unplug memory module".to_owned().into());
    let outcome_at = |plugged, method, ran, configured| {
        let change = Change { method, from, to, ..vcpus(1, 1) };
        let plugged = Reading::known(plugged, Moment::from_millis(0), Source::Qemu);
        unrecorded_dimms(&change, ran, &plugged, Mib(configured))
    };
    assert_eq!(outcome_at(from, Method::Dimm, &failed, 8192), None);
    let outcome = |method, ran, configured| outcome_at(to, method, ran, configured);
    let text = outcome(Method::Dimm, &failed, 4096).unwrap().to_string();
    assert!(text.starts_with("partial: the configuration has 4 GiB, QEMU has 3.5 GiB"), "{text}");
    assert_eq!(outcome(Method::Dimm, &failed, 3584), None);
    assert_eq!(outcome(Method::Balloon, &failed, 4096), None);
    // After a successful command, another `memory` is an edit by an admin.
    assert_eq!(outcome(Method::Dimm, &CommandResult::Returned, 4096), None);
}

/// The outcome of a scale-up that had no effect, and whose command failed with `cause`.
fn after_failure(cause: Cause) -> Outcome {
    let ran = CommandResult::from_set(Err(SetError::Command(CommandError {
        command: "qm set 101 --vcpus 4".to_owned(),
        cause,
        elapsed: std::time::Duration::from_secs(10),
    })));
    judge(&vcpus(1, 4), &ran, &read_back(1), &GuestReaction::UsesAll, false)
}

#[test]
fn a_change_that_met_a_lock_is_skipped_and_decided_again() {
    let outcome = after_failure(Cause::LockTimeout);
    assert!(matches!(outcome, Outcome::Skipped(_)), "{outcome:?}");
}

#[test]
fn a_command_without_an_exit_code_can_still_take_effect() {
    let lost = Cause::StatusLost("ECHILD".to_owned());
    for cause in [Cause::TimedOut, Cause::Killed(9), lost] {
        let outcome = after_failure(cause);
        assert!(matches!(outcome, Outcome::Unknown(_)), "{outcome:?}");
    }
}

#[test]
fn a_change_is_partial_if_the_guest_uses_a_part_and_unknown_if_the_guest_reports_nothing() {
    let judged = |guest| {
        judge(&vcpus(1, 4), &CommandResult::Returned, &read_back(4), &guest, false).to_string()
    };
    assert_eq!(
        judged(GuestReaction::UsesPart(OutcomeCause::VcpusOffline { plugged: 4, running: 1 })),
        "partial: QEMU has 4 vCPUs, the guest uses 1"
    );
    assert!(
        judged(GuestReaction::Unreported(OutcomeCause::NoVcpuThreads))
            .starts_with("unknown: QEMU has the new value")
    );
}

#[test]
fn a_change_is_refused_if_the_method_is_beyond_its_target_or_has_other_dimms() {
    for (from, to, position, may_start) in [(2, 4, 3, true), (2, 4, 6, false), (4, 2, 1, false)] {
        let checked = check_direction(&vcpus(from, to), &read_back(position));
        assert_eq!(checked.is_ok(), may_start, "{from} → {to} at {position}");
    }
    let gib = |size| Amount::Memory(Mib::gib(size));
    let plug = Change { method: Method::Dimm, from: gib(2), to: gib(4), ..vcpus(1, 1) };
    let at = |size| Reading::known(gib(size), Moment::default(), Source::Qemu);
    assert!(check_direction(&plug, &at(2)).is_ok());
    assert!(check_direction(&plug, &at(3)).is_err());
}

#[test]
fn cores_of_a_container_that_do_not_move_name_pvestatd() {
    let change = Change { method: Method::Cores, ..vcpus(1, 4) };
    let (ran, guest) = (&CommandResult::Returned, &GuestReaction::UsesAll);
    let outcome = judge(&change, ran, &read_back(1), guest, false).to_string();
    assert!(outcome.contains("systemctl status pvestatd"), "{outcome}");
}
