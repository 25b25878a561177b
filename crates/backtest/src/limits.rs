//! The sizes of a backtest: the limits of the VM's settings, in steps of the method.

use vm_autoscale_methods::{BALLOON_GRAIN, CPULIMIT_GRAIN};
use vm_autoscale_model::{
    ConfiguredOptions, Cores, CpuMethod, Limits, MemoryMethod, Mib, Resource, VmSettings,
};

use super::bill::Grid;

/// The vCPUs of a VM, if neither the history nor the settings have a maximum.
const VCPUS: u32 = 8;
/// The memory of a VM, if neither the history nor the settings have a maximum.
const MEMORY: Mib = Mib::gib(16);

/// The assumed configuration of the VM: its maximum sizes.
pub(super) fn configured(own: &VmSettings) -> ConfiguredOptions {
    ConfiguredOptions {
        max_vcpus: own.cpu.max.map_or(VCPUS, Cores::ceil),
        memory: own.memory.max.unwrap_or(MEMORY),
        ..ConfiguredOptions::default()
    }
}

impl Grid {
    /// The sizes up to `max` of the method that changes `resource`, also if the resource is switched off.
    fn of_method(resource: Resource, own: &VmSettings, max: f64) -> Self {
        let every = |grain: f64| Self { min: grain, max: max.max(grain), grain };
        match (resource, own.cpu.method, own.memory.method) {
            (Resource::Cpu, CpuMethod::Cpulimit, _) => every(CPULIMIT_GRAIN.as_f64()),
            (Resource::Cpu, CpuMethod::Auto | CpuMethod::Vcpus | CpuMethod::Off, _)
            | (Resource::Memory, _, MemoryMethod::Dimm) => Self::whole_steps(resource, max),
            (
                Resource::Memory,
                _,
                MemoryMethod::Auto
                | MemoryMethod::Balloon
                | MemoryMethod::VirtioMem
                | MemoryMethod::Off,
            ) => every(BALLOON_GRAIN.as_f64()),
        }
    }

    /// The sizes of `resource` within the limits of `own` and of its windows.
    pub fn within_limits(resource: Resource, own: &VmSettings) -> Self {
        Self::between(resource, own, &Limits::widest(own, &configured(own)))
    }

    /// The sizes of `resource` within the limits of `own`, without its windows.
    pub(super) fn from_settings(resource: Resource, own: &VmSettings) -> Self {
        Self::between(resource, own, &Limits::new(own, &configured(own)))
    }

    fn between(resource: Resource, own: &VmSettings, limits: &Limits) -> Self {
        let (min, max) = match resource {
            Resource::Cpu => (limits.cpu_min.as_f64(), limits.cpu_max.as_f64()),
            Resource::Memory => (limits.memory_min.as_f64(), limits.memory_max.as_f64()),
        };
        let method = Self::of_method(resource, own, max);
        Self { min: method.fit(min), max: method.top(), grain: method.grain }
    }
}

/// The settings `own` with the ceilings of a history as maximum, also for windows.
pub(super) fn up_to(max_cores: Cores, max_memory: Option<Mib>, own: &VmSettings) -> VmSettings {
    let mut own = own.clone();
    let cpu = &mut own.cpu;
    let memory = &mut own.memory;
    let most_memory = max_memory.or(memory.max).unwrap_or(MEMORY);
    cpu.max = Some(max_cores);
    cpu.min = cpu.min.map(|min| min.min(max_cores));
    memory.max = Some(most_memory);
    memory.min = memory.min.map(|min| min.min(most_memory));
    for window in &mut own.schedule {
        let sets = &mut window.sets;
        for cores in [&mut sets.cpu_min, &mut sets.cpu_max] {
            *cores = cores.map(|cores| cores.min(max_cores));
        }
        for size in [&mut sets.memory_min, &mut sets.memory_max] {
            *size = size.map(|size| size.min(most_memory));
        }
    }
    own
}

/// The settings `own` with no limit above these ceilings, also in windows.
pub(super) fn at_most(cores: Cores, memory: Mib, own: &VmSettings) -> VmSettings {
    let mut capped = up_to(cores, Some(memory), own);
    capped.cpu.max = own.cpu.max.map(|max| max.min(cores));
    capped.memory.max = own.memory.max.map(|max| max.min(memory));
    capped
}

/// The settings `own` with maximums of at least the smallest size of the methods: one vCPU, or 1 GiB with memory
/// DIMMs.
pub(super) fn within_reach(own: &VmSettings) -> VmSettings {
    let mut own = own.clone();
    let cores = Cores::from_f64(Grid::of_method(Resource::Cpu, &own, 0.0).min);
    let memory = Mib::from_f64(Grid::of_method(Resource::Memory, &own, 0.0).min);
    own.cpu.max = own.cpu.max.map(|max| max.max(cores));
    own.memory.max = own.memory.max.map(|max| max.max(memory));
    for window in &mut own.schedule {
        let sets = &mut window.sets;
        sets.cpu_max = sets.cpu_max.map(|max| max.max(cores));
        sets.memory_max = sets.memory_max.map(|max| max.max(memory));
    }
    own
}

#[cfg(test)]
mod tests {
    use super::*;
    use vm_autoscale_model::{Days, Overrides, TimeOfDay, Window};

    fn own(cpu: CpuMethod, memory: MemoryMethod) -> VmSettings {
        let mut own = VmSettings::default();
        (own.cpu.method, own.memory.method) = (cpu, memory);
        own.memory.min = Some(Mib::gib(1));
        own
    }

    fn ends(resource: Resource, own: &VmSettings) -> (f64, f64) {
        let grid = Grid::within_limits(resource, own);
        (grid.min, grid.top())
    }

    #[test]
    fn each_method_stops_at_its_own_sizes_within_the_limits() {
        let mut cpu_limit = own(CpuMethod::Cpulimit, MemoryMethod::Balloon);
        (cpu_limit.cpu.min, cpu_limit.cpu.max) =
            (Some(Cores::milli(250)), Some(Cores::milli(2580)));
        (cpu_limit.memory.min, cpu_limit.memory.max) = (Some(Mib(500)), Some(Mib(2304)));
        let (min, top) = ends(Resource::Cpu, &cpu_limit);
        assert!((min - 0.3).abs() < 1e-9 && (top - 2.5).abs() < 1e-9);
        assert_eq!(ends(Resource::Memory, &cpu_limit), (512.0, 2304.0));
        let mut plugged = cpu_limit.clone();
        (plugged.cpu.method, plugged.memory.method) = (CpuMethod::Vcpus, MemoryMethod::Dimm);
        assert_eq!(ends(Resource::Cpu, &plugged), (1.0, 2.0));
        assert_eq!(ends(Resource::Memory, &plugged), (1024.0, 2048.0));
    }

    #[test]
    fn with_vcpus_and_dimms_the_sizes_are_those_of_the_judged_run() {
        let own = own(CpuMethod::Vcpus, MemoryMethod::Dimm);
        for (cores, mib) in [(500, 700), (1000, 1024), (12_500, 3000), (64_000, 262_144)] {
            let (cores, size) = (Cores::milli(cores), Mib(mib));
            let own = within_reach(&up_to(cores, Some(size), &own));
            for (resource, max) in
                [(Resource::Cpu, cores.as_f64()), (Resource::Memory, size.as_f64())]
            {
                let judged = Grid::whole_steps(resource, max);
                assert_eq!(Grid::within_limits(resource, &own).sizes(), judged.sizes());
            }
        }
    }

    #[test]
    fn a_maximum_below_one_vcpu_or_the_boot_memory_is_raised_to_it_and_that_of_a_cpu_limit_is_not()
    {
        let small = |cpu, memory| {
            let mut own = own(cpu, memory);
            (own.cpu.min, own.cpu.max) = (Some(Cores::milli(500)), Some(Cores::milli(800)));
            (own.memory.min, own.memory.max) = (Some(Mib(256)), Some(Mib(512)));
            let own = within_reach(&own);
            (own.cpu.max, own.memory.max)
        };
        let plugged = small(CpuMethod::Vcpus, MemoryMethod::Dimm);
        assert_eq!(plugged, (Some(Cores::whole(1)), Some(Mib::gib(1))));
        let free = small(CpuMethod::Cpulimit, MemoryMethod::Balloon);
        assert_eq!(free, (Some(Cores::milli(800)), Some(Mib(512))));
    }

    #[test]
    fn windows_widen_the_limits_but_not_beyond_a_historys_ceilings() {
        let mut own = own(CpuMethod::Vcpus, MemoryMethod::Dimm);
        own.schedule = vec![Window {
            name: "office".to_owned(),
            days: Days::ALL,
            from: TimeOfDay::new(8, 0).unwrap(),
            to: TimeOfDay::new(18, 0).unwrap(),
            sets: Overrides {
                cpu_min: Some(Cores::whole(10)),
                cpu_max: Some(Cores::whole(12)),
                ..Overrides::default()
            },
        }];
        assert_eq!(ends(Resource::Cpu, &own), (1.0, 12.0));
        let capped = up_to(Cores::whole(6), None, &own);
        assert_eq!(ends(Resource::Cpu, &capped), (1.0, 6.0));
        assert_eq!(ends(Resource::Memory, &capped), (1024.0, 16384.0));
    }
}
