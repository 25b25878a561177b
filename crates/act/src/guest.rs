//! Checks whether the guest uses the resources that QEMU got. A plugged vCPU or DIMM is useless until the
//! guest brings it online, and only the guest knows that.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::pools;
use vm_autoscale_model::{Amount, Change, Method, Mib, Moment, OutcomeCause, Reason, VmId};
use vm_autoscale_pve::online_vcpus::OnlineVcpus;
use vm_autoscale_pve::process::{QemuProcess, VcpuThread};
use vm_autoscale_pve::qmp;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum GuestReaction {
    /// The guest uses the new resources, or does not have to do anything.
    UsesAll,
    /// The guest does not use all of them; with the part that it uses.
    UsesPart(OutcomeCause),
    /// The guest does not report its usage; with the reason.
    Unreported(OutcomeCause),
}

/// The time limit for bringing resources online. The guest reports statistics every 2 s.
pub(super) const ONLINE_TIMEOUT: Duration = Duration::from_secs(10);

/// The same for a guest that boots. Its udev rules and its guest agent start late.
pub(super) const ONLINE_TIMEOUT_AT_BOOT: Duration = Duration::from_secs(60);

/// The pause between two readings of a value that has not settled.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The time limit for the balloon and the statistics to settle. Statistics come every 2 s.
const STATISTICS_SETTLE: Duration = Duration::from_secs(6);

/// Linux brings memory online in blocks of this size.
const BLOCK: Mib = Mib(128);

/// Statistics that lack at most this much of QEMU's memory cannot hide a DIMM: the smallest one has four blocks. The
/// kernel of the recorded guest reserves 116 MiB.
const MOST_UNREPORTED: Mib = Mib(3 * BLOCK.0);

/// The guest's memory from its last statistics, if they match QEMU's memory. Otherwise they are probably older than a
/// move of the balloon by pvestatd or an admin.
pub(super) async fn plausible_memory(layout: &Layout, vm: VmId) -> Option<MemoryReading> {
    let reading = read_memory(layout, vm).await.ok()?;
    let expected = reading.in_qemu.saturating_sub(MOST_UNREPORTED)..=reading.in_qemu;
    expected.contains(&reading.online).then_some(reading)
}

/// The online memory of the guest before `change` plugs DIMMs. The guest needs these DIMMs, so the agent waits for new
/// statistics only if there is no `known` reading with the present DIMMs.
pub(super) async fn memory_before_growth(
    layout: &Layout,
    change: &Change,
    known: Option<MemoryReading>,
) -> Option<Mib> {
    match known {
        Some(known) if Amount::Memory(known.in_qemu) == change.from => Some(known.online),
        _ => settled_memory(layout, change.vm).await.ok(),
    }
}

/// Whether the guest uses the result of `change`. `before` is the result of [`memory_before_growth`].
pub(super) async fn guest_reaction(
    layout: &Layout,
    change: &Change,
    before: Option<Mib>,
) -> GuestReaction {
    match (change.method, change.from, change.to) {
        _ if !change.grows() => GuestReaction::UsesAll,
        (Method::Vcpus, _, Amount::Cpu(to)) => {
            let boots = change.reason == Reason::JustStarted;
            let limit = if boots { ONLINE_TIMEOUT_AT_BOOT } else { ONLINE_TIMEOUT };
            reaction_to_vcpus(layout, change.vm, to.ceil(), limit).await
        }
        (Method::Dimm, Amount::Memory(from), Amount::Memory(to)) => {
            let plugged = to.saturating_sub(from);
            reaction_to_dimm(settled_memory(layout, change.vm).await, before, plugged)
        }
        _ => GuestReaction::UsesAll,
    }
}

/// Runs `read`, which reads files of the process or the control group of `vm`, in a thread that may block.
pub(super) async fn read_process<T: Send + 'static>(
    vm: VmId,
    read: impl FnOnce() -> Result<T, OutcomeCause> + Send + 'static,
) -> Result<T, OutcomeCause> {
    let read = pools::CHANGE_PROCESSES.run_for(vm, read).await;
    read.map_err(|_| OutcomeCause::ProcessFilesSilent)?
}

/// Checks that Proxmox VE finds the process of `vm`. Otherwise `qm set` takes the VM for a stopped one and changes only
/// its configuration, which then differs from QEMU until a power cycle.
pub(super) async fn check_process(layout: &Layout, vm: VmId) -> Result<(), OutcomeCause> {
    let layout = layout.clone();
    let find = move || QemuProcess::find(&layout, vm).map_err(OutcomeCause::from_error);
    match read_process(vm, find).await? {
        Some(_) => Ok(()),
        None => Err(OutcomeCause::ProcessEnded),
    }
}

/// The vCPU threads of `vm`, in the order of their numbers.
pub(super) async fn vcpu_threads(
    layout: &Layout,
    vm: VmId,
) -> Result<Vec<VcpuThread>, OutcomeCause> {
    let layout = layout.clone();
    read_process(vm, move || {
        let process = QemuProcess::find(&layout, vm).map_err(OutcomeCause::from_error)?;
        let process = process.ok_or(OutcomeCause::ProcessEnded)?;
        process.vcpu_threads().map_err(OutcomeCause::from_error)
    })
    .await
}

/// Watches the threads of `vm` until all `plugged` vCPUs run, or the time `limit` is over.
pub(super) async fn reaction_to_vcpus(
    layout: &Layout,
    vm: VmId,
    plugged: u32,
    limit: Duration,
) -> GuestReaction {
    let began = Instant::now();
    let mut online = OnlineVcpus::default();
    loop {
        let threads = match vcpu_threads(layout, vm).await {
            Ok(threads) if threads.is_empty() => {
                return GuestReaction::Unreported(OutcomeCause::NoVcpuThreads);
            }
            Ok(threads) => threads,
            Err(why) => return GuestReaction::Unreported(why),
        };
        let running = threads.len() as u32 - online.count_offline(began.elapsed(), &threads);
        if running >= plugged {
            return GuestReaction::UsesAll;
        }
        if began.elapsed() >= limit {
            return GuestReaction::UsesPart(OutcomeCause::VcpusOffline { plugged, running });
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// After a DIMM is online, the memory of the guest is larger by its size, minus the part that the kernel reserves.
fn reaction_to_dimm(
    now: Result<Mib, OutcomeCause>,
    before: Option<Mib>,
    plugged: Mib,
) -> GuestReaction {
    let (now, before) = match (now, before) {
        (Ok(now), Some(before)) => (now, before),
        (Err(why), _) => return GuestReaction::Unreported(why),
        (_, None) => return GuestReaction::Unreported(OutcomeCause::NoMemoryBefore),
    };
    let used = now.saturating_sub(before);
    // A difference of less than a block is no offline memory: pvestatd moves the balloon by 100 MiB at a time.
    // The total of the recorded guest rises by the whole DIMM; a 32nd leaves room for page structures (a 64th).
    if plugged.saturating_sub(used) < BLOCK.max(Mib(plugged.0 / 32)) {
        return GuestReaction::UsesAll;
    }
    GuestReaction::UsesPart(OutcomeCause::MemoryOffline { plugged, online: used })
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct MemoryReading {
    /// All memory that QEMU has.
    in_qemu: Mib,
    /// All memory that the guest has brought online, including the balloon, minus the part that the kernel reserves.
    online: Mib,
    /// The size of the balloon.
    inflated: Mib,
    /// The time of the guest's statistics.
    updated: Moment,
}

async fn read_memory(layout: &Layout, vm: VmId) -> Result<MemoryReading, OutcomeCause> {
    let answers = qmp::query_guest_memory(&layout.qmp_socket(vm)).await;
    let answers = answers.map_err(OutcomeCause::from_error)?;
    let in_qemu = answers.memory?.total();
    let inflated =
        answers.balloon?.map_or(Mib(0), |balloon| in_qemu.saturating_sub(balloon.actual));
    let stats = answers.guest_stats?;
    match stats.and_then(|stats| Some((stats.total?, stats.last_update?))) {
        Some((total, updated)) => Ok(MemoryReading {
            in_qemu,
            // The total of Windows includes the balloon (virtio-win: Balloon/app/memstat.cpp).
            online: if total + inflated > in_qemu { total } else { total + inflated },
            inflated,
            updated,
        }),
        None => Err(OutcomeCause::NoTotalMemory),
    }
}

/// The online memory of the guest, from statistics that are newer than the last move of the balloon. A balloon that
/// releases memory increases the total in the same way as a DIMM.
async fn settled_memory(layout: &Layout, vm: VmId) -> Result<Mib, OutcomeCause> {
    let deadline = Instant::now() + STATISTICS_SETTLE;
    let mut first = read_memory(layout, vm).await?;
    loop {
        sleep(POLL_INTERVAL).await;
        let why = match read_memory(layout, vm).await {
            Ok(next) if next.inflated != first.inflated => {
                first = next;
                OutcomeCause::Unsettled
            }
            Ok(next) if next.updated > first.updated => return Ok(next.online),
            Ok(_) => OutcomeCause::Unsettled,
            // The monitor serves one client at a time, so the next reading can succeed.
            Err(why) => why,
        };
        if Instant::now() >= deadline {
            return Err(why);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_of_pvestatd_is_no_offline_block() {
        let is_used = |rise| {
            reaction_to_dimm(Ok(Mib(2000) + rise), Some(Mib(2000)), Mib(512))
                == GuestReaction::UsesAll
        };
        assert!(is_used(Mib(412)));
        assert!(!is_used(MOST_UNREPORTED));
    }

    #[test]
    fn one_offline_dimm_of_twelve_makes_a_scale_up_partial() {
        let reaction = reaction_to_dimm(Ok(Mib(2000 + 11 * 512)), Some(Mib(2000)), Mib(12 * 512));
        assert!(matches!(reaction, GuestReaction::UsesPart(_)));
    }

    #[test]
    fn a_dimm_counts_when_the_guests_own_total_rose_by_it() {
        let reaction = |now, before| reaction_to_dimm(Ok(Mib(now)), before, Mib(1024));
        assert_eq!(reaction(3000, Some(Mib(1990))), GuestReaction::UsesAll);
        assert!(matches!(reaction(1990, Some(Mib(1990))), GuestReaction::UsesPart(_)));
        assert!(matches!(reaction(2500, Some(Mib(1990))), GuestReaction::UsesPart(_)));
        assert!(matches!(reaction(3000, None), GuestReaction::Unreported(_)));
        let gone = reaction_to_dimm(Err(OutcomeCause::Unsettled), Some(Mib(1)), Mib(1024));
        assert_eq!(gone, GuestReaction::Unreported(OutcomeCause::Unsettled));
    }
}
