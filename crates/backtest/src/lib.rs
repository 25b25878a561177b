//! Simulates the agent over a recorded need: computes allocations, and compares them with other ways of sizing.

pub mod bill;
pub(crate) mod chart;
mod history;
pub mod lever_times;
mod limits;
pub mod meter;
pub mod predecessor;
mod recorded;
pub mod replay;
pub mod report;
pub mod run;
mod setup;
pub mod sources;
mod stage;
pub mod trace;
