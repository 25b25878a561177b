//! The test support for `tests/`: builds a simulated node, runs the agent on it, and reads the real state of the node.
//!
//! ```ignore
//! let node = Node::with([Vm::new(101).cores(8).vcpus(1).cpu(8.0)]);
//! node.write_config("check_interval: 1s\n");
//! let agent = node.daemon();
//! eventually("VM 101 has 8 vCPUs", || node.vm(101).vcpus == 8);
//! assert_eq!(node.vm(101).oom_kills, 0);
//! ```
//!
//! - [`Node`] is a running node (`pve-sim node` with a temporary root directory). It ends when it is dropped.
//! - [`Vm`] describes a VM before the node starts: its configuration, load and guest.
//! - [`Node::vm`] returns the real state of a VM, and [`Node::truth`] that of the whole node.
//! - [`Node::agent`] runs one command of `vm-autoscale` and waits for its end; [`Node::daemon`] runs the daemon in the
//!   background.
//! - [`Node::monitor`] connects to the QEMU of a VM.
//! - [`Node::qm`] and [`Node::pvesh`] run the simulated commands, as an admin does.
//! - [`Node::set_load`], [`Node::behave`] and [`Node::control`] change the behaviour of guests and of the running node.
//! - [`Node::reboot`], [`Node::take_over`], [`Node::migrate_in`] and [`Node::slow_commands`] make a bad day. The node's OOM
//!   killer is on, and [`Node::killed`] names its victims.
//! - [`eventually`] waits for a condition. No test sleeps for a fixed time.
//!
//! The agent and the commands run without root's capability to override file permissions, so that a node without quorum
//! refuses their writes as pmxcfs does.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "only tests use this library; what fails here fails the test"
)]

mod bad_days;
pub mod container;
pub mod guest;
mod monitor;
mod node;
mod process;
pub mod programs;
pub mod records;
mod scratch;
mod seed;
mod settle;
pub mod terminal;
mod turn;
pub mod virtio_mem;
mod vm;

use std::path::{Path, PathBuf};
use std::process::Command as Process;
use std::time::{Duration, Instant};

pub use bad_days::{MIGRATION_MIB_PER_S, SLOW_QM};
use clock::unix_millis;
pub use monitor::Monitor;
pub use node::Node;
pub use process::{Daemon, Run};
use pve_sim::node::clock;
pub use pve_sim::node::{command, kept_open, scenario, truth};
pub use scratch::Scratch;
pub use seed::seed;
pub use vm::Vm;

/// The longest time that a test waits for a condition. It is long, because a busy machine is not a fault.
const PATIENCE: Duration = Duration::from_secs(180);
/// The time between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Settings for tests that are not about the default waiting times: the agent decides every second, has no watch time,
/// does not hold values that were set by hand, and has short cooldowns. The section of the default
/// profile is open at the end, so that a test can add options.
pub const QUICK: &str = "\
check_interval: 1s
profiles:
  default:
    watch_first: 0s
    hand_hold: 0s
    cooldown: {up: 1s, down: 2s}
";
/// Ends a configuration: the node keeps the reserve of a large node, whatever its size.
pub const LARGE_RESERVE: &str = "host: {reserve_memory: 2GiB}\n";
/// Follows [`QUICK`]: guests follow their need also on a node with capacity.
pub const ALWAYS: &str = "    shrink: always\n";
/// Follows [`QUICK`]: unused resources are returned at once, while the policy `adaptive` first keeps the peaks of a
/// window.
pub const GIVES_BACK: &str = "    policy: threshold\n    threshold: {stabilization: {down: 0s}}\n";
/// Follows [`QUICK`]: a VM can get more than its configuration, which requires preparation.
pub const MORE_OF_BOTH: &str = "    cpu: {max: 8}\n    memory: {max: 16GiB}\n";
/// Follows [`QUICK`]: a VM can get more memory than its configuration, through DIMMs.
pub const MORE_MEMORY: &str = "    memory: {max: 16GiB}\n";

/// Waits until `is_so` returns true. The test fails if this takes too long.
#[track_caller]
pub fn eventually(what: &str, is_so: impl FnMut() -> bool) {
    eventually_within(PATIENCE, what, is_so);
}

/// The same with another time limit.
#[track_caller]
pub fn eventually_within(time_limit: Duration, what: &str, mut is_so: impl FnMut() -> bool) {
    let until = Instant::now() + time_limit;
    while !settle::polling(&mut is_so) {
        assert!(Instant::now() < until, "did not happen within {time_limit:?}: {what}");
        pause(POLL_INTERVAL);
    }
}

#[allow(
    clippy::disallowed_methods,
    reason = "a test thread waits for another process; no runtime is blocked"
)]
pub fn pause(span: Duration) {
    std::thread::sleep(span);
}

/// Waits for the next month if it begins within five minutes. The command `ledger` shows only the present month.
pub fn avoid_end_of_month() {
    // The zone of the agent, which does not get the variable TZ of the tests.
    let zone = std::fs::read("/etc/localtime")
        .map_or(jiff::tz::TimeZone::UTC, |zone| jiff::tz::TimeZone::tzif("local", &zone).unwrap());
    let month_in = |span| {
        let millis = (vm_autoscale_host::clock::now() + span).as_millis();
        zone.to_datetime(jiff::Timestamp::from_millisecond(millis).unwrap()).month()
    };
    while month_in(Duration::ZERO) != month_in(Duration::from_secs(300)) {
        pause(POLL_INTERVAL);
    }
}

/// Waits until the history of the guest `vm` contains `text`. The daemon writes an event after it has answered a command.
#[track_caller]
pub fn history_says(node: &Node, vm: u32, text: &str) {
    eventually(&format!("the history says: {text}"), || {
        let history = node.agent(["history", &vm.to_string()]).succeeded();
        history.stdout.contains(text)
    });
}

/// Whether the time of `tests/suites/campaign` is over. A test of many steps then begins no further one. `VM_AUTOSCALE_UNTIL` has the
/// time, in seconds since 1970; without it there is no limit.
pub fn time_is_over() -> bool {
    let until = std::env::var("VM_AUTOSCALE_UNTIL").ok();
    let until: Option<u64> = until.and_then(|until| until.parse().ok());
    until.is_some_and(|until| unix_millis() / 1000 >= until)
}

/// Compiles `tests/suites/end_to_end/NAME.c` into a library for `LD_PRELOAD` in `dir`, and returns its path.
pub fn library(name: &str, dir: &Path) -> PathBuf {
    let source = repository().join(format!("tests/suites/end_to_end/{name}.c"));
    let library = dir.join(format!("{name}.so"));
    let mut compiler = Process::new("cc");
    compiler.args(["-shared", "-fPIC", "-o"]).args([&library, &source]);
    Run::execute(compiler, "cc").succeeded();
    library
}

/// The top directory of the source tree.
pub fn repository() -> &'static Path {
    let support = Path::new(env!("CARGO_MANIFEST_DIR"));
    support.ancestors().nth(3).unwrap()
}
