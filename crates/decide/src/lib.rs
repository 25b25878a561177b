//! Decides what to change: policies, limits, holds and the capacity of the node.
//!
//! The decision is pure: the same snapshot, learned state, settings and time give the same plan. There is no I/O,
//! clock, randomness or async code. The daemon, `--dry-run`, `backtest` and the tests call the same function [`plan`].

mod adjustment;
mod answer;
mod balance;
mod cpu_capacity;
mod division;
mod engine;
pub mod failover;
mod failover_fit;
mod full_node;
mod gates;
mod judge;
mod kills;
mod learn;
mod learned;
mod memory_rule;
mod memory_trace;
mod methods;
mod node_capacity;
mod node_memory;
mod offline_vcpus;
mod outlook;
mod overcommit;
mod page_cache;
pub mod policy;
mod proposal;
mod range;
mod reclaimed;
#[cfg(test)]
mod tests;
mod usage;
mod watchdog;

pub use engine::plan;
pub use gates::{is_tight, least_memory, memory_margin, oldest_reading};
pub use learned::{LEARNED_MAX, Learned, VmLearned};
pub use overcommit::{ENOUGH_SWAP, safe_overcommit};
