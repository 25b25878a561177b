//! The shared data of a VM, which follow it to any node: `/etc/pve/vm-autoscale/vms/<vmid>.json`.
//!
//! The file has one writer at a time: the agent of the node that it names as owner. An agent that takes a VM over first
//! writes its own node into the file, and then changes the VM.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use vm_autoscale_host::clock;
use vm_autoscale_model::{
    Amount, ChangeResult, ConfiguredOptions, DecodeError, Format, Identity, LearnedState,
    MOST_CHANGES, Method, Moment, NodeName, Resource, SizeOption, Stored, VmId, sanitize,
};
use vm_autoscale_options::{VmConfig, read_notes};

use super::baseline::Baseline;
use super::copies::Sources;
use super::edits::Edit;
use super::files::{FilesError, SharedFiles, facts_path};
use super::migration::first_facts;
use super::notes;

const DAY_MINUTES: i64 = 24 * 60;
/// The time within which a command has changed the guest, also if it waits for the guest's lock.
const USUAL_COMMAND: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FactsError {
    #[error(transparent)]
    Files(#[from] FilesError),
    /// The file is damaged. It is kept, because it can contain the only copy of a baseline.
    #[error(
        "/etc/pve/{path} is damaged ({why}); the agent does not change the guest until the file is repaired, or moved away \
         if the guest's current CPU and memory settings are the ones you want"
    )]
    Damaged { path: String, why: String },
    /// A later version of this program wrote it.
    #[error(
        "a later version wrote /etc/pve/{path}; the agent does not change the guest until this node is upgraded"
    )]
    Later { path: String },
}

/// The last change of a resource that took effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct LastChange {
    /// The time, by the clock of the node that made the change.
    pub at: Moment,
    pub node: NodeName,
    #[serde(rename = "lever")]
    pub method: Method,
    pub from: Amount,
    /// The value after the change, as read back.
    pub to: Amount,
}

/// The data of one VM that the agents share.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct VmFacts {
    version: u32,
    /// The node whose agent can change the VM and this file.
    pub owner: NodeName,
    /// The number of the ownership. It increases with each change of the owner, so an agent sees that it lost the VM in
    /// between.
    pub term: u64,
    /// The time of writing, by the owner's clock.
    pub written: Moment,
    /// The `uuid` of the VM, which distinguishes it from a later VM with the same number. Unknown if the VM has none.
    #[serde(default)]
    uuid: Option<String>,
    /// The `uid` in `meta`, which Proxmox VE 9.3 gives to each guest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    uid: Option<String>,
    /// The `vmgenid` of the VM at the last comparison. A new value means that the VM was restored or rolled back.
    #[serde(default)]
    generation: Option<String>,
    /// The creation time of the VM, which its backups and clones have too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) created: Option<u64>,
    /// The configured options for `release`, and the values that the agent set.
    pub baseline: Baseline,
    /// The last change of each resource that took effect.
    #[serde(default)]
    pub changes: BTreeMap<Resource, LastChange>,
    /// The minutes since 1970 of the changes in the last 24 hours, oldest first; at most [`MOST_CHANGES`].
    #[serde(default)]
    change_minutes: VecDeque<i64>,
    /// The learned state of the VM, stored as it was received: a version that cannot read it must still be able to read
    /// the baseline.
    #[serde(default)]
    learned: Option<LearnedState>,
}

impl Stored for VmFacts {
    const FORMAT: Format = Format::Facts;
}

impl VmFacts {
    /// The data of a VM that no agent has changed, with the configuration `config` at `now`. The `notes` show whether
    /// the VM is a copy of a VM that an agent has changed.
    pub fn new(owner: NodeName, config: &VmConfig, notes: &str, now: Moment) -> Self {
        Self {
            version: Format::Facts.version(),
            owner,
            term: 1,
            written: now,
            uuid: config.uuid.clone(),
            uid: config.uid.clone(),
            generation: config.generation.clone(),
            created: config.created,
            baseline: notes::baseline_of_copy(config, notes),
            changes: BTreeMap::new(),
            change_minutes: VecDeque::new(),
            learned: None,
        }
    }

    /// As [`Self::new`]. The `notes` can also give the VM more than it has, if the shared data of its source confirm them.
    pub(super) fn with_sources(
        files: &impl SharedFiles,
        (node, vm): (&NodeName, VmId),
        config: &VmConfig,
        notes: &str,
        now: Moment,
    ) -> Result<Self, FilesError> {
        let mut facts = Self::new(node.clone(), config, notes, now);
        let noted = notes::baseline_in_notes(config, notes);
        if noted != facts.baseline && config.created.is_some() {
            let sources = Sources::read(files)?;
            let mut own = facts.baseline.own;
            for resource in Resource::ALL {
                if sources.confirm(vm, config, &noted.own, resource) {
                    for option in
                        SizeOption::ALL.into_iter().filter(|it| it.method().resource() == resource)
                    {
                        own.set(option, noted.own.get(option));
                    }
                }
            }
            if own != facts.baseline.own {
                facts.baseline =
                    Baseline::from_configured_options(own, &config.configured_options());
            }
        }
        Ok(facts)
    }

    pub fn read(files: &impl SharedFiles, vm: VmId) -> Result<Option<Self>, FactsError> {
        let path = facts_path(vm);
        let Some(text) = files.read_settled(&path)? else {
            return Ok(None);
        };
        match Self::decode(&text) {
            Ok(facts) => Ok(Some(facts)),
            Err(DecodeError::Unknown(_)) => Err(FactsError::Later { path }),
            Err(DecodeError::Damaged(e)) => {
                let why = sanitize(&e.to_string(), 120);
                let first = first_facts(files, vm, &text)?;
                first.map(Some).ok_or(FactsError::Damaged { path, why })
            }
        }
    }

    /// The shared data of `vm`, or the data in its notes if it is a copy. `None` if no agent has changed the VM.
    pub fn find(
        files: &impl SharedFiles,
        node: &NodeName,
        vm: VmId,
        text: &str,
    ) -> Result<Option<Self>, FactsError> {
        let config = VmConfig::parse(text);
        let facts = Self::read(files, vm)?.filter(|facts| facts.matches_config(&config));
        let notes = read_notes(text).unwrap_or_default();
        if facts.is_some()
            || notes.is_empty() && !config.configured_options().has_grown_into_slots()
        {
            return Ok(facts);
        }
        let facts = Self::with_sources(files, (node, vm), &config, &notes, clock::now())?;
        let is_copy = facts.baseline.agent_values().next().is_some();
        Ok(is_copy.then_some(facts))
    }

    /// Adds the changes that people made since the last comparison to the baseline, and returns them.
    pub fn accept(&mut self, text: &str, now: Moment) -> Vec<Edit> {
        let config = VmConfig::parse(text);
        let is = config.configured_options();
        let was_restored = self.was_restored(&config, text);
        let edits = self.baseline.edits(&is, was_restored);
        let next = config.next().configured_options();
        self.baseline.accept_with_pending(&is, &next, &edits, now);
        self.store_identity(&config);
        edits
    }

    /// The options of an interrupted change that wait for a power cycle, according to the configuration `text`.
    pub fn left_pending(&self, text: &str) -> Vec<SizeOption> {
        let config = VmConfig::parse(text);
        let is = config.configured_options();
        let next = config.next().configured_options();
        let mut left = self.baseline.left_pending(&is, &next);
        // `qm` removes a pending value with a write of its own, after the last vCPU or DIMM.
        left.extend(SizeOption::ALL.into_iter().filter(|option| {
            self.baseline.was_set(*option)
                && config.is_pending(option.name())
                && next.get(*option) == is.get(*option)
        }));
        left
    }

    /// The identifiers that distinguish the VM from a later one with the same number.
    pub(super) fn identity(&self) -> Identity<'_> {
        Identity::new(&self.uuid, &self.uid)
    }

    /// Whether the data can belong to the VM with the configuration `config`, and not to an earlier one with the same
    /// number.
    ///
    /// An admin can change the `uuid` of a VM, but the `vmgenid` then stays the same. A new VM has new values of both.
    pub fn matches_config(&self, config: &VmConfig) -> bool {
        let has_uids = self.uid.is_some() && config.uid.is_some();
        self.identity().can_be(config.identity())
            || (self.generation.is_some() && self.generation == config.generation)
            || (!has_uids && self.has_size_set_by_agent(config))
            || self.is_restored_with_new_identity(config)
    }

    /// Whether `config` is a backup of the VM that was restored over it with new identifiers. It then has the same creation
    /// time, and a `balloon` and `shares` that the agent has set.
    fn is_restored_with_new_identity(&self, config: &VmConfig) -> bool {
        let is = config.configured_options();
        let own = &self.baseline.own;
        let was_set = |option| is.get(option) != own.get(option);
        self.created.is_some()
            && self.created == config.created
            && was_set(SizeOption::Balloon)
            && (was_set(SizeOption::Shares) || own.shares == Some(0))
            && self.baseline.accounts_for(&is)
    }

    /// Whether the VM was restored from a backup or rolled back to a snapshot since the last comparison. If so, the
    /// agent's values in the notes of the backup are added, and the configured sizes are those of that time again.
    pub(super) fn was_restored(&mut self, config: &VmConfig, text: &str) -> bool {
        let notes = read_notes(text).unwrap_or_default();
        let was_restored = match self.generation {
            Some(_) => self.generation != config.generation,
            None => self.has_restored_sizes(config, text, &notes),
        };
        if was_restored {
            let noted = notes::baseline_in_notes(config, &notes);
            self.baseline.add_copied_values(&noted);
            self.baseline.lower_to(&noted);
        }
        was_restored
    }

    /// Whether an agent has earlier set the present sizes of a guest without `vmgenid`, such as a container. These are
    /// the sizes of a snapshot, or new values that the agent set according to the notes, as in a restored backup.
    fn has_restored_sizes(&self, config: &VmConfig, text: &str, notes: &str) -> bool {
        let is = config.configured_options();
        let edits = self.baseline.edits(&is, false);
        // A person can also restore the configured sizes by hand.
        let is_snapshot = |then: &VmConfig| then.configured_options().has_sizes_of(&is);
        let is_rolled_back = || {
            !is.has_sizes_of(&self.baseline.own)
                && VmConfig::at_snapshots(text).iter().any(is_snapshot)
        };
        let was_set = |edit: &Edit| notes::was_set(notes, edit.option, edit.to);
        edits.iter().any(was_set) || !edits.is_empty() && is_rolled_back()
    }

    /// Stores a new `vmgenid` or `uuid` if all sizes of the VM are known, as after a rollback that changed no size.
    /// Returns whether one of them is new.
    pub(super) fn recognise_rollback(&mut self, config: &VmConfig) -> bool {
        let is_new = (self.generation != config.generation
            || self.uuid != config.uuid
            || self.uid != config.uid)
            && self.baseline.is_settled(&config.configured_options());
        if is_new {
            self.store_identity(config);
        }
        is_new
    }

    /// Stores the `uuid` and the `vmgenid` of the VM.
    pub(super) fn store_identity(&mut self, config: &VmConfig) {
        self.uuid.clone_from(&config.uuid);
        self.uid.clone_from(&config.uid);
        self.generation.clone_from(&config.generation);
        self.created = config.created;
    }

    /// Whether `config` is a container that still has a size which the agent set. A container is identified by its
    /// first network card, which an admin can replace.
    fn has_size_set_by_agent(&self, config: &VmConfig) -> bool {
        let last_set = |resource| self.changes.get(&resource).map(|change| change.to);
        let cpulimit = config.cpulimit.map(Amount::Cpu);
        let cores = (SizeOption::Cores, config.configured_options().get(SizeOption::Cores));
        config.container.is_some()
            && (self.baseline.agent_values().any(|set| set == cores)
                || last_set(Resource::Memory) == Some(Amount::Memory(config.memory))
                || (cpulimit.is_some() && last_set(Resource::Cpu) == cpulimit))
    }

    /// Writes the data of `vm`. Only the owner may call this.
    pub fn write(&self, files: &impl SharedFiles, vm: VmId) -> Result<(), FilesError> {
        files.replace(&facts_path(vm), &self.encode()?)
    }

    /// The same data after `node` took the VM over at `now`.
    pub fn with_owner(self, node: NodeName, now: Moment) -> Self {
        Self { owner: node, term: self.term.saturating_add(1), written: now, ..self }
    }

    /// Removes the data of `vm` after the release.
    pub fn remove(files: &impl SharedFiles, vm: VmId) -> Result<(), FilesError> {
        files.remove(&facts_path(vm)).map(|_| ())
    }

    /// Restores changes of the owner that are in `known` but missing here, and returns whether there were any.
    ///
    /// A delayed write of the previous owner can overwrite newer data.
    pub fn merge_lost_changes(&mut self, known: &Self) -> bool {
        let own = |change: &LastChange| change.node == known.owner;
        let mut regained = false;
        for (resource, change) in known.changes.iter().filter(|(_, change)| own(change)) {
            if self.term <= known.term && self.changes.get(resource) != Some(change) {
                self.changes.insert(*resource, change.clone());
                self.learned.clone_from(&known.learned);
                self.change_minutes.clone_from(&known.change_minutes);
                self.baseline.merge_lost_changes(&known.baseline);
                regained = true;
            }
        }
        self.term = self.term.max(known.term);
        regained
    }

    /// Stores a change that took effect, and the learned state after it. `is` is the present configuration, if the VM is
    /// still on this node.
    pub fn record(
        &mut self,
        done: &ChangeResult,
        learned: Option<&LearnedState>,
        is: Option<&ConfiguredOptions>,
    ) {
        let change = &done.change;
        let to = done.now.get().unwrap_or(change.to);
        let last = LastChange {
            at: done.at,
            node: self.owner.clone(),
            method: change.method,
            from: change.from,
            to,
        };
        self.baseline.note_change(change, done.at, is);
        self.changes.insert(change.method.resource(), last);
        self.written = done.at;
        self.learned = learned.cloned();
    }

    /// Stores the learned state after an edit by hand at `now`.
    pub(super) fn record_learned(&mut self, learned: Option<&LearnedState>, now: Moment) {
        self.learned = learned.cloned();
        self.written = now;
    }

    /// Counts a change that took effect at `at`.
    pub fn count_change(&mut self, at: Moment) {
        let minute = at.minute();
        self.change_minutes.push_back(minute);
        let old = |first: &i64| *first < minute - DAY_MINUTES;
        while self.change_minutes.len() > MOST_CHANGES as usize
            || self.change_minutes.front().is_some_and(old)
        {
            self.change_minutes.pop_front();
        }
    }

    /// The times from which the cooldowns count for an agent of `node` that starts `now`. A change without a stored end has lasted at
    /// most until now.
    pub(super) fn cooldowns(&self, node: &NodeName, now: Moment) -> Vec<(Resource, Moment)> {
        let made = self.changes.iter().filter(|(_, change)| change.node == *node);
        let mut times: Vec<_> = made.map(|(resource, change)| (*resource, change.at)).collect();
        let open = self.baseline.unfinished_intents();
        times.extend(open.map(|(option, intent)| (option.method().resource(), intent.at)));
        for (resource, begun) in &self.baseline.begun {
            if self.changes.get(resource).is_none_or(|change| change.at < *begun) {
                times.push((*resource, now.min(*begun + USUAL_COMMAND)));
            }
        }
        times
    }

    /// The state that the last owner's decisions had learned.
    pub fn learned(&self) -> Option<LearnedState> {
        self.learned.clone()
    }

    /// The number of changes that took effect since `then`, within the last 24 hours.
    pub fn changes_since(&self, then: Moment) -> usize {
        let first = then.minute();
        self.change_minutes.iter().filter(|minute| **minute >= first).count()
    }
}

#[cfg(test)]
mod tests;
