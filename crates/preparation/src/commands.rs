//! The editions that `prepare`, its undo and an admin's edit ask for.

use crate::Preparation;
use crate::change::{Change, Timing};
use crate::file::{Values, agree, number, option_named, options, overlay, with_settings};
use crate::record::{Edition, PreparedOption};
use crate::state::{Edit, EditKind, State};
use vm_autoscale_model::{
    Amount, ConfiguredOptions, LastBoot, Mib, Resource, Setting, SizeOption, Undone, VmId,
};
use vm_autoscale_pve::advice::DeviceChange;
use vm_autoscale_pve::{Advice, Hotplug, VmConfig};

/// A size that an admin has set in a prepared VM.
#[derive(Debug, Clone)]
pub struct SizeEdit {
    /// The size for which the VM was prepared.
    pub from: Amount,
    pub to: Amount,
    /// The configuration that the VM would have at its next start with this size, and without a preparation of the resource.
    pub config: VmConfig,
    /// The options without a preparation before the edit.
    pub before: ConfiguredOptions,
    /// The new `cores` or `memory`, in vCPUs or MiB, if the admin has changed nothing else.
    pub ceiling: Option<f64>,
    /// Whether the admin has changed only `cores` or `memory`, so that our holder keeps the VM from its new size.
    pub is_held_back: bool,
    /// Whether the preparation before the edit had a ceiling.
    pub had_ceiling: bool,
    /// The size to which the edit has lowered the balloon of a running VM, because of our `shares: 0`.
    pub lowered_to: Option<Mib>,
    edit: Edit,
}

impl Preparation<'_> {
    /// The change that follows `advice`, and adds `deflate-on-oom` if it `deflates`. A running VM keeps its size.
    pub fn prepare(&self, advice: &Advice, deflates: bool) -> Change {
        let (mut change, settings) = (self.no_change(), &advice.settings());
        change.virtio_mem = advice.virtio_mem;
        for resource in Resource::ALL {
            let is_set = |option: SizeOption| settings.iter().any(|it| it.option == option.name());
            if resource == Resource::Memory && advice.plain_memory.is_some() {
                let now = self.state(resource).edition();
                let plain = now.size.map_or_else(
                    || now.plain.clone(),
                    |size| self.file.resized(&now.plain, size),
                );
                self.set(
                    &mut change,
                    self.prepared_like(now, plain, settings),
                    Timing::Pending,
                );
            } else if options(resource).into_iter().any(is_set) {
                let now = self.state(resource).edition();
                let written = with_settings(&now.written, settings);
                let edition = Edition {
                    size: now.size,
                    ..now.followed_by(&self.file, now.plain.clone(), written)
                };
                self.set(&mut change, edition, Timing::Stay);
            }
        }
        self.add_features(&mut change, settings);
        change.deflation = deflates.then_some(true);
        change.record.deflate_on_oom |= deflates;
        change.record.has_failed_dimms &= !advice.resources.contains(&Resource::Memory);
        change
    }

    /// Adds those of `settings` that are no sizes to `change`.
    fn add_features(&self, change: &mut Change, settings: &[Setting]) {
        let record = &mut change.record;
        if self.is_undone() {
            record.options.clear();
            record.deflate_on_oom = false;
        }
        record.is_undone = false;
        for Setting { option, value } in settings {
            if option_named(option).is_some() {
                continue;
            }
            let ours = self.features().find(|(name, _)| *name == option);
            let mut prepared = ours.map_or_else(
                || PreparedOption {
                    before: self.file.lines.at_next_start(option).map(str::to_owned),
                    ..PreparedOption::default()
                },
                |(_, prepared)| prepared.clone(),
            );
            prepared.values.insert(value.clone());
            record.options.insert(option.clone(), prepared);
            change.others.insert(option.clone(), Some(value.clone()));
        }
    }

    /// The size of `resource` that an admin has set since the VM was prepared.
    pub fn size_edit(&self, resource: Resource) -> Option<SizeEdit> {
        let (State::Edited(edit), file) = (self.state(resource), &self.file) else {
            return None;
        };
        let running = file.running(resource);
        let mut earlier = self.recent(resource).skip(1);
        let earlier = earlier.find(|it| agree(&it.written, &running, SizeOption::Memory));
        let balloon = file.held_at(&running);
        let is_lowered = earlier
            .is_some_and(|it| it.holder == Some(SizeOption::Balloon) && balloon < it.amount());
        Some(SizeEdit {
            lowered_to: is_lowered.then(|| Mib::from_f64(balloon)),
            from: edit.base.size?,
            to: edit.as_size.size?,
            config: file.with(&edit.as_size.plain),
            before: file.options(&edit.base.plain),
            ceiling: (edit.kind == EditKind::Ceiling && edit.base.has_ceiling(file))
                .then(|| file.ceiling(&edit.as_is.written)),
            is_held_back: edit.kind == EditKind::Ceiling,
            had_ceiling: edit.base.has_ceiling(file),
            edit: Edit::clone(edit),
        })
    }

    /// The change that keeps the size of the VM, and makes the edited `cores` or `memory` its ceiling.
    pub fn accept_ceiling(&self, SizeEdit { edit, .. }: &SizeEdit) -> Change {
        let edition = Edition {
            written: edit.as_is.written.clone(),
            ..edit.base.clone()
        };
        self.change_to(edition, Timing::Stay)
    }

    /// The change that leaves the edited values to the next start, and gives the running VM its balloon back.
    pub fn defer(&self, SizeEdit { edit, .. }: &SizeEdit) -> Change {
        self.change_to(edit.as_is.clone(), Timing::Restore)
    }

    /// The change that makes an edit the configured size, and prepares the VM for it by `advice`.
    ///
    /// An edit that waits for a power cycle leaves the running VM as it was, as in a plain VM. So does a smaller `balloon`, unless the
    /// guest's need `fits` it.
    pub fn follow(&self, SizeEdit { edit, .. }: &SizeEdit, advice: &Advice, fits: bool) -> Change {
        let settings = &advice.settings();
        let edition = self.prepared_like(&edit.base, edit.as_size.plain.clone(), settings);
        let [top, holder, _] = options(edition.resource());
        let waits = edit.kind != EditKind::Holder && self.file.is_pending(top)
            || self.file.is_pending(holder) && edit.kind != EditKind::Ceiling;
        let timing = if waits || !fits {
            Timing::Restore
        } else {
            Timing::Raise
        };
        let mut change = self.change_to(edition, timing);
        change.virtio_mem = advice.virtio_mem;
        self.add_features(&mut change, settings);
        change
    }

    /// The edition after `earlier` in which the `plain` values get `settings`.
    pub(crate) fn prepared_like(
        &self,
        earlier: &Edition,
        plain: Values,
        settings: &[Setting],
    ) -> Edition {
        let mut written = with_settings(&plain, settings);
        // Only a value can raise the CPU of the running VM, so it stays even without a ceiling.
        let holder = earlier
            .holder
            .filter(|holder| *holder != SizeOption::Balloon);
        if let Some(holder) = holder.filter(|holder| number(&written, *holder).is_none()) {
            written.insert(holder, Some(self.file.held_at(&plain).to_string()));
        }
        earlier.followed_by(&self.file, plain, written)
    }

    /// The change that takes the preparation back, and the options that it names. A running VM keeps its size until its next start.
    pub fn undo(&self) -> (Change, Undone) {
        let (mut change, mut undone) = (self.no_change(), Undone::default());
        for resource in Resource::ALL {
            self.undo_resource(&mut change, &mut undone, resource);
        }
        for (name, option) in self.record.options.iter().filter(|_| !self.is_undone()) {
            if self.features().any(|(feature, _)| feature == name) {
                change.others.insert(name.clone(), option.before.clone());
                undone.restored.push(name.clone());
            } else if self.file.lines.at_next_start(name) != option.before.as_deref() {
                undone.kept.push(name.clone());
            }
        }
        if self.has_virtio_mem() {
            change.virtio_mem = Some(DeviceChange::Remove);
            undone.restored.push("args".to_owned());
        }
        change.record.is_undone |= !undone.restored.is_empty();
        undone.restored.sort();
        undone.restored.dedup();
        undone.kept.sort();
        (change, undone)
    }

    /// The change that takes the memory options from the VM `vm`, which has no balloon driver. It is prepared again once it has one.
    pub fn undo_ceiling(&self, vm: VmId) -> Change {
        let mut change = self.no_change();
        self.undo_resource(&mut change, &mut Undone::default(), Resource::Memory);
        change.record.deflate_on_oom = false;
        if let Some(range) = change.record.ranges.get_mut(&Resource::Memory) {
            range.lowered = Some([(vm, LastBoot::NoDriver)].into());
        }
        change
    }

    /// The change that takes the memory options from a VM whose guest does not use its DIMMs; `None` if its memory hotplug is the admin's.
    pub fn undo_dimms(&self) -> Option<Change> {
        let mut change = self.no_change();
        if !self.undo_hotplug(&mut change, Resource::Memory) {
            return None;
        }
        if let Some((name, option)) = self.features().find(|(name, _)| *name == "numa") {
            change.others.insert(name.clone(), option.before.clone());
        }
        change.record.has_failed_dimms = true;
        Some(change)
    }

    /// Whether the VM lacks memory hotplug because of [`Self::undo_dimms`].
    pub fn has_failed_dimms(&self) -> bool {
        self.record.has_failed_dimms && !self.file.config.next().hotplug.contains(&Hotplug::Memory)
    }

    /// Adds to `change` that the options of `resource` are taken back, if `prepare` has turned its hotplug on. Returns whether it has.
    pub(crate) fn undo_hotplug(&self, change: &mut Change, resource: Resource) -> bool {
        let (own, other) = match resource {
            Resource::Cpu => ("cpu", "memory"),
            Resource::Memory => ("memory", "cpu"),
        };
        let mut features = self.features();
        let Some((name, option)) = features.find(|(name, _)| *name == "hotplug") else {
            return false;
        };
        let before = option.before.as_deref().unwrap_or_default();
        let now = self.file.lines.at_next_start(name).unwrap_or_default();
        let is_added = |word| now.contains(word) && !before.contains(word);
        if !is_added(own) {
            return false;
        }
        if is_added(other) {
            let others = Vec::from_iter(now.split(',').filter(|word| *word != own));
            self.add_features(change, &[Setting::new(name, others.join(","))]);
        } else {
            change.others.insert(name.clone(), option.before.clone());
        }
        if !change.has_target(resource) {
            self.undo_resource(change, &mut Undone::default(), resource);
        }
        true
    }

    fn undo_resource(&self, change: &mut Change, undone: &mut Undone, resource: Resource) {
        let (file, state) = (&self.file, self.state(resource));
        if resource == Resource::Memory && self.deflates() {
            change.deflation = Some(false);
            undone.restored.push("args".to_owned());
        }
        let (now, edition) = (file.next(resource), state.edition());
        let mut plain = edition.plain.clone();
        if let State::Edited(edit) = state {
            // An edited holder stays, unless the VM would not start with it.
            let [_, holder, _] = options(resource);
            if !file.fits(&overlay(&plain, &now, &[holder])) {
                plain = file.fitted(overlay(&plain, &edit.base.plain, &[holder]));
            }
            let was_ours = edit.base.differences(&edit.base.plain).into_iter();
            let kept = was_ours
                .filter(|it| agree(&now, &plain, *it) && !agree(&now, &edit.base.plain, *it));
            undone
                .kept
                .extend(kept.map(|option| option.name().to_owned()));
        }
        if state.is_prepared() || matches!(state, State::Edited(_)) {
            let plain = edition.unprepared(file, plain);
            let restored = plain.differences(&now).into_iter();
            undone
                .restored
                .extend(restored.map(|option| option.name().to_owned()));
            self.set(change, plain, Timing::Pending);
        }
    }
}
