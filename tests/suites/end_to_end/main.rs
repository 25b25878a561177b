//! The real binary on a simulated node, as a process beside `qm`, `pvesh` and QEMUs that are processes too.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "what fails here fails the test")]

mod agent;
mod any_node;
mod api;
mod backtest;
mod choosing;
mod commands;
mod completions;
mod container_harm;
mod container_inside;
mod container_kinds;
mod containers;
mod default_channel;
mod demo;
mod failover;
mod first_hour;
mod fleet;
mod full_node;
mod gone;
mod guest_agent;
mod half_done;
mod halt_polling;
mod hand;
mod history;
mod huge_pages;
mod identity;
mod installed_file;
mod kills;
mod ledger;
mod manual;
mod matrix;
mod memory_return;
mod method_changes;
mod methods;
mod month;
mod next_start;
mod nth_call;
mod output;
mod overcommitted_node;
mod page;
mod play;
mod prepared_starts;
mod prometheus;
mod random;
mod remedies;
mod report;
mod restraint;
mod saves;
mod self_test;
mod server;
mod sessions;
mod shared;
use vm_autoscale_support as support;
mod true_state;
mod upgrade;
mod vcpu_slots;
mod virtio_mem;
mod virtio_mem_guests;
mod visits;
#[cfg(feature = "tls")]
mod web;
mod weekly;
#[cfg(not(feature = "tls"))]
mod web {
    #[test]
    #[ignore = "needs --features tls"]
    fn needs_tls() {
        panic!("these tests need --features tls");
    }
}
