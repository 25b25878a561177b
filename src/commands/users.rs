//! The hints and limits that users set for the guests of this node. They are stored in /etc/pve, so that they survive a
//! restart and follow a guest to another node.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use vm_autoscale_api::{ApiProblem, ProblemCode};
use vm_autoscale_cluster::{Denied, FilesError, Mounted, change_user_settings, read_user_settings};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{Moment, NodeName, OutcomeCause, UserSettings, VmId, lock};
use vm_autoscale_observe::Readings;
use vm_autoscale_record::HourlyWarnings;

/// The settings of the users, as last read or written.
#[derive(Debug, Clone)]
pub(crate) struct Users {
    files: Mounted,
    node: NodeName,
    known: Arc<Mutex<SettingsByGuest>>,
    warnings: Arc<Mutex<HourlyWarnings>>,
}

/// The settings for each guest, or the reason why they are unknown.
type SettingsByGuest = BTreeMap<VmId, Result<UserSettings, FilesError>>;

impl Users {
    pub(crate) fn new(layout: &Layout, node: &NodeName) -> Self {
        Self {
            files: Mounted::new(layout.clone()),
            node: node.clone(),
            known: Arc::default(),
            warnings: Arc::default(),
        }
    }

    /// Reads the settings for the guests that `is_here` selects. After an error, the previous ones stay valid. Blocks;
    /// the caller must hold the lock of the shared data.
    pub(crate) fn refresh(&self, is_here: impl Fn(VmId) -> bool) {
        match read_user_settings(&self.files, is_here) {
            Ok(read) => *lock(&self.known) = read,
            // These are reported as problems of the cluster, and no guest changes meanwhile.
            Err(FilesError::NoQuorum | FilesError::NotMounted(_)) => {}
            Err(why) => lock(&self.warnings).warn(&format!(
                "the hints and limits of users cannot be read: {why}; only those that the agent has read before apply"
            )),
        }
    }

    /// Adds the valid settings to `readings`, without those for an earlier guest with the same number. A guest with
    /// unknown limits is not changed.
    pub(crate) fn fill_in(&self, readings: &mut Readings) {
        for (id, settings) in lock(&self.known).iter() {
            let Some(vm) = readings.vms.get_mut(id) else {
                continue;
            };
            let settings = match settings {
                Ok(settings) => settings,
                Err(why) => {
                    vm.unreadable.get_or_insert_with(|| why.to_string());
                    continue;
                }
            };
            if !settings.identity().can_be(vm.identity()) {
                continue;
            }
            let valid = settings.valid_at(readings.at);
            readings.added.hints.extend(valid.hints);
            if !valid.limits.is_empty() {
                readings.added.limits.insert(*id, valid.limits);
            }
        }
    }

    /// The settings for `vm` that are valid at `now`.
    pub(super) fn settings_of(&self, vm: VmId, now: Moment) -> UserSettings {
        let known = lock(&self.known);
        match known.get(&vm) {
            Some(Ok(settings)) => settings.valid_at(now),
            _ => UserSettings::default(),
        }
    }

    /// Applies `change` to the settings for `vm`, after removing those that have expired. Blocks.
    ///
    /// # Errors
    /// `change` fails, or the settings cannot be stored. Then nothing was changed.
    pub(super) fn change(
        &self,
        vm: VmId,
        now: Moment,
        change: impl FnOnce(&mut UserSettings) -> Result<(), ApiProblem>,
    ) -> Result<(), ApiProblem> {
        let _lock = self.files.lock_shared_data();
        let changed = change_user_settings(&self.files, &self.node, vm, |settings| {
            *settings = settings.valid_at(now);
            change(settings).map_err(NotChanged)
        });
        let changed = changed.map_err(|NotChanged(problem)| problem)?;
        lock(&self.known).insert(vm, Ok(changed));
        Ok(())
    }
}

struct NotChanged(ApiProblem);

impl From<Denied> for NotChanged {
    fn from(denied: Denied) -> Self {
        let code = match denied {
            Denied::Files(FilesError::NoQuorum | FilesError::Busy | FilesError::NotMounted(_)) => {
                ProblemCode::Unavailable
            }
            Denied::State(OutcomeCause::LeftNode(_)) => ProblemCode::Conflict,
            _ => ProblemCode::Failed,
        };
        Self(ApiProblem::new(code, format!("nothing was changed: {denied}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vm_autoscale_fixture::vm;

    #[test]
    fn a_vm_whose_limits_are_damaged_is_not_changed_and_others_are() {
        let dir = tempfile::tempdir().unwrap();
        let layout = Layout::new(dir.path());
        let folder = layout.pve().join("vm-autoscale/users");
        std::fs::create_dir_all(&folder).unwrap();
        std::fs::write(folder.join("101.json"), "{\"limits\":").unwrap();
        std::fs::write(folder.join("102.json"), "{}").unwrap();
        let users = Users::new(&layout, &"pve1".parse().unwrap());
        users.refresh(|_| true);
        let mut readings = crate::fixture::readings_with([vm(101), vm(102), vm(103)]);
        users.fill_in(&mut readings);
        let unreadable: Vec<_> =
            (readings.vms.values()).map(|vm| vm.unreadable.clone().unwrap_or_default()).collect();
        assert!(unreadable[0].contains("remove /etc/pve/vm-autoscale/users/101.json"));
        assert_eq!(unreadable[1..], ["", ""]);
    }
}
