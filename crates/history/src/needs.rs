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

impl Reader {
    /// The spans of CPU and of memory in which the need of `vm` is known, oldest first.
    ///
    /// # Errors
    /// The guest has no samples, or the database is not readable.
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

    /// The last maximum of the CPU and of the memory of `vm` before `now`, with the time since which the guest has it.
    ///
    /// # Errors
    /// The guest has no samples, or the database is not readable.
    pub fn maximums(
        &self,
        vm: VmId,
        now: Moment,
    ) -> Result<[Option<(Moment, f64)>; 2], HistoryError> {
        let changes = self.limits(vm, seconds(now) + 1)?;
        Ok(
            [(Resource::Cpu, 1), (Resource::Memory, 3)].map(|(resource, index)| {
                let most = changes.last()?.1[index]?;
                let kept = changes.iter().rev();
                let (since, _) = kept
                    .take_while(|(_, limits)| limits[index] >= Some(most))
                    .last()?;
                Some((
                    Moment::from_millis(since * 1000),
                    in_units(resource, most as f64),
                ))
            }),
        )
    }
}
