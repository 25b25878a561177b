//! The words for a [`Change`], its [`Outcome`] and a [`KnownPeak`].

use std::fmt;

use super::counted;
use crate::{Amount, Change, KnownPeak, Method, Outcome};

impl Method {
    /// The name in messages. The `Display` form is the value in JSON.
    pub fn label(self) -> &'static str {
        match self {
            Self::Vcpus => "vcpus",
            Self::Cpulimit | Self::ContainerCpuLimit => "cpulimit",
            Self::Balloon => "balloon",
            Self::Dimm => "DIMMs",
            Self::VirtioMem => "virtio-mem",
            Self::Limit => "memory limit",
            Self::Cores => "cores",
        }
    }
}

impl fmt::Display for Change {
    /// `vCPUs 1 → 4`, `cpulimit 0.5 → 2 cores`, `balloon 4 GiB → 6.5 GiB`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.method, self.from, self.to) {
            (Method::Vcpus, Amount::Cpu(from), Amount::Cpu(to)) => {
                write!(f, "vCPUs {from} → {to}")
            }
            (Method::Cpulimit | Method::ContainerCpuLimit, Amount::Cpu(from), Amount::Cpu(to)) => {
                write!(f, "cpulimit {from} → {}", counted(to, "core"))
            }
            (Method::Dimm | Method::VirtioMem | Method::Limit, from, to) => {
                write!(f, "memory {from} → {to}")
            }
            (Method::Cores, Amount::Cpu(from), Amount::Cpu(to)) => write!(f, "cores {from} → {to}"),
            (method, from, to) => write!(f, "{method} {from} → {to}"),
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Applied => f.write_str("applied"),
            Self::Partial(why)
            | Self::Pending(why)
            | Self::Refused(why)
            | Self::Undone(why)
            | Self::Skipped(why)
            | Self::Unknown(why) => {
                write!(f, "{}: {why}", self.word())
            }
        }
    }
}

impl fmt::Display for KnownPeak {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { at, days, needs, .. } = self;
        write!(f, "{needs} from about {at}, {days}")
    }
}
