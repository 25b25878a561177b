//! The starts of VMs by the services of Proxmox VE. They run the code of `qm` in their own process.

use std::path::PathBuf;

use super::failure::{Done, Failure};
use super::session::Session;
use super::{hookscript, power, store};
use crate::vmconf::VmConfig;

/// Starts a VM, as `pve-guests` and `pve-ha-lrm` do.
pub(crate) fn start(root: PathBuf, vmid: u32) -> Result<(), String> {
    task(root, |session| {
        power::check(session, "start", vmid)?;
        power::change(session, "start", vmid, false)
    })
}

/// Starts the QEMU through which `vzdump` reads the disks of a stopped VM.
pub(crate) fn prelaunch(root: PathBuf, vmid: u32) -> Result<(), String> {
    task(root, |session| power::change(session, "prelaunch", vmid, true))
}

/// The part of a migration from the node `source` that precedes the start of QEMU on this node.
pub(crate) fn admit(root: PathBuf, vmid: u32, source: &str) -> Result<(), String> {
    task(root, |session| {
        let _lock = store::lock(session, vmid)?;
        let path = format!("nodes/{source}/qemu-server/{vmid}.conf");
        let text = session.read(format!("etc/pve/{path}"));
        let missing = || Failure::died(format!("Configuration file '{path}' does not exist"));
        let (config, _) = VmConfig::parse(vmid, &text.ok_or_else(missing)?);
        hookscript::before_start(session, (vmid, &config), Some(source))
    })
}

fn task(root: PathBuf, work: impl FnOnce(&Session) -> Done<()>) -> Result<(), String> {
    let session = Session::new(root, "service", &[]).map_err(|error| format!("{error:#}"))?;
    let ended = session.worker(|| work(&session));
    ended.map_err(|failure| failure.text())?
}
