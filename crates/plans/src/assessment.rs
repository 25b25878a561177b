//! Applies the limits of a guest to its options and readings: what `prepare` would set, and how far the guest can scale.

use std::collections::BTreeMap;

use vm_autoscale_cluster::{SharedFiles, virtio_mem_support};
use vm_autoscale_model::{
    Actor, AdminLimits, Amount, ConfiguredOptions, Correction, CpuMethod, FailedPlug, GrowthRange,
    GuestKind, GuestReach, Hindrance, LastBoot, Limits, MemoryMethod, Method, Mib, Mode, Moment,
    PlugFault, Resource, Selection, UserLimits, VmSettings,
};
use vm_autoscale_observe::{Inspection, VmReadings};
use vm_autoscale_preparation::{Change, ForClones, Preparation, Ranges, SizeEdit};
use vm_autoscale_pve::advice::resize::size_of;
use vm_autoscale_pve::guest_agent::has_guest_agent;
use vm_autoscale_pve::{Advice, Hotplug, Methods, VmConfig};

use crate::{Inputs, PrepareOrder, Refusal, automatic, ceiling, reach, writing};

/// The advice for one set of limits.
#[derive(Debug, Clone)]
pub(super) struct Advised {
    /// The settings, with sizes in place of percentages.
    pub(super) own: VmSettings,
    pub(super) found: Inspection,
    /// The record for following the advice.
    pub(super) ranges: Ranges,
    /// See [`ceiling::driver_obstacle`].
    driver_obstacle: Option<&'static str>,
}

/// What the agent has to do by itself.
#[derive(Debug, Clone)]
pub(super) enum Automatic {
    /// Make this change, without which the guest is worse off than a plain VM. The journal gets the correction.
    Correct(Box<Change>, Option<Correction>),
    /// Follow this advice.
    Prepare(Box<Advised>),
}

/// The kind of change that the agent has to make in the options of a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Due {
    /// A value of this program no longer fits the next start. That depends on no limit, so an [`Assessment`] does not find it.
    Repair,
    /// The guest is worse off than without a preparation until the change is made.
    Correction,
    /// The guest gains a range.
    Preparation,
}

/// How far a guest can scale, and what would let it scale further.
#[derive(Debug, Clone)]
pub struct Assessment {
    /// The requested and the reachable sizes.
    pub reach: GuestReach,
    pub(super) growth: GrowthRange,
    /// The advice for all limits of the guest.
    pub(super) advised: Advised,
    pub(super) automatic: Option<Automatic>,
    pub(super) for_clones: Option<ForClones>,
}

impl Assessment {
    /// Assesses the guest with the settings that it has, or would have if it were managed.
    pub fn new(
        inputs: &Inputs<'_, impl SharedFiles>,
        order: PrepareOrder,
    ) -> Result<Self, Refusal> {
        let Inputs {
            files,
            guest,
            settings,
            ..
        } = *inputs;
        let mut limits = guest.limits(files)?;
        limits.admin.update(order.limits);
        let preparation = guest.preparation(files)?;
        let base = preparation.percentage_base();
        let mut configured = settings.after_opt_in(&inputs.candidate()?)?;
        if limits.prepare {
            configured.to_mut().prepare = true;
        }
        let next = match guest.config.kind() {
            GuestKind::Lxc => guest.configured,
            GuestKind::Qemu => guest
                .config
                .next_as_configured(&guest.configured)
                .configured_options(),
        };
        let adviser = Adviser {
            inputs,
            preparation: &preparation,
            settings: &configured,
            config: &guest.config,
            configured: &guest.configured,
            is_for_next_start: false,
            is_root: order.is_root,
            has_ceiling: preparation.has_memory_ceiling(),
            base,
            deflates: order.deflate_on_oom || guest.config.next().deflate_on_oom == Some(true),
            next: ConfiguredOptions {
                before_prepare: base.before_prepare,
                ..next
            },
        };
        let advised = adviser.advise(&limits, order.only_needed, &Resource::ALL)?;
        let blocked = |why: &str| {
            (
                Resource::Memory,
                Hindrance::Blocked {
                    why: why.to_owned(),
                },
            )
        };
        let mut hindrances = Vec::from_iter(advised.driver_obstacle.map(blocked));
        let automatic = adviser.automatic(limits.clone(), &mut hindrances)?;

        let own = &advised.own;
        let failed_plug =
            failed_plug(inputs)?.filter(|_| own.uses(Method::VirtioMem, &adviser.next));
        if let Some(failed) = failed_plug.filter(|_| guest.config.virtio_mem.is_some()) {
            let why = failed.fault.to_string();
            let can_visit = has_guest_agent(&guest.config) && own.guest_agent.onlines_vcpus();
            let stays_offline = failed.fault == PlugFault::Offline && !can_visit;
            hindrances.push((
                Resource::Memory,
                if failed.is_lasting || stays_offline {
                    Hindrance::UnusedVirtioMem { why }
                } else {
                    Hindrance::Unknown { why }
                },
            ));
        }
        let admins = configured.with_admin_limits(limits.admin);
        let shrinks_always =
            |resource: &Resource| admins.shrinks_always(*resource, &adviser.next, &settings.ledger);
        let has_own_limits = settings.vms.contains_key(&guest.vm) || limits.has_values();
        let for_clones =
            (guest.config.template && !admins.relative.is_empty()).then(|| ForClones {
                template: guest.vm,
                limits: if has_own_limits {
                    admins.relative.as_admin_limits()
                } else {
                    AdminLimits::default()
                },
            });
        let facts = reach::Guest {
            found: &advised.found,
            own,
            configured: &guest.configured,
            next: adviser.next,
            has_own_limits,
            onlines_vcpus: has_guest_agent(&guest.config) && own.guest_agent.onlines_vcpus(),
            shrinks_always: Resource::ALL.into_iter().filter(shrinks_always).collect(),
            automatic: hindrances,
            has_failed_plug: failed_plug.is_some_and(|it| it.fault != PlugFault::Untested),
            short_range: short_range(inputs, own, &adviser.next)?,
            is_ceiling_too_high: ceiling::is_too_high(inputs, &adviser.next)?,
        };
        Ok(Self {
            reach: facts.reach(),
            growth: facts.growth(),
            advised,
            automatic,
            for_clones,
        })
    }

    /// The change that the agent has to make by itself.
    pub fn due(&self) -> Option<Due> {
        Some(match self.automatic.as_ref()? {
            Automatic::Correct(..) => Due::Correction,
            Automatic::Prepare(_) => Due::Preparation,
        })
    }

    /// Whether a preparation gives the VM a memory ceiling, which depends on those of the other VMs.
    pub fn sets_ceiling(&self) -> bool {
        let memory = self.advised.ranges.get(&Resource::Memory);
        memory.is_some_and(|range| range.method == Method::Balloon)
    }
}

/// The hindrance of a guest with the settings `own` and the options `next`, if the node cannot back its maximum.
fn short_range<F>(
    inputs: &Inputs<'_, F>,
    own: &VmSettings,
    next: &ConfiguredOptions,
) -> Result<Option<Hindrance>, Refusal> {
    let max = Limits::widest(own, next).memory_max;
    if max <= next.most_memory() {
        return Ok(None);
    }
    let account = inputs.memory()?.as_ref().ok();
    Ok(account.and_then(|account| {
        let most = next.unprepared().most_memory() + *account.short_ranges.get(&inputs.guest.vm)?;
        (most < max).then_some(Hindrance::NodeLacksMemory {
            most: most.as_f64(),
            has_vms_without_range: account.has_vms_without_range,
        })
    }))
}

/// The reason why the running guest does not use its virtio-mem device, as far as the agent has seen.
fn failed_plug<F>(inputs: &Inputs<'_, F>) -> Result<Option<FailedPlug>, Refusal> {
    if inputs.guest.config.virtio_mem.is_none() {
        return Ok(None);
    }
    let account = inputs.memory()?.as_ref().ok();
    Ok(account.and_then(|account| account.failed_plugs.get(&inputs.guest.vm).copied()))
}

struct Adviser<'a, F> {
    inputs: &'a Inputs<'a, F>,
    preparation: &'a Preparation<'a>,
    /// The settings from the configuration.
    settings: &'a VmSettings,
    /// The configuration for which advice is wanted, and its configured options.
    config: &'a VmConfig,
    configured: &'a ConfiguredOptions,
    /// Whether the VM has that configuration only at its next start, so that the running guest does not restrict the advice.
    is_for_next_start: bool,
    /// See [`PrepareOrder::is_root`].
    is_root: bool,
    /// Whether a preparation has given the VM a memory ceiling, which `memory.method: auto` keeps.
    has_ceiling: bool,
    /// The options to which percentages refer.
    base: ConfiguredOptions,
    /// The configured options at the next start.
    next: ConfiguredOptions,
    /// Whether the VM has `deflate-on-oom` then, or is to get it.
    deflates: bool,
}

impl<F: SharedFiles> Adviser<'_, F> {
    /// The advice for these `resources` with `limits`.
    fn advise(
        &self,
        limits: &UserLimits,
        only_needed: bool,
        resources: &[Resource],
    ) -> Result<Advised, Refusal> {
        let guest = self.inputs.guest;
        let own = self
            .settings
            .with_limits(limits)
            .for_guest(&self.base)
            .into_owned();
        let config = self.config.clone();
        let places = self.inputs.places()?;
        if config.kind() == GuestKind::Lxc {
            let found = Inspection::of_container(guest.vm, config, places);
            return Ok(Advised {
                own,
                found,
                ranges: Ranges::new(),
                driver_obstacle: None,
            });
        }
        let is_left_out = |resource| {
            !resources.contains(&resource) || only_needed && self.is_spare(&own, resource)
        };
        let mut wanted = own.clone();
        if is_left_out(Resource::Cpu) {
            wanted.cpu.method = CpuMethod::Off;
        }
        if is_left_out(Resource::Memory) {
            wanted.memory.method = MemoryMethod::Off;
        }
        let readings = self.inputs.vm()?;
        let stopped = self.is_for_next_start.then(|| VmReadings {
            answers: None,
            ..readings.clone()
        });
        let maximum = Limits::widest(&wanted, &self.next).memory_max;
        let (mut places, mut driver_obstacle) = (places.clone(), None);
        if maximum > self.next.memory || wanted.memory.method == MemoryMethod::VirtioMem {
            let bits = places.here.limits.address_bits;
            places.virtio_mem = virtio_mem_support(self.inputs.files, &guest.node, bits)
                .map_err(|why| why.to_string())?;
        }
        let configured = ConfiguredOptions {
            before_prepare: self.base.before_prepare,
            ..*self.configured
        };
        places.virtio_mem.may_change_args = self.is_root;
        let has_dimms = config.next().hotplug.contains(&Hotplug::Memory);
        if wanted.memory.method == MemoryMethod::Auto && self.has_ceiling && !has_dimms {
            wanted.memory.method = MemoryMethod::Balloon;
        }
        let next = readings
            .with_known_system(&config)
            .next_as_configured(&configured);
        let plugs = Methods::wanted_by(&wanted, &configured).choose_virtio_mem(&next);
        let raises_ceiling = wanted.uses(Method::Balloon, &self.next)
            && !plugs
            && maximum > self.next.memory
            && !config.is_windows();
        if raises_ceiling {
            places.ceiling = ceiling::limit(self.inputs, &self.next, maximum, self.deflates)?;
            driver_obstacle = ceiling::driver_obstacle(self.inputs)?.filter(|_| !has_dimms);
        }
        if driver_obstacle.is_some() {
            wanted.memory.method = MemoryMethod::Off;
        }
        let mut found = (stopped.as_ref().unwrap_or(readings)).inspection(
            guest.vm,
            config,
            &wanted,
            &configured,
            &places,
        );
        if let Some(why) = driver_obstacle {
            found
                .advice
                .refuse(Resource::Memory, "more memory", why.to_owned());
        }
        let lowered = if found.advice.is_ceiling_lowered {
            ceiling::unmeasured_boots(self.inputs)?
        } else {
            None
        };
        let ranges = automatic::ranges(&wanted, &self.next, &found.advice, plugs, lowered);
        Ok(Advised {
            own,
            found,
            ranges,
            driver_obstacle,
        })
    }

    /// Whether the VM cannot scale `resource` yet, and no limit asks for that.
    fn is_spare(&self, own: &VmSettings, resource: Resource) -> bool {
        let config = self.config.next();
        let can_scale = match resource {
            Resource::Cpu => {
                config.hotplug.contains(&Hotplug::Cpu)
                    || Some(Limits::widest(own, &self.next).cpu_max) > self.next.cpu_size()
            }
            Resource::Memory => config.has_balloon(),
        };
        !can_scale
            && !own.demands_method(resource, &self.next)
            && !own.shrinks_always(resource, &self.next, &self.inputs.settings.ledger)
    }

    /// The next change that the agent has to make by itself. Adds the resources that lack options to `hindrances`.
    fn automatic(
        &self,
        mut limits: UserLimits,
        hindrances: &mut Vec<(Resource, Hindrance)>,
    ) -> Result<Option<Automatic>, Refusal> {
        let Inputs {
            guest, settings, ..
        } = *self.inputs;
        let is_managed = matches!(
            settings.selection(&self.inputs.candidate()?),
            Selection::Managed(_)
        );
        let mode = self
            .settings
            .scheduled_at(guest.at, &settings.zone)
            .settings
            .mode;
        if guest.config.kind() == GuestKind::Lxc {
            return Ok(None);
        }
        if self.preparation.is_withheld() {
            hindrances.extend(Resource::ALL.map(|resource| (resource, Hindrance::PreparationDue)));
            return Ok(None);
        }
        if !is_managed {
            return Ok(self.give_edited_cores());
        }
        // Other users need the privileges of `prepare` to change these options.
        limits.cpu.take_if(|limit| limit.by != Actor::Root);
        limits.memory.take_if(|limit| limit.by != Actor::Root);
        let exclusion = self.inputs.exclusion()?;
        if mode == Mode::Auto
            && exclusion.is_none()
            && let Some((resource, follow)) = self.follow_edit(&limits)?
        {
            hindrances.push((resource, Hindrance::PreparationDue));
            return Ok(Some(follow));
        }
        if let Some(edit) = self.preparation.size_edit(Resource::Memory)
            && self.squeezes(&edit)?
        {
            let (change, correction) = (
                self.preparation.defer(&edit),
                Correction::Deferred { to: edit.to },
            );
            return Ok(Some(Automatic::Correct(Box::new(change), Some(correction))));
        }
        if let Some(undo) = self.undo_unused_dimms()? {
            return Ok(Some(undo));
        }
        let has_failed_dimms = self.preparation.has_failed_dimms()
            && self.settings.memory.method == MemoryMethod::Dimm;
        if has_failed_dimms {
            let why = format!(
                "Windows has not used its DIMMs, so the agent has taken memory hotplug back; `vm-autoscale prepare {} --yes` tries again",
                guest.vm
            );
            hindrances.push((Resource::Memory, Hindrance::Blocked { why }));
        }
        if mode != Mode::Auto {
            return Ok(None);
        }
        if self.preparation.has_memory_ceiling()
            && ceiling::last_boot(self.inputs)? == LastBoot::NoDriver
        {
            let config = &guest.config;
            let has_ceiling = self.inputs.vm()?.runs() && config.memory_given() < config.memory;
            let correction = Correction::CeilingUndone {
                until_power_cycle: has_ceiling.then_some(config.memory),
            };
            let change = self.preparation.undo_ceiling(guest.vm);
            return Ok(Some(Automatic::Correct(Box::new(change), Some(correction))));
        }
        // A script that sets the size of a clone expects plain options.
        let is_unnamed_template = guest.config.template && !settings.vms.contains_key(&guest.vm);
        let exclusion = exclusion.or_else(|| {
            is_unnamed_template.then(|| {
                let vm = guest.vm;
                format!("it is a template, which is prepared only if you name it: `vm-autoscale prepare {vm} --yes`")
            })
        });
        let mut due = self.due(&limits, exclusion, hindrances)?;
        if has_failed_dimms {
            due.remove(&Resource::Memory);
        }
        if due.is_empty() {
            return Ok(None);
        }
        let mut advised = self.advise(&limits, true, &Vec::from_iter(due.keys().copied()))?;
        for (resource, range) in &mut advised.ranges {
            range.repeated = due.get(resource).cloned().unwrap_or_default();
        }
        Ok(Some(Automatic::Prepare(Box::new(advised))))
    }

    /// The resources that the agent has to prepare: with `prepare: true` those with new limits or a lost range, and always a lowered
    /// ceiling that may fit now. Each has its new [`repeated`](vm_autoscale_preparation::PreparedRange::repeated). Adds those that lack options to `hindrances`.
    fn due(
        &self,
        limits: &UserLimits,
        exclusion: Option<String>,
        hindrances: &mut Vec<(Resource, Hindrance)>,
    ) -> Result<BTreeMap<Resource, Vec<Moment>>, Refusal> {
        let recorded = self.preparation.ranges();
        let lowered = |resource| recorded.get(&resource)?.lowered.as_ref();
        let has_new_boot = lowered(Resource::Memory)
            .map_or(Ok(false), |boots| ceiling::has_new_boot(self.inputs, boots))?;
        if !self.settings.prepare && !has_new_boot {
            return Ok(BTreeMap::new());
        }
        let all = self.advise(limits, true, &Resource::ALL)?;
        let advice = &all.found.advice;
        if let Some(why) = exclusion {
            hindrances.extend(
                advice
                    .resources
                    .iter()
                    .map(|resource| (*resource, Hindrance::Blocked { why: why.clone() })),
            );
            return Ok(BTreeMap::new());
        }
        let mut due = if self.settings.prepare {
            automatic::due(&all.ranges, &recorded, self.settings)
        } else {
            Vec::new()
        };
        let memory = all
            .ranges
            .get(&Resource::Memory)
            .zip(recorded.get(&Resource::Memory));
        if has_new_boot
            && memory.is_some_and(|(wanted, done)| {
                automatic::has_same_limits(wanted, done, self.settings)
            })
        {
            due.push(Resource::Memory);
        }
        let mut due = BTreeMap::from_iter(due.into_iter().map(|resource| (resource, Vec::new())));
        for resource in advice.resources.iter().copied() {
            let may_restore = self.settings.prepare && !self.preparation.is_declined(resource);
            if let Some(done) = recorded.get(&resource).filter(|_| may_restore)
                && let Some(repeated) = automatic::repeat(done, self.inputs.guest.at)
            {
                due.entry(resource).or_insert(repeated);
            }
            // A larger node can allow more than the preparation has set.
            let size = size_of(&self.next, resource).map(|size| size.value());
            let is_intact = reach::top(advice.growth_at_next_start, resource) > size
                || lowered(resource).is_some();
            if due.contains_key(&resource) {
                hindrances.push((resource, Hindrance::PreparationDue));
            } else if self.settings.prepare && !is_intact {
                hindrances.push((resource, Hindrance::PreparationReverted));
            }
        }
        Ok(due)
    }

    /// The undo of our memory hotplug, if that leaves Windows less than its configured memory. Linux can bring its DIMMs online later.
    fn undo_unused_dimms(&self) -> Result<Option<Automatic>, Refusal> {
        let guest = self.inputs.guest;
        if !guest.config.is_windows() {
            return Ok(None);
        }
        let offline = self
            .inputs
            .vm()?
            .offline
            .filter(|offline| *offline > Mib::ZERO);
        let has = offline.map(|offline| guest.config.memory.saturating_sub(offline));
        Ok(has
            .filter(|has| *has < guest.configured.memory)
            .and_then(|has| {
                let change = Box::new(self.preparation.undo_dimms()?);
                Some(Automatic::Correct(
                    change,
                    Some(Correction::DimmsUndone { has }),
                ))
            }))
    }

    /// Whether `edit` has lowered the balloon of a running guest that may need more.
    fn squeezes(&self, edit: &SizeEdit) -> Result<bool, Refusal> {
        match edit.lowered_to {
            Some(size) => Ok(self.inputs.vm()?.runs() && !writing::need_fits(self.inputs, size)?),
            None => Ok(false),
        }
    }

    /// The change that gives an unmanaged VM its edited `cores`, if our `vcpus` would keep it from them.
    fn give_edited_cores(&self) -> Option<Automatic> {
        let edit = self
            .preparation
            .size_edit(Resource::Cpu)
            .filter(|edit| edit.is_held_back)?;
        let change = self.preparation.follow(&edit, &Advice::default(), true);
        let (from, to) = (edit.from, edit.to);
        Some(Automatic::Correct(
            Box::new(change),
            Some(Correction::Resized { from, to }),
        ))
    }

    /// The first resource whose size an admin has edited, with the change that prepares the VM as if it had had that size before.
    fn follow_edit(&self, limits: &UserLimits) -> Result<Option<(Resource, Automatic)>, Refusal> {
        let own = self.settings.with_limits(limits);
        for resource in Resource::ALL {
            let is_followed = |edit: &SizeEdit| {
                self.settings.prepare || resource == Resource::Cpu && edit.is_held_back
            };
            let Some(edit) = self.preparation.size_edit(resource).filter(is_followed) else {
                continue;
            };
            let maximum = own.maximum(resource, &edit.before).map(Amount::value);
            if edit.ceiling.is_some() && edit.ceiling == maximum {
                let change = Box::new(self.preparation.accept_ceiling(&edit));
                return Ok(Some((resource, Automatic::Correct(change, None))));
            }
            // The first preparation has settled that the guest is Linux.
            let config = edit.config.as_linux();
            let options = config.configured_options();
            let plain = Adviser {
                config: &config,
                configured: &options,
                is_for_next_start: true,
                has_ceiling: edit.had_ceiling,
                base: options,
                next: options,
                ..*self
            };
            let advised = plain.advise(limits, true, &[resource])?;
            let fits = !self.squeezes(&edit)?;
            let change = self.preparation.follow(&edit, &advised.found.advice, fits);
            let change = Box::new(change.for_ranges(advised.ranges));
            let (from, to) = (edit.from, edit.to);
            let correction = Correction::Resized { from, to };
            return Ok(Some((
                resource,
                Automatic::Correct(change, Some(correction)),
            )));
        }
        Ok(None)
    }
}
