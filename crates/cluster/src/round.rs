//! The input and the result of a round.

use std::collections::BTreeMap;
use std::time::Duration;

use vm_autoscale_model::{
    BeforePrepare, ByHand, ChangeResult, ClusterFindings, ConfiguredOptions, Day, Hold,
    LearnedState, Moment, NodeName, Pause, Resource, SizeOption, SizeValue, VmId, VmPresence,
};

use super::copies::CloneOrigin;
use super::facts::VmFacts;
use super::files::FilesError;
use super::ha::HaStatus;
use super::release_requests::ReleaseRequest;
use super::report::AgentReport;

/// A change that took effect, and the learned state after it.
#[derive(Debug, Clone, PartialEq)]
pub struct AppliedChange {
    pub done: ChangeResult,
    pub learned: Option<LearnedState>,
}

/// The input of a round.
#[derive(Debug, Clone, PartialEq)]
pub struct Round {
    pub now: Moment,
    /// The time since the process started.
    pub at: Duration,
    /// Whether the cluster accepts changes.
    pub quorate: bool,
    /// The managed VMs of the whole cluster.
    pub vms: BTreeMap<VmId, VmPresence>,
    /// The changes since the last round.
    pub notes: Vec<AppliedChange>,
    pub report: AgentReport,
}

/// A VM that this agent can change from now on.
#[derive(Debug, Clone, PartialEq)]
pub struct Arrival {
    pub vm: VmId,
    /// The previous owner; this node after a restart of the agent.
    pub from: NodeName,
    /// The learned state of the previous owner.
    pub learned: Option<LearnedState>,
    /// The time at which the shared data were written, by the previous owner's clock.
    pub written: Moment,
}

/// The result of a round.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct View {
    pub pause: Option<Pause>,
    /// VMs of this node that must not be changed, with the reason.
    pub holds: BTreeMap<VmId, Hold>,
    /// The configured options of VMs that agents have changed.
    pub configured: BTreeMap<VmId, ConfiguredOptions>,
    /// The options that `prepare` has replaced.
    pub before_prepare: BTreeMap<VmId, BeforePrepare>,
    /// The last values that an agent set, where they differ from the configured ones.
    pub agent_values: BTreeMap<(VmId, SizeOption), SizeValue>,
    /// The options that people changed by hand.
    pub by_hand: Vec<ByHand>,
    /// The changes that the agent may not know, with the start of their cooldown: those of an earlier process, and those
    /// whose end was not observed.
    pub cool_downs: Vec<(VmId, Resource, Moment)>,
    /// The VMs in which an interrupted change left values that wait for a power cycle.
    pub left_pending: Vec<VmId>,
    /// Requests to release VMs of this node.
    pub release_requests: Vec<(VmId, ReleaseRequest)>,
    pub ha: HaStatus,
    /// VMs that have come to this node.
    pub arrivals: Vec<Arrival>,
    /// VMs without a line in their notes that look like copies, with their likely origin.
    pub copies: Vec<(VmId, CloneOrigin)>,
    /// VMs with the number of an earlier VM, whose data were removed.
    pub replaced: Vec<VmId>,
    /// VMs of this node that are no longer selected and keep sizes that an agent set, with their configured options.
    pub deselected: Vec<(VmId, ConfiguredOptions)>,
    /// Deleted VMs whose data were removed.
    pub cleared: Vec<VmId>,
    /// The daily summary, if this agent had to create it.
    pub day: Option<Day>,
    /// A problem of the clean-up or the report.
    pub problem: Option<FilesError>,
}

impl View {
    /// The findings for `vms`. `pause` is the pause of this node, if any.
    pub fn findings(
        &self,
        vms: &BTreeMap<VmId, VmPresence>,
        pause: Option<Pause>,
    ) -> ClusterFindings {
        let fails_over = vms.keys().copied().filter(|vm| self.ha.manages(*vm));
        ClusterFindings {
            silent: None,
            pause: pause.or_else(|| self.pause.clone()),
            holds: self.holds.clone(),
            configured: self.configured.clone(),
            before_prepare: self.before_prepare.clone(),
            agent_values: self.agent_values.clone(),
            by_hand: self.by_hand.clone(),
            fails_over: fails_over.collect(),
        }
    }
}

impl Arrival {
    pub(super) fn from_facts(vm: VmId, facts: &VmFacts) -> Self {
        Self { vm, from: facts.owner.clone(), learned: facts.learned(), written: facts.written }
    }
}
