//! Reads and writes the control group of a container in threads that may block.

use std::io;
use std::path::PathBuf;
use std::time::Instant;

use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{NoAnswer, pools};
use vm_autoscale_model::{Mib, VmId};
use vm_autoscale_pve::container::ContainerMemory;
use vm_autoscale_pve::{ContainerCgroup, ReadError};

#[derive(Debug, Clone)]
pub(crate) struct Group {
    vm: VmId,
    path: PathBuf,
    /// The files, whose accesses block.
    pub(super) files: ContainerCgroup,
}

impl Group {
    pub(crate) fn new(layout: &Layout, vm: VmId) -> Self {
        Self { vm, path: layout.container_group(vm), files: ContainerCgroup::new(layout, vm) }
    }

    /// Runs `read` with a time limit.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        read: fn(&ContainerCgroup) -> Result<T, ReadError>,
    ) -> Result<T, ReadError> {
        let files = self.files.clone();
        let answer = pools::CGROUP_READS.run_for(self.vm, move || read(&files)).await;
        answer.map_err(|why| ReadError::Io {
            path: self.path.clone(),
            error: io::Error::other(why),
        })?
    }

    /// Runs `write`, which lowers a limit. If `write` ends after the time limit, its thread runs `undo`, because the
    /// caller no longer watches the container.
    pub(super) async fn lower(
        &self,
        write: impl FnOnce(&ContainerCgroup) -> io::Result<()> + Send + 'static,
        undo: impl FnOnce(&ContainerCgroup) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let limit = pools::CGROUP_LOWERS.limit();
        let vm = self.vm;
        let files = self.files.clone();
        let deadline = Instant::now() + limit;
        let work = move || {
            let written = write(&files);
            if Instant::now() < deadline {
                return written;
            }
            if let Err(e) = undo(&files) {
                tracing::warn!("CT {vm}: the agent cannot restore its memory limit: {e}");
            }
            Err(io::Error::other(NoAnswer::Late(limit)))
        };
        pools::CGROUP_LOWERS.run_for(vm, work).await.map_err(io::Error::other)?
    }

    /// Runs `write`, which raises or restores a limit, with a time limit.
    pub(super) async fn raise(
        &self,
        write: impl FnOnce(&ContainerCgroup) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let files = self.files.clone();
        let answer = pools::CGROUP_RAISES.run_for(self.vm, move || write(&files)).await;
        answer.map_err(io::Error::other)?
    }

    pub(super) async fn memory(&self) -> Result<ContainerMemory, ReadError> {
        self.read(ContainerCgroup::memory).await
    }

    pub(crate) async fn memory_limit(&self) -> Result<Option<Mib>, ReadError> {
        self.read(ContainerCgroup::memory_limit).await
    }

    pub(super) async fn hard_limit(&self) -> Option<Mib> {
        self.read(ContainerCgroup::hard_limit).await.ok().flatten()
    }

    /// Whether the container is known to have a soft limit.
    pub(super) async fn has_soft_limit(&self) -> bool {
        self.read(ContainerCgroup::has_soft_limit).await.unwrap_or(false)
    }

    /// Sets the size `limit` and the `hard` limit, unless the container has more, as after an edit by an admin. Only a watched shrink lowers a limit.
    pub(super) async fn raise_limits(&self, limit: Mib, hard: Mib) -> io::Result<()> {
        if self.has_more_than(limit).await {
            Ok(())
        } else {
            self.raise(move |files| files.set_limits(limit, hard)).await
        }
    }

    /// Whether the present size is known to be above `size`, so that `pct set` with `size` would take memory.
    pub(super) async fn has_more_than(&self, size: Mib) -> bool {
        matches!(self.memory_limit().await, Ok(Some(limit)) if limit > size)
    }
}
