//! The events of a bad day: the node fills, is backed up, takes over the guests of a failed node, and reboots.

const HOUR: usize = 3600;

/// The length of the day in seconds.
pub const DAY: usize = 24 * HOUR;
/// The seconds between two new guests while the node fills.
const FILL_EVERY: usize = 120;
/// The start of the backups, and the seconds for which each guest is locked.
const BACKUPS: (usize, usize) = (6 * HOUR, 120);
/// The second at which a tenth more guests start, with their configured memory.
const FAILOVER: usize = 12 * HOUR;
/// The second at which all guests stop, and the seconds until the first one starts again.
const REBOOT: (usize, usize) = (18 * HOUR, 180);
/// The seconds between two starts after a failover or a reboot (Nodes.pm: startall).
const START_EVERY: usize = 3;

/// The events of one guest.
#[derive(Debug, Clone, Copy)]
pub(super) struct Events {
    first_start: usize,
    second_start: usize,
    backup: usize,
}

impl Events {
    /// The events of the guest `index` of `count`.
    pub(super) fn of(index: usize, count: usize) -> Self {
        let residents = count - (count + 5) / 11;
        Self {
            first_start: match index.checked_sub(residents) {
                None => index * FILL_EVERY,
                Some(arrival) => FAILOVER + arrival * START_EVERY,
            },
            second_start: REBOOT.0 + REBOOT.1 + index * START_EVERY,
            backup: BACKUPS.0 + index * BACKUPS.1,
        }
    }

    /// The seconds since the guest started; `None` while it is stopped.
    pub(super) fn uptime(self, second: usize) -> Option<usize> {
        second.checked_sub(match second < REBOOT.0 {
            true => self.first_start,
            false => self.second_start,
        })
    }

    /// Whether a backup locks the guest.
    pub(super) fn is_locked(self, second: usize) -> bool {
        (self.backup..self.backup + BACKUPS.1).contains(&second)
    }
}
