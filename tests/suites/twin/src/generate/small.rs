//! Days on mini PCs of 8 and 16 GiB, with guests from 256 MiB.

use fastrand::Rng;
use vm_autoscale_model::{Mib, Settings};

use super::Draw;
use crate::day::{Begins, Day, Guest, OWN_USE, QEMU};

/// The day of `seed`. The configured sizes fit on two of three, and exceed the memory for them by at most a fifth on the others.
pub fn small_day(seed: u64) -> Day {
    let mut rng = Rng::with_seed(seed);
    let memory = if rng.bool() { 8192 } else { 16384 };
    let sizes_fit = rng.u32(..3) > 0;
    let capacity = memory - OWN_USE - Settings::default().host.reserve(Mib(memory as u64)).0 as i64;
    let range = if sizes_fit { capacity / 2..capacity } else { capacity + 1..capacity * 6 / 5 };
    let is_in_range = |day: &Day| {
        let size =
            |guest: &Guest| day.largest_size(guest) + if guest.is_container() { 0 } else { QEMU };
        range.contains(&day.guests_that_run().map(size).sum())
    };
    let days = std::iter::repeat_with(|| {
        Draw::day_with(seed, rng.fork(), (!sizes_fit).then_some(100), Draw::make_small)
    });
    Day { memory, ..days.take(10_000).find(is_in_range).unwrap() }
}

impl Draw {
    fn make_small(&mut self) {
        for mut guest in std::mem::take(&mut self.day.guests) {
            let memory = if guest.is_windows() {
                4096
            } else {
                self.pick(&[256, 512, 512, 1024, 1024, 2048, 4096])
            };
            let kernel = if guest.is_container() { 0 } else { Guest::kernel(memory) };
            guest.base = self.rng.i64(4..=(memory / 3 - kernel).max(8));
            guest.files = guest.files * memory / guest.memory;
            guest.balloon = guest.balloon.filter(|_| memory >= 2048).map(|_| memory / 2);
            if let Begins::Elsewhere { reduced_to } = &mut guest.begins {
                *reduced_to = reduced_to.filter(|_| memory >= 2048).map(|_| memory / 2);
            }
            self.day.guests.push(Guest { memory, ..guest });
        }
    }
}
