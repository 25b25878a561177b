//! Records events in the journal and the history, defines the state file, and finds lasting problems.
//!
//! This crate knows which events are worth a report. It does not decide about changes.

pub mod events;
mod hourly_warnings;
pub mod journal;
pub mod logging;
mod state;
mod watch;

pub use events::EventLog;
pub use hourly_warnings::{HourlyWarnings, without_numbers};
pub use state::{
    AgentState, HostState, LastingProblem, OpenRelease, Recommendation, ReducedCopy, ResourceState,
    STATE_VERSION, State, VmState,
};
pub use watch::ProblemTracker;
