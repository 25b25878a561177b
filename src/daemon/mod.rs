//! The daemon's loop: timers, signals, reload, watchdog, shutdown.
//!
//! `Agent` runs a tick through its parts: `inputs` reads, `learning` decides, `changes` acts and `records`
//! records. `services` has the sockets. The other modules belong to one of these parts.

mod agent;
mod certificates;
mod changes;
mod cluster;
mod commands;
mod configuration;
mod events;
mod failover;
mod figures;
mod huge_pages;
mod inputs;
mod interrupted;
mod learning;
mod line_checks;
mod past_peaks;
mod peers;
mod preparations;
mod programs;
mod publish;
mod records;
mod reports;
mod runtimes;
mod saves;
mod services;
mod spent;
mod startup;
mod store;
pub(crate) mod weekly;

use std::time::Duration;

use tokio::runtime::Handle;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::Notify;
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep_until, timeout};

use vm_autoscale_config as config;
use vm_autoscale_host::notify_systemd;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_record::State;
use vm_autoscale_schedule::ticks::SAMPLE_EVERY;

use crate::commands::{NodeLock, reload};
use agent::{Agent, Wake};

pub use cluster::learn_from_cluster;

/// The shortest time between two samples that gives a useful CPU usage.
const SHORTEST_SAMPLE: Duration = Duration::from_millis(250);
/// The time after the start of a change for which a stopping agent waits for its end, in addition to the time to unplug
/// devices. A `qm` that runs longer hangs; the agent reads the result of its change at the next start.
const STOP_WITHIN: Duration = Duration::from_secs(20);
/// The longest wait for a change: a little more than the time limit of one `qm set`. `TimeoutStopSec` of the unit is longer.
const LONGEST_CHANGE: Duration = Duration::from_secs(130);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Options {
    /// Make one decision, then end.
    pub once: bool,
    /// Decide, but change nothing.
    pub dry_run: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum DaemonError {
    #[error("{0}")]
    Config(#[from] config::LoadError),
    /// A condition of the node without which the daemon cannot work, such as an unknown node name.
    #[error("{0}")]
    Node(String),
}

impl DaemonError {
    /// Whether a restart would fail in the same way until the configuration is changed.
    pub fn is_config(&self) -> bool {
        matches!(self, Self::Config(_))
    }
}

/// Runs until SIGTERM or SIGINT. With `once`, makes one decision and returns the resulting state.
///
/// # Errors
/// [`DaemonError`], before anything was changed.
pub fn run(layout: Layout, options: Options) -> Result<Option<State>, DaemonError> {
    runtimes::block_on(|tick_runtime| work(layout, options, tick_runtime))
        .map_err(|e| DaemonError::Node(format!("cannot start: {e}")))?
}

/// The time after which the agent reports its start even without a first decision, because the guests of a booting node wait
/// for that. With `Type=exec` they would not wait at all, but `systemctl start` would succeed with a faulty configuration.
const READY_WITHIN: Duration = Duration::from_secs(3);

async fn work(
    layout: Layout,
    options: Options,
    tick_runtime: Handle,
) -> Result<Option<State>, DaemonError> {
    tokio::spawn(async {
        tokio::time::sleep(READY_WITHIN).await;
        notify_systemd("READY=1");
    });
    // A dry run changes nothing, so it can run while the daemon runs.
    let _lock = if options.dry_run {
        None
    } else {
        Some(NodeLock::take(&layout).map_err(|e| DaemonError::Node(e.to_string()))?)
    };
    let mut agent = Agent::new(layout, options, tick_runtime).await?;
    if options.once {
        return Ok(Some(agent.run_once().await));
    }
    let mut signals = Signals::new()?;
    agent.start().await?;
    let why = serve(&mut agent, &mut signals).await;
    notify_systemd("STOPPING=1");
    agent.stop(why).await;
    Ok(None)
}

/// The signals of the service manager and the admin.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
    reload: Signal,
}

impl Signals {
    fn new() -> Result<Self, DaemonError> {
        let on = |kind| {
            signal(kind).map_err(|e| DaemonError::Node(format!("cannot listen for signals: {e}")))
        };
        Ok(Self {
            terminate: on(SignalKind::terminate())?,
            interrupt: on(SignalKind::interrupt())?,
            reload: on(SignalKind::hangup())?,
        })
    }
}

/// Runs samples, ticks and reloads until a signal stops the daemon. Returns the name of the signal.
async fn serve(agent: &mut Agent, signals: &mut Signals) -> &'static str {
    let began = Instant::now();
    let mut beat = {
        let _entered = agent.inputs.tick_runtime.enter();
        interval_at(began, SAMPLE_EVERY)
    };
    beat.set_missed_tick_behavior(MissedTickBehavior::Skip);
    // Between two samples, at most one alarm starts a tick.
    let alarm = agent.inputs.observer.alarm();
    let mut answer_at = None;
    loop {
        tokio::select! {
            biased;
            _ = signals.terminate.recv() => return "SIGTERM",
            _ = signals.interrupt.recv() => return "SIGINT",
            _ = signals.reload.recv() => {
                agent.config.read_cluster_file().await;
                reload(agent, None);
            }
            at = beat.tick() => {
                agent.follow_cluster().await;
                answer_at = Some(at + SHORTEST_SAMPLE);
                let is_due = agent.changes.is_tick_due(at - began) || agent.commands.awaits_decision();
                if is_due || agent.inputs.sample().await {
                    agent.tick(began + agent.changes.schedule.regular_tick()).await;
                    agent.changes.schedule.record_tick(at - began, agent.config.settings.check_interval);
                }
                agent.begin_waiting();
                agent.records.state.write_due();
                // The watchdog gets its message after the work, and not from a separate timer, so it detects a loop
                // that hangs.
                agent.records.report_progress();
                if at.elapsed() >= SAMPLE_EVERY {
                    take_waiting_input(agent).await;
                }
            }
            () = wait_for_alarm(&alarm, answer_at) => {
                answer_at = None;
                agent.inputs.sample().await;
                agent.tick(Instant::now()).await;
                agent.begin_waiting();
            }
            // Samples and ticks come first, so that many commands cannot prevent decisions.
            wake = agent.next_wake() => match wake {
                Wake::Input(input) => agent.process_input(input),
                Wake::Visit => visit(agent).await,
            },
        }
    }
}

/// Carries on with the visits, and decides at once if one of them has seen a rise.
async fn visit(agent: &mut Agent) {
    if agent.inputs.visit().await {
        agent.tick(Instant::now()).await;
        agent.begin_waiting();
    }
}

/// Processes the reports and commands that wait after a tick so long that the next one is already due. Otherwise a row
/// of such ticks would leave them no turn.
async fn take_waiting_input(agent: &mut Agent) {
    let until = Instant::now() + SHORTEST_SAMPLE;
    while Instant::now() < until
        && let Ok(input) = timeout(Duration::ZERO, agent.next_input()).await
    {
        agent.process_input(input);
    }
}

/// Waits for an alarm, which means that a container waits for memory, and then until `answer_at`. Never ends without
/// `answer_at`.
async fn wait_for_alarm(alarm: &Notify, answer_at: Option<Instant>) {
    let Some(at) = answer_at else {
        return std::future::pending().await;
    };
    alarm.notified().await;
    sleep_until(at).await;
}
