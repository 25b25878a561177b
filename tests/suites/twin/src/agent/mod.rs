//! The daemon in virtual time, with the real schedule, cluster protocol and decision.
//!
//! The daemon decides every second. To save time, this one leaves out the ticks in which the node is at rest, which can
//! only make it slower than the real one.

mod act;
mod commands;
mod observe;
mod settings;

use std::collections::BTreeMap;
use std::time::Duration;

use vm_autoscale_cluster::{AgentReport, AppliedChange, Member, Round};
use vm_autoscale_decide::{Learned, plan};
use vm_autoscale_model::{
    Actor, Amount, Candidate, Change, ChangeResult, ClusterFindings, FileUpdate, Hold, LastBoot,
    LiveSize, MemoryAccount, Mib, Pause, Resource, Settings, VmId,
};
use vm_autoscale_observe::Readings;
use vm_autoscale_options::ladder::DimmLimits;
use vm_autoscale_plans::{
    Due, HeldMemory, Needed, Prepare, PrepareOrder, Refusal, Release, Rightsize, UndoPrepare,
    memory_at_start,
};
use vm_autoscale_preparation::Resize;
use vm_autoscale_present::change::why;
use vm_autoscale_schedule::ticks::{Runner, Schedule};
use vm_autoscale_schedule::visits::BEAT;

use crate::day::{Command, Day, Trouble};
use crate::judge::Judge;
use crate::world::{SLICE, Vm, World, moment, node, vm_id};
use act::Executor;
use commands::{Assess, CommandRun};
use observe::Observer;

const CPUS: u32 = 64;
const DIMM_LIMITS: DimmLimits =
    DimmLimits { address_bits: Some(46), vhost_regions: Some(509), is_arm: false };
/// The seconds after an event, a change of a need or a change of a size in which no tick is left out.
const LIVELY: u32 = 12;
/// The longest time without a tick: in the first minutes after that, and later.
const SETTLING: (u32, u32) = (180, 15);
const AT_REST: u32 = 150;
/// A move of the node's available memory by this many MiB ends the rest.
const NOTABLE: i64 = 192;
/// The seconds after a write to /etc/pve in which each tick has a round of the cluster. An edit settles within them.
const ROUNDS_FOR: u32 = 40;

/// The lower of the two scores that the daemon writes, that of a container.
const RAISED_OOM_SCORE: i64 = 823;

/// The seconds between two attempts of a release for which the node lacks memory.
const RELEASES_AGAIN: u32 = 60;

fn span(seconds: u32) -> Duration {
    Duration::from_secs(seconds.into())
}

fn candidate<'a>(vm: &'a Vm<'_>) -> Candidate<'a> {
    let mut candidate = Candidate::new(vm_id(vm.guest.id), &vm.config.tags);
    candidate.member.is_released = vm.is_released;
    candidate
}

/// The state that a restart of the agent loses.
#[derive(Debug)]
struct Process {
    schedule: Schedule,
    observer: Observer,
    executor: Executor,
    member: Member,
    notes: Vec<AppliedChange>,
    held: HeldMemory,
    /// The account of the last decision, with its second.
    account: Option<(u32, Result<MemoryAccount, String>)>,
    /// Whether a command waits for the account of a new decision.
    awaits_account: bool,
    /// The second of the next attempt of each release for which the node has lacked memory.
    retries: BTreeMap<u32, u32>,
    /// The file of each VM at the last check of its next start, and whether it had offline DIMMs.
    next_starts: BTreeMap<u32, (String, bool)>,
    /// The file of each VM that may grow at its last assessment, and the boots that were known then.
    assessed: BTreeMap<u32, (String, BTreeMap<VmId, LastBoot>)>,
    /// The number of rounds, and the findings of the last one.
    rounds: (u32, ClusterFindings),
    /// The balloons that the last decision would set if the service stopped.
    at_stop: Vec<(Change, LiveSize)>,
    /// The VMs that would get their `balloon` back then.
    needs_auto_ballooning: Vec<VmId>,
}

impl Process {
    /// Runs a command that changes the guest `id`.
    fn run_command(
        &mut self,
        world: &mut World<'_>,
        settings: &Settings,
        id: u32,
        command: Command,
    ) -> Result<(), Refusal> {
        let (vm, account) = (vm_id(id), self.account.as_ref());
        let account = account.filter(|(at, _)| at + 1 >= world.now);
        // Planning is slow, and a release for which the node has lacked memory would only ask for the account again.
        if command == Command::Release && self.retries.contains_key(&id) && account.is_none() {
            return Err(Refusal::Needs(Needed::Memory));
        }
        let mut run = CommandRun {
            world,
            id,
            executor: &mut self.executor,
            settings,
            held: &mut self.held,
            account: account.map(|(_, account)| account),
        };
        let size = match command {
            Command::MakeRoom => unreachable!("it changes no guest"),
            Command::Manage => return Ok(commands::manage(world, id)?),
            Command::Release => {
                let mut release = Release::new(vm, Actor::Root, false);
                release.has_lacked_memory = self.retries.contains_key(&id);
                release.is_retry = release.has_lacked_memory;
                return run.run(release).map(drop);
            }
            Command::Undo => return run.run(UndoPrepare::new(vm, true)).map(drop),
            Command::Prepare { deflate_on_oom } => {
                let order = PrepareOrder {
                    is_root: true,
                    vm,
                    deflate_on_oom,
                    only_needed: false,
                    limits: Default::default(),
                };
                return run.run(Prepare::new(order, false)).map(drop);
            }
            Command::Automatic => {
                return run.run(Prepare::automatic(vm, Due::Preparation, false)).map(drop);
            }
            Command::Rightsize(size) => Some(size),
            Command::UndoRightsize => None,
        };
        let order = size.map_or(Resize::Undo(Resource::Memory), |size| {
            Resize::To(Amount::Memory(Mib(size as u64)))
        });
        let set = run.run(Rightsize::new(vm, [order], false))?.set;
        if !set.done {
            return Err(format!("left out: {:?}", set.left_out).into());
        }
        world.record_rightsize(id, size);
        Ok(())
    }

    /// The VMs that the agent has to prepare, among those whose file or whose neighbours' boots have changed.
    fn due_preparations(&mut self, world: &mut World<'_>, settings: &Settings) -> Vec<u32> {
        let Some((_, account @ Ok(known))) = &self.account else {
            return Vec::new();
        };
        let mut due = Vec::new();
        for guest in
            world.day.guests.iter().filter(|guest| guest.may_grow() && !guest.is_container())
        {
            let (id, vm) = (guest.id, world.vm(guest.id));
            let is_assessed = self
                .assessed
                .get(&id)
                .is_some_and(|(text, boots)| *text == vm.text && *boots == known.boots);
            let is_busy =
                self.executor.is_changing(vm_id(id)) || self.executor.is_reserved(vm_id(id));
            let is_hindered = world.obstacle(id).is_some()
                || world.has(Trouble::Pause)
                || world.has(Trouble::FailingQm);
            if is_assessed || is_busy || is_hindered || !vm.is_managed() {
                continue;
            }
            self.assessed.insert(id, (vm.text.clone(), known.boots.clone()));
            let mut run = CommandRun {
                world,
                id,
                executor: &mut self.executor,
                settings,
                held: &mut self.held,
                account: Some(account),
            };
            due.extend(
                run.run(Assess::default()).is_ok_and(|assessed| assessed.is_due).then_some(id),
            );
        }
        due
    }

    /// Repairs the agent's values in the files that have changed.
    fn check_next_starts(&mut self, world: &mut World<'_>, settings: &Settings) {
        for guest in &world.day.guests {
            let (id, vm) = (guest.id, world.vm(guest.id));
            let is_offline =
                vm.qemu.as_ref().is_some_and(|it| it.statistics.is_some() && it.offline(guest) > 0);
            let is_checked = self
                .next_starts
                .get(&id)
                .is_some_and(|(text, was)| *text == vm.text && *was == is_offline);
            let is_busy =
                self.executor.is_changing(vm_id(id)) || self.executor.is_reserved(vm_id(id));
            if is_checked
                || is_busy
                || vm.config.tags.is_empty()
                    && guest.listing.is_none()
                    && vm.config.next().own_args() == Default::default()
                || world.obstacle(id).is_some()
                || world.has(Trouble::Pause)
            {
                continue;
            }
            self.next_starts.insert(id, (vm.text.clone(), is_offline));
            let mut run = CommandRun {
                world,
                id,
                executor: &mut self.executor,
                settings,
                held: &mut self.held,
                account: self.account.as_ref().map(|(_, account)| account),
            };
            run.run(Prepare::automatic(vm_id(id), Due::Repair, is_offline)).ok();
        }
    }
}

#[derive(Debug)]
pub(crate) struct Agent {
    settings: Settings,
    learned: Learned,
    process: Option<Process>,
    /// The commands that have not ended, oldest first.
    orders: Vec<(u32, Command)>,
    /// The second of the last tick, and the memory that was available then.
    last_tick: (u32, i64),
    /// The last second that the agent has not left out.
    last_step: u32,
    /// The last second in which a change was in progress.
    last_change: u32,
    /// The version of /etc/pve, and the second since which it has not changed.
    last_write: (u64, u32),
    pub(crate) log: Vec<(u32, String)>,
    pub(crate) changes: usize,
    pub(crate) ticks: usize,
}

impl Agent {
    pub(crate) fn new(day: &Day) -> Self {
        Self {
            settings: settings::of(day),
            learned: Learned::default(),
            process: None,
            orders: Vec::new(),
            last_tick: (0, 0),
            last_step: 0,
            last_change: 0,
            last_write: (0, 0),
            log: Vec::new(),
            changes: 0,
            ticks: 0,
        }
    }

    pub(crate) fn order(&mut self, vm: u32, command: Command) {
        // `manage` ends a release that waits.
        if command == Command::Manage
            && self.process.as_mut().is_some_and(|it| it.retries.remove(&vm).is_some())
        {
            self.orders.retain(|order| *order != (vm, Command::Release));
        }
        self.orders.push((vm, command));
    }

    pub(crate) fn waits_with(&self, vm: u32, command: Command) -> bool {
        self.orders.contains(&(vm, command))
    }

    /// Whether a `qm` writes a size to the file that `vm` has already got.
    pub(crate) fn is_recording(&self, vm: u32) -> bool {
        (self.process.as_ref()).is_some_and(|it| it.executor.is_recording(vm_id(vm)))
    }

    /// Makes the changes with which the service stops.
    pub(crate) fn stop(&mut self, world: &mut World<'_>) {
        let Some(process) = &mut self.process else {
            return;
        };
        for (change, live) in std::mem::take(&mut process.at_stop) {
            process.executor.set_live(&change, live);
            let action = format!("VM {}: {change} at the stop", change.vm);
            self.log.push((world.now, action));
        }
        process.executor.advance(world);
        for vm in &process.needs_auto_ballooning {
            process.executor.edit_file(world, *vm, FileUpdate::RestoreBalloon).ok();
        }
    }

    /// Runs the second of `world`, and shows `judge` what the changes and the commands have done.
    pub(crate) fn step(&mut self, world: &mut World<'_>, judge: &mut Judge) {
        if world.has(Trouble::AgentDown) {
            if let Some(process) = self.process.take() {
                process.executor.abandon(world);
                // The next process has only what this one has stored.
                let stored = serde_json::to_string(&self.learned).unwrap();
                self.learned = serde_json::from_str(&stored).unwrap();
            }
            return;
        }
        let now = world.now;
        if now < self.wakes_at(world) {
            return;
        }
        self.last_step = now;
        let mut process = self.process.take().unwrap_or_else(|| Process {
            // The first decision needs two samples.
            schedule: Schedule::new(span(now + 1)),
            observer: Observer::default(),
            executor: Executor::default(),
            member: Member::new(node()),
            notes: Vec::new(),
            held: HeldMemory::default(),
            account: None,
            awaits_account: false,
            retries: BTreeMap::new(),
            next_starts: BTreeMap::new(),
            assessed: BTreeMap::new(),
            rounds: Default::default(),
            at_stop: Vec::new(),
            needs_auto_ballooning: Vec::new(),
        });
        let mut ended = self.advance(&mut process, world);
        process.observer.end_visits(world);
        if !self.orders.is_empty() || !process.executor.reserved.is_empty() {
            judge.watch_commands(world, |world| self.run_commands(&mut process, world));
        }
        let has_slot = |is_urgent| process.executor.slots.has_slot(is_urgent);
        if process.awaits_account || process.schedule.is_due(span(now), has_slot) {
            self.tick(&mut process, world, judge);
            ended.extend(self.advance(&mut process, world));
        }
        if !process.executor.is_idle() {
            self.last_change = now;
        }
        process.executor.keep_hard_limits(world);
        self.process = Some(process);
        for done in &ended {
            judge.record_change(world, done);
        }
    }

    /// Takes the steps of the changes that are due. Returns the changes that have ended.
    fn advance(&mut self, process: &mut Process, world: &mut World<'_>) -> Vec<ChangeResult> {
        let ended = process.executor.advance(world);
        for done in &ended {
            self.finish(process, done, world);
        }
        ended
    }

    /// Makes the visits until the next second, and decides at once when one of them sees a rise.
    pub(crate) fn visit(&mut self, world: &mut World<'_>, judge: &mut Judge) {
        if self.last_step != world.now {
            return;
        }
        let Some(mut process) = self.process.take() else {
            return;
        };
        loop {
            if world.ahead.is_multiple_of(BEAT.as_millis() as u32) {
                process.observer.begin_visits(world);
            }
            let rising = process.observer.rising(world);
            let is_over = rising.is_empty() && !process.observer.is_visiting();
            if is_over || world.ahead + SLICE >= 1000 {
                break;
            }
            world.run_ahead(&rising);
            if process.observer.end_visits(world) {
                self.tick(&mut process, world, judge);
                for done in self.advance(&mut process, world) {
                    judge.record_change(world, &done);
                }
            }
        }
        self.process = Some(process);
    }

    /// The first second in which the agent does anything, if the world stays as it is.
    pub(crate) fn wakes_at(&self, world: &World<'_>) -> u32 {
        let (last, available) = self.last_tick;
        let calm = world.now - world.stirred.max(world.pressed).max(self.last_change);
        if world.has(Trouble::AgentDown) {
            u32::MAX
        } else if (self.process.as_ref()).is_none_or(|process| process.awaits_account)
            || calm <= LIVELY
            || (world.available() - available).abs() >= NOTABLE
        {
            world.now
        } else if calm <= SETTLING.0 {
            last + SETTLING.1
        } else {
            last + AT_REST
        }
    }

    fn tick(&mut self, process: &mut Process, world: &mut World<'_>, judge: &mut Judge) {
        let now = world.now;
        let changes = |vm| process.executor.running_changes(vm);
        process.observer.also_read = self.learned.possibly_reduced().collect();
        let mut readings = process.observer.read(world, &self.settings, changes);
        process.held.fill_in(&mut readings, span(now));
        let mut findings = self.cluster_round(process, world, &readings);
        findings.by_hand.append(&mut process.executor.edits);
        findings.pause = (world.paused_since()).map(|at| Pause::new("root", moment(at), "", false));
        for vm in &process.executor.reserved {
            findings.holds.insert(*vm, Hold::Release { why: "waits".to_owned() });
        }
        let snapshot = readings.assemble(findings);
        let mut plan = plan(&snapshot, &mut self.learned, &self.settings, snapshot.at);
        process.executor.plan_hard_limits(&snapshot, &plan);
        process.account = Some((now, plan.account.clone().map_err(|why| why.to_string())));
        process.schedule.begin_changes(&mut plan, &mut process.executor);
        for change in &plan.changes {
            judge.record_begin(world, change);
        }
        process.schedule.record_tick(span(now), self.settings.check_interval);
        process.executor.keep_up(&plan.upkeep, world);
        let with_size = |change: &Change| Some((change.clone(), plan.live.live_size(change)?));
        process.at_stop = plan.safeguards.at_stop.iter().filter_map(with_size).collect();
        process.needs_auto_ballooning.clone_from(&plan.safeguards.needs_auto_ballooning);
        for (vm, is_first) in &plan.safeguards.killed_first {
            world.vm_mut(vm.get()).oom_score = if *is_first { RAISED_OOM_SCORE } else { 0 };
        }
        process.observer.follow_decision(&snapshot, &plan, world.elapsed());
        process.check_next_starts(world, &self.settings);
        for id in process.due_preparations(world, &self.settings) {
            if !self.waits_with(id, Command::Automatic) {
                self.order(id, Command::Automatic);
            }
        }
        self.last_tick = (now, world.available());
        self.ticks += 1;
    }

    /// The findings of the cluster protocol. They stay the same while nobody writes to /etc/pve.
    fn cluster_round(
        &mut self,
        process: &mut Process,
        world: &World<'_>,
        readings: &Readings,
    ) -> ClusterFindings {
        let version = world.files.version.get();
        if version != self.last_write.0 || !process.notes.is_empty() || process.rounds.0 == 0 {
            self.last_write = (version, world.now);
        }
        let (rounds, findings) = &mut process.rounds;
        findings.by_hand.retain(|edit| !edit.settled);
        if world.now - self.last_write.1 > ROUNDS_FOR && findings.by_hand.is_empty() {
            return findings.clone();
        }
        // A tick between two seconds adds no time.
        *rounds += u32::from(world.ahead == 0);
        let (mut vms, executor) = (readings.presence(), &process.executor);
        for (vm, seen) in &mut vms {
            seen.settings.take_if(|_| executor.is_reserved(*vm) || executor.is_recording(*vm));
        }
        let round = Round {
            now: readings.at,
            // The ticks that are left out are no gap.
            at: span(*rounds),
            quorate: readings.is_quorate(),
            vms: vms.clone(),
            notes: std::mem::take(&mut process.notes),
            report: AgentReport::new("twin", moment(0), String::new(), None),
        };
        let view = process.member.round(&world.files, round).unwrap();
        for arrival in view.arrivals.iter().filter(|it| it.from != readings.node) {
            self.learned.take_over(
                arrival.vm,
                arrival.learned.clone(),
                arrival.written,
                readings.at,
            );
        }
        for (vm, resource, began) in &view.cool_downs {
            self.learned.start_cool_down(*vm, *resource, *began);
        }
        *findings = view.findings(&vms, None);
        findings.clone()
    }

    fn finish(&mut self, process: &mut Process, done: &ChangeResult, world: &World<'_>) {
        let now = world.now;
        let change = &done.change;
        self.learned.record_outcome(done);
        process.schedule.record_end(done);
        process.observer.changed(change.vm.get(), world.elapsed());
        if done.outcome.moved() {
            process.notes.push(AppliedChange { done: done.clone(), learned: None });
        }
        self.last_change = now;
        self.changes += 1;
        let (vm, outcome) = (change.vm, done.outcome.word());
        self.log.push((now, format!("VM {vm}: {change}, {outcome}: {}", why(change))));
    }

    /// Runs the commands whose guests are free. A release waits for its guest, and any other command is tried once.
    fn run_commands(&mut self, process: &mut Process, world: &mut World<'_>) {
        process.executor.reserved.clear();
        process.awaits_account = false;
        let mut waiting = Vec::new();
        for (id, command) in std::mem::take(&mut self.orders) {
            let (vm, now, executor) = (vm_id(id), world.now, &process.executor);
            let is_release = command == Command::Release;
            let is_busy = executor.is_changing(vm)
                || executor.is_reserved(vm)
                || waiting.contains(&id)
                || process.notes.iter().any(|note| note.done.change.vm == vm);
            let obstacle =
                world.obstacle(id).or(world.has(Trouble::FailingQm).then_some("qm fails"));
            let done = match (command, obstacle) {
                _ if !world.vm(id).is_here() => continue,
                (Command::MakeRoom, _) => {
                    let memory = memory_at_start(&world.vm(id).config);
                    process.held.hold_for_start(Some(vm), memory, span(now));
                    Ok(())
                }
                // A release that waits for memory leaves its guest to the ticks.
                _ if is_release && process.retries.get(&id).is_some_and(|at| now < *at) => {
                    self.orders.push((id, command));
                    continue;
                }
                _ if is_busy => {
                    self.orders.push((id, command));
                    process.executor.reserved.extend(is_release.then_some(vm));
                    continue;
                }
                (_, Some(why)) => Err(why.to_owned().into()),
                (_, None) => process.run_command(world, &self.settings, id, command),
            };
            match &done {
                Err(Refusal::Needs(_)) => {
                    process.awaits_account = true;
                    waiting.push(id);
                    process.executor.reserved.extend(is_release.then_some(vm));
                }
                Err(Refusal::Waits(_)) => {
                    process.retries.insert(id, now + RELEASES_AGAIN);
                }
                Err(_) if is_release => {
                    process.executor.reserved.insert(vm);
                }
                _ => {
                    if is_release {
                        self.learned.retain(|other| other != vm);
                        process.retries.remove(&id);
                        world.vm_mut(id).oom_score = 0;
                    }
                    world.read_config(id);
                    process.observer.changed(id, world.elapsed());
                    self.last_change = now;
                    self.log.push((now, format!("VM {id}: {command:?}: {done:?}")));
                    continue;
                }
            }
            self.orders.push((id, command));
        }
    }
}
