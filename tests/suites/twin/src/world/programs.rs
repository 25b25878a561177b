//! The programs of a guest: those that always run, and the one of a rise.

use super::Part;
use crate::day::{Event, Guest, What};

/// The speed at which the programs allocate their memory after a boot, in MiB a second.
const PROGRAMS_START: i64 = 100;
/// The speed of the disk for a [`What::Reads`], in MiB a second.
const DISK: i64 = 60;

/// The victim of an OOM killer in a guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Victim {
    /// The program of the rise that began `at` this second.
    Rise { at: u32, speed: i64 },
    /// The programs that always run. The guest is dead.
    System,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Programs {
    /// The memory of the programs that always run, as far as they have started.
    base: i64,
    pub(crate) rise: Option<Event>,
    /// The memory that the program of the rise has got.
    risen: i64,
    pub(crate) busy_until: u32,
    /// The [`What::Reads`] that lasts.
    pub(crate) reads: Option<Event>,
}

impl Programs {
    /// The programs of a guest that has booted.
    pub(super) fn up(guest: &Guest) -> Self {
        Self { base: guest.base, ..Self::default() }
    }

    pub(crate) fn is_up(&self, guest: &Guest) -> bool {
        self.base == guest.base
    }

    /// Whether the program of a rise still allocates.
    pub(crate) fn is_rising(&self) -> bool {
        let rises = |rise: Event| matches!(rise.what, What::Rise { mib, .. } if self.risen < mib);
        self.rise.is_some_and(rises)
    }

    /// Whether the guest boots or rises, or its CPU usage falls in the second `now`.
    pub(super) fn is_changing(&self, guest: &Guest, now: u32) -> bool {
        !self.is_up(guest) || self.is_rising() || now == self.busy_until
    }

    pub(crate) fn size(&self) -> i64 {
        self.base + self.risen
    }

    /// The MiB that a [`What::Reads`] gets from the disk each second beside this page `cache`. A database
    /// waits for its disk, so it reads at full speed until nine tenths of its data fit.
    pub(crate) fn disk_reads(&self, cache: i64) -> Option<i64> {
        let What::Reads { mib, .. } = self.reads?.what else {
            return None;
        };
        let missing = (mib - cache).max(0);
        Some(DISK.min((DISK * 10 * missing + mib - 1) / mib))
    }

    /// The memory of the largest process.
    pub(super) fn largest(&self) -> i64 {
        self.base.max(self.risen)
    }

    /// Lets the programs allocate what they want in this `part` of the second `now`.
    pub(super) fn step(&mut self, guest: &Guest, now: u32, part: Part) {
        self.base = (self.base + part.of(PROGRAMS_START)).min(guest.base);
        self.reads.take_if(|reads| now >= reads.end());
        self.rise.take_if(|rise| now >= rise.end());
        self.risen = match self.rise {
            Some(Event { at, what: What::Rise { mib, speed, .. } }) if now > at => {
                mib.min(self.risen + part.of(speed))
            }
            _ => 0,
        };
    }

    /// Makes the program of the rise wait for `mib` of what it has just asked for.
    pub(super) fn hold_back(&mut self, mib: i64) {
        self.risen = (self.risen - mib).max(0);
    }

    pub(super) fn kill(&mut self) -> Victim {
        self.risen = 0;
        match self.rise.take() {
            Some(Event { at, what: What::Rise { speed, .. } }) => Victim::Rise { at, speed },
            _ => Victim::System,
        }
    }
}
