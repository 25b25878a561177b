//! Decisions on recorded and generated demand, in simulated time: no process, no node.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test may end where what it needs is missing"
)]

mod example;
mod policy_scores;
mod predict;
mod sizing;

use vm_autoscale_lab as lab;
