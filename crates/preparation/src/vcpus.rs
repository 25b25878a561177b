//! Keeps our vCPU slots, and the options that go with them, in line with the admin's options. Each change ends with this.

use crate::change::Change;
use crate::file::{parse, text};
use crate::{Preparation, Repair};
use vm_autoscale_model::{Cores, Resource, SizeOption};
use vm_autoscale_options::vcpu_slots::{Conflict, Filling, conflict};
use vm_autoscale_options::{Hotplug, VmConfig};

const CPULIMIT: &str = SizeOption::Cpulimit.name();
const VCPUS: &str = SizeOption::Vcpus.name();

impl Preparation<'_> {
    /// Adds to `change` what the slots need after it, and returns the reasons.
    pub(crate) fn fit_vcpus(&self, change: &mut Change, runs: bool) -> Vec<Repair> {
        let config = self.file.config;
        let mut repairs = Vec::new();
        let mut next = self.planned(change);
        let has_slots =
            [config, config.next(), &next].iter().any(|config| config.vcpu_slots.is_some());
        if has_slots && self.unscale_vcpus(change, runs) {
            repairs.push(Repair::ScaledVcpus);
        }

        if let Some(slots) = next.vcpu_slots {
            if let Some(conflict) = conflict(&next, slots.filling) {
                change.record.has_own_cpu_hotplug |= conflict == Conflict::CpuHotplug;
                next.vcpu_slots = None;
                repairs.push(Repair::VcpuSlots(conflict));
            } else {
                let fitted = slots.fitted_to(&next);
                next.vcpu_slots = Some(fitted);
                next.virtio_mem = next.virtio_mem.map(|device| device.without_queues());
                if fitted.count() > slots.count() && next.all_cores() > slots.count() {
                    repairs.push(Repair::TooFewSlots);
                } else if fitted != slots {
                    repairs.push(Repair::ResizedSlots);
                }
            }
            change.own_args = next.own_args();
        }
        if self.fit_cpu_limit(change, &next) {
            repairs.push(Repair::ResizedSlots);
        }
        if next.vcpu_slots.is_none() && self.return_cpu_hotplug(change, &next) {
            repairs.push(Repair::CpuHotplugTaken);
        }
        repairs
    }

    /// Takes the agent's `vcpus` out of the next start. Revert drops its pending deletion, and a copy of the VM never had that.
    fn unscale_vcpus(&self, change: &mut Change, runs: bool) -> bool {
        let file = &self.file;
        // A hibernated VM also resumes after `qm unlock`, and needs the vCPUs of its saved state.
        let is_saved = file.lines.active("vmstate").is_some();
        // A VM that has powered itself off keeps its pending values, but a backup or a template of it would not.
        let is_left_over = !runs && self.restores_vcpus();
        let is_due = file.starts_scaled(SizeOption::Vcpus) || is_left_over;
        if !is_due
            || is_saved
            || change.size_of(Resource::Cpu).is_some()
            || change.others.contains_key(VCPUS)
        {
            return false;
        }
        let configured = file.running(Resource::Cpu);
        change
            .others
            .insert(VCPUS.to_owned(), text(&configured, SizeOption::Vcpus).map(str::to_owned));
        true
    }

    /// Whether a `limit` is the one that holds a VM with one of these `configs` at its size. The words in `args` have that size.
    pub(crate) fn is_own_limit(limit: Option<Cores>, configs: &[&VmConfig]) -> bool {
        let mut slots = configs.iter().filter_map(|config| config.vcpu_slots);
        slots.any(|slots| {
            slots.filling == Filling::All
                && limit.is_none_or(|limit| limit == Cores::whole(slots.size))
        })
    }

    /// The admin's CPU limit, where ours has replaced it.
    pub(crate) fn limit_before(record: &crate::Record) -> Option<Cores> {
        let milli = parse(SizeOption::Cpulimit, record.cpulimit_before.as_deref())?;
        Some(Cores::milli(u32::try_from(milli).ok()?))
    }

    /// Lets our CPU limit follow the size of the VM with the options `next`, or ends it together with the slots.
    fn fit_cpu_limit(&self, change: &mut Change, next: &VmConfig) -> bool {
        let config = self.file.config;
        let before = config.next_as_configured(&self.file.configured).cpulimit;
        let is_ours = Self::is_own_limit(before, &[config, config.next()])
            || Self::is_own_limit(next.cpulimit, &[next]);
        if !is_ours {
            return false;
        }
        let admins = Self::limit_before(&change.record);
        let size = next
            .vcpu_slots
            .filter(|slots| slots.filling == Filling::All)
            .map(|slots| Cores::whole(slots.size));
        let wanted = [admins, size].into_iter().flatten().min();
        if wanted == next.cpulimit {
            return false;
        }
        change.others.insert(CPULIMIT.to_owned(), wanted.map(|limit| limit.as_f64().to_string()));
        true
    }

    /// Puts `cpu` back into the `hotplug` of a VM that has lost the slots for which it was taken out.
    fn return_cpu_hotplug(&self, change: &mut Change, next: &VmConfig) -> bool {
        let was_taken = self.hotplug_before().is_some_and(|before| before.contains(&Hotplug::Cpu));
        let mut features = next.hotplug.clone();
        let is_due = was_taken && features.insert(Hotplug::Cpu);
        if is_due {
            self.set_hotplug(change, &features);
        }
        is_due
    }
}
