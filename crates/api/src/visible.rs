//! Removes what a caller may not see from the state and from events. The permission to see a node does not include its
//! guests.

use std::sync::Arc;

use vm_autoscale_model::{Boundary, Command, Event, EventKind, Problem, Subject, Viewer};
use vm_autoscale_record::State;

/// Removes the guests that `viewer` may not see from the state, and hides the texts that can name them.
pub(crate) fn restrict_state(state: &mut State, viewer: &Viewer) {
    state.vms.retain(|vm| viewer.sees_guest(vm.vmid));
    for vm in &mut state.vms {
        for range in Arc::make_mut(&mut vm.ranges) {
            range.name_only(vm.vmid, |other| viewer.sees_guest(other));
        }
    }
    state.releases.retain(|release| viewer.sees_guest(release.vmid));
    state.power_cycles.retain(|vm| viewer.sees_guest(*vm));
    state.starved_unmanaged.retain(|vm| viewer.sees_guest(*vm));
    state.released.retain(|vm| viewer.sees_guest(*vm));
    state.reduced_copies.retain(|copy| viewer.sees_guest(copy.vmid));
    state.problems.retain(|problem| problem.vm.is_none_or(|vm| viewer.sees_guest(vm)));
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

/// Hides the texts of an event of the node that can name a guest which `viewer` may not see. Returns false if the whole
/// event must be left out.
///
/// The match names every kind and every field, so that a new one does not compile until it has its place here.
#[must_use]
pub(crate) fn restrict_event(event: &mut Event, viewer: &Viewer) -> bool {
    if event.vm.is_some() {
        return true;
    }
    match &mut event.kind {
        EventKind::ConfigRejected { why: text }
        | EventKind::ConfigLoaded { what: text }
        | EventKind::HostLimit { resource: _, why: text } => viewer.hide(&Subject::Unknown, text),
        EventKind::Degraded { what, why } => viewer.hide(&subject_of(what), why),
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
        EventKind::Started { version: _, managed: _ }
        | EventKind::Stopped { why: _ }
        | EventKind::Recovered { what: _, after: _, why: _ } => {}
        // These describe guests, and the event does not say which.
        EventKind::Weekly(_)
        | EventKind::Changed(_)
        | EventKind::WantsMore { .. }
        | EventKind::ProgramKilled { .. }
        | EventKind::BreakerOpened { .. }
        | EventKind::BaselineStored { .. }
        | EventKind::ByHand { .. }
        | EventKind::Released { .. }
        | EventKind::Deselected { .. } => return viewer.sees(&Subject::Unknown),
    }
    true
}

/// The subject of the text of a problem of the node.
fn subject_of(problem: &Problem) -> Subject {
    match problem {
        Problem::Quorum
        | Problem::History
        | Problem::PveApi
        | Problem::Pause
        | Problem::SaveGuard => Subject::Node,
        _ => Subject::Unknown,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vm_autoscale_model::{Failures, Moment, Resource};

    #[test]
    fn an_event_of_the_node_names_no_hidden_guest() {
        let auditor = Viewer { only_guests: Some([].into()), ..Viewer::ROOT };
        let text = || "VM 7771 (payroll) would fit on pve3".to_owned();
        for kind in [
            EventKind::HostLimit { resource: Resource::Memory, why: text() },
            EventKind::ConfigLoaded { what: text() },
            EventKind::Released { what: text() },
        ] {
            let names_guest = |viewer: &Viewer| {
                let mut event = Event {
                    at: Moment::default(),
                    node: "pve1".parse().unwrap(),
                    vm: None,
                    kind: kind.clone(),
                };
                restrict_event(&mut event, viewer) && format!("{event:?}").contains("7771")
            };
            assert!(names_guest(&Viewer::ROOT) && !names_guest(&auditor), "{kind:?}");
        }
    }

    #[test]
    fn the_failures_of_the_agent_do_not_name_hidden_vms() {
        let mut state: State =
            serde_json::from_str(include_str!("../../../tests/data/fuzz/state/state")).unwrap();
        let failure = |why: &str| Failures { count: 1, last: state.at, why: why.to_owned() };
        let failures = [
            (Boundary::Monitors, failure("payroll: no answer in time")),
            (Boundary::Pvedaemon, failure("the status is 500")),
        ];
        state.agent.figures.failures = failures.into();
        let viewer = Viewer { only_guests: Some([].into()), ..Viewer::ROOT };
        restrict_state(&mut state, &viewer);
        let whys = Vec::from_iter(state.agent.figures.failures.values().map(|of| &of.why));
        assert_eq!(whys, [Viewer::HIDDEN, "the status is 500"]);
        assert!(state.vms.is_empty());
    }
}
