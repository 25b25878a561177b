//! A kernel alarm that reports processes of a container waiting for memory, long before the next reading.

use std::fs::File;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use nix::sys::statfs::{CGROUP2_SUPER_MAGIC, statfs};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::sleep;

use super::ContainerCgroup;

/// The alarm is raised if some process has waited for 50 ms within one second (Linux:
/// Documentation/accounting/psi.rst).
const TRIGGER: &[u8] = b"some 50000 1000000";
/// The shortest interval between two notifications.
const PAUSE: Duration = Duration::from_millis(100);

/// The alarm of one container. Dropping this value switches the alarm off.
#[derive(Debug)]
pub struct PressureAlarm(AbortHandle);

impl PressureAlarm {
    /// Notifies `rings` whenever processes of the container wait for memory. The caller must be in a Tokio runtime.
    pub fn set(group: &ContainerCgroup, rings: Arc<Notify>) -> io::Result<Self> {
        let path = group.path().join("memory.pressure");
        if statfs(&path)?.filesystem_type() != CGROUP2_SUPER_MAGIC {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let mut file = File::options().read(true).write(true).open(&path)?;
        file.write_all(TRIGGER)?;
        #[expect(
            deprecated,
            reason = "its successor is unsafe code; a File keeps its descriptor as long as it lives"
        )]
        let file = AsyncFd::with_interest(file, Interest::PRIORITY)?;
        let watch = async move {
            while let Ok(mut ring) = file.ready(Interest::PRIORITY).await {
                ring.clear_ready();
                rings.notify_one();
                sleep(PAUSE).await;
            }
        };
        Ok(Self(tokio::spawn(watch).abort_handle()))
    }
}

impl Drop for PressureAlarm {
    fn drop(&mut self) {
        self.0.abort();
    }
}
