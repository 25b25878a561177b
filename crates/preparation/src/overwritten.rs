//! Up to version 0.8, a preparation raised `cores` or `memory` to a ceiling, and let `vcpus`, `cpulimit` or `balloon` hold the VM at
//! its size. The record keeps these values with the admin's, because a snapshot or a backup can bring them back.
//!
//! They count only while the VM has exactly these values. After any edit, the options are the admin's, like a ceiling that was made by
//! hand. The conversion is tried once for each `vmgenid`.

use crate::change::{Change, Timing};
use crate::file::{Values, agree, are_same, number, options, text, top};
use crate::record::{Layers, PreparedOption};
use crate::{Circumstances, Preparation, Repair};
use vm_autoscale_model::{Resource, SizeOption};
use vm_autoscale_options::Hotplug;
use vm_autoscale_options::advice::slots_for;
use vm_autoscale_options::vcpu_slots::Filling;

/// What becomes of overwritten `cores`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum OldCores {
    /// The VM gets the admin's `cores` back, and slots.
    #[default]
    Convert,
    /// The VM has no maximum but these `cores`, so it would lose its range.
    Keep,
    /// The VM is excluded, so it only gets the admin's `cores` back.
    Undo,
}

impl Layers {
    /// The options that were overwritten.
    pub(crate) fn differences(&self) -> impl Iterator<Item = SizeOption> {
        options(self.resource())
            .into_iter()
            .filter(|option| !agree(&self.plain, &self.written, *option))
    }

    pub(crate) fn has_overwritten(&self, option: SizeOption) -> bool {
        !agree(&self.plain, &self.written, option)
    }
}

impl Preparation<'_> {
    /// The overwritten sizes that equal `values`.
    pub(crate) fn overwritten_as(&self, values: &Values) -> Option<&Layers> {
        let is_same = |layers: &&Layers| {
            top(&layers.written) == top(values) && are_same(&layers.written, values)
        };
        self.record.overwritten.iter().rfind(is_same)
    }

    /// The overwritten sizes of `resource` that the VM has at its next start.
    pub(crate) fn overwritten(&self, resource: Resource) -> Option<&Layers> {
        let has_slots = resource == Resource::Cpu && self.file.config.next().vcpu_slots.is_some();
        if has_slots { None } else { self.overwritten_as(&self.file.next(resource)) }
    }

    /// The overwritten sizes that a copy of the VM can get, now or after the next start.
    pub(crate) fn overwritten_now_or_next(&self) -> Vec<Layers> {
        let mut found = Vec::new();
        for resource in Resource::ALL {
            let has_slots = resource == Resource::Cpu && self.file.config.vcpu_slots.is_some();
            if !has_slots {
                found.extend(self.overwritten_as(&self.file.running(resource)).cloned());
            }
            found.extend(self.overwritten(resource).cloned());
        }
        found.dedup();
        found
    }

    /// The overwritten cores that a rollback or a restore has brought. The baseline is newer than those, and takes their `vcpus` or
    /// `cpulimit` for a size of the agent, which it can also have been.
    fn restored_cores(&self) -> Option<&Layers> {
        let file = &self.file;
        let is_pending = options(Resource::Cpu).iter().any(|option| file.is_pending(*option));
        if !self.record.is_compared || is_pending || file.config.vcpu_slots.is_some() {
            return None;
        }
        let active = file.active(Resource::Cpu);
        let was_scaled = |layers: &&Layers| {
            let is_agents = |option| {
                agree(&layers.written, &active, option)
                    || file.is_scaled(option) && text(&active, option).is_some()
            };
            layers.resource() == Resource::Cpu && options(Resource::Cpu).into_iter().all(is_agents)
        };
        self.overwritten_as(&active).or_else(|| self.record.overwritten.iter().rfind(was_scaled))
    }

    /// Adds the conversion to `change`, if it is due.
    pub(crate) fn convert(&self, change: &mut Change, circumstances: Circumstances) -> Vec<Repair> {
        if self.record.overwritten.is_empty() || self.record.is_compared_with(&self.file) {
            return Vec::new();
        }
        change.record.is_compared = true;
        let mut repairs = vec![Repair::Outdated];
        // After an undo, the same values can be a ceiling of the admin.
        if self.record.is_undone {
            return repairs;
        }
        if let Some(old) = self.restored_cores().or_else(|| self.overwritten(Resource::Cpu)) {
            repairs.push(self.convert_cores(change, old, circumstances));
        }
        if let Some(old) = self.overwritten(Resource::Memory) {
            repairs.push(self.convert_balloon(change, old));
        }
        repairs
    }

    fn convert_cores(
        &self,
        change: &mut Change,
        old: &Layers,
        circumstances: Circumstances,
    ) -> Repair {
        // The old preparation has settled that the guest is Linux.
        let mut plain = self.file.with(&old.plain).as_linux();
        if self.has_added(Hotplug::Cpu) {
            plain.hotplug.remove(&Hotplug::Cpu);
        }
        let filling = if old.has_overwritten(SizeOption::Cpulimit) {
            Filling::All
        } else {
            Filling::Configured
        };
        let ceiling = self.file.options(&old.written).max_vcpus;
        let slots = slots_for(&plain, ceiling, filling, circumstances.node.cpus);
        match circumstances.old_cores {
            OldCores::Undo => {}
            OldCores::Keep if old.has_overwritten(SizeOption::Cores) => {
                return Repair::KeepsCeiling(Resource::Cpu);
            }
            _ if slots.is_none() => return Repair::KeepsCeiling(Resource::Cpu),
            OldCores::Convert | OldCores::Keep => {
                plain.hotplug.remove(&Hotplug::Cpu);
                change.own_args.vcpu_slots = slots;
                change.record.cpulimit_before =
                    text(&old.plain, SizeOption::Cpulimit).map(str::to_owned);
            }
        }
        self.set_hotplug(change, &plain.hotplug);
        self.set_size(change, old.plain.clone(), Timing::Pending);
        if self.restored_cores().is_some()
            && let Some(size) = change.sizes.last_mut()
        {
            size.running.clone_from(&old.written);
        }
        Repair::ConvertedCores
    }

    /// A VM with `balloon: 0` got its device through a `balloon` of all memory, which would hold it back after a larger `memory`.
    fn convert_balloon(&self, change: &mut Change, old: &Layers) -> Repair {
        if old.has_overwritten(SizeOption::Memory) {
            return Repair::KeepsCeiling(Resource::Memory);
        }
        if number(&old.plain, SizeOption::Balloon) == Some(0) {
            let mut wanted = old.plain.clone();
            wanted.insert(SizeOption::Balloon, None);
            let has_device = self.file.config.has_balloon();
            self.set_size(change, wanted, if has_device { Timing::Now } else { Timing::Pending });
            let option =
                PreparedOption { before: Some("0".to_owned()), values: [String::new()].into() };
            change.record.options.insert(SizeOption::Balloon.name().to_owned(), option);
        }
        Repair::Outdated
    }
}
