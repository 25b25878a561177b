//! The speeds at which a program can allocate memory in a guest that needs the agent for it.

use std::fmt;

use crate::day::{
    BalloonSpeed, Begins, CACHES_FILL, Command, Day, Event, Guest, LARGE_BY_THRESHOLD, Plugs,
    SHRINKING, System, Trouble, What,
};
use crate::play::Play;

/// The number of attempts of each trial. They begin in different seconds between two readings.
pub const ATTEMPTS: u32 = 5;
/// The second from which the guest has been prepared, restarted and at rest.
const RISES_AT: u32 = 600;
/// The same for a guest that the agent must reduce first.
const REDUCED_AT: u32 = 5 * 3600;
const FIRST_VM: u32 = 101;

/// Equal guests with full page caches on an empty node, whose needs rise at once.
#[derive(Debug, Clone, Copy)]
pub struct Trial {
    pub system: System,
    pub tag: &'static str,
    pub memory: i64,
    pub balloon: BalloonSpeed,
    /// Whether the VM grows through virtio-mem, and not below a ceiling.
    pub plugs: bool,
    /// Whether the guest has the lock of a backup.
    pub is_locked: bool,
    pub guests: u32,
    /// The need before the rise and after it, in percent of the configured size.
    pub full: i64,
    pub rises_to: i64,
    /// In MiB a second.
    pub speed: i64,
}

impl Trial {
    /// The number of programs that survive in all [`ATTEMPTS`].
    pub fn survivors(self) -> u32 {
        let survivors = |attempt: u32| {
            let mib = self.memory * (self.rises_to - self.full) / 100;
            let rises_at = self.ready_at() + attempt;
            let day = self.day(rises_at, mib);
            let mut play = Play::new(&day, true);
            play.until(rises_at - 1);
            let has = play.world.vm(FIRST_VM).usable().unwrap();
            assert!(has < self.memory * self.rises_to / 100, "{day}");
            play.until(rises_at + 30 + (self.memory * 2 / self.speed) as u32);
            let findings = play.findings();
            assert!(findings.rises.iter().all(|rise| rise.is_possible), "{day}");
            let lost = findings.rises.iter().filter(|rise| rise.is_lost).count();
            assert_eq!(findings.has_loss(), lost > 0, "{day}");
            self.guests - lost as u32
        };
        (0..ATTEMPTS).map(survivors).sum()
    }

    /// The most memory that the guest gets in any attempt, if its program takes only `mib`.
    pub fn largest_growth(self, mib: i64) -> i64 {
        let growth = |attempt: u32| {
            let rises_at = self.ready_at() + attempt;
            let day = self.day(rises_at, mib);
            let mut play = Play::new(&day, true);
            play.until(rises_at - 1);
            let had = play.world.vm(FIRST_VM).usable().unwrap();
            play.until(rises_at + 30);
            play.world.vm(FIRST_VM).usable().unwrap() - had
        };
        (0..ATTEMPTS).map(growth).max().unwrap()
    }

    fn ready_at(self) -> u32 {
        if self.tag == SHRINKING { REDUCED_AT } else { RISES_AT }
    }

    fn guest(self, vm: u32) -> Guest {
        let mut guest = Guest {
            id: vm,
            memory: self.memory,
            balloon: None,
            cores: 2,
            tag: Some(self.tag),
            system: self.system,
            reports_stalls: false,
            onlines_dimms: false,
            deflates_on_oom: false,
            has_ha: false,
            quirk: None,
            plugs: self.plugs.then_some(Plugs::Stock),
            has_ceiling: !self.plugs && self.system == System::Linux && self.tag != SHRINKING,
            sibling: None,
            listing: None,
            cap: None,
            base: 0,
            files: self.memory * 2,
            begins: Begins::Running,
        };
        guest.base = self.memory * self.full / 100 - guest.need_at_rest();
        guest
    }

    fn day(self, rises_at: u32, mib: i64) -> Day {
        let ids = FIRST_VM..FIRST_VM + self.guests;
        // From this event on, the agent leaves no tick out.
        let lively_at = self.ready_at() - 6;
        let mut events = vec![(lively_at, What::CachesFill { lasts: 1 })];
        for vm in ids.clone() {
            if self.tag != SHRINKING {
                let command = Command::Prepare { deflate_on_oom: false };
                events.push((10, What::Command { vm, command }));
                events.push((30, What::PowerCycle { vm }));
            }
            if self.is_locked {
                let trouble = Trouble::Backup { vm };
                let lasts = 3600;
                events.push((lively_at, What::Trouble { trouble, lasts }));
            }
            let rise = What::Rise { vm, mib, speed: self.speed, lasts: 600 };
            events.push((rises_at, rise));
        }
        events.sort_by_key(|(at, _)| *at);
        Day {
            seed: 0,
            sizes_fit: true,
            memory: 128 * 1024 * i64::from(self.guests),
            swap: 0,
            max_memory: None,
            refills_huge_pages: false,
            balloon: self.balloon,
            guests: ids.map(|vm| self.guest(vm)).collect(),
            caches_fill_at: 0,
            cache_speed: CACHES_FILL,
            events: Vec::from_iter(events.into_iter().map(|(at, what)| Event { at, what })),
            last_commands: [Command::Release, Command::Undo],
        }
    }
}

impl fmt::Display for Trial {
    /// The trial without its speed.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.plugs {
            "VM, virtio-mem".to_owned()
        } else if self.system == System::Linux {
            format!("VM, {} balloon", self.balloon.name)
        } else {
            "container".to_owned()
        };
        write!(f, "{kind}, {} GiB, {} % full", self.memory / 1024, self.full)?;
        let notes = [
            (self.tag == LARGE_BY_THRESHOLD, "threshold".to_owned()),
            (self.tag == SHRINKING, "reduced".to_owned()),
            (self.is_locked, "locked".to_owned()),
            (self.guests > 1, format!("{} at once", self.guests)),
        ];
        let mut notes = notes.iter().filter(|(applies, _)| *applies);
        notes.try_for_each(|(_, note)| write!(f, ", {note}"))
    }
}
