//! A process that sends events with the agent's crate `notify` until `tests/suites/notifications/kill.rs` kills it.

#[path = "../../suites/notifications/fixture.rs"]
mod fixture;

use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use fixture::{around, refused, unlimited};
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use vm_autoscale_notify::Notifier;

/// Sends one event for each of these VMs, prints `queued VMID` after each, and then waits until it is killed.
pub(crate) fn run(spool: &Path, url: &str, vms: Range<u32>) -> Result<()> {
    set_pdeathsig(Signal::SIGKILL)?;
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async {
        let notifier = Notifier::start(&unlimited(url), spool, around());
        for id in vms {
            notifier.notify(&refused(id, "web", "no"));
            println!("queued {id}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        std::future::pending().await
    })
}
