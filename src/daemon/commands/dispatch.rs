//! Executes the commands in parallel to the ticks.

use std::time::Duration;

use tokio::time::Instant;

use super::{Applying, DECISION_VALID, Event, TaskResult};
use crate::daemon::agent::Agent;
use crate::daemon::configuration::Reread;
use crate::daemon::configure::configure;
use crate::daemon::manage::manage;
use crate::daemon::prepare::prepare;
use crate::daemon::{apply, pausing, release_requests, tag_rights};
use vm_autoscale_api::{Answer, ApiProblem, CallerRights, ProblemCode, Reloaded, Request};
use vm_autoscale_host::Threads;
use vm_autoscale_model::present::detail;
use vm_autoscale_model::{Change, ChangeResult, Command, EventKind, VmId};
use vm_autoscale_record::without_numbers;

/// The threads that write the settings of the cluster.
static WRITES: Threads = Threads::new(1, pausing::WITHIN);
/// The threads that read the configuration again. They have no time limit, so that a slow disk loses no change of the
/// settings.
static READS: Threads = Threads::new(4, Duration::MAX);

impl Agent {
    /// Processes an event of the command queue.
    pub(in crate::daemon) fn take_command(&mut self, event: Event) {
        match event {
            Event::Requested(request) => self.start_command(request),
            Event::Ended(ended) => {
                self.commands.running = self.commands.running.saturating_sub(1);
                match ended {
                    TaskResult::Command(request, result) => self.command_ended(request, result),
                    TaskResult::TagsChecked(request, checked) => {
                        self.release_or_cancel(request, checked);
                    }
                    TaskResult::Attempt(vm, result) => self.attempt_ended(vm, result),
                    TaskResult::NothingToRelease(vm, why) => self.release_given_up(vm, why),
                    TaskResult::Repair(vm, result) => {
                        self.log_repair(vm, &result);
                        self.commands.preparing.remove(&vm);
                        self.observer.changed(vm);
                    }
                    TaskResult::UserSettings(vm, request, changed) => {
                        self.users_changed(vm, request, changed);
                    }
                    TaskResult::Configured(request) => {
                        if let Command::Configure { text, .. } = &request.command {
                            self.config.note_written(text.clone());
                        }
                        self.reload(Some(request));
                    }
                    TaskResult::Reread(read, request) => self.reloaded(*read, request),
                }
            }
        }
    }

    /// Logs the `result` of a repair. A repair that fails is repeated every minute, and logged once an hour.
    fn log_repair(&mut self, vm: VmId, result: &str) {
        let results = &mut self.commands.repair_results;
        if !result.is_empty() && results.is_new(&format!("{vm} {}", without_numbers(result))) {
            let kind = self.observer.vm_ref(vm).kind;
            tracing::info!(
                VMID = vm.get(),
                "{kind} {vm}: an interrupted change had left a pending value: {result}"
            );
        }
    }

    /// Starts a command.
    fn start_command(&mut self, request: Request) {
        let (layout, node) = (self.layout.clone(), self.node.clone());
        // These commands begin at once. The others are noted when their checks have passed.
        if let Command::Pause { .. }
        | Command::Resume { .. }
        | Command::Configure { .. }
        | Command::OrderRelease { .. } = request.command
        {
            self.note_command_start(&request);
        }
        // Commands that write files run as tasks, so that the loop does not wait.
        match request.command.clone() {
            Command::Pause { scope, reason } => {
                let by = request.by.clone();
                self.commands.spawn(async move {
                    let result = pausing::begin(layout, node, scope, reason, by).await;
                    TaskResult::Command(request, result.map(Answer::Paused))
                });
            }
            Command::Resume { scope } => self.commands.spawn(async move {
                let result = pausing::end(layout, scope).await;
                TaskResult::Command(request, result.map(Answer::Resumed))
            }),
            Command::Reload => self.reload(Some(request)),
            Command::Configure { text, digest } => self.commands.spawn(async move {
                let written = WRITES
                    .run(move || configure(&layout, &text, digest.as_deref()))
                    .await;
                let failed = |e| {
                    let why = format!("the new settings are not confirmed: {e}");
                    ApiProblem::new(ProblemCode::Failed, why)
                };
                match written.map_err(failed).flatten() {
                    Ok(()) => TaskResult::Configured(request),
                    Err(problem) => TaskResult::Command(request, Err(problem)),
                }
            }),
            Command::Apply { vmid, .. } => self.apply(vmid, request),
            Command::Manage { vmid, profile } => self.manage(vmid, profile, request),
            Command::Prepare { vmid, dry_run } => self.prepare(vmid, dry_run, request),
            Command::Release { vmid } | Command::CancelRelease { vmid } => {
                self.check_opt_out(vmid, request);
            }
            Command::OrderRelease { vmid } => self.commands.spawn(async move {
                let result =
                    release_requests::store_release_request(layout, vmid, request.by.clone()).await;
                TaskResult::Command(request, result.map(Answer::ReleaseRequested))
            }),
            Command::Hint { vmid, .. }
            | Command::Withdraw { vmid, .. }
            | Command::Limit { vmid, .. }
            | Command::Unlimit { vmid, .. } => self.change_users(vmid, request),
        }
    }

    /// Checks that the sender of a release may remove the tags of `vm`. A cancellation needs the same right, because it
    /// keeps the tags that an administrator wants to remove.
    fn check_opt_out(&mut self, vm: VmId, request: Request) {
        if request.rights == CallerRights::Admin {
            return self.release_or_cancel(request, Ok(()));
        }
        let (layout, settings) = (self.layout.clone(), self.config.settings.clone());
        self.commands.spawn(async move {
            let checked = tag_rights::check_opt_out(&layout, &settings, &request.rights, vm).await;
            TaskResult::TagsChecked(request, checked)
        });
    }

    /// Starts or cancels a release if the check of the sender's rights has passed.
    fn release_or_cancel(&mut self, request: Request, checked: Result<(), ApiProblem>) {
        if let Err(problem) = checked {
            return self.release_denied(request, problem);
        }
        if self.commands.stops {
            let problem = ApiProblem::new(ProblemCode::Unavailable, detail::NOT_STARTED);
            return self.release_denied(request, problem);
        }
        match request.command {
            Command::Release { vmid } => self.release(vmid, request),
            Command::CancelRelease { vmid } => self.cancel_release(vmid, request),
            _ => {}
        }
    }

    /// Reads the configuration again if the settings of the cluster were changed on another node.
    pub(in crate::daemon) async fn follow_cluster(&mut self) {
        if self.config.has_changed().await {
            self.reload(None);
        }
    }

    /// Reads the configuration again, in a thread that may block. `request` is the command that requested this, if any.
    pub(in crate::daemon) fn reload(&mut self, request: Option<Request>) {
        let read = READS.run(self.config.reread_task());
        self.commands.spawn(async move {
            let read = read.await;
            let read = read.unwrap_or_else(|e| Err(format!("cannot read the configuration: {e}")));
            TaskResult::Reread(Box::new(read), request)
        });
    }

    /// Applies the configuration that was read. An invalid configuration changes nothing.
    fn reloaded(&mut self, read: Reread, request: Option<Request>) {
        let before = self.config.digest.clone();
        let entered = self.config.activate(read);
        if self.config.digest != before || self.config.hold.is_some() {
            self.executor.drop_decisions();
            self.commands.need_decision = true;
        }
        let in_notes = self.config.settings.record_in_notes;
        self.executor.record_in_notes(in_notes);
        self.programs.stop_unused(&self.config.settings);
        self.sinks.reload(&self.config.notify);
        let origin = self.config.origin();
        let event = match entered.clone() {
            Ok(()) => EventKind::ConfigLoaded {
                what: origin.clone(),
            },
            Err(why) => EventKind::ConfigRejected { why },
        };
        self.record_event(None, event);
        if let Some(request) = request {
            let result = entered.map(|()| Answer::Reloaded(Reloaded { origin }));
            let result = result.map_err(|why| ApiProblem::new(ProblemCode::Failed, why));
            self.command_ended(request, result);
        }
    }

    fn apply(&mut self, vm: VmId, request: Request) {
        let is_old = |at: Instant| at.elapsed() > DECISION_VALID;
        self.commands.need_decision |= self.commands.decided_at.is_some_and(is_old);
        if self.commands.need_decision {
            return self.commands.waiting.push(request);
        }
        match self.recommended(vm, &request.command) {
            Err(problem) => self.command_ended(request, Err(problem)),
            Ok(changes) => {
                self.note_command_start(&request);
                let applying = Applying {
                    request,
                    open: changes.len(),
                    done: Vec::new(),
                };
                self.commands.applying.insert(vm, applying);
                self.begin(changes, None);
            }
        }
    }

    /// The changes of an `apply`. The command does not wait for a change in progress, which outdates the recommendation.
    fn recommended(&self, vm: VmId, command: &Command) -> Result<Vec<Change>, ApiProblem> {
        self.is_free(vm)?;
        let Some(state) = self.shown.state() else {
            return Err(ApiProblem::no_state_yet());
        };
        apply::recommended(state, &self.commands.recommended, command)
    }

    /// Starts the commands whose VMs are no longer being changed, and the attempts of releases that are due.
    pub(in crate::daemon) fn begin_waiting(&mut self) {
        if !self.commands.stops {
            for request in std::mem::take(&mut self.commands.waiting) {
                self.start_command(request);
            }
            self.try_releases();
        }
    }

    /// Stops accepting commands, and answers those that have not started. A release continues at the next start.
    pub(in crate::daemon) fn close_commands(&mut self) {
        for request in self.commands.close() {
            let problem = ApiProblem::new(ProblemCode::Unavailable, detail::NOT_STARTED);
            self.command_ended(request, Err(problem));
        }
        self.send_held_answers();
        self.postpone_releases();
    }

    /// Whether a change of `vm` is in progress.
    pub(in crate::daemon) fn is_changing(&self, vm: VmId) -> bool {
        self.changes.work_on(vm) || self.commands.is_setting_options(vm)
    }

    /// Checks that nothing is changing or releasing `vm`.
    fn is_free(&self, vm: VmId) -> Result<(), ApiProblem> {
        let why = if self.commands.releases.contains(vm) {
            "is being released"
        } else if self.is_changing(vm) {
            "is being changed; try again when that has ended"
        } else {
            return Ok(());
        };
        let kind = self.observer.vm_ref(vm).kind;
        let message = format!("{kind} {vm} {why}");
        Err(ApiProblem::new(ProblemCode::Conflict, message))
    }

    /// Adds the result of a change to the `apply` that the change belongs to, if any.
    pub(in crate::daemon) fn applied(&mut self, done: ChangeResult) {
        let vm = done.change.vm;
        let Some(applying) = self.commands.applying.get_mut(&vm) else {
            return;
        };
        applying.done.push(done);
        applying.open = applying.open.saturating_sub(1);
        if applying.open == 0
            && let Some(Applying { request, done, .. }) = self.commands.applying.remove(&vm)
        {
            self.command_ended(request, Ok(Answer::Applied(done)));
        }
    }

    fn manage(&mut self, vm: VmId, profile: Option<String>, request: Request) {
        if self.is_changing(vm) {
            return self.commands.waiting.push(request);
        }
        if let Err(problem) = self.is_free(vm) {
            return self.command_ended(request, Err(problem));
        }
        self.commands.preparing.insert(vm);
        self.note_command_start(&request);
        let (executor, settings) = (self.executor.clone(), self.config.settings.clone());
        let layout = self.layout.clone();
        self.commands.spawn(async move {
            let (rights, profile) = (&request.rights, profile.as_deref());
            let managed = manage(&executor, &layout, &settings, rights, vm, profile).await;
            TaskResult::Command(request, managed.map(Answer::Managed))
        });
    }

    fn prepare(&mut self, vm: VmId, dry_run: bool, request: Request) {
        if !dry_run {
            if self.is_changing(vm) {
                return self.commands.waiting.push(request);
            }
            if let Err(problem) = self.is_free(vm) {
                return self.command_ended(request, Err(problem));
            }
            if let Some(why) = self.not_quorate() {
                let problem = ApiProblem::new(ProblemCode::Unavailable, why);
                return self.command_ended(request, Err(problem));
            }
            self.commands.preparing.insert(vm);
            self.note_command_start(&request);
        }
        let executor = (!dry_run).then(|| self.executor.clone());
        let (layout, node) = (self.layout.clone(), self.node.clone());
        let settings = self.config.settings.clone();
        self.commands.spawn(async move {
            let prepared = prepare(executor.as_ref(), &layout, &node, &settings, vm).await;
            let result = prepared
                .map(Answer::Prepared)
                .map_err(|why| ApiProblem::new(ProblemCode::Failed, why));
            TaskResult::Command(request, result)
        });
    }
}
