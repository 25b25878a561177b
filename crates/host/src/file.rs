//! Reads single files of the kernel or of Proxmox VE, with a size limit and with the path in every error.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use super::open_reads::OpenRead;

/// The default size limit of a file, in bytes. pmxcfs stores files of at most 1 MiB (pmxcfs/memdb.h); most files in
/// /proc and in cgroups are smaller.
pub const FILE_MAX: u64 = 1 << 20;
/// The size limit of a file that grows with the cluster or with the number of CPUs, in bytes. The lists that pmxcfs
/// generates have no limit (pmxcfs/status.c), and /proc/cpuinfo has 1.5 KiB per CPU.
pub const LIST_MAX: u64 = 64 << 20;

/// The size in bytes below which a file of a process or a control group is read in one call.
pub(super) const COUNTERS_MAX: usize = 4096;

/// The size limit of a file that the agent wrote itself, in bytes: twice the learned state of 5,000 VMs.
const OWN_MAX: u64 = 128 << 20;

#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The system returned an error. This includes a missing file: see [`ReadError::is_missing`].
    #[error("cannot read {}: {error}", path.display())]
    Io { path: PathBuf, error: io::Error },
    #[error("cannot read {}: the file is larger than {} KiB", path.display(), most >> 10)]
    TooLarge {
        path: PathBuf,
        /// The limit in bytes.
        most: u64,
    },
    #[error("cannot understand {}: {why}", path.display())]
    Content { path: PathBuf, why: String },
}

impl ReadError {
    pub fn content(path: &Path, why: impl Into<String>) -> Self {
        Self::Content { path: path.to_owned(), why: why.into() }
    }

    /// Whether the file does not exist, or the process or control group that it describes has ended.
    ///
    /// Reading an open file returns ESRCH after its process has ended, and ENODEV after its control group was removed.
    pub fn is_missing(&self) -> bool {
        let gone = |code| {
            let errno = nix::errno::Errno::from_raw(code);
            matches!(
                errno,
                nix::errno::Errno::ENOENT
                    | nix::errno::Errno::ENOTDIR
                    | nix::errno::Errno::ESRCH
                    | nix::errno::Errno::ENODEV
            )
        };
        match self {
            Self::Io { error, .. } => error.raw_os_error().is_some_and(gone),
            Self::TooLarge { .. } | Self::Content { .. } => false,
        }
    }
}

/// Reads the whole file at `path`. The function ignores the reported file size: /proc reports 0, and the size of a file
/// in pmxcfs can be a second old, since the kernel caches attributes of FUSE files.
pub fn read_bytes(path: &Path) -> Result<Vec<u8>, ReadError> {
    read_bounded(path, FILE_MAX)
}

/// Reads a file that the agent wrote itself. A file above the size limit is not opened.
pub fn read_own(path: &Path) -> Result<Vec<u8>, ReadError> {
    if path.metadata().is_ok_and(|file| file.len() > OWN_MAX) {
        return Err(ReadError::TooLarge { path: path.to_owned(), most: OWN_MAX });
    }
    read_bounded(path, OWN_MAX)
}

/// Reads the first `most` bytes of the file at `path`.
pub fn read_start(path: &Path, most: u64) -> io::Result<Vec<u8>> {
    // This capacity holds most files at once: the kernel generates no more of a file than the buffer can hold.
    let mut bytes = Vec::with_capacity(4096);
    File::open(path)?.take(most).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Reads the whole file at `path`, if it has at most `most` bytes.
fn read_bounded(path: &Path, most: u64) -> Result<Vec<u8>, ReadError> {
    let io_error = |error| ReadError::Io { path: path.to_owned(), error };
    let _read = OpenRead::begin(path);
    let bytes = read_start(path, most + 1).map_err(io_error)?;
    if bytes.len() as u64 > most {
        return Err(ReadError::TooLarge { path: path.to_owned(), most });
    }
    Ok(bytes)
}

/// The value of `result`; `None` if its file [is missing](ReadError::is_missing).
pub fn unless_missing<T>(result: Result<T, ReadError>) -> Result<Option<T>, ReadError> {
    match result {
        Err(error) if error.is_missing() => Ok(None),
        result => result.map(Some),
    }
}

/// Reads `path` as text; invalid UTF-8 becomes `U+FFFD`.
pub fn read_text(path: &Path) -> Result<String, ReadError> {
    read_text_up_to(path, FILE_MAX)
}

/// Reads a file of a process or a control group. The kernel returns such a file in one call, so this saves the call
/// that would find its end.
pub fn read_counters(path: &Path) -> Result<String, ReadError> {
    let mut page = [0; COUNTERS_MAX];
    match File::open(path).and_then(|mut file| file.read(&mut page)) {
        Ok(length) if length < page.len() => {
            Ok(String::from_utf8_lossy(&page[..length]).into_owned())
        }
        Ok(_) => read_text(path),
        Err(error) => Err(ReadError::Io { path: path.to_owned(), error }),
    }
}

/// Reads `path` as text of at most `most` bytes.
pub fn read_text_up_to(path: &Path, most: u64) -> Result<String, ReadError> {
    let bytes = read_bounded(path, most)?;
    Ok(String::from_utf8_lossy_owned(bytes))
}

/// Passes the lines of `path` to `take` one by one, until `take` returns `Break`. The whole file is never in memory.
pub fn read_lines(
    path: &Path,
    mut take: impl FnMut(&str) -> ControlFlow<()>,
) -> Result<(), ReadError> {
    let io_error = |error| ReadError::Io { path: path.to_owned(), error };
    let _read = OpenRead::begin(path);
    let file = File::open(path).map_err(io_error)?;
    // One byte more than the limit distinguishes a file that is too large from one that just fits.
    let mut lines = BufReader::new(file.take(LIST_MAX + 1));
    let mut line = Vec::new();
    let mut read = 0;
    loop {
        line.clear();
        let bytes = lines.read_until(b'\n', &mut line).map_err(io_error)?;
        read += bytes as u64;
        if read > LIST_MAX {
            return Err(ReadError::TooLarge { path: path.to_owned(), most: LIST_MAX });
        }
        let text = String::from_utf8_lossy(&line);
        if bytes == 0 {
            return Ok(());
        }
        if take(text.trim_end_matches(['\n', '\r'])).is_break() {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_names_the_file_and_distinguishes_missing_from_broken() {
        let dir = tempfile::tempdir().unwrap();
        let missing = read_text(&dir.path().join("cpu.stat")).unwrap_err();
        assert!(missing.is_missing());
        assert!(missing.to_string().contains("cpu.stat"), "{missing}");
        let directory = read_text(dir.path()).unwrap_err();
        assert!(!directory.is_missing());
    }

    #[test]
    fn a_file_without_end_is_not_swallowed_whole() {
        let endless = Path::new("/dev/zero");
        assert!(matches!(read_bytes(endless), Err(ReadError::TooLarge { .. })));
        let lines = read_lines(endless, |_| ControlFlow::Continue(()));
        assert!(matches!(lines, Err(ReadError::TooLarge { .. })));
    }

    #[test]
    fn lines_are_read_only_as_far_as_they_are_wanted() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("list");
        std::fs::write(&path, b"a\r\nb\xff\nc").unwrap();
        let mut lines = Vec::new();
        read_lines(&path, |line| {
            lines.push(line.to_owned());
            ControlFlow::Continue(())
        })
        .unwrap();
        assert_eq!(lines, ["a", "b\u{fffd}", "c"]);
        let mut first = None;
        read_lines(&path, |line| {
            first = Some(line.to_owned());
            ControlFlow::Break(())
        })
        .unwrap();
        assert_eq!(first.as_deref(), Some("a"));
    }
}
