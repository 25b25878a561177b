//! What the changes of this program have left open in a guest, whether it is managed or not, and whether it runs or not.

use vm_autoscale_model::{ConfiguredOptions, NodeName, VmId};
use vm_autoscale_options::{OwnArgs, StartNode, VmConfig};
use vm_autoscale_preparation::{Circumstances, NextStart, OldCores, place_of_line};

use super::authorization::{Denied, read_config_text};
use super::files::SharedFiles;
use super::notes::restore_command_from_notes;
use super::owned_config::OwnedConfig;
use super::preparation_records::record_path;

/// The open ends of one guest.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Aftermath {
    /// What is wrong with its next start.
    pub next_start: NextStart,
    /// Whether it has a value of `prepare`.
    pub is_prepared: bool,
    /// Whether a value of `prepare`, `rightsize` or an undo waits for a power cycle.
    pub waits: bool,
    /// Whether the agent has to repair it, even if it is not managed.
    pub needs_correction: bool,
    /// Whether it is hibernated with pending values of this program.
    pub is_hibernated_with_pending: bool,
    /// The command that gives a copy of a reduced guest the size in its notes, if no record confirms that size.
    pub restore_command: Option<String>,
}

/// What the caller knows about a guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GuestState {
    pub is_managed: bool,
    pub runs: bool,
    /// See [`Circumstances::doubts_dimms`].
    pub doubts_dimms: bool,
}

impl Aftermath {
    /// Checks the guest `vm` of `node`, which has this `hardware`. The start of an unmanaged VM without a record, our line or our device is no matter of this program.
    pub fn read(
        files: &impl SharedFiles,
        node: &NodeName,
        hardware: StartNode,
        vm: VmId,
        state: GuestState,
    ) -> Result<Self, Denied> {
        let text = read_config_text(files, node, vm)?;
        let command = restore_command_from_notes(vm, &text);
        let is_ours = state.is_managed
            || place_of_line(&text).is_some()
            || VmConfig::parse(&text).next().own_args() != OwnArgs::default()
            || files.read(&record_path(vm))?.is_some();
        if !is_ours && command.is_none() {
            return Ok(Self::default());
        }
        let guest = OwnedConfig::read(files, node, vm)?;
        let size = |of: &ConfiguredOptions| (of.cpu_size(), of.most_memory());
        let own = size(&guest.configured);
        let has = size(&guest.config.configured_options());
        // The agent or `release` restores the size of a guest whose records confirm it.
        let is_confirmed = own.0 > has.0 || own.1 > has.1;
        let preparation = guest.preparation(files)?;
        let mut found = Self {
            restore_command: if !is_confirmed { command } else { None },
            is_prepared: preparation.is_prepared(),
            ..Self::default()
        };
        if is_ours {
            let doubts_dimms =
                state.doubts_dimms || !state.runs && preparation.has_dimms_below_balloon();
            found.next_start = preparation
                .next_start(Circumstances {
                    node: hardware,
                    runs: state.runs,
                    doubts_dimms,
                    old_cores: OldCores::default(),
                })
                .0;
            found.waits = preparation.waits_for_power_cycle();
            let repairs = &found.next_start.repairs;
            let is_due = repairs.iter().any(|repair| repair.is_for_any_vm());
            found.needs_correction = is_due && guest.config.lock.is_none();
            found.is_hibernated_with_pending =
                guest.config.is_hibernated() && preparation.withhold().is_some();
        }
        Ok(found)
    }
}
