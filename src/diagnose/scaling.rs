//! Compares the settings of a guest with its methods: which methods the agent uses, and what `prepare` would add.

use std::collections::BTreeSet;

use serde::Serialize;

use vm_autoscale_model::{ConfiguredOptions, Method, Mib, Resource, VmSettings};
use vm_autoscale_options::{Hotplug, VmConfig};
use vm_autoscale_plans::Inspection;

/// The conditions under which the agent scales one guest.
pub(crate) struct Scaling {
    pub(crate) settings: VmSettings,
    /// The guest as the admin configured it.
    pub(crate) configured: ConfiguredOptions,
    /// All memory of the node, if it is known.
    pub(crate) node_memory: Option<Mib>,
}

impl Scaling {
    /// Whether the methods in the settings let the agent use `method`.
    pub(crate) fn uses(&self, method: Method) -> bool {
        self.settings.uses(method, &self.configured)
    }

    /// Whether the settings ask for a change of `resource`.
    pub(super) fn demands(&self, resource: Resource) -> bool {
        self.settings.demands_method(resource, &self.configured)
    }
}

/// What a VM gains from `prepare` and one power cycle.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, schemars::JsonSchema)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Gain {
    /// Slots for vCPUs.
    Vcpus,
    /// Memory hotplug or virtio-mem.
    Memory,
    /// A balloon device.
    Balloon,
}

impl Gain {
    /// The gains of the advised options.
    pub(super) fn of(found: &Inspection) -> BTreeSet<Self> {
        let before = found.config.next();
        let after = found.advice.applied_to(before);
        let adds = |feature| after.hotplug.contains(&feature) && !before.hotplug.contains(&feature);
        let most = |config: &VmConfig| config.memory + config.configured_options().virtio_mem;
        let gains = [
            (after.vcpu_slots != before.vcpu_slots).then_some(Self::Vcpus),
            (adds(Hotplug::Memory) || most(&after) > most(before)).then_some(Self::Memory),
            (after.has_balloon() && !before.has_balloon()).then_some(Self::Balloon),
        ];
        gains.into_iter().flatten().collect()
    }

    pub(super) fn resource(self) -> Resource {
        match self {
            Self::Vcpus => Resource::Cpu,
            Self::Memory | Self::Balloon => Resource::Memory,
        }
    }
}
