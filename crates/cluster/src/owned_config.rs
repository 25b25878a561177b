//! A guest's configuration together with its baseline, and the writes to its file that `qm set` cannot make.

use crate::authorization::{Denied, is_verbatim, read_config_text, unlocked_config_with_text};
use crate::baseline::Baseline;
use crate::facts::VmFacts;
use crate::files::{FilesError, SharedFiles, config_path, facts_path};
use crate::notes::{Occasion, sentence, text_for, with_line};
use crate::preparation_records::{is_prepared, read_record, write_record};
use vm_autoscale_host::clock;
use vm_autoscale_model::{
    ConfiguredOptions, Cores, Moment, NodeName, OutcomeCause, SizeOption, UserLimits, UserSettings,
    VmId, VmSettings,
};
use vm_autoscale_options::config_file::ConfigLines;
use vm_autoscale_options::{VmConfig, read_notes};
use vm_autoscale_preparation::{
    Applied, Change, Circumstances, GuestFile, Preparation, Record, Repair,
};

/// A guest's configuration, with its configured sizes.
#[derive(Debug, Clone)]
pub struct OwnedConfig {
    pub node: NodeName,
    pub vm: VmId,
    pub at: Moment,
    pub text: String,
    /// The present configuration.
    pub config: VmConfig,
    /// The sizes without the changes of the agent.
    pub configured: ConfiguredOptions,
    /// The record of these sizes; `None` if no agent has changed the guest.
    pub baseline: Option<Baseline>,
    pub lines: ConfigLines,
    /// See [`GuestFile::unfinished`].
    unfinished: Vec<SizeOption>,
}

impl OwnedConfig {
    pub fn read(files: &impl SharedFiles, node: &NodeName, vm: VmId) -> Result<Self, Denied> {
        let text = read_config_text(files, node, vm)?;
        let facts = VmFacts::find(files, node, vm, &text)?;
        Ok(Self::new(node, vm, text, facts))
    }

    fn new(node: &NodeName, vm: VmId, text: String, facts: Option<VmFacts>) -> Self {
        let config = VmConfig::parse(&text);
        let at = clock::now();
        let unfinished = facts.as_ref().map(|facts| facts.left_pending(&text));
        let baseline = facts.map(|mut facts| {
            facts.accept(&text, at);
            facts.baseline
        });
        let configured =
            baseline.as_ref().map_or(config.configured_options(), |baseline| baseline.own);
        Self {
            node: node.clone(),
            vm,
            lines: ConfigLines::new(&text),
            text,
            config,
            configured,
            at,
            baseline,
            unfinished: unfinished.unwrap_or_default(),
        }
    }

    /// The settings `own` with the limits that `manage` and users have set for the guest.
    pub fn with_limits(
        &self,
        files: &impl SharedFiles,
        own: &VmSettings,
    ) -> Result<VmSettings, FilesError> {
        Ok(own.with_limits(&self.limits(files)?).into_owned())
    }

    /// The limits that `manage` and users have set for the guest.
    pub fn limits(&self, files: &impl SharedFiles) -> Result<UserLimits, FilesError> {
        let users = crate::user_settings::read(files, self.vm)?;
        let is_own = users.identity().can_be(self.config.identity());
        Ok(if is_own { users.limits.valid_at(self.at) } else { UserLimits::default() })
    }

    /// What `prepare` and `rightsize` have done to the guest.
    pub fn preparation(&self, files: &impl SharedFiles) -> Result<Preparation<'_>, FilesError> {
        Ok(self.with_record(read_record(files, self.vm)?))
    }

    /// The same, for a reader that must not fail. A record that cannot be read does not count; `doctor` reports it.
    pub fn known_preparation(&self, files: &impl SharedFiles) -> Preparation<'_> {
        self.with_record(read_record(files, self.vm).unwrap_or_default())
    }

    fn with_record(&self, record: Record) -> Preparation<'_> {
        Preparation::new(self.file(), record)
    }

    pub(crate) fn file(&self) -> GuestFile<'_> {
        GuestFile {
            config: &self.config,
            lines: &self.lines,
            configured: self.configured,
            unfinished: &self.unfinished,
        }
    }

    /// The size option `name`, if the agent set its active value.
    pub fn set_by_agent(&self, name: &str) -> Option<SizeOption> {
        self.config.differing_from(&self.configured).find(|option| option.name() == name)
    }

    /// The options whose active values differ from the configured ones, including those with a pending value.
    fn agents_options(&self) -> Vec<SizeOption> {
        let is = self.config.configured_options();
        let differs = |option: &SizeOption| is.get(*option) != self.configured.get(*option);
        SizeOption::ALL.into_iter().filter(differs).collect()
    }

    /// Writes the configured `balloon` in place of the agent's. Unlike `qm set`, this leaves the running guest its size. An
    /// auto-ballooned VM keeps `shares: 0`. It replaces a pending `balloon` of this program, which needs a repair then.
    /// The caller has held the VM's lock since [`Self::read`].
    ///
    /// # Errors
    /// [`Denied`]: the file is unchanged.
    pub fn restore_balloon(
        &self,
        files: &impl SharedFiles,
        now: Moment,
    ) -> Result<Vec<crate::Edit>, Denied> {
        if self.configured.balloon > Some(self.config.memory.min(self.config.next().memory)) {
            return Err(Denied::State(OutcomeCause::Edited));
        }
        let shares = self.configured.balloon.is_none().then_some(SizeOption::Shares);
        let preparation = self.known_preparation(files);
        let may_replace = |option: &SizeOption| {
            !self.config.is_pending(option.name())
                || *option == SizeOption::Balloon
                    && preparation.own_pending().contains(&option.name())
        };
        let options = shares.into_iter().chain([SizeOption::Balloon]);
        self.write_options(files, &self.configured, options.filter(may_replace), now)
    }

    /// Deletes `balloon`, which ends auto-ballooning, and with it the agent's `shares: 0`. Unlike `qm set`, this leaves the running guest
    /// its size. The caller has held the VM's lock since [`Self::read`].
    ///
    /// # Errors
    /// [`Denied`]: the file is unchanged.
    pub fn delete_minimum(
        &self,
        files: &impl SharedFiles,
        now: Moment,
    ) -> Result<Vec<crate::Edit>, Denied> {
        if !self.configured.auto_ballooning().can_lower()
            || self.config.is_pending(SizeOption::Balloon.name())
        {
            return Err(Denied::State(OutcomeCause::Edited));
        }
        let without = ConfiguredOptions { balloon: None, ..self.configured };
        self.write_options(files, &without, [SizeOption::Shares, SizeOption::Balloon], now)
    }

    /// Writes the configured `vcpus` of a stopped VM in place of the agent's. The caller has held the VM's lock since [`Self::read`].
    ///
    /// # Errors
    /// [`Denied`]: the file is unchanged.
    pub fn restore_vcpus(
        &self,
        files: &impl SharedFiles,
        now: Moment,
    ) -> Result<Vec<crate::Edit>, Denied> {
        if self.configured.vcpus > Some(self.config.next().max_vcpus()) {
            return Err(Denied::State(OutcomeCause::Edited));
        }
        let vcpus = self.set_by_agent(SizeOption::Vcpus.name());
        self.write_options(files, &self.configured, vcpus, now)
    }

    /// Writes that a running VM, whose vCPUs the agent plugs itself, has `count` of them, and keeps those of its next start. Returns the
    /// edits by hand that the caller must report. The caller has held the VM's lock since [`Self::read`].
    ///
    /// # Errors
    /// [`Denied`]: the file is unchanged.
    pub fn write_vcpus(
        &self,
        files: &impl SharedFiles,
        count: u32,
        in_notes: bool,
        now: Moment,
    ) -> Result<Vec<crate::Edit>, Denied> {
        let name = SizeOption::Vcpus.name();
        unlocked_config_with_text(files, &self.node, self.vm)?;
        if !self.config.is_plugged_by_agent() {
            return Err(Denied::State(OutcomeCause::Edited));
        }
        let is_configured_size = self.configured.cpu_size() == Some(Cores::whole(count));
        let active = if is_configured_size { self.configured.vcpus } else { Some(count) };
        let at_start = self.config.next_as_configured(&self.configured).vcpus;

        let mut facts = match VmFacts::find(files, &self.node, self.vm, &self.text)? {
            Some(facts) if facts.owner == self.node => facts,
            Some(facts) => facts.with_owner(self.node.clone(), now),
            None => VmFacts::new(
                self.node.clone(),
                &self.config,
                &read_notes(&self.text).unwrap_or_default(),
                now,
            ),
        };
        let mut edits = facts.accept(&self.text, now);
        edits.retain(|edit| !is_prepared(files, self.vm, edit));
        let setting = active.map_or(("delete", name.to_owned()), |count| (name, count.to_string()));
        facts.baseline.record_intent(&self.config.configured_options(), &[setting], now);
        // A pending value ends when the active one equals it.
        if active == at_start {
            facts.baseline.own.vcpus = at_start;
        }
        facts.write(files, self.vm)?;

        let mut lines = self.lines.clone();
        lines.set_now(name, active.map(|count| count.to_string()).as_deref());
        lines.set_pending(name, at_start.map(|count| count.to_string()).as_deref());
        let text = text_for(facts, &lines.text(), &Occasion::AfterCommand, in_notes, now);
        if text != self.lines.text() {
            self.replace(files, &text)?;
        }
        Ok(edits)
    }

    /// Writes those of the `values` that are among `which` and that the file lacks. Returns the edits by hand that no round has settled yet, which
    /// the caller must report.
    fn write_options(
        &self,
        files: &impl SharedFiles,
        values: &ConfiguredOptions,
        which: impl IntoIterator<Item = SizeOption>,
        now: Moment,
    ) -> Result<Vec<crate::Edit>, Denied> {
        let mut lines = self.lines.clone();
        let mut options = Vec::new();
        for option in which {
            let name = option.name();
            let value = option.text(values.get(option));
            if self.config.configured_options().get(option) != values.get(option) {
                lines.set_now(name, value.as_deref());
                options.push(value.map_or(("delete", name.to_owned()), |value| (name, value)));
            }
        }
        let intent = crate::record_intent(files, &self.node, self.vm, &options, now)?;
        self.replace(files, &lines.text())?;
        Ok(intent.edits)
    }

    fn apply(
        &self,
        files: &impl SharedFiles,
        change: &Change,
        runs: bool,
    ) -> Result<Applied, Denied> {
        let applied = self.preparation(files)?.apply(change, runs);
        applied.map_err(|why| Denied::State(OutcomeCause::WouldNotStart(why)))
    }

    /// Makes `change` in the file of a VM; one that `runs` gets pending values. Notes that say nothing of a preparation stay so, unless
    /// it belongs `in_notes`. The caller has held the VM's lock since [`Self::read`].
    ///
    /// # Errors
    /// The VM would not start, or the files cannot be written. The call can be repeated with a new change.
    pub fn write(
        &self,
        files: &impl SharedFiles,
        change: &Change,
        runs: bool,
        in_notes: bool,
    ) -> Result<(), Denied> {
        let applied = self.apply(files, change, runs)?;
        let has_line = in_notes || sentence::is_in(&self.text);
        let line = if has_line { applied.line.as_deref() } else { None };
        let mut text = sentence::with(&applied.text, line);
        // After a release, the guest may still have a size that it needed, and the line about it in its notes.
        let left = self.agents_options();
        let is_replaced = |option: &SizeOption| {
            let name = option.name();
            change.differences(&self.lines).contains_key(name)
                || applied.own_pending.iter().any(|it| it == name)
        };
        let is_spent = !left.is_empty()
            && left.iter().all(is_replaced)
            && VmFacts::read(files, self.vm)?.is_none();
        if is_spent {
            text = with_line(&text, None);
        }
        let is_new_text = text != self.lines.text();
        if is_new_text || !applied.configured.is_empty() {
            write_record(files, self.vm, &applied.intent)?;
        }
        if is_new_text {
            self.replace(files, &text)?;
        }
        self.finish(files, &applied)
    }

    /// Stores that `pct set` is about to make `change`.
    ///
    /// # Errors
    /// The record cannot be read or written. The guest must not be changed.
    pub fn begin_change(&self, files: &impl SharedFiles, change: &Change) -> Result<(), Denied> {
        let applied = self.apply(files, change, false)?;
        Ok(write_record(files, self.vm, &applied.intent)?)
    }

    /// Stores that `pct set` has made `change`.
    pub fn end_change(&self, files: &impl SharedFiles, change: &Change) -> Result<(), Denied> {
        self.finish(files, &self.apply(files, change, false)?)
    }

    /// Writes the baseline and the record for a file that has the values of `applied`.
    fn finish(&self, files: &impl SharedFiles, applied: &Applied) -> Result<(), Denied> {
        let text = read_config_text(files, &self.node, self.vm)?;
        if !applied.configured.is_empty()
            && self.baseline.is_some()
            && let Some(mut facts) = VmFacts::find(files, &self.node, self.vm, &text)?
        {
            let config = VmConfig::parse(&text);
            let now = clock::now();
            facts.accept(&text, now);
            let was = facts.baseline.own;
            let mut own = facts.baseline.own;
            let mut names = Vec::new();
            for (option, value) in &applied.configured {
                own.set(*option, *value);
                names.push(option.name());
            }
            // This also forgets the agent's recent values, so that the new size is not mistaken for one of them.
            facts.baseline.adopt_configured_options(&own, &names);
            let [is, next] = [&config, config.next()].map(VmConfig::configured_options);
            facts.baseline.accept_with_pending(&is, &next, &[], now);
            // A clone has its baseline in its notes, and needs a file only if the configured size has changed.
            if own != was || files.read(&facts_path(self.vm))?.is_some() {
                facts.write(files, self.vm)?;
            }
        }
        Ok(write_record(files, self.vm, &applied.record)?)
    }

    /// Makes the repairs of [`Preparation::next_start`], and returns them. The caller has held the VM's lock since [`Self::read`].
    ///
    /// # Errors
    /// The files cannot be read or written. The call can be repeated.
    pub fn repair(
        &self,
        files: &impl SharedFiles,
        circumstances: Circumstances,
        in_notes: bool,
    ) -> Result<Vec<Repair>, Denied> {
        let preparation = self.preparation(files)?;
        let (found, change) = preparation.next_start(circumstances);
        if let Some((record, lines)) = preparation.with_withheld() {
            self.replace(files, &lines.text())?;
            write_record(files, self.vm, &record)?;
        } else if !found.repairs.is_empty() {
            self.write(files, &change, circumstances.runs, in_notes)?;
        }
        Ok(found.repairs)
    }

    /// Takes our pending values out of a hibernated VM, until a repair after its resume. The caller has held the VM's lock since
    /// [`Self::read`].
    pub fn withhold(&self, files: &impl SharedFiles) -> Result<(), Denied> {
        if self.config.is_hibernated()
            && let Some((record, lines)) = self.preparation(files)?.withhold()
        {
            write_record(files, self.vm, &record)?;
            self.replace_despite_lock(files, &lines.text())?;
        }
        Ok(())
    }

    /// Gives a new clone the limits of its template, and keeps it prepared for them. Limits of its own have precedence.
    pub fn inherit_limits(&self, files: &impl SharedFiles) -> Result<(), Denied> {
        let preparation = self.preparation(files)?;
        // The template can have been deleted.
        let template = preparation.template().and_then(|vm| read_record(files, vm).ok());
        let Some(mut inherited) = template.and_then(|record| preparation.inherited(&record)) else {
            return Ok(());
        };
        let inherit = |settings: &mut UserSettings| {
            inherited.update(settings.limits.admin);
            settings.limits.admin = inherited;
            settings.limits.prepare = true;
            Ok(())
        };
        crate::change_user_settings(files, &self.node, self.vm, inherit).map(drop)
    }

    /// Removes the line in the notes and the shared data of a released VM, if pending values of this program replace all that they
    /// record. The caller has held the VM's lock since [`Self::read`].
    pub fn remove_spent_line(&self, files: &impl SharedFiles) -> Result<(), Denied> {
        let preparation = self.preparation(files)?;
        let left = self.agents_options();
        let pending = preparation.pending_sizes();
        let next = self.config.next().configured_options();
        let is_replaced = |option: &SizeOption| {
            pending.contains(&option.name())
                || *option == SizeOption::Memory && next.memory == self.configured.memory
        };
        if !left.is_empty() && left.iter().all(is_replaced) {
            self.replace(files, &with_line(&self.text, None))?;
            VmFacts::remove(files, self.vm)?;
        }
        Ok(())
    }

    fn replace(&self, files: &impl SharedFiles, text: &str) -> Result<(), Denied> {
        unlocked_config_with_text(files, &self.node, self.vm)?;
        self.replace_despite_lock(files, text)
    }

    fn replace_despite_lock(&self, files: &impl SharedFiles, text: &str) -> Result<(), Denied> {
        let path = config_path(&self.node, self.vm);
        if !is_verbatim(&self.text) {
            let why = format!(
                "/etc/pve/{path} is not UTF-8, so the agent does not write it; correct the file"
            );
            return Err(FilesError::Failed(why).into());
        }
        // An editor, and the HA manager that moves the file, do not take the lock.
        if read_config_text(files, &self.node, self.vm)? != self.text {
            return Err(Denied::State(OutcomeCause::ConfigChanged));
        }
        Ok(files.replace(&path, text)?)
    }
}
