//! Finds the record that explains the prepared options of a VM: its own, or that of the template or VM of which it is a copy.
//!
//! A clone and a backup that is restored under another VMID have the options, but no record. They inherit that of their source, and
//! keep it as their own with their first change.

use std::collections::BTreeMap;
use std::time::Duration;

use super::edited::ceiling_and_size;
use super::{Changes, OwnedConfig, PREPARED, Record, Values};
use crate::files::{FilesError, SharedFiles};
use vm_autoscale_model::{
    BeforePrepare, ConfiguredOptions, GuestKind, NodeName, Resource, SizeOption, VmId,
};
use vm_autoscale_pve::VmConfig;
use vm_autoscale_pve::advice::resize as rules;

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
            // An edit that has stayed a ceiling is the value before a later `prepare`, but not the size.
            let is_size = config.configured_options().most_memory() == config.memory;
            let size = self
                .changes
                .sizes
                .filter(|_| is_size)
                .map(|(size, _)| size.memory);
            let memory = size.map_or(config.memory, |size| size.min(config.memory));
            before.memory = Some((memory, config.balloon, config.shares));
        }
        if self.has_set(SizeOption::Cpulimit, options) {
            before.vcpus = options.cpulimit.map(|limit| limit.ceil());
        }
        before
    }
}

impl OwnedConfig {
    /// Adds the preparation of the VM's source to `record`, for each resource that the VM has not been prepared for by itself.
    pub(super) fn inherit(&self, files: &impl SharedFiles, record: &mut Record) {
        let own = &mut record.changes;
        let next = self
            .config
            .next_as_configured(&self.configured)
            .configured_options();
        let is_unexplained = |resource: &Resource| {
            is_held(&next, *resource)
                && !rules::options(*resource)
                    .iter()
                    .any(|name| own.options.contains_key(*name))
        };
        let resources = Vec::from_iter(Resource::ALL.into_iter().filter(is_unexplained));
        if resources.is_empty() || own.is_undone {
            return;
        }
        let Some(source) = self.source.get_or_init(|| self.find_source(files)) else {
            return;
        };
        for resource in resources {
            let [top, holder, third] = rules::options(resource);
            let hotplug = (resource == Resource::Cpu && self.has_value_of(source, "hotplug"))
                .then_some("hotplug");
            let names = Vec::from_iter([top, holder, third].into_iter().chain(hotplug));
            if !names.iter().any(|name| self.has_value_of(source, name)) {
                continue;
            }
            for (name, option) in names
                .into_iter()
                .filter_map(|name| source.options.get_key_value(name))
            {
                own.options
                    .entry(name.clone())
                    .or_insert_with(|| option.clone());
            }
            if !self.has_value_of(source, holder) {
                own.copied
                    .insert(holder.to_owned(), self.configured_value(holder));
            }
            if let Some((size, ceiling)) = source.sizes {
                let sizes = own.sizes.get_or_insert((size, ceiling));
                sizes.0.set(resource, size.get(resource));
                sizes.1.set(resource, ceiling.get(resource));
            }
            own.earlier_sizes.clone_from(&source.earlier_sizes);
            self.use_size_at_copy(own, resource);
            match resource {
                Resource::Cpu => own.onlines_vcpus |= source.onlines_vcpus,
                Resource::Memory => own.deflate_on_oom |= source.deflate_on_oom,
            }
        }
    }

    /// The ceiling of `resource` at the next start, and the size at which the VM is held without the agent's values.
    fn ceiling_and_size(&self, resource: Resource) -> (u64, u64) {
        ceiling_and_size(&self.config.next_as_configured(&self.configured), resource)
    }

    /// Whether the VM is held at the size that `changes` have for `resource`.
    fn has_size_of(&self, changes: &Changes, resource: Resource) -> bool {
        let (_, held) = self.ceiling_and_size(resource);
        (changes.sizes).is_some_and(|(size, ceiling)| {
            changes.holds_at(resource, held, (size.get(resource), ceiling.get(resource)))
        })
    }

    /// Takes the inherited `changes` back to the size that the source had when it was copied, if it was resized since.
    fn use_size_at_copy(&self, changes: &mut Changes, resource: Resource) {
        let ([top, ..], (_, held)) = (rules::options(resource), self.ceiling_and_size(resource));
        if self.has_size_of(changes, resource) || self.has_value_of(changes, top) {
            return;
        }
        let Some((size, ceiling)) = changes
            .earlier(resource)
            .find(|sizes| changes.holds_at(resource, held, *sizes))
        else {
            return;
        };
        let before = Values::from_iter(rules::options(resource).map(|name| {
            let option = changes.options.get(name);
            (
                name.to_owned(),
                option.and_then(|option| option.before.clone()),
            )
        }));
        let [plain, whole] =
            [size, ceiling].map(|size| self.resized(&before, resource.amount(size as f64), None));
        for (name, option) in changes
            .options
            .iter_mut()
            .filter(|(name, _)| plain.contains_key(*name))
        {
            option.before.clone_from(&plain[name]);
            if name == top {
                option.pending = whole[name].iter().cloned().collect();
            }
        }
        if let Some(sizes) = &mut changes.sizes {
            sizes.0.set(resource, size);
            sizes.1.set(resource, ceiling);
        }
    }

    /// The preparation of the related VM with which this one has the most sizes and values in common. Records that cannot be read do not count.
    fn find_source(&self, files: &impl SharedFiles) -> Option<Changes> {
        let vms = files.guests(PREPARED).unwrap_or_default().into_iter();
        let records = vms.filter_map(|vm| Record::read(files, vm).ok());
        let common = |changes: &Changes| {
            changes
                .options
                .keys()
                .filter(|name| self.has_value_of(changes, name))
                .count()
        };
        // One `vcpus` or `shares` can be the admin's own.
        let is_likely = |changes: &Changes| {
            common(changes) >= changes.options.len().clamp(1, 2)
                || ["cores", "memory", "balloon"]
                    .iter()
                    .any(|name| self.has_value_of(changes, name))
        };
        let related = records
            .filter(|record| self.is_related_to(record))
            .map(|record| record.changes);
        // A sibling that was resized still has the values of the common source in its record.
        let sizes = |changes: &Changes| {
            Resource::ALL
                .into_iter()
                .filter(|resource| self.has_size_of(changes, *resource))
                .count()
        };
        related
            .filter(is_likely)
            .max_by_key(|changes| (sizes(changes), common(changes)))
    }

    /// A clone keeps the creation time of its source, and a restored backup also its UUID. VMs from before Proxmox VE 7.1 have no such
    /// time, but no admin chooses a `balloon` that includes the overhead of a ceiling.
    fn is_related_to(&self, record: &Record) -> bool {
        let has_overhead = || {
            self.configured
                .balloon
                .is_some_and(|size| !size.0.is_multiple_of(64))
                && self.has_value_of(&record.changes, "balloon")
        };
        record.uuid.is_some() && record.uuid == self.config.uuid
            || record.created == self.config.created && (record.created.is_some() || has_overhead())
    }

    /// Whether the option `name` has a value that the preparation with these `changes` has set.
    pub(super) fn has_value_of(&self, changes: &Changes, name: &str) -> bool {
        let option = changes.options.get(name);
        option.is_some_and(|option| option.was_pending(self.configured_value(name).as_deref()))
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
        Ok(self.record(files)?.before_prepare(options))
    }

    /// Whether a preparation has announced that the guest agent brings vCPUs online, and was not undone.
    pub fn is_prepared_to_online(&self, files: &impl SharedFiles) -> bool {
        self.preparation(files)
            .is_ok_and(|record| record.changes.onlines_vcpus)
    }
}

/// Whether a VM with these `options` has the option by which `prepare` keeps `resource` below its ceiling.
fn is_held(options: &ConfiguredOptions, resource: Resource) -> bool {
    options.kind == GuestKind::Qemu
        && match resource {
            Resource::Cpu => options.vcpus.is_some() || options.cpulimit.is_some(),
            Resource::Memory => options.shares == Some(0),
        }
}

/// Whether a guest with this `config` and without a record can be a copy of a prepared VM.
pub(crate) fn may_be_copy(config: &VmConfig) -> bool {
    let next = config.next().configured_options();
    Resource::ALL
        .into_iter()
        .any(|resource| is_held(&next, resource))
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
