//! The growths for which the node had no room.

use super::Learned;
use crate::model::{Moment, Reason, Resource, VmId};

impl Learned {
    /// Stores whether the node refused a growth (`reason`), or granted only a part of it (`is_cut`).
    pub(in crate::decide) fn note_room(
        &mut self,
        vm: VmId,
        resource: Resource,
        reason: &Reason,
        is_cut: bool,
        now: Moment,
    ) {
        let Some(vm) = self.vms.get_mut(&vm) else {
            return;
        };
        let refused = &mut vm.resource(resource).refused;
        match reason {
            Reason::HostFull { .. } => *refused = Some(now),
            _ if is_cut => *refused = Some(now),
            Reason::WaitsForRoom { .. } => {}
            _ => *refused = None,
        }
    }

    /// Whether the node had no room for the memory of any guest recently.
    pub(in crate::decide) fn has_refused_memory(&self, now: Moment) -> bool {
        self.vms.values().any(|vm| vm.memory.was_refused(now))
    }
}
