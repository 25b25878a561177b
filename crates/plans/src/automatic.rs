//! `prepare: true`: which resources of a VM the agent prepares by itself.
//!
//! Each preparation records the limits that it was for. The agent prepares while the limits differ from that record; a new
//! configured size changes those that are percentages. It also prepares again when the VM has lost its range, unless the admin has
//! declined it or a tool keeps taking it away.

use std::time::Duration;

use vm_autoscale_model::{
    ConfiguredOptions, CpuMethod, MemoryMethod, Method, Moment, Resource, VmSettings,
};
use vm_autoscale_options::Advice;
use vm_autoscale_options::advice::resize::size_of;
use vm_autoscale_preparation::{PreparedRange, Ranges};

use crate::reach::top;

/// The agent gives up after it has restored a range this many times within [`REPEATS_WITHIN`]. A nightly playbook stays below that.
const MOST_REPEATS: usize = 3;
const REPEATS_WITHIN: Duration = Duration::from_secs(24 * 3600);

/// The record for following `advice` in a VM with the settings `own` and the options `next`. It `plugs` if it grows through virtio-mem.
pub(super) fn ranges(
    own: &VmSettings,
    next: &ConfiguredOptions,
    advice: &Advice,
    plugs: bool,
) -> Ranges {
    let cpu = match own.cpu.method {
        CpuMethod::Off => None,
        CpuMethod::Cpulimit => Some(Method::Cpulimit),
        CpuMethod::Auto | CpuMethod::Vcpus => Some(Method::Vcpus),
    };
    let memory = match own.memory.method {
        MemoryMethod::Off => None,
        MemoryMethod::Dimm => Some(Method::Dimm),
        _ if plugs => Some(Method::VirtioMem),
        MemoryMethod::Auto | MemoryMethod::Balloon | MemoryMethod::VirtioMem => {
            Some(Method::Balloon)
        }
    };
    let range = |method: Method| {
        let resource = method.resource();
        let grows = top(advice.growth, resource) > size_of(next, resource).map(|size| size.value());
        let range = PreparedRange {
            min: own.minimum(resource, next),
            max: own.maximum(resource, next),
            method,
            was_blocked: !grows && advice.obstacles.contains_key(&resource),
            repeated: Vec::new(),
        };
        (resource, range)
    };
    cpu.into_iter().chain(memory).map(range).collect()
}

/// The resources whose `wanted` range is not the `recorded` one, or whose obstacle has gone since.
pub(super) fn due(wanted: &Ranges, recorded: &Ranges, own: &VmSettings) -> Vec<Resource> {
    let is_done = |wanted: &PreparedRange, done: &PreparedRange| {
        has_same_limits(wanted, done, own) && (wanted.was_blocked || !done.was_blocked)
    };
    let open = wanted.iter().filter(|(resource, wanted)| {
        !recorded.get(resource).is_some_and(|done| is_done(wanted, done))
    });
    open.map(|(resource, _)| *resource).collect()
}

/// The value of [`PreparedRange::repeated`] if the agent restores the range that was `done` once more, `now`. `None` if it gives up.
pub(super) fn repeat(done: &PreparedRange, now: Moment) -> Option<Vec<Moment>> {
    if done.repeated.len() >= MOST_REPEATS {
        return None;
    }
    let recent = done.repeated.iter().copied().filter(|at| now.since(*at) < REPEATS_WITHIN);
    Some(recent.chain([now]).collect())
}

/// Whether the two records are for the same limits. That `auto` among the settings `own` has come to prefer virtio-mem is no new limit.
fn has_same_limits(wanted: &PreparedRange, done: &PreparedRange, own: &VmSettings) -> bool {
    let is_new_default =
        own.memory.method == MemoryMethod::Auto && wanted.method.includes(done.method);
    (wanted.min, wanted.max) == (done.min, done.max)
        && (wanted.method == done.method || is_new_default)
}
