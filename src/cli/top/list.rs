//! The filter and the order of the VMs in `top`.

use std::cmp::Reverse;

use ratatui::crossterm::event::KeyCode;

use vm_autoscale_record::{ResourceState, VmState};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum SortKey {
    #[default]
    Number,
    /// By needed CPU, the largest first.
    Cpu,
    /// By needed memory, the largest first.
    Memory,
    /// By last change, the newest first.
    Changed,
}

impl SortKey {
    /// The name in the last line of the screen.
    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Number => "VMID",
            Self::Cpu => "CPU",
            Self::Memory => "memory",
            Self::Changed => "last change",
        }
    }
}

/// The order and the filter.
#[derive(Debug, Default)]
pub(super) struct List {
    pub(super) order: SortKey,
    /// Only VMs whose number and name contain this.
    filter: String,
    typing: bool,
}

impl List {
    pub(super) fn listed<'a>(&self, vms: impl Iterator<Item = &'a VmState>) -> Vec<&'a VmState> {
        let filter = self.filter.to_lowercase();
        let is_listed =
            |vm: &&VmState| format!("{} {}", vm.vmid, vm.name).to_lowercase().contains(&filter);
        let mut vms: Vec<_> = vms.filter(is_listed).collect();
        // In thousandths, because cores have fractions. An unknown need comes last.
        let need = |state: &ResourceState| {
            Reverse(state.need.get().map(|need| (need.value() * 1000.0) as u64))
        };
        match self.order {
            SortKey::Number => {}
            SortKey::Cpu => vms.sort_by_key(|vm| need(&vm.cpu)),
            SortKey::Memory => vms.sort_by_key(|vm| need(&vm.memory)),
            SortKey::Changed => vms.sort_by_key(|vm| {
                let last = [&vm.cpu.last, &vm.memory.last].into_iter().flatten();
                Reverse(last.map(|done| done.at).max())
            }),
        }
        vms
    }

    /// The text that numbers and names must contain; empty for all.
    pub(super) fn filter(&self) -> &str {
        &self.filter
    }

    pub(super) fn is_typing(&self) -> bool {
        self.typing
    }

    /// Starts to type a new filter.
    pub(super) fn type_filter(&mut self) {
        self.filter.clear();
        self.typing = true;
    }

    /// Removes the filter.
    pub(super) fn show_all(&mut self) {
        self.filter.clear();
        self.typing = false;
    }

    /// Adds a key to the filter, or ends the typing.
    pub(super) fn press(&mut self, key: KeyCode) {
        match key {
            KeyCode::Char(letter) => self.filter.push(letter),
            KeyCode::Backspace => {
                self.filter.pop();
            }
            KeyCode::Enter => self.typing = false,
            KeyCode::Esc => self.show_all(),
            _ => {}
        }
    }
}
