//! Files that people write and read: the configuration, the predecessor's file, manual pages and documentation.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "a test may end where what it needs is missing"
)]

mod config;
mod docs;
mod fuzz;
mod generated;
mod import;
mod links;
mod unit;
