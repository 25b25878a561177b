//! The fourth stage of a decision, [`grant`]: divides the node's CPU and memory among the proposals of its guests.
//!
//! [`memory`] is the account of the node's memory, and [`memory_rule`] divides it. [`cpu_capacity`] does both for CPU.
//! [`live_sizes`], [`upkeep`], [`safeguards`] and [`gaps`] add the parts of the plan that are no changes.

mod balance;
mod capacity;
mod claims;
pub(crate) mod cpu_capacity;
mod division;
pub(crate) mod full_node;
pub(crate) mod gaps;
pub(crate) mod grant;
pub(crate) mod growth;
pub(crate) mod live_sizes;
pub(crate) mod memory;
pub(crate) mod memory_rule;
pub(crate) mod overcommit;
pub(crate) mod request;
pub(crate) mod safeguards;
mod surplus;
pub(crate) mod upkeep;
pub(crate) mod vcpus_for_memory;
