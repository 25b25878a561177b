//! Compares the range that the limits of a guest ask for with the one that it can reach: now, after its next power cycle,
//! and once it is prepared. The first of these steps that gains something removes the hindrance.

use crate::Inspection;
use vm_autoscale_model::{
    Amount, Capability, CapabilityCause, ConfiguredOptions, Cores, CpuMethod, GrowthRange,
    GuestKind, GuestReach, Hindrance, Limits, MemoryMethod, Method, Mib, Mode, NodeObstacle, Reach,
    Resource, ScalingRange, Span, VmSettings,
};
use vm_autoscale_options::Hotplug;
use vm_autoscale_options::advice::resize::size_of;

/// What the reach of a guest depends on.
pub(super) struct Guest<'a> {
    pub(super) found: &'a Inspection,
    /// The settings, with sizes in place of percentages.
    pub(super) own: &'a VmSettings,
    /// The configured options now.
    pub(super) configured: &'a ConfiguredOptions,
    /// Those at the next start.
    pub(super) next: ConfiguredOptions,
    /// Whether the guest has a section in the configuration, or limits of its own. A profile is meant for unlike guests.
    pub(super) has_own_limits: bool,
    /// Whether the guest agent brings vCPUs online.
    pub(super) onlines_vcpus: bool,
    /// The resources that shrink also on a node with free capacity.
    pub(super) shrinks_always: Vec<Resource>,
    /// What `prepare: true` does about the resources that lack options.
    pub(super) automatic: Vec<(Resource, Hindrance)>,
    /// See [`crate::ceiling::is_too_high`].
    pub(super) is_ceiling_too_high: bool,
    /// The memory that the node would grant to the guest, and why not more.
    pub(super) counts_on: Option<(Mib, NodeObstacle)>,
    /// Whether the running guest does not use the memory of its virtio-mem device.
    pub(super) has_failed_plug: bool,
}

/// The most of `resource` in `growth`.
pub(super) fn top(growth: GrowthRange, resource: Resource) -> Option<f64> {
    match resource {
        Resource::Cpu => growth.cpu.map(|span| span.most.as_f64()),
        Resource::Memory => growth.memory.map(|span| span.most.as_f64()),
    }
}

impl Guest<'_> {
    pub(super) fn reach(&self) -> GuestReach {
        let [cpu, memory] = Resource::ALL.map(|resource| self.range(resource));
        GuestReach {
            cpu: self.figures(&cpu),
            memory: self.figures(&memory),
            needs_prepare: false,
            not_advised: self.found.advice.not_advised.clone(),
            ranges: vec![cpu, memory],
        }
    }

    /// How far the guest can grow once it is prepared.
    pub(super) fn growth(&self) -> GrowthRange {
        if self.found.kind == GuestKind::Qemu {
            return self.found.advice.growth;
        }
        let [cpu, memory] = Resource::ALL.map(|resource| self.range(resource).most);
        let least = self.configured.memory;
        GrowthRange {
            cpu: self
                .configured
                .cpu_size()
                .map(|least| Span { least, most: Cores::from_f64(cpu).max(least) }),
            memory: Some(Span { least, most: Mib::from_f64(memory).max(least) }),
        }
    }

    fn figures(&self, range: &ScalingRange) -> Option<Reach> {
        let size = size_of(&self.next, range.resource)?.value();
        let is_known = self.found.running
            && !matches!(self.unread(range.resource), Some(CapabilityCause::Text(_)));
        let prepared = top(self.found.advice.growth, range.resource).unwrap_or(range.most);
        (range.max > size && !self.is_off(range.resource)).then_some(Reach {
            size,
            maximum: range.max,
            now: is_known.then_some(range.most.min(prepared)),
            prepared,
        })
    }

    fn is_off(&self, resource: Resource) -> bool {
        match resource {
            Resource::Cpu => self.own.cpu.method == CpuMethod::Off,
            Resource::Memory => self.own.memory.method == MemoryMethod::Off,
        }
    }

    /// The methods that the settings choose for `resource`.
    fn methods(&self, resource: Resource) -> impl Iterator<Item = (Method, &Capability)> {
        let all = self.found.can.methods().into_iter();
        all.filter(move |(method, _)| {
            method.resource() == resource && self.own.uses(*method, self.configured)
        })
    }

    /// The missing reading that hides what a method can do. A guest that boots has no balloon driver yet.
    fn unread(&self, resource: Resource) -> Option<&CapabilityCause> {
        if resource == Resource::Memory
            && self.found.is_windows_booting()
            && let Some(why @ CapabilityCause::NoBalloonService) = self.found.can.balloon.obstacle()
        {
            return Some(why);
        }
        let mut obstacles = self.methods(resource).filter_map(|(_, can)| can.obstacle());
        obstacles.find(|why| {
            matches!(
                why,
                CapabilityCause::Text(_)
                    | CapabilityCause::NoDriver
                    | CapabilityCause::DriverSilent { .. }
            )
        })
    }

    /// The reason why no method of the running guest moves `resource`.
    fn obstacle(&self, resource: Resource) -> Option<&CapabilityCause> {
        let blind = self
            .found
            .can
            .balloon
            .obstacle()
            .filter(|why| resource == Resource::Memory && why.hides_memory_need());
        let all: Option<Vec<_>> = self.methods(resource).map(|(_, can)| can.obstacle()).collect();
        if self.found.running { blind.or_else(|| all?.first().copied()) } else { None }
    }

    /// The size with these `options`. A container without `cores` has all CPUs of its node.
    fn size(&self, options: &ConfiguredOptions, resource: Resource) -> f64 {
        let of_node = || match self.found.can.container.get(&Method::Cores) {
            Some(Capability::Now { most, .. }) => Some(*most),
            _ => None,
        };
        size_of(options, resource).or_else(of_node).map_or(1.0, Amount::value)
    }

    /// The largest size that the methods reach without a power cycle.
    fn ceiling(&self, resource: Resource) -> f64 {
        let size = self.size(self.configured, resource);
        if !self.found.running {
            return top(self.found.advice.growth_at_next_start, resource).unwrap_or(size);
        }
        if self.obstacle(resource).is_some() {
            return size;
        }
        let config = &self.found.config;
        let ceilings = self.methods(resource).filter_map(|(method, can)| {
            let Capability::Now { most, .. } = can else {
                return None;
            };
            // Proxmox VE refuses values that do not fit the pending ones.
            let cap = match method {
                Method::Vcpus | Method::Cores if self.has_fixed_cpu_limit() => size,
                Method::Vcpus => config.useful_vcpus().min(config.next().most_vcpus()).into(),
                Method::Balloon => config.next().memory.as_f64(),
                Method::VirtioMem if self.has_failed_plug => size,
                _ => f64::INFINITY,
            };
            Some(most.value().min(cap))
        });
        ceilings.fold(size, f64::max)
    }

    /// Whether the guest has reached a CPU limit that the agent does not move.
    fn has_fixed_cpu_limit(&self) -> bool {
        let limit = self.configured.cpulimit;
        self.own.cpu.method == CpuMethod::Vcpus
            && limit.is_some()
            && limit <= self.configured.cpu_size()
    }

    /// Whether the agent takes `resource` below the configured size. For a node that is low on memory, it reclaims only from VMs.
    fn shrinks(&self, resource: Resource) -> bool {
        let always = self.shrinks_always.contains(&resource);
        let is_allowed = |method: Method| match method {
            Method::Balloon | Method::VirtioMem => true,
            Method::Dimm => self.own.memory.unplug,
            Method::Cpulimit | Method::ContainerCpuLimit => {
                always && self.next.unprepared().cpulimit.is_none()
            }
            Method::Vcpus | Method::Cores | Method::Limit => always,
        };
        self.obstacle(resource).is_none()
            && self.methods(resource).any(|(method, can)| can.shrinks() && is_allowed(method))
    }

    fn range(&self, resource: Resource) -> ScalingRange {
        let size = self.size(&self.next.unprepared(), resource);
        let [min, mut max] = Limits::widest(self.own, &self.next).of(resource).map(Amount::value);
        let is_asked = self.own.maximum(resource, &self.next).is_some();
        if !is_asked && size_of(&self.next, resource).is_none() {
            max = size;
        }
        let most = self.ceiling(resource).min(max);
        let plugs = self.own.uses(Method::Vcpus, &self.next)
            && self.found.kind == GuestKind::Qemu
            && Some(Cores::from_f64(most)) > self.next.cpu_size();
        let mut range = ScalingRange {
            resource,
            size,
            min,
            max,
            is_set: is_asked || self.own.minimum(resource, &self.next).is_some(),
            least: if self.shrinks(resource) { min } else { size.max(min).min(most) },
            most,
            shrinks_always: self.shrinks_always.contains(&resource),
            needs_udev_rule: resource == Resource::Cpu
                && plugs
                && !self.onlines_vcpus
                && !self.found.config.is_windows(),
            awaits_test: resource == Resource::Memory
                && !self.found.running
                && self.next.virtio_mem > Mib::ZERO
                && self.own.uses(Method::VirtioMem, &self.next),
            hindrance: None,
            remedy: None,
            needs_attention: false,
            text: String::new(),
        };
        range.hindrance = self.hindrance(&range);
        let lacks = is_asked && most < max;
        let is_percentage = match resource {
            Resource::Cpu => self.own.relative.cpu_max.is_some(),
            Resource::Memory => self.own.relative.memory_max.is_some(),
        };
        range.needs_attention = match range.hindrance {
            Some(
                Hindrance::PowerCycle { .. }
                | Hindrance::PreparationReverted
                | Hindrance::MaxBelowSize
                | Hindrance::AmbiguousLimit { .. }
                | Hindrance::CeilingTooHigh,
            ) => true,
            Some(
                Hindrance::NotPrepared { .. }
                | Hindrance::PreparationDue
                | Hindrance::UnusedVirtioMem { .. },
            ) => lacks,
            Some(Hindrance::FixedCores) => lacks && self.has_own_limits,
            // A percentage in a profile asks only for what each guest can do.
            Some(Hindrance::Blocked { .. } | Hindrance::NeedsCpuLimit) => {
                lacks && (self.has_own_limits || !is_percentage)
            }
            _ => false,
        };
        range.describe(self.found.vmid);
        if let Some((most, obstacle)) = self.counts_on {
            range.note_node(self.found.vmid, most, obstacle, self.has_own_limits);
        }
        range
    }

    fn hindrance(&self, range: &ScalingRange) -> Option<Hindrance> {
        let resource = range.resource;
        let advice = &self.found.advice;
        if resource == Resource::Memory && self.is_ceiling_too_high {
            return Some(Hindrance::CeilingTooHigh);
        }
        if let Some(limit) = self.own.ambiguous.of(resource) {
            return Some(Hindrance::AmbiguousLimit { limit });
        }
        if self.is_off(resource) {
            return Some(Hindrance::MethodOff);
        }
        let automatic = self.automatic.iter().find(|(of, _)| *of == resource);
        if let Some((_, hindrance)) = automatic {
            return Some(hindrance.clone());
        }
        if let Some(why) = self.unread(resource) {
            return Some(Hindrance::Unknown { why: why.to_string() });
        }
        let is_fixed = self.obstacle(resource).is_some() || self.methods(resource).next().is_none();
        // vCPUs have no fractions, and the sockets get equal parts of the memory.
        let tolerance = if resource == Resource::Cpu { 1.0 } else { 16.0 };
        if range.most + tolerance > range.max && !is_fixed {
            if self.own.mode != Mode::Auto {
                return Some(Hindrance::NotAutomatic);
            }
            return (range.max < range.size).then_some(Hindrance::MaxBelowSize);
        }

        let next = top(advice.growth_at_next_start, resource).unwrap_or(range.most).min(range.max);
        let prepared = top(advice.growth, resource).unwrap_or(next).min(range.max);
        if prepared > next.max(range.most) {
            return Some(Hindrance::NotPrepared {
                then: prepared,
                is_prepare_set: self.own.prepare,
            });
        }
        if self.found.running
            && self.gains_at_next_start(resource)
            && (next > range.most || is_fixed)
        {
            return Some(Hindrance::PowerCycle { then: next });
        }
        Some(self.lasting_hindrance(range))
    }

    /// Whether pending options give the VM a higher ceiling or a further method for `resource`.
    fn gains_at_next_start(&self, resource: Resource) -> bool {
        let now = &self.found.config;
        let next = now.next();
        let adds = |feature| next.hotplug.contains(&feature) && !now.hotplug.contains(&feature);
        self.found.kind == GuestKind::Qemu
            && match resource {
                Resource::Cpu => {
                    next.has_vcpu_hotplug() && !now.has_vcpu_hotplug()
                        || next.most_vcpus() > now.most_vcpus()
                        || next.plugged_vcpus() > now.plugged_vcpus()
                }
                Resource::Memory => {
                    adds(Hotplug::Memory)
                        || next.memory > now.memory
                        || next.configured_options().virtio_mem
                            > now.configured_options().virtio_mem
                        || next.has_balloon() && !now.has_balloon()
                }
            }
    }

    /// The hindrance that neither a preparation with these settings nor a power cycle removes.
    fn lasting_hindrance(&self, range: &ScalingRange) -> Hindrance {
        let resource = range.resource;
        let found = self.found;
        let wants_more = range.most < range.max;
        let is_cpu = resource == Resource::Cpu;
        if is_cpu
            && wants_more
            && found.config.is_windows()
            && self.own.cpu.method != CpuMethod::Cpulimit
        {
            return Hindrance::NeedsCpuLimit;
        }
        let refusal =
            if wants_more { found.advice.obstacles.get(&resource).cloned() } else { None };
        if let Some(why) = refusal.or(self.obstacle(resource).map(ToString::to_string)) {
            return Hindrance::Blocked { why };
        }
        let has_cores = self.configured.cores.is_some();
        let why = match (found.kind, self.methods(resource).next()) {
            _ if is_cpu && self.has_fixed_cpu_limit() => {
                "`cpu.method: vcpus` does not raise its cpulimit; use `auto`"
            }
            (GuestKind::Lxc, None) if !is_cpu => "memory.method names a method of VMs",
            (GuestKind::Lxc, None) if wants_more && has_cores => return Hindrance::FixedCores,
            (GuestKind::Lxc, None) => "the container has no cpulimit to raise",
            (GuestKind::Lxc, Some((Method::ContainerCpuLimit, _))) if has_cores => {
                "its CPU limit ends at its cores; raise them with `pct set --cores`"
            }
            (GuestKind::Lxc, _) => "the node has no more",
            _ if is_cpu => {
                "the CPUs of its nodes, its affinity or its number of sockets allow no more"
            }
            _ => "its memory options allow no more; see `vm-autoscale prepare`",
        };
        Hindrance::Blocked { why: why.to_owned() }
    }
}
