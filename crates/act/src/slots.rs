//! The slots limit how many `qm` processes run at the same time. Each needs about 135 MiB and a second of CPU time.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use vm_autoscale_model::{OutcomeCause, Slots};

/// The number of slots for all purposes.
const ORDINARY: usize = 3;
/// The number of additional slots for urgent changes.
const URGENT: usize = 1;
/// The time after which a `qm` process counts as waiting, for a lock, for QEMU or for the guest. It uses no CPU then,
/// so its slot is free again. An undisturbed change takes 1 to 1.5 s.
const WAITS_AFTER: Duration = Duration::from_secs(10);
/// The largest number of waiting `qm` processes without a slot. `MemoryHigh` of the unit has room for all processes.
const WAITING: usize = 4;
/// The time that a change waits for a slot: longer than a `qm` process keeps one.
const SLOT_TIMEOUT: Duration = Duration::from_secs(15);

/// The slots of one node.
#[derive(Debug, Clone)]
pub(super) struct QmSlots {
    ordinary: Arc<Semaphore>,
    urgent: Arc<Semaphore>,
    waiting: Arc<Semaphore>,
}

/// The permission to run one `qm`. Dropping it frees the slot.
#[derive(Debug)]
pub struct Slot {
    permit: OwnedSemaphorePermit,
    waiting: Arc<Semaphore>,
}

impl Default for QmSlots {
    fn default() -> Self {
        let semaphore = |places| Arc::new(Semaphore::new(places));
        Self {
            ordinary: semaphore(ORDINARY),
            urgent: semaphore(URGENT),
            waiting: semaphore(WAITING),
        }
    }
}

impl QmSlots {
    /// A slot, if one is free. The last one is reserved for urgent changes.
    pub(super) fn free_slot(&self, urgent: bool) -> Option<Slot> {
        let ordinary = Arc::clone(&self.ordinary).try_acquire_owned().ok();
        let kept = || Arc::clone(&self.urgent).try_acquire_owned().ok();
        let permit = ordinary.or_else(|| urgent.then(kept).flatten())?;
        Some(self.slot(permit))
    }

    /// Waits for an ordinary slot.
    ///
    /// # Errors
    /// No slot was free in time.
    pub(super) async fn next_slot(&self) -> Result<Slot, OutcomeCause> {
        let permit = timeout(SLOT_TIMEOUT, Arc::clone(&self.ordinary).acquire_owned()).await;
        match permit {
            Ok(Ok(permit)) => Ok(self.slot(permit)),
            // The semaphore is never closed.
            Ok(Err(_)) | Err(_) => Err(OutcomeCause::NoSlot {
                seconds: SLOT_TIMEOUT.as_secs(),
            }),
        }
    }

    /// The number of used slots.
    pub(super) fn in_use(&self) -> Slots {
        let free = self.ordinary.available_permits() + self.urgent.available_permits();
        Slots {
            all: ORDINARY + URGENT,
            taken: (ORDINARY + URGENT).saturating_sub(free),
            waiting: WAITING.saturating_sub(self.waiting.available_permits()),
        }
    }

    fn slot(&self, permit: OwnedSemaphorePermit) -> Slot {
        Slot {
            permit,
            waiting: Arc::clone(&self.waiting),
        }
    }
}

impl Slot {
    /// Runs `work`, which starts `qm`. If it takes long, the slot is freed before its end.
    pub(super) async fn hold_during<T>(self, work: impl Future<Output = T>) -> T {
        tokio::pin!(work);
        if let Ok(done) = timeout(WAITS_AFTER, &mut work).await {
            return done;
        }
        tokio::select! {
            biased;
            done = &mut work => done,
            _place = self.waiting.acquire() => {
                drop(self.permit);
                work.await
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;

    #[test]
    fn the_last_slot_is_kept_for_a_vm_that_is_short() {
        let slots = QmSlots::default();
        let taken: Vec<Slot> = std::iter::from_fn(|| slots.free_slot(false)).collect();
        assert_eq!(taken.len(), 3);
        let urgent = slots.free_slot(true);
        assert!(urgent.is_some() && slots.free_slot(true).is_none());
        assert_eq!(slots.in_use().taken, 4);
        drop(taken);
        assert_eq!(slots.in_use().taken, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn commands_that_hang_give_their_slots_back_and_are_bounded_all_the_same() {
        let slots = QmSlots::default();
        let hang = || {
            let mut begun = 0;
            while let Some(slot) = slots.free_slot(true) {
                tokio::spawn(slot.hold_during(pending::<()>()));
                begun += 1;
            }
            begun
        };
        assert_eq!(hang(), 4);
        tokio::time::sleep(WAITS_AFTER / 2).await;
        assert_eq!(hang(), 0);
        tokio::time::sleep(WAITS_AFTER).await;
        assert_eq!(hang(), 4, "those that hang load nothing");
        tokio::time::sleep(WAITS_AFTER * 10).await;
        assert_eq!(hang(), 0, "and there are never more than eight");
        let refused = slots.next_slot().await.unwrap_err();
        assert_eq!(refused, OutcomeCause::NoSlot { seconds: 15 });
    }
}
