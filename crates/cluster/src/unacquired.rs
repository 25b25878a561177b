//! The baselines of the guests on this node that the agent cannot take ownership of: while they are stopped, without quorum, under a lock, or
//! while high availability holds them. Such a guest still gets its reclaimed memory back, so the agent must know its
//! configured size.

use std::collections::BTreeMap;
use std::time::Duration;

use vm_autoscale_model::{ConfiguredOptions, NodeName, VmId, VmPresence};
use vm_autoscale_options::VmConfig;

use super::authorization::read_config_text;
use super::baseline::Baseline;
use super::facts::VmFacts;
use super::files::SharedFiles;

/// The time between two readings. The shared data of such a guest rarely change without its options.
const READ_EVERY: Duration = Duration::from_secs(60);

/// The last readings.
#[derive(Debug, Clone, Default)]
pub(super) struct Unacquired(BTreeMap<VmId, Reading>);

#[derive(Debug, Clone)]
struct Reading {
    at: Duration,
    /// See [`VmPresence::settings`].
    settings: Option<ConfiguredOptions>,
    baseline: Option<Baseline>,
}

impl Unacquired {
    /// Reads the baselines of `guests` that are due at `at`, and forgets all others. Nothing is written.
    pub(super) fn refresh<'a>(
        &mut self,
        files: &impl SharedFiles,
        node: &NodeName,
        guests: impl Iterator<Item = (&'a VmId, &'a VmPresence)>,
        at: Duration,
    ) {
        let mut known = std::mem::take(&mut self.0);
        for (&vm, seen) in guests {
            // The first change of a guest stores its baseline.
            let is_valid = |last: &Reading| {
                at.saturating_sub(last.at) < READ_EVERY
                    && last.settings == seen.settings
                    && (last.baseline.is_some() || seen.settings.is_some())
            };
            let last = known.remove(&vm).filter(is_valid);
            let read = || Reading {
                at,
                settings: seen.settings,
                baseline: read_baseline(files, node, vm),
            };
            self.0.insert(vm, last.unwrap_or_else(read));
        }
    }

    pub(super) fn baselines(&self) -> impl Iterator<Item = (VmId, &Baseline)> {
        let all = self.0.iter();
        all.filter_map(|(vm, reading)| Some((*vm, reading.baseline.as_ref()?)))
    }
}

/// The baseline of `vm`; `None` also after an error, which is reported when the agent acquires the guest.
fn read_baseline(files: &impl SharedFiles, node: &NodeName, vm: VmId) -> Option<Baseline> {
    let facts = VmFacts::read(files, vm).ok()??;
    let config = VmConfig::parse(&read_config_text(files, node, vm).ok()?);
    facts.matches_config(&config).then_some(facts.baseline)
}
