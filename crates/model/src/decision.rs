//! The result of a decision, and the outcome of its changes.

pub(crate) mod cause;
pub(crate) mod learned_state;
pub(crate) mod live_sizes;
pub(crate) mod memory_account;
pub(crate) mod outcome;
pub(crate) mod outcome_cause;
pub(crate) mod outlook;
pub(crate) mod overcommit;
pub(crate) mod peak;
pub(crate) mod plan;
pub(crate) mod reason;
pub(crate) mod size_bound;
pub(crate) mod small_cache;
