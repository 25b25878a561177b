//! Routing of events to channels, keys for deduplication, and the problems that events start and end.

use super::settings::Route;
use vm_autoscale_model::{
    Change, ChangeResult, Event, EventKind, Outcome, Problem, Severity, Topic,
};

impl Route {
    /// Whether the route accepts `event`. The end of a problem also goes to the channels that reported its start.
    pub(super) fn accepts(&self, event: &Event) -> bool {
        if is_weekly(event) {
            return self.takes_weekly();
        }
        let topic = self.events.is_empty() || self.events.contains(&event.kind.topic());
        let vm = match &event.vm {
            None => true,
            Some(_) if self.vms.is_empty() && self.tags.is_empty() => true,
            Some(vm) => {
                self.vms.contains(&vm.id) || vm.tags.iter().any(|tag| self.tags.contains(tag))
            }
        };
        topic && vm && self.severities.contains(&event.severity())
    }

    /// Whether the route accepts the weekly summary: by its topic, or else unless the channel is only for errors or
    /// only for some guests. The summary names any guest.
    pub(super) fn takes_weekly(&self) -> bool {
        if !self.events.is_empty() {
            return self.events.contains(&Topic::Weekly);
        }
        let is_for_all = self.vms.is_empty() && self.tags.is_empty();
        is_for_all && self.severities.iter().any(|it| *it < Severity::Error)
    }
}

/// Whether `event` is the weekly summary, which is always a message of its own.
pub(super) fn is_weekly(event: &Event) -> bool {
    matches!(event.kind, EventKind::Weekly(_))
}

/// The change of `event`, if it is a step of a rise that went well.
pub(super) fn scale_up(event: &Event) -> Option<&Change> {
    match &event.kind {
        EventKind::Changed(done) if done.change.grows() && done.outcome.is_on_course() => {
            Some(&done.change)
        }
        _ => None,
    }
}

/// The meaning of an event. Events with the same key are sent once. The key has the new size of a VM, but no figures
/// such as the current usage.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct DedupKey(String);

impl DedupKey {
    pub(super) fn for_event(event: &Event) -> Self {
        let vm = event.vm.as_ref().map_or(0, |vm| vm.id.get());
        let detail = match &event.kind {
            EventKind::Changed(done) => change(done),
            EventKind::WantsMore { resource, .. } | EventKind::HostLimit { resource, .. } => {
                resource.to_string()
            }
            // The guest decides how many kills it reports.
            EventKind::ProgramKilled { .. } => String::new(),
            EventKind::BreakerOpened { method, .. } => method.to_string(),
            EventKind::BaselineStored { what }
            | EventKind::Released { what }
            | EventKind::ConfigLoaded { what } => what.clone(),
            EventKind::Degraded { what, .. } | EventKind::Recovered { what, .. } => {
                what.to_string()
            }
            EventKind::ByHand { option, to, .. } => {
                format!("{} {}", option.name(), option.show(*to))
            }
            EventKind::ConfigRejected { why } => why.clone(),
            // Each command is sent, also a repeated one.
            EventKind::Command(record) => record.id.to_string(),
            // Each summary is sent, also with the same figures.
            EventKind::Daily(_) | EventKind::Weekly(_) => event.at.as_millis().to_string(),
            EventKind::Started { .. } | EventKind::Deselected { .. } => String::new(),
            EventKind::Stopped { why } => why.clone(),
        };
        Self(format!("{}/{vm}/{detail}", event.kind.topic()))
    }
}

/// Each new size is sent. Failures of the same method in the same direction have the same key.
fn change(done: &ChangeResult) -> String {
    let change = &done.change;
    match done.outcome {
        Outcome::Applied => format!("{} {} {}", change.method, change.from, change.to),
        _ => format!("{} {}", change.method, change.grows()),
    }
}

/// The problems that `event` can start. The [`EventKind::Recovered`] at the end names one of them.
pub(super) fn problems(event: &Event) -> Vec<Problem> {
    match &event.kind {
        EventKind::Degraded { what, .. } => vec![what.clone()],
        EventKind::WantsMore { resource, .. } => event
            .vm
            .iter()
            .flat_map(|vm| {
                [Problem::AtMax, Problem::AtCeiling, Problem::NoFailoverFit]
                    .map(|problem| problem(vm.id, *resource))
            })
            .collect(),
        EventKind::HostLimit { resource, .. } => vec![Problem::HostFull(*resource)],
        _ => Vec::new(),
    }
}

/// The problem that `event` ends.
pub(super) fn recovery(event: &Event) -> Option<&Problem> {
    match &event.kind {
        EventKind::Recovered { what, .. } => Some(what),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::testing::{degraded, refused, vcpus, wants_more, weekly};
    use vm_autoscale_model::Resource;

    fn key_with_reason(why: &str) -> DedupKey {
        DedupKey::for_event(&refused(101, why))
    }

    #[test]
    fn a_channel_chooses_by_severity_topic_vm_and_tag() {
        let event = refused(101, "no");
        assert!(Route::default().accepts(&event));
        assert!(!Route::default().accepts(&vcpus(4, Some(4), Outcome::Applied)));
        let errors = BTreeSet::from([Severity::Error]);
        let routes = [
            (Route { severities: errors, ..Route::default() }, false),
            (Route { events: [Topic::Refused].into(), ..Route::default() }, true),
            (Route { events: [Topic::Degraded].into(), ..Route::default() }, false),
            (Route { vms: [102.try_into().unwrap()].into(), ..Route::default() }, false),
            (Route { tags: ["prod".to_owned()].into(), ..Route::default() }, true),
            (Route { tags: ["test".to_owned()].into(), ..Route::default() }, false),
        ];
        for (route, takes) in routes {
            assert_eq!(route.accepts(&event), takes, "{route:?}");
        }
        let only_one_vm = Route { vms: [102.try_into().unwrap()].into(), ..Route::default() };
        assert!(only_one_vm.accepts(&degraded("quorum", "no quorum")), "events of no VM pass");
    }

    #[test]
    fn the_weekly_summary_skips_channels_for_errors_for_some_guests_or_for_other_topics() {
        let takes = |change: fn(&mut Route)| {
            let mut route = Route::default();
            change(&mut route);
            route.accepts(&weekly(Default::default()))
        };
        assert!(takes(|_| ()));
        assert!(!takes(|it| it.severities = [Severity::Error].into()));
        assert!(!takes(|it| it.tags = ["customer".to_owned()].into()));
        assert!(!takes(|it| it.vms = [101.try_into().unwrap()].into()));
        assert!(!takes(|it| it.events = [Topic::Degraded].into()));
        assert!(takes(|it| {
            it.events = [Topic::Weekly].into();
            it.severities = [Severity::Error].into();
            it.tags = ["customer".to_owned()].into();
        }));
    }

    #[test]
    fn the_key_ignores_figures_in_texts_but_not_sizes() {
        assert_eq!(key_with_reason("3.1 cores in use"), key_with_reason("2.7 cores in use"));
        let size = |to| DedupKey::for_event(&vcpus(to, Some(to), Outcome::Applied));
        assert_ne!(size(2), size(4));
        let other_vm = DedupKey::for_event(&refused(102, "3.1 cores in use"));
        assert_ne!(key_with_reason("3.1 cores in use"), other_vm);
    }

    #[test]
    fn a_problem_has_the_name_that_its_end_has() {
        assert_eq!(
            problems(&wants_more(Resource::Cpu)),
            ["vm-101-cpu-max", "vm-101-cpu-ceiling", "vm-101-cpu-failover"]
                .map(|name| Problem::from(name.to_owned()))
        );
        assert_eq!(problems(&degraded("quorum", "no quorum")), [Problem::Quorum]);
        assert!(problems(&refused(101, "no")).is_empty());
    }
}
