//! Finds out after each boot whether the guest uses the memory of its virtio-mem device, and keeps the request of the device right.
//!
//! | the device has | the agent |
//! |---|---|
//! | no request, and is untested in this boot | requests [`VirtioMem::TEST`] |
//! | raised the guest's total | lets the guest agent choose the zone for later memory, and takes the test back |
//! | plugged memory that is offline | lets the guest agent bring it online |
//! | failed | leaves only the test, so that it sees a later success |
//! | less than the request, as after a migration or a save | repeats the request |
//! | less than the request for long | reports that the driver has stalled, until it plugs again |
//! | stopped unplugging, and the guest's need fits its `memory` | marks a rest with [`VirtioMem::REST`] |
//! | stopped unplugging in a guest that needs more | requests what it has |
//!
//! The test also runs beside a balloon at rest, because a VM can be reduced from its boot on. It is no part of the size, so the balloon
//! offsets nothing.
//!
//! The last row matters because the driver keeps trying by itself. It would take that memory when the guest has come to need it.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::tuning::TUNING;
use vm_autoscale_model::{
    CapabilityCause, FailedPlug, Mib, Moment, PlugFault, VirtioMem, VirtioMemStep, VmView,
};

/// What is known about the device of one VM.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Plugging {
    /// Whether the guest has left memory offline in an earlier boot, so that the guest agent need not wait for that to show.
    leaves_offline: bool,
    #[serde(skip)]
    boot: Boot,
}

/// What this process has seen since the guest booted.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
struct Boot {
    uptime: Duration,
    works: bool,
    /// The memory that the balloon leaves, and the time at which it last moved.
    balloon: Option<(Mib, Option<Moment>)>,
    /// The guest's total with this balloon, before anything was plugged.
    total: Option<Mib>,
    /// The fault that the readings suggest, and the time since when.
    suspected: Option<(PlugFault, Moment)>,
    first_call: Option<Moment>,
    called: Option<Moment>,
    /// The device at the last reading, and whether the last change of its request has lowered it.
    device: VirtioMem,
    is_lowered: bool,
    /// Whether the settings or a pause rule the test out.
    is_exempt: bool,
}

/// What the decision knows about a VM beside its device.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Circumstances {
    /// Whether the VM may grow through the device.
    pub(crate) may_grow: bool,
    /// Whether its `memory` alone would leave the guest its need and its minimum.
    pub(crate) fits_memory: bool,
    /// The time for which its size has not changed.
    pub(crate) rested: Duration,
}

impl Plugging {
    pub(crate) fn is_empty(&self) -> bool {
        !self.leaves_offline
    }

    /// Follows the reading of `vm` at `now`.
    pub(crate) fn record_reading(&mut self, vm: &VmView, now: Moment) {
        let was_stalled = self.fault_for(TUNING.plug_fails_after, now) == Some(PlugFault::Stalled);
        let memory = &vm.memory;
        let boot = &mut self.boot;
        let uptime = vm.uptime.get().unwrap_or(boot.uptime);
        // A reset removes the statistics.
        if uptime < boot.uptime || vm.can.balloon.obstacle() == Some(&CapabilityCause::NoDriver) {
            *boot = Boot::default();
        }
        boot.uptime = uptime;
        let Some(device) = memory.virtio_mem else { return };
        let Some(total) = memory.guest_total else { return };
        let None = vm.can.balloon.obstacle() else { return };
        let before = std::mem::replace(&mut boot.device, device);
        if device.requested != before.requested {
            boot.is_lowered = device.requested < before.requested;
        }
        let actual = memory.balloon.actual.get().unwrap_or_default();
        let moved = match boot.balloon {
            Some((last, moved)) if last == actual => moved,
            None if memory.is_balloon_empty() => None,
            _ => Some(now),
        };
        boot.balloon = Some((actual, moved));
        if moved.is_some_and(|at| now.since(at) < TUNING.plug_shows_within) {
            boot.total = None;
        } else if device.requested + device.plugged == Mib::ZERO {
            boot.total = Some(total);
        }

        let is_online = match boot.total {
            _ if device.plugged == Mib::ZERO => None,
            _ if memory.offline > Some(Mib::ZERO) => Some(false),
            // Only the kernel's own data keep a remainder plugged.
            _ if device.rest() > VirtioMem::REST => Some(true),
            _ if device.requested == Mib::ZERO => {
                (device.plugged != VirtioMem::TEST).then_some(true)
            }
            Some(before) if !boot.works => Some(total >= before + Mib(VirtioMem::TEST.0 / 2)),
            _ => {
                if device.growth() >= TUNING.measurable_plug {
                    memory.offline.map(|_| true)
                } else {
                    None
                }
            }
        };
        boot.works = is_online.unwrap_or(boot.works);

        let is_unanswered = device.requested > device.plugged && !is_busy(vm);
        let fault = if is_online == Some(false) {
            Some(PlugFault::Offline)
        } else if device.plugged == Mib::ZERO && !boot.works {
            is_unanswered.then_some(PlugFault::NoDriver)
        } else {
            let has_moved = device.plugged != before.plugged;
            ((is_unanswered || was_stalled) && !has_moved).then_some(PlugFault::Stalled)
        };
        let since = boot.suspected.filter(|(last, since)| Some(*last) == fault && *since <= now);
        boot.suspected = since.or(fault.map(|fault| (fault, now)));
    }

    fn fault_for(&self, time: Duration, now: Moment) -> Option<PlugFault> {
        let (fault, since) = self.boot.suspected?;
        (now.since(since) >= time).then_some(fault)
    }

    /// Whether the guest gets no more memory from the device. A stalled driver does, because only a request shows that it works again.
    pub(crate) fn has_failed(&self, now: Moment) -> bool {
        self.fault_for(TUNING.plug_fails_after, now)
            .is_some_and(|fault| fault != PlugFault::Stalled)
    }

    /// The reason why the guest cannot count on the device.
    pub(crate) fn doubt(&self, now: Moment) -> Option<FailedPlug> {
        let boot = self.boot;
        let is_untested = !boot.works && !boot.is_exempt && boot.device.growth() == Mib::ZERO;
        self.failure(now)
            .or(is_untested.then_some(FailedPlug { fault: PlugFault::Untested, is_lasting: false }))
    }

    fn failure(&self, now: Moment) -> Option<FailedPlug> {
        let fault = self.fault_for(TUNING.plug_fails_after, now)?;
        // A lock or a pause keeps the guest agent from bringing memory online.
        let was_tried = fault != PlugFault::Offline
            || self.boot.first_call.is_some_and(|at| now.since(at) >= TUNING.plug_fails_after);
        Some(FailedPlug {
            fault,
            is_lasting: was_tried && self.fault_for(TUNING.plug_failure_lasts_from, now).is_some(),
        })
    }

    /// The next step for the device of `vm`.
    pub(crate) fn next_step(
        &mut self,
        vm: &VmView,
        Circumstances { may_grow, fits_memory, rested }: Circumstances,
        now: Moment,
    ) -> Option<VirtioMemStep> {
        let device = vm.memory.virtio_mem?;
        self.boot.is_exempt = !may_grow;
        let has_failed = self.has_failed(now);
        let boot = self.boot;
        let fault = self.fault_for(TUNING.plug_shows_within, now);
        let is_offline = fault == Some(PlugFault::Offline);
        self.leaves_offline |= is_offline;
        let pause = if self.failure(now).is_some() {
            TUNING.guest_agent_pause_after_failure
        } else {
            TUNING.guest_agent_pause
        };
        // The driver also stops when much of its memory is offline.
        let can_help =
            is_offline || fault == Some(PlugFault::Stalled) && device.plugged > Mib::ZERO;
        let is_call_due = match boot.called {
            Some(at) => can_help && now.since(at) >= pause,
            None => can_help || self.leaves_offline || boot.works,
        };
        if may_grow && is_call_due && matches!(vm.lock.as_deref(), None | Some("backup")) {
            if !boot.works || can_help {
                self.boot.first_call.get_or_insert(now);
            }
            self.boot.called = Some(now);
            return Some(VirtioMemStep::BringOnline);
        }

        let mut changes = vm.running_changes.iter();
        if changes.any(|change| change.method.moves_balloon()) {
            return None;
        }
        let VirtioMem { requested, plugged, .. } = device;
        let to = if requested == VirtioMem::TEST {
            // Without the earlier total, as after a restart of the agent, the test has no result.
            let is_open = may_grow && !boot.works && boot.total.is_some();
            if !is_open {
                Mib::ZERO
            } else if plugged < requested && !has_failed {
                requested
            } else {
                return None;
            }
        } else if requested == VirtioMem::REST {
            (plugged < VirtioMem::REMAINDER).then_some(Mib::ZERO)?
        } else if has_failed && device.growth() <= vm.memory.offline.unwrap_or_default() {
            VirtioMem::TEST
        } else if requested > plugged {
            requested
        } else if device.growth() > requested && rested >= TUNING.at_rest {
            // After a scale-up, a rest would only take back the size that was asked for.
            if fits_memory && boot.is_lowered && !is_busy(vm) { VirtioMem::REST } else { plugged }
        } else {
            let may_test = may_grow && !is_busy(vm) && !vm.memory.auto_ballooning().can_lower();
            (may_test && !boot.works && requested == Mib::ZERO && boot.total.is_some())
                .then_some(VirtioMem::TEST)?
        };
        Some(VirtioMemStep::Request { from: requested, to })
    }
}

fn is_busy(vm: &VmView) -> bool {
    vm.lock.as_deref().is_some_and(VirtioMem::is_busy_under)
}
