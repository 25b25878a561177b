//! Tells a problem that is solved from one that the decisions no longer show.

use vm_autoscale_model::{
    FixedBy, Plan, Problem, ProblemEnd, Reason, Resource, Snapshot, Verdict, VmRef,
};

/// The reason why a problem is not found any more.
pub(super) enum Absence {
    Solved,
    /// The VM is not judged any more, for this reason.
    NotJudged(ProblemEnd),
    /// The VM cannot be judged for now, so the problem may still exist.
    Hidden,
    /// The VM keeps its size for another reason, which can last.
    Replaced,
}

/// The reason why `problem` of `vm` is not among the problems of this tick.
pub(super) fn absence(
    problem: &Problem,
    vm: Option<&VmRef>,
    snapshot: &Snapshot,
    plan: &Plan,
) -> Absence {
    let is_judged = !matches!(problem, Problem::Killed(_) | Problem::Rightsized(_));
    if !is_judged {
        return Absence::Solved;
    }
    let Some(vm) = vm else {
        return Absence::Solved;
    };
    if matches!(problem, Problem::NextStart(_) | Problem::NotSelected(_)) {
        return match snapshot.vms.get(&vm.id) {
            Some(vm) if vm.owner != snapshot.node => Absence::NotJudged(ProblemEnd::Moved),
            _ => Absence::Solved,
        };
    }
    if !snapshot.vms.contains_key(&vm.id) {
        return Absence::NotJudged(ProblemEnd::NotManaged);
    }
    let resource = problem.resource().unwrap_or(Resource::Cpu);
    let verdict = plan.verdict(vm.id, resource);
    match verdict.map(|verdict| &verdict.reason) {
        Some(Reason::NotRunning | Reason::Template) => Absence::NotJudged(ProblemEnd::NotRunning),
        Some(Reason::OtherNode { .. }) => Absence::NotJudged(ProblemEnd::Moved),
        Some(reason) if matches!(problem, Problem::KeptSmall(..)) => match reason {
            Reason::Unreadable { .. } | Reason::BadSettings { .. } | Reason::HandOver { .. } => {
                Absence::Hidden
            }
            _ if verdict.is_some_and(|verdict| verdict.allocation.get().is_none()) => {
                Absence::Hidden
            }
            _ if verdict.is_some_and(|verdict| verdict.misses_own_size) => Absence::Replaced,
            _ => Absence::Solved,
        },
        Some(
            Reason::Paused { .. }
            | Reason::NoQuorum
            | Reason::Locked { .. }
            | Reason::HighAvailability { .. }
            | Reason::HandOver { .. }
            | Reason::Releasing { .. }
            | Reason::Unreadable { .. }
            | Reason::BadSettings { .. }
            | Reason::NotExecuting { .. }
            | Reason::InProgress
            | Reason::WaitsForSlot
            | Reason::MemoryStillRises
            | Reason::CoolingDown { .. },
        ) => Absence::Hidden,
        Some(Reason::Unmeasured { .. }) if matches!(problem, Problem::OfflineVcpus(_)) => {
            Absence::Hidden
        }
        // The VM still has no method.
        Some(Reason::AtMax { .. }) if verdict.is_some_and(|verdict| verdict.method.is_none()) => {
            Absence::Hidden
        }
        _ if verdict.is_some_and(|verdict| is_replaced(problem, verdict)) => Absence::Replaced,
        _ => Absence::Solved,
    }
}

/// Whether the decision ended before the check that finds `problem`.
fn is_replaced(problem: &Problem, verdict: &Verdict) -> bool {
    let is_checked_last = matches!(
        problem,
        Problem::HostFull(_) | Problem::NoFailoverFit(..) | Problem::ChangeBlocked(..)
    );
    match verdict.reason {
        _ if problem.resource().is_none() => false,
        Reason::Unmeasured { .. }
        | Reason::Fixed { why: FixedBy::CpuOff | FixedBy::MemoryOff | FixedBy::AmbiguousLimit } => {
            true
        }
        Reason::NoMethod { .. } => is_checked_last || verdict.need.value().is_none(),
        Reason::BackingOff { .. }
        | Reason::BudgetUsedUp { .. }
        | Reason::HeldByHand { .. }
        | Reason::ChangeCapReached { .. }
        | Reason::GuestIgnores { .. }
        | Reason::NotAutomatic { .. } => is_checked_last,
        _ => false,
    }
}
