//! The verdict about a whole guest, the memory that it could free, and the commands for it.

use std::time::Duration;

use super::judge::Observed;
use super::node::NodeFacts;
use super::past::Past;
use super::resize::Resize;
use vm_autoscale_model::report::{GuestNeed, NextCommand, ResourceNeed, SizeVerdict};
use vm_autoscale_model::{Cores, GuestKind, Mib, Moment, NodeName, OwnerSettings, Power, Resource};
use vm_autoscale_observe::GuestReading;
use vm_autoscale_pve::{Hotplug, VmConfig};

/// The options whose pending values change the size of a guest, or its levers.
const SIZE_OPTIONS: [&str; 8] = [
    "balloon", "cores", "cpulimit", "hotplug", "memory", "numa", "sockets", "vcpus",
];

/// The largest age of the last quarter of an hour with samples, while a guest reports its memory.
const RECENT_SAMPLE: Duration = Duration::from_secs(1800);

/// Assesses the guests of one node.
#[derive(Debug)]
pub(crate) struct Assessor {
    pub(crate) at: Moment,
    pub(crate) node: NodeName,
    pub(crate) facts: NodeFacts,
}

impl Assessor {
    pub(crate) fn assess(
        &self,
        reading: &GuestReading,
        managed: bool,
        [cpu, mut memory]: [Past; 2],
    ) -> GuestNeed {
        let config = reading.guest.config.clone().unwrap_or_default();
        let resize = Resize {
            id: reading.guest.id,
            config: &config,
            node: &self.facts,
        };
        let judge = |resource: Resource, has, now, past| match reading.power {
            Power::Stopped => ResourceNeed {
                verdict: SizeVerdict::Stopped,
                has,
                ..ResourceNeed::default()
            },
            _ => Observed {
                resource,
                has,
                now,
                past,
            }
            .judge(self.at, |peak| {
                resize.sufficient(resource.amount(peak)).value()
            }),
        };

        let [has, now] = [reading.cores, reading.cpu_need].map(|cores| cores.map(Cores::as_f64));
        // QEMU's own threads can raise the usage above the vCPUs.
        let mut cpu = judge(
            Resource::Cpu,
            has,
            now.zip(has).map(|(now, has)| now.min(has)),
            cpu,
        );
        if config.cores == 0 && config.cpulimit.is_none() && cpu.verdict == SizeVerdict::Oversized {
            // A container without a limit shares the CPUs of the node; it has no size to reduce.
            (cpu.verdict, cpu.size) = (SizeVerdict::Fits, cpu.has);
        }
        // The balloon that pvestatd moves is no size that the admin chose.
        let has = reading.memory.map(|now| {
            if config.is_auto_ballooned() {
                config.memory
            } else {
                now
            }
        });
        let now = reading.memory_need.as_ref().ok().map(|need| need.as_f64());
        // Earlier releases stored samples with page cache for a managed guest without statistics. A recent sample shows
        // that the guest has statistics, and that only this reading failed.
        let last = memory.spans.last().map(|span| self.at.since(span.from));
        if now.is_none() && last.is_some_and(|age| age > RECENT_SAMPLE) {
            memory.spans.clear();
        }
        let mut memory = judge(Resource::Memory, has.map(Mib::as_f64), now, memory);
        if reading.power != Power::Stopped {
            memory.missing.extend(reading.memory_need.clone().err());
        }

        let own = self.facts.baselines.get(&reading.guest.id);
        cpu.configured = own.and_then(|own| self.cores_of(own)).or(cpu.has);
        memory.configured = own.map(|own| own.most_memory().as_f64()).or(memory.has);

        let pending = config
            .pending
            .iter()
            .filter(|option| SIZE_OPTIONS.contains(&option.as_str()));
        let mut guest = GuestNeed {
            vmid: reading.guest.id,
            kind: reading.guest.kind,
            name: config.name.clone(),
            node: self.node.clone(),
            pool: self.facts.datacenter.member(reading.guest.id, &config).pool,
            tags: config.tags.clone(),
            managed,
            verdict: verdict(&cpu, &memory),
            cpu,
            memory,
            freed_mib: Mib::ZERO,
            freed_live_mib: Mib::ZERO,
            pending: pending.cloned().collect(),
            rightsized: None,
            next: Vec::new(),
        };
        guest.freed_mib = freed(&guest, reading, &config);
        if shrinks_live(&guest, &config) {
            guest.freed_live_mib = guest.freed_mib;
        }
        if reading.guest.valid_config().is_ok() && reading.power != Power::Stopped {
            guest.next = next_commands(&guest, &resize);
        }
        guest
    }

    fn cores_of(&self, own: &OwnerSettings) -> Option<f64> {
        let cpus = Cores::whole(match own.kind {
            GuestKind::Qemu => own.vcpus.unwrap_or(own.max_vcpus),
            GuestKind::Lxc => own.cores.or(self.facts.cpus)?,
        });
        Some(own.cpulimit.map_or(cpus, |limit| limit.min(cpus)).as_f64())
    }
}

/// The more urgent verdict. Spare cores cost nothing, so only many of them make a guest oversized.
fn verdict(cpu: &ResourceNeed, memory: &ResourceNeed) -> SizeVerdict {
    const MANY_CORES: f64 = 4.0;
    let spare = cpu.has.zip(cpu.size).map_or(0.0, |(has, size)| has - size);
    match (cpu.verdict, memory.verdict) {
        (SizeVerdict::Idle, SizeVerdict::Oversized) => SizeVerdict::Idle,
        (SizeVerdict::Oversized, memory) if spare < MANY_CORES => memory,
        (cpu, memory) => cpu.min(memory),
    }
}

/// A smaller size frees only memory that the guest occupies.
fn freed(guest: &GuestNeed, reading: &GuestReading, config: &VmConfig) -> Mib {
    let occupied = if config.is_pinned() {
        Some(config.memory)
    } else {
        reading.occupied
    };
    let both = occupied.zip(guest.memory.size.map(Mib::from_f64));
    both.map_or(Mib::ZERO, |(occupied, size)| {
        occupied.saturating_sub(size).min(guest.excess())
    })
}

/// Whether the guest can give memory back while it runs. The balloon driver of a VM works if it reports the need.
fn shrinks_live(guest: &GuestNeed, config: &VmConfig) -> bool {
    guest.kind == GuestKind::Lxc
        || (config.has_balloon()
            && guest.memory.peak.is_some()
            && config.pinned_because().is_none())
}

fn next_commands(guest: &GuestNeed, resize: &Resize<'_>) -> Vec<NextCommand> {
    let (id, config) = (guest.vmid, resize.config);
    let own = |command: String, effect: &str| NextCommand {
        command: format!("vm-autoscale {command}"),
        effect: effect.to_owned(),
    };
    let larger = |need: &ResourceNeed| {
        need.size.filter(|_| {
            (need.verdict == SizeVerdict::Starved || !guest.managed) && need.size > need.has
        })
    };
    let (cpus, memory) = (larger(&guest.cpu), larger(&guest.memory));
    let plugs = |what| config.hotplug.contains(&what);
    let needs_preparation = guest.kind == GuestKind::Qemu
        && (cpus.is_some_and(|cpus| !plugs(Hotplug::Cpu) || cpus > config.max_vcpus().into())
            || memory.is_some_and(|size| !plugs(Hotplug::Memory) && size > config.memory.as_f64()));

    let mut next = Vec::new();
    if cpus.or(memory).is_some() {
        let cpus = cpus.map_or_else(String::new, |cpus| format!(" --cpu ..{cpus}"));
        let memory = memory.map_or_else(String::new, |mib| match Mib::from_f64(mib).0 {
            mib if mib.is_multiple_of(1024) => format!(" --memory ..{}GiB", mib / 1024),
            mib => format!(" --memory ..{mib}MiB"),
        });
        let manage = format!("manage {id}{cpus}{memory}");
        next.push(match needs_preparation {
            true => own(
                format!("{manage} && vm-autoscale prepare {id}"),
                "Let the guest grow when it needs more, after one power cycle",
            ),
            false => own(manage, "Let the guest grow live when it needs more"),
        });
    } else if !guest.managed && guest.excess() > Mib::ZERO && shrinks_live(guest, config) {
        next.push(own(
            format!("manage {id}"),
            "Let the agent take unused memory, live, when the node needs it",
        ));
    }
    if guest.kind == GuestKind::Qemu && guest.memory.peak.is_none() {
        next.push(match config.has_balloon() {
            true => own(
                format!("doctor {id}"),
                "See why the guest does not report its memory",
            ),
            false => own(
                format!("prepare {id}"),
                "See how the VM gets a balloon device, which reports the need",
            ),
        });
    }
    if guest.managed {
        next.push(own(
            format!("explain {id}"),
            "See what the agent does for the guest",
        ));
        return next;
    }
    // A fixed size cannot be corrected in time, so a smaller one needs the evidence of a whole day.
    let fixed = |need: &ResourceNeed| {
        larger(need).or(need
            .size
            .filter(|_| !need.provisional && need.size < need.has))
    };
    let cpus = fixed(&guest.cpu).map(|cpus| Cores::from_f64(cpus).ceil());
    next.extend(resize.command(cpus, fixed(&guest.memory).map(Mib::from_f64)));
    next
}
