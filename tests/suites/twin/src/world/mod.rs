//! The node in virtual time: its guests, its OOM killer and the events of the day. It has no swap.

mod files;
mod qemu;
mod qm;
mod rightsize;

use vm_autoscale_cluster::{authorize, config_path, record_intent};
use vm_autoscale_model::{Moment, NodeName, VmId};
use vm_autoscale_pve::VmConfig;
use vm_autoscale_pve::config_file::ConfigLines;

use crate::day::{Begins, Day, Edit, Event, Guest, OWN_USE, Trouble, What};
pub(crate) use files::Files;
pub(crate) use qemu::{Qemu, Statistics, Victim, WATERMARK};
pub(crate) use qm::{Setting, with_pending_applied};

/// The seconds of a reboot of the node, and between the starts of two guests after it (Nodes.pm: startall).
const REBOOT: u32 = 90;
const BETWEEN_STARTS: u32 = 3;
/// The seconds of a migration to another node.
const LEAVES: u32 = 30;

/// Damage to a guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Harm {
    KilledByHost,
    KilledInside(Victim),
    StartRefused,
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

#[derive(Debug)]
pub(crate) struct Vm<'a> {
    pub(crate) guest: &'a Guest,
    pub(crate) place: Place,
    /// The configuration file, and its content.
    pub(crate) text: String,
    pub(crate) config: VmConfig,
    /// The file as it would be without the agent.
    pub(crate) owners: ConfigLines,
    /// The `memory` in that file at the last start.
    pub(crate) owners_size: i64,
    /// Whether a tool has deleted `shares` while the VM had not opted in.
    pub(crate) lost_shares_unmanaged: bool,
    pub(crate) qemu: Option<Qemu>,
    /// The second from which the VM starts, as soon as it can.
    starts_at: Option<u32>,
}

#[derive(Debug)]
pub(crate) struct World<'a> {
    pub(crate) day: &'a Day,
    pub(crate) now: u32,
    pub(crate) files: Files,
    pub(crate) vms: Vec<Vm<'a>>,
    /// The damage in this second.
    pub(crate) harms: Vec<(u32, Harm)>,
    /// The last second in which an event happened or the need of a guest changed.
    pub(crate) stirred: u32,
    /// The last second in which pvestatd took memory from a guest that has little available.
    pub(crate) pressed: u32,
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

    pub(crate) fn resident(&self) -> i64 {
        match self.place {
            Place::Arriving { resident, .. } => resident,
            _ => self.qemu.as_ref().map_or(0, |qemu| qemu.resident),
        }
    }

    fn path(&self) -> String {
        let node = if self.is_here() { node() } else { other_node() };
        config_path(&node, vm_id(self.guest.id))
    }
}

impl<'a> World<'a> {
    pub(crate) fn new(day: &'a Day) -> Self {
        let vm = |guest: &'a Guest| Vm {
            guest,
            place: match guest.begins {
                Begins::Elsewhere { .. } => Place::Elsewhere,
                _ => Place::Here,
            },
            text: String::new(),
            config: VmConfig::default(),
            owners: ConfigLines::new(&guest.config()),
            owners_size: guest.memory,
            lost_shares_unmanaged: false,
            qemu: None,
            starts_at: None,
        };
        let mut world = Self {
            day,
            now: 0,
            files: Files::default(),
            vms: day.guests.iter().map(vm).collect(),
            harms: Vec::new(),
            stirred: 0,
            pressed: 0,
            happened: 0,
            troubles: Vec::new(),
        };
        for guest in &day.guests {
            world.write_config(guest.id, &guest.config());
            if let Begins::Elsewhere {
                reduced_to: Some(size),
            } = guest.begins
            {
                world.reduce_elsewhere(guest.id, size);
            }
            let vm = world.vm_mut(guest.id);
            if guest.begins == Begins::Running {
                let qemu = vm.qemu.insert(Qemu::start(guest, &vm.config, 0));
                qemu.settle(guest, 0);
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

    /// MemAvailable of the node.
    pub(crate) fn available(&self) -> i64 {
        self.day.memory - OWN_USE - self.vms.iter().map(Vm::resident).sum::<i64>()
    }

    pub(crate) fn has(&self, trouble: Trouble) -> bool {
        self.troubles.iter().any(|(it, _)| *it == trouble)
    }

    /// The events until now, the latest first.
    pub(crate) fn past(&self) -> impl Iterator<Item = &'a Event> {
        self.day.events[..self.happened].iter().rev()
    }

    /// Simulates the next second. Returns its events.
    pub(crate) fn step(&mut self) -> &'a [Event] {
        self.now += 1;
        let (now, day) = (self.now, self.day);
        let coming = &day.events[self.happened..];
        let events = &coming[..coming.iter().take_while(|it| it.at <= now).count()];
        self.happened += events.len();
        let troubles = self.troubles.len();
        self.troubles.retain(|(_, until)| *until > now);
        if !events.is_empty() || self.troubles.len() < troubles {
            events.iter().for_each(|event| self.apply(*event));
            self.write_cluster_state();
            self.stirred = now;
        }

        let reads = if now >= day.caches_fill_at {
            day.cache_speed
        } else {
            0
        };
        for index in 0..self.vms.len() {
            self.step_vm(index, reads);
        }
        if now.is_multiple_of(10) {
            self.auto_balloon();
        }
        events
    }

    /// Runs the OOM killer of the host, which ends the largest QEMU. Returns its VM.
    pub(crate) fn kill_if_overfull(&mut self) -> Option<u32> {
        (self.available() < 0).then(|| {
            let id = self
                .vms
                .iter()
                .max_by_key(|vm| vm.resident())
                .unwrap()
                .guest
                .id;
            self.stop(id);
            id
        })
    }

    /// Carries an event out. An event that does not fit the state of its guest has no effect.
    fn apply(&mut self, event: Event) {
        let now = self.now;
        match event.what {
            What::Rise { vm, .. } => {
                if let Some(qemu) = self.guest_that_is_up(vm) {
                    qemu.rise = Some(event);
                }
            }
            What::Busy { vm, .. } => {
                if let Some(qemu) = self.guest_that_is_up(vm) {
                    qemu.busy_until = event.end();
                }
            }
            What::Start { vm } if self.vm(vm).qemu.is_none() => {
                self.vm_mut(vm).starts_at = Some(now)
            }
            What::PowerCycle { vm }
                if self.obstacle(vm).is_none() && self.vm(vm).qemu.is_some() =>
            {
                self.stop(vm);
                self.vm_mut(vm).starts_at = Some(now + 5);
            }
            What::RebootInside { vm } => {
                let guest = self.vm(vm).guest;
                if let Some(qemu) = self.guest_that_is_up(vm) {
                    qemu.reset(guest, now);
                }
            }
            What::NodeReboot => {
                self.troubles
                    .retain(|(it, _)| !matches!(it, Trouble::Backup { .. }));
                self.troubles.push((Trouble::AgentDown, now + REBOOT));
                let running = self.vms.iter().filter(|vm| vm.qemu.is_some());
                let running = Vec::from_iter(running.map(|vm| vm.guest.id));
                for (id, place) in running.into_iter().zip(1..) {
                    self.stop(id);
                    self.vm_mut(id).starts_at = Some(now + REBOOT + place * BETWEEN_STARTS);
                }
            }
            What::Failover { vm }
                if self.vm(vm).place == Place::Elsewhere && !self.files.lacks_quorum =>
            {
                self.move_file(vm, Place::Here);
                self.vm_mut(vm).starts_at = Some(now + 2);
            }
            What::MigrateIn { vm, speed }
                if self.vm(vm).place == Place::Elsewhere && !self.files.lacks_quorum =>
            {
                let vm = self.vm_mut(vm);
                let qemu = vm.qemu.insert(Qemu::start(vm.guest, &vm.config, now));
                qemu.settle(vm.guest, vm.guest.files);
                qemu.is_resumed = true;
                vm.place = Place::Arriving { speed, resident: 0 };
            }
            What::MigrateOut { vm } if self.obstacle(vm).is_none() => {
                self.vm_mut(vm).place = Place::Leaving {
                    until: now + LEAVES,
                };
            }
            What::Trouble { trouble, .. } => self.troubles.push((trouble, event.end())),
            What::Edit {
                vm,
                edit: Edit::Rightsize(mib),
            } => {
                self.rightsize(vm, mib);
            }
            What::Edit { vm, edit } => {
                let (option, value) = edit.option(self.vm(vm).guest);
                if self.qm_set(vm, &[(option, value.clone())]).is_ok() {
                    let vm = self.vm_mut(vm);
                    vm.owners.set_now(option, value.as_deref());
                    vm.lost_shares_unmanaged |=
                        edit == Edit::DeleteShares && vm.config.tags.is_empty();
                }
            }
            What::Start { .. }
            | What::PowerCycle { .. }
            | What::Failover { .. }
            | What::MigrateIn { .. }
            | What::MigrateOut { .. }
            | What::Command { .. } => {}
        }
    }

    fn guest_that_is_up(&mut self, id: u32) -> Option<&mut Qemu> {
        let vm = self.vm_mut(id);
        let (is_here, guest) = (vm.is_here(), vm.guest);
        vm.qemu.as_mut().filter(|qemu| is_here && qemu.is_up(guest))
    }

    fn step_vm(&mut self, index: usize, reads: i64) {
        let (now, vm) = (self.now, &mut self.vms[index]);
        let id = vm.guest.id;
        match (&mut vm.place, &mut vm.qemu) {
            (Place::Arriving { speed, resident }, Some(qemu)) => {
                *resident = (*resident + *speed).min(qemu.resident);
                self.stirred = now;
                if *resident == qemu.resident {
                    self.move_file(id, Place::Here);
                }
            }
            (Place::Leaving { until }, _) if now >= *until => {
                self.stop(id);
                self.move_file(id, Place::Gone);
            }
            (_, Some(qemu)) => {
                let used = qemu.used;
                let victim = qemu.step(vm.guest, now, reads);
                if qemu.used != used || !qemu.is_up(vm.guest) || now == qemu.busy_until {
                    self.stirred = now;
                }
                self.harms
                    .extend(victim.map(|victim| (id, Harm::KilledInside(victim))));
                if victim == Some(Victim::System) {
                    self.stop(id);
                }
            }
            (_, None) => {
                if vm.starts_at.is_some_and(|at| at <= now) && self.obstacle(id).is_none() {
                    self.start(id);
                }
            }
        }
    }

    fn start(&mut self, id: u32) {
        self.write_config(id, &with_pending_applied(&self.vm(id).text));
        let (now, vm) = (self.now, self.vm_mut(id));
        vm.starts_at = None;
        // QemuServer.pm: config_to_command, and the checks of QEMU itself.
        if vm.config.plugged_vcpus() > vm.config.max_vcpus() {
            return self.harms.push((id, Harm::StartRefused));
        }
        vm.owners_size = vm.owners.at_next_start("memory").unwrap().parse().unwrap();
        vm.qemu = Some(Qemu::start(vm.guest, &vm.config, now));
    }

    fn stop(&mut self, id: u32) {
        self.stirred = self.now;
        let vm = self.vm_mut(id);
        vm.qemu = None;
        if let Place::Arriving { .. } = vm.place {
            vm.place = Place::Gone;
        }
    }

    /// Gives a guest of the other node the balloon and the shared data that the agent of that node would.
    fn reduce_elsewhere(&mut self, id: u32, size: i64) {
        let options = [("shares", "0".to_owned()), ("balloon", size.to_string())];
        let (node, then) = (
            other_node(),
            moment(0) - std::time::Duration::from_secs(3600),
        );
        authorize(&self.files, &node, vm_id(id), then).unwrap();
        record_intent(&self.files, &node, vm_id(id), &options, then).unwrap();
        let mut lines = ConfigLines::new(&self.vm(id).text);
        for (option, value) in options {
            lines.set_now(option, Some(&value));
        }
        self.write_config(id, &lines.text());
    }

    fn write_config(&mut self, id: u32, text: &str) {
        self.files.put(&self.vm(id).path(), Some(text));
        self.read_config(id);
    }

    /// Reads the file of a VM again, after the agent has written it.
    pub(crate) fn read_config(&mut self, id: u32) {
        let text = self.files.get(&self.vm(id).path()).unwrap();
        let vm = self.vm_mut(id);
        if text != vm.text {
            (vm.config, vm.text) = (VmConfig::parse(&text), text);
        }
    }

    fn move_file(&mut self, id: u32, place: Place) {
        self.files.put(&self.vm(id).path(), None);
        self.vm_mut(id).place = place;
        self.write_config(id, &self.vm(id).text.clone());
        self.write_cluster_state();
    }

    /// Writes what follows from the troubles and the places: the quorum, the locks, and the lists of pmxcfs and HA.
    fn write_cluster_state(&mut self) {
        self.files.lacks_quorum = self.has(Trouble::NoQuorum);
        let state = if self.has(Trouble::HaFreeze) {
            "freeze"
        } else {
            "started"
        };
        let (mut list, mut resources, mut states) = (Vec::new(), String::new(), Vec::new());
        for guest in &self.day.guests {
            let (id, vm) = (guest.id, self.vm(guest.id));
            let node = if vm.is_here() { node() } else { other_node() };
            list.push(format!(
                r#""{id}": {{"node": "{node}", "type": "qemu", "version": 1}}"#
            ));
            if guest.has_ha {
                resources += &format!("vm: {id}\n\tstate started\n\n");
                states.push(format!(
                    r#""vm:{id}": {{"node": "{node}", "state": "{state}"}}"#
                ));
            }
            let lock = match vm.place {
                Place::Leaving { .. } | Place::Arriving { .. } => Some("migrate"),
                _ => self.has(Trouble::Backup { vm: id }).then_some("backup"),
            };
            if lock != vm.config.lock.as_deref() {
                let mut lines = ConfigLines::new(&vm.text);
                lines.set_now("lock", lock);
                self.write_config(id, &lines.text());
            }
        }
        let (list, states) = (list.join(","), states.join(","));
        for (path, text) in [
            (".vmlist", format!(r#"{{"version": 1, "ids": {{{list}}}}}"#)),
            (
                ".members",
                r#"{"nodename": "pve1", "version": 1}"#.to_owned(),
            ),
            ("ha/resources.cfg", resources),
            (
                "ha/manager_status",
                format!(r#"{{"service_status": {{{states}}}}}"#),
            ),
        ] {
            self.files.put(path, Some(&text));
        }
    }
}
