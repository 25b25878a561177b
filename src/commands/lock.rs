//! Permits only one agent per node, because two would revert each other's changes.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::PathBuf;

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

use vm_autoscale_host::paths::Layout;

/// The lock of the node. While this value exists, this process is the only writer.
#[derive(Debug)]
pub(crate) struct NodeLock {
    _held: Flock<File>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum LockError {
    #[error("another vm-autoscale runs on this node ({0}); two would work against each other")]
    AnotherInstance(String),
    #[error("cannot lock {}: {error}", path.display())]
    Io { path: PathBuf, error: io::Error },
}

impl NodeLock {
    /// Takes the lock. The kernel releases it when this process ends, also after a crash.
    pub(crate) fn take(layout: &Layout) -> Result<Self, LockError> {
        lock(layout).map(|_held| Self { _held })
    }
}

fn lock(layout: &Layout) -> Result<Flock<File>, LockError> {
    let directory = layout.run_dir();
    let path = directory.join("lock");
    let fail = |error| LockError::Io { path: path.clone(), error };
    // A user who can open the file could hold the lock and prevent the start of the agent.
    let created = DirBuilder::new().recursive(true).mode(0o700).create(&directory);
    created.map_err(fail)?;
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&path)
        .and_then(|file| {
            file.set_permissions(Permissions::from_mode(0o600))?;
            Ok(file)
        });
    match Flock::lock(file.map_err(fail)?, FlockArg::LockExclusiveNonblock) {
        Ok(mut lock) => {
            // Only the holder of the lock sets the mode: a running agent has opened the directory for the web service.
            fs::set_permissions(&directory, Permissions::from_mode(0o700)).map_err(fail)?;
            // The process ID is information for people. Only the lock has an effect.
            let written = lock.set_len(0).and_then(|()| lock.rewind());
            written.and_then(|()| writeln!(lock, "{}", std::process::id())).map_err(fail)?;
            Ok(lock)
        }
        Err((mut held, Errno::EWOULDBLOCK)) => {
            let mut pid = String::new();
            let number = Read::by_ref(&mut held).take(20).read_to_string(&mut pid);
            let known = number.is_ok() && !pid.trim().is_empty();
            let holder = if known {
                format!("process {}", pid.trim())
            } else {
                "unknown process".to_owned()
            };
            Err(LockError::AnotherInstance(holder))
        }
        Err((_, errno)) => Err(fail(errno.into())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lock_is_exclusive_and_private_even_if_an_earlier_version_left_it_readable() {
        let root = tempfile::tempdir().unwrap();
        let layout = Layout::new(root.path());
        fs::create_dir_all(layout.run_dir()).unwrap();
        let path = layout.run_dir().join("lock");
        fs::write(&path, "").unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
        let _lock = lock(&layout).unwrap();
        let mode = |path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(layout.run_dir()), mode(path)), (0o700, 0o600));
        fs::set_permissions(layout.run_dir(), Permissions::from_mode(0o710)).unwrap();
        let refused = lock(&layout).unwrap_err().to_string();
        assert_eq!(mode(layout.run_dir()), 0o710);
        assert!(refused.contains(&std::process::id().to_string()), "{refused}");
    }
}
