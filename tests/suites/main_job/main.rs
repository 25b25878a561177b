//! The end-to-end tests that `cargo test` runs: each kind of guest grows within its range, comes back, and gives memory to a full node.
//!
//! All other end-to-end tests are in the suite `end_to_end`, which `.ci/run gate end-to-end` runs.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "what fails here fails the test")]

mod memory_growth;
mod opted_out;
mod ranges;
mod reclaiming;
mod virtio_mem;

use vm_autoscale_support as support;
