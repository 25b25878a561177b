//! Removes what a caller may not see from the state and from events. The permission to see a node does not include its
//! guests.

use vm_autoscale_model::{Boundary, Command, Event, EventKind, Problem, Subject, Viewer};
use vm_autoscale_record::State;

/// Removes the guests that `viewer` may not see from the state, and hides the texts that can name them.
pub(crate) fn restrict_state(state: &mut State, viewer: &Viewer) {
    state.vms.retain(|vm| viewer.sees_guest(vm.vmid));
    state
        .releases
        .retain(|release| viewer.sees_guest(release.vmid));
    state
        .problems
        .retain(|problem| problem.vm.is_none_or(|vm| viewer.sees_guest(vm)));
    for problem in state.problems.iter_mut().filter(|of| of.vm.is_none()) {
        viewer.hide(&subject_of(&problem.what.clone().into()), &mut problem.why);
    }
    for (boundary, failure) in &mut state.agent.figures.failures {
        let about = match boundary {
            Boundary::Pvedaemon => Subject::Node,
            _ => Subject::Unknown,
        };
        viewer.hide(&about, &mut failure.why);
    }
    if let Some(why) = &mut state.agent.config_rejected {
        viewer.hide(&Subject::Unknown, why);
    }
}

/// Hides the texts of an event of the node that can name a guest which `viewer` may not see.
pub(crate) fn restrict_event(event: &mut Event, viewer: &Viewer) {
    match &mut event.kind {
        _ if event.vm.is_some() => {}
        EventKind::ConfigRejected { why } => viewer.hide(&Subject::Unknown, why),
        EventKind::Degraded { what, why, .. } => viewer.hide(&subject_of(what), why),
        EventKind::Command(record) => {
            let about = match &record.order {
                Command::Pause { .. } | Command::Resume { .. } => Subject::Pause,
                other => other.vm().map_or(Subject::Unknown, Subject::guest),
            };
            viewer.hide(&about, &mut record.detail);
        }
        EventKind::Daily(day) => {
            for line in &mut day.attention {
                viewer.hide(&Subject::Unknown, line);
            }
        }
        _ => {}
    }
}

/// The subject of the text of a problem of the node.
fn subject_of(problem: &Problem) -> Subject {
    match problem {
        Problem::Quorum | Problem::History | Problem::PveApi | Problem::Pause => Subject::Node,
        _ => Subject::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vm_autoscale_model::Failures;

    #[test]
    fn the_failures_of_the_agent_do_not_name_hidden_vms() {
        let mut state: State =
            serde_json::from_str(include_str!("../../../tests/data/fuzz/state/state")).unwrap();
        let failure = |why: &str| Failures {
            count: 1,
            last: state.at,
            why: why.to_owned(),
        };
        let failures = [
            (Boundary::Monitors, failure("payroll: no answer in time")),
            (Boundary::Pvedaemon, failure("the status is 500")),
        ];
        state.agent.figures.failures = failures.into();
        let viewer = Viewer {
            only_guests: Some([].into()),
            ..Viewer::ROOT
        };
        restrict_state(&mut state, &viewer);
        let whys = Vec::from_iter(state.agent.figures.failures.values().map(|of| &of.why));
        assert_eq!(whys, [Viewer::HIDDEN, "the status is 500"]);
        assert!(state.vms.is_empty());
    }
}
