//! The ordinary work of the guests: jobs that recur, and programs that take their memory at their start and then stop rising.
//!
//! Both look like the beginning of a long rise, so they show how much memory the agent hands out in vain.

use super::{Draw, FASTEST_RISE, MODERATE_RISE};
use crate::day::{Begins, Guest, What};

impl Draw {
    pub(super) fn jobs(&mut self) {
        let guests = self.guests_where(|guest| guest.opts_in() && guest.begins == Begins::Running);
        for guest in guests {
            let percent = if guest.may_grow() { 80 } else { 10 };
            if self.chance(percent) {
                self.recurring_job(&guest);
            }
            if self.chance(percent) {
                self.program_start(&guest);
            }
        }
    }

    /// A job that runs every one to eight minutes, for up to three hours. Most jobs fit into the configured size.
    fn recurring_job(&mut self, guest: &Guest) {
        let percent = if guest.may_grow() && self.chance(25) {
            self.rng.i64(100..=130)
        } else {
            self.rng.i64(50..=85)
        };
        let mib = guest.memory * percent / 100 - guest.need_at_rest();
        if mib <= 0 {
            return;
        }
        let every = self.rng.u32(60..=480);
        let what = What::Rise {
            vm: guest.id,
            mib,
            speed: self.rng.i64(MODERATE_RISE..=FASTEST_RISE),
            lasts: self.rng.u32(10..=every / 3),
        };
        let first = self.time();
        for run in 0..self.rng.u32(10..=22) {
            self.add_rise(first + run * every, what);
        }
    }

    /// A program that takes its memory within seconds, and keeps it for up to three hours. It fits into the configured size.
    fn program_start(&mut self, guest: &Guest) {
        let mib = guest.memory * self.rng.i64(55..=85) / 100 - guest.need_at_rest();
        if mib <= 0 {
            return;
        }
        let what = What::Rise {
            vm: guest.id,
            mib,
            speed: FASTEST_RISE,
            lasts: self.rng.u32(1800..10_000),
        };
        let at = self.time();
        self.add_rise(at, what);
    }
}
