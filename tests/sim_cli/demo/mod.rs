//! `pve-sim demo` shows the benefit of the agent in a minute: a generated day in virtual time, one rise in real time,
//! the bill, the VMs that fit on a node, and the next steps. `pve-sim play` runs a simulated node until its shell ends.
//!
//! The agent runs from this binary, through a link named `vm-autoscale`. It has the same code as the binary of the
//! product, and runs as a real child process.

mod day;
mod day_picture;
mod density;
mod play;
mod rise;
mod screen;
mod stage;

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep};

pub(crate) use play::remote::{check_power, power, ssh};
pub(crate) use play::{load, play, reload, with_root};

use day::{Day, MINUTES};
use density::Density;
use screen::Screen;
use stage::Stage;

/// The number of seconds in which the generated day is shown.
const DAY_S: f64 = 30.0;
const SECONDS_OF_DAY: f64 = 86_400.0;
/// The time between two pictures.
const REDRAW: Duration = Duration::from_millis(100);

const NEXT_STEPS: &str = "\
Go on
  cargo run --bin pve-sim -- play   a simulated node to try things on
  vm-autoscale backtest --vm 101    the same bill for a VM of your own
  README.md                         how to install the agent
";

/// Runs the demo. Fails if the agent's bill is not better than that of fixed sizes.
pub(crate) fn run(plain: bool) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        tokio::select! {
            ended = show(Screen::new(plain)) => ended,
            _ = interrupt.recv() => bail!("interrupted before the bill"),
            _ = terminate.recv() => bail!("ended before the bill"),
        }
    })
}

async fn show(mut screen: Screen) -> Result<()> {
    let day = Day::decide()?;
    let density = std::thread::spawn(Density::measure);
    // The stage starts before the generated day is shown, because the agent must have observed its VM for a while before
    // the rise.
    let mut stage = Stage::build([rise::scenario()], []).await?;
    let speed = SECONDS_OF_DAY / DAY_S;
    let began = Instant::now();
    while screen.moves() && began.elapsed().as_secs_f64() < DAY_S {
        let minute = (began.elapsed().as_secs_f64() / DAY_S * MINUTES as f64) as usize;
        screen.draw(&day_picture::picture(&day, minute.clamp(1, MINUTES), speed));
        sleep(REDRAW).await;
    }
    screen.leave(&day_picture::picture(&day, MINUTES, speed));
    anstream::println!();
    rise::show(&mut stage, &mut screen).await?;
    drop(stage);
    anstream::print!("\n{}", day_picture::bill(&day));
    while !density.is_finished() {
        sleep(REDRAW).await;
    }
    let density = density
        .join()
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    anstream::print!("\n{}\n{NEXT_STEPS}", density.picture());
    ensure!(
        density.is_a_gain(),
        "the node holds no more VMs with the agent"
    );
    ensure!(
        day_picture::is_better_than_fixed(&day),
        "the agent's bill is not better than that of fixed sizes"
    );
    Ok(())
}
