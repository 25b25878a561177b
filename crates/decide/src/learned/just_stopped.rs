//! Remembers the VMs that have only just stopped. Nothing tells a shutdown from the first half of a power cycle.

use std::collections::BTreeMap;

use crate::tuning::TUNING;
use vm_autoscale_model::{Mib, Moment, VmId};

/// The last size of each VM, with the first decision at which it did not run.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct JustStopped(BTreeMap<VmId, (Mib, Option<Moment>)>);

impl JustStopped {
    /// Stores the sizes of the `running` VMs. Returns the memory of those that have only just stopped.
    pub(crate) fn record(&mut self, running: &BTreeMap<VmId, Mib>, now: Moment) -> Mib {
        self.0.retain(|vm, (_, stopped)| {
            let at = *stopped.get_or_insert(now);
            !running.contains_key(vm) && at <= now && now.since(at) < TUNING.restarts_within
        });
        let stopped = self.0.values().map(|(size, _)| *size).sum();
        self.0.extend(running.iter().map(|(vm, size)| (*vm, (*size, None))));
        stopped
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_stopped_vm_counts_until_it_runs_again_or_for_half_a_minute() {
        let mut vms = JustStopped::default();
        let mut stopped = |running: &[u32], seconds| {
            let size = |id: &u32| (VmId::try_from(*id).unwrap(), Mib((*id).into()));
            let now = Moment::default() + Duration::from_secs(seconds);
            vms.record(&running.iter().map(size).collect(), now).0
        };
        assert_eq!(stopped(&[100, 200], 0), 0);
        assert_eq!(stopped(&[], 100), 300);
        assert_eq!(stopped(&[100], 129), 200);
        assert_eq!(stopped(&[100], 130), 0);
        assert_eq!(stopped(&[], 131), 100);
        assert_eq!(stopped(&[], 50), 0, "the clock was set back");
    }
}
