//! How far a VM can grow while at least one other node can still run it.

use vm_autoscale_model::{
    Cores, FailoverFit, HostLimits, Missing, OtherNode, Reading, Reason, Resource, Size, VmView,
};

/// The largest size that another node can give a VM.
#[derive(Debug)]
pub(crate) struct LargestFit<'a> {
    pub(crate) most: Size,
    /// The node with that capacity.
    pub(crate) node: &'a OtherNode,
}

/// Returns the most of `resource` that one of `others` can give `vm`. `None` means no limit: `host.failover_fit` does
/// not apply to the VM, or no other node is online.
///
/// Nodes that can also hold the VM's other resource come first. The capacity is not reserved: two VMs can count on the same
/// capacity.
pub(crate) fn failover_limit<'a>(
    vm: &VmView,
    resource: Resource,
    others: &'a Reading<Vec<OtherNode>>,
    limits: &HostLimits,
) -> Result<Option<LargestFit<'a>>, Reason> {
    let needed = match limits.failover_fit {
        FailoverFit::Ha => vm.fails_over,
        FailoverFit::All => true,
        FailoverFit::Off => false,
    };
    if !needed {
        return Ok(None);
    }
    let others = match others {
        Reading::Known { value, .. } => value,
        Reading::Unknown(why) => {
            let why = Missing::OtherNodes(why.clone());
            return Err(Reason::Unmeasured { why });
        }
    };
    // After a failover the VM needs both resources on the same node.
    let rest = match resource {
        Resource::Cpu => Resource::Memory,
        Resource::Memory => Resource::Cpu,
    };
    let has = present_size(vm, rest);
    let takes_the_rest =
        |node: &OtherNode| has.is_none_or(|has| capacity(node, rest, limits) >= has);
    let ranked =
        others.iter().map(|node| LargestFit { most: capacity(node, resource, limits), node });
    Ok(ranked.max_by(|a, b| {
        let rank = |fit: &LargestFit<'_>| takes_the_rest(fit.node);
        rank(a).cmp(&rank(b)).then(a.most.0.total_cmp(&b.most.0))
    }))
}

/// The capacity of `node` for one VM. QEMU does not start with more vCPUs than the node has (QemuServer.pm:
/// config_to_command); CPU time is shared. For memory, the limits of this node are assumed for the other node.
pub(crate) fn capacity(node: &OtherNode, resource: Resource, limits: &HostLimits) -> Size {
    match resource {
        Resource::Cpu => node.cpus.into(),
        Resource::Memory => {
            let total = Size::from(node.memory_total);
            let free = Size::from(node.memory_available);
            let under_limit = limits.max_memory.share_of(total) - (total - free);
            under_limit.min(free - Size::from(limits.reserve(node.memory_total))).max(Size::ZERO)
        }
    }
}

/// The size of `vm` that another node would have to provide.
fn present_size(vm: &VmView, resource: Resource) -> Option<Size> {
    let memory = &vm.memory;
    match resource {
        Resource::Cpu => vm.cpu.vcpus.get().map(|vcpus| Cores::whole(vcpus).into()),
        Resource::Memory => memory.allocated().get().or(memory.total.get()).map(Size::from),
    }
}
