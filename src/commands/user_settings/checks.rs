//! Checks whether the agent can follow a hint, and whether a user can set a limit.

use std::time::Duration;

use vm_autoscale_api::{ApiProblem, ProblemCode};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{
    Allow, AllowedLimits, Amount, CONFIG_FILE, Cores, GuestKind, LONGEST_HINT, Mib, Moment,
    NodeName, Reason, RequestedLimits, Resource, Span, VmId,
};
use vm_autoscale_pve::VmList;
use vm_autoscale_record::{State, VmState};

/// A number of cores that no node has. `Cores` cannot hold much larger numbers, so a message would quote a wrong one.
const TOO_MANY_CORES: Cores = Cores::whole(100_000);

/// The problem that `vm` is on another node than `node`, if it is. Blocks.
pub(super) fn on_other_node(layout: &Layout, node: &NodeName, vm: VmId) -> Option<ApiProblem> {
    let list = VmList::read(layout).ok()?;
    let guest = list.get(vm)?;
    (guest.node != *node).then(|| is_on(&guest.node, guest.kind.unwrap_or_default(), vm))
}

fn is_on(node: &NodeName, kind: GuestKind, vm: VmId) -> ApiProblem {
    let why = format!("{kind} {vm} is on node {node}: run the command there");
    ApiProblem::new(ProblemCode::Conflict, why)
}

fn refused<T>(code: ProblemCode, why: String) -> Result<T, ApiProblem> {
    Err(ApiProblem::new(code, why))
}

/// Checks that `vm` is not known to be on another node.
pub(super) fn check_here(vm: VmId, state: Option<&State>) -> Result<(), ApiProblem> {
    match state.and_then(|state| state.vm(vm).filter(|known| known.node != state.node)) {
        Some(known) => Err(is_on(&known.node, known.kind, vm)),
        None => Ok(()),
    }
}

/// The state of `vm`, if the agent of this node manages it.
fn managed(kind: GuestKind, vm: VmId, state: Option<&State>) -> Result<&VmState, ApiProblem> {
    let why = format!("{kind} {vm} is not managed; add it to select.vms in {CONFIG_FILE}");
    let state = state.ok_or_else(ApiProblem::no_state_yet)?;
    match state.vm(vm) {
        Some(known) if known.node == state.node => Ok(known),
        Some(known) => Err(is_on(&known.node, known.kind, vm)),
        None => refused(ProblemCode::NotFound, why),
    }
}

/// Checks a hint for `vm`. Removes the `sizes` that the guest cannot get, and returns the reasons.
pub(super) fn check_hint(
    kind: GuestKind,
    vm: VmId,
    sizes: &mut Vec<Amount>,
    lasts: Duration,
    state: Option<&State>,
) -> Result<Vec<String>, ApiProblem> {
    sizes.iter().try_for_each(|size| check_form(*size, lasts))?;
    let mut problems = Vec::new();
    sizes.retain(|size| {
        let checked = check_size(kind, vm, *size, state);
        checked.map_err(|problem| problems.push(problem)).is_ok()
    });
    match problems.first() {
        Some(problem) if sizes.is_empty() => Err(problem.clone()),
        _ => Ok(problems.into_iter().map(|it| it.message).collect()),
    }
}

/// These checks need no state, so they also work before the first tick.
fn check_form(at_least: Amount, lasts: Duration) -> Result<(), ApiProblem> {
    if at_least.value() <= 0.0 {
        let why = "a hint needs a size above 0";
        return refused(ProblemCode::BadRequest, why.to_owned());
    }
    if matches!(at_least, Amount::Cpu(cores) if cores >= TOO_MANY_CORES) {
        let why = "the cpu of a hint is a number of cores, and no node has that many";
        return refused(ProblemCode::BadRequest, why.to_owned());
    }
    if lasts.is_zero() {
        let why = "a hint lasts at least 1 s; to end a hint, withdraw it";
        return refused(ProblemCode::BadRequest, why.to_owned());
    }
    if lasts > LONGEST_HINT {
        let why = format!("a hint lasts up to {} h", LONGEST_HINT.as_secs() / 3600);
        return refused(ProblemCode::BadRequest, why);
    }
    Ok(())
}

/// A size that the VM cannot get is refused, so that the user learns it at once.
fn check_size(
    kind: GuestKind,
    vm: VmId,
    at_least: Amount,
    state: Option<&State>,
) -> Result<(), ApiProblem> {
    let known = managed(kind, vm, state)?;
    let resource = known.resource(at_least.resource());
    if resource.reason == Reason::NotRunning {
        return refused(ProblemCode::Conflict, format!("{kind} {vm} does not run"));
    }
    // A resource without a method has no maximum. If the maximum is missing for another reason, the node is the limit.
    let cannot_grow = matches!(
        resource.reason,
        Reason::NoMethod { .. }
            | Reason::Fixed { .. }
            | Reason::AtMax { .. }
            | Reason::Template
            | Reason::BadSettings { .. }
    );
    let has = resource.allocation.get();
    let of_node = state.map(|state| match at_least {
        Amount::Cpu(_) => Amount::Cpu(state.host.cpus),
        Amount::Memory(_) => Amount::Memory(state.host.memory_total),
    });
    let of_node = of_node.filter(|size| !cannot_grow && size.value() > 0.0);
    match resource.max.or(of_node) {
        None if cannot_grow && has.is_none_or(|has| at_least.value() > has.value()) => {
            let has = has.map_or(String::new(), |has| format!(" has {has} and"));
            let why = format!(
                "{kind} {vm}{has} cannot grow to {at_least}; `vm-autoscale explain {vm}` shows why"
            );
            refused(ProblemCode::BadRequest, why)
        }
        Some(max) if at_least.value() > max.value() => {
            let why = format!("{kind} {vm} can have at most {max}, not {at_least}");
            refused(ProblemCode::BadRequest, why)
        }
        _ => Ok(()),
    }
}

/// Checks limits for `vm` against the ranges that its profile allows.
pub(super) fn check_limits(
    kind: GuestKind,
    vm: VmId,
    (cpu, memory): (Option<RequestedLimits<Cores>>, Option<RequestedLimits<Mib>>),
    until: Option<Moment>,
    state: Option<&State>,
    now: Moment,
) -> Result<(), ApiProblem> {
    if until.is_some_and(|until| until <= now) {
        let why = "the end of the limits is in the past";
        return refused(ProblemCode::BadRequest, why.to_owned());
    }
    let Allow { cpu: of_cpu, memory: of_memory } = managed(kind, vm, state)?.allow;
    cpu.map_or(Ok(()), |asked| check(kind, vm, asked, of_cpu, Resource::Cpu))?;
    memory.map_or(Ok(()), |asked| check(kind, vm, asked, of_memory, Resource::Memory))
}

fn check<T: Copy + Ord + Into<Amount>>(
    kind: GuestKind,
    vm: VmId,
    asked: RequestedLimits<T>,
    allowed: AllowedLimits<T>,
    resource: Resource,
) -> Result<(), ApiProblem> {
    let key = resource.key();
    let min = asked.min;
    let max = asked.max;
    // The request must be consistent in itself.
    match min.zip(max) {
        Some((min, max)) if min > max => {
            let min: Amount = min.into();
            let max: Amount = max.into();
            let why = format!("{key}.min {min} is above {key}.max {max}");
            return refused(ProblemCode::BadRequest, why);
        }
        _ if min.is_none() && max.is_none() => {
            let why = format!("{key} needs min or max");
            return refused(ProblemCode::BadRequest, why);
        }
        _ => {}
    }
    // Each requested limit must lie in the range that the administrator allows.
    for (word, size, range) in [("min", min, allowed.min), ("max", max, allowed.max)] {
        let Some(size) = size else { continue };
        let Some(Span { least, most }) = range else {
            let why = format!(
                "the profile of {kind} {vm} does not allow users to set {key}.{word}: an administrator can add \
                 allow.{key}.{word} to the configuration, or set vms.{vm}.{key}.{word} there"
            );
            return refused(ProblemCode::Forbidden, why);
        };
        if size < least || size > most {
            let [size, least, most]: [Amount; 3] = [size, least, most].map(Into::into);
            let why =
                format!("{key}.{word} {size} is not within {least} to {most}, the allowed range");
            return refused(ProblemCode::BadRequest, why);
        }
    }
    Ok(())
}
