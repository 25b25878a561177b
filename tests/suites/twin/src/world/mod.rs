//! The node in virtual time: its guests and its OOM killer, in steps of a second.
//!
//! Swap space only defers the OOM killer. It slows no program down, and balloons inflate slowly while any of it is in use.

mod cluster;
mod container;
mod edits;
mod events;
#[path = "../../../../models/files_in_memory.rs"]
mod files;
mod programs;
mod qemu;
mod qm;
mod rest;
mod slices;
mod snapshots;
mod virtio_mem;

use std::collections::BTreeMap;

use vm_autoscale_model::{EXCLUDING_TAG, Moment, NodeName, VmId};
use vm_autoscale_options::VmConfig;
use vm_autoscale_options::config_file::ConfigLines;

use crate::day::{
    BalloonSpeed, Begins, CACHES_FILL, Day, END, Edit, Event, FIXED, Guest, OWN_USE, QEMU,
    RECOMMENDING, Trouble, What,
};
use crate::generate::RESERVE;
pub(crate) use container::Container;
pub(crate) use files::Files;
pub(crate) use programs::{Programs, Victim};
pub(crate) use qemu::{Qemu, Statistics, WATERMARK};
pub(crate) use qm::{BALLOONING_TARGET, Setting, with_pending_applied};
use slices::Part;
pub(crate) use slices::{SLICE, answer_delay};

/// The seconds until the admin starts a killed guest again. The time doubles with each kill of the guest.
const RESTARTS_AFTER: u32 = 1800;
/// A stopped guest that starts within this many seconds already counts with its memory.
const STARTS_SOON: u32 = 120;

/// Damage to a guest, apart from a kill by the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Harm {
    KilledInside {
        victim: Victim,
        /// The memory that the guest needed, and the memory that it could use.
        need: i64,
        has: i64,
        /// Whether the guest has lost memory that it used, and not only lacked more.
        was_taken: bool,
    },
    /// QEMU does not start, here or on the target of a migration.
    StartRefused,
    /// The guest has lost a process, because the edit of the second `at` has left it less than the `need` that it had then.
    Squeezed { at: u32, need: i64 },
    /// Proxmox VE has refused a Revert that it would accept with the admin's own values.
    RevertRefused,
}

/// The conditions that all guests share in one second.
#[derive(Debug, Clone, Copy)]
struct Load {
    /// The speed at which the guests read their usual files.
    reads: i64,
    /// Whether [`What::CachesFill`] lasts.
    has_jobs: bool,
    is_overloaded: bool,
    balloon: BalloonSpeed,
}

impl Load {
    /// The page cache of `guest` after this `part` of the second, if it has `cache` and no limit.
    fn fill(self, guest: &Guest, cache: i64, part: Part) -> i64 {
        if self.has_jobs {
            cache + part.of(CACHES_FILL)
        } else {
            (cache + part.of(self.reads)).min(guest.files).max(cache)
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    Here,
    Elsewhere,
    /// QEMU receives the guest's memory, and the file is still on the other node.
    Arriving {
        speed: i64,
        resident: i64,
    },
    /// The file has the lock of a migration.
    Leaving {
        until: u32,
    },
    Gone,
}

/// A VM or a container.
#[derive(Debug)]
pub(crate) struct Vm<'a> {
    pub(crate) guest: &'a Guest,
    pub(crate) place: Place,
    /// The configuration file, and its content.
    pub(crate) text: String,
    pub(crate) config: VmConfig,
    /// The file as the admin configured it. An edit of `memory` or `cores` is pending in it, as in a VM without the agent.
    pub(crate) configured: ConfigLines,
    /// The configured size that applies to the running guest. A later one can wait for a power cycle.
    pub(crate) configured_size: i64,
    /// The largest size that the admin has given the VM by hand.
    largest_edit: i64,
    /// Whether the admin has set `balloon` to the new `memory`, which means the same as no `balloon`.
    pub(crate) has_admins_balloon: bool,
    /// The values of `balloon` that the admin has set only because Proxmox VE demanded one. The file does not show that reason, so
    /// they can replace the admin's own minimum.
    pub(crate) demanded_balloons: Vec<i64>,
    /// The configured size to which the undo of `rightsize` must lead.
    pub(crate) before_rightsize: Option<i64>,
    /// Whether the VM had no ceiling left at its last `rightsize`, so that `memory` moved with `balloon`.
    has_lost_ceiling: bool,
    /// Whether the guest was managed, and the admin has opted it out.
    pub(crate) has_opted_out: bool,
    /// Whether a release has taken the guest out of `select.vms`.
    pub(crate) is_released: bool,
    /// The sizes that the agent has written to the `memory` of a container.
    pub(crate) agents_sizes: Vec<i64>,
    /// The configured size before the admin's last edit of `memory`, if that edit has set one of them.
    pub(crate) before_edit_to_agents_size: Option<i64>,
    /// The size of the running VM before an undo of `rightsize` for which the node lacked the memory.
    before_pending_undo: Option<i64>,
    /// Whether the pending `memory` comes from an undo of `rightsize`.
    pub(crate) has_pending_undo: bool,
    /// The file and the configured one at the last [`What::Save`].
    saved: Option<(String, ConfigLines)>,
    /// The snapshots by their seconds.
    snapshots: BTreeMap<u32, snapshots::Snapshot>,
    /// The second at which the admin has last set `balloon`.
    balloon_set_at: Option<u32>,
    pub(crate) qemu: Option<Qemu>,
    pub(crate) container: Option<Container>,
    /// The second from which the guest starts, as soon as it can.
    starts_at: Option<u32>,
    /// The second at which the shutdown of the node has stopped the guest.
    stops_at: Option<u32>,
    /// The number of times that a kill has stopped the guest.
    deaths: u32,
    /// The target that the agent of the other node has given to the balloon.
    target_elsewhere: Option<i64>,
    /// The `oom_score_adj` that the agent has given to the running processes.
    pub(crate) oom_score: i64,
    shape: rest::Shape,
}

#[derive(Debug)]
pub(crate) struct World<'a> {
    pub(crate) day: &'a Day,
    pub(crate) now: u32,
    /// The milliseconds of the next second that have passed: see [`slices`].
    pub(crate) ahead: u32,
    pub(crate) files: Files,
    pub(crate) vms: Vec<Vm<'a>>,
    /// The damage in this second.
    pub(crate) harms: Vec<(u32, Harm)>,
    /// The last second in which an event happened or the need of a guest changed.
    pub(crate) stirred: u32,
    /// The last second in which pvestatd took memory from a guest that has little available.
    pub(crate) pressed: u32,
    /// The last second in which anything changed in a guest or in its file.
    moved: u32,
    /// The second at which the node is up again after a shutdown or a reset.
    pub(crate) up_at: u32,
    /// The second at which the last shutdown has stopped all guests.
    pub(crate) shuts_down_until: u32,
    /// The second at which the last [`What::CachesFill`] ends.
    jobs_until: u32,
    /// The sizes that `rightsize` and its undo have set, as edits for the day without the agent.
    pub(crate) resized: Vec<Event>,
    /// The number of events that have happened.
    happened: usize,
    /// The troubles with their ends.
    troubles: Vec<(Trouble, u32)>,
}

/// The time of `second`. The day is far in the future, so that code that reads the real clock finds nothing expired.
pub(crate) fn moment(second: u32) -> Moment {
    Moment::from_millis((4_102_444_800 + i64::from(second)) * 1000)
}

/// The name of the node.
pub(crate) fn node() -> NodeName {
    "pve1".parse().unwrap()
}

pub(crate) fn other_node() -> NodeName {
    "pve2".parse().unwrap()
}

pub(crate) fn vm_id(id: u32) -> VmId {
    id.try_into().unwrap()
}

impl Vm<'_> {
    /// Whether the file of the VM is on this node.
    pub(crate) fn is_here(&self) -> bool {
        matches!(self.place, Place::Here | Place::Leaving { .. })
    }

    /// Whether the guest executes, here or in a migration.
    pub(crate) fn runs(&self) -> bool {
        self.programs().is_some()
    }

    /// Whether the guest has opted in.
    pub(crate) fn is_managed(&self) -> bool {
        let opts_out = |tag: &String| [EXCLUDING_TAG, RECOMMENDING, FIXED].contains(&tag.as_str());
        let is_listed = self.guest.listing.is_some() && !self.is_released;
        (is_listed || !self.config.tags.is_empty()) && !self.config.tags.iter().any(opts_out)
    }

    pub(crate) fn programs(&self) -> Option<&Programs> {
        match (&self.qemu, &self.container) {
            (Some(qemu), _) => (!qemu.is_prelaunch).then_some(&qemu.programs),
            (_, container) => container.as_ref().map(|container| &container.programs),
        }
    }

    /// The memory that the guest takes from MemAvailable of the node. The page cache of a container is no part of it.
    pub(crate) fn resident(&self) -> i64 {
        match (self.place, &self.qemu) {
            (Place::Arriving { resident, .. }, _) => resident,
            (_, Some(qemu)) => qemu.resident,
            _ => self.need(),
        }
    }

    /// The memory that the guest cannot do without.
    pub(crate) fn need(&self) -> i64 {
        match &self.qemu {
            Some(qemu) => qemu.used,
            None => self.programs().map_or(0, Programs::size),
        }
    }

    /// The memory that the running guest can use.
    pub(crate) fn usable(&self) -> Option<i64> {
        let of_vm = self.qemu.as_ref().filter(|qemu| !qemu.is_prelaunch);
        let of_container = self.container.as_ref().map(|container| container.limit);
        of_vm.map(|qemu| qemu.usable(self.guest)).or(of_container)
    }

    /// The memory that the guest occupies, or can touch without anybody's consent. pvestatd takes back what it has given
    /// above the minimum of a VM, and nodes usually have less memory than the limits of their containers.
    pub(crate) fn committed(&self) -> i64 {
        let Some(qemu) = self.qemu.as_ref().filter(|qemu| !qemu.is_prelaunch) else {
            return self.resident();
        };
        let size = if self.config.auto_ballooning().can_lower() {
            qemu.target.min(self.config.memory_given().0 as i64)
        } else {
            qemu.target
        };
        self.resident().max(QEMU + size + qemu.requested_growth() - qemu.offline(self.guest))
    }

    /// The configured size at the next start.
    pub(crate) fn next_size(&self) -> i64 {
        let value = |option| self.configured.at_next_start(option).unwrap().parse::<i64>().unwrap();
        value(self.size_option()).min(value("memory"))
    }

    fn size_option(&self) -> &'static str {
        if self.guest.has_ceiling { "balloon" } else { "memory" }
    }

    /// The earlier size that the running VM keeps, according to the manual, although the admin has set a larger one.
    pub(crate) fn size_until_power_cycle(&self) -> Option<i64> {
        self.before_pending_undo
    }

    /// The fewest vCPUs that the admin has configured: at the creation, for the running VM, or for its next start.
    pub(crate) fn fewest_vcpus(&self) -> u32 {
        let present = ["cores", "vcpus"].into_iter();
        let present = present.filter_map(|option| self.configured.active(option)?.parse().ok());
        present.fold(self.guest.cores.min(self.next_cores()), u32::min)
    }

    /// Whether the admin has configured a `balloon` below `memory` for the next start.
    pub(crate) fn is_configured_for_auto_ballooning(&self) -> bool {
        let balloon = self.configured.at_next_start("balloon");
        balloon.is_some_and(|least| least.parse::<i64>().unwrap() < self.next_size())
    }

    /// Makes the pending values of the admin active in the file as they configured it.
    fn apply_configured(&mut self) {
        self.configured = ConfigLines::new(&with_pending_applied(&self.configured.text()));
    }

    /// The configured cores at the next start.
    pub(crate) fn next_cores(&self) -> u32 {
        self.configured.at_next_start("cores").unwrap().parse().unwrap()
    }
}

impl<'a> World<'a> {
    /// The node at midnight. Only in a cluster `with_agents` can a guest of the other node be reduced.
    pub(crate) fn new(day: &'a Day, with_agents: bool) -> Self {
        let vm = |guest: &'a Guest| Vm {
            guest,
            place: match guest.begins {
                Begins::Elsewhere { .. } => Place::Elsewhere,
                _ => Place::Here,
            },
            text: String::new(),
            config: VmConfig::default(),
            configured: ConfigLines::new(&guest.config()),
            configured_size: guest.memory,
            largest_edit: guest.memory,
            has_admins_balloon: false,
            demanded_balloons: Vec::new(),
            before_rightsize: None,
            has_lost_ceiling: false,
            has_opted_out: !guest.opts_in()
                && matches!(guest.begins, Begins::Elsewhere { reduced_to: Some(_) }),
            is_released: false,
            agents_sizes: Vec::new(),
            before_edit_to_agents_size: None,
            before_pending_undo: None,
            has_pending_undo: false,
            saved: None,
            snapshots: BTreeMap::new(),
            balloon_set_at: None,
            qemu: None,
            container: None,
            starts_at: None,
            stops_at: None,
            deaths: 0,
            target_elsewhere: None,
            oom_score: 0,
            shape: rest::Shape::default(),
        };
        let mut world = Self {
            day,
            now: 0,
            ahead: 0,
            files: Files::default(),
            vms: day.guests.iter().map(vm).collect(),
            harms: Vec::new(),
            stirred: 0,
            pressed: 0,
            moved: 0,
            up_at: 0,
            shuts_down_until: 0,
            jobs_until: 0,
            resized: Vec::new(),
            happened: 0,
            troubles: Vec::new(),
        };
        for guest in &day.guests {
            world.write_config(guest.id, &guest.config());
            if let Begins::Elsewhere { reduced_to: Some(size) } = guest.begins
                && with_agents
            {
                world.vm_mut(guest.id).target_elsewhere = Some(size);
                if guest.has_reduced_file() {
                    world.reduce_elsewhere(guest.id, size);
                }
            }
            let vm = world.vm_mut(guest.id);
            if guest.begins == Begins::Running && guest.is_container() {
                let container = vm.container.insert(Container::start(&vm.config, 0));
                container.programs = Programs::up(guest);
            } else if guest.begins == Begins::Running {
                let qemu = vm.qemu.insert(Qemu::start(guest, &vm.config, 0));
                qemu.settle(guest, if day.is_ordinary() { guest.files } else { 0 });
            }
        }
        world.write_cluster_state();
        world
    }

    pub(crate) fn vm(&self, id: u32) -> &Vm<'a> {
        self.vms.iter().find(|vm| vm.guest.id == id).unwrap()
    }

    pub(crate) fn vm_mut(&mut self, id: u32) -> &mut Vm<'a> {
        self.vms.iter_mut().find(|vm| vm.guest.id == id).unwrap()
    }

    /// MemAvailable of the node; negative by the swap space in use.
    pub(crate) fn available(&self) -> i64 {
        self.day.memory - OWN_USE - self.vms.iter().map(Vm::resident).sum::<i64>()
    }

    /// Whether the node would lose its reserve if the VM `id` had this `size`. Each other guest that runs or is about to start counts with
    /// at least its configured size, because reclaimed memory must be returned.
    fn lacks_memory_for(&self, id: u32, size: i64) -> bool {
        let counted = |vm: &Vm<'_>| {
            let starts_soon = vm.starts_at.is_some_and(|at| at <= self.now + STARTS_SOON);
            if vm.guest.id == id {
                QEMU + size
            } else if vm.runs() || starts_soon {
                let process = if vm.guest.is_container() { 0 } else { QEMU };
                vm.committed().max(process + vm.configured_size)
            } else {
                vm.committed()
            }
        };
        self.vms.iter().map(counted).sum::<i64>() > self.day.memory - OWN_USE - RESERVE
    }

    pub(crate) fn has(&self, trouble: Trouble) -> bool {
        self.troubles.iter().any(|(it, _)| *it == trouble)
    }

    /// The second at which the present pause has begun.
    pub(crate) fn paused_since(&self) -> Option<u32> {
        let is_pause =
            |event: &&Event| matches!(event.what, What::Trouble { trouble: Trouble::Pause, .. });
        let mut past = self.past().take_while(|_| self.has(Trouble::Pause));
        past.find(is_pause).map(|event| event.at)
    }

    /// The events until now, the latest first.
    pub(crate) fn past(&self) -> impl Iterator<Item = &'a Event> {
        self.day.events[..self.happened].iter().rev()
    }

    /// Simulates the next second. Returns its events.
    pub(crate) fn step(&mut self) -> &'a [Event] {
        self.now += 1;
        self.ahead = 0;
        let (now, day) = (self.now, self.day);
        let coming = &day.events[self.happened..];
        let events = &coming[..coming.iter().take_while(|it| it.at <= now).count()];
        self.happened += events.len();
        let troubles = self.troubles.len();
        self.troubles.retain(|(_, until)| *until > now);
        if !events.is_empty() || self.troubles.len() < troubles {
            events.iter().for_each(|event| self.apply(*event));
            self.follow_backups();
            self.write_cluster_state();
            (self.stirred, self.moved) = (now, now);
        }
        if now == self.shuts_down_until {
            self.power_off();
        }

        let load = self.load(now);
        for index in 0..self.vms.len() {
            self.step_vm(index, load);
        }
        if day.refills_huge_pages {
            let mut qemus = self.vms.iter_mut().filter_map(|vm| vm.qemu.as_mut());
            qemus.any(Qemu::refill);
        }
        if now.is_multiple_of(10) {
            self.auto_balloon();
        }
        self.note_movement();
        events
    }

    fn load(&self, second: u32) -> Load {
        let day = self.day;
        Load {
            reads: if second >= day.caches_fill_at { day.cache_speed } else { 0 },
            has_jobs: second < self.jobs_until,
            balloon: day.balloon,
            is_overloaded: self.has(Trouble::Overload) || self.available() < 0,
        }
    }

    /// The guest that the OOM killer of the host chooses: the one with the largest process, to which its `oom_score` adds.
    pub(crate) fn oom_victim(&self) -> &Vm<'a> {
        let badness = |vm: &&Vm<'_>| {
            let size = match &vm.container {
                Some(container) => container.programs.largest(),
                None => vm.resident(),
            };
            size + vm.oom_score * self.day.memory / 1000
        };
        self.vms.iter().max_by_key(badness).unwrap()
    }

    /// Ends the largest process of the guest `id`: its QEMU, or a program in a container.
    pub(crate) fn kill(&mut self, id: u32) {
        let vm = self.vm_mut(id);
        let container = vm.container.as_mut();
        if container.is_none_or(|container| container.programs.kill() == Victim::System) {
            self.stop_killed(id);
        }
        self.stirred = self.now;
    }

    /// The largest configured size that `vm` has had until now.
    pub(crate) fn largest_size(&self, vm: &Vm<'_>) -> i64 {
        let sizes = self.resized.iter().filter_map(|event| match event.what {
            What::Edit {
                vm: id,
                edit: Edit::Memory(mib) | Edit::MinimumMemory(mib) | Edit::MemoryAndBalloon(mib),
            } if id == vm.guest.id => Some(mib),
            _ => None,
        });
        sizes.fold(vm.largest_edit, i64::max)
    }

    /// Makes the file as the admin configured it follow a `rightsize` that was carried out: to `size`, or back without one.
    pub(crate) fn record_rightsize(&mut self, id: u32, size: Option<i64>) {
        let (at, vm) = (self.now, self.vm_mut(id));
        let (next, before) = (vm.next_size(), vm.before_rightsize.take());
        let is_undo = size.is_none();
        // The undo skips a size that was never active.
        let before_pending = before.filter(|_| vm.runs() && next != vm.configured_size);
        vm.before_rightsize = size.and(before_pending.or(Some(next)));
        let size = size.or(before).unwrap_or(next);
        let option = vm.size_option();
        if !is_undo {
            vm.has_lost_ceiling = vm.guest.has_ceiling
                && vm.configured.at_next_start("memory") == vm.configured.at_next_start("balloon");
        }
        if vm.has_lost_ceiling {
            vm.configured.set_now("memory", Some(&size.to_string()));
        }
        vm.configured.set_now(option, Some(&size.to_string()));
        let is_pending_undo = is_undo && vm.config.is_pending(option);
        let may_wait = is_pending_undo && self.lacks_memory_for(id, size);
        let vm = self.vm_mut(id);
        vm.has_pending_undo = is_pending_undo;
        vm.before_pending_undo = may_wait.then_some(vm.configured_size);
        let is_live = |qemu: &Qemu| (vm.configured_size..=qemu.memory).contains(&size);
        if vm.qemu.as_ref().is_none_or(is_live) {
            vm.configured_size = size;
        }
        let edit = match vm.guest.has_ceiling {
            false => Edit::Memory(size),
            true if size > next && vm.has_lost_ceiling => Edit::MemoryAndBalloon(size),
            true if size > next => Edit::MinimumMemory(size),
            // `qm set` would squeeze the running guest, and so make the day without the agent worse.
            true => return,
        };
        self.resized.push(Event { at, what: What::Edit { vm: id, edit } });
    }

    fn step_vm(&mut self, index: usize, load: Load) {
        let (now, vm) = (self.now, &mut self.vms[index]);
        let id = vm.guest.id;
        if vm.stops_at.is_some_and(|at| at <= now) {
            return self.stop(id);
        }
        match (&mut vm.place, &mut vm.qemu, &mut vm.container) {
            (Place::Arriving { speed, resident }, Some(qemu), _) => {
                *resident = (*resident + *speed).min(qemu.resident);
                self.stirred = now;
                if *resident == qemu.resident {
                    self.move_file(id, Place::Here);
                }
            }
            (Place::Leaving { until }, ..) if now >= *until => {
                if vm.qemu.as_ref().is_some_and(|qemu| qemu.vcpus > vm.config.plugged_vcpus()) {
                    self.harms.push((id, Harm::StartRefused));
                }
                self.stop(id);
                self.move_file(id, Place::Gone);
            }
            (_, None, None) => {
                let is_due = vm.starts_at.is_some_and(|at| at.max(self.up_at) <= now);
                if is_due && self.obstacle(id).is_none() {
                    self.start(id);
                }
            }
            _ => self.step_guest(index, load, now, Part::WHOLE.to),
        }
    }

    /// Simulates a running guest in the second `now`; a VM only `until` this millisecond of it.
    fn step_guest(&mut self, index: usize, load: Load, now: u32, until: u32) {
        let vm = &mut self.vms[index];
        let (id, guest, need) = (vm.guest.id, vm.guest, vm.need());
        let is_migrating = matches!(vm.place, Place::Leaving { .. });
        let killed = match (&mut vm.qemu, &mut vm.container) {
            (Some(qemu), _) => {
                qemu.step(guest, (now, until), load, is_migrating).map(|victim| (victim, qemu.used))
            }
            (_, Some(container)) => container.step(guest, now, load),
            (None, None) => None,
        };
        let least = need + vm.qemu.as_ref().map_or(0, |_| qemu::MIN_FREE);
        let is_changing = |programs: &Programs| programs.is_changing(guest, now);
        if vm.need() != need || vm.programs().is_some_and(is_changing) {
            self.stirred = self.now;
        }
        if let Some((victim, need)) = killed {
            let has = vm.usable().unwrap();
            let harm = Harm::KilledInside { victim, need, has, was_taken: has < least };
            self.harms.push((id, harm));
            let squeeze = vm.qemu.as_ref().and_then(|qemu| qemu.squeeze_of(victim));
            self.harms.extend(squeeze.map(|harm| (id, harm)));
            if victim == Victim::System {
                self.stop_killed(id);
            }
        }
    }

    fn start(&mut self, id: u32) {
        self.write_config(id, &with_pending_applied(&self.vm(id).text));
        self.stirred = self.now;
        let (now, vm) = (self.now, self.vm_mut(id));
        (vm.starts_at, vm.configured_size) = (None, vm.next_size());
        vm.apply_configured();
        (vm.before_pending_undo, vm.has_pending_undo) = (None, false);
        if vm.guest.is_container() {
            vm.container = Some(Container::start(&vm.config, now));
        // QemuServer.pm: config_to_command, and the checks of QEMU itself.
        } else if vm.config.plugged_vcpus()
            > vm.config.vcpu_slots.map_or(vm.config.all_cores(), |slots| slots.count())
        {
            self.harms.push((id, Harm::StartRefused));
        } else {
            vm.qemu = Some(Qemu::start(vm.guest, &vm.config, now));
        }
    }

    pub(crate) fn stop(&mut self, id: u32) {
        self.stirred = self.now;
        let vm = self.vm_mut(id);
        (vm.qemu, vm.container, vm.stops_at) = (None, None, None);
        vm.oom_score = 0;
        if let Place::Arriving { .. } = vm.place {
            vm.place = Place::Gone;
        }
    }

    /// Stops a guest that was killed. It starts again later, or the rest of the day would be easy. No guest boots while the
    /// last commands run, since a booting guest cannot be compared with its configured size.
    fn stop_killed(&mut self, id: u32) {
        self.stop(id);
        let (now, vm) = (self.now, self.vm_mut(id));
        let again = now + (RESTARTS_AFTER << vm.deaths.min(6));
        vm.starts_at = vm.starts_at.or((again < END - RESTARTS_AFTER).then_some(again));
        vm.deaths += 1;
    }
}
