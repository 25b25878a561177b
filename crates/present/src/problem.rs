//! The sentences of problems, for events and `doctor`.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::path::Path;

use crate::reason::committed_suffix;
use crate::reason::sentence;
use crate::way_to_grow;
use vm_autoscale_model::report::GuestNeed;
use vm_autoscale_model::{
    Argv, CONFIG_FILE, GuestKind, HostLimits, MethodObstacle, Moment, NodeName, Reading, Reason,
    Remedy, Resource, Verdict, VmId, VmName, command_line,
};

/// The reason why the agent changes no VM of the cluster; `None` if the cluster has quorum.
pub fn quorum_problem(quorate: &Reading<bool>) -> Option<String> {
    match quorate {
        Reading::Known { value: true, .. } => None,
        Reading::Known { value: false, .. } => Some(
            "the cluster has no quorum; until it has quorum again, the agent only reclaims and returns memory"
                .to_owned(),
        ),
        Reading::Unknown(why) => Some(format!(
            "/etc/pve cannot be read ({why}); until it can be read again, the agent only reclaims and returns memory"
        )),
    }
}

/// A pause that may exist: `file` describes the unreadable file.
pub fn possible_pause(file: &str) -> String {
    format!(
        "the agent changes no VM: {file} may contain a pause; `vm-autoscale resume` removes the file"
    )
}

/// Shared files that the agent cannot read or write, because of `why`.
pub fn outdated_shared_files(why: impl Display) -> String {
    format!("/etc/pve/vm-autoscale cannot be kept up to date: {why}")
}

/// An API of Proxmox VE that cannot check the rights of users, because of `why`.
pub fn silent_pve_api(why: &str) -> String {
    format!("only root can use the agent's API: {why}")
}

/// The folder of the `locks` of VMs, which the agent cannot watch because of `why`.
pub fn unguarded_saves(locks: &Path, why: impl Display) -> String {
    format!(
        "no VM grows through virtio-mem, because its snapshots could not be protected: cannot watch {}: {why}; create that folder if it is \
         missing, or raise fs.inotify.max_user_instances",
        locks.display()
    )
}

/// A heartbeat that fails: `why` continues the sentence.
pub fn failed_heartbeat(why: &str) -> String {
    format!("the heartbeat {why}")
}

/// The notification channel `name`, which fails because of `why`.
pub fn failed_channel(name: &str, why: &str) -> String {
    format!("notification channel {name}: {why}")
}

/// The OOM kill of the VM `name`. It is not `certain` if more VMs have stopped than the kernel has killed processes.
pub fn killed_vm(name: &VmName, at: Moment, is_certain: bool) -> String {
    let vm = match name.as_str() {
        "" => "this VM",
        name => name,
    };
    if is_certain {
        format!("the node ran out of memory at {at}, and its OOM killer ended the QEMU of {vm}")
    } else {
        format!(
            "the node ran out of memory at {at}, and its OOM killer ended the QEMU of {vm}, or of another VM that stopped at the same time"
        )
    }
}

/// A kill by the node's OOM killer in a container that was below its own limit.
pub fn killed_in_container(name: &VmName, at: Moment) -> String {
    let container = match name.as_str() {
        "" => "this container",
        name => name,
    };
    format!("the node ran out of memory at {at}, and its OOM killer ended a process in {container}")
}

/// An OOM kill in the control group of a VM, after which no VM was seen to stop.
pub fn killed_process(at: Moment) -> String {
    format!(
        "the node ran out of memory at {at}, and its OOM killer ended a process of a VM; `journalctl -k` names it"
    )
}

/// The remedy for nodes that select different guests.
const SHARE_SETTINGS: &str = "move `select` and `vms` from /etc/vm-autoscale/config.yaml to /etc/pve/vm-autoscale/config.yaml, which all nodes read";

/// The managed `guests` that the agents of other `nodes` would not manage.
pub fn selected_only_here(guests: &[VmId], nodes: &BTreeSet<NodeName>) -> String {
    const NAMED: usize = 5;
    let mut names: Vec<_> = guests.iter().take(NAMED).map(ToString::to_string).collect();
    names.extend((guests.len() > NAMED).then(|| format!("and {} more", guests.len() - NAMED)));
    let guest = if guests.len() == 1 { "guest" } else { "guests" };
    let nodes: Vec<_> = nodes.iter().map(ToString::to_string).collect();
    format!(
        "a migration or a failover to {} would end the scaling of {guest} {}, because the `select` of this node does not apply there; {SHARE_SETTINGS}",
        nodes.join(" or "),
        names.join(", ")
    )
}

/// The managed `guests` whose maximums are not in the file of the cluster.
pub fn range_only_here(guests: &[VmId]) -> String {
    let guests = crate::ranges(guests);
    format!(
        "the range of {guests} is only in this node's {CONFIG_FILE}, and would be lost on a node whose file lacks it; move these \
         lines to /etc/pve/vm-autoscale/config.yaml, which all nodes read"
    )
}

/// A prepared VM that only the agent of another `node` would manage.
pub fn selected_only_there(node: &NodeName) -> String {
    format!(
        "the VM is prepared, but does not grow, because `select` has it on {node} and not on this node; on {node}, {SHARE_SETTINGS}"
    )
}

/// A guest that the cluster does not have.
pub fn unknown_guest(vm: VmId) -> String {
    format!(
        "there is no VM or container {vm} in this cluster; `qm list` and `pct list` show those of this node"
    )
}

/// A VM that the agent does not change, because of `why`.
pub fn unchanged(why: impl Display) -> String {
    format!("the agent does not change the guest: {why}")
}

/// A resource that the agent does not change, because of `why`.
fn unchanged_resource(resource: Resource, why: impl Display) -> String {
    format!("the agent does not change {resource}: {why}")
}

/// A decided change that cannot be made, because of `why`.
pub fn blocked_change(kind: GuestKind, resource: Resource, why: &str) -> String {
    let guest = kind.noun();
    format!("the agent cannot make a necessary change of the {guest}'s {resource}: {why}")
}

/// A policy program that does not answer: `why` continues the sentence.
pub fn failed_program(command: &Argv, why: &str) -> String {
    let program = command_line(command);
    format!("the policy program {program} {why}; the policy adaptive decides until it answers")
}

/// The warning about a policy program whose answers expire before it gives the next ones.
pub fn slow_program(command: &Argv) -> String {
    let program = command_line(command);
    format!(
        "the policy program {program} is too slow for its number of guests, so the policy adaptive decides between its \
         answers; make the program faster, or raise check_interval"
    )
}

/// The problem of a guest that the agent made smaller and does not enlarge again; `None` if the guest has enough, or if
/// the obstacle is a limit, a full node or a wait that ends by itself.
pub fn kept_small(kind: GuestKind, verdict: &Verdict) -> Option<String> {
    let Verdict { vm, resource, reason, .. } = verdict;
    let remedy = match reason {
        _ if !verdict.misses_own_size => return None,
        Reason::NotAutomatic { .. }
        | Reason::Fixed { .. }
        | Reason::NoMethod { .. }
        | Reason::Unmeasured { .. } => Remedy::Release.step(kind, vm),
        Reason::Paused { .. } => {
            format!(
                "{}, or {}",
                Remedy::Resume { cluster: false }.step(kind, vm),
                Remedy::Release.step(kind, vm)
            )
        }
        Reason::Locked { .. } | Reason::GuestIgnores { .. } => {
            format!("see `vm-autoscale explain {vm}`")
        }
        _ => return None,
    };
    let has = verdict.allocation.get()?;
    let need = if verdict.need.value().is_some() && !matches!(reason, Reason::Unmeasured { .. }) {
        "needs"
    } else {
        "may need"
    };
    let guest = kind.noun();
    let reason = sentence(reason, kind, None);
    Some(format!(
        "the agent set the {guest}'s {resource} below its configured size; the {guest} {need} more than {has}, but does not grow ({reason}); {remedy}"
    ))
}

/// The problem of a guest that is starved of a resource below its maximum. `assessed` is the guest in the report.
pub fn starved_below_maximum(verdict: &Verdict, assessed: Option<&GuestNeed>) -> String {
    let resource = verdict.resource;
    let kind = assessed.map(|guest| guest.kind).unwrap_or_default();
    let reason = sentence(&verdict.reason, kind, None);
    let way = way_to_grow(verdict, assessed);
    format!("is starved: it uses all of its {resource}, but {reason}; {way}")
}

/// The problem of a guest that is starved within a month after `rightsize` has reduced it; `None` if it is not.
pub fn rightsize_problem(assessed: &GuestNeed, now: Moment) -> Option<String> {
    let (resource, cut) = *assessed.starved_after_rightsize(now).first()?;
    let guest = assessed.kind.noun();
    let vm = assessed.vmid;
    let [from, to] = [cut.from, cut.to].map(|size| resource.amount(size));
    let what = if cut.pending {
        format!(
            "would be starved of {resource} after its next start: `rightsize` has a pending change"
        )
    } else {
        format!("is starved of {resource}, and `rightsize` reduced it")
    };
    Some(format!(
        "the {guest} {what} from {from} to {to}; {step}",
        step = Remedy::UndoRightsize.step(assessed.kind, vm)
    ))
}

/// The problem in a verdict, with the settings that can solve it; `None` if the verdict is no problem.
pub fn verdict_problem(verdict: &Verdict, host: &HostLimits) -> Option<String> {
    Some(match &verdict.reason {
        Reason::AtMax { .. } | Reason::AtCeiling { .. } => way_to_grow(verdict, None),
        Reason::HostFull { resource, free, committed }
        | Reason::WaitsForCapacity { resource, free, committed, .. } => format!(
            "{free} free under the limits ({}{}), and a VM needs more",
            host_limits(*resource, host),
            committed_suffix(committed)
        ),
        Reason::NoFailoverFit { node, .. } => format!(
            "no other node could run the guest at a larger size ({node} has the most free capacity); see host.failover_fit"
        ),
        Reason::MemoryNodesFull { free } => {
            format!("the NUMA nodes to which the VM is bound have {free} free")
        }
        Reason::Unmeasured { why } => unchanged_resource(verdict.resource, why),
        Reason::UnconfirmedNeed { reports, seen } => format!(
            "the guest reports a need of {reports} and does not grow, because the node sees only {seen} in use. If it reserves huge \
             pages, reserve fewer, or give it more with `memory.min`"
        ),
        // The built-in setting, the configured minimum and a change of the method are no problems. Offline vCPUs have their own.
        Reason::NoMethod {
            why:
                MethodObstacle::UnplugOff
                | MethodObstacle::OfflineVcpus
                | MethodObstacle::BalloonMinimum(_)
                | MethodObstacle::PreviousMethod,
        } => return None,
        Reason::NoMethod { why: MethodObstacle::Incapable(why) } if why.is_ordinary() => format!(
            "{}; `vm-autoscale prepare {}` shows whether other options help, and `{}: {{method: off}}` accepts the present size",
            unchanged_resource(verdict.resource, why),
            verdict.vm,
            verdict.resource.key()
        ),
        Reason::NoMethod { why } => unchanged_resource(verdict.resource, why),
        Reason::Unreadable { why } | Reason::BadSettings { why } => unchanged(why),
        _ => return None,
    })
}

/// The settings that limit a resource of the node.
fn host_limits(resource: Resource, host: &HostLimits) -> String {
    match (resource, host.cpu_overcommit) {
        (Resource::Cpu, None) => format!("host.max_cpu is {}", host.max_cpu),
        (Resource::Cpu, Some(ratio)) => {
            format!("host.max_cpu is {}, host.cpu_overcommit {ratio}", host.max_cpu)
        }
        (Resource::Memory, _) => format!(
            "host.max_memory is {}, host.reserve_memory {}{}, host.memory_overcommit {}",
            host.max_memory,
            if host.is_reserve_written { "" } else { "at most " },
            host.reserve_memory,
            host.memory_overcommit
        ),
    }
}
