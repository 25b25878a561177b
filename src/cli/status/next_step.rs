//! The column NEXT STEP: what the agent does next with a guest, or what prevents it.

use crate::cli::words::{self, Tone};
use vm_autoscale_model::{Amount, Moment, Problem, Reason, Resource, ScalingRange, span};
use vm_autoscale_record::{ResourceState, State, VmState};

/// The next step of `vm` in a few words, the more urgent resource first.
pub(super) fn short(state: &State, vm: &VmState, now: Moment) -> (Tone, String) {
    let resources = [&vm.cpu, &vm.memory];
    let wants = resources.into_iter().filter_map(unmet_need);
    let wants: Vec<String> = wants.map(|size| size.to_string()).collect();
    if !wants.is_empty() {
        return (Tone::Stuck, format!("starved: wants {}", wants.join(", ")));
    }
    // A change in progress is shown instead of "starved".
    if !vm.starved.is_empty() && resources.iter().all(|it| it.target.is_none()) {
        let of: Vec<_> = vm.starved.iter().map(Resource::to_string).collect();
        return (Tone::Stuck, format!("starved of {}", of.join(" and ")));
    }
    let [cpu, memory] =
        resources.map(|resource| step(resource, has_problem(state, vm, resource.resource), now));
    if cpu == memory
        && vm.cpu.reason == vm.memory.reason
        && let Some(both) = cpu
    {
        return both;
    }
    let named = [("CPU", cpu), ("memory", memory)].into_iter();
    let mut steps: Vec<_> = named
        .filter_map(|(name, step)| step.map(|(tone, text)| (tone, format!("{name}: {text}"))))
        .collect();
    steps.sort_by_key(|(tone, _)| std::cmp::Reverse(*tone));
    match steps.as_slice() {
        [] => (Tone::Calm, at_rest(vm).to_owned()),
        [(tone, first), (_, second)] => (*tone, format!("{first}; {second}")),
        [only, ..] => only.clone(),
    }
}

/// Whether `vm` has no range, and the agent has nothing to say about it.
pub(super) fn is_plain(state: &State, vm: &VmState, now: Moment) -> bool {
    let is_stopped = vm.cpu.reason == Reason::NotRunning;
    let is_resized = |range: &ScalingRange| {
        let has = vm.resource(range.resource).allocation.get();
        has.is_some_and(|has| range.resource == Resource::Cpu && has.value() != range.size)
    };
    !vm.ranges.is_empty()
        && vm.ranges.iter().all(|range| range.is_plain() && !is_resized(range))
        && vm.configured_memory.is_none()
        && (is_stopped || short(state, vm, now) == (Tone::Calm, at_rest(vm).to_owned()))
}

/// The next step of `vm` with the reason of each resource.
pub(super) fn long(state: &State, vm: &VmState, now: Moment) -> (Tone, String) {
    let (tone, _) = short(state, vm, now);
    let resources = [&vm.cpu, &vm.memory];
    let is_starved = resources.into_iter().any(|it| unmet_need(it).is_some())
        || !vm.starved.is_empty() && resources.iter().all(|it| it.target.is_none());
    match (is_starved, reasons(vm, now)) {
        (true, text) => (tone, format!("starved; {text}")),
        (false, text) => (tone, text),
    }
}

fn reasons(vm: &VmState, now: Moment) -> String {
    let [cpu, memory] =
        [&vm.cpu, &vm.memory].map(|resource| words::next_and_why(vm.kind, resource, now));
    if cpu == memory {
        return cpu;
    }
    let named = [("CPU", &vm.cpu, cpu), ("memory", &vm.memory, memory)].into_iter();
    let steps: Vec<String> = named
        .filter(|(_, resource, _)| {
            resource.reason != Reason::Fits || words::next_shrink(resource).is_some()
        })
        .map(|(name, _, text)| format!("{name}: {text}"))
        .collect();
    steps.join("; ")
}

/// The size that a resource at one of its limits needs, if that is more than it has.
pub(in crate::cli) fn unmet_need(resource: &ResourceState) -> Option<Amount> {
    resource.reason.unmet_need(resource.need.get())
}

fn has_problem(state: &State, vm: &VmState, resource: Resource) -> bool {
    let mut own = state.problems.iter().filter(|problem| problem.vm == Some(vm.vmid));
    own.any(|problem| Problem::from(problem.what.clone()).resource() == Some(resource))
}

/// The next step of one resource; `None` if it keeps its size and nobody has to act.
fn step(resource: &ResourceState, has_problem: bool, now: Moment) -> Option<(Tone, String)> {
    if let Some(shrink) = words::next_shrink(resource) {
        let to = shrink.to;
        let wait = shrink.not_before.since(now);
        let when = match wait.as_secs() {
            0 => "soon".to_owned(),
            _ => format!("in {}", span(wait)),
        };
        return Some((Tone::Calm, format!("shrinks to {to} {when}")));
    }
    match &resource.reason {
        _ if resource.target.is_some() => Some(words::next(resource, now)),
        Reason::AtMax { .. } | Reason::AtCeiling { .. } if has_problem => {
            Some((Tone::Stuck, "needs more".to_owned()))
        }
        Reason::NoMethod { .. } if has_problem => Some((Tone::Stuck, "cannot change".to_owned())),
        Reason::Fits
        | Reason::KeepsSize { .. }
        | Reason::NoMethod { .. }
        | Reason::Fixed { .. }
        | Reason::Unlimited
        | Reason::AtMin { .. } => None,
        _ => Some(words::next(resource, now)),
    }
}

/// The words for a guest for which no change is due.
fn at_rest(vm: &VmState) -> &'static str {
    let can_grow = |resource: &ResourceState| {
        let both = resource.max.zip(resource.allocation.get());
        both.is_some_and(|(max, has)| max.value() > has.value())
    };
    if can_grow(&vm.cpu) || can_grow(&vm.memory) {
        "grows when it needs more"
    } else if vm.cpu.method.or(vm.memory.method).is_none() {
        "fixed size"
    } else {
        "keeps its size"
    }
}
