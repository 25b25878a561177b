//! Draws a day from a seed: the guests, the `episodes` of the day, the memory of the node, and the `jobs` of the guests.
//!
//! On two of five days the configured sizes fit, and on the others the node is overcommitted 1.2 to 2 times. The guests always fit at
//! rest, but their rises may not. They are Linux and Windows VMs and containers, managed by tags or not at all, and some VMs are stopped
//! or on another node.
//!
//! The Linux VMs of a drawn day have `kvm: 0` and `memory.method: balloon`, and grow by a ceiling. [`with_virtio_mem`] takes all that
//! away. In the run without the agent, no guest arrives reduced, and the admin sets the sizes of `rightsize` with `qm set`.

mod administration;
mod edits;
mod episodes;
mod jobs;
mod ordinary;
mod small;

use fastrand::Rng;

use crate::day::{
    BalloonSpeed, Begins, CACHES_FILL, Command, Day, END, Edit, Event, Guest, LARGE, OWN_USE,
    OptOut, Plugs, QEMU, SHRINKING, System, Trouble, What,
};

pub use administration::administered_day;
pub use edits::edited_day;
pub use ordinary::ordinary_day;
pub use small::small_day;

/// The fastest slow rise, in MiB a second. A reduced VM with 512 MiB available survives it for ten seconds.
pub const SLOW_RISE: i64 = 50;
/// The fastest rise that a real reduced guest has survived.
pub const MODERATE_RISE: i64 = 200;
const FASTEST_RISE: i64 = 1024;
/// The fastest page cache that the summary counts as slow.
pub const SLOW_CACHE: i64 = 60;
/// `host.reserve_memory`.
pub const RESERVE: i64 = 2048;

/// The day of `seed`.
pub fn day(seed: u64) -> Day {
    let mut rng = Rng::with_seed(seed);
    let overcommit = (rng.u32(..5) >= 2).then(|| rng.i64(120..=200));
    // A node on which the guests do not even fit at rest exists nowhere, so it gets other guests.
    let days = std::iter::repeat_with(|| Draw::day(seed, rng.fork(), overcommit));
    days.take(1000).find(fits_at_rest).unwrap()
}

/// `day` on a node that has twice the memory for its configured sizes.
pub fn roomy(day: &Day) -> Day {
    Day { memory: day.memory * 2, ..day.clone() }
}

/// `day` in which most managed guests opt out after the agent can have reduced them, some while it is stopped. Later, a VM leaves the node.
pub fn with_opt_outs(day: &Day) -> Day {
    let mut draw = Draw { rng: Rng::with_seed(day.seed), day: day.clone() };
    for guest in day.guests.iter().filter(|guest| guest.tag.is_some()) {
        let at = draw.rng.u32(2 * 3600..END - 4 * 3600);
        if draw.chance(25) {
            continue;
        }
        if draw.chance(30) {
            draw.add(at - 5, What::Trouble { trouble: Trouble::AgentDown, lasts: 60 });
        }
        let edit = Edit::OptOut(draw.pick(&OptOut::ALL));
        draw.add(at, What::Edit { vm: guest.id, edit });
        if draw.chance(40) {
            let vm = day.guests[draw.rng.usize(..day.guests.len())].id;
            let at = at + draw.rng.u32(..1800);
            draw.add(at, What::MigrateOut { vm });
        }
    }
    draw.day.events.sort_by_key(|event| event.at);
    draw.day
}

/// `day` in which the VMs that may grow run a database or a backup for hours. Some databases fit into the maximum, and some do not.
pub fn with_databases(day: &Day) -> Day {
    let mut draw = Draw { rng: Rng::with_seed(day.seed), day: day.clone() };
    for guest in draw.guests_where(|guest| guest.may_grow() && !guest.is_container()) {
        let what = What::Reads {
            vm: guest.id,
            mib: guest.memory * draw.pick(&[100, 125, 150, 400]) / 100,
            is_stream: draw.chance(25),
            lasts: draw.rng.u32(1800..3 * 3600),
        };
        let at = draw.time();
        draw.add(at, what);
        // A neighbour comes to need the memory.
        let at = at + draw.rng.u32(600..1800);
        draw.peak(at, 120);
    }
    draw.day.events.sort_by_key(|event| event.at);
    draw.day
}

/// `day` with the balloons of KVM, in which the Linux VMs can have virtio-mem. Most of them are a stock Debian 12 with the guest agent.
pub fn with_virtio_mem(day: &Day) -> Day {
    let (mut rng, mut day) = (Rng::with_seed(day.seed), on_kvm(day));
    for guest in day.guests.iter_mut().filter(|guest| guest.system == System::Linux) {
        guest.has_ceiling = false;
        guest.plugs = Some(match rng.u32(..100) {
            ..55 => Plugs::Stock,
            55..70 => Plugs::KeepsSlab,
            70..86 => Plugs::Onlines,
            86..94 => Plugs::LeavesOffline,
            _ => Plugs::NoDriver,
        });
    }
    day
}

/// `day` with the balloons of KVM.
pub fn on_kvm(day: &Day) -> Day {
    Day { balloon: BalloonSpeed::KVM, ..day.clone() }
}

/// What prevents an OOM kill in the seconds that ballooning takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protection {
    /// Only the reserve.
    Reserve,
    /// The node has swap space of a quarter of its memory.
    Swap,
    /// The node has that swap space, and all managed Linux VMs have `deflate-on-oom`.
    SwapAndDeflateOnOom,
}

/// A day of `seed` with virtio-mem, on a node with this `protection`. With all its VMs running, the node is overcommitted by `ratio` as the
/// product counts it: their configured sizes, divided by the memory that the node has for them.
pub fn day_at(seed: u64, ratio: f64, protection: Protection) -> Day {
    let mut rng = Rng::with_seed(seed);
    let draw = || {
        let mut day = with_virtio_mem(&Draw::day(seed, rng.fork(), Some(100)));
        let memory = |guest: &Guest| {
            if guest.is_container() {
                guest.base
            } else {
                (day.largest_size(guest) as f64 / ratio) as i64
            }
        };
        day.memory = OWN_USE + RESERVE + day.guests_that_run().map(memory).sum::<i64>();
        protect(&mut day, protection);
        day
    };
    std::iter::repeat_with(draw).take(1000).find(fits_at_rest).unwrap()
}

/// Gives the node and the VMs of `day` this `protection`.
pub(crate) fn protect(day: &mut Day, protection: Protection) {
    if protection != Protection::Reserve {
        day.swap = day.memory / 4;
    }
    for guest in &mut day.guests {
        guest.deflates_on_oom = protection == Protection::SwapAndDeflateOnOom
            && guest.system == System::Linux
            && guest.tag.is_some();
    }
}

/// The speed of a rise, in MiB a second.
pub(crate) fn rise_speed(rng: &mut Rng) -> i64 {
    match rng.u32(..3) {
        0 => rng.i64(25..=SLOW_RISE),
        1 => rng.i64(SLOW_RISE + 1..=MODERATE_RISE),
        _ => rng.i64(MODERATE_RISE + 1..=FASTEST_RISE),
    }
}

/// The speed at which the guests read their usual files, in MiB a second.
pub(crate) fn cache_speed(rng: &mut Rng) -> i64 {
    match rng.u32(..3) {
        0 => rng.i64(20..=SLOW_CACHE),
        _ => CACHES_FILL,
    }
}

/// Whether the node keeps its reserve at midnight, and with all guests that ever run at their smallest sizes.
fn fits_at_rest(day: &Day) -> bool {
    let smallest = |guest: &Guest| match guest.system {
        System::Container { .. } => guest.base,
        System::Windows if guest.begins == Begins::Running => QEMU + guest.memory,
        _ if guest.tag.is_none() && guest.balloon.is_none() => QEMU + guest.memory,
        _ => {
            let least = guest.balloon.unwrap_or(guest.memory / 4);
            QEMU + least.max(guest.need_at_rest() + 768)
        }
    };
    OWN_USE + RESERVE + day.guests_that_run().map(smallest).sum::<i64>() <= day.memory
}

struct Draw {
    rng: Rng,
    day: Day,
}

impl Draw {
    /// A day whose configured sizes are `overcommit` percent of the node's memory, or fit.
    fn day(seed: u64, rng: Rng, overcommit: Option<i64>) -> Day {
        Self::day_with(seed, rng, overcommit, |_| {})
    }

    /// The same with guests that `adapt` changes before their events are drawn.
    fn day_with(seed: u64, mut rng: Rng, overcommit: Option<i64>, adapt: fn(&mut Self)) -> Day {
        let mut last_commands = [Command::Release, Command::Undo];
        rng.shuffle(&mut last_commands);
        let day = Day {
            seed,
            sizes_fit: overcommit.is_none(),
            memory: 0,
            swap: 0,
            max_memory: None,
            refills_huge_pages: false,
            balloon: BalloonSpeed::EMULATED,
            guests: Vec::new(),
            // At once, or after the hour in which the agent only watches a new guest.
            caches_fill_at: if rng.bool() { 0 } else { 3700 },
            cache_speed: cache_speed(&mut rng),
            events: Vec::new(),
            last_commands,
        };
        let mut draw = Self { rng, day };
        draw.vms();
        draw.containers();
        adapt(&mut draw);
        draw.preparations();
        draw.episodes();
        // The guests use what the last releases have given them.
        draw.add(END + 120, What::CachesFill { lasts: 120 });
        draw.day.memory = draw.memory(overcommit);
        draw.jobs();
        draw.day.events.sort_by_key(|event| event.at);
        draw.day
    }

    fn chance(&mut self, percent: u32) -> bool {
        self.rng.u32(..100) < percent
    }

    fn pick<T: Copy>(&mut self, of: &[T]) -> T {
        of[self.rng.usize(..of.len())]
    }

    fn add(&mut self, at: u32, what: What) {
        self.day.events.push(Event { at, what });
    }

    fn order(&mut self, at: u32, vm: u32, command: Command) {
        self.add(at, What::Command { vm, command });
    }

    fn vms(&mut self) {
        let running = self.rng.u32(if self.day.sizes_fit { 3..=5 } else { 5..=7 });
        let later = self.rng.u32(1..=3);
        let ballooned = self.pick(&[0, 0, 20, 100]);
        for index in 0..running + later {
            let memory = self.pick(&[4096, 8192, 8192, 8192, 16384]);
            let is_windows = self.chance(12);
            let tag = match self.rng.u32(..100) {
                ..12 => None,
                12..40 => Some(LARGE),
                _ => Some("autoscale"),
            };
            let base = self.rng.i64(500..=memory / 5);
            let balloon = self.chance(ballooned).then_some((base + 1024).max(memory / 4));
            let is_reduced = tag.is_some() && self.chance(70);
            let begins = if index < running {
                Begins::Running
            } else if self.chance(55) {
                Begins::Stopped
            } else {
                Begins::Elsewhere { reduced_to: is_reduced.then_some(memory / 2) }
            };
            let guest = Guest {
                id: 101 + index,
                memory,
                balloon,
                cores: self.pick(&[2, 4]),
                tag,
                system: if is_windows { System::Windows } else { System::Linux },
                reports_stalls: !is_windows && self.chance(50),
                onlines_dimms: self.chance(60),
                deflates_on_oom: false,
                has_ha: self.chance(60),
                quirk: None,
                plugs: None,
                has_ceiling: false,
                sibling: None,
                listing: None,
                cap: None,
                base,
                files: self.pick(&[512, memory / 2, memory * 2, memory * 2, memory * 2]),
                begins,
            };
            self.day.guests.push(guest);
        }
    }

    fn containers(&mut self) {
        for index in 0..self.pick(&[0, 0, 1, 2, 3]) {
            let memory = self.pick(&[512, 1024, 2048, 4096]);
            let guest = Guest {
                id: 201 + index,
                memory,
                balloon: None,
                cores: self.pick(&[2, 4]),
                tag: self.pick(&[None, Some("autoscale"), Some(LARGE), Some(SHRINKING)]),
                system: System::Container { has_huge_pages: self.chance(30) },
                reports_stalls: true,
                onlines_dimms: false,
                deflates_on_oom: false,
                has_ha: self.chance(30),
                quirk: None,
                plugs: None,
                has_ceiling: false,
                sibling: None,
                listing: None,
                cap: None,
                base: self.rng.i64(16..=memory / 3),
                files: self.pick(&[64, memory / 2, memory * 2]),
                begins: Begins::Running,
            };
            self.day.guests.push(guest);
        }
    }

    /// Most VMs that may grow beyond their configured size have a ceiling, and are prepared in the first hour.
    fn preparations(&mut self) {
        for (index, guest) in self.day.guests.clone().into_iter().enumerate() {
            if guest.tag == Some(LARGE) && guest.system == System::Linux && self.chance(80) {
                let (vm, at) = (guest.id, self.rng.u32(100..2000));
                self.day.guests[index].has_ceiling = true;
                let deflate_on_oom = self.chance(40);
                self.order(at, vm, Command::Prepare { deflate_on_oom });
                self.add(at + 60, What::PowerCycle { vm });
                // The agent has hardly reduced the VM yet, so a raise is the command's own.
                if !self.day.sizes_fit && self.chance(40) {
                    self.order(at + 75, vm, Command::Rightsize(guest.memory * 3 / 2));
                    self.add(at + 120, What::CachesFill { lasts: 60 });
                }
            }
        }
    }

    /// The memory of the node. If the sizes fit, they often leave nothing beyond the reserve.
    fn memory(&mut self, overcommit: Option<i64>) -> i64 {
        let spare = self.pick(&[0, 0, 1, 3, 10]);
        let guests = self.day.guests_that_run();
        if let Some(percent) = overcommit {
            return guests.map(|guest| guest.memory).sum::<i64>() * 100 / percent;
        }
        let process = |guest: &Guest| if guest.is_container() { 0 } else { QEMU };
        let sizes: i64 = guests.map(|guest| self.day.largest_size(guest) + process(guest)).sum();
        OWN_USE + RESERVE + sizes + sizes * spare / 100
    }
}
