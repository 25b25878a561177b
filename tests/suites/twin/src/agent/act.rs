//! Carries changes out, with the steps and the time limits of the real executor.

use std::collections::{BTreeMap, BTreeSet};

use vm_autoscale_cluster::{
    Occasion, OwnedConfig, Rewrite, authorize, config_digest, record_intent,
};
use vm_autoscale_model::{
    Amount, ByHand, Change, ChangeResult, ContainerLimits, Cores, FileUpdate, LiveSize, Method,
    Mib, Outcome, OutcomeCause, Plan, Reading, Reason, RunningChange, Snapshot, Source, Upkeep,
    VirtioMemStep, VmId, VmName,
};
use vm_autoscale_schedule::ticks::{Runner, VirtualSlots};

use super::span;
use crate::day::Trouble;
use crate::world::{Setting, World, moment, node, vm_id};

/// The seconds of one `qm`, and of a slow one.
const QM: u32 = 1;
const SLOW_QM: u32 = 17;
/// The seconds until returned memory is written to the file again, after that has failed.
const RECORDS_AGAIN: u32 = 60;
/// The seconds for which the executor waits until a change has reached its target.
const SETTLES: u32 = 10;
/// The seconds for which a container is watched under a lower soft limit, and then under the lower hard limit.
const WATCH: u32 = 2;
/// The MiB that a lower hard limit must leave to a container.
const LEAST_FREE: i64 = 8;

/// The step of a change that ends at the second `Task::until`.
#[derive(Debug)]
enum Phase {
    Begun,
    /// `qm config` checks a file that another program has written.
    Checks,
    /// `qm set` runs for the file with this text.
    Sets(String),
    /// A container has the lower soft limit, and then also the hard one.
    TriesSoftLimit,
    TriesHardLimit,
    /// The agent sets the balloon through QEMU's monitor, or the limit in the control group.
    SetsLive,
    /// A return of memory has killed the command.
    Overtaken,
    Settles,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Purpose {
    Change,
    Live,
    /// The decision does not see this task.
    Record(FileUpdate),
}

#[derive(Debug)]
struct Task {
    change: Change,
    purpose: Purpose,
    begun: u32,
    phase: Phase,
    until: u32,
    /// The lower target that the balloon has got since the task began.
    lowered: Option<Mib>,
    is_lasting: bool,
    /// Whether the balloon of a boot was above the target of this scale-up.
    is_above_target: bool,
    /// Whether no other size has been set since.
    is_newest: bool,
}

#[derive(Debug, Default)]
pub(super) struct Executor {
    pub(super) now: u32,
    pub(super) slots: VirtualSlots,
    /// The guests on which a command works.
    pub(super) reserved: BTreeSet<VmId>,
    /// The edits by others that were found when intents were stored.
    pub(super) edits: Vec<ByHand>,
    tasks: Vec<Task>,
    /// The files that `qm` has checked or written.
    checked: BTreeMap<u32, String>,
    /// The second of each guest's last failure to write returned memory.
    unrecorded: BTreeMap<VmId, u32>,
    /// See [`Plan::gaps`].
    gaps: BTreeMap<VmId, Mib>,
    /// The containers whose hard limit the agent has looked after, with their configured sizes.
    containers: BTreeMap<VmId, Mib>,
}

impl Runner for Executor {
    fn is_reserved(&self, vm: VmId) -> bool {
        self.reserved.contains(&vm)
    }

    fn is_changing(&self, vm: VmId) -> bool {
        self.tasks.iter().any(|task| task.change.vm == vm)
    }

    fn try_begin(&mut self, change: &Change, is_urgent: bool) -> bool {
        let begins = self.slots.take(change.vm, is_urgent, span(self.now));
        if begins {
            self.push(change, Purpose::Change, Phase::Begun);
        }
        begins
    }

    fn set_live(&mut self, change: &Change, live: LiveSize) {
        if change.grows() {
            self.overtake(live);
        }
        for task in self.tasks.iter_mut().filter(|task| task.change.vm == live.vm) {
            task.lowered = (!change.grows()).then_some(live.size);
            task.is_newest = false;
        }
        let task = self.push(change, Purpose::Live, Phase::SetsLive);
        task.is_lasting = live.is_lasting;
        task.is_above_target = live.moving_at.is_some_and(|size| size > live.size);
    }
}

impl Executor {
    fn push(&mut self, change: &Change, purpose: Purpose, phase: Phase) -> &mut Task {
        self.tasks.push_mut(Task {
            change: change.clone(),
            purpose,
            begun: self.now,
            phase,
            until: self.now,
            lowered: None,
            is_lasting: false,
            is_above_target: false,
            is_newest: true,
        })
    }

    /// Ends the commands that would give a guest less than `least`.
    fn overtake(&mut self, least: LiveSize) {
        for task in self.tasks.iter_mut().filter(|it| match it.purpose {
            Purpose::Live => !it.change.grows(),
            Purpose::Record(update) => matches!(update, FileUpdate::Size(..)),
            Purpose::Change => true,
        }) {
            let Change { vm, method, to, .. } = task.change;
            if vm == least.vm && least.method.includes(method) && to.value() < least.size.as_f64() {
                (task.phase, task.until) = (Phase::Overtaken, self.now);
            }
        }
    }

    /// Stops the shrinks that are outdated, and begins to write returned memory to the files.
    pub(super) fn keep_up(&mut self, upkeep: &Upkeep, world: &mut World<'_>) {
        for keeps in &upkeep.outdated_shrinks {
            self.overtake(*keeps);
            raise(world, keeps.vm, keeps.size.0 as i64);
        }
        for &(vm, step) in &upkeep.virtio_mem {
            let may_visit = !world.has(Trouble::Pause);
            let qemu = world.vm_mut(vm.get()).qemu.as_mut();
            match (qemu.and_then(|qemu| qemu.virtio_mem.as_mut()), step) {
                (Some(device), VirtioMemStep::BringOnline) if may_visit => device.bring_online(),
                (Some(device), VirtioMemStep::Request { from, to })
                    if device.reported().requested == from =>
                {
                    device.request(to)
                }
                _ => {}
            }
        }
        let now = self.now;
        self.unrecorded.retain(|_, at| now - *at < RECORDS_AGAIN);
        for &(vm, update) in &upkeep.file_updates {
            let (method, size) = match update {
                // The file has only the part of the balloon.
                FileUpdate::Size(Method::VirtioMem, size) => (Method::Balloon, size),
                FileUpdate::Size(method, size) => (method, size),
                FileUpdate::FollowVcpus => (Method::Vcpus, Mib::ZERO),
                _ => (Method::Balloon, Mib::ZERO),
            };
            let waits =
                self.is_recording(vm) || !update.ends_auto_ballooning() && self.is_changing(vm);
            let is_busy = self.is_reserved(vm) || waits || self.unrecorded.contains_key(&vm);
            if !is_busy && self.slots.take(vm, false, span(now)) {
                let (from, to) = (Amount::Memory(Mib::ZERO), Amount::Memory(size));
                let change =
                    Change { vm, name: VmName::default(), method, from, to, reason: Reason::Fits };
                self.push(&change, Purpose::Record(update), Phase::Begun);
            }
        }
    }

    /// Takes the configured sizes and the gaps of a decision.
    pub(super) fn plan_hard_limits(&mut self, snapshot: &Snapshot, plan: &Plan) {
        self.gaps.clone_from(&plan.gaps);
        // A container that has opted out only loses its gap.
        self.containers.values_mut().for_each(|configured| *configured = Mib::ZERO);
        let containers = snapshot.vms.values().filter(|vm| vm.container.is_some());
        self.containers.extend(containers.map(|vm| (vm.id, vm.configured_options.memory)));
    }

    /// Gives the containers their hard limits. A paused agent only closes gaps, and finishes its changes.
    pub(super) fn keep_hard_limits(&self, world: &mut World<'_>) {
        for (&id, &configured) in &self.containers {
            let may_raise = !world.has(Trouble::Pause) || self.is_changing(id);
            let vm = world.vm_mut(id.get());
            let Some(container) = &mut vm.container else {
                continue;
            };
            let limits = ContainerLimits {
                size: Mib(container.limit as u64),
                hard: Mib(container.hard_limit as u64),
                in_file: vm.config.memory,
                configured,
            };
            let is_allowed = |next: &Mib| {
                if *next > limits.hard {
                    may_raise
                } else {
                    container.programs.size() + LEAST_FREE <= next.0 as i64
                }
            };
            if let Some(next) =
                limits.next_hard_limit(self.gaps.get(&id).copied()).filter(is_allowed)
            {
                container.hard_limit = next.0 as i64;
            }
        }
    }

    /// Raises the limits of a container to `size`, and then `memory` in its file.
    fn grow_container(&mut self, world: &mut World<'_>, id: VmId, size: Mib) {
        let vm = world.vm_mut(id.get());
        if let Some(container) = &mut vm.container {
            container
                .raise_limits(size.max(vm.config.memory).0 as i64, self.gaps.get(&id).copied());
            self.write_memory(world, id, size).ok();
        }
    }

    /// Raises `memory` in the file of a container to the `size` that it has, without `pct`.
    fn write_memory(&mut self, world: &mut World<'_>, vm: VmId, size: Mib) -> Result<(), String> {
        let (id, now) = (vm.get(), moment(world.now));
        if world.has(Trouble::Pause) {
            return Err("paused".to_owned());
        }
        authorize(&world.files, &node(), vm, now).map_err(|why| why.to_string())?;
        let container = world.vm(id).container.as_ref();
        if container.is_none_or(|container| container.limit < size.0 as i64) {
            return Ok(());
        }
        let rewrite = Rewrite::raise_memory(&world.files, (&node(), vm), size, true, now);
        if let Some((rewrite, edits)) = rewrite.map_err(|why| why.to_string())? {
            self.edits.extend(edits.into_iter().filter_map(|edit| edit.by_hand(vm, true)));
            rewrite.write(&world.files).map_err(|why| why.to_string())?;
            world.read_config(id);
            let vm = world.vm_mut(id);
            if size.0 as i64 != vm.configured_size {
                vm.agents_sizes.push(size.0 as i64);
            }
        }
        Ok(())
    }

    /// Gives a VM `count` vCPUs through QEMU's monitor. The file never has fewer.
    pub(super) fn set_vcpus(
        &mut self,
        world: &mut World<'_>,
        id: u32,
        count: u32,
    ) -> Result<(), String> {
        let has = world.vm(id).qemu.as_ref().ok_or("the VM has stopped")?.vcpus;
        self.write_vcpus(world, id, count.max(has))?;
        let vm = world.vm_mut(id);
        vm.qemu.as_mut().unwrap().set_vcpus(vm.guest, count);
        self.write_vcpus(world, id, count)
    }

    fn write_vcpus(&mut self, world: &mut World<'_>, id: u32, count: u32) -> Result<(), String> {
        let guest = OwnedConfig::read(&world.files, &node(), vm_id(id));
        let edits =
            guest.and_then(|guest| guest.write_vcpus(&world.files, count, true, moment(world.now)));
        let edits = edits.map_err(|why| why.to_string())?.into_iter();
        self.edits.extend(edits.filter_map(|edit| edit.by_hand(vm_id(id), true)));
        world.read_config(id);
        Ok(())
    }

    /// Makes an `update` that needs no `qm`.
    pub(super) fn edit_file(
        &mut self,
        world: &mut World<'_>,
        vm: VmId,
        update: FileUpdate,
    ) -> Result<(), String> {
        let edit = match update {
            FileUpdate::RestoreVcpus => OwnedConfig::restore_vcpus,
            FileUpdate::RestoreBalloon => OwnedConfig::restore_balloon,
            _ => OwnedConfig::delete_minimum,
        };
        let edits = OwnedConfig::read(&world.files, &node(), vm)
            .and_then(|guest| edit(&guest, &world.files, moment(world.now)))
            .map_err(|why| why.to_string())?;
        self.edits.extend(edits.into_iter().filter_map(|edit| edit.by_hand(vm, true)));
        world.read_config(vm.get());
        update_notes(world, vm.get(), &Occasion::AfterCommand);
        Ok(())
    }

    pub(super) fn is_idle(&self) -> bool {
        self.tasks.is_empty()
    }

    /// Whether a command for `vm` runs that is no change.
    pub(super) fn is_recording(&self, vm: VmId) -> bool {
        self.tasks.iter().any(|it| it.change.vm == vm && matches!(it.purpose, Purpose::Record(_)))
    }

    pub(super) fn running_changes(&self, vm: VmId) -> Vec<RunningChange> {
        let tasks = self
            .tasks
            .iter()
            .filter(|it| it.change.vm == vm && !matches!(it.purpose, Purpose::Record(_)));
        let running =
            |&Change { method, from, to, .. }: &Change| RunningChange { method, from, to };
        tasks.map(|task| running(&task.change)).collect()
    }

    /// Takes the steps that are due. Returns the changes that have ended.
    pub(super) fn advance(&mut self, world: &mut World<'_>) -> Vec<ChangeResult> {
        self.now = world.now;
        self.slots.advance(span(world.now));
        let mut ended = Vec::new();
        for mut task in std::mem::take(&mut self.tasks) {
            let Err(outcome) = self.step(&mut task, world) else {
                self.tasks.push(task);
                continue;
            };
            if task.purpose != Purpose::Live {
                restore_soft_limit(world, task.change.vm);
                self.slots.free(task.change.vm);
            }
            if let Purpose::Record(_) = task.purpose {
                if outcome != Outcome::Applied && !matches!(task.phase, Phase::Overtaken) {
                    self.unrecorded.insert(task.change.vm, world.now);
                }
                continue;
            }
            let at = world.moment();
            let position = position(world, &task.change);
            ended.push(ChangeResult {
                now: position.map_or(Reading::unknown("not running"), |it| {
                    Reading::known(it, at, Source::Qemu)
                }),
                change: task.change,
                outcome,
                at,
                took: span(world.now - task.begun),
            });
        }
        ended
    }

    /// A `qm set` outlives the agent that has started it.
    pub(super) fn abandon(self, world: &mut World<'_>) {
        // The unit does this when the daemon has ended.
        for task in &self.tasks {
            restore_soft_limit(world, task.change.vm);
        }
        for task in self.tasks.iter().filter(|task| matches!(task.phase, Phase::Sets(_))) {
            let id = task.change.vm.get();
            world.qm_set(id, &settings(world, &task.change, task.purpose)).ok();
        }
    }

    /// Takes the next step of `task`, if it is due. The error is the outcome with which the change ends.
    fn step(&mut self, task: &mut Task, world: &mut World<'_>) -> Result<(), Outcome> {
        let (now, change) = (world.now, &task.change);
        let id = change.vm.get();
        let qm = if world.has(Trouble::SlowQm) { SLOW_QM } else { QM };
        let skipped = |why: String| Outcome::Skipped(why.into());
        let refused = |why: &str| Outcome::Refused(why.to_owned().into());
        (task.phase, task.until) = match &task.phase {
            Phase::Settles => {
                // A move past `memory` takes two steps. A later change of the same guest has the last word.
                if change.method == Method::VirtioMem
                    && task.purpose == Purpose::Live
                    && task.is_newest
                {
                    let set = if change.grows() { raise } else { lower };
                    set(world, change.vm, change.to.value() as i64);
                }
                let reached = position(world, change)
                    .ok_or(Outcome::Unknown("not running".to_owned().into()))?;
                let qemu = world
                    .vm(id)
                    .qemu
                    .as_ref()
                    .filter(|_| change.method == Method::Vcpus && change.grows());
                if let Some(qemu) = qemu.filter(|qemu| qemu.online < qemu.vcpus) {
                    let (plugged, running) = (qemu.vcpus, qemu.online);
                    return if now < task.until {
                        Ok(())
                    } else {
                        Err(Outcome::Partial(OutcomeCause::VcpusOffline { plugged, running }))
                    };
                }
                let lacks =
                    (change.to.value() - reached.value()) * if change.grows() { 1.0 } else { -1.0 };
                return match (lacks <= f64::from(change.method.moves_balloon()), now < task.until) {
                    (true, _) => Err(Outcome::Applied),
                    (false, true) => Ok(()),
                    (false, false)
                        if change.method == Method::VirtioMem
                            && world.vm(id).config.lock.as_deref() == Some("migrate") =>
                    {
                        Err(skipped("the VM migrates".to_owned()))
                    }
                    (false, false)
                        if change.method == Method::VirtioMem
                            && !change.grows()
                            && stays_plugged(world, id) > 0 =>
                    {
                        Err(Outcome::Partial(OutcomeCause::StaysPlugged(Mib(
                            stays_plugged(world, id) as u64,
                        ))))
                    }
                    (false, false) if reached == change.from => Err(refused("no effect")),
                    (false, false) => Err(Outcome::Partial(OutcomeCause::StillMoving { reached })),
                };
            }
            Phase::TriesSoftLimit | Phase::TriesHardLimit
                if is_harmed(world, change, task.begun) =>
            {
                if matches!(task.phase, Phase::TriesHardLimit) {
                    self.grow_container(world, change.vm, Mib::from_f64(change.from.value()));
                }
                return Err(Outcome::Undone(OutcomeCause::Stalled));
            }
            _ if now < task.until => return Ok(()),
            Phase::TriesHardLimit => (Phase::Settles, now),
            Phase::Overtaken => return Err(Outcome::Skipped(OutcomeCause::Overtaken)),
            Phase::SetsLive if change.method == Method::Limit => {
                self.grow_container(world, change.vm, Mib::from_f64(change.to.value()));
                (Phase::Settles, now + SETTLES)
            }
            Phase::Begun
                if matches!(task.purpose, Purpose::Record(FileUpdate::Size(Method::Limit, _))) =>
            {
                self.write_memory(world, change.vm, Mib::from_f64(change.to.value()))
                    .map_err(skipped)?;
                return Err(Outcome::Applied);
            }
            Phase::SetsLive => {
                if task.is_lasting {
                    authorize(&world.files, &node(), change.vm, moment(now)).ok();
                }
                if task.is_above_target {
                    lower(world, change.vm, change.to.value() as i64);
                }
                let set = if change.grows() { raise } else { lower };
                set(world, change.vm, change.to.value() as i64);
                (Phase::Settles, now + SETTLES)
            }
            Phase::Begun
                if change.method == Method::Vcpus && world.vm(id).config.is_plugged_by_agent() =>
            {
                let qemu = world.vm(id).qemu.as_ref();
                let is_paused = world.has(Trouble::Pause) && !change.ignores_pause();
                let Some(qemu) = qemu.filter(|_| !is_paused) else {
                    return Err(skipped("paused, or the guest has stopped".to_owned()));
                };
                let count = if task.purpose == Purpose::Change {
                    change.to.value() as u32
                } else {
                    qemu.vcpus
                };
                authorize(&world.files, &node(), change.vm, moment(now))
                    .map_err(|why| skipped(why.to_string()))?;
                self.set_vcpus(world, id, count).map_err(skipped)?;
                if task.purpose != Purpose::Change {
                    return Err(Outcome::Applied);
                }
                self.slots.free(change.vm);
                (Phase::Settles, now + SETTLES)
            }
            Phase::Begun if self.checked.get(&id) != Some(&world.vm(id).text) => {
                (Phase::Checks, now + qm)
            }
            Phase::Checks | Phase::Sets(_) if world.has(Trouble::FailingQm) => {
                return Err(refused("qm failed"));
            }
            Phase::Begun | Phase::Checks | Phase::TriesSoftLimit => {
                let is_for_stopped = task.purpose == Purpose::Record(FileUpdate::RestoreVcpus);
                let is_always_due = task.purpose == Purpose::Record(FileUpdate::RestoreBalloon);
                let is_paused = world.has(Trouble::Pause) && !change.ignores_pause();
                if !is_always_due && (is_paused || world.vm(id).runs() == is_for_stopped) {
                    return Err(skipped("paused, or the guest has stopped or started".to_owned()));
                }
                authorize(&world.files, &node(), change.vm, moment(now))
                    .map_err(|why| skipped(why.to_string()))?;
                if let Purpose::Record(
                    update @ (FileUpdate::RestoreVcpus
                    | FileUpdate::RestoreBalloon
                    | FileUpdate::DeleteMinimum),
                ) = task.purpose
                {
                    self.edit_file(world, change.vm, update).map_err(skipped)?;
                    return Err(Outcome::Applied);
                }
                let container = world.vm_mut(id).container.as_mut();
                if let Some(container) = container.filter(|_| change.method == Method::Limit) {
                    let to = change.to.value() as i64;
                    if change.grows() {
                        container.set_limits(to.max(container.limit));
                    } else if !matches!(task.phase, Phase::TriesSoftLimit) {
                        container.soft_limit = to;
                        (task.phase, task.until) = (Phase::TriesSoftLimit, now + WATCH);
                        return Ok(());
                    }
                }
                self.record_intent(world, id, &settings(world, change, task.purpose))
                    .map_err(skipped)?;
                (Phase::Sets(world.vm(id).text.clone()), now + qm)
            }
            Phase::Sets(text) => {
                if *text != world.vm(id).text || world.obstacle(id).is_some() {
                    return Err(skipped("Proxmox VE declined the command".to_owned()));
                }
                self.run_qm(world, id, &settings(world, change, task.purpose))
                    .map_err(|why| refused(&why))?;
                if let (Some(size), Purpose::Record(FileUpdate::Size(..))) =
                    (task.lowered, task.purpose)
                {
                    lower(world, change.vm, size.0 as i64);
                    return Err(Outcome::Applied);
                }
                self.slots.free(change.vm);
                match world.vm_mut(id).container.as_mut() {
                    Some(container) if change.method == Method::Limit && !change.grows() => {
                        container.set_limits(change.to.value() as i64);
                        (Phase::TriesHardLimit, now + WATCH)
                    }
                    _ => (Phase::Settles, now + SETTLES),
                }
            }
        };
        Ok(())
    }

    /// Stores the intent in the shared data, and the configured sizes in the notes.
    pub(super) fn record_intent(
        &mut self,
        world: &mut World<'_>,
        id: u32,
        settings: &[Setting<'_>],
    ) -> Result<(), String> {
        let options = Vec::from_iter(settings.iter().map(|(option, value)| match value {
            Some(value) => (*option, value.clone()),
            None => ("delete", (*option).to_owned()),
        }));
        let intent = record_intent(&world.files, &node(), vm_id(id), &options, moment(world.now));
        let edits = intent.map_err(|why| why.to_string())?.edits;
        self.edits.extend(edits.into_iter().filter_map(|edit| edit.by_hand(vm_id(id), true)));
        let digest = config_digest(&world.vm(id).text).unwrap();
        update_notes(world, id, &Occasion::BeforeCommand(digest));
        Ok(())
    }

    pub(super) fn run_qm(
        &mut self,
        world: &mut World<'_>,
        id: u32,
        settings: &[Setting<'_>],
    ) -> Result<(), String> {
        let set = world.qm_set(id, settings);
        let vm = world.vm_mut(id);
        if vm.guest.is_container() && vm.config.memory.0 as i64 != vm.configured_size {
            vm.agents_sizes.push(vm.config.memory.0 as i64);
        }
        update_notes(world, id, &Occasion::AfterCommand);
        self.checked.insert(id, world.vm(id).text.clone());
        set
    }
}

/// Whether a process of the container of `change` has waited for memory or was killed after the second `since`.
fn is_harmed(world: &World<'_>, change: &Change, since: u32) -> bool {
    let container = world.vm(change.vm.get()).container.as_ref();
    container.is_some_and(|container| container.pressed_at > Some(since))
}

/// The memory that the VM `id` has not unplugged, although it is asked to.
fn stays_plugged(world: &World<'_>, id: u32) -> i64 {
    let qemu = world.vm(id).qemu.as_ref();
    qemu.map_or(0, |qemu| qemu.allocated() - qemu.actual - qemu.requested_growth())
}

fn restore_soft_limit(world: &mut World<'_>, vm: VmId) {
    if let Some(container) = &mut world.vm_mut(vm.get()).container {
        container.soft_limit = container.limit;
    }
}

/// Raises the target of a balloon through QEMU's monitor.
pub(super) fn raise(world: &mut World<'_>, vm: VmId, size: i64) {
    let vm = world.vm_mut(vm.get());
    if let Some(qemu) = vm.qemu.as_mut().filter(|qemu| qemu.allocated() <= size) {
        qemu.set_size(size);
    }
}

/// Lowers the target of a balloon through QEMU's monitor.
pub(super) fn lower(world: &mut World<'_>, vm: VmId, size: i64) {
    if let Some(qemu) = world.vm_mut(vm.get()).qemu.as_mut().filter(|qemu| qemu.allocated() >= size)
    {
        qemu.set_size(size);
    }
}

/// Writes the agent's line in the notes of a VM.
pub(super) fn update_notes(world: &mut World<'_>, id: u32, occasion: &Occasion) {
    let guest = (&node(), world.vm(id).config.kind(), vm_id(id));
    if let Ok(Some(rewrite)) = Rewrite::plan(&world.files, guest, occasion, true, moment(world.now))
    {
        rewrite.write(&world.files).ok();
        world.read_config(id);
    }
}

/// The options of `qm set` for `change`.
fn settings(world: &World<'_>, change: &Change, purpose: Purpose) -> Vec<Setting<'static>> {
    let (config, to) = (&world.vm(change.vm.get()).config, change.to.value() as u64);
    match change.method {
        _ if purpose == Purpose::Record(FileUpdate::StopAutoBallooning) => {
            vec![("shares", Some("0".to_owned()))]
        }
        Method::Vcpus => vec![("vcpus", Some(to.to_string()))],
        Method::Cpulimit => vec![("cpulimit", Some(change.to.value().to_string()))],
        Method::Dimm | Method::Limit => vec![("memory", Some(to.to_string()))],
        Method::ContainerCpuLimit => {
            let limit = change.to.value();
            vec![("cpulimit", (limit < f64::from(config.cores)).then(|| limit.to_string()))]
        }
        Method::Balloon | Method::VirtioMem => {
            let shares = (config.shares != Some(0)).then(|| ("shares", Some("0".to_owned())));
            shares.into_iter().chain([("balloon", Some(to.to_string()))]).collect()
        }
        method => unreachable!("no guest of the twin has the method {method}"),
    }
}

/// The size that `change` moves, if the guest runs.
fn position(world: &World<'_>, change: &Change) -> Option<Amount> {
    let vm = world.vm(change.vm.get());
    let qemu = vm.qemu.as_ref();
    let value = match change.method {
        Method::Balloon => qemu?.actual,
        Method::VirtioMem => qemu?.allocated(),
        Method::Dimm => qemu?.memory,
        Method::Limit => vm.container.as_ref()?.limit,
        Method::Cpulimit | Method::ContainerCpuLimit => {
            let limit = vm.config.cpulimit.unwrap_or(Cores::whole(vm.config.cores));
            return vm.runs().then_some(Amount::Cpu(limit));
        }
        _ => qemu?.vcpus.into(),
    };
    Some(change.method.resource().amount(value as f64))
}
