//! Keeps the line in a guest's configuration file up to date, and raises the `memory` in the file of a container.
//!
//! The line is written before a command, with the values before and after it, and again after the command. So a copy
//! finds the configured options at each instant, also if the agent is killed in between.

use super::{baseline_of_copy, line, placement, restore_command_from_notes, unknown_line};
use crate::authorization::{
    Denied, config_digest, is_verbatim, read_config_text, record_intent, unlocked_config,
    unlocked_config_with_text,
};
use crate::edits::Edit;
use crate::facts::VmFacts;
use crate::files::{SharedFiles, config_path, container_path};
use vm_autoscale_model::{GuestKind, Mib, Moment, NodeName, OutcomeCause, SizeOption, VmId};
use vm_autoscale_options::{VmConfig, read_notes};

/// The moment at which the agent writes the configuration file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Occasion {
    /// The intent of a command is stored for the configuration with this digest. Any other configuration is not written,
    /// because its new digest would let the command overwrite the edit of an admin.
    BeforeCommand(String),
    /// A command has ended, with any result.
    AfterCommand,
    /// A release has restored all that it can.
    Release,
}

/// A change of a guest's configuration file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rewrite {
    pub before: String,
    pub after: String,
    path: String,
    node: NodeName,
}

impl Rewrite {
    /// The change that the file of the guest needs at `occasion`, if any. `is_wanted` is the setting `record_in_notes`.
    pub fn plan(
        files: &impl SharedFiles,
        (node, kind, vm): (&NodeName, GuestKind, VmId),
        occasion: &Occasion,
        is_wanted: bool,
        now: Moment,
    ) -> Result<Option<Self>, Denied> {
        let before = read_config_text(files, node, vm)?;
        let is_edited = matches!(occasion, Occasion::BeforeCommand(digest) if config_digest(&before).as_ref() != Some(digest));
        if is_edited || !is_verbatim(&before) {
            return Ok(None);
        }
        let config = VmConfig::parse(&before);
        let facts = VmFacts::read(files, vm)?.filter(|facts| facts.matches_config(&config));
        let after = match facts {
            Some(facts) => text_for(facts, &before, occasion, is_wanted, now),
            None if *occasion == Occasion::Release && is_spent(vm, &before) => {
                placement::with_line(&before, None)
            }
            None => return Ok(None),
        };
        if after == before {
            return Ok(None);
        }
        unlocked_config(files, node, vm)?;
        let path = match kind {
            GuestKind::Qemu => config_path(node, vm),
            GuestKind::Lxc => container_path(node, vm),
        };
        let node = node.clone();
        Ok(Some(Self { before, after, path, node }))
    }

    /// Stores the intent to raise `memory` of the container `vm` to `size`, and returns the change that writes it together with
    /// the line. Unlike `pct set`, this leaves the control group alone. `is_wanted` is the setting `record_in_notes`.
    ///
    /// The edits of other options that the intent has added to the baseline are returned too. The result is `None` if the file has
    /// as much, if the container has no baseline, or if an admin's `memory` is pending or has not been reported yet.
    pub fn raise_memory(
        files: &impl SharedFiles,
        (node, vm): (&NodeName, VmId),
        size: Mib,
        is_wanted: bool,
        now: Moment,
    ) -> Result<Option<(Self, Vec<Edit>)>, Denied> {
        let option = SizeOption::Memory.name();
        let (config, before) = unlocked_config_with_text(files, node, vm)?;
        if config.memory >= size || config.is_pending(option) {
            return Ok(None);
        }
        if !is_verbatim(&before) {
            return Err(Denied::State("the configuration is not valid UTF-8".to_owned().into()));
        }
        let read_facts = || VmFacts::find(files, node, vm, &before);
        let Some(mut facts) = read_facts()? else {
            return Ok(None);
        };
        let edits = facts.accept(&before, now);
        if edits.iter().any(|edit| edit.option == SizeOption::Memory) {
            return Ok(None);
        }

        let intent = record_intent(files, node, vm, &[(option, size.0.to_string())], now)?;
        let facts = read_facts()?.unwrap_or(facts);
        let raised = VmConfig::text_with(&before, option, size.0);
        let rewrite = Self {
            after: text_for(facts, &raised, &Occasion::AfterCommand, is_wanted, now),
            before,
            path: container_path(node, vm),
            node: node.clone(),
        };
        Ok(Some((rewrite, intent.edits)))
    }

    /// Replaces the file. The caller has held the guest's lock since it got this change.
    ///
    /// # Errors
    /// [`Denied`]: the file is unchanged.
    pub fn write(&self, files: &impl SharedFiles) -> Result<(), Denied> {
        // An editor, and the HA manager that moves the file, do not take the lock.
        match files.read_settled(&self.path)? {
            Some(text) if text == self.before => Ok(files.replace(&self.path, &self.after)?),
            Some(_) => Err(Denied::State(OutcomeCause::ConfigChanged)),
            None => Err(Denied::State(OutcomeCause::LeftNode(self.node.clone()))),
        }
    }
}

/// The configuration `text` of a guest with the shared data `facts`, as it must be at `occasion`.
pub(crate) fn text_for(
    mut facts: VmFacts,
    text: &str,
    occasion: &Occasion,
    is_wanted: bool,
    now: Moment,
) -> String {
    let line = match occasion {
        Occasion::BeforeCommand(_) => line(&facts.baseline, facts.baseline.targets()),
        Occasion::AfterCommand | Occasion::Release => {
            facts.accept(text, now);
            line(&facts.baseline, facts.baseline.agent_values())
        }
    };
    let text = match unknown_line(text) {
        Some(_) => text.to_owned(),
        None if is_wanted => placement::with_line(text, line.as_deref()),
        None => placement::with_line(text, None),
    };

    // `pct` refuses the value 0 for a running container, so a release deletes the option. The effect is the same.
    let cpulimit = SizeOption::Cpulimit.name();
    let is_deleted = VmConfig::has_options(&text, &[("delete", cpulimit.to_owned())]);
    if *occasion == Occasion::Release && facts.baseline.had_zero_cpulimit() && is_deleted {
        VmConfig::text_with(&text, cpulimit, 0)
    } else {
        text
    }
}

/// Whether the line in the configuration `text` of a guest without shared data records nothing that could be restored.
fn is_spent(vm: VmId, text: &str) -> bool {
    unknown_line(text).is_none()
        && !has_recorded_values(text)
        && restore_command_from_notes(vm, text).is_none()
}

/// Whether the line in the configuration `text` has the configured value for a size of the guest.
fn has_recorded_values(text: &str) -> bool {
    let notes = read_notes(text).unwrap_or_default();
    let copy = baseline_of_copy(&VmConfig::parse(text), &notes);
    copy.agent_values().next().is_some()
}

/// Whether `vm` has a size of the agent whose original value is only in the shared data: the notes lack it, or do not prove it.
pub fn is_only_record(
    files: &impl SharedFiles,
    node: &NodeName,
    vm: VmId,
    now: Moment,
) -> Result<bool, Denied> {
    let text = read_config_text(files, node, vm)?;
    let Some(mut facts) = VmFacts::find(files, node, vm, &text)? else {
        return Ok(false);
    };
    facts.accept(&text, now);
    let notes = read_notes(&text).unwrap_or_default();
    let line = line(&facts.baseline, facts.baseline.agent_values());
    let counts = baseline_of_copy(&VmConfig::parse(&text), &notes).own == facts.baseline.own;
    Ok(line.is_some_and(|line| !counts || !notes.contains(&line)))
}
