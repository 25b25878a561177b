//! Measures what only a node knows of itself: its own use of memory, and the peaks of its guests.

use std::time::Duration;

use super::LEAST_OWN_USE;
use vm_autoscale_history::{FILE, Guest, Reader};
use vm_autoscale_host::NodeMemory;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::report::SignKind;
use vm_autoscale_model::{GuestKind, Mib, Moment};
use vm_autoscale_observe::LocalGuest;
use vm_autoscale_pve::rrd::RECORDED;
use vm_autoscale_pve::{Cgroup, ContainerCgroup};

/// The evidence from which a peak counts. A shorter one misses the weekly jobs.
pub(crate) const WEEK: Duration = Duration::from_secs(7 * 86_400);

/// The highest need of a guest in the samples of this node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Peak {
    pub(crate) need: Mib,
    /// Whether the samples cover a week.
    pub(crate) is_proven: bool,
}

/// The memory that the node uses beside its `running` guests, without the caches that it can drop. Blocks.
pub(crate) fn own_use(layout: &Layout, running: &[LocalGuest]) -> Option<Mib> {
    let memory = NodeMemory::read(&layout.proc()).ok()?;
    let occupied = |guest: &LocalGuest| {
        let config = guest.config.as_ref().ok()?;
        Some(match guest.kind {
            GuestKind::Lxc => ContainerCgroup::new(layout, guest.id)
                .memory()
                .ok()?
                .occupied(),
            GuestKind::Qemu => {
                let in_huge_pages = config.hugepages.map_or(Mib::ZERO, |_| config.memory);
                Cgroup::new(layout, guest.id)
                    .memory()
                    .ok()?
                    .occupied(config)
                    + in_huge_pages
            }
        })
    };
    let used = memory.total.saturating_sub(memory.free());
    let by_guests = running.iter().filter_map(occupied).sum();
    Some(used.saturating_sub(by_guests).max(LEAST_OWN_USE))
}

/// The peak of `guest` in the last weeks. Without readable samples, it is not proven. Blocks.
pub(crate) fn peak(layout: &Layout, guest: &LocalGuest, now: Moment) -> Peak {
    let read = || {
        let config = guest.valid_config().ok()?;
        let only = Guest::new(guest.id, guest.kind, config.uuid.clone(), &config.name);
        let reader = Reader::open(&layout.data_dir().join(FILE)).ok()?;
        let reader = reader.restricted_to(Some(only.with_uid(config.uid.clone())));
        let [_, spans] = reader.needs(guest.id, now - RECORDED, now).ok()?;
        // A guest that was short needed more than it had. A cache can give way.
        let [_, signs] = reader.signs(guest.id, now - RECORDED, now).ok()?;
        let short = signs.iter().filter(|it| it.kind != SignKind::CacheMisses);
        let needs = (spans.iter().map(|span| span.peak)).chain(short.map(|sign| sign.size));
        Some(Peak {
            need: needs.map(Mib::from_f64).max()?,
            is_proven: spans.iter().map(|span| span.length).sum::<Duration>() >= WEEK,
        })
    };
    read().unwrap_or_default()
}
