//! vm-autoscale adjusts the CPU and memory of the selected Proxmox VE guests to their present need while they run,
//! within the limits that the admin sets and without overloading the node.
//!
//! Data flows in one direction, once per tick:
//!
//! ```text
//!  node ──► observe ──Snapshot──► decide ──Plan──► act ──Outcome──► record ──► journal, state file, notifiers
//! (pve,host)                      (pure)           │
//!                                                  ▼
//!                                         pve: qm set …, read back
//! ```
//!
//! This crate has the daemon, which runs that loop, the commands, and the command line. ARCHITECTURE.md lists the other
//! crates.

pub mod cli;
mod commands;
pub mod daemon;
mod diagnose;
#[cfg(test)]
mod fixture;
mod self_test;
