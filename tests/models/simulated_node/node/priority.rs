//! The scheduling priority of the simulator and of the tests.
//!
//! The counters of a real kernel never stand still. Those of the simulator do while it waits for a CPU, and the agent, whose clock runs
//! on, then sees a guest that is idle or stuck. So the simulator runs before the agent, and both run before a build.

use rustix::process::{getpriority_process, setpriority_process};

/// The nice value of a test and of the programs that it starts.
pub const TEST: i32 = -5;
/// The nice value of the simulated node.
pub(super) const NODE: i32 = -18;

/// Gives the calling thread, and all that it starts from now on, at least the priority `nice`. Only root may do that; for other users,
/// nothing changes.
pub fn raise_to(nice: i32) {
    if getpriority_process(None).is_ok_and(|present| present > nice) {
        setpriority_process(None, nice).ok();
    }
}
