//! Reads the shared data of a VM that runs on this node, and makes this agent the owner of the VM.

use super::{Member, OwnedVm};
use crate::authorization::{Denied, unlocked_config};
use crate::facts::VmFacts;
use crate::files::SharedFiles;
use crate::janitor::Clock;
use crate::round::{Arrival, View};
use vm_autoscale_model::VmId;

impl Member {
    /// Reads the shared data of a VM on this node, and takes the VM over if another agent owns it.
    pub(super) fn adopt(
        &mut self,
        files: &impl SharedFiles,
        vm: VmId,
        clock: Clock,
        view: &mut View,
    ) -> Result<Option<Arrival>, Denied> {
        let was_own = self.read_at(vm).is_some();
        let known = self.own.remove(&vm);
        let is_new = known.is_none();
        let (known, edits) = known.map(|own| (own.facts, own.edits)).unwrap_or_default();
        let (read, was_rolled_back) = self.read_facts(files, vm, view)?;

        let (facts, arrival) = match read {
            None => (None, None),
            // This node is the owner. Restore the changes that a delayed write of the previous owner has overwritten.
            Some(mut facts) if facts.owner == self.node => {
                let regained = known.is_some_and(|known| facts.merge_lost_changes(&known));
                if regained || was_rolled_back {
                    facts.write(files, vm)?;
                }
                let arrival = (!was_own).then(|| Arrival::from_facts(vm, &facts));
                (Some(facts), arrival)
            }
            // Another node is the owner: take the VM over.
            Some(mut facts) => {
                let arrival = Arrival::from_facts(vm, &facts);
                if let Some(known) = known {
                    facts.merge_lost_changes(&known);
                }
                let facts = facts.with_owner(self.node.clone(), clock.now);
                // The list of VMs can be slightly outdated, so the configuration is checked.
                unlocked_config(files, &self.node, vm)?;
                facts.write(files, vm)?;
                (Some(facts), Some(arrival))
            }
        };

        // If this agent did not track the VM before, an open intent marks an interrupted change. After a crash, the
        // agent's own disk can also lack its last changes.
        if let (true, Some(facts)) = (is_new, &facts) {
            let open = facts.baseline.unfinished_intents();
            let open = open.map(|(option, intent)| (vm, option.lever().resource(), intent.at));
            let made = facts.changes.iter().filter(|(_, it)| it.node == self.node);
            let made = made.map(|(resource, change)| (vm, *resource, change.at));
            view.cool_downs.extend(open.chain(made));
        }
        self.own.insert(
            vm,
            OwnedVm {
                facts,
                read: Some(clock.at),
                edits,
            },
        );
        Ok(arrival)
    }

    /// Reads the shared data of `vm`, and removes those of an earlier VM. Also returns whether `vm` was rolled back.
    fn read_facts(
        &mut self,
        files: &impl SharedFiles,
        vm: VmId,
        view: &mut View,
    ) -> Result<(Option<VmFacts>, bool), Denied> {
        let mut read = VmFacts::read(files, vm)?;
        let mut was_rolled_back = false;

        // Without a `uuid`, a VM cannot be distinguished from an earlier one with the same number: the data are kept.
        if let Some(facts) = read.as_mut().filter(|facts| facts.has_uuid()) {
            let config = unlocked_config(files, &self.node, vm)?;
            if facts.matches_config(&config) {
                was_rolled_back = facts.recognise_rollback(&config);
            } else {
                VmFacts::remove(files, vm)?;
                self.unstored.remove(&vm);
                view.replaced.push(vm);
                read = None;
            }
        }
        Ok((read, was_rolled_back))
    }
}
