//! The steps of a plan. Those that only write to /etc/pve are carried out here, on any [`SharedFiles`].

use std::collections::BTreeMap;

use vm_autoscale_cluster::restore::SetCommand;
use vm_autoscale_cluster::{Denied, OwnedConfig, PreparedRange, Repair, ResizePlan, SharedFiles};
use vm_autoscale_model::{Actor, Mib, OutcomeCause, ReleaseWarning, Resource, Setting, Undone};

/// One action on a guest.
#[derive(Debug, Clone)]
pub enum Step {
    /// Revert the pending values that an interrupted change has left, and write down the CPU sizes that it has reached.
    FinishInterrupted,
    /// Plug the DIMMs that the agent has unplugged. If `qm` fails, that is only a warning.
    PlugDimms(SetCommand),
    /// Run these commands, which restore configured values. A value that Proxmox VE refuses is only a warning.
    Restore(Vec<SetCommand>),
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
    /// Give the guest these configured values in one call of `qm set` or `pct set`, unless its file has changed.
    Configure(Vec<Setting>),
    /// Apply these values, which an earlier step has made pending, to the running VM (API2/Qemu.pm: update_vm_api).
    ApplyPending(Vec<Setting>),
    /// Give a container this configured memory. A smaller limit is approached in small steps.
    ResizeContainer(Mib),
    /// Write the configured sizes to the line in the notes.
    UpdateNotes,
    /// Correct the values of the agent that no longer fit the next start; see [`OwnedConfig::next_start`].
    Repair {
        /// Whether the guest may not bring its DIMMs online at boot.
        doubts_dimms: bool,
    },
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
    /// The repairs that were made.
    pub repairs: Vec<Repair>,
    /// The options of an undone preparation.
    pub undone: Option<Undone>,
}

/// A change of the shared data of a guest.
#[derive(Debug, Clone)]
pub enum RecordChange {
    /// `prepare` is about to make these settings.
    BeginPreparation {
        /// The settings.
        settings: Vec<Setting>,
        /// Whether it also adds `deflate-on-oom`.
        deflates: bool,
    },
    /// The VM is prepared for these limits.
    EndPreparation(BTreeMap<Resource, PreparedRange>),
    /// These are the new configured values of the options that the agent has set.
    SetBaseline(Vec<Setting>),
    /// A container is about to get a new size.
    BeginResize(Box<ResizePlan>),
    /// A container has its new size.
    EndResize(Box<ResizePlan>),
}

impl RecordChange {
    /// Makes the change, which was `planned` for this guest.
    ///
    /// # Errors
    /// The files cannot be read or written.
    pub fn apply(&self, files: &impl SharedFiles, planned: &OwnedConfig) -> Result<(), Denied> {
        match self {
            Self::BeginPreparation { settings, deflates } => {
                Ok(planned.record_intent(files, settings, *deflates)?)
            }
            Self::EndPreparation(ranges) => Ok(planned.record_ranges(files, ranges)?),
            Self::SetBaseline(settings) => {
                let values = (settings.iter())
                    .map(|setting| (setting.option.as_str(), Some(setting.value.as_str())));
                planned.set_baseline(files, values)
            }
            Self::BeginResize(plan) => planned.begin_resize(files, plan),
            Self::EndResize(plan) => planned.end_resize(files, plan),
        }
    }
}

/// A change of a VM's file that `qm set` cannot make, because it would apply the values to the running VM at once, or
/// copy `args` to the journal and the cluster log.
#[derive(Debug, Clone)]
pub enum FileEdit {
    /// Add `deflate-on-oom` to `args`.
    AddDeflation,
    /// Write values for the next start.
    SetAtNextStart(Vec<Setting>),
    /// Write the values from before `prepare`.
    UndoPreparation,
    /// See [`OwnedConfig::undo_ceiling`].
    UndoCeiling,
    /// See [`OwnedConfig::restore_balloon`].
    RestoreBalloon,
    /// Write a new size.
    Resize(Box<ResizePlan>),
    /// See [`OwnedConfig::remove_spent_line`].
    RemoveSpentLine,
    /// See [`OwnedConfig::update_sentence`].
    AddSentence,
}

impl FileEdit {
    /// Edits the file of a VM that was `planned` for, and that is `present` now. A VM that `runs` gets pending values. The
    /// caller has held the VM's lock since it read `present`.
    ///
    /// # Errors
    /// The VM has changed since a size was planned, it would not start, or the files cannot be written.
    pub fn apply(
        &self,
        files: &impl SharedFiles,
        planned: &OwnedConfig,
        present: &OwnedConfig,
        runs: bool,
    ) -> Result<StepResult, Denied> {
        let mut result = StepResult::default();
        match self {
            Self::AddDeflation => present.add_deflation(files, runs)?,
            Self::SetAtNextStart(settings) => present.set_at_next_start(files, settings, runs)?,
            Self::UndoPreparation => result.undone = Some(present.undo(files, runs)?),
            Self::UndoCeiling => present.undo_ceiling(files, runs)?,
            Self::Resize(_)
                if (&present.text, present.configured) != (&planned.text, planned.configured) =>
            {
                return Err(Denied::State(OutcomeCause::Outdated));
            }
            Self::Resize(plan) => present.resize(files, plan, runs)?,
            Self::RestoreBalloon => present.restore_balloon(files, present.at)?,
            Self::RemoveSpentLine => present.remove_spent_line(files)?,
            Self::AddSentence => present.update_sentence(files, true)?,
        }
        if matches!(
            self,
            Self::UndoPreparation | Self::UndoCeiling | Self::Resize(_)
        ) {
            present.update_sentence(files, false)?;
        }
        Ok(result)
    }
}
