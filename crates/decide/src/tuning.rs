//! The numbers on the path of a rise of memory, from the reading to the plan. Each has its unit in its type, and its reason beside it.
//!
//! They are no settings: the bounds of the twin test hold only for these values, and most of them depend on each other.

use std::ops::Mul;
use std::time::Duration;

use vm_autoscale_model::{Mib, Size};

pub(crate) struct Tuning {
    // The lead of a rise.
    /// The seconds of its rise that a guest stays ahead: the delay from an allocation until the balloon has moved. A rise that has
    /// asked for no lead for this long has paused.
    pub(crate) lead: Duration,
    /// A scale-up adds this much of the rise to the lead, so that the next one is not due at once.
    pub(crate) lead_step: Duration,
    /// The speed up to which a rise counts. A balloon on KVM gives no more, so no lead helps against a faster one.
    pub(crate) fastest_rise: Speed,
    /// A step of the need below this is a rise only as far as the step before it was one. Linux counts the first page cache, up to its
    /// low watermark, as not available (mm/show_mem.c: si_mem_available), which was a step of 48 MiB in a guest of 2 GiB.
    pub(crate) small_step: Mib,
    /// A guest rises if its need has grown by [`Self::small_step`] within this time, and for as long afterwards. That bridges the
    /// pauses of a program that takes its memory in steps.
    pub(crate) rise_lasts: Duration,
    /// A VM with a range keeps the memory for this much of its rise, also while another guest needs it.
    pub(crate) rise_keeps: Duration,
    /// An unused lead goes back when the guest has not asked for it for this long. A policy would keep it for hours.
    pub(crate) lead_unused_after: Duration,
    /// If the guest asks for it again within this time, it keeps the lead for as long after each rise. A job that recurs then causes no
    /// changes.
    pub(crate) lead_recurs_within: Duration,
    /// Growth that a guest has not used for this long goes back to a neighbour that lacks its configured size. The steps of a job can
    /// be a few seconds apart, and the unplug and the return take as long again.
    pub(crate) growth_unused: Duration,

    // The policy `adaptive`. `present/rule.rs` and docs/policies.md state these numbers too.
    /// A guest that uses all of its memory, is under memory pressure or has had an OOM kill grows by this, because its need cannot be
    /// measured.
    pub(crate) shortage_growth: Factor,
    /// The time for which a guest keeps the size for a peak, or for a page cache that was too small. With two hours, shrinks cause
    /// twice as many shortages.
    pub(crate) peak_window: Duration,
    /// The extension of that window for each shrink that was reversed, so that a periodic load ends up inside it.
    pub(crate) window_per_reversal: Duration,
    /// The size that is enough for now follows the peak of this time. Older peaks yield to other guests.
    pub(crate) enough_window: Duration,
    /// DIMMs that follow each other within this time belong to one rise. They get no lead, so each doubles the margin instead.
    pub(crate) dimms_of_one_rise: Duration,
    /// The largest number of those doublings in one rise, because DIMMs rarely go back.
    pub(crate) most_doublings: u32,

    // OOM kills in a guest.
    /// If the usage was above this part of the allocation, and drops by [`Self::drop_of_kill`] between two ticks, the kernel has killed
    /// a program.
    pub(crate) full_before_kill: Factor,
    /// That drop, as a part of the allocation. The kernel kills the largest program, so it is large.
    pub(crate) drop_of_kill: Factor,
    /// A guest that has rested with this much available memory was not about to run out, so its drop is the end of a job.
    pub(crate) still_free: Mib,
    /// A faster rise can fill a guest between two readings, so a drop after it can be a kill too.
    pub(crate) fast_rise: Speed,
    /// The time for which such a rise can go on after its last reading.
    pub(crate) unseen_rise: Duration,
    /// For this long, a need that the guest has held explains a peak that the node has seen. The node reports a peak for up to 80 s.
    pub(crate) steady_peak_counts: Duration,
    /// The time for which a counted kill waits for the confirmation of the node, whose readings are 5 s apart.
    pub(crate) kill_confirmed_within: Duration,
    /// The time for which the scale-up after a kill or a deflation waits for free memory or for the end of an obstacle. After that, the
    /// event says little about the need.
    pub(crate) growth_waits: Duration,
    /// The same for a grown guest whose need has not returned since the kill.
    pub(crate) idle_growth_waits: Duration,
    /// The same for memory above the configured size that the node refuses. Balloons free what they can in this time.
    pub(crate) refused_growth_waits: Duration,

    // Starts and stops of a VM.
    /// For this long after its start, a VM gets its configured size. Databases, Java and kubelet size themselves by the resources that
    /// they find when they start.
    pub(crate) start_lasts: Duration,
    /// A need counts for the next boot for between one and two of these periods. Services end before their VM does, so its last need
    /// says little.
    pub(crate) need_before_stop: Duration,
    /// A stopped VM keeps its memory from other guests for this long, because it may be in a power cycle.
    pub(crate) restarts_within: Duration,

    // What a guest keeps.
    /// The number of consecutive low readings before a shrink, so that one odd reading causes none.
    pub(crate) low_readings: u32,
    /// The smallest change that is worth making for the node, because each change has a cost.
    pub(crate) worthwhile: Mib,
    /// The memory above its margin that a VM keeps when it shrinks for pvestatd's target, so that a small rise causes no scale-up.
    /// Below the node's reserve, every VM keeps half of it.
    pub(crate) above_margin: Mib,
    /// The part of its configured size that a VM keeps, whatever a grown guest needs. The safe limit of overcommit therefore counts on
    /// no more than the rest.
    pub(crate) kept_from_growth: Factor,
    /// The free memory that Windows keeps from the growth of others. Its statistics come seconds late, so it must outlast a fast rise
    /// until the agent has seen that and has taken growth back.
    pub(crate) free_in_windows: Mib,
    /// The memory beyond earlyoom's threshold, which gives a scale-up the time to arrive.
    pub(crate) earlyoom_lead: Mib,
    /// The smallest allowance for memory that a guest's kernel reserves without writing to it, for example for a crash kernel. The
    /// allowance is an eighth of the guest's memory, but at least this.
    pub(crate) least_kernel_reserve: Mib,
    /// The wait between two shrinks that belong together: long enough for two readings at the new size.
    pub(crate) between_steps: Duration,
    /// The time at the beginning of a pause in which the agent takes back unused growth. It outlasts a running change.
    pub(crate) pause_begins: Duration,

    // The page cache of a guest.
    /// The smallest scale-up for a page cache that is worth a change.
    pub(crate) cache_step: Mib,
    /// The time after an undone shrink in which a container reads the files again that the shrink has dropped.
    pub(crate) cache_refill: Duration,
    /// Reads that come within this time of a shrink were caused by it.
    pub(crate) cache_missed_after_shrink: Duration,
    /// The guest then keeps its cache for this long, so that a daily job finds it.
    pub(crate) cache_kept_after_shrink: Duration,
    /// The time for which the observer must report reads before a cache grows above the configured size. Its first report covers at
    /// least 20 seconds, which makes a minute.
    pub(crate) cache_reads_last: Duration,
    /// The time for which a guest keeps such a cache after its reads have ended. A cache that is large enough causes no reads, so only
    /// a shrink shows whether it is in use.
    pub(crate) grown_cache_kept: Duration,
    /// The part of the node that caches may fill. From there on, KSM starts and pvestatd lowers balloons.
    pub(crate) caches_fill_node: Factor,
    /// The memory that a cache leaves free on the NUMA nodes to which its VM is bound, as on a large node.
    pub(crate) numa_reserve: Mib,
    /// A VM migrates in this fast at 25 Gbit/s, and caches must make way in time.
    pub(crate) arrival_fills: Speed,
    /// A balloon on KVM frees touched memory this fast (HyperAlloc, EuroSys 2025).
    pub(crate) kvm_balloon_frees: Speed,

    // The node.
    /// The buffer as a part of the node. It lets a VM get reclaimed memory back without waiting for another to shrink.
    pub(crate) buffer: Factor,
    /// The range of the buffer, because the rise of a guest does not depend on the size of its node.
    pub(crate) buffer_range: (Mib, Mib),
    /// The part of the buffer that may be missing without a change, and below which the buffer counts as gone. The node's usage always
    /// moves a little.
    pub(crate) slack: Factor,
    /// The part of the buffer that growth leaves free if no VM can give more. The rest saves a job, which matters more.
    pub(crate) buffer_beside_growth: Factor,
    /// The part of its margin that a VM keeps when the only other memory is that of a job. Memory pressure begins at a half.
    pub(crate) margin_beside_growth: Factor,
    /// The configured sizes of the VMs plus their growth may be this multiple of the node's memory for them. The agent takes that much
    /// back in time on the days of docs/dev/measurements.md.
    pub(crate) most_with_growth: Factor,
    /// With this part of the node available, swapping and stalls come from a container at its own limit.
    pub(crate) clearly_available: Factor,
    /// The usage of the node is expected to rise by this multiple of its recent rise, so that one step of it takes no memory that
    /// guests use.
    pub(crate) usage_goes_on: Factor,
    /// The time that counts as recent for that.
    pub(crate) slow_usage_counts: Duration,
    /// The same for a rise that is faster than a balloon frees memory, so that balloons must start earlier.
    pub(crate) fast_usage_counts: Duration,
    /// The time in which a starting VM fills 8 GiB. What a balloon frees later is too late for it.
    pub(crate) start_fills_for: Duration,
    /// The time for which a refused scale-up counts as waiting. A guest that still waits is refused again at each tick.
    pub(crate) still_waits: Duration,
    /// A request that was refused recently is granted only when this part of the node is free beyond its smallest step. Without it,
    /// small amounts would each cause a change.
    pub(crate) hysteresis: Factor,
    /// The largest such amount of memory, so that a guest on a large node does not wait for many gibibytes.
    pub(crate) most_hysteresis: Mib,
    /// The time after a refusal in which that applies, so that a small scale-up is only delayed.
    pub(crate) hysteresis_lasts: Duration,
    /// After the agent has reclaimed memory, it returns no spare memory for this long, even without a cooldown.
    pub(crate) least_calm: Duration,

    // Balloons.
    /// One balloon frees memory this fast, as recorded in emulation. All balloons move at once.
    pub(crate) balloon_frees: Speed,
    /// A size that has not changed for this long is at rest, and the guest's statistics no longer count the reclaim that its move has
    /// caused: two polls of Proxmox VE, and a second for the rounding of their time.
    pub(crate) at_rest: Duration,
    /// How long the agent repeats a target that moves no balloon. QEMU does not report the target, so a failed attempt does not show.
    pub(crate) repeats_target: Duration,
    /// The delay until the file gets a size that the agent has set. In a rise, the next scale-up comes first.
    pub(crate) file_follows_after: Duration,
    /// The same for a size of unknown origin, which may be a balloon that is still inflating.
    pub(crate) file_follows_unknown_after: Duration,

    // virtio-mem.
    /// The time within which the statistics show memory that is online.
    pub(crate) plug_shows_within: Duration,
    /// The time after which a request without an effect has failed.
    pub(crate) plug_fails_after: Duration,
    /// The time after which a failure is reported, so that one that passes raises no warning.
    pub(crate) plug_failure_lasts_from: Duration,
    /// The least growth in which [`vm_autoscale_model::MemoryView::offline`] finds offline memory.
    pub(crate) measurable_plug: Mib,
    /// The pause between two calls to the guest agent, which can start later than the driver.
    pub(crate) guest_agent_pause: Duration,
    /// The same after a failure, when a visit is unlikely to help.
    pub(crate) guest_agent_pause_after_failure: Duration,
}

pub(crate) const TUNING: Tuning = Tuning {
    lead: Duration::from_secs(3),
    lead_step: Duration::from_secs(2),
    fastest_rise: Speed(1024.0),
    small_step: Mib(100),
    rise_lasts: Duration::from_secs(6),
    rise_keeps: Duration::from_secs(30),
    lead_unused_after: Duration::from_mins(2),
    lead_recurs_within: Duration::from_mins(15),
    growth_unused: Duration::from_secs(10),

    shortage_growth: Factor(1.5),
    peak_window: Duration::from_hours(3),
    window_per_reversal: Duration::from_hours(1),
    enough_window: Duration::from_mins(10),
    dimms_of_one_rise: Duration::from_mins(1),
    most_doublings: 4,

    full_before_kill: Factor(0.9),
    drop_of_kill: Factor(0.15),
    still_free: Mib(64),
    fast_rise: Speed(150.0),
    unseen_rise: Duration::from_secs(2),
    steady_peak_counts: Duration::from_mins(2),
    kill_confirmed_within: Duration::from_secs(15),
    growth_waits: Duration::from_mins(10),
    idle_growth_waits: Duration::from_secs(90),
    refused_growth_waits: Duration::from_secs(10),

    start_lasts: Duration::from_mins(5),
    need_before_stop: Duration::from_mins(10),
    restarts_within: Duration::from_secs(30),

    low_readings: 2,
    worthwhile: Mib(512),
    above_margin: Mib(512),
    kept_from_growth: Factor(0.5),
    free_in_windows: Mib(4096),
    earlyoom_lead: Mib(256),
    least_kernel_reserve: Mib(512),
    between_steps: Duration::from_secs(10),
    pause_begins: Duration::from_mins(1),

    cache_step: Mib(256),
    cache_refill: Duration::from_mins(1),
    cache_missed_after_shrink: Duration::from_hours(1),
    cache_kept_after_shrink: Duration::from_hours(24),
    cache_reads_last: Duration::from_secs(40),
    grown_cache_kept: Duration::from_hours(1),
    caches_fill_node: Factor(0.8),
    numa_reserve: Mib::gib(2),
    arrival_fills: Speed(2500.0),
    kvm_balloon_frees: Speed(973.0),

    buffer: Factor(0.04),
    buffer_range: (Mib(256), Mib::gib(16)),
    slack: Factor(0.25),
    buffer_beside_growth: Factor(0.25),
    margin_beside_growth: Factor(0.56),
    most_with_growth: Factor(1.2),
    clearly_available: Factor(0.2),
    usage_goes_on: Factor(3.0),
    slow_usage_counts: Duration::from_secs(2),
    fast_usage_counts: Duration::from_secs(20),
    start_fills_for: Duration::from_secs(20),
    still_waits: Duration::from_secs(3),
    hysteresis: Factor(0.02),
    most_hysteresis: Mib::gib(1),
    hysteresis_lasts: Duration::from_mins(5),
    least_calm: Duration::from_secs(30),

    balloon_frees: Speed(149.0),
    at_rest: Duration::from_secs(5),
    repeats_target: Duration::from_secs(30),
    file_follows_after: Duration::from_secs(2),
    file_follows_unknown_after: Duration::from_secs(30),

    plug_shows_within: Duration::from_secs(4),
    plug_fails_after: Duration::from_secs(20),
    plug_failure_lasts_from: Duration::from_mins(1),
    measurable_plug: Mib(512),
    guest_agent_pause: Duration::from_secs(3),
    guest_agent_pause_after_failure: Duration::from_secs(30),
};

impl Tuning {
    /// The memory that one balloon frees in time for a VM that starts now.
    pub(crate) fn freed_during_start(&self) -> Size {
        self.balloon_frees * self.start_fills_for
    }
}

/// MiB a second.
#[derive(Clone, Copy)]
pub(crate) struct Speed(pub(crate) f64);

impl Speed {
    pub(crate) fn per_second(self) -> Size {
        Size(self.0)
    }
}

impl Mul<Duration> for Speed {
    type Output = Size;
    fn mul(self, time: Duration) -> Size {
        self.per_second() * time.as_secs_f64()
    }
}

/// A part or a multiple of a size.
#[derive(Clone, Copy)]
pub(crate) struct Factor(pub(crate) f64);

impl Mul<Factor> for Size {
    type Output = Self;
    fn mul(self, factor: Factor) -> Self {
        self * factor.0
    }
}
