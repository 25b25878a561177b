//! The memory of many guests together, hour by hour.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::reader::{HistoryError, Reader, seconds};
use super::store::LEVELS;
use super::usage::Row;
use vm_autoscale_model::{Mib, Moment, VmId};

/// The level of the samples that has hours.
const HOURS: usize = 2;

/// The sums of the guests that ran in one hour. A guest whose memory was not measured counts with its configured size.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct MemoryHour {
    /// The start of the hour.
    pub at: Moment,
    /// Today's configured sizes.
    pub configured_mib: Mib,
    /// The mean allocations.
    pub given_mib: Mib,
    /// The mean needs.
    pub needed_mib: Mib,
}

impl Reader {
    /// The hours in which one of `guests` ran, oldest first. Each guest comes with its configured MiB.
    pub fn memory_by_hour(
        &self,
        guests: impl Iterator<Item = (VmId, f64)>,
        from: Moment,
        to: Moment,
    ) -> Result<Vec<MemoryHour>, HistoryError> {
        let hour_of = |(t, _): &(i64, Row)| LEVELS[HOURS].start(*t);
        let mut hours: BTreeMap<i64, MemoryHour> = BTreeMap::new();
        for (vm, configured) in guests {
            let mut rows = match self.rows(vm, HOURS, seconds(from), seconds(to)) {
                Err(HistoryError::NoSamples(_)) => continue,
                rows => rows?,
            };
            rows.retain(|(_, row)| row.cpu.seconds + row.memory.seconds > 0);
            for parts in rows.chunk_by(|one, next| hour_of(one) == hour_of(next)) {
                let memory =
                    Row::join(&parts.iter().map(|(_, row)| *row).collect::<Vec<_>>()).memory;
                let mean = |sum| Mib::from_f64(memory.mean(sum).unwrap_or(configured));
                let start = hour_of(&parts[0]);
                let hour = hours.entry(start).or_default();
                *hour = MemoryHour {
                    at: Moment::from_millis(start * 1000),
                    configured_mib: hour.configured_mib + Mib::from_f64(configured),
                    given_mib: hour.given_mib + mean(memory.has),
                    needed_mib: hour.needed_mib + mean(memory.need),
                };
            }
        }
        Ok(hours.into_values().collect())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::store::{Batch, Guest, Store};
    use crate::usage::Usage;
    use vm_autoscale_model::{GuestKind, VmName};

    #[test]
    fn neither_a_stopped_nor_an_unmeasured_guest_looks_like_a_gain() {
        let dir = tempfile::tempdir().unwrap();
        let (path, t) = (dir.path().join(crate::FILE), 400_000 * 3600);
        let known = Usage { seconds: 60, need: 60 * 1000, busy: 1000, peak: 1000, has: 60 * 2000 };
        let unknown = Usage::default();
        let guests = [(101, known, known), (102, known, unknown), (103, unknown, unknown)];
        let rows = guests.map(|(vm, cpu, memory): (u32, _, _)| {
            let guest =
                Guest::new(vm.try_into().unwrap(), GuestKind::Qemu, None, &VmName::default());
            (guest, Row { cpu, memory, throttled: 0, limits: [None; 4] })
        });
        let minutes = [t, t + 1800].map(|t| Batch { t, rows: rows.to_vec() });
        Store::open(&path, t).unwrap().add(&minutes, Mib(64)).unwrap();
        let sizes = (101..=104u32).map(|vm| (vm.try_into().unwrap(), 4000.0));
        let at = Moment::from_millis(t * 1000);
        let hours =
            Reader::open(&path).unwrap().memory_by_hour(sizes, at, at + Duration::from_secs(7200));
        let expected = MemoryHour {
            at,
            configured_mib: Mib(8000),
            given_mib: Mib(6000),
            needed_mib: Mib(5000),
        };
        assert_eq!(hours.unwrap(), [expected]);
    }
}
