//! Keeps a slow `qm` or `pct` command from taking away memory that the agent has given in the meantime.
//!
//! `qm set --balloon` and `pct set --memory` apply their size seconds after they start. So all tasks that set the memory
//! of a guest share a lower bound, its floor. A scale-up raises the floor, and kills any command that would set
//! less.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};

use tokio::sync::watch;

use vm_autoscale_model::{Mib, VmId, lock};

/// The floors that a task holds.
#[derive(Debug, Clone, Default)]
pub(super) struct Floors(Arc<Mutex<HashMap<VmId, Weak<Floor>>>>);

/// The least memory of one guest, while the agent sets its memory.
#[derive(Debug, Default)]
pub(super) struct Floor {
    /// A task locks this while it sets the size, so that no other replaces it.
    pub(super) target: tokio::sync::Mutex<NewestTarget>,
    /// The size below which commands are killed. Each command has a receiver until it has ended.
    pub(super) enforced: watch::Sender<Mib>,
}

/// The last size that the agent has set without a command, while a task holds the floor.
#[derive(Debug, Default)]
pub(super) struct NewestTarget {
    /// The highest size to which the guest was raised since the last shrink; zero if there is none.
    pub(super) raised: Mib,
    /// The target of a shrink that no scale-up has followed.
    pub(super) lowered: Option<Mib>,
}

impl Floors {
    /// The floor of `vm`. It is zero unless another task holds it.
    pub(super) fn hold(&self, vm: VmId) -> Arc<Floor> {
        let mut all = lock(&self.0);
        all.retain(|_, floor| floor.strong_count() > 0);
        all.get(&vm).and_then(Weak::upgrade).unwrap_or_else(|| {
            let floor = Arc::default();
            all.insert(vm, Arc::downgrade(&floor));
            floor
        })
    }
}

impl Floor {
    /// Whether `size` is below the floor.
    pub(super) fn exceeds(&self, size: Mib) -> bool {
        *self.enforced.borrow() > size
    }

    /// Waits until `size` is below the floor.
    pub(super) async fn until_above(&self, size: Mib) {
        // The channel stays open, because `self` has the sender.
        let _ = self.enforced.subscribe().wait_for(|floor| *floor > size).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_floor_lasts_only_while_a_task_holds_it() {
        let floors = Floors::default();
        let [one, other] = [101, 102].map(|id| VmId::try_from(id).unwrap());
        let shrink = floors.hold(one);
        floors.hold(one).enforced.send_replace(Mib(4096));
        assert!(shrink.exceeds(Mib(4095)) && !shrink.exceeds(Mib(4096)));
        assert!(!floors.hold(other).exceeds(Mib(1)));
        drop(shrink);
        assert!(!floors.hold(one).exceeds(Mib(1)));
    }
}
