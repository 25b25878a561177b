//! Reports the end of each command of Proxmox VE that has locked a VM, long before the next tick would see its edit.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, AsRawFd, RawFd};

use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::VmId;

/// The watch of the lock files of all VMs.
#[derive(Debug)]
pub struct LockWatch(AsyncFd<Events>);

#[derive(Debug)]
struct Events(Inotify);

impl AsRawFd for Events {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_fd().as_raw_fd()
    }
}

impl LockWatch {
    /// The caller must be in a Tokio runtime.
    pub fn new(layout: &Layout) -> io::Result<Self> {
        let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC)?;
        // Proxmox VE opens the file for appending, and releases the lock by closing it (pve-common: Tools.pm: lock_file_full).
        inotify.add_watch(&layout.vm_locks(), AddWatchFlags::IN_CLOSE_WRITE)?;
        #[expect(
            deprecated,
            reason = "its successor is unsafe code; an Inotify keeps its descriptor as long as it lives"
        )]
        let events = AsyncFd::with_interest(Events(inotify), Interest::READABLE)?;
        Ok(Self(events))
    }

    /// Waits for VMs whose lock was released. Cancelling the call loses none.
    pub async fn released(&self) -> io::Result<BTreeSet<VmId>> {
        let read = |events: &Events| Ok(events.0.read_events()?);
        let events = self.0.async_io(Interest::READABLE, read).await?;
        let names = events.iter().filter_map(|event| event.name.as_deref());
        Ok(names.filter_map(vm_of).collect())
    }

    /// The VMs whose lock was taken at any time since the boot.
    pub fn used_before(layout: &Layout) -> io::Result<BTreeSet<VmId>> {
        let files = std::fs::read_dir(layout.vm_locks())?.flatten();
        Ok(files.filter_map(|file| vm_of(&file.file_name())).collect())
    }
}

fn vm_of(file: &OsStr) -> Option<VmId> {
    file.to_str()?.strip_prefix("lock-")?.strip_suffix(".conf")?.parse().ok()
}
