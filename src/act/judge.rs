//! Derives the outcome of a change from the readings. The value that was read back decides, not the result of the
//! command.

use crate::model::{Amount, Change, Cores, GuestKind, Lever, Mib, Outcome, OutcomeCause, Reading};

use crate::pve::Cause;

use super::guest::GuestReaction;
use super::setter::SetError;

/// The largest rounding error of a quota. Proxmox VE stores the quota in whole percents.
pub(super) const QUOTA_TOLERANCE: Cores = Cores::milli(21);

/// The result of the command that made a change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum CommandResult {
    /// The command reported success, which proves nothing.
    Returned,
    /// The command reported an error.
    Failed(OutcomeCause),
    /// Proxmox VE declined the change, because the VM moved or is locked, or there is no quorum.
    Declined(OutcomeCause),
    /// The command was killed or did not finish. It may have made a part of the change.
    Interrupted(OutcomeCause),
    /// The agent has set nothing: no command ran, or Proxmox VE declined the command before its first write.
    NothingSet(OutcomeCause),
    /// The guest needed the memory, or the agent could not rule that out. The guest got the memory back.
    Undone(OutcomeCause),
}

impl CommandResult {
    /// The result of a `qm` or `pct` command.
    pub(super) fn from_set(result: Result<(), SetError>) -> Self {
        let error = match result {
            Ok(()) => return Self::Returned,
            Err(SetError::NotStarted(why)) => return Self::Declined(why.into()),
            Err(SetError::Command(error)) => error,
        };
        match error.cause {
            Cause::TimedOut | Cause::Killed(_) | Cause::StatusLost(_) => {
                Self::Interrupted(OutcomeCause::from_error(error))
            }
            // The next tick decides again.
            cause if cause.is_declined() => Self::Declined(cause.to_string().into()),
            _ => Self::Failed(OutcomeCause::from_error(error)),
        }
    }
}

/// The outcome of `change`. `read_back` is the value that was read back.
///
/// `guest` shows whether the guest uses the new resources. `pending` is true if Proxmox VE keeps the value for the next
/// power cycle.
pub(super) fn judge(
    change: &Change,
    ran: &CommandResult,
    read_back: &Reading<Amount>,
    guest: &GuestReaction,
    pending: bool,
) -> Outcome {
    // In these cases the agent has not set the value that was read back.
    if let CommandResult::Undone(_) | CommandResult::NothingSet(_) = ran {
        return without_effect(change, ran);
    }
    let value = match read_back {
        Reading::Known { value, .. } => value.value(),
        Reading::Unknown(why) => {
            return Outcome::Unknown(with_error(ran, OutcomeCause::NotReadBack(why.clone())));
        }
    };

    // `moved` is the progress towards the target, and is positive for both a growth and a shrink.
    let (from, to) = (change.from.value(), change.to.value());
    let moved = (value - from) * (to - from).signum();
    let tolerance = tolerance(change);
    let full_distance = (to - from).abs() - tolerance;
    if moved >= full_distance {
        // For containers, the kernel gets the value before the configuration is written.
        if change.lever.guest() == GuestKind::Lxc && *ran != CommandResult::Returned {
            return Outcome::Partial(with_error(ran, OutcomeCause::OnlyInKernel));
        }
        return match guest {
            GuestReaction::UsesAll => Outcome::Applied,
            GuestReaction::UsesPart(what) => Outcome::Partial(with_error(ran, what.clone())),
            GuestReaction::Unreported(why) => Outcome::Unknown(with_error(
                ran,
                OutcomeCause::UseUnknown(Box::new(why.clone())),
            )),
        };
    }

    let reached = change.lever.resource().amount(value);
    if moved > tolerance {
        let wanted = change.to;
        return Outcome::Partial(with_error(ran, OutcomeCause::Reached { reached, wanted }));
    }

    if pending {
        return Outcome::Pending(with_error(ran, OutcomeCause::WaitsForPowerCycle));
    }
    without_effect(change, ran)
}

/// The outcome of a change of modules after which QEMU has another size than the `configured` one: the guest gave a
/// module up after `qm` had stopped waiting, or `qm` ended before it wrote the new size.
pub(super) fn unrecorded_modules(
    change: &Change,
    ran: &CommandResult,
    read_back: &Reading<Amount>,
    configured: Mib,
) -> Option<Outcome> {
    let &Amount::Memory(plugged) = read_back.value()? else {
        return None;
    };
    let has_failed = matches!(
        ran,
        CommandResult::Failed(_) | CommandResult::Declined(_) | CommandResult::Interrupted(_)
    );
    let has_moved = change.lever == Lever::Dimm && Amount::Memory(plugged) != change.from;
    let cause = OutcomeCause::ModulesDiffer {
        configured,
        plugged,
    };
    (has_failed && has_moved && plugged != configured)
        .then(|| Outcome::Partial(with_error(ran, cause)))
}

/// Refuses a `change` whose lever has moved beyond the target since the decision. A growth would then take resources
/// from the guest. `read_back` is the present position.
pub(super) fn check_direction(
    change: &Change,
    read_back: &Reading<Amount>,
) -> Result<(), OutcomeCause> {
    let Some(&position) = read_back.value() else {
        return Ok(());
    };
    let (from, to) = (change.from.value(), change.to.value());
    let is_beyond = (position.value() - to) * (to - from).signum() > tolerance(change);
    // The check of the guest needs the exact size of the new modules.
    let has_other_modules = change.lever == Lever::Dimm && position != change.from;
    match is_beyond || has_other_modules {
        true => Err(OutcomeCause::MovedMeanwhile(position)),
        false => Ok(()),
    }
}

/// The outcome of a change that did not move the value towards the target.
fn without_effect(change: &Change, ran: &CommandResult) -> Outcome {
    match ran {
        CommandResult::Interrupted(why) => {
            Outcome::Unknown(OutcomeCause::Unfinished(Box::new(why.clone())))
        }
        CommandResult::Declined(why) | CommandResult::NothingSet(why) => {
            Outcome::Skipped(why.clone())
        }
        CommandResult::Failed(why) => Outcome::Refused(why.clone()),
        CommandResult::Undone(why) => Outcome::Undone(why.clone()),
        CommandResult::Returned => Outcome::Refused(OutcomeCause::NoEffect(change.lever.guest())),
    }
}

/// The tolerance for rounding in QEMU's pages and in quotas.
fn tolerance(change: &Change) -> f64 {
    match (change.lever, change.to) {
        (Lever::Cpulimit | Lever::Quota, _) => QUOTA_TOLERANCE.as_f64(),
        (_, Amount::Cpu(_)) => Cores::milli(1).as_f64(),
        (_, Amount::Memory(_)) => Mib(1).as_f64(),
    }
}

/// The observation, followed by the error of the command, if any.
fn with_error(ran: &CommandResult, read_back: OutcomeCause) -> OutcomeCause {
    match ran {
        CommandResult::Returned | CommandResult::NothingSet(_) => read_back,
        CommandResult::Failed(why)
        | CommandResult::Declined(why)
        | CommandResult::Interrupted(why)
        | CommandResult::Undone(why) => {
            OutcomeCause::WithError(Box::new(read_back), Box::new(why.clone()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Moment, Reason, Source, VmName};
    use crate::pve::CommandError;

    fn vcpus(from: u32, to: u32) -> Change {
        Change {
            vm: "101".parse().unwrap(),
            name: VmName::new("web"),
            lever: Lever::Vcpus,
            from: Amount::Cpu(Cores::whole(from)),
            to: Amount::Cpu(Cores::whole(to)),
            reason: Reason::Fits,
        }
    }

    fn read_back(cores: u32) -> Reading<Amount> {
        Reading::known(
            Amount::Cpu(Cores::whole(cores)),
            Moment::from_millis(0),
            Source::Qemu,
        )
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
            (
                vcpus(1, 4),
                &CommandResult::Returned,
                read_back(4),
                false,
                "applied",
            ),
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
            (
                vcpus(1, 4),
                &failed,
                read_back(1),
                false,
                "refused: error hotplugging cpu3",
            ),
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
    fn a_module_that_only_qemu_has_lost_makes_the_change_partial() {
        let [from, to] = [Mib(4096), Mib(3584)].map(Amount::Memory);
        let failed = CommandResult::Failed("error unplug memory module".to_owned().into());
        let outcome_at = |plugged, lever, ran, configured| {
            let change = Change {
                lever,
                from,
                to,
                ..vcpus(1, 1)
            };
            let plugged = Reading::known(plugged, Moment::from_millis(0), Source::Qemu);
            unrecorded_modules(&change, ran, &plugged, Mib(configured))
        };
        assert_eq!(outcome_at(from, Lever::Dimm, &failed, 8192), None);
        let outcome = |lever, ran, configured| outcome_at(to, lever, ran, configured);
        let text = outcome(Lever::Dimm, &failed, 4096).unwrap().to_string();
        assert!(
            text.starts_with("partial: the configuration has 4 GiB, QEMU has 3.5 GiB"),
            "{text}"
        );
        assert_eq!(outcome(Lever::Dimm, &failed, 3584), None);
        assert_eq!(outcome(Lever::Balloon, &failed, 4096), None);
        // After a successful command, another `memory` is an edit by an admin.
        assert_eq!(outcome(Lever::Dimm, &CommandResult::Returned, 4096), None);
    }

    /// The outcome of a growth that had no effect, and whose command failed with `cause`.
    fn after_failure(cause: Cause) -> Outcome {
        let ran = CommandResult::from_set(Err(SetError::Command(CommandError {
            command: "qm set 101 --vcpus 4".to_owned(),
            cause,
            elapsed: std::time::Duration::from_secs(10),
        })));
        judge(
            &vcpus(1, 4),
            &ran,
            &read_back(1),
            &GuestReaction::UsesAll,
            false,
        )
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
            judge(
                &vcpus(1, 4),
                &CommandResult::Returned,
                &read_back(4),
                &guest,
                false,
            )
            .to_string()
        };
        assert_eq!(
            judged(GuestReaction::UsesPart(OutcomeCause::VcpusOffline {
                plugged: 4,
                running: 1
            })),
            "partial: QEMU has 4 vCPUs, the guest uses 1"
        );
        assert!(
            judged(GuestReaction::Unreported(OutcomeCause::NoVcpuThreads))
                .starts_with("unknown: QEMU has the new value")
        );
    }
}
