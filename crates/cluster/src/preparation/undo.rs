//! Undoes `prepare`.
//!
//! A running VM gets its earlier values as pending ones, because `qm set` would give it all cores and all memory at once. Until
//! its power cycle, the agent and a release treat it as prepared. If their commands replace a pending value, a
//! [`Repair`] writes it again.

use super::{OwnedConfig, Record, Repair, Values, own_pending};
use crate::authorization::Denied;
use crate::facts::VmFacts;
use crate::files::{FilesError, SharedFiles};
use crate::notes::with_line;
use vm_autoscale_model::{LastBoot, Resource, SizeOption, Undone, VmId};
use vm_autoscale_pve::VmConfig;
use vm_autoscale_pve::advice::{deflation, resize as rules};
use vm_autoscale_pve::config_file::ConfigLines;

/// Pairs of a limiting option and the option that it limits.
const HOLDING: [(&str, &str); 2] = [("vcpus", "cores"), ("balloon", "memory")];

/// Records that a command which sets `options` is about to overwrite pending values of `rightsize` or an undo. Returns
/// their names, so that they are not mistaken for the admin's pending values. `text` is the file of `config`.
pub(crate) fn overwrite_undo(
    files: &impl SharedFiles,
    vm: VmId,
    (config, text): (&VmConfig, &str),
    options: &[(&str, String)],
) -> Result<Vec<String>, FilesError> {
    if !options.iter().any(|(name, _)| config.is_pending(name)) {
        return Ok(Vec::new());
    }
    // A record that cannot be used must not stop a change.
    let mut record = Record::read(files, vm).unwrap_or_default();
    let mut names = own_pending(&record, config, text);
    names.retain(|name| {
        record.has_values_of_commands() && options.iter().any(|(option, _)| option == name)
    });
    for (name, written) in &mut record.written {
        written.is_overwritten |= names.contains(name);
    }
    if !names.is_empty() {
        record.write(files, vm)?;
    }
    Ok(names)
}

impl OwnedConfig {
    /// Whether a rollback or a restore has brought back the whole preparation of `record`, which was undone. The agent can
    /// have had other sizes at the time of the snapshot.
    pub(super) fn is_prepared_again(&self, record: &Record) -> bool {
        let is_back = |name: &String| {
            let holds = |(option, of): &(&str, &str)| {
                name == option && record.changes.options.contains_key(*of)
            };
            self.has_pending(record, name)
                || HOLDING.iter().any(holds) && self.configured_value(name).is_some()
        };
        record.written.values().all(|entry| !entry.is_overwritten)
            && record.changes.options.keys().all(is_back)
    }

    /// The next repair for a VM that has lost `shares: 0` while `prepare --undo` is pending, so that it still has its ceiling.
    /// There are two: [`Repair::Shares`] sets `shares: 0` again, and then [`Repair::Undo`] makes its deletion pending.
    pub(super) fn repair_of_pending_undo(
        &self,
        files: &impl SharedFiles,
    ) -> Result<Option<Repair>, FilesError> {
        let record = self.record(files)?;
        let is_from_prepare = |option: SizeOption| {
            let value = option.text(self.configured.get(option));
            let prepared = record.changes.options.get(option.name());
            prepared.map(|prepared| prepared.was_pending(value.as_deref()))
        };
        let has_ceiling = record.changes.is_undone
            && self.config.next().memory < self.config.memory
            && is_from_prepare(SizeOption::Memory) == Some(true)
            && is_from_prepare(SizeOption::Balloon) != Some(false)
            && record.changes.options.contains_key("shares")
            && self.configured.balloon_minimum().is_some();
        let is_repaired = self.config.next().shares == Some(0)
            && (record.written.get("shares")).is_some_and(|it| it.to.as_deref() == Some("0"));
        Ok(match self.configured.shares {
            None if has_ceiling => Some(Repair::Shares),
            Some(0) if has_ceiling && is_repaired => Some(Repair::Undo("shares".to_owned(), None)),
            _ => None,
        })
    }

    /// The earlier values of the options that still have a value of `prepare`, and the names of all options.
    fn earlier_values(&self, record: &Record) -> (Values, Undone) {
        let (mut values, mut kept) = (Values::new(), Vec::new());
        for (name, prepared) in &record.changes.options {
            match self.configured_value(name) {
                value if value == prepared.before => {}
                value
                    if self.has_pending(record, name)
                        || self.exceeds_earlier_ceiling(record, name, value.as_deref()) =>
                {
                    values.insert(name.clone(), prepared.before.clone());
                }
                _ => kept.push(name.clone()),
            }
        }
        let args = self
            .configured_value("args")
            .filter(|_| record.changes.deflate_on_oom);
        if let Some(rest) = args.as_deref().and_then(deflation::removed_from) {
            values.insert("args".to_owned(), (!rest.is_empty()).then_some(rest));
        }
        let restored = values.keys().cloned().collect();
        // If the agent has raised `vcpus` or `balloon` above the restored ceiling, the VM would not start. It gets the configured value.
        let lines = ConfigLines::new(&self.text);
        for (name, _) in HOLDING {
            if self.exceeds_earlier_ceiling(record, name, lines.at_next_start(name)) {
                (values.entry(name.to_owned())).or_insert_with(|| self.configured_value(name));
            }
        }
        (values, Undone { restored, kept })
    }

    /// Whether this `value` of the option `name` does not fit the `cores` or the `memory` which the undo restores.
    fn exceeds_earlier_ceiling(&self, record: &Record, name: &str, value: Option<&str>) -> bool {
        let number = |value: Option<&str>| value?.parse::<u64>().ok();
        let earlier = |of: &str, default: u64| {
            let option = record
                .changes
                .options
                .get(of)
                .filter(|_| self.has_pending(record, of))?;
            option
                .before
                .as_deref()
                .map_or(Some(default), |text| number(Some(text)))
        };
        let (defaults, sockets) = (VmConfig::default(), self.config.next().sockets);
        let ceiling = match name {
            "vcpus" => {
                earlier("cores", defaults.cores.into()).map(|cores| cores * u64::from(sockets))
            }
            "balloon" => earlier("memory", defaults.memory.0),
            _ => None,
        };
        ceiling.is_some() && number(value) > ceiling
    }

    /// What [`Self::undo`] would do.
    ///
    /// # Errors
    /// The record cannot be read.
    pub fn plan_undo(&self, files: &impl SharedFiles) -> Result<Undone, FilesError> {
        Ok(self.earlier_values(&self.preparation(files)?).1)
    }

    /// Takes the preparation back. A VM that `runs` keeps its size until its next start. The caller has held the VM's lock
    /// since [`Self::read`].
    ///
    /// # Errors
    /// The VM would not start, or the files cannot be written. The call can be repeated.
    pub fn undo(&self, files: &impl SharedFiles, runs: bool) -> Result<Undone, Denied> {
        let mut record = self.preparation(files)?;
        let (values, undone) = self.earlier_values(&record);
        let onlined_vcpus = std::mem::take(&mut record.changes.onlines_vcpus);
        if record.changes.options.is_empty() && !record.changes.deflate_on_oom {
            if onlined_vcpus {
                record.write(files, self.vm)?;
            }
            return Ok(undone);
        }
        // These values make no difference to the running QEMU. If the agent has grown the guest to its ceiling, a release
        // still needs the limiting values.
        let is = &self.config;
        let agents_options = self.agents_options();
        let is_configured = |name| agents_options.iter().all(|option| option.name() != name);
        let has_all_memory = is.memory_given() == is.memory && is_configured("balloon");
        let is_idle = |name: &str| match name {
            "vcpus" => is.plugged_vcpus() == is.max_vcpus() && is_configured("vcpus"),
            "shares" => has_all_memory,
            "balloon" => {
                has_all_memory && is.balloon >= Some(is.memory) && values.get(name) == Some(&None)
            }
            _ => false,
        };
        record.changes.is_undone = true;
        self.write_values(files, &mut record, &values, |name| !runs || is_idle(name))?;
        Ok(undone)
    }

    /// Whether `prepare` has given the VM a `memory` that only its balloon keeps from it at its next start.
    ///
    /// # Errors
    /// The record cannot be read.
    pub fn has_ceiling(&self, files: &impl SharedFiles) -> Result<bool, FilesError> {
        let next = self
            .config
            .next_as_configured(&self.configured)
            .configured_options();
        Ok(next.most_memory() < next.memory
            && self.has_pending(&self.preparation(files)?, "memory"))
    }

    /// Takes back the memory options of a VM without a balloon driver, as [`Self::undo`] does. It is prepared again once it has one.
    ///
    /// # Errors
    /// The VM would not start, or the files cannot be written. The call can be repeated.
    pub fn undo_ceiling(&self, files: &impl SharedFiles, runs: bool) -> Result<(), Denied> {
        let mut record = self.preparation(files)?;
        let (mut values, _) = self.earlier_values(&record);
        values.retain(|name, _| {
            name == "args" || rules::options(Resource::Memory).contains(&name.as_str())
        });
        (record.changes.was_corrected, record.changes.deflate_on_oom) = (true, false);
        if let Some(range) = record.ranges.get_mut(&Resource::Memory) {
            range.lowered = Some([(self.vm, LastBoot::NoDriver)].into());
        }
        self.write_values(files, &mut record, &values, |_| !runs)
    }

    /// Removes the line in the notes and the shared data of a released VM, if pending values of `rightsize` or an undo replace
    /// all that they record. The caller has held the VM's lock since [`Self::read`].
    ///
    /// # Errors
    /// The files cannot be read or written.
    pub fn remove_spent_line(&self, files: &impl SharedFiles) -> Result<(), Denied> {
        let record = self.record(files)?;
        let pending = own_pending(&record, &self.config, &self.text);
        let left = self.agents_options();
        let is_replaced = |option: &SizeOption| pending.iter().any(|name| name == option.name());
        if record.has_values_of_commands() && !left.is_empty() && left.iter().all(is_replaced) {
            self.replace(files, &with_line(&self.text, None))?;
            VmFacts::remove(files, self.vm)?;
        }
        Ok(())
    }
}
