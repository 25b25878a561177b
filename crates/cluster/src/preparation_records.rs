//! Reads and writes the records of `prepare` and `rightsize`. Their meaning is in the crate `preparation`.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::edits::Edit;
use crate::facts::{FactsError, VmFacts};
use crate::files::{FilesError, SharedFiles, VMS, check_format};
use crate::migration::decode_record;
use crate::owned_config::OwnedConfig;
use vm_autoscale_model::{
    BeforePrepare, ConfiguredOptions, DecodeError, Format, GuestKind, NodeName, Stored, VmId,
};
use vm_autoscale_options::VmConfig;
use vm_autoscale_options::config_file::ConfigLines;
use vm_autoscale_preparation::Record;

/// The directory of the records.
pub(crate) const PREPARED: &str = "vm-autoscale/prepared";

/// The time after which a record is read again, although the options of its VM are the same.
const READ_EVERY: Duration = Duration::from_secs(600);

pub(crate) fn record_path(vm: VmId) -> String {
    format!("{PREPARED}/{vm}.json")
}

/// The record of `vm`; an empty one if there is none.
pub(crate) fn read_record(files: &impl SharedFiles, vm: VmId) -> Result<Record, FilesError> {
    let path = record_path(vm);
    let Some(text) = files.read(&path)? else {
        return Ok(Record::default());
    };
    decode_record(files, vm, &text)?.map_err(|why| {
        let remedy = match why {
            DecodeError::Damaged(_) => "; delete that file, and the agent reads the preparation from the VM's notes and args",
            DecodeError::Unknown(_) => "",
        };
        FilesError::Failed(format!("/etc/pve/{path} cannot be used: {why}{remedy}"))
    })
}

/// One sentence for each guest whose record or shared data are damaged, with the way out.
pub fn damaged_records(files: &impl SharedFiles) -> Vec<(VmId, String)> {
    let vms = files.guests(PREPARED).unwrap_or_default().into_iter();
    let is_known = |vm: &VmId| check_format(files, &record_path(*vm), Format::Preparation).is_ok();
    let damage = |vm| Some((vm, read_record(files, vm).err()?.to_string()));
    let damaged_facts = |vm| match VmFacts::read(files, vm) {
        Err(damage @ FactsError::Damaged { .. }) => Some((vm, damage.to_string())),
        _ => None,
    };
    let with_facts = files.guests(VMS).unwrap_or_default().into_iter();
    let records = vms.filter(is_known).filter_map(damage);
    records.chain(with_facts.filter_map(damaged_facts)).collect()
}

pub(crate) fn write_record(
    files: &impl SharedFiles,
    vm: VmId,
    record: &Record,
) -> Result<(), FilesError> {
    files.replace(&record_path(vm), &record.encode()?)
}

/// Removes the record of `vm`, unless it has an unknown format.
pub(crate) fn remove_record(files: &impl SharedFiles, vm: VmId) -> Result<(), FilesError> {
    let path = record_path(vm);
    if files.read(&path)?.is_some() && check_format(files, &path, Format::Preparation).is_ok() {
        files.remove(&path)?;
    }
    Ok(())
}

/// Whether `edit` only shows that a value from `prepare`, `rightsize`, an undo or a repair became active. That is not a
/// manual edit.
pub(crate) fn is_prepared(files: &impl SharedFiles, vm: VmId, edit: &Edit) -> bool {
    read_record(files, vm).is_ok_and(|record| record.explains(edit.option, edit.from, edit.to))
}

/// Records that a command which sets `options` is about to overwrite pending values of this program. Returns their names, so that
/// they are not mistaken for the admin's pending values. `text` is the file of `config`.
pub(crate) fn overwrite_pending(
    files: &impl SharedFiles,
    vm: VmId,
    (config, text): (&VmConfig, &str),
    options: &[(&str, String)],
) -> Result<Vec<String>, FilesError> {
    let mut names = Vec::new();
    for (name, value) in options {
        if *name == "delete" {
            names.extend(value.split(','));
        } else {
            names.push(name);
        }
    }
    if !names.iter().any(|name| config.is_pending(name)) {
        return Ok(Vec::new());
    }
    // A record that cannot be used must not stop a change.
    let mut record = read_record(files, vm).unwrap_or_default();
    let marked = record.mark_overwritten(&ConfigLines::new(text), &names);
    if !marked.is_empty() {
        write_record(files, vm, &record)?;
    }
    Ok(marked)
}

fn may_be_prepared(options: &ConfiguredOptions) -> bool {
    let has_holder =
        options.shares == Some(0) || options.cpulimit.is_some() || options.vcpus.is_some();
    options.kind == GuestKind::Qemu && has_holder
}

/// What `prepare` has replaced in the VMs of this node, as last read.
#[derive(Debug, Clone, Default)]
pub(crate) struct Preparations(BTreeMap<VmId, Known>);

#[derive(Debug, Clone, Copy)]
struct Known {
    options: ConfiguredOptions,
    read: Duration,
    before: BeforePrepare,
}

impl Preparations {
    /// Reads the records of those `guests` whose configured options have changed, and forgets all other VMs. The options are
    /// `None` while the agent sets them.
    pub(crate) fn refresh(
        &mut self,
        files: &impl SharedFiles,
        node: &NodeName,
        guests: impl Iterator<Item = (VmId, Option<ConfiguredOptions>)>,
        at: Duration,
    ) -> BTreeMap<VmId, BeforePrepare> {
        let earlier = std::mem::take(&mut self.0);
        for (vm, options) in
            guests.filter(|(_, options)| options.as_ref().is_none_or(may_be_prepared))
        {
            let last = earlier.get(&vm).copied();
            let is_current = last.is_some_and(|last| {
                Some(last.options) == options && at.saturating_sub(last.read) < READ_EVERY
            });
            let read = || {
                let guest = OwnedConfig::read(files, node, vm).ok()?;
                let options = options.unwrap_or(guest.configured);
                let before = guest.preparation(files).ok()?.before_prepare(&options);
                Some(Known { options, read: at, before })
            };
            // `doctor` reports a record that cannot be read.
            let known = if is_current { last } else { read().or(last) };
            self.0.extend(known.map(|known| (vm, known)));
        }
        self.0.iter().map(|(vm, known)| (*vm, known.before)).collect()
    }
}
