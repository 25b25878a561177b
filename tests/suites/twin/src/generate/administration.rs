//! Days of the second week: the file prepares the VMs, and their admin resizes, clones, restores and migrates them.
//!
//! Nearly half of these guests lack a balloon driver, clear their memory at boot, or leave new vCPUs offline. One VM arrives reduced and
//! without an opt-in.

use fastrand::Rng;

use super::Draw;
use crate::day::{Begins, Day, END, Edit, Guest, LARGE, PREPARING, Quirk, System, What};

/// The seconds after which an admin has read a warning, and power-cycles its VM.
pub(super) const FOLLOWS_WARNING: u32 = 600;

/// A day of `seed` whose sizes fit, with a third more memory for growth.
pub fn administered_day(seed: u64) -> Day {
    let mut draw = Draw::preparing_day(seed, Draw::preparing_guests);
    for guest in draw.guests_where(|guest| guest.tag == Some(PREPARING)) {
        draw.administer(&guest);
    }
    draw.arrival_without_opt_in();
    draw.with_memory_for_growth()
}

impl Draw {
    /// A day whose sizes fit, and in which nobody edits the VMs that `adapt` gives the tag [`PREPARING`].
    pub(super) fn preparing_day(seed: u64, adapt: fn(&mut Self)) -> Self {
        let mut rng = Rng::with_seed(seed);
        let mut day = Self::day_with(seed, rng.fork(), None, adapt);
        // These VMs get edits of their own.
        let preparing = Vec::from_iter(
            day.guests.iter().filter(|guest| guest.tag == Some(PREPARING)).map(|guest| guest.id),
        );
        day.events.retain(|event| !matches!(event.what, What::Edit { vm, .. } | What::Command { vm, .. } if preparing.contains(&vm)));
        Self { rng, day }
    }

    /// The finished day, on a node with a third more memory than its sizes need.
    pub(super) fn with_memory_for_growth(mut self) -> Day {
        self.day.events.sort_by_key(|event| event.at);
        self.day.memory = self.memory(None) * 4 / 3;
        self.day
    }

    pub(super) fn preparing_guests(&mut self) {
        for index in 0..self.day.guests.len() {
            let quirks = [Quirk::NoBalloonDriver, Quirk::ClearsMemory, Quirk::LeavesVcpusOffline];
            let quirk = self.chance(45).then(|| self.pick(&quirks));
            let is_chosen = self.chance(70);
            let guest = &mut self.day.guests[index];
            let is_here = !matches!(guest.begins, Begins::Elsewhere { .. });
            if guest.system == System::Linux && is_here && (is_chosen || guest.tag == Some(LARGE)) {
                (guest.tag, guest.quirk, guest.balloon) = (Some(PREPARING), quirk, None);
            }
        }
    }

    /// The first power cycle of `guest`, and what its admin does later.
    fn administer(&mut self, guest: &Guest) {
        let (vm, mut at) = (guest.id, self.rng.u32(200..1500));
        let first = if guest.begins == Begins::Stopped {
            What::Start { vm }
        } else {
            What::PowerCycle { vm }
        };
        self.add(at, first);
        self.add(at + FOLLOWS_WARNING, What::PowerCycle { vm });
        for _ in 0..self.rng.u32(1..=3) {
            at += self.rng.u32(3600..5 * 3600);
            match self.rng.u32(..100) {
                ..40 => self.resize(at, guest),
                40..60 => {
                    self.add(at, What::Save { vm });
                    self.resize(at + 60, guest);
                    self.add(at + 1800, What::Restore { vm, from: vm });
                }
                60..85 => self.clone_and_resize(at, guest),
                _ => {
                    self.rise(at, guest);
                    let at = at + self.rng.u32(..30);
                    return self.add(at, What::MigrateOut { vm });
                }
            }
            let at = at + self.rng.u32(400..1200);
            self.rise(at, guest);
        }
    }

    /// An edit of the size. A playbook restarts the VM before the agent can react, and can run twice.
    fn resize(&mut self, at: u32, guest: &Guest) {
        let (vm, mib) = (guest.id, guest.memory * self.pick(&[125, 175]) / 100);
        let mut edits = vec![Edit::Resize(mib)];
        edits.extend(self.chance(50).then_some(Edit::Cores(guest.cores + 1)));
        let runs = if self.chance(25) { vec![at, at + 300] } else { vec![at] };
        for at in runs {
            edits.iter().for_each(|edit| self.add(at, What::Edit { vm, edit: *edit }));
            let at = at + self.pick(&[0, 0, 60, 200]);
            self.add(at, What::PowerCycle { vm });
        }
    }

    fn clone_and_resize(&mut self, at: u32, source: &Guest) {
        let vm = 150 + self.day.guests.len() as u32;
        let clone = Guest {
            id: vm,
            begins: Begins::Elsewhere { reduced_to: None },
            has_ha: false,
            ..source.clone()
        };
        self.day.guests.push(clone.clone());
        self.add(at, What::Save { vm: source.id });
        self.add(at, What::Restore { vm, from: source.id });
        self.resize(at, &clone);
        self.add(at + FOLLOWS_WARNING, What::PowerCycle { vm });
    }

    /// A VM that another node has reduced opts out there, and migrates in.
    fn arrival_without_opt_in(&mut self) {
        let Some(like) = self.guests_where(|guest| guest.system == System::Linux).pop() else {
            return;
        };
        let (vm, reduced_to) = (148, Some(like.memory / 2));
        self.day.guests.push(Guest {
            id: vm,
            tag: None,
            balloon: None,
            quirk: None,
            begins: Begins::Elsewhere { reduced_to },
            ..like
        });
        let at = self.rng.u32(600..END - 4 * 3600);
        self.add(at, What::MigrateIn { vm, speed: 250 });
    }
}
