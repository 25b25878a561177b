//! Notes on disk about soft limits that a shrink has lowered, so that the next agent can restore them after a kill.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::PathBuf;

use super::Lxc;
use crate::host::{WriteOptions, write_atomic};
use crate::model::VmId;
use crate::pve::ContainerCgroup;

/// The content of the note for a container that had no soft limit.
const NO_LIMIT: &str = "max";

impl Lxc {
    /// Restores the soft limits of containers whose shrink was interrupted because the agent was killed.
    pub(in crate::act) fn recover(&self) {
        let entries = fs::read_dir(self.layout.lowered_dir());
        for entry in entries.into_iter().flatten().flatten() {
            let name = entry.file_name();
            let Some(vm) = name.to_str().and_then(|name| name.parse().ok()) else {
                continue;
            };
            // The note is empty if the container had a soft limit.
            let mut note = String::new();
            let file = File::open(entry.path());
            let _ = file.and_then(|file| file.take(64).read_to_string(&mut note));
            let had_soft_limit = note != NO_LIMIT;
            if let Err(e) = restore_soft_limit(&self.group(vm).files, had_soft_limit) {
                tracing::warn!(
                    "CT {vm}: the agent cannot restore the soft memory limit after an interrupted shrink: {e}"
                );
            }
            self.forget_lowered(vm);
        }
    }

    /// Stores on disk that the soft limit of `vm` is about to be lowered, and whether it had one.
    pub(super) fn note_lowered(&self, vm: VmId, had_soft_limit: bool) -> io::Result<()> {
        fs::create_dir_all(self.layout.lowered_dir())?;
        let note = if had_soft_limit { "" } else { NO_LIMIT };
        // A power failure also ends the container and its limits, so the note need not reach the disk.
        let how = WriteOptions {
            mode: Some(0o640),
            to_disk: false,
            replace: true,
        };
        write_atomic(&self.lowered(vm), note.as_bytes(), how)
    }

    pub(super) fn forget_lowered(&self, vm: VmId) {
        // The next start handles a note that could not be removed, and restores the same limit again.
        let _ = fs::remove_file(self.lowered(vm));
    }

    fn lowered(&self, vm: VmId) -> PathBuf {
        self.layout.lowered_dir().join(vm.to_string())
    }
}

/// Sets the soft limit to match the hard limit, or removes it if the container had none.
pub(super) fn restore_soft_limit(group: &ContainerCgroup, had_soft_limit: bool) -> io::Result<()> {
    match group.memory_limit() {
        Ok(Some(limit)) if had_soft_limit => group.set_soft_limit(limit),
        Ok(_) => group.lift_soft_limit(),
        // The container has stopped, and its limits no longer exist.
        Err(e) if e.is_missing() => Ok(()),
        Err(e) => Err(io::Error::other(e)),
    }
}
