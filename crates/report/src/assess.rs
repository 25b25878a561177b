//! The verdict about a whole guest, the memory that it could free, and the commands for it.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use super::judge::{Observed, Sizes};
use super::node::NodeFacts;
use super::past::Past;
use super::resize::Resize;
use vm_autoscale_model::report::{
    GuestNeed, NextCommand, PressureEvent, PressureKind, ResourceNeed, Rightsized, SizeVerdict,
};
use vm_autoscale_model::{
    CONFIG_FILE, Candidate, ConfiguredOptions, Cores, GuestKind, Mib, Moment, NodeName, Power,
    Remedy, Resource, Settings, VmId, VmSettings, range_section,
};
use vm_autoscale_observe::GuestReading;
use vm_autoscale_options::VmConfig;

/// The options whose pending values change the size of a guest, or its methods.
const SIZE_OPTIONS: [&str; 8] =
    ["balloon", "cores", "cpulimit", "hotplug", "memory", "numa", "sockets", "vcpus"];

/// The largest age of the last quarter of an hour with samples, while a guest reports its memory.
const RECENT_SAMPLE: Duration = Duration::from_secs(1800);

/// Assesses the guests of one node.
#[derive(Debug)]
pub(crate) struct Assessor {
    pub(crate) at: Moment,
    pub(crate) node: NodeName,
    pub(crate) facts: NodeFacts,
    pub(crate) settings: Arc<Settings>,
}

/// What the assessments of a guest's two resources share.
struct Subject<'a> {
    reading: &'a GuestReading,
    managed: bool,
    resize: &'a Resize<'a>,
    settings: &'a Result<Cow<'a, VmSettings>, String>,
    configured: ConfiguredOptions,
    rightsized: Option<Rightsized>,
    /// The baseline, if the agent has changed the guest.
    own: Option<&'a ConfiguredOptions>,
}

impl Assessor {
    pub(crate) fn assess(
        &self,
        reading: &GuestReading,
        managed: bool,
        [cpu, memory]: [Past; 2],
    ) -> GuestNeed {
        let config = reading.guest.config.clone().unwrap_or_default();
        let resize = Resize { id: reading.guest.id, config: &config, node: &self.facts };
        let own = self.facts.baselines.get(&reading.guest.id);
        let rightsized = self.facts.rightsized.get(&reading.guest.id).copied();
        let configured = own.copied().unwrap_or_else(|| config.configured_options());
        let candidate = self.facts.datacenter.candidate(reading.guest.id, &config);
        let settings = self.settings_of(&candidate, &config);
        let subject = Subject {
            reading,
            managed,
            resize: &resize,
            settings: &settings,
            configured,
            rightsized,
            own,
        };
        let mut cpu = self.assess_cpu(&subject, cpu);
        let mut memory = self.assess_memory(&subject, memory);
        memory.may_be_cache = reading.may_be_cache;
        if let Ok(settings) = &settings {
            advise_memory_for_vcpus(&mut cpu, &mut memory, &resize, settings, &configured);
        }
        if reading.power != Power::Stopped {
            memory.missing.extend(reading.memory_need.clone().err());
        }

        let excluded = self.settings.exclusion(&candidate).is_some();
        if excluded {
            cpu = without_advice(cpu);
            memory = without_advice(memory);
        }
        let occupied = if config.is_pinned() { Some(config.memory) } else { reading.occupied };
        memory.occupied =
            if reading.power != Power::Stopped { occupied.map(Mib::as_f64) } else { None };
        memory.overhead = self.facts.overheads.get(&reading.guest.id).map(|size| size.as_f64());
        if managed && reading.guest.kind == GuestKind::Qemu {
            let next = config.next();
            cpu.ceiling_is_pending =
                next.most_vcpus() > config.most_vcpus() && next.plugged_vcpus() < next.most_vcpus();
            memory.ceiling_is_pending = (next.memory > config.memory
                && next.memory_given() < next.memory)
                || next.configured_options().virtio_mem > config.configured_options().virtio_mem;
        }

        let pending =
            config.pending.iter().filter(|option| SIZE_OPTIONS.contains(&option.as_str()));
        let mut guest = GuestNeed {
            vmid: reading.guest.id,
            kind: reading.guest.kind,
            name: config.name.clone(),
            node: self.node.clone(),
            pool: candidate.member.pool.clone(),
            tags: config.tags.clone(),
            managed,
            excluded,
            prepared: self.facts.prepared.contains(&reading.guest.id),
            verdict: verdict(&cpu, &memory),
            cpu,
            memory,
            freed_mib: Mib::ZERO,
            freed_live_mib: Mib::ZERO,
            pending: pending.cloned().collect(),
            rightsized,
            next: Vec::new(),
        };
        guest.freed_mib = freed(&guest);
        if shrinks_live(&guest, &config) {
            guest.freed_live_mib = guest.freed_mib;
        }
        if reading.guest.valid_config().is_ok() && reading.power != Power::Stopped && !excluded {
            let can_opt_in = !self.settings.select.tags.is_empty();
            let can_get_balloon =
                || settings.as_ref().is_ok_and(|own| resize.can_get_balloon(own, &configured));
            guest.next = next_commands(&guest, &config, self.at, can_opt_in, can_get_balloon);
        }
        guest
    }

    fn assess_cpu(&self, subject: &Subject<'_>, past: Past) -> ResourceNeed {
        let Subject { reading, own, resize: Resize { config, .. }, .. } = *subject;
        let [has, now] = [reading.cores, reading.cpu_need].map(|cores| cores.map(Cores::as_f64));
        // QEMU's own threads can raise the usage above the vCPUs.
        let now = now.zip(has).map(|(now, has)| now.min(has));
        let own_cores = own.and_then(|own| self.cores_of(own));
        let mut cpu = self.judge(subject, Resource::Cpu, [has, has, own_cores, now], past);
        if config.cores == 0 && config.cpulimit.is_none() && !cpu.is_starved() {
            // A container without a limit shares the CPUs of the node; it has no size to reduce.
            cpu.no_advice = None;
        }

        cpu
    }

    fn assess_memory(&self, subject: &Subject<'_>, mut past: Past) -> ResourceNeed {
        let Subject { reading, own, configured, resize: Resize { config, .. }, .. } = *subject;
        // The balloon that pvestatd moves is no size that the admin chose.
        let has = reading
            .memory
            .map(|now| if config.auto_ballooning().can_lower() { config.memory } else { now });
        let now = reading.memory_need.as_ref().ok().copied();
        // Earlier releases stored samples with page cache for a managed guest without statistics. A recent sample shows
        // that the guest has statistics, and that only this reading failed.
        let last = past.spans.last().map(|span| self.at.since(span.from));
        if now.is_none() && last.is_some_and(|age| age > RECENT_SAMPLE) {
            past.spans.clear();
        }
        past.pressure_events.extend(reading.memory_pressure().into_iter().map(|kind| {
            PressureEvent {
                kind,
                last: self.at,
                size: reading.memory.unwrap_or_default().as_f64(),
                lasts: true,
            }
        }));
        let sizes = [
            has,
            reading.memory,
            // Reclaimed memory leaves no baseline, so the present size is not the configured one.
            (own.is_some() || reading.guest.valid_config().is_ok())
                .then(|| configured.most_memory()),
            now,
        ];
        self.judge(subject, Resource::Memory, sizes.map(|it| it.map(Mib::as_f64)), past)
    }

    /// Judges one resource. The sizes are the present one, its usable part, the configured one and the present need.
    fn judge(
        &self,
        subject: &Subject<'_>,
        resource: Resource,
        [has, usable, own, now]: [Option<f64>; 4],
        past: Past,
    ) -> ResourceNeed {
        let Subject { reading, managed, resize, settings, configured, rightsized, .. } = *subject;

        let (Some(has), false) = (has, reading.power == Power::Stopped) else {
            let is_stopped = reading.power == Power::Stopped;
            return ResourceNeed {
                verdict: if is_stopped { SizeVerdict::Stopped } else { SizeVerdict::Unknown },
                has,
                configured: own.or(has),
                ..ResourceNeed::default()
            };
        };
        let resized = rightsized.and_then(|done| done.resource(resource));
        let own = own.unwrap_or(has);
        let is_memory = resource == Resource::Memory;
        let is_cut = resized.is_some_and(|it| !it.pending && it.to < it.from);
        let minimum = match settings {
            Ok(settings) => {
                settings.minimum(resource, &configured.before(rightsized)).map(|it| it.value())
            }
            Err(_) => Some(own),
        };
        let observed = Observed {
            resource,
            at: self.at,
            managed,
            sizes: Sizes {
                has,
                usable: usable.unwrap_or(has),
                own,
                pending: resized.filter(|it| it.pending).map(|it| it.to),
                cut_at: if is_cut { rightsized.map(|done| done.at) } else { None },
                minimum,
            },
            now,
            counted_kills: if is_memory { reading.kills } else { 0 },
            most_used: if is_memory { reading.most_used.map(Mib::as_f64) } else { None },
            past,
            guest: resize,
        };
        let mut need = observed.judge();
        let maximum = settings.as_ref().ok().and_then(|it| it.maximum(resource, &configured));
        need.maximum = maximum.map(|it| it.value());
        need.grow_to = need.grow_to.map(|size| need.maximum.map_or(size, |max| max.max(size)));
        let larger =
            need.size.filter(|size| *size > own && (need.is_starved() || need.grow_to.is_some()));
        match (settings, larger) {
            (Ok(settings), Some(size))
                if !resize.can_grow(resource.amount(size), settings, &configured) =>
            {
                need.grow_to = None;
                need.cannot_grow = true;
            }
            (Ok(_), _) => {}
            (Err(why), _) => {
                need.minimum = None;
                need.missing.push(format!(
                    "no smaller size is recommended, because its minimum is unknown: {why}"
                ));
            }
        }
        need
    }

    /// The settings that `guest` has or would have after an opt-in, with the limits of `manage` and of users.
    fn settings_of(
        &self,
        guest: &Candidate<'_>,
        config: &VmConfig,
    ) -> Result<Cow<'_, VmSettings>, String> {
        let own = self.settings.after_opt_in(guest)?;
        Ok(match self.facts.user_settings.get(&guest.id) {
            Some(Err(why)) => return Err(why.to_string()),
            Some(Ok(users)) if users.identity().can_be(config.identity()) => {
                Cow::Owned(own.with_limits(&users.limits.valid_at(self.at)).into_owned())
            }
            _ => own,
        })
    }

    fn cores_of(&self, own: &ConfiguredOptions) -> Option<f64> {
        let cpus = Cores::whole(match own.kind {
            GuestKind::Qemu => own.vcpus.unwrap_or(own.max_vcpus),
            GuestKind::Lxc => own.cores.or(self.facts.cpus)?,
        });
        Some(own.cpulimit.map_or(cpus, |limit| limit.min(cpus)).as_f64())
    }
}

/// Replaces the advice of more cores by that of more memory, if the agent refuses vCPUs for lack of memory. That advice is enough even if
/// all of the guest's memory came with its load.
fn advise_memory_for_vcpus(
    cpu: &mut ResourceNeed,
    memory: &mut ResourceNeed,
    resize: &Resize<'_>,
    settings: &VmSettings,
    configured: &ConfiguredOptions,
) {
    let is_at_own_limit = cpu.has_lasting(PressureKind::MemoryLimit);
    if !is_at_own_limit && !cpu.has_lasting(PressureKind::NodeMemoryLimit) {
        return;
    }
    cpu.advised = None;
    cpu.grow_to = None;
    if is_at_own_limit
        && let Some(cores) = cpu.has
        && let Some(recommended) = cpu.size
        && let Some(peak) = memory.peak
    {
        let size = resize.sufficient(Resource::Memory.amount(peak * recommended / cores));
        memory.no_advice = None;
        if resize.can_grow(size, settings, configured) {
            memory.advised = None;
            memory.grow_to = Some(size.value().max(memory.maximum.unwrap_or_default()));
        } else {
            memory.size = Some(size.value());
            memory.advised = memory.size;
        }
    }
}

/// The measurements in `need`, for an excluded guest.
fn without_advice(need: ResourceNeed) -> ResourceNeed {
    ResourceNeed {
        verdict: match need.verdict {
            SizeVerdict::Stopped => SizeVerdict::Stopped,
            _ => SizeVerdict::Unknown,
        },
        has: need.has,
        configured: need.configured,
        now: need.now,
        peak: need.peak,
        size: need.size.and(need.has),
        peak_source: need.peak_source,
        days: need.days,
        full_hours: need.full_hours,
        from: need.from,
        chart: need.chart,
        ..ResourceNeed::default()
    }
}

/// The more urgent verdict. An idle guest with too much memory is `idle` in JSON and CSV; screens show both.
fn verdict(cpu: &ResourceNeed, memory: &ResourceNeed) -> SizeVerdict {
    match (cpu.verdict, memory.verdict) {
        (SizeVerdict::Idle, SizeVerdict::Oversized) => SizeVerdict::Idle,
        (cpu, memory) => cpu.min(memory),
    }
}

/// A smaller size frees only memory that the guest occupies.
fn freed(guest: &GuestNeed) -> Mib {
    let [occupied, size] =
        [guest.memory.occupied, guest.memory.size].map(|it| it.map(Mib::from_f64));
    let both = occupied.zip(size);
    both.map_or(Mib::ZERO, |(occupied, size)| occupied.saturating_sub(size).min(guest.excess()))
}

/// Whether the guest can give memory back while it runs. The balloon driver of a VM works if it reports the need.
fn shrinks_live(guest: &GuestNeed, config: &VmConfig) -> bool {
    guest.kind == GuestKind::Lxc
        || (config.has_balloon()
            && guest.memory.peak.is_some()
            && config.pinned_because().is_none())
}

pub(crate) fn rightsize_command(vm: VmId) -> String {
    format!("vm-autoscale rightsize {vm}")
}

/// The commands that would change something, or tell more.
fn next_commands(
    guest: &GuestNeed,
    config: &VmConfig,
    now: Moment,
    can_opt_in: bool,
    can_get_balloon: impl Fn() -> bool,
) -> Vec<NextCommand> {
    let id = guest.vmid;
    let is_vm = guest.kind == GuestKind::Qemu;
    let mut next = Vec::new();
    let mut offer = |command: String, effect: &str| {
        let effect = effect.to_owned();
        next.push(NextCommand { command, effect });
    };
    let own = |command: &str| format!("vm-autoscale {command} {id}");
    let command_of = |remedy: Remedy| remedy.command(guest.kind, id).unwrap_or_default();

    if !guest.starved_after_rightsize(now).is_empty() {
        offer(
            command_of(Remedy::UndoRightsize),
            "The guest needs more than rightsize gave it. Restore the previous size",
        );
    }
    if (can_opt_in || guest.managed)
        && let Some(command) = guest.grow_command()
    {
        let effect = match guest.growth_step() {
            Some(Remedy::Range { maximums }) => {
                let select = if guest.managed {
                    String::new()
                } else {
                    format!("`select: {{vms: [{id}]}}` and ")
                };
                let section = range_section(guest.kind, id, &maximums);
                format!(
                    "To let the guest grow, add {select}`{section}` to {CONFIG_FILE}. Or, without the file"
                )
            }
            _ => "Let the guest grow when it needs more".to_owned(),
        };
        offer(command, &effect);
    }
    if guest.cpu.advised.or(guest.memory.advised).is_some() {
        offer(rightsize_command(id), "Set the recommended size");
    }
    // Only a VM has memory to reclaim: a container's unused limit occupies none.
    if is_vm
        && can_opt_in
        && !guest.managed
        && guest.excess() > Mib::ZERO
        && shrinks_live(guest, config)
    {
        offer(
            command_of(Remedy::Manage),
            "Let the agent reclaim unused memory when the node runs low",
        );
    }
    if is_vm && guest.memory.peak.is_none() {
        if config.has_balloon() {
            offer(own("doctor"), "See why the guest does not report its memory");
        } else if can_get_balloon() {
            offer(own("prepare"), "See how the VM gets a balloon device, which reports the need");
        }
    }
    if guest.managed {
        offer(own("explain"), "See what the agent does for the guest");
    }
    next
}
