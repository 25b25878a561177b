//! A measured value that can be unknown. Unknown is a state of its own, never zero.

use std::fmt;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::Moment;

/// The longest time between two readings that does not interrupt the observation of a guest. A restart of the agent and
/// a short backup take less.
pub const LONGEST_INTERRUPTION: Duration = Duration::from_secs(300);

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
#[serde(rename_all = "kebab-case")]
#[derive(strum::Display)]
#[strum(serialize_all = "kebab-case")]
pub enum Source {
    /// The VM's control group under /sys/fs/cgroup.
    Cgroup,
    /// /proc of the node.
    #[strum(serialize = "/proc")]
    Proc,
    /// The statistics of the guest, which the balloon driver reports.
    #[strum(serialize = "guest statistics")]
    Guest,
    #[strum(serialize = "QEMU")]
    Qemu,
    #[strum(serialize = "configuration")]
    ConfigFile,
    /// The result of `pvesh get /cluster/resources`, up to ten seconds old.
    Pvesh,
    /// The last broadcast of pvestatd of each node, in /etc/pve/.rrd.
    Pvestatd,
    /// A recorded history in `backtest`.
    Trace,
}

/// A value, or the reason why it could not be read.
///
/// An unknown value can prevent a change but never causes one.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "Reading_{T}")]
pub enum Reading<T> {
    /// The value was read.
    Known {
        value: T,
        /// The time at which the value was valid, by the node's clock.
        at: Moment,
        source: Source,
    },
    /// The value could not be read. The text is the reason, as the end of a sentence: "the balloon driver does not
    /// answer".
    Unknown(String),
}

impl<T> Reading<T> {
    pub fn known(value: T, at: Moment, source: Source) -> Self {
        Self::Known { value, at, source }
    }

    pub fn unknown(why: impl Into<String>) -> Self {
        Self::Unknown(why.into())
    }

    pub fn value(&self) -> Option<&T> {
        match self {
            Self::Known { value, .. } => Some(value),
            Self::Unknown(_) => None,
        }
    }

    pub fn get(&self) -> Option<T>
    where
        T: Copy,
    {
        self.value().copied()
    }

    pub fn age(&self, now: Moment) -> Option<Duration> {
        match self {
            Self::Known { at, .. } => Some(now.since(*at)),
            Self::Unknown(_) => None,
        }
    }

    /// Adds the name of the value to the reason: `what: why`.
    pub fn named(self, what: &str) -> Self {
        match self {
            Self::Unknown(why) => Self::Unknown(format!("{what}: {why}")),
            known => known,
        }
    }

    /// Combines two readings. The time is that of the older one; if one is unknown, the result is unknown.
    pub fn zip<U>(self, other: Reading<U>) -> Reading<(T, U)> {
        match (self, other) {
            (
                Self::Known { value, at, source },
                Reading::Known { value: second, at: second_at, .. },
            ) => Reading::Known { value: (value, second), at: at.min(second_at), source },
            (Self::Unknown(why), _) | (_, Reading::Unknown(why)) => Reading::Unknown(why),
        }
    }

    /// Converts the value and keeps the time and the source.
    pub fn map<U>(self, f: impl FnOnce(T) -> U) -> Reading<U> {
        match self {
            Self::Known { value, at, source } => Reading::Known { value: f(value), at, source },
            Self::Unknown(why) => Reading::Unknown(why),
        }
    }

    pub fn as_ref(&self) -> Reading<&T> {
        match self {
            Self::Known { value, at, source } => Reading::Known { value, at: *at, source: *source },
            Self::Unknown(why) => Reading::Unknown(why.clone()),
        }
    }
}

impl<T: fmt::Display> fmt::Display for Reading<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Known { value, .. } => value.fmt(f),
            Self::Unknown(_) => f.pad("unknown"),
        }
    }
}
