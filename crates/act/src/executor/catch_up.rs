//! Writes a container's memory into its configuration after `pct set` failed. The running container already has its new
//! limit, and would lose it at the next start.

use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::sleep;

use super::{Executor, Report};
use crate::judge::CommandResult;
use crate::lxc::Group;
use vm_autoscale_model::{Amount, Change, Lever, Mib, Outcome, VmId};

/// The pause before the first attempt, and the longest pause. An attempt that finds a lock starts no process.
const PAUSE: Duration = Duration::from_secs(5);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

impl Executor {
    /// The containers whose memory the agent is setting, also after the end of their change. Their intents must stay open:
    /// the late value would otherwise count as an admin's, and replace the owner's memory in the baseline.
    pub fn setting_memory(&self) -> Vec<VmId> {
        self.lxc.turns.containers()
    }

    /// Starts the attempts if only the kernel may have the memory limit that `change` left: the new one, or the previous
    /// one after a shrink that was undone or failed. `configured` is the memory in the configuration before the change.
    pub(super) fn catch_up(
        &self,
        change: &Change,
        configured: Mib,
        outcome: &Outcome,
        reports: &mpsc::UnboundedSender<Report>,
    ) {
        let limit = match outcome {
            Outcome::Partial(_) => change.to,
            // An admin wrote the new size to the file.
            _ if change.to == Amount::Memory(configured) => return,
            Outcome::Undone(_) | Outcome::Refused(_) if !change.grows() => change.from,
            _ => return,
        };
        if let (Lever::Limit, Amount::Memory(size)) = (change.lever, limit) {
            let (executor, change, reports) = (self.clone(), change.clone(), reports.clone());
            tokio::spawn(async move { executor.write_memory(&change, size, &reports).await });
        }
    }

    /// Retries until the configuration has the memory `size`, or the container has another limit.
    async fn write_memory(
        &self,
        change: &Change,
        size: Mib,
        reports: &mpsc::UnboundedSender<Report>,
    ) {
        let (vm, group) = (change.vm, Group::new(&self.layout, change.vm));
        // An undo replaces only the value of its shrink. Any other value is an admin's.
        let is_undo = change.from == Amount::Memory(size);
        let is_outdated =
            |memory| memory != size && (!is_undo || change.to == Amount::Memory(memory));
        let mut pause = PAUSE;
        loop {
            sleep(pause).await;
            pause = (pause * 2).min(LONGEST_PAUSE);

            // Stop if the write is no longer needed.
            if !group.has_limit(size).await {
                return;
            }
            // The container was released.
            if let Ok(None) = self.facts(vm).await {
                return;
            }
            match self.config(vm).await {
                Ok(config) if !is_outdated(config.memory) => return,
                Ok(config) if config.lock.is_none() => {}
                _ => continue,
            }

            // The next pass reads the configuration again and ends the loop if this write succeeded.
            let Ok(slot) = self.slots.next_slot().await else {
                continue;
            };
            let Ok(_turn) = self.lxc.turns.wait(vm).await else {
                continue;
            };
            // A change or a release can have set another limit during these waits.
            if !group.has_limit(size).await {
                continue;
            }
            let config = self.prepare(change, reports).await;
            if !config.is_ok_and(|config| is_outdated(config.memory)) {
                continue;
            }
            let set = slot.hold_during(self.lxc.set_memory(vm, size)).await;
            if set != CommandResult::Returned {
                tracing::debug!("CT {vm}: pct did not store the new memory size: {set:?}");
            }
        }
    }
}
