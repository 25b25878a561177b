//! Writes files so that an interrupted write leaves no partial file, and renames damaged files.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::file::{ReadError, read_own};

/// The options of [`write_atomic`].
#[derive(Debug, Clone, Copy)]
pub struct WriteOptions {
    /// The file's permissions. They apply before the first byte is written. `None` leaves them to the file system.
    pub mode: Option<u32>,
    /// Whether the file must survive a power failure, and not only the end of the process.
    pub to_disk: bool,
    /// Whether the new file may replace an existing one.
    pub replace: bool,
}

/// Writes `bytes` to `path` atomically, through a temporary file in the same directory.
///
/// # Errors
/// When the write failed. `path` is then unchanged, and the temporary file is removed if possible.
pub fn write_atomic(path: &Path, bytes: &[u8], how: WriteOptions) -> io::Result<()> {
    write_atomic_via(&path.with_added_extension("new"), path, bytes, how)
}

/// As [`write_atomic`], through the file `temporary`, which no other writer may use.
///
/// # Errors
/// As [`write_atomic`].
pub fn write_atomic_via(
    temporary: &Path,
    path: &Path,
    bytes: &[u8],
    how: WriteOptions,
) -> io::Result<()> {
    let written = write_new(temporary, bytes, how).and_then(|()| match how.replace {
        true => fs::rename(temporary, path),
        // Unlike a rename, a hard link never replaces a file that was created in the meantime.
        false => fs::hard_link(temporary, path),
    });
    if written.is_err() || !how.replace {
        // The error of the write is reported, not an error of the removal.
        let _ = fs::remove_file(temporary);
    }
    written
}

fn write_new(path: &Path, bytes: &[u8], how: WriteOptions) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true);
    if let Some(mode) = how.mode {
        options.mode(mode);
    }
    let mut file = match options.open(path) {
        // An interrupted process has left the file, possibly with other permissions.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            fs::remove_file(path)?;
            options.open(path)?
        }
        result => result?,
    };
    if let Some(mode) = how.mode {
        file.set_permissions(fs::Permissions::from_mode(mode))?;
    }
    file.write_all(bytes)?;
    if how.to_disk {
        file.sync_data()?;
    }
    Ok(())
}

/// Replaces the file at `path` with `bytes`, mode 0640. Creates missing parent directories.
pub fn replace_file(path: &Path, bytes: &[u8]) -> io::Result<()> {
    if let Some(directory) = path.parent() {
        fs::create_dir_all(directory)?;
    }
    let how = WriteOptions {
        mode: Some(0o640),
        to_disk: true,
        replace: true,
    };
    write_atomic(path, bytes, how)
}

/// Replaces the file at `path` with `value` as JSON.
pub fn save<T: Serialize>(path: &Path, value: &T) -> io::Result<()> {
    replace_file(path, &serde_json::to_vec(value).map_err(io::Error::other)?)
}

/// The result of [`load`].
#[derive(Debug, PartialEq)]
pub enum LoadResult<T> {
    /// The file has a value, and `accept` returned true for it.
    Value(T),
    /// There is no file.
    Missing,
    /// The file cannot be used. It was renamed to this path, for this reason.
    SetAside(PathBuf, String),
}

/// The way in which [`load`] treats a damaged or rejected file.
#[derive(Debug, Clone, Copy)]
pub enum OnDamage {
    /// Renames the file to `<name>.damaged`, so that the next write does not replace it.
    SetAside,
    /// Returns an error and leaves the file to the process that owns it.
    Fail,
}

impl OnDamage {
    /// The treatment in a process that `writes` its files, or that only reads them.
    pub fn for_writer(writes: bool) -> Self {
        if writes { Self::SetAside } else { Self::Fail }
    }
}

/// Reads JSON from `path`.
pub fn load<T: DeserializeOwned>(
    path: &Path,
    on_damage: OnDamage,
    accept: impl Fn(&T) -> bool,
) -> io::Result<LoadResult<T>> {
    let why = match read_own(path) {
        Ok(bytes) => match serde_json::from_slice(&bytes) {
            Ok(value) if accept(&value) => return Ok(LoadResult::Value(value)),
            Ok(_) => "the file was written by another version".to_owned(),
            Err(e) => e.to_string(),
        },
        Err(ReadError::Io { error, .. }) if error.kind() == io::ErrorKind::NotFound => {
            return Ok(LoadResult::Missing);
        }
        Err(ReadError::Io { error, .. }) => return Err(error),
        Err(too_large) => too_large.to_string(),
    };
    match on_damage {
        OnDamage::SetAside => Ok(LoadResult::SetAside(set_aside(path)?, why)),
        OnDamage::Fail => Err(io::Error::new(io::ErrorKind::InvalidData, why)),
    }
}

/// Renames a damaged file to `<name>.damaged`, so that the administrator can examine it. Returns the new path.
pub fn set_aside(path: &Path) -> io::Result<PathBuf> {
    let aside = path.with_added_extension("damaged");
    fs::rename(path, &aside)?;
    Ok(aside)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_temporary_file_of_a_killed_process_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let (path, temporary) = (dir.path().join("a.json"), dir.path().join("a.json.new"));
        fs::write(&temporary, "torn").unwrap();
        replace_file(&path, b"whole").unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"whole");
        assert!(!temporary.exists());
    }

    #[test]
    fn a_damaged_file_is_set_aside_and_named() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("memory.json");
        let load = || load::<u32>(&path, OnDamage::SetAside, |_| true).unwrap();
        assert_eq!(load(), LoadResult::Missing);
        save(&path, &7).unwrap();
        assert_eq!(load(), LoadResult::Value(7));
        fs::write(&path, "{\"cut of").unwrap();
        let LoadResult::SetAside(aside, why) = load() else {
            panic!()
        };
        assert!(why.contains("line 1"), "{why}");
        assert_eq!(fs::read_to_string(aside).unwrap(), "{\"cut of");
        assert!(!path.exists());
    }
}
