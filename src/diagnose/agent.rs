//! The checks of the daemon, from its state.

use super::failed;
use vm_autoscale_cluster::own_file_modified;
use vm_autoscale_host::clock;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{
    CONFIG_FILE, Finding, GuestKind, Moment, Problem, Remedy, Resource, Subject, VmId, span,
};
use vm_autoscale_present::ranges;
use vm_autoscale_pve::health::Check;
use vm_autoscale_record::{State, VmState};

/// The reason why the daemon that wrote `state` no longer works: it has stopped, or it hangs.
pub(crate) fn inactivity_reason(state: &State, now: Moment) -> Option<String> {
    let age = span(now.since(state.at));
    if !state.has_process() {
        return Some(format!(
            "The agent does not run (last decision {age} ago) and changes nothing: `systemctl start vm-autoscale`; \
             `journalctl -u vm-autoscale` shows why it stopped."
        ));
    }
    state.is_old(now).then(|| if state.at > now {
"The agent has decided nothing since the clock was set back; if this continues, the agent is stuck \
                 (`systemctl restart vm-autoscale`)."
                .to_owned()
} else {
format!(
            "The agent hangs: it has decided nothing for {age} (`systemctl restart vm-autoscale`)."
        )
})
}

/// The warning about an edit of the node's file that the running agent has not read.
pub(crate) fn unread_edit(layout: &Layout, state: &State) -> Option<String> {
    let is_edited = state.agent.config_modified? != own_file_modified(layout)?;
    (is_edited && state.agent.config_rejected.is_none() && state.has_process()).then(|| {
        format!("{CONFIG_FILE} has changed since the agent read it. Run `systemctl reload vm-autoscale`.")
    })
}

/// The pause, and the releases that are not finished: the agent does not change these VMs.
pub(crate) fn holds(state: &State, now: Moment) -> Vec<Finding> {
    let mut lines = Vec::new();
    if let Some(pause) = &state.pause {
        let ago = if pause.is_in_doubt() {
            String::new()
        } else {
            format!(" {} ago", span(now.since(pause.since)))
        };
        let line = format!("Paused by {}{ago}: {}", pause.by, pause.reason);
        lines.push(Finding::new(Subject::Pause, line.trim_end_matches([':', ' '])));
    }
    for release in &state.releases {
        let vm = release.vmid;
        let by = &release.by;
        let why = &release.why;
        let kind = release.kind;
        lines.push(Finding::new(Subject::guest(vm), format!(
            "{kind} {vm} is being released by {by}; not finished yet: {why}; `vm-autoscale release {vm} --cancel` \
             cancels the release"
        )));
    }
    lines
}

/// The managed guests that are starved, unless an open problem already says so.
fn starved(state: &State, concerns: impl Fn(VmId) -> bool) -> Vec<Finding> {
    let has_problem = |vm: VmId, resource: Resource| {
        let mut own = state.problems.iter().filter(|it| it.vm == Some(vm));
        own.any(|it| Problem::from(it.what.clone()).resource() == Some(resource))
    };
    let finding = |vm: &VmState| {
        let kind = vm.kind;
        let id = vm.vmid;
        let unreported = vm.starved.iter().filter(|it| !has_problem(id, **it));
        let unreported = unreported.map(Resource::to_string).collect::<Vec<_>>().join(" and ");
        let text = format!(
            "{kind} {id} is starved of {unreported}: `vm-autoscale report {id}` shows why, and what helps"
        );
        (concerns(id) && !unreported.is_empty()).then(|| Finding::new(Subject::guest(id), text))
    };
    state.vms.iter().filter_map(finding).collect()
}

/// The line about the guests that are starved, and that the agent does not manage.
pub(crate) fn starved_unmanaged(state: &State) -> Option<String> {
    let vms = ranges(&state.starved_unmanaged);
    (!vms.is_empty()).then(|| {
        format!("Starved, and not managed: {vms}. `vm-autoscale report {vms}` shows what helps.")
    })
}

/// Returns the checks of the agent with the problems that it reports, the conditions that hold it back (the pause and
/// unfinished releases), and the VMs with problems. With `only`, the first two are limited to this VM.
pub(super) fn check_agent(
    state: Result<State, String>,
    only: Option<VmId>,
) -> (Vec<Check>, Vec<Finding>, Vec<VmId>) {
    let now = clock::now();
    let mut state = match state {
        Ok(state) => state,
        Err(why) => return (vec![failed(Subject::Agent, why)], Vec::new(), Vec::new()),
    };
    let concerns = |vm: VmId| only.is_none_or(|only| only == vm);
    state.releases.retain(|release| concerns(release.vmid));
    let mut attention = holds(&state, now);
    if let Some(pause) = &state.pause
        && let Some(line) = attention.first_mut()
    {
        let step = Remedy::Resume { cluster: pause.cluster }.step(GuestKind::Qemu, "VMID");
        line.text += &format!("; to end the pause, {step}");
    }
    attention.extend(starved(&state, concerns));
    let works = match (inactivity_reason(&state, now), &state.agent.config_rejected) {
        (Some(why), _) => failed(Subject::Agent, why),
        // The faults of the file are findings of their own.
        (None, Some(_)) => failed(
            Subject::Agent,
            "the agent rejected the configuration file and uses the previous one".to_owned(),
        ),
        (None, None) => Check {
            ok: true,
            about: Subject::Agent,
            message: format!("the agent decided {} ago", span(now.since(state.at))),
        },
    };

    // Each open problem is a failed check.
    let mut checks = vec![works];
    for problem in state.distinct_problems() {
        if only.is_some() && problem.vm != only {
            continue;
        }
        let kind = problem.vm.map_or(GuestKind::Qemu, |vm| state.kind(vm));
        let vm = match (problem.vm, only) {
            // The state has only the kinds of managed guests.
            (Some(vm), None) if Problem::from(problem.what.clone()) == Problem::Rightsized(vm) => {
                format!("Guest {vm}: ")
            }
            (Some(vm), None) => format!("{kind} {vm}: "),
            _ => String::new(),
        };
        let how = if problem.comes_and_goes { "comes and goes for" } else { "for" };
        let since = span(now.since(problem.since));
        let why = match Problem::from(problem.what.clone()) {
            // The report begins with the power cycle.
            Problem::AtMax(vm, resource) | Problem::AtCeiling(vm, resource)
                if waits_for_power_cycle(&state, vm, resource) =>
            {
                format!("needs more {resource} than it can get before its power cycle")
            }
            _ => problem.why.clone(),
        };
        let about = match (problem.vm, Problem::from(problem.what.clone())) {
            (Some(vm), _) => Subject::guest(vm),
            (None, Problem::Quorum | Problem::Pause | Problem::History | Problem::PveApi) => {
                Subject::Node
            }
            (None, _) => Subject::Unknown,
        };
        checks.push(failed(about, format!("{vm}{why} ({how} {since})")));
    }
    let troubled = state.problems.iter().filter_map(|problem| problem.vm);
    (checks, attention, troubled.collect())
}

fn waits_for_power_cycle(state: &State, vm: VmId, resource: Resource) -> bool {
    let mut ranges = state.vm(vm).into_iter().flat_map(|vm| vm.ranges.iter());
    ranges.any(|range| range.resource == resource && range.waits_for_power_cycle())
}
