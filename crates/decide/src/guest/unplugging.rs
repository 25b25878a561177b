//! Takes no configured vCPU from a guest that would not bring it online again.
//!
//! The node cannot see whether a guest has a udev rule, so the agent tests that with one vCPU before the first such shrink. If the VM
//! has a free slot within its maximum, the test plugs one more, and costs nothing. Otherwise it unplugs one and plugs it again. A guest
//! that fails then lacks that vCPU until its next boot, and is never tested in that way again.
//!
//! A policy or the node can plan the shrink, so the test replaces it only at the end of the decision.

use vm_autoscale_model::{Cores, Method, MethodObstacle, Mode, Power, Reason, Size, VmView};

use super::Evaluation;
use super::allowance::{Allowance, Step};
use super::methods::usable_method;
use crate::gates;
use crate::learned::Learned;

/// The part of an allowance that is only about the vCPUs of a VM.
#[derive(Default)]
pub(crate) struct Vcpus {
    /// See [`vm_autoscale_model::Verdict::leaves_vcpus_offline`].
    pub(crate) are_left_offline: bool,
    /// See [`vm_autoscale_model::Verdict::keeps_vcpus`].
    pub(crate) are_kept: bool,
    /// Whether the file of the stopped VM is to get its configured vCPUs back.
    pub(crate) are_restored: bool,
    /// The limit of a shrink, if the guest may leave vCPUs offline.
    pub(crate) unplugging: Option<Box<Unplugging>>,
}

/// How a VM shrinks while it is not known to bring vCPUs online.
pub(crate) struct Unplugging {
    /// The configured vCPUs, within the highest maximum of the schedule.
    keeps: Size,
    /// What replaces a shrink below that.
    test: Test,
}

/// Whether the VM can lose vCPUs. If not, the node must take those that it lacks from another VM.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Shrinks {
    #[default]
    Possible,
    Later,
    Never,
}

enum Test {
    Plug(Step),
    UnplugOne,
    /// No test is possible now, for this reason.
    Waits(Reason),
}

impl Evaluation<'_> {
    /// What is known about the vCPUs of `vm`, with the [`Unplugging`] of a guest that has not passed the test.
    pub(super) fn guard_vcpus(
        &self,
        vm: &VmView,
        usual: &Allowance,
        learned: &Learned,
    ) -> (Vcpus, Shrinks) {
        let known = learned.state(vm.id, Method::Vcpus.resource()).offline_vcpus;
        let vcpus = Vcpus {
            are_kept: known.comes_back == Some(false),
            are_restored: self.would_boot_reduced(vm),
            ..Vcpus::default()
        };
        if known.comes_back == Some(true)
            || vm.cpu.is_known_to_online
            || usual.method != Some(Method::Vcpus)
        {
            return (vcpus, Shrinks::Possible);
        }
        let Ok(method) = usable_method(vm, Method::Vcpus, self.now, self.oldest) else {
            return (vcpus, Shrinks::Possible);
        };
        let keeps =
            method.configured_size(vm).min(Cores::whole(self.widest.cpu_max.floor()).into());
        let more = method.allocation + method.grain();
        let is_reduced = more <= keeps;
        // One more vCPU for a moment is safer than a lost one, so only a maximum of the admin forbids it.
        let most = if self.vm_settings().cpu.max.is_some() {
            usual.max.map_or(Size::ZERO, Size::from)
        } else {
            method.reach
        };
        let has_slot = more <= most && self.host.cpu_overcommit.is_none();
        let has_failed = known.comes_back.is_some() || known.ignored.is_some();
        let plug = ((is_reduced || has_slot) && known.may_test(self.now))
            .then(|| self.grow(vm, &method, more, true, learned));
        let test = match plug {
            Some(Ok(to)) => Test::Plug(Step::new(method.clone(), to)),
            _ if has_failed => Test::Waits(MethodObstacle::OfflineVcpus.into()),
            Some(Err(why)) if is_reduced || !matches!(why, Reason::NoFailoverFit { .. }) => {
                Test::Waits(why)
            }
            _ => Test::UnplugOne,
        };
        let shrinks = match test {
            Test::Waits(_) if method.shrinks_to(keeps) => Shrinks::Possible,
            Test::Waits(_) if has_failed => Shrinks::Never,
            Test::Waits(_) => Shrinks::Later,
            Test::Plug(_) | Test::UnplugOne => Shrinks::Possible,
        };
        (Vcpus { unplugging: Some(Box::new(Unplugging { keeps, test })), ..vcpus }, shrinks)
    }

    /// Whether the file of a stopped VM has fewer vCPUs than it is to boot with.
    fn would_boot_reduced(&self, vm: &VmView) -> bool {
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

impl Unplugging {
    /// Whether `step` is a shrink below the configured vCPUs.
    pub(crate) fn forbids(&self, step: &Step) -> bool {
        step.method.shrinks_to(step.to) && step.to < self.keeps
    }

    /// What replaces such a `step` and its `reason`: the shrink to the configured vCPUs, and from there the test.
    pub(crate) fn instead_of(&self, step: &Step, reason: &Reason) -> (Option<Step>, Reason) {
        let method = &step.method;
        let shrink = |to| (Some(Step::new(method.clone(), to)), reason.clone());
        match &self.test {
            _ if method.shrinks_to(self.keeps) => shrink(self.keeps),
            Test::Plug(plug) => (Some(plug.clone()), Reason::TestsVcpus),
            Test::UnplugOne => shrink(method.allocation - method.least_step_down()),
            Test::Waits(why) => (None, why.clone()),
        }
    }
}
