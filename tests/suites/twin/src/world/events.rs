//! Carries out the events of the day. An event that does not fit the state of its guest has no effect.

use super::programs::Programs;
use super::{Container, Place, Qemu, World, with_pending_applied};
use crate::day::{Event, Trouble, What, generation};
use vm_autoscale_options::config_file::ConfigLines;

/// The seconds of a reboot of the node, and between the starts of two guests after it (Nodes.pm: startall).
const REBOOT: u32 = 90;
const BETWEEN_STARTS: u32 = 3;
/// The seconds of a migration to another node.
const LEAVES: u32 = 30;

/// Whether systemd stops the agent only after the guests. It stops units in the reverse order of their start.
fn agent_outlives_guests() -> bool {
    let unit = include_str!("../../../../../debian/vm-autoscale.service");
    let lists = unit.lines().filter_map(|line| line.strip_prefix("Before="));
    lists.flat_map(str::split_whitespace).any(|name| name == "pve-guests.service")
}

impl World<'_> {
    pub(super) fn apply(&mut self, event: Event) {
        let now = self.now;
        let is_up = now >= self.up_at;
        let can_arrive =
            |vm| is_up && self.vm(vm).place == Place::Elsewhere && !self.files.lacks_quorum;
        match event.what {
            What::Rise { vm, .. } => {
                if let Some(programs) = self.programs_that_are_up(vm) {
                    programs.rise = Some(event);
                }
            }
            What::Reads { vm, .. } => {
                if let Some(programs) = self.programs_that_are_up(vm) {
                    programs.reads = Some(event);
                }
            }
            What::Busy { vm, .. } => {
                if let Some(programs) = self.programs_that_are_up(vm) {
                    programs.busy_until = event.end();
                }
            }
            What::CachesFill { .. } => self.jobs_until = self.jobs_until.max(event.end()),
            What::Start { vm } if !self.vm(vm).runs() => self.vm_mut(vm).starts_at = Some(now),
            What::Stop { vm } if self.obstacle(vm).is_none() => {
                self.stop(vm);
                self.vm_mut(vm).starts_at = None;
            }
            What::PowerCycle { vm } if self.obstacle(vm).is_none() && self.vm(vm).runs() => {
                self.stop(vm);
                self.vm_mut(vm).starts_at = Some(now + 5);
            }
            What::RebootInside { vm } => self.reboot_inside(vm),
            What::NodeReset if is_up => self.reboot(0),
            What::NodeShutdown { each } if is_up => self.reboot(each),
            What::Failover { vm } if can_arrive(vm) => {
                self.move_file(vm, Place::Here);
                self.vm_mut(vm).starts_at = Some(now + 2);
            }
            What::MigrateIn { vm, speed } if can_arrive(vm) => {
                let vm = self.vm_mut(vm);
                let qemu = vm.qemu.insert(Qemu::start(vm.guest, &vm.config, now));
                qemu.set_balloon(vm.target_elsewhere.unwrap_or(qemu.target));
                qemu.settle(vm.guest, vm.guest.files);
                qemu.is_resumed = true;
                vm.place = Place::Arriving { speed, resident: 0 };
            }
            What::MigrateOut { vm } if is_up && self.obstacle(vm).is_none() => {
                self.vm_mut(vm).place = Place::Leaving { until: now + LEAVES };
            }
            What::Trouble { trouble: Trouble::Backup { .. }, .. } if !is_up => {}
            What::Trouble { trouble, .. } => self.troubles.push((trouble, event.end())),
            What::Edit { vm, edit } => self.edit(vm, edit),
            What::Revert { vm, row } if is_up && self.obstacle(vm).is_none() => {
                self.revert(vm, row)
            }
            What::Snapshot { vm } if is_up && self.obstacle(vm).is_none() => self.take_snapshot(vm),
            What::Rollback { vm, to } if is_up && self.obstacle(vm).is_none() => {
                self.roll_back(vm, to)
            }
            What::Save { vm } if self.vm(vm).is_here() => {
                let vm = self.vm_mut(vm);
                vm.saved = Some((with_pending_applied(&vm.text), vm.configured.clone()));
            }
            What::Restore { vm, from }
                if can_arrive(vm) || is_up && self.obstacle(vm).is_none() =>
            {
                self.restore(vm, from)
            }
            What::Start { .. }
            | What::Stop { .. }
            | What::PowerCycle { .. }
            | What::NodeReset
            | What::NodeShutdown { .. }
            | What::Failover { .. }
            | What::MigrateIn { .. }
            | What::MigrateOut { .. }
            | What::Revert { .. }
            | What::Snapshot { .. }
            | What::Rollback { .. }
            | What::Save { .. }
            | What::Restore { .. }
            | What::StopService
            | What::Command { .. } => {}
        }
    }

    fn programs_that_are_up(&mut self, id: u32) -> Option<&mut Programs> {
        let vm = self.vm_mut(id);
        let (is_here, guest) = (vm.is_here(), vm.guest);
        let of_vm = vm.qemu.as_mut().map(|qemu| &mut qemu.programs);
        let of_container = vm.container.as_mut().map(|container| &mut container.programs);
        of_vm.or(of_container).filter(|programs| is_here && programs.is_up(guest))
    }

    fn reboot_inside(&mut self, id: u32) {
        if self.programs_that_are_up(id).is_none() {
            return;
        }
        let (now, vm) = (self.now, self.vm_mut(id));
        match &mut vm.qemu {
            Some(qemu) => qemu.reset(vm.guest, now),
            None => (vm.container, vm.oom_score) = (Some(Container::start(&vm.config, now)), 0),
        }
    }

    /// Stops the guests in the reverse order of their start, each in `each` seconds, and starts them again after the boot of
    /// the node (Nodes.pm: stopall, startall).
    fn reboot(&mut self, each: u32) {
        let now = self.now;
        let running = self.vms.iter().filter(|vm| vm.runs());
        let running = Vec::from_iter(running.map(|vm| vm.guest.id));
        let count = running.len() as u32;
        self.shuts_down_until = now + each * count;
        self.up_at = self.shuts_down_until + REBOOT;
        self.troubles.retain(|(trouble, _)| !matches!(trouble, Trouble::Backup { .. }));
        if !agent_outlives_guests() {
            self.troubles.push((Trouble::AgentDown, self.up_at));
        }
        for (id, place) in running.into_iter().zip(0..) {
            let starts_at = self.up_at + (place + 1) * BETWEEN_STARTS;
            let vm = self.vm_mut(id);
            (vm.stops_at, vm.starts_at) = (Some(now + each * (count - place)), Some(starts_at));
        }
    }

    /// Stops an agent that has outlived the guests.
    pub(super) fn power_off(&mut self) {
        self.troubles.push((Trouble::AgentDown, self.up_at));
    }

    fn restore(&mut self, id: u32, from: u32) {
        let Some((text, mut configured)) = self.vm(from).saved.clone() else {
            return;
        };
        self.stop(id);
        self.move_file(id, Place::Here);
        let (mut lines, name) = (ConfigLines::new(&text), format!("vm{id}"));
        lines.set_now("lock", None);
        for (option, value) in [("name", name), ("vmgenid", generation(id, self.now))] {
            lines.set_now(option, Some(&value));
            configured.set_now(option, Some(&value));
        }
        self.write_config(id, &lines.text());
        let (now, largest, has_balloon) =
            (self.now, self.vm(from).largest_edit, self.vm(from).has_admins_balloon);
        let vm = self.vm_mut(id);
        (vm.configured, vm.starts_at) = (configured, Some(now + 1));
        vm.largest_edit = vm.largest_edit.max(largest);
        vm.has_admins_balloon |= has_balloon;
    }

    /// Starts and ends the QEMU with which `vzdump` reads the disks of a stopped VM (VZDump/QemuServer.pm:
    /// enforce_vm_running_for_backup).
    pub(super) fn follow_backups(&mut self) {
        for index in 0..self.vms.len() {
            let is_backed_up = self.has(Trouble::Backup { vm: self.vms[index].guest.id });
            let vm = &mut self.vms[index];
            if !is_backed_up {
                vm.qemu.take_if(|qemu| qemu.is_prelaunch);
            } else if vm.place == Place::Here && vm.qemu.is_none() && !vm.guest.is_container() {
                vm.qemu = Some(Qemu::prelaunch(vm.guest, &vm.config, self.now));
            }
        }
    }
}
