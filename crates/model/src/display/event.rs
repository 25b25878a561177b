//! The sentence of an [`Event`], with its numbers.

use std::fmt;

use super::{counted, span};
use crate::failover::FailoverRisk;
use crate::{
    Command, CommandOutcome, CommandRecord, Day, Event, EventKind, GuestKind, Problem, ProblemEnd,
    Remedy, SizeOption, VmId, VmRef,
};

impl fmt::Display for VmRef {
    /// `VM 101 (web)`
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.kind, self.id)?;
        match self.name.as_str() {
            "" => Ok(()),
            name => write!(f, " ({name})"),
        }
    }
}

impl fmt::Display for Event {
    /// `VM 101 (web): vCPUs 1 → 4: needs 3.6 cores; applied in 1.2 s`
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(vm) = &self.vm {
            write!(f, "{vm}: ")?;
        }
        let kind = self.vm.as_ref().map(|vm| vm.kind).unwrap_or_default();
        Sentence(&self.kind, kind, self.vm.as_ref().map(|vm| vm.id)).fmt(f)
    }
}

impl EventKind {
    /// The event in a few words, as a heading above a long sentence.
    pub fn title(&self) -> String {
        match self {
            Self::Changed(done) => {
                format!("change of {} {}", done.change.method.resource(), done.outcome.word())
            }
            Self::WantsMore { resource, .. } => format!("starved of {resource}"),
            Self::HostLimit { resource, .. } => format!("the node is low on {resource}"),
            Self::ProgramKilled { .. } => "out of memory".to_owned(),
            Self::BreakerOpened { method, .. } => {
                format!("changes of {} keep failing", method.resource())
            }
            Self::BaselineStored { .. } => "configured size stored".to_owned(),
            Self::ByHand { .. } => "size changed by hand".to_owned(),
            Self::Released { .. } => "released".to_owned(),
            Self::Deselected { .. } => "opted out, but not released".to_owned(),
            Self::Command(record) if record.is_pending => "waits for a power cycle".to_owned(),
            Self::Command(record) => {
                format!("command {}: {}", record.order.name(), record.outcome.word())
            }
            Self::ConfigLoaded { .. } => "new configuration".to_owned(),
            Self::ConfigRejected { .. } => "faulty configuration".to_owned(),
            Self::Degraded { what, .. } => what.title(),
            Self::Recovered { what, .. } => format!("problem ended: {}", what.title()),
            Self::Daily(day) => format!("daily report, {}", counted(day.faults, "problem")),
            Self::Weekly(_) => "weekly summary".to_owned(),
            Self::Started { .. } => "agent started".to_owned(),
            Self::Stopped { .. } => "agent stopped".to_owned(),
        }
    }

    /// The sentence of the event, without the name of its guest, which is of this `kind`.
    pub fn sentence(&self, kind: GuestKind) -> impl fmt::Display {
        Sentence(self, kind, None)
    }
}

/// An event, the kind of its guest, and the VMID for the commands in the sentence.
struct Sentence<'a>(&'a EventKind, GuestKind, Option<VmId>);

impl fmt::Display for Sentence<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let guest = self.1.noun();
        let vmid = self.2.map_or("VMID".to_owned(), |vm| vm.to_string());
        let release = format!("`vm-autoscale release {vmid}`");
        match self.0 {
            // Changes and their obstacles.
            EventKind::Changed(done) => done.fmt(f),
            EventKind::WantsMore { resource, wants, limit, why } => {
                write!(f, "needs {wants} of {resource}, but can have at most {limit}: {why}")
            }
            EventKind::HostLimit { resource, why } => {
                write!(f, "the node has too little free {resource}: {why}")
            }
            EventKind::ProgramKilled { why, .. } if !why.is_empty() => f.write_str(why),
            EventKind::ProgramKilled { count, .. } => {
                let programs = counted(*count, "program");
                write!(
                    f,
                    "the {guest}'s kernel killed {programs} because the {guest} had too little memory"
                )
            }
            EventKind::BreakerOpened { method, until, why } => {
                let method = method.label();
                write!(
                    f,
                    "{method} failed repeatedly; such a change is not tried again until {until}; last failure: {why}"
                )
            }

            // The configured options.
            EventKind::BaselineStored { what } => {
                write!(
                    f,
                    "stored the options before the first change: {what}; {release} restores them"
                )
            }
            EventKind::ByHand { option, from, to, hold, was_agents } => {
                let limit = to
                    .filter(|to| *to > 0)
                    .map_or(String::new(), |_| default_limit(*option, guest));
                let from = option.show(*from);
                let to = option.show(*to);
                write!(f, "{} was changed by hand, {from} → {to}: ", option.name())?;
                if !hold.is_zero() {
                    let hold = span(*hold);
                    write!(
                        f,
                        "the agent does not reverse this change for {hold}, unless it is outside the limits or the {guest} is throttled or under memory pressure; "
                    )?;
                }
                if *was_agents {
                    return write!(
                        f,
                        "the agent had set {to} earlier, so the configured size of that time still applies"
                    );
                }
                write!(f, "{release} restores {to} from now on{limit}")
            }
            EventKind::Released { what } => write!(f, "no longer managed; settings now: {what}"),
            EventKind::Deselected { original } => write!(
                f,
                "no longer opted in, but the {guest} keeps the sizes that the agent set; {release} restores {original}"
            ),

            // Commands and the configuration.
            EventKind::Command(record) if record.is_pending => {
                write!(
                    f,
                    "{record}; waits for a power cycle (`{command}`)",
                    command = Remedy::PowerCycle.command(self.1, &vmid).unwrap_or_default()
                )
            }
            EventKind::Command(record) => record.fmt(f),
            EventKind::ConfigLoaded { what } => write!(f, "configuration loaded: {what}"),
            EventKind::ConfigRejected { why } => {
                write!(
                    f,
                    "the new configuration is rejected and the previous one stays active: {why}"
                )
            }

            // Problems.
            EventKind::Degraded { why, .. } => f.write_str(why),
            EventKind::Recovered { what, after, why } => {
                let end = why.as_ref().map_or_else(|| solved(what, guest), ToString::to_string);
                write!(f, "recovered after {}: {end}", span(*after))
            }

            // The agent itself.
            EventKind::Daily(day) => day.fmt(f),
            EventKind::Weekly(week) => write!(f, "weekly summary: {week}"),
            EventKind::Started { version, managed } => {
                write!(
                    f,
                    "vm-autoscale {version} started; it manages {}",
                    counted(*managed, "guest")
                )
            }
            EventKind::Stopped { why } => write!(f, "vm-autoscale stopped: {why}"),
        }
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

impl fmt::Display for ProblemEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotManaged => "the guest is not managed any more",
            Self::NotRunning => "the guest is not running any more",
            Self::Moved => "the guest is on another node now",
            Self::OtherObstacle => {
                "the guest keeps its size for another reason now, which `vm-autoscale explain` shows"
            }
            Self::EtcPveAnswers => "/etc/pve can be read again",
            Self::NotFoundAgain(what) => {
 return write!(f, "the agent has not found this problem since its restart: {}", what.title());
}
            Self::Text(text) => text,
        })
    }
}

impl Problem {
    /// The problem in a few words, without its guest. The `Display` form is an identifier, and is only for programs.
    pub fn title(&self) -> String {
        match self {
            Self::Quorum => "no quorum, or /etc/pve cannot be read".to_owned(),
            Self::HostFull(resource) => format!("the node is low on {resource}"),
            Self::AtMax(_, resource) => format!("needs more {resource} than its maximum"),
            Self::AtCeiling(_, resource) => format!("needs more {resource} than its ceiling"),
            Self::NoFailoverFit(_, resource) => {
                format!("needs more {resource} than a failover allows")
            }
            Self::KeptSmall(_, resource) => format!("does not get its configured {resource} back"),
            Self::Unmeasured(_, resource) => format!("{resource} cannot be measured or changed"),
            Self::Unreadable(_) => "settings are unreadable or invalid".to_owned(),
            Self::OfflineVcpus(_) => "leaves new vCPUs offline".to_owned(),
            Self::VcpusLackMemory(_) => "has too little memory for more vCPUs".to_owned(),
            Self::UnconfirmedNeed(_) => "reports a need that the node does not see".to_owned(),
            Self::NotSelected(_) => "prepared, but not managed on its node".to_owned(),
            Self::Program(_) => "the policy program does not answer".to_owned(),
            Self::Failover(FailoverRisk::Memory) => "too little memory for a failover".to_owned(),
            Self::Failover(FailoverRisk::Quorum) => "no quorum if a node fails".to_owned(),
            Self::Failover(FailoverRisk::Start) => {
                "HA guests cannot start on another node".to_owned()
            }
            Self::NodeOffline(node) => format!("node {node} is offline"),
            Self::History => "the history cannot be written".to_owned(),
            Self::PveApi => "API permissions cannot be checked".to_owned(),
            Self::Pause => "paused, because the pause file cannot be read".to_owned(),
            Self::SharedFiles => "/etc/pve/vm-autoscale cannot be updated".to_owned(),
            Self::Facts(_) => "its data in /etc/pve/vm-autoscale cannot be used".to_owned(),
            Self::ChangeBlocked(_, resource) => format!("a change of {resource} is blocked"),
            Self::NextStart(_) => "conflicting options for its next start".to_owned(),
            Self::SaveGuard => "snapshots of grown VMs are not protected".to_owned(),
            Self::Shortage(_) => "was short of memory".to_owned(),
            Self::Killed(_) => "OOM kill on the node".to_owned(),
            Self::Rightsized(_) => "starved after rightsize".to_owned(),
            Self::Channel(name) => format!("the notification channel {name} fails"),
            Self::Other(_) => "a problem reported by another version of the agent".to_owned(),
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
        Problem::Failover(risk) => risk.end().to_owned(),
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

impl fmt::Display for CommandRecord {
    /// `pause by root@pam (storage maintenance)`, `release by root@pam: waiting: its configuration is locked (backup)`
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if matches!(self.order, Command::Prepare { order, .. } if order.undo) {
            f.write_str("undo ")?;
        }
        write!(f, "{} by {}", self.order.name(), self.by)?;
        if let Command::Pause { reason, .. } = &self.order
            && !reason.is_empty()
        {
            write!(f, " ({reason})")?;
        }
        match (self.outcome, self.detail.as_str()) {
            (CommandOutcome::Done, "") => Ok(()),
            (CommandOutcome::Done, detail) => write!(f, ": {detail}"),
            (outcome, "") => write!(f, ": {}", outcome.word()),
            (outcome, detail) => write!(f, ": {}: {detail}", outcome.word()),
        }
    }
}

impl fmt::Display for Day {
    /// `the last day: agents on 2 of 3 nodes, 12 VMs, 34 changes; pve3: agent does not report`
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { nodes, agents, vms, changes, faults, attention } = self;
        write!(
            f,
            "the last day: agents on {agents} of {}, {}, {}",
            counted(*nodes, "node"),
            counted(*vms, "VM"),
            counted(*changes, "change")
        )?;
        for fault in attention {
            write!(f, "; {fault}")?;
        }
        match faults.saturating_sub(attention.len()) {
            0 => Ok(()),
            more => write!(f, "; and {more} more, see `vm-autoscale status --cluster`"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::Reason;
    use crate::{Actor, PauseScope};
    use crate::{Amount, Change, ChangeResult, Method, Outcome};
    use crate::{Cores, Moment, Reading, Source, VmName};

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
        let text = event(Outcome::Applied, now).to_string();
        assert_eq!(
            text,
            "VM 101 (web?VM 102: owned): vCPUs 1 → 4: needs 3.6 cores; applied in 1.2 s"
        );
    }

    #[test]
    fn the_event_of_an_unfinished_change_shows_the_outcome_and_the_current_value() {
        let now =
            Reading::known(Amount::Cpu(Cores::whole(1)), Moment::from_millis(0), Source::Qemu);
        let text =
            event(Outcome::Pending("waits for a power cycle".to_owned().into()), now).to_string();
        assert!(text.ends_with("pending: waits for a power cycle (now 1 core)"), "{text}");
        let text = event(
            Outcome::Unknown("qm did not end within 120 s".to_owned().into()),
            Reading::unknown(""),
        )
        .to_string();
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
                let texts = format!("{} {}", end.title(), end.sentence(GuestKind::Qemu));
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
        let text = record(pause, CommandOutcome::Done, "").to_string();
        assert_eq!(text, "pause by root@pam (storage maintenance)");
        let release = Command::Release { vmid: "101".parse().unwrap(), order: Default::default() };
        let text = record(release, CommandOutcome::Waiting, "locked (backup)").to_string();
        assert_eq!(text, "release by root@pam: waiting: locked (backup)");
    }
}
