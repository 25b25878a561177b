//! Snapshots with RAM, hibernation, and the storage `local` that has their volumes. No command loads a saved state.
//!
//! Source: `qemu-server: src/PVE/QemuConfig.pm: __snapshot_save_vmstate, __snapshot_create_vol_snapshots_hook`, `QemuServer/RunState.pm:
//! vm_suspend`; `pve-guest-common: src/PVE/AbstractConfig.pm: snapshot_create`; `pve-storage: src/PVE/Storage.pm: volume_resize`.

use std::fs::{self, File};
use std::path::PathBuf;

use serde_json::json;

use super::failure::{Done, Failure};
use super::monitor::Monitor;
use super::session::Session;
use super::update::check_config_lock;
use super::{power, store};
use crate::faults::Point;
use crate::vmconf::{Keys, VmConfig};

/// The timeout of the commands for a save, in seconds.
const SAVE_TIMEOUT: f64 = 600.0;

/// Takes the snapshot `name`, whose options are `saved`. The caller holds the `lock` under which it has read `config`.
pub(super) fn snapshot(
    session: &Session,
    (vmid, lock): (u32, store::VmLock),
    mut config: VmConfig,
    (name, mut saved): (String, Keys),
) -> Done<()> {
    let volume = allocate(session, vmid, &config, &name)?;
    saved.insert("vmstate".to_owned(), volume.clone());
    let mut unfinished = saved.clone();
    unfinished.insert("snapstate".to_owned(), "prepare".to_owned());
    config.snapshots.insert(name.clone(), unfinished);
    config.active.insert("lock".to_owned(), "snapshot".to_owned());
    store::write(session, vmid, &config)?;
    drop(lock);

    let result = save(session, vmid, &volume);
    end(session, vmid);
    // Before qemu-server 9.2.20, this wait has no limit.
    while ask(session, vmid, "query-savevm")?.get("bytes").is_some() {
        session.sleep(1.0);
    }
    let _lock = store::lock(session, vmid)?;
    let (mut config, _) = store::load(session, vmid)?;
    config.active.remove("lock");
    if result.is_ok() {
        config.snapshots.insert(name.clone(), saved);
        config.active.insert("parent".to_owned(), name);
    } else {
        config.snapshots.remove(&name);
        free(session, &volume);
    }
    store::write(session, vmid, &config)?;
    result
}

/// `qm suspend --todisk`. A failure leaves the lock.
pub(super) fn hibernate(session: &Session, vmid: u32) -> Done<()> {
    let lock = store::lock(session, vmid)?;
    let (mut config, _) = store::load(session, vmid)?;
    check_config_lock(&config)?;
    let volume = allocate(session, vmid, &config, "suspend-2026-01-01")?;
    config.active.insert("vmstate".to_owned(), volume.clone());
    config.active.insert("lock".to_owned(), "suspending".to_owned());
    store::write(session, vmid, &config)?;
    drop(lock);

    let result = save(session, vmid, &volume);
    let _lock = store::lock(session, vmid)?;
    let (mut config, _) = store::load(session, vmid)?;
    if result.is_ok() {
        power::end_qemu(session, vmid)?;
        config.active.insert("lock".to_owned(), "suspended".to_owned());
    } else {
        end(session, vmid);
        free(session, &volume);
        config.active.remove("vmstate");
    }
    store::write(session, vmid, &config)?;
    result
}

/// `perl -e PROGRAM -- VOLUME BYTES`, for the one program that enlarges a volume and prints its size.
pub(super) fn perl(session: &Session, args: &[String]) -> Done<u8> {
    let unknown = || Failure::died("pve-sim: perl knows only the program that enlarges a volume");
    let [_, program, _, volume, bytes] = args else {
        return Err(unknown());
    };
    let bytes = bytes.parse().ok().filter(|_| program.contains("volume_resize"));
    let bytes: u64 = bytes.ok_or_else(unknown)?;
    let enlarge = || {
        let file = File::options().write(true).open(path(session, volume))?;
        file.set_len(bytes.max(file.metadata()?.len()))?;
        file.metadata().map(|it| it.len())
    };
    let size = enlarge().map_err(|error| Failure::died(store::system_text(&error)))?;
    session.print(&format!("Image resized.\n{size}"));
    Ok(0)
}

/// Removes a volume, if it exists.
pub(super) fn free(session: &Session, volume: &str) {
    fs::remove_file(path(session, volume)).ok();
}

fn path(session: &Session, volume: &str) -> PathBuf {
    session.path("var/lib/vz/images").join(volume.trim_start_matches("local:"))
}

fn allocate(session: &Session, vmid: u32, config: &VmConfig, name: &str) -> Done<String> {
    let volume = format!("local:{vmid}/vm-{vmid}-state-{name}.raw");
    let mib = 2 * config.number("memory").unwrap_or(512) + 500;
    fs::create_dir_all(session.path(format!("var/lib/vz/images/{vmid}")))
        .and_then(|()| File::create_new(path(session, &volume))?.set_len(mib << 20))
        .map_err(|error| Failure::died(store::system_text(&error)))?;
    Ok(volume)
}

fn save(session: &Session, vmid: u32, volume: &str) -> Done<()> {
    session.reach(Point::Allocated)?;
    let monitor = Monitor::new(session, vmid);
    // Helpers.pm: set_migration_caps. It ignores a failure of the first command.
    monitor.command("query-proxmox-support", json!({})).ok();
    monitor.command("query-migrate-capabilities", json!({}))?;
    monitor.command("migrate-set-capabilities", json!({"capabilities": []}))?;
    let statefile = json!({"statefile": path(session, volume)});
    monitor.command_within(SAVE_TIMEOUT, "savevm-start", statefile)?;
    loop {
        let answer = ask(session, vmid, "query-savevm")?;
        match answer["status"].as_str() {
            None => return Err(Failure::died("savevm not active")),
            Some("active") => session.sleep(1.0),
            Some("completed") => return Ok(()),
            Some(_) => {
                let why = answer["error"].as_str().unwrap_or("unknown error");
                return Err(Failure::died(format!("unable to save VM state and RAM - {why}")));
            }
        }
    }
}

fn end(session: &Session, vmid: u32) {
    if let Err(failure) = ask(session, vmid, "savevm-end") {
        session.warn(&failure.text());
    }
}

fn ask(session: &Session, vmid: u32, command: &str) -> Done<serde_json::Value> {
    Monitor::new(session, vmid).command_within(SAVE_TIMEOUT, command, json!({}))
}
