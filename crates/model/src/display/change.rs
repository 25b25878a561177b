//! The sentences of a [`Change`], its [`Outcome`], and both together as [`ChangeResult`]; and of a [`KnownPeak`].

use std::fmt;

use super::{counted, span};
use crate::{Amount, Change, ChangeResult, KnownPeak, Method, Outcome, Reason};

impl fmt::Display for ChangeResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}; ", self.change, self.change.why())?;
        match &self.outcome {
            Outcome::Applied => write!(f, "applied in {}", span(self.took)),
            outcome => {
                write!(f, "{outcome}")?;
                match self.now.value() {
                    Some(now) => write!(f, " (now {now})"),
                    None => f.write_str(" (the value now is unknown)"),
                }
            }
        }
    }
}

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

impl Change {
    /// The reason as the rest of the sentence "vCPUs 1 → 4: …".
    pub fn why(&self) -> String {
        let kind = self.method.guest();
        let reason = match &self.reason {
            Reason::NotAutomatic { why, .. } => why.as_ref(),
            reason => reason,
        };
        match reason {
            // The measured usage includes the threads of QEMU, which are no part of the allocation.
            Reason::Saturated { usage } if usage.value() > self.from.value() => {
                Reason::Saturated { usage: self.from }.sentence(kind, None)
            }
            Reason::ReclaimedForNode { enough, cause } if self.to.value() < enough.value() => {
                let cause =
                    cause.as_ref().map_or("the node needs it".to_owned(), ToString::to_string);
                format!("needs {enough} with its headroom, and gets less because {cause}")
            }
            reason => reason.sentence(kind, None),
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
