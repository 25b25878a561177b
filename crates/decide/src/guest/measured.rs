//! The first stage: what was measured. These figures hold whatever the policy wants.

use vm_autoscale_model::{Amount, Cores, Method, Power, Reading, Resource, Size, VmView};

use super::measure::{WITHOUT_CPU_METHOD, cpu_need};
use super::{Evaluation, cache_growth, live};
use crate::learned::Learned;

/// What a guest uses and has of one resource. All but the two readings is about memory, and zero or false for CPU.
pub(crate) struct Measured {
    pub(crate) need: Reading<Amount>,
    pub(crate) allocation: Reading<Amount>,
    /// Whether the need is rising.
    pub(crate) rises: bool,
    /// The memory that pvestatd takes from the VM on a node above its target; `None` without auto-ballooning.
    pub(crate) above_minimum: Option<Size>,
    /// See [`live::reclaimed`].
    pub(crate) reclaimed: Size,
    /// See [`live::growth`].
    pub(crate) growth: Size,
    /// See [`live::deflatable`].
    pub(crate) deflatable: Size,
    /// The memory within its configured size that the guest has, and does not occupy.
    pub(crate) untouched: Size,
    /// The memory that the guest holds for its page cache above its configured size.
    pub(crate) grown_cache: Size,
    /// Other processes cannot use these, so a scale-up that fits into them needs nothing from the node.
    pub(crate) free_huge_pages: Size,
}

impl Measured {
    /// Only the two readings. The need of CPU depends on the `method`.
    pub(super) fn readings(vm: &VmView, resource: Resource, method: Option<Method>) -> Self {
        Self {
            need: need(vm, resource, method.unwrap_or(WITHOUT_CPU_METHOD)),
            allocation: allocation(vm, resource),
            rises: false,
            above_minimum: None,
            reclaimed: Size::ZERO,
            growth: Size::ZERO,
            deflatable: Size::ZERO,
            untouched: Size::ZERO,
            grown_cache: Size::ZERO,
            free_huge_pages: Size::ZERO,
        }
    }
}

impl Evaluation<'_> {
    /// `method` is the one that moves first, if the resource has one now.
    pub(super) fn measured(
        &self,
        vm: &VmView,
        resource: Resource,
        method: Option<Method>,
        learned: &Learned,
    ) -> Measured {
        let readings = Measured::readings(vm, resource, method);
        if !self.is_memory_of_node(vm, resource) {
            return readings;
        }
        let balloon = &learned.state(vm.id, resource).balloon;
        let has = readings.allocation.get().map_or(Size::ZERO, Size::from);
        let within_size = has.min(vm.configured_options.most_memory().into());
        let occupied = Size::from(vm.memory.resident.get().unwrap_or_default());
        let given = Size::from(vm.memory.balloon.actual.get().unwrap_or(vm.memory.configured));
        let minimum = match vm.power {
            Power::Running => vm.memory.auto_ballooning().minimum(),
            _ => None,
        };
        Measured {
            rises: self.rises(vm, learned),
            above_minimum: minimum.map(|minimum| (given - minimum.into()).max(Size::ZERO)),
            reclaimed: live::reclaimed(vm, balloon, self.widest.memory_max, self.now),
            growth: live::growth(vm, balloon, self.now),
            deflatable: live::deflatable(vm, balloon, self.now),
            untouched: (within_size - occupied).max(Size::ZERO),
            grown_cache: cache_growth::held(vm, learned, self.now),
            free_huge_pages: method.map_or(Size::ZERO, |_| vm.memory.huge_pages_free.into()),
            ..readings
        }
    }
}

fn need(vm: &VmView, resource: Resource, cpu_method: Method) -> Reading<Amount> {
    match resource {
        Resource::Cpu => vm.cpu.usage.as_ref().map(|it| Amount::Cpu(cpu_need(it, cpu_method))),
        Resource::Memory => vm.memory.need.as_ref().map(|it| Amount::Memory(it.need)),
    }
}

fn allocation(vm: &VmView, resource: Resource) -> Reading<Amount> {
    match resource {
        Resource::Cpu => vm.cpu.vcpus.as_ref().map(|vcpus| {
            let cores = Cores::whole(*vcpus);
            let limit = vm.cpu.limit.get().flatten();
            Amount::Cpu(limit.map_or(cores, |limit| limit.min(cores)))
        }),
        Resource::Memory if vm.memory.balloon.device => {
            let given = vm.memory.allocated();
            given.map(|given| Amount::Memory(vm.memory.usable(given)))
        }
        Resource::Memory => vm.memory.allocated().map(Amount::Memory),
    }
}
