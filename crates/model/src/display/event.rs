//! The words for the guest of an event and for a problem.

use std::fmt;

use crate::failover::FailoverRisk;
use crate::{Problem, ProblemEnd, VmRef};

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
