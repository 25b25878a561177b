//! Files of the kernel that the agent reads repeatedly. They stay open, which saves two of three system calls.
//!
//! The kernel generates the text again for each read at offset 0. After the thread has ended or the control group was
//! removed, the read fails, so an open file never shows the counters of a successor.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use nix::sys::resource::{Resource, getrlimit};

use super::file::{COUNTERS_MAX, ReadError, read_counters};

/// The number of further files that may stay open. Half of the process's descriptors remain for everything else.
static FREE: LazyLock<AtomicU64> = LazyLock::new(|| {
    let limit = getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(soft, _)| soft);
    AtomicU64::new(limit / 2)
});

/// A file of a thread or a control group. It stays open between reads while descriptors are free.
#[derive(Debug)]
pub struct CounterFile {
    path: PathBuf,
    open: Option<OpenFile>,
    /// Whether the file was read before. A file that is read only once is not kept open.
    was_read: bool,
}

impl CounterFile {
    /// The file at `path`. It stays open from the second read on.
    pub fn new(path: PathBuf) -> Self {
        Self { path, open: None, was_read: false }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the file; `None` if `parse` does not accept its text. If the open file gives no value, the function reads the
    /// file that is at the path now.
    pub fn read<T>(&mut self, parse: impl Fn(&str) -> Option<T>) -> Result<Option<T>, ReadError> {
        if let Some(value) = self.open.as_ref().and_then(|open| open.read(&parse)) {
            return Ok(Some(value));
        }
        self.open = None;
        let value = parse(&read_counters(&self.path)?);
        if value.is_some() && std::mem::replace(&mut self.was_read, true) {
            self.open = OpenFile::open(&self.path, &FREE);
        }
        Ok(value)
    }
}

/// An open file that counts against a number of free descriptors.
#[derive(Debug)]
struct OpenFile {
    file: File,
    free: &'static AtomicU64,
}

impl OpenFile {
    /// Opens `path`; `None` if that fails, or if no descriptor is `free`.
    fn open(path: &Path, free: &'static AtomicU64) -> Option<Self> {
        let one_less = |free: u64| free.checked_sub(1);
        free.try_update(Ordering::Relaxed, Ordering::Relaxed, one_less).ok()?;
        let open = File::open(path).ok().map(|file| Self { file, free });
        if open.is_none() {
            free.fetch_add(1, Ordering::Relaxed);
        }
        open
    }

    fn read<T>(&self, parse: impl Fn(&str) -> Option<T>) -> Option<T> {
        let mut page = [0; COUNTERS_MAX];
        let length = self.file.read_at(&mut page, 0).ok()?;
        let text = str::from_utf8(&page[..length]).ok();
        if length < page.len() { text.and_then(parse) } else { None }
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        self.free.fetch_add(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::{Command, Stdio};

    use super::*;

    fn first_number(text: &str) -> Option<u64> {
        text.split_whitespace().next()?.parse().ok()
    }

    #[test]
    fn an_open_file_of_the_kernel_shows_new_values() {
        // The first line of this file counts the bytes that the thread has read.
        let bytes_read = |text: &str| first_number(text.strip_prefix("rchar:")?);
        let mut file = CounterFile::new("/proc/thread-self/io".into());
        let values = [(); 3].map(|()| file.read(bytes_read).unwrap().unwrap());
        assert!(file.open.is_some());
        assert!(values[0] < values[1] && values[1] < values[2], "{values:?}");
    }

    #[test]
    fn an_open_file_of_a_process_that_ended_is_missing() {
        let mut child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        let mut file = CounterFile::new(format!("/proc/{}/stat", child.id()).into());
        for stays_open in [false, true] {
            assert_eq!(file.read(first_number).unwrap(), Some(child.id().into()));
            assert_eq!(file.open.is_some(), stays_open);
        }
        child.wait().unwrap();
        assert!(file.read(first_number).unwrap_err().is_missing());
        assert!(file.open.is_none());
    }

    #[test]
    fn after_a_file_has_ended_its_successor_is_read_at_once() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cpu.stat");
        fs::write(&path, "900\n").unwrap();
        let mut file = CounterFile::new(path.clone());
        for _ in 0..2 {
            assert_eq!(file.read(first_number).unwrap(), Some(900));
        }
        fs::write(&path, "").unwrap();
        fs::remove_file(&path).unwrap();
        fs::write(&path, "1\n").unwrap();
        assert_eq!(file.read(first_number).unwrap(), Some(1));
    }

    #[test]
    fn no_more_files_stay_open_than_descriptors_are_free() {
        static ONE: AtomicU64 = AtomicU64::new(1);
        let open = |path: &str| OpenFile::open(Path::new(path), &ONE);
        assert!(open("/proc/no such file").is_none());
        let first = open("/proc/uptime");
        assert!(first.is_some() && open("/proc/uptime").is_none());
        drop(first);
        assert!(open("/proc/uptime").is_some());
    }
}
