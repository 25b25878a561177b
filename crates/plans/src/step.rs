//! The steps of a plan. Those that only write to /etc/pve are carried out here, on any [`SharedFiles`].

use vm_autoscale_cluster::restore::SetCommand;
use vm_autoscale_cluster::{Denied, OwnedConfig, SharedFiles};
use vm_autoscale_model::{Actor, Mib, OutcomeCause, ReleaseWarning, Setting, Undone};
use vm_autoscale_preparation::{Change, Circumstances, Repair};

/// One action on a guest.
#[derive(Debug, Clone)]
pub enum Step {
    /// Revert the pending values that an interrupted change has left, write down the CPU sizes that it has reached, and switch QEMU's
    /// polling of the statistics on.
    FinishInterrupted,
    /// Plug the DIMMs that the agent has unplugged. If `qm` fails, that is only a warning.
    PlugDimms(SetCommand),
    /// Run these commands, which restore configured values. A value that Proxmox VE refuses is only a warning.
    Restore(Vec<SetCommand>),
    /// Give the running VM this many vCPUs through QEMU's monitor. If the guest keeps more, that is only a warning.
    RestoreVcpus(u32),
    /// Give the running VM at least this memory through QEMU's monitor.
    RaiseBalloon(Mib),
    /// Give the running VM at most this memory through QEMU's monitor.
    LowerBalloon(Mib),
    /// Warn about those of these options that are still pending after a few seconds.
    CheckPending(Vec<String>),
    /// Warn if QEMU has less memory than the configuration.
    CheckDimms,
    /// Run this command, which removes the tags that opt the guest in.
    RemoveTags(SetCommand),
    /// Keep the guest released although `select.vms` has it.
    MarkReleased,
    /// Remove the agent's line in the notes, the shared data, and the hints and limits that this user may remove.
    Forget(Actor),
    /// Give a container these configured values in one call of `pct set`, unless its file has changed.
    Configure(Vec<Setting>),
    /// Apply these values, which an earlier step has made pending, to the running VM (API2/Qemu.pm: update_vm_api).
    ApplyPending(Vec<Setting>),
    /// Give a container this configured memory. A smaller limit is approached in small steps.
    ResizeContainer(Mib),
    /// Write the configured sizes to the line in the notes.
    UpdateNotes,
    /// Change the shared data.
    Record(RecordChange),
    /// Change the file of a VM, under the VM's lock.
    Edit(FileEdit),
    /// Try the step. If it fails, log the text with the error, and go on.
    Optional(Box<Step>, &'static str),
}

/// What a step adds to the answer of its command.
#[derive(Debug, Clone, Default)]
pub struct StepResult {
    /// The command lines that have restored a value.
    pub commands: Vec<String>,
    /// The values that are not restored.
    pub warnings: Vec<ReleaseWarning>,
    pub repairs: Vec<Repair>,
    /// The options of an undone preparation.
    pub undone: Option<Undone>,
}

/// A change of the record of a container, whose options `pct` sets.
#[derive(Debug, Clone)]
pub enum RecordChange {
    /// The container is about to get a new size.
    Begin(Box<Change>),
    /// The container has its new size.
    End(Box<Change>),
}

impl RecordChange {
    /// Makes the change, which was `planned` for this guest.
    pub fn apply(&self, files: &impl SharedFiles, planned: &OwnedConfig) -> Result<(), Denied> {
        match self {
            Self::Begin(change) => planned.begin_change(files, change),
            Self::End(change) => planned.end_change(files, change),
        }
    }
}

/// A change of a VM's file that `qm set` cannot make, because it would apply the values to the running VM at once, or
/// copy `args` to the journal and the cluster log.
#[derive(Debug, Clone)]
pub enum FileEdit {
    /// Write the options of a preparation or of a new size.
    Write {
        /// The options.
        change: Box<Change>,
        /// The setting `record_in_notes`.
        in_notes: bool,
    },
    /// See [`OwnedConfig::repair`].
    Repair {
        /// Whether the VM runs is found out under its lock.
        circumstances: Circumstances,
        /// The setting `record_in_notes`.
        in_notes: bool,
    },
    /// See [`OwnedConfig::withhold`].
    Withhold,
    /// See [`OwnedConfig::inherit_limits`].
    InheritLimits,
    /// Write the values from before `prepare`.
    UndoPreparation,
    /// See [`OwnedConfig::restore_balloon`].
    RestoreBalloon,
    /// See [`OwnedConfig::remove_spent_line`].
    RemoveSpentLine,
}

impl FileEdit {
    /// Edits the file of a VM that was `planned` for, and that is `present` now. A VM that `runs` gets pending values. The
    /// caller has held the VM's lock since it read `present`.
    pub fn apply(
        &self,
        files: &impl SharedFiles,
        planned: &OwnedConfig,
        present: &OwnedConfig,
        runs: bool,
    ) -> Result<StepResult, Denied> {
        let mut result = StepResult::default();
        match self {
            Self::Write { .. }
                if (&present.text, present.configured) != (&planned.text, planned.configured) =>
            {
                return Err(Denied::State(OutcomeCause::Outdated));
            }
            Self::Write { change, in_notes } => present.write(files, change, runs, *in_notes)?,
            Self::Repair { circumstances, in_notes } => {
                result.repairs =
                    present.repair(files, Circumstances { runs, ..*circumstances }, *in_notes)?;
            }
            Self::Withhold => present.withhold(files)?,
            Self::InheritLimits => present.inherit_limits(files)?,
            Self::UndoPreparation => {
                let (change, undone) = present.preparation(files)?.undo();
                if undone != Undone::default() {
                    present.write(files, &change, runs, false)?;
                }
                result.undone = Some(undone);
            }
            Self::RestoreBalloon => drop(present.restore_balloon(files, present.at)?),
            Self::RemoveSpentLine => present.remove_spent_line(files)?,
        }
        Ok(result)
    }
}
