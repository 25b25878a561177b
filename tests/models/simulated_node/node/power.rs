//! The power of the node: a lock that the process of the node holds until it ends for any reason.
//!
//! A command ends with its node, as on a machine that loses power. Otherwise a `qm` with the fault `hang` would outlive
//! its test and keep all inherited descriptors open.

use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context, Result};

use super::layout::Layout;
use super::scenario::STATE_DIR;

/// The locked file in [`STATE_DIR`].
const FILE: &str = "power";
/// The exit code of a command whose node has ended. No process reads it.
const POWER_LOST: i32 = 71;

/// Switches the node on. The node is off when the returned file is closed.
pub(crate) fn on(layout: &Layout) -> Result<File> {
    let path = layout.state(FILE);
    let file = File::create(&path).with_context(|| format!("{}", path.display()))?;
    file.lock().with_context(|| format!("locking {}", path.display()))?;
    Ok(file)
}

/// Ends this process when the node under `root` ends. If no node runs, the command runs alone.
pub(crate) fn end_with_node(root: &Path) -> Result<()> {
    let path = root.join(STATE_DIR).join(FILE);
    let file = match File::open(&path) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error).with_context(|| format!("{}", path.display())),
    };
    match file.try_lock_shared() {
        Ok(()) => return Ok(()),
        Err(TryLockError::WouldBlock) => {}
        Err(TryLockError::Error(error)) => {
            return Err(error).with_context(|| format!("locking {}", path.display()));
        }
    }
    std::thread::spawn(move || {
        // The lock becomes free when the process of the node has ended. After an error, waiting would have no effect.
        file.lock_shared().ok();
        std::process::exit(POWER_LOST);
    });
    Ok(())
}
