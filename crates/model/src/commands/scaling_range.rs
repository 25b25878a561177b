//! The range that the limits of a guest ask for, beside the one that it can reach. Every screen and the journal show this.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{AmbiguousLimit, Mib, NodeObstacle, Remedy, Resource, VmId};

/// The requested and the reachable range of one resource, in cores or MiB.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ScalingRange {
    pub resource: Resource,
    /// The configured size, without the overhead of a ceiling.
    pub size: f64,
    /// The lowest minimum of the limits.
    pub min: f64,
    /// The highest maximum of the limits.
    pub max: f64,
    /// Whether the admin has set a minimum or a maximum.
    #[serde(default)]
    pub is_set: bool,
    /// The smallest size that the agent can give.
    pub least: f64,
    /// The largest size that the agent can give; for a stopped guest, after its next start.
    pub most: f64,
    /// Whether the guest goes below its configured size also on a node with free capacity.
    pub shrinks_always: bool,
    /// Whether growth depends on the guest, which must bring new vCPUs online by itself.
    pub needs_udev_rule: bool,
    /// Whether growth depends on a test of virtio-mem that no agent is running now.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_test: bool,
    /// What separates the two ranges.
    pub hindrance: Option<Hindrance>,
    /// The step that removes the hindrance, if the admin has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remedy: Option<Remedy>,
    /// Whether somebody should act.
    pub needs_attention: bool,
    /// All of this in one line, with the step that removes the hindrance.
    pub text: String,
}

/// The reason why a guest does not scale as its limits ask.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "code", rename_all = "snake_case")]
pub enum Hindrance {
    /// The VM lacks options that `prepare` sets.
    NotPrepared {
        /// The largest size with these options.
        then: f64,
        /// Whether `prepare: true` is set and does not apply, for example because the mode is not `auto`.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_prepare_set: bool,
    },
    /// The same with `prepare: true`: the agent is about to set them.
    PreparationDue,
    /// With `prepare: true`, an undo or another tool has taken the options back.
    PreparationReverted,
    /// The options are pending.
    PowerCycle {
        /// The largest size after the power cycle.
        then: f64,
    },
    /// The guest has ignored the last plugged vCPUs.
    OfflineVcpus,
    /// The VM gets more CPU only with `cpu.method: cpulimit`.
    NeedsCpuLimit,
    /// `cores` of the container follows the maximum only with `prepare: true`.
    FixedCores,
    /// The maximum is below the configured size.
    MaxBelowSize,
    /// The VM can take more memory at a boot, or by `deflate-on-oom`, than the node has left.
    CeilingTooHigh,
    /// The node has too little free and idle memory for the maximum.
    NodeLacksMemory {
        /// The largest size that the node can back.
        most: f64,
        #[serde(flatten)]
        obstacle: NodeObstacle,
    },
    NotAutomatic,
    MethodOff,
    /// The agent leaves the resource alone, because a limit looks like a percentage without its sign.
    AmbiguousLimit {
        limit: AmbiguousLimit,
    },
    /// The running guest does not use the memory of its virtio-mem device.
    UnusedVirtioMem {
        why: String,
    },
    /// No preparation helps.
    Blocked {
        /// The obstacle.
        why: String,
    },
    /// A reading is missing.
    Unknown {
        why: String,
    },
}

impl ScalingRange {
    /// Derives the remedy and the text of the guest `vm` from the other fields.
    pub fn describe(&mut self, vm: VmId) {
        self.remedy = self.hindrance.as_ref().and_then(|it| self.remedy_for(it));
        self.text = self.sentence(vm);
    }

    fn remedy_for(&self, hindrance: &Hindrance) -> Option<Remedy> {
        Some(match hindrance {
            Hindrance::NotPrepared { is_prepare_set: false, .. } | Hindrance::FixedCores => {
                Remedy::AllowPreparation
            }
            Hindrance::NotPrepared { .. } | Hindrance::PreparationReverted => Remedy::Prepare,
            Hindrance::PowerCycle { .. } => Remedy::PowerCycle,
            Hindrance::OfflineVcpus if self.needs_udev_rule => Remedy::AddUdevRule,
            Hindrance::OfflineVcpus | Hindrance::NeedsCpuLimit => Remedy::UseCpuLimit,
            Hindrance::MaxBelowSize => Remedy::RaiseMaximum { resource: self.resource },
            Hindrance::CeilingTooHigh => Remedy::LowerCeiling,
            Hindrance::NodeLacksMemory { obstacle, .. } => obstacle.remedy(),
            Hindrance::NotAutomatic => Remedy::Apply,
            Hindrance::UnusedVirtioMem { .. } => Remedy::UseBalloon,
            Hindrance::PreparationDue
            | Hindrance::MethodOff
            | Hindrance::AmbiguousLimit { .. }
            | Hindrance::Blocked { .. }
            | Hindrance::Unknown { .. } => return None,
        })
    }

    /// The memory that the guest can count on, if only the node can keep it from its maximum.
    pub fn counts_on(&self) -> Option<Mib> {
        let most = match self.hindrance {
            None => self.max,
            Some(Hindrance::NodeLacksMemory { most, .. }) => most,
            Some(_) => return None,
        };
        (self.resource == Resource::Memory && self.max > self.size).then(|| Mib::from_f64(most))
    }

    /// Adds that the node would grant the guest `vm` this `most` memory. Less than the maximum needs attention if the guest
    /// `has_own_limits`, because a profile is meant for unlike guests.
    pub fn note_node(&mut self, vm: VmId, most: Mib, obstacle: NodeObstacle, has_own_limits: bool) {
        if self.counts_on().is_none() {
            return;
        }
        let most = most.as_f64();
        let hindrance = (most < self.max).then_some(Hindrance::NodeLacksMemory { most, obstacle });
        if hindrance != self.hindrance {
            self.needs_attention = hindrance.is_some() && has_own_limits;
            self.hindrance = hindrance;
            self.describe(vm);
        }
    }

    /// Removes the name of another guest from the range of `vm`, unless the reader `sees` that guest.
    pub fn name_only(&mut self, vm: VmId, sees: impl Fn(VmId) -> bool) {
        if let Some(Hindrance::NodeLacksMemory { obstacle, .. }) = &mut self.hindrance
            && obstacle.auto_ballooned.take_if(|other| !sees(*other)).is_some()
        {
            self.describe(vm);
        }
    }

    /// Adds that the guest `vm` has ignored plugged vCPUs, which only the running agent knows. A pending power cycle can
    /// already be the remedy.
    pub fn note_offline_vcpus(&mut self, vm: VmId, is_windows: bool) {
        if self.resource == Resource::Cpu && !self.waits_for_power_cycle() {
            self.most = self.most.min(self.size);
            self.least = self.most;
            self.hindrance = Some(Hindrance::OfflineVcpus);
            self.needs_udev_rule = !is_windows;
            self.needs_attention = true;
            self.describe(vm);
        }
    }
}
