//! Writes files so that an interrupted write leaves no partial file, and renames damaged files.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use super::file::{ReadError, read_own};
use vm_autoscale_model::{DecodeError, Format, Stored, UnknownFormat};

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
pub fn write_atomic_via(
    temporary: &Path,
    path: &Path,
    bytes: &[u8],
    how: WriteOptions,
) -> io::Result<()> {
    let written = write_new(temporary, bytes, how).and_then(|()| {
        if how.replace {
            fs::rename(temporary, path)
        } else {
            // Unlike a rename, a hard link never replaces a file that was created in the meantime.
            fs::hard_link(temporary, path)
        }
    });
    if written.is_err() || !how.replace {
        // The error of the write is reported, not an error of the removal.
        let _ = fs::remove_file(temporary);
    }
    written?;
    // The new name is an entry of the directory. The file is in place, so a failure here is no failed write.
    if how.to_disk
        && let Some(directory) = path.parent()
    {
        let _ = fs::File::open(directory).and_then(|directory| directory.sync_all());
    }
    Ok(())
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
    let how = WriteOptions { mode: Some(0o640), to_disk: true, replace: true };
    write_atomic(path, bytes, how)
}

/// Replaces the file at `path` with `value` as JSON. A file of an unknown format stays, which is an error.
pub fn save<T: Stored>(path: &Path, value: &T) -> io::Result<()> {
    check_format(path, T::FORMAT).map_err(io::Error::other)?;
    replace_file(path, value.encode()?.as_bytes())
}

/// Removes the file at `path`. A file of an unknown format stays, which is an error.
pub fn remove_stored(path: &Path, format: Format) -> io::Result<()> {
    check_format(path, format).map_err(io::Error::other)?;
    // A read-only file system refuses the removal even of a file that does not exist.
    fs::symlink_metadata(path)?;
    fs::remove_file(path)
}

/// Checks the version of the file at `path`, which has one object on each line. A missing or unreadable file passes.
pub fn check_format(path: &Path, format: Format) -> Result<(), UnknownFormat> {
    // Opening a pipe would wait for a writer.
    let Some(Ok(bytes)) = path.is_file().then(|| read_own(path)) else {
        return Ok(());
    };
    let mut lines = bytes.split(|&byte| byte == b'\n');
    // An editor can have spread one object over several lines.
    format.check(&bytes)?;
    lines.try_for_each(|line| format.check(line))
}

#[derive(Debug, PartialEq)]
pub enum LoadResult<T> {
    Value(T),
    /// There is no file.
    Missing,
    /// The file cannot be used. It was renamed to this path, for this reason.
    SetAside(PathBuf, String),
}

/// The way in which [`load`] treats a damaged file.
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

/// Reads JSON from `path`. A file of an unknown format is an error, and is never renamed.
pub fn load<T: Stored>(path: &Path, on_damage: OnDamage) -> io::Result<LoadResult<T>> {
    let why = match read_own(path) {
        Ok(bytes) => match T::decode(bytes) {
            Ok(value) => return Ok(LoadResult::Value(value)),
            Err(DecodeError::Unknown(unknown)) => return Err(io::Error::other(unknown)),
            Err(DecodeError::Damaged(e)) => e.to_string(),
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
    use vm_autoscale_model::UserSettings;

    #[test]
    fn a_file_of_an_unknown_format_is_not_renamed_replaced_or_removed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("101.json");
        let text = "{\n\"format\": 2\n}";
        fs::write(&path, text).unwrap();
        for error in [
            load::<UserSettings>(&path, OnDamage::SetAside).unwrap_err(),
            save(&path, &UserSettings::default()).unwrap_err(),
            remove_stored(&path, Format::UserSettings).unwrap_err(),
        ] {
            assert!(error.to_string().contains("it has format 2"), "{error}");
        }
        assert_eq!(fs::read_to_string(&path).unwrap(), text);
    }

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
        let load = || load::<UserSettings>(&path, OnDamage::SetAside).unwrap();
        assert_eq!(load(), LoadResult::Missing);
        save(&path, &UserSettings::default()).unwrap();
        assert_eq!(load(), LoadResult::Value(UserSettings::default()));
        fs::write(&path, "{\"cut of").unwrap();
        let LoadResult::SetAside(aside, why) = load() else { panic!() };
        assert!(why.contains("line 1"), "{why}");
        assert_eq!(fs::read_to_string(aside).unwrap(), "{\"cut of");
        assert!(!path.exists());
    }
}
