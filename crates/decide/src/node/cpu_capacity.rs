//! Grants CPU scale-ups within the limits of the node, and reclaims idle vCPUs when `cpu_overcommit` is reached.
//!
//! The limits guard only growth above the configured size. Up to that size, the kernel shares the CPUs as it would without the agent.

use std::cmp::Reverse;

use vm_autoscale_model::{
    Cores, GuestKind, HostLimits, Missing, Reading, Reason, ReclaimCause, Resource, Size, Snapshot,
    VmView,
};

use super::balance::{self, GuestTarget};
use super::capacity::{Capacity, merge};
use super::division::Division;
use super::grant::{self, Grant};
use super::request::{Demand, Portion, Request};
use crate::readings::{pending_growth, pending_release, running, unselected};

/// The CPU under the limits of the node.
struct CpuCapacity {
    capacity: Capacity,
    /// The CPU time under `max_cpu`, if `cpu_overcommit` is the tighter limit. Only then does reclaiming create capacity:
    /// removing an idle vCPU does not lower the node's CPU usage.
    idle: Option<Size>,
    /// The vCPUs that the running changes will free.
    being_freed: Size,
}

/// Grants the `grants` for CPU. If some are refused, reclaims idle vCPUs for them; otherwise returns spare vCPUs.
pub(crate) fn apply(grants: &mut [&mut Grant], snapshot: &Snapshot, limits: &HostLimits) {
    let mut cpu = CpuCapacity::new(snapshot, limits);
    if let Ok(cpu) = &mut cpu {
        let returned = grants
            .iter()
            .map(|g| g.allocation_delta().clamp(Size::ZERO, g.allowed().scale_up.owed));
        cpu.capacity.left -= returned.sum();
    }
    for priority in grant::growing_priorities(grants) {
        grant::serve(grants, Demand::Extra, priority, |all| match &mut cpu {
            Ok(cpu) => cpu.share(all),
            Err(why) => vec![Err(Reason::Unmeasured { why: why.clone() }); all.len()],
        });
    }
    let Ok(cpu) = cpu else { return };
    if grants.iter().any(|g| g.refused.is_some()) {
        cpu.reclaim(grants);
    } else {
        // vCPUs that were reclaimed for a waiting VM are not spare.
        let spare = cpu.capacity.left - cpu.capacity.hysteresis * 2.0;
        let mut vms = balance::targets(grants);
        let lacks = |vm: &GuestTarget<'_>| {
            (
                Reverse(vm.grant.standing().priority),
                vm.adjustment.grows_to.unwrap_or(vm.current) - vm.current,
            )
        };
        let division = Division::new(spare, vms.iter().map(lacks));
        vms.iter_mut().for_each(|vm| vm.target += division.share_of(&[lacks(vm)]));
        balance::hand_out_spare(&mut vms, spare, |vm| !vm.waits());
    }
}

impl CpuCapacity {
    fn new(snapshot: &Snapshot, limits: &HostLimits) -> Result<Self, Missing> {
        let host = &snapshot.host;
        let whole = Size::from(host.cpus);
        // Containers share the CPUs of the node: no CPU is allocated to them.
        let vms = || running(snapshot).filter(|vm| vm.container.is_none());
        let growth = |vm| pending_growth(vm, Resource::Cpu);
        let used = match &host.cpu_used {
            Reading::Known { value, .. } => Size::from(*value),
            Reading::Unknown(why) => return Err(Missing::NodeCpu(why.clone())),
        };
        let mut capacity = Capacity::new(Resource::Cpu, whole);
        capacity.left = limits.max_cpu.share_of(whole) - used - running(snapshot).map(growth).sum();
        let mut idle = None;
        if let Some(ratio) = limits.cpu_overcommit {
            let allocated: Cores = vms().map(allocated_cores).sum();
            let allocated =
                Size::from(allocated + unselected(host)?.cores) + vms().map(growth).sum();
            let left = ratio.times(whole) - allocated;
            if left < capacity.left {
                idle = Some(capacity.left);
                capacity.left = left;
                capacity.committed = allocated;
            }
        }
        Ok(Self {
            capacity,
            idle,
            being_freed: vms().map(|vm| pending_release(vm, Resource::Cpu)).sum(),
        })
    }

    /// `cpu_overcommit` does not apply to containers: they share the part of the idle CPU time that the VMs leave.
    fn share(&mut self, requests: &[Request]) -> Vec<Portion> {
        let Some(idle) = self.idle else {
            return self.capacity.share(requests);
        };
        let is_vm = |request: &Request| request.kind == GuestKind::Qemu;
        let (vms, containers): (Vec<_>, Vec<_>) = requests.iter().copied().partition(is_vm);
        let before = self.capacity.left;
        let vms = self.capacity.share(&vms);
        let mut rest = self.capacity.with_only(idle - (before - self.capacity.left));
        let containers = rest.share(&containers);
        self.capacity.left = self.capacity.left.min(rest.left);
        self.idle = Some(rest.left);
        merge(requests, is_vm, [vms, containers])
    }

    /// Takes the missing vCPUs for each refused VM from VMs up to its priority. Nothing is taken if all unused vCPUs
    /// together are not enough for one step.
    fn reclaim(&self, grants: &mut [&mut Grant]) {
        let Some(mut idle) = self.idle else { return };
        let mut free = self.capacity.left + self.being_freed + balance::planned_shrinks(grants);
        let refused = grants.iter().filter_map(|g| Some((g.standing().priority, g.refused?)));
        let mut refused: Vec<_> = refused.filter(|(_, r)| r.kind == GuestKind::Qemu).collect();
        refused.sort_by_key(|(priority, _)| Reverse(*priority));
        for (priority, request) in refused {
            let wanted = request.extra.min(idle);
            let hysteresis = if request.urgent { Size::ZERO } else { self.capacity.hysteresis };
            let mut donors = balance::targets(grants);
            donors.retain(|vm| {
                vm.grant.standing().priority <= priority && vm.adjustment.shrinks_to.is_some()
            });
            let part = |vm: &GuestTarget<'_>| {
                (
                    vm.grant.standing().priority,
                    (vm.current - vm.adjustment.peak_size).max(Size::ZERO),
                )
            };
            let unused: Size = donors.iter().map(|vm| part(vm).1).sum();
            if wanted < request.grain || free + unused < request.grain + hysteresis {
                continue;
            }
            let amount = wanted + hysteresis - free;
            let division = Division::new(amount, donors.iter().map(part));
            for vm in &mut donors {
                vm.target = vm.current - division.share_of(&[part(vm)]);
                vm.least = vm.adjustment.peak_size;
            }
            free += balance::reclaim(&mut donors, amount, ReclaimCause::CpuOvercommit);
            // The next request must not count on the same capacity.
            free -= wanted.min(free.max(Size::ZERO));
            idle -= wanted;
        }
    }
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
