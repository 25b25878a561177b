//! All that a plan can depend on.

use vm_autoscale_cluster::{OwnedConfig, SharedFiles};
use vm_autoscale_model::{Candidate, GuestKind, MemoryAccount, Mib, Resource, Selection, Settings};
use vm_autoscale_observe::{ContainerReadings, VmReadings};
use vm_autoscale_options::start_rules::ANY_NODE;
use vm_autoscale_options::{StartNode, StartNodes};
use vm_autoscale_preparation::{Circumstances, OldCores};
use vm_autoscale_pve::Datacenter;

use crate::Refusal;

/// The files and readings for one plan. An error in a field matters only to a plan that uses the field.
#[derive(Debug)]
pub struct Inputs<'a, F> {
    /// /etc/pve. A plan only reads it.
    pub files: &'a F,
    /// The guest, as it is in these files.
    pub guest: &'a OwnedConfig,
    pub settings: &'a Settings,
    /// The pools and registered tags.
    pub datacenter: Result<Datacenter, String>,
    /// The nodes on which the guest can start.
    pub places: Result<StartNodes, String>,
    /// The readings that take time.
    pub readings: &'a CommandReadings,
}

/// The readings that are taken only when a plan asks for them, because they wait for QEMU, the kernel or the next tick.
#[derive(Debug, Clone, Default)]
pub struct CommandReadings {
    /// The guest, if it is a VM.
    pub vm: Option<Result<VmReadings, String>>,
    /// The guest, if it is a container.
    pub container: Option<Result<ContainerReadings, String>>,
    /// The node's memory.
    pub memory: Option<Result<MemoryAccount, String>>,
}

/// One of the [`CommandReadings`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Needed {
    Vm,
    Container,
    Memory,
}

impl<F> Inputs<'_, F> {
    pub(crate) fn vm(&self) -> Result<&VmReadings, Refusal> {
        known(self.vm_or_error()?)
    }

    pub(crate) fn vm_or_error(&self) -> Result<&Result<VmReadings, String>, Refusal> {
        self.readings.vm.as_ref().ok_or(Refusal::Needs(Needed::Vm))
    }

    pub(crate) fn container(&self) -> Result<&ContainerReadings, Refusal> {
        let readings = self.readings.container.as_ref();
        known(readings.ok_or(Refusal::Needs(Needed::Container))?)
    }

    /// The need of a running container, as far as it is known.
    pub(crate) fn need_of_container(&self) -> Result<Option<Mib>, Refusal> {
        if self.guest.config.kind() != GuestKind::Lxc {
            return Ok(None);
        }
        let readings = self.readings.container.as_ref().ok_or(Refusal::Needs(Needed::Container))?;
        Ok(readings.as_ref().ok().and_then(|it| it.need.clone().ok()?))
    }

    /// The account of the node's memory, or the reason why it is unknown.
    pub(crate) fn memory(&self) -> Result<&Result<MemoryAccount, String>, Refusal> {
        let account = self.readings.memory.as_ref();
        account.ok_or(Refusal::Needs(Needed::Memory))
    }

    pub(crate) fn places(&self) -> Result<&StartNodes, Refusal> {
        known(&self.places)
    }

    /// This node. An undo and a repair also work if it is unknown.
    pub(crate) fn here(&self) -> StartNode {
        self.places.as_ref().map_or(ANY_NODE, |places| places.here)
    }

    /// The circumstances for the warnings of a command, which leave out what only a stopped VM gets.
    pub(crate) fn circumstances(&self) -> Circumstances {
        Circumstances {
            node: self.here(),
            runs: true,
            doubts_dimms: false,
            old_cores: OldCores::default(),
        }
    }

    /// The properties by which the settings select the guest.
    pub(crate) fn candidate(&self) -> Result<Candidate<'_>, Refusal> {
        Ok(known(&self.datacenter)?.candidate(self.guest.vm, &self.guest.config))
    }

    /// The reason why no command but an undo may change the guest, if it is excluded.
    pub(crate) fn exclusion(&self) -> Result<Option<String>, Refusal> {
        let why = self.settings.exclusion(&self.candidate()?);
        Ok(why.map(|why| format!("it is excluded: {why}")))
    }
}

impl<F: SharedFiles> Inputs<'_, F> {
    /// What becomes of `cores` that an earlier version has overwritten. Unknown pools must not stop the other repairs.
    pub(crate) fn old_cores(&self) -> Result<OldCores, Refusal> {
        let Ok(candidate) = self.candidate() else {
            return Ok(OldCores::Keep);
        };
        if self.settings.exclusion(&candidate).is_some() {
            return Ok(OldCores::Undo);
        }
        let Selection::Managed(own) = self.settings.selection(&candidate) else {
            return Ok(OldCores::Convert);
        };
        let own = self.guest.with_limits(self.files, &own)?;
        let has_maximum = own.maximum(Resource::Cpu, &self.guest.configured).is_some();
        Ok(if has_maximum { OldCores::Convert } else { OldCores::Keep })
    }
}

fn known<T>(reading: &Result<T, String>) -> Result<&T, Refusal> {
    reading.as_ref().map_err(|why| Refusal::Failed(why.clone()))
}
