//! The warning about a guest that has lacked memory or lost a program.

use vm_autoscale_model::{GuestKind, Mib, Moment, NodeObstacle, Remedy, VmId, counted};

/// One episode in which a guest had too little memory.
#[derive(Debug, Clone, PartialEq)]
pub struct Shortage {
    pub at: Moment,
    /// The highest need that the agent has read, and the size of the guest.
    pub need: Mib,
    pub had: Mib,
    pub cause: ShortageCause,
    pub loss: Loss,
}

/// What kept the memory from the guest.
#[derive(Debug, Clone, PartialEq)]
pub enum ShortageCause {
    /// The node had no more.
    Node(NodeObstacle),
    /// The agent took growth back for other guests.
    TakenBack,
    Migration,
    Pause,
    /// A limit or a state of the guest, with the step that removes it.
    Guest {
        why: String,
        step: String,
    },
    /// Nothing: the agent saw the rise too late.
    Speed,
    /// The guest had much memory left at the last reading.
    Unseen,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    NoneSeen,
    /// The usage has dropped as it does after a kill.
    Inferred,
    Counted(u64),
}

impl Shortage {
    /// The warning, which continues the name of the guest `vm`. Users of that guest read it, so it names no other.
    pub fn sentence(&self, kind: GuestKind, vm: VmId) -> String {
        let Self { at, need, had, .. } = self;
        let guest = kind.noun();
        let loss = match self.loss {
            Loss::NoneSeen => {
                format!("the {guest} was short of memory at {at}, but no program was seen to die")
            }
            Loss::Inferred => format!("the {guest}'s kernel has probably killed a program at {at}"),
            Loss::Counted(count) => {
                format!("the {guest}'s kernel killed {} at {at}", counted(count, "program"))
            }
        };
        let enough = Mib::gib((self.need.max(self.had).0 * 5 / 4).div_ceil(1024));
        let in_advance =
            format!("give it a larger size, or `memory: {{min: {}GiB}}`", enough.0 / 1024);
        let (why, step) = match &self.cause {
            ShortageCause::Node(obstacle) if obstacle.auto_ballooned.is_some() => (
                "Proxmox VE would have shrunk another VM on a fuller node".to_owned(),
                format!("take the step that `vm-autoscale doctor {vm}` names for that VM"),
            ),
            ShortageCause::Node(obstacle) => {
                ("the node had no more to spare".to_owned(), obstacle.remedy().step(kind, vm))
            }
            ShortageCause::TakenBack => (
                "other guests needed their configured memory".to_owned(),
                format!("migrate a guest, or {in_advance}"),
            ),
            ShortageCause::Migration => (
                "it cannot grow while it migrates".to_owned(),
                "migrate it when no large job is due".to_owned(),
            ),
            ShortageCause::Pause => (
                "the agent was paused".to_owned(),
                Remedy::Resume { cluster: false }.step(kind, vm),
            ),
            ShortageCause::Guest { why, step } => (why.clone(), step.clone()),
            ShortageCause::Speed => {
                ("its need rose faster than it could grow".to_owned(), in_advance)
            }
            ShortageCause::Unseen => (
                "a limit inside it was reached, or its need rose between two readings".to_owned(),
                format!("check the limits that `dmesg` names, or {in_advance}"),
            ),
        };
        format!(
            "{loss}. It needed at least {need} and had {had}: {why}. To prevent a repeat: {step}"
        )
    }
}
