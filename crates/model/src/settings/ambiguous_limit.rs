//! A limit such as `max: 200` for a VM of 4 GiB is either an order to squeeze it, or `200%` without its sign. The agent does not guess,
//! and leaves that resource alone.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    ConfiguredOptions, Cores, CpuMethod, FixedBy, MemoryMethod, Mib, RelativeLimits, Resource,
    VmSettings,
};

/// No CPU limit is meant to be more than this multiple of the configured size.
const MOST_TIMES: u32 = 8;

/// A number that looks like a percentage without its sign.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AmbiguousLimit {
    pub is_max: bool,
    pub number: u64,
}

impl AmbiguousLimit {
    /// The limit, if `number` is a usual percentage. Multiples of 64 are usual sizes.
    fn new(is_max: bool, number: u64) -> Option<Self> {
        let usual = if is_max { 100..=1000 } else { 25..=100 };
        let is_round = number.is_multiple_of(10) || number.is_multiple_of(25);
        (usual.contains(&number) && is_round && !number.is_multiple_of(64))
            .then_some(Self { is_max, number })
    }

    /// The ambiguous one among the minimum and the maximum that were written without a unit, for a guest with `configured` memory.
    pub fn of_memory([min, max]: [Option<Mib>; 2], configured: Mib) -> Option<Self> {
        let check = |is_max, limit: Option<Mib>| {
            Self::new(is_max, limit.filter(|limit| *limit < configured)?.0)
        };
        check(true, max).or(check(false, min))
    }

    fn of_cpu(
        [min, max]: [Option<Cores>; 2],
        relative: &RelativeLimits,
        configured: Cores,
    ) -> Option<Self> {
        let is_far_above = |limit: &Cores| {
            limit.floor() == limit.ceil()
                && limit.floor() > configured.ceil().saturating_mul(MOST_TIMES)
        };
        let check = |is_max, limit: Option<Cores>| {
            Self::new(is_max, limit.filter(is_far_above)?.floor().into())
        };
        let of_max = if relative.cpu_max.is_none() { check(true, max) } else { None };
        let of_min = if relative.cpu_min.is_none() { check(false, min) } else { None };
        of_max.or(of_min)
    }
}

/// The ambiguous limit of each resource.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AmbiguousLimits {
    cpu: Option<AmbiguousLimit>,
    memory: Option<AmbiguousLimit>,
}

impl AmbiguousLimits {
    /// The limits of `own` and of its windows that are ambiguous for a guest with the options `configured`.
    pub(super) fn find(own: &VmSettings, configured: &ConfiguredOptions) -> Self {
        let size = configured.unprepared();
        let windows = own
            .schedule
            .iter()
            .map(|window| ([window.sets.cpu_min, window.sets.cpu_max], &window.sets.relative));
        let mut found = Self::default();
        for (cpu, relative) in
            std::iter::once(([own.cpu.min, own.cpu.max], &own.relative)).chain(windows)
        {
            found.cpu =
                found.cpu.or_else(|| AmbiguousLimit::of_cpu(cpu, relative, size.cpu_size()?));
            let bare = [relative.bare_memory_min, relative.bare_memory_max];
            found.memory = found.memory.or(AmbiguousLimit::of_memory(bare, size.most_memory()));
        }
        Self {
            cpu: if own.cpu.method != CpuMethod::Off { found.cpu } else { None },
            memory: if own.memory.method != MemoryMethod::Off { found.memory } else { None },
        }
    }

    /// Switches these resources off in `own`, and removes their limits.
    pub(super) fn switch_off(self, own: &mut VmSettings) {
        if self.cpu.is_some() {
            own.ambiguous.cpu = self.cpu;
            own.cpu.method = CpuMethod::Off;
            own.cpu.min = None;
            own.cpu.max = None;
            own.relative.cpu_min = None;
            own.relative.cpu_max = None;
            for sets in own.schedule.iter_mut().map(|window| &mut window.sets) {
                sets.cpu_min = None;
                sets.cpu_max = None;
                sets.relative.cpu_min = None;
                sets.relative.cpu_max = None;
            }
        }
        if self.memory.is_some() {
            own.ambiguous.memory = self.memory;
            own.memory.method = MemoryMethod::Off;
            own.memory.min = None;
            own.memory.max = None;
            own.relative.memory_min = None;
            own.relative.memory_max = None;
            for sets in own.schedule.iter_mut().map(|window| &mut window.sets) {
                sets.memory_min = None;
                sets.memory_max = None;
                sets.relative.memory_min = None;
                sets.relative.memory_max = None;
            }
        }
    }

    pub fn of(&self, resource: Resource) -> Option<AmbiguousLimit> {
        match resource {
            Resource::Cpu => self.cpu,
            Resource::Memory => self.memory,
        }
    }
}

impl VmSettings {
    /// The reason why the method of `resource` is off in the result of [`Self::for_guest`].
    pub fn why_off(&self, resource: Resource) -> FixedBy {
        match (self.ambiguous.of(resource), resource) {
            (Some(_), _) => FixedBy::AmbiguousLimit,
            (None, Resource::Cpu) => FixedBy::CpuOff,
            (None, Resource::Memory) => FixedBy::MemoryOff,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Limits;

    const VM: ConfiguredOptions = ConfiguredOptions {
        kind: crate::GuestKind::Qemu,
        max_vcpus: 2,
        cores: None,
        vcpus: None,
        cpulimit: None,
        memory: Mib::gib(4),
        balloon: None,
        shares: None,
        virtio_mem: Mib::ZERO,
        has_vcpu_slots: false,
        before_prepare: crate::BeforePrepare {
            has_added_cores: false,
            memory: None,
            cpu: None,
            has_set_shares: false,
        },
    };

    #[test]
    fn only_a_usual_percentage_below_the_memory_is_ambiguous() {
        for (max, configured, is_ambiguous) in [
            (200, 4096, true),
            (125, 512, true),
            (200, 128, false),
            (512, 4096, false),
            (640, 4096, false),
            (3000, 4096, false),
        ] {
            let found = AmbiguousLimit::of_memory([None, Some(Mib(max))], Mib(configured));
            assert_eq!(found.is_some(), is_ambiguous, "{max} of {configured}");
        }
        assert!(
            AmbiguousLimit::of_memory([Some(Mib(50)), None], Mib(4096))
                .is_some_and(|it| !it.is_max)
        );
    }

    #[test]
    fn an_ambiguous_limit_switches_only_its_resource_off() {
        let mut own = VmSettings::default();
        (own.cpu.max, own.memory.max) = (Some(Cores::whole(8)), Some(Mib(200)));
        assert_eq!(Limits::new(&own, &VM).memory_max, Mib(200), "it has a unit");

        own.relative.bare_memory_max = own.memory.max;
        let resolved = own.for_guest(&VM);
        let again = resolved.for_guest(&VM);
        assert_eq!((again.memory.method, again.cpu.method), (MemoryMethod::Off, CpuMethod::Auto));
        assert_eq!(again.why_off(Resource::Memory), FixedBy::AmbiguousLimit);
        assert_eq!(Limits::new(&own, &VM).memory_max, Mib::gib(4));

        own.cpu.max = Some(Cores::whole(400));
        assert_eq!(own.for_guest(&VM).cpu.method, CpuMethod::Off);
    }
}
