//! The warnings about a node that can run out of memory: too much overcommit, huge pages that are refilled, and a ZFS cache that
//! shrinks too slowly.

use vm_autoscale_decide::SAFE_OVERCOMMIT;
use vm_autoscale_host::NodeMemory;
use vm_autoscale_host::file::read_text;
use vm_autoscale_host::khugepaged::{MAX_PTES_NONE, SHRINK_UNDERUSED};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::failover::FailoverAnswer;
use vm_autoscale_model::{Finding, GuestKind, Method, Mib, Resource, Subject};
use vm_autoscale_record::{State, VmState};

/// The warning with its remedies, from the `state` of the agent.
pub(super) fn beyond_safe_limit(state: &State) -> Option<Finding> {
    let figure = state.host.capacity?.overcommit.filter(|it| it.is_unsafe())?;
    let excess = figure.configured_mib.saturating_sub(figure.safe_mib);
    let raise = if figure.refills_huge_pages {
        " No overcommit is safe while khugepaged refills huge pages."
    } else if figure.ratio(figure.safe_mib) + 0.01 < SAFE_OVERCOMMIT {
        " Only managed Linux VMs raise the limit, as far as their need and their minimum (`memory.min`, or else `balloon`) are below \
         their size."
    } else {
        ""
    };
    let text = format!(
        "{figure}. The running VMs are configured with {}, and the node has {} for them, so its OOM killer can end a VM. \
         Stop, migrate or shrink VMs by {excess}.{raise} See /usr/share/doc/vm-autoscale/docs/overcommit.md",
        figure.configured_mib, figure.capacity_mib
    );
    Some(Finding::new(Subject::Node, text))
}

/// The warning for a node that relies on ballooning: it is overcommitted, a failover needs ballooning, or a VM gives memory back.
/// A node with the kernel's default gets none, because the agent replaces that.
pub(super) fn refilled_huge_pages(layout: &Layout, state: &State) -> Option<Finding> {
    let figure = state.host.capacity?.overcommit.filter(|it| it.refills_huge_pages)?;
    let failover_needs_ballooning = state.failover.as_ref().is_some_and(|failover| {
        let mut answers = failover.nodes.iter().map(|loss| loss.ha.answer);
        answers.any(|answer| answer == FailoverAnswer::WithBallooning)
    });
    let relies_on_ballooning = figure.configured_mib > figure.capacity_mib
        || failover_needs_ballooning
        || state.vms.iter().any(gives_memory_back);
    if !relies_on_ballooning {
        return None;
    }
    let mut files = format!("/sys/{}", MAX_PTES_NONE.file);
    if layout.sys().join(SHRINK_UNDERUSED.file).exists() {
        files += &format!(" /sys/{}", SHRINK_UNDERUSED.file);
    }
    let text = format!(
        "this node relies on ballooning, but khugepaged refills the huge pages from which a balloon has freed memory. The agent \
         leaves max_ptes_none alone, because it was changed or cannot be written. Run \
         `printf 'w %s - - - - 0\\n' {files} > /etc/tmpfiles.d/khugepaged.conf` and then \
         `systemd-tmpfiles --create khugepaged.conf`. This also lasts after a reboot"
    );
    Some(Finding::new(Subject::Node, text))
}

/// Whether the balloon of `vm` frees memory also on a node with free capacity: the VM can grow, or it shrinks always.
fn gives_memory_back(vm: &VmState) -> bool {
    let mut memory = vm.ranges.iter().filter(|range| range.resource == Resource::Memory);
    vm.kind == GuestKind::Qemu
        && vm.memory.method != Some(Method::Dimm)
        && memory.any(|range| {
            range.most > range.size || (range.shrinks_always && range.least < range.size)
        })
}

/// The agent counts the ARC above its minimum as free. By default, OpenZFS 2.2 frees only 10,000 pages of it for each
/// request of the kernel (arc_os.c: arc_shrinker_count). That matters only if the guests need the memory of the ARC, or nearly fill the node.
pub(super) fn slow_zfs_cache(layout: &Layout, state: &State) -> Option<Finding> {
    const PARAMETER: &str = "module/zfs/parameters/zfs_arc_shrinker_limit";
    let cache = NodeMemory::arc_reclaimable(&layout.proc()).ok();
    let figure = state.host.capacity?.overcommit?;
    let is_needed =
        |cache: Mib| figure.is_near() || figure.configured_mib + cache > figure.capacity_mib;
    let cache = cache.filter(|cache| *cache > Mib::ZERO && is_needed(*cache))?;
    let limit: u64 = read_text(&layout.sys().join(PARAMETER)).ok()?.trim().parse().ok()?;
    let text = format!(
        "the agent counts {cache} of ZFS cache (ARC) as free memory, but ZFS can free it too slowly for a starting VM, and \
         the node's OOM killer can then end a VM. Run `echo 0 > /sys/{PARAMETER}`. To keep that after a reboot, add \
         `options zfs zfs_arc_shrinker_limit=0` to /etc/modprobe.d/zfs.conf and run `update-initramfs -u -k all`"
    );
    (limit != 0).then(|| Finding::new(Subject::Node, text))
}
