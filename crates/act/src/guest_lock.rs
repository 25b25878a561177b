//! The lock that Proxmox VE holds while it changes, starts or migrates a guest.

use std::fs::{File, TryLockError};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::blocking::blocking;
use super::guest::POLL_INTERVAL;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{GuestKind, OutcomeCause, VmId};

/// The time for which `qm` and `pct` wait for the lock (AbstractConfig.pm: lock_config).
pub(super) const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// Takes the lock of `vm`. Closing the file releases the lock.
pub(super) async fn lock_guest(
    layout: &Layout,
    kind: GuestKind,
    vm: VmId,
    timeout: Duration,
) -> Result<File, OutcomeCause> {
    let deadline = Instant::now() + timeout;
    let path = layout.config_lock(kind, vm);
    let failed = |why| OutcomeCause::NotLocked(path.clone(), Box::new(why));
    let opened = path.clone();
    // The file does not exist before the first command on this node. Proxmox VE creates it in the same way.
    let open = move || File::options().create(true).append(true).open(opened);
    let file = blocking(move || open().map_err(OutcomeCause::from_error));
    let file = file.await.map_err(failed)?;
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::Error(error)) => {
                return Err(failed(OutcomeCause::from_error(error)));
            }
            Err(TryLockError::WouldBlock) if Instant::now() >= deadline => {
                return Err(failed(OutcomeCause::LockInUse));
            }
            Err(TryLockError::WouldBlock) => sleep(POLL_INTERVAL).await,
        }
    }
}
