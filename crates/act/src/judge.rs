//! Derives the outcome of a change from the readings. The value that was read back decides, not the result of the
//! command.

use vm_autoscale_model::{
    Amount, Change, Cores, GuestKind, Method, Mib, Outcome, OutcomeCause, Reading,
};

use vm_autoscale_pve::Cause;

use super::guest::GuestReaction;
use super::setter::SetError;

/// The largest rounding error of a CPU limit. Proxmox VE stores the CPU limit in whole percents.
pub(super) const CPU_LIMIT_TOLERANCE: Cores = Cores::milli(21);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum CommandResult {
    /// The command reported success, which proves nothing.
    Returned,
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
            Err(SetError::NotStarted(why)) => return Self::Declined(why),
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

    // `moved` is the progress towards the target, and is positive for both a scale-up and a shrink.
    let from = change.from.value();
    let to = change.to.value();
    let moved = (value - from) * (to - from).signum();
    let tolerance = tolerance(change);
    let full_distance = (to - from).abs() - tolerance;
    if moved >= full_distance {
        // For containers, the kernel gets the value before the configuration is written.
        if change.method.guest() == GuestKind::Lxc && *ran != CommandResult::Returned {
            return Outcome::Partial(with_error(ran, OutcomeCause::OnlyInKernel));
        }
        return match guest {
            GuestReaction::UsesAll => Outcome::Applied,
            GuestReaction::UsesPart(what) => Outcome::Partial(with_error(ran, what.clone())),
            GuestReaction::Unreported(why) => {
                Outcome::Unknown(with_error(ran, OutcomeCause::UseUnknown(Box::new(why.clone()))))
            }
        };
    }

    let reached = change.method.resource().amount(value);
    if moved > tolerance {
        let wanted = change.to;
        return Outcome::Partial(with_error(ran, OutcomeCause::Reached { reached, wanted }));
    }

    if pending {
        return Outcome::Pending(with_error(ran, OutcomeCause::WaitsForPowerCycle));
    }
    without_effect(change, ran)
}

/// The outcome of a change of DIMMs after which QEMU has another size than the `configured` one: the guest gave a
/// DIMM up after `qm` had stopped waiting, or `qm` ended before it wrote the new size.
pub(super) fn unrecorded_dimms(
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
    let has_moved = change.method.plugs_dimms() && Amount::Memory(plugged) != change.from;
    let cause = OutcomeCause::DimmsDiffer { configured, plugged };
    (has_failed && has_moved && plugged != configured)
        .then(|| Outcome::Partial(with_error(ran, cause)))
}

/// Refuses a `change` whose method has moved beyond the target since the decision. A scale-up would then take resources
/// from the guest. `read_back` is the present position.
pub(super) fn check_direction(
    change: &Change,
    read_back: &Reading<Amount>,
) -> Result<(), OutcomeCause> {
    let Some(&position) = read_back.value() else {
        return Ok(());
    };
    let from = change.from.value();
    let to = change.to.value();
    let is_beyond = (position.value() - to) * (to - from).signum() > tolerance(change);
    // The check of the guest needs the exact size of the new DIMMs.
    let has_other_dimms = change.method.plugs_dimms() && position != change.from;
    if is_beyond || has_other_dimms { Err(OutcomeCause::MovedMeanwhile(position)) } else { Ok(()) }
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
        CommandResult::Returned => Outcome::Refused(match change.method {
            // `pct set --cores` only writes the configuration (pvestatd.pm: rebalance_lxc_containers).
            Method::Cores => OutcomeCause::CpusNotMoved,
            method => OutcomeCause::NoEffect(method.guest()),
        }),
    }
}

/// The tolerance for rounding in QEMU's pages and in CPU limits.
fn tolerance(change: &Change) -> f64 {
    match (change.method, change.to) {
        (Method::Cpulimit | Method::ContainerCpuLimit, _) => CPU_LIMIT_TOLERANCE.as_f64(),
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
mod tests;
