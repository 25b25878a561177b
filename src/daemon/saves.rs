//! Keeps the [`SaveGuard`] running. Without it, the snapshot of a grown VM can block all later ones, so nothing is plugged meanwhile.

use std::io;

use super::agent::Process;
use vm_autoscale_act::SaveGuard;
use vm_autoscale_present as present;

/// The guard, or the reason why it has not started.
#[derive(Debug)]
pub(super) struct GuardedSaves(io::Result<SaveGuard>);

impl GuardedSaves {
    pub(super) fn start(process: &Process) -> Self {
        Self(SaveGuard::start(&process.layout, &process.node, None))
    }

    /// Starts the guard again unless it runs. Returns the problem if that fails.
    pub(super) fn check(&mut self, process: &Process) -> Option<String> {
        if !self.0.as_ref().is_ok_and(SaveGuard::is_running) {
            *self = Self::start(process);
        }
        let why = self.0.as_ref().err()?;
        Some(present::unguarded_saves(&process.layout.vm_locks(), why))
    }

    pub(super) async fn stop(self) {
        if let Ok(guard) = self.0 {
            guard.stop().await;
        }
    }
}
