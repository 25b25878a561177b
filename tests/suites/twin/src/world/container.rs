//! A running container without swap, second by second.
//!
//! At its soft limit, the kernel drops the page cache of the container, and then throttles a program that allocates. That
//! program creeps on to the hard limit, where it is killed. If the soft limit is far below the hard one, that takes minutes.

use vm_autoscale_model::{ContainerLimits, Mib};
use vm_autoscale_options::VmConfig;

use super::programs::{Programs, Victim};
use super::{Load, Part};
use crate::day::{Guest, System};

/// The seconds for which a program with ordinary pages waits before it is killed, as recorded with Node.js. One with huge
/// pages was killed after 86 ms.
const STALLS: u32 = 10;

/// The MiB by which a waiting program creeps on in a second: one huge page in two.
const CREEPS: i64 = 1;

#[derive(Debug, Clone)]
pub(crate) struct Container {
    pub(crate) started: u32,
    /// The size that the container was last given.
    pub(crate) limit: i64,
    /// `memory.max`.
    pub(crate) hard_limit: i64,
    /// The size for which `memory.high` is set. The few MiB between the two limits of one size are left out.
    pub(crate) soft_limit: i64,
    pub(crate) programs: Programs,
    pub(super) cache: i64,
    /// The seconds for which a program has waited for memory.
    stalled: u32,
    /// The last second in which a program waited for memory or was killed.
    pub(crate) pressed_at: Option<u32>,
    /// The last second in which the kernel reclaimed memory at a limit.
    pub(crate) squeezed_at: Option<u32>,
    pub(crate) kills: u64,
}

impl Container {
    pub(super) fn start(config: &VmConfig, now: u32) -> Self {
        let limit = config.memory.0 as i64;
        Self {
            started: now,
            limit,
            hard_limit: limit,
            soft_limit: limit,
            programs: Programs::default(),
            cache: 0,
            stalled: 0,
            pressed_at: None,
            squeezed_at: None,
            kills: 0,
        }
    }

    pub(crate) fn set_limits(&mut self, size: i64) {
        (self.limit, self.hard_limit, self.soft_limit) = (size, size, size);
    }

    /// The agent's write of a larger `size`, which lowers no limit. `maximum` is the end of the container's gap.
    pub(crate) fn raise_limits(&mut self, size: i64, maximum: Option<Mib>) {
        let size = size.max(self.limit);
        let hard = ContainerLimits::with_gap(Mib(size as u64), maximum).0 as i64;
        (self.limit, self.soft_limit) = (size, size);
        self.hard_limit = self.hard_limit.max(hard);
    }

    /// Simulates the second `now`. Returns the victim of the OOM killer, and the memory that the container needed.
    pub(super) fn step(&mut self, guest: &Guest, now: u32, load: Load) -> Option<(Victim, i64)> {
        let had = self.programs.size();
        self.programs.step(guest, now, Part::WHOLE);
        let need = self.programs.size();
        let mut victim = None;
        if need > self.soft_limit {
            self.programs.hold_back(need - self.soft_limit.max(had).min(need));
            (self.stalled, self.pressed_at) = (self.stalled + 1, Some(now));
            let is_sudden = guest.system == System::Container { has_huge_pages: true };
            // A program with huge pages is held only 3 % above the soft limit, as recorded.
            let gap = self.hard_limit - self.soft_limit;
            let is_held = gap * 100 > self.soft_limit * 3;
            let has_crept =
                is_sudden && !is_held || i64::from(self.stalled) > i64::from(STALLS) + gap / CREEPS;
            if has_crept || self.programs.size() > self.hard_limit {
                self.kills += 1;
                victim = Some((self.programs.kill(), need));
            }
        } else {
            self.stalled = 0;
        }

        let left = (self.soft_limit - self.programs.size()).max(0);
        let cache = load.fill(guest, self.cache, Part::WHOLE);
        let is_squeezed = self.cache > left || (load.has_jobs && cache > left);
        if is_squeezed || self.stalled > 0 {
            self.squeezed_at = Some(now);
        }
        self.cache = cache.min(left);
        victim
    }
}
