//! The hints and limits that users set: `/etc/pve/vm-autoscale/users/<vmid>.json`.
//!
//! Only the agent of the guest's node writes the file. The file is separate from the shared data of the guest, because
//! those exist only after the first change of the guest and cannot be created while the guest is locked.

use std::collections::BTreeMap;

use vm_autoscale_model::{Actor, DecodeError, Format, NodeName, Stored, UserSettings, VmId};
use vm_autoscale_options::VmConfig;

use super::authorization::{Denied, read_config_text};
use super::files::{FilesError, SharedFiles, USERS};

fn path(vm: VmId) -> String {
    format!("{USERS}/{vm}.json")
}

pub(super) fn read(files: &impl SharedFiles, vm: VmId) -> Result<UserSettings, FilesError> {
    let path = path(vm);
    let Some(text) = files.read(&path)? else {
        return Ok(UserSettings::default());
    };
    UserSettings::decode(text).map_err(|e| {
        FilesError::Failed(match e {
            DecodeError::Unknown(e) => format!("/etc/pve/{path} cannot be used: {e}"),
            DecodeError::Damaged(e) => format!(
            "the file with the limits and hints of users is damaged: remove /etc/pve/{path} and set them again ({e})"
        ),})
    })
}

/// The settings of the users for each guest that `is_here` selects, or the reason why they are unknown.
pub fn read_user_settings(
    files: &impl SharedFiles,
    is_here: impl Fn(VmId) -> bool,
) -> Result<BTreeMap<VmId, Result<UserSettings, FilesError>>, FilesError> {
    let guests = files.guests(USERS)?.into_iter().filter(|vm| is_here(*vm));
    Ok(guests.map(|vm| (vm, read(files, vm))).collect())
}

/// Changes the settings of the users for `vm`, which is on `node`, and returns them.
///
/// # Errors
/// The guest is not on the node, the files cannot be read or written, or `change` fails. Then nothing was changed.
pub fn change_user_settings<E: From<Denied>>(
    files: &impl SharedFiles,
    node: &NodeName,
    vm: VmId,
    change: impl FnOnce(&mut UserSettings) -> Result<(), E>,
) -> Result<UserSettings, E> {
    let config = VmConfig::parse(&read_config_text(files, node, vm)?);
    let before = read(files, vm).map_err(Denied::from)?;
    let mut settings = if before.identity().can_be(config.identity()) {
        before.clone()
    } else {
        UserSettings::default()
    };
    settings.uuid = config.uuid;
    settings.uid = config.uid;
    change(&mut settings)?;
    if settings.is_empty() {
        remove_user_settings(files, vm).map_err(Denied::from)?;
    } else if settings != before {
        let text = settings.encode().map_err(FilesError::from);
        let written = text.and_then(|text| files.replace(&path(vm), &text));
        written.map_err(Denied::from)?;
    }
    Ok(settings)
}

/// Removes the settings of the users for `vm`, which the user `by` releases. Those of root stay unless root releases the
/// guest: its user could otherwise get rid of them with `release` and `manage`.
pub fn release_user_settings(
    files: &impl SharedFiles,
    node: &NodeName,
    vm: VmId,
    by: &Actor,
) -> Result<(), Denied> {
    if *by == Actor::Root {
        return Ok(remove_user_settings(files, vm)?);
    }
    // A file that cannot be used stays as it is, and keeps the agent from changing the guest after an opt-in.
    if read(files, vm).is_err() {
        return Ok(());
    }
    let keep_roots = |settings: &mut UserSettings| {
        settings.hints.retain(|hint| hint.by == Actor::Root);
        settings.limits.cpu.take_if(|limit| limit.by != Actor::Root);
        settings.limits.memory.take_if(|limit| limit.by != Actor::Root);
        settings.requests.clear();
        Ok(())
    };
    change_user_settings(files, node, vm, keep_roots).map(drop)
}

/// Removes the settings of the users for `vm`, unless their file has an unknown format.
///
/// # Errors
/// As far as is known, the file still exists.
pub(super) fn remove_user_settings(files: &impl SharedFiles, vm: VmId) -> Result<(), FilesError> {
    match files.read(&path(vm))? {
        Some(text) if Format::UserSettings.check(&text).is_ok() => {
            files.remove(&path(vm)).map(|_| ())
        }
        Some(_) | None => Ok(()),
    }
}
