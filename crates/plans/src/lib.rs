//! The commands that change the configured settings of a guest, as pure functions from files and readings to steps.
//!
//! A command does no I/O. Its caller reads the [`Inputs`], asks for a [`Plan`], runs the plan's [`Step`]s, and repeats that
//! until a plan is the last one. Most commands have several plans, because a later step depends on what an earlier one
//! has achieved: a guest can refuse a DIMM, and Proxmox VE can leave a value pending. A preview is a command whose plans
//! have no steps.
//!
//! The daemon, `--offline` and the twin test differ only in how they read the inputs and run a step. No command computes
//! the node's free memory: each asks the [`MemoryAccount`](vm_autoscale_model::MemoryAccount) of the decision.

mod assessment;
mod automatic;
mod ceiling;
mod held_memory;
mod inputs;
mod inspection;
mod prepare;
mod reach;
mod release;
mod rightsize;
mod step;
#[cfg(test)]
mod tests;
mod writing;

use vm_autoscale_cluster::{Denied, FilesError, SharedFiles};
use vm_autoscale_model::Mib;

pub use assessment::{Assessment, Due};
pub use held_memory::{HELD_FOR_START, HeldMemory, memory_at_start};
pub use inputs::{CommandReadings, Inputs, Needed};
pub use inspection::{AUTO_BALLOONING, Inspection};
pub use prepare::{Prepare, PrepareOrder, UndoPrepare};
pub use release::{
    Release, dimms_missing, is_listed, may_online_vcpus, released_size, without_opt_in,
};
pub use rightsize::Rightsize;
pub use step::{FileEdit, RecordChange, Step, StepResult};

/// A command about one guest, and how far it has got.
pub trait GuestCommand: Clone {
    /// Plans the next steps, and adds to the answer of the command. After [`Refusal::Needs`] the command is unchanged.
    ///
    /// # Errors
    /// The command ends here, unless it only needs a further reading.
    fn plan(&mut self, inputs: &Inputs<'_, impl SharedFiles>) -> Result<Plan, Refusal>;

    /// Whether the next plan can commit memory. Otherwise the account of the last decision is new enough for it.
    fn commits_memory(&self) -> bool {
        true
    }

    /// Adds the `result` of a step to the answer.
    fn note(&mut self, _result: StepResult) {}
}

/// The next steps of a command. They belong to the guest's configuration in the [`Inputs`].
#[derive(Debug, Clone, Default)]
pub struct Plan {
    /// The steps in their order. The first one that fails ends the command.
    pub steps: Vec<Step>,
    /// The memory that the command gives to the running VM. The caller holds it in [`HeldMemory`] before any step runs.
    pub commits: Option<Mib>,
    /// Whether the command ends with these steps.
    pub is_last: bool,
}

impl Plan {
    fn of(steps: impl IntoIterator<Item = Step>) -> Self {
        Self { steps: steps.into_iter().collect(), ..Self::default() }
    }

    fn last(steps: impl IntoIterator<Item = Step>) -> Self {
        Self { is_last: true, ..Self::of(steps) }
    }
}

/// The reason why a command has no plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refusal {
    /// The caller must add this reading and ask again.
    Needs(Needed),
    /// A release must wait, and the agent scales its guest meanwhile.
    Waits(MemoryWait),
    /// The guest is on another node, or cannot be changed now.
    Conflict(String),
    /// /etc/pve does not answer.
    Unavailable(String),
    /// The command would change `args`, which Proxmox VE allows only to root (API2/Qemu.pm: check_vm_modify_config_perm).
    OnlyRoot,
    /// Any other reason, as a sentence.
    Failed(String),
}

/// The memory for which a release waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemoryWait {
    /// The node lacks this much for the configured size.
    NodeLacks(Mib),
    /// The guest cannot give up this much above its configured size yet. Only the agent keeps such a guest from harming its neighbours.
    Grown(Mib),
}

impl MemoryWait {
    /// The memory that the node lacks.
    pub fn lacks(self) -> Option<Mib> {
        match self {
            Self::NodeLacks(lacks) => Some(lacks),
            Self::Grown(_) => None,
        }
    }

    /// The growth that the guest keeps.
    pub fn growth(self) -> Option<Mib> {
        match self {
            Self::NodeLacks(_) => None,
            Self::Grown(growth) => Some(growth),
        }
    }

    /// The state of the release. Users of the guest read it, so it names no other guest.
    pub fn sentence(self) -> String {
        match self {
            Self::NodeLacks(lacks) => {
                format!("the node lacks {lacks} of memory for the configured size")
            }
            Self::Grown(growth) => format!("the guest still uses its growth of {growth}"),
        }
    }
}

impl From<String> for Refusal {
    fn from(why: String) -> Self {
        Self::Failed(why)
    }
}

impl From<FilesError> for Refusal {
    fn from(error: FilesError) -> Self {
        Self::Failed(error.to_string())
    }
}

impl From<Denied> for Refusal {
    fn from(error: Denied) -> Self {
        Self::Failed(error.to_string())
    }
}
