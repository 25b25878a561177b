//! Changes the configured values of a guest for `prepare`, `rightsize` and their undos, and keeps the [`record`] of that.
//!
//! An option can have three values at once. The *active* one is in the configuration file, and may have been set by the
//! agent. The *configured* one is what the admin chose; the baseline keeps it while the agent overrides it. A *pending*
//! one becomes active at the next power cycle.

mod edited;
mod next_start;
mod origin;
mod percentage_base;
mod record;
mod resize;
mod undo;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

use crate::authorization::{Denied, is_verbatim, read_config_text, unlocked_config_with_text};
use crate::baseline::Baseline;
use crate::edits::Edit;
use crate::facts::VmFacts;
use crate::files::{FilesError, SharedFiles, config_path};
use crate::notes::{sentence, with_line};
use percentage_base::Sizes;
use record::{Changes, PreparedOption, Record, Values, Written};
use vm_autoscale_host::clock;
use vm_autoscale_model::{
    ConfiguredOptions, Cores, Identity, Method, Moment, NodeName, OutcomeCause, Resource, Setting,
    SizeOption, UserLimits, VmId, VmSettings,
};
use vm_autoscale_pve::advice::deflation;
use vm_autoscale_pve::config_file::ConfigLines;
use vm_autoscale_pve::{VmConfig, start_rules};

pub use edited::SizeEdit;
pub(super) use edited::ceiling_and_size;
pub use next_start::{Conflict, NextStart, Repair};
pub(super) use origin::{Preparations, may_be_copy};
pub use record::PreparedRange;
pub(super) use record::{PREPARED, remove_record};
pub use resize::{Resize, ResizeLimits, ResizeOutcome, ResizePlan, rightsized};
pub(super) use undo::overwrite_undo;

/// Whether `edit` only shows that a value from `prepare`, `rightsize`, an undo or a repair became active. That is not a
/// manual edit.
pub(super) fn is_prepared(files: &impl SharedFiles, vm: VmId, edit: &Edit) -> bool {
    let record = Record::read(files, vm).unwrap_or_default();
    let name = edit.option.name();
    let value = |text: &Option<String>| {
        let text = text.as_deref()?;
        edit.option.parse(text.trim_start_matches("current="))
    };
    let written = record.written.get(name);
    let written = written.filter(|entry| value(&entry.from) == edit.from);
    // `prepare` can have replaced a value of an earlier `prepare`, or a pending one of `rightsize`.
    let is_pending = |option: &PreparedOption| {
        option.was_pending(edit.option.text(edit.to).as_deref())
            && (value(&option.before) == edit.from
                || option.was_pending(edit.option.text(edit.from).as_deref())
                || written.is_some())
    };
    record.changes.options.get(name).is_some_and(is_pending)
        || written.is_some_and(|entry| value(&entry.to) == edit.to)
}

/// A guest's configuration, with its configured sizes.
#[derive(Debug, Clone)]
pub struct OwnedConfig {
    node: NodeName,
    /// The guest.
    pub vm: VmId,
    /// The time of the reading.
    pub at: Moment,
    /// The text of the file.
    pub text: String,
    /// The present configuration.
    pub config: VmConfig,
    /// The sizes without the changes of the agent.
    pub configured: ConfiguredOptions,
    /// The record of these sizes; `None` if no agent has changed the guest.
    pub baseline: Option<Baseline>,
    /// The preparation of the VM of which this one is a copy, once it was looked for.
    source: OnceLock<Option<Changes>>,
}

impl OwnedConfig {
    /// Reads the guest `vm` of `node`.
    ///
    /// # Errors
    /// The guest is not on the node, or its configuration or shared data cannot be read.
    pub fn read(files: &impl SharedFiles, node: &NodeName, vm: VmId) -> Result<Self, Denied> {
        let text = read_config_text(files, node, vm)?;
        let facts = VmFacts::find(files, node, vm, &text)?;
        Ok(Self::new(node, vm, text, facts))
    }

    fn new(node: &NodeName, vm: VmId, text: String, facts: Option<VmFacts>) -> Self {
        let (config, at) = (VmConfig::parse(&text), clock::now());
        let baseline = facts.map(|mut facts| {
            facts.accept(&text, at);
            facts.baseline
        });
        let configured =
            (baseline.as_ref()).map_or(config.configured_options(), |baseline| baseline.own);
        Self {
            node: node.clone(),
            vm,
            text,
            config,
            configured,
            at,
            baseline,
            source: OnceLock::new(),
        }
    }

    /// The settings `own` with the limits that `manage` and users have set for the guest.
    ///
    /// # Errors
    /// These limits cannot be read.
    pub fn with_limits(
        &self,
        files: &impl SharedFiles,
        own: &VmSettings,
    ) -> Result<VmSettings, FilesError> {
        Ok(own.with_limits(&self.limits(files)?).into_owned())
    }

    /// The limits that `manage` and users have set for the guest.
    ///
    /// # Errors
    /// They cannot be read.
    pub fn limits(&self, files: &impl SharedFiles) -> Result<UserLimits, FilesError> {
        let users = crate::user_settings::read(files, self.vm)?;
        Ok(match users.identity().can_be(self.config.identity()) {
            true => users.limits.valid_at(self.at),
            false => UserLimits::default(),
        })
    }

    /// The size option `name`, if the agent set its active value.
    pub fn set_by_agent(&self, name: &str) -> Option<SizeOption> {
        self.config
            .differing_from(&self.configured)
            .find(|option| option.name() == name)
    }

    /// The options whose active values differ from the configured ones, including those with a pending value.
    fn agents_options(&self) -> Vec<SizeOption> {
        let is = self.config.configured_options();
        let differs = |option: &SizeOption| is.get(*option) != self.configured.get(*option);
        SizeOption::ALL.into_iter().filter(differs).collect()
    }

    /// The configured value of the option `name` at the next start.
    fn configured_value(&self, name: &str) -> Option<String> {
        match self.set_by_agent(name) {
            Some(option) => option.text(self.configured.get(option)),
            None => ConfigLines::new(&self.text)
                .at_next_start(name)
                .map(str::to_owned),
        }
    }

    /// The record of this VM, even if its preparation was undone.
    fn record(&self, files: &impl SharedFiles) -> Result<Record, FilesError> {
        let mut record = Record::read(files, self.vm)?;
        let has = |(name, value): (&String, &Option<String>)| self.configured_value(name) == *value;
        if let Some((_, planned)) = record.planned.take_if(|(values, _)| values.iter().all(has)) {
            record.changes = planned;
        }
        self.follow_rollback(&mut record);
        let is_same = Identity::new(&record.uuid, &record.uid).can_be(self.config.identity());
        let mut record = Record {
            uuid: self.config.uuid.clone(),
            uid: self.config.uid.clone(),
            created: self.config.created,
            ..if is_same { record } else { Record::default() }
        };
        self.inherit(files, &mut record);
        Ok(record)
    }

    /// The record, without options if the VM is not prepared.
    fn preparation(&self, files: &impl SharedFiles) -> Result<Record, FilesError> {
        let mut record = self.record(files)?;
        record.planned = None;
        if record.changes.is_undone && !self.is_prepared_again(&record) {
            record.changes.options.clear();
            (record.changes.deflate_on_oom, record.changes.sizes) = (false, None);
        }
        Ok(record)
    }

    /// Whether `prepare` set the configured value of the option `name`.
    fn has_pending(&self, record: &Record, name: &str) -> bool {
        self.has_value_of(&record.changes, name)
    }

    /// Whether the guest has a value of `prepare` at its next start.
    ///
    /// # Errors
    /// The record cannot be read.
    pub(crate) fn is_prepared(&self, files: &impl SharedFiles) -> Result<bool, FilesError> {
        let record = self.preparation(files)?;
        Ok(record
            .changes
            .options
            .keys()
            .any(|name| self.has_pending(&record, name)))
    }

    /// The options whose pending values `rightsize`, an undo or a repair has written.
    ///
    /// # Errors
    /// The record cannot be read.
    pub fn own_pending(&self, files: &impl SharedFiles) -> Result<Vec<String>, FilesError> {
        Ok(own_pending(&self.record(files)?, &self.config, &self.text))
    }

    /// Stores that `prepare` is about to make `settings`, and to add `deflate-on-oom` if `deflates`.
    ///
    /// # Errors
    /// The record cannot be read or written. The VM must not be changed.
    pub fn record_intent(
        &self,
        files: &impl SharedFiles,
        settings: &[Setting],
        deflates: bool,
    ) -> Result<(), FilesError> {
        let mut record = self.preparation(files)?;
        record.changes.is_undone = false;
        record
            .written
            .values_mut()
            .for_each(|entry| entry.is_overwritten = false);
        record.changes.sizes = Some(self.sizes_with(files, settings));
        record.changes.deflate_on_oom |= deflates;
        for Setting { option, value } in settings {
            let before = self.configured_value(option);
            let prepared = record.changes.options.entry(option.clone()).or_default();
            if !prepared.was_pending(before.as_deref()) {
                *prepared = PreparedOption {
                    before,
                    pending: BTreeSet::new(),
                };
            }
            prepared.pending.insert(value.clone());
        }
        record.write(files, self.vm)
    }

    /// The limits for which the VM was last prepared. After an undo, none counts as blocked or lowered, so that none is tried again.
    ///
    /// # Errors
    /// The record cannot be read.
    pub fn prepared_ranges(
        &self,
        files: &impl SharedFiles,
    ) -> Result<BTreeMap<Resource, PreparedRange>, FilesError> {
        let mut record = self.record(files)?;
        for range in record.ranges.values_mut() {
            range.was_blocked &= !record.changes.is_undone;
            range.lowered.take_if(|_| record.changes.is_undone);
        }
        Ok(record.ranges)
    }

    /// Stores that the VM is prepared for `ranges`.
    ///
    /// # Errors
    /// The record cannot be read or written.
    pub fn record_ranges(
        &self,
        files: &impl SharedFiles,
        ranges: &BTreeMap<Resource, PreparedRange>,
    ) -> Result<(), FilesError> {
        let mut record = self.record(files)?;
        record.ranges.extend(ranges.clone());
        record.changes.onlines_vcpus |= ranges
            .get(&Resource::Cpu)
            .is_some_and(|it| it.method == Method::Vcpus);
        record.write(files, self.vm)
    }

    /// Stores `values` as the configured values of options that the agent overrides. The guest keeps its present size.
    ///
    /// # Errors
    /// The shared data cannot be read or written.
    pub fn set_baseline<'a>(
        &self,
        files: &impl SharedFiles,
        values: impl Iterator<Item = (&'a str, Option<&'a str>)>,
    ) -> Result<(), Denied> {
        let values = values.filter_map(|(name, text)| Some((self.set_by_agent(name)?, text)));
        let values: Vec<_> = values.collect();
        if !values.is_empty()
            && let Some(mut facts) = VmFacts::find(files, &self.node, self.vm, &self.text)?
        {
            for (option, text) in values {
                facts
                    .baseline
                    .own
                    .set(option, text.and_then(|text| option.parse(text)));
            }
            facts.write(files, self.vm)?;
        }
        Ok(())
    }

    /// Writes the configured `balloon` in place of the agent's. Unlike `qm set`, this leaves the running guest its size. An
    /// auto-ballooned VM keeps `shares: 0`. The caller has held the VM's lock since [`Self::read`].
    ///
    /// # Errors
    /// [`Denied`]: the file is unchanged.
    pub fn restore_balloon(&self, files: &impl SharedFiles, now: Moment) -> Result<(), Denied> {
        if self.configured.balloon > Some(self.config.memory.min(self.config.next().memory)) {
            return Err(Denied::State(OutcomeCause::Edited));
        }
        let shares = self
            .configured
            .balloon
            .is_none()
            .then_some(SizeOption::Shares);
        self.restore(files, shares.into_iter().chain([SizeOption::Balloon]), now)
    }

    /// Writes the configured `vcpus` of a stopped VM in place of the agent's. The caller has held the VM's lock since [`Self::read`].
    ///
    /// # Errors
    /// [`Denied`]: the file is unchanged.
    pub fn restore_vcpus(&self, files: &impl SharedFiles, now: Moment) -> Result<(), Denied> {
        if self.configured.vcpus > Some(self.config.next().max_vcpus()) {
            return Err(Denied::State(OutcomeCause::Edited));
        }
        self.restore(files, [SizeOption::Vcpus], now)
    }

    fn restore(
        &self,
        files: &impl SharedFiles,
        which: impl IntoIterator<Item = SizeOption>,
        now: Moment,
    ) -> Result<(), Denied> {
        let (mut lines, mut options) = (ConfigLines::new(&self.text), Vec::new());
        for option in which {
            let (name, value) = (option.name(), option.text(self.configured.get(option)));
            if self.set_by_agent(name).is_some() {
                lines.set_now(name, value.as_deref());
                options.push(value.map_or(("delete", name.to_owned()), |value| (name, value)));
            }
        }
        crate::record_intent(files, &self.node, self.vm, &options, now)?;
        self.replace(files, &lines.text())
    }

    /// Writes the configured size of a VM with a ceiling into the visible sentence of its notes, and removes the sentence from any
    /// other VM. Notes without it get it only if it `is_new`. The caller holds the VM's lock.
    ///
    /// # Errors
    /// [`Denied`]: the file is unchanged.
    pub fn update_sentence(&self, files: &impl SharedFiles, is_new: bool) -> Result<(), Denied> {
        let present = Self::read(files, &self.node, self.vm)?;
        if !is_new && !sentence::is_in(&present.text) {
            return Ok(());
        }
        let (size, next) = (
            Sizes::of(&present.percentage_base(files).unprepared()),
            present.config.next(),
        );
        let has_ceiling = present.is_prepared(files)?
            && (size.vcpus < next.max_vcpus() || size.memory < next.memory);
        let text = sentence::with(
            &present.text,
            has_ceiling.then_some((Cores::whole(size.vcpus), size.memory)),
        );
        if text == present.text {
            return Ok(());
        }
        present.replace(files, &text)
    }

    /// Adds `deflate-on-oom` to `args`. The caller has held the VM's lock since [`Self::read`].
    ///
    /// # Errors
    /// [`Denied`]: the file is unchanged.
    pub fn add_deflation(&self, files: &impl SharedFiles, runs: bool) -> Result<(), Denied> {
        let mut lines = ConfigLines::new(&self.text);
        let args = deflation::added_to(lines.at_next_start("args"));
        match runs {
            true => lines.set_pending("args", Some(&args)),
            false => lines.set_now("args", Some(&args)),
        }
        self.replace(files, &lines.text())
    }

    /// Makes `settings` pending in a VM that `runs`. The caller has held the VM's lock since [`Self::read`].
    ///
    /// # Errors
    /// [`Denied`]: the file is unchanged.
    pub fn set_at_next_start(
        &self,
        files: &impl SharedFiles,
        settings: &[Setting],
        runs: bool,
    ) -> Result<(), Denied> {
        let values = settings
            .iter()
            .map(|it| (it.option.clone(), Some(it.value.clone())));
        self.write_values(files, &mut self.record(files)?, &values.collect(), |_| {
            !runs
        })
    }

    /// The record's entry for setting the option `name` to `to`.
    fn written(&self, name: &str, to: Option<String>) -> Written {
        let from = match name {
            // An `Edit` has the number of all vCPUs for an unset `vcpus`.
            "vcpus" => Some(self.config.plugged_vcpus().to_string()),
            _ => ConfigLines::new(&self.text).active(name).map(str::to_owned),
        };
        Written {
            from,
            to,
            is_overwritten: false,
        }
    }

    /// Writes `values` to the configuration file: as pending values, unless they `apply_now`. Adds them to `record`
    /// first, so that the agent does not mistake them for manual edits.
    fn write_values(
        &self,
        files: &impl SharedFiles,
        record: &mut Record,
        values: &Values,
        apply_now: impl Fn(&str) -> bool,
    ) -> Result<(), Denied> {
        let mut lines = ConfigLines::new(&self.text);
        for (name, value) in values {
            if name != "args" {
                record
                    .written
                    .insert(name.clone(), self.written(name, value.clone()));
            }
            match apply_now(name) {
                true => lines.set_now(name, value.as_deref()),
                false => lines.set_pending(name, value.as_deref()),
            }
        }
        let mut text = lines.text();
        let config = VmConfig::parse(&text);
        if let (None, Some(why)) = (start_fault(&self.config), start_fault(&config)) {
            return Err(Denied::State(OutcomeCause::WouldNotStart(why)));
        }

        // After a release, the guest may still have a size that it needed, and the line about it in its notes.
        let left = self.agents_options();
        let pending = own_pending(record, &config, &text);
        let is_replaced = |option: &SizeOption| {
            values.contains_key(option.name()) || pending.iter().any(|name| name == option.name())
        };
        let is_spent = !left.is_empty()
            && left.iter().all(is_replaced)
            && VmFacts::read(files, self.vm)?.is_none();
        if is_spent {
            text = with_line(&text, None);
        }

        let mut intent = self.record(files)?;
        for (name, written) in record
            .written
            .iter()
            .filter(|(name, _)| values.contains_key(*name))
        {
            // The mark stays until the file has the value.
            let is_overwritten = intent
                .written
                .get(name)
                .is_some_and(|entry| entry.is_overwritten);
            let written = Written {
                is_overwritten,
                ..written.clone()
            };
            intent.written.insert(name.clone(), written);
        }
        intent.write(files, self.vm)?;
        if text != self.text {
            self.replace(files, &text)?;
        }
        // The baseline describes the running guest. A pending value enters it with the power cycle.
        let active = values
            .iter()
            .filter(|(name, _)| !is_spent && !config.is_pending(name));
        self.set_baseline(
            files,
            active.map(|(name, value)| (name.as_str(), value.as_deref())),
        )?;
        Ok(record.write(files, self.vm)?)
    }

    fn replace(&self, files: &impl SharedFiles, text: &str) -> Result<(), Denied> {
        let path = config_path(&self.node, self.vm);
        if !is_verbatim(&self.text) {
            let why = format!(
                "/etc/pve/{path} is not UTF-8, so the agent does not write it; correct the file"
            );
            return Err(FilesError::Failed(why).into());
        }
        // An editor, and the HA manager that moves the file, do not take the lock.
        if unlocked_config_with_text(files, &self.node, self.vm)?.1 != self.text {
            return Err(Denied::State(OutcomeCause::ConfigChanged));
        }
        Ok(files.replace(&path, text)?)
    }
}

/// The options of `config` whose pending values match those in `record`. `text` is the text of its file.
fn own_pending(record: &Record, config: &VmConfig, text: &str) -> Vec<String> {
    let lines = ConfigLines::new(text);
    let waits = |(name, written): &(&String, &Written)| {
        config.is_pending(name) && lines.at_next_start(name) == written.to.as_deref()
    };
    let pending = record.written.iter().filter(waits);
    pending.map(|(name, _)| name.clone()).collect()
}

/// The reason why Proxmox VE would refuse the values that `config` has at its next start.
fn start_fault(config: &VmConfig) -> Option<String> {
    let next = config.next();
    let is_too_large = next.balloon > Some(next.memory);
    start_rules::refusal(next)
        .or(is_too_large.then(|| format!("balloon is above the memory of {}", next.memory)))
}
