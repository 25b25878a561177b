//! One task at a time sets the memory of a container.
//!
//! `pct set` writes its size into the kernel. So a late write of an earlier size would lower the limit that a scale-up
//! has just raised, and the kernel would kill programs.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout;

use vm_autoscale_model::{OutcomeCause, VmId, lock};

/// The longest wait for a turn: ten times the usual duration of `pct set`.
const TURN_TIMEOUT: Duration = Duration::from_secs(10);

/// The locks of the containers whose memory is being set.
#[derive(Debug, Clone, Default)]
pub(crate) struct MemoryTurns(Arc<Mutex<HashMap<VmId, Arc<tokio::sync::Mutex<()>>>>>);

impl MemoryTurns {
    /// Waits until no other task sets the memory of `vm`. The turn ends when the guard is dropped.
    pub(crate) async fn wait(&self, vm: VmId) -> Result<OwnedMutexGuard<()>, OutcomeCause> {
        let turn = timeout(TURN_TIMEOUT, self.mutex(vm).lock_owned()).await;
        turn.map_err(|_| OutcomeCause::EarlierCommandRuns)
    }

    /// As [`Self::wait`], but fails at once if another task has the turn.
    pub(super) fn take_if_free(&self, vm: VmId) -> Result<OwnedMutexGuard<()>, OutcomeCause> {
        let turn = self.mutex(vm).try_lock_owned();
        turn.map_err(|_| OutcomeCause::EarlierCommandRuns)
    }

    /// The containers for which a task has the turn or waits for it.
    pub(crate) fn containers(&self) -> Vec<VmId> {
        let all = lock(&self.0);
        let used = all.iter().filter(|(_, turn)| Arc::strong_count(turn) > 1);
        used.map(|(vm, _)| *vm).collect()
    }

    fn mutex(&self, vm: VmId) -> Arc<tokio::sync::Mutex<()>> {
        let mut all = lock(&self.0);
        // A lock that no task holds or awaits is not needed.
        all.retain(|_, turn| Arc::strong_count(turn) > 1);
        Arc::clone(all.entry(vm).or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_turn_blocks_only_its_own_container_and_only_until_it_ends() {
        let turns = MemoryTurns::default();
        let [one, other] = [200, 201].map(|id| VmId::try_from(id).unwrap());
        let turn = turns.wait(one).await.unwrap();
        assert!(turns.wait(other).await.is_ok());
        assert_eq!(turns.wait(one).await.unwrap_err(), OutcomeCause::EarlierCommandRuns);
        assert!(turns.take_if_free(one).is_err());
        drop(turn);
        assert!(turns.take_if_free(one).is_ok());
        assert!(turns.wait(one).await.is_ok());
    }
}
