//! The room that the node has left for growth.

use vm_autoscale_model::{
    Amount, Cores, GuestKind, HostLimits, HostView, Lever, Mib, Missing, Power, Reading, Reason,
    Resource, Size, Snapshot, Unselected, VmView,
};

use super::learned::position;

/// Hysteresis, as a share of the node: a request that was refused recently is granted only when this much is free
/// beyond its smallest step. Without it, small amounts would be granted, reclaimed and granted again.
const HYSTERESIS: f64 = 0.02;
/// The largest hysteresis, for large nodes. For CPU, this is also the least room that a refused request waits for,
/// unless it requests less.
const HYSTERESIS_CPU: Cores = Cores::whole(1);
const HYSTERESIS_MEMORY: Mib = Mib::gib(1);
/// Smaller differences are rounding errors.
const ROUNDING: f64 = 1e-9;

/// The size of the [`Pool`] as a share of the node, and its range.
const POOL: f64 = 0.04;
const POOL_RANGE: (Mib, Mib) = (Mib::gib(1), Mib::gib(16));

/// The room from which a growth is granted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Supply {
    /// The available memory above the reserve, for a growth up to the owner's size. The guest would have this memory
    /// without the agent, so no other limit and no promise counts.
    AvailableMemory,
    /// The memory under all limits of the node, for a growth beyond the owner's size.
    Memory,
    /// The CPU under the limits of the node.
    Cpu,
}

impl Supply {
    /// In the order in which they are divided.
    pub(super) const ALL: [Self; 3] = [Self::AvailableMemory, Self::Memory, Self::Cpu];

    pub(super) fn resource(self) -> Resource {
        match self {
            Self::AvailableMemory | Self::Memory => Resource::Memory,
            Self::Cpu => Resource::Cpu,
        }
    }
}

/// The memory that the node keeps available above its reserve, so that a growth need not wait for a shrink.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Pool {
    /// The size of the full pool.
    pub(super) size: Size,
    /// The available memory above the reserve; negative below it.
    pub(super) free: Size,
}

impl Pool {
    /// The memory beyond the pool; negative if the pool is not full.
    pub(super) fn spare(self) -> Size {
        self.free - self.size
    }

    /// Whether the next growth can be refused. VMs then keep only the peak of their last minutes.
    pub(super) fn is_exhausted(self) -> bool {
        self.free < self.size / 4.0
    }

    /// The memory for guests that are not short yet. It does not exhaust the pool.
    pub(super) fn lendable(self) -> Size {
        self.free - self.size / 3.0
    }

    /// The memory that VMs must give if `expected` is free after the known shrinks. A refill begins at half of the pool,
    /// and one that `has_begun` continues to three quarters. Only half of the pool is worth the older peaks of the VMs.
    pub(super) fn refill(self, expected: Size, has_begun: bool) -> Size {
        let (below, to) = match (self.is_exhausted(), has_begun) {
            (true, _) => (0.25, 0.5),
            (false, false) => (0.5, 1.0),
            (false, true) => (0.75, 1.0),
        };
        match expected < self.size * below {
            true => self.size * to - expected,
            false => Size::ZERO,
        }
    }
}

/// The room that is left on the node in this tick.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct NodeRoom {
    cpu: Result<Room, Missing>,
    memory: Result<Room, Missing>,
    available_memory: Result<Room, Missing>,
    /// See [`Pool::size`].
    pool: Size,
}

/// The room for one resource.
#[derive(Debug, Clone, PartialEq)]
struct Room {
    /// The free amount; negative if more is used than the limits allow.
    left: Size,
    /// The amount that the running changes will free.
    pending_release: Size,
    /// The most that can be granted if VMs give back unused allocation. `None` if that creates no room: removing an
    /// idle vCPU does not lower the node's CPU usage.
    most: Option<Size>,
    /// For memory, the amount that VMs may use but do not occupy yet. For CPU, all allocated vCPUs if `cpu_overcommit`
    /// limits the room, otherwise zero.
    promised: Size,
    /// The amount that must be free beyond one step before a request that was refused recently is granted.
    hysteresis: Size,
    /// The room that refused requests wait for; zero if none waits. Until it is free, guests of a lower priority get
    /// only urgent memory.
    reserved: Size,
    /// Whether the memory in use limits the room, so that only occupied memory frees any.
    by_usage: bool,
}

/// The shortage of one resource.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Shortage {
    pub(super) resource: Resource,
    /// The amount that is free without any VM giving way; negative if more is used than the limits allow.
    pub(super) available: Size,
    /// See [`Room`].
    pub(super) most: Size,
    /// See [`Room`].
    pub(super) hysteresis: Size,
    /// See [`Room`].
    pub(super) by_usage: bool,
}

impl NodeRoom {
    /// Computes the room that the limits leave.
    ///
    /// Memory that a guest may use but has not touched yet still counts as available in the kernel. It is promised, so
    /// it is subtracted here. Running growths and the memory of VMs that are not selected are subtracted too.
    pub(super) fn new(snapshot: &Snapshot, limits: &HostLimits) -> Self {
        Self {
            cpu: cpu_room(snapshot, limits),
            memory: memory_room(snapshot, limits),
            available_memory: available_room(snapshot, limits),
            pool: pool_size(snapshot),
        }
    }

    /// Divides the room among `requests` of equal priority, in whole steps: each request gets its amount or an equal
    /// part, whichever is less. Urgent requests for memory come first.
    pub(super) fn share(&mut self, supply: Supply, requests: &[Request]) -> Vec<Grant> {
        let room = match self.room_mut(supply) {
            Ok(room) => room,
            Err(why) => return vec![Err(Reason::Unmeasured { why: why.clone() }); requests.len()],
        };
        match (supply.resource(), room.most) {
            (Resource::Cpu, Some(idle)) => room.share_overcommitted_cpu(idle, requests),
            (Resource::Cpu, None) => room.share(Resource::Cpu, requests),
            (Resource::Memory, _) => {
                let before = room.left;
                let grants = room.share_memory(requests);
                let granted = before - std::mem::replace(&mut room.left, before);
                self.use_memory(granted);
                grants
            }
        }
    }

    /// Subtracts a growth from both supplies of memory.
    pub(super) fn use_memory(&mut self, amount: Size) {
        for room in self.memory.iter_mut().chain(&mut self.available_memory) {
            room.left -= amount;
        }
    }

    /// The pool; `None` if the available memory is unknown.
    pub(super) fn pool(&self) -> Option<Pool> {
        Some(Pool {
            size: self.pool,
            free: self.available_memory.as_ref().ok()?.left,
        })
    }

    /// The free CPU beyond twice the hysteresis.
    pub(super) fn spare_cpu(&self) -> Size {
        self.cpu.as_ref().map_or(Size::ZERO, Room::spare)
    }

    /// The shortage of `supply`, if VMs can relieve it by giving way.
    pub(super) fn shortage(&self, supply: Supply) -> Option<Shortage> {
        let room = self.room(supply).as_ref().ok()?;
        Some(Shortage {
            resource: supply.resource(),
            available: room.left + room.pending_release,
            most: room.most?,
            hysteresis: room.hysteresis,
            by_usage: room.by_usage,
        })
    }

    /// The memory that VMs of the node may use but do not occupy yet.
    pub(super) fn memory_promised(&self) -> Mib {
        let room = self.memory.as_ref();
        room.map_or(Mib::ZERO, |room| room.promised.to_mib())
    }

    /// The spare memory under the limits and beyond the pool. `None` if the node uses more than its limits allow. An
    /// unknown room has no spare memory.
    pub(super) fn spare_memory(&self) -> Option<Size> {
        let beyond_pool = self.pool().map_or(Size::ZERO, Pool::spare).max(Size::ZERO);
        self.memory.as_ref().map_or(Some(Size::ZERO), |room| {
            (room.left >= Size::ZERO).then(|| room.spare().min(beyond_pool))
        })
    }

    fn room(&self, supply: Supply) -> &Result<Room, Missing> {
        match supply {
            Supply::AvailableMemory => &self.available_memory,
            Supply::Memory => &self.memory,
            Supply::Cpu => &self.cpu,
        }
    }

    fn room_mut(&mut self, supply: Supply) -> &mut Result<Room, Missing> {
        match supply {
            Supply::AvailableMemory => &mut self.available_memory,
            Supply::Memory => &mut self.memory,
            Supply::Cpu => &mut self.cpu,
        }
    }
}

impl Room {
    /// The free amount beyond twice the hysteresis, so that what a VM gave up for another one is not spare.
    fn spare(&self) -> Size {
        (self.left - self.hysteresis * 2.0).max(Size::ZERO)
    }

    /// Divides the room among requests that can wait. All requests for CPU can: a shortage only slows a VM down, and each
    /// step costs a call of `qm`.
    fn share(&mut self, resource: Resource, requests: &[Request]) -> Vec<Grant> {
        let is_behind_higher_priority = self.reserved > Size::ZERO;
        let refused = requests.iter().filter(|request| request.was_refused);
        self.reserved = refused
            .map(|request| self.required_room(resource, request))
            .filter(|required| self.left < *required)
            .fold(self.reserved, Size::max);
        if self.reserved == Size::ZERO {
            return self.grant(resource, requests);
        }

        // A large module may never fit, so it must not keep memory from the other guests of its priority.
        let before = self.clone();
        let awaited = |request: &Request| match resource {
            Resource::Memory if !is_behind_higher_priority => {
                before.required_room(resource, request)
            }
            _ => before.reserved,
        };
        let fits = |request: &Request| before.left >= awaited(request);
        let (fitting, waiting): (Vec<_>, Vec<_>) = requests.iter().copied().partition(fits);
        let granted = self.grant(resource, &fitting);
        let refusal = |request: &Request| match self.left < request.grain {
            true => self.host_full(resource, request),
            false => Reason::WaitsForRoom {
                resource,
                wanted: resource.amount(awaited(request)),
                free: resource.amount(self.left),
                promised: self.promised_amount(resource, request),
            },
        };
        let refusals = waiting.iter().map(refusal).map(Err).collect();
        merge(requests, fits, [granted, refusals])
    }

    /// Divides the room at once, whether it is reserved or not.
    fn grant(&mut self, resource: Resource, requests: &[Request]) -> Vec<Grant> {
        let before = self.clone();
        let granted = divide(&mut self.left, requests);
        let grant = |(granted, request): (Size, &Request)| match granted > Size::ZERO {
            true => Ok(granted),
            false => Err(before.host_full(resource, request)),
        };
        granted.into_iter().zip(requests).map(grant).collect()
    }

    /// Divides the memory among the urgent requests first. They do not wait for a larger room.
    fn share_memory(&mut self, requests: &[Request]) -> Vec<Grant> {
        let is_urgent = |request: &Request| request.urgent;
        let (urgent, others): (Vec<_>, Vec<_>) = requests.iter().copied().partition(is_urgent);
        let granted = self.grant(Resource::Memory, &urgent);
        let others = self.share(Resource::Memory, &others);
        merge(requests, is_urgent, [granted, others])
    }

    /// Divides the room while `cpu_overcommit` is the tighter limit. This limit does not apply to containers: they share
    /// the part of the `idle` CPU time that the VMs leave.
    fn share_overcommitted_cpu(&mut self, idle: Size, requests: &[Request]) -> Vec<Grant> {
        let is_vm = |request: &Request| request.kind == GuestKind::Qemu;
        let (vms, containers): (Vec<_>, Vec<_>) = requests.iter().copied().partition(is_vm);
        let before = self.left;
        let vms = self.share(Resource::Cpu, &vms);
        let mut rest = Self {
            left: idle - (before - self.left),
            promised: Size::ZERO,
            reserved: Size::ZERO,
            ..*self
        };
        let containers = rest.share(Resource::Cpu, &containers);
        (self.left, self.most) = (self.left.min(rest.left), Some(rest.left));
        merge(requests, is_vm, [vms, containers])
    }

    /// The amount that must be free for `request`, which was refused recently.
    fn required_room(&self, resource: Resource, request: &Request) -> Size {
        let clearly = request.grain + self.hysteresis;
        match resource {
            Resource::Cpu => clearly.max(HYSTERESIS_CPU.into()).min(request.extra),
            Resource::Memory => clearly,
        }
    }

    /// The reason for a `request` for which the room is too small.
    fn host_full(&self, resource: Resource, request: &Request) -> Reason {
        Reason::HostFull {
            resource,
            free: resource.amount(self.left.max(Size::ZERO)),
            promised: self.promised_amount(resource, request),
        }
    }

    /// The promised amount, if it is large enough to matter for `request`.
    fn promised_amount(&self, resource: Resource, request: &Request) -> Option<Amount> {
        (self.promised >= request.grain).then(|| resource.amount(self.promised))
    }
}

/// The amount that a request gets, or the reason why it gets nothing.
type Grant = Result<Size, Reason>;

/// Puts the grants of two groups back into the order of `requests`.
fn merge(
    requests: &[Request],
    is_first: impl Fn(&Request) -> bool,
    groups: [Vec<Grant>; 2],
) -> Vec<Grant> {
    let [mut first, mut second] = groups.map(Vec::into_iter);
    let grant = |request| match is_first(request) {
        true => first.next(),
        false => second.next(),
    };
    requests.iter().filter_map(grant).collect()
}

/// The request of one VM for more of a resource.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Request {
    /// The room that the request draws on.
    pub(super) supply: Supply,
    /// The kind of the guest.
    pub(super) kind: GuestKind,
    /// The additional amount.
    pub(super) extra: Size,
    /// The smallest step.
    pub(super) grain: Size,
    /// Whether the VM is short of the resource, or below its minimum.
    pub(super) urgent: bool,
    /// Whether the node had no room for the VM recently.
    pub(super) was_refused: bool,
}

/// Divides `left` fairly, the smallest request first. The remainder from rounding is distributed in single steps.
fn divide(left: &mut Size, requests: &[Request]) -> Vec<Size> {
    let mut granted = vec![Size::ZERO; requests.len()];
    let mut order: Vec<usize> = (0..requests.len()).collect();
    order.sort_by(|a, b| requests[*a].extra.0.total_cmp(&requests[*b].extra.0));
    for (place, &i) in order.iter().enumerate() {
        let Request { extra, grain, .. } = requests[i];
        let part = Size(left.0 / (order.len() - place) as f64);
        granted[i] = if extra <= part {
            extra
        } else {
            grain * (part.max(Size::ZERO) / grain + ROUNDING).floor()
        };
        *left -= granted[i];
    }
    for &i in &order {
        let Request { extra, grain, .. } = requests[i];
        if granted[i] + grain <= extra + Size(ROUNDING) && grain <= *left {
            granted[i] += grain;
            *left -= grain;
        }
    }
    granted
}

/// Computes the CPU room from the usage of the node and, if `cpu_overcommit` is set, from the allocated vCPUs.
fn cpu_room(snapshot: &Snapshot, limits: &HostLimits) -> Result<Room, Missing> {
    let host = &snapshot.host;
    let whole = Size::from(host.cpus);
    // Containers share the CPUs of the node: no CPU is allocated to them.
    let vms = || running(snapshot).filter(|vm| vm.container.is_none());
    let growth = |vm| pending_growth(vm, Resource::Cpu);
    let used = match &host.cpu_used {
        Reading::Known { value, .. } => Size::from(*value),
        Reading::Unknown(why) => return Err(Missing::NodeCpu(why.clone())),
    };
    let usage_room = limits.max_cpu.share_of(whole) - used - running(snapshot).map(growth).sum();
    let (overcommit_room, allocated) = match limits.cpu_overcommit {
        Some(ratio) => {
            let allocated: Cores = vms().map(allocated_cores).sum();
            let allocated =
                Size::from(allocated + unselected(host)?.cores) + vms().map(growth).sum();
            (ratio.times(whole) - allocated, allocated)
        }
        None => (Size::INFINITE, Size::ZERO),
    };

    // The tighter of the two limits applies.
    Ok(Room {
        promised: if overcommit_room < usage_room {
            allocated
        } else {
            Size::ZERO
        },
        left: usage_room.min(overcommit_room),
        pending_release: vms().map(|vm| pending_release(vm, Resource::Cpu)).sum(),
        most: (overcommit_room < usage_room).then_some(usage_room),
        hysteresis: (whole * HYSTERESIS).min(HYSTERESIS_CPU.into()),
        by_usage: false,
        reserved: Size::ZERO,
    })
}

/// Computes the memory room from the available memory and, if `memory_overcommit` is set, from the promised memory.
fn memory_room(snapshot: &Snapshot, limits: &HostLimits) -> Result<Room, Missing> {
    let host = &snapshot.host;
    let available = available_memory(host)?;
    let total = Size::from(host.memory_total);
    let under_reserve = total - Size::from(limits.reserve_memory);
    let most = limits.max_memory.share_of(total).min(under_reserve);
    let used = total - available;
    let vms = || running(snapshot);
    let pending_growth: Size = vms().map(|vm| pending_growth(vm, Resource::Memory)).sum();
    let promised: Size = vms().map(promised).sum();
    let promised = promised + Size::from(unselected(host)?.untouched);
    let usage_room = most - used - pending_growth;
    let overcommit_room = match limits.memory_overcommit {
        Some(ratio) => ratio.times(most) - used - promised,
        None => Size::INFINITE,
    };
    Ok(Room {
        left: usage_room.min(overcommit_room),
        promised,
        pending_release: vms().map(|vm| pending_release(vm, Resource::Memory)).sum(),
        most: Some(Size::INFINITE),
        hysteresis: (total * HYSTERESIS).min(HYSTERESIS_MEMORY.into()),
        by_usage: usage_room < overcommit_room,
        reserved: Size::ZERO,
    })
}

/// Computes the available memory above the reserve.
fn available_room(snapshot: &Snapshot, limits: &HostLimits) -> Result<Room, Missing> {
    let host = &snapshot.host;
    let changing = || running(snapshot).filter(|vm| !vm.running_changes.is_empty());
    let growth = changing().map(|vm| pending_growth(vm, Resource::Memory));
    let vms = changing().filter(|vm| vm.container.is_none());
    let release = |vm| (pending_release(vm, Resource::Memory) - promised(vm)).max(Size::ZERO);
    Ok(Room {
        left: available_memory(host)? - limits.reserve_memory.into() - growth.sum(),
        promised: Size::ZERO,
        pending_release: vms.map(release).sum(),
        most: Some(Size::INFINITE),
        hysteresis: (Size::from(host.memory_total) * HYSTERESIS).min(HYSTERESIS_MEMORY.into()),
        by_usage: true,
        reserved: Size::ZERO,
    })
}

/// The size of the pool. A VM with `deflate-on-oom` takes the memory in its balloon without asking, so the pool grows by
/// the largest such balloon, up to twice its size.
fn pool_size(snapshot: &Snapshot) -> Size {
    let usual = Size::from(snapshot.host.memory_total) * POOL;
    let usual = usual.clamp(POOL_RANGE.0.into(), POOL_RANGE.1.into());
    let memories = running(snapshot).map(|vm| &vm.memory);
    let balloons = memories
        .filter(|memory| memory.balloon.deflates_on_oom)
        .filter_map(|memory| {
            Some(
                memory
                    .configured
                    .saturating_sub(memory.balloon.actual.get()?),
            )
        });
    usual + usual.min(balloons.max().unwrap_or_default().into())
}

fn available_memory(host: &HostView) -> Result<Size, Missing> {
    match &host.memory_available {
        Reading::Known { value, .. } => Ok((*value).into()),
        Reading::Unknown(why) => Err(Missing::NodeMemory(why.clone())),
    }
}

fn unselected(host: &HostView) -> Result<Unselected, Missing> {
    match &host.unselected {
        Reading::Known { value, .. } => Ok(*value),
        Reading::Unknown(why) => Err(Missing::Unselected(why.clone())),
    }
}

/// The VMs that run on this node. A VM with an unknown state counts as running.
pub(super) fn running(snapshot: &Snapshot) -> impl Iterator<Item = &VmView> {
    let runs = |vm: &&VmView| vm.owner == snapshot.node && vm.power != Power::Stopped;
    snapshot.vms.values().filter(runs)
}

/// The cores that are allocated to a VM, from its configuration if QEMU does not report them. A VM with an unreadable
/// configuration counts with the VMs that are not selected.
fn allocated_cores(vm: &VmView) -> Cores {
    if vm.unreadable.is_some() {
        return Cores::ZERO;
    }
    let vcpus = Cores::whole(vm.cpu.vcpus.get().unwrap_or(vm.cpu.configured));
    let limit = vm.cpu.limit.get().flatten();
    limit.map_or(vcpus, |limit| limit.min(vcpus))
}

/// The memory that a VM may use but does not occupy yet. If a value is unknown, the VM counts with its configured
/// memory as unoccupied. A VM with an unreadable configuration counts with the VMs that are not selected.
pub(super) fn promised(vm: &VmView) -> Size {
    if let Some(container) = &vm.container {
        return container.growth_room.into();
    }
    let memory = &vm.memory;
    let modules = remaining_changes(vm, Lever::plugs_modules);
    let modules: Size = modules.map(|distance| distance.max(Size::ZERO)).sum();
    if memory.pinned || vm.unreadable.is_some() {
        return modules;
    }
    let has = memory.balloon.actual.get().or(memory.ceiling.get());
    let has = has.unwrap_or(memory.configured);
    // The balloon can still move to its configured size, even after the agent stopped waiting for it.
    let configured = memory.balloon.configured.unwrap_or_default();
    let will_have = Size::from(has.max(configured.min(memory.configured)));
    let balloons = vm
        .running_changes
        .iter()
        .filter(|c| c.lever.moves_balloon());
    let to = balloons.map(|change| Size::from(change.to));
    let may_use = to.fold(will_have, Size::max);
    let occupies = Size::from(memory.resident.get().unwrap_or_default());
    (may_use + modules - occupies).max(Size::ZERO)
}

/// The amount that the running changes of `resource` still add to `vm`.
fn pending_growth(vm: &VmView, resource: Resource) -> Size {
    remaining_changes(vm, |lever| lever.resource() == resource)
        .map(|distance| distance.max(Size::ZERO))
        .sum()
}

/// The amount that the running changes of `resource` still take from `vm`.
fn pending_release(vm: &VmView, resource: Resource) -> Size {
    remaining_changes(vm, |lever| lever.resource() == resource)
        .map(|distance| (-distance).max(Size::ZERO))
        .sum()
}

/// The remaining distance of each running change whose lever `counts` accepts; negative for a shrink.
fn remaining_changes(vm: &VmView, counts: impl Fn(Lever) -> bool) -> impl Iterator<Item = Size> {
    let changes = vm.running_changes.iter();
    let changes = changes.filter(move |change| counts(change.lever));
    changes.map(|change| {
        let has = position(vm, change.lever).unwrap_or(change.from);
        Size::from(change.to) - Size::from(has)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The grants from `room` for requests, each with its amount and its step.
    fn grants<const N: usize>(room: f64, requests: [(f64, f64); N]) -> Vec<f64> {
        let requests = requests.map(|(extra, grain)| Request {
            supply: Supply::Memory,
            extra: Size(extra),
            grain: Size(grain),
            kind: GuestKind::Qemu,
            urgent: false,
            was_refused: false,
        });
        let mut left = Size(room);
        let granted = divide(&mut left, &requests);
        assert_eq!(left + granted.iter().copied().sum(), Size(room));
        granted.iter().map(|size| size.0).collect()
    }

    #[test]
    fn a_large_request_gets_the_part_that_a_small_one_does_not_need() {
        assert_eq!(grants(8.0, [(7.0, 1.0), (1.0, 1.0)]), [7.0, 1.0]);
    }

    #[test]
    fn a_balloon_gets_a_further_step_if_a_module_does_not_fit() {
        assert_eq!(grants(384.0, [(256.0, 64.0), (512.0, 512.0)]), [256.0, 0.0]);
    }
}
