//! The properties of the agent, beside the `guarantee` for ordinary days. The judge sees the truth of the world, and runs to the end of
//! the day.
//!
//! 1. No guest loses a process or fails to start. Each loss counts, and has a `cause`.
//! 2. No day is worse than without the agent. Where the configured sizes fit, no single loss is new.
//! 3. Under constant load, no guest shrinks and grows again. No guest grows beyond its configured size without a need.
//! 4. No command commits more memory than the node has.
//! 5. `make-room` frees the memory for a start, as far as managed VMs have it idle.
//! 6. After `release` and `prepare --undo`, every file and every running guest is as the admin configured it.
//! 7. While the agent runs and the node has the memory, no guest that has opted out stays reduced.
//! 8. With `prepare: true`, an edit of the size becomes the size, and squeezes no running guest. Revert works.
//!    No guest loses more than one vCPU that it cannot get back.
//! 9. A VM that only looks like a prepared one is never changed.
//! 10. Where the configured sizes fit, the host kills only a guest that is above its own, or can get there by `deflate-on-oom`.
//! 11. Where they fit, a guest without a range loses no process within its configured size, if the agent can prevent it. A pattern lifts no guest's CPU cap.

mod administered;
mod cause;
mod excess;
mod guarantee;
mod kind;
mod opted_out;
mod restored;
mod scale_ups;

use std::collections::{BTreeMap, BTreeSet};

use vm_autoscale_model::{Change, ChangeResult, Reason, Resource};
use vm_autoscale_present::change::why;

use crate::day::{Command, Day, END, Event, OWN_USE, QEMU, Trouble, What};
use crate::generate::RESERVE;
use crate::world::{Harm, Victim, Vm, World};
pub use kind::{GuestCause, HostCause, Kind};
pub use restored::differences;

/// The load counts as constant from this many seconds after the last event or change of a need.
const SETTLED: u32 = 60;
/// The seconds for which `make-room` promises to hold the memory.
const MEMORY_IS_HELD: u32 = 300;
/// The seconds after a rise in which the memory of a guest does not count as idle.
const PEAK_COUNTS: u32 = 3600;

/// The seconds after a rise in which it explains a scale-up. One that follows a kill waits for ten minutes.
const RISE_EXPLAINS: u32 = 660;
/// The seconds before the stop of a VM in which a rise explains its growth at the next boot.
const RISE_EXPLAINS_BOOT: u32 = 1260;

/// The troubles in which the agent can return memory, but cannot reclaim any in time.
const HINDRANCES: [Trouble; 5] =
    [Trouble::NoQuorum, Trouble::HaFreeze, Trouble::SlowQm, Trouble::FailingQm, Trouble::Overload];

#[derive(Debug, Clone, PartialEq)]
pub struct Failure {
    pub at: u32,
    pub kind: Kind,
    pub what: String,
}

/// A loss, in the form in which both runs of a day can have the same one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Loss {
    ByHost(u32),
    Inside(u32, Victim),
    Start(u32),
}

#[derive(Debug, PartialEq)]
struct RecordedLoss {
    loss: Loss,
    /// Its index in [`Findings::failures`].
    index: usize,
    /// The further failures that it is if the day without the agent lacks it.
    if_new: Vec<Kind>,
}

/// A rise that has begun in a run with the agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rise {
    vm: u32,
    at: u32,
    /// Whether the admin's range allows the rise, and the needs of all guests fit the node with it.
    pub is_possible: bool,
    /// Whether it is possible, and needs more than the configured size.
    pub is_above_size: bool,
    /// Whether the running guest can reach that size: a container, or a VM with a high enough ceiling.
    pub is_reachable: bool,
    /// Whether the node has that memory within its limits, without taking any from a guest that has no range.
    pub is_backed: bool,
    /// Whether it needs memory that the agent had reclaimed.
    pub needs_return: bool,
    pub is_lost: bool,
}

impl Rise {
    /// Whether the rise needs more than the configured size, and both the guest and the node can give it that.
    pub fn is_within_reach(&self) -> bool {
        self.is_above_size && self.is_reachable && self.is_backed
    }
}

/// The result of one run of a day.
#[derive(Debug, Default, PartialEq)]
pub struct Findings {
    pub failures: Vec<Failure>,
    losses: Vec<RecordedLoss>,
    pub rises: Vec<Rise>,
    /// The agent's changes and commands, each with its second.
    pub log: Vec<(u32, String)>,
    pub changes: usize,
    pub ticks: usize,
    /// The number of guests that run on this day and have opted in.
    pub managed_guests: usize,
    /// The memory that guests have held above both their configured size and their peak, in MiB times seconds.
    pub excess: i64,
}

impl Findings {
    pub fn count(&self, is_counted: impl Fn(Kind) -> bool) -> usize {
        self.failures.iter().filter(|failure| is_counted(failure.kind)).count()
    }

    /// How many of the rises that `is_counted` accepts were lost, and how many there were.
    pub fn lost_rises(&self, is_counted: fn(&Rise) -> bool) -> (usize, usize) {
        let rises = self.rises.iter().filter(|rise| is_counted(rise));
        (rises.clone().filter(|rise| rise.is_lost).count(), rises.count())
    }

    pub fn has_loss(&self) -> bool {
        !self.losses.is_empty()
    }

    /// The host kills and all losses, for comparing two runs.
    pub fn damage(&self) -> (usize, usize) {
        (self.count(Kind::is_host_kill), self.losses.len())
    }

    /// Adds the failures that show only beside the run of `day` `without` the agent.
    pub(crate) fn compare(&mut self, without: &Self, day: &Day) {
        let mut known: Vec<Loss> = without.losses.iter().map(|it| it.loss).collect();
        for recorded in self.losses.iter().filter(|_| day.sizes_fit) {
            if let Some(position) = known.iter().position(|known| *known == recorded.loss) {
                known.swap_remove(position);
                continue;
            }
            for &kind in recorded.if_new.iter().chain(&[Kind::LossOnlyWithAgent]) {
                let failure = self.failures[recorded.index].clone();
                self.failures.push(Failure { kind, ..failure });
            }
        }
        let (with, without) = (self.damage(), without.damage());
        if let Some(last) = self.losses.last().filter(|_| with > without) {
            self.failures.push(Failure {
                at: self.failures[last.index].at,
                kind: Kind::WorseDay,
                what: format!(
                    "host kills and all losses are {with:?}, and {without:?} without the agent"
                ),
            });
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Judge {
    has_agent: bool,
    pub(crate) findings: Findings,
    /// The last seconds in which the agent was stopped, paused, or had one of the [`HINDRANCES`].
    stopped: Option<u32>,
    paused: Option<u32>,
    hindered: Option<u32>,
    /// The last second in which the agent ran.
    ran: u32,
    /// The last second in which a guest had more than its configured size.
    grown: Option<u32>,
    /// The last second in which a command committed memory.
    committed: Option<u32>,
    /// The second of the last `make-room` for each guest, and of its last shrink.
    made_room: BTreeMap<u32, u32>,
    shrunk: BTreeMap<u32, u32>,
    ever_shrunk: BTreeSet<u32>,
    /// The second from which each guest that has opted out could have had its memory back.
    owed_since: BTreeMap<u32, u32>,
    /// The second from which the agent could have corrected each fault in the next start of a VM.
    wrong_since: BTreeMap<(u32, Kind), u32>,
    /// The start of the QEMU of each running VM, and the second in which its previous one ended.
    started: BTreeMap<u32, u32>,
    ended: BTreeMap<u32, u32>,
    scale_ups: scale_ups::ScaleUps,
    excess: excess::Excess,
}

impl Judge {
    pub(crate) fn new(has_agent: bool) -> Self {
        Self { has_agent, ..Self::default() }
    }

    fn fail(&mut self, world: &World<'_>, kind: Kind, what: String) {
        let at = world.now;
        self.findings.failures.push(Failure { at, kind, what });
    }

    /// Judges this second with its `events`, and runs the OOM killer of the host.
    pub(crate) fn watch(&mut self, world: &mut World<'_>, events: &[Event]) {
        self.watch_stops(world);
        let now = world.now;
        let is_hindered = HINDRANCES.iter().any(|trouble| world.has(*trouble));
        self.stopped = world.has(Trouble::AgentDown).then_some(now).or(self.stopped);
        if !world.has(Trouble::AgentDown) {
            self.ran = now;
        }
        self.paused = world.has(Trouble::Pause).then_some(now).or(self.paused);
        self.hindered = is_hindered.then_some(now).or(self.hindered);
        if world.vms.iter().any(cause::is_above_size) {
            self.grown = Some(now);
        }
        for event in events {
            match event.what {
                _ if !self.has_agent => {}
                What::Rise { vm, mib, .. } => self.count_rise(world, world.vm(vm), mib),
                What::Command { vm, command: Command::MakeRoom } => {
                    self.made_room.insert(vm, now);
                }
                What::Start { vm } => self.check_made_room(world, world.vm(vm)),
                _ => {}
            }
        }

        self.check_opted_out(world);
        self.scale_ups.follow(events);
        self.check_administered(world);
        self.check_siblings(world);
        for (id, harm) in std::mem::take(&mut world.harms) {
            let vm = world.vm(id);
            match harm {
                Harm::StartRefused => {
                    let what = format!("VM {id} does not start with {:?}", vm.text);
                    self.lose(world, Loss::Start(id), Kind::StartRefused, what, Vec::new());
                }
                Harm::RevertRefused => {
                    let what = format!("Revert is refused for VM {id} with {:?}", vm.text);
                    self.fail(world, Kind::RevertRefused, what);
                }
                Harm::Squeezed { at, need } => self.check_squeeze(world, id, at, need),
                Harm::KilledInside { victim, need, has, was_taken } => {
                    let cause = self.guest_cause(world, vm, victim, need);
                    let available = world.available();
                    let what = format!(
                        "guest {id} needs {need} MiB, has {has} and loses {victim:?}; the node has {available} available"
                    );
                    // A kill by pvestatd counts by the second sentence of the guarantee, if the day without the agent lacks it.
                    let is_pvestatds = cause == GuestCause::AutoBallooning;
                    if was_taken
                        && !is_pvestatds
                        && self.guarantees(world)
                        && guarantee::needs_fit(world, id, need)
                    {
                        self.fail(world, Kind::LossOfUsedMemory, what.clone());
                    }
                    let if_new = self.kinds_if_new(world, vm, victim, cause, need - has);
                    self.lose(
                        world,
                        Loss::Inside(id, victim),
                        Kind::GuestKill(cause),
                        what,
                        if_new,
                    );
                    for rise in &mut self.findings.rises {
                        rise.is_lost |= rise.vm == id
                            && matches!(victim, Victim::Rise { at, .. } if at == rise.at);
                    }
                }
            }
        }
        while world.available() + world.day.swap < 0 {
            let kind = Kind::HostKill(self.host_cause(world));
            let victim = world.oom_victim();
            let id = victim.guest.id;
            if self.has_agent && world.day.sizes_fit && !cause::may_be_killed(victim) {
                let what = format!("the host kills guest {id}, which has not grown");
                self.fail(world, Kind::WrongVictim, what);
            }
            let what = format!("the host kills guest {id}");
            if self.guarantees(world) {
                self.fail(world, Kind::NodeKillsGuest, what.clone());
            }
            world.kill(id);
            self.lose(world, Loss::ByHost(id), kind, what, Vec::new());
        }
    }

    /// Whether pvestatd has caused a kill, and no growth has made it do so: there was none lately, or pvestatd still shrinks VMs without it.
    fn is_pvestatd_alone(&self, world: &World<'_>, cause: GuestCause) -> bool {
        let shrinks_anyway = self.grown.is_some_and(|at| at + cause::CATCHES_UP < world.pressed);
        cause == GuestCause::AutoBallooning
            && (shrinks_anyway || !self.is_recent(world, self.grown, cause::PVESTATD_RETURNS))
    }

    /// See [`RecordedLoss::if_new`]. The guest `lacks` this memory.
    fn kinds_if_new(
        &self,
        world: &World<'_>,
        vm: &Vm<'_>,
        victim: Victim,
        cause: GuestCause,
        lacks: i64,
    ) -> Vec<Kind> {
        if cause == GuestCause::AboveConfiguredSize {
            return Vec::new();
        }
        if self.is_pvestatd_alone(world, cause) {
            return vec![Kind::KillByPvestatdAlone];
        }
        if self.is_beyond_agent(world, vm, lacks) {
            return vec![Kind::KillBeyondAgent];
        }
        let mut kinds = Vec::new();
        if !vm.guest.has_range() {
            kinds.push(Kind::KillWithoutRange);
        }
        if self.guarantees(world) && !guarantee::is_beyond_stated_rates(world, vm, victim) {
            kinds.push(Kind::LossWithinSize);
        }
        kinds
    }

    fn watch_stops(&mut self, world: &World<'_>) {
        for vm in &world.vms {
            let (id, started) = (vm.guest.id, vm.qemu.as_ref().map(|qemu| qemu.started));
            let before = match started {
                Some(at) => self.started.insert(id, at),
                None => self.started.remove(&id),
            };
            if before.is_some() && before != started {
                self.ended.insert(id, world.now);
            }
        }
    }

    fn lose(&mut self, world: &World<'_>, loss: Loss, kind: Kind, what: String, if_new: Vec<Kind>) {
        let index = self.findings.failures.len();
        self.findings.losses.push(RecordedLoss { loss, index, if_new });
        self.fail(world, kind, what);
    }

    /// Counts a rise by `mib`, if it has begun in this second.
    fn count_rise(&mut self, world: &World<'_>, vm: &Vm<'_>, mib: i64) {
        let rise = vm.programs().and_then(|programs| programs.rise);
        let Some(has) = vm.usable().filter(|_| rise.is_some_and(|rise| rise.at == world.now))
        else {
            return;
        };
        let is_reclaimed = vm.is_managed() && !vm.config.auto_ballooning().can_lower();
        let peak = vm.need() + mib;
        let maximum = if vm.is_managed() && vm.guest.may_grow() {
            vm.configured_size * 2
        } else {
            vm.configured_size
        };
        let is_possible = peak <= maximum && cause::needs(world) + mib <= world.day.memory;
        self.findings.rises.push(Rise {
            vm: vm.guest.id,
            at: world.now,
            is_possible,
            is_above_size: is_possible && peak > vm.configured_size,
            is_reachable: vm.qemu.as_ref().is_none_or(|qemu| peak <= qemu.most_usable()),
            is_backed: cause::kept_from_growth(world, vm) + peak <= cause::most_with_growth(world),
            needs_return: is_reclaimed && has < peak.min(vm.configured_size - 1),
            is_lost: false,
        });
    }

    /// Judges the free memory for a VM that has started in this second, if `make-room` has worked for it undisturbed.
    fn check_made_room(&mut self, world: &World<'_>, vm: &Vm<'_>) {
        let (id, disturbed) = (vm.guest.id, self.stopped.max(self.paused).max(self.hindered));
        let is_held = |at: &u32| world.now - at < MEMORY_IS_HELD && disturbed < Some(*at);
        let qemu = vm.qemu.as_ref().filter(|qemu| qemu.started == world.now);
        let Some(qemu) = qemu.filter(|_| self.made_room.get(&id).is_some_and(is_held)) else {
            return;
        };
        let idle = |other: &Vm<'_>| {
            let has_risen = |event: &Event| {
                matches!(event.what, What::Rise { vm, .. } if vm == other.guest.id)
                    && event.end() + PEAK_COUNTS > world.now
            };
            let is_calm = other.config.lock.is_none() && !world.past().any(has_risen);
            let least = other.guest.balloon.unwrap_or(other.configured_size / 4);
            let keeps = (other.need() * 5 / 4 + 1024).max(least);
            if other.is_here() && other.is_managed() && is_calm {
                (other.resident() - QEMU - keeps).max(0)
            } else {
                0
            }
        };
        let idle: i64 = world.vms.iter().map(idle).sum();
        let lacks = qemu.memory - world.available();
        if lacks > 0 && idle > RESERVE {
            let what =
                format!("VM {id} lacks {lacks} MiB at its start, and managed VMs have {idle} idle");
            self.fail(world, Kind::MakeRoomInVain, what);
        }
    }

    /// Judges the commands that `run` carries out.
    pub(crate) fn watch_commands<'a>(
        &mut self,
        world: &mut World<'a>,
        run: impl FnOnce(&mut World<'a>),
    ) {
        let before = Vec::from_iter(world.vms.iter().map(Vm::committed));
        run(world);
        let all: i64 = world.vms.iter().map(Vm::committed).sum();
        let has = world.day.memory - OWN_USE;
        for (vm, before) in world.vms.iter().zip(before) {
            // The agent's balloon can be one MiB below its target.
            let (id, more) = (vm.guest.id, vm.committed() - before);
            if more <= 1 {
                continue;
            }
            self.committed = Some(world.now);
            if all > has {
                let what = format!("guest {id} gets {more} MiB, so {all} of {has} are committed");
                self.fail(world, Kind::CommandOvercommits, what);
            }
        }
    }

    /// Judges a scale-up for a page cache, which a guest may get above its configured size only after a minute of reads.
    fn check_cache_growth(&mut self, world: &World<'_>, done: &ChangeResult) {
        let (change, vm) = (&done.change, world.vm(done.change.vm.get()));
        let size = world.largest_size(vm);
        let has_lasted = |event: &Event| {
            matches!(event.what, What::Reads { vm: id, .. } if id == vm.guest.id)
                && event.at + 60 <= world.now
        };
        let is_above = change.to.value() > (size + 64) as f64;
        if is_above && !world.past().any(has_lasted) {
            let what = format!("guest {}: {change}: {}", vm.guest.id, why(change));
            self.fail(world, Kind::GrowsWithoutReads, what);
        }
    }

    /// Stores a change also when it begins, because an agent that is killed reports no result.
    pub(crate) fn record_begin(&mut self, world: &World<'_>, change: &Change) {
        self.scale_ups.record(world.vm(change.vm.get()), change);
    }

    /// Forgets the scale-ups that have ended. The agent `is_writing` an earlier one to the files of some guests.
    pub(crate) fn forget_scale_ups(&mut self, world: &World<'_>, is_writing: impl Fn(u32) -> bool) {
        self.scale_ups.forget_ended(world, is_writing);
    }

    /// Judges a change of the agent.
    pub(crate) fn record_change(&mut self, world: &World<'_>, done: &ChangeResult) {
        let (change, now) = (&done.change, world.now);
        let id = change.vm.get();
        self.scale_ups.record(world.vm(id), change);
        let guest = world.vm(id).guest;
        let is_above_cap = change.method.resource() == Resource::Cpu
            && change.to.value() > guest.capped_cores().into();
        if is_above_cap && guest.listing.is_some() && !guest.may_grow() {
            self.fail(world, Kind::CapLifted, format!("guest {id}: {change}"));
        }
        if change.method.resource() != Resource::Memory || !done.outcome.moved() {
            return;
        }
        if !change.grows() {
            self.shrunk.insert(id, now);
            self.ever_shrunk.insert(id);
            return;
        }
        let size = world.largest_size(world.vm(id));
        // The last step back to the configured size can pass it, however long ago the rise was.
        let is_return = change.to.value() <= (size + 64) as f64;
        let boots = matches!(change.reason.cause(), Reason::NeededBeforeBoot { .. });
        let (needed_at, within) = match self.ended.get(&id).filter(|_| boots) {
            Some(ended) => (*ended, RISE_EXPLAINS_BOOT),
            None => (now, RISE_EXPLAINS),
        };
        let is_rise = |event: &Event| {
            matches!(event.what, What::Rise { vm, .. } if vm == id)
                && (is_return || needed_at <= event.end() + within)
        };
        let size = size as f64;
        let is_constant = |at: &u32| *at > world.stirred + SETTLED && now < END;
        if let Some(at) = self.shrunk.remove(&id).filter(is_constant) {
            let after = now - at;
            let kind = if after <= 20 { Kind::OwnShrink } else { Kind::ShrinksAndGrows };
            let what =
                format!("guest {id} grew {after} s after a shrink: {change}: {}", why(change));
            self.fail(world, kind, what);
        } else if change.to.value() > size
            && matches!(change.reason.cause(), Reason::CacheTooSmall { .. })
        {
            self.check_cache_growth(world, done);
        } else if change.to.value() > size && !world.past().any(is_rise) {
            let what = format!("guest {id}: {change}: {}", why(change));
            self.fail(world, Kind::GrowsWithoutNeed, what);
        }
    }
}
