//! The words for the parts of an answer about failover.

use std::fmt::{self, Display};

use crate::VmId;
use crate::failover::{FailoverAnswer, FailoverObstacle, LocalResource, MoreGuests, Takeover};

impl FailoverAnswer {
    /// `yes`, `yes, with ballooning` or `no`.
    pub fn words(self) -> &'static str {
        match self {
            Self::Yes => "yes",
            Self::WithBallooning => "yes, with ballooning",
            Self::No => "no",
        }
    }
}

impl Display for FailoverObstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = |vm: &Option<VmId>| vm.map_or("a guest".to_owned(), |vm| format!("guest {vm}"));
        match self {
            Self::Quorum => f.write_str("the other nodes would have no quorum"),
            Self::Disarmed => f.write_str("HA is disarmed"),
            Self::NoNode { vmid } => write!(f, "no other node may take {}", named(vmid)),
            Self::TooFewCpus { vmid } => write!(f, "too few CPUs for {}", named(vmid)),
            Self::NotOnNode { vmid, resource, node } => {
                let resource = match resource {
                    LocalResource::Disk => "a disk",
                    LocalResource::Device => "a device",
                    LocalResource::Hookscript => "the hookscript",
                    LocalResource::CloudInitFile => "a cloud-init file",
                };
                write!(f, "{resource} of {} is not on {node}", named(vmid))
            }
            Self::Unchecked { vmid } => {
                write!(f, "{} needs files that cannot be checked", named(vmid))
            }
            Self::NoStatus { node } => write!(f, "{node} reports no status"),
            Self::StaysReduced { node } => write!(f, "no agent on {node} returns reclaimed memory"),
            Self::TooFast => f.write_str("guests boot faster than ballooning works"),
        }
    }
}

impl Display for MoreGuests {
    /// One sentence.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let each = self.each_mib;
        match self.count {
            0 => write!(f, "No further guest of {each} fits")?,
            1 => write!(f, "1 more guest of {each} fits")?,
            count => write!(f, "{count} more guests of {each} fit")?,
        }
        f.write_str(if self.at_safe_limit {
            " within the safe limit of overcommit."
        } else if self.keeps_failover_capacity {
            ", with memory kept free for a failover."
        } else if self.count == 0 {
            ", even if all guests get their recommended sizes."
        } else {
            " if all guests have their recommended sizes."
        })
    }
}

impl Takeover {
    /// The answer in words, or `unknown`.
    pub fn words(&self) -> &'static str {
        if self.unknown { "unknown" } else { self.answer.words() }
    }
}
