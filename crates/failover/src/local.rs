//! Measures what only a node knows of itself: its own use of memory, and the peaks of its guests.

use std::path::Path;
use std::time::Duration;

use crate::facts::LEAST_OWN_USE;
use vm_autoscale_history::{FILE, Guest, Reader};
use vm_autoscale_host::NodeMemory;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::report::PressureKind;
use vm_autoscale_model::{Mib, Moment, VmId};
use vm_autoscale_observe::LocalGuest;
use vm_autoscale_options::VmConfig;
use vm_autoscale_pve::rrd::RECORDED;
use vm_autoscale_pve::{Cgroup, ContainerCgroup};

/// The days of data that a peak needs to count. Fewer would miss the weekly jobs.
pub const WEEK: Duration = Duration::from_secs(7 * 86_400);

/// The highest need of a guest in the samples of this node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Peak {
    pub need: Mib,
    /// Whether the samples cover a week.
    pub is_proven: bool,
}

/// The memory that the node uses beside its guests, without the caches that it can drop. The guests are found by their
/// control groups, because one that starts or migrates to this node is not yet among the `running` ones. Blocks.
pub fn own_use(layout: &Layout, running: &[LocalGuest]) -> Option<Mib> {
    let memory = NodeMemory::read(&layout.proc()).ok()?;
    let unknown = VmConfig::parse("");
    let of_vm = |id: VmId| {
        let guest = running.iter().find(|it| it.id == id);
        let config = guest.and_then(|it| it.config.as_deref().ok()).unwrap_or(&unknown);
        let in_huge_pages = config.hugepages.map_or(Mib::ZERO, |_| config.memory);
        Some(Cgroup::new(layout, id).memory().ok()?.occupied(config) + in_huge_pages)
    };
    let of_container = |id| Some(ContainerCgroup::new(layout, id).memory().ok()?.occupied());
    let by_vms: Mib = guests_in(&layout.qemu_slice()).filter_map(of_vm).sum();
    let by_containers: Mib = guests_in(&layout.container_groups()).filter_map(of_container).sum();
    let used = memory.total.saturating_sub(memory.free());
    Some(used.saturating_sub(by_vms + by_containers).max(LEAST_OWN_USE))
}

/// The guests with a control group `101` or `101.scope` in `parent`.
fn guests_in(parent: &Path) -> impl Iterator<Item = VmId> {
    let groups = parent.read_dir().into_iter().flatten().flatten();
    groups.filter_map(|it| it.path().file_stem()?.to_str()?.parse().ok())
}

/// The peak of `guest` in the last weeks; `None` if its samples cannot be read. Blocks.
pub fn peak(layout: &Layout, guest: &LocalGuest, now: Moment) -> Option<Peak> {
    let config = guest.valid_config().ok()?;
    let only = Guest::new(guest.id, guest.kind, config.uuid.clone(), &config.name);
    let reader = Reader::open(&layout.data_dir().join(FILE)).ok()?;
    let reader = reader.restricted_to(Some(only.with_uid(config.uid.clone())));
    let [_, spans] = reader.needs(guest.id, now - RECORDED, now).ok()?;
    // A guest under memory pressure needed more than it had. Page cache can be reclaimed.
    let [_, pressure_events] = reader.pressure_events(guest.id, now - RECORDED, now).ok()?;
    let under_pressure = pressure_events.iter().filter(|it| it.kind != PressureKind::CacheMisses);
    let needs = spans.iter().map(|span| span.peak).chain(under_pressure.map(|event| event.size));
    Some(Peak {
        need: needs.map(Mib::from_f64).max().unwrap_or_default(),
        is_proven: spans.iter().map(|span| span.length).sum::<Duration>() >= WEEK,
    })
}
