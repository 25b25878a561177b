//! Three agents in one cluster, under every fault that a cluster knows: do two of them ever act on the same VM, is
//! anything forgotten, does all of it converge?
//!
//! The agents are real: the crate `cluster`, and `decide::plan`. pmxcfs is the model of `cluster_fs`; QEMU, `qm` and time
//! are models too, so that a run is a function of its schedule and seed. A run that fails prints both, made as short
//! as possible.
//!
//! `tests/suites/three_agents` has the same as real processes, on a cluster file system that is really mounted.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "what fails here fails the test")]

use pve_sim::cluster_fs;
use vm_autoscale_support::seed;

mod agent;
mod checks;
mod daily;
mod faults;
mod handle;
mod migration;
mod model;
mod month;
mod overtaken;
mod schedule;
mod simulation;
mod weekly;
mod world;
