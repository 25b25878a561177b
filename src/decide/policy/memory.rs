//! The rule of `adaptive` for memory.
//!
//! A guest always gets its need plus a margin at once. If growths follow each other within a minute, each one adds
//! twice the reserve of the one before. The guest shrinks to the peak of the last three hours plus headroom when one
//! GiB above that was unused for the time `patience`, but not within three hours after a growth. If the guest needs
//! more again within this window, the window is an hour longer for a day.
//!
//! A shortage of memory stalls or kills programs. So a guest that is short grows by half, and this size counts as a
//! peak. The same applies if its usage suddenly drops from nearly all of its memory: the kernel has probably killed a
//! program.
//!
//! `present/rule.rs` and docs/policies.md state the constants of this rule.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::decide::gates::{least_free, memory_margin};
use crate::model::{Mib, Moment, Reason, Size};

use super::window::{Demand, PeakWindow, Rule};
use super::{FULL, Observation, Want, with_headroom, within};

/// The factor of a growth for a guest that uses all of its memory or is short.
const DISTRESS: f64 = 1.5;
/// If usage was above this share of the allocation, and drops by [`KILLED`] of it between two ticks, the kernel has
/// killed a program.
const NEARLY_FULL: f64 = 0.9;
const KILLED: f64 = 0.15;
/// The time for which the growth after a kill waits for a cool-down, a lock or room on the node.
const KILL_WAITS: Duration = Duration::from_secs(600);
/// Growths within this time belong to the same rise.
const SAME_RISE: Duration = Duration::from_secs(60);
/// The largest number of doublings of the reserve in one rise.
const MAX_DOUBLINGS: u32 = 4;
/// The window of the peak. With two hours, shrinks cause twice as many shortages; docs/research.md has the figures.
const WINDOW: Duration = Duration::from_secs(3 * 3600);
/// The extension of the window for each regretted shrink.
const PER_REGRET: Duration = Duration::from_secs(3600);

/// The state of the rule for one VM.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct MemoryRule {
    window: PeakWindow,
    /// The need and the allocation at the previous tick.
    before: Option<(Size, Size)>,
    /// The time of the last kill and the size that the guest should have after it, until the guest has this size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    kill: Option<(Moment, Size)>,
    rise: Option<Rise>,
}

/// The last growth that the rule wanted.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
struct Rise {
    at: Moment,
    /// The allocation before the growth.
    allocation: Size,
    /// The number of doublings of the reserve.
    doublings: u32,
}

impl MemoryRule {
    /// Adds the measurements and returns the wanted size.
    pub(super) fn want(&mut self, observation: &Observation<'_>) -> Want {
        let allocation = observation.allocation;
        let last = observation.usage.last().map(|sample| sample.value);
        let need = within(last.unwrap_or_default(), observation.max);
        let free = |need: Size| Size::from(least_free(observation.kind, Mib::from_f64(need.0)));
        let rule = Rule {
            window: WINDOW,
            per_regret: PER_REGRET,
            unit: Mib::gib(1).into(),
            // After a smaller shrink, a slow rise would undo it in many small steps.
            least: free(need),
            after_growth: WINDOW,
        };
        let dropped = self.dropped_from_full(observation, need);
        let killed = observation.killed.unwrap_or(dropped);
        let after_kill = self.size_after_kill(observation, killed);

        // The real need is unknown in these cases: it was more than the allocation.
        let is_full = observation.short || killed || need >= allocation * FULL;
        let known = if is_full { need.max(allocation) } else { need };
        let known = within(known, observation.max);
        self.window.record(observation, known, is_full);
        let least = if is_full {
            (need + free(need)).max(known * DISTRESS)
        } else {
            need + free(need)
        };
        let least = least.max(after_kill.unwrap_or_default());
        let grow = (least > allocation).then(|| {
            let peak = self.window.peak(observation.now, self.window.length(&rule));
            let ahead = self.rise_reserve(observation.now, need, allocation);
            let amount = with_headroom(observation, need.max(peak)).max(least + ahead);
            let need = observation.resource.amount(need);
            let reason = match after_kill {
                Some(_) if observation.killed.is_none() => Reason::ProgramKilled { need },
                None if !observation.short => Reason::NeedsMore { need },
                _ => Reason::ShortOfMemory { need },
            };
            (amount, reason)
        });
        let now = Demand {
            need,
            grow,
            is_full,
            waited: None,
            grows: (tight_from(observation), Duration::ZERO),
        };
        self.window.want(observation, &rule, now)
    }

    /// Whether usage dropped to `need` as it does when the guest's kernel kills a program because of a memory shortage. A
    /// spike counts as the usage before.
    fn dropped_from_full(&mut self, observation: &Observation<'_>, need: Size) -> bool {
        let allocation = observation.allocation;
        let before = self.before.replace((need, allocation));
        before.is_some_and(|(before, held)| {
            // A large guest can have gibibytes free at nine tenths of its memory.
            let reserve = Size::from(memory_margin(Mib::from_f64(before.0)));
            let tight = Some(before).filter(|before| held - *before <= reserve * 2.0);
            let spike = observation.spike.unwrap_or_default().min(held);
            let peak = tight.unwrap_or_default().max(spike);
            held == allocation && peak >= held * NEARLY_FULL && need <= peak - held * KILLED
        })
    }

    /// The size for the guest after a kill, until the guest has it or [`KILL_WAITS`] is over.
    fn size_after_kill(&mut self, observation: &Observation<'_>, killed: bool) -> Option<Size> {
        let (now, allocation) = (observation.now, observation.allocation);
        if killed {
            self.kill = Some((now, allocation * DISTRESS));
        }
        let is_recent = |at: Moment| at <= now && now.since(at) <= KILL_WAITS;
        self.kill = (self.kill).filter(|(at, size)| is_recent(*at) && allocation < *size * FULL);
        self.kill.map(|(_, size)| size)
    }

    /// The reserve beyond the least size. For consecutive growths it is 0, 1, 3, 7 … times the margin.
    fn rise_reserve(&mut self, now: Moment, value: Size, allocation: Size) -> Size {
        let doublings = match self.rise {
            Some(rise) if rise.at <= now && now.since(rise.at) <= SAME_RISE => {
                let grown = u32::from(rise.allocation < allocation);
                (rise.doublings + grown).min(MAX_DOUBLINGS)
            }
            _ => 0,
        };
        self.rise = Some(Rise {
            at: now,
            allocation,
            doublings,
        });
        let margin = Size::from(memory_margin(Mib::from_f64(value.0)));
        margin * f64::from(2_u32.pow(doublings) - 1)
    }
}

/// The need from which on a guest has too little free memory, and grows with every policy.
pub(super) fn tight_from(observation: &Observation<'_>) -> Size {
    let has = Mib::from_f64(observation.allocation.0);
    has.saturating_sub(least_free(observation.kind, has)).into()
}
