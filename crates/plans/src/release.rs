//! One attempt to release a guest: restores its configured settings, ends the opt-in, and removes its shared data.
//!
//! An earlier attempt can have been interrupted at any step, so each plan has only the steps that remain. The shared data
//! go last, because a retry needs them.

use vm_autoscale_cluster::restore::{
    SetCommand, container_steps, memory_step, steps, steps_of_stopped, takes_memory,
};
use vm_autoscale_cluster::{
    OwnedConfig, SharedFiles, VmFacts, restore_command_from_notes, unknown_line,
};
use vm_autoscale_decide::{BALLOON_STEP, least_memory};
use vm_autoscale_model::{
    Actor, AutoBallooning, ConfiguredOptions, GuestKind, Method, Mib, OutcomeCause, Power,
    ReleaseWarning, Released, Selection, Settings, SizeOption, VmId, pressure_margin,
};
use vm_autoscale_observe::VmReadings;
use vm_autoscale_options::VmConfig;
use vm_autoscale_pve::state_volume::StateVolume;

use crate::{FileEdit, GuestCommand, Inputs, MemoryWait, Plan, Refusal, Step, StepResult, writing};

/// The plans of a release, in their order.
#[derive(Debug, Clone, Copy)]
enum Phase {
    Check,
    Dimms,
    Sizes,
    OptOut,
    CleanUp,
}

#[derive(Debug, Clone)]
pub struct Release {
    by: Actor,
    /// Whether the VM also gets memory that the node does not have, and keeps growth that it uses.
    force: bool,
    /// Whether the node has lacked the memory at an earlier attempt. The VM can have got it since from the idle memory of
    /// released neighbours, which only the agent can take back.
    pub has_lacked_memory: bool,
    /// Whether the agent, and not an admin, has chosen the time of this attempt. It can fall into another VM's power cycle.
    pub is_retry: bool,
    /// Whether the plans have no steps, so that the answer has only the warnings that are known beforehand.
    pub is_preview: bool,
    /// See [`has_lower_target`].
    has_lower_target: bool,
    phase: Phase,
    /// The answer.
    pub released: Released,
    /// The settings that the guest has afterwards; `None` if the agent never changed them.
    pub restored: Option<ConfiguredOptions>,
}

impl GuestCommand for Release {
    fn plan(&mut self, inputs: &Inputs<'_, impl SharedFiles>) -> Result<Plan, Refusal> {
        let kind = inputs.guest.config.kind();
        let (plan, next) = match (self.phase, kind) {
            (Phase::Check, GuestKind::Qemu) => (self.check(inputs)?, Phase::Dimms),
            (Phase::Check, GuestKind::Lxc) => (self.check(inputs)?, Phase::Sizes),
            (Phase::Dimms, _) => (self.dimms(inputs)?, Phase::Sizes),
            (Phase::Sizes, GuestKind::Qemu) => (self.sizes_of_vm(inputs)?, Phase::OptOut),
            (Phase::Sizes, GuestKind::Lxc) => (self.sizes_of_container(inputs)?, Phase::OptOut),
            (Phase::OptOut, _) => (self.opt_out(inputs)?, Phase::CleanUp),
            (Phase::CleanUp, _) => (self.clean_up(inputs)?, Phase::CleanUp),
        };
        self.phase = next;
        self.released.kind = kind;
        Ok(if self.is_preview { Plan { is_last: plan.is_last, ..Plan::default() } } else { plan })
    }

    fn commits_memory(&self) -> bool {
        !self.is_preview
    }

    fn note(&mut self, result: StepResult) {
        self.released.commands.extend(result.commands);
        self.released.warn(result.warnings);
    }
}

impl Release {
    /// The release of `vm` for the user `by`. With `force`, it does not check the node's memory.
    pub fn new(vm: VmId, by: Actor, force: bool) -> Self {
        Self {
            by,
            force,
            has_lacked_memory: false,
            is_retry: false,
            is_preview: false,
            has_lower_target: false,
            phase: Phase::Check,
            released: Released::unchanged(vm, GuestKind::default()),
            restored: None,
        }
    }

    /// Refuses a release that cannot be done now, before anything changes.
    fn check(&mut self, inputs: &Inputs<'_, impl SharedFiles>) -> Result<Plan, Refusal> {
        let Inputs { files, guest, .. } = *inputs;
        let vm = guest.vm;
        let config = &guest.config;
        if !files.quorate()? {
            return Err(OutcomeCause::NoQuorum.to_string().into());
        }
        let mut commits = None;
        if let Some(size) = released_size(guest) {
            self.has_lower_target = has_lower_target(inputs, size)?;
            commits = (self.is_reduced(inputs, size)? || self.has_lower_target).then_some(size);
        }
        if !self.force
            && let Some(size) = commits
        {
            let account = inputs.memory()?.as_ref().map_err(|why| {
                format!("it is unknown whether the node has the memory for the VM's configured {size} ({why}); --force does not check that")
            })?;
            // A refused release tells the admin to stop VMs, so the admin's next attempt can have their memory at once.
            let lacks = if self.is_retry {
                account.lacks_for(vm, size)
            } else {
                account.without_restarts().lacks_for(vm, size)
            };
            if let Some(lacks) = lacks {
                return Err(Refusal::Waits(MemoryWait::NodeLacks(lacks)));
            }
        }
        if !self.force
            && let Some(growth) = growth_in_use(inputs)?
        {
            return Err(Refusal::Waits(MemoryWait::Grown(growth)));
        }
        if let Some(lock) = &config.lock {
            return Err(OutcomeCause::Locked(lock.clone()).to_string().into());
        }
        if let Some(fault) = config.fault(vm) {
            return Err(fault.into());
        }
        // The notes matter only for a guest without shared data.
        if VmFacts::read(files, vm).is_ok_and(|facts| facts.is_none()) {
            let larger = restore_command_from_notes(vm, &guest.text);
            self.released.warn(larger.map(ReleaseWarning::LargerInNotes));
        }
        let unknown = unknown_line(&guest.text);
        self.released.warn(unknown.map(|line| ReleaseWarning::UnknownLine(line.to_string())));
        Ok(Plan { commits, ..Plan::of([Step::FinishInterrupted]) })
    }

    /// Whether the file of a VM has less than `size`, or its balloon at least a step less.
    fn is_reduced<F>(&self, inputs: &Inputs<'_, F>, size: Mib) -> Result<bool, Refusal> {
        let config = &inputs.guest.config;
        if self.has_lacked_memory || size > config.memory_given() {
            return Ok(true);
        }
        let readings = inputs.vm()?;
        least_balloon(inputs.guest, readings)?;
        // A lock is the clearer refusal, and explains a busy monitor.
        let must_know = config.has_balloon() && config.lock.is_none() && !self.force;
        if must_know && let Some(Err(why)) = &readings.answers {
            let unknown = format!("it is unknown whether the VM has its configured {size} ({why})");
            return Err(format!("{unknown}; --force does not check that").into());
        }
        Ok(readings.allocated().is_some_and(|has| has + BALLOON_STEP <= size))
    }

    /// Plugs DIMMs first, because Proxmox VE refuses a balloon above the memory.
    fn dimms(&mut self, inputs: &Inputs<'_, impl SharedFiles>) -> Result<Plan, Refusal> {
        let guest = inputs.guest;
        let readings = inputs.vm()?;
        least_balloon(guest, readings)?;
        let lacks_dimms = readings.runs() && guest.configured.memory > guest.config.memory;
        let command =
            if lacks_dimms { memory_step(&guest.config, &guest.configured) } else { None };
        if let Some(command) = &command
            && guest.config.is_pending(SizeOption::Memory.name())
        {
            let why = OutcomeCause::OtherValuePending;
            self.released.warn([dimms_missing(guest, command, why)]);
            return Ok(Plan::default());
        }
        Ok(Plan::of(command.map(Step::PlugDimms)))
    }

    fn sizes_of_vm(&mut self, inputs: &Inputs<'_, impl SharedFiles>) -> Result<Plan, Refusal> {
        let guest = inputs.guest;
        let readings = inputs.vm()?;
        let vm = guest.vm;
        let config = &guest.config;
        let configured = &guest.configured;
        let least = least_balloon(guest, readings)?;
        let (mut commands, warnings) = match (&guest.baseline, readings.runs()) {
            (None, _) => Default::default(),
            (Some(_), true) => steps(vm, config, configured, least),
            (Some(_), false) => steps_of_stopped(vm, config, configured),
        };
        let stays_grown =
            warnings.iter().any(|warning| matches!(warning, ReleaseWarning::BalloonNeeded { .. }));
        let plugs = guest.baseline.is_some() && readings.runs() && config.is_plugged_by_agent();
        commands.retain(|command| !plugs || command.options() != [SizeOption::Vcpus.name()]);
        let options = commands.iter().flat_map(SetCommand::options);
        let options: Vec<_> = options.map(str::to_owned).collect();

        // A command would overwrite a value that the admin has set for the next power cycle.
        let preparation = guest.known_preparation(inputs.files);
        let ours = preparation.own_pending();
        let is_admins = |option: &&str| config.is_pending(option) && !ours.contains(option);
        commands.retain(|command| !command.options().iter().any(is_admins));

        self.released.warn(warnings);
        let mut plan = Plan::of([Step::Restore(commands)]);
        if plugs {
            plan.steps.push(Step::RestoreVcpus(configured.vcpus.unwrap_or(configured.max_vcpus)));
        }
        // A VM that needs its memory keeps it until its next power cycle, which must end that.
        // The active `balloon` is restored even if the preparation has a pending one. Otherwise, the value that the agent has set would
        // count as configured after the release. Restoring drops the pending value, and `clean_up` writes it again.
        let balloon = SizeOption::Balloon.name();
        let may_replace =
            ours.contains(&balloon) && configured.balloon <= Some(config.next().memory);
        if stays_grown && (!config.is_pending(balloon) || may_replace) {
            let restore = Box::new(Step::Edit(FileEdit::RestoreBalloon));
            plan.steps.push(Step::Optional(restore, "the VM also starts with its present memory"));
        }
        // The file need not show the size: memory can be reclaimed, the guest can have deflated its balloon, and a lock delays the update
        // after a scale-up. A guest that reboots has all its memory, but its balloon still has the old target.
        if !stays_grown && let Some((size, has)) = released_size(guest).zip(readings.allocated()) {
            let is_plugged = readings.plugged_growth() > Mib::ZERO;
            // pvestatd decides about the balloon of an auto-ballooned VM, but unplugs nothing.
            let size =
                if is_plugged && configured.shares != Some(0) { config.memory } else { size };
            let has_more = has > size + Mib(1)
                && (is_plugged
                    || configured.shares == Some(0) && config.memory == configured.memory);
            let needs = least.filter(|least| has_more && *least > size);
            self.released.warn(needs.map(|needs| ReleaseWarning::BalloonNeeded {
                vm,
                configured: size,
                needs,
            }));
            // Each step acts only on its side of `size`, and a moving balloon can pass that size in between.
            let passes = self.has_lower_target && has > size;
            let lowers = passes || has_more && least.is_some() && needs.is_none();
            plan.steps.extend(lowers.then_some(Step::LowerBalloon(size)));
            plan.steps.extend((passes || has <= size).then_some(Step::RaiseBalloon(size)));
        }
        if guest.baseline.is_some() {
            if self.is_preview {
                let pending = options.iter().filter(|option| is_admins(&option.as_str()));
                self.released.warn(pending.map(|it| ReleaseWarning::Pending(vm, it.clone())));
                self.released.warn(lost_dimms(config, readings));
            }
            plan.steps.push(Step::CheckPending(options));
            if readings.runs() {
                self.released.warn(kept_dimms(guest, readings));
                self.released.warn(auto_ballooning(guest));
                plan.steps.push(Step::CheckDimms);
            }
        }
        Ok(plan)
    }

    fn sizes_of_container(
        &mut self,
        inputs: &Inputs<'_, impl SharedFiles>,
    ) -> Result<Plan, Refusal> {
        let guest = inputs.guest;
        let is_managed =
            matches!(inputs.settings.selection(&inputs.candidate()?), Selection::Managed(_));
        if guest.baseline.is_none() && !is_managed {
            return Ok(Plan::default());
        }
        let readings = inputs.container()?;
        if takes_memory(&guest.config, &guest.configured)
            && let Power::Unknown(why) = &readings.power
        {
            return Err(why.clone().into());
        }
        let least = readings.need.clone()?.map(least_memory);
        // The kernel's limit counts only if the agent has changed the memory, or can have raised it before the file followed.
        let was_set =
            guest.baseline.as_ref().is_some_and(|baseline| baseline.was_set(SizeOption::Memory));
        let can_raise =
            readings.can.container.get(&Method::Limit).is_some_and(|can| can.obstacle().is_none());
        let limit = readings
            .limit
            .clone()?
            .filter(|limit| was_set || can_raise && *limit > guest.config.memory);
        let (commands, warnings) =
            container_steps(guest.vm, &guest.config, &guest.configured, least, limit);
        self.released.warn(warnings);
        Ok(Plan::of([Step::Restore(commands)]))
    }

    /// This is a plan of its own, because an admin can edit the tags while the sizes are restored.
    fn opt_out(&mut self, inputs: &Inputs<'_, impl SharedFiles>) -> Result<Plan, Refusal> {
        let guest = inputs.guest;
        let config = &inputs.guest.config;
        if !self.force && !self.is_preview && config.virtio_mem.is_some() {
            let plugged = inputs.vm()?.plugged_growth();
            if plugged > StateVolume::HOLDS_GROWTH {
                return Err(Refusal::Waits(MemoryWait::Grown(plugged)));
            }
        }
        let kept = without_opt_in(config, inputs.settings);
        let tags = config.tags_as_written.iter();
        let removed = tags.filter(|tag| !kept.contains(&tag.as_str()));
        self.released.removed_tags = removed.cloned().collect();
        self.restored = guest.baseline.as_ref().map(|_| config.configured_options());
        let command = if kept.is_empty() {
            SetCommand::Delete("tags")
        } else {
            SetCommand::Set(vec![("tags".to_owned(), kept.join(";"))])
        };
        let has_opt_in = !self.released.removed_tags.is_empty();
        Ok(Plan::of(has_opt_in.then_some(Step::RemoveTags(command))))
    }

    /// A record of `prepare` that cannot be used must not stop a release. `prepare --undo` reports it.
    fn clean_up(&mut self, inputs: &Inputs<'_, impl SharedFiles>) -> Result<Plan, Refusal> {
        let Inputs { files, guest, .. } = *inputs;
        self.released.listed = is_listed(inputs)?;
        let preparation = guest.known_preparation(files);
        self.released.prepared = preparation.undo().1.restored;
        if self.released.prepared.iter().any(|option| option == "memory") {
            self.released.notes.extend(tmpfs_risk(guest));
        }
        // The restored values can have replaced pending values of this program.
        let repair = match writing::repair(inputs, false, false) {
            Err(Refusal::Failed(_)) => Plan::default(),
            repair => repair?,
        };
        let has_repairs = !repair.steps.is_empty();
        let mut plan = Plan::last(self.released.listed.then_some(Step::MarkReleased));
        let optional = |step: Step| Step::Optional(Box::new(step), "the next start is not checked");
        plan.steps.extend(repair.steps.into_iter().map(optional));
        plan.steps.push(Step::Forget(self.by.clone()));
        if has_repairs || !preparation.own_pending().is_empty() {
            let remove = Box::new(Step::Edit(FileEdit::RemoveSpentLine));
            let stays =
                "the agent's line stays in the notes, and has no effect after the next power cycle";
            plan.steps.push(Step::Optional(remove, stays));
        }
        Ok(plan)
    }
}

/// The warning about a prepared VM whose tmpfs can take nearly all of its memory. Linux gives a tmpfs half of the memory that it
/// sees when it mounts it, which is before the balloon has filled.
fn tmpfs_risk(guest: &OwnedConfig) -> Option<String> {
    let next = guest.config.next_as_configured(&guest.configured);
    let size = next.configured_options().most_memory();
    let tmpfs = Mib(next.memory.0 / 2);
    (tmpfs.0 > size.0 / 4 * 3).then(|| {
        format!(
            "a tmpfs in the guest, such as /tmp or /dev/shm, is still sized by the ceiling and can hold {tmpfs}, but the VM no \
             longer grows above {size}; a large file there makes the guest's OOM killer end processes"
        )
    })
}

/// The memory that a running VM can rely on after its release. It keeps its DIMMs. The limit of
/// a container commits no memory: nodes usually give their containers more than they have.
pub fn released_size(guest: &OwnedConfig) -> Option<Mib> {
    let memory = guest.configured.memory.max(guest.config.memory);
    let balloon = guest.configured.balloon.filter(|size| *size > Mib::ZERO);
    let size = balloon.map_or(memory, |size| size.min(memory));
    (guest.config.kind() == GuestKind::Qemu).then_some(size)
}

/// The memory above its configured size that a running guest has and needs. DIMMs never go back, so they do not count.
fn growth_in_use<F>(inputs: &Inputs<'_, F>) -> Result<Option<Mib>, Refusal> {
    let OwnedConfig { config, configured, baseline, .. } = inputs.guest;
    let (size, has, least) = match config.kind() {
        GuestKind::Lxc if baseline.is_none() => return Ok(None),
        GuestKind::Lxc => {
            let readings = inputs.container()?;
            (configured.memory, readings.limit.clone()?, readings.need.clone()?.map(least_memory))
        }
        GuestKind::Qemu if config.virtio_mem.is_none() && configured.shares != Some(0) => {
            return Ok(None);
        }
        GuestKind::Qemu => {
            let readings = inputs.vm()?;
            let size = configured.most_memory() + config.memory.saturating_sub(configured.memory);
            let need = readings.need(config).ok();
            (
                size,
                readings.allocated(),
                need.map(|need| need + pressure_margin(need, configured.most_memory())),
            )
        }
    };
    let growth = has.unwrap_or_default().saturating_sub(size);
    Ok((growth >= BALLOON_STEP && least > Some(size)).then_some(growth))
}

/// Whether a VM still has its released `size`, but the agent has given its balloon a lower target. That happens after a reboot
/// until the driver reports, and while a prepared VM comes down from its ceiling. Only the account knows the target.
fn has_lower_target<F>(inputs: &Inputs<'_, F>, size: Mib) -> Result<bool, Refusal> {
    let vm = inputs.guest.vm;
    let config = &inputs.guest.config;
    // In these cases, `qm set` or pvestatd replaces the target.
    if config.memory_given() != size || config.auto_ballooning().can_lower() {
        return Ok(false);
    }
    let readings = inputs.vm()?;
    let may_move = |has: Mib| has > size + Mib(1) || has >= size && readings.need(config).is_err();
    if !readings.allocated().is_some_and(may_move) {
        return Ok(false);
    }
    let account = inputs.memory()?.as_ref().ok();
    let target = account.and_then(|account| account.shrinking.get(&vm));
    Ok(target.is_some_and(|target| *target + Mib(1) < size))
}

/// The least size to which a release may move the balloon of `guest`, if that is known. Half of the margin is enough, because
/// a guest that lacks only the other half is not under memory pressure.
fn least_balloon(guest: &OwnedConfig, readings: &VmReadings) -> Result<Option<Mib>, Refusal> {
    let need = readings.need(&guest.config).ok();
    // The need does not matter if the configured balloon is at least as large as the present one.
    let kept = readings.allocated().filter(|has| guest.configured.balloon >= Some(*has));
    let least =
        kept.or(need.map(|need| need + pressure_margin(need, guest.configured.most_memory())));
    if readings.runs() && least.is_none() && takes_memory(&guest.config, &guest.configured) {
        let why = "the guest does not report how much memory it needs, and its configured balloon is smaller than the \
                   present one; if this lasts, stop the VM or set `balloon` yourself";
        return Err(why.to_owned().into());
    }
    Ok(least)
}

/// The warning that `command` has not given `guest` its DIMMs back.
pub fn dimms_missing(
    guest: &OwnedConfig,
    command: &SetCommand,
    why: OutcomeCause,
) -> ReleaseWarning {
    // The release limits the balloon to the present memory, and then forgets the configured value.
    let balloon = guest.configured.balloon.filter(|size| *size > guest.config.memory);
    let balloon = balloon.map_or(String::new(), |size| format!(" --balloon {}", size.0));
    ReleaseWarning::DimmsMissing {
        configured: guest.configured.memory,
        why,
        command: command.command(GuestKind::Qemu, guest.vm) + &balloon,
    }
}

/// The warning about a running VM that has more than its configured memory.
fn kept_dimms(guest: &OwnedConfig, readings: &VmReadings) -> Option<ReleaseWarning> {
    let has = guest.config.memory;
    let configured = guest.configured.memory;
    let needs = readings.need(&guest.config).ok().filter(|need| *need > configured);
    (configured < has).then_some(ReleaseWarning::DimmsKept { has, configured, needs })
}

/// The warning that [`Step::CheckDimms`] would give.
fn lost_dimms(config: &VmConfig, readings: &VmReadings) -> Option<ReleaseWarning> {
    let has = readings.answered()?.memory.as_ref().ok()?.total();
    (has < config.memory).then_some(ReleaseWarning::DimmsLost { has, configured: config.memory })
}

/// The warning about a running VM that had no auto-ballooning, and gets it because it keeps more memory.
fn auto_ballooning(guest: &OwnedConfig) -> Option<ReleaseWarning> {
    let config = &guest.config;
    let configured = &guest.configured;
    let was_all_memory = configured.auto_ballooning() == AutoBallooning::OnlyRaises;
    // The release does not restore an option that has a pending value.
    let is_restored =
        config.balloon == configured.balloon || !config.is_pending(SizeOption::Balloon.name());
    (was_all_memory && is_restored && configured.memory < config.memory)
        .then_some(ReleaseWarning::AutoBallooning(guest.vm, configured.memory))
}

/// Whether `select.vms` manages the guest, regardless of its tags.
pub fn is_listed<F>(inputs: &Inputs<'_, F>) -> Result<bool, Refusal> {
    let select = &inputs.settings.select;
    Ok(!select.vms.is_empty() && select.manages_by_list(&inputs.candidate()?))
}

/// Whether the guest's settings are known to let its guest agent bring vCPUs online.
pub fn may_online_vcpus<F>(inputs: &Inputs<'_, F>) -> bool {
    let Ok(guest) = inputs.candidate() else {
        return false;
    };
    let settings = inputs.settings.after_opt_in(&guest);
    settings.is_ok_and(|own| own.guest_agent.onlines_vcpus())
}

/// The tags of a guest that do not opt it in, as written in its configuration.
pub fn without_opt_in<'c>(config: &'c VmConfig, settings: &Settings) -> Vec<&'c str> {
    let stays = |tag: &&str| settings.profile_of_tag(&tag.to_ascii_lowercase()).is_none();
    let tags = config.tags_as_written.iter().map(String::as_str);
    tags.filter(stays).collect()
}
