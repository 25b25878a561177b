//! Days on which the admin changes their mind about prepared VMs: smaller sizes, doublings, Revert, rollbacks and old values from a tool.
//! Plain siblings run beside them.

use super::administration::FOLLOWS_WARNING;
use super::{Draw, SLOW_RISE};
use crate::day::{Begins, Day, END, Edit, Guest, OwnOption, PREPARING, Row, Sibling, What};

/// The seconds after which the judge has seen the result of an edit, before a power cycle can hide it.
const JUDGED: u32 = 500;
/// The seconds for which a guest holds its memory around an edit or a snapshot.
const HOLDS: u32 = 900;
/// No episode begins later, so that all have ended before the last commands.
const LAST_EPISODE: u32 = END - 5 * 3600;

/// A day of `seed` on the same kind of node as [`super::administered_day`].
pub fn edited_day(seed: u64) -> Day {
    let mut draw = Draw::preparing_day(seed, Draw::preparing_guests_with_auto_ballooning);
    let mut guests = draw.guests_where(|guest| guest.tag == Some(PREPARING));
    for guest in &guests {
        let mut admin = Admin { draw: &mut draw, created: guest, present: guest.clone(), at: 0 };
        admin.first_hour();
        admin.later_episodes();
    }
    guests.sort_by_key(|guest| guest.memory);
    for (guest, id) in guests.iter().zip([170, 171]) {
        draw.plain_sibling(id, guest);
    }
    draw.with_memory_for_growth()
}

impl Draw {
    fn preparing_guests_with_auto_ballooning(&mut self) {
        self.preparing_guests();
        for index in 0..self.day.guests.len() {
            let is_chosen = self.chance(40);
            let guest = &mut self.day.guests[index];
            if is_chosen && guest.tag == Some(PREPARING) && guest.quirk.is_none() {
                guest.balloon = Some(guest.memory / 2);
            }
        }
    }

    /// A VM from the same template as `prepared`, whose cores or memory equal the maximum of that one.
    fn plain_sibling(&mut self, id: u32, prepared: &Guest) {
        let (cores, memory) = (prepared.cores, prepared.memory);
        let (option, cores, memory) = self.pick(&[
            (None, cores * 2, memory * 2),
            (Some(OwnOption::CpuLimit(cores + 1)), cores * 2, memory),
            (Some(OwnOption::Vcpus(cores)), cores * 2, memory),
            (Some(OwnOption::ZeroShares), cores, memory * 2),
        ]);
        let of = prepared.id;
        self.day.guests.push(Guest {
            id,
            memory,
            cores,
            balloon: None,
            tag: None,
            quirk: None,
            sibling: Some(Sibling { of, option }),
            begins: Begins::Running,
            ..prepared.clone()
        });
    }
}

/// Draws the edits of one VM, one after the other.
struct Admin<'a> {
    draw: &'a mut Draw,
    created: &'a Guest,
    /// The VM with the size that it has at least by now.
    present: Guest,
    /// The second of the last event.
    at: u32,
}

/// The second of a snapshot, and the VM as it was then.
type Snapshot = (u32, Guest);

impl Admin<'_> {
    /// The preparation and its power cycle, with what can happen while it is pending.
    fn first_hour(&mut self) {
        let vm = self.created.id;
        let mut snapshot = None;
        match self.draw.rng.u32(..100) {
            ..20 => {
                // The agent needs two samples before it prepares a VM.
                self.at = 1;
                snapshot = Some(self.snapshot());
            }
            20..40 => {
                self.wait(100, 200);
                snapshot = Some(self.snapshot());
            }
            40..60 => {
                self.wait(100, 200);
                self.revert();
                self.at += JUDGED;
            }
            60..70 => self.old_values(),
            _ => {}
        }
        self.wait(200, 1500);
        if self.created.begins == Begins::Stopped {
            self.add(What::Start { vm });
        } else {
            self.power_cycle();
        }
        self.at += FOLLOWS_WARNING;
        self.power_cycle();
        if let Some(snapshot) = snapshot {
            self.wait(600, 3600);
            self.roll_back(snapshot);
        }
    }

    fn later_episodes(&mut self) {
        for _ in 0..self.draw.rng.u32(2..=4) {
            self.wait(3600, 4 * 3600);
            if self.at > LAST_EPISODE {
                return;
            }
            match self.draw.rng.u32(..100) {
                ..20 if !self.is_enlarged() => self.doubling_in_dialogs(),
                ..42 => self.smaller_size(),
                42..60 => self.reverted_edit(),
                60..84 => self.snapshot_and_rollback(),
                _ => {
                    self.old_values();
                    if self.draw.chance(60) {
                        self.wait(100, 900);
                        self.bare_doubling();
                        self.power_cycle_soon();
                    }
                }
            }
            self.wait(JUDGED, 1200);
            self.draw.rise(self.at, &self.present);
        }
    }

    /// Less memory and perhaps fewer cores, often while the guest uses more than the new size.
    fn smaller_size(&mut self) {
        let mib = self.present.memory * self.draw.pick(&[50, 75]) / 100;
        let mib = mib.max(self.created.memory / 2);
        if self.draw.chance(60) {
            self.use_memory(80);
        }
        if self.present.cores > 1 && self.draw.chance(50) {
            self.present.cores /= 2;
            self.edit(Edit::Cores(self.present.cores));
        }
        self.edit(Edit::MemoryAndBalloon(mib));
        self.present.memory = mib;
        self.wait(60, 2 * JUDGED);
        self.power_cycle();
    }

    /// Twice the size, which is the maximum of the VM.
    fn doubling_in_dialogs(&mut self) {
        self.present.memory *= 2;
        self.edit(Edit::MemoryDialog(self.present.memory));
        if self.draw.chance(50) {
            self.present.cores *= 2;
            self.edit(Edit::ProcessorsDialog(self.present.cores));
        }
        self.power_cycle_soon();
    }

    /// The same with `memory` and `cores` alone.
    fn bare_doubling(&mut self) {
        self.present.memory *= 2;
        self.edit(Edit::Resize(self.present.memory));
        if self.draw.chance(50) {
            self.present.cores *= 2;
            self.edit(Edit::Cores(self.present.cores));
        }
    }

    /// Such a VM is not doubled, because the node would have to be so large that memory is never short.
    fn is_enlarged(&self) -> bool {
        self.present.memory > self.created.memory
    }

    fn larger_size(&mut self) {
        if self.draw.chance(50) {
            self.present.cores += 1;
            self.edit(Edit::Cores(self.present.cores));
        }
        self.present.memory = self.present.memory * self.draw.pick(&[125, 150]) / 100;
        self.edit(Edit::Resize(self.present.memory));
    }

    fn reverted_edit(&mut self) {
        let before = self.present.clone();
        self.larger_size();
        self.at += self.draw.pick(&[1, 20, 120, JUDGED]);
        self.revert();
        self.present = before;
        self.power_cycle_soon();
    }

    /// A snapshot of a VM that rests, has grown, or is about to be resized.
    fn snapshot_and_rollback(&mut self) {
        if self.draw.chance(40) {
            let (vm, lasts) = (self.created.id, HOLDS);
            self.add(What::Busy { vm, lasts });
            self.use_memory(130);
        }
        let snapshot = self.snapshot();
        if self.draw.chance(50) {
            self.wait(10, 600);
            self.larger_size();
            self.power_cycle_soon();
        }
        self.wait(300, 3600);
        self.roll_back(snapshot);
    }

    fn roll_back(&mut self, (to, then): Snapshot) {
        let vm = self.created.id;
        self.add(What::Rollback { vm, to });
        self.present = then;
        self.at += self.draw.pick(&[0, 20, 120]);
        if !self.is_enlarged() && self.draw.chance(40) {
            self.bare_doubling();
            self.at += self.draw.pick(&[0, 60]);
        }
        self.add(What::Start { vm });
    }

    /// The tool that has created the VM runs again, often while the guest uses more than the minimum of auto-ballooning.
    fn old_values(&mut self) {
        self.wait(100, 200);
        if self.draw.chance(50) {
            self.use_memory(65);
        }
        self.edit(Edit::OldValues);
        self.present = self.created.clone();
        self.wait(60, 2 * JUDGED);
        self.power_cycle();
    }

    /// Lets the guest rise slowly to this `percent` of its size, and waits until it has got there.
    fn use_memory(&mut self, percent: i64) {
        let mib = self.present.memory * percent / 100 - self.present.need_at_rest();
        if mib > 0 {
            let (vm, speed, lasts) = (self.created.id, SLOW_RISE, HOLDS);
            self.draw.add_rise(self.at, What::Rise { vm, mib, speed, lasts });
            self.at += (mib / speed) as u32 + 60;
        }
    }

    fn snapshot(&mut self) -> Snapshot {
        let vm = self.created.id;
        self.add(What::Snapshot { vm });
        (self.at, self.present.clone())
    }

    fn revert(&mut self) {
        let vm = self.created.id;
        for row in [Row::Memory, Row::Processors] {
            self.add(What::Revert { vm, row });
            self.at += self.draw.pick(&[0, 5]);
        }
    }

    fn edit(&mut self, edit: Edit) {
        let vm = self.created.id;
        self.add(What::Edit { vm, edit });
    }

    fn power_cycle(&mut self) {
        let vm = self.created.id;
        self.add(What::PowerCycle { vm });
    }

    /// A power cycle before the agent can react, or after it.
    fn power_cycle_soon(&mut self) {
        self.at += self.draw.pick(&[0, 60, JUDGED]);
        self.power_cycle();
    }

    fn wait(&mut self, least: u32, most: u32) {
        self.at += self.draw.rng.u32(least..most);
    }

    fn add(&mut self, what: What) {
        self.draw.add(self.at, what);
    }
}
