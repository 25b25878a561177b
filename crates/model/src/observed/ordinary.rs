//! Separates the ways in which guests are commonly configured from faults.

use crate::{
    Amount, CapabilityCause, ConfiguredOptions, CpuMethod, MemoryMethod, Method, Mib, Reason,
    Resource, VmSettings, memory_margin,
};

impl CapabilityCause {
    /// Whether the cause is a common configuration of a working VM. It is a problem only if the VM is starved, or if
    /// [`VmSettings::demands_method`].
    pub fn is_ordinary(&self) -> bool {
        match self {
            Self::VcpusNeedX86
            | Self::NoCpuHotplug
            | Self::OneCore
            | Self::BalloonOff
            | Self::NoBalloonService
            | Self::HugePages
            | Self::Passthrough
            | Self::PinnedByArgs
            | Self::Encrypted
            | Self::Virtiofs
            | Self::CustomNuma
            | Self::DimmsNeedX86
            | Self::NoMemoryHotplug => true,
            Self::NotRunning
            | Self::NotRead
            | Self::OnlyForVms
            | Self::NoBalloonDevice
            | Self::NoDriver
            | Self::NoMemoryStatistics
            | Self::StartedWithoutSlots
            | Self::VirtioMemConflict
            | Self::DriverSilent { .. }
            | Self::VcpusDiffer { .. }
            | Self::MemoryDiffers { .. }
            | Self::RawLimit { .. }
            | Self::Text(_) => false,
        }
    }

    /// Whether a working VM reports no memory statistics because of this cause.
    pub fn hides_memory_need(&self) -> bool {
        matches!(self, Self::BalloonOff | Self::NoBalloonService)
    }
}

/// The fraction of its memory that separates nearly full from starved: at least this much is free, and at most this much more is wanted.
const TOLERANCE: f64 = 0.05;

impl Reason {
    /// Whether a guest at its memory limit has enough for its `need`, and lacks only the free margin that the
    /// agent would give it. Such a guest is nearly full, but not starved.
    pub fn lacks_only_margin(&self, need: Option<Amount>) -> bool {
        let (Self::AtMax { max: limit, wants, .. } | Self::AtCeiling { ceiling: limit, wants }) =
            self
        else {
            return false;
        };
        let Amount::Memory(limit) = *limit else { return false };
        let Some(Amount::Memory(need)) = need else { return false };
        let with_margin = need + memory_margin(need, limit) + Mib(1);
        wants.value() <= with_margin.as_f64().max(limit.as_f64() * (1.0 + TOLERANCE))
            && need.as_f64() <= limit.as_f64() * (1.0 - TOLERANCE)
    }
}

impl VmSettings {
    /// Whether the methods in the settings let the agent use `method` in a guest with the options `configured`.
    pub fn uses(&self, method: Method, configured: &ConfiguredOptions) -> bool {
        let cpu = self.cpu.method;
        let memory = self.memory.method;
        match method {
            Method::Vcpus => matches!(cpu, CpuMethod::Auto | CpuMethod::Vcpus),
            Method::Cores => cpu == CpuMethod::Vcpus,
            Method::Cpulimit | Method::ContainerCpuLimit => {
                cpu == CpuMethod::Cpulimit
                    || (cpu == CpuMethod::Auto && configured.cpulimit.is_some())
            }
            Method::Balloon => memory.moves_balloon(),
            Method::VirtioMem => matches!(memory, MemoryMethod::Auto | MemoryMethod::VirtioMem),
            Method::Dimm => matches!(memory, MemoryMethod::Auto | MemoryMethod::Dimm),
            Method::Limit => memory == MemoryMethod::Auto,
        }
    }

    /// Whether the settings ask for a change of `resource` of a VM with the options `configured`: they name a
    /// method, a maximum other than the VM's size, or a minimum above it. A lower minimum only permits a change.
    pub fn demands_method(&self, resource: Resource, configured: &ConfiguredOptions) -> bool {
        let size = match resource {
            Resource::Cpu => match self.cpu.method {
                CpuMethod::Auto => Amount::vcpus(configured.vcpus.unwrap_or(configured.max_vcpus)),
                method => return method != CpuMethod::Off,
            },
            Resource::Memory => match self.memory.method {
                MemoryMethod::Auto => Amount::Memory(configured.memory),
                method => return method != MemoryMethod::Off,
            },
        };
        let always = ([self.cpu.min, self.cpu.max], [self.memory.min, self.memory.max]);
        let windows = self.schedule.iter().map(|window| {
            let sets = &window.sets;
            ([sets.cpu_min, sets.cpu_max], [sets.memory_min, sets.memory_max])
        });
        windows.chain([always]).any(|(cpu, memory)| {
            let [min, max] = match resource {
                Resource::Cpu => cpu.map(|limit| limit.map(Amount::Cpu)),
                Resource::Memory => memory.map(|limit| limit.map(Amount::Memory)),
            };
            min.is_some_and(|min| min.value() > size.value()) || max.is_some_and(|max| max != size)
        })
    }
}
