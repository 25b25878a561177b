//! The one writer: turns a change into values for now, for the next start, and for the baseline.
//!
//! The values go to the file in one write, without `qm set`. That would apply some of them to the running VM, and could leave the
//! others half done.

use std::collections::BTreeMap;

use crate::awaited::as_stored;
use crate::file::{GuestFile, Values, agree, option_named, options, overlay, resource_of, text};
use crate::line::Line;
use crate::record::{ForClones, Intent, Record, Written};
use crate::{Preparation, Ranges, is_of};
use vm_autoscale_model::{GuestKind, Resource, Setting, SizeOption, SizeValue};
use vm_autoscale_options::advice::{deflation, resize as rules};
use vm_autoscale_options::config_file::ConfigLines;
use vm_autoscale_options::{OwnArgs, VmConfig, start_rules};

/// What a new size does to a running VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Timing {
    /// The VM gets a larger size at once, as far as its QEMU can have that.
    Raise,
    /// The VM keeps its size. A value of the agent stays in the file if it lies on the way to the new one.
    Stay,
    /// The VM keeps its size, and all new values wait for its power cycle.
    Pending,
    /// The values make no difference to QEMU, so they need not wait.
    Now,
}

/// A change of the options of a guest, for the file from which it was derived.
#[derive(Debug, Clone, Default)]
pub struct Change {
    pub(crate) sizes: Vec<NewSize>,
    /// Further values for the next start, which have precedence; `None` deletes an option.
    pub(crate) others: BTreeMap<String, Option<String>>,
    /// Whether to add `deflate-on-oom` to `args`, or to remove it.
    pub(crate) deflation: Option<bool>,
    /// Our devices in `args` at the next start.
    pub(crate) own_args: OwnArgs,
    /// The resources that get a new preparation.
    prepared_for: Vec<Resource>,
    pub(crate) record: Record,
    /// The pending values that `qm set` must apply to the running VM afterwards.
    pub live: Vec<Setting>,
}

/// The new configured values of one resource.
#[derive(Debug, Clone)]
pub(crate) struct NewSize {
    pub(crate) wanted: Values,
    /// The configured values of the VM until its power cycle.
    pub(crate) running: Values,
    /// The values in the file at the next start. They differ from the wanted ones where a value of the agent stays.
    at_start: Values,
    timing: Timing,
}

/// The result of a [`Change`], in the order in which it must be stored.
#[derive(Debug, Clone)]
pub struct Applied {
    /// The record until the file and the baseline are written.
    pub intent: Record,
    /// The text of the file, with the notes as they were.
    pub text: String,
    /// The hidden line for the notes, if the VM needs one.
    pub line: Option<String>,
    /// The new values of the baseline.
    pub configured: Vec<(SizeOption, SizeValue)>,
    /// The options whose pending values this program has written.
    pub own_pending: Vec<String>,
    /// The record in the end.
    pub record: Record,
}

impl Change {
    #[must_use]
    pub fn for_ranges(mut self, ranges: Ranges) -> Self {
        self.prepared_for.extend(ranges.keys());
        self.record.ranges.extend(ranges);
        self
    }

    /// Stores what the clones of the template inherit.
    #[must_use]
    pub fn for_clones(mut self, for_clones: Option<ForClones>) -> Self {
        self.record.for_clones = for_clones;
        self
    }

    /// The values that differ from those of the next start in `lines`; `None` deletes an option.
    pub fn differences(&self, lines: &ConfigLines) -> BTreeMap<String, Option<String>> {
        let sizes = self.sizes.iter().flat_map(|size| &size.at_start);
        let mut values: BTreeMap<_, _> =
            sizes.map(|(option, value)| (option.name().to_owned(), value.clone())).collect();
        values.extend(self.others.clone());
        values.retain(|name, value| lines.at_next_start(name) != value.as_deref());
        values
    }

    pub(crate) fn size_of(&self, resource: Resource) -> Option<&NewSize> {
        self.sizes.iter().find(|size| resource_of(&size.wanted) == resource)
    }
}

impl Preparation<'_> {
    /// The change that only brings the record up to date.
    pub(crate) fn no_change(&self) -> Change {
        let config = self.file.config;
        let mut record = self.record.clone();
        record.awaited.settle(config, self.file.lines);
        // A repair puts these back before any other change.
        record.withheld = None;
        if record.generation != config.generation {
            record.generation.clone_from(&config.generation);
            record.is_compared = false;
            record.written.clear();
        }
        Change { record, own_args: config.next().own_args(), ..Change::default() }
    }

    /// Adds to `change` that the guest gets the `wanted` values.
    pub(crate) fn set_size(&self, change: &mut Change, wanted: Values, timing: Timing) {
        let file = &self.file;
        let resource = resource_of(&wanted);
        let active = file.active(resource);
        let running = file.running(resource);
        let mut at_start = wanted.clone();
        for option in options(resource) {
            let may_keep =
                matches!(timing, Timing::Raise | Timing::Stay) || agree(&running, &wanted, option);
            if may_keep && keeps_agents_value(file, option, &wanted, &at_start) {
                at_start = overlay(&at_start, &active, &[option]);
            }
        }
        if file.is_vm() && timing == Timing::Raise && file.held_at(&running) < file.held_at(&wanted)
        {
            let names = rules::live_options(file.config, &file.with(&at_start), resource);
            let live = at_start.iter().filter(|(option, _)| names.contains(&option.name()));
            change.live.extend(
                live.filter_map(|(option, value)| {
                    Some(Setting::new(option.name(), value.as_ref()?))
                }),
            );
        }
        change.sizes.push(NewSize { wanted, running, at_start, timing });
    }

    /// The configuration at the next start after `change`, without the agent's scaling.
    pub(crate) fn planned(&self, change: &Change) -> VmConfig {
        let mut lines = self.file.lines.clone();
        for resource in Resource::ALL {
            let values = change
                .size_of(resource)
                .map_or_else(|| self.file.next(resource), |size| size.wanted.clone());
            for (option, value) in values {
                lines.set_now(option.name(), value.as_deref());
            }
        }
        for (name, value) in &change.others {
            lines.set_now(name, value.as_deref());
        }
        lines.set_now("args", self.args_after(change).as_deref());
        VmConfig::parse(&lines.text()).next().clone()
    }

    /// Makes `change` in a copy of the file. A VM that `runs` gets pending values.
    ///
    /// # Errors
    /// The reason why the VM would no longer start.
    pub fn apply(&self, change: &Change, runs: bool) -> Result<Applied, String> {
        let file = &self.file;
        let mut change = change.clone();
        self.fit_vcpus(&mut change, runs);
        let mut values = change.differences(file.lines);
        let lines = self.new_lines(&change, runs);
        let args = lines.at_next_start("args");
        if args != file.lines.at_next_start("args") {
            values.insert("args".to_owned(), as_stored("args", args));
        }
        let text = lines.text();
        let config = VmConfig::parse(&text);
        if start_fault(file.config).is_none()
            && let Some(why) = start_fault(&config)
        {
            return Err(why);
        }

        let mut record = change.record.clone();
        for resource in &change.prepared_for {
            record.awaited.forget_dropped(*resource, file.lines);
        }
        record.awaited.record_write(file.lines, &lines, &config);

        // The baseline describes the running guest. A pending value enters it with the power cycle or with `qm set`.
        let mut configured = file.configured;
        let mut touched = Vec::new();
        for size in &change.sizes {
            for option in size.wanted.keys().copied() {
                let is_pending = config.is_pending(option.name());
                configured.set(
                    option,
                    file.options(if is_pending { &size.running } else { &size.wanted }).get(option),
                );
                touched.push(option);
            }
        }
        for option in change.others.keys().filter_map(|name| option_named(name)) {
            if !config.is_pending(option.name()) {
                configured.set(option, config.configured_options().get(option));
            }
            touched.push(option);
        }
        if file.is_vm() {
            let present = config.configured_options();
            configured.cores = None;
            configured.max_vcpus = present.max_vcpus;
            configured.virtio_mem = present.virtio_mem;
            configured.has_vcpu_slots = present.has_vcpu_slots;
        }
        for option in &touched {
            let entry = self.written_entry(*option, &config, &lines, configured.get(*option));
            record.written.insert(option.name().to_owned(), entry);
        }
        touched.retain(|option| *option != SizeOption::Cores || config.kind() == GuestKind::Lxc);

        let mut intent =
            if is_of(&self.stored, file) { self.stored.clone() } else { Record::default() };
        intent.uuid.clone_from(&record.uuid);
        intent.uid.clone_from(&record.uid);
        let sizes = change.sizes.into_iter().map(|size| size.wanted).collect();
        intent.intent = Some(Box::new(Intent { values, record: record.clone(), sizes }));
        let after = GuestFile { config: &config, lines: &lines, configured, unfinished: &[] };
        Ok(Applied {
            intent,
            line: Preparation::new(after, record.clone()).due_line().text(),
            configured: touched
                .into_iter()
                .map(|option| (option, configured.get(option)))
                .collect(),
            own_pending: record.own_pending(&lines).into_iter().map(str::to_owned).collect(),
            record,
            text,
        })
    }

    /// The `args` of the next start after `change`. While our value is pending, the admin's words come from the active line.
    pub(crate) fn args_after(&self, change: &Change) -> Option<String> {
        let lines = self.file.lines;
        let mut args = lines.at_next_start("args").map(str::to_owned);
        let mut deflates = change.deflation;
        if self.record.awaited.has_own_args(lines) {
            let has_argument = args.is_some_and(|args| args.contains(deflation::ARGUMENT));
            deflates = deflates.or(self.record.deflate_on_oom.then_some(has_argument));
            args = lines.active("args").map(str::to_owned);
        } else if deflates.is_none() && change.own_args == self.file.config.next().own_args() {
            return args;
        }
        if let Some(deflates) = deflates {
            let rest = args.as_deref().and_then(deflation::removed_from);
            args = rest.or(args).filter(|rest| !rest.is_empty());
            if deflates {
                args = Some(deflation::added_to(args.as_deref()));
            }
        }
        change.own_args.written_to(args.as_deref())
    }

    fn new_lines(&self, change: &Change, runs: bool) -> ConfigLines {
        let mut lines = self.file.lines.clone();
        let mut set = |name: &str, value: Option<&str>, waits: bool| {
            if waits {
                lines.set_pending(name, value);
            } else {
                lines.set_now(name, value);
            }
        };
        for size in &change.sizes {
            for (option, value) in &size.at_start {
                set(option.name(), value.as_deref(), runs && size.timing != Timing::Now);
            }
        }
        for (name, value) in &change.others {
            set(name, value.as_deref(), runs);
        }
        let args = self.args_after(change);
        if args.as_deref() != self.file.lines.at_next_start("args") {
            set("args", args.as_deref(), runs);
        }
        lines
    }

    /// The entry about `option` in the record, for the new file with this `config` and these `lines`.
    fn written_entry(
        &self,
        option: SizeOption,
        config: &VmConfig,
        lines: &ConfigLines,
        configured: SizeValue,
    ) -> Written {
        // The agent sees an unset `vcpus` as the number of all vCPUs.
        let active = |config: &VmConfig, lines: &ConfigLines| match option {
            SizeOption::Vcpus => Some(config.plugged_vcpus().to_string()),
            _ => lines.active(option.name()).map(str::to_owned),
        };
        let from = active(config, lines);
        let mut earlier = Vec::new();
        if let Some(last) = self.record.written.get(option.name()) {
            earlier.extend(last.earlier.last().cloned());
            earlier.push(last.from.clone());
        }
        earlier.push(active(self.file.config, self.file.lines));
        earlier.retain(|value| *value != from);
        earlier.dedup();
        let to = lines.at_next_start(option.name()).map(str::to_owned);
        Written { from, to, configured, is_overwritten: false, earlier }
    }

    /// What the hidden line in the notes should say.
    pub(crate) fn due_line(&self) -> Line {
        let mut line = Line {
            deflate_on_oom: self.deflates(),
            overwritten: self.overwritten_now_or_next(),
            ..Line::default()
        };
        if self.is_prepared() {
            line.template = self.record.for_clones.map(|for_clones| for_clones.template);
        }
        for (name, option) in self.features() {
            let mut option = option.clone();
            option.values = [self.file.configured_at_start(name).unwrap_or_default()].into();
            line.features.insert(name.clone(), option);
        }
        line
    }
}

/// Whether the agent's value of `option` stays in the `file`, so that the `wanted` one goes only into the baseline. The guest will
/// start with `at_start`, in which the options before this one are final.
fn keeps_agents_value(
    file: &GuestFile<'_>,
    option: SizeOption,
    wanted: &Values,
    at_start: &Values,
) -> bool {
    if !file.is_scaled(option) || option == SizeOption::Vcpus && file.config.is_plugged_by_agent() {
        return false;
    }
    let is = file.config.configured_options();
    let [has, own, new] = [is, file.configured, file.options(wanted)].map(|it| it.get(option));
    let rank = SizeOption::rank;
    let is_reduced = rank(has) < rank(own);
    let is_on_the_way = SizeOption::is_between(new, own, has);
    let active = file.active(resource_of(wanted));
    let fits = file.fits(&overlay(at_start, &active, &[option]));
    // The agent raises a reduced VM to any size that the running QEMU can have.
    let is_owed = |most: u64| is_reduced && new > own && new <= Some(most);
    match (is.kind, option) {
        // A container that the agent has grown needs what it has.
        (GuestKind::Lxc, _) => is_on_the_way || !is_reduced && rank(new) < rank(has),
        // A release leaves the DIMMs of a running VM.
        (_, SizeOption::Memory) => new == own,
        (_, SizeOption::Vcpus) => (is_on_the_way || is_owed(is.max_vcpus.into())) && fits,
        (_, SizeOption::Balloon) => (is_on_the_way || is_owed(is.memory.0)) && fits,
        // With the agent's `shares: 0`, the configured minimum would be the size of the guest.
        (_, SizeOption::Shares) => {
            text(at_start, SizeOption::Balloon) == text(&active, SizeOption::Balloon)
        }
        _ => is_on_the_way,
    }
}

/// The reason why Proxmox VE would refuse the values that `config` has at its next start.
pub(crate) fn start_fault(config: &VmConfig) -> Option<String> {
    let next = config.next();
    let is_too_large = next.balloon > Some(next.memory);
    start_rules::refusal(next)
        .or(is_too_large.then(|| format!("balloon is above the memory of {}", next.memory)))
}
