//! What the commands have written to the `balloon` of a prepared VM, and whether the admin has edited its ceiling since.
//!
//! The judge needs this record, because the present `balloon` can be one that the agent has lowered.

use vm_autoscale_pve::VmConfig;

use crate::day::Command;

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Preparation {
    /// The `balloon` that `prepare` or `rightsize` has written. After an undo, it counts until the next start.
    balloon: Option<i64>,
    is_undone: bool,
    /// Whether the admin has set a `memory` above that `balloon`, and whether that was another one than the file had.
    is_edited: bool,
    has_other_ceiling: bool,
}

impl Preparation {
    /// Stores a `command` that has changed the file from `before` to `after`.
    pub(crate) fn record_command(&mut self, command: Command, before: &VmConfig, after: &VmConfig) {
        let (before, after) = (before.next(), after.next());
        let is_prepared = match command {
            Command::Prepare { .. } | Command::Automatic => {
                after.memory > before.memory || self.is_active()
            }
            Command::Rightsize(_) | Command::UndoRightsize => self.is_active(),
            Command::Undo => {
                self.is_undone = true;
                false
            }
            Command::Manage | Command::Release | Command::MakeRoom => false,
        };
        // `prepare` raises the ceiling again, and does not make an edited one the size.
        if matches!(command, Command::Prepare { .. }) && self.is_active() && self.is_edited {
            self.has_other_ceiling &= after.memory == before.memory;
        } else if is_prepared && (after.balloon, after.memory) != (before.balloon, before.memory) {
            *self = Self {
                balloon: after.balloon.map(|size| size.0 as i64),
                ..Self::default()
            };
        }
    }

    /// Stores that the admin has changed `memory` from `before` to `size`.
    pub(super) fn record_edit(&mut self, before: i64, size: i64) {
        self.is_edited = self.balloon.is_some_and(|balloon| balloon < size);
        self.has_other_ceiling |= size != before;
    }

    pub(super) fn record_start(&mut self) {
        if self.is_undone {
            *self = Self::default();
        }
    }

    fn is_active(self) -> bool {
        self.balloon.is_some() && !self.is_undone
    }

    /// The size that the VM is owed while the `memory` of the admin is only its ceiling.
    pub(crate) fn size_below_edited_ceiling(self) -> Option<i64> {
        self.balloon.filter(|_| self.is_edited)
    }

    /// Whether the admin is owed the warning that the edit has not resized the VM.
    pub(crate) fn needs_warning(self) -> bool {
        self.is_active() && self.is_edited && self.has_other_ceiling
    }
}
