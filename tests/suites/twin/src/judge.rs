//! The properties of the agent, and the kind of each failure.
//!
//! 1. Where the configured sizes fit, the agent's run has no kill and no failed boot that its twin lacks.
//! 2. On a packed node whose needs fit, the host kills nothing, and no guest loses a program within its owner's size.
//! 3. Under constant load, no guest shrinks and grows again, or grows beyond its owner's size without a need.
//! 4. After `release` and `prepare --undo`, every file and every running guest is as its owner left it.
//!
//! The second property has the bounds of `Judge::is_beyond_help` and `Judge::is_host_beyond_help`.

use std::collections::{BTreeMap, BTreeSet};

use vm_autoscale_model::{ChangeResult, Resource};
use vm_autoscale_pve::Hotplug;

use crate::day::{Command, END, Edit, Trouble, What};
use crate::generate::RESERVE;
use crate::world::{Harm, Place, Victim, Vm, World, with_pending_applied};

/// The seconds that the agent gets to catch up after it was stopped or hindered.
const CATCHES_UP: u32 = 30;
/// The load counts as constant from this many seconds after the last event or change of a need.
const SETTLED: u32 = 60;
/// A kill by the host is put down to an event of this many seconds before.
const FILLS_WITHIN: u32 = 1200;

/// The circumstances of a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    // A guest loses a program.
    BackupLock,
    LostQuorum,
    HaFreeze,
    SlowQm,
    FailingQm,
    /// One of these troubles, and pvestatd moves the balloon of the guest.
    AutoBalloonedAndBlocked,
    /// A smaller `memory` waits for a power cycle.
    PendingSmallerMemory,
    /// The guest has given way on a node with room, while another one was starting.
    ShrunkForAStart,
    /// The guest has lent memory on a node on which the sizes fit, and the agent is stopped or paused.
    LoanWhileAbsent,
    /// Another guest has more than its owner's size.
    StarvedNeighbour,
    /// The guest has not opted in.
    AutoBalloonedNeighbour,
    /// The guest has memory modules that it leaves offline.
    OfflineModules,
    /// The owner has changed `memory`, and the guest was prepared.
    PreparedAndResized,
    OtherGuestKill,
    // The host kills a QEMU.
    NodeReboot,
    /// After a start, a failover or a migration.
    Arrival,
    Release,
    /// In the hour in which the agent only watches.
    NewlyManaged,
    OtherHostKill,
    // The other properties.
    StartRefused,
    /// A growth follows a shrink at once.
    OwnShrink,
    ShrinksAndGrows,
    GrowsWithoutNeed,
    FileNotRestored,
    GuestNotRestored,
    /// A guest keeps the memory above its owner's size that it has taken by `deflate-on-oom`.
    KeepsDeflatedMemory,
    /// A guest keeps more than its owner's size in another way.
    GuestKeepsMore,
    /// A release finds no room on a node on which the configured sizes fit.
    ReleaseWaits,
}

#[derive(Debug, Clone)]
pub struct Failure {
    pub at: u32,
    pub kind: Kind,
    pub what: String,
}

#[derive(Debug, Default)]
pub(crate) struct Judge {
    /// The damage in the run without the agent.
    twins_harms: Vec<(u32, Harm)>,
    pub(crate) failures: Vec<Failure>,
    pub(crate) host_has_killed: bool,
    /// The last second in which the agent was stopped or paused.
    absent: Option<u32>,
    /// The last second in which the agent could not make guests give way in time, and [`Self::unasked`] before that began.
    hindered: Option<(u32, i64)>,
    /// The second of the last change of each guest's memory, and of its last shrink.
    changed: BTreeMap<u32, u32>,
    shrunk: BTreeMap<u32, u32>,
}

/// The troubles in which the agent can repay a loan, but cannot take memory from a guest in time.
const NO_SHRINKS: [Trouble; 4] = [
    Trouble::NoQuorum,
    Trouble::HaFreeze,
    Trouble::SlowQm,
    Trouble::FailingQm,
];

impl Judge {
    pub(crate) fn new(twins_harms: Vec<(u32, Harm)>) -> Self {
        Self {
            twins_harms,
            ..Self::default()
        }
    }

    fn fail(&mut self, world: &World<'_>, kind: Kind, what: String) {
        self.failures.push(Failure {
            at: world.now,
            kind,
            what,
        });
    }

    /// Judges the damage of this second.
    pub(crate) fn watch(&mut self, world: &mut World<'_>) {
        let now = world.now;
        let is_absent = world.has(Trouble::AgentDown) || world.has(Trouble::Pause);
        self.absent = is_absent
            .then_some(now)
            .or(self.absent.filter(|at| now - at <= CATCHES_UP));
        self.hindered.take_if(|(at, _)| now - *at > CATCHES_UP);
        if is_absent || NO_SHRINKS.iter().any(|it| world.has(*it)) {
            let before = self
                .hindered
                .map_or_else(|| self.unasked(world), |(_, before)| before);
            self.hindered = Some((now, before));
        }

        for (id, harm) in std::mem::take(&mut world.harms) {
            let (vm, available) = (world.vm(id), world.available());
            let (kind, what) = match harm {
                _ if self.twins_harms.contains(&(id, harm))
                    && (!world.day.is_packed || vm.guest.tag.is_none()) =>
                {
                    continue;
                }
                Harm::KilledByHost => unreachable!("the judge runs the OOM killer of the host"),
                Harm::StartRefused => (
                    Kind::StartRefused,
                    format!("VM {id} does not start with {:?}", vm.text),
                ),
                Harm::KilledInside(victim)
                    if world.day.is_packed && self.is_beyond_help(world, vm, victim) =>
                {
                    continue;
                }
                Harm::KilledInside(victim) => {
                    let has = vm.qemu.as_ref().map_or(String::new(), |it| {
                        format!(" at {} MiB", it.usable(vm.guest))
                    });
                    let lost = if victim == Victim::System {
                        "its system"
                    } else {
                        "a program"
                    };
                    (
                        guest_kill(world, vm),
                        format!("VM {id} lost {lost}{has}; the node has {available} MiB available"),
                    )
                }
            };
            self.fail(world, kind, what);
        }
        let is_excused = world.available() < 0 && self.is_host_beyond_help(world);
        if let Some(id) = world.kill_if_overfull() {
            self.host_has_killed = true;
            if !is_excused {
                self.fail(world, host_kill(world), format!("the host killed VM {id}"));
            }
        }
    }

    /// Whether no agent could have saved the program of a guest on a packed node.
    fn is_beyond_help(&self, world: &World<'_>, vm: &Vm<'_>, victim: Victim) -> bool {
        let Some(qemu) = vm.qemu.as_ref().filter(|_| victim != Victim::System) else {
            return false;
        };
        // Where the host kills in the twin, nobody knows what pvestatd would have given this guest.
        let lacks_twin = vm.guest.tag.is_none()
            && self
                .twins_harms
                .iter()
                .any(|(_, it)| *it == Harm::KilledByHost);
        lacks_twin
            || qemu.used + 128 > vm.owners_size
            || self.absent.is_some()
            // A balloon must not move during a migration.
            || matches!(vm.place, Place::Leaving { .. })
            || (self.hindered.is_some() && world.available() < RESERVE + 256)
    }

    /// Whether the memory of the node ran out while no guest could be made to give way, and a guest whose size is not the
    /// agent's has taken more in that time. With `deflate-on-oom`, the admin has allowed a guest to do so up to its ceiling.
    fn is_host_beyond_help(&self, world: &World<'_>) -> bool {
        let has_taken = |(_, before)| self.unasked(world) > before + 512;
        let has_deflated = |vm: &Vm<'_>| {
            vm.qemu
                .as_ref()
                .is_some_and(|it| it.deflates_on_oom && it.actual > it.target + 512)
        };
        (world.day.is_packed && self.hindered.is_some_and(has_taken))
            || (self.hindered.is_some() && world.vms.iter().any(has_deflated))
    }

    /// Whether the agent has changed the memory of `vm` since its start.
    fn is_sized(&self, vm: &Vm<'_>) -> bool {
        let changed = self.changed.get(&vm.guest.id).zip(vm.qemu.as_ref());
        changed.is_some_and(|(at, qemu)| *at >= qemu.started)
    }

    /// The memory that the guests occupy whose sizes are not the agent's.
    fn unasked(&self, world: &World<'_>) -> i64 {
        world
            .vms
            .iter()
            .filter(|vm| !self.is_sized(vm))
            .map(Vm::resident)
            .sum()
    }

    /// Judges a change of the agent.
    pub(crate) fn record_change(&mut self, world: &World<'_>, done: &ChangeResult) {
        let (change, now) = (&done.change, world.now);
        let id = change.vm.get();
        if change.lever.resource() != Resource::Memory || !done.outcome.moved() {
            return;
        }
        self.changed.insert(id, now);
        if !change.grows() {
            self.shrunk.insert(id, now);
            return;
        }
        let vm = world.vm(id);
        let has_risen = world
            .past()
            .any(|it| matches!(it.what, What::Rise { vm, .. } if vm == id));
        let size = vm.owners_size.max(vm.guest.memory) as f64;
        if let Some(at) = self
            .shrunk
            .remove(&id)
            .filter(|at| *at > world.stirred + SETTLED && now < END)
        {
            let kind = if now - at <= 20 {
                Kind::OwnShrink
            } else {
                Kind::ShrinksAndGrows
            };
            let what = format!(
                "VM {id} grew {} s after a shrink: {change}: {}",
                now - at,
                change.reason
            );
            self.fail(world, kind, what);
        } else if change.to.value() > size && !has_risen {
            self.fail(
                world,
                Kind::GrowsWithoutNeed,
                format!("VM {id}: {change}: {}", change.reason),
            );
        }
    }

    /// Checks the guests after the last commands. On a packed node, a release may wait for room.
    pub(crate) fn check_restored(&mut self, world: &World<'_>, waits: impl Fn(u32) -> bool) {
        for vm in world.vms.iter().filter(|vm| vm.is_here()) {
            let (id, guest) = (vm.guest.id, vm.guest);
            if waits(id) {
                // A guest that keeps too much is judged itself.
                if !world.day.is_packed && !world.vms.iter().any(keeps_more) {
                    self.fail(
                        world,
                        Kind::ReleaseWaits,
                        format!("VM {id} is not released"),
                    );
                }
                continue;
            }
            let differences = differences(&vm.owners.text(), &vm.text);
            if !differences.is_empty() {
                self.fail(
                    world,
                    Kind::FileNotRestored,
                    format!("VM {id}: {differences}"),
                );
            }
            let Some(qemu) = &vm.qemu else { continue };
            let now: i64 = vm.owners.at_next_start("memory").unwrap().parse().unwrap();
            let is_ballooned = guest.balloon.is_some() && vm.config.is_auto_ballooned();
            // The agent's balloon can be one MiB below its target.
            let is_small = qemu.actual + 1 < vm.owners_size.min(now) && !is_ballooned;
            // The agent changes no guest that has not opted in. If a tool deletes its `shares`, pvestatd gives it its ceiling.
            let is_large = keeps_more(vm) && !vm.lost_shares_unmanaged;
            if is_small || is_large || qemu.vcpus < guest.cores {
                let kind = match is_large {
                    false => Kind::GuestNotRestored,
                    true if qemu.actual > qemu.target => Kind::KeepsDeflatedMemory,
                    true => Kind::GuestKeepsMore,
                };
                let what = format!(
                    "VM {id} keeps {} MiB and {} vCPUs with {:?}",
                    qemu.actual, qemu.vcpus, vm.text
                );
                self.fail(world, kind, what);
            }
        }
    }
}

fn keeps_more(vm: &Vm<'_>) -> bool {
    let size = vm.owners_size.max(vm.guest.memory);
    vm.qemu.as_ref().is_some_and(|qemu| qemu.actual > size + 1)
}

/// The lines in which the file `is` differs from the `owners` at the next start, apart from the tag by which the guest opts
/// in; empty if there is none.
pub fn differences(owners: &str, is: &str) -> String {
    let lines = |text: &str| {
        let text = with_pending_applied(text);
        let lines = text
            .lines()
            .filter(|line| !line.starts_with("tags:") && !line.is_empty());
        BTreeSet::from_iter(lines.map(str::to_owned))
    };
    let (owners, is) = (lines(owners), lines(is));
    match owners == is {
        true => String::new(),
        false => format!(
            "the file has {:?} in place of {:?}",
            &is - &owners,
            &owners - &is
        ),
    }
}

fn guest_kill(world: &World<'_>, vm: &Vm<'_>) -> Kind {
    let id = vm.guest.id;
    let was = |is_it: &dyn Fn(What) -> bool| world.past().any(|event| is_it(event.what));
    let was_prepared =
        was(&|it| matches!(it, What::Command { vm, command: Command::Prepare { .. } } if vm == id));
    let was_resized = was(
        &|it| matches!(it, What::Edit { vm, edit: Edit::Memory(_) | Edit::Rightsize(_) } if vm == id),
    );
    let has_modules = vm.config.hotplug.contains(&Hotplug::Memory);
    let is_above_size = |other: &Vm<'_>| {
        other.guest.id != id
            && other
                .qemu
                .as_ref()
                .is_some_and(|it| it.actual > other.owners_size + 256)
    };
    let is_blocked =
        world.has(Trouble::Backup { vm: id }) || NO_SHRINKS.iter().any(|it| world.has(*it));
    let has_pending_size = vm
        .qemu
        .as_ref()
        .zip(vm.config.pending_memory)
        .is_some_and(|(qemu, pending)| qemu.used + 128 > pending.0 as i64);
    let has_room = world.available() > 4 * RESERVE && vm.config.shares == Some(0);
    let has_start = world
        .vms
        .iter()
        .filter_map(|it| it.qemu.as_ref())
        .any(|it| it.started > 0 && world.now - it.started < FILLS_WITHIN);
    let kinds = [
        (
            has_modules && !vm.guest.onlines_modules,
            Kind::OfflineModules,
        ),
        (was_prepared && was_resized, Kind::PreparedAndResized),
        (
            vm.config.tags.is_empty() && vm.guest.balloon.is_some(),
            Kind::AutoBalloonedNeighbour,
        ),
        (
            is_blocked && vm.config.is_auto_ballooned(),
            Kind::AutoBalloonedAndBlocked,
        ),
        (
            world.has(Trouble::Pause) || world.has(Trouble::AgentDown),
            Kind::LoanWhileAbsent,
        ),
        (has_pending_size, Kind::PendingSmallerMemory),
        (
            !world.day.is_packed && has_room && has_start,
            Kind::ShrunkForAStart,
        ),
        (world.has(Trouble::Backup { vm: id }), Kind::BackupLock),
        (world.has(Trouble::NoQuorum), Kind::LostQuorum),
        (
            world.has(Trouble::HaFreeze) && vm.guest.has_ha,
            Kind::HaFreeze,
        ),
        (world.has(Trouble::SlowQm), Kind::SlowQm),
        (world.has(Trouble::FailingQm), Kind::FailingQm),
        (world.vms.iter().any(is_above_size), Kind::StarvedNeighbour),
    ];
    kinds
        .into_iter()
        .find(|(is, _)| *is)
        .map_or(Kind::OtherGuestKill, |(_, kind)| kind)
}

fn host_kill(world: &World<'_>) -> Kind {
    let recent = world
        .past()
        .take_while(|event| world.now - event.at <= FILLS_WITHIN);
    let kinds = recent.filter_map(|event| match event.what {
        What::NodeReboot => Some(Kind::NodeReboot),
        What::Start { .. }
        | What::PowerCycle { .. }
        | What::Failover { .. }
        | What::MigrateIn { .. } => Some(Kind::Arrival),
        _ => None,
    });
    match world.now {
        ..3600 => Kind::NewlyManaged,
        END.. => Kind::Release,
        _ => kinds.min().unwrap_or(Kind::OtherHostKill),
    }
}
