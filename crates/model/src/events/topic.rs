//! The topics of events, by which notification channels filter.

use serde::{Deserialize, Serialize};

/// The words for `events:` in the configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[derive(strum::Display, strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "snake_case")]
pub enum Topic {
    /// A VM grew, as read back.
    ScaledUp,
    /// A VM shrank, as read back.
    ScaledDown,
    /// A change reached only a part of the requested size.
    Partial,
    /// A change waits for a power cycle.
    Pending,
    /// The guest or Proxmox VE refused a change, or the agent undid a shrink.
    Refused,
    /// The result of a change is unknown.
    Unknown,
    /// A VM has needed more than its limit for some time.
    WantsMore,
    /// The node has had too little capacity for its VMs for some time.
    HostLimit,
    /// The kernel of a VM killed a process because it ran out of memory.
    ProgramKilled,
    /// A method failed several times and is paused.
    BreakerOpened,
    /// The agent started to manage settings of a VM, or a person changed one of them by hand.
    TakenOver,
    /// The agent no longer manages a VM: it restored the settings, or the VM lost its opt-in and keeps the agent's sizes.
    Released,
    /// A person gave a command: pause, resume, apply, prepare, release, reload.
    Command,
    /// The agent uses a new configuration.
    ConfigLoaded,
    ConfigRejected,
    /// A problem began.
    Degraded,
    /// A problem ended.
    Recovered,
    /// The summary of the last day for the whole cluster.
    Daily,
    /// The summary of the last week for the whole cluster.
    Weekly,
    Started,
    Stopped,
}
