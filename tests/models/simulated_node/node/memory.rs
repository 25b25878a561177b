//! The memory of the node under pressure. The functions have no side effects. Sizes are in MiB.
//!
//! ZFS shrinks its ARC before the free memory is gone, but at a limited speed. Then the kernel drops the node's own page
//! cache, which takes MemAvailable to zero, and then it swaps. The rest is the overflow, for which the OOM killer ends a VM.

use super::scenario::NodeSpec;

/// ZFS keeps this fraction of the memory free (OpenZFS: `arc_os.c: arc_set_sys_free`).
const ARC_KEEPS_FREE: f64 = 1.0 / 32.0;
/// The rates at which the ARC shrinks and grows, in MiB per second. These are estimates.
const ARC_SHRINKS: f64 = 1024.0;
const ARC_GROWS: f64 = 100.0;
/// The traffic to and from swap at which the node does nothing but wait, in MiB per second.
const SWAP_MIB_PER_S: f64 = 400.0;
/// The fraction of the swapped-out memory that no guest touches again. It stays in swap after the pressure has ended.
const COLD: f64 = 0.25;
/// The fraction of the other swapped-out memory that the guests touch in a second.
const TOUCHED: f64 = 0.1;

/// The memory that the guests have touched.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Usage {
    /// The memory that the node can swap out: that of simulated VMs, without huge pages.
    pub(crate) swappable: f64,
    /// All other memory of guests.
    pub(crate) fixed: f64,
    /// The page cache of containers, which the kernel drops like its own.
    pub(crate) cache_of_containers: f64,
    /// The swap space that containers use because of their own limits.
    pub(crate) swap_of_containers: f64,
}

/// The memory of the node.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Memory {
    usage: Usage,
    /// The size of the ARC.
    pub(crate) arc: f64,
    /// The swapped-out part of [`Usage::swappable`], and the cold part of that.
    swapped: f64,
    cold: f64,
    /// The totals that were read from swap and written to it.
    pub(crate) swapped_in: f64,
    pub(crate) swapped_out: f64,
}

impl Memory {
    /// The memory of a node without guests.
    pub(crate) fn new(spec: &NodeSpec) -> Self {
        Self { arc: spec.arc.map_or(0.0, |arc| arc.size_mib as f64), ..Self::default() }
    }

    /// Simulates `dt` seconds, after which the guests have `usage`. Returns the fraction of the time in which tasks waited.
    pub(crate) fn advance(&mut self, spec: &NodeSpec, usage: Usage, dt: f64) -> f64 {
        // Memory that a VM gives up also leaves the swap space.
        if usage.swappable < self.usage.swappable {
            let kept = usage.swappable / self.usage.swappable;
            (self.swapped, self.cold) = (self.swapped * kept, self.cold * kept);
        }
        self.usage = usage;
        if let Some(arc) = spec.arc {
            let spare = self.balance(spec) - spec.memory_mib as f64 * ARC_KEEPS_FREE;
            self.arc += spare.clamp(-ARC_SHRINKS * dt, ARC_GROWS * dt);
            self.arc = self.arc.max(arc.min_mib as f64).min(arc.size_mib as f64);
        }
        let swapping = self.swap(spec, dt) / (SWAP_MIB_PER_S * dt).max(1e-9);
        let reclaiming = if self.free(spec) > 0.0 { 0.0 } else { 0.5 };
        swapping.clamp(reclaiming, 1.0)
    }

    /// Swaps the overflow out, and swaps in what the guests touch. Returns the traffic.
    fn swap(&mut self, spec: &NodeSpec, dt: f64) -> f64 {
        let capacity = (self.swap_free(spec)).min(self.usage.swappable - self.swapped);
        let out = self.overflow(spec).min(capacity).max(0.0);
        self.swapped += out;
        self.cold += out * COLD;
        let warm = (self.swapped - self.cold).max(0.0);
        let touched = ((warm * TOUCHED).clamp(10.0, SWAP_MIB_PER_S / 2.0) * dt).min(warm);
        // Without free memory, each page that comes in pushes another one out.
        let back = touched.min(self.free(spec));
        self.swapped -= back;
        let written = out + touched - back;
        self.swapped_in += touched;
        self.swapped_out += written;
        touched + written
    }

    /// The memory without the node, its guests and the ARC. It is negative if they want more than there is.
    fn balance(&self, spec: &NodeSpec) -> f64 {
        spec.memory_mib as f64 - spec.base_memory_mib as f64 - self.arc - self.of_guests()
    }

    /// The memory that the guests occupy.
    pub(crate) fn of_guests(&self) -> f64 {
        self.usage.fixed + self.usage.swappable - self.swapped
    }

    /// MemFree.
    pub(crate) fn free(&self, spec: &NodeSpec) -> f64 {
        (self.balance(spec) - self.usage.cache_of_containers).max(0.0)
    }

    /// MemAvailable.
    pub(crate) fn available(&self, spec: &NodeSpec) -> f64 {
        (self.balance(spec) + droppable(spec)).max(0.0)
    }

    /// The page cache of the node and its containers.
    pub(crate) fn cached(&self, spec: &NodeSpec) -> f64 {
        own_files(spec) + self.balance(spec).clamp(-droppable(spec), self.usage.cache_of_containers)
    }

    /// The memory that the guests have touched, and for which the node has no place.
    pub(crate) fn overflow(&self, spec: &NodeSpec) -> f64 {
        (-self.balance(spec) - droppable(spec)).max(0.0)
    }

    /// SwapFree.
    pub(crate) fn swap_free(&self, spec: &NodeSpec) -> f64 {
        (spec.swap_mib as f64 - self.swapped - self.usage.swap_of_containers).max(0.0)
    }

    /// The fraction of each VM's memory that is in swap.
    pub(crate) fn swapped_fraction(&self) -> f64 {
        self.swapped / self.usage.swappable.max(1.0)
    }
}

/// The node's own files are a fifth of its base memory.
fn own_files(spec: &NodeSpec) -> f64 {
    spec.base_memory_mib as f64 / 5.0
}

/// The part of these files that the kernel can drop.
fn droppable(spec: &NodeSpec) -> f64 {
    own_files(spec) * 0.75
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::scenario::Arc;

    /// 16 GiB, of which 14 are for guests.
    fn node() -> NodeSpec {
        NodeSpec { memory_mib: 16_384, ..NodeSpec::default() }
    }

    /// Simulates `seconds` in which the VMs have touched `mib`. Returns the last stall.
    fn run(memory: &mut Memory, spec: &NodeSpec, mib: f64, seconds: usize) -> f64 {
        let usage = Usage { swappable: mib, ..Usage::default() };
        (0..seconds * 10).fold(0.0, |_, _| memory.advance(spec, usage, 0.1))
    }

    #[test]
    fn available_memory_reaches_zero_before_anything_overflows() {
        let spec = node();
        let mut memory = Memory::new(&spec);
        for (mib, expected) in
            [(14_000.0, [336, 643, 0]), (14_500.0, [0, 143, 0]), (15_000.0, [0, 0, 356])]
        {
            let stall = run(&mut memory, &spec, mib, 1);
            let found = [Memory::free, Memory::available, Memory::overflow];
            assert_eq!(found.map(|it| it(&memory, &spec) as u64), expected);
            assert_eq!(stall > 0.0, expected[0] == 0);
        }
    }

    #[test]
    fn swap_takes_the_overflow_until_it_is_full_and_keeps_cold_pages_afterwards() {
        let spec = NodeSpec { swap_mib: 2048, ..node() };
        let mut memory = Memory::new(&spec);
        assert!(run(&mut memory, &spec, 16_000.0, 10) >= 0.5);
        assert!(memory.overflow(&spec) < 1e-6 && memory.available(&spec) < 1e-6);
        assert!(memory.swapped_in > 500.0 && memory.swapped_out > 1800.0);
        run(&mut memory, &spec, 17_000.0, 1);
        assert_eq!(memory.swap_free(&spec) as u64, 0);
        assert_eq!(memory.overflow(&spec) as u64, 308);
        assert!(run(&mut memory, &spec, 8500.0, 60) < 1e-6);
        assert_eq!(memory.swap_free(&spec).round(), 2048.0 - 256.0);
    }

    #[test]
    fn the_arc_shrinks_to_its_minimum_at_a_limited_speed_and_grows_again() {
        let spec = NodeSpec { arc: Some(Arc { size_mib: 8192, min_mib: 1024 }), ..node() };
        let mut memory = Memory::new(&spec);
        run(&mut memory, &spec, 13_000.0, 1);
        assert!(memory.overflow(&spec) > 5000.0, "too late for a leap");
        run(&mut memory, &spec, 13_000.0, 10);
        assert_eq!((memory.arc, memory.overflow(&spec)), (1024.0, 0.0));
        run(&mut memory, &spec, 1000.0, 100);
        assert_eq!(memory.arc, 8192.0);
    }
}
