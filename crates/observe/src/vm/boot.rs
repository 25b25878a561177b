//! Recognises the boot of a guest, which keeps all vCPUs busy without being a reason for more.
//!
//! The balloon shows the first part of a boot: its driver has not reported yet, and then takes the memory above the
//! configured size. The start of the services follows, and ends when the CPU calms down. A guest that starts under load
//! never calms down, so that part has a time limit.

use std::time::Duration;

use super::BOOT;
use vm_autoscale_model::{Cores, Mib};

/// The longest time that the start of the services counts as the boot.
const SERVICES: Duration = Duration::from_secs(20);
/// The usage from which the CPU is not idle.
pub(super) const BUSY: Cores = Cores::milli(500);
/// The time with idle CPU that ends it sooner.
const CALM: Duration = Duration::from_secs(3);
/// The time until the services start in a guest without a balloon device.
const KERNEL: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy)]
pub(super) struct BootReading {
    /// The age of the QEMU process.
    pub(super) uptime: Duration,
    /// Whether the guest ran before this process, as after a live migration.
    pub(super) resumed: bool,
    /// Whether the balloon driver has reported since the last reset; `None` without a balloon or an answer.
    pub(super) has_reported: Option<bool>,
    pub(super) balloon: Option<Mib>,
    pub(super) is_busy: bool,
}

/// The boot of the guest in one QEMU process. Times are uptimes.
#[derive(Debug, Default)]
pub(super) struct Boot {
    /// The last reading that had statistics. A reboot inside the guest removes them.
    reported: Option<Duration>,
    /// The last sign of the first part, until the boot has ended.
    services_began: Option<Duration>,
    busy: Duration,
    balloon: Option<Mib>,
}

impl Boot {
    /// Adds a reading, and returns whether the guest is booting.
    pub(super) fn follow(&mut self, reading: BootReading) -> bool {
        let now = reading.uptime;
        let reset = self.reported.or((!reading.resumed).then_some(Duration::ZERO));
        let is_early = match reading.has_reported {
            Some(true) => {
                self.reported = Some(now);
                let inflates = reading.balloon.is_some() && reading.balloon < self.balloon;
                inflates && self.services_began.is_some()
            }
            // A guest without the driver never reports.
            Some(false) => reset.is_some_and(|reset| now < reset + BOOT),
            None => !reading.resumed && now < KERNEL,
        };
        self.balloon = reading.balloon.or(self.balloon);
        if is_early {
            self.services_began = Some(now);
        }
        if is_early || reading.is_busy {
            self.busy = now;
        }
        let is_calm = now >= self.busy + CALM;
        self.services_began.take_if(|began| is_calm || now >= *began + SERVICES);
        self.services_began.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds that count as a boot. As recorded, the driver reports 11 s after the `reset`, and inflates for 13 s.
    fn booting(reset: u64, busy_for: u64, resumed: bool) -> Vec<u64> {
        let mut boot = Boot::default();
        let is_booting = |second: &u64| {
            let age = second.checked_sub(reset).unwrap_or(1000);
            boot.follow(BootReading {
                uptime: Duration::from_secs(*second),
                resumed,
                has_reported: Some(age >= 11),
                balloon: Some(Mib(8192 - 420 * (age.clamp(10, 24) - 10))),
                is_busy: age <= busy_for,
            })
        };
        (0..300).filter(is_booting).collect()
    }

    #[test]
    fn a_boot_ends_when_the_guest_calms_down_or_soon_after_its_balloon_is_full() {
        assert_eq!(booting(0, 30, false), Vec::from_iter(0..33));
        assert_eq!(booting(0, 999, false), Vec::from_iter(0..44));
    }

    #[test]
    fn a_reboot_inside_the_guest_is_a_boot_but_a_migration_is_not() {
        assert_eq!(booting(100, 30, true), Vec::from_iter(100..133));
        assert!(booting(0, 30, true).is_empty());
    }
}
