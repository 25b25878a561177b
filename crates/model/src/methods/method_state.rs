//! The state of one method of one guest: its position, its steps and its obstacles.

use std::sync::Arc;

use serde::Serialize;

use crate::{Amount, Capability, Method, Mib, Reading, Reason, Size};

/// The state of one method of one guest.
///
/// The crates that know Proxmox VE create it, so `decide` needs no knowledge of Proxmox VE.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct MethodState {
    pub method: Method,
    /// Whether the method moves now, and the reason if it does not.
    pub capability: Capability,
    /// The position: plugged vCPUs, the CPU limit, the size of the balloon, the memory including all DIMMs.
    pub position: Reading<Amount>,
    /// The size that the guest can use at this position: online vCPUs, memory outside of the balloon.
    pub allocation: Reading<Amount>,
    /// The largest size that the running guest can have with this method.
    pub reach: Amount,
    /// The sizes at which the method can stop.
    pub stops: Stops,
    /// The largest scale-up in one change; `None` means no limit.
    pub grow_at_most: Option<Amount>,
    /// The largest shrink in one change; `None` means no limit.
    pub shrink_at_most: Option<Amount>,
    /// The reason why the method cannot grow now.
    pub no_grow: Option<Reason>,
    /// The reason why the method cannot shrink now.
    pub no_shrink: Option<Reason>,
}

/// The sizes at which a method can stop.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub enum Stops {
    /// Every multiple of this size.
    Every(Size),
    /// `size`, and every multiple of `grain` above or below it.
    Around {
        /// The step.
        grain: Size,
        /// One of the stops.
        size: Size,
    },
    /// Every multiple of `grain`, except those between `from` and `to`.
    Skipping {
        /// The step outside of the skipped sizes.
        grain: Size,
        /// The last stop below them.
        from: Size,
        /// The first stop above them.
        to: Size,
    },
    /// Only the sizes that DIMMs can reach, without the memory that the guest cannot use.
    At {
        /// The memory with each number of DIMMs, in ascending order.
        totals: Arc<[Mib]>,
        /// The memory that the guest cannot use. Only larger totals are stops.
        unusable: Mib,
    },
}

/// Sizes that differ by less are the same stop.
const ROUNDING: f64 = 1e-6;
/// The next stop is searched from this distance on.
const BEYOND: Size = Size(1.0);

impl Stops {
    /// The smallest stop that is at least `size`, or the last stop.
    pub fn stop_at_least(&self, size: Size) -> Size {
        match self {
            Self::Every(grain) => *grain * (size / *grain - ROUNDING).ceil(),
            Self::Around { grain, size: stop } => {
                *stop + Self::Every(*grain).stop_at_least(size - *stop)
            }
            Self::Skipping { grain, from, to } => match Self::Every(*grain).stop_at_least(size) {
                stop if is_between(stop, *from, *to) => *to,
                stop => stop,
            },
            Self::At { totals, unusable } => {
                let (totals, stop) = usable(totals, *unusable);
                let smaller = totals.partition_point(|total| stop(total) < size - Size(ROUNDING));
                totals.get(smaller).or(totals.last()).map_or(size, stop)
            }
        }
    }

    /// The largest stop that is at most `size`, or the first stop.
    pub fn stop_at_most(&self, size: Size) -> Size {
        match self {
            Self::Every(grain) => *grain * (size / *grain + ROUNDING).floor(),
            Self::Around { grain, size: stop } => {
                *stop + Self::Every(*grain).stop_at_most(size - *stop)
            }
            Self::Skipping { grain, from, to } => match Self::Every(*grain).stop_at_most(size) {
                stop if is_between(stop, *from, *to) => *from,
                stop => stop,
            },
            Self::At { totals, unusable } => {
                let (totals, stop) = usable(totals, *unusable);
                let fitting = totals.partition_point(|total| stop(total) <= size + Size(ROUNDING));
                totals.get(fitting.saturating_sub(1)).map_or(size, stop)
            }
        }
    }

    /// The size of the next step up from `size`; infinite at the last stop.
    pub fn step_up(&self, size: Size) -> Size {
        match self {
            Self::Every(grain) | Self::Around { grain, .. } => *grain,
            Self::Skipping { grain, from, to } if is_between(size + *grain, *from, *to) => {
                *to - size
            }
            Self::Skipping { grain, .. } => *grain,
            Self::At { .. } => positive(self.stop_at_least(size + BEYOND) - size),
        }
    }

    /// The size of the next step down from `size`; infinite at the first stop.
    pub fn step_down(&self, size: Size) -> Size {
        match self {
            Self::Every(grain) | Self::Around { grain, .. } => *grain,
            Self::Skipping { grain, from, to } if is_between(size - *grain, *from, *to) => {
                size - *from
            }
            Self::Skipping { grain, .. } => *grain,
            Self::At { .. } => positive(size - self.stop_at_most(size - BEYOND)),
        }
    }

    /// The smallest step at any size. Policies compare sizes by this step.
    pub fn finest_step(&self) -> Size {
        match self {
            Self::Every(grain) | Self::Around { grain, .. } | Self::Skipping { grain, .. } => {
                *grain
            }
            Self::At { totals, unusable } => {
                let (totals, stop) = usable(totals, *unusable);
                let steps = totals.windows(2).map(|pair| stop(&pair[1]) - stop(&pair[0]));
                let steps = steps.filter(|step| *step > Size::ZERO);
                steps.fold(Size::INFINITE, Size::min)
            }
        }
    }

    /// The total size of `count` steps down from `size`.
    pub fn steps_down(&self, size: Size, count: usize) -> Size {
        let mut to = size;
        (0..count).for_each(|_| to = self.stop_at_most(to - BEYOND).min(to));
        size - to
    }
}

/// The totals above `unusable`, and the function that turns one of them into a stop.
fn usable(totals: &[Mib], unusable: Mib) -> (&[Mib], impl Fn(&Mib) -> Size + Copy) {
    let too_small = totals.iter().take_while(|total| **total <= unusable).count();
    let stop = move |total: &Mib| Size::from(total.saturating_sub(unusable));
    (&totals[too_small..], stop)
}

fn is_between(size: Size, from: Size, to: Size) -> bool {
    from + Size(ROUNDING) < size && size < to - Size(ROUNDING)
}

fn positive(step: Size) -> Size {
    if step > Size::ZERO { step } else { Size::INFINITE }
}
