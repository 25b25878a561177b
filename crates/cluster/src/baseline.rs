//! The baseline of a guest: the configured options and the values that the agent has set. So the agent knows who set each
//! value in the configuration.
//!
//! The agent stores an intent before it starts `qm set`. A value within an intent was set by the agent; any other value
//! that differs from the baseline was set by a person.

mod recent;

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use vm_autoscale_model::{
    Amount, Change, ConfiguredOptions, GuestKind, Method, Mib, Moment, Resource, SizeOption,
    SizeValue,
};

use super::edits::Edit;
use recent::RecentValues;

/// The settings that `release` restores, and the values that the agent has set.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Baseline {
    /// The configured options.
    #[serde(flatten)]
    pub own: ConfiguredOptions,
    /// The last values that the agent set.
    intents: BTreeMap<SizeOption, Intent>,
    /// The lowest and the highest value that the agent has ever set. A snapshot or a backup can restore such a value.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    reach: BTreeMap<SizeOption, (SizeValue, SizeValue)>,
    /// The values of the agent that were replaced lately. Another tool may have saved one, and restore it later.
    #[serde(default, skip_serializing_if = "RecentValues::is_empty")]
    recent: RecentValues,
    /// Whether the admin wrote "no CPU limit" as `cpulimit: 0`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    zero_cpulimit: bool,
    /// The time of the last intent for each resource. It outlasts the intent, and so gives a cooldown to a change whose end a kill has lost.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) begun: BTreeMap<Resource, Moment>,
}

/// A change of one option. After the change, `from` and `to` both contain the result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Intent {
    from: SizeValue,
    to: SizeValue,
    /// The time at which the intent was stored.
    pub(super) at: Moment,
    /// Whether the change can leave only `from` or `to` in the configuration, so that any value in between is a manual edit.
    /// False for [`is_written_in_steps`], and for an intent that was reconstructed from the position of a method.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "reached")]
    is_exact: bool,
}

impl Intent {
    fn new(from: SizeValue, to: SizeValue, at: Moment) -> Self {
        Self { from, to, at, is_exact: false }
    }

    /// The intent of a command that sets `option` to `to` in the configuration `is`.
    fn for_command(is: &ConfiguredOptions, option: SizeOption, to: SizeValue, at: Moment) -> Self {
        Self {
            is_exact: !is_written_in_steps(is.kind, option),
            ..Self::new(is.get(option), to, at)
        }
    }

    fn is_open(self) -> bool {
        self.from != self.to
    }

    fn covers(self, value: SizeValue) -> bool {
        if self.is_exact {
            value == self.from || value == self.to
        } else {
            SizeOption::is_between(value, self.from, self.to)
        }
    }
}

/// Whether Proxmox VE writes intermediate values of `option` to the configuration. It does so for the vCPUs and
/// DIMMs of a VM, which it plugs one by one (QemuServer.pm: qemu_cpu_hotplug; Memory.pm: qemu_memory_hotplug).
fn is_written_in_steps(kind: GuestKind, option: SizeOption) -> bool {
    kind == GuestKind::Qemu && matches!(option, SizeOption::Vcpus | SizeOption::Memory)
}

impl Baseline {
    /// The baseline of a VM with the options `is`, of whose past nothing is known.
    pub fn new(is: ConfiguredOptions) -> Self {
        Self::from_configured_options(is, &is)
    }

    /// The baseline of a VM with the configured options `own`. All other values in `is` count as set by the agent.
    pub(super) fn from_configured_options(own: ConfiguredOptions, is: &ConfiguredOptions) -> Self {
        let mut baseline = Self {
            own,
            intents: BTreeMap::new(),
            reach: BTreeMap::new(),
            recent: RecentValues::default(),
            zero_cpulimit: false,
            begun: BTreeMap::new(),
        };
        if own.has_grown_into_slots() {
            baseline.own.vcpus = None;
        }
        baseline.accept_configuration(is, &[], Moment::default());
        baseline
    }

    /// The values that the agent set, if they differ from the configured values.
    pub(super) fn agent_values(&self) -> impl Iterator<Item = (SizeOption, SizeValue)> {
        self.targets().filter(|(option, to)| self.own.get(*option) != *to)
    }

    /// As [`Self::agent_values`], and the configured values that an unfinished change is about to restore.
    pub(super) fn targets(&self) -> impl Iterator<Item = (SizeOption, SizeValue)> {
        let differs = |(option, intent): &(&SizeOption, &Intent)| {
            [intent.from, intent.to] != [self.own.get(**option); 2]
        };
        let intents = self.intents.iter().filter(differs);
        intents.map(|(option, intent)| (*option, intent.to))
    }

    /// Stores that the configuration has the line `cpulimit: 0`, which the agent never writes during a change.
    pub(super) fn note_zero_cpulimit(&mut self) {
        self.zero_cpulimit = true;
    }

    /// Whether the admin's configuration has the line `cpulimit: 0`, and the agent has replaced it.
    pub(super) fn had_zero_cpulimit(&self) -> bool {
        self.zero_cpulimit && self.own.cpulimit.is_none() && self.was_set(SizeOption::Cpulimit)
    }

    /// Forgets the values that the agent has not had in the configuration for a long time.
    pub(super) fn forget_old_values(&mut self, now: Moment) {
        self.recent.forget_old(now);
    }

    /// Remembers the value of the agent that `option` has, because a command or a person replaces it.
    fn remember_value(&mut self, option: SizeOption, by: recent::ReplacedBy, at: Moment) {
        let intent = self.intents.get(&option);
        let own = self.own.get(option);
        if let Some(intent) = intent.filter(|intent| intent.to != own) {
            self.recent.add(option, intent.to, own, by, at);
        }
    }

    /// The configured value from the time at which the agent had set `option` to `value`, if that was lately and `value`
    /// would lower the baseline.
    fn own_at_agents_value(&self, option: SizeOption, value: SizeValue) -> Option<SizeValue> {
        let lowers = SizeOption::rank(value) < SizeOption::rank(self.own.get(option));
        if lowers { self.recent.configured_value(option, value) } else { None }
    }

    /// The value of `option` before an unfinished change, if it differs from the configured value. The guest keeps it if
    /// it refuses the change.
    pub(super) fn value_before(&self, option: SizeOption) -> Option<SizeValue> {
        let intent = self.intents.get(&option)?;
        (intent.is_open() && intent.from != self.own.get(option)).then_some(intent.from)
    }

    /// Whether the agent has ever set `option`.
    pub fn was_set(&self, option: SizeOption) -> bool {
        self.reach.contains_key(&option)
    }

    /// Whether `value` is within the range of the values that the agent has set for `option`.
    pub fn may_have_set(&self, option: SizeOption, value: SizeValue) -> bool {
        let reach = self.reach.get(&option);
        reach.is_some_and(|(least, most)| SizeOption::is_between(value, *least, *most))
    }

    /// Whether the author of each value in `is` is known and no change is unfinished.
    pub(super) fn is_settled(&self, is: &ConfiguredOptions) -> bool {
        let is_known = |option| self.explains_value(option, is.get(option));
        self.unfinished_intents().next().is_none()
            && self.own.max_vcpus == is.max_vcpus
            && SizeOption::ALL.into_iter().all(is_known)
    }

    /// Whether `value` is the target of the last intent for `option`, or the configured value if there is no intent.
    fn explains_value(&self, option: SizeOption, value: SizeValue) -> bool {
        match self.intents.get(&option) {
            Some(intent) => intent.to == value,
            None => self.own.get(option) == value,
        }
    }

    /// The unfinished changes.
    pub(super) fn unfinished_intents(&self) -> impl Iterator<Item = (SizeOption, Intent)> {
        let intents = self.intents.iter();
        intents.filter_map(|(option, intent)| intent.is_open().then_some((*option, *intent)))
    }

    /// Stores that the agent is about to run `qm set` with `options`. `is` is the present configuration.
    pub(super) fn record_intent(
        &mut self,
        is: &ConfiguredOptions,
        options: &[(&str, String)],
        at: Moment,
    ) {
        let deleted = |option: SizeOption| {
            let names = options.iter().filter(|(name, _)| *name == "delete");
            names.flat_map(|(_, names)| names.split(',')).any(|name| name == option.name())
        };
        for option in SizeOption::ALL {
            let set = options.iter().find(|(name, _)| *name == option.name());
            let to = match set {
                Some((_, text)) => option.parse(text),
                None if deleted(option) => None,
                None => continue,
            };
            self.begun.insert(option.method().resource(), at);
            self.extend_reach(option, to);
            self.remember_value(option, recent::ReplacedBy::Agent, at);
            self.intents.insert(option, Intent::for_command(is, option, to, at));
        }
    }

    /// Adds the admin's pending values that `options` are about to overwrite to the configured options. `next` is the
    /// configuration after a power cycle. A value that the agent can have left pending does not count.
    pub(super) fn adopt_pending(
        &mut self,
        is: &ConfiguredOptions,
        next: &ConfiguredOptions,
        options: &[(&str, String)],
    ) {
        for option in SizeOption::ALL {
            let value = next.get(option);
            let is_overwritten = options.iter().any(|(name, _)| *name == option.name());
            if is_overwritten && value != is.get(option) && !self.may_have_set(option, value) {
                self.own.set(option, value);
            }
        }
    }

    /// Adds the values that the agent has set according to `copy`, a baseline from the notes of the same VM.
    pub(super) fn add_copied_values(&mut self, copy: &Self) {
        for (option, value) in copy.agent_values() {
            self.extend_reach(option, value);
        }
    }

    /// Takes back the sizes that an admin has raised since the time of `copy`, a baseline from the notes of the same VM. Users with few
    /// permissions can write notes, so they raise no size.
    pub(super) fn lower_to(&mut self, copy: &Self) {
        for (option, _) in copy.agent_values() {
            let then = copy.own.get(option);
            let is_size = option == SizeOption::Vcpus
                || option == SizeOption::Balloon && copy.own.shares == Some(0);
            if is_size && SizeOption::rank(then) < SizeOption::rank(self.own.get(option)) {
                self.own.set(option, then);
            }
        }
    }

    fn extend_reach(&mut self, option: SizeOption, value: SizeValue) {
        let (least, most) = self.reach.entry(option).or_insert((value, value));
        if SizeOption::rank(value) < SizeOption::rank(*least) {
            *least = value;
        } else if SizeOption::rank(value) > SizeOption::rank(*most) {
            *most = value;
        }
    }

    /// Stores a change that the agent made and that ended at `at`. Its intent can be lost, because a delayed write of
    /// the previous owner can have overwritten it. `is` is the present configuration, if the VM is still on this node.
    pub(super) fn note_change(
        &mut self,
        change: &Change,
        at: Moment,
        is: Option<&ConfiguredOptions>,
    ) {
        // A balloon and a higher limit are set without a command. One that writes them to the file has its own intent.
        let is_in_file = |to: Mib| {
            is.is_some_and(|is| match change.method {
                Method::Balloon | Method::VirtioMem => {
                    is.balloon == Some(to) && is.shares == Some(0)
                }
                _ => is.memory == to,
            })
        };
        if let Method::Balloon | Method::VirtioMem | Method::Limit = change.method
            && let Amount::Memory(to) = change.to
            && (change.method.moves_balloon() || change.grows())
            && !is_in_file(to)
        {
            return;
        }
        // Translate the method into options of the configuration. `cpulimit` is stored in thousandths of a core.
        let [from, to] = [change.from, change.to].map(|amount| amount.value());
        let made = match change.method {
            Method::Vcpus => vec![(SizeOption::Vcpus, from, to)],
            Method::Cpulimit | Method::ContainerCpuLimit => {
                vec![(SizeOption::Cpulimit, from * 1000.0, to * 1000.0)]
            }
            Method::Dimm | Method::Limit => vec![(SizeOption::Memory, from, to)],
            Method::Cores => vec![(SizeOption::Cores, from, to)],
            // The same command turns auto-ballooning off.
            Method::Balloon | Method::VirtioMem => {
                vec![(SizeOption::Balloon, from, to), (SizeOption::Shares, 0.0, 0.0)]
            }
        };

        // Update the intent of each option, or recreate it if it was lost.
        for (option, from, to) in made {
            let [from, to] = [from, to].map(|value| Some(value.round() as u64));
            // A release or a request can have replaced the value since the change.
            let is_replaced = is.is_some_and(|is| self.explains_value(option, is.get(option)));
            let intents = &mut self.intents;
            match intents.get_mut(&option) {
                Some(intent) if intent.covers(to) => {}
                _ if is_replaced || self.own.get(option) == to => {}
                // The CPU limit in the configuration is rounded up, so that it can differ from `to`.
                Some(intent) if SizeOption::is_between(to, intent.from, intent.to) => {
                    intent.is_exact = false
                }
                _ => {
                    intents.insert(option, Intent::new(from, to, at));
                }
            }
        }
    }

    /// The options whose changes by the agent wait for a power cycle. `next` is the configuration after it.
    pub(super) fn left_pending(
        &self,
        is: &ConfiguredOptions,
        next: &ConfiguredOptions,
    ) -> Vec<SizeOption> {
        let waits = |(option, intent): &(SizeOption, Intent)| {
            // Beside our slots, the configured `vcpus` are pending on purpose.
            let is_on_purpose = *option == SizeOption::Vcpus && is.has_vcpu_slots;
            next.get(*option) != is.get(*option) && next.get(*option) == intent.to && !is_on_purpose
        };
        self.unfinished_intents().filter(waits).map(|(option, _)| option).collect()
    }

    /// The options that a person changed. If `was_restored` is true, the configuration is from a snapshot or a backup
    /// and can contain any value that the agent has ever set.
    pub(super) fn edits(&self, is: &ConfiguredOptions, was_restored: bool) -> Vec<Edit> {
        let intents = &self.intents;
        let mut was = self.own;
        for (option, intent) in intents {
            was.set(*option, intent.to);
        }
        let edit = |option: SizeOption| {
            let to = is.get(option);
            let intent = intents.get(&option);
            let from = intent.map_or(self.own.get(option), |intent| intent.to);
            let covers = |intent: &Intent| match option {
                // Every number lies between "unset" and the agent's 0.
                SizeOption::Shares => to == intent.from,
                _ => intent.covers(to),
            };
            let mut is_known = to == from || intent.is_some_and(covers);
            if was_restored && let Some((least, most)) = self.reach.get(&option) {
                is_known |= to == self.own.get(option) || SizeOption::is_between(to, *least, *most);
            }
            if option == SizeOption::Vcpus {
                let had_slots = is.has_vcpu_slots || from > Some(self.own.max_vcpus.into());
                let is_power_cycle = had_slots && to == self.own.get(option);
                is_known |= is_power_cycle || is.has_grown_into_slots();
            }
            let from = effective_size(option, from, &self.own);
            (!is_known).then_some(Edit {
                option,
                from,
                to,
                is_same_size: from == effective_size(option, to, is)
                    || is_preparation(option, &was, is),
                was_agents: self.own_at_agents_value(option, to).is_some(),
            })
        };
        SizeOption::ALL.into_iter().filter_map(edit).collect()
    }

    /// Whether each value in `is` is either the configured one or may have been set by the agent.
    pub(super) fn accounts_for(&self, is: &ConfiguredOptions) -> bool {
        self.edits(is, true).is_empty()
    }

    /// Accepts the configuration `is`: the values in `edits` belong to the admin, all others to the agent.
    ///
    /// A recent value of the agent that comes back is an exception. A tool that raises a size for a while and then puts
    /// the previous value back has undone its own edit, so the configured value of that time applies again.
    pub(super) fn accept_configuration(
        &mut self,
        is: &ConfiguredOptions,
        edits: &[Edit],
        at: Moment,
    ) {
        self.forget_old_values(at);
        for Edit { option, to, .. } in self.edits(is, false) {
            let is_configured = edits.iter().any(|edit| edit.option == option);
            let own = self.own_at_agents_value(option, to);
            self.remember_value(option, recent::ReplacedBy::Others, at);
            if let Some(own) = own.or(is_configured.then_some(to)) {
                self.own.set(option, own);
            }
            self.zero_cpulimit &= !(is_configured && option == SizeOption::Cpulimit);
        }
        // The agent never scales `cores` or `args` of a VM.
        self.own.max_vcpus = is.max_vcpus;
        self.own.virtio_mem = is.virtio_mem;
        self.own.has_vcpu_slots = is.has_vcpu_slots;
        let intents = &mut self.intents;
        for option in SizeOption::ALL {
            let value = is.get(option);
            if self.own.get(option) == value {
                intents.remove(&option);
                continue;
            }
            let new = Intent::new(value, value, at);
            let intent = intents.entry(option).or_insert(new);
            intent.from = value;
            intent.to = value;
        }
    }

    /// As [`Self::accept_configuration`], but the changes of [`Self::left_pending`] stay unfinished. Their pending values
    /// would otherwise count as configured by the admin.
    pub(super) fn accept_with_pending(
        &mut self,
        is: &ConfiguredOptions,
        next: &ConfiguredOptions,
        edits: &[Edit],
        at: Moment,
    ) {
        let left = self.left_pending(is, next).into_iter();
        self.accept_configuration(is, edits, at);
        let unfinished = |option| (option, Intent::for_command(is, option, next.get(option), at));
        self.intents.extend(left.map(unfinished));
    }

    /// Restores the changes of `known` that are missing here, because a delayed write of the previous owner removed
    /// them.
    pub(super) fn merge_lost_changes(&mut self, known: &Self) {
        self.own = known.own;
        let intents = &mut self.intents;
        for (option, intent) in &known.intents {
            if intents.get(option).is_none_or(|own| own.at < intent.at) {
                intents.insert(*option, *intent);
            }
        }
    }

    /// Adds values that the admin requested through the agent to the configured options: `options` in the configuration
    /// `is`.
    pub(super) fn adopt_configured_options(&mut self, is: &ConfiguredOptions, options: &[&str]) {
        let named = |option: &SizeOption| options.contains(&option.name());
        for option in SizeOption::ALL.into_iter().filter(named) {
            self.own.set(option, is.get(option));
            self.recent.forget(option);
            self.intents.remove(&option);
        }
    }
}

/// The size that `value` means in the configuration `of`: without `vcpus`, a VM has all its vCPUs.
fn effective_size(option: SizeOption, value: SizeValue, of: &ConfiguredOptions) -> SizeValue {
    let all = (option == SizeOption::Vcpus && of.max_vcpus > 0).then_some(of.max_vcpus.into());
    value.or(all)
}

/// Whether the edit of `option` only keeps a VM at its size below a higher ceiling, as the `qm set` that the journal names does.
fn is_preparation(option: SizeOption, was: &ConfiguredOptions, is: &ConfiguredOptions) -> bool {
    match option {
        _ if is.kind == GuestKind::Lxc => false,
        SizeOption::Memory | SizeOption::Balloon | SizeOption::Shares => {
            // The balloon includes the overhead of the ceiling, so it is above `memory` while the ceiling is pending.
            let awaits_ceiling = is.balloon > Some(is.memory);
            let has_ceiling = is.memory > was.memory && is.most_memory() < is.memory;
            is.shares == Some(0)
                && is.most_memory() >= was.most_memory()
                && (awaits_ceiling || has_ceiling)
        }
        SizeOption::Cpulimit => was.cpulimit.is_none() && is.cpulimit == was.cpu_size(),
        SizeOption::Vcpus | SizeOption::Cores => false,
    }
}

impl fmt::Display for Baseline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.own.fmt(f)
    }
}

#[cfg(test)]
mod tests;
