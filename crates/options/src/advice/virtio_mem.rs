//! Capacity to grow through a virtio-mem device, which leaves `memory` as it is.

use super::doubt::Doubt;
use super::{Adviser, Methods, StartNodes, ceiling};
use crate::virtio_mem::{Conflict, Device, conflict};
use crate::{Hotplug, TargetSize, VmConfig};
use vm_autoscale_model::{Mib, Resource};

/// What the settings say about virtio-mem.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VirtioMemUse {
    /// The device stays as it is, and does not count.
    Ignored,
    /// Another method is chosen, so the device goes.
    Excluded,
    /// A VM that is known to take the device gets it, unless it has a ceiling or memory hotplug. Any other VM keeps its options.
    Preferred,
    /// The VM grows only through the device.
    Required,
}

/// `memory`, `balloon` and `shares` of a VM without its ceiling.
pub type PlainMemory = (Mib, Option<Mib>, Option<u32>);

/// A change of our device in `args`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeviceChange {
    Set(Device),
    Remove,
}

impl DeviceChange {
    /// The device after the change.
    pub fn device(self) -> Option<Device> {
        match self {
            Self::Set(device) => Some(device),
            Self::Remove => None,
        }
    }
}

/// `config` with the `plain` options.
pub(super) fn without_ceiling(config: &VmConfig, plain: Option<PlainMemory>) -> VmConfig {
    let mut config = config.clone();
    if let Some(plain) = plain {
        (config.memory, config.balloon, config.shares) = plain;
    }
    config
}

/// The device for `growth` in a VM with `config`.
fn device_for(config: &VmConfig, places: &StartNodes, growth: Mib) -> Result<Device, Conflict> {
    if let Some(conflict) = conflict(config, places.here.limits) {
        return Err(conflict);
    }
    if !config.is_linux() && config.virtio_mem.is_none() {
        return Err(Conflict::System);
    }
    Device::for_growth(config, growth, places.virtio_mem.address_bits)
}

impl Methods {
    /// Whether a VM that starts with `config` grows through virtio-mem if at all, and not below a ceiling or by DIMMs.
    pub fn choose_virtio_mem(self, config: &VmConfig) -> bool {
        match self.virtio_mem {
            VirtioMemUse::Ignored | VirtioMemUse::Excluded => false,
            VirtioMemUse::Required => true,
            VirtioMemUse::Preferred => {
                let has_ceiling = config.configured_options().most_memory() < config.memory;
                !config.hotplug.contains(&Hotplug::Memory)
                    && (config.virtio_mem.is_some() || !has_ceiling)
            }
        }
    }

    /// The most memory that the device lets a VM with `config` have.
    pub(super) fn most_by_virtio_mem(self, config: &VmConfig, places: &StartNodes) -> Option<Mib> {
        let device =
            if conflict(config, places.here.limits).is_none() { config.virtio_mem } else { None };
        self.choose_virtio_mem(config)
            .then(|| config.memory + device.map_or(Mib::ZERO, |it| it.size))
    }
}

impl Adviser<'_> {
    /// Advises a device that reaches the wish. It replaces the ceiling that the VM has instead of its plain options.
    pub(super) fn advise_virtio_mem(&mut self, wish: TargetSize, methods: Methods) {
        let places = self.places;
        let is_automatic = methods.virtio_mem == VirtioMemUse::Preferred;
        if is_automatic && let Some(why) = self.obstacle_for_auto(wish) {
            return self.advice.refuse(Resource::Memory, "more memory", why);
        }
        let advice = &mut self.advice;
        let plain = methods.plain_memory.filter(|(memory, ..)| *memory < self.config.memory);
        let mut config = without_ceiling(&self.config, plain);
        let (most, cap) = ceiling::within_nodes(places, wish.memory);
        let growth = most.saturating_sub(config.memory);
        let has = config.virtio_mem.map_or(Mib::ZERO, |device| device.size);
        if growth > has {
            match device_for(&config, places, growth) {
                Ok(device) if device.size > has => config.virtio_mem = Some(device),
                Ok(_) => {}
                Err(why) => return advice.refuse(Resource::Memory, "more memory", why.to_string()),
            }
        }
        if config != self.config {
            advice.virtio_mem = config.virtio_mem.map(DeviceChange::Set);
            advice.plain_memory = if advice.virtio_mem.is_some() { plain } else { None };
        }
        if advice.virtio_mem.is_some() {
            advice.resources.insert(Resource::Memory);
            self.config = config;
        }
        let reached = self.config.memory + self.config.configured_options().virtio_mem;
        if reached < wish.memory {
            let why = match cap {
                Some(cap) if reached >= most => cap,
                _ => Conflict::AddressBits.to_string(),
            };
            advice.refuse(Resource::Memory, &format!("memory above {reached}"), why);
        }
    }

    /// The reason why `auto` gives the VM no device for the wish, with a method that would work.
    fn obstacle_for_auto(&self, wish: TargetSize) -> Option<String> {
        let config = &self.config;
        let support = self.places.virtio_mem;
        if wish.memory <= config.memory + config.configured_options().virtio_mem {
            return None;
        }
        let other_method = match self.ceiling_command(wish) {
            Ok(command) => format!("; {command} lets it grow by its balloon instead"),
            Err(_) if !self.would_take(Resource::Memory, self.dimm_step(wish)) => String::new(),
            Err(_) if config.is_windows() => "; `memory.method: dimm` lets Windows grow by memory hotplug".to_owned(),
            Err(_) => "; if the guest brings DIMMs online, `memory.method: dimm` lets it grow by memory hotplug".to_owned(),
        };
        if let Err(conflict) = device_for(config, self.places, Mib(1)) {
            return Some(format!("{conflict}{other_method}"));
        }
        if !support.may_change_args {
            return Some(format!(
                "only root@pam may add the virtio-mem device to args{other_method}"
            ));
        }
        if config.virtio_mem.is_some() {
            return None;
        }
        let doubt = Doubt::about(config)?;
        Some(format!("{doubt}; `memory.method: virtio-mem` adds the device anyway{other_method}"))
    }

    pub(super) fn remove_virtio_mem(&mut self) {
        if self.config.virtio_mem.take().is_some() {
            self.advice.virtio_mem = Some(DeviceChange::Remove);
            self.advice.resources.insert(Resource::Memory);
        }
    }
}
