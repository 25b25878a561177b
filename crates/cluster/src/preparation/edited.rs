//! Turns an admin's edit of a prepared VM into its new configured size, for `prepare: true`.
//!
//! `cores` and `memory` of a prepared VM are its ceiling, and `vcpus` and `balloon` hold it at its size. An admin sets either as the
//! size, as in any other VM. Only two values of the ceiling mean something else: the present size is an undo, and the maximum is a
//! ceiling.

use super::record::Layers;
use super::{Changes, OwnedConfig, Record, ResizePlan, Sizes, Values};
use crate::files::{FilesError, SharedFiles};
use crate::notes::baseline_in_notes;
use vm_autoscale_model::{Amount, ConfiguredOptions, GuestKind, Resource, Setting, SizeOption};
use vm_autoscale_pve::advice::resize as rules;
use vm_autoscale_pve::{Hotplug, VmConfig, read_notes};

/// The number of earlier sizes that a rollback is compared with.
const EARLIER: usize = 8;

/// A size that an admin has set in a prepared VM.
#[derive(Debug, Clone)]
pub struct SizeEdit {
    /// The size for which the VM was prepared.
    pub from: Amount,
    /// The new size.
    pub to: Amount,
    /// The configuration that the VM would have at its next start with this size, and without a preparation of the resource.
    pub config: VmConfig,
    /// The values of the resource in that configuration.
    plain: Values,
    holder: SizeOption,
    /// Whether a rollback or a restore has brought the size back, so that it applies to the running VM already.
    is_rollback: bool,
}

/// One resource of a prepared VM at its next start. Sizes are in vCPUs or MiB.
struct Comparison<'a> {
    guest: &'a OwnedConfig,
    record: &'a Record,
    resource: Resource,
    /// The option that holds the VM below its ceiling.
    holder: SizeOption,
    /// The configured values.
    now: Values,
    /// The values from before the preparation.
    before: Values,
    /// The ceiling and the held size that follow from `now`.
    has: (u64, u64),
    /// The size and the ceiling of the preparation.
    size: u64,
    ceiling: u64,
}

/// The ceiling of `resource` in `config`, and the size at which the VM is held.
pub(crate) fn ceiling_and_size(config: &VmConfig, resource: Resource) -> (u64, u64) {
    match resource {
        Resource::Cpu => (
            config.max_vcpus().into(),
            config.cores_given().ceil().into(),
        ),
        Resource::Memory => (config.memory.0, config.memory_given().0),
    }
}

impl Changes {
    /// The earlier sizes of `resource` with their ceilings, the newest first.
    pub(super) fn earlier(&self, resource: Resource) -> impl Iterator<Item = (u64, u64)> + Clone {
        let sizes = self.earlier_sizes.iter().rev();
        sizes.map(move |(size, ceiling)| (size.get(resource), ceiling.get(resource)))
    }

    /// Whether `held` is what the preparation for `size` and `ceiling` has written to hold a VM at that size.
    pub(super) fn holds_at(
        &self,
        resource: Resource,
        held: u64,
        (size, ceiling): (u64, u64),
    ) -> bool {
        match resource {
            Resource::Cpu => held == size,
            Resource::Memory => {
                let most_overhead = ceiling / 16 + 256;
                let written = self.options.get("balloon");
                written.is_some_and(|option| option.was_pending(Some(&held.to_string())))
                    && (size..size + most_overhead).contains(&held)
            }
        }
    }
}

impl<'a> Comparison<'a> {
    /// `None` if no option of `prepare` holds the resource.
    fn new(guest: &'a OwnedConfig, record: &'a Record, resource: Resource) -> Option<Self> {
        let (size, ceiling) = record.changes.sizes?;
        let options = &record.changes.options;
        let holder = match resource {
            Resource::Cpu if options.contains_key("cpulimit") => SizeOption::Cpulimit,
            Resource::Cpu => SizeOption::Vcpus,
            Resource::Memory => SizeOption::Balloon,
        };
        let now = guest.layers(record, resource).actual;
        let next = guest.with_values(&now);
        let is_whole = resource == Resource::Memory
            && (next.hotplug.contains(&Hotplug::Memory) || !next.has_balloon());
        if is_whole || !now.keys().any(|name| options.contains_key(name)) {
            return None;
        }
        let earlier = |(name, value): (&String, &Option<String>)| {
            (
                name.clone(),
                options
                    .get(name)
                    .map_or(value, |option| &option.before)
                    .clone(),
            )
        };
        let before: Values = now.iter().map(earlier).collect();
        // A record of 0.5.0 can have a size that includes the overhead of a ceiling.
        let size = match guest.size(&before, resource)? {
            Amount::Memory(before) => before.min(size.memory).0,
            Amount::Cpu(_) => size.get(resource),
        };
        Some(Self {
            guest,
            record,
            resource,
            holder,
            has: ceiling_and_size(&next, resource),
            now,
            before,
            size,
            ceiling: ceiling.get(resource),
        })
    }

    /// The values that the VM would have after the edit if it were not prepared; `None` without an edit.
    fn plain_values(&self, maximum: Option<Amount>) -> Option<Values> {
        if let Some(size) = self.size_after_rollback() {
            return Some(self.with_size(size));
        }
        let [top, _, third] = rules::options(self.resource);
        let (ceiling, held) = self.has;
        let is_same_ceiling = ceiling == self.ceiling
            || maximum.is_some_and(|maximum| maximum.value() == ceiling as f64);
        if is_same_ceiling {
            return self.is_holder_edited().then(|| self.with_size(held));
        }
        if self.guest.has_pending(self.record, top) {
            // Either `sockets` has changed, or a `prepare` has failed.
            return Some(self.before.clone());
        }
        if ceiling == self.size || self.is_as_before(top) {
            return None;
        }
        // A repair lowers `vcpus` to fewer `cores`.
        let is_repaired = (self.record.written.get(self.holder.name()))
            .is_some_and(|it| Some(&it.to) == self.now.get(self.holder.name()));
        // Proxmox VE accepts a `memory` below the agent's `balloon` only together with a new `balloon`.
        if is_repaired || held == ceiling || !self.is_holder_edited() {
            return Some(self.with_size(ceiling));
        }
        let mut plain = self.now.clone();
        plain.extend(
            self.before
                .get_key_value(third)
                .map(|(name, value)| (name.clone(), value.clone())),
        );
        Some(plain)
    }

    /// The present or an earlier size of the VM, if it has the values that the agent wrote for that size, or those of a snapshot or a backup
    /// with that ceiling. Either can have been made while the VM was scaled.
    fn size_after_rollback(&self) -> Option<u64> {
        let mut known = std::iter::once((self.size, self.ceiling))
            .chain(self.record.changes.earlier(self.resource))
            .filter(|(_, ceiling)| *ceiling == self.has.0);
        let exact = known.clone().find(|(size, ceiling)| {
            let mut held = std::iter::once(self.has.1).chain(self.sizes_in_backup());
            held.any(|held| {
                self.record
                    .changes
                    .holds_at(self.resource, held, (*size, *ceiling))
            })
        });
        let is_restored =
            |_: &(u64, u64)| self.has_restored_ceiling() || self.has_snapshot_values();
        exact
            .or_else(|| known.next().filter(is_restored))
            .map(|(size, _)| size)
    }

    /// Whether a rollback or a restore has replaced the ceiling. Unlike [`Self::has_snapshot_values`], this stays true when the agent
    /// scales the VM.
    fn has_restored_ceiling(&self) -> bool {
        let baseline = self.guest.baseline.as_ref();
        let restored = baseline.and_then(|it| it.restored_ceilings.get(&self.resource));
        restored == Some(&self.has.0) && self.has.0 != self.ceiling
    }

    /// Whether the VM has the values of a snapshot to which it can have been rolled back.
    fn has_snapshot_values(&self) -> bool {
        let config = &self.guest.config;
        // A value of the snapshot counts as the agent's if the VM had it before the rollback too.
        let values = [self.has, ceiling_and_size(config.next(), self.resource)];
        VmConfig::at_snapshots(&self.guest.text)
            .iter()
            .filter(|then| then.generation.is_none() || then.generation != config.generation)
            .any(|then| values.contains(&ceiling_and_size(then, self.resource)))
    }

    /// The sizes at which a restored VM can have been held. The baseline is newer than a backup, but the notes come back with it.
    fn sizes_in_backup(&self) -> Vec<u64> {
        let (config, [top, ..]) = (&self.guest.config, rules::options(self.resource));
        if config.is_pending(top) {
            return Vec::new();
        }
        let noted = baseline_in_notes(config, &read_notes(&self.guest.text).unwrap_or_default());
        let mut sizes = vec![Sizes::of(&noted.own).get(self.resource)];
        // Unlike a number of vCPUs, a `balloon` with an overhead does not come about by scaling.
        sizes.extend((self.resource == Resource::Memory).then(|| config.memory_given().0));
        sizes
    }

    /// Whether an admin has set another `vcpus` or `balloon`. A deleted one is a [conflict](super::Conflict::Unheld).
    fn is_holder_edited(&self) -> bool {
        let name = self.holder.name();
        let Some(value @ Some(text)) = self.now.get(name) else {
            return false;
        };
        // A change of the agent is pending while it runs, and after an interruption.
        let baseline = self
            .guest
            .baseline
            .as_ref()
            .filter(|_| self.guest.config.is_pending(name));
        let is_agents = baseline
            .is_some_and(|baseline| baseline.may_have_set(self.holder, self.holder.parse(text)));
        self.holder != SizeOption::Cpulimit
            && !is_agents
            && self.has.1 != self.size
            && !self
                .record
                .changes
                .holds_at(self.resource, self.has.1, (self.size, self.ceiling))
            && !self.is_as_before(name)
            && self.record.changes.copied.get(name) != Some(value)
    }

    /// Whether the option `name` is back at its value from before the preparation, as after a run of Terraform.
    fn is_as_before(&self, name: &str) -> bool {
        self.record.changes.options.contains_key(name)
            && self.now.get(name) == self.before.get(name)
    }

    /// The values from before the preparation, with another `size`.
    fn with_size(&self, size: u64) -> Values {
        let amount = self.resource.amount(size as f64);
        let mut values = self.guest.resized(&self.before, amount, None);
        // The sockets have equal numbers of cores.
        if self.resource == Resource::Cpu && self.guest.size(&values, self.resource) != Some(amount)
        {
            values.insert("vcpus".to_owned(), Some(size.to_string()));
        }
        values
    }
}

impl OwnedConfig {
    /// The size of `resource` that an admin has set since the VM was prepared. `maximum` gives the maximum of a VM with some options.
    ///
    /// # Errors
    /// The record cannot be read.
    pub fn size_edit(
        &self,
        files: &impl SharedFiles,
        resource: Resource,
        maximum: impl Fn(&ConfiguredOptions) -> Option<Amount>,
    ) -> Result<Option<SizeEdit>, FilesError> {
        let record = self.preparation(files)?;
        let comparison = Comparison::new(self, &record, resource)
            .filter(|_| self.config.kind() == GuestKind::Qemu);
        Ok(comparison.and_then(|it| {
            let plain = it.plain_values(maximum(
                &self
                    .with_values(&it.with_size(it.size))
                    .configured_options(),
            ))?;
            let (from, to) = (
                resource.amount(it.size as f64),
                self.size(&plain, resource)?,
            );
            (from != to).then(|| SizeEdit {
                from,
                to,
                config: self.with_values(&plain),
                plain,
                holder: it.holder,
                is_rollback: it.size_after_rollback().is_some(),
            })
        }))
    }

    /// The change that makes `edit` the configured size, and prepares the VM for it with `settings`.
    ///
    /// # Errors
    /// The record cannot be read.
    pub fn plan_edit(
        &self,
        files: &impl SharedFiles,
        edit: &SizeEdit,
        settings: &[Setting],
    ) -> Result<ResizePlan, FilesError> {
        let resource = edit.to.resource();
        // The holding option stays even without a ceiling, because the running VM has one until its power cycle.
        let mut held = vec![Setting::new(edit.holder.name(), edit.to.value())];
        held.extend((resource == Resource::Memory).then(|| Setting::new("shares", 0)));
        let mut actual = edit.plain.clone();
        for setting in held.iter().chain(settings) {
            actual
                .entry(setting.option.clone())
                .and_modify(|value| *value = Some(setting.value.clone()));
        }

        let mut record = self.preparation(files)?;
        let changes = &mut record.changes;
        (changes.was_corrected, changes.is_undone) = (true, false);
        changes.copied.remove(edit.holder.name());
        changes.earlier_sizes.extend(changes.sizes);
        changes
            .earlier_sizes
            .drain(..changes.earlier_sizes.len().saturating_sub(EARLIER));
        let [top, ..] = rules::options(resource);
        for ((name, actual), plain) in actual.iter().zip(edit.plain.values()) {
            let option = changes.options.entry(name.clone()).or_default();
            option.before.clone_from(plain);
            // An earlier ceiling is a usual size for a later edit. The running VM keeps the other values until its power cycle.
            if name == top {
                option.pending.clear();
            }
            option
                .pending
                .extend(actual.clone().filter(|_| actual != plain));
        }
        changes
            .options
            .retain(|_, option| !option.pending.is_empty());
        let new = Layers {
            actual,
            plain: edit.plain.clone(),
        };
        self.update_sizes(&mut record, &new, resource);
        let mut guest = self.clone();
        if edit.is_rollback && self.set_by_agent(edit.holder.name()).is_some() {
            let held = self.with_values(&new.actual).configured_options();
            guest.configured.set(edit.holder, held.get(edit.holder));
        }
        let mut plan = guest.plan_for((edit.from, edit.to), new.actual, record.changes);
        self.raise_to_running_memory(&mut plan);
        Ok(plan)
    }

    /// Gives a VM that has started with the edited `memory` all of it. The overhead of its next ceiling does not fit the running QEMU.
    fn raise_to_running_memory(&self, plan: &mut ResizePlan) {
        let (running, Amount::Memory(to)) = (&self.config, plan.to) else {
            return;
        };
        let Some(Some(next)) = plan.values.get("balloon") else {
            return;
        };
        if plan.live.is_empty()
            && running.shares == Some(0)
            && running.memory_given().min(self.configured.most_memory()) < to
            && to <= running.memory
        {
            let live = Setting::new("balloon", running.memory.0);
            if let Some(balloon) = plan.changes.options.get_mut("balloon") {
                balloon.pending.insert(live.value.clone());
            }
            (plan.live, plan.after_live) = (vec![live], vec![Setting::new("balloon", next)]);
        }
    }
}
