//! `qm set`, `pct set` and pvestatd's auto-ballooning.

use vm_autoscale_options::config_file::ConfigLines;
use vm_autoscale_options::{Hotplug, VmConfig};

use super::{Place, Vm, World};

/// The fraction of the node that pvestatd fills, in percent, and its largest step (pvestatd.pm: auto_ballooning).
pub(crate) const BALLOONING_TARGET: i64 = 80;
const STEP: i64 = 100;
/// A guest with less memory beyond its use is close to a shortage.
const LITTLE: i64 = 768;

/// An option of `qm set`; without a value, it is deleted.
pub(crate) type Setting<'a> = (&'a str, Option<String>);

/// `text` as a start leaves it: with its pending values active (QemuServer.pm: vmconfig_apply_pending).
pub(crate) fn with_pending_applied(text: &str) -> String {
    let mut lines = ConfigLines::new(text);
    for option in VmConfig::parse(text).pending {
        let value = lines.at_next_start(&option).map(str::to_owned);
        lines.set_now(&option, value.as_deref());
    }
    lines.text()
}

impl World<'_> {
    /// `qm set` (API2/Qemu.pm: update_vm_api; QemuServer.pm: vmconfig_hotplug_pending). For a container, this is
    /// `pct set`. An error says why Proxmox VE refuses it.
    pub(crate) fn qm_set(&mut self, id: u32, settings: &[Setting<'_>]) -> Result<(), String> {
        if let Some(why) = self.obstacle(id) {
            return Err(why.to_owned());
        }
        if self.vm(id).guest.is_container() {
            return self.pct_set(id, settings);
        }
        let vm = self.vm_mut(id);
        let number = |name: &str| {
            let (_, value) = settings.iter().find(|(option, _)| *option == name)?;
            value.as_ref()?.parse::<u64>().ok()
        };
        let next = vm.config.next();
        let balloon = number("balloon").or(next.balloon.or(vm.config.balloon).map(|it| it.0));
        if number("memory").or(number("balloon")).is_some()
            && balloon > number("memory").or(Some(next.memory.0))
        {
            return Err("balloon value too large (must be smaller than assigned memory)".to_owned());
        }

        let mut lines = ConfigLines::new(&vm.text);
        let shares = if settings.iter().any(|(option, _)| *option == "shares") {
            number("shares")
        } else {
            vm.config.shares.map(u64::from)
        };
        for (option, value) in settings {
            let (value, config) = (value.as_deref(), &vm.config);
            let is_live = match (&mut vm.qemu, *option) {
                (None, _) | (_, "cpulimit" | "shares" | "tags") => true,
                (Some(qemu), "balloon") => {
                    // A value that the file already has does not reach QEMU, and only `shares: 0` makes it a size.
                    match number(option) {
                        size if size == config.balloon.map(|it| it.0) => {}
                        None => qemu.set_balloon(qemu.memory),
                        Some(size) if shares == Some(0) => qemu.set_balloon(size as i64),
                        Some(_) => {}
                    }
                    true
                }
                (Some(qemu), "vcpus") if config.hotplug.contains(&Hotplug::Cpu) => {
                    let vcpus = number(option).map_or(config.max_vcpus(), |it| it as u32);
                    qemu.set_vcpus(vm.guest, vcpus.min(config.max_vcpus()));
                    vcpus == qemu.vcpus
                }
                (Some(qemu), "memory") if qemu.has_dimms => {
                    let more = number(option).unwrap() as i64 - qemu.memory;
                    (qemu.memory, qemu.target, qemu.actual) =
                        (qemu.memory + more, qemu.target + more, qemu.actual + more);
                    true
                }
                _ => false,
            };
            if is_live { lines.set_now(option, value) } else { lines.set_pending(option, value) }
        }
        self.write_config(id, &lines.text());
        Ok(())
    }

    /// `pct set` changes a running container at once, but only for values that the file does not have yet (LXC/Config.pm:
    /// vmconfig_hotplug_pending).
    fn pct_set(&mut self, id: u32, settings: &[Setting<'_>]) -> Result<(), String> {
        let mut lines = ConfigLines::new(&self.vm(id).text);
        for (option, value) in settings {
            if !["cores", "cpulimit", "memory", "tags"].contains(option) {
                return Err(format!("a container has no option {option}"));
            }
            lines.set_now(option, value.as_deref());
        }
        let before = self.vm(id).config.memory;
        self.write_config(id, &lines.text());
        let vm = self.vm_mut(id);
        if let Some(container) = vm.container.as_mut().filter(|_| vm.config.memory != before) {
            container.set_limits(vm.config.memory.0 as i64);
        }
        Ok(())
    }

    /// The reason why Proxmox VE refuses any change of the VM now.
    pub(crate) fn obstacle(&self, id: u32) -> Option<&'static str> {
        let vm = self.vm(id);
        match vm.place {
            Place::Elsewhere | Place::Arriving { .. } | Place::Gone => {
                Some("the VM is on another node")
            }
            _ if self.files.lacks_quorum => Some("no quorum"),
            _ => vm.config.lock.as_ref().map(|_| "the VM is locked"),
        }
    }

    /// One round of auto-ballooning with equal shares (AutoBalloon.pm: compute_alg1). A scale-up begins with the guests that
    /// have little free memory, and a shrink with the others.
    pub(super) fn auto_balloon(&mut self) {
        let goal = self.day.memory * BALLOONING_TARGET / 100 - (self.day.memory - self.available());
        let bounds = |vm: &Vm<'_>| {
            let is_moved = vm.place == Place::Here && vm.config.shares != Some(0);
            let least = vm.config.balloon.filter(|_| is_moved)?.0 as i64;
            let qemu = vm.qemu.as_ref().filter(|it| it.statistics.is_some())?;
            let is_tight =
                qemu.usable(vm.guest) - qemu.used - qemu.cache <= least / 4 || qemu.actual < least;
            let limit = if goal > 0 {
                qemu.memory.min(qemu.actual + STEP)
            } else {
                least.max(qemu.actual - STEP).min(qemu.actual)
            };
            (limit != qemu.actual).then_some((
                vm.guest.id,
                qemu.actual,
                least,
                limit,
                is_tight == (goal > 0),
            ))
        };
        let mut vms = Vec::from_iter(self.vms.iter().filter_map(bounds));
        if goal.abs() <= 10 || vms.is_empty() {
            return;
        }
        if vms.iter().any(|(.., is_first)| *is_first) {
            vms.retain(|(.., is_first)| *is_first);
        }
        let above: i64 = vms.iter().map(|(_, has, least, ..)| has - least).sum();
        let share = (above + goal) / vms.len() as i64;
        for (id, has, least, limit, _) in vms {
            let size = (least + share).clamp(has.min(limit), has.max(limit));
            if size != has {
                let qemu = self.vm_mut(id).qemu.as_mut().unwrap();
                qemu.set_balloon(size);
                if size < has && size - qemu.used < LITTLE {
                    self.pressed = self.now;
                }
            }
        }
    }
}
