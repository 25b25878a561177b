//! The reads of files that have not ended, so that a command can name a file that hangs.

use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

use vm_autoscale_model::lock;

/// The watched directory. The daemon watches none: its workers have their own time limits.
static DIRECTORY: OnceLock<PathBuf> = OnceLock::new();
/// The reads in that directory with their start times, oldest first.
static READS: Mutex<Vec<(PathBuf, Instant)>> = Mutex::new(Vec::new());

fn reads() -> MutexGuard<'static, Vec<(PathBuf, Instant)>> {
    // A panic of another thread leaves the list valid.
    lock(&READS)
}

/// From now on, [`hanging_read`] knows the reads of this process in `directory`. Only the first call has an effect.
pub fn watch_reads(directory: PathBuf) {
    DIRECTORY.get_or_init(|| directory);
}

/// A file whose read began more than `limit` ago and has not ended.
pub fn hanging_read(limit: Duration) -> Option<PathBuf> {
    let oldest = reads().first().cloned();
    oldest.and_then(|(path, began)| (began.elapsed() > limit).then_some(path))
}

/// A read that lasts until this value is dropped.
pub(super) struct OpenRead((PathBuf, Instant));

impl OpenRead {
    /// Begins a read of `path`. `None` if its directory is not watched.
    pub(super) fn begin(path: &Path) -> Option<Self> {
        DIRECTORY.get().filter(|dir| path.starts_with(dir))?;
        let read = (path.to_owned(), Instant::now());
        reads().push(read.clone());
        Some(Self(read))
    }
}

impl Drop for OpenRead {
    fn drop(&mut self) {
        reads().retain(|read| *read != self.0);
    }
}
