//! The numbers of the rules for memory that apply with every policy, each with its unit and its reason.

use std::time::Duration;

use vm_autoscale_model::{Mib, Size};

// Balloons.

/// The MiB that one balloon frees in a second, as recorded in emulation. All balloons move at once.
pub const BALLOON_FREES: f64 = 149.0;
/// A size that has not changed for this long is at rest.
pub(crate) const AT_REST: Duration = Duration::from_secs(5);
/// The time after a move of the balloon in which the guest's statistics can still count the reclaim that it caused: two polls of
/// Proxmox VE, and a second for the rounding of their time.
pub(crate) const RECLAIM_SHOWS: Duration = Duration::from_secs(5);
/// How long the scale-up after a deflation waits for free memory. After that, a guest that has not deflated further may shrink.
pub(crate) const FOLLOWS_DEFLATION: Duration = Duration::from_secs(600);
/// How long the agent repeats a target that moves no balloon. QEMU does not report the target, so a failed attempt does not show.
pub(crate) const REPEATS_TARGET: Duration = Duration::from_secs(30);
/// The delay until the file gets a size that the agent has set. In a rise, the next scale-up comes first.
pub(crate) const FILE_FOLLOWS_AFTER: Duration = Duration::from_secs(2);
/// The same for a size of unknown origin, which may be a balloon that is still inflating.
pub(crate) const FILE_FOLLOWS_UNKNOWN_AFTER: Duration = Duration::from_secs(30);

// Rises of the need.

/// The seconds of its rise that a guest stays ahead: the delay from an allocation until the balloon has moved. A rise that has asked
/// for no lead for this long has paused.
pub(crate) const LEAD: Duration = Duration::from_secs(3);
/// A scale-up adds this much of the rise to the lead, so that the next one is not due at once.
pub(crate) const LEAD_STEP: Duration = Duration::from_secs(2);
/// The MiB a second up to which a rise counts. A balloon on KVM gives no more, so no lead helps against a faster one.
pub(crate) const FASTEST_RISE: Size = Size(1024.0);
/// A step of the need below this is a rise only as far as the step before it was one. Linux counts the first page cache, up to its
/// low watermark, as not available (mm/show_mem.c: si_mem_available), which was a step of 48 MiB in a guest of 2 GiB.
pub const SMALL_STEP: Mib = Mib(100);
/// An unused lead goes back when the guest has not asked for it for this long.
pub(crate) const UNUSED_AFTER: Duration = Duration::from_secs(120);
/// If the guest asks for it again within this time, it keeps the lead for as long after each rise.
pub(crate) const RECURS_WITHIN: Duration = Duration::from_secs(15 * 60);

/// A guest rises if its need has grown by [`SMALL_STEP`] within this time, and for as long afterwards.
pub(crate) const RISE_LASTS: Duration = Duration::from_secs(6);
/// Growth that a guest has not used for this long goes back to a neighbour that lacks its configured size. The steps of a job can be
/// a few seconds apart, and the unplug and the return take as long again.
pub(crate) const GROWTH_UNUSED: Duration = Duration::from_secs(10);
/// The time for which a refused scale-up counts as waiting. A guest that still waits is refused again at each tick.
pub(crate) const STILL_WAITS: Duration = Duration::from_secs(3);

// OOM kills.

/// If the usage was above this fraction of the allocation, and drops by [`DROP_OF_KILL`] of it between two ticks, the kernel has killed
/// a program.
pub(crate) const NEARLY_FULL: f64 = 0.9;
pub(crate) const DROP_OF_KILL: f64 = 0.15;
/// The same if a rise of more than [`FAST_RISE`] MiB a second would have filled the guest within this time after its last reading.
pub(crate) const UNSEEN_RISE: Duration = Duration::from_secs(2);
pub(crate) const FAST_RISE: f64 = 150.0;
/// For this long, a need that the guest has held explains a peak that the node has seen. The node reports a peak for up to 80 s.
pub(crate) const STEADY_PEAK_COUNTS: Duration = Duration::from_secs(120);
/// The time for which the scale-up after a kill waits while it is blocked, or while the node lacks the guest's configured memory.
pub(crate) const GROWTH_WAITS: Duration = Duration::from_secs(600);
/// The same for a grown guest whose need has not returned since the kill.
pub(crate) const IDLE_GROWTH_WAITS: Duration = Duration::from_secs(90);
/// The same for memory above the configured size that the node refuses. Balloons free what they can in this time.
pub(crate) const REFUSED_GROWTH_WAITS: Duration = Duration::from_secs(10);
/// The time for which a counted kill waits for the confirmation of the node, whose readings are 5 s apart.
pub(crate) const CONFIRMED_WITHIN: Duration = Duration::from_secs(15);

// What a guest keeps.

/// The smallest change that is worth making for the node.
pub(crate) const WORTHWHILE: Mib = Mib(512);
/// The memory above its margin that a VM keeps when it shrinks for pvestatd's target, so that a small rise causes no scale-up. Below
/// the node's reserve, every VM keeps half of it.
pub(crate) const ABOVE_MARGIN: Mib = Mib(512);

/// The memory beyond earlyoom's threshold, which gives a scale-up the time to arrive.
pub(crate) const EARLYOOM_LEAD: Mib = Mib(256);
/// The smallest allowance for memory that a guest's kernel reserves without writing to it, for example for a crash kernel. The
/// allowance is an eighth of the guest's memory, but at least this.
pub(crate) const RESERVED_LEAST: Mib = Mib(512);
/// The time after an undone shrink in which a container reads the files again that the shrink has dropped.
pub(crate) const CACHE_REFILL: Duration = Duration::from_secs(60);
/// The time for which a guest keeps a page cache that was too small: the window of `adaptive`.
pub(crate) const CACHE_KEPT: Duration = Duration::from_secs(3 * 3600);
/// The same if the reads came within [`CACHE_MISSED_AFTER_SHRINK`] of a shrink, which has then caused them.
pub(crate) const CACHE_KEPT_AFTER_SHRINK: Duration = Duration::from_secs(24 * 3600);
pub(crate) const CACHE_MISSED_AFTER_SHRINK: Duration = Duration::from_secs(3600);
/// The time for which a guest keeps a page cache above its configured size after its reads have ended.
pub(crate) const GROWN_CACHE_KEPT: Duration = Duration::from_secs(3600);
/// The time for which the observer must report reads before a cache grows above that size. Its first report covers at least 20
/// seconds, which makes a minute.
pub(crate) const CACHE_READS_LAST: Duration = Duration::from_secs(40);
/// The fraction of the node that caches may fill. From there on, KSM starts and pvestatd lowers balloons.
pub(crate) const CACHES_FILL_NODE: f64 = 0.8;
/// The MiB a second at which a VM migrates in at 25 Gbit/s, and at which a balloon on KVM frees touched memory (HyperAlloc, EuroSys 2025).
pub(crate) const ARRIVAL_FILLS: Size = Size(2500.0);
pub(crate) const KVM_BALLOON_FREES: Size = Size(973.0);
/// The smallest scale-up for a page cache that is worth a change.
pub(crate) const CACHE_STEP: Mib = Mib(256);
/// The memory that a cache leaves free on the NUMA nodes to which its VM is bound, as on a large node.
pub(crate) const NUMA_RESERVE: Mib = Mib::gib(2);

// The node.

/// The buffer as a fraction of the node, and its range. It lets a VM get reclaimed memory back without waiting for another to shrink.
pub(crate) const BUFFER: f64 = 0.04;
pub(crate) const BUFFER_RANGE: (Mib, Mib) = (Mib(256), Mib::gib(16));
/// The fraction of the buffer that may be missing without a change, and below which the buffer counts as gone.
pub(crate) const SLACK: f64 = 0.25;
/// The configured sizes of the VMs plus their growth may be this multiple of the node's memory for them. The agent takes that much back
/// in time on the days of docs/dev/measurements.md.
pub(crate) const MOST_WITH_GROWTH: f64 = 1.2;
/// The fraction of its configured size that a VM keeps, whatever a grown guest needs.
pub(crate) const KEPT_FROM_GROWTH: f64 = 0.5;
/// With this fraction of the node available, swapping and stalls come from a container at its own limit.
pub(crate) const CLEARLY_AVAILABLE: f64 = 0.2;
/// The memory that one balloon frees in the 20 seconds in which a starting VM fills 8 GiB.
pub(crate) const FREED_DURING_START: Size = Size(BALLOON_FREES * 20.0);
/// The usage of the node is expected to rise by this multiple of its rise in the last two seconds, or in the last twenty if it is faster
/// than a balloon frees memory.
pub(crate) const USAGE_GOES_ON: f64 = 3.0;
pub(crate) const SLOW_USAGE_COUNTS: f64 = 2.0;
pub(crate) const FAST_USAGE_COUNTS: f64 = 20.0;
/// The wait between two shrinks that belong together: long enough for two readings at the new size.
pub(crate) const BETWEEN_STEPS: Duration = Duration::from_secs(10);
/// The time at the beginning of a pause in which the agent takes back unused growth. It outlasts a running change.
pub(crate) const PAUSE_BEGINS: Duration = Duration::from_secs(60);
/// After the agent has reclaimed memory, it returns no spare memory for this long.
pub(crate) const LEAST_CALM: Duration = Duration::from_secs(30);
