//! Events: the only input of the journal, the history and the notifications.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::weekly::Week;
use crate::{
    Amount, ChangeResult, CommandOutcome, CommandRecord, ConfiguredOptions, GuestKind, Method,
    Moment, NodeName, Outcome, OutcomeCause, Problem, ProblemEnd, Resource, SizeOption, SizeValue,
    Topic, VmId, VmName,
};

/// The severity of an event, in the terms of Proxmox VE's notification system.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    schemars::JsonSchema,
)]
#[serde(rename_all = "lowercase")]
#[derive(strum::Display, strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "lowercase")]
pub enum Severity {
    /// Normal operation.
    Info,
    /// A fact that an admin should know.
    Notice,
    /// A part does not work as intended. The agent continues.
    Warning,
    /// An admin should act.
    Error,
}

/// The guest that an event is about.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct VmRef {
    pub id: VmId,
    /// The name of the guest, without unprintable characters.
    pub name: VmName,
    /// The tags of the guest, in lower case.
    #[serde(default)]
    pub tags: Vec<String>,
    #[serde(default)]
    pub kind: GuestKind,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Event {
    pub at: Moment,
    pub node: NodeName,
    /// The guest, if the event concerns one.
    pub vm: Option<VmRef>,
    #[serde(flatten)]
    pub kind: EventKind,
}

/// The kinds of events. [`EventKind::Recovered`] ends the problem with the same `what`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(tag = "event", rename_all = "snake_case")]
pub enum EventKind {
    /// The agent tried a change. Its outcome contains the result that was read back.
    Changed(Box<ChangeResult>),
    /// A guest has needed more than its maximum or its ceiling for some time.
    WantsMore {
        resource: Resource,
        /// The size that the guest needs.
        wants: Amount,
        limit: Amount,
        /// The reason for the limit, and what an admin can do.
        why: String,
    },
    /// The node has had too little capacity for its guests for some time.
    HostLimit {
        resource: Resource,
        /// The reason, with numbers.
        why: String,
    },
    /// The kernel of a guest killed processes because it ran out of memory.
    ProgramKilled {
        /// The memory.
        resource: Resource,
        /// The number of programs since the last reading; 1 for a kill that the agent concludes from the usage.
        count: u64,
        /// What the guest needed and had, what refused it, and the step that prevents a repeat. Events before 0.9.0 lack it.
        #[serde(default)]
        why: String,
    },
    /// A method failed several times, so the agent does not use it for a while.
    BreakerOpened {
        /// The method.
        #[serde(rename = "lever")]
        method: Method,
        /// The end of the back-off.
        until: Moment,
        /// The last failure.
        why: String,
    },
    /// The agent manages settings of the guest from now on. It keeps their values for `release`.
    #[serde(rename = "taken_over")]
    BaselineStored {
        /// The settings and their previous values: `shares (unset), balloon 2 GiB`.
        what: String,
    },
    /// A person changed an option that the agent also sets.
    ByHand {
        option: SizeOption,
        from: SizeValue,
        to: SizeValue,
        /// The time for which the agent keeps the new value.
        #[serde(with = "crate::seconds")]
        #[schemars(with = "crate::schema::Seconds")]
        hold: Duration,
        /// Whether the agent itself had set the new value lately, so that it is not the configured value.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        was_agents: bool,
    },
    /// The agent restored the settings that it had changed.
    Released {
        /// The settings and their present values.
        what: String,
    },
    /// The configuration no longer selects the guest, and no release has restored its settings.
    Deselected {
        /// The configured options.
        original: ConfiguredOptions,
    },
    /// A command ended or waits.
    Command(Box<CommandRecord>),
    /// The agent uses a new configuration.
    ConfigLoaded {
        /// The changes, or the file.
        what: String,
    },
    /// The agent rejected a configuration and keeps the previous one.
    ConfigRejected {
        /// The first fault, without values that can be secret.
        why: String,
    },
    /// A problem began: something that the agent needs does not work.
    Degraded {
        what: Problem,
        /// The cause, and the reaction of the agent.
        why: String,
    },
    /// A problem ended.
    Recovered {
        what: Problem,
        /// The duration of the problem.
        #[serde(with = "crate::seconds")]
        #[schemars(with = "crate::schema::Seconds")]
        after: Duration,
        /// The reason why the problem ended, if it was not solved: the VM was stopped, moved or released.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        why: Option<ProblemEnd>,
    },
    /// The summary of the last day for the whole cluster. One agent reports it for all.
    Daily(Day),
    /// The summary of the last week for the whole cluster. Only the journal and the notification channels get it.
    Weekly(Box<Week>),
    Started {
        version: String,
        /// The number of managed guests.
        managed: usize,
    },
    Stopped {
        why: String,
    },
}

/// The summary of a day for the whole cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Day {
    /// The number of nodes in the cluster, including nodes that only have a report.
    pub nodes: usize,
    /// The number of nodes with a running agent.
    pub agents: usize,
    /// The number of guests that agents have changed.
    pub vms: usize,
    /// The number of changes that took effect.
    pub changes: usize,
    /// The number of problems.
    pub faults: usize,
    /// The first problems, each with its node or guest.
    pub attention: Vec<String>,
}

impl Event {
    pub fn severity(&self) -> Severity {
        match &self.kind {
            EventKind::Changed(done) => match done.outcome {
                Outcome::Partial(_) if done.outcome.is_on_course() => Severity::Info,
                // A backup in the guest is enough to fill the memory with data of the kernel.
                Outcome::Partial(OutcomeCause::StaysPlugged(_)) => Severity::Info,
                Outcome::Applied | Outcome::Skipped(_) => Severity::Info,
                Outcome::Partial(_)
                | Outcome::Pending(_)
                | Outcome::Refused(_)
                | Outcome::Undone(_) => Severity::Warning,
                Outcome::Unknown(_) => Severity::Error,
            },
            EventKind::BaselineStored { .. }
            | EventKind::ByHand { .. }
            | EventKind::Released { .. } => Severity::Notice,
            EventKind::Recovered { .. } | EventKind::Weekly(_) => Severity::Notice,
            EventKind::Command(record) => match record.outcome {
                CommandOutcome::Done => Severity::Notice,
                CommandOutcome::Refused => Severity::Info,
                CommandOutcome::Waiting | CommandOutcome::Failed => Severity::Warning,
            },
            EventKind::Started { .. }
            | EventKind::Stopped { .. }
            | EventKind::ConfigLoaded { .. } => Severity::Info,
            EventKind::Daily(day) if day.faults == 0 => Severity::Info,
            EventKind::Daily(_)
            | EventKind::WantsMore { .. }
            | EventKind::HostLimit { .. }
            | EventKind::ProgramKilled { .. }
            | EventKind::BreakerOpened { .. } => Severity::Warning,
            EventKind::Degraded { what: Problem::Killed(_), .. } => Severity::Error,
            EventKind::Degraded { .. } | EventKind::Deselected { .. } => Severity::Warning,
            EventKind::ConfigRejected { .. } => Severity::Error,
        }
    }
}

impl EventKind {
    /// The topic of the event, for notification channels.
    pub fn topic(&self) -> Topic {
        match self {
            Self::Changed(done) => match done.outcome {
                Outcome::Applied if done.change.grows() => Topic::ScaledUp,
                Outcome::Applied => Topic::ScaledDown,
                Outcome::Partial(_) => Topic::Partial,
                Outcome::Pending(_) => Topic::Pending,
                // A skipped change is never reported as an event.
                Outcome::Refused(_) | Outcome::Undone(_) | Outcome::Skipped(_) => Topic::Refused,
                Outcome::Unknown(_) => Topic::Unknown,
            },
            Self::WantsMore { .. } => Topic::WantsMore,
            Self::HostLimit { .. } => Topic::HostLimit,
            Self::ProgramKilled { .. } => Topic::ProgramKilled,
            Self::BreakerOpened { .. } => Topic::BreakerOpened,
            Self::BaselineStored { .. } | Self::ByHand { .. } => Topic::TakenOver,
            Self::Released { .. } | Self::Deselected { .. } => Topic::Released,
            Self::Command(_) => Topic::Command,
            Self::ConfigLoaded { .. } => Topic::ConfigLoaded,
            Self::ConfigRejected { .. } => Topic::ConfigRejected,
            Self::Degraded { .. } => Topic::Degraded,
            Self::Recovered { .. } => Topic::Recovered,
            Self::Daily(_) => Topic::Daily,
            Self::Weekly(_) => Topic::Weekly,
            Self::Started { .. } => Topic::Started,
            Self::Stopped { .. } => Topic::Stopped,
        }
    }

    /// The stable name of the kind, as in JSON and in the journal field `ACTION`.
    pub fn word(&self) -> &'static str {
        match self {
            Self::Changed(_) => "changed",
            Self::ByHand { .. } => "by_hand",
            Self::Deselected { .. } => "deselected",
            other => other.topic().into(),
        }
    }
}
