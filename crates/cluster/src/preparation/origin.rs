//! Finds the record that explains the prepared options of a VM: its own, or that of the template or VM from which it was cloned.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{OwnedConfig, PREPARED, Record};
use crate::files::{FilesError, SharedFiles};
use vm_autoscale_model::{BeforePrepare, ConfiguredOptions, GuestKind, NodeName, SizeOption, VmId};
use vm_autoscale_pve::VmConfig;

/// The time after which a record is read again, although the options of its VM are the same.
const READ_EVERY: Duration = Duration::from_secs(600);

impl Record {
    /// Whether `prepare` has set `option` to its value in `options`.
    fn has_set(&self, option: SizeOption, options: &ConfiguredOptions) -> bool {
        let value = option.text(options.get(option));
        let prepared = self.changes.options.get(option.name());
        prepared.is_some_and(|prepared| prepared.was_pending(value.as_deref()))
    }

    fn before_prepare(&self, options: &ConfiguredOptions) -> BeforePrepare {
        let earlier = |option: SizeOption| {
            let value = match self.changes.options.get(option.name()) {
                Some(prepared) => prepared.before.clone(),
                None => option.text(options.get(option)),
            };
            Some(format!("{}: {}\n", option.name(), value?))
        };
        let mut before = BeforePrepare::default();
        if options.shares == Some(0) && self.has_set(SizeOption::Balloon, options) {
            let lines = [SizeOption::Memory, SizeOption::Balloon, SizeOption::Shares].map(earlier);
            let config = VmConfig::parse(&String::from_iter(lines.into_iter().flatten()));
            before.memory = Some((config.memory, config.balloon, config.shares));
        }
        if self.has_set(SizeOption::Cpulimit, options) {
            before.vcpus = options.cpulimit.map(|limit| limit.ceil());
        }
        before
    }
}

impl OwnedConfig {
    /// The records of the VMs from which this one may have been cloned. Records that cannot be read do not count.
    pub(super) fn records_of_relatives(&self, files: &impl SharedFiles) -> Vec<Record> {
        let Some(created) = self.config.created else {
            return Vec::new();
        };
        let others = files.guests(PREPARED).unwrap_or_default().into_iter();
        others
            .filter(|vm| *vm != self.vm)
            .filter_map(|vm| Record::read(files, vm).ok())
            .filter(|record| record.created == Some(created))
            .collect()
    }

    /// What `prepare` has replaced with `options`, which are the configured ones of this VM now or at its next start.
    pub(super) fn before_prepare(
        &self,
        files: &impl SharedFiles,
        options: &ConfiguredOptions,
    ) -> Result<BeforePrepare, FilesError> {
        if !may_be_prepared(options) {
            return Ok(BeforePrepare::default());
        }
        let explains = |before: &BeforePrepare| *before != BeforePrepare::default();
        let own = self.record(files)?.before_prepare(options);
        if explains(&own) {
            return Ok(own);
        }
        let relatives = self.records_of_relatives(files);
        let sources = relatives
            .iter()
            .filter(|record| self.has_options_of(record));
        let mut inherited = sources.map(|record| record.before_prepare(options));
        Ok(inherited.find(explains).unwrap_or_default())
    }

    /// Whether the VM has the ceilings that the preparation in `record` has set.
    fn has_options_of(&self, record: &Record) -> bool {
        ["cores", "memory", "hotplug"]
            .iter()
            .any(|name| self.has_pending(record, name))
    }

    /// Whether a preparation has announced that the guest agent brings vCPUs online, and was not undone.
    pub fn is_prepared_to_online(&self, files: &impl SharedFiles) -> bool {
        let Ok(own) = self.preparation(files) else {
            return false;
        };
        let is_source =
            |record: &Record| record.changes.onlines_vcpus && self.has_options_of(record);
        own.changes.onlines_vcpus
            || own.changes.options.is_empty()
                && self.records_of_relatives(files).iter().any(is_source)
    }
}

fn may_be_prepared(options: &ConfiguredOptions) -> bool {
    options.kind == GuestKind::Qemu && (options.shares == Some(0) || options.cpulimit.is_some())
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
                let before = guest.before_prepare(files, &options).ok()?;
                Some(Known {
                    options,
                    read: at,
                    before,
                })
            };
            // `doctor` reports a record that cannot be read.
            let known = if is_current { last } else { read().or(last) };
            self.0.extend(known.map(|known| (vm, known)));
        }
        self.0
            .iter()
            .map(|(vm, known)| (*vm, known.before))
            .collect()
    }
}
