//! Checks the configuration with which a VM would really start, with the values of the agent and of `prepare`.
//!
//! `prepare` raises `cores` and limits it with `vcpus`; it raises `memory` and limits it with `balloon` and `shares`.
//! Other tools may change one side of such a pair. If vm-autoscale set the other side, a [`Repair`] corrects it. Anything
//! else is a [`Conflict`] that the admin must resolve.

use std::fmt;

use super::{OwnedConfig, Record, Values, start_fault};
use crate::authorization::Denied;
use crate::files::{FilesError, SharedFiles};
use vm_autoscale_model::{GuestKind, Mib, SizeOption, VmId};
use vm_autoscale_pve::{Hotplug, VmConfig};

/// The result of the check.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NextStart {
    /// The values that this program has to correct.
    pub repairs: Vec<Repair>,
    /// What is wrong even after the repairs.
    pub conflicts: Vec<Conflict>,
}

/// A value that vm-autoscale set and that no longer fits the configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Repair {
    /// `vcpus` is above the cores of the next start, and gets this value.
    Vcpus(Option<u32>),
    /// `shares: 0` was deleted.
    Shares,
    /// The agent's `balloon` would leave no memory to a guest whose DIMMs stay offline. It is reset to the configured value.
    Balloon(Option<Mib>),
    /// A command of the agent has replaced this pending value of `rightsize` or an undo.
    Undo(String, Option<String>),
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
}

impl NextStart {
    /// The findings about `vm` with their remedies, one sentence each.
    pub fn sentences(&self, vm: VmId) -> Vec<String> {
        let faults = self
            .repairs
            .iter()
            .filter(|repair| !matches!(repair, Repair::Undo(..)));
        let faults = faults.map(|repair| {
            format!(
                "{repair}; the agent repairs this if the VM is managed; otherwise run \
            `vm-autoscale prepare {vm} --yes`"
            )
        });
        faults
            .chain(self.conflicts.iter().map(|conflict| conflict.sentence(vm)))
            .collect()
    }
}

impl Repair {
    fn setting(&self) -> (String, Option<String>) {
        match self {
            Self::Vcpus(vcpus) => ("vcpus".to_owned(), vcpus.map(|count| count.to_string())),
            Self::Shares => ("shares".to_owned(), Some("0".to_owned())),
            Self::Balloon(size) => ("balloon".to_owned(), size.map(|size| size.0.to_string())),
            Self::Undo(name, value) => (name.clone(), value.clone()),
        }
    }
}

impl fmt::Display for Repair {
    /// The fault.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Vcpus(_) => {
                f.write_str("vcpus is above the new cores, so the VM would not start")
            }
            Self::Shares => f.write_str(
                "shares: 0 was deleted, so auto-ballooning would raise the VM to its ceiling",
            ),
            Self::Balloon(_) => f.write_str(
                "the guest may boot without its DIMMs, and the `balloon` value that the agent \
                set would then leave it no memory",
            ),
            Self::Undo(name, _) => write!(
                f,
                "a change has replaced the pending {name} of `rightsize` or an undo"
            ),
        }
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
        }
    }
}

impl OwnedConfig {
    /// Checks the next start. `doubts_dimms` says that the guest may not bring its DIMMs online at boot; that also goes
    /// for a guest whose memory hotplug is still pending.
    ///
    /// # Errors
    /// The record cannot be read.
    pub fn next_start(
        &self,
        files: &impl SharedFiles,
        doubts_dimms: bool,
    ) -> Result<NextStart, FilesError> {
        let mut found = NextStart::default();
        if self.config.kind() == GuestKind::Lxc || self.config.template {
            return Ok(found);
        }
        let record = self.preparation(files)?;
        let as_configured = self.config.next_as_configured(&self.configured);
        let overwritten = record.written.iter().filter(|(_, it)| it.is_overwritten);
        found
            .repairs
            .extend(overwritten.map(|(name, it)| Repair::Undo(name.clone(), it.to.clone())));
        if found.repairs.is_empty() {
            self.check_start(&record, &as_configured, &mut found);
            self.check_memory(&record, &as_configured, doubts_dimms, &mut found);
            found.repairs.extend(self.repair_of_pending_undo(files)?);
            found
                .conflicts
                .extend(self.ceiling_conflicts(&record, &as_configured));
        }
        Ok(found)
    }

    /// `as_configured` is the configuration of the next start without the agent's values.
    fn check_start(&self, record: &Record, as_configured: &VmConfig, found: &mut NextStart) {
        let mut next = self.config.next().clone();
        let is_written =
            |entry: &super::Written| entry.to == next.vcpus.map(|vcpus| vcpus.to_string());
        let is_ours = self.set_by_agent("vcpus").is_some()
            || self.has_pending(record, "vcpus")
            || record.written.get("vcpus").is_some_and(is_written);
        if is_ours && next.plugged_vcpus() > next.max_vcpus() {
            next.vcpus = as_configured
                .vcpus
                .map(|vcpus| vcpus.min(as_configured.max_vcpus()));
            found.repairs.push(Repair::Vcpus(next.vcpus));
        }
        next.with_pending = None;
        // A fault that comes only from the admin's own values is not the agent's concern.
        let has_part = !record.changes.options.is_empty() || start_fault(as_configured).is_none();
        let fault = vm_autoscale_pve::start_rules::refusal(&next).filter(|_| has_part);
        found.conflicts.extend(fault.map(Conflict::NoStart));
    }

    fn check_memory(
        &self,
        record: &Record,
        as_configured: &VmConfig,
        doubts_dimms: bool,
        found: &mut NextStart,
    ) {
        let next = self.config.next();
        let (is_agents, has_ceiling) = (
            self.set_by_agent("balloon").is_some(),
            self.has_pending(record, "memory"),
        );
        if has_ceiling
            && record.changes.options.contains_key("shares")
            && as_configured.auto_ballooning().can_lower()
        {
            match as_configured.shares {
                None => found.repairs.push(Repair::Shares),
                Some(_) => found
                    .conflicts
                    .push(Conflict::Unheld(SizeOption::Shares, 0)),
            }
        }
        let (pins, has) = (next.memory, next.memory_given());
        if has == pins {
            return;
        }
        let has_dimms = |config: &VmConfig| config.hotplug.contains(&Hotplug::Memory);
        if has_dimms(next) && (doubts_dimms || !has_dimms(&self.config)) {
            let is_whole = as_configured.balloon.is_none_or(|size| size >= pins);
            match is_agents && is_whole {
                true => found.repairs.push(Repair::Balloon(as_configured.balloon)),
                false => found.conflicts.push(Conflict::DimmsBelowBalloon),
            }
        } else if next.pinned_because().is_some()
            && next.shares == Some(0)
            && (is_agents || has_ceiling)
        {
            found.conflicts.push(Conflict::Pinned { pins, has });
        }
    }

    /// The conflicts between a ceiling and the option that keeps the VM below it.
    fn ceiling_conflicts(&self, record: &Record, as_configured: &VmConfig) -> Vec<Conflict> {
        let Some((before, ceiling)) = record.changes.sizes else {
            return Vec::new();
        };
        let (max_vcpus, memory) = (as_configured.max_vcpus(), as_configured.memory);
        let was_set = |name: &str| record.changes.options.contains_key(name);
        let held_back = |option, size| Conflict::HeldBack { option, size };
        let conflicts = [
            (max_vcpus != ceiling.vcpus
                && self.has_pending(record, "vcpus")
                && as_configured.plugged_vcpus() < max_vcpus)
                .then(|| held_back(SizeOption::Vcpus, max_vcpus.into())),
            (memory != ceiling.memory
                && self.has_pending(record, "balloon")
                && as_configured.configured_options().most_memory() < memory)
                .then(|| held_back(SizeOption::Balloon, memory.0)),
            (self.has_pending(record, "cores")
                && was_set("cpulimit")
                && as_configured.cpulimit.is_none())
            .then(|| Conflict::Unheld(SizeOption::Cpulimit, before.vcpus.into())),
            (self.has_pending(record, "cores")
                && was_set("vcpus")
                && !was_set("cpulimit")
                && as_configured.vcpus.is_none())
            .then(|| Conflict::Unheld(SizeOption::Vcpus, before.vcpus.into())),
            (self.has_pending(record, "memory")
                && was_set("balloon")
                && as_configured.balloon.is_none_or(|size| size == Mib::ZERO)
                && as_configured.pinned_because().is_none()
                && !as_configured.hotplug.contains(&Hotplug::Memory))
            .then_some(Conflict::Unheld(SizeOption::Balloon, before.memory.0)),
        ];
        conflicts.into_iter().flatten().collect()
    }

    /// Whether `prepare` has given memory hotplug to a VM whose configured `balloon` is below its memory, as 0.2.0 did. Only
    /// the running guest shows whether it survives that.
    ///
    /// # Errors
    /// The record cannot be read.
    pub(crate) fn has_dimms_below_balloon(
        &self,
        files: &impl SharedFiles,
    ) -> Result<bool, FilesError> {
        let record = self.preparation(files)?;
        let before = record
            .changes
            .options
            .get("hotplug")
            .map(|option| option.before.as_deref().unwrap_or_default());
        let is_added = before.is_some_and(|before| !before.contains("memory"))
            && self.has_pending(&record, "hotplug");
        let as_configured = self.config.next_as_configured(&self.configured);
        Ok(is_added && as_configured.memory_given() < as_configured.memory)
    }

    /// Whether a value of `prepare`, `rightsize`, an undo or a repair waits for a power cycle.
    ///
    /// # Errors
    /// The record cannot be read.
    pub(crate) fn waits_for_power_cycle(
        &self,
        files: &impl SharedFiles,
    ) -> Result<bool, FilesError> {
        let record = self.preparation(files)?;
        let is_prepared = |name: &String| {
            self.has_pending(&record, name) || (name == "args" && record.changes.deflate_on_oom)
        };
        Ok(self.config.pending.iter().any(is_prepared) || !self.own_pending(files)?.is_empty())
    }

    /// Makes the repairs of [`Self::next_start`], and returns them. They change nothing in a guest that `runs`. The caller has
    /// held the VM's lock since [`Self::read`].
    ///
    /// # Errors
    /// The files cannot be read or written. The call can be repeated.
    pub fn repair(
        &self,
        files: &impl SharedFiles,
        runs: bool,
        doubts_dimms: bool,
    ) -> Result<Vec<Repair>, Denied> {
        let repairs = self.next_start(files, doubts_dimms)?.repairs;
        if !repairs.is_empty() {
            let values: Values = repairs.iter().map(Repair::setting).collect();
            // pvestatd reads `shares` from the file.
            let apply_now =
                |name: &str| !runs || name == "shares" && repairs.contains(&Repair::Shares);
            self.write_values(files, &mut self.record(files)?, &values, apply_now)?;
        }
        if repairs.contains(&Repair::Shares) {
            // During a pending undo, `shares: 0` must end together with the ceiling. Its deletion is therefore pending
            // also in a stopped VM, which would otherwise need the same repair again.
            let repaired = Self::read(files, &self.node, self.vm)?;
            if let Some(undo @ Repair::Undo(..)) = repaired.repair_of_pending_undo(files)? {
                // With this mark, the next repair completes a write that is interrupted.
                let mut record = repaired.record(files)?;
                (record.written.entry("shares".to_owned()))
                    .and_modify(|entry| (entry.to, entry.is_overwritten) = (None, true));
                record.write(files, self.vm)?;
                let values = Values::from([undo.setting()]);
                repaired.write_values(files, &mut record, &values, |_| false)?;
            }
        }
        Ok(repairs)
    }
}
