//! The agent's own statistics: tick times, slots, ages and failures.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{Mib, Moment};

/// The statistics of the agent. `status --agent` shows them.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Figures {
    pub ticks: TickTimes,
    /// The slots for `qm`.
    pub slots: Slots,
    /// The age of the oldest reading of a managed guest that runs here.
    pub oldest_reading: Ages,
    /// The parts that do not answer now.
    pub silent: UnresponsiveParts,
    /// The failures since the agent started.
    pub failures: BTreeMap<Boundary, Failures>,
    /// The minutes of the history that were lost, because the disk was too slow or could not be written.
    #[serde(default)]
    pub history_samples_lost: u64,
    /// The CPU time that the agent has used, without its `qm` processes.
    #[serde(with = "crate::seconds")]
    #[schemars(with = "crate::schema::Seconds")]
    pub cpu: Duration,
    /// The memory that the agent occupies.
    pub resident: Mib,
}

/// The limits of the durations by which ticks are counted for the metrics.
pub const TICK_LIMITS: [Duration; 6] = [
    Duration::from_millis(1),
    Duration::from_millis(5),
    Duration::from_millis(20),
    Duration::from_millis(100),
    Duration::from_millis(500),
    Duration::from_secs(2),
];

/// The durations of the ticks: reading, deciding, and handing over changes and records.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema,
)]
pub struct TickTimes {
    /// The number of ticks since the start.
    pub count: u64,
    /// The number of ticks that were skipped because an earlier tick took too long or the process was stopped.
    pub missed: u64,
    #[serde(with = "crate::seconds")]
    #[schemars(with = "crate::schema::Seconds")]
    pub last: Duration,
    /// The mean duration in the last ten minutes.
    #[serde(with = "crate::seconds")]
    #[schemars(with = "crate::schema::Seconds")]
    pub mean: Duration,
    /// The longest duration in the last ten minutes.
    #[serde(with = "crate::seconds")]
    #[schemars(with = "crate::schema::Seconds")]
    pub longest: Duration,
    /// The sum of the durations since the start. Only for the metrics.
    #[serde(skip)]
    pub total: Duration,
    /// The number of ticks since the start up to each of [`TICK_LIMITS`] and above the one before, and of the longer
    /// ones. Only for the metrics.
    #[serde(skip)]
    pub within: [u64; TICK_LIMITS.len() + 1],
}

/// The slots for `qm`.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema,
)]
pub struct Slots {
    pub all: usize,
    pub taken: usize,
    /// The number of `qm` processes that wait and need no slot.
    pub waiting: usize,
}

/// The ages of readings; `None` if no guest has such a reading.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema,
)]
pub struct Ages {
    /// The age of the CPU usage.
    #[serde(with = "crate::seconds::optional")]
    #[schemars(with = "Option<crate::schema::Seconds>")]
    pub cpu: Option<Duration>,
    /// The age of the memory need.
    #[serde(with = "crate::seconds::optional")]
    #[schemars(with = "Option<crate::schema::Seconds>")]
    pub memory: Option<Duration>,
}

/// The parts that do not answer now.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema,
)]
pub struct UnresponsiveParts {
    /// The number of guests whose files in /proc or in their control group hang.
    pub processes: usize,
    /// The number of VMs whose QEMU did not answer the last query.
    pub monitors: usize,
    /// Whether /etc/pve hangs.
    pub etc_pve: bool,
}

/// The failures of one part since the agent started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Failures {
    pub count: u64,
    pub last: Moment,
    /// The cause of the last failure.
    pub why: String,
}

/// A part outside of the agent that can fail or hang. The agent counts the failures of each.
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
#[serde(rename_all = "snake_case")]
#[derive(strum::IntoStaticStr, strum::VariantArray)]
#[strum(serialize_all = "snake_case")]
pub enum Boundary {
    /// The cluster file system.
    EtcPve,
    /// The files of guests in /proc and in their control groups.
    Processes,
    /// The QMP monitors of QEMU.
    Monitors,
    /// `qm` and `pct`, which change guests.
    Qm,
    /// `pvesh`, which reports guests that the agent cannot measure itself.
    Pvesh,
    /// pvedaemon, which checks the users of the API.
    Pvedaemon,
    /// The state file, the history and the learned state.
    Disk,
}

impl fmt::Display for Boundary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::EtcPve => "/etc/pve",
            Self::Processes => "/proc and control groups",
            Self::Monitors => "QEMU monitors",
            Self::Qm => "qm",
            Self::Pvesh => "pvesh",
            Self::Pvedaemon => "pvedaemon",
            Self::Disk => "disk",
        })
    }
}
