//! Whether a guest brings plugged vCPUs online, and when to try again if it does not.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use vm_autoscale_model::{ChangeResult, Method, Moment, Outcome, OutcomeCause, Reason, VmView};

/// The minutes until the next plug, after the first ignored one and after each further one.
const RETRY_MINUTES: [u64; 4] = [2, 10, 30, 60];
/// The time until a guest that needs no more vCPUs is tested again.
const TEST_AGAIN_AFTER: Duration = Duration::from_secs(24 * 3600);
/// The time after which vCPUs count as ignored although no change has reported that, as after a restart of the agent.
const OFFLINE_FOR: Duration = Duration::from_secs(60);

/// What is known about the reaction of one guest to plugged vCPUs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct OfflineVcpus {
    pub ignored: Option<IgnoredPlug>,
    /// Whether an unplugged vCPU comes back. It is false once the guest has lacked a configured vCPU, and stays so over a power cycle,
    /// because another test could cost it that vCPU again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comes_back: Option<bool>,
    /// The first of the consecutive readings with offline vCPUs.
    #[serde(skip)]
    since: Option<Moment>,
}

/// The last plug, which the guest has ignored.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct IgnoredPlug {
    pub plugged: u32,
    pub running: u32,
    at: Moment,
    /// The number of ignored plugs before this one.
    earlier: usize,
}

impl IgnoredPlug {
    pub(crate) fn may_retry(&self, now: Moment) -> bool {
        let minutes = RETRY_MINUTES[self.earlier.min(RETRY_MINUTES.len() - 1)];
        now.since(self.at) >= Duration::from_secs(60 * minutes)
    }
}

impl OfflineVcpus {
    pub(crate) fn is_empty(&self) -> bool {
        self.ignored.is_none() && self.comes_back.is_none()
    }

    /// Whether the agent may plug a vCPU that the guest does not need.
    pub(crate) fn may_test(&self, now: Moment) -> bool {
        self.ignored.is_none_or(|last| now.since(last.at) >= TEST_AGAIN_AFTER)
    }

    fn note_ignored(&mut self, plugged: u32, running: u32, at: Moment) {
        let earlier = self.ignored.map_or(0, |last| last.earlier.saturating_add(1));
        self.ignored = Some(IgnoredPlug { plugged, running, at, earlier });
        self.comes_back.take_if(|comes_back| *comes_back);
    }

    pub(crate) fn record_change(&mut self, done: &ChangeResult) {
        match done.outcome {
            Outcome::Partial(OutcomeCause::VcpusOffline { plugged, running }) => {
                self.note_ignored(plugged, running, done.at)
            }
            Outcome::Applied if done.change.method == Method::Vcpus && done.change.grows() => {
                // A kernel that has yet to start counts a new vCPU like all others.
                let is_proof = done.change.reason != Reason::JustStarted;
                *self = Self {
                    comes_back: is_proof.then_some(true).or(self.comes_back),
                    ..Self::default()
                };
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
        let configured = vm.configured_options.vcpus.unwrap_or(vm.configured_options.max_vcpus);
        if self.ignored.is_some_and(|last| last.running < configured) {
            self.comes_back = Some(false);
        }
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
        let is_lasting = self.since.is_some_and(|since| now.since(since) >= OFFLINE_FOR);
        if is_lasting && self.ignored.is_none_or(|last| last.plugged < plugged) {
            self.note_ignored(plugged, running, now);
        }
    }
}
