//! What a report advises about a size, and what `rightsize` has done about it.

use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{GuestNeed, PressureKind, ResourceNeed, SizeVerdict, is_full};
use crate::{ConfiguredOptions, Cores, GuestKind, Mib, Moment, Remedy, Resource};

/// The days of data that a smaller size needs. A day misses the peaks of the other days of the week.
pub const HISTORY_FOR_LESS: Duration = Duration::from_secs(7 * 86_400);
/// The time after `rightsize` in which a shortage is attributed to it.
pub const RIGHTSIZE_WATCHED: Duration = Duration::from_secs(31 * 86_400);

/// The reason why a report advises no other size.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum NoAdvice {
    /// The data covers less than a week.
    TooEarly,
    /// The peak would allow a smaller size, but the guest was starved.
    WasUnderPressure,
    /// A smaller size would be enough, but idle cores and the unused memory limit of a container cost the node nothing.
    GainsNothing,
    /// `rightsize` has set a sufficient size, which is pending.
    Pending,
    /// The guest needs more, and the node lacks the capacity for a larger size.
    NoCapacity,
    /// The guest is starved below its configured size, which would be enough. Auto-ballooning or the agent holds it there.
    HeldBelow,
}

/// What `rightsize` has changed in a guest, and `rightsize --undo` would take back.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Rightsized {
    /// The time of the last `rightsize`.
    pub at: Moment,
    /// The change of the CPU, in cores.
    pub cpu: Option<Resized>,
    /// The change of the memory, in MiB.
    pub memory: Option<Resized>,
}

/// A change of the configured size by `rightsize`, in cores or MiB.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Resized {
    /// The size that the undo brings back.
    pub from: f64,
    /// The new size.
    pub to: f64,
    /// Whether the new size waits for a power cycle.
    pub pending: bool,
}

impl Rightsized {
    pub fn resource(&self, resource: Resource) -> Option<Resized> {
        match resource {
            Resource::Cpu => self.cpu,
            Resource::Memory => self.memory,
        }
    }

    /// Whether a new size waits for a power cycle.
    pub fn is_pending(&self) -> bool {
        self.cpu.iter().chain(&self.memory).any(|it| it.pending)
    }
}

impl ConfiguredOptions {
    /// These settings with the sizes from before the cuts in `done`. A minimum that is a percentage refers to them, so that
    /// one cut does not permit the next.
    #[must_use]
    pub fn before(mut self, done: Option<Rightsized>) -> Self {
        let earlier = |resource| Some(done?.resource(resource)?.from);
        let memory = earlier(Resource::Memory).map(Mib::from_f64);
        if let Some(memory) = memory.filter(|memory| *memory > self.most_memory()) {
            self.memory = memory;
            self.balloon = None;
        }
        let cores = earlier(Resource::Cpu).map(Cores::from_f64);
        if let Some(cores) = cores.filter(|cores| Some(*cores) > self.cpu_size()) {
            self.vcpus = Some(cores.ceil());
            self.cores = Some(cores.ceil());
        }
        self
    }
}

impl ResourceNeed {
    /// Whether a pressure event of this `kind` lasts.
    pub fn has_lasting(&self, kind: PressureKind) -> bool {
        self.pressure_events.iter().any(|event| event.kind == kind && event.lasts)
    }

    pub fn is_starved(&self) -> bool {
        self.verdict == SizeVerdict::Starved
    }

    /// Whether the guest has more than its configured size.
    pub fn is_grown(&self) -> bool {
        self.configured.is_some() && self.has > self.configured
    }

    /// `size` for a screen, which shows the configured size without its overhead.
    pub fn shown(&self, size: f64) -> f64 {
        let overhead = if Some(size) == self.configured { self.overhead } else { None };
        size - overhead.unwrap_or(0.0)
    }
}

impl GuestNeed {
    /// The resources that `rightsize` has reduced in the month before `now`, and of which the guest is starved. A cut that
    /// waits for a power cycle also counts if the guest would be starved after it.
    pub fn starved_after_rightsize(&self, now: Moment) -> Vec<(Resource, Resized)> {
        let reversed = |resource| {
            let done = self.rightsized?;
            let need = self.resource(resource);
            let cut = done.resource(resource).filter(|it| it.to < it.from)?;
            let is_outgrown = need.peak.is_some_and(|peak| is_full(resource, peak, cut.to))
                || need.pressure_events.iter().any(|pressure_event| pressure_event.size >= cut.to);
            let is_reversed = if cut.pending {
                need.is_starved() || is_outgrown
            } else {
                need.is_starved() && now.since(done.at) <= RIGHTSIZE_WATCHED
            };
            is_reversed.then_some((resource, cut))
        };
        Resource::ALL.into_iter().filter_map(reversed).collect()
    }

    /// The step that lets the guest grow to the `grow_to` of its resources; `None` if it has none.
    pub fn growth_step(&self) -> Option<Remedy> {
        self.cpu.grow_to.or(self.memory.grow_to)?;
        // A maximum that is high enough stays where it is set: a flag would override later edits of the file.
        let higher = |resource: Resource| {
            let need = self.resource(resource);
            // In a container, the flag also lets `cores` follow the maximum.
            let is_needed = need.grow_to > need.maximum
                || (self.kind, resource) == (GuestKind::Lxc, Resource::Cpu);
            if is_needed { need.grow_to.map(|size| resource.amount(size)) } else { None }
        };
        let maximums: Vec<_> = Resource::ALL.into_iter().filter_map(higher).collect();
        let mut wanting =
            [&self.cpu, &self.memory].into_iter().filter(|need| need.grow_to.is_some());
        if maximums.is_empty() && wanting.all(|need| need.ceiling_is_pending) {
            return Some(Remedy::PowerCycle);
        }
        Some(Remedy::Range { maximums })
    }

    /// That step as a command.
    pub fn grow_command(&self) -> Option<String> {
        self.growth_step()?.command(self.kind, self.vmid)
    }
}
