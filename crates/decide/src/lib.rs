//! Decides what to change: policies, limits, holds and the capacity of the node.
//!
//! The decision is pure: the same snapshot, learned state, settings and time give the same plan. There is no I/O,
//! clock, randomness or async code. The daemon, `--dry-run`, `backtest` and the tests call the same function [`plan`].
//!
//! A decision has five stages. Each has its own type, and reads the earlier ones without writing into them.
//!
//! | stage | type | module | for a guest whose memory rises |
//! |---|---|---|---|
//! | what was measured | `Measured` | `guest::measured` | its need, its size, and that it rises |
//! | what the guest needs | `Need` | `guest::need` | the size of its `policy`, raised by the floor for its lead |
//! | what it may have | `Allowance` | `guest::allowance` | the step within its maximum, unless a hold or a back-off forbids it |
//! | what the node grants | `Grant` | `node::grant` | as much of that step as is free, while other guests shrink for the rest |
//! | what is done | `Action` | `action` | the change, ahead of less urgent ones, and its verdict |
//!
//! The first three know one guest only, and form its `Proposal`. One record for all stages would be shorter, but nobody could tell
//! which rule has set a field. `learned` is the state between two ticks, and `tuning` has the numbers of the rules for memory.

mod action;
mod engine;
mod gates;
mod guest;
mod learned;
mod node;
pub mod policy;
mod readings;
#[cfg(test)]
mod tests;
mod tuning;
mod usage;

pub use engine::plan;
pub use gates::{least_memory, memory_margin, oldest_reading};
pub use guest::failover_offer::offer_of_managed;
pub use guest::least_size::least_size;
pub use learned::{BALLOON_STEP, LEARNED_MAX, Learned, VmLearned};
pub use node::overcommit::SAFE_OVERCOMMIT;

/// A single step of the need below this is no rise.
pub const SMALL_STEP: vm_autoscale_model::Mib = tuning::TUNING.small_step;

/// The MiB that one balloon is expected to free in a second.
pub const BALLOON_FREES: f64 = tuning::TUNING.balloon_frees.0;
