//! The CPU usage of a guest in the records, with its maxima.

use std::time::Duration;

use super::{Consolidation, RrdPoint, Timeframe};
use crate::{CommandError, Pvesh};
use vm_autoscale_model::{GuestKind, Moment, NodeName, VmId};

/// The time for which Proxmox VE 9 keeps half hours (pve-cluster: status.c: rrd_def_vm_pve9_0).
pub const RECORDED: Duration = Duration::from_secs(30 * 86_400);

/// One step of the records in which a guest had the VMID. A stopped guest has its `maxcpu` recorded, too.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct CpuRecord {
    pub from: Moment,
    pub to: Moment,
    /// Whether the guest ran. Otherwise its usage is zero.
    pub runs: bool,
    /// The mean usage in cores.
    pub mean: f64,
    /// The usage of the busiest minute in cores. It can be too high if the number of vCPUs changed within the step.
    pub peak: f64,
    /// The mean number of vCPUs.
    pub cpus: f64,
    /// The most memory in MiB, if it was read. That of a VM includes page cache.
    pub memory_peak: Option<f64>,
}

/// Joins the points of the same time. The time of a point is the end of its step (rrdfetch(1)). One answer can have
/// two lengths of steps (pve-cluster: RRD.pm: create_rrd_data), so a step begins at the previous point.
pub(super) fn records(means: &[RrdPoint], maxima: &[RrdPoint]) -> Vec<CpuRecord> {
    let moment = |point: &RrdPoint| Moment::from_millis(point.time.saturating_mul(1000));
    let record = |(before, mean): (&RrdPoint, &RrdPoint)| {
        let max = maxima[maxima.binary_search_by_key(&mean.time, |max| max.time).ok()?];
        Some(CpuRecord {
            from: moment(before),
            to: moment(mean),
            runs: mean.cores().and(max.cores()).is_some(),
            mean: mean.cores().unwrap_or(0.0),
            peak: max.cores().unwrap_or(0.0),
            cpus: mean.maxcpu?,
            memory_peak: max.mebibytes(),
        })
    };
    means.iter().zip(means.iter().skip(1)).filter_map(record).collect()
}

impl Pvesh {
    /// The CPU usage of the last month, oldest first. [`super::cpu_records`] is much faster.
    pub async fn cpu_records(
        &self,
        node: &NodeName,
        guest: (GuestKind, VmId),
    ) -> Result<Vec<CpuRecord>, CommandError> {
        let month = |consolidation| self.points(node, guest, Timeframe::Month, consolidation);
        let maxima = month(Consolidation::Max).await?;
        if maxima.iter().all(|point| point.cores().is_none()) {
            return Ok(Vec::new());
        }
        Ok(records(&month(Consolidation::Average).await?, &maxima))
    }
}
