//! The settings of the section `notify`, with defaults.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Serialize;

use super::channel::Kind;
use super::heartbeat::Heartbeat;
use super::weekly::Weekly;
use vm_autoscale_model::{Moment, Severity, Topic, VmId, Zone};

/// The section `notify`.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Settings {
    pub channels: BTreeMap<String, ChannelSettings>,
    /// The URL that the agent calls while it is healthy.
    pub heartbeat: Option<Heartbeat>,
    /// The wait for more events before a message is sent. More than three events then arrive as one digest.
    pub gather: Duration,
    /// The time in which a repeated event is sent only once.
    pub repeat_after: Duration,
    /// The time of the weekly summary.
    pub weekly: Weekly,
}

impl Settings {
    /// Whether a channel takes the weekly summary.
    pub fn has_weekly_channel(&self) -> bool {
        self.channels.values().any(|channel| channel.route.takes_weekly())
    }

    /// The last time up to `now` for which this node could send a weekly summary. Without a channel for it, the node
    /// leaves the summary to the others.
    pub fn last_weekly(&self, now: Moment, zone: &Zone) -> Option<Moment> {
        if self.has_weekly_channel() { self.weekly.last(now, zone) } else { None }
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            channels: BTreeMap::new(),
            heartbeat: None,
            // Longer than a change with its read-back (1 to 2 s), and short enough for an alarm.
            gather: Duration::from_secs(3),
            // The default of the predecessor (`notification_dedup_seconds: 900`).
            repeat_after: Duration::from_secs(900),
            weekly: Weekly::Off,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ChannelSettings {
    /// The events that the channel accepts.
    pub route: Route,
    /// The number of messages per hour after an initial burst. Further events wait, and many are sent as one digest.
    pub max_per_hour: u32,
    /// Time limit for one attempt.
    pub timeout: Duration,
    /// Templates that replace the built-in texts.
    pub templates: Templates,
    #[serde(flatten)]
    pub kind: Kind,
}

impl ChannelSettings {
    /// A channel with defaults for all other settings.
    pub fn new(kind: Kind) -> Self {
        Self {
            route: Route::default(),
            // People mute a phone that rings more often than every two minutes for hours.
            max_per_hour: 30,
            timeout: Duration::from_secs(10),
            templates: Templates::default(),
            kind,
        }
    }
}

/// The events that a channel accepts. All conditions must be met.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Route {
    /// Events of these severities.
    pub severities: BTreeSet<Severity>,
    /// Events with these topics; empty means all.
    pub events: BTreeSet<Topic>,
    /// Events of VMs with one of these tags; of all VMs if `tags` and `vms` are both empty. Events without a VM always
    /// pass.
    pub tags: BTreeSet<String>,
    /// Events of these VMs, in addition to VMs with a listed tag. Events without a VM always pass.
    pub vms: BTreeSet<VmId>,
}

impl Default for Route {
    /// The events that need a person.
    fn default() -> Self {
        Self {
            severities: BTreeSet::from([Severity::Warning, Severity::Error]),
            events: BTreeSet::new(),
            tags: BTreeSet::new(),
            vms: BTreeSet::new(),
        }
    }
}

/// Jinja templates that replace the built-in texts.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct Templates {
    /// For the subject or title.
    pub subject: Option<String>,
    /// For the plain text.
    pub text: Option<String>,
}
