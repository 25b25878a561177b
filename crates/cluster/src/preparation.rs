//! The record of what `prepare` changed in a VM, `/etc/pve/vm-autoscale/prepared/<vmid>.json`, and its undo.
//!
//! The record is written before the VM changes, and outlasts a release. It never holds `args`, which can hold secrets.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::authorization::{Denied, is_verbatim, read_config_text, unlocked_config_with_text};
use crate::edits::Edit;
use crate::facts::VmFacts;
use crate::files::{FilesError, SharedFiles, check_format, config_path};
use crate::notes::with_line;
use vm_autoscale_host::clock;
use vm_autoscale_model::{
    Format, Identity, NodeName, OutcomeCause, OwnerSettings, Setting, SizeOption, Stored, Undone,
    VmId, VmSettings,
};
use vm_autoscale_pve::advice::deflation;
use vm_autoscale_pve::config_file::ConfigLines;
use vm_autoscale_pve::{VmConfig, start_rules};

/// The directory of the records.
pub(super) const PREPARED: &str = "vm-autoscale/prepared";

#[derive(Debug, Default, Serialize, Deserialize)]
struct Record {
    /// Tells the VM from a later one with the same VMID.
    uuid: Option<String>,
    uid: Option<String>,
    options: BTreeMap<String, PreparedOption>,
    /// Whether `prepare` added `deflate-on-oom` to `args`.
    deflate_on_oom: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct PreparedOption {
    /// The owner's value; `None` if the option was not set.
    before: Option<String>,
    /// The values of each `prepare` since then. The last one can have failed.
    staged: BTreeSet<String>,
}

impl PreparedOption {
    fn was_staged(&self, value: Option<&str>) -> bool {
        value.is_some_and(|value| self.staged.contains(value))
    }
}

impl Stored for Record {
    const FORMAT: Format = Format::Preparation;
}

fn path(vm: VmId) -> String {
    format!("{PREPARED}/{vm}.json")
}

impl Record {
    fn read(files: &impl SharedFiles, vm: VmId) -> Result<Self, FilesError> {
        let path = path(vm);
        let record = files.read(&path)?.map_or(Ok(Self::default()), Self::decode);
        record.map_err(|why| FilesError::Failed(format!("/etc/pve/{path} cannot be used: {why}")))
    }
}

/// Removes the record of `vm`, unless it has an unknown format.
pub(super) fn remove_record(files: &impl SharedFiles, vm: VmId) -> Result<(), FilesError> {
    if files.read(&path(vm))?.is_some()
        && check_format(files, &path(vm), Format::Preparation).is_ok()
    {
        files.remove(&path(vm))?;
    }
    Ok(())
}

/// Whether `edit` is a value of `prepare` that has taken effect, and so no edit by hand.
pub(super) fn is_prepared(files: &impl SharedFiles, vm: VmId, edit: &Edit) -> bool {
    let record = Record::read(files, vm).unwrap_or_default();
    record
        .options
        .get(edit.option.name())
        .is_some_and(|prepared| {
            prepared.was_staged(edit.option.text(edit.to).as_deref())
                && prepared.before == edit.option.text(edit.from)
        })
}

/// A guest's configuration, with the values that its owner has set.
#[derive(Debug)]
pub struct OwnedConfig {
    node: NodeName,
    vm: VmId,
    /// The text of the file.
    pub text: String,
    /// The present configuration.
    pub config: VmConfig,
    /// The sizes without the changes of the agent.
    pub owner: OwnerSettings,
}

impl OwnedConfig {
    /// Reads the guest `vm` of `node`.
    ///
    /// # Errors
    /// The guest is not on the node, or its configuration or shared data cannot be read.
    pub fn read(files: &impl SharedFiles, node: &NodeName, vm: VmId) -> Result<Self, Denied> {
        let text = read_config_text(files, node, vm)?;
        let config = VmConfig::parse(&text);
        let owner = VmFacts::find(files, node, vm, &text)?.map(|mut facts| {
            facts.accept(&text, clock::now());
            facts.baseline.own
        });
        let owner = owner.unwrap_or(config.owner_settings());
        Ok(Self {
            node: node.clone(),
            vm,
            text,
            config,
            owner,
        })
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
        let users = crate::user_settings::read(files, self.vm)?;
        Ok(match users.identity().can_be(self.config.identity()) {
            true => own
                .with_limits(&users.limits.valid_at(clock::now()))
                .into_owned(),
            false => own.clone(),
        })
    }

    /// The size option `name`, if the configuration has a value of the agent for it.
    pub fn set_by_agent(&self, name: &str) -> Option<SizeOption> {
        self.config
            .differing_from(&self.owner)
            .find(|option| option.name() == name)
    }

    /// The owner's value of the option `name` at the next start.
    fn owners_value(&self, name: &str) -> Option<String> {
        match self.set_by_agent(name) {
            Some(option) => option.text(self.owner.get(option)),
            None => ConfigLines::new(&self.text)
                .at_next_start(name)
                .map(str::to_owned),
        }
    }

    fn record(&self, files: &impl SharedFiles) -> Result<Record, FilesError> {
        let record = Record::read(files, self.vm)?;
        let is_same = Identity::new(&record.uuid, &record.uid).can_be(self.config.identity());
        Ok(match is_same {
            true => record,
            false => Record::default(),
        })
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
        let mut record = self.record(files)?;
        record.uuid.clone_from(&self.config.uuid);
        record.uid.clone_from(&self.config.uid);
        record.deflate_on_oom |= deflates;
        for Setting { option, value } in settings {
            let before = self.owners_value(option);
            let prepared = record.options.entry(option.clone()).or_default();
            if !prepared.was_staged(before.as_deref()) {
                *prepared = PreparedOption {
                    before,
                    staged: BTreeSet::new(),
                };
            }
            prepared.staged.insert(value.clone());
        }
        files.replace(&path(self.vm), &record.encode()?)
    }

    /// Gives the owner new `values` for the options that the agent has set. The guest keeps its present size.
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

    /// The earlier values of the options that still have a value of `prepare`, and the names of all options.
    fn earlier_values(&self, record: Record) -> (BTreeMap<String, Option<String>>, Undone) {
        let (mut values, mut kept) = (BTreeMap::new(), Vec::new());
        for (name, prepared) in record.options {
            match self.owners_value(&name) {
                value if value == prepared.before => {}
                value if prepared.was_staged(value.as_deref()) => {
                    values.insert(name, prepared.before);
                }
                _ => kept.push(name),
            }
        }
        let args = self.owners_value("args").filter(|_| record.deflate_on_oom);
        if let Some(rest) = args.as_deref().and_then(deflation::removed_from) {
            values.insert("args".to_owned(), (!rest.is_empty()).then_some(rest));
        }
        let restored = values.keys().cloned().collect();
        (values, Undone { restored, kept })
    }

    /// What [`Self::undo`] would do.
    ///
    /// # Errors
    /// The record cannot be read.
    pub fn plan_undo(&self, files: &impl SharedFiles) -> Result<Undone, FilesError> {
        Ok(self.earlier_values(self.record(files)?).1)
    }

    /// Takes the preparation back. A VM that `runs` keeps its size until its next start; `qm set` would give it all cores
    /// and all memory at once. The caller has held the VM's lock since [`Self::read`].
    ///
    /// # Errors
    /// The VM would not start, or the files cannot be written. The call can be repeated.
    pub fn undo(&self, files: &impl SharedFiles, runs: bool) -> Result<Undone, Denied> {
        let (values, undone) = self.earlier_values(self.record(files)?);
        if !values.is_empty() {
            let mut text = self.text_with(&values, runs);
            if let (None, Some(why)) = (
                start_fault(&self.config),
                start_fault(&VmConfig::parse(&text)),
            ) {
                return Err(Denied::State(OutcomeCause::WouldNotStart(why)));
            }
            // A release can have left a size that the guest needed, with its line in the notes.
            let left: Vec<_> = self.config.differing_from(&self.owner).collect();
            let is_spent = !left.is_empty()
                && left.iter().all(|option| values.contains_key(option.name()))
                && VmFacts::read(files, self.vm)?.is_none();
            if is_spent {
                text = with_line(&text, None);
            }
            self.replace(files, &text)?;
            if !is_spent {
                self.set_baseline(
                    files,
                    values
                        .iter()
                        .map(|(name, value)| (name.as_str(), value.as_deref())),
                )?;
            }
        }
        remove_record(files, self.vm)?;
        Ok(undone)
    }

    /// The configuration with `values`. In a VM that `runs`, only those are active that make no difference to QEMU.
    fn text_with(&self, values: &BTreeMap<String, Option<String>>, runs: bool) -> String {
        let is = &self.config;
        let balloon = values.get("balloon").and_then(Option::as_deref);
        let mut lines = ConfigLines::new(&self.text);
        for (name, value) in values {
            let is_idle = match name.as_str() {
                "vcpus" => is.plugged_vcpus() == is.max_vcpus(),
                "shares" => is.memory_given() == is.memory,
                "balloon" => is.balloon >= Some(is.memory) && balloon.is_none(),
                _ => false,
            };
            match is_idle || !runs {
                true => lines.set_now(name, value.as_deref()),
                false => lines.set_pending(name, value.as_deref()),
            }
        }
        lines.text()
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

/// The reason why Proxmox VE would refuse the values that `config` has at its next start.
fn start_fault(config: &VmConfig) -> Option<String> {
    let next = config.next();
    let is_too_large = next.balloon > Some(next.memory);
    start_rules::refusal(next)
        .or(is_too_large.then(|| format!("balloon is above the memory of {}", next.memory)))
}
