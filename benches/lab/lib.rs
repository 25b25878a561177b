//! The comparison of the agent's policies with other rules and with the cheapest possible allocations, on the same
//! demand and with the same prices.
//!
//! `benches/policy_scores` prints the numbers, and `tests/suites/decisions/policy_scores` checks the goals.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "only tests and benchmarks use this library"
)]

pub mod contest;
pub mod oracle;
pub mod prices;
pub mod reaction;
pub mod rules;
pub mod scores;
pub mod sets;
pub mod simulate;
