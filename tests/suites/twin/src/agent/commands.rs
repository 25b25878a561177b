//! The commands of vm-autoscale. Each makes the steps of the real one at once, with the real advice, records and rules.

use vm_autoscale_cluster::restore::{Step, refill_steps, steps, steps_of_stopped};
use vm_autoscale_cluster::{
    Occasion, OwnedConfig, VmFacts, adopt_requested_values, is_only_record,
};
use vm_autoscale_model::{Limits, Mib, Settings, Start, memory_margin};
use vm_autoscale_pve::advice::{advise_running, deflation};
use vm_autoscale_pve::{Hotplug, Levers, StartNode, StartNodes, TargetSize, advise};

use super::act::{Executor, update_notes};
use super::{CPUS, MODULE_LIMITS, candidate};
use crate::generate::RESERVE;
use crate::world::{Setting, World, moment, node, vm_id};

/// The error of a command, as a sentence.
type Done = Result<(), String>;

fn text(error: impl ToString) -> String {
    error.to_string()
}

pub(super) fn manage(world: &mut World<'_>, id: u32) -> Done {
    let tag = world.vm(id).guest.tag;
    tag.map_or(Ok(()), |tag| {
        world.qm_set(id, &[("tags", Some(tag.to_owned()))])
    })
}

/// Whether the node keeps its reserve and the memory `held` for starts after the release of a VM, if each guest touches all that it has.
pub(super) fn has_room_for_release(world: &World<'_>, id: u32, held: i64) -> bool {
    let Ok(guest) = OwnedConfig::read(&world.files, &node(), vm_id(id)) else {
        return true;
    };
    let memory = guest.owner.memory.max(guest.config.memory);
    let size = guest
        .owner
        .balloon
        .map_or(memory, |size| size.min(memory))
        .0 as i64;
    let (mut untouched, mut adds) = (0, 0);
    for vm in world.vms.iter().filter(|vm| vm.is_here()) {
        let Some(qemu) = &vm.qemu else { continue };
        let allocation = if vm.config.tags.is_empty() {
            0
        } else {
            qemu.actual
        };
        let claims = qemu
            .resident
            .max(allocation)
            .max(vm.config.memory_given().0 as i64);
        untouched += claims - qemu.resident;
        if vm.guest.id == id && size > guest.config.memory_given().0 as i64 {
            adds = (size - claims).max(0);
        }
    }
    adds == 0 || untouched + adds + held + RESERVE <= world.available()
}

/// Corrects the agent's values that no longer fit the next start of a VM.
pub(super) fn repair(world: &mut World<'_>, id: u32, doubts_modules: bool) -> Done {
    let guest = OwnedConfig::read(&world.files, &node(), vm_id(id)).map_err(text)?;
    let runs = world.vm(id).qemu.is_some();
    if !guest
        .next_start(&world.files, doubts_modules)
        .map_err(text)?
        .repairs
        .is_empty()
    {
        guest
            .repair(&world.files, runs, doubts_modules)
            .map_err(text)?;
        world.read_config(id);
    }
    Ok(())
}

/// An error is the condition for which the release waits.
pub(super) fn release(executor: &mut Executor, world: &mut World<'_>, id: u32) -> Done {
    let (vm, now) = (world.vm(id), moment(world.now));
    if let Some(mut facts) =
        VmFacts::find(&world.files, &node(), vm_id(id), &vm.text).map_err(text)?
    {
        facts.accept(&vm.text, now);
        let own = &facts.baseline.own;
        let (mut steps, _) = match &vm.qemu {
            Some(qemu) => {
                let need = Mib(qemu
                    .statistics
                    .ok_or("the guest does not report its need")?
                    .need as u64);
                let kept = Some(Mib(qemu.actual as u64)).filter(|has| own.balloon >= Some(*has));
                let floor = kept.or(Some(need + memory_margin(need)));
                let (mut steps, warnings) = steps(vm_id(id), &vm.config, own, floor);
                let has = Some(Mib(qemu.actual as u64));
                steps.extend(refill_steps(&vm.config, own, has, floor));
                (steps, warnings)
            }
            None => steps_of_stopped(vm_id(id), &vm.config, own),
        };
        let guest = OwnedConfig::read(&world.files, &node(), vm_id(id)).map_err(text)?;
        let not_owners = guest.own_pending(&world.files).map_err(text)?;
        let is_owners = |option: &&str| {
            vm.config.is_pending(option) && !not_owners.iter().any(|it| it == option)
        };
        steps.retain(|step| !step.options().iter().any(is_owners));
        for step in &steps {
            let settings: Vec<Setting<'_>> = match step {
                Step::Set(options) => options
                    .iter()
                    .map(|(name, value)| (name.as_str(), Some(value.clone())))
                    .collect(),
                Step::Delete(option) => vec![(option, None)],
            };
            executor.record_intent(world, id, &settings)?;
            // A value that Proxmox VE refuses causes only a warning.
            executor.run_qm(world, id, &settings).ok();
        }
    } else if let Some(qemu) = &vm.qemu {
        let guest = OwnedConfig::read(&world.files, &node(), vm_id(id)).map_err(text)?;
        let not_owners = guest.own_pending(&world.files).map_err(text)?;
        let is_free =
            !vm.config.is_pending("balloon") || not_owners.iter().any(|it| it == "balloon");
        let need = qemu
            .statistics
            .map(|it| Mib(it.need as u64))
            .filter(|_| is_free);
        let floor = need.map(|need| need + memory_margin(need));
        for step in refill_steps(
            &vm.config,
            &guest.owner,
            Some(Mib(qemu.actual as u64)),
            floor,
        ) {
            let options = step.qm_options().into_iter();
            let settings = Vec::from_iter(options.map(|(name, value)| (name, Some(value))));
            executor.record_intent(world, id, &settings)?;
            executor.run_qm(world, id, &settings).ok();
        }
    }
    world.qm_set(id, &[("tags", None)])?;
    repair(world, id, false).ok();
    update_notes(world, id, &Occasion::Release);
    if !is_only_record(&world.files, &node(), vm_id(id), now).map_err(text)? {
        VmFacts::remove(&world.files, vm_id(id)).map_err(text)?;
    }
    let guest = OwnedConfig::read(&world.files, &node(), vm_id(id)).map_err(text)?;
    guest.remove_spent_line(&world.files).ok();
    Ok(())
}

pub(super) fn prepare(
    executor: &mut Executor,
    world: &mut World<'_>,
    settings: &Settings,
    id: u32,
    deflates: bool,
) -> Done {
    repair(world, id, false)?;
    let guest = OwnedConfig::read(&world.files, &node(), vm_id(id)).map_err(text)?;
    let own = settings.after_opt_in(&candidate(world.vm(id)))?;
    let own = &own.for_guest(&guest.share_base(&world.files));
    let next = guest.config.next_of_owner(&guest.owner);
    let limits = Limits::widest(own, &next.owner_settings());
    let wish = TargetSize {
        cpu: limits.cpu_max,
        memory: limits.memory_max,
        host_cpus: CPUS,
    };
    let places = StartNodes {
        here: StartNode {
            cpus: Some(CPUS),
            limits: MODULE_LIMITS,
        },
        others: Vec::new(),
        memory: Some(Mib(world.day.memory as u64)),
    };
    let levers = Levers::wanted_by(own);
    let advice = match world.vm(id).qemu {
        Some(_) => advise_running(&guest.config, &guest.owner, &places, wish, levers),
        None => advise(&next, &places, wish, levers),
    };
    let next = advice.applied_to(&next);
    let deflates = deflates
        && next.deflate_on_oom != Some(true)
        && !matches!(advice.start, Start::Refused | Start::Unknown)
        && deflation::obstacle(&next).is_none();

    let staged = advice.settings();
    guest
        .record_intent(&world.files, &staged, deflates)
        .map_err(text)?;
    let set = staged
        .iter()
        .filter(|it| guest.set_by_agent(&it.option).is_none());
    let set = Vec::from_iter(set.map(|it| (it.option.as_str(), Some(it.value.clone()))));
    if !set.is_empty() {
        world.qm_set(id, &set)?;
        let names = Vec::from_iter(set.iter().map(|(name, _)| *name));
        adopt_requested_values(&world.files, &node(), vm_id(id), &names).map_err(text)?;
        executor.run_qm(world, id, &[])?;
    }
    let values = staged
        .iter()
        .map(|it| (it.option.as_str(), Some(it.value.as_str())));
    guest.set_baseline(&world.files, values).map_err(text)?;
    if deflates {
        let guest = OwnedConfig::read(&world.files, &node(), vm_id(id)).map_err(text)?;
        guest
            .add_deflation(&world.files, world.vm(id).qemu.is_some())
            .map_err(text)?;
    }
    world.read_config(id);
    let [had, has] = [&guest.config, &next].map(|it| it.hotplug.contains(&Hotplug::Memory));
    repair(world, id, has && !had)
}

pub(super) fn undo(world: &World<'_>, id: u32) -> Done {
    let guest = OwnedConfig::read(&world.files, &node(), vm_id(id)).map_err(text)?;
    guest
        .undo(&world.files, world.vm(id).qemu.is_some())
        .map(drop)
        .map_err(text)
}
