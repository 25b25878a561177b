//! Keeps a VM from outgrowing the volume of its save. A limit is set and obeyed only by the holder of the monitor, so no request passes it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use vm_autoscale_model::{Mib, lock};

/// The highest request for each monitor that has a limit.
static LIMITS: Mutex<BTreeMap<PathBuf, Mib>> = Mutex::new(BTreeMap::new());

/// Limits the requests of this process to one virtio-mem device, until it is dropped. A device has one limit at a time.
#[derive(Debug)]
pub struct PlugLimit(PathBuf);

impl PlugLimit {
    pub(super) fn new(socket: &Path, most: Mib) -> Self {
        lock(&LIMITS).insert(socket.to_owned(), most);
        Self(socket.to_owned())
    }

    /// The part of `request` that the QEMU at `socket` may get.
    pub(super) fn apply(socket: &Path, request: Mib) -> Mib {
        let most = lock(&LIMITS).get(socket).copied();
        most.map_or(request, |most| request.min(most))
    }
}

impl Drop for PlugLimit {
    fn drop(&mut self) {
        lock(&LIMITS).remove(&self.0);
    }
}
