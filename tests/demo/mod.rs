//! `pve-sim demo` shows in about a minute how a VM under load grows and comes back, and how a cluster survives the loss
//! of a node.
//! `pve-sim play` runs a simulated node until its shell ends.
//!
//! The agent runs from this binary, through a link named `vm-autoscale`. It has the same code as the binary of the
//! product, and runs as a real child process.

mod chart;
mod failover;
mod play;
mod rise;
mod screen;
mod testbed;

use std::time::Duration;

use anyhow::{Result, bail};
use tokio::signal::unix::{SignalKind, signal};

pub(crate) use play::remote::{check_power, power, ssh};
pub(crate) use play::{load, play, reload, with_root};

use screen::Screen;

/// The time between two pictures.
const REDRAW: Duration = Duration::from_millis(100);

const NEXT_STEPS: &str = "\
This was a simulation. docs/figures.md has the results of many more rises and
failovers, including those in which ballooning was too slow.

Try it yourself on a simulated node: cargo run --bin pve-sim -- play";

/// Runs the demo. Fails if the agent does not do what a part announces.
pub(crate) fn run(plain: bool) -> Result<()> {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    runtime.block_on(async {
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        tokio::select! {
            ended = show(Screen::new(plain)) => ended,
            _ = interrupt.recv() => bail!("interrupted before the last picture"),
            _ = terminate.recv() => bail!("ended before the last picture"),
        }
    })
}

async fn show(mut screen: Screen) -> Result<()> {
    // The clusters of the second part start during the first. That blocks this thread, so the first part has its own.
    let first = tokio::spawn(async move {
        rise::show(&mut screen).await?;
        failover::announce(&mut screen);
        anyhow::Ok(screen)
    });
    Box::pin(failover::show(async { first.await? })).await?;
    anstream::println!("\n{NEXT_STEPS}");
    Ok(())
}
