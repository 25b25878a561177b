//! Notes on disk about soft limits that a shrink has lowered, so that the next agent can restore them after a kill.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::Lxc;
use vm_autoscale_host::file::read_start;
use vm_autoscale_host::{WriteOptions, check_format, remove_stored, write_atomic};
use vm_autoscale_model::{DecodeError, Format, Mib, Stored, UnknownFormat, VmId};
use vm_autoscale_pve::ContainerCgroup;

/// The largest part of a note that is read, in bytes.
const NOTE_BYTES: u64 = 4096;

#[derive(Serialize, Deserialize)]
struct Note {
    had_soft_limit: bool,
    /// The size to restore. Without it, that is the hard limit, which can include a gap.
    #[serde(default)]
    size: Option<Mib>,
}

impl Stored for Note {
    const FORMAT: Format = Format::Lowered;
}

/// Whether the container had a soft limit, according to its note.
fn had_soft_limit(note: &[u8]) -> Result<bool, UnknownFormat> {
    match Note::decode(note) {
        Ok(note) => Ok(note.had_soft_limit),
        Err(DecodeError::Unknown(unknown)) => Err(unknown),
        // A note without a version is empty, or `max` for a container without a soft limit.
        Err(DecodeError::Damaged(_)) => Ok(note != b"max"),
    }
}

impl Lxc {
    /// Restores the soft limits of containers whose shrink was interrupted because the agent was killed.
    pub(crate) fn recover(&self) {
        let directories = self.layout.with_spare(self.layout.lowered_dir()).map(fs::read_dir);
        for entry in directories.into_iter().flatten().flatten().flatten() {
            let name = entry.file_name();
            let Some(vm) = name.to_str().and_then(|name| name.parse().ok()) else {
                continue;
            };
            let note = read_start(&entry.path(), NOTE_BYTES).unwrap_or_default();
            let had_soft_limit = match had_soft_limit(&note) {
                Ok(had) => had,
                Err(unknown) => {
                    tracing::warn!("{} cannot be used: {unknown}", entry.path().display());
                    continue;
                }
            };
            let size = Note::decode(&note).ok().and_then(|note| note.size);
            if let Err(e) = restore_soft_limit(&self.group(vm).files, had_soft_limit, size) {
                tracing::warn!(
                    "CT {vm}: the agent cannot restore the soft memory limit after an interrupted shrink: {e}"
                );
            }
            self.forget_lowered(vm);
        }
    }

    /// Stores on disk that the soft limit of `vm` is about to be lowered, whether it had one, and the `size` that the container gets after a kill.
    pub(super) fn note_lowered(&self, vm: VmId, had_soft_limit: bool, size: Mib) -> io::Result<()> {
        check_format(&self.lowered(vm), Format::Lowered).map_err(io::Error::other)?;
        let note = Note { had_soft_limit, size: Some(size) }.encode()?;
        // A power failure also ends the container and its limits, so the note need not reach the disk.
        let how = WriteOptions { mode: Some(0o640), to_disk: false, replace: true };
        let write = |path: &Path| {
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            write_atomic(path, note.as_bytes(), how)
        };
        self.layout.write_or_spare(self.lowered(vm), write).map(drop)
    }

    pub(super) fn forget_lowered(&self, vm: VmId) {
        // The next start handles a note that could not be removed, and restores the same limit again.
        for path in self.layout.with_spare(self.lowered(vm)) {
            let _ = remove_stored(&path, Format::Lowered);
        }
    }

    fn lowered(&self, vm: VmId) -> PathBuf {
        self.layout.lowered_dir().join(vm.to_string())
    }
}

/// Raises the soft limit to the size `from` before a shrink, or removes it if the container had none. The hard limit takes
/// the place of an unknown size, and of a larger one, as after an edit by an admin.
pub(super) fn restore_soft_limit(
    group: &ContainerCgroup,
    had_soft_limit: bool,
    from: Option<Mib>,
) -> io::Result<()> {
    match group.hard_limit() {
        Ok(Some(hard)) if had_soft_limit => {
            let present = group.memory_limit().ok().flatten().unwrap_or_default();
            group.set_soft_limit(from.unwrap_or(hard).min(hard).max(present))
        }
        Ok(_) => group.lift_soft_limit(),
        // The container has stopped, and its limits no longer exist.
        Err(e) if e.is_missing() => Ok(()),
        Err(e) => Err(io::Error::other(e)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_notes_of_all_releases_are_read() {
        assert_eq!(had_soft_limit(b""), Ok(true));
        assert_eq!(had_soft_limit(b"max"), Ok(false));
        for had in [true, false] {
            let note = Note { had_soft_limit: had, size: None }.encode().unwrap();
            assert_eq!(had_soft_limit(note.as_bytes()), Ok(had));
        }
        assert!(had_soft_limit(br#"{"format":2}"#).is_err());
    }
}
