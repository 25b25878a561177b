//! One attempt to release a VM: restores the owner's settings, ends the opt-in, and then removes the shared
//! data of the VM.
//!
//! Each attempt starts from the present state and makes only the steps that remain, because an earlier attempt can have
//! been interrupted at any point.

use crate::commands::Context;
use vm_autoscale_act::{Executor, RestoreError};
use vm_autoscale_api::Released;
use vm_autoscale_cluster::restore::{
    Step, container_steps, memory_step, refill_steps, steps, steps_of_stopped, takes_memory,
};
use vm_autoscale_decide::{least_memory, memory_margin};
use vm_autoscale_host::file::unless_missing;
use vm_autoscale_host::pools;
use vm_autoscale_model::{
    Actor, GuestKind, OutcomeCause, OwnerSettings, Power, ReleaseWarning, Settings, SizeOption,
    VmId, VmSettings,
};
use vm_autoscale_observe::{container_power, inspect};
use vm_autoscale_pve::{ContainerCgroup, Datacenter, ReadError, VmConfig};

/// A finished release.
#[derive(Debug)]
pub(crate) struct ReleaseResult {
    pub(crate) released: Released,
    /// The settings that the VM has now, in words. `None` if the agent never changed the VM.
    pub(crate) settings: Option<String>,
}

/// Whether `select.vms` manages the guest `vm` with this `config`, regardless of its tags.
async fn is_listed(context: &Context, vm: VmId, config: &VmConfig) -> Result<bool, String> {
    let (layout, select) = (context.layout.clone(), context.settings.select.clone());
    if select.vms.is_empty() {
        return Ok(false);
    }
    let config = config.clone();
    let read = pools::SELECTION.run(move || -> Result<bool, String> {
        let datacenter = Datacenter::read_for(&layout, &select).map_err(|e| e.to_string())?;
        Ok(select.manages_by_list(&datacenter.candidate(vm, &config)))
    });
    read.await
        .map_err(|e| format!("cannot read /etc/pve: {e}"))?
}

/// The reason why there is nothing to release, if the guest is not managed and no agent ever changed it.
///
/// # Errors
/// The settings cannot be read now.
pub(crate) async fn nothing_to_release(
    context: &Context,
    vm: VmId,
) -> Result<Option<String>, String> {
    let executor = &context.executor;
    let config = executor.config(vm).await?;
    let facts = executor.facts(vm).await?;
    let opted_in = |tag: &String| context.settings.profile_of_tag(tag).is_some();
    if facts.is_some()
        || config.tags.iter().any(opted_in)
        || is_listed(context, vm, &config).await?
    {
        return Ok(None);
    }
    let kind = config.kind();
    if let Some(unknown) = executor.unknown_line(vm).await? {
        return Ok(Some(format!("{kind} {vm} is not managed; {unknown}")));
    }
    let larger = executor.restore_command_from_notes(vm).await?;
    let larger = larger.map(ReleaseWarning::LargerInNotes);
    let larger = larger.map_or(String::new(), |warning| format!("; {warning}"));
    let why =
        format!("{kind} {vm} is not managed, and has no setting of an agent to restore{larger}");
    Ok(Some(why))
}

/// The reason why there is nothing left to release, if the VM is no longer on this node.
///
/// # Errors
/// The settings cannot be read now.
pub(crate) async fn absence_reason(
    context: &Context,
    kind: GuestKind,
    vm: VmId,
) -> Result<Option<String>, String> {
    let (is_here, node) = (context.executor.is_here(vm).await?, &context.node);
    Ok((!is_here).then(|| {
        format!("{kind} {vm} has no configuration on node {node}: run the release on the node that hosts the guest")
    }))
}

/// Tries to release `vm` for the user `by`.
///
/// # Errors
/// The condition that the release waits for. Completed steps are not reverted.
pub(crate) async fn attempt(
    context: &Context,
    vm: VmId,
    by: Actor,
) -> Result<ReleaseResult, String> {
    let executor = &context.executor;
    let config = executor.config(vm).await?;
    if let Some(lock) = &config.lock {
        return Err(OutcomeCause::Locked(lock.clone()).to_string());
    }
    if let Some(fault) = config.fault(vm) {
        return Err(fault);
    }
    executor.revert_interrupted(vm).await?;
    executor.record_real_cpu(vm).await?;
    let larger = executor.restore_command_from_notes(vm).await?;
    let unknown = executor.unknown_line(vm).await?;
    let mut finished = match config.kind() {
        GuestKind::Qemu => release_vm(context, vm).await?,
        GuestKind::Lxc => container(context, vm).await?,
    };
    // The steps can have replaced pending values of `prepare --undo`. A record that cannot be used must not stop a release.
    if let Err(why) = executor.repair_next_start(vm, false).await {
        tracing::warn!(
            VMID = vm.get(),
            "{} {vm}: the next start is not checked: {why}",
            config.kind()
        );
    }
    executor.delete_vm_data(config.kind(), vm, by).await?;
    // A line that stays has no effect after the power cycle.
    executor.remove_spent_line(vm).await.ok();
    let larger = larger.map(ReleaseWarning::LargerInNotes);
    finished.released.warn(larger);
    let unknown = unknown.map(|line| ReleaseWarning::UnknownLine(line.to_string()));
    finished.released.warn(unknown);
    Ok(finished)
}

/// Tries to release the VM `vm`.
async fn release_vm(context: &Context, vm: VmId) -> Result<ReleaseResult, String> {
    const KIND: GuestKind = GuestKind::Qemu;
    const BALLOON: &str = "balloon";
    let Context {
        executor,
        layout,
        node,
        ..
    } = context;
    let mut found = inspect(layout, node, vm, &VmSettings::default(), false).await?;
    let mut released = Released {
        vmid: vm,
        kind: KIND,
        commands: Vec::new(),
        removed_tags: Vec::new(),
        listed: false,
        prepared: Vec::new(),
        attention: Vec::new(),
    };

    // Restore the owner's settings, and warn about each value that is not restored now.
    let facts = executor.facts(vm).await?;
    let not_owners = executor.own_pending(vm).await.unwrap_or_default();
    let need = found.need.as_ref().ok().copied();
    let needed = need.map(|need| need + memory_margin(need));
    if let Some(facts) = &facts {
        let own = &facts.baseline.own;
        // The need does not matter if the owner's balloon is at least as large as the present one.
        let kept_size = found.balloon.filter(|has| own.balloon >= Some(*has));
        let floor = kept_size.or(needed);
        if found.running && floor.is_none() && takes_memory(&found.config, own) {
            return Err("the guest does not report how much memory it needs, and its owner's balloon is smaller than \
                        the present one; if this lasts, stop the VM or set `balloon` yourself".to_owned());
        }
        if found.running && own.memory > found.config.memory {
            plug_again(executor, &found.config, own, &mut released).await?;
            executor.check_unedited(vm, Some(*own)).await?;
            found.config = executor.config(vm).await?;
        }
        let (mut steps, kept) = match found.running {
            true => steps(vm, &found.config, own, floor),
            false => steps_of_stopped(vm, &found.config, own),
        };
        steps.extend(refill_steps(&found.config, own, found.balloon, floor));
        // A step would overwrite a value that the owner has set for the next power cycle.
        let is_pending = |option: &&str| {
            found.config.is_pending(option) && !not_owners.iter().any(|it| it == option)
        };
        let planned = steps.clone();
        steps.retain(|step| !step.options().iter().any(is_pending));
        let refused = executor.run_restore_steps(KIND, vm, &steps).await?;
        let pending = executor.pending(vm, &planned).await?;
        released
            .commands
            .extend(steps.iter().map(|step| step.command(KIND, vm)));
        released.warn(kept);
        released.warn(refused);
        let waits = |option| ReleaseWarning::Pending(vm, option);
        released.warn(pending.into_iter().map(waits));
        if found.running {
            released.warn(kept_modules(vm, &found.config, own));
            released.warn(auto_ballooning(vm, &found.config, own));
            released.warn(lost_modules(executor, vm, &found.config).await);
        }
    } else if !found.config.is_pending(BALLOON) || not_owners.iter().any(|it| it == BALLOON) {
        // A guest can deflate its balloon although the agent has never changed it.
        let own = found.config.owner_settings();
        let steps = refill_steps(&found.config, &own, found.balloon, needed);
        released.warn(executor.run_restore_steps(KIND, vm, &steps).await?);
        released
            .commands
            .extend(steps.iter().map(|step| step.command(KIND, vm)));
    }

    finish(context, released, facts.is_some()).await
}

/// The warning about a running VM that has more memory than in the settings `own` of its owner.
fn kept_modules(vm: VmId, config: &VmConfig, own: &OwnerSettings) -> Option<ReleaseWarning> {
    let step = memory_step(config, own).filter(|_| own.memory < config.memory)?;
    Some(ReleaseWarning::ModulesKept {
        has: config.memory,
        owner: own.memory,
        command: step.command(GuestKind::Qemu, vm),
    })
}

/// The warning about a running VM that had no auto-ballooning with the settings `own`, and gets it with more memory.
fn auto_ballooning(vm: VmId, config: &VmConfig, own: &OwnerSettings) -> Option<ReleaseWarning> {
    let was_all_memory = own.balloon == Some(own.memory) && own.shares != Some(0);
    // The release does not restore an option that has a pending value.
    let is_restored =
        config.balloon == own.balloon || !config.is_pending(SizeOption::Balloon.name());
    (was_all_memory && is_restored && own.memory < config.memory)
        .then_some(ReleaseWarning::AutoBallooning(vm, own.memory))
}

/// The warning about a running VM that gave a module up after `qm` had stopped waiting. `qm` cannot plug that module again.
async fn lost_modules(executor: &Executor, vm: VmId, config: &VmConfig) -> Option<ReleaseWarning> {
    let (has, configured) = (executor.plugged_memory(vm).await?, config.memory);
    (has < configured).then_some(ReleaseWarning::ModulesLost { has, configured })
}

/// Plugs the modules that the agent has unplugged. The release goes on without them if `qm` fails. An error says why
/// the command could not be tried.
async fn plug_again(
    executor: &Executor,
    config: &VmConfig,
    own: &OwnerSettings,
    released: &mut Released,
) -> Result<(), String> {
    let Released { vmid, kind, .. } = *released;
    let Some(step) = memory_step(config, own) else {
        return Ok(());
    };
    let (command, had) = (step.command(kind, vmid), own.memory);
    let why = if config.is_pending(SizeOption::Memory.name()) {
        OutcomeCause::OtherValuePending
    } else {
        match executor
            .run_restore_steps(kind, vmid, &[step])
            .await
            .as_deref()
        {
            Ok([]) => OutcomeCause::WaitsForPowerCycle,
            Ok([refused, ..]) => refused.to_string().into(),
            Err(RestoreError::Failed(why)) => why.clone().into(),
            Err(RestoreError::Blocked(why)) => return Err(why.to_string()),
        }
    };
    match executor.config(vmid).await {
        Ok(now) if now.memory == had => released.commands.push(command),
        _ => {
            // The release limits the balloon to the present memory, and then deletes the owner's value.
            let balloon = own.balloon.filter(|size| *size > config.memory);
            let balloon = balloon.map_or(String::new(), |size| format!(" --balloon {}", size.0));
            released.warn([ReleaseWarning::ModulesMissing {
                owner: had,
                why,
                command: command + &balloon,
            }]);
        }
    }
    Ok(())
}

/// Ends a release whose settings are restored: removes the opt-in. The shared data go last, because a retry would need them.
async fn finish(
    context: &Context,
    mut released: Released,
    was_changed: bool,
) -> Result<ReleaseResult, String> {
    let Context {
        executor, settings, ..
    } = context;
    let Released { vmid, kind, .. } = released;
    // An admin can have edited the tags while the settings were restored.
    let config = executor.config(vmid).await?;
    if let Some(step) = opt_out(&config, settings) {
        released.commands.push(step.command(kind, vmid));
        if let Some(refused) = executor.run_restore_steps(kind, vmid, &[step]).await?.pop() {
            return Err(format!("{refused}; remove the tag yourself"));
        }
        let kept = without_opt_in(&config, settings);
        let tags = config.tags_as_written.iter();
        let removed = tags.filter(|tag| !kept.contains(&tag.as_str()));
        released.removed_tags = removed.cloned().collect();
    }
    // An unreadable record must not stop a release. `prepare --undo` reports it.
    released.prepared = executor.prepared_options(vmid).await.unwrap_or_default();
    released.listed = is_listed(context, vmid, &config).await?;
    if released.listed {
        executor.mark_released(vmid, true).await?;
    }
    let settings = was_changed.then(|| config.owner_settings().to_string());
    Ok(ReleaseResult { released, settings })
}

/// Tries to release the container `vm`.
async fn container(context: &Context, vm: VmId) -> Result<ReleaseResult, String> {
    const KIND: GuestKind = GuestKind::Lxc;
    let Context {
        executor, layout, ..
    } = context;
    let config = &executor.config(vm).await?;

    // Plan the steps that restore the owner's settings.
    let facts = executor.facts(vm).await?;
    let (mut back, mut attention) = (Vec::new(), Vec::new());
    if let Some(facts) = &facts {
        let group = ContainerCgroup::new(layout, vm);
        if takes_memory(config, &facts.baseline.own)
            && let Power::Unknown(why) = container_power(layout, vm, &group)
        {
            return Err(why);
        }
        let memory = unless_stopped(group.memory())?;
        let floor = memory.map(|memory| least_memory(memory.need()));
        let limit = unless_stopped(group.memory_limit())?.flatten();

        // The kernel's limit counts only if the agent has changed the memory.
        let limit = limit.filter(|_| facts.baseline.was_set(SizeOption::Memory));
        (back, attention) = container_steps(vm, config, &facts.baseline.own, floor, limit);
    }

    attention.extend(executor.run_restore_steps(KIND, vm, &back).await?);
    // If the container needs more memory than its owner gave it, it keeps the memory, and `attention` has a warning.
    let memory = executor.config(vm).await?.memory;
    back.retain(|step| step.memory().is_none_or(|restored| restored == memory));
    let released = Released {
        vmid: vm,
        kind: KIND,
        commands: back.iter().map(|step| step.command(KIND, vm)).collect(),
        removed_tags: Vec::new(),
        listed: false,
        prepared: Vec::new(),
        attention: attention.iter().map(ToString::to_string).collect(),
    };
    finish(context, released, facts.is_some()).await
}

/// A reading of a container's control group; `None` if the container does not run and so needs no memory. An error says
/// why the need of a running container is unknown: its earlier limit could then be too small for it.
fn unless_stopped<T>(read: Result<T, ReadError>) -> Result<Option<T>, String> {
    unless_missing(read).map_err(|e| e.to_string())
}

/// Removes the tags by which the VM opted in. The other tags keep their case and their order.
fn opt_out(config: &VmConfig, settings: &Settings) -> Option<Step> {
    let kept = without_opt_in(config, settings);
    if kept.len() == config.tags_as_written.len() {
        return None;
    }
    Some(match kept.is_empty() {
        true => Step::Delete("tags"),
        false => Step::Set(vec![("tags".to_owned(), kept.join(";"))]),
    })
}

/// The tags of the VM that do not opt it in, as written in its configuration.
pub(crate) fn without_opt_in<'c>(config: &'c VmConfig, settings: &Settings) -> Vec<&'c str> {
    let stays = |tag: &&str| settings.profile_of_tag(&tag.to_ascii_lowercase()).is_none();
    let tags = config.tags_as_written.iter().map(String::as_str);
    tags.filter(stays).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use vm_autoscale_host::paths::Layout;

    #[test]
    fn a_container_whose_memory_cannot_be_read_is_not_taken_for_a_stopped_one() {
        let dir = tempfile::tempdir().unwrap();
        let (layout, vm) = (Layout::new(dir.path()), "200".parse().unwrap());
        let memory = || unless_stopped(ContainerCgroup::new(&layout, vm).memory());
        assert_eq!(memory(), Ok(None));
        let folder = layout.container_group(vm);
        std::fs::create_dir_all(&folder).unwrap();
        std::fs::write(folder.join("memory.stat"), "anon many\n").unwrap();
        assert!(memory().is_err_and(|why| why.contains("memory.stat")));
    }

    #[test]
    fn a_release_takes_its_own_tag_only_and_leaves_the_others_as_they_are_written() {
        let settings = Settings::default();
        let step = |tags: &str| opt_out(&VmConfig::parse(&format!("tags: {tags}\n")), &settings);
        let kept = |tags: &str| Some(Step::Set(vec![("tags".to_owned(), tags.to_owned())]));
        assert_eq!(
            step("Prod;AutoScale;Ubuntu-24.04"),
            kept("Prod;Ubuntu-24.04")
        );
        assert_eq!(step("zeta;autoscale;Alpha"), kept("zeta;Alpha"));
        assert_eq!(step("autoscale"), Some(Step::Delete("tags")));
        assert_eq!(step("Prod;autoscale-node"), None);
    }
}
