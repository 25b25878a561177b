//! What a guest above its configured size must not keep while the agent cannot act.
//!
//! A pause and a stop first take back the growth that the guest does not use. The rest can be in the way of a guest that arrives, so the
//! OOM killer of the node ends a grown guest first.

use std::time::Duration;

use vm_autoscale_model::{GuestKind, Mib, Mode, Moment, Reason, Resource, Size, VmView};

use super::allowance::Step;
use super::methods::UsableMethod;
use super::need::Need;
use super::range::Range;
use super::{Evaluation, live};
use crate::gates;
use crate::learned::{BalloonState, Learned};
use crate::tuning::TUNING;

impl Evaluation<'_> {
    /// The shrink that leaves `vm` its configured size, or its present need with headroom if that is more.
    pub(super) fn without_unused_growth(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        range: &Range,
        need: &Need,
        learned: &Learned,
    ) -> Option<Step> {
        let configured = live::known_configured_size(vm, method, self.snapshot)?;
        let state = learned.state(vm.id, Resource::Memory);
        let is_blocked = if method.method.moves_balloon() {
            live::check_migration(vm).is_err()
        } else {
            gates::blocked(vm, self.snapshot)
                .is_some_and(|why| !matches!(why, Reason::Paused { .. }))
        };
        if !method.shrinks_to(configured)
            || !state.balloon.is_agents(vm)
            || self.vm_settings().mode != Mode::Auto
            || method.no_shrink.is_some()
            || need.wanted.size > method.allocation
            || state.balloon.is_inflating(vm, self.now)
            || live::is_changing_memory(vm)
            || is_blocked
        {
            return None;
        }
        self.check_backoff(vm, method, false, learned).ok()?;
        let peak = need.amount + state.rise.lead();
        let size = self.size_without_surplus(vm, method, configured, peak);
        let size = range.stop_for(method, size.max(need.promised()));
        let method = UsableMethod { shrink_at_most: Size::INFINITE, ..method.clone() };
        let to = self.shrink(vm, &method, size, Duration::ZERO, None, learned);
        Some(Step::new(method, to.ok()?))
    }

    /// Whether a pause has just begun. Its time can come from the clock of another node.
    pub(super) fn pause_begins(&self) -> bool {
        let pause = self.snapshot.cluster.pause.as_ref();
        pause.is_some_and(|it| {
            self.now.since(it.since).max(it.since.since(self.now)) < TUNING.pause_begins
        })
    }
}

/// Whether the running `vm` has more than its configured size, is about to get `more`, or can take more by `deflate-on-oom`. `None` if
/// its size is unknown.
pub(crate) fn is_killed_first(
    vm: &VmView,
    balloon: &BalloonState,
    more: Size,
    now: Moment,
) -> Option<bool> {
    let size = match vm.kind() {
        GuestKind::Qemu => {
            let (current, target) = balloon.size_and_target(vm, now)?;
            if vm.memory.balloon.deflates_on_oom {
                current.max(target).max(vm.memory.configured.into())
            } else {
                current.max(target)
            }
        }
        GuestKind::Lxc => vm.memory.total.get()?.into(),
    };
    // A balloon at rest can be less than a step above the configured size.
    Some(size + more >= (vm.configured_options.most_memory() + Mib(64)).into())
}
