//! Follows the memory that comes with the CPU load of a guest. [The node](crate::node::vcpus_for_memory) limits its vCPUs by that.

use vm_autoscale_model::report::is_full;
use vm_autoscale_model::{MemoryMethod, Reading, Resource, VmView};

use super::Evaluation;
use super::measure::current_usage;
use super::methods::UsableMethod;
use crate::learned::{Activity, ResourceLearned};
use crate::policy::Want;

impl Evaluation<'_> {
    /// Adds the need for memory of `vm` to the `state` of its CPU, for which the policy has this `want`.
    pub(super) fn record_load_memory(
        &self,
        vm: &VmView,
        method: &UsableMethod,
        want: &Want,
        state: &mut ResourceLearned,
    ) {
        let is_followed =
            self.own.memory.method != MemoryMethod::Off && !method.method.limits_cpu_time();
        match &vm.memory.need {
            Reading::Known { value, at, .. } if is_followed && !value.includes_cache => {
                let activity = activity(vm, method, want);
                state.load_memory.record(value.need, *at, method.allocation, activity, self.now);
            }
            // A monitor that is busy for a moment has not ended the load.
            Reading::Unknown(_) if is_followed && vm.memory.allocated().get().is_none() => {}
            _ => state.load_memory = Default::default(),
        }
    }
}

fn activity(vm: &VmView, method: &UsableMethod, want: &Want) -> Activity {
    let usage = current_usage(vm, method.method).0;
    if vm.cpu.is_booting {
        Activity::Boots
    } else if method.grows_to(want.amount) || is_full(Resource::Cpu, usage, method.allocation.0) {
        Activity::Saturated
    } else if is_full(Resource::Cpu, usage, method.configured_size(vm).0) {
        Activity::Works
    } else {
        Activity::Calm
    }
}
