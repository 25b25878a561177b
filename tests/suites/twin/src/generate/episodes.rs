//! The events of a day. They come in episodes of a few minutes, because harm needs several of them at once.
//!
//! Programs rise at up to 1 GiB a second, and all page caches fill together. Guests start, reboot, fail over and migrate. Backups, a lost
//! quorum, a slow `qm` and a stopped or paused agent get in the way, while the admin runs commands and their undos.

use super::{Draw, rise_speed};
use crate::day::{Begins, Command, END, Edit, Event, Guest, LARGE, Listing, Trouble, What};

/// The seconds between `make-room` and the start for which it was run.
const MAKES_ROOM: u32 = 90;

/// Adds the events of an episode that begins at a given second.
type Episode = fn(&mut Draw, u32);

fn is_stopped(guest: &Guest) -> bool {
    guest.begins == Begins::Stopped
}

fn may_grow(guest: &Guest) -> bool {
    let has_maximum = guest.tag == Some(LARGE) || guest.listing == Some(Listing::Grows);
    has_maximum && guest.begins == Begins::Running
}

fn is_elsewhere(guest: &Guest) -> bool {
    matches!(guest.begins, Begins::Elsewhere { .. })
}

impl Draw {
    pub(super) fn episodes(&mut self) {
        for _ in 0..self.rng.u32(6..=9) {
            let at = self.time();
            self.mixture(at);
        }
        // Each of these needs a certain order of events, which a mixture rarely has.
        let planned: [(u32, Episode); 8] = [
            (100, Self::caches_fill),
            (70, Self::backup_of_stopped_vms),
            (60, Self::start_after_make_room),
            (40, Self::start_beside_grown_guest),
            (50, Self::releases),
            (50, Self::raise),
            (50, Self::windows_update),
            (30, Self::shutdown),
        ];
        for (percent, episode) in planned {
            if self.chance(percent) {
                let at = self.time();
                episode(self, at);
            }
        }
    }

    /// The beginning of an episode. The last hours are free, so that all has ended before the last commands.
    pub(super) fn time(&mut self) -> u32 {
        self.rng.u32(600..END - 3 * 3600)
    }

    /// The guests for which `is_wanted` holds, in a random order.
    pub(super) fn guests_where(&mut self, is_wanted: impl Fn(&Guest) -> bool) -> Vec<Guest> {
        let wanted = self.day.guests.iter().filter(|guest| is_wanted(guest));
        let mut wanted = Vec::from_iter(wanted.cloned());
        self.rng.shuffle(&mut wanted);
        wanted
    }

    fn guest_where(&mut self, is_wanted: impl Fn(&Guest) -> bool) -> Option<Guest> {
        self.guests_where(is_wanted).pop()
    }

    /// Any events, about one guest or about several.
    fn mixture(&mut self, mut at: u32) {
        let mut guest = self.guest_where(|_| true).unwrap();
        for _ in 0..self.rng.u32(2..=5) {
            match self.rng.u32(..100) {
                ..22 => self.rise(at, &guest),
                22..27 => self.peak(at, 300),
                27..30 => self.caches_fill(at),
                30..60 => {
                    self.trouble(at, &guest);
                    if self.chance(70) {
                        at += self.rng.u32(..60);
                        self.rise(at, &guest);
                    }
                }
                60..78 => self.disruption(at, &guest),
                78..82 => {
                    let (vm, lasts) = (guest.id, self.rng.u32(30..3600));
                    self.add(at, What::Busy { vm, lasts });
                }
                82..88 => self.edit(at, &guest),
                88..92 => self.cut(at, &guest),
                _ => self.command(at, &guest),
            }
            at += self.rng.u32(..240);
            if self.chance(50) {
                guest = self.guest_where(|_| true).unwrap();
            }
        }
    }

    /// Two or more guests rise, up to `apart` seconds after each other.
    pub(super) fn peak(&mut self, mut at: u32, apart: u32) {
        let mut guests = self.guests_where(|_| true);
        if !self.day.sizes_fit {
            guests.truncate(self.rng.usize(2..=guests.len()));
        }
        for guest in guests {
            self.rise(at, &guest);
            at += self.rng.u32(..apart);
        }
    }

    pub(super) fn rise(&mut self, at: u32, guest: &Guest) {
        let vm = guest.id;
        let percent = if guest.may_grow() && self.chance(60) {
            self.rng.i64(120..=175)
        } else {
            self.rng.i64(45..=95)
        };
        // The kernel fills most of a very small VM.
        if guest.memory * percent / 100 <= guest.need_at_rest() {
            return;
        }
        let what = What::Rise {
            vm,
            mib: guest.memory * percent / 100 - guest.need_at_rest(),
            speed: rise_speed(&mut self.rng),
            lasts: self.rng.u32(60..3600),
        };
        self.add_rise(at, what);
    }

    /// Adds the rise `what`, unless its guest has another one at that time.
    pub(super) fn add_rise(&mut self, at: u32, what: What) {
        let end = Event { at, what }.end();
        let overlaps = |other: &Event| {
            matches!(other.what, What::Rise { vm, .. } if Some(vm) == what.guest())
                && other.at <= end
                && at <= other.end()
        };
        if !self.day.events.iter().any(overlaps) {
            self.add(at, what);
        }
    }

    fn caches_fill(&mut self, at: u32) {
        let lasts = self.rng.u32(60..180);
        self.add(at, What::CachesFill { lasts });
    }

    fn trouble(&mut self, at: u32, guest: &Guest) {
        use Trouble::{AgentDown, Backup, FailingQm, HaFreeze, NoQuorum, Overload, Pause, SlowQm};
        let backup = Backup { vm: guest.id };
        let trouble = self.pick(&[
            backup, backup, NoQuorum, NoQuorum, HaFreeze, SlowQm, FailingQm, Overload, AgentDown,
            Pause,
        ]);
        let lasts =
            if trouble == AgentDown && self.chance(60) { 2 } else { self.rng.u32(60..1800) };
        self.add(at, What::Trouble { trouble, lasts });
    }

    /// A start, a reboot or a move.
    fn disruption(&mut self, at: u32, guest: &Guest) {
        let vm = guest.id;
        match self.rng.u32(..100) {
            ..10 => self.add(at, What::NodeReset),
            10..15 => self.shutdown(at),
            15..30 => self.add(at, What::PowerCycle { vm }),
            30..45 => self.add(at, What::RebootInside { vm }),
            45..50 => self.add(at, What::MigrateOut { vm }),
            50..68 => {
                for (guest, at) in self.guests_where(is_elsewhere).iter().zip((at..).step_by(3)) {
                    self.add(at, What::Failover { vm: guest.id });
                    self.rise_after_arrival(at, guest);
                }
            }
            68..84 => self.migration(at),
            _ => {
                if let Some(Guest { id: vm, .. }) = self.guest_where(is_stopped) {
                    self.add(at, What::Start { vm });
                }
            }
        }
    }

    fn migration(&mut self, at: u32) {
        if let Some(guest) = self.guest_where(is_elsewhere) {
            let speed = self.pick(&[110, 250]);
            self.add(at, What::MigrateIn { vm: guest.id, speed });
            self.rise_after_arrival(at, &guest);
        }
    }

    /// A guest often has work waiting when it comes.
    fn rise_after_arrival(&mut self, at: u32, guest: &Guest) {
        if self.chance(60) {
            let at = at + self.rng.u32(40..200);
            self.rise(at, guest);
        }
    }

    fn edit(&mut self, at: u32, guest: &Guest) {
        let [smaller, same] = [guest.memory * 3 / 4, guest.memory].map(Edit::Memory);
        let edit = self.pick(&[Edit::DeleteShares, Edit::PutCoresBack, smaller, same]);
        self.add(at, What::Edit { vm: guest.id, edit });
    }

    fn command(&mut self, at: u32, guest: &Guest) {
        let prepare = Command::Prepare { deflate_on_oom: self.chance(40) };
        let command =
            self.pick(&[prepare, prepare, Command::Undo, Command::Release, Command::Manage]);
        self.order(at, guest.id, command);
    }

    /// `rightsize`, which can be followed by a power cycle and by its undo.
    fn rightsize(&mut self, at: u32, vm: u32, mib: i64) {
        self.order(at, vm, Command::Rightsize(mib));
        if self.chance(40) {
            let at = at + self.rng.u32(300..1800);
            self.add(at, What::PowerCycle { vm });
        }
        if self.chance(60) {
            let at = at + self.rng.u32(60..3600);
            self.order(at, vm, Command::UndoRightsize);
        }
    }

    fn cut(&mut self, at: u32, guest: &Guest) {
        self.rightsize(at, guest.id, guest.memory * 3 / 4);
    }

    /// `rightsize` raises a guest, and the caches fill. A prepared VM gets the memory while it runs, so it is preferred.
    fn raise(&mut self, at: u32) {
        let large = self.guest_where(may_grow);
        let guest = large.or_else(|| self.guest_where(|_| true)).unwrap();
        let percent = self.pick(&[125, 150, 200]);
        self.rightsize(at, guest.id, guest.memory * percent / 100);
        self.caches_fill(at + 30);
    }

    /// A backup job reaches the stopped VMs, while other guests rise.
    fn backup_of_stopped_vms(&mut self, at: u32) {
        let mut next = at;
        for Guest { id: vm, .. } in self.guests_where(is_stopped) {
            let (trouble, lasts) = (Trouble::Backup { vm }, self.rng.u32(30..900));
            self.add(next, What::Trouble { trouble, lasts });
            next += lasts;
        }
        if next > at {
            let at = at + self.rng.u32(20..120);
            self.peak(at, 60);
        }
    }

    fn start_after_make_room(&mut self, at: u32) {
        if let Some(Guest { id: vm, .. }) = self.guest_where(is_stopped) {
            self.order(at, vm, Command::MakeRoom);
            self.add(at + MAKES_ROOM, What::Start { vm });
        }
    }

    /// A guest that may grow beyond its configured size rises, and then a stopped VM wants its own memory.
    fn start_beside_grown_guest(&mut self, at: u32) {
        if let Some((large, stopped)) = self.guest_where(may_grow).zip(self.guest_where(is_stopped))
        {
            self.rise(at, &large);
            let at = at + self.rng.u32(60..600);
            self.add(at, What::Start { vm: stopped.id });
            self.rise_after_arrival(at, &stopped);
        }
    }

    /// The admin releases some guests, perhaps while a VM migrates in. Their caches fill, and most opt in again later.
    fn releases(&mut self, at: u32) {
        if self.chance(60) {
            self.migration(at - 3);
        }
        let mut guests =
            self.guests_where(|guest| guest.tag.is_some() && guest.begins == Begins::Running);
        guests.truncate(self.rng.usize(1..=3));
        for Guest { id: vm, .. } in guests {
            self.order(at, vm, Command::Release);
            if self.chance(70) {
                let at = at + self.rng.u32(600..3600);
                self.order(at, vm, Command::Manage);
            }
        }
        self.caches_fill(at + 60);
    }

    /// The Windows VMs reboot for their updates.
    fn windows_update(&mut self, mut at: u32) {
        for Guest { id: vm, .. } in self.guests_where(Guest::is_windows) {
            self.add(at, What::RebootInside { vm });
            at += self.rng.u32(..600);
        }
    }

    /// The node shuts down, and one of the guests that wait for their turn rises.
    fn shutdown(&mut self, at: u32) {
        let each = self.rng.u32(10..=70);
        self.add(at, What::NodeShutdown { each });
        let guest = self.guest_where(|guest| guest.begins == Begins::Running);
        let at = at + self.rng.u32(..each);
        self.rise(at, &guest.unwrap());
    }
}
