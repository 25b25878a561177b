//! The vCPUs that a guest leaves offline: the agent unplugs them, and tries again later.
//!
//! Leaving them plugged would gain nothing. A udev rule that the admin adds acts only on the next plug, and after a reset the
//! guest would have all of them without a need.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use vm_autoscale_model::{
    ChangeResult, Cores, Method, Mode, Moment, Outcome, OutcomeCause, Reason, Resource, Size,
    VmView,
};

use super::engine::Evaluation;
use super::learned::Learned;
use super::methods::{UsableMethod, usable_method};
use super::proposal::Proposal;

/// The minutes until the next plug, after the first ignored one and after each further one.
const RETRY_MINUTES: [u64; 4] = [2, 10, 30, 60];
/// The time after which vCPUs count as ignored although no change has reported that, as after a restart of the agent.
const OFFLINE_FOR: Duration = Duration::from_secs(60);

/// What is known about the reaction of one guest to plugged vCPUs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct OfflineVcpus {
    ignored: Option<IgnoredPlug>,
    /// The first of the consecutive readings with offline vCPUs.
    #[serde(skip)]
    since: Option<Moment>,
}

/// The last plug, which the guest has ignored.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
struct IgnoredPlug {
    plugged: u32,
    running: u32,
    at: Moment,
    /// The number of ignored plugs before this one.
    earlier: usize,
}

impl OfflineVcpus {
    pub(crate) fn is_empty(&self) -> bool {
        self.ignored.is_none()
    }

    fn note_ignored(&mut self, plugged: u32, running: u32, at: Moment) {
        let earlier = self
            .ignored
            .map_or(0, |last| last.earlier.saturating_add(1));
        self.ignored = Some(IgnoredPlug {
            plugged,
            running,
            at,
            earlier,
        });
    }

    pub(crate) fn record_change(&mut self, done: &ChangeResult) {
        match done.outcome {
            Outcome::Partial(OutcomeCause::VcpusOffline { plugged, running }) => {
                self.note_ignored(plugged, running, done.at)
            }
            Outcome::Applied if done.change.method == Method::Vcpus && done.change.grows() => {
                *self = Self::default()
            }
            _ => {}
        }
    }

    pub(crate) fn record_reading(&mut self, vm: &VmView, now: Moment) {
        let Some((plugged, uptime)) = vm.cpu.vcpus.get().zip(vm.uptime.get()) else {
            return;
        };
        let running = plugged.saturating_sub(vm.cpu.idle).max(1);
        let is_settled = vm.running_changes.is_empty();
        self.ignored.take_if(|last| {
            last.at = last.at.min(now);
            // A power cycle can have brought the guest agent.
            let has_restarted = !vm.resumed && now - uptime > last.at;
            // The readings show no offline vCPUs while a guest may still start them.
            let came_late = is_settled && uptime >= VmView::LONGEST_BOOT && running >= last.plugged;
            has_restarted || came_late
        });
        let has_offline =
            is_settled && running < plugged && vm.set_by_agent.contains(&Method::Vcpus);
        self.since = has_offline.then(|| self.since.unwrap_or(now).min(now));
        let is_lasting = self
            .since
            .is_some_and(|since| now.since(since) >= OFFLINE_FOR);
        if is_lasting && self.ignored.is_none_or(|last| last.plugged < plugged) {
            self.note_ignored(plugged, running, now);
        }
    }
}

impl Evaluation<'_> {
    /// Changes the `proposal` for the CPU of a guest that has ignored its last plug.
    pub(super) fn allow_for_offline_vcpus(
        &self,
        vm: &VmView,
        proposal: &mut Proposal,
        learned: &Learned,
    ) {
        let Some(IgnoredPlug {
            plugged,
            running,
            at,
            earlier,
        }) = learned.state(vm.id, Resource::Cpu).offline_vcpus.ignored
        else {
            return;
        };
        if proposal.verdict.method != Some(Method::Vcpus) {
            return;
        }
        let Ok(method) = usable_method(vm, Method::Vcpus, self.now, self.oldest) else {
            return;
        };
        let reason = Reason::GuestIgnores { plugged, running };
        proposal.verdict.leaves_vcpus_offline = true;
        proposal.adjustment = None;

        // The configured vCPUs stay plugged, so that the guest has them after its next boot.
        let configured = method.configured_size(vm);
        let kept = Size::from(Cores::whole(running)).max(configured);
        let can_unplug = self.vm_settings().mode == Mode::Auto
            && method.no_shrink.is_none()
            && vm.set_by_agent.contains(&Method::Vcpus)
            && self.check_obstacles(vm, &method, false, learned).is_ok();
        if method.position > kept && can_unplug {
            let all = UsableMethod {
                allocation: method.position,
                ..method
            };
            return proposal.set_target(all, kept, reason);
        }

        let minutes = RETRY_MINUTES[earlier.min(RETRY_MINUTES.len() - 1)];
        let may_retry = self.now.since(at) >= Duration::from_secs(60 * minutes);
        // The guest would not get back a configured vCPU that is unplugged now.
        proposal.target.take_if(|(method, to)| {
            if method.grows_to(*to) {
                return !may_retry;
            }
            *to = to.max(configured);
            !method.shrinks_to(*to)
        });
        if proposal.target.is_none()
            && proposal.recommended.is_none()
            && vm.running_changes.is_empty()
        {
            proposal.verdict.reason = reason;
        }
    }
}
