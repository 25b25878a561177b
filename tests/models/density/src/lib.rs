//! The memory of a whole node, second by second through a bad day in virtual time, under the agent's decisions and under other ways to size
//! its guests.
//!
//! The model has no KSM, swap or ARC. Balloons always obey, a lost page cache costs nothing, and a guest that is short
//! keeps its demand.

mod agent;
mod day;

use std::sync::Arc;

use vm_autoscale_model::Shrink;

use agent::Agent;
pub use day::DAY;
use day::Events;

/// The memory of each QEMU process beside that of its guest, in MiB.
const QEMU: f64 = 128.0;
/// The seconds after a start until the balloon driver loads, and until the programs have their whole need.
const BOOT: (usize, usize) = (10, 60);
/// The share of the time in which a guest may be short on a node that holds its guests.
const TOLERATED: f64 = 0.001;
/// The speed at which a page cache grows, in MiB a second.
const CACHE_FILL: f64 = 20.0;
/// The seconds between two rounds of auto-ballooning, and the largest step of a round in MiB (pvestatd.pm:
/// auto_ballooning).
const AUTO_BALLOONING: (usize, f64) = (10, 100.0);

/// The step in the search for the number of guests that the agent holds.
const SEARCH_STEP: usize = 4;

/// A VM. Memory is in MiB.
#[derive(Debug, Clone)]
pub struct Guest {
    /// The memory that the owner configured.
    pub memory: f64,
    /// The vCPUs that the owner configured.
    pub vcpus: u32,
    /// The need for memory in each second.
    pub need: Arc<[f32]>,
    /// The need for cores in each second; `None` leaves CPU out.
    pub cores: Option<Arc<[f32]>>,
}

/// A way to size the guests.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Way {
    /// Each guest has its configured memory.
    Static,
    /// The auto-ballooning of Proxmox VE with equal shares, and half of the configured memory as the minimum.
    AutoBallooning {
        /// The share of the node that it fills.
        target: f64,
    },
    /// The decisions of the agent, with its built-in settings.
    Agent {
        /// The key `shrink`.
        shrink: Shrink,
        /// Whether the guests take memory from their balloons when they run out.
        deflate_on_oom: bool,
    },
    /// Each guest has its need plus 512 MiB in every second.
    Clairvoyant,
}

/// A node. Memory is in MiB.
#[derive(Debug, Clone, Copy)]
pub struct Node {
    /// All memory.
    pub memory: f64,
    /// The memory that the node itself uses.
    pub own_use: f64,
    /// The share of a guest's spare configured memory that its page cache fills.
    pub cache: f64,
}

/// The counts of a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// The seconds in which a guest needed more memory than it had.
    pub short_seconds: usize,
    /// The times at which a guest became short of memory.
    pub shortages: usize,
    /// The times at which the guests came to occupy more than the node has. A real node kills a VM then.
    pub host_kills: usize,
    /// The agent's changes of memory.
    pub memory_changes: usize,
    /// The agent's changes of CPU.
    pub cpu_changes: usize,
}

impl Counts {
    /// Whether the node does not hold its guests.
    fn fails(&self) -> bool {
        self.host_kills > 0 || self.short_seconds as f64 > DAY as f64 * TOLERATED
    }
}

/// The state of a guest in one second.
#[derive(Debug, Clone, Copy, Default)]
struct State {
    /// `None` while the guest is stopped.
    uptime: Option<usize>,
    is_locked: bool,
    need: f64,
    /// The size that the agent set last, which a start keeps.
    target: f64,
    has: f64,
    /// The memory of the guest on the node, without [`QEMU`].
    occupies: f64,
    is_short: bool,
}

impl Node {
    /// The number of the first `sizes` that fit into the node together.
    pub fn static_count(&self, sizes: impl IntoIterator<Item = f64>) -> usize {
        let mut left = self.memory - self.own_use;
        let fits = |size: &f64| {
            left -= size + QEMU;
            left >= 0.0
        };
        sizes.into_iter().take_while(fits).count()
    }

    /// The number of the first `guests` with which the node kills no VM, and a guest is short in at most a thousandth of
    /// the time.
    pub fn capacity(&self, guests: &[Guest], way: Way) -> usize {
        let fits = |count: &usize| {
            let some = guests.get(..*count);
            some.is_some_and(|some| !self.run_until(some, way, Counts::fails).fails())
        };
        if !matches!(way, Way::Agent { .. }) {
            return Vec::from_iter(1..=guests.len()).partition_point(fits);
        }
        // Runs of the agent are slow, so the search begins at the likely count.
        let mut fitting = self.capacity(guests, Way::Clairvoyant) * 17 / 20;
        if fits(&fitting) {
            while fits(&(fitting + SEARCH_STEP)) {
                fitting += SEARCH_STEP;
            }
        } else {
            fitting = fitting.saturating_sub(SEARCH_STEP);
            while !fits(&fitting) {
                fitting = fitting.saturating_sub(SEARCH_STEP);
            }
        }
        fitting + Vec::from_iter(fitting + 1..fitting + SEARCH_STEP).partition_point(fits)
    }

    /// Runs the node with `guests`.
    pub fn run(&self, guests: &[Guest], way: Way) -> Counts {
        self.run_until(guests, way, |_| false)
    }

    /// Runs the node to the end of the day, or until it `is_over`.
    fn run_until(&self, guests: &[Guest], way: Way, is_over: fn(&Counts) -> bool) -> Counts {
        let start = |guest: &Guest| State {
            target: guest.memory,
            ..State::default()
        };
        let mut states: Vec<State> = guests.iter().map(start).collect();
        let events = Vec::from_iter((0..guests.len()).map(|i| Events::of(i, guests.len())));
        let mut agent = match way {
            Way::Agent {
                shrink,
                deflate_on_oom,
            } => Some(Agent::new(self, guests, shrink, deflate_on_oom)),
            _ => None,
        };
        let largest = guests.iter().map(|guest| guest.memory).fold(0.0, f64::max);
        let (mut counts, mut above_minimum, mut was_overfull) = (Counts::default(), 0.0, false);
        for second in 0..DAY {
            let (mut used, mut is_short) = (self.own_use, false);
            for ((guest, state), events) in guests.iter().zip(&mut states).zip(&events) {
                let Some(uptime) = events.uptime(second) else {
                    *state = State {
                        target: state.target,
                        ..State::default()
                    };
                    continue;
                };
                let mut need = f64::from(guest.need[second]);
                if uptime < BOOT.1 {
                    need *= uptime as f64 / BOOT.1 as f64;
                }
                let has = match way {
                    _ if uptime < BOOT.0 => guest.memory,
                    Way::AutoBallooning { .. } => guest.memory / 2.0 + above_minimum,
                    Way::Agent {
                        deflate_on_oom: true,
                        ..
                    } => state.target.max(need),
                    Way::Clairvoyant => need + 512.0,
                    Way::Static | Way::Agent { .. } => state.target,
                };
                let has = has.min(guest.memory);
                let with_cache = need + (guest.memory - need) * self.cache;
                let occupies = with_cache
                    .min(state.occupies + CACHE_FILL)
                    .max(need)
                    .min(has);
                counts.shortages += usize::from(need > has && !state.is_short);
                *state = State {
                    uptime: Some(uptime),
                    is_locked: events.is_locked(second),
                    need,
                    // A guest keeps what it has taken from its balloon.
                    target: if uptime < BOOT.0 { state.target } else { has },
                    has,
                    occupies,
                    is_short: need > has,
                };
                used += occupies + QEMU;
                is_short |= state.is_short;
            }
            let is_overfull = used > self.memory;
            counts.host_kills += usize::from(is_overfull && !was_overfull);
            counts.short_seconds += usize::from(is_short);
            was_overfull = is_overfull;
            if is_over(&counts) {
                break;
            }

            let (every, step) = AUTO_BALLOONING;
            if let Some(agent) = &mut agent {
                agent.advance(second, &mut states, self.memory - used, &mut counts);
            } else if let (Way::AutoBallooning { target }, 0) = (way, second % every) {
                let part = (self.memory * target - used) / guests.len() as f64;
                above_minimum = (above_minimum + part.clamp(-step, step)).clamp(0.0, largest / 2.0);
            }
        }
        counts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: Node = Node {
        memory: 37.0 * 1024.0,
        own_use: 4096.0,
        cache: 1.0,
    };
    const AGENT: Way = Way::Agent {
        shrink: Shrink::Auto,
        deflate_on_oom: false,
    };

    /// VMs of 8 GiB that need 1.5 GiB. The first one rises to 7 GiB in the tenth hour, by 50 MiB a second.
    fn guests(count: usize) -> Vec<Guest> {
        let guest = |index| {
            let most = if index == 0 { 7168 } else { 1536 };
            let need =
                |second: usize| (1536 + second.saturating_sub(9 * 3600) * 50).min(most) as f32;
            let need = (0..DAY).map(need).collect();
            Guest {
                memory: 8192.0,
                vcpus: 4,
                need,
                cores: None,
            }
        };
        (0..count).map(guest).collect()
    }

    #[test]
    fn the_agent_changes_nothing_on_a_node_with_room() {
        assert_eq!(NODE.run(&guests(3), AGENT), Counts::default());
    }

    #[test]
    fn the_agent_holds_twice_the_static_guests_through_a_bad_day() {
        assert_eq!(NODE.capacity(&guests(8), Way::Static), 4);
        let counts = NODE.run(&guests(8), AGENT);
        assert_eq!((counts.short_seconds, counts.host_kills), (0, 0));
        assert_ne!(NODE.run(&guests(8), Way::Static).host_kills, 0);
        assert!((1..120).contains(&counts.memory_changes), "{counts:?}");
    }
}
