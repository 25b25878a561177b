//! Reads the control group of a container in threads that may block.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use crate::host::Threads;
use crate::model::{Mib, VmId};
use crate::paths::Layout;
use crate::pve::container::ContainerMemory;
use crate::pve::{ContainerCgroup, ReadError};

/// The time limit is long, because a read that fails ends the watch of a shrink.
static THREADS: Threads = Threads::new(16, Duration::from_secs(10));

/// The control group of a container.
#[derive(Debug, Clone)]
pub(in crate::act) struct Group {
    vm: VmId,
    path: PathBuf,
    /// The files, whose accesses block.
    pub(super) files: ContainerCgroup,
}

impl Group {
    pub(in crate::act) fn new(layout: &Layout, vm: VmId) -> Self {
        Self {
            vm,
            path: layout.container_group(vm),
            files: ContainerCgroup::new(layout, vm),
        }
    }

    /// Runs `read` with a time limit.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        read: fn(&ContainerCgroup) -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        let files = self.files.clone();
        let answer = THREADS.run_for(self.vm, move || read(&files)).await;
        answer.map_err(|why| ReadError::Io {
            path: self.path.clone(),
            error: io::Error::other(why),
        })?
    }

    pub(super) async fn memory(&self) -> Result<ContainerMemory, ReadError> {
        self.read(ContainerCgroup::memory).await
    }

    pub(super) async fn memory_limit(&self) -> Result<Option<Mib>, ReadError> {
        self.read(ContainerCgroup::memory_limit).await
    }

    /// Whether the hard limit is known to be `size`.
    pub(in crate::act) async fn has_limit(&self, size: Mib) -> bool {
        matches!(self.memory_limit().await, Ok(Some(limit)) if limit == size)
    }
}
