//! The memory that a guest's own out-of-memory daemon wants to see.
//!
//! With `deflate-on-oom`, the guest's `MemTotal` includes the balloon. earlyoom ends programs when less than a tenth of
//! that total is available, long before the kernel takes memory from the balloon.

use crate::tuning::TUNING;
use vm_autoscale_model::{Mib, VmView};

/// The smallest size at which that daemon kills nothing in a guest with this `need`; zero if the total excludes the balloon.
pub(crate) fn least_size(vm: &VmView, need: Mib) -> Mib {
    if !vm.memory.balloon.deflates_on_oom {
        return Mib::ZERO;
    }
    let total = vm.memory.total.get().unwrap_or(vm.memory.configured);
    let total = vm.memory.usable(total + vm.memory.plugged_growth());
    (need + Mib(total.0 / 10) + TUNING.earlyoom_lead).min(total)
}
