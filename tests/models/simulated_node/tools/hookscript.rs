//! The `hookscript` of a VM. It finds the commands of the simulated node first in its `PATH`.
//!
//! Source: `pve-guest-common: src/PVE/GuestHelpers.pm: exec_hookscript, check_hookscript`.

use std::env;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Stdio};

use super::failure::{Done, Failure};
use super::session::Session;
use crate::vmconf::VmConfig;

/// Runs the phase `pre-start`, whose failure refuses the start. A migration names its source in `migrated_from`.
pub(super) fn before_start(
    session: &Session,
    (vmid, config): (u32, &VmConfig),
    migrated_from: Option<&str>,
) -> Done<()> {
    run(session, (vmid, config), "pre-start", migrated_from).map_err(Failure::died)
}

/// Runs another phase, whose failure is only a warning.
pub(super) fn notify(session: &Session, vm: (u32, &VmConfig), phase: &str) {
    if let Err(message) = run(session, vm, phase, None) {
        session.warn(&format!("{message}\n"));
    }
}

fn run(
    session: &Session,
    (vmid, config): (u32, &VmConfig),
    phase: &str,
    migrated_from: Option<&str>,
) -> Result<(), String> {
    let Some(volume) = config.get("hookscript") else {
        return Ok(());
    };
    let failed = |why: String| format!("hookscript error for {vmid} on {phase}: {why}\n");
    let path = find(session, volume).map_err(failed)?;
    let own = ["usr/sbin", "usr/bin"].map(|dir| session.path(dir));
    let places = own.into_iter().chain(["/usr/bin".into(), "/bin".into()]);
    let ended = Command::new(session.path(&path))
        .args([&vmid.to_string(), phase])
        .env("PATH", env::join_paths(places).unwrap_or_default())
        .env("PVE_SIM_ROOT", session.path(""))
        .envs(migrated_from.map(|node| ("PVE_MIGRATED_FROM", node)))
        .stdin(Stdio::null())
        // Both streams go to the log of the task.
        .stderr(std::io::stdout())
        .status();
    let why = match ended.map(|status| (status.code(), status.signal())) {
        Ok((Some(0), _)) => return Ok(()),
        Ok((Some(code), _)) => format!("exit code {code}"),
        Ok((None, signal)) => format!("got signal {}", signal.unwrap_or_default()),
        Err(error) => error.to_string(),
    };
    Err(failed(format!("command '/{path} {vmid} {phase}' failed: {why}")))
}

/// The path of the script in the root directory. Storages other than `local` are mounted under /mnt/pve.
fn find(session: &Session, volume: &str) -> Result<String, String> {
    let path = match volume.split_once(":snippets/") {
        Some(("local", name)) => format!("var/lib/vz/snippets/{name}"),
        Some((storage, name)) => format!("mnt/pve/{storage}/snippets/{name}"),
        None => return Err(format!("'{volume}' is not in the snippets directory")),
    };
    match session.path(&path).metadata() {
        Ok(file) if file.is_file() && file.permissions().mode() & 0o111 != 0 => Ok(path),
        Ok(file) if file.is_file() => Err(format!("script '{volume}' is not executable")),
        _ => Err(format!("script '{volume}' does not exist")),
    }
}
