//! VMs that this agent no longer manages: they have moved, were deleted or have lost their opt-in.

use std::collections::BTreeMap;

use super::Member;
use crate::authorization::{Denied, read_config_text};
use crate::facts::VmFacts;
use crate::files::SharedFiles;
use crate::round::View;
use vm_autoscale_model::{Moment, OwnerSettings, VmId, VmPresence};
use vm_autoscale_pve::VmConfig;

impl Member {
    /// Forgets the VMs that are not among the `selected` VMs of this node, and fills in [`View::deselected`].
    pub(super) fn forget_departed(
        &mut self,
        files: &impl SharedFiles,
        selected: &BTreeMap<VmId, VmPresence>,
        now: Moment,
        view: &mut View,
    ) {
        for &vm in self.own.keys().filter(|vm| !selected.contains_key(vm)) {
            match self.unrestored_settings(files, vm, now) {
                Ok(original) => view.deselected.extend(original.map(|own| (vm, own))),
                // The VM was deleted, or has a fault that `doctor` reports.
                Err(why) => tracing::debug!("VM {vm} is no longer selected: {why}"),
            }
        }
        let is_here = |seen: &VmPresence| seen.owner == self.node;
        self.own
            .retain(|vm, _| selected.get(vm).is_some_and(is_here));
    }

    /// The owner's settings of `vm`, if the VM keeps a value of the agent even after a power cycle.
    fn unrestored_settings(
        &self,
        files: &impl SharedFiles,
        vm: VmId,
        now: Moment,
    ) -> Result<Option<OwnerSettings>, Denied> {
        let text = read_config_text(files, &self.node, vm)?;
        let config = VmConfig::parse(&text);
        let facts = VmFacts::read(files, vm)?;
        let Some(mut facts) = facts.filter(|facts| facts.matches_config(&config)) else {
            return Ok(None);
        };
        // An admin can have set sizes together with the tags.
        facts.accept(&text, now);
        let next = config.next().owner_settings();
        let stays = |(option, value)| next.get(option) == value;
        let keeps_sizes = facts.baseline.agent_values().any(stays);
        Ok(keeps_sizes.then_some(facts.baseline.own))
    }
}
