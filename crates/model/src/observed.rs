//! What the agent reads about a node and its guests.

pub(crate) mod auto_ballooning;
pub(crate) mod capability;
pub(crate) mod capability_cause;
pub(crate) mod cluster;
pub(crate) mod configured;
pub(crate) mod memory_demand;
pub(crate) mod ordinary;
pub(crate) mod pressure;
pub(crate) mod snapshot;
