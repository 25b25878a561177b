//! The rule for a rising need of memory. It applies with every policy.
//!
//! 1. A rising guest gets its need, its margin, and the few seconds of its rise that the agent needs to react: its lead.
//! 2. What it has not used goes back within minutes, unless the guest keeps asking for it.
//! 3. Once the rise has paused, the unused lead is a [surplus](super::surplus), which any guest in need gets.
//! 4. A VM that boots gets no lead above its configured size while its programs fit.
//!
//! A longer lead would save rises that outrun the balloon. But every program start looks like the beginning of such a rise, and would
//! take many gibibytes from the node.

use vm_autoscale_model::{BoundCause, Reason, Size, VmView};

use super::Evaluation;
use super::bounds::Wanted;
use super::live::memory_method;
use super::methods::UsableMethod;
use super::surplus::Unused;
use crate::gates::margin;
use crate::learned::{ResourceLearned, boots};
use crate::tuning::TUNING;
use crate::usage::Usage;

/// The size with which `vm` stays ahead of its need; zero if the target of its balloon is enough.
pub(super) fn size_with_lead(
    vm: &VmView,
    usage: &Usage,
    method: &UsableMethod,
    state: &ResourceLearned,
) -> Size {
    let needed = Size::from(usage.least) + state.rise.lead();
    // The balloon of a boot closes in on the need, just as a rising need closes in on a balloon.
    let closes_in = state.rise.lead() >= method.grain() || method.to_target < Size::ZERO;
    if !closes_in || needed <= method.target() || method.method != memory_method(vm) {
        return Size::ZERO;
    }
    let step = state.rise.within(TUNING.lead_step);
    let size = needed + step.max(margin(vm, usage.least).into());
    let configured = method.configured_size(vm);
    // The programs of a boot load fast, and then stop.
    let is_booting = vm.container.is_none() && (vm.cpu.is_booting || boots(vm));
    if is_booting && Size::from(usage.least) <= configured { size.min(configured) } else { size }
}

impl Evaluation<'_> {
    /// Adds the `usage` of this tick to the lead of `vm`, and forgets a lead that has gone back and was not wanted again.
    pub(super) fn record_lead(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        usage: &Usage,
        state: &mut ResourceLearned,
    ) {
        let Some(mut lead) = state.lead.take() else {
            return;
        };
        lead.peak = lead.peak.max(usage.need());
        // A time in the future comes from a clock that was set back.
        lead.asked = lead.asked.min(self.now);
        let without = self.size_without_surplus(vm, method, lead.from, lead.peak);
        if self.now.since(lead.asked) >= TUNING.lead_recurs_within && !method.shrinks_to(without) {
            return;
        }
        let ahead = state.rise.lead();
        if ahead >= method.grain() && Size::from(usage.least) + ahead > without {
            lead.record_request(self.now);
        }
        state.lead = Some(lead);
    }

    /// The lead that the guest has not used. Other guests can have it once the rise has paused.
    pub(super) fn unused_lead(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        state: &ResourceLearned,
        wanted: &Wanted,
    ) -> Option<Unused> {
        let lead = state.lead?;
        Some(Unused {
            size: self.size_without_surplus(vm, method, lead.from, lead.peak),
            due: lead.ends(),
            cause: BoundCause::UnusedLead,
            reason: Reason::UnusedAfterRise,
            is_offered: self.now.since(lead.asked) >= TUNING.lead && wanted.is_unasked(method),
        })
    }
}
