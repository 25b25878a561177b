//! The parts of a proposal that the next decision needs: consecutive readings, and growths for which the node had no room.

use super::Learned;
use crate::proposal::Proposal;
use vm_autoscale_model::{Moment, Reason};

impl Learned {
    /// Counts the reading behind `proposal`, and stores whether the node refused the growth or a part of it. A proposal
    /// without a reading resets the counts.
    pub(crate) fn record_proposal(&mut self, proposal: &Proposal, now: Moment) {
        let verdict = &proposal.verdict;
        let Some(vm) = self.vms.get_mut(&verdict.vm) else {
            return;
        };
        let state = vm.state_mut(verdict.resource);
        state.low = state.low.after(proposal.low_reading);
        state.calm = state.calm.after(proposal.reclaimable_reading);
        let refused = &mut state.refused;
        match verdict.reason {
            Reason::HostFull { .. } => *refused = Some(now),
            _ if proposal.is_cut() => *refused = Some(now),
            Reason::WaitsForRoom { .. } => {}
            _ => *refused = None,
        }
    }

    /// Whether the node had no room for the memory of any guest recently.
    pub(crate) fn has_refused_memory(&self, now: Moment) -> bool {
        self.vms.values().any(|vm| vm.memory.was_refused(now))
    }
}
