//! A guest as the simulation gets it: its size today, and its settings reduced to the methods that it has.

use vm_autoscale_model::{
    Capability, ConfiguredOptions, Cores, CpuMethod, GuestKind, LedgerSettings, Limits,
    MemoryMethod, Method, Mib, Moment, Resource, Shrink, VmSettings,
};
use vm_autoscale_options::{
    Hotplug, Methods, StartNodes, TargetSize, VmConfig, advice_for, container_capabilities,
};
use vm_autoscale_pve::{Running, capabilities};

use super::bill::Grid;
use super::{limits, snapshots};

/// A memory size that limits no guest.
const ANY_MEMORY: Mib = Mib::gib(1 << 20);

/// The guest of a history.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Setup {
    /// The settings, with explicit limits. A resource without a method has the method `off`.
    pub(crate) own: VmSettings,
    pub(crate) configured: ConfiguredOptions,
    /// The cores and the MiB that the guest has without the agent.
    today: [f64; 2],
    /// Whether the guest cannot give up a vCPU.
    pub(crate) keeps_vcpus: bool,
}

/// A guest of the cluster, and what the admin has set for it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RealGuest<'a> {
    pub(crate) config: &'a VmConfig,
    pub(crate) configured: ConfiguredOptions,
    /// The result of [`with_explicit_shrink`].
    pub(crate) own: &'a VmSettings,
    pub(crate) places: &'a StartNodes,
}

/// `own` with the meaning of `shrink: auto`, which the minimums that are added later must not change.
pub(crate) fn with_explicit_shrink(
    own: &VmSettings,
    configured: &ConfiguredOptions,
    ledger: &LedgerSettings,
) -> VmSettings {
    let mut explicit = own.clone();
    [explicit.cpu.rule.shrink, explicit.memory.rule.shrink] = Resource::ALL.map(|resource| {
        if own.shrinks_always(resource, configured, ledger) {
            Shrink::Always
        } else {
            Shrink::WhenNeeded
        }
    });
    explicit
}

impl Setup {
    /// A VM with all methods, whose size today is the maximum of `own`.
    pub(crate) fn with_all_methods(own: &VmSettings) -> Self {
        let own = snapshots::shrinking_by_default(limits::within_reach(own));
        Self {
            configured: limits::configured(&own),
            today: Resource::ALL.map(|resource| Grid::within_limits(resource, &own).top()),
            keeps_vcpus: false,
            own,
        }
    }

    /// The size without the agent, in cores or MiB.
    pub(crate) fn today(&self, resource: Resource) -> f64 {
        self.today[resource as usize]
    }

    pub(crate) fn method(&self, resource: Resource) -> Option<Method> {
        snapshots::method((self.configured.kind, resource), &self.own)
    }

    /// The same guest with `shrink: always`.
    pub(crate) fn shrinking(&self) -> Self {
        let mut setup = self.clone();
        setup.own.cpu.rule.shrink = Shrink::Always;
        setup.own.memory.rule.shrink = Shrink::Always;
        setup
    }
}

impl RealGuest<'_> {
    /// The guest with the methods of its present configuration. A VM is assumed to have the drivers for them.
    pub(crate) fn setup(&self) -> Setup {
        let cpu = self.cpu_today();
        let memory = self.configured.most_memory();
        let mut own = self.explicit_settings();
        let (cpu_method, memory_method) = match self.configured.kind {
            GuestKind::Qemu => (self.vm_cpu(), self.vm_memory()),
            GuestKind::Lxc => (self.container_cpu(), self.container_memory()),
        };
        let (most_cpu, most_memory);
        (own.cpu.method, most_cpu) = cpu_method.unwrap_or((CpuMethod::Off, cpu));
        (own.memory.method, most_memory) = memory_method.unwrap_or((MemoryMethod::Off, memory));
        own.memory.unplug &= !self.config.is_windows();
        Setup {
            own: limits::within_reach(&limits::at_most(most_cpu, most_memory, &own)),
            configured: self.configured,
            today: [cpu.as_f64(), memory.as_f64()],
            keeps_vcpus: own.cpu.method == CpuMethod::Vcpus
                && self.configured.kind == GuestKind::Qemu
                && !self.vcpus().shrinks(),
        }
    }

    /// The guest after `prepare` and a power cycle.
    pub(crate) fn prepared_setup(&self) -> Setup {
        if self.configured.kind == GuestKind::Lxc {
            return self.setup();
        }
        let next = self.config.next();
        let advised = advice_for(
            next,
            self.places,
            self.wish(),
            Methods::wanted_by(self.own, &next.configured_options()),
        );
        let config = advised.applied_to(next);
        RealGuest { config: &config, ..*self }.setup()
    }

    /// The settings with the limits that the agent derives from the guest.
    fn explicit_settings(&self) -> VmSettings {
        let mut own = self.own.for_guest(&self.configured).into_owned();
        let limits = Limits::new(self.own, &self.configured);
        own.cpu.max = Some(limits.cpu_max);
        own.memory.min = Some(limits.memory_min);
        own.memory.max = Some(limits.memory_max);
        own
    }

    fn node_cpus(&self) -> u32 {
        self.places.here.cpus.unwrap_or(self.config.max_vcpus().max(1))
    }

    /// The CPUs that the guest sees without the agent.
    fn cpus(&self) -> Cores {
        Cores::whole(match self.configured.kind {
            GuestKind::Qemu => self.configured.vcpus.unwrap_or(self.configured.max_vcpus),
            GuestKind::Lxc => self.configured.cores.unwrap_or(self.node_cpus()),
        })
    }

    fn cpu_today(&self) -> Cores {
        self.configured.cpulimit.map_or(self.cpus(), |limit| limit.min(self.cpus()))
    }

    fn wish(&self) -> TargetSize {
        let limits = Limits::widest(self.own, &self.configured);
        TargetSize { cpu: limits.cpu_max, memory: limits.memory_max, host_cpus: self.node_cpus() }
    }

    fn vcpus(&self) -> Capability {
        let running = Running {
            answers: Err("not simulated"),
            vcpus: None,
            now: Moment::default(),
            dimm_limits: self.places.here.limits,
        };
        capabilities(self.config, Some(running), self.wish()).vcpus
    }

    /// The method that changes the CPU of a VM, and its ceiling.
    fn vm_cpu(&self) -> Option<(CpuMethod, Cores)> {
        let can_plug = self.vcpus().obstacle().is_none();
        let plugged = can_plug.then(|| Cores::whole(self.config.useful_vcpus()));
        match self.own.cpu.method {
            CpuMethod::Off => None,
            CpuMethod::Cpulimit => Some((CpuMethod::Cpulimit, self.cpus())),
            CpuMethod::Auto if self.cpu_today() < self.cpus() => {
                Some((CpuMethod::Cpulimit, plugged.unwrap_or(self.cpus())))
            }
            CpuMethod::Auto | CpuMethod::Vcpus => Some((CpuMethod::Vcpus, plugged?)),
        }
    }

    /// The method that changes the memory of a VM, and its ceiling. DIMMs above a balloon count as more of it.
    fn vm_memory(&self) -> Option<(MemoryMethod, Mib)> {
        let config = self.config;
        let has_dimms = config.hotplug.contains(&Hotplug::Memory);
        let dimms = has_dimms.then_some((MemoryMethod::Dimm, ANY_MEMORY));
        let is_pinned = config.pinned_because().is_some();
        match self.own.memory.method {
            // Only the balloon device reports the need.
            _ if !config.has_balloon() => None,
            MemoryMethod::Off => None,
            MemoryMethod::Dimm => dimms,
            MemoryMethod::Auto if is_pinned => dimms,
            MemoryMethod::Auto if has_dimms => Some((MemoryMethod::Balloon, ANY_MEMORY)),
            MemoryMethod::Balloon => (!is_pinned).then_some((MemoryMethod::Balloon, config.memory)),
            // virtio-mem continues the balloon in the same steps.
            MemoryMethod::Auto | MemoryMethod::VirtioMem => {
                let most = config.memory + config.configured_options().virtio_mem;
                (!is_pinned).then_some((MemoryMethod::Balloon, most))
            }
        }
    }

    fn container_cpu(&self) -> Option<(CpuMethod, Cores)> {
        let all = Cores::whole(self.node_cpus());
        let (method, setting) = match self.own.cpu.method {
            CpuMethod::Off => return None,
            CpuMethod::Auto if self.configured.cpulimit.is_none() => return None,
            CpuMethod::Auto | CpuMethod::Cpulimit => {
                (Method::ContainerCpuLimit, (CpuMethod::Cpulimit, self.cpus()))
            }
            CpuMethod::Vcpus => (Method::Cores, (CpuMethod::Vcpus, all)),
        };
        self.container_has(method).then_some(setting)
    }

    fn container_memory(&self) -> Option<(MemoryMethod, Mib)> {
        let moves =
            self.own.memory.method == MemoryMethod::Auto && self.container_has(Method::Limit);
        moves.then_some((MemoryMethod::Auto, ANY_MEMORY))
    }

    fn container_has(&self, method: Method) -> bool {
        let can = container_capabilities(self.config, None, (self.node_cpus(), ANY_MEMORY));
        can.get(&method).is_some_and(|can| can.obstacle().is_none())
    }
}
