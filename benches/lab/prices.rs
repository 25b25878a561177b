//! The cost of an allocation: for holding it, for unmet demand, and for changes.
//!
//! `cost = Σ allocation + unmet · Σ unmet demand + change · changes`, with the sums in core-hours or GiB-hours.

use vm_autoscale_backtest::bill::Bill;
use vm_autoscale_model::Resource;

/// The prices of one resource, as ratios: one core or GiB that is held for an hour costs 1.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Prices {
    /// The price of a core-hour or GiB-hour of unmet demand.
    pub unmet: f64,
    /// The price of one change, in core-hours or GiB-hours.
    pub change: f64,
}

/// The prices of both resources.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct PriceList {
    pub cpu: Prices,
    pub memory: Prices,
}

impl Default for PriceList {
    /// A missing core costs as much as 20 held cores, and a missing GiB as much as 100: a VM without enough memory
    /// stalls or is killed, while a VM without enough CPU is only slow. A change costs as much as 72 core-seconds or
    /// 180 GiB-seconds.
    fn default() -> Self {
        Self {
            cpu: Prices { unmet: 20.0, change: 0.02 },
            memory: Prices { unmet: 100.0, change: 0.05 },
        }
    }
}

impl PriceList {
    /// The prices of `resource`.
    pub fn of_resource(&self, resource: Resource) -> Prices {
        match resource {
            Resource::Cpu => self.cpu,
            Resource::Memory => self.memory,
        }
    }
}

impl Prices {
    /// The cost of `bill`.
    pub fn cost(&self, bill: &Bill) -> f64 {
        bill.allocated + self.unmet * bill.unmet + self.change * bill.changes as f64
    }
}
