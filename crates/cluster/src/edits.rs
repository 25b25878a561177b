//! Detects which changes of a VM's configuration a person made. One edit gives one event, even if Proxmox VE makes it
//! in several steps.

use std::time::Duration;

use vm_autoscale_model::{
    ByHand, ConfiguredOptions, NodeName, OutcomeCause, SizeOption, SizeValue, VmId,
};
use vm_autoscale_options::VmConfig;

use super::authorization::{Denied, unlocked_config_with_text};
use super::baseline::Baseline;
use super::facts::VmFacts;
use super::files::SharedFiles;
use super::janitor::Clock;
use super::member::OwnedVm;
use super::preparation_records::is_prepared;
use super::round::View;

/// The time after which a value counts as final. Proxmox VE writes each vCPU and each DIMM of a change to the
/// configuration and waits up to ten seconds for the next one (recorded in 02-vcpus-3-to-1.txt).
const SETTLED: Duration = Duration::from_secs(15);

/// An option that a person changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Edit {
    pub option: SizeOption,
    /// The previous value. If `vcpus` was not set, the number of all vCPUs.
    pub from: SizeValue,
    pub to: SizeValue,
    /// Whether the size of the guest stays the same, because the new value only makes the previous size explicit.
    pub is_same_size: bool,
    /// Whether the agent itself had set the new value lately, so that it does not lower the baseline.
    pub was_agents: bool,
}

impl Edit {
    /// Converts the edit for the other crates, if it changed the size of the guest.
    pub fn by_hand(self, vm: VmId, settled: bool) -> Option<ByHand> {
        let Self { option, from, to, is_same_size, was_agents } = self;
        (!is_same_size).then_some(ByHand { vm, option, from, to, settled, was_agents })
    }
}

/// The state of the comparison between rounds.
#[derive(Debug, Clone, Default)]
pub(super) struct Edits {
    /// The UUID of the VM that is compared.
    uuid: Option<String>,
    /// The settings of a VM without shared data at the last comparison.
    last_settings: Option<Baseline>,
    /// The settings that a person is changing, and the time of their last change by a monotonic clock.
    changing: Option<(ConfiguredOptions, Duration)>,
}

impl Edits {
    /// Starts the comparison anew if the VM has another `uuid`: it can have been replaced between two rounds.
    pub(super) fn track_identity(&mut self, uuid: &Option<String>) {
        if self.uuid != *uuid {
            *self = Self { uuid: uuid.clone(), ..Self::default() };
        }
    }

    /// Begins the comparison of a copy, whose notes have its configured options.
    pub(super) fn begin_with(&mut self, copy: Baseline) {
        self.last_settings = Some(copy);
    }

    /// Whether the settings of a VM without shared data were compared before.
    pub(super) fn has_begun(&self) -> bool {
        self.last_settings.is_some()
    }
}

impl OwnedVm {
    /// The baseline, if the VM has values that an agent set: that of a copy also before its first change.
    pub(super) fn baseline(&self) -> Option<&Baseline> {
        let copy = self.edits.last_settings.as_ref();
        let copy = copy.filter(|copy| copy.agent_values().next().is_some());
        self.facts.as_ref().map(|facts| &facts.baseline).or(copy)
    }

    /// Compares the configuration `is` with the values of the admin and the agent.
    pub(super) fn compare(
        &mut self,
        files: &impl SharedFiles,
        (node, vm): (&NodeName, VmId),
        is: &ConfiguredOptions,
        clock: Clock,
        view: &mut View,
    ) -> Result<(), Denied> {
        self.report_earlier_edit(files, vm, view);
        let known = match &self.facts {
            Some(facts) => &facts.baseline,
            None => self.edits.last_settings.get_or_insert_with(|| Baseline::new(*is)),
        };
        if known.is_settled(is) {
            self.edits.changing = None;
            return Ok(());
        }

        // Read the configuration before the shared data: an intent is written before the configuration changes.
        let (config, text) = unlocked_config_with_text(files, node, vm)?;
        let is = config.configured_options();
        self.read_facts(files, (node, vm), &config)?;
        let was_restored =
            self.facts.as_mut().is_some_and(|facts| facts.was_restored(&config, &text));
        let Edits { last_settings, changing, .. } = &mut self.edits;
        let baseline = match (&mut self.facts, last_settings) {
            (Some(facts), _) => &mut facts.baseline,
            (None, last_settings) => last_settings.get_or_insert_with(|| Baseline::new(is)),
        };

        // Report changes of the agent that wait for a power cycle. While there are any, edits are not evaluated.
        let left = baseline.left_pending(&is, &config.next().configured_options());
        if !left.is_empty() {
            view.left_pending.push(vm);
            return Ok(());
        }

        // An edit by hand is reported at once, but enters the baseline only when the settings are stable.
        baseline.forget_old_values(clock.now);
        let edits = baseline.edits(&is, was_restored);
        let settled = edits.is_empty() || is_stable(changing, is, clock.at);
        if settled {
            baseline.accept_configuration(&is, &edits, clock.now);
            if let Some(facts) = &mut self.facts {
                facts.store_identity(&config);
                facts.write(files, vm)?;
            }
            self.edits.changing = None;
        }
        let edits = edits.into_iter().filter(|edit| !is_prepared(files, vm, edit));
        let edits = edits.filter_map(|edit| edit.by_hand(vm, settled));
        view.by_hand.extend(edits);
        Ok(())
    }

    /// Reads the shared data again. Data of an earlier VM, which do not fit `config`, are an error.
    fn read_facts(
        &mut self,
        files: &impl SharedFiles,
        (node, vm): (&NodeName, VmId),
        config: &VmConfig,
    ) -> Result<(), Denied> {
        self.facts = VmFacts::read(files, vm)?.filter(|facts| facts.owner == *node);
        if self.facts.as_ref().is_some_and(|facts| !facts.matches_config(config)) {
            return Err(Denied::State(OutcomeCause::EarlierGuest));
        }
        Ok(())
    }
}

impl OwnedVm {
    /// Reports an edit that was not final when the agent took the VM over. It is already part of the baseline.
    fn report_earlier_edit(&mut self, files: &impl SharedFiles, vm: VmId, view: &mut View) {
        let Some(facts) = &self.facts else { return };
        let Some(last_settings) = &self.edits.last_settings else { return };
        if let Some((edited, _)) = self.edits.changing.take() {
            let own = &facts.baseline.own;
            let is_it =
                |edit: &Edit| own.get(edit.option) == edit.to && !is_prepared(files, vm, edit);
            let edits = last_settings.edits(&edited, false).into_iter().filter(is_it);
            view.by_hand.extend(edits.filter_map(|edit| edit.by_hand(vm, true)));
        }
        self.edits.last_settings = None;
    }
}

/// Whether the settings have not changed for long enough at `at`.
fn is_stable(
    changing: &mut Option<(ConfiguredOptions, Duration)>,
    is: ConfiguredOptions,
    at: Duration,
) -> bool {
    match *changing {
        Some((before, since)) if before == is => at.saturating_sub(since) >= SETTLED,
        _ => {
            *changing = Some((is, at));
            false
        }
    }
}
