//! The data of `qm` on disk: the VM's configuration file under /etc/pve, its lock, and whether the VM runs.
//!
//! Source: `pve-common: src/PVE/File.pm: file_set_contents`, `Tools.pm: lock_file_full`; `pve-guest-common:
//! src/PVE/AbstractConfig.pm`; `qemu-server: src/PVE/QemuServer/Helpers.pm: instance_running_locally`.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread;

use super::failure::{Done, EARLY, Failure, INTERRUPTED};
use super::session::Session;
use crate::vmconf::VmConfig;

/// The path of a VM's configuration file, relative to /etc/pve.
fn config_path(node: &str, vmid: u32) -> String {
    format!("nodes/{node}/qemu-server/{vmid}.conf")
}

/// The text of `strerror`.
pub(crate) fn system_text(error: &io::Error) -> String {
    match error.raw_os_error() {
        Some(code) => nix::errno::Errno::from_raw(code).desc().to_owned(),
        None => error.to_string(),
    }
}

/// The VMs whose configuration is on this node, in ascending order.
pub(crate) fn local_vms(session: &Session) -> Vec<u32> {
    let directory = session.path(format!("etc/pve/nodes/{}/qemu-server", session.node()));
    let names =
        fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.file_name());
    let vmid = |name: std::ffi::OsString| name.to_str()?.strip_suffix(".conf")?.parse().ok();
    let mut vms: Vec<u32> = names.filter_map(vmid).collect();
    vms.sort_unstable();
    vms
}

/// The configuration, and the digest of its file.
pub(crate) fn load(session: &Session, vmid: u32) -> Done<(VmConfig, String)> {
    let path = config_path(session.node(), vmid);
    let bytes = fs::read(session.path("etc/pve").join(&path)).map_err(|_| Failure::Died {
        message: format!("Configuration file '{path}' does not exist"),
        code: EARLY,
    })?;
    let (config, warnings) = VmConfig::parse(vmid, &String::from_utf8_lossy(&bytes));
    for warning in warnings {
        session.warn(&format!("{warning}\n"));
    }
    Ok((config, digest(bytes)))
}

/// The SHA-1 of the file's bytes, with which `--digest` is compared (QemuServer.pm: parse_vm_config).
pub(crate) fn digest(bytes: impl AsRef<[u8]>) -> String {
    sha1_smol::Sha1::from(bytes).digest().to_string()
}

/// Replaces the configuration: writes `<file>.tmp.<PID>` beside it and renames it, as Proxmox VE does for all files in
/// /etc/pve.
pub(crate) fn write(session: &Session, vmid: u32, config: &VmConfig) -> Done<()> {
    let (path, mut config) = (config_path(session.node(), vmid), config.clone());
    super::identity::register(session, &path, &mut config.active);
    replace(session, &path, &config.to_string())
}

/// Replaces the file at `path`, relative to /etc/pve, in the same way.
pub(crate) fn replace(session: &Session, path: &str, text: &str) -> Done<()> {
    let temporary = format!("{path}.tmp.{}", std::process::id());
    let real = |path: &str| session.path("etc/pve").join(path);
    let failed = |what: String, error: io::Error| Failure::Died {
        message: format!("{what} - {}", system_text(&error)),
        code: EARLY,
    };
    let write = || {
        refuse_without_quorum(&real(&temporary))?;
        let mut file =
            OpenOptions::new().write(true).create_new(true).mode(0o640).open(real(&temporary))?;
        file.write_all(text.as_bytes())
    };
    write()
        .map_err(|error| failed(format!("unable to open file '/etc/pve/{temporary}'"), error))?;
    fs::rename(real(&temporary), real(path)).map_err(|error| {
        let _ = fs::remove_file(real(&temporary));
        failed(format!("unable to rename '/etc/pve/{temporary}'"), error)
    })
}

fn refuse_without_quorum(path: &Path) -> io::Result<()> {
    let mode = fs::metadata(path.parent().unwrap_or(path))?.permissions().mode();
    if mode & 0o222 == 0 { Err(io::Error::from_raw_os_error(nix::libc::EACCES)) } else { Ok(()) }
}

/// Whether /etc/pve is writable.
///
/// Without quorum, pmxcfs shows its directories without write permission and also refuses root (recorded in
/// `60-noquorum-fs.txt`). A normal file system would accept writes of root, so this function checks the permissions.
pub(crate) fn is_quorate(session: &Session) -> bool {
    let directory = session.path(format!("etc/pve/nodes/{}/qemu-server", session.node()));
    refuse_without_quorum(&directory.join("any")).is_ok()
}

/// The exclusive lock of a VM, which is released when this value is dropped.
#[derive(Debug)]
pub(crate) struct VmLock(#[expect(dead_code, reason = "held for its lock, never read")] File);

/// Locks `/var/lock/qemu-server/lock-<VMID>.conf`. Waits as long as Proxmox VE.
pub(crate) fn lock(session: &Session, vmid: u32) -> Done<VmLock> {
    lock_file(session, &format!("var/lock/qemu-server/lock-{vmid}.conf"))
}

/// Locks the file `name`. Waits as long as Proxmox VE.
pub(crate) fn lock_file(session: &Session, name: &str) -> Done<VmLock> {
    let path = session.path(name);
    // The node has created the directory. If it were created here, it could appear again after a test has removed its
    // node.
    let open = || OpenOptions::new().create(true).append(true).open(&path);
    let cannot = |why: String| Failure::Died {
        message: format!("can't lock file '/{name}' - {why}"),
        code: INTERRUPTED,
    };
    let file =
        open().map_err(|error| cannot(format!("can't open file - {}", system_text(&error))))?;
    match file.try_lock() {
        Ok(()) => return Ok(VmLock(file)),
        Err(TryLockError::WouldBlock) => session.warn("trying to acquire lock...\n"),
        Err(TryLockError::Error(error)) => return Err(cannot(system_text(&error))),
    }
    // Proxmox VE sleeps in `flock`, so it gets the lock before a process that polls.
    let (sender, locked) = mpsc::channel();
    thread::spawn(move || sender.send(file.lock().map(|()| file)).ok());
    let locked = locked.recv_timeout(session.delays().scaled(session.delays().flock_s));
    let locked = locked.map_err(|_| cannot("got timeout".to_owned()))?;
    let file = locked.map_err(|error| cannot(system_text(&error)))?;
    session.warn(" OK\n");
    Ok(VmLock(file))
}

/// The process ID of the VM's QEMU, if the VM runs on this node.
///
/// The pid file counts only if `/proc/PID/cmdline` contains a `-pidfile` of that VM and the process is not a zombie.
pub(crate) fn running_pid(session: &Session, vmid: u32) -> Option<u32> {
    let pid: u32 = session.read(format!("run/qemu-server/{vmid}.pid"))?.trim().parse().ok()?;
    let cmdline =
        crate::faults::read_plain(session.path(format!("proc/{pid}/cmdline"))).ok()?.into_bytes();
    let words: Vec<&[u8]> = cmdline.split(|byte| *byte == 0).collect();
    let expected = format!("run/qemu-server/{vmid}.pid");
    let ours = words
        .windows(2)
        .any(|pair| pair[0] == b"-pidfile" && pair[1].ends_with(expected.as_bytes()));
    let state = session.read(format!("proc/{pid}/stat"))?;
    let zombie = state.rsplit_once(')').is_some_and(|(_, rest)| rest.trim_start().starts_with('Z'));
    (ours && !zombie).then_some(pid)
}

/// The systemd scope of the VM.
pub(crate) fn scope(session: &Session, vmid: u32) -> PathBuf {
    session.path(format!("sys/fs/cgroup/qemu.slice/{vmid}.scope"))
}
