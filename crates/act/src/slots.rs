//! The slots for `qm` processes, as semaphores. [`SlotKind`] has their numbers.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use vm_autoscale_model::{OutcomeCause, Slots};
use vm_autoscale_schedule::ticks::SlotKind;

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
        let semaphore = |kind: SlotKind| Arc::new(Semaphore::new(kind.count()));
        Self {
            ordinary: semaphore(SlotKind::Ordinary),
            urgent: semaphore(SlotKind::Urgent),
            waiting: semaphore(SlotKind::Waiting),
        }
    }
}

impl QmSlots {
    /// A slot, if one is free. The last one is reserved for urgent changes.
    pub(super) fn free_slot(&self, urgent: bool) -> Option<Slot> {
        let acquire = |kind: &SlotKind| Arc::clone(self.of(*kind)).try_acquire_owned().ok();
        let permit = SlotKind::for_change(urgent).iter().find_map(acquire)?;
        Some(self.slot(permit))
    }

    fn of(&self, kind: SlotKind) -> &Arc<Semaphore> {
        match kind {
            SlotKind::Ordinary => &self.ordinary,
            SlotKind::Urgent => &self.urgent,
            SlotKind::Waiting => &self.waiting,
        }
    }

    /// Waits for an ordinary slot.
    pub(super) async fn next_slot(&self) -> Result<Slot, OutcomeCause> {
        let permit = timeout(SLOT_TIMEOUT, Arc::clone(&self.ordinary).acquire_owned()).await;
        match permit {
            Ok(Ok(permit)) => Ok(self.slot(permit)),
            // The semaphore is never closed.
            Ok(Err(_)) | Err(_) => Err(OutcomeCause::NoSlot { seconds: SLOT_TIMEOUT.as_secs() }),
        }
    }

    pub(super) fn in_use(&self) -> Slots {
        let taken = |kind: SlotKind| kind.count().saturating_sub(self.of(kind).available_permits());
        Slots {
            all: SlotKind::Ordinary.count() + SlotKind::Urgent.count(),
            taken: taken(SlotKind::Ordinary) + taken(SlotKind::Urgent),
            waiting: taken(SlotKind::Waiting),
        }
    }

    fn slot(&self, permit: OwnedSemaphorePermit) -> Slot {
        Slot { permit, waiting: Arc::clone(&self.waiting) }
    }
}

impl Slot {
    /// Runs `work`, which starts `qm`. If it takes long, the slot is freed before its end.
    pub(super) async fn hold_during<T>(self, work: impl Future<Output = T>) -> T {
        tokio::pin!(work);
        if let Ok(done) = timeout(SlotKind::WAITS_AFTER, &mut work).await {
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

    use vm_autoscale_schedule::ticks::VirtualSlots;

    use super::*;

    #[test]
    fn the_last_slot_is_kept_for_a_vm_that_is_under_pressure() {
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
        tokio::time::sleep(SlotKind::WAITS_AFTER / 2).await;
        assert_eq!(hang(), 0);
        tokio::time::sleep(SlotKind::WAITS_AFTER).await;
        assert_eq!(hang(), 4, "those that hang load nothing");
        tokio::time::sleep(SlotKind::WAITS_AFTER * 10).await;
        assert_eq!(hang(), 0, "and there are never more than eight");
        let refused = slots.next_slot().await.unwrap_err();
        assert_eq!(refused, OutcomeCause::NoSlot { seconds: 15 });
    }

    #[tokio::test(start_paused = true)]
    async fn the_virtual_slots_admit_the_same_commands() {
        let (slots, mut model) = (QmSlots::default(), VirtualSlots::default());
        for step in 0..30 {
            let (vm, urgent) = ((100 + step).try_into().unwrap(), step % 3 == 0);
            let at = Duration::from_millis(1300) * step;
            model.advance(at);
            let slot = slots.free_slot(urgent);
            assert_eq!(model.take(vm, urgent, at), slot.is_some(), "at {at:?}");
            if let Some(slot) = slot {
                tokio::spawn(slot.hold_during(pending::<()>()));
            }
            tokio::time::sleep(Duration::from_millis(1300)).await;
        }
    }
}
