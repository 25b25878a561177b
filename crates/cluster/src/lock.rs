//! A cluster-wide lock by the protocol of Proxmox VE: a directory under `priv/lock`.
//!
//! `mkdir` acquires the lock. Setting its time extends it by 120 s; otherwise any node can make it expire (pve-cluster:
//! src/README: File Locking). pmxcfs distinguishes nodes, not processes, so only one process per node may use a lock.

use std::time::Duration;

use super::files::{FilesError, SharedFiles};

/// The time after which other nodes can take a lock that was not refreshed (pve-cluster: memdb.h: CFS_LOCK_TIMEOUT).
const LIFETIME: Duration = Duration::from_secs(120);
/// The holder stops using the lock this much earlier, because the clocks of the nodes can differ.
const MARGIN: Duration = Duration::from_secs(30);

/// A lock directory.
#[derive(Debug, Clone)]
pub struct Lock {
    path: String,
    /// The end of the lock, by a monotonic clock.
    until: Option<Duration>,
}

impl Lock {
    /// The lock `name`, not held yet.
    pub fn new(name: &str) -> Self {
        Self { path: format!("priv/lock/vm-autoscale-{name}"), until: None }
    }

    /// Tries once to acquire the lock. `at` is the time since the process started.
    ///
    /// If another node holds the lock, pmxcfs is requested to let it expire, so that a later call can succeed.
    pub fn try_acquire(
        &mut self,
        files: &impl SharedFiles,
        at: Duration,
    ) -> Result<bool, FilesError> {
        self.until = None;
        if files.make_dir(&self.path)? {
            self.until = Some(at + LIFETIME - MARGIN);
            return Ok(true);
        }
        files.ask_to_expire(&self.path);
        Ok(false)
    }

    pub fn is_held(&self, at: Duration) -> bool {
        self.until.is_some_and(|until| at < until)
    }

    /// Releases the lock if it is still held. After its end another node can hold it.
    pub fn release(&mut self, files: &impl SharedFiles, at: Duration) {
        if self.is_held(at) {
            // A lock that cannot be removed expires by itself.
            let _ = files.remove_dir(&self.path);
        }
        self.until = None;
    }
}
