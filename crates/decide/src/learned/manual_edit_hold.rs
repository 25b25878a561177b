//! The time for which the agent does not reverse a change that an admin made by hand.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use vm_autoscale_model::{ByHand, Moment, Reason, Resource, Size, SizeOption, VmId, VmView};

use super::Learned;
use crate::readings::position;

/// A hold on a method that an admin moved by hand.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct ManualEditHold {
    /// The value that the admin set.
    value: Size,
    /// Whether the admin raised the value. `None` for `shares`, which has no direction: then both directions are held.
    up: Option<bool>,
    /// The time at which the agent found the change.
    pub(super) at: Moment,
    /// The length of the hold in milliseconds.
    span_ms: u64,
}

impl ManualEditHold {
    /// Whether the hold forbids a scale-up (`up`) or a shrink.
    pub(crate) fn forbids(self, up: bool) -> bool {
        self.up != Some(up)
    }

    /// The reason for the verdict of `resource`.
    pub(crate) fn reason(self, resource: Resource) -> Reason {
        Reason::HeldByHand { value: resource.amount(self.value), until: self.until() }
    }

    fn until(self) -> Moment {
        self.at + Duration::from_millis(self.span_ms)
    }
}

impl Learned {
    /// Holds the resource of `vm` that an admin changed by hand, for `hold`.
    pub(crate) fn hold(&mut self, vm: &VmView, change: &ByHand, hold: Duration, now: Moment) {
        let method = change.option.method_of(vm.kind());
        let resource = method.resource();
        let from = SizeOption::rank(change.from);
        let to = SizeOption::rank(change.to);
        let held = ManualEditHold {
            value: position(vm, method).map_or(Size::ZERO, Size::from),
            up: (change.option != SizeOption::Shares).then_some(to > from),
            at: now,
            span_ms: u64::try_from(hold.as_millis()).unwrap_or(u64::MAX),
        };
        let state = self.vms.entry(vm.id).or_default();
        state.holds.insert(method, held);
        let resource = state.state_mut(resource);
        resource.last_change = Some(now);
        resource.reset_readings();
    }

    /// A hold that applies to `resource` of `vm` at `now` and that `counts` accepts. No method reverses a change by hand.
    pub(crate) fn manual_edit_hold(
        &self,
        vm: VmId,
        resource: Resource,
        now: Moment,
        counts: impl Fn(ManualEditHold) -> bool,
    ) -> Option<ManualEditHold> {
        let holds = self.vms.get(&vm)?.holds.iter();
        let mut holds = holds.filter(|(method, _)| method.resource() == resource);
        holds.find_map(|(_, hold)| (hold.until() > now && counts(*hold)).then_some(*hold))
    }
}
