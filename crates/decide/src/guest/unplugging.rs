//! Takes no configured vCPU from a guest that would not bring it online again.
//!
//! The node cannot see whether a guest has a udev rule, so the agent tests that with one vCPU before the first such shrink. If the VM
//! has a free slot within its maximum, the test plugs one more, and costs nothing. Otherwise it unplugs one and plugs it again. A guest
//! that fails then lacks that vCPU until its next boot, and is never tested in that way again.
//!
//! A policy or the node can plan the shrink, so the test replaces it only at the end of the decision.

use vm_autoscale_model::{Cores, Method, MethodObstacle, Mode, Power, Reason, Size, VmView};

use super::Evaluation;
use super::methods::{UsableMethod, usable_method};
use super::proposal::Proposal;
use crate::gates;
use crate::learned::Learned;

/// How a VM shrinks while it is not known to bring vCPUs online.
pub(crate) struct Unplugging {
    /// The configured vCPUs, within the highest maximum of the schedule.
    keeps: Size,
    /// What replaces a shrink below that.
    test: Test,
}

enum Test {
    Plug(UsableMethod, Size),
    UnplugOne,
    /// No test is possible now, for this reason.
    Waits(Reason),
}

impl Evaluation<'_> {
    /// Adds the [`Unplugging`] to the `proposal` for the CPU of a guest that has not passed the test.
    pub(super) fn guard_vcpus(&self, vm: &VmView, proposal: &mut Proposal, learned: &Learned) {
        let known = learned.state(vm.id, Method::Vcpus.resource()).offline_vcpus;
        proposal.verdict.keeps_vcpus = known.comes_back == Some(false);
        if known.comes_back == Some(true)
            || vm.cpu.is_known_to_online
            || proposal.verdict.method != Some(Method::Vcpus)
        {
            return;
        }
        let Ok(method) = usable_method(vm, Method::Vcpus, self.now, self.oldest) else {
            return;
        };
        let keeps = method
            .configured_size(vm)
            .min(Cores::whole(self.widest.cpu_max.floor()).into());
        let more = method.allocation + method.grain();
        let is_reduced = more <= keeps;
        // One more vCPU for a moment is safer than a lost one, so only a maximum of the admin forbids it.
        let most = if self.vm_settings().cpu.max.is_some() {
            proposal.verdict.max.map_or(Size::ZERO, Size::from)
        } else {
            method.ceiling
        };
        let has_slot = more <= most && self.host.cpu_overcommit.is_none();
        let has_failed = known.comes_back.is_some() || known.ignored.is_some();
        let plug = ((is_reduced || has_slot) && known.may_test(self.now))
            .then(|| self.grow(vm, &method, more, true, learned));
        let test = match plug {
            Some(Ok(to)) => Test::Plug(method.clone(), to),
            _ if has_failed => Test::Waits(MethodObstacle::OfflineVcpus.into()),
            Some(Err(why)) if is_reduced || !matches!(why, Reason::NoFailoverFit { .. }) => {
                Test::Waits(why)
            }
            _ => Test::UnplugOne,
        };
        if matches!(test, Test::Waits(_)) && !method.shrinks_to(keeps) {
            // The node must take the vCPUs that it lacks from another VM.
            if let Some(adjustment) = &mut proposal.adjustment {
                adjustment.shrinks_to = None;
            }
            if let Some(outlook) = proposal.verdict.outlook.as_mut().filter(|_| has_failed) {
                outlook.shrink = None;
            }
        }
        proposal.unplugging = Some(Box::new(Unplugging { keeps, test }));
    }

    /// Whether the file of a stopped VM has fewer vCPUs than it is to boot with.
    pub(super) fn would_boot_reduced(&self, vm: &VmView) -> bool {
        let configured = Method::Vcpus.size_at_start(&vm.configured_options);
        vm.power == Power::Stopped
            && vm.owner == self.snapshot.node
            && !vm.template
            && self.vm_settings().mode == Mode::Auto
            && vm.set_by_agent.contains(&Method::Vcpus)
            && Size::from(Cores::whole(vm.cpu.configured)) < configured
            && configured <= self.widest.cpu_max.into()
            && vm.pending.is_empty()
            && vm.running_changes.is_empty()
            && gates::blocked(vm, self.snapshot).is_none()
    }
}

impl Proposal {
    /// Replaces a shrink below the configured vCPUs by the next step of the test.
    pub(crate) fn test_before_unplugging(&mut self) {
        let Some(Unplugging { keeps, test }) = self.unplugging.take().map(|it| *it) else {
            return;
        };
        let goes_below =
            |(method, to): &mut (UsableMethod, Size)| method.shrinks_to(*to) && *to < keeps;
        let Some((method, _)) = self.target.take_if(goes_below) else {
            return;
        };
        let reason = self.verdict.reason.clone();
        match test {
            _ if method.shrinks_to(keeps) => self.set_target(method, keeps, reason),
            Test::Plug(method, to) => self.set_target(method, to, Reason::TestsVcpus),
            Test::UnplugOne => {
                let to = method.allocation - method.least_step_down();
                self.set_target(method, to, reason);
            }
            Test::Waits(why) => self.verdict.reason = why,
        }
    }
}
