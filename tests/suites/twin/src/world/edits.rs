//! The admin's edits of a guest, and what they mean for the file as the admin configured it.
//!
//! A new `memory` or `cores` is the configured size. Revert and a rollback bring back the size from before the pending edit, or that of the snapshot.
//!
//! Proxmox VE can demand a new `balloon` with a smaller `memory`. That value applies at once, so it stays as the size if Revert follows
//! before the agent can act.

use super::{Harm, Setting, Vm, World, with_pending_applied};
use crate::day::{Edit, PREPARING, Row, Trouble};
use vm_autoscale_options::config_file::ConfigLines;

impl Vm<'_> {
    /// Stores a setting as Proxmox VE would in a guest without the agent.
    fn configure(&mut self, (option, value): &Setting<'_>) {
        if self.qemu.is_some() && ["memory", "cores"].contains(option) {
            self.configured.set_pending(option, value.as_deref());
        } else {
            self.configured.set_now(option, value.as_deref());
        }
    }

    fn drop_configured_pending(&mut self, option: &str) {
        let active = self.configured.active(option).map(str::to_owned);
        self.configured.set_pending(option, active.as_deref());
    }
}

impl World<'_> {
    pub(super) fn edit(&mut self, id: u32, edit: Edit) {
        let (now, vm) = (self.now, self.vm(id));
        let (guest, was_managed) = (vm.guest, vm.is_managed());
        let (before, next) = (ConfigLines::new(&vm.text), vm.config.next());
        let size = vm.next_size();
        // That would make the ceiling the size, with the agent and without it, and the sizes of the day would no longer fit.
        if guest.has_ceiling && edit == Edit::DeleteShares {
            return;
        }
        // Proxmox VE asks for a new `balloon` with a smaller size. If that is the admin's own value, it does so without the agent too.
        let own_balloon = vm.configured.at_next_start("balloon").map(|it| it.parse().unwrap());
        let balloon = next.balloon.map(|balloon| balloon.0 as i64);
        let edit = match edit {
            Edit::Resize(mib) if balloon > Some(mib) && balloon == own_balloon => {
                Edit::MemoryAndBalloon(mib)
            }
            edit => edit,
        };
        let meant = edit.settings(guest);
        let mut sent = meant.clone();
        // Without the agent's `balloon`, Proxmox VE would not ask the admin for one.
        if let Edit::Resize(mib) = edit
            && balloon > Some(mib)
        {
            sent.push(("balloon", Some(mib.to_string())));
        }
        if self.set_as_admin(id, &sent).is_err() {
            return;
        }

        let vm = self.vm_mut(id);
        if sent.iter().any(|(option, _)| *option == "balloon") {
            vm.balloon_set_at = Some(now);
        }
        if vm.qemu.is_none() {
            vm.apply_configured();
        }
        // Once the agent has deleted the minimum, the dialog shows none, and deleting it again changes nothing in the file.
        let lacks_balloon = before.at_next_start("balloon").is_none();
        let is_seen = |setting: &Setting<'_>| !(lacks_balloon && *setting == ("balloon", None));
        for setting in meant.iter().filter(|it| is_seen(it)) {
            vm.configure(setting);
        }
        vm.has_opted_out |= was_managed && !vm.is_managed();
        match edit {
            Edit::MinimumMemory(mib) if guest.has_ceiling => vm.configured_size = mib,
            Edit::Memory(mib) => {
                vm.before_edit_to_agents_size = vm
                    .agents_sizes
                    .contains(&mib)
                    .then_some(vm.before_edit_to_agents_size.unwrap_or(size));
                // The edit drops a pending undo, so the `rightsize` stands, and can be undone again.
                if std::mem::take(&mut vm.has_pending_undo) && !vm.config.is_pending("memory") {
                    vm.before_rightsize = Some(size);
                }
            }
            Edit::Resize(mib) if sent.len() > meant.len() => {
                vm.has_admins_balloon = true;
                vm.demanded_balloons.push(mib);
            }
            Edit::MemoryAndBalloon(_) => vm.has_admins_balloon = true,
            Edit::MemoryDialog(_) => vm.has_admins_balloon &= lacks_balloon,
            Edit::OldValues => vm.has_admins_balloon = guest.balloon.is_none(),
            Edit::Resize(_)
            | Edit::MinimumMemory(_)
            | Edit::DeleteShares
            | Edit::PutCoresBack
            | Edit::Cores(_)
            | Edit::ProcessorsDialog(_)
            | Edit::OptOut(_) => {}
        }
        if guest.tag == Some(PREPARING) {
            vm.largest_edit = vm.largest_edit.max(vm.next_size());
        }
        if guest.is_container() {
            vm.configured_size = vm.next_size();
        }
    }

    /// `qm set --revert` for the options of `row`. It sets each one to its active value, or deletes it, and has the usual checks
    /// (API2/Qemu.pm: update_vm_api).
    pub(super) fn revert(&mut self, id: u32, row: Row) {
        let (now, vm, options) = (self.now, self.vm(id), row.options());
        if !options.iter().any(|option| vm.config.is_pending(option)) {
            return;
        }
        let (lines, size) = (ConfigLines::new(&vm.text), vm.next_size());
        let settings = options
            .into_iter()
            .filter(|option| lines.active(option).is_some() || vm.config.is_pending(option))
            .map(|option| (option, lines.active(option).map(str::to_owned)));
        let settings = Vec::from_iter(settings);
        let own = |option| vm.configured.active(option)?.parse::<i64>().ok();
        let works_without_agent = own("balloon") <= own("memory");
        if self.set_as_admin(id, &settings).is_err() {
            self.harms.extend(works_without_agent.then_some((id, Harm::RevertRefused)));
            return;
        }

        let is_absent = self.has(Trouble::AgentDown) || self.has(Trouble::Pause);
        let vm = self.vm_mut(id);
        // Proxmox VE has applied the admin's `balloon` at once. Until the agent can react, Revert leaves that as the size.
        let keeps_balloon = row == Row::Memory
            && vm.config.shares == Some(0)
            && vm.config.memory_given().0 as i64 == size
            && (vm.balloon_set_at).is_some_and(|at| now <= at + 1 || is_absent);
        if !keeps_balloon {
            vm.drop_configured_pending(options[0]);
        }
    }

    /// `qm set`, which in a stopped VM also applies all other pending values (QemuServer.pm: vmconfig_apply_pending).
    fn set_as_admin(&mut self, id: u32, settings: &[Setting<'_>]) -> Result<(), String> {
        let target = self.vm(id).qemu.as_ref().map(|qemu| qemu.target);
        self.qm_set(id, settings)?;
        let (now, vm) = (self.now, self.vm_mut(id));
        match &mut vm.qemu {
            Some(qemu) if Some(qemu.target) < target => {
                qemu.lowered_by_edit = Some((now, qemu.used))
            }
            Some(_) => {}
            None => {
                let text = with_pending_applied(&vm.text);
                self.write_config(id, &text);
            }
        }
        Ok(())
    }
}
