//! The remedy if a command fails because its user is not root.

use nix::errno::Errno;
use nix::unistd::{AccessFlags, access, geteuid};

use vm_autoscale_history::{FILE, LEDGER_FILE};
use vm_autoscale_host::paths::Layout;

/// The remedy if the user may not read the files of the agent. The kernel is asked, because the errors of SQLite and of
/// other programs do not tell their cause.
pub(super) fn remedy(layout: &Layout) -> Option<String> {
    if geteuid().is_root() {
        return None;
    }
    let data = layout.data_dir();
    let files =
        [layout.state_file(), layout.config_file(), data.join(FILE), data.join(LEDGER_FILE)];
    let denied =
        files.iter().find(|file| access(*file, AccessFlags::R_OK) == Err(Errno::EACCES))?;
    Some(format!("you may not read {}: run this command as root", denied.display()))
}
