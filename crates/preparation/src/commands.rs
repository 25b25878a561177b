//! The changes that `prepare` and its undo ask for.

use std::collections::BTreeSet;

use crate::Preparation;
use crate::change::{Change, Timing};
use crate::record::PreparedOption;
use vm_autoscale_model::{Resource, SizeOption, Undone};
use vm_autoscale_options::advice::hotplug_words;
use vm_autoscale_options::vcpu_slots::Filling;
use vm_autoscale_options::{Advice, Hotplug, OwnArgs, VmConfig};

const HOTPLUG: &str = "hotplug";

impl Preparation<'_> {
    /// The change that follows `advice`, and adds `deflate-on-oom` if it `deflates`. A running VM keeps its size.
    pub fn prepare(&self, advice: &Advice, deflates: bool) -> Change {
        let mut change = self.no_change();
        if self.is_undone() {
            change.record.options.clear();
            change.record.deflate_on_oom = false;
        }
        if advice.plain_memory.is_some()
            && let Some(ceiling) = self.overwritten(Resource::Memory)
        {
            self.set_size(&mut change, ceiling.plain.clone(), Timing::Pending);
        }
        change.own_args = advice.own_args(change.own_args);
        for setting in advice.settings() {
            match setting.target() {
                // The limit follows from the slots.
                ("cpulimit", value) => {
                    drop(change.others.insert(setting.option.clone(), value.map(str::to_owned)))
                }
                (name, value) => self.set_feature(&mut change, name, value),
            }
        }

        let record = &mut change.record;
        if self.file.config.next().slots_with(Filling::All).is_none() && advice.vcpu_slots.is_some()
        {
            record.cpulimit_before = self.file.configured_at_start(SizeOption::Cpulimit.name());
        }
        record.is_undone = false;
        record.has_own_cpu_hotplug &= advice.vcpu_slots.is_none();
        record.has_failed_dimms &= !advice.resources.contains(&Resource::Memory);
        record.deflate_on_oom |= deflates;
        change.deflation = deflates.then_some(true);
        change
    }

    /// Adds to `change` that the option `name` gets this `value` until an undo.
    pub(crate) fn set_feature(&self, change: &mut Change, name: &str, value: Option<&str>) {
        let mut option = self.feature(name).cloned().unwrap_or_else(|| PreparedOption {
            before: self.file.configured_at_start(name),
            ..PreparedOption::default()
        });
        option.values.insert(value.unwrap_or_default().to_owned());
        change.record.options.insert(name.to_owned(), option);
        change.others.insert(name.to_owned(), value.map(str::to_owned));
    }

    /// The admin's `hotplug`, if `prepare` has changed it.
    pub(crate) fn hotplug_before(&self) -> Option<BTreeSet<Hotplug>> {
        let before = self.feature(HOTPLUG)?.before.as_ref();
        Some(
            before
                .map_or_else(VmConfig::default, |value| {
                    VmConfig::parse(&format!("{HOTPLUG}: {value}"))
                })
                .hotplug,
        )
    }

    /// Adds to `change` that `hotplug` has these `features`. The admin's own value keeps its spelling.
    pub(crate) fn set_hotplug(&self, change: &mut Change, features: &BTreeSet<Hotplug>) {
        if self.hotplug_before().as_ref() == Some(features) {
            change.others.insert(
                HOTPLUG.to_owned(),
                self.feature(HOTPLUG).and_then(|option| option.before.clone()),
            );
        } else if *features != self.file.config.next().hotplug {
            self.set_feature(change, HOTPLUG, Some(&hotplug_words(features)));
        }
    }

    /// Whether `prepare` has added this `feature` to `hotplug`.
    pub(crate) fn has_added(&self, feature: Hotplug) -> bool {
        self.file.config.next().hotplug.contains(&feature)
            && self.hotplug_before().is_some_and(|before| !before.contains(&feature))
    }

    /// The change that takes the preparation back, and the options that it names. A running VM keeps its size until its next start.
    pub fn undo(&self) -> (Change, Undone) {
        let mut change = self.no_change();
        let mut undone = Undone::default();
        for layers in Resource::ALL.into_iter().filter_map(|resource| self.overwritten(resource)) {
            self.set_size(&mut change, layers.plain.clone(), Timing::Pending);
            undone.restored.extend(layers.differences().map(|option| option.name().to_owned()));
        }
        for (name, option) in &self.record.options {
            if self.feature(name).is_some() {
                change.others.insert(name.clone(), option.before.clone());
                undone.restored.push(name.clone());
            } else if !self.is_undone() && self.file.configured_at_start(name) != option.before {
                undone.kept.push(name.clone());
            }
        }
        change.deflation = self.deflates().then_some(false);
        if std::mem::take(&mut change.own_args) != OwnArgs::default() || self.deflates() {
            undone.restored.push("args".to_owned());
        }
        self.fit_vcpus(&mut change, true);
        let cpulimit = SizeOption::Cpulimit.name();
        if change.others.contains_key(cpulimit) {
            undone.restored.push(cpulimit.to_owned());
        }
        change.record.is_undone |= !undone.restored.is_empty();
        undone.restored.sort();
        undone.restored.dedup();
        (change, undone)
    }

    /// The change that takes memory hotplug from a VM whose guest does not use its DIMMs; `None` if that is the admin's.
    pub fn undo_dimms(&self) -> Option<Change> {
        if !self.has_added(Hotplug::Memory) {
            return None;
        }
        let mut change = self.no_change();
        let mut features = self.file.config.next().hotplug.clone();
        features.remove(&Hotplug::Memory);
        self.set_hotplug(&mut change, &features);
        if let Some(option) = self.feature("numa") {
            change.others.insert("numa".to_owned(), option.before.clone());
        }
        change.record.has_failed_dimms = true;
        Some(change)
    }

    /// Whether the VM lacks memory hotplug because of [`Self::undo_dimms`].
    pub fn has_failed_dimms(&self) -> bool {
        self.record.has_failed_dimms && !self.file.config.next().hotplug.contains(&Hotplug::Memory)
    }
}
