//! The need of a grown VM in its last minutes. It outlasts a stop of any length, so that the next boot can have that memory.

use serde::{Deserialize, Serialize};

use crate::tuning::TUNING;
use vm_autoscale_model::{Mib, Moment, VmView};

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct RecentNeed {
    /// The highest need in the present period and in the one before it.
    peak: Mib,
    /// The start of the present period, and its highest need.
    #[serde(skip)]
    period: Option<(Moment, Mib)>,
}

impl RecentNeed {
    pub(crate) fn is_empty(&self) -> bool {
        self.peak == Mib::ZERO
    }

    /// Zero unless the VM was grown.
    pub(crate) fn peak(&self) -> Mib {
        self.peak
    }

    /// Adds the `need` of `vm` at `now`.
    pub(crate) fn record(&mut self, vm: &VmView, need: Mib, now: Moment) {
        let is_grown = vm.memory.plugged_growth() > Mib::ZERO;
        let need = if is_grown { need } else { Mib::ZERO };
        let started = vm.uptime.get().map(|uptime| now - uptime);
        let of_this_run = |(since, _): &(Moment, Mib)| started <= Some(*since) && *since <= now;
        let (since, highest) = self.period.filter(of_this_run).unwrap_or((now, need));
        if now.since(since) >= TUNING.need_before_stop {
            self.peak = highest.max(need);
            self.period = Some((now, need));
        } else {
            self.peak = self.peak.max(need);
            self.period = Some((since, highest.max(need)));
        }
    }
}
