//! Draws a day from a seed. A day consists of episodes, in each of which several events come close together.

use fastrand::Rng;

use crate::day::{
    Begins, Command, Day, END, Edit, Event, Guest, LARGE, OWN_USE, QEMU, Trouble, What,
};

/// The fastest rise on a packed node, in MiB a second. A VM that has given way can have only 512 MiB available, and its
/// statistics, the query and the change take up to ten seconds together.
pub const STATED_SPEED: i64 = 50;
/// The fastest rise on a node on which the configured sizes fit.
const FAST: i64 = 400;
/// `host.reserve_memory`.
pub const RESERVE: i64 = 2048;
/// The seconds between `make-room` and the start for which it was run.
const MAKES_ROOM: u32 = 90;

/// The day of `seed`.
pub fn day(seed: u64) -> Day {
    let mut rng = Rng::with_seed(seed);
    let is_packed = rng.bool();
    let mut last_commands = [Command::Release, Command::Undo];
    rng.shuffle(&mut last_commands);
    let day = Day {
        seed,
        is_packed,
        memory: 0,
        guests: Vec::new(),
        // At once, or after the hour in which the agent only watches a new guest.
        caches_fill_at: if rng.u32(..5) == 0 { 0 } else { 3700 },
        cache_speed: rng.i64(20..=60),
        events: Vec::new(),
        last_commands,
    };
    let mut draw = Draw { rng, day };
    draw.guests();
    draw.preparations();
    for _ in 0..draw.rng.u32(7..=11) {
        draw.episode();
    }
    draw.day.events.sort_by_key(|event| event.at);
    draw.day.memory = draw.memory();
    draw.day
}

struct Draw {
    rng: Rng,
    day: Day,
}

impl Draw {
    fn chance(&mut self, percent: u32) -> bool {
        self.rng.u32(..100) < percent
    }

    fn pick<T: Copy>(&mut self, of: &[T]) -> T {
        of[self.rng.usize(..of.len())]
    }

    fn guest_where(&mut self, is_wanted: impl Fn(&Guest) -> bool) -> Option<Guest> {
        let wanted = Vec::from_iter(self.day.guests.iter().filter(|guest| is_wanted(guest)));
        self.rng.choice(wanted).cloned()
    }

    fn add(&mut self, at: u32, what: What) {
        self.day.events.push(Event { at, what });
    }

    fn guests(&mut self) {
        let is_packed = self.day.is_packed;
        let running = self.rng.u32(if is_packed { 5..=7 } else { 3..=4 });
        let later = self.rng.u32(if is_packed { 0..=3 } else { 0..=1 });
        let ballooned = self.pick(&[0, 0, 20, 100]);
        for index in 0..running + later {
            let memory = self.pick(&[4096, 8192, 8192, 8192, 16384]);
            let is_windows = self.chance(12);
            let tag = match self.rng.u32(..100) {
                ..12 => None,
                12..45 if !is_packed => Some(LARGE),
                12..22 => Some(LARGE),
                _ => Some("autoscale"),
            };
            let base = self.rng.i64(500..=memory / 5);
            let balloon = self
                .chance(ballooned)
                .then_some((base + 1024).max(memory / 4));
            let is_reduced = is_packed && tag.is_some() && self.chance(70);
            let begins = match index < running {
                true => Begins::Running,
                // See `disruption`.
                false if self.chance(30) || (is_windows && is_packed) => Begins::Stopped,
                false => Begins::Elsewhere {
                    reduced_to: is_reduced.then_some(memory / 2),
                },
            };
            let guest = Guest {
                id: 101 + index,
                memory,
                balloon,
                cores: self.pick(&[2, 4]),
                tag,
                is_windows,
                reports_stalls: !is_windows && self.chance(50),
                onlines_modules: self.chance(60),
                has_ha: self.chance(60),
                base,
                files: self.pick(&[512, memory / 2, memory * 2, memory * 2, memory * 2]),
                begins,
            };
            self.day.guests.push(guest);
        }
    }

    /// Most guests that may grow beyond their size are prepared in the first hour.
    fn preparations(&mut self) {
        for guest in self.day.guests.clone() {
            if guest.tag == Some(LARGE) && !guest.is_windows && self.chance(80) {
                let (vm, at) = (guest.id, self.rng.u32(100..2000));
                let command = Command::Prepare {
                    deflate_on_oom: self.chance(40),
                };
                self.add(at, What::Command { vm, command });
                self.add(at + 60, What::PowerCycle { vm });
            }
        }
    }

    /// Some events within a few minutes, about one guest or about any.
    fn episode(&mut self) {
        let mut at = self.rng.u32(4500..END - 3 * 3600);
        let mut guest = self.guest_where(|_| true).unwrap();
        for _ in 0..self.rng.u32(2..=5) {
            match self.rng.u32(..100) {
                ..22 => self.rise(at, &guest),
                22..30 => self.peak(at),
                30..60 => {
                    self.trouble(at, &guest);
                    if self.chance(70) {
                        at += self.rng.u32(..60);
                        self.rise(at, &guest);
                    }
                }
                60..78 => self.disruption(at, &guest),
                78..82 => {
                    let lasts = self.rng.u32(30..3600);
                    self.add(
                        at,
                        What::Busy {
                            vm: guest.id,
                            lasts,
                        },
                    );
                }
                82..90 => self.edit(at, &guest),
                _ => self.command(at, &guest),
            }
            at += self.rng.u32(..240);
            if self.chance(50) {
                guest = self.guest_where(|_| true).unwrap();
            }
        }
    }

    /// Several guests rise one after the other: all, or as many as a packed node is made for.
    fn peak(&mut self, mut at: u32) {
        let mut guests = self.day.guests.clone();
        self.rng.shuffle(&mut guests);
        guests.truncate(if self.day.is_packed { 2 } else { usize::MAX });
        for guest in guests {
            self.rise(at, &guest);
            at += self.rng.u32(..300);
        }
    }

    fn rise(&mut self, at: u32, guest: &Guest) {
        let vm = guest.id;
        let percent = match guest.tag == Some(LARGE) && self.chance(60) {
            true => self.rng.i64(120..=175),
            false => self.rng.i64(45..=85),
        };
        let is_fast = !self.day.is_packed && self.chance(40);
        let what = What::Rise {
            vm,
            mib: guest.memory * percent / 100 - guest.base - Guest::kernel(guest.memory),
            speed: self.rng.i64(if is_fast {
                100..=FAST
            } else {
                25..=STATED_SPEED
            }),
            lasts: self.rng.u32(60..3600),
        };
        let end = Event { at, what }.end();
        let overlaps = |other: &Event| {
            matches!(other.what, What::Rise { vm: it, .. } if it == vm)
                && other.at <= end
                && at <= other.end()
        };
        if !self.day.events.iter().any(overlaps) {
            self.add(at, what);
        }
    }

    fn trouble(&mut self, at: u32, guest: &Guest) {
        use Trouble::{AgentDown, Backup, FailingQm, HaFreeze, NoQuorum, Pause, SlowQm};
        let backup = Backup { vm: guest.id };
        let trouble = self.pick(&[
            backup, backup, NoQuorum, NoQuorum, HaFreeze, SlowQm, FailingQm, AgentDown, Pause,
        ]);
        let lasts = match trouble == AgentDown && self.chance(60) {
            true => 2,
            false => self.rng.u32(60..1800),
        };
        self.add(at, What::Trouble { trouble, lasts });
    }

    /// A start, a reboot or a move.
    ///
    /// Windows touches all of its memory within seconds, faster than any balloon frees memory. So on a packed node it
    /// boots only after `make-room`, or with the node, whose caches are empty then.
    fn disruption(&mut self, at: u32, guest: &Guest) {
        let (vm, may_boot) = (guest.id, !(guest.is_windows && self.day.is_packed));
        let is_elsewhere = |guest: &Guest| matches!(guest.begins, Begins::Elsewhere { .. });
        match self.rng.u32(..100) {
            ..15 => self.add(at, What::NodeReboot),
            15..30 if may_boot => self.add(at, What::PowerCycle { vm }),
            30..45 if may_boot => self.add(at, What::RebootInside { vm }),
            45..50 => self.add(at, What::MigrateOut { vm }),
            50..68 => {
                let guests = self.day.guests.clone().into_iter().filter(is_elsewhere);
                for (guest, at) in guests.zip((at..).step_by(3)) {
                    self.add(at, What::Failover { vm: guest.id });
                }
            }
            68..84 => {
                if let Some(Guest { id: vm, .. }) = self.guest_where(is_elsewhere) {
                    let speed = self.pick(&[110, 250]);
                    self.add(at, What::MigrateIn { vm, speed });
                }
            }
            _ => {
                if let Some(guest) = self.guest_where(|it| it.begins == Begins::Stopped) {
                    let (vm, command) = (guest.id, Command::MakeRoom);
                    let mut at = at;
                    if guest.is_windows || self.chance(20) {
                        self.add(at, What::Command { vm, command });
                        at += MAKES_ROOM;
                    }
                    self.add(at, What::Start { vm });
                }
            }
        }
    }

    fn edit(&mut self, at: u32, guest: &Guest) {
        let (smaller, same) = (
            Edit::Memory(guest.memory * 3 / 4),
            Edit::Memory(guest.memory),
        );
        let edit = match self.pick(&[Edit::DeleteShares, Edit::PutCoresBack, smaller, same]) {
            Edit::Memory(mib) if at.is_multiple_of(2) => Edit::Rightsize(mib),
            edit => edit,
        };
        self.add(at, What::Edit { vm: guest.id, edit });
    }

    fn command(&mut self, at: u32, guest: &Guest) {
        let prepare = Command::Prepare {
            deflate_on_oom: self.chance(40),
        };
        let command = self.pick(&[
            prepare,
            prepare,
            Command::Undo,
            Command::Release,
            Command::Manage,
        ]);
        // A released guest counts with its whole size, so the needs of a packed node would no longer fit.
        if !(self.day.is_packed && command == Command::Release) {
            self.add(
                at,
                What::Command {
                    vm: guest.id,
                    command,
                },
            );
        }
    }

    /// The memory of the node: enough for the reserve, and for all guests at once.
    fn memory(&mut self) -> i64 {
        let guests = &self.day.guests;
        let configured: i64 = guests.iter().map(|guest| guest.memory + QEMU).sum();
        let for_guests = match self.day.is_packed {
            false => configured,
            true => {
                let times = self.day.events.iter().map(|event| event.at).chain([0]);
                let needs = |at| {
                    guests
                        .iter()
                        .map(|guest| self.need(guest, at) + QEMU)
                        .sum::<i64>()
                };
                times.map(needs).max().unwrap()
            }
        };
        OWN_USE + RESERVE + for_guests + for_guests * self.rng.i64(2..=15) / 100
    }

    /// The memory that a packed node must have for `guest` in the second `at`: its need, with the free memory that the
    /// agent leaves to each guest, and at least the built-in minimum. A guest that cannot give way needs its whole size.
    fn need(&self, guest: &Guest, at: u32) -> i64 {
        if guest.is_windows || (guest.tag.is_none() && guest.balloon.is_none()) {
            return guest.memory;
        }
        let rise = |event: &Event| match event.what {
            What::Rise { vm, mib, .. }
                if vm == guest.id && (event.at..=event.end()).contains(&at) =>
            {
                mib
            }
            _ => 0,
        };
        let need = guest.base
            + Guest::kernel(guest.memory)
            + self.day.events.iter().map(rise).sum::<i64>();
        let least = guest.balloon.unwrap_or(guest.memory / 4);
        (need + (need / 5).max(768)).clamp(least, guest.memory)
    }
}
