//! A virtio-mem device and the driver of its guest, second by second. The figures are those of real guests in QEMU 10.

use vm_autoscale_model::{Mib, VirtioMem};

use super::{Part, answer_delay};
use crate::day::Plugs;

/// The speeds of the driver, in MiB a second.
const PLUGS: i64 = 6000;
const UNPLUGS: i64 = 1000;
const UNPLUGS_IN_OVERLOAD: i64 = 300;
/// The driver stops plugging when this much is offline.
const MOST_OFFLINE: i64 = 1024;
/// The blocks with data of the kernel that stay after an unplug.
const REMAINDER: i64 = 8;
/// The seconds for which the slab of [`Plugs::KeepsSlab`] stays after the last plug.
const SLAB_LASTS: u32 = 3600;
/// The seconds after which the driver repeats what has failed.
const RETRIES_AFTER: u32 = 50;

/// What stops the driver or slows it down.
#[derive(Debug, Clone, Copy)]
pub(super) struct Obstacles {
    /// QEMU refuses the driver during a migration.
    pub(super) is_migrating: bool,
    pub(super) is_overloaded: bool,
    /// The driver needs memory for the page structures of new blocks. In a guest without any, it logs "adding memory failed: -12".
    pub(super) has_run_out: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Device {
    plugs: Plugs,
    pub(crate) most: i64,
    pub(crate) requested: i64,
    pub(crate) plugged: i64,
    /// The part of `plugged` that the guest does not use.
    pub(crate) offline: i64,
    /// Whether the guest brings new memory online.
    onlines: bool,
    /// The second until which the driver rests.
    rests_until: u32,
    /// The number of requests, and the milliseconds until the driver begins with the last one.
    requests: u32,
    begins_in: u32,
    /// The most that has been online in this boot, and the second of the last plug.
    peak: (i64, u32),
}

impl Device {
    pub(super) fn new(most: Mib, plugs: Plugs) -> Self {
        let onlines = plugs == Plugs::Onlines;
        Self {
            plugs,
            most: most.0 as i64,
            requested: 0,
            plugged: 0,
            offline: 0,
            onlines,
            rests_until: 0,
            requests: 0,
            begins_in: 0,
            peak: (0, 0),
        }
    }

    /// The most that the guest can use of the device.
    pub(super) fn most_usable(self) -> i64 {
        match self.plugs {
            Plugs::LeavesOffline | Plugs::NoDriver => 0,
            Plugs::Stock | Plugs::KeepsSlab | Plugs::Onlines => self.most,
        }
    }

    /// The state that QEMU reports.
    pub(crate) fn reported(self) -> VirtioMem {
        let [most, requested, plugged] =
            [self.most, self.requested, self.plugged].map(|size| Mib(size as u64));
        VirtioMem { most, requested, plugged }
    }

    /// A reset unplugs everything, and keeps the request.
    pub(super) fn reset(&mut self) {
        *self = Self { requested: self.requested, ..Self::new(Mib(self.most as u64), self.plugs) };
    }

    /// Sets the request, which wakes the driver even if the value is the same.
    pub(crate) fn request(&mut self, size: Mib) {
        if self.requested == self.plugged {
            self.requests += 1;
            self.begins_in = answer_delay(self.requests + size.0 as u32 / 2);
        }
        (self.requested, self.rests_until) = (size.0 as i64, 0);
    }

    /// What the guest agent does, if the guest has one.
    pub(crate) fn bring_online(&mut self) {
        if self.plugs.has_guest_agent() {
            (self.offline, self.onlines) = (0, true);
        }
    }

    /// Lets the driver work in this `part` of the second `now`. It also unplugs memory that programs use.
    pub(super) fn step(&mut self, now: u32, mut part: Part, obstacles: Obstacles) {
        let waited = self.begins_in.min(part.to - part.from);
        self.begins_in -= waited;
        part.from += waited;
        let has_work = self.plugs != Plugs::NoDriver && self.requested != self.plugged;
        if !has_work || part.from == part.to || now < self.rests_until {
            return;
        }
        let plugs = self.requested > self.plugged;
        if obstacles.is_migrating || (plugs && obstacles.has_run_out) {
            self.rests_until = now + RETRIES_AFTER;
        } else if plugs {
            let mut more = (self.requested - self.plugged).min(part.of(PLUGS));
            if !self.onlines {
                more = more.min(MOST_OFFLINE - self.offline);
            }
            self.plugged += more;
            self.offline += if self.onlines { 0 } else { more };
            if more > 0 {
                self.peak = (self.peak.0.max(self.plugged - self.offline), now);
            }
        } else {
            let (peak, plugged_at) = self.peak;
            let has_slab = self.plugs == Plugs::KeepsSlab && now < plugged_at + SLAB_LASTS;
            let stays = match peak {
                ..=128 => 0,
                _ if has_slab => peak / 6 * 2,
                _ => REMAINDER,
            };
            let speed = if obstacles.is_overloaded { UNPLUGS_IN_OVERLOAD } else { UNPLUGS };
            let less = (self.plugged - self.requested.max(stays)).clamp(0, part.of(speed));
            self.plugged -= less;
            self.offline = (self.offline - less).max(0);
        }
    }
}
