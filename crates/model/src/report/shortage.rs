//! Pressure events, such as an OOM kill or swapping, show that a guest has too little of a resource. The report uses them to
//! decide whether a guest is starved, and all screens show that verdict.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{
    Amount, MemoryLimit, MemoryNeed, Mib, Moment, Reason, Resource, Verdict, VmView, memory_margin,
};

/// The reads per second at which a full cache is too small: 256 pages of a database, which keep a hard disk busy.
pub const MANY_CACHE_MISSES: Mib = Mib(2);
/// The fraction of its CPU from which a guest without a method is CPU-bound.
const ALL_CPU: f64 = 0.98;

/// The way in which a shortage shows, the gravest first.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    JsonSchema,
    strum::IntoStaticStr,
    strum::EnumString,
    strum::VariantArray,
)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
#[schemars(rename = "SignKind")]
pub enum PressureKind {
    /// The OOM killer ended a program of the guest.
    OomKill,
    /// The guest kept paging or its programs waited for memory, while little was available; or both at once.
    Pressure,
    /// The need left almost nothing of the size.
    Full,
    /// The page cache was full, and the guest kept reading from its disks.
    CacheMisses,
    /// The agent would have given the guest more than its maximum or its ceiling allows.
    AtLimit,
    /// The guest got no more vCPUs, because its memory could not have grown with them.
    MemoryLimit,
    /// The same, because the node had no more memory to spare.
    NodeMemoryLimit,
}

/// The shortages of one kind that a guest had at one size.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Sign")]
pub struct PressureEvent {
    pub kind: PressureKind,
    /// The last time at which it showed.
    pub last: Moment,
    /// The size that the guest really had, in cores or MiB.
    pub size: f64,
    /// Whether the shortage lasts.
    pub lasts: bool,
}

impl PressureKind {
    /// Whether the event alone shows that a guest is starved. A backup or a virus scan also reads with a full cache.
    pub fn is_proof(self) -> bool {
        self != Self::CacheMisses
    }

    /// Whether the agent has refused what the guest needed.
    pub fn is_refusal(self) -> bool {
        matches!(self, Self::AtLimit | Self::MemoryLimit | Self::NodeMemoryLimit)
    }
}

/// Whether `need` leaves almost nothing of `size`. Both are in cores or MiB.
pub fn is_full(resource: Resource, need: f64, size: f64) -> bool {
    let least_free = match resource {
        Resource::Cpu => size * 0.1,
        Resource::Memory => (size * 0.05)
            .min(2.0 * memory_margin(Mib::from_f64(need), Mib::from_f64(size)).as_f64()),
    };
    size - need <= least_free
}

impl MemoryNeed {
    /// The pressure events of a guest that has this need and can use the memory `has`. `cache_misses` are its reads per second
    /// with a full cache.
    pub fn pressure_events(&self, has: Mib, cache_misses: Option<Mib>) -> Vec<PressureKind> {
        let is_full =
            !self.includes_cache && is_full(Resource::Memory, self.need.as_f64(), has.as_f64());
        let misses = cache_misses.is_some_and(|reads| reads >= MANY_CACHE_MISSES);
        let pressure_events = [
            (PressureKind::OomKill, self.out_of_memory),
            (PressureKind::Pressure, self.pressure && !self.out_of_memory),
            (PressureKind::Full, is_full),
            (PressureKind::CacheMisses, misses),
        ];
        let shown = pressure_events.into_iter().filter(|(_, shows)| *shows);
        shown.map(|(kind, _)| kind).collect()
    }
}

impl Reason {
    /// The size that a guest with `need` wants, if it is starved at its maximum, at its ceiling, or for lack of memory.
    pub fn unmet_need(&self, need: Option<Amount>) -> Option<Amount> {
        match self {
            _ if self.lacks_only_margin(need) => None,
            Self::AtMax { wants, .. }
            | Self::AtCeiling { wants, .. }
            | Self::VcpusFollowMemory { wants, .. } => Some(*wants),
            _ => None,
        }
    }
}

impl Verdict {
    /// The pressure events that the managed guest `vm` shows at this decision.
    pub fn pressure_events(&self, vm: &VmView) -> Vec<PressureKind> {
        let need = self.need.get();
        let Some(has) = self.allocation.get() else { return Vec::new() };
        let mut pressure_events = match (has, vm.memory.need.value()) {
            (Amount::Memory(has), Some(need)) => need.pressure_events(has, vm.memory.cache_misses),
            _ => Vec::new(),
        };
        // A boot causes major faults at any size.
        let boots = vm.uptime.get().is_some_and(|up| up < VmView::LONGEST_BOOT);
        if boots && pressure_events == [PressureKind::Pressure] {
            pressure_events.clear();
        }
        let refusal = match self.reason {
            Reason::VcpusFollowMemory { limit, .. } => Some(match limit {
                MemoryLimit::Guest => PressureKind::MemoryLimit,
                MemoryLimit::Node => PressureKind::NodeMemoryLimit,
            }),
            Reason::NoFailoverFit { .. } | Reason::MemoryNodesFull { .. } => {
                Some(PressureKind::AtLimit)
            }
            Reason::NoMethod { .. } if self.resource == Resource::Cpu => need
                .is_some_and(|need| need.value() >= has.value() * ALL_CPU)
                .then_some(PressureKind::AtLimit),
            _ => self.reason.unmet_need(need).map(|_| PressureKind::AtLimit),
        };
        pressure_events.extend(refusal);
        pressure_events
    }
}
