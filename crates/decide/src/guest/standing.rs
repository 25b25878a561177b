//! Which guest and resource a decision is about, and what the settings say about it. All stages read this.

use vm_autoscale_model::{
    Allow, Capability, GuestKind, Method, Mode, OpenWindow, Resource, VmId, VmName, VmView,
};

use super::Evaluation;

pub(crate) struct Standing {
    pub(crate) vm: VmId,
    pub(crate) name: VmName,
    pub(crate) kind: GuestKind,
    pub(crate) resource: Resource,
    pub(crate) priority: u32,
    /// Whether the guest is managed. The plan has no verdict for any other.
    pub(crate) is_selected: bool,
    /// Whether the mode lets the agent change the guest.
    pub(crate) is_automatic: bool,
    /// Whether the guest only gets back what the agent has taken.
    pub(crate) has_opted_out: bool,
    /// Whether the settings and the options of a VM let it grow through virtio-mem.
    pub(crate) may_plug: bool,
    /// See [`vm_autoscale_model::VmSettings::has_memory_range`]. False for CPU.
    pub(crate) has_range: bool,
    pub(crate) windows: Vec<OpenWindow>,
    pub(crate) allow: Allow,
}

impl Standing {
    /// The standing of a guest whose settings are unknown or unusable.
    pub(super) fn without_settings(vm: &VmView, resource: Resource) -> Self {
        Self {
            vm: vm.id,
            name: vm.name.clone(),
            kind: vm.kind(),
            resource,
            priority: 0,
            is_selected: true,
            is_automatic: false,
            has_opted_out: false,
            may_plug: false,
            has_range: false,
            windows: Vec::new(),
            allow: Allow::default(),
        }
    }
}

impl Evaluation<'_> {
    pub(super) fn standing(&self, vm: &VmView, resource: Resource) -> Standing {
        let settings = self.vm_settings();
        let is_automatic = settings.mode == Mode::Auto;
        let may_plug = is_automatic
            && settings.uses(Method::VirtioMem, &vm.configured_options)
            && self.widest.memory_max > vm.memory.configured
            && matches!(vm.can.virtio_mem, Some(Capability::Now { .. }));
        let windows = self.current.windows.iter();
        let windows =
            windows.map(|(window, until)| OpenWindow { name: window.name.clone(), until: *until });
        Standing {
            priority: settings.priority,
            is_selected: self.is_selected,
            is_automatic,
            has_opted_out: self.has_opted_out,
            may_plug,
            has_range: self.has_range && self.is_memory_of_node(vm, resource),
            windows: windows.collect(),
            allow: self.own.allow,
            ..Standing::without_settings(vm, resource)
        }
    }
}
