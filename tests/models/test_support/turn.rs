//! Limits the number of tests with a simulated node by the cores of the machine.
//!
//! Such a test mostly waits, so several run on each core. With more of them, the agents miss their time limits.

use std::cell::OnceCell;
use std::num::NonZero;
use std::sync::{Condvar, Mutex};
use std::thread;

use pve_sim::node::priority;

const TESTS_PER_CORE: usize = 4;

static RUNNING: Mutex<usize> = Mutex::new(0);
static ENDED: Condvar = Condvar::new();

thread_local! {
    static TURN: OnceCell<Turn> = const { OnceCell::new() };
}

/// The right of a test to run. It ends with the test's thread.
struct Turn;

impl Turn {
    fn wait() -> Self {
        let most = TESTS_PER_CORE * thread::available_parallelism().map_or(1, NonZero::get);
        let running = RUNNING.lock().unwrap();
        *ENDED.wait_while(running, |count| *count >= most).unwrap() += 1;
        Self
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        *RUNNING.lock().unwrap() -= 1;
        ENDED.notify_one();
    }
}

/// Waits until the calling test may start nodes. The further threads of a test have no name, and do not wait: their test may already
/// have a turn.
pub(super) fn take() {
    if thread::current().name().is_some() {
        TURN.with(|turn| {
            turn.get_or_init(Turn::wait);
        });
    }
    priority::raise_to(priority::TEST);
}
