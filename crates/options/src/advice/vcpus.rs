//! Capacity to grow by vCPUs, through [slots in `args`](crate::vcpu_slots). `cores` and `sockets` stay as they are.

use super::doubt::Doubt;
use super::{Adviser, Filling, Methods, VcpuSlots, hotplug_with, hotplug_words, line};
use crate::vcpu_slots::{Conflict, conflict};
use crate::{Hotplug, TargetSize, VmConfig};
use vm_autoscale_model::{Cores, Method, Resource, Setting};

/// The slots for `most` vCPUs in a VM with `config`, if it is known to take them once `cpu` is out of its `hotplug`. A CPU limit is
/// never the default, so it needs no such knowledge.
pub fn slots_for(
    config: &VmConfig,
    most: u32,
    filling: Filling,
    node_cpus: Option<u32>,
) -> Option<VcpuSlots> {
    let is_known = filling == Filling::All || Doubt::about_args(config).is_none();
    let is_possible = obstacle(config, filling).is_none() && !has_own_hotplug(config);
    (is_known && is_possible).then(|| VcpuSlots::new(config, most, filling, node_cpus))
}

/// The settings with which Proxmox VE itself can plug up to `most` vCPUs; empty if the guest would not use them.
pub fn hotplug_by_hand(config: &VmConfig, most: u32) -> Vec<Setting> {
    let is_useless = matches!(
        obstacle(config, Filling::Configured),
        Some(Conflict::Architecture | Conflict::System | Conflict::HiddenKvm | Conflict::NoHotplug)
    );
    let mut settings: Vec<Setting> = more_cores(config, most).into_iter().collect();
    if is_useless || settings.is_empty() && config.all_cores() == 1 {
        return Vec::new();
    }
    if !config.hotplug.contains(&Hotplug::Cpu) {
        settings.push(Setting::new("hotplug", hotplug_with(config, Hotplug::Cpu)));
    }
    if config.vcpus.is_none() {
        settings.push(Setting::new("vcpus", config.all_cores()));
    }
    settings
}

/// The settings with which the VM starts with up to `most` vCPUs behind a CPU limit.
fn limit_by_hand(config: &VmConfig, most: u32) -> Vec<Setting> {
    let mut settings: Vec<Setting> = more_cores(config, most).into_iter().collect();
    settings.push(Setting::new("cpulimit", config.cores_given().as_f64()));
    if config.vcpus.is_some() {
        settings.push(Setting::new("delete", "vcpus"));
    }
    settings
}

/// `cores` is per socket. The division rounds down, so that the total stays within `most`.
fn more_cores(config: &VmConfig, most: u32) -> Option<Setting> {
    let cores = most / config.sockets.max(1);
    (cores > config.cores && !config.has_custom_numa()).then(|| Setting::new("cores", cores))
}

/// Whether the admin has made `cores` a ceiling.
fn has_own_hotplug(config: &VmConfig) -> bool {
    config.hotplug.contains(&Hotplug::Cpu) && config.vcpus.is_some()
}

/// A preparation takes `cpu` out of `hotplug`, so that is no obstacle.
fn obstacle(config: &VmConfig, filling: Filling) -> Option<Conflict> {
    conflict(config, filling).filter(|conflict| *conflict != Conflict::CpuHotplug)
}

impl Adviser<'_> {
    pub(super) fn advise_vcpus(&mut self, wish: TargetSize, methods: Methods) {
        let config = &self.config;
        let keeps_limit = !methods.is_cpu_method_named && config.slots_with(Filling::All).is_some();
        let filling = match (methods.cpu_limit, methods.vcpus) {
            (false, false) => return,
            (false, true) if !keeps_limit => Filling::Configured,
            _ => Filling::All,
        };
        let bounds = [self.places.here.cpus, config.affinity].into_iter().flatten();
        let most = bounds.fold(wish.cpu.ceil(), u32::min);
        let is_ready = match filling {
            Filling::All => most <= config.plugged_vcpus(),
            Filling::Configured => {
                most <= config.most_vcpus()
                    && (config.has_vcpu_hotplug() || config.most_vcpus() == 1)
            }
        };
        if is_ready {
            return;
        }
        match self.obstacle_to_slots(most, filling, methods) {
            Some(why) => self.advice.refuse(Resource::Cpu, "more vCPUs", why),
            None => self.add_slots(most, filling),
        }
    }

    /// The reason why the VM gets no slots, with a way that would work.
    fn obstacle_to_slots(&self, most: u32, filling: Filling, methods: Methods) -> Option<String> {
        let config = &self.config;
        if !config.is_x86(self.places.here.limits) {
            return Some(Conflict::Architecture.to_string());
        }
        let plugs = filling == Filling::Configured;
        let is_named = methods.is_cpu_method_named || config.vcpu_slots.is_some();
        let on_each_node = most.min(self.places.cpus().unwrap_or(most));
        let settings = if plugs {
            hotplug_by_hand(config, on_each_node)
        } else {
            limit_by_hand(config, on_each_node)
        };
        let by_hand = self
            .by_hand(Resource::Cpu, &settings)
            .map(|command| format!("; {command} lets it grow without args"));
        let by_hand = by_hand.unwrap_or_default();
        let by_limit = "; `cpu.method: cpulimit` lets it grow behind a CPU limit";

        if let Some(conflict) = obstacle(config, filling) {
            let takes_limit = plugs && obstacle(config, Filling::All).is_none();
            return Some(format!("{conflict}{}", if takes_limit { by_limit } else { &by_hand }));
        }
        Some(if has_own_hotplug(config) {
            format!("`cores` is the ceiling of its CPU hotplug{by_hand}")
        } else if !plugs && config.cores_given() > Method::CPULIMIT_MAX {
            format!("Proxmox VE accepts no CPU limit above {}", Method::CPULIMIT_MAX)
        } else if !self.places.virtio_mem.may_change_args {
            format!("only root@pam may add vCPU slots to args{by_hand}")
        } else if is_named {
            return None;
        } else if !config.is_linux() {
            format!("{}; if this is one, set that, or `cpu.method: vcpus`", Conflict::System)
        } else {
            let doubt = Doubt::about_args(config)?;
            format!("{doubt}; `cpu.method: vcpus` adds vCPU slots anyway{by_hand}")
        })
    }

    fn add_slots(&mut self, most: u32, filling: Filling) {
        let config = &self.config;
        let slots = VcpuSlots::new(config, most, filling, self.places.most_cpus());
        if config.vcpu_slots == Some(slots) {
            return;
        }
        let mut step = Vec::new();
        let mut features = config.hotplug.clone();
        if features.remove(&Hotplug::Cpu) {
            let why = "with the CPU hotplug of Proxmox VE, a VM that has grown beyond its cores could not migrate";
            step.push(line("hotplug", hotplug_words(&features), why));
        }
        if filling == Filling::All
            && config.cpulimit.is_none_or(|limit| limit > Cores::whole(slots.size))
        {
            step.push(line(
                "cpulimit",
                slots.size,
                "the VM keeps its current CPU time until it needs more",
            ));
        }
        let settings: Vec<&Setting> = step.iter().map(|line| &line.setting).collect();
        self.config = config.with(&settings);
        self.config.vcpu_slots = Some(slots);
        self.advice.vcpu_slots = Some(slots);
        self.advice.resources.insert(Resource::Cpu);
        self.advice.add_step(step);
    }
}
