//! The need of a guest in each quarter of an hour, for a comparison with its size.

use std::time::Duration;

use super::reader::{HistoryError, Reader, seconds};
use super::series::in_units;
use super::usage::Row;
use vm_autoscale_model::{Moment, Resource, VmId};

/// One resource of a guest in a span of time, in cores or MiB.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct NeedSpan {
    /// The start of the span.
    pub from: Moment,
    /// The time for which the values are known.
    pub length: Duration,
    /// The mean need.
    pub mean: f64,
    /// The CPU of the busiest minute, or the largest reading of the memory.
    pub peak: f64,
    /// The mean allocation.
    pub has: f64,
}

/// The peak of one resource on one day, in cores or MiB.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct DailyPeak {
    /// The day, in UTC.
    pub day: Moment,
    /// The CPU of the busiest minute, or the largest reading of the memory.
    pub peak: f64,
    /// The mean allocation.
    pub has: f64,
}

impl Reader {
    /// The spans of CPU and of memory in which the need of `vm` is known, oldest first.
    pub fn needs(
        &self,
        vm: VmId,
        from: Moment,
        to: Moment,
    ) -> Result<[Vec<NeedSpan>; 2], HistoryError> {
        let rows = self.rows(vm, 1, seconds(from), seconds(to))?;
        Ok(Resource::ALL.map(|resource| {
            let span = |(start, row): &(i64, Row)| {
                let (usage, _) = row.usage_and_limits(resource);
                let peak = match resource {
                    Resource::Cpu => usage.busy,
                    Resource::Memory => usage.peak,
                };
                Some(NeedSpan {
                    from: Moment::from_millis(start * 1000),
                    length: Duration::from_secs(usage.seconds.unsigned_abs()),
                    mean: in_units(resource, usage.mean(usage.need)?),
                    peak: in_units(resource, peak as f64),
                    has: in_units(resource, usage.mean(usage.has)?),
                })
            };
            rows.iter().filter_map(span).collect()
        }))
    }

    /// The peaks of CPU and of memory on each day before `to`, oldest first. Memory goes back to the first sample, and CPU
    /// as far as hours are kept: the row of a day lacks its busiest minute.
    pub fn daily_peaks(&self, vm: VmId, to: Moment) -> Result<[Vec<DailyPeak>; 2], HistoryError> {
        let (guest, _) = self.guest(vm)?;
        let read = |resource, query: &str| {
            let peak = |row: &rusqlite::Row<'_>| {
                let (t, peak, has) = <(i64, f64, f64)>::try_from(row)?;
                Ok(DailyPeak {
                    day: Moment::from_millis(t * 1000),
                    peak: in_units(resource, peak),
                    has: in_units(resource, has),
                })
            };
            let mut select = self.db.prepare(query)?;
            let peaks = select.query_map([guest, seconds(to)], peak)?;
            peaks.collect::<rusqlite::Result<Vec<_>>>()
        };
        let cpu = "SELECT t / 86400 * 86400, max(cpu_busy), cpu_has / cpu_s FROM hour
            WHERE guest = ?1 AND t < ?2 AND cpu_s > 0 GROUP BY 1 ORDER BY 1";
        let memory = "SELECT t, mem_peak, mem_has / mem_s FROM day
            WHERE guest = ?1 AND t < ?2 AND mem_s > 0 ORDER BY t";
        let both =
            read(Resource::Cpu, cpu).and_then(|cpu| Ok([cpu, read(Resource::Memory, memory)?]));
        both.map_err(|why| self.unreadable(why))
    }

    /// The last maximum of the CPU and of the memory of `vm` before `now`, with the time since which the guest has it.
    pub fn maximums(
        &self,
        vm: VmId,
        now: Moment,
    ) -> Result<[Option<(Moment, f64)>; 2], HistoryError> {
        let changes = self.limits(vm, seconds(now) + 1)?;
        Ok([(Resource::Cpu, 1), (Resource::Memory, 3)].map(|(resource, index)| {
            let most = changes.last()?.1[index]?;
            let kept = changes.iter().rev();
            let (since, _) = kept.take_while(|(_, limits)| limits[index] >= Some(most)).last()?;
            Some((Moment::from_millis(since * 1000), in_units(resource, most as f64)))
        }))
    }
}
