//! The sentences about a change.

use vm_autoscale_model::{Change, ChangeResult, Outcome, Reason, span};

use crate::reason::sentence;

/// `vCPUs 1 → 4: needs 3.6 cores; applied in 1.2 s`
pub fn result(done: &ChangeResult) -> String {
    let end = match (&done.outcome, done.now.value()) {
        (Outcome::Applied, _) => format!("applied in {}", span(done.took)),
        (outcome, Some(now)) => format!("{outcome} (now {now})"),
        (outcome, None) => format!("{outcome} (the value now is unknown)"),
    };
    format!("{}: {}; {end}", done.change, why(&done.change))
}

/// The reason as the rest of the sentence "vCPUs 1 → 4: …".
pub fn why(change: &Change) -> String {
    let kind = change.method.guest();
    let reason = match &change.reason {
        Reason::NotAutomatic { why, .. } => why.as_ref(),
        reason => reason,
    };
    match reason {
        // The measured usage includes the threads of QEMU, which are no part of the allocation.
        Reason::Saturated { usage } if usage.value() > change.from.value() => {
            sentence(&Reason::Saturated { usage: change.from }, kind, None)
        }
        Reason::ReclaimedForNode { enough, cause } if change.to.value() < enough.value() => {
            let cause = cause.as_ref().map_or("the node needs it".to_owned(), ToString::to_string);
            format!("needs {enough} with its headroom, and gets less because {cause}")
        }
        reason => sentence(reason, kind, None),
    }
}
