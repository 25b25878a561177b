//! The day of a new user: the agent is installed at midnight with a file of the README, on a node whose configured sizes fit.
//!
//! The Linux VMs are stock Debian 12 guests on KVM, and their page caches are full. Beside the events of any day, jobs of the growing
//! guests follow each other, and the neighbours rise afterwards.
//!
//! The sizes fit with 0 to 25 % to spare, and up to three guests may grow. The others are unmanaged, share the node, or are only selected
//! by a pattern. A quarter of the chains of jobs end with a paused or stopped agent, and in some the admin releases the growing guest.
//!
//! Some nodes have a written `host.max_memory`, a small VM that auto-ballooning holds at its minimum, or a VM with passthrough that
//! starts on demand after the jobs. On some, the neighbours of a job keep all their vCPUs busy.

use fastrand::Rng;

use super::{Draw, FASTEST_RISE, MODERATE_RISE, rise_speed};
use crate::day::{
    BalloonSpeed, Begins, CACHES_FILL, Command, Day, Edit, Event, Guest, Listing, OwnOption, Plugs,
    Quirk, System, Trouble, What,
};

/// The second by which the admin has given each prepared VM its power cycle.
const POWER_CYCLES_END: u32 = 300;

/// The ordinary day of `seed`.
pub fn ordinary_day(seed: u64) -> Day {
    let mut rng = Rng::with_seed(seed);
    let mut day = Draw::day_with(seed, rng.fork(), None, Draw::follow_readme);
    // The other kinds of days have the commands and the resizes.
    day.events.retain(|event| match event.what {
        What::Command { command, .. } => command == Command::MakeRoom,
        What::Edit { edit, .. } => edit == Edit::DeleteShares,
        _ => true,
    });
    day.balloon = BalloonSpeed::KVM;
    day.caches_fill_at = 0;
    day.cache_speed = CACHES_FILL;

    let mut draw = Draw { rng, day };
    for guest in draw.guests_where(|guest| guest.may_grow() && !guest.is_container()) {
        let at = draw.rng.u32(60..POWER_CYCLES_END);
        draw.add(at, What::PowerCycle { vm: guest.id });
        if draw.chance(20) {
            let at = draw.time();
            let edit = Edit::MinimumMemory(guest.memory / 2);
            draw.add(at, What::Edit { vm: guest.id, edit });
        }
    }
    let in_first_hour = draw.rng.u32(POWER_CYCLES_END + 60..3000);
    let chains = [in_first_hour, draw.time(), draw.time()].map(|at| draw.pipeline(at));
    for guest in draw.guests_where(|guest| guest.capped_cores() < guest.cores) {
        let at = draw.time();
        draw.add(at, What::Busy { vm: guest.id, lasts: 600 });
    }
    let spare = draw.pick(&[0, 0, 10, 25]);
    draw.releases_during_jobs(&chains);
    if draw.chance(30) {
        draw.pinned_vm(&chains);
    }
    if draw.chance(25) {
        draw.small_auto_ballooned_vm();
    }
    draw.day.max_memory = draw.chance(20).then_some(90);
    if draw.chance(40) {
        draw.busy_neighbours(&chains);
    }
    draw.day.memory = draw.memory(None) * (100 + spare) / 100;
    draw.day.events.sort_by_key(|event| event.at);
    draw.day
}

/// The last job of a chain.
struct LastJob {
    vm: u32,
    /// The seconds at which it has all of its memory, and at which it ends.
    peaks: u32,
    ends: u32,
}

impl Draw {
    /// The admin releases a guest during its job, and manages it again later.
    fn releases_during_jobs(&mut self, chains: &[LastJob]) {
        for job in chains {
            if self.chance(15) {
                self.order(job.peaks + 10, job.vm, Command::Release);
                self.order(job.ends + 1200, job.vm, Command::Manage);
            }
        }
    }

    /// All other VMs compute on all their vCPUs around the last job of each chain.
    fn busy_neighbours(&mut self, chains: &[LastJob]) {
        for job in chains {
            for guest in self.guests_where(|guest| guest.id != job.vm && !guest.is_container()) {
                let at = job.peaks.saturating_sub(200);
                self.add(at, What::Busy { vm: guest.id, lasts: 300 });
            }
        }
    }

    /// Adds a stopped VM with passthrough, which runs for a while after each chain of jobs.
    fn pinned_vm(&mut self, chains: &[LastJob]) {
        let guest = Guest {
            quirk: Some(Quirk::PinsMemory),
            begins: Begins::Stopped,
            ..Self::unmanaged_vm(150, self.pick(&[8192, 16384]))
        };
        for job in chains {
            let at = job.ends + self.rng.u32(40..300);
            self.add(at, What::Start { vm: guest.id });
            let at = at + self.rng.u32(600..3600);
            self.add(at, What::Stop { vm: guest.id });
        }
        self.day.guests.push(guest);
    }

    /// Adds a VM that pvestatd holds at its minimum on a full node.
    fn small_auto_ballooned_vm(&mut self) {
        self.day.guests.push(Guest { balloon: Some(1024), ..Self::unmanaged_vm(160, 2048) });
    }

    fn unmanaged_vm(id: u32, memory: i64) -> Guest {
        Guest {
            id,
            memory,
            balloon: None,
            cores: 2,
            tag: None,
            listing: None,
            cap: None,
            system: System::Linux,
            reports_stalls: false,
            onlines_dimms: false,
            deflates_on_oom: false,
            has_ha: false,
            quirk: None,
            plugs: Some(Plugs::Stock),
            has_ceiling: false,
            sibling: None,
            base: 400,
            files: memory * 2,
            begins: Begins::Running,
        }
    }

    /// Lets up to three guests grow. The others are unmanaged as in the quick start, share the node, have no range, or are a mixture.
    fn follow_readme(&mut self) {
        let others: &[Option<Listing>] = self.pick(&[
            &[None][..],
            &[None],
            &[Some(Listing::Shares)],
            &[Some(Listing::Shares)],
            &[Some(Listing::Pattern)],
            &[Some(Listing::Pattern), Some(Listing::Shares)],
        ]);
        let mut to_grow = self.rng.u32(1..=3);
        // The quick start needs a Linux VM.
        self.day.guests[0].system = System::Linux;
        for mut guest in std::mem::take(&mut self.day.guests) {
            guest.tag = None;
            guest.files = guest.memory * 2;
            guest.plugs = (guest.system == System::Linux).then_some(Plugs::Stock);
            if let Begins::Elsewhere { reduced_to } = &mut guest.begins {
                *reduced_to = None;
            }
            let grows = if guest.is_container() {
                self.chance(20)
            } else {
                to_grow > 0 && !guest.is_windows() && guest.begins == Begins::Running
            };
            if grows {
                guest.listing = Some(Listing::Grows);
                to_grow = to_grow.saturating_sub(1);
            } else {
                guest.listing = self.pick(others);
                let is_capped = guest.system == System::Linux && self.chance(30);
                guest.cap =
                    is_capped.then(|| self.pick(&[OwnOption::CpuLimit(1), OwnOption::Vcpus(1)]));
            }
            self.day.guests.push(guest);
        }
    }

    /// Each guest that may grow runs a job above its configured size, after the job before it has ended. Then the neighbours start
    /// programs within their configured sizes. Sometimes they do so during the last job, and the admin has paused or stopped the agent.
    fn pipeline(&mut self, mut at: u32) -> LastJob {
        let mut last = None;
        for guest in self.guests_where(Guest::may_grow) {
            let percent = self.rng.i64(120..=175);
            let speed = rise_speed(&mut self.rng);
            let lasts = self.rng.u32(120..600);
            let end = self.program(at, &guest, percent, speed, lasts);
            last = Some(LastJob { vm: guest.id, peaks: end - lasts, ends: end });
            at = end + self.rng.u32(5..60);
        }
        let last = last.unwrap();
        at += 30;
        if self.chance(25) {
            at = last.peaks + 20;
            let trouble = self.pick(&[Trouble::Pause, Trouble::AgentDown]);
            if trouble == Trouble::AgentDown {
                self.add(at, What::StopService);
            }
            self.add(at, What::Trouble { trouble, lasts: 900 });
        }
        for guest in self.guests_where(|guest| !guest.may_grow()) {
            at += self.rng.u32(5..20);
            let percent = self.rng.i64(70..=90);
            let speed = self.rng.i64(MODERATE_RISE..=FASTEST_RISE);
            self.program(at, &guest, percent, speed, 300);
        }
        last
    }

    /// Starts a program with which `guest` needs this `percent` of its configured size. Returns the second at which it ends.
    fn program(&mut self, at: u32, guest: &Guest, percent: i64, speed: i64, lasts: u32) -> u32 {
        let what = What::Rise {
            vm: guest.id,
            mib: guest.memory * percent / 100 - guest.need_at_rest(),
            speed,
            lasts,
        };
        self.add_rise(at, what);
        Event { at, what }.end()
    }
}
