//! Checks whether /etc/pve answers. A command that reads /etc/pve while pmxcfs hangs would hang too, and could not be
//! killed: the kernel does not interrupt a request that pmxcfs has accepted (linux: fs/fuse/dev.c:
//! request_wait_answer). So another process reads first.

use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use vm_autoscale_host::paths::Layout;

/// The longest pause before the other process is checked again.
const CHECK_AGAIN: Duration = Duration::from_millis(20);

/// Whether /etc/pve does not hang for longer than `limit`. Blocks the thread.
#[allow(clippy::disallowed_methods, reason = "only commands call this, outside of a runtime")]
pub fn answers_within(layout: &Layout, limit: Duration) -> bool {
    let tried = Command::new("/bin/cat")
        .args([layout.version(), layout.members()])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .current_dir("/")
        .spawn();
    // If `cat` cannot be started, the command itself reads /etc/pve and reports the error.
    let Ok(mut reader) = tried else { return true };
    let until = Instant::now() + limit;
    let mut pause = Duration::from_millis(1);
    while let Ok(None) = reader.try_wait() {
        if Instant::now() >= until {
            // The process may not react to any signal: do not wait for it.
            let _ = reader.kill();
            return false;
        }
        std::thread::sleep(pause);
        pause = (pause * 2).min(CHECK_AGAIN);
    }
    true
}
