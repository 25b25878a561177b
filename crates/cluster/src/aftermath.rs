//! What the changes of this program have left open in a guest, whether it is managed or not, and whether it runs or not.

use vm_autoscale_model::{ConfiguredOptions, NodeName, VmId};
use vm_autoscale_pve::VmConfig;

use super::authorization::{Denied, read_config_text};
use super::files::SharedFiles;
use super::notes::restore_command_from_notes;
use super::preparation::{NextStart, OwnedConfig, PREPARED, may_be_copy};

/// The open ends of one guest.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Aftermath {
    /// What is wrong with its next start.
    pub next_start: NextStart,
    /// Whether it has a value of `prepare`.
    pub is_prepared: bool,
    /// Whether a value of `prepare`, `rightsize` or an undo waits for a power cycle.
    pub waits: bool,
    /// The command that gives a copy of a reduced guest the size in its notes, if no record confirms that size.
    pub restore_command: Option<String>,
}

/// What the caller knows about a guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GuestState {
    /// Whether the guest has opted in.
    pub is_managed: bool,
    /// Whether the guest runs.
    pub runs: bool,
    /// See [`OwnedConfig::next_start`].
    pub doubts_dimms: bool,
}

impl Aftermath {
    /// Checks the guest `vm` of `node`. The start of an unmanaged VM without an own or an inherited record is no matter of this program.
    ///
    /// # Errors
    /// The guest is not on the node, or its files cannot be read.
    pub fn read(
        files: &impl SharedFiles,
        node: &NodeName,
        vm: VmId,
        state: GuestState,
    ) -> Result<Self, Denied> {
        let text = read_config_text(files, node, vm)?;
        let command = restore_command_from_notes(vm, &text);
        let is_ours = state.is_managed || files.read(&format!("{PREPARED}/{vm}.json"))?.is_some();
        if !is_ours && command.is_none() && !may_be_copy(&VmConfig::parse(&text)) {
            return Ok(Self::default());
        }
        let guest = OwnedConfig::read(files, node, vm)?;
        let size = |of: &ConfiguredOptions| (of.cpu_size(), of.most_memory());
        let (own, has) = (
            size(&guest.configured),
            size(&guest.config.configured_options()),
        );
        // The agent or `release` restores the size of a guest whose records confirm it.
        let is_confirmed = own.0 > has.0 || own.1 > has.1;
        let mut found = Self {
            restore_command: command.filter(|_| !is_confirmed),
            is_prepared: guest.is_prepared(files)?,
            ..Self::default()
        };
        if is_ours || found.is_prepared {
            let doubts_dimms =
                state.doubts_dimms || (!state.runs && guest.has_dimms_below_balloon(files)?);
            found.next_start = guest.next_start(files, doubts_dimms)?;
            found.waits = guest.waits_for_power_cycle(files)?;
        }
        Ok(found)
    }
}
