//! What transparent huge pages do to the memory that a balloon frees. Sizes are in MiB.
//!
//! A balloon discards 4 KiB at a time. A huge page that is only partly discarded leaves `anon`, but stays in `memory.current` and is
//! missing from MemAvailable until the node runs out. Unless `max_ptes_none` is 0, khugepaged makes such pages whole again.

/// The fraction of a page cache that stays in huge pages after a balloon has taken it. Real guests had 0.05 after a sequential read, and
/// 0.6 to 0.99 after random reads.
const STAYS: f64 = 0.7;
/// The MiB a second that khugepaged refills. A real guest grew back by 498 MiB in ten minutes.
pub(crate) const REFILLS: f64 = 0.83;

/// The partly discarded huge pages of one VM.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Holes {
    /// The discarded memory that the node still holds, and the part of it that khugepaged has refilled.
    pub(crate) discarded: f64,
    pub(crate) refilled: f64,
    /// The size of the balloon and the resident memory of the guest at the last step.
    last: Option<(u64, f64)>,
}

impl Holes {
    /// Follows a guest that its balloon leaves `given` bytes, and that occupies `resident`.
    pub(crate) fn follow(&mut self, given: u64, resident: f64) {
        let (had, occupied) = self.last.replace((given, resident)).unwrap_or((given, resident));
        if given < had {
            self.discarded += (occupied - resident).max(0.0) * STAYS;
        }
        // The guest touches the memory that it has got back.
        let touched = (resident - occupied).max(0.0);
        self.discarded = (self.discarded - (touched - self.refilled).max(0.0)).max(0.0);
        self.refilled = (self.refilled - touched).max(0.0);
    }

    /// Lets khugepaged refill up to `most`. Returns what it has refilled.
    pub(crate) fn refill(&mut self, most: f64) -> f64 {
        let amount = self.discarded.min(most);
        self.discarded -= amount;
        self.refilled += amount;
        amount
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_of_a_cache_stays_until_the_guest_touches_it_again() {
        let mut holes = Holes::default();
        holes.follow(4096, 4000.0);
        holes.follow(4096, 3000.0);
        assert_eq!(holes.discarded, 0.0, "free page reporting frees whole pages");
        holes.follow(2048, 2000.0);
        assert_eq!((holes.refill(200.0), holes.discarded.round()), (200.0, 500.0));
        holes.follow(4096, 2300.0);
        assert_eq!((holes.refilled, holes.discarded.round()), (0.0, 400.0));
    }
}
