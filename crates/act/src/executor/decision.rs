//! The decision behind a change. The executor drops a change whose decision is outdated.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use crate::methods::size_option;
use vm_autoscale_model::{Change, ConfiguredOptions, OutcomeCause};

/// The age at which a shrink is dropped: its need can have grown since the decision.
pub(super) const SHRINKS_EXPIRE_AFTER: Duration = Duration::from_secs(10);
/// The age at which a scale-up is dropped. A late scale-up does no harm, and the previous change can take 20 s or more.
const SCALE_UPS_EXPIRE_AFTER: Duration = Duration::from_secs(60);

/// The conditions under which changes were decided.
#[derive(Clone, Copy)]
pub(super) struct Decision<'a> {
    pub(super) at: Instant,
    /// The configured sizes of the VM before its first change, or the reason why they are unknown.
    pub(super) sizes: &'a Result<ConfiguredOptions, OutcomeCause>,
    pub(super) tags: &'a [String],
    /// Whether the agent has got other settings since the decision.
    pub(super) is_outdated: &'a AtomicBool,
}

impl Decision<'_> {
    /// Refuses a `change` whose option an admin has set while the change waited. `is` is the present configuration.
    pub(super) fn check_size(
        self,
        change: &Change,
        is: &ConfiguredOptions,
    ) -> Result<(), OutcomeCause> {
        let option = size_option(change.method);
        if self.sizes.clone()?.get(option) == is.get(option) {
            Ok(())
        } else {
            Err(OutcomeCause::Edited)
        }
    }

    /// Refuses a `change` whose decision is too old, or was made with other settings.
    pub(super) fn check(self, change: &Change) -> Result<(), OutcomeCause> {
        if self.is_outdated.load(Ordering::Relaxed) {
            return Err(OutcomeCause::SettingsChanged);
        }
        let expires_after =
            if change.grows() { SCALE_UPS_EXPIRE_AFTER } else { SHRINKS_EXPIRE_AFTER };
        if self.at.elapsed() > expires_after {
            Err(OutcomeCause::Expired { seconds: expires_after.as_secs() })
        } else {
            Ok(())
        }
    }
}
