//! The speeds at which a program can allocate memory in a guest that must grow above its configured size for it.

use std::fmt;

use crate::day::{
    BalloonSpeed, Begins, CACHES_FILL, Command, Day, Event, Guest, Plugs, System, Trouble, What,
};
use crate::play::Play;

/// The number of attempts of each trial. They begin in different seconds between two readings.
pub const ATTEMPTS: u32 = 5;
/// The second from which the guest has been prepared, restarted and at rest.
const RISES_AT: u32 = 600;

/// A guest with a full page cache on an empty node, whose need rises to 175 % of its configured size.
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
    /// The need before the rise, in percent of the configured size.
    pub full: i64,
    /// In MiB a second.
    pub speed: i64,
}

impl Trial {
    /// The number of [`ATTEMPTS`] in which no process is killed.
    pub fn survivors(self) -> u32 {
        let survives = |attempt: &u32| {
            let day = self.day(RISES_AT + attempt);
            let mut play = Play::new(&day, true);
            play.until(RISES_AT + 30 + (self.memory * 2 / self.speed) as u32);
            let findings = play.findings();
            assert!(findings.rises[0].is_possible, "{day}");
            !findings.has_loss()
        };
        (0..ATTEMPTS).filter(survives).count() as u32
    }

    fn day(self, rises_at: u32) -> Day {
        let vm = 101;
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
            sibling: None,
            listing: None,
            cap: None,
            base: 0,
            files: self.memory * 2,
            begins: Begins::Running,
        };
        guest.base = self.memory * self.full / 100 - guest.need_at_rest();
        let command = Command::Prepare {
            deflate_on_oom: false,
        };
        let mut events = vec![
            (10, What::Command { vm, command }),
            (30, What::PowerCycle { vm }),
            // From this event on, the agent leaves no tick out.
            (RISES_AT - 6, What::CachesFill { lasts: 1 }),
        ];
        if self.is_locked {
            let trouble = Trouble::Backup { vm };
            events.push((
                RISES_AT - 6,
                What::Trouble {
                    trouble,
                    lasts: 3600,
                },
            ));
        }
        events.push((
            rises_at,
            What::Rise {
                vm,
                mib: self.memory * (175 - self.full) / 100,
                speed: self.speed,
                lasts: 600,
            },
        ));
        Day {
            seed: 0,
            sizes_fit: true,
            memory: 128 * 1024,
            swap: 0,
            refills_huge_pages: false,
            balloon: self.balloon,
            guests: vec![guest],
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
        let lock = if self.is_locked { ", locked" } else { "" };
        f.pad(&format!("{kind}, {} GiB{lock}", self.memory / 1024))
    }
}
