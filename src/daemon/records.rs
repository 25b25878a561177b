//! Everything that the daemon records: the events, the samples and the ledger, the state, and its own figures.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::agent::Process;
use super::configuration::Configuration;
use super::events::EventSinks;
use super::figures::{self, FailureLog, TickMeter};
use super::publish::StatePublisher;
use vm_autoscale_cluster::View;
use vm_autoscale_history::{self as history, Recorder};
use vm_autoscale_host::file::unless_missing;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{clock, notify_systemd};
use vm_autoscale_model::{
    Boundary, ChangeResult, Event, EventKind, Figures, GuestKind, HeldByHand, Moment, NodeName,
    Outcome, Plan, Power, Problem, Reading, Resource, Settings, Slots, Snapshot, UnresponsiveParts,
    VmId, VmRef, counted, how_to_begin,
};
use vm_autoscale_observe::Observer;
use vm_autoscale_present::{detail, outdated_shared_files};
use vm_autoscale_pve::container::OomCounters;
use vm_autoscale_pve::process::node_uptime;
use vm_autoscale_record::{self as record, AgentState, ProblemTracker, State};
use vm_autoscale_report::Sampler;

/// The records of the daemon. A dry run writes only to the journal.
pub(super) struct Records {
    node: NodeName,
    pub(super) events: EventSinks,
    /// The samples and the ledger; `None` for a single decision or a dry run.
    pub(super) samples: Option<Recorder>,
    pub(super) sampler: Sampler,
    layout: Layout,
    pub(super) state: StatePublisher,
    pub(super) problems: ProblemTracker,
    pub(super) ticks: TickMeter,
    pub(super) failures: FailureLog,
    /// The last change of each resource.
    last: BTreeMap<(VmId, Resource), ChangeResult>,
    /// The guests whose ignored tag `no-autoscale` is in the journal.
    ignored_tags: BTreeSet<VmId>,
    /// The origin of the ledger's times, by the monotonic clock.
    began: Instant,
    /// The time of the last readings, since `began`.
    observed: Duration,
}

impl Records {
    /// Reads what earlier processes have recorded. Blocks.
    pub(super) fn open(layout: &Layout, node: NodeName, writes: bool) -> Self {
        let failures = FailureLog::default();
        let mut resumed = record::events::resume(&layout.data_dir()).unwrap_or_else(|e| {
            tracing::warn!("the history cannot be read: {e}; `status` shows no earlier changes");
            record::events::Resumed::default()
        });
        if let Ok(uptime) = node_uptime(&layout.proc()) {
            resumed.problems.note_boot(clock::now() - uptime);
        }
        Self {
            node,
            events: EventSinks::new(layout, !writes, &failures),
            samples: None,
            sampler: Sampler::new(layout.clone()),
            layout: layout.clone(),
            state: StatePublisher::new(writes.then(|| layout.state_file()), &failures),
            problems: resumed.problems,
            ticks: TickMeter::default(),
            failures,
            last: resumed.last_changes,
            ignored_tags: BTreeSet::new(),
            began: Instant::now(),
            observed: Duration::ZERO,
        }
    }

    pub(super) fn start_samples(&mut self, layout: &Layout) {
        match Recorder::start(layout.data_dir().join(history::FILE)) {
            Ok(recorder) => self.samples = Some(recorder),
            Err(e) => tracing::warn!("cannot record usage history: {e}"),
        }
    }

    pub(super) async fn stop_samples(&mut self, settings: &Settings) {
        if let Some(mut samples) = self.samples.take() {
            let most = settings.history.max_size;
            samples.stop(clock::now(), most, &settings.zone).await;
        }
    }

    /// Writes and sends the queued state and events.
    pub(super) async fn close(&mut self) {
        tokio::join!(self.state.close(), self.events.close());
    }

    /// An event about a guest, or about the agent, with the present time.
    pub(super) fn event(&self, vm: Option<VmRef>, kind: EventKind) -> Event {
        Event { at: clock::now(), node: self.node.clone(), vm, kind }
    }

    pub(super) fn record_event(&mut self, vm: Option<VmRef>, kind: EventKind) {
        self.events.dispatch_event(&self.event(vm, kind));
    }

    /// Records the start of the agent with `managed` guests.
    pub(super) fn record_start(&mut self, managed: usize, config: &Configuration) {
        let version = env!("CARGO_PKG_VERSION").to_owned();
        self.record_event(None, EventKind::Started { version, managed });
        if let Some(why) = config.rejected.clone() {
            self.record_event(None, EventKind::ConfigRejected { why });
        }
        let next = match managed {
            0 => format!("no guest is managed. {}", how_to_begin("VMID")),
            _ => "`vm-autoscale status` shows the need and the next step of each VM".to_owned(),
        };
        tracing::info!("node {}: {next}", self.node);
    }

    /// Notes the time and the failures of the readings that `observer` has just made.
    pub(super) fn record_readings(&mut self, observer: &mut Observer) {
        self.observed = self.began.elapsed();
        for (boundary, why) in observer.take_failures() {
            self.failures.count(boundary, &why);
        }
    }

    /// Logs and records the findings of a round: VMs that arrived or were copied, deselected, replaced or deleted, the
    /// daily summary, and problems with the shared files.
    pub(super) fn record_round(&mut self, view: View, guests: &Observer) {
        for arrival in view.arrivals.iter().filter(|a| a.from != self.node) {
            tracing::info!(
                VMID = arrival.vm.get(),
                "{} {}: this node takes over from node {}; the cooldowns start again",
                guests.vm_ref(arrival.vm).kind,
                arrival.vm,
                arrival.from
            );
        }
        for (vm, copied) in view.copies {
            tracing::warn!(
                VMID = vm.get(),
                "VM {vm} {}",
                detail::likely_copy(&copied.own, copied.from)
            );
        }
        for (vm, original) in view.deselected {
            self.record_event(Some(guests.vm_ref(vm)), EventKind::Deselected { original });
        }
        for vm in view.replaced {
            // The last changes belong to the earlier VM.
            self.last.retain(|(of, _), _| *of != vm);
            let kind = guests.vm_ref(vm).kind;
            tracing::info!(
                VMID = vm.get(),
                "{kind} {vm}: the VMID was reused; the agent removed the shared data of the earlier guest"
            );
        }
        for vm in view.cleared {
            tracing::info!(
                VMID = vm.get(),
                "no VM or container has the number {vm} any more; its shared data were removed"
            );
        }
        if let Some(day) = view.day {
            self.record_event(None, EventKind::Daily(day));
        }
        // `None` is passed on too, because it ends the problem.
        let why = view.problem.map(outdated_shared_files);
        if let Some(why) = &why {
            self.failures.count(Boundary::EtcPve, why);
        }
        self.problems.set_problem(Problem::SharedFiles, why);
    }

    /// Records the edits by hand, the new and the ended problems, and the samples of a decision.
    pub(super) fn record_decision(
        &mut self,
        snapshot: &Snapshot,
        plan: &Plan,
        settings: &Arc<Settings>,
        guests: &Observer,
    ) {
        for HeldByHand { change, hold } in &plan.by_hand {
            let kind = EventKind::ByHand {
                option: change.option,
                from: change.from,
                to: change.to,
                hold: *hold,
                was_agents: change.was_agents,
            };
            self.record_event(Some(guests.vm_ref(change.vm)), kind);
        }
        self.log_ignored_tags(snapshot, settings);
        self.note_host_kills(snapshot, guests);
        self.note_container_kills(snapshot, guests);
        self.problems.note_report(self.sampler.assessed_so_far());
        for event in self.problems.events(snapshot, plan, settings) {
            self.events.dispatch_event(&event);
        }
        self.record_samples(snapshot, plan, settings, guests);
        if let Some(samples) = &mut self.samples {
            let account = plan.account.as_ref().ok();
            self.sampler.tick(snapshot, settings, guests, samples, account);
        }
    }

    /// Warns once about each guest of this node that stays managed although it has the tag `no-autoscale`.
    fn log_ignored_tags(&mut self, snapshot: &Snapshot, settings: &Settings) {
        let logged = std::mem::take(&mut self.ignored_tags);
        for vm in snapshot.vms.values().filter(|vm| vm.owner == self.node) {
            let Some(why) = settings.ignored_tag(&vm.candidate()) else {
                continue;
            };
            self.ignored_tags.insert(vm.id);
            if !logged.contains(&vm.id) {
                tracing::warn!(VMID = vm.id.get(), "{} {}: {why}", vm.kind(), vm.id);
            }
        }
    }

    /// Looks for VMs, managed or not, that the node's OOM killer has ended.
    fn note_host_kills(&mut self, snapshot: &Snapshot, guests: &Observer) {
        // The control group exists from the start of the first VM on.
        let counters = unless_missing(OomCounters::read(&self.layout.qemu_slice()));
        let count = counters.ok().map(|counters| counters.unwrap_or_default().kills);
        let managed = snapshot.vms.values().filter(|vm| {
            vm.owner == self.node && vm.kind() == GuestKind::Qemu && vm.power != Power::Stopped
        });
        let others = guests.running_others().filter(|(config, _)| config.kind() == GuestKind::Qemu);
        let others = others.map(|(_, vm)| (vm.id, None));
        let running = others.chain(managed.map(|vm| (vm.id, vm.uptime.get()))).collect();
        let guest = |vm| guests.is_here(vm).then(|| guests.vm_ref(vm));
        self.problems.note_host_kills(snapshot.at, count, running, guest);
    }

    /// Looks for containers, managed or not, in which the node's OOM killer has ended a process.
    fn note_container_kills(&mut self, snapshot: &Snapshot, guests: &Observer) {
        let read = |group: &Path| {
            let counters = OomCounters::read(group).ok()?;
            Some((counters.at_limit, counters.kills))
        };
        let managed = snapshot.vms.values().filter(|vm| {
            vm.owner == self.node && vm.kind() == GuestKind::Lxc && vm.power != Power::Stopped
        });
        let others = guests.running_others().filter(|(config, _)| config.kind() == GuestKind::Lxc);
        let running = managed.map(|vm| vm.id).chain(others.map(|(_, vm)| vm.id));
        self.problems.note_container_kills(
            snapshot.at,
            read(&self.layout.container_groups()).unwrap_or_default(),
            running.collect::<BTreeSet<_>>().into_iter(),
            |vm| read(&self.layout.container_group(vm)),
            |vm| guests.vm_ref(vm),
        );
    }

    /// Adds the tick to the samples and to the ledger, and notes whether they can be written.
    fn record_samples(
        &mut self,
        snapshot: &Snapshot,
        plan: &Plan,
        settings: &Settings,
        guests: &Observer,
    ) {
        if let Some(samples) = &mut self.samples {
            let longest = settings.check_interval * 2 + Duration::from_secs(5);
            let news = samples.record_decision(snapshot, plan, longest, settings.history.max_size);
            let others = guests.running_others().map(|(config, labels)| {
                let guest = history::Guest::new(
                    labels.id,
                    config.kind(),
                    config.uuid.clone(),
                    &config.name,
                );
                (guest.with_uid(config.uid.clone()), labels)
            });
            samples.charge(snapshot, others, settings, self.observed, longest);
            match news {
                Some(Err(why)) => {
                    self.failures.count(Boundary::Disk, &why);
                    self.problems.set_problem(Problem::History, Some(why));
                }
                Some(Ok(())) => self.problems.set_problem(Problem::History, None),
                None => {}
            }
        }
    }

    /// Reports progress to systemd. Each message contains the whole status, because a message can be lost.
    pub(super) fn report_progress(&self) {
        // The agent is ready with its first decision: `status` has nothing to show before.
        let Some(state) = self.state.get() else {
            return;
        };
        let watching = counted(state.vms.len(), "VM");
        notify_systemd(&format!("READY=1\nWATCHDOG=1\nSTATUS=watching {watching}"));
    }

    /// Records the end of a change of `guest`, and the back-off that it starts.
    pub(super) fn record_change(
        &mut self,
        guest: VmRef,
        done: &ChangeResult,
        backoff_until: Option<Moment>,
    ) {
        let vm = done.change.vm;
        let method = done.change.method;
        if let Outcome::Refused(why) | Outcome::Unknown(why) = &done.outcome {
            self.failures.count(Boundary::Qm, &format!("{} {vm}: {why}", method.guest()));
        }
        if done.outcome.moved()
            && let Some(samples) = &mut self.samples
        {
            // The new value was read shortly before the report arrived.
            let read_at = match &done.now {
                Reading::Known { at, .. } => *at,
                Reading::Unknown(_) => done.at,
            };
            let ago = clock::now().since(read_at);
            let elapsed = self.began.elapsed().saturating_sub(ago);
            samples.changed(vm, method.resource(), elapsed);
        }
        if let Outcome::Skipped(why) = &done.outcome {
            // This is expected while a VM moves, is locked or is paused, and the verdict of the next tick has the
            // reason. It is reported as a problem only if it lasts.
            let why = why.to_string();
            self.problems.note_skipped(vm, method.resource(), &why, done.at);
            tracing::debug!("{} {vm}: {} skipped: {why}", method.guest(), done.change);
            return;
        }
        self.state.change(|state| state.add_change(done));
        self.last.insert((vm, method.resource()), done.clone());
        let why = done.outcome.to_string();
        self.record_event(Some(guest.clone()), EventKind::Changed(Box::new(done.clone())));
        if let Some(until) = backoff_until {
            self.record_event(Some(guest), EventKind::BreakerOpened { method, until, why });
        }
    }

    pub(super) fn retain_vms(&mut self, exists: impl Fn(VmId) -> bool) {
        self.last.retain(|(vm, _), _| exists(*vm));
    }

    /// The state after a decision, without the releases.
    pub(super) fn state_after(
        &self,
        process: &Process,
        config: &Configuration,
        figures: Figures,
        snapshot: &Snapshot,
        plan: &Plan,
    ) -> State {
        let agent = AgentState {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            pid: std::process::id(),
            since: process.started,
            check_interval: config.settings.check_interval,
            config_rejected: config.rejected.clone(),
            config_modified: config.modified,
            profiles: config.settings.profiles.keys().cloned().collect(),
            channels: config.notify.channels.keys().cloned().collect(),
            figures,
        };
        let last = |vm, resource| self.last.get(&(vm, resource)).cloned();
        let mut state = State {
            assessed: self.sampler.last_change(),
            problems: self.problems.lasting_problems(),
            report: self.sampler.report(),
            ..State::new(agent, snapshot, plan, last)
        };
        if let Some(samples) = &self.samples {
            let mut starved = self.sampler.starved();
            for vm in &mut state.vms {
                let is_starved = |resource: &Resource| {
                    starved.remove(&(vm.vmid, *resource))
                        || samples
                            .lasting_pressure(vm.vmid, *resource)
                            .iter()
                            .any(|pressure_event| pressure_event.kind.is_proof())
                };
                vm.starved = Resource::ALL.into_iter().filter(is_starved).collect();
            }
            state.starved_unmanaged = starved.into_iter().map(|(vm, _)| vm).collect();
            state.starved_unmanaged.dedup();
        }
        state
    }

    pub(super) fn figures(
        &self,
        snapshot: &Snapshot,
        slots: Slots,
        silent: UnresponsiveParts,
    ) -> Figures {
        let (cpu, resident) = figures::own_use();
        Figures {
            ticks: self.ticks.times(),
            slots,
            oldest_reading: figures::oldest_readings(snapshot),
            silent,
            failures: self.failures.all(),
            history_samples_lost: self.samples.as_ref().map_or(0, Recorder::dropped),
            cpu,
            resident,
        }
    }
}
