//! The record of what `prepare` and `rightsize` changed in a guest, `/etc/pve/vm-autoscale/prepared/<vmid>.json`.
//!
//! The record is written before the guest changes, so a command that is killed can be repeated or undone. It outlasts a
//! release and an undo, because a snapshot can bring earlier values back. It never holds `args`, which can hold secrets.
//!
//! Other tools change a guest without telling us. So the record stores values, and each state follows from comparing them
//! with the guest's configuration. There are three independent sets of states.
//!
//! **The preparation**, one for the guest:
//!
//! | state | recognised by | event | next state |
//! |---|---|---|---|
//! | plain | no `options` | `prepare` | prepared |
//! | prepared | `options`, and not `is_undone` | `prepare`, `rightsize` | prepared, with further `staged` values |
//! | | | the agent follows an edit of the size | prepared, with the new size in `before` and `sizes` |
//! | | | the agent takes the ceiling back | prepared, with the memory options at `before` |
//! | | | `prepare --undo` | undone |
//! | undone | `is_undone`; it counts as plain | `prepare` | prepared, with new `options` |
//! | | | a rollback brings back all `staged` values | prepared |
//!
//! **The size**, one for each resource:
//!
//! | state | recognised by | event | next state |
//! |---|---|---|---|
//! | original | no entry in `resized`, or one with `is_undo` | `rightsize` | planned |
//! | planned | `planned`, whose values the guest does not have | the guest gets these values | resized, or original after an undo |
//! | | | the command is killed before that | the state from before; the next command drops `planned` |
//! | resized | an entry whose `after` the guest has | `rightsize`, `rightsize --undo` | planned |
//! | | | a rollback, or another tool sets a size | replaced |
//! | replaced | an entry whose `after` the guest does not have; the undo leaves the size alone | `rightsize` | planned |
//!
//! **A value that was written without `qm`**, one for each option:
//!
//! | state | recognised by | event | next state |
//! |---|---|---|---|
//! | pending | an entry in `written` whose `to` is pending | a power cycle | active |
//! | | | the agent's `qm set` replaces it | overwritten |
//! | overwritten | `is_overwritten` | a [`Repair`](super::Repair) writes it again | pending |
//! | active | the guest has `to`; the change is not a manual edit | | |
//!
//! A record with the identity of another guest counts as empty. A copy of a prepared VM [inherits](super::origin) its preparation.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::percentage_base::Sizes;
use crate::files::{FilesError, SharedFiles, check_format};
use vm_autoscale_model::{Amount, Format, LastBoot, Method, Moment, Resource, Stored, VmId};

/// The directory of the records.
pub(crate) const PREPARED: &str = "vm-autoscale/prepared";

/// New values of options; `None` deletes an option.
pub(super) type Values = BTreeMap<String, Option<String>>;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Record {
    /// Distinguishes the VM from a later one with the same VMID.
    pub(super) uuid: Option<String>,
    pub(super) uid: Option<String>,
    /// The creation time of the VM, which its clones have too.
    #[serde(default)]
    pub(super) created: Option<u64>,
    #[serde(flatten)]
    pub(super) changes: Changes,
    /// The changes that replace `changes` as soon as the guest has these values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) planned: Option<(Values, Changes)>,
    /// The last value of each option that `rightsize`, an undo or a repair has written to the configuration file.
    #[serde(default)]
    pub(super) written: BTreeMap<String, Written>,
    /// The limits of the last finished preparation. They outlast an undo.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) ranges: BTreeMap<Resource, PreparedRange>,
}

/// The limits for which a resource was prepared. With `prepare: true`, the agent does not prepare for the same ones again.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PreparedRange {
    /// The minimum, if one was set.
    pub min: Option<Amount>,
    /// The maximum, if one was set.
    pub max: Option<Amount>,
    /// The method that the preparation was for.
    pub method: Method,
    /// Whether an obstacle, such as a silent balloon driver, prevented all growth.
    pub was_blocked: bool,
    /// If the ceiling had to be lowered: the VMs whose boots were not measured then. A measurement can make room for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lowered: Option<BTreeMap<VmId, LastBoot>>,
}

/// The changes that `--undo` reverts.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Changes {
    /// The options that `prepare` has set.
    pub(super) options: BTreeMap<String, PreparedOption>,
    /// Whether `prepare` added `deflate-on-oom` to `args`.
    pub(super) deflate_on_oom: bool,
    /// Whether the guest agent brings plugged vCPUs online with `guest_agent: auto`. False in a record from before 0.5.0.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) onlines_vcpus: bool,
    /// The sizes before the first `prepare`, and the most that the last one allows. `None` in a record of 0.2.0.
    #[serde(default)]
    pub(super) sizes: Option<(Sizes, Sizes)>,
    /// The `sizes` before the last edits that the agent has followed, oldest first. A rollback can bring them back.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) earlier_sizes: Vec<(Sizes, Sizes)>,
    /// The values with which a copy was found. The agent can have set them in the source, so they are no edits.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) copied: Values,
    /// Whether the agent has followed an edit, or has taken the ceiling back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) was_corrected: bool,
    /// Whether `prepare --undo` has reverted the fields above.
    #[serde(default)]
    pub(super) is_undone: bool,
    /// The last `rightsize` of each resource, or its undo.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) resized: BTreeMap<Resource, SizeChange>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct PreparedOption {
    /// The value without `prepare`; `None` if the option was not set.
    pub(super) before: Option<String>,
    /// The values of each `prepare` since then. The last one can have failed.
    #[serde(rename = "staged")]
    pub(super) pending: BTreeSet<String>,
}

impl PreparedOption {
    pub(super) fn was_pending(&self, value: Option<&str>) -> bool {
        value.is_some_and(|value| self.pending.contains(value))
    }
}

/// One change by `rightsize` or its undo.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct SizeChange {
    pub(super) at: Moment,
    pub(super) from: Amount,
    pub(super) to: Amount,
    pub(super) before: Layers,
    pub(super) after: Layers,
    /// Whether this is an undo. It is kept only to recognise a rollback.
    pub(super) is_undo: bool,
}

/// The configured values of one resource: the `actual` ones, and the `plain` ones that the guest would have without `prepare`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Layers {
    pub(super) actual: Values,
    pub(super) plain: Values,
}

/// A value that was written without `qm`. `None` means that the option is not set.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Written {
    /// The active value at that time.
    pub(super) from: Option<String>,
    pub(super) to: Option<String>,
    /// Whether `to` was pending, and a command of the agent has replaced it.
    pub(super) is_overwritten: bool,
}

impl Stored for Record {
    const FORMAT: Format = Format::Preparation;
}

pub(super) fn path(vm: VmId) -> String {
    format!("{PREPARED}/{vm}.json")
}

impl Record {
    pub(super) fn read(files: &impl SharedFiles, vm: VmId) -> Result<Self, FilesError> {
        let path = path(vm);
        let record = files.read(&path)?.map_or(Ok(Self::default()), Self::decode);
        record.map_err(|why| FilesError::Failed(format!("/etc/pve/{path} cannot be used: {why}")))
    }

    pub(super) fn write(&self, files: &impl SharedFiles, vm: VmId) -> Result<(), FilesError> {
        files.replace(&path(vm), &self.encode()?)
    }

    /// Whether `rightsize`, an undo or a correction may have added values to `written`. Otherwise they all come from repairs.
    pub(super) fn has_values_of_commands(&self) -> bool {
        self.changes.is_undone
            || self.changes.was_corrected
            || !self.changes.resized.is_empty()
            || self.planned.is_some()
    }

    /// The last change of `resource`, unless it is undone.
    pub(super) fn size_change(&self, resource: Resource) -> Option<&SizeChange> {
        let change = self.changes.resized.get(&resource)?;
        (!change.is_undo).then_some(change)
    }
}

/// Removes the record of `vm`, unless it has an unknown format.
pub(crate) fn remove_record(files: &impl SharedFiles, vm: VmId) -> Result<(), FilesError> {
    if files.read(&path(vm))?.is_some()
        && check_format(files, &path(vm), Format::Preparation).is_ok()
    {
        files.remove(&path(vm))?;
    }
    Ok(())
}
