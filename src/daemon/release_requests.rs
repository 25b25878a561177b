//! Processes the requests to release a VM and to cancel a release. Attempts run in parallel to the ticks until one
//! succeeds.

use std::path::PathBuf;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;

use super::agent::Agent;
use super::commands::{DETAIL_MAX, TaskResult};
use super::pausing::WITHIN;
use super::release::{self, ReleaseResult};
use super::releases::{self, Release, Reply, StoredRelease};
use vm_autoscale_api::{
    Answer, ApiProblem, CallerRights, ProblemCode, ReleaseRequested, Request, Waiting,
};
use vm_autoscale_cluster::{self as cluster, Mounted, ReleaseRequest};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{self as host, Threads, clock};
use vm_autoscale_model::present::detail;
use vm_autoscale_model::{
    Actor, Command, CommandOutcome, CommandRecord, EventKind, Reading, Reason, VmId, sanitize,
};
use vm_autoscale_pve::VmList;

/// The threads for the requests in /etc/pve, and for those on the disk. They have no time limit: a write that landed after
/// the end of its release would request the release again.
static SHARED: Threads = Threads::new(2, Duration::MAX);
static DISK: Threads = Threads::new(2, Duration::MAX);

impl Agent {
    pub(super) fn release(&mut self, vm: VmId, request: Request) {
        let about = self.observer.candidate(vm);
        if let Some(why) = about.and_then(|vm| release::refusal(&self.config.settings, &vm)) {
            let problem = ApiProblem::new(ProblemCode::Conflict, why);
            return self.command_ended(request, Err(problem));
        }
        if let Some(open) = self.commands.releases.get_mut(vm) {
            // The release was requested again: the next attempt starts at once, and the new caller gets its result.
            let (earlier, reply) = open.request_again(request);
            let waiting = Waiting {
                id: earlier.id,
                why: detail::RELEASE_REPLACED.to_owned(),
                next_try: None,
            };
            self.release_ended(vm, earlier, reply, Ok(Answer::Waiting(waiting)));
        } else {
            let stored = StoredRelease {
                id: request.id,
                by: request.by,
                since: clock::now(),
            };
            let release = Release::new(stored, Some(request.reply));
            self.commands.releases.insert(vm, release);
        }
        self.try_releases();
    }

    /// Starts the releases that were requested on other nodes. If the file of a finished request still exists, the agent only
    /// tries again to remove the file.
    pub(super) fn start_remote_releases(&mut self, requests: &[(VmId, ReleaseRequest)]) {
        for (vm, request) in requests {
            if self.commands.releases.contains(*vm) {
                continue;
            }
            if self.commands.releases.mark_accepted(*vm, request.since) {
                self.end_release_request(*vm);
            } else {
                let (reply, _) = oneshot::channel();
                let request = Request {
                    id: u64::try_from(request.since.as_millis()).unwrap_or(0),
                    command: Command::Release { vmid: *vm },
                    by: request.by.clone(),
                    // The agent that stored the request has checked the rights of its sender.
                    rights: CallerRights::Admin,
                    key: None,
                    reply,
                };
                self.release(*vm, request);
            }
        }
    }

    /// Removes the request of another node to release `vm`, if there is one. Only the VM's node removes a request.
    pub(super) fn end_release_request(&mut self, vm: VmId) {
        if !self.observer.is_here(vm) {
            return self.commands.releases.forget_requests(vm);
        }
        let files = Mounted::new(self.layout.clone());
        tokio::spawn(SHARED.run(move || {
            // If the request cannot be removed, the next round tries again.
            if let Err(why) = cluster::end_release(&files, vm) {
                tracing::debug!("VM {vm}: the agent cannot remove the release request: {why}");
            }
        }));
    }

    /// Starts the attempts that are due, except for VMs that are being changed.
    pub(super) fn try_releases(&mut self) {
        // A dry run reads the stored releases only to hold their VMs.
        if self.options.dry_run {
            return;
        }
        for vm in self.commands.releases.due(Instant::now()) {
            let is_changing = self.is_changing(vm);
            let obstacle = match is_changing {
                true => Some(detail::RELEASE_BEHIND_CHANGE.to_owned()),
                false => self.not_quorate(),
            };
            let file = self.commands.releases.file(vm);
            let Some(release) = self.commands.releases.get_mut(vm) else {
                continue;
            };
            if is_changing && !release.is_overdue() {
                continue;
            }
            release.runs = true;
            // An interrupted attempt may have completed all steps except the report of its result. So
            // `nothing_to_release` is called only for a new release.
            let is_new = release.why.is_empty() && release.reply.is_some();
            let stored = release.stored.clone();
            let (executor, layout) = (self.executor.clone(), self.layout.clone());
            let (node, settings) = (self.node.clone(), self.config.settings.clone());
            self.commands.spawn(async move {
                // The request is only stored. If /etc/pve hangs, an attempt would block a thread forever.
                if let Some(why) = obstacle {
                    return TaskResult::Attempt(
                        vm,
                        store_request(file, stored).await.and(Err(why)),
                    );
                }
                let reason_to_skip = match is_new {
                    true => release::nothing_to_release(&executor, &node, &settings, vm).await,
                    false => release::absence_reason(&executor, &node, vm).await,
                };
                if let Ok(Some(why)) = reason_to_skip {
                    if !is_new {
                        hand_over(&layout, vm, &stored).await;
                    }
                    return TaskResult::NothingToRelease(vm, why);
                }
                if let Err(why) = store_request(file, stored).await {
                    return TaskResult::Attempt(vm, Err(why));
                }

                // From now on this node keeps the request of another node itself. If that request cannot be removed, it
                // is executed again.
                let files = Mounted::new(layout.clone());
                let _ = SHARED.run(move || cluster::end_release(&files, vm)).await;
                let result = release::attempt(&executor, &layout, &node, &settings, vm).await;
                TaskResult::Attempt(vm, result)
            });
        }
    }

    /// Stores the releases that wait for an attempt, so that the next process continues them.
    pub(super) fn postpone_releases(&mut self) {
        for vm in self.commands.releases.due(Instant::now()) {
            let file = self.commands.releases.file(vm);
            // A release whose caller has a response is already stored.
            if let Some(release) = self.commands.releases.get_mut(vm)
                && release.reply.is_some()
            {
                let kept = store_request(file, release.stored.clone());
                let waits = Err(detail::RELEASE_POSTPONED.to_owned());
                self.commands
                    .spawn(async move { TaskResult::Attempt(vm, kept.await.and(waits)) });
            }
        }
    }

    /// The reason why /etc/pve is not reliable, according to the last decision.
    pub(super) fn not_quorate(&self) -> Option<String> {
        match &self.shown.state()?.quorate {
            Reading::Known { value: true, .. } => None,
            Reading::Known { value: false, .. } => Some(Reason::NoQuorum.to_string()),
            Reading::Unknown(why) => Some(format!("/etc/pve: {why}")),
        }
    }

    pub(super) fn attempt_ended(&mut self, vm: VmId, result: Result<ReleaseResult, String>) {
        self.observer.changed(vm);
        match result {
            Ok(finished) => self.release_finished(vm, finished),
            Err(why) => self.release_waits(vm, sanitize(&why, DETAIL_MAX)),
        }
        self.show_releases();
    }

    fn release_finished(&mut self, vm: VmId, finished: ReleaseResult) {
        let Some(release) = self.end_release(vm) else {
            return;
        };
        if let Some(what) = finished.settings {
            self.record_event(Some(vm), EventKind::Released { what });
        }
        for cancel in release.cancels {
            let why = format!("VM {vm} is released already");
            self.command_ended(cancel, Err(ApiProblem::new(ProblemCode::Conflict, why)));
        }
        // After another opt-in, the VM is watched first again.
        self.store.delete_learned(&mut self.learned, vm);
        // Remove the VM from the state now. Otherwise it would show as managed until the next decision.
        self.shown
            .change(|state| state.vms.retain(|state| state.vmid != vm));
        let answer = Answer::Released(finished.released);
        self.release_ended(vm, release.stored, release.reply, Ok(answer));
    }

    fn release_waits(&mut self, vm: VmId, why: String) {
        let Some(release) = self.commands.releases.get_mut(vm) else {
            return;
        };
        release.runs = false;
        if !release.cancels.is_empty() {
            return self.release_cancelled(vm, ApiProblem::new(ProblemCode::Failed, why));
        }
        let (is_news, pause) = release.failed(why.clone());
        let stored = release.stored.clone();
        let reply = release.reply.take();
        let waiting = Waiting {
            id: stored.id,
            why,
            next_try: Some(clock::now() + pause),
        };
        if is_news || reply.is_some() {
            self.release_ended(vm, stored, reply, Ok(Answer::Waiting(waiting)));
        }
    }

    /// Ends a release of a VM that is not managed or not on this node. If the caller already has a response, the agent
    /// records that it cancelled the release.
    pub(super) fn release_given_up(&mut self, vm: VmId, why: String) {
        if let Some(release) = self.end_release(vm) {
            let problem = Err(ApiProblem::new(ProblemCode::NotFound, why.clone()));
            match release.reply {
                Some(_) => self.release_ended(vm, release.stored, release.reply, problem),
                None => self.record(CommandRecord {
                    id: release.stored.id,
                    by: Actor::Agent,
                    order: Command::CancelRelease { vmid: vm },
                    outcome: CommandOutcome::Done,
                    detail: why,
                }),
            }
            for cancel in release.cancels {
                self.command_ended(cancel, Ok(Answer::ReleaseCancelled { vmid: vm }));
            }
        }
        self.show_releases();
    }

    pub(super) fn cancel_release(&mut self, vm: VmId, request: Request) {
        match self.commands.releases.get_mut(vm) {
            None => {
                let why = format!("VM {vm} is not being released");
                self.command_ended(request, Err(ApiProblem::new(ProblemCode::NotFound, why)));
            }
            Some(release) => {
                let why = detail::release_cancelled(&request.by);
                release.cancels.push(request);
                // An attempt that is running must end first.
                if !release.runs {
                    self.release_cancelled(vm, ApiProblem::new(ProblemCode::Conflict, why));
                    self.show_releases();
                }
            }
        }
    }

    /// Ends a cancelled release. If its caller still waits, the response is `problem`.
    fn release_cancelled(&mut self, vm: VmId, problem: ApiProblem) {
        let Some(release) = self.end_release(vm) else {
            return;
        };
        if release.reply.is_some() {
            self.release_ended(vm, release.stored, release.reply, Err(problem));
        }
        for cancel in release.cancels {
            self.command_ended(cancel, Ok(Answer::ReleaseCancelled { vmid: vm }));
        }
    }

    /// Ends a release and removes its file.
    fn end_release(&mut self, vm: VmId) -> Option<Release> {
        let file = self.commands.releases.file(vm);
        tokio::spawn(DISK.run(move || {
            if let Err(e) = releases::remove_release_file(&file) {
                tracing::warn!(
                    "{} cannot be removed ({e}): VM {vm} is released again at the next start",
                    file.display()
                );
            }
        }));
        self.commands.releases.remove(vm)
    }

    fn release_ended(
        &mut self,
        vm: VmId,
        stored: StoredRelease,
        reply: Option<Reply>,
        result: Result<Answer, ApiProblem>,
    ) {
        let order = Command::Release { vmid: vm };
        self.record_command(stored.id, stored.by, order, &result);
        if let Some(reply) = reply {
            // The caller may have disconnected.
            let _ = reply.send(result);
        }
    }

    /// Publishes the unfinished releases at once.
    fn show_releases(&mut self) {
        let releases = self
            .commands
            .open_releases(|vm| self.observer.vm_ref(vm).kind);
        // A change copies the whole state.
        if self
            .shown
            .state()
            .is_some_and(|state| state.releases != releases)
        {
            self.shown.change(|state| state.releases = releases);
        }
    }
}

/// Stores the request in `file`, so that the release continues after a restart.
async fn store_request(file: PathBuf, stored: StoredRelease) -> Result<(), String> {
    let write = move || {
        host::save(&file, &stored).map_err(|e| format!("{} cannot be written: {e}", file.display()))
    };
    DISK.run(write).await.map_err(|e| e.to_string())?
}

/// Stores the request to release `vm` for the agent of the VM's node.
pub(super) async fn store_release_request(
    layout: Layout,
    vm: VmId,
    by: Actor,
) -> Result<ReleaseRequested, ApiProblem> {
    static THREAD: Threads = Threads::new(1, WITHIN);
    let failed = move |why: String| {
        let why = format!("the request to release VM {vm} is not confirmed: {why}");
        ApiProblem::new(ProblemCode::Failed, why)
    };
    let request = ReleaseRequest {
        by,
        since: clock::now(),
    };
    let write = move || {
        let list = VmList::read(&layout).map_err(|e| failed(e.to_string()))?;
        // A request without a guest would release the next guest with this VMID.
        let Some(guest) = list.get(vm) else {
            let why = format!("there is no VM or container {vm} in this cluster");
            return Err(ApiProblem::new(ProblemCode::NotFound, why));
        };
        let files = Mounted::new(layout);
        cluster::request_release(&files, vm, &request).map_err(|e| failed(e.to_string()))?;
        Ok(ReleaseRequested {
            vmid: vm,
            node: guest.node.clone(),
        })
    };
    THREAD.run(write).await.map_err(|e| failed(e.to_string()))?
}

/// Passes a release on to the agent of the node to which the VM has moved.
async fn hand_over(layout: &Layout, vm: VmId, stored: &StoredRelease) {
    let layout = layout.clone();
    let request = ReleaseRequest {
        by: stored.by.clone(),
        since: stored.since,
    };
    let write = move || {
        if VmList::read(&layout).is_ok_and(|list| list.has(vm))
            && let Err(why) = cluster::request_release(&Mounted::new(layout), vm, &request)
        {
            tracing::warn!("VM {vm}: the release could not be handed over to the VM's node: {why}");
        }
    };
    // This fails only after a panic, which was already printed.
    let _ = SHARED.run(write).await;
}
