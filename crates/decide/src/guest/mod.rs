//! The first three stages of a decision: one [`Proposal`] for each resource of each guest, without regard to the other guests.
//!
//! [`learn`] adds the readings to the learned state, and runs the policy. [`measured`], [`need`] and [`allowance`] then only read that
//! state. The other modules hold one rule each, with its part of all three stages.

pub(crate) mod absence;
pub(crate) mod adjustment;
pub(crate) mod allowance;
mod boot_growth;
mod bounds;
pub(crate) mod cache_growth;
mod exceptions;
pub(crate) mod failover_fit;
pub(crate) mod failover_offer;
mod judge;
mod lead;
pub(crate) mod learn;
pub(crate) mod least_size;
pub(crate) mod live;
mod load_memory;
mod measure;
pub(crate) mod measured;
pub(crate) mod methods;
mod need;
mod offline_vcpus;
mod opted_out;
mod outlook;
mod page_cache;
mod range;
pub(crate) mod standing;
pub(crate) mod surplus;
pub(crate) mod unplugging;
pub(crate) mod watchdog;

use std::borrow::Cow;
use std::time::Duration;

use vm_autoscale_model::{
    CurrentSettings, HostLimits, Limits, Moment, Reason, Resource, ResourceSettings, Selection,
    Settings, Size, Snapshot, VmSettings, VmView, Zone,
};

use crate::gates;
use crate::learned::Learned;
use allowance::Allowance;
use learn::Findings;
use measured::Measured;
use methods::UsableMethod;
use need::Need;
use range::as_configured;
use standing::Standing;

/// The stages of one resource of one guest, before the node has answered.
pub(crate) struct Proposal {
    pub(crate) standing: Standing,
    pub(crate) measured: Measured,
    /// `None` if the resource has no method, or a reading is missing.
    pub(crate) need: Option<Need>,
    pub(crate) allowed: Allowance,
}

impl Proposal {
    /// The proposal for a guest whose settings are unknown or unusable.
    fn without_settings(vm: &VmView, resource: Resource, reason: Reason) -> Self {
        Self {
            standing: Standing::without_settings(vm, resource),
            measured: Measured::readings(vm, resource, None),
            need: None,
            allowed: Allowance::nothing(reason),
        }
    }
}

/// What the evaluation of a guest knows about the memory of its node. All is false if that is unknown.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct NodePressure {
    /// Whether so little is free that the next need can be refused.
    pub(crate) is_buffer_gone: bool,
    /// Whether less than the reserve is available, so that the node's OOM killer is about to end a VM.
    pub(crate) is_below_reserve: bool,
    /// Whether the configured sizes of running guests rank before the memory that others use above theirs.
    pub(crate) claims_used_memory: bool,
    /// Whether the node is below its reserve, or is filling so fast that balloons must move now to prevent that. Also while growth makes
    /// pvestatd shrink a VM without a range, or a guest that rises within its configured size waits for memory.
    pub(crate) is_running_out: bool,
    /// Whether a guest waits for memory that it needs now.
    pub(crate) has_waiting_need: bool,
    /// Whether the node has the configured sizes of all its running guests.
    pub(crate) sizes_fit: bool,
    /// Whether a guest uses memory above its configured size.
    pub(crate) has_growth: bool,
    /// Whether pvestatd keeps memory from managed VMs only, because the agent has given more to others than it would have.
    pub(crate) displaces_auto_ballooned: bool,
    /// `None` unless an auto-ballooned VM did not opt in.
    pub(crate) pvestatd_share: Option<PvestatdShare>,
}

/// What pvestatd would give to an auto-ballooned VM without the agent.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct PvestatdShare {
    /// The memory above its `balloon` if all such VMs fill their parts.
    pub(crate) equal: Size,
    /// Its part of the memory that VMs can still fill before pvestatd shrinks any. It is negative if unmanaged VMs lack some.
    pub(crate) spare: Size,
}

/// Makes one proposal for every selected VM and resource, without regard to the other VMs. A guest that is not selected gets one for
/// each resource that has yet to return to it.
pub(crate) fn proposals(
    snapshot: &Snapshot,
    learned: &mut Learned,
    settings: &Settings,
    node: NodePressure,
    now: Moment,
) -> Vec<Proposal> {
    let mut proposals = Vec::with_capacity(snapshot.vms.len() * Resource::ALL.len());
    for vm in snapshot.vms.values() {
        let selection = settings.selection(&vm.candidate());
        let selected = match &selection {
            Selection::Managed(own) => Some(&**own),
            Selection::No | Selection::Unusable(_) => None,
        };
        let users = snapshot.limits.get(&vm.id);
        let shrinks_always = selected.map_or([false; 2], |own| {
            let admins = own.with_admin_limits(users.map(|users| users.admin).unwrap_or_default());
            Resource::ALL
                .map(|r| admins.shrinks_always(r, &vm.configured_options, &settings.ledger))
        });
        let own =
            selected.map(|own| users.map_or(Cow::Borrowed(own), |users| own.with_limits(users)));
        let own = own.as_ref().map(|own| own.for_guest(&vm.configured_options));
        let managed = own.as_ref().map(|own| Evaluation {
            shrinks_always,
            has_range: own.has_memory_range(&vm.configured_options),
            ..Evaluation::new(vm, own, snapshot, settings, node, now)
        });
        let current = managed.as_ref().map(Evaluation::vm_settings);

        for resource in Resource::ALL {
            let for_return =
                opted_out::settings_for_return(vm, resource, current, snapshot, learned);
            if let Some(for_return) = &for_return {
                let evaluation = Evaluation {
                    is_selected: selection != Selection::No || vm.unreadable.is_some(),
                    has_opted_out: true,
                    ..Evaluation::new(vm, for_return, snapshot, settings, node, now)
                };
                proposals.push(evaluation.propose(vm, resource, learned));
            } else if let Some(managed) = &managed {
                proposals.push(managed.propose(vm, resource, learned));
            } else if let Selection::Unusable(why) = &selection {
                let reason = Reason::BadSettings { why: why.clone() };
                proposals.push(Proposal::without_settings(vm, resource, reason));
            } else if let Some(why) = &vm.unreadable {
                // The tags of an unreadable VM are unknown, so it can have opted in.
                let reason = Reason::Unreadable { why: why.clone() };
                proposals.push(Proposal::without_settings(vm, resource, reason));
            }
        }
    }
    proposals
}

/// The inputs that all evaluations of one VM share in one tick.
struct Evaluation<'a> {
    snapshot: &'a Snapshot,
    /// The settings of the VM before any schedule window is applied.
    own: &'a VmSettings,
    /// The time zone of the schedule.
    zone: &'a Zone,
    /// The settings of the VM at this time of the day.
    current: CurrentSettings<'a>,
    /// The widest limits of all schedule windows. Policies learn within these limits, so a window does not reset them.
    widest: Limits,
    now: Moment,
    /// The second of the week in the node's time zone, from Monday 00:00.
    second_of_week: u32,
    oldest: Duration,
    longest_interruption: Duration,
    host: &'a HostLimits,
    /// The node before the scale-ups of this tick.
    node: NodePressure,
    /// [`VmSettings::shrinks_always`] for CPU and for memory.
    shrinks_always: [bool; 2],
    /// See [`VmSettings::has_memory_range`].
    has_range: bool,
    /// Whether the guest has a price or a budget.
    is_billed: bool,
    /// See [`Standing::is_selected`].
    is_selected: bool,
    /// Whether the guest only gets back what the agent has taken: see [`opted_out`].
    has_opted_out: bool,
}

impl<'a> Evaluation<'a> {
    fn new(
        vm: &VmView,
        own: &'a VmSettings,
        snapshot: &'a Snapshot,
        settings: &'a Settings,
        node: NodePressure,
        now: Moment,
    ) -> Self {
        Self {
            snapshot,
            own,
            zone: &settings.zone,
            current: own.scheduled_at(now, &settings.zone),
            widest: Limits::widest(own, &vm.configured_options),
            now,
            second_of_week: settings.zone.second_of_week(now),
            oldest: gates::oldest_reading(settings),
            longest_interruption: gates::longest_interruption(settings),
            host: &settings.host,
            node,
            shrinks_always: [false; 2],
            has_range: false,
            is_billed: own.is_billed(&settings.ledger),
            is_selected: true,
            has_opted_out: false,
        }
    }

    fn propose(&self, vm: &VmView, resource: Resource, learned: &mut Learned) -> Proposal {
        let findings = self.learn(vm, resource, learned);
        let method = findings.as_ref().ok().map(|it| it.methods.first().method);
        let measured = self.measured(vm, resource, method, learned);
        let (need, allowed) = match findings {
            Ok(Findings { methods, answer }) => match answer {
                Ok(answer) => {
                    let state = learned.state(vm.id, resource);
                    let need = self.need(vm, methods.first(), answer, state);
                    let allowed = self.for_need(vm, &methods, &need, learned);
                    (Some(need), allowed)
                }
                Err(why) => (None, self.only_limits(vm, &methods, Reason::Unmeasured { why })),
            },
            Err(reason) => {
                let saturated = self.saturated_without_method(vm, resource, &reason);
                (None, Allowance::nothing(saturated.unwrap_or(reason)))
            }
        };
        Proposal {
            standing: self.standing(vm, resource),
            measured,
            need,
            allowed: self.allowance(vm, resource, allowed, learned),
        }
    }

    /// Whether `resource` of `vm` counts in the account of this node's memory.
    fn is_memory_of_node(&self, vm: &VmView, resource: Resource) -> bool {
        resource == Resource::Memory && vm.owner == self.snapshot.node
    }

    fn vm_settings(&self) -> &VmSettings {
        &self.current.settings
    }

    /// The limits of the VM at this time of the day.
    fn limits(&self, vm: &VmView, method: &UsableMethod) -> Limits {
        let limits = Limits::new(self.vm_settings(), &vm.configured_options);
        as_configured(limits, self.vm_settings(), vm, method)
    }

    /// Whether `resource` goes below the configured size also on a node with capacity.
    fn shrinks_always(&self, resource: Resource) -> bool {
        let [cpu, memory] = self.shrinks_always;
        match resource {
            Resource::Cpu => cpu,
            Resource::Memory => memory,
        }
    }

    /// The guest shrinks below this size only if the node runs low. `None` if the guest always follows its need.
    fn resting_size(&self, vm: &VmView, method: &UsableMethod, max: Size) -> Option<Size> {
        (!self.shrinks_always(method.method.resource()))
            .then(|| method.configured_size(vm).min(max))
    }

    fn rule(&self, resource: Resource) -> &ResourceSettings {
        match resource {
            Resource::Cpu => &self.vm_settings().cpu.rule,
            Resource::Memory => &self.vm_settings().memory.rule,
        }
    }
}
