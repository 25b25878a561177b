//! Applies the limits of a guest to its options and readings: what `prepare` would set, and how far the guest can scale.

use std::collections::BTreeMap;

use crate::{Inputs, Inspection, PrepareOrder, Refusal, automatic, ceiling, reach};
use vm_autoscale_cluster::SharedFiles;
use vm_autoscale_model::{
    Actor, AdminLimits, ConfiguredOptions, CountsOn, CpuMethod, DimmsUndone, FailedPlug,
    GrowthRange, GuestKind, GuestReach, Hindrance, LimitValue, Limits, MemoryAccount, MemoryMethod,
    Method, Mib, Mode, Moment, NodeObstacle, PlugFault, Remedy, RequestedLimits, Resource,
    Selection, UserLimits, VmSettings,
};
use vm_autoscale_options::advice::resize::size_of;
use vm_autoscale_options::{Hotplug, Methods};
use vm_autoscale_preparation::{Change, ForClones, Preparation, Ranges};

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
    /// Make this change, which takes memory hotplug back.
    UndoDimms(Box<Change>, DimmsUndone),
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
    /// Whether the guest has a section in the configuration, or limits of its own.
    pub has_own_limits: bool,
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
        let Inputs { files, guest, settings, .. } = *inputs;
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
            GuestKind::Qemu => {
                guest.config.next_as_configured(&guest.configured).configured_options()
            }
        };
        let adviser = Adviser {
            inputs,
            preparation: &preparation,
            settings: &configured,
            is_root: order.is_root,
            base,
            deflates: order.deflate_on_oom || guest.config.next().deflate_on_oom == Some(true),
            next: ConfiguredOptions { before_prepare: base.before_prepare, ..next },
        };
        let advised = adviser.advise(&limits, order.only_needed, &Resource::ALL)?;
        let blocked = |why: &str| (Resource::Memory, Hindrance::Blocked { why: why.to_owned() });
        let mut hindrances: Vec<_> = advised.driver_obstacle.map(blocked).into_iter().collect();
        let automatic = adviser.automatic(limits.clone(), &mut hindrances)?;

        let own = &advised.own;
        let failed_plug =
            if own.uses(Method::VirtioMem, &adviser.next) { failed_plug(inputs)? } else { None };
        if guest.config.virtio_mem.is_some()
            && let Some(failed) = failed_plug
        {
            let why = failed.fault.to_string();
            let can_call = guest.config.has_guest_agent() && own.guest_agent.onlines_vcpus();
            let stays_offline = failed.fault == PlugFault::Offline && !can_call;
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
        let mut inherited = admins.relative.as_admin_limits();
        // The slots of a clone do not say how many of them it may use.
        if let Some(max) = admins.cpu.max {
            let range = inherited.cpu.get_or_insert(RequestedLimits { min: None, max: None });
            range.max.get_or_insert(LimitValue::Size(max));
        }
        let for_clones =
            (guest.config.template && inherited != AdminLimits::default()).then(|| ForClones {
                template: guest.vm,
                limits: if has_own_limits { inherited } else { AdminLimits::default() },
            });
        let facts = reach::Guest {
            found: &advised.found,
            own,
            configured: &guest.configured,
            next: adviser.next,
            has_own_limits,
            onlines_vcpus: guest.config.has_guest_agent() && own.guest_agent.onlines_vcpus(),
            shrinks_always: Resource::ALL.into_iter().filter(shrinks_always).collect(),
            automatic: hindrances,
            has_failed_plug: failed_plug.is_some_and(|it| it.fault != PlugFault::Untested),
            counts_on: counts_on(inputs, own, &adviser.next)?,
            is_ceiling_too_high: ceiling::is_too_high(inputs, &adviser.next)?,
        };
        Ok(Self {
            reach: facts.reach(),
            has_own_limits,
            growth: facts.growth(),
            advised,
            automatic,
            for_clones,
        })
    }

    /// The guest with the options that `prepare` would set for its limits.
    pub fn inspection(&self) -> &Inspection {
        &self.advised.found
    }

    /// The change that the agent has to make by itself.
    pub fn due(&self) -> Option<Due> {
        Some(match self.automatic.as_ref()? {
            Automatic::UndoDimms(..) => Due::Correction,
            Automatic::Prepare(_) => Due::Preparation,
        })
    }
}

/// The memory that the node would grant to a running guest with the settings `own` and the options `next`, if it may grow.
fn counts_on<F>(
    inputs: &Inputs<'_, F>,
    own: &VmSettings,
    next: &ConfiguredOptions,
) -> Result<Option<(Mib, NodeObstacle)>, Refusal> {
    if Limits::widest(own, next).memory_max <= next.most_memory() {
        return Ok(None);
    }
    let Ok(MemoryAccount { counts_on, .. }) = inputs.memory()? else {
        return Ok(None);
    };
    let mut most = counts_on.managed.get(&inputs.guest.vm).copied();
    if most.is_none()
        && let Some(need) = inputs.need_of_container()?
    {
        most = Some(CountsOn::figure(counts_on.beyond_occupied + need.into()).max(need));
    }
    Ok(most.map(|most| (most, counts_on.obstacle)))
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
    /// See [`PrepareOrder::is_root`].
    is_root: bool,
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
        let own = self.settings.with_limits(limits).for_guest(&self.base).into_owned();
        let config = guest.config.clone();
        let places = self.inputs.places()?;
        if config.kind() == GuestKind::Lxc {
            let found = Inspection::of_container(guest.vm, config, places);
            return Ok(Advised { own, found, ranges: Ranges::new(), driver_obstacle: None });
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
        let maximum = Limits::widest(&wanted, &self.next).memory_max;
        let mut places = places.clone();
        let mut driver_obstacle = None;
        let configured =
            ConfiguredOptions { before_prepare: self.base.before_prepare, ..guest.configured };
        places.virtio_mem.may_change_args = self.is_root;
        let has_dimms = config.next().hotplug.contains(&Hotplug::Memory);
        let next = readings.with_known_system(&config).next_as_configured(&configured);
        let plugs = Methods::wanted_by(&wanted, &configured).choose_virtio_mem(&next);
        let needs_ceiling = wanted.uses(Method::Balloon, &self.next)
            && !plugs
            && maximum > self.next.memory
            && !config.is_windows();
        if needs_ceiling {
            places.ceiling = ceiling::limit(self.inputs, &self.next, maximum, self.deflates)?;
            driver_obstacle =
                if !has_dimms { ceiling::driver_obstacle(self.inputs)? } else { None };
        }
        if driver_obstacle.is_some() {
            wanted.memory.method = MemoryMethod::Off;
        }
        let mut found =
            Inspection::of_vm(readings, guest.vm, config, &wanted, &configured, &places);
        if let Some(why) = driver_obstacle {
            found.advice.refuse(Resource::Memory, "more memory", why.to_owned());
        }
        let ranges = automatic::ranges(&wanted, &self.next, &found.advice, plugs);
        Ok(Advised { own, found, ranges, driver_obstacle })
    }

    /// Whether the VM cannot scale `resource` yet, and no limit asks for that.
    fn is_spare(&self, own: &VmSettings, resource: Resource) -> bool {
        let config = self.inputs.guest.config.next();
        let can_scale = match resource {
            Resource::Cpu => {
                config.has_vcpu_hotplug()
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
        let Inputs { guest, settings, .. } = *self.inputs;
        let is_managed =
            matches!(settings.selection(&self.inputs.candidate()?), Selection::Managed(_));
        let mode = self.settings.scheduled_at(guest.at, &settings.zone).settings.mode;
        if guest.config.kind() == GuestKind::Lxc {
            return Ok(None);
        }
        if self.preparation.is_withheld() {
            hindrances.extend(Resource::ALL.map(|resource| (resource, Hindrance::PreparationDue)));
            return Ok(None);
        }
        if !is_managed {
            return Ok(None);
        }
        // Other users need the privileges of `prepare` to change these options.
        limits.cpu.take_if(|limit| limit.by != Actor::Root);
        limits.memory.take_if(|limit| limit.by != Actor::Root);
        let exclusion = self.inputs.exclusion()?;
        if let Some(undo) = self.undo_unused_dimms()? {
            return Ok(Some(undo));
        }
        let has_failed_dimms = self.preparation.has_failed_dimms()
            && self.settings.memory.method == MemoryMethod::Dimm;
        if has_failed_dimms {
            let why = format!(
                "Windows has not used its DIMMs, so the agent has taken memory hotplug back; to try again, {}",
                Remedy::Repair.step(GuestKind::Qemu, guest.vm)
            );
            hindrances.push((Resource::Memory, Hindrance::Blocked { why }));
        }
        if mode != Mode::Auto || !self.settings.prepare {
            return Ok(None);
        }
        // Each clone would get our args, also one that is never managed.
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
        let mut advised = self.advise(&limits, true, &due.keys().copied().collect::<Vec<_>>())?;
        for (resource, range) in &mut advised.ranges {
            range.repeated = due.get(resource).cloned().unwrap_or_default();
        }
        Ok(Some(Automatic::Prepare(Box::new(advised))))
    }

    /// The resources that `prepare: true` has to prepare: those with new limits or a lost range.
    /// Each has its new [`repeated`](vm_autoscale_preparation::PreparedRange::repeated). Adds those that lack options to `hindrances`.
    fn due(
        &self,
        limits: &UserLimits,
        exclusion: Option<String>,
        hindrances: &mut Vec<(Resource, Hindrance)>,
    ) -> Result<BTreeMap<Resource, Vec<Moment>>, Refusal> {
        let recorded = self.preparation.ranges();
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
        let due = automatic::due(&all.ranges, &recorded, self.settings);
        let mut due: BTreeMap<_, _> =
            due.into_iter().map(|resource| (resource, Vec::new())).collect();
        for resource in advice.resources.iter().copied() {
            if let Some(done) = recorded.get(&resource)
                && !self.preparation.is_declined(resource)
                && let Some(repeated) = automatic::repeat(done, self.inputs.guest.at)
            {
                due.entry(resource).or_insert(repeated);
            }
            // A larger node can allow more than the preparation has set.
            let size = size_of(&self.next, resource).map(|size| size.value());
            let is_intact = reach::top(advice.growth_at_next_start, resource) > size;
            if due.contains_key(&resource) {
                hindrances.push((resource, Hindrance::PreparationDue));
            } else if !is_intact {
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
        let offline = self.inputs.vm()?.offline.filter(|offline| *offline > Mib::ZERO);
        let has = offline.map(|offline| guest.config.memory.saturating_sub(offline));
        Ok(has.filter(|has| *has < guest.configured.memory).and_then(|has| {
            let change = Box::new(self.preparation.undo_dimms()?);
            Some(Automatic::UndoDimms(change, DimmsUndone { has }))
        }))
    }
}
