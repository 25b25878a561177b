//! Runs the rounds of the crate `cluster` in a thread that may block. A tick waits for a round only for a limited time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use super::spent::RemoteBudgetUse;
use crate::commands::Users;
use vm_autoscale_cluster::{
    AgentReport, AppliedChange, DryRunChanges, FilesError, Load, LoadSum, Member, Mounted,
    ReadOnly, Round, View, migrate_guests, pause,
};
use vm_autoscale_decide::Learned;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{Job, clock};
use vm_autoscale_model::{
    ClusterFindings, HandOverObstacle, Hold, LearnedState, Moment, NodeName, Pause, Resource, VmId,
    VmPresence, lock,
};
use vm_autoscale_observe::Readings;
use vm_autoscale_record::{State, VmState};

/// The time limit for a round in a tick. A round without events takes milliseconds; while the cluster synchronises,
/// writes block.
const ROUND_LIMIT: Duration = Duration::from_millis(50);
/// The time limit if no earlier round has findings that are still valid.
const FIRST_LIMIT: Duration = Duration::from_secs(1);
/// The time for which the findings of a round are valid while the next one runs. Before each change, the agent reads
/// the conditions again.
const FINDINGS_VALID: Duration = Duration::from_secs(3);
/// The time limit for the running round and for the last report, each, when the agent stops.
const STOP_LIMIT: Duration = Duration::from_secs(3);

/// The load of the guests in `state`, for the other nodes.
pub(super) fn load(state: &State) -> Load {
    let sum = |resource: Resource| {
        let of = |vm: &VmState| {
            let of = vm.resource(resource);
            Some((of.need.get()?.value(), of.allocation.get()?.value()))
        };
        let known = state.vms.iter().filter_map(of);
        let (need, allocation) = known.reduce(|all, one| (all.0 + one.0, all.1 + one.1))?;
        Some(LoadSum { need: resource.amount(need), allocation: resource.amount(allocation) })
    };
    Load { guests: state.vms.len(), sums: Resource::ALL.into_iter().filter_map(sum).collect() }
}

/// The data of the thread that may block.
#[derive(Debug)]
struct Worker {
    member: Member,
    /// Whether the files of the guests on this node have their present form.
    is_migrated: bool,
    files: Mounted,
    /// The changes that a dry run keeps in memory; `None` in the daemon.
    unwritten: Option<DryRunChanges>,
    layout: Layout,
    users: Users,
    spent: RemoteBudgetUse,
}

/// The findings of a round, and the pause of this node.
type RoundResult = (Result<View, FilesError>, Option<Pause>);

/// The last round that ended without an error.
#[derive(Debug)]
struct LastRound {
    at: Instant,
    /// The guests that the round could acquire, without those that the agent has changed since.
    covered: BTreeSet<VmId>,
}

impl LastRound {
    /// The `findings` of this round while the next one runs. That round can find more about guests that the last one did not cover,
    /// so the agent does not change these guests.
    fn findings_for(
        &self,
        mut findings: ClusterFindings,
        vms: &BTreeMap<VmId, VmPresence>,
    ) -> ClusterFindings {
        // Each settled edit counts once.
        findings.by_hand.retain(|edit| !edit.settled);
        let new = vms.iter().filter(|(_, seen)| seen.free);
        for (vm, _) in new.filter(|(vm, _)| !self.covered.contains(vm)) {
            let why = HandOverObstacle::BeingRead;
            findings.holds.entry(*vm).or_insert(Hold::HandOver { why });
        }
        findings
    }
}

/// The interface between the daemon and the crate `cluster`.
#[derive(Debug)]
pub(super) struct ClusterWorker {
    worker: Arc<Mutex<Worker>>,
    job: Job<RoundResult>,
    /// The pause of this node at the end of the last round.
    pause: Option<Pause>,
    /// Whether the last round failed and no earlier findings are valid.
    silent: bool,
    last: Option<LastRound>,
    /// The findings of the last round without an error, however old. They are used to return reclaimed memory while
    /// /etc/pve does not answer.
    known: ClusterFindings,
    /// [`LastRound::covered`] for the current round.
    covers: BTreeSet<VmId>,
    /// Changes that were not passed to the worker yet.
    notes: Vec<AppliedChange>,
    /// The learned state of VMs with new holds that were not passed to the worker yet.
    new_holds: BTreeMap<VmId, LearnedState>,
    /// The managed VMs at the last round.
    vms: BTreeMap<VmId, VmPresence>,
    began: Instant,
}

impl ClusterWorker {
    pub(super) fn new(
        layout: &Layout,
        node: &NodeName,
        users: Users,
        spent: RemoteBudgetUse,
        writes: bool,
    ) -> Self {
        let worker = Worker {
            is_migrated: false,
            member: Member::new(node.clone()),
            files: Mounted::new(layout.clone()),
            unwritten: (!writes).then(DryRunChanges::default),
            layout: layout.clone(),
            users,
            spent,
        };
        Self {
            worker: Arc::new(Mutex::new(worker)),
            job: Job::default(),
            pause: None,
            silent: false,
            last: None,
            known: ClusterFindings::default(),
            covers: BTreeSet::new(),
            notes: Vec::new(),
            new_holds: BTreeMap::new(),
            vms: BTreeMap::new(),
            began: Instant::now(),
        }
    }

    /// Queues a change that took effect, so that the next round stores it for the other nodes.
    pub(super) fn queue_change(&mut self, note: AppliedChange) {
        let vm = note.done.change.vm;
        self.covers.remove(&vm);
        if let Some(last) = &mut self.last {
            last.covered.remove(&vm);
        }
        self.notes.push(note);
    }

    /// Queues the learned state of `vm` with a new hold, so that the next round stores it for the other nodes.
    pub(super) fn note_hold(&mut self, vm: VmId, learned: LearnedState) {
        self.new_holds.insert(vm, learned);
    }

    /// Runs one round with the result of `readings`. `busy` are the VMs on which the agent itself is working. If the
    /// findings are `silent`, only reclaimed memory is returned.
    pub(super) async fn round(
        &mut self,
        readings: &Readings,
        busy: &BTreeSet<VmId>,
        report: AgentReport,
    ) -> (View, ClusterFindings) {
        self.vms = readings.presence();

        // A worker that is still in an earlier round starts no new one, so the notes stay queued.
        let mut notes = Vec::new();
        let mut new_holds = BTreeMap::new();
        if self.job.is_idle() {
            new_holds = std::mem::take(&mut self.new_holds);
            notes = take_free(&mut self.notes, busy);
            let free = self.vms.iter().filter(|(_, seen)| seen.free);
            self.covers = free.map(|(vm, _)| *vm).collect();
        }

        // Without settings, the round does not check a VM for edits by hand while the agent works on it.
        for (_, vm) in self.vms.iter_mut().filter(|(vm, _)| busy.contains(vm)) {
            vm.settings = None;
        }
        let round = Round {
            now: readings.at,
            at: self.began.elapsed(),
            quorate: readings.is_quorate(),
            vms: self.vms.clone(),
            notes,
            report,
        };

        // The wait is short only if the last findings are still valid after it, also on a busy node.
        let outlasts_wait =
            |last: &&LastRound| last.at.elapsed() + ROUND_LIMIT * 10 < FINDINGS_VALID;
        let last = self.last.as_ref().filter(outlasts_wait);
        let limit = last.map_or(FIRST_LIMIT, |_| ROUND_LIMIT);
        let found = self.run(limit, |w| w.round(round, new_holds)).await;
        self.take_result(found)
    }

    async fn run(
        &mut self,
        limit: Duration,
        work: impl FnOnce(&mut Worker) -> RoundResult + Send + 'static,
    ) -> Option<RoundResult> {
        let worker = Arc::clone(&self.worker);
        self.job.run_within(limit, move || work(&mut lock(&worker))).await
    }

    /// Turns the result of the worker into findings. `found` is `None` if the worker is late.
    fn take_result(&mut self, found: Option<RoundResult>) -> (View, ClusterFindings) {
        let silent = match found {
            Some((view, pause)) => {
                self.pause = pause;
                match view {
                    Ok(view) => {
                        self.silent = false;
                        let findings = view.findings(&self.vms, self.pause.clone());
                        self.known = findings.clone();
                        self.last =
                            Some(LastRound { at: Instant::now(), covered: self.covers.clone() });
                        return (view, findings);
                    }
                    Err(why) => {
                        self.last = None;
                        why.to_string()
                    }
                }
            }
            // The worker is late. The previous findings apply while they are valid.
            None => match self.last_round() {
                Some(last) => {
                    return (View::default(), last.findings_for(self.known.clone(), &self.vms));
                }
                None => format!(
                    "the cluster file system has not answered for {} s",
                    FIRST_LIMIT.as_secs()
                ),
            },
        };

        self.silent = true;
        let findings = ClusterFindings {
            silent: Some(silent),
            pause: self.pause.clone().or(self.known.pause.clone().filter(|it| it.cluster)),
            configured: self.known.configured.clone(),
            before_prepare: self.known.before_prepare.clone(),
            agent_values: self.known.agent_values.clone(),
            ..ClusterFindings::default()
        };
        (View::default(), findings)
    }

    /// The last round, while its findings are valid.
    fn last_round(&self) -> Option<&LastRound> {
        let last = self.last.as_ref();
        last.filter(|last| last.at.elapsed() < FINDINGS_VALID)
    }

    /// Whether the last round failed and no earlier findings are valid.
    pub(super) fn is_silent(&self) -> bool {
        self.silent
    }

    /// Reports to the other nodes that this agent was stopped on purpose.
    pub(super) async fn stop(&mut self, report: AgentReport) {
        // A round that writes often outlasts its tick.
        self.job.wait(STOP_LIMIT).await;
        if !self.job.is_idle() {
            return;
        }
        let mut round = Round {
            now: clock::now(),
            at: self.began.elapsed(),
            quorate: true,
            vms: self.vms.clone(),
            notes: std::mem::take(&mut self.notes),
            report,
        };
        let new_holds = std::mem::take(&mut self.new_holds);
        let stop = move |w: &mut Worker| {
            w.note_holds(new_holds);
            w.report_managed(&mut round);
            let _lock = w.files.lock_shared_data();
            let stopped = w.member.stop(&w.files, round);
            (stopped.map(|()| View::default()), None)
        };
        if let Some((Err(why), _)) = self.run(STOP_LIMIT, stop).await {
            tracing::debug!("the stop could not be announced to the other nodes: {why}");
        }
    }
}

impl Worker {
    fn note_holds(&mut self, new_holds: BTreeMap<VmId, LearnedState>) {
        for (vm, learned) in new_holds {
            self.member.note_hold(vm, learned);
        }
    }

    /// Lists the managed guests in the report. Other nodes cannot derive them, because each node has its own settings.
    fn report_managed(&self, round: &mut Round) {
        let own = round.vms.iter().filter(|it| it.1.owner == *self.member.node());
        round.report.managed = own.map(|(vm, _)| *vm).collect();
    }

    fn round(&mut self, mut round: Round, new_holds: BTreeMap<VmId, LearnedState>) -> RoundResult {
        self.note_holds(new_holds);
        self.report_managed(&mut round);
        let _lock = self.files.lock_shared_data();
        let pause = pause::effective_for_node(&self.layout);
        round.report.paused = pause.as_ref().map(|pause| pause.by.clone());
        let node = self.member.node();
        let is_here = |vm| round.vms.get(&vm).is_some_and(|vm| vm.owner == *node);
        self.users.refresh(is_here);
        self.spent.refresh();
        let files = self.files.for_one_pass();
        if round.quorate
            && self.unwritten.is_none()
            && !std::mem::replace(&mut self.is_migrated, true)
        {
            // The readers convert such files too, so a failure loses nothing.
            if let Err(why) = migrate_guests(&files, self.member.node()) {
                tracing::debug!("the files of an earlier release are not converted: {why}");
            }
        }
        let view = match &self.unwritten {
            None => self.member.round(&files, round),
            Some(unwritten) => self.member.round(&ReadOnly { files, unwritten }, round),
        };
        self.is_migrated &= view.as_ref().is_ok_and(|view| view.arrivals.is_empty());
        (view, pause)
    }
}

/// Takes the changes of the VMs on which no command is working. A release sets the configured values again: if an earlier change
/// were stored after that, its value would count as the agent's, and the configured value as changed by hand.
fn take_free(notes: &mut Vec<AppliedChange>, busy: &BTreeSet<VmId>) -> Vec<AppliedChange> {
    let is_busy = |note: &AppliedChange| busy.contains(&note.done.change.vm);
    let (later, free) = std::mem::take(notes).into_iter().partition(is_busy);
    *notes = later;
    free
}

/// Updates the learned state after a round: deletes the state of replaced VMs, adopts the shared learned state of VMs
/// that arrived on `node`, and starts the cooldown of changes that the agent did not know.
pub fn learn_from_cluster(learned: &mut Learned, view: &View, node: &NodeName, now: Moment) {
    if !view.replaced.is_empty() {
        learned.retain(|vm| !view.replaced.contains(&vm));
    }
    for arrival in &view.arrivals {
        let comes_back = arrival.from == *node;
        // The agent's own learned state of its VMs is newer than the copy that it stored for the other nodes.
        if !(comes_back && learned.vm_state(arrival.vm).is_some()) {
            let state = arrival.learned.clone();
            learned.take_over(arrival.vm, state, arrival.written, now);
        }
    }
    for (vm, resource, began) in &view.cool_downs {
        learned.start_cool_down(*vm, *resource, *began);
    }
}

#[cfg(test)]
mod tests;
