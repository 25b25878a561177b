//! Reads the history that Proxmox VE recorded of a VM or a container: `pvesh get /nodes/NODE/qemu/VMID/rrddata`, or
//! `lxc`.

mod cached;
mod cpu;
mod destroyed;

use serde::Deserialize;

pub use cached::{RrdcachedError, cpu_records};
pub use cpu::{CpuRecord, RECORDED};
pub use destroyed::destroyed_guests;

use super::error::CommandError;
use super::pvesh::{Pvesh, fraction};
use vm_autoscale_model::{GuestKind, NodeName, VmId};

/// The time span of the record. A longer time span has means over longer intervals.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Timeframe {
    /// The last day.
    Day,
    /// The last week.
    Week,
    /// The last month.
    Month,
    /// The last year.
    Year,
}

impl Timeframe {
    /// The name of the time span in Proxmox VE.
    pub fn word(self) -> &'static str {
        match self {
            Self::Day => "day",
            Self::Week => "week",
            Self::Month => "month",
            Self::Year => "year",
        }
    }
}

/// The way in which a point sums up its minutes.
#[derive(Debug, Clone, Copy, strum::Display)]
#[strum(serialize_all = "UPPERCASE")]
enum Consolidation {
    Average,
    Max,
}

/// One point of the record. Values are missing if pvestatd or the VM did not run.
#[derive(Debug, Clone, Copy, PartialEq, Deserialize)]
pub struct RrdPoint {
    /// Seconds since 1970.
    pub time: i64,
    /// The CPU usage as a fraction of `maxcpu`.
    #[serde(default, deserialize_with = "fraction")]
    pub cpu: Option<f64>,
    /// The number of vCPUs.
    #[serde(default, deserialize_with = "fraction")]
    pub maxcpu: Option<f64>,
    /// The used memory in bytes.
    #[serde(default, deserialize_with = "fraction")]
    pub mem: Option<f64>,
    /// The configured memory in bytes.
    #[serde(default, deserialize_with = "fraction")]
    pub maxmem: Option<f64>,
}

impl RrdPoint {
    /// The CPU usage in cores. As in `/cluster/resources`, 0 means that there was no second sample yet.
    pub fn cores(&self) -> Option<f64> {
        Some(self.cpu.filter(|cpu| *cpu > 0.0)? * self.maxcpu?)
    }

    /// The used memory in mebibytes. 0 counts as unknown, because a running guest always uses some memory.
    pub fn mebibytes(&self) -> Option<f64> {
        Some(self.mem.filter(|mem| *mem > 0.0)? / f64::from(1 << 20))
    }
}

impl Pvesh {
    /// The record of `vm`, oldest first, as means over a minute or longer.
    pub async fn rrddata(
        &self,
        node: &NodeName,
        guest: (GuestKind, VmId),
        timeframe: Timeframe,
    ) -> Result<Vec<RrdPoint>, CommandError> {
        self.points(node, guest, timeframe, Consolidation::Average).await
    }

    async fn points(
        &self,
        node: &NodeName,
        (kind, vm): (GuestKind, VmId),
        timeframe: Timeframe,
        consolidation: Consolidation,
    ) -> Result<Vec<RrdPoint>, CommandError> {
        let path = format!("/nodes/{node}/{}/{vm}/rrddata", kind.key());
        let args = [
            "get",
            &path,
            "--timeframe",
            timeframe.word(),
            "--cf",
            &consolidation.to_string(),
            "--output-format",
            "json",
        ];
        self.get(&args).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_point_without_values_is_unknown_and_not_zero() {
        let text = r#"[{"time":60},{"time":120,"cpu":0,"maxcpu":4,"mem":0},
            {"time":180,"cpu":0.25,"maxcpu":"4","mem":1073741824.5,"new":{}}]"#;
        let points: Vec<RrdPoint> = serde_json::from_str(text).unwrap();
        let seen: Vec<_> =
            points.iter().map(|p| (p.cores(), p.mebibytes().map(f64::round))).collect();
        assert_eq!(seen, [(None, None), (None, None), (Some(1.0), Some(1024.0))]);
    }
}
