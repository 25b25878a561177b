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
//! The first lines of each module describe its purpose and its restrictions.

pub mod access;
pub mod act;
pub mod api;
pub mod backtest;
pub mod cli;
pub mod cluster;
pub mod config;
pub mod daemon;
pub mod decide;
mod diagnose;
#[cfg(test)]
mod fixture;
pub mod history;
pub mod host;
pub mod import;
pub mod levers;
pub mod metrics;
pub mod model;
pub mod notify;
pub mod observe;
pub mod paths;
pub mod present;
pub mod pve;
pub mod record;
#[cfg(feature = "tls")]
pub mod web;
