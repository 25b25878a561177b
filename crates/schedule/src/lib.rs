//! The two schedules of the agent, as pure functions of the time. The daemon, `backtest` and the tests in virtual time follow them.

pub mod ticks;
pub mod visits;
