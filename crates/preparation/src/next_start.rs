//! Checks the configuration with which a VM would really start, with the values of the agent and of `prepare`.
//!
//! If a value of vm-autoscale no longer fits, a [`Repair`] corrects it. Anything else is a [`Conflict`] that the admin must resolve.

use std::fmt;

use crate::change::{Change, Timing, start_fault};
use crate::file::{agree, option_named, resource_of};
use crate::{OldCores, Preparation, Source};
use vm_autoscale_model::{Mib, Resource, SizeOption, VmId};
use vm_autoscale_options::{Hotplug, StartNode, VmConfig, start_rules, vcpu_slots, virtio_mem};

/// What the check depends on beside the files.
#[derive(Debug, Clone, Copy)]
pub struct Circumstances {
    pub node: StartNode,
    pub runs: bool,
    /// Whether the guest may not bring its DIMMs online at boot. That is assumed anyway while its memory hotplug is pending.
    pub doubts_dimms: bool,
    pub old_cores: OldCores,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NextStart {
    /// The values that this program has to correct.
    pub repairs: Vec<Repair>,
    /// What is wrong even after the repairs.
    pub conflicts: Vec<Conflict>,
}

/// A value that vm-autoscale set and that no longer fits the configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Repair {
    /// `vcpus` is above the cores of the next start, and gets this value.
    Vcpus(Option<u32>),
    /// The agent has scaled the vCPUs in our slots, and the next start gets the configured ones.
    ScaledVcpus,
    /// The admin has set more `cores` than there are slots.
    TooFewSlots,
    /// The disk queues in `args`, or our CPU limit, follow a new size.
    ResizedSlots,
    /// This option does not go with our slots, which are taken out.
    VcpuSlots(vcpu_slots::Conflict),
    /// The slots are gone, so the VM gets the admin's CPU hotplug back.
    CpuHotplugTaken,
    /// The agent has plugged DIMMs, and the next start gets the configured `memory`.
    GrownMemory,
    /// Our pending values were taken out while the VM was hibernated.
    Withheld,
    /// The agent's `balloon` would leave no memory to a guest whose DIMMs stay offline. It is reset to the configured value.
    Balloon(Option<Mib>),
    /// This option does not go with our virtio-mem device, which is taken out.
    VirtioMem(virtio_mem::Conflict),
    /// Our device has a larger `maxmem` than it needs, or than the node allows.
    WideDevice,
    /// The VM gets the admin's `cores` back, which an earlier version has overwritten.
    ConvertedCores,
    /// The VM keeps the ceiling that an earlier version has given to this resource.
    KeepsCeiling(Resource),
    /// The admin has changed the active `args`, which our pending value would replace.
    Args,
    /// The record or the file lags behind a power cycle, a rollback or a command of the agent. The admin need not know.
    Outdated,
}

/// A combination of options that only the admin can resolve.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Conflict {
    /// Proxmox VE would refuse the start, for this reason.
    NoStart(String),
    /// The VM pins more memory than its balloon leaves to the guest.
    Pinned {
        /// The memory of the VM.
        pins: Mib,
        /// The size of the balloon.
        has: Mib,
    },
    /// The configured `balloon` would leave no memory to a guest whose DIMMs stay offline.
    DimmsBelowBalloon,
    /// The file has several lines for `args`, of which only the last one counts.
    SeveralArgs,
}

impl NextStart {
    /// The findings about `vm` with their remedies, one sentence each.
    pub fn sentences(&self, vm: VmId) -> Vec<String> {
        let faults = self.repairs.iter().filter(|repair| repair.is_fault());
        let faults = faults.map(|repair| format!("{repair}; the running agent repairs this, and so does `vm-autoscale prepare {vm} --yes`"));
        faults.chain(self.conflicts.iter().map(|conflict| conflict.sentence(vm))).collect()
    }
}

impl Repair {
    /// Whether the next start fails or is wrong without the repair, and an admin wants to know that.
    fn is_fault(self) -> bool {
        matches!(
            self,
            Self::Vcpus(_)
                | Self::TooFewSlots
                | Self::VcpuSlots(_)
                | Self::Balloon(_)
                | Self::VirtioMem(_)
                | Self::WideDevice
                | Self::Args
        )
    }

    /// Whether a VM that is not managed gets the repair too.
    pub fn is_for_any_vm(self) -> bool {
        !matches!(self, Self::Outdated | Self::GrownMemory)
    }

    /// The line for the journal after the repair, which continues the name of `vm`; `None` if it is no news.
    pub fn report(self, vm: VmId) -> Option<String> {
        match self {
            Self::ConvertedCores => {
                Some(format!("{self}; it has them back from its next power cycle on"))
            }
            Self::KeepsCeiling(_) => Some(format!(
                "{self}. These options now count as yours, so the agent does not follow your edits of them; `vm-autoscale prepare {vm} --undo` \
                 restores the earlier ones"
            )),
            _ => self.is_fault().then(|| format!("{self}; the configuration is repaired")),
        }
    }
}

impl fmt::Display for Repair {
    /// The fault.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Vcpus(_) => "vcpus is above the new cores, so the VM would not start",
            Self::ScaledVcpus => "it would boot with the vCPUs that the agent has set",
            Self::TooFewSlots => "it has more cores than vCPU slots in args, so the VM would not start",
            Self::ResizedSlots => "its vCPU slots are for an earlier size",
            Self::VcpuSlots(conflict) => return write!(f, "{conflict}, so the slots must be taken out of args"),
            Self::CpuHotplugTaken => "it has neither its vCPU slots nor its earlier CPU hotplug",
            Self::GrownMemory => "it would boot with the DIMMs of its growth",
            Self::Withheld => "the pending values from before its hibernation are missing",
            Self::Balloon(_) => "the guest may boot without its DIMMs, and the `balloon` value that the agent set would then leave it no memory",
            Self::VirtioMem(conflict) => return write!(f, "{conflict}, so the device must be taken out of args"),
            Self::WideDevice => "the address range of its virtio-mem device would keep the VM from starting on a CPU with 39 address bits",
            Self::ConvertedCores => "an earlier version has replaced its configured cores with a ceiling",
            Self::KeepsCeiling(Resource::Cpu) => "it keeps the `cores` that an earlier version has set as its ceiling, and the option that holds it below them",
            Self::KeepsCeiling(Resource::Memory) => "it keeps the `memory` and `balloon` that an earlier version has set",
            Self::Args => "args was edited, and the pending value of its preparation would drop that edit",
            Self::Outdated => "the record of its preparation is outdated",
        })
    }
}

impl Conflict {
    fn sentence(&self, vm: VmId) -> String {
        match self {
            Self::NoStart(why) => {
                format!("the VM would not start again: {why}; correct that with `qm set {vm}`")
            }
            Self::Pinned { pins, has } => format!(
                "the VM pins all of its {pins} on the node, but the balloon leaves the guest only {has}, and the agent \
                 cannot change that; `qm set {vm} --delete balloon` gives the guest all of its memory"
            ),
            Self::DimmsBelowBalloon => format!(
                "the guest may boot without its DIMMs, and would then hang because balloon is below memory; \
                 run `qm set {vm} --delete balloon`, or remove memory from hotplug"
            ),
            Self::SeveralArgs => "its file has several lines for args, and Proxmox VE keeps only the last one; join them into one line".to_owned(),
        }
    }
}

impl Preparation<'_> {
    /// Checks the next start, and returns the findings with the change that makes their repairs.
    pub fn next_start(&self, circumstances: Circumstances) -> (NextStart, Change) {
        let mut found = NextStart::default();
        let mut change = self.no_change();
        if !self.file.is_vm() {
            return (found, change);
        }
        if self.is_withheld() {
            found.repairs.push(Repair::Withheld);
            return (found, change);
        }
        let has_old_line = !self.line.overwritten.is_empty()
            && self.line.overwritten != self.overwritten_now_or_next();
        let is_outdated = self.source != Source::Record
            || self.stored.intent.is_some()
            || change.record.awaited != self.record.awaited
            || has_old_line;
        found.repairs.extend(self.convert(&mut change, circumstances));
        let is_unfinished =
            self.finish_sizes(&mut change) | self.rewrite_pending_sizes(&mut change);
        self.check_args(circumstances, &mut found, &mut change);
        found.repairs.extend(self.fit_vcpus(&mut change, circumstances.runs));
        if !self.file.config.template {
            let as_configured = self.planned(&change);
            self.check_start(&as_configured, &mut found, &mut change);
            self.check_memory(&as_configured, circumstances.doubts_dimms, &mut found, &mut change);
            self.check_dimms(circumstances.runs, &mut found, &mut change);
        }
        if (is_outdated || is_unfinished) && found.repairs.is_empty() {
            found.repairs.push(Repair::Outdated);
        }
        (found, change)
    }

    /// Completes the sizes of a change that was killed between its writes, unless somebody has edited them since.
    fn finish_sizes(&self, change: &mut Change) -> bool {
        let file = &self.file;
        if self.source != Source::Intent {
            return false;
        }
        let Some(intent) = self.stored.intent.as_ref() else {
            return false;
        };
        for wanted in &intent.sizes {
            let resource = resource_of(wanted);
            let now = file.next(resource);
            let is_unedited =
                wanted.keys().all(|option| agree(wanted, &now, *option) || file.is_scaled(*option));
            if is_unedited && change.size_of(resource).is_none() {
                self.set_size(change, wanted.clone(), Timing::Stay);
            }
        }
        true
    }

    /// Writes the pending sizes again that a command of the agent has replaced, unless the admin has set another value since.
    fn rewrite_pending_sizes(&self, change: &mut Change) -> bool {
        let file = &self.file;
        let mut has_marks = false;
        for (name, written) in &mut change.record.written {
            let Some(option) = option_named(name) else { continue };
            if !std::mem::take(&mut written.is_overwritten) {
                continue;
            }
            has_marks = true;
            if !file.is_pending(option) && file.configured.get(option) == written.configured {
                change.others.insert(name.clone(), written.to.clone());
            }
        }
        has_marks
    }

    fn check_args(
        &self,
        Circumstances { node, runs, .. }: Circumstances,
        found: &mut NextStart,
        change: &mut Change,
    ) {
        if change.own_args != Default::default() && self.file.lines.has_several("args") {
            found.conflicts.push(Conflict::SeveralArgs);
        }
        // The device is checked against the edited arguments once they are pending.
        if self.args_after(&self.no_change()).as_deref() != self.file.lines.at_next_start("args") {
            return found.repairs.push(Repair::Args);
        }
        let mut next = self.file.config.next().clone();
        let Some(device) = next.virtio_mem else {
            return;
        };
        // A running VM gets no pending value only for the sake of a node that it may never see.
        let is_time = !runs
            || self.file.config.is_pending("args")
            || virtio_mem::conflict(&next, node.limits).is_some();
        let narrowed = if is_time { device.narrowed(&next, node.limits) } else { None };
        next.virtio_mem = narrowed.or(Some(device));
        if let Some(conflict) = virtio_mem::conflict(&next, node.limits) {
            found.repairs.push(Repair::VirtioMem(conflict));
            change.own_args.virtio_mem = None;
        } else if let Some(narrowed) = narrowed {
            found.repairs.push(Repair::WideDevice);
            change.own_args.virtio_mem = Some(narrowed);
        }
    }

    /// `as_configured` is the configuration of the next start without the agent's values.
    fn check_start(&self, as_configured: &VmConfig, found: &mut NextStart, change: &mut Change) {
        let file = &self.file;
        let vcpus = SizeOption::Vcpus;
        let mut next = as_configured.clone();
        let is_replaced =
            change.size_of(Resource::Cpu).is_some() || change.others.contains_key(vcpus.name());
        let at_start = file.config.next().vcpus;
        let written = self.record.written.get(vcpus.name());
        let is_ours = file.starts_scaled(vcpus)
            || written.is_some_and(|entry| entry.to == at_start.map(|it| it.to_string()));
        if is_ours && !is_replaced && at_start > Some(next.most_vcpus()) {
            next.vcpus = as_configured.vcpus.map(|vcpus| vcpus.min(as_configured.max_vcpus()));
            found.repairs.push(Repair::Vcpus(next.vcpus));
            change.others.insert(vcpus.name().to_owned(), vcpus.text(next.vcpus.map(u64::from)));
        }
        if file.starts_scaled(SizeOption::Memory) {
            next.memory = file.config.memory;
        }
        // A fault that comes only from the admin's own values is not the agent's concern.
        if self.is_prepared() || start_fault(as_configured).is_none() {
            found.conflicts.extend(start_rules::refusal(&next).map(Conflict::NoStart));
        }
    }

    fn check_memory(
        &self,
        as_configured: &VmConfig,
        doubts_dimms: bool,
        found: &mut NextStart,
        change: &mut Change,
    ) {
        let config = self.file.config;
        let balloon = SizeOption::Balloon;
        let is_agents = self.file.starts_scaled(balloon);
        let next = config.next();
        let pins = next.memory;
        let has = next.memory_given();
        if has == pins || change.size_of(Resource::Memory).is_some() {
            return;
        }
        let has_dimms = |config: &VmConfig| config.hotplug.contains(&Hotplug::Memory);
        if has_dimms(next) && (doubts_dimms || !has_dimms(config)) {
            if is_agents && as_configured.balloon.is_none_or(|size| size >= pins) {
                found.repairs.push(Repair::Balloon(as_configured.balloon));
                change.others.insert(
                    balloon.name().to_owned(),
                    balloon.text(as_configured.balloon.map(|size| size.0)),
                );
            } else {
                found.conflicts.push(Conflict::DimmsBelowBalloon);
            }
        } else if next.pinned_because().is_some()
            && next.shares == Some(0)
            && (is_agents || self.overwritten(Resource::Memory).is_some())
        {
            found.conflicts.push(Conflict::Pinned { pins, has });
        }
    }

    /// Takes the DIMMs of the agent out of the next start. A running VM gets a pending `memory`, because the agent is too late for
    /// `qm reboot`, and absent when its node fails. A start from a saved state or for a migration ignores pending values, and so has the
    /// DIMMs that it needs (QemuServer.pm: vm_start_nolock).
    fn check_dimms(&self, runs: bool, found: &mut NextStart, change: &mut Change) {
        let file = &self.file;
        let memory = self.file.configured.memory;
        let is_grown = file.config.hotplug.contains(&Hotplug::Memory)
            && file.starts_scaled(SizeOption::Memory)
            && file.config.memory > memory;
        // A hibernated VM also resumes after `qm unlock`.
        let is_saved = file.lines.active("vmstate").is_some();
        if !is_grown
            || is_saved
            || change.size_of(Resource::Memory).is_some()
            || change.others.contains_key(SizeOption::Memory.name())
        {
            return;
        }
        let mut restored = vec![SizeOption::Memory];
        if file.config.next().balloon > Some(memory) {
            // Any `qm set` would apply a pending `shares` to the running VM.
            if runs || !file.starts_scaled(SizeOption::Balloon) {
                return;
            }
            restored.extend([SizeOption::Balloon, SizeOption::Shares]);
        }
        found.repairs.push(Repair::GrownMemory);
        for option in restored.into_iter().filter(|it| file.starts_scaled(*it)) {
            let value = option.text(file.configured.get(option));
            change.others.insert(option.name().to_owned(), value);
        }
    }

    /// Whether `prepare` has given memory hotplug to a VM whose configured `balloon` is below its memory. Only
    /// the running guest shows whether it survives that.
    pub fn has_dimms_below_balloon(&self) -> bool {
        let as_configured = self.file.config.next_as_configured(&self.file.configured);
        self.has_added(Hotplug::Memory) && as_configured.memory_given() < as_configured.memory
    }
}
