//! Checks the configuration with which a VM would really start, with the values of the agent and of `prepare`.
//!
//! Other tools can change a ceiling or its holder. If vm-autoscale set the other one, a [`Repair`] corrects it. Anything else is a
//! [`Conflict`] that the admin must resolve.

use std::fmt;

use crate::Preparation;
use crate::change::{Change, Timing, start_fault};
use crate::file::{Values, agree, are_same, number, top};
use crate::record::Edition;
use crate::state::{Origin, Source, State};
use vm_autoscale_model::{Mib, Resource, SizeOption, VmId};
use vm_autoscale_pve::advice::DeviceChange;
use vm_autoscale_pve::{Hotplug, StartNode, VmConfig, start_rules, virtio_mem};

/// What the check depends on beside the files.
#[derive(Debug, Clone, Copy)]
pub struct Circumstances {
    pub node: StartNode,
    pub runs: bool,
    /// Whether the guest may not bring its DIMMs online at boot. That is assumed anyway while its memory hotplug is pending.
    pub doubts_dimms: bool,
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
    /// The agent has raised `vcpus`, and the next start gets this configured value. So the VM never boots with its growth, and a tool
    /// can repeat its `cores`.
    GrownVcpus(Option<u32>),
    /// The agent has plugged DIMMs, and the next start gets the configured `memory`.
    GrownMemory,
    /// Our pending values were taken out while the VM was hibernated.
    Withheld,
    /// `shares: 0` was deleted.
    Shares,
    /// The agent's `balloon` would leave no memory to a guest whose DIMMs stay offline. It is reset to the configured value.
    Balloon(Option<Mib>),
    /// A minimum for auto-ballooning has become the size of the running guest, because of our `shares: 0`.
    Squeezed,
    /// Another tool has put the size of this resource back, and our other options must go too.
    TakenBack(Resource),
    /// This option does not go with our virtio-mem device, which is taken out.
    VirtioMem(virtio_mem::Conflict),
    /// Our device has a larger `maxmem` than it needs, or than the node allows.
    WideDevice,
    /// This option in `args` does not go with our CPU hotplug, so the CPU options are taken back.
    CpuHotplug(&'static str),
    /// Our `cores` are more than the node has CPUs.
    Cores,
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
    /// Somebody changed `cores` or `memory` to `size`, but the `option` that `prepare` set keeps the guest below that.
    HeldBack {
        /// `vcpus` or `balloon`.
        option: SizeOption,
        /// The new `cores` or `memory`.
        size: u64,
    },
    /// This option was changed, so the VM takes its whole ceiling. The value would limit the VM again.
    Unheld(SizeOption, u64),
    /// The configured `balloon` would leave no memory to a guest whose DIMMs stay offline.
    DimmsBelowBalloon,
    /// The file has several lines for `args`, of which only the last one counts.
    SeveralArgs,
    /// The VM has the values of a preparation of this other VM, but neither a record nor the line in its notes.
    LooksPrepared(VmId),
}

impl NextStart {
    /// The findings about `vm` with their remedies, one sentence each.
    pub fn sentences(&self, vm: VmId) -> Vec<String> {
        let faults = self.repairs.iter().filter(|repair| repair.is_news());
        let faults = faults.map(|repair| {
            let flag = if matches!(repair, Repair::TakenBack(_)) { "--undo" } else { "--yes" };
            format!("{repair}; the agent repairs this if the VM is managed; otherwise run `vm-autoscale prepare {vm} {flag}`")
        });
        faults
            .chain(self.conflicts.iter().map(|conflict| conflict.sentence(vm)))
            .collect()
    }
}

impl Repair {
    /// Whether an admin wants to know of the fault.
    pub fn is_news(self) -> bool {
        !matches!(
            self,
            Self::Outdated | Self::GrownVcpus(_) | Self::GrownMemory | Self::Withheld
        )
    }
}

impl fmt::Display for Repair {
    /// The fault.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Vcpus(_) => "vcpus is above the new cores, so the VM would not start",
            Self::GrownVcpus(_) => "it would boot with the vCPUs of its growth",
            Self::GrownMemory => "it would boot with the DIMMs of its growth",
            Self::Withheld => "the pending values from before its hibernation are missing",
            Self::Shares => "shares: 0 was deleted, so auto-ballooning would raise the VM to its ceiling",
            Self::Balloon(_) => {
                "the guest may boot without its DIMMs, and the `balloon` value that the agent set would then leave it no memory"
            }
            Self::Squeezed => "with the `shares: 0` of its preparation, the new minimum memory is the size of the running guest",
            Self::TakenBack(Resource::Cpu) => "its cores are back at the configured size, but the other CPU options of its preparation remain",
            Self::TakenBack(Resource::Memory) => {
                "its memory is back at the configured size, but `shares: 0` of its preparation remains"
            }
            Self::VirtioMem(conflict) => return write!(f, "{conflict}, so the device must be taken out of args"),
            Self::WideDevice => "the address range of its virtio-mem device would keep the VM from starting on a CPU with 39 address bits",
            Self::CpuHotplug(option) => return write!(f, "`-{option}` in args does not go with the CPU hotplug of its preparation, so that must be taken back"),
            Self::Cores => "this node has fewer CPUs than the cores of its preparation, so the VM would not start",
            Self::Args => "args was edited, and the pending value of its preparation would drop that edit",
            Self::Outdated => "the record of its preparation is outdated",
        })
    }
}

impl Conflict {
    fn sentence(&self, vm: VmId) -> String {
        let undo = format!("`vm-autoscale prepare {vm} --undo` undoes the preparation");
        match self {
            Self::NoStart(why) => {
                format!("the VM would not start again: {why}; correct that with `qm set {vm}`")
            }
            Self::Pinned { pins, has } => format!(
                "the VM pins all of its {pins} on the node, but the balloon leaves the guest only {has}, and the agent \
                 cannot change that; `qm set {vm} --delete balloon` gives the guest all of its memory"
            ),
            Self::HeldBack { option, size } => {
                let (name, shown) = (option.name(), option.show(Some(*size)));
                format!(
                    "the VM was resized, but the {name} value that `prepare` set keeps the guest at its earlier size; `qm \
                     set {vm} --{name} {size}` gives it {shown}, and {undo}"
                )
            }
            Self::Unheld(option, value) => {
                let name = option.name();
                format!(
                    "the {name} value that `prepare` set was changed, so the VM takes its whole ceiling; `qm set {vm} \
                     --{name} {value}` limits it again, and {undo}"
                )
            }
            Self::DimmsBelowBalloon => format!(
                "the guest may boot without its DIMMs, and would then hang because balloon is below memory; \
                 run `qm set {vm} --delete balloon`, or remove memory from hotplug"
            ),
            Self::SeveralArgs => "its file has several lines for args, and Proxmox VE keeps only the last one; join them into one line".to_owned(),
            Self::LooksPrepared(like) => format!(
                "the VM has the options that `prepare` gave to VM {like}, but nothing shows that it is a copy of that VM, so they count \
                 as yours; if it is a copy, set its size with `qm set {vm} --cores N --memory MIB --delete vcpus,balloon,shares`"
            ),
        }
    }
}

impl Preparation<'_> {
    /// Checks the next start, and returns the findings with the change that makes their repairs.
    pub fn next_start(&self, circumstances: Circumstances) -> (NextStart, Change) {
        let Circumstances {
            node,
            runs,
            doubts_dimms,
        } = circumstances;
        let (mut found, mut change) = (NextStart::default(), self.no_change());
        if !self.file.is_vm() {
            return (found, change);
        }
        if self.is_withheld() {
            found.repairs.push(Repair::Withheld);
            return (found, change);
        }
        let is_outdated = self.source != Source::Record
            || self.stored.intent.is_some()
            || change.record.histories != self.record.histories
            || change.record.awaited != self.record.awaited;
        for resource in Resource::ALL {
            if let Some((repair, edition, timing)) = self.repair_of(resource) {
                found.repairs.push(repair);
                self.set(&mut change, edition.clone(), timing);
            }
        }
        if let Some(option) = start_rules::argument_against_cpu_hotplug(self.file.config.next())
            && self.undo_hotplug(&mut change, Resource::Cpu)
        {
            found.repairs.push(Repair::CpuHotplug(option));
        }
        if !change.has_target(Resource::Cpu)
            && let Some(edition) = self.with_cores_of(node)
        {
            found.repairs.push(Repair::Cores);
            self.set(&mut change, edition, Timing::Stay);
        }
        self.check_args(circumstances, &mut found, &mut change);
        if !self.file.config.template {
            let as_configured = self.file.config.next_as_configured(&self.file.configured);
            self.check_start(&as_configured, &mut found);
            self.check_memory(&as_configured, doubts_dimms, &mut found);
            self.check_dimms(runs, &mut found, &mut change);
            let conflicts =
                Resource::ALL.map(|resource| self.conflict_of(resource, &as_configured));
            found.conflicts.extend(conflicts.into_iter().flatten());
        }
        for repair in &found.repairs {
            let (option, value) = match repair {
                Repair::Vcpus(vcpus) | Repair::GrownVcpus(vcpus) => {
                    (SizeOption::Vcpus, vcpus.map(u64::from))
                }
                Repair::Balloon(size) => (SizeOption::Balloon, size.map(|size| size.0)),
                _ => continue,
            };
            if !change.has_target(option.method().resource()) {
                change
                    .others
                    .insert(option.name().to_owned(), option.text(value));
            }
        }
        if is_outdated && found.repairs.is_empty() {
            found.repairs.push(Repair::Outdated);
        }
        (found, change)
    }

    /// The edition with which the VM starts on `node`, if only our `cores` prevent that.
    fn with_cores_of(&self, node: StartNode) -> Option<Edition> {
        let (file, cpus) = (&self.file, node.cpus?);
        let State::Prepared(now) = self.state(Resource::Cpu) else {
            return None;
        };
        let cores = cpus / file.sockets().max(1);
        let fits = |values: &Values| file.ceiling(values) <= cpus.into();
        if fits(&now.written) || !fits(&now.plain) {
            return None;
        }
        let mut written = now.written.clone();
        written.insert(SizeOption::Cores, Some(cores.to_string()));
        Some(Edition {
            size: now.size,
            ..now.followed_by(file, now.plain.clone(), file.fitted(written))
        })
    }

    fn check_args(
        &self,
        Circumstances { node, runs, .. }: Circumstances,
        found: &mut NextStart,
        change: &mut Change,
    ) {
        if self.has_virtio_mem() && self.file.lines.has_several("args") {
            found.conflicts.push(Conflict::SeveralArgs);
        }
        // The device is checked against the edited arguments once they are pending.
        if self.args_after(change).as_deref() != self.file.lines.at_next_start("args") {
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
        let narrowed = device.narrowed(&next, node.limits).filter(|_| is_time);
        next.virtio_mem = narrowed.or(Some(device));
        if let Some(conflict) = virtio_mem::conflict(&next, node.limits) {
            found.repairs.push(Repair::VirtioMem(conflict));
            change.virtio_mem = Some(DeviceChange::Remove);
        } else if let Some(narrowed) = narrowed {
            found.repairs.push(Repair::WideDevice);
            change.virtio_mem = Some(DeviceChange::Set(narrowed));
        }
    }

    /// The repair that the state of `resource` asks for, with the edition to write.
    fn repair_of(&self, resource: Resource) -> Option<(Repair, &Edition, Timing)> {
        let (file, classified) = (&self.file, self.classified(resource));
        let (now, running) = (file.next(resource), file.running(resource));
        let fault = |values, edition: &Edition| {
            let [has, wanted] = [values, &edition.written].map(|it| file.options(it));
            if edition.holder != Some(SizeOption::Balloon)
                || !agree(values, &edition.written, top(values))
            {
                None
            } else if has.shares.is_none() && has.auto_ballooning().can_lower() {
                Some(Repair::Shares)
            } else {
                (has.most_memory() < wanted.most_memory()).then_some(Repair::Squeezed)
            }
        };
        let was_pending = self
            .stored_history(resource)
            .is_some_and(|it| it.is_pending)
            && !classified.history.is_pending;
        match &classified.state {
            State::TakenBack(plain) => Some((Repair::TakenBack(resource), plain, Timing::Restore)),
            State::Incomplete(edition) if classified.origin == Origin::Restored => {
                Some((Repair::Outdated, edition, Timing::Adopt))
            }
            State::Incomplete(edition) if self.source == Source::Intent => {
                Some((Repair::Outdated, edition, Timing::Raise))
            }
            State::Incomplete(edition) => {
                let earlier = classified.history.running().unwrap_or(edition);
                Some((
                    fault(&running, earlier).unwrap_or(Repair::Outdated),
                    edition,
                    Timing::Restore,
                ))
            }
            // The baseline follows a power cycle, and forgets the agent's values for the earlier size.
            State::Plain(edition) | State::Prepared(edition)
                if was_pending && are_same(&now, &running) =>
            {
                Some((Repair::Outdated, edition, Timing::Stay))
            }
            // The running VM has its ceiling until the power cycle.
            State::Plain(edition) | State::Prepared(edition) => {
                let earlier = classified
                    .history
                    .running()
                    .filter(|_| !agree(&now, &running, top(&now)))?;
                Some((fault(&running, earlier)?, edition, Timing::Restore))
            }
            State::Edited(_) => None,
        }
    }

    /// `as_configured` is the configuration of the next start without the agent's values.
    fn check_start(&self, as_configured: &VmConfig, found: &mut NextStart) {
        let (file, vcpus) = (&self.file, SizeOption::Vcpus);
        let mut next = file.config.next().clone();
        let written = self.record.written.get(vcpus.name());
        let newest = self.cpu.history.editions.last();
        let is_ours = file.starts_scaled(vcpus)
            || written.is_some_and(|entry| entry.to == next.vcpus.map(|it| it.to_string()))
            || newest.is_some_and(|it| {
                it.holder.is_some() && number(&it.written, vcpus) == next.vcpus.map(u64::from)
            });
        if is_ours && next.plugged_vcpus() > next.max_vcpus() {
            next.vcpus = as_configured
                .vcpus
                .map(|vcpus| vcpus.min(as_configured.max_vcpus()));
            found.repairs.push(Repair::Vcpus(next.vcpus));
        } else if matches!(self.cpu.state, State::Prepared(_))
            && file.starts_scaled(vcpus)
            && next.plugged_vcpus() > as_configured.plugged_vcpus()
        {
            found.repairs.push(Repair::GrownVcpus(as_configured.vcpus));
        }
        next.with_pending = None;
        // A device that would prevent the start has its own repair.
        next.virtio_mem = None;
        // A fault that comes only from the admin's own values is not the agent's concern.
        let has_part = self.is_prepared() || start_fault(as_configured).is_none();
        let fault = start_rules::refusal(&next).filter(|_| has_part);
        found.conflicts.extend(fault.map(Conflict::NoStart));
    }

    fn check_memory(&self, as_configured: &VmConfig, doubts_dimms: bool, found: &mut NextStart) {
        let (config, is_agents) = (
            self.file.config,
            self.file.starts_scaled(SizeOption::Balloon),
        );
        let next = config.next();
        let (pins, has) = (next.memory, next.memory_given());
        // The repair of the edition comes first.
        if has == pins
            || matches!(
                self.memory.state,
                State::Incomplete(_) | State::TakenBack(_)
            )
        {
            return;
        }
        let has_dimms = |config: &VmConfig| config.hotplug.contains(&Hotplug::Memory);
        if has_dimms(next) && (doubts_dimms || !has_dimms(config)) {
            if is_agents && as_configured.balloon.is_none_or(|size| size >= pins) {
                found.repairs.push(Repair::Balloon(as_configured.balloon));
            } else {
                found.conflicts.push(Conflict::DimmsBelowBalloon);
            }
        } else if next.pinned_because().is_some()
            && next.shares == Some(0)
            && (is_agents || self.has_memory_ceiling())
        {
            found.conflicts.push(Conflict::Pinned { pins, has });
        }
    }

    /// Takes the DIMMs of the agent out of the next start. A running VM gets a pending `memory`, because the agent is too late for
    /// `qm reboot`, and absent when its node fails. A start from a saved state or for a migration ignores pending values, and so has the
    /// DIMMs that it needs (QemuServer.pm: vm_start_nolock).
    fn check_dimms(&self, runs: bool, found: &mut NextStart, change: &mut Change) {
        let (file, memory) = (&self.file, self.file.configured.memory);
        let is_grown = file.config.hotplug.contains(&Hotplug::Memory)
            && file.starts_scaled(SizeOption::Memory)
            && file.config.memory > memory;
        // A hibernated VM also resumes after `qm unlock`.
        let is_saved = file.lines.active("vmstate").is_some();
        if !is_grown || is_saved || change.has_target(Resource::Memory) {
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

    /// The conflict between the ceiling of `resource` and its holder.
    fn conflict_of(&self, resource: Resource, as_configured: &VmConfig) -> Option<Conflict> {
        let (file, edition) = (&self.file, self.state(resource).edition());
        let holder = edition.holder?;
        let (held, ceiling) = (
            file.held_at(&edition.written),
            file.ceiling(&edition.written),
        );
        let wanted = file.held_at(&edition.plain);
        if held < wanted && !agree(&edition.plain, &edition.written, holder) {
            let size = wanted.ceil() as u64;
            return Some(Conflict::HeldBack {
                option: holder,
                size,
            });
        }
        let needs_all = resource == Resource::Memory
            && (as_configured.pinned_because().is_some()
                || as_configured.hotplug.contains(&Hotplug::Memory));
        if held < ceiling || ceiling <= wanted || needs_all {
            return None;
        }
        match number(&edition.written, holder) {
            None | Some(0) => Some(Conflict::Unheld(holder, edition.amount().ceil() as u64)),
            Some(_)
                if as_configured.auto_ballooning().can_lower() && resource == Resource::Memory =>
            {
                Some(Conflict::Unheld(SizeOption::Shares, 0))
            }
            Some(_) => None,
        }
    }

    /// Whether `prepare` has given memory hotplug to a VM whose configured `balloon` is below its memory. Only
    /// the running guest shows whether it survives that.
    pub fn has_dimms_below_balloon(&self) -> bool {
        let mut features = self.features();
        let is_added = features.any(|(name, option)| {
            name == "hotplug"
                && !option
                    .before
                    .as_deref()
                    .unwrap_or_default()
                    .contains("memory")
        });
        let as_configured = self.file.config.next_as_configured(&self.file.configured);
        is_added && as_configured.memory_given() < as_configured.memory
    }
}
