//! Decides what to change: policies, limits, holds and the capacity of the node.
//!
//! The decision is pure: the same snapshot, learned state, settings and time give the same plan. There is no I/O,
//! clock, randomness or async code. The daemon, `--dry-run`, `backtest` and the tests call the same function [`plan`].
//!
//! | folder | stage |
//! |---|---|
//! | `guest` | the proposal for one guest, from its `policy` and its `learned` state |
//! | `node` | the division of the node among the proposals |
//! | [`failover`] | the answer about the loss of a node |
//!
//! Each stage imports only earlier ones. `tuning` has the numbers of the rules for memory.

mod action;
mod engine;
pub mod failover;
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
pub use gates::{is_tight, least_memory, memory_margin, oldest_reading};
pub use learned::{LEARNED_MAX, Learned, VmLearned};
pub use node::overcommit::{ENOUGH_SWAP, safe_overcommit};

/// A single step of the need below this is no rise.
pub const SMALL_STEP: vm_autoscale_model::Mib = tuning::TUNING.small_step;
