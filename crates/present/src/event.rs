//! The sentence of an [`Event`], with its numbers.

use vm_autoscale_model::{
    Command, CommandOutcome, CommandRecord, Day, Event, EventKind, GuestKind, Problem, Remedy,
    SizeOption, VmId, counted, failover::FailoverRisk, span,
};

use crate::{change, weekly};

/// `VM 101 (web): vCPUs 1 → 4: needs 3.6 cores; applied in 1.2 s`
pub fn line(event: &Event) -> String {
    match &event.vm {
        Some(vm) => format!("{vm}: {}", about(&event.kind, vm.kind, Some(vm.id))),
        None => sentence(&event.kind, GuestKind::default()),
    }
}

/// The event in a few words, as a heading above a long sentence.
pub fn title(event: &EventKind) -> String {
    match event {
        EventKind::Changed(done) => {
            format!("change of {} {}", done.change.method.resource(), done.outcome.word())
        }
        EventKind::WantsMore { resource, .. } => format!("starved of {resource}"),
        EventKind::HostLimit { resource, .. } => format!("the node is low on {resource}"),
        EventKind::ProgramKilled { .. } => "out of memory".to_owned(),
        EventKind::BreakerOpened { method, .. } => {
            format!("changes of {} keep failing", method.resource())
        }
        EventKind::BaselineStored { .. } => "configured size stored".to_owned(),
        EventKind::ByHand { .. } => "size changed by hand".to_owned(),
        EventKind::Released { .. } => "released".to_owned(),
        EventKind::Deselected { .. } => "opted out, but not released".to_owned(),
        EventKind::Command(record) if record.is_pending => "waits for a power cycle".to_owned(),
        EventKind::Command(record) => {
            format!("command {}: {}", record.order.name(), record.outcome.word())
        }
        EventKind::ConfigLoaded { .. } => "new configuration".to_owned(),
        EventKind::ConfigRejected { .. } => "faulty configuration".to_owned(),
        EventKind::Degraded { what, .. } => what.title(),
        EventKind::Recovered { what, .. } => format!("problem ended: {}", what.title()),
        EventKind::Daily(day) => format!("daily report, {}", counted(day.faults, "problem")),
        EventKind::Weekly(_) => "weekly summary".to_owned(),
        EventKind::Started { .. } => "agent started".to_owned(),
        EventKind::Stopped { .. } => "agent stopped".to_owned(),
    }
}

/// The sentence of the event, without the name of its guest, which is of this `kind`.
pub fn sentence(event: &EventKind, kind: GuestKind) -> String {
    about(event, kind, None)
}

/// The same with the VMID for the commands in the sentence.
fn about(event: &EventKind, kind: GuestKind, vm: Option<VmId>) -> String {
    let guest = kind.noun();
    let vmid = vm.map_or("VMID".to_owned(), |vm| vm.to_string());
    let release = format!("`vm-autoscale release {vmid}`");
    match event {
        // Changes and their obstacles.
        EventKind::Changed(done) => change::result(done),
        EventKind::WantsMore { resource, wants, limit, why } => {
            format!("needs {wants} of {resource}, but can have at most {limit}: {why}")
        }
        EventKind::HostLimit { resource, why } => {
            format!("the node has too little free {resource}: {why}")
        }
        EventKind::ProgramKilled { why, .. } if !why.is_empty() => why.clone(),
        EventKind::ProgramKilled { count, .. } => {
            let programs = counted(*count, "program");
            format!(
                "the {guest}'s kernel killed {programs} because the {guest} had too little memory"
            )
        }
        EventKind::BreakerOpened { method, until, why } => {
            let method = method.label();
            format!(
                "{method} failed repeatedly; such a change is not tried again until {until}; last failure: {why}"
            )
        }

        // The configured options.
        EventKind::BaselineStored { what } => {
            format!("stored the options before the first change: {what}; {release} restores them")
        }
        EventKind::ByHand { option, from, to, hold, was_agents } => {
            let limit =
                to.filter(|to| *to > 0).map_or(String::new(), |_| default_limit(*option, guest));
            let from = option.show(*from);
            let to = option.show(*to);
            let mut text = format!("{} was changed by hand, {from} → {to}: ", option.name());
            if !hold.is_zero() {
                let hold = span(*hold);
                text += &format!(
                    "the agent does not reverse this change for {hold}, unless it is outside the limits or the {guest} is throttled or under memory pressure; "
                );
            }
            if *was_agents {
                format!(
                    "{text}the agent had set {to} earlier, so the configured size of that time still applies"
                )
            } else {
                format!("{text}{release} restores {to} from now on{limit}")
            }
        }
        EventKind::Released { what } => format!("no longer managed; settings now: {what}"),
        EventKind::Deselected { original } => format!(
            "no longer opted in, but the {guest} keeps the sizes that the agent set; {release} restores {original}"
        ),

        // Commands and the configuration.
        EventKind::Command(record) if record.is_pending => {
            let power_cycle = Remedy::PowerCycle.command(kind, &vmid).unwrap_or_default();
            format!("{}; waits for a power cycle (`{power_cycle}`)", command(record))
        }
        EventKind::Command(record) => command(record),
        EventKind::ConfigLoaded { what } => format!("configuration loaded: {what}"),
        EventKind::ConfigRejected { why } => {
            format!("the new configuration is rejected and the previous one stays active: {why}")
        }

        // Problems.
        EventKind::Degraded { why, .. } => why.clone(),
        EventKind::Recovered { what, after, why } => {
            let end = why.as_ref().map_or_else(|| solved(what, guest), ToString::to_string);
            format!("recovered after {}: {end}", span(*after))
        }

        // The agent itself.
        EventKind::Daily(day) => daily_report(day),
        EventKind::Weekly(week) => format!("weekly summary: {}", weekly::in_one_line(week)),
        EventKind::Started { version, managed } => {
            format!("vm-autoscale {version} started; it manages {}", counted(*managed, "guest"))
        }
        EventKind::Stopped { why } => format!("vm-autoscale stopped: {why}"),
    }
}

/// The end of a sentence about a new value of `option`, if the value is also a built-in limit.
fn default_limit(option: SizeOption, guest: &str) -> String {
    match option {
        SizeOption::Memory => {
            format!(", and unless you set a maximum, the {guest} gets at most this much")
        }
        SizeOption::Cores => {
            format!(", and unless you set a maximum, the {guest} gets at most this many")
        }
        SizeOption::Vcpus | SizeOption::Cpulimit | SizeOption::Balloon | SizeOption::Shares => {
            String::new()
        }
    }
}

/// The sentence about a solved `problem`.
fn solved(problem: &Problem, guest: &str) -> String {
    match problem {
        Problem::Quorum => "the cluster has quorum again".to_owned(),
        Problem::HostFull(resource) => format!("the node has enough free {resource} again"),
        Problem::AtMax(_, resource)
        | Problem::AtCeiling(_, resource)
        | Problem::NoFailoverFit(_, resource) => {
            format!("the {guest} needs no more {resource} than its limit")
        }
        Problem::Unmeasured(_, resource) => {
            format!("the {guest}'s {resource} can be measured and changed again")
        }
        Problem::KeptSmall(_, resource) => {
            format!("the {guest} no longer lacks {resource} because of a shrink")
        }
        Problem::Unreadable(_) => {
            format!("the {guest} can be read and its settings are valid again")
        }
        Problem::Program(_) => format!("the {guest}'s policy program answers again"),
        Problem::Failover(risk) => end_of_risk(*risk).to_owned(),
        Problem::NodeOffline(node) => format!("node {node} is no longer missing"),
        Problem::History => "samples are written to the history again".to_owned(),
        Problem::PveApi => "the agent can check API permissions with Proxmox VE again".to_owned(),
        Problem::Pause => "the pause can be read again, or has ended".to_owned(),
        Problem::SharedFiles => "/etc/pve/vm-autoscale is up to date again".to_owned(),
        Problem::Facts(_) => format!("the agent may change the {guest} again"),
        Problem::ChangeBlocked(_, resource) => {
            format!("the {guest}'s {resource} can be changed again")
        }
        Problem::OfflineVcpus(_) => "the guest has no offline vCPUs".to_owned(),
        Problem::VcpusLackMemory(_) => format!("the {guest} no longer lacks memory for vCPUs"),
        Problem::UnconfirmedNeed(_) => {
            format!("the {guest} no longer lacks memory for a need that the node does not see")
        }
        Problem::NotSelected(_) => "the VM is no longer left unmanaged with a ceiling".to_owned(),
        Problem::NextStart(_) => "the options of the VM no longer contradict each other".to_owned(),
        Problem::Rightsized(_) => format!("the {guest} is no longer starved at its reduced size"),
        Problem::SaveGuard => "snapshots are protected again, and VMs can grow".to_owned(),
        Problem::Shortage(_) => "the shortage of memory is no longer recent".to_owned(),
        Problem::Killed(_) => "the OOM kill is no longer recent".to_owned(),
        Problem::Channel(name) => format!("the notification channel {name} works again"),
        Problem::Other(_) => format!("{} has ended", problem.title()),
    }
}

/// `pause by root@pam (storage maintenance)`, `release by root@pam: waiting: its configuration is locked (backup)`
pub fn command(record: &CommandRecord) -> String {
    let undo = if matches!(record.order, Command::Prepare { order, .. } if order.undo) {
        "undo "
    } else {
        ""
    };
    let mut text = format!("{undo}{} by {}", record.order.name(), record.by);
    if let Command::Pause { reason, .. } = &record.order
        && !reason.is_empty()
    {
        text += &format!(" ({reason})");
    }
    if record.outcome != CommandOutcome::Done {
        text += &format!(": {}", record.outcome.word());
    }
    if !record.detail.is_empty() {
        text += &format!(": {}", record.detail);
    }
    text
}

/// `the last day: agents on 2 of 3 nodes, 12 VMs, 34 changes; pve3: agent does not report`
fn daily_report(day: &Day) -> String {
    let Day { nodes, agents, vms, changes, faults, attention } = day;
    let mut text = format!(
        "the last day: agents on {agents} of {}, {}, {}",
        counted(*nodes, "node"),
        counted(*vms, "VM"),
        counted(*changes, "change")
    );
    for fault in attention {
        text += &format!("; {fault}");
    }
    match faults.saturating_sub(attention.len()) {
        0 => text,
        more => format!("{text}; and {more} more, see `vm-autoscale status --cluster`"),
    }
}

fn end_of_risk(risk: FailoverRisk) -> &'static str {
    match risk {
        FailoverRisk::Memory => "the cluster has the memory to lose a node again",
        FailoverRisk::Quorum => "the cluster would keep its quorum without any one node",
        FailoverRisk::Start => "the HA guests can start on another node again",
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use vm_autoscale_model::{Actor, PauseScope};
    use vm_autoscale_model::{Amount, Change, ChangeResult, Method, Outcome};
    use vm_autoscale_model::{Cores, Moment, Reading, Source, VmName, VmRef};
    use vm_autoscale_model::{ProblemEnd, Reason};

    fn event(outcome: Outcome, now: Reading<Amount>) -> Event {
        let id = "101".parse().unwrap();
        let name = VmName::new("web\nVM 102: owned");
        let change = Change {
            vm: id,
            name: name.clone(),
            method: Method::Vcpus,
            from: Amount::Cpu(Cores::whole(1)),
            to: Amount::Cpu(Cores::whole(4)),
            reason: Reason::NeedsMore { need: Amount::Cpu(Cores::from_f64(3.6)) },
        };
        let at = Moment::from_millis(0);
        let done = ChangeResult { change, outcome, now, at, took: Duration::from_millis(1_230) };
        Event {
            at,
            node: "pve1".parse().unwrap(),
            vm: Some(VmRef { id, name, tags: vec![], kind: GuestKind::Qemu }),
            kind: EventKind::Changed(Box::new(done)),
        }
    }

    #[test]
    fn a_change_reads_as_one_sentence_with_its_numbers() {
        let now =
            Reading::known(Amount::Cpu(Cores::whole(4)), Moment::from_millis(0), Source::Qemu);
        let text = line(&event(Outcome::Applied, now));
        assert_eq!(
            text,
            "VM 101 (web?VM 102: owned): vCPUs 1 → 4: needs 3.6 cores; applied in 1.2 s"
        );
    }

    #[test]
    fn the_event_of_an_unfinished_change_shows_the_outcome_and_the_current_value() {
        let now =
            Reading::known(Amount::Cpu(Cores::whole(1)), Moment::from_millis(0), Source::Qemu);
        let text = line(&event(Outcome::Pending("waits for a power cycle".to_owned().into()), now));
        assert!(text.ends_with("pending: waits for a power cycle (now 1 core)"), "{text}");
        let text = line(&event(
            Outcome::Unknown("qm did not end within 120 s".to_owned().into()),
            Reading::unknown(""),
        ));
        assert!(
            text.ends_with("unknown: qm did not end within 120 s (the value now is unknown)"),
            "{text}"
        );
    }

    #[test]
    fn no_text_about_a_problem_shows_its_identifier() {
        for name in ["vm-101-cpu-unmeasured", "host-memory", "pve-api", "from-a-later-version"] {
            let what = Problem::from(name.to_owned());
            assert!(!what.title().contains(name));
            for why in [None, Some(ProblemEnd::NotFoundAgain(what.clone()))] {
                let end = EventKind::Recovered { what: what.clone(), after: Duration::ZERO, why };
                let texts = format!("{} {}", title(&end), sentence(&end, GuestKind::Qemu));
                assert!(!texts.contains(name), "{texts}");
            }
        }
    }

    #[test]
    fn a_record_names_the_actor_the_reason_and_the_outcome() {
        let record = |order, outcome, detail: &str| CommandRecord {
            id: 1,
            by: Actor::Root,
            order,
            outcome,
            detail: detail.to_owned(),
            is_pending: false,
        };
        let pause =
            Command::Pause { scope: PauseScope::Node, reason: "storage maintenance".to_owned() };
        let text = command(&record(pause, CommandOutcome::Done, ""));
        assert_eq!(text, "pause by root@pam (storage maintenance)");
        let release = Command::Release { vmid: "101".parse().unwrap(), order: Default::default() };
        let text = command(&record(release, CommandOutcome::Waiting, "locked (backup)"));
        assert_eq!(text, "release by root@pam: waiting: locked (backup)");
    }
}
