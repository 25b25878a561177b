//! Writes the ledger of a past time at once.

use std::io;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use crate::meter::{ClockTimes, Labels, Meter, RunningVm, next_midnight};
use crate::segments::Page;
use crate::store::{Guest, Store};
use vm_autoscale_model::{Cores, Mib, Moment, Zone};

/// A guest that ran with a constant size.
#[derive(Debug, Clone)]
pub struct PastGuest {
    pub guest: Guest,
    /// The profile; `None` if the guest was not managed.
    pub profile: Option<String>,
    pub pool: Option<String>,
    /// The tags, sorted.
    pub tags: Vec<String>,
    pub cpu: Cores,
    pub memory: Mib,
}

impl From<PastGuest> for RunningVm {
    fn from(past: PastGuest) -> Self {
        let guest = past.guest;
        let pool = past.pool;
        let tags = past.tags;
        let labels = Labels { pool, tags };
        let sizes = [past.cpu.as_f64() * 1000.0, past.memory.as_f64()];
        match past.profile {
            Some(plan) => Self {
                guest,
                plan,
                labels,
                allocations: sizes.map(|size| Some(size.round() as i64)),
            },
            None => Self::not_managed(guest, labels),
        }
    }
}

/// Adds to the ledger at `path` that `guests` ran during `time`. The function waits for the disk.
pub fn write_past_ledger(
    path: &Path,
    zone: &Zone,
    time: Range<Moment>,
    guests: impl Iterator<Item = PastGuest>,
) -> io::Result<()> {
    let guests: Vec<_> = guests.map(RunningVm::from).collect();
    let end = time.end.as_millis();
    let mut meter = Meter::default();
    let mut record = |wall: i64, seen: Vec<RunningVm>| {
        meter.record(ClockTimes { steady: wall, wall }, Duration::MAX, zone, seen);
    };
    // The meter splits the time between two readings at one midnight only.
    let days = std::iter::successors(Some(time.start.as_millis()), |at| next_midnight(*at, zone));
    for at in days.take_while(|at| *at < end).chain([end]) {
        record(at, guests.clone());
    }
    record(end, Vec::new());
    let mut segments = meter.take_changed_segments();
    segments.retain(|segment| segment.ms > 0);
    let page = Page { now: time.start, zone: zone.clone(), segments, first: false };
    let written = Store::open_ledger(path).and_then(|mut store| store.charge(&page));
    written.map(drop).map_err(io::Error::other)
}
