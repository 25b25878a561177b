//! A guest with `deflate-on-oom` takes memory out of its balloon by itself. This tells such a move from a reboot.

use crate::tuning::TUNING;
use vm_autoscale_model::{Mib, Moment};

use super::BalloonState;
use crate::usage::Usage;

/// Whether a guest with `deflate-on-oom` has left its target.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Deflation {
    None,
    /// The size has risen above this target, which also happens at a reboot.
    Suspected(Mib),
    /// The guest was out of memory.
    Confirmed(Mib),
}

impl BalloonState {
    /// Returns whether `usage` is the first to show that the guest has left its target because it was out of memory: it
    /// still needs more than the target, or it was full and keeps the memory. Page cache also fills a guest, so that alone
    /// proves nothing if another program may have raised the target.
    pub(crate) fn confirm_deflation(&mut self, usage: &Usage, now: Moment) -> bool {
        let Some(seen) = &mut self.seen else {
            return false;
        };
        let Deflation::Suspected(target) = seen.deflation else {
            return false;
        };
        let was_full =
            usage.was_full && now.since(seen.since) >= TUNING.at_rest && seen.in_doubt.is_none();
        let is_shown = usage.least > target || was_full;
        if is_shown {
            seen.deflation = Deflation::Confirmed(target);
        }
        is_shown
    }

    /// Whether the target of the balloon is still below the memory that the guest has taken.
    pub(crate) fn has_deflated(&self) -> bool {
        self.seen.is_some_and(|seen| matches!(seen.deflation, Deflation::Confirmed(_)))
    }
}
