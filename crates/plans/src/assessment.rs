//! Applies the limits of a guest to its options and readings: what `prepare` would set, and how far the guest can scale.

use vm_autoscale_cluster::SharedFiles;
use vm_autoscale_model::{
    Actor, ConfiguredOptions, CpuMethod, Gap, GrowthRange, GuestAgentUse, GuestKind, GuestReach,
    Limits, MemoryMethod, Method, Mode, Resource, Selection, UserLimits, VmSettings,
};
use vm_autoscale_observe::Inspection;
use vm_autoscale_pve::Hotplug;
use vm_autoscale_pve::advice::resize::size_of;
use vm_autoscale_pve::guest_agent::has_guest_agent;

use crate::automatic::{self, Ranges};
use crate::{Inputs, PrepareOrder, Refusal, ceiling, reach};

/// The advice for one set of limits.
#[derive(Debug, Clone)]
pub(super) struct Advised {
    /// The settings, with sizes in place of percentages.
    pub(super) own: VmSettings,
    pub(super) found: Inspection,
    /// The record for following the advice.
    pub(super) ranges: Ranges,
}

/// How far a guest can scale, and what would let it scale further.
#[derive(Debug, Clone)]
pub struct Assessment {
    /// The requested and the reachable sizes.
    pub reach: GuestReach,
    pub(super) growth: GrowthRange,
    /// The advice for all limits of the guest.
    pub(super) advised: Advised,
    /// The advice that `prepare: true` has yet to follow.
    pub(super) automatic: Option<Advised>,
}

impl Assessment {
    /// Assesses the guest with the settings that it has, or would have if it were managed.
    ///
    /// # Errors
    /// The settings, the limits or a reading of the guest are missing or faulty.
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
        let base = guest.percentage_base(files);
        let configured = settings.after_opt_in(&inputs.candidate()?)?;
        let next = match guest.config.kind() {
            GuestKind::Lxc => guest.configured,
            GuestKind::Qemu => guest
                .config
                .next_as_configured(&guest.configured)
                .configured_options(),
        };
        let adviser = Adviser {
            inputs,
            settings: configured,
            base,
            deflates: order.deflate_on_oom || guest.config.next().deflate_on_oom == Some(true),
            next: ConfiguredOptions {
                before_prepare: base.before_prepare,
                ..next
            },
        };
        let advised = adviser.advise(&limits, order.only_needed, &Resource::ALL)?;
        let mut gaps = Vec::new();
        let automatic = adviser.automatic(limits.clone(), &mut gaps)?;

        let own = &advised.own;
        let admins = configured.with_admin_limits(limits.admin);
        let shrinks_always =
            |resource: &Resource| admins.shrinks_always(*resource, &adviser.next, &settings.ledger);
        let facts = reach::Guest {
            found: &advised.found,
            own,
            configured: &guest.configured,
            next: adviser.next,
            has_own_limits: settings.vms.contains_key(&guest.vm) || !limits.is_empty(),
            onlines_vcpus: has_guest_agent(&guest.config)
                && own.guest_agent.onlines_vcpus()
                && (own.guest_agent == GuestAgentUse::Online || guest.is_prepared_to_online(files)),
            shrinks_always: Resource::ALL.into_iter().filter(shrinks_always).collect(),
            automatic: gaps,
            is_ceiling_too_high: ceiling::is_too_high(inputs, &adviser.next)?,
        };
        Ok(Self {
            reach: facts.reach(),
            growth: facts.growth(),
            advised,
            automatic,
        })
    }

    /// Whether the agent has to prepare the VM because of `prepare: true`.
    pub fn is_preparation_due(&self) -> bool {
        self.automatic.is_some()
    }
}

struct Adviser<'a, F> {
    inputs: &'a Inputs<'a, F>,
    /// The settings from the configuration.
    settings: &'a VmSettings,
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
        let config = guest.config.clone();
        let places = self.inputs.places()?;
        if config.kind() == GuestKind::Lxc {
            let found = Inspection::of_container(guest.vm, config, places);
            return Ok(Advised {
                own,
                found,
                ranges: Ranges::new(),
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
        let maximum = Limits::widest(&wanted, &self.next).memory_max;
        let raises_ceiling = wanted.uses(Method::Balloon, &self.next)
            && maximum > self.next.memory
            && !config.is_windows();
        let mut places = places.clone();
        if raises_ceiling {
            places.ceiling = ceiling::limit(self.inputs, &self.next, maximum, self.deflates)?;
        }
        let found = readings.inspection(guest.vm, config, &wanted, &guest.configured, &places);
        let ranges = automatic::ranges(&wanted, &self.next, &found.advice);
        Ok(Advised { own, found, ranges })
    }

    /// Whether the VM cannot scale `resource` yet, and no limit asks for that.
    fn is_spare(&self, own: &VmSettings, resource: Resource) -> bool {
        let config = self.inputs.guest.config.next();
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

    /// The advice that `prepare: true` has yet to follow. Adds the resources that lack options to `gaps`.
    fn automatic(
        &self,
        mut limits: UserLimits,
        gaps: &mut Vec<(Resource, Gap)>,
    ) -> Result<Option<Advised>, Refusal> {
        let Inputs {
            files,
            guest,
            settings,
            ..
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
        if !self.settings.prepare
            || !is_managed
            || mode != Mode::Auto
            || guest.config.kind() == GuestKind::Lxc
        {
            return Ok(None);
        }
        // Other users need the privileges of `prepare` to change these options.
        limits.cpu.take_if(|limit| limit.by != Actor::Root);
        limits.memory.take_if(|limit| limit.by != Actor::Root);
        let all = self.advise(&limits, true, &Resource::ALL)?;
        let due = automatic::due(&all.ranges, &guest.prepared_ranges(files)?);
        let advice = &all.found.advice;
        for resource in advice.resources.iter().copied() {
            // A larger node can allow more than the preparation has set.
            let size = size_of(&self.next, resource).map(|size| size.value());
            let is_intact = reach::top(advice.growth_at_next_start, resource) > size;
            if due.contains(&resource) {
                gaps.push((resource, Gap::PreparationDue));
            } else if !is_intact {
                gaps.push((resource, Gap::PreparationReverted));
            }
        }
        (!due.is_empty())
            .then(|| self.advise(&limits, true, &due))
            .transpose()
    }
}
