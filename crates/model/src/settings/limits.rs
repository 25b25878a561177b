//! The limits of a guest's size: from the admin, or from the guest's own configuration.

use serde::Serialize;

use crate::{
    Amount, Chosen, ConfiguredOptions, Cores, CpuMethod, GuestKind, Mib, Resource, VmSettings,
    Window,
};

/// The least memory of a guest without a configured minimum. A container has no kernel of its own.
const fn least_memory(kind: GuestKind) -> Mib {
    match kind {
        GuestKind::Qemu => Mib::gib(1),
        GuestKind::Lxc => Mib(256),
    }
}
/// The least CPU of a guest without a configured minimum.
const LEAST_CPU: Cores = Cores::whole(1);
/// A number of CPUs that no node exceeds.
const ALL_CPUS: Cores = Cores::whole(8192);

/// The limits of a guest's size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Limits {
    pub cpu_min: Cores,
    pub cpu_max: Cores,
    pub memory_min: Mib,
    pub memory_max: Mib,
}

impl Limits {
    /// The limits from `settings` for a guest with the options `configured`.
    ///
    /// The default maximum is all that the guest's options allow: its cores, its `memory` and its virtio-mem device. A guest that was
    /// only [chosen in a group](Chosen::InGroup) keeps its configured size instead, unless it is prepared for more.
    /// The default minimum is one core, and a quarter of the
    /// memory, but at least 1 GiB (256 MiB for a container, all memory of a smaller guest) and at least the admin's `balloon`.
    /// The options that `prepare` has set raise no minimum.
    pub fn new(settings: &VmSettings, configured: &ConfiguredOptions) -> Self {
        let settings = &*settings.for_guest(configured);
        let cpu_max = settings.cpu.max.unwrap_or_else(|| default_cpu_max(settings, configured));
        let memory_max =
            settings.memory.max.unwrap_or_else(|| default_memory_max(settings, configured));
        let base = base_of_minimum(configured, settings);
        // A guest that is configured below the quarter keeps its size.
        let least = Mib(base.memory.0 / 4)
            .min(configured.most_memory())
            .max(least_memory(base.kind).min(base.memory))
            .max(base.balloon.unwrap_or_default().min(configured.memory));
        Self {
            cpu_min: settings.cpu.min.unwrap_or(LEAST_CPU).min(cpu_max),
            cpu_max,
            memory_min: settings.memory.min.unwrap_or(least).min(memory_max),
            memory_max,
        }
    }

    pub fn of(&self, resource: Resource) -> [Amount; 2] {
        match resource {
            Resource::Cpu => [self.cpu_min, self.cpu_max].map(Amount::Cpu),
            Resource::Memory => [self.memory_min, self.memory_max].map(Amount::Memory),
        }
    }

    /// These limits without the built-in minimum of a quarter of the memory, for a guest that its balloon cannot kill.
    #[must_use]
    pub fn without_quarter(
        mut self,
        settings: &VmSettings,
        configured: &ConfiguredOptions,
    ) -> Self {
        if settings.memory.min.is_none() && settings.relative.memory_min.is_none() {
            let balloon = base_of_minimum(configured, settings).balloon.unwrap_or_default();
            self.memory_min = self.memory_min.min(least_memory(configured.kind).max(balloon));
        }
        self
    }

    /// The lowest minimum and the highest maximum of all schedule windows.
    pub fn widest(settings: &VmSettings, configured: &ConfiguredOptions) -> Self {
        let settings = &*settings.for_guest(configured);
        let mut widest = Self::new(settings, configured);
        for Window { sets, .. } in &settings.schedule {
            let mut within = settings.clone();
            sets.apply(&mut within);
            let limits = Self::new(&within, configured);
            widest.cpu_min = widest.cpu_min.min(limits.cpu_min);
            widest.cpu_max = widest.cpu_max.max(limits.cpu_max);
            widest.memory_min = widest.memory_min.min(limits.memory_min);
            widest.memory_max = widest.memory_max.max(limits.memory_max);
        }
        widest
    }
}

impl VmSettings {
    /// Whether a minimum or a maximum is set for the memory. Only such a VM gives memory for the growth of another.
    pub fn has_memory_range(&self, configured: &ConfiguredOptions) -> bool {
        self.minimum(Resource::Memory, configured).is_some()
            || self.maximum(Resource::Memory, configured).is_some()
    }

    /// The highest maximum of `resource` that is set for a guest with the options `configured`, also in a window of the
    /// schedule. A built-in maximum does not count.
    pub fn maximum(&self, resource: Resource, configured: &ConfiguredOptions) -> Option<Amount> {
        let own = self.for_guest(configured);
        let windows = own.schedule.iter().map(|window| &window.sets);
        match resource {
            Resource::Cpu => {
                windows.map(|sets| sets.cpu_max).fold(own.cpu.max, Ord::max).map(Amount::Cpu)
            }
            Resource::Memory => windows
                .map(|sets| sets.memory_max)
                .fold(own.memory.max, Ord::max)
                .map(Amount::Memory),
        }
    }

    /// The highest minimum of `resource` that is set for a guest with the options `configured`, also in a window of the
    /// schedule. A built-in minimum does not count.
    pub fn minimum(&self, resource: Resource, configured: &ConfiguredOptions) -> Option<Amount> {
        let own = self.for_guest(configured);
        let windows = own.schedule.iter().map(|window| &window.sets);
        match resource {
            Resource::Cpu => {
                windows.map(|sets| sets.cpu_min).fold(own.cpu.min, Ord::max).map(Amount::Cpu)
            }
            Resource::Memory => windows
                .map(|sets| sets.memory_min)
                .fold(own.memory.min, Ord::max)
                .map(Amount::Memory),
        }
    }
}

fn default_cpu_max(settings: &VmSettings, configured: &ConfiguredOptions) -> Cores {
    let all = match (configured.kind, configured.cores) {
        (GuestKind::Qemu, _) => Cores::whole(configured.max_vcpus),
        (GuestKind::Lxc, Some(cores)) => Cores::whole(cores),
        (GuestKind::Lxc, None) => configured.cpulimit.unwrap_or(ALL_CPUS),
    };
    if settings.chosen != Chosen::InGroup || configured.before_prepare.has_added_cores {
        return all;
    }
    let moves_limit = matches!(settings.cpu.method, CpuMethod::Auto | CpuMethod::Cpulimit);
    let limit = if moves_limit { configured.cpulimit } else { None };
    let size = configured.cpu_size().unwrap_or(all).min(limit.unwrap_or(all));
    size.max(settings.cpu.min.unwrap_or(size)).min(all)
}

fn default_memory_max(settings: &VmSettings, configured: &ConfiguredOptions) -> Mib {
    let all = configured.memory + configured.virtio_mem;
    if settings.chosen != Chosen::InGroup || configured.before_prepare.memory.is_some() {
        return all;
    }
    let size = configured.most_memory() + configured.virtio_mem;
    size.max(settings.memory.min.unwrap_or(size)).min(all)
}

/// The options from which the built-in minimum of the memory follows. A maximum in percent takes a fixed balloon as the VM's
/// size, so that balloon is no minimum even if the admin has set it.
fn base_of_minimum(configured: &ConfiguredOptions, settings: &VmSettings) -> ConfiguredOptions {
    let mut configured = configured.unprepared();
    if settings.relative.memory_max.is_some() && configured.shares == Some(0) {
        configured.memory = configured.most_memory();
        configured.balloon = None;
    }
    configured
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A VM with 8 cores, `gib` GiB of memory and the configured `balloon`.
    fn configured(gib: u64, balloon: Option<Mib>) -> ConfiguredOptions {
        ConfiguredOptions {
            max_vcpus: 8,
            vcpus: Some(2),
            memory: Mib::gib(gib),
            balloon,
            ..ConfiguredOptions::default()
        }
    }

    #[test]
    fn without_limits_of_the_admin_the_configuration_is_the_maximum() {
        let settings = VmSettings::default();
        let memory = |configured| {
            let limits = Limits::new(&settings, &configured);
            assert_eq!((limits.cpu_min, limits.cpu_max), (Cores::whole(1), Cores::whole(8)));
            (limits.memory_min, limits.memory_max)
        };
        assert_eq!(memory(configured(64, None)), (Mib::gib(16), Mib::gib(64)));
        assert_eq!(memory(configured(2, None)), (Mib::gib(1), Mib::gib(2)));
        assert_eq!(memory(configured(16, Some(Mib::gib(8)))), (Mib::gib(8), Mib::gib(16)));
        let small = ConfiguredOptions { memory: Mib(512), ..configured(1, None) };
        let mut more = settings.clone();
        more.memory.max = Some(Mib::gib(8));
        assert_eq!(Limits::new(&more, &small).memory_min, Mib(512));
        assert_eq!(memory(small), (Mib(512), Mib(512)));
    }

    #[test]
    fn a_container_without_cores_has_its_cpu_limit_as_the_maximum() {
        let most = |cores, cpulimit| {
            let container = ConfiguredOptions {
                kind: GuestKind::Lxc,
                cores,
                cpulimit,
                memory: Mib::gib(1),
                ..ConfiguredOptions::default()
            };
            Limits::new(&VmSettings::default(), &container).cpu_max
        };
        let cpu_limit = Some(Cores::milli(1500));
        assert_eq!(most(None, cpu_limit), Cores::milli(1500));
        assert_eq!(most(Some(4), cpu_limit), Cores::whole(4));
        assert_eq!(most(None, None), ALL_CPUS, "the node's own CPUs bound it");
    }

    #[test]
    fn a_guest_that_is_chosen_in_a_group_keeps_its_size_unless_it_is_prepared() {
        let mut settings = VmSettings { chosen: Chosen::InGroup, ..VmSettings::default() };
        let mut vm = ConfiguredOptions { shares: Some(0), ..configured(16, Some(Mib::gib(8))) };
        let most = |settings: &VmSettings, vm| {
            let limits = Limits::new(settings, &vm);
            (limits.cpu_max.as_f64(), limits.memory_max)
        };
        assert_eq!(most(&settings, vm), (2.0, Mib::gib(8)));
        vm.cpulimit = Some(Cores::milli(1500));
        assert_eq!(most(&settings, vm), (1.5, Mib::gib(8)));
        settings.cpu.min = Some(Cores::whole(3));
        assert_eq!(most(&settings, vm), (3.0, Mib::gib(8)));
        vm.before_prepare.has_added_cores = true;
        vm.before_prepare.memory = Some((Mib::gib(8), None, None));
        assert_eq!(most(&settings, vm), (8.0, Mib::gib(16)));
    }

    #[test]
    fn only_an_explicit_maximum_goes_beyond_the_configuration() {
        let mut settings = VmSettings::default();
        settings.cpu.max = Some(Cores::whole(12));
        settings.memory.max = Some(Mib::gib(32));
        let limits = Limits::new(&settings, &configured(16, None));
        assert_eq!(limits.cpu_max, Cores::whole(12));
        assert_eq!(limits.memory_max, Mib::gib(32));
        assert_eq!(limits.memory_min, Mib::gib(4));
    }
}
