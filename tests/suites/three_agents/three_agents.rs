//! Three agents as they are installed, a process each, on three simulated nodes over one cluster file system that is
//! mounted on each of them: do they keep out of each other's way, whatever happens to nodes, network and VMs?
//!
//! /etc/pve is a real FUSE mount of the model `cluster_fs`, with pmxcfs's own rules: attributes and generated lists
//! can be a second old, changes come late, nothing is changed without a quorum, and any request can hang.
//! `tests/suites/cluster_protocol` tests the same modules with many more schedules, in one process and in simulated time.
//!
//! Ignored unless asked for (`cargo test --workspace --features tls --test three_agents -- --ignored`): they need FUSE and the right to
//! mount, and fail without. Each test mounts in a namespace of its own, so that nothing stays mounted however it ends.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "what fails here fails the test")]

use pve_sim::cluster_fs;
use vm_autoscale_support as support;

mod anything;
mod containers;
mod failover;
mod hanging;
mod ledger;
mod migration;
mod mount;
mod names;
mod partition;
mod pause;
#[cfg(feature = "tls")]
mod peers;
#[cfg(not(feature = "tls"))]
mod peers {
    #[test]
    #[ignore = "needs --features tls"]
    fn needs_tls() {
        panic!("these tests need --features tls");
    }
}
mod pmxcfs;
mod release;
mod reuse;
mod served;
mod testbed;
mod users;

/// The nodes.
const NODES: [&str; 3] = ["pve1", "pve2", "pve3"];
