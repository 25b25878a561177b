//! The agent as a member of the cluster: it takes ownership of the VMs of its node and shares their data.
//!
//! A round runs once per tick. A round without events only reads.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::time::Duration;

use vm_autoscale_model::{
    ChangeResult, ConfiguredOptions, HandOverObstacle, Hold, LearnedState, Moment, NodeName,
    OutcomeCause, Pause, Resource, VmId, VmPresence,
};
use vm_autoscale_options::VmConfig;

use super::authorization::{Denied, read_config_text, unlocked_config};
use super::edits::Edits;
use super::facts::{LastChange, VmFacts};
use super::files::{FilesError, SharedFiles};
use super::ha::HaStatus;
use super::janitor::{Clock, Janitor};
use super::preparation_records::Preparations;
use super::report::{AgentReport, Reporter};
use super::round::{AppliedChange, Arrival, Round, View};
use super::unacquired::Unacquired;
use super::{pause, release_requests};

/// The time between two readings of the shared data of an own VM. A delayed write of the previous owner can overwrite
/// the data once; the agent restores them at the next reading.
const VERIFY_EVERY: Duration = Duration::from_secs(60);
/// After a longer interruption between rounds, all shared data are read again, because VMs can have moved away and back.
const LONGEST_BETWEEN_ROUNDS: Duration = Duration::from_secs(30);

/// The agent of this node as a member of the cluster.
#[derive(Debug, Clone)]
pub struct Member {
    node: NodeName,
    /// The VMs of this agent, with their shared data as last read or written.
    own: BTreeMap<VmId, OwnedVm>,
    unacquired: Unacquired,
    preparations: Preparations,
    /// Changes that are not stored in the shared data yet.
    unstored: BTreeMap<VmId, UnstoredChange>,
    pause: Option<Pause>,
    last_round: Option<Duration>,
    reporter: Reporter,
    janitor: Janitor,
}

#[derive(Debug, Clone)]
pub(super) struct OwnedVm {
    pub(super) facts: Option<VmFacts>,
    /// The time at which `facts` were read; `None` after an interruption between rounds.
    read: Option<Duration>,
    pub(super) edits: Edits,
}

#[derive(Debug, Clone, Default)]
struct UnstoredChange {
    done: BTreeMap<Resource, ChangeResult>,
    /// The times at which the changes took effect.
    times: Vec<Moment>,
    learned: Option<LearnedState>,
    /// The changes before these ones, in the shared data. A newer change that another agent stored since is kept.
    before: BTreeMap<Resource, LastChange>,
}

impl Member {
    /// The agent of `node`, without any VMs yet.
    pub fn new(node: NodeName) -> Self {
        Self {
            node,
            own: BTreeMap::new(),
            unacquired: Unacquired::default(),
            preparations: Preparations::default(),
            unstored: BTreeMap::new(),
            pause: None,
            last_round: None,
            reporter: Reporter::default(),
            janitor: Janitor::default(),
        }
    }

    pub fn node(&self) -> &NodeName {
        &self.node
    }

    /// Runs one round. Changes that cannot be stored are tried again in the next round.
    ///
    /// # Errors
    /// It is unknown whether changes are allowed, so nothing must be changed.
    pub fn round(&mut self, files: &impl SharedFiles, round: Round) -> Result<View, FilesError> {
        self.queue_notes(round.notes);
        if self
            .last_round
            .is_some_and(|last| round.at.saturating_sub(last) > LONGEST_BETWEEN_ROUNDS)
        {
            // The comparison of the settings continues: with a long `check_interval`, each round follows an interruption.
            for own in self.own.values_mut() {
                own.facts = None;
                own.read = None;
            }
        }
        self.last_round = Some(round.at);
        let clock = Clock { at: round.at, now: round.now };

        let mut view =
            View { ha: HaStatus::read(files)?, pause: self.read_pause(files)?, ..View::default() };
        // Nothing may fail after acquiring the VMs, because that reports an arrival only once.
        if round.quorate {
            view.release_requests = release_requests::for_node(files, &self.node)?;
        }

        self.forget_departed(files, &round.vms, clock.now, &mut view);
        // Store changes before acquiring the VMs, because an unstored change holds its VM.
        if round.quorate {
            self.store_changes(files, clock, &round.vms);
        }
        self.acquire_all(files, &round.vms, clock, round.quorate, &mut view);

        let unacquired = round.vms.iter().filter(|(vm, seen)| {
            let is_acquired = seen.free && round.quorate && !view.holds.contains_key(vm);
            // What the agent has kept of a guest is compared with its file only while the guest is free.
            let is_known =
                seen.free && self.own.get(vm).is_some_and(|own| own.baseline().is_some());
            seen.owner == self.node && (!is_acquired || seen.settings.is_none()) && !is_known
        });
        self.unacquired.refresh(files, &self.node, unacquired, clock.at);
        let own = self.own.iter();
        let own = own.filter_map(|(vm, own)| Some((*vm, own.baseline()?)));
        for (vm, baseline) in own.chain(self.unacquired.baselines()).collect::<BTreeMap<_, _>>() {
            view.configured.insert(vm, baseline.own);
            let values = baseline.agent_values();
            view.agent_values.extend(values.map(|(option, value)| ((vm, option), value)));
        }
        let here = round.vms.iter().filter(|(_, seen)| seen.owner == self.node);
        let configured =
            here.map(|(vm, seen)| (*vm, view.configured.get(vm).copied().or(seen.settings)));
        view.before_prepare = self.preparations.refresh(files, &self.node, configured, clock.at);
        if round.quorate {
            view.problem = self.housekeeping(files, round.report, clock, &mut view).err();
        }
        Ok(view)
    }

    /// Stores the remaining changes when the agent stops, and reports that it stopped.
    pub fn stop(&mut self, files: &impl SharedFiles, round: Round) -> Result<(), FilesError> {
        self.queue_notes(round.notes);
        let clock = Clock { at: round.at, now: round.now };
        self.store_changes(files, clock, &round.vms);
        let mut report = round.report;
        report.running = false;
        self.reporter.write_if_due(files, &self.node, report, clock.at, clock.now)
    }

    /// Queues the learned state of `vm` after an edit by hand or an undone shrink, so that the hold also applies after a
    /// migration.
    pub fn note_hold(&mut self, vm: VmId, learned: LearnedState) {
        self.unstored_change(vm).learned = Some(learned);
    }

    fn unstored_change(&mut self, vm: VmId) -> &mut UnstoredChange {
        let facts = self.own.get(&vm).and_then(|own| own.facts.as_ref());
        self.unstored.entry(vm).or_insert_with(|| UnstoredChange {
            before: facts.map(|facts| facts.changes.clone()).unwrap_or_default(),
            ..UnstoredChange::default()
        })
    }

    /// Queues changes that must be stored.
    fn queue_notes(&mut self, notes: Vec<AppliedChange>) {
        for note in notes {
            let unstored = self.unstored_change(note.done.change.vm);
            let resource = note.done.change.method.resource();
            unstored.times.push(note.done.at);
            unstored.done.insert(resource, note.done);
            unstored.learned = note.learned;
        }
    }

    /// Reads the pause of the cluster. It counts as ended if two rounds in a row do not find the file, because the file
    /// is missing for a moment while it is replaced.
    fn read_pause(&mut self, files: &impl SharedFiles) -> Result<Option<Pause>, FilesError> {
        let found = pause::for_cluster(files)?;
        let before = std::mem::replace(&mut self.pause, found.clone());
        Ok(found.or(before))
    }

    /// Acquires each free VM of this node, then checks whether the VM is a copy or was edited by hand.
    fn acquire_all(
        &mut self,
        files: &impl SharedFiles,
        vms: &BTreeMap<VmId, VmPresence>,
        clock: Clock,
        quorate: bool,
        view: &mut View,
    ) {
        let node = self.node.clone();
        let sources = OnceCell::new();
        for (vm, seen) in vms.iter().filter(|(_, seen)| seen.owner == node && seen.free) {
            if let Some(hold) = self.acquire(files, *vm, seen, clock, quorate, view) {
                view.holds.insert(*vm, hold);
            } else if quorate
                && let Some(own) = self.own.get_mut(vm)
                && let Some(is) = &seen.settings
                && let Err(why) = own
                    .recognise_copy(files, (&node, *vm), is, &sources, view)
                    .and_then(|()| own.compare(files, (&node, *vm), is, clock, view))
            {
                let why = HandOverObstacle::Text(why.to_string());
                view.holds.insert(*vm, Hold::HandOver { why });
                // The next round reads everything again.
                self.own.remove(vm);
            }
        }
    }

    /// Takes ownership of a VM that runs here. Returns the reason if it must not be changed now.
    fn acquire(
        &mut self,
        files: &impl SharedFiles,
        vm: VmId,
        seen: &VmPresence,
        clock: Clock,
        quorate: bool,
        view: &mut View,
    ) -> Option<Hold> {
        debug_assert!(seen.free);
        if let Some(state) = view.ha.blocking_state(vm) {
            return Some(Hold::Ha { state });
        }
        // The shared data are verified at intervals, and only with quorum.
        let is_fresh = |read: Duration| clock.at.saturating_sub(read) < VERIFY_EVERY;
        if quorate && !self.read_at(vm).is_some_and(is_fresh) {
            match self.adopt(files, vm, clock, view) {
                Ok(arrival) => view.arrivals.extend(arrival),
                Err(why) => {
                    self.own.remove(&vm);
                    return Some(Hold::HandOver { why: HandOverObstacle::Text(why.to_string()) });
                }
            }
        }
        // A change needs shared data that were read and that contain the previous change.
        let Some(own) = self.own.get_mut(&vm).filter(|own| own.read.is_some()) else {
            return Some(Hold::HandOver { why: HandOverObstacle::NotRead });
        };
        own.edits.track_identity(&seen.uuid);
        // Without quorum, returned memory cannot be recorded, and no other change is made anyway.
        (quorate && self.unstored.contains_key(&vm))
            .then_some(Hold::HandOver { why: HandOverObstacle::NotStored })
    }

    /// The time at which the shared data of `vm` were read, if they are known.
    fn read_at(&self, vm: VmId) -> Option<Duration> {
        self.own.get(&vm)?.read
    }

    /// Stores the remaining changes. If another node took the VM over, its agent is responsible.
    fn store_changes(
        &mut self,
        files: &impl SharedFiles,
        clock: Clock,
        vms: &BTreeMap<VmId, VmPresence>,
    ) {
        let due: Vec<VmId> = self.unstored.keys().copied().collect();
        for vm in due {
            let here = vms.get(&vm).is_some_and(|seen| seen.owner == self.node);
            match self.store_change(files, vm, clock, here) {
                Ok(()) => {
                    self.unstored.remove(&vm);
                }
                Err(why) => {
                    tracing::debug!("VM {vm}: cannot store the last change yet: {why}")
                }
            }
        }
    }

    fn store_change(
        &mut self,
        files: &impl SharedFiles,
        vm: VmId,
        clock: Clock,
        here: bool,
    ) -> Result<(), Denied> {
        let Some(mut facts) = VmFacts::read(files, vm)? else {
            return Ok(());
        };

        // Another node's data are written only if the VM is here, and then this node takes it over.
        if facts.owner != self.node {
            if !here {
                return Ok(());
            }
            unlocked_config(files, &self.node, vm)?;
            facts = facts.with_owner(self.node.clone(), clock.now);
        }

        if let Some(unstored) = self.unstored.get(&vm) {
            if unstored.done.is_empty() {
                facts.record_learned(unstored.learned.as_ref(), clock.now);
            }
            let is = match read_config_text(files, &self.node, vm) {
                Err(Denied::State(OutcomeCause::LeftNode(_))) => None,
                text => Some(VmConfig::parse(&text?).configured_options()),
            };
            for (resource, done) in &unstored.done {
                if !unstored.was_overtaken(*resource, &facts, &self.node) {
                    facts.record(done, unstored.learned.as_ref(), is.as_ref());
                }
            }
            for at in &unstored.times {
                facts.count_change(*at);
            }
        }
        facts.write(files, vm)?;
        if let Some(own) = self.own.get_mut(&vm).filter(|own| own.read.is_some()) {
            own.facts = Some(facts);
            own.read = Some(clock.at);
        }
        Ok(())
    }

    fn housekeeping(
        &mut self,
        files: &impl SharedFiles,
        report: AgentReport,
        clock: Clock,
        view: &mut View,
    ) -> Result<(), FilesError> {
        self.reporter.write_if_due(files, &self.node, report, clock.at, clock.now)?;
        let cleaned = self.janitor.clean_up(files, &self.node, clock)?;
        view.cleared = cleaned.removed;
        view.day = cleaned.day.transpose()?;
        Ok(())
    }

    /// Reads the shared data of a VM on this node, and takes the VM over if another agent owns it.
    fn adopt(
        &mut self,
        files: &impl SharedFiles,
        vm: VmId,
        clock: Clock,
        view: &mut View,
    ) -> Result<Option<Arrival>, Denied> {
        let was_own = self.read_at(vm).is_some();
        let known = self.own.remove(&vm);
        let is_new = known.is_none();
        let (known, edits) = known.map(|own| (own.facts, own.edits)).unwrap_or_default();
        let (read, was_rolled_back) = self.read_facts(files, vm, view)?;

        let (facts, arrival) = match read {
            None => (None, None),
            // This node is the owner. Restore the changes that a delayed write of the previous owner has overwritten.
            Some(mut facts) if facts.owner == self.node => {
                let regained = known.is_some_and(|known| facts.merge_lost_changes(&known));
                if regained || was_rolled_back {
                    facts.write(files, vm)?;
                }
                let arrival = (!was_own).then(|| Arrival::from_facts(vm, &facts));
                (Some(facts), arrival)
            }
            // Another node is the owner: take the VM over.
            Some(mut facts) => {
                let arrival = Arrival::from_facts(vm, &facts);
                if let Some(known) = known {
                    facts.merge_lost_changes(&known);
                }
                let facts = facts.with_owner(self.node.clone(), clock.now);
                // The list of VMs can be slightly outdated, so the configuration is checked.
                unlocked_config(files, &self.node, vm)?;
                facts.write(files, vm)?;
                (Some(facts), Some(arrival))
            }
        };

        // If this agent did not track the VM before, an open intent marks an interrupted change. After a crash, the
        // agent's own disk can also lack its last changes.
        if is_new && let Some(facts) = &facts {
            let times = facts.cooldowns(&self.node, clock.now).into_iter();
            view.cool_downs.extend(times.map(|(resource, at)| (vm, resource, at)));
        }
        self.own.insert(vm, OwnedVm { facts, read: Some(clock.at), edits });
        Ok(arrival)
    }

    /// Reads the shared data of `vm`, and removes those of an earlier VM. Also returns whether `vm` was rolled back.
    fn read_facts(
        &mut self,
        files: &impl SharedFiles,
        vm: VmId,
        view: &mut View,
    ) -> Result<(Option<VmFacts>, bool), Denied> {
        let mut read = VmFacts::read(files, vm)?;
        let mut was_rolled_back = false;

        // Without a `uuid`, a VM cannot be distinguished from an earlier one with the same number: the data are kept.
        if let Some(facts) = read.as_mut().filter(|facts| facts.identity().is_known()) {
            let config = unlocked_config(files, &self.node, vm)?;
            if facts.matches_config(&config) {
                was_rolled_back = facts.recognise_rollback(&config);
            } else {
                VmFacts::remove(files, vm)?;
                self.unstored.remove(&vm);
                view.replaced.push(vm);
                read = None;
            }
        }
        Ok((read, was_rolled_back))
    }

    /// Forgets the VMs that are not among the `selected` VMs of this node, and fills in [`View::deselected`].
    fn forget_departed(
        &mut self,
        files: &impl SharedFiles,
        selected: &BTreeMap<VmId, VmPresence>,
        now: Moment,
        view: &mut View,
    ) {
        for &vm in self.own.keys().filter(|vm| !selected.contains_key(vm)) {
            match self.unrestored_settings(files, vm, now) {
                Ok(original) => view.deselected.extend(original.map(|own| (vm, own))),
                // The VM was deleted, or has a fault that `doctor` reports.
                Err(why) => tracing::debug!("VM {vm} is no longer selected: {why}"),
            }
        }
        let is_here = |seen: &VmPresence| seen.owner == self.node;
        self.own.retain(|vm, _| selected.get(vm).is_some_and(is_here));
    }

    /// The configured options of `vm`, if the VM keeps a value of the agent even after a power cycle.
    fn unrestored_settings(
        &self,
        files: &impl SharedFiles,
        vm: VmId,
        now: Moment,
    ) -> Result<Option<ConfiguredOptions>, Denied> {
        let text = read_config_text(files, &self.node, vm)?;
        let config = VmConfig::parse(&text);
        let facts = VmFacts::read(files, vm)?;
        let Some(mut facts) = facts.filter(|facts| facts.matches_config(&config)) else {
            return Ok(None);
        };
        // An admin can have set sizes together with the tags.
        facts.accept(&text, now);
        let next = config.next().configured_options();
        let stays = |(option, value)| next.get(option) == value;
        let keeps_sizes = facts.baseline.agent_values().any(stays);
        Ok(keeps_sizes.then_some(facts.baseline.own))
    }
}

impl UnstoredChange {
    /// Whether another agent owned the VM in the meantime and changed `resource`, while the agent of `node` was
    /// stopped.
    fn was_overtaken(&self, resource: Resource, facts: &VmFacts, node: &NodeName) -> bool {
        let last = facts.changes.get(&resource);
        last.is_some_and(|last| last.node != *node && self.before.get(&resource) != Some(last))
    }
}
