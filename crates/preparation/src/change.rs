//! The one writer: turns the edition that a guest should have into values for now, for its next start, and for its baseline.
//!
//! The values go to the file in one write, without `qm set`. That would apply some of them to the running VM, and could leave the
//! others half done. While an edition is pending, the record also has the one with which the VM runs, so a Revert ends on an edition.

use std::collections::BTreeMap;

use crate::awaited::as_stored;
use crate::file::{
    GuestFile, Values, agree, are_same, number, options, overlay, text, top, with_settings,
};
use crate::line::Line;
use crate::record::{Edition, ForClones, History, Intent, Record, Written};
use crate::state::{Origin, State};
use crate::{Preparation, Ranges, is_of};
use vm_autoscale_model::{Amount, Cores, GuestKind, Mib, Resource, Setting, SizeOption, SizeValue};
use vm_autoscale_pve::advice::{DeviceChange, deflation, resize as rules};
use vm_autoscale_pve::config_file::ConfigLines;
use vm_autoscale_pve::virtio_mem::Device;
use vm_autoscale_pve::{VmConfig, start_rules};

/// What a new edition does to a running VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Timing {
    /// The VM gets a larger size at once, as far as its QEMU can have that.
    Raise,
    /// The same for an edition that the VM has had since a rollback. Each value of the agent stays in the file.
    Adopt,
    /// The VM keeps its size. A value of the agent stays in the file if it lies on the way to the new one.
    Stay,
    /// The VM keeps its size, and all new values wait for its power cycle.
    Pending,
    /// The same, and the VM gets back the balloon of the edition with which it runs. Without one, it is raised.
    Restore,
}

/// A change of the options of a guest, for the file from which it was derived.
#[derive(Debug, Clone, Default)]
pub struct Change {
    targets: Vec<Target>,
    /// Values for the next start that belong to no edition; `None` deletes an option.
    pub(crate) others: BTreeMap<String, Option<String>>,
    /// Whether to add `deflate-on-oom` to `args`, or to remove it.
    pub(crate) deflation: Option<bool>,
    /// The change of the virtio-mem device in `args`.
    pub virtio_mem: Option<DeviceChange>,
    /// The resources that get a new preparation.
    prepared_for: Vec<Resource>,
    /// The new record, still without the editions of the targets.
    pub(crate) record: Record,
    /// The pending values that `qm set` must apply to the running VM afterwards.
    pub live: Vec<Setting>,
    /// The memory that the running VM must get through its monitor.
    pub balloon: Option<Mib>,
}

/// The change of one resource.
#[derive(Debug, Clone)]
struct Target {
    edition: Edition,
    /// The edition with which the VM runs until its power cycle.
    running: Edition,
    /// The values in the file at the next start. They differ from the edition where a value of the agent stays.
    at_start: Values,
    /// The active values that change in a running VM.
    now: Values,
}

/// What the notes of a prepared VM say.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notes {
    /// The hidden line.
    pub line: String,
    /// The configured size, if the VM has a ceiling.
    pub size: Option<(Cores, Mib)>,
}

/// The result of a [`Change`], in the order in which it must be stored.
#[derive(Debug, Clone)]
pub struct Applied {
    /// The record until the file and the baseline are written.
    pub intent: Record,
    /// The text of the file, with the notes as they were.
    pub text: String,
    /// The notes of the VM; `None` if it is not prepared.
    pub notes: Option<Notes>,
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
        let sizes = self.targets.iter().flat_map(|target| &target.at_start);
        let sizes = sizes.map(|(option, value)| (option.name().to_owned(), value.clone()));
        let mut values = self.others.clone();
        values.extend(sizes);
        values.retain(|name, value| lines.at_next_start(name) != value.as_deref());
        values
    }

    /// The size of `resource` that a running VM has after the change.
    pub(crate) fn running_size(&self, resource: Resource) -> Option<Amount> {
        let mut running = self.targets.iter().map(|target| &target.running);
        running.find(|edition| edition.resource() == resource)?.size
    }

    pub(crate) fn has_target(&self, resource: Resource) -> bool {
        (self.targets.iter()).any(|target| target.edition.resource() == resource)
    }
}

impl Preparation<'_> {
    /// The change that only brings the record up to date. A resource that needs a repair keeps the evidence for it.
    pub fn no_change(&self) -> Change {
        let mut record = self.record.clone();
        record.awaited.settle(self.file.config, self.file.lines);
        // A repair puts these back before any other change.
        record.withheld = None;
        for resource in Resource::ALL {
            if !matches!(
                self.state(resource),
                State::Incomplete(_) | State::TakenBack(_)
            ) {
                self.settle(&mut record, resource);
            }
        }
        Change {
            record,
            ..Change::default()
        }
    }

    /// Stores in `record` what the file has shown about `resource`.
    fn settle(&self, record: &mut Record, resource: Resource) {
        let classified = self.classified(resource);
        if classified.origin != Origin::Newest {
            for option in options(resource) {
                record.written.remove(option.name());
            }
        }
        if !classified.history.editions.is_empty() {
            record
                .histories
                .insert(resource, classified.history.clone());
        }
    }

    /// The change that gives the guest `edition`.
    pub(crate) fn change_to(&self, edition: Edition, timing: Timing) -> Change {
        let mut change = self.no_change();
        self.set(&mut change, edition, timing);
        change
    }

    /// Adds to `change` that the guest gets `edition`.
    pub(crate) fn set(&self, change: &mut Change, edition: Edition, timing: Timing) {
        let (file, resource) = (&self.file, edition.resource());
        self.settle(&mut change.record, resource);
        let (active, before) = (file.active(resource), file.running(resource));
        let may_keep = matches!(timing, Timing::Raise | Timing::Stay);
        let (mut at_start, mut running) = (edition.written.clone(), before.clone());
        let mut kept = Vec::new();
        // The agent can have deleted the minimum of auto-ballooning, but a ceiling needs its balloon.
        let lacks_holder = |option: SizeOption| {
            option == SizeOption::Balloon
                && edition.holder == Some(option)
                && file.is_scaled(option)
                && file.config.balloon.is_none()
        };
        for option in options(resource)
            .into_iter()
            .filter(|it| !lacks_holder(*it))
        {
            // A snapshot can have a size of the agent that equals the configured size before the rollback. The baseline then does
            // not count it as scaled.
            let is_from_snapshot = edition.holder == Some(option)
                && !file.is_pending(option)
                && (file.in_parent(resource)).is_some_and(|then| agree(&then, &active, option));
            if timing == Timing::Adopt && (file.starts_scaled(option) || is_from_snapshot)
                || (may_keep || agree(&before, &edition.written, option))
                    && keeps_agents_value(file, option, &edition.written, &at_start)
            {
                at_start = overlay(&at_start, &active, &[option]);
                running = overlay(&running, &edition.written, &[option]);
                kept.push(option);
            }
        }

        let earlier = self
            .recent(resource)
            .skip(1)
            .find(|it| it.holder.is_some() && agree(&it.written, &before, top(&before)));
        let earlier = earlier.filter(|_| timing == Timing::Restore);
        let may_raise = matches!(timing, Timing::Raise | Timing::Adopt)
            || timing == Timing::Restore && earlier.is_none();
        let mut live = Vec::new();
        if file.is_vm() {
            if resource == Resource::Memory {
                change.balloon = self.hold_balloon(&mut running, &edition, earlier, may_raise);
            }
            if may_raise && file.held_at(&running) < edition.amount() {
                let names = rules::live_options(file.config, &file.with(&at_start), resource);
                let named = at_start.iter().filter(|(it, _)| names.contains(&it.name()));
                live.extend(
                    named.filter_map(|(it, value)| Some(Setting::new(it.name(), value.as_ref()?))),
                );
            }
            running = overlay(
                &running,
                &edition.written,
                &self.idle_options(&running, &edition),
            );
        }
        let mut now = running.clone();
        now.retain(|option, _| {
            let is_raised = *option == SizeOption::Balloon && change.balloon.is_some();
            !agree(&running, &before, *option)
                && (!file.is_scaled(*option) || is_raised)
                && !kept.contains(option)
                || lacks_holder(*option)
        });

        let running = self.running_edition(&running, &live, &edition);
        change.live.extend(live);
        change.targets.push(Target {
            edition,
            running,
            at_start,
            now,
        });
    }

    /// Sets the balloon among the `running` values for the time until the VM has `edition`. Returns the memory that the VM must get.
    fn hold_balloon(
        &self,
        running: &mut Values,
        edition: &Edition,
        earlier: Option<&Edition>,
        may_raise: bool,
    ) -> Option<Mib> {
        let file = &self.file;
        let before = file.options(running);
        let (ceiling, is_held) = (before.memory, before.shares == Some(0));
        let mut balloon = before.most_memory();
        let size = Mib::from_f64(edition.amount());
        if let Some(earlier) = earlier {
            balloon = file.options(&earlier.written).most_memory();
        } else if may_raise && is_held && balloon < size && size <= ceiling {
            // The overhead of a higher ceiling waits for the power cycle.
            let next = file.options(&edition.written);
            balloon = if next.memory > ceiling {
                size
            } else {
                next.most_memory()
            };
        } else if edition.holder.is_none() || is_held && before.balloon.is_some() {
            return None;
        }
        // Any `qm set` applies a pending `shares`, and Revert is refused beside a pending `balloon` unless there is an active one.
        running.insert(SizeOption::Shares, Some("0".to_owned()));
        if !file.config.has_balloon() {
            return None;
        }
        running.insert(SizeOption::Balloon, Some(balloon.0.to_string()));
        let was_lower = before.auto_ballooning().can_lower() || before.most_memory() < balloon;
        // A VM that has grown to less than the new size gets that size at once, because no agent raises it after an opt-out.
        let has = file.config.balloon;
        let is_overtaken = is_held && before.balloon < has && has < Some(balloon);
        let is_agents = file.is_scaled(SizeOption::Balloon) && has.is_some();
        (was_lower && (!is_agents || is_overtaken)).then_some(balloon)
    }

    /// The options of a plain `edition` that make no difference to a QEMU with the `running` values, so that they need not wait.
    fn idle_options(&self, running: &Values, edition: &Edition) -> Vec<SizeOption> {
        let (file, ceiling) = (&self.file, self.file.ceiling(running));
        let [_, holder, third] = options(edition.resource());
        let is_idle = !edition.is_prepared()
            && self.state(edition.resource()).is_prepared()
            && file.held_at(running) == ceiling
            && edition.amount() >= ceiling
            && !file.is_scaled(holder);
        // The balloon device comes and goes only with a power cycle.
        let has_device = |values| number(values, holder) != Some(0);
        let fits = has_device(running) == has_device(&edition.written)
            && file.fits(&overlay(running, &edition.written, &[holder]));
        let all = [
            (holder, fits),
            (
                third,
                third == SizeOption::Shares && (fits || !has_device(running)),
            ),
        ];
        Vec::from_iter(
            all.into_iter()
                .filter(|(_, can)| is_idle && *can)
                .map(|(option, _)| option),
        )
    }

    /// The edition of a VM that has the `running` values and gets the `live` ones, while it waits for `edition`.
    fn running_edition(&self, running: &Values, live: &[Setting], edition: &Edition) -> Edition {
        let (file, resource) = (&self.file, edition.resource());
        let (state, running) = (self.state(resource), with_settings(running, live));
        let known = [edition].into_iter().chain(self.recent(resource));
        let mut known = known.filter(|it| are_same(&it.written, &running));
        // After a rollback, the baseline can still have values of a preparation. They must not become plain values.
        let has_leftovers = matches!(state, State::Incomplete(_))
            && self.classified(resource).origin == Origin::Restored;
        let is_unprepared = !state.is_prepared()
            && !has_leftovers
            && self.recent(resource).all(|it| !it.is_prepared());
        // An edit that is followed is no edition of its own.
        let is_as_is = |it: &&Edition| matches!(state, State::Edited(edit) if edit.as_is == **it);
        if let Some(known) =
            known.find(|it| !is_as_is(it) || file.held_at(&running) < edition.amount())
        {
            // An edit that deletes an option applies at once, so Revert and a rollback must not bring that option back.
            let before = file.running(resource);
            let mut deleted = known.differences(&before);
            deleted.retain(|it| matches!(state, State::Edited(_)) && text(&before, *it).is_none());
            return Edition {
                plain: overlay(&known.plain, &before, &deleted),
                ..known.clone()
            };
        }
        let mut interim = if is_unprepared {
            let plain = with_settings(&file.running(resource), live);
            state.edition().followed_by(file, plain, running)
        } else {
            // If the VM keeps an earlier size for now, Revert must end on that size.
            let is_kept = |earlier: &&Edition| {
                earlier.size != edition.size
                    && agree(&earlier.written, &running, top(&running))
                    && file.held_at(&earlier.written) == file.held_at(&running)
            };
            let earlier = self.classified(resource).history.active();
            let edition = earlier.filter(is_kept).unwrap_or(edition);
            let mut interim = edition.followed_by(file, edition.plain.clone(), running);
            let size = edition.amount().min(file.held_at(&interim.written));
            interim.size = Some(resource.amount(size));
            interim
        };
        interim.is_interim = interim.is_prepared();
        interim
    }

    /// Makes `change` in a copy of the file. A VM that `runs` gets pending values.
    ///
    /// # Errors
    /// The reason why the VM would no longer start.
    pub fn apply(&self, change: &Change, runs: bool) -> Result<Applied, String> {
        let file = &self.file;
        let mut values = change.differences(file.lines);
        let lines = self.new_lines(change, runs);
        let args = lines.at_next_start("args");
        if args != file.lines.at_next_start("args") {
            values.insert("args".to_owned(), as_stored("args", args));
        }
        let text = lines.text();
        let config = VmConfig::parse(&text);
        if let (None, Some(why)) = (start_fault(file.config), start_fault(&config)) {
            return Err(why);
        }

        let (mut record, mut configured) = (change.record.clone(), file.configured);
        for resource in &change.prepared_for {
            record.awaited.forget_dropped(*resource, file.lines);
        }
        record.awaited.record_write(file.lines, &lines, &config);
        let mut touched = Vec::from_iter(
            change
                .others
                .keys()
                .filter_map(|it| crate::file::option_named(it)),
        );
        for option in &touched {
            // A repaired size gives no range, so its loss declines no preparation.
            record.awaited.forget(option.name());
            if !config.is_pending(option.name()) {
                configured.set(*option, config.configured_options().get(*option));
            }
        }
        for target in &change.targets {
            let resource = target.edition.resource();
            let is_pending = |option: SizeOption| config.is_pending(option.name());
            let history: &mut History = record.histories.entry(resource).or_default();
            history.snapshots = history.snapshots_in(file);
            history.is_pending = options(resource).into_iter().any(is_pending);
            if history.is_pending || history.editions.is_empty() {
                let before = self.state(resource).edition();
                history.push(
                    if history.is_pending {
                        &target.running
                    } else {
                        before
                    }
                    .clone(),
                );
            }
            history.push(target.edition.clone());
            history.generation.clone_from(&config.generation);
            for option in options(resource) {
                // The baseline describes the running guest. A pending value enters it with the power cycle or with `qm set`.
                let is_live = runs && change.live.iter().any(|it| it.option == option.name());
                let edition = if is_pending(option) {
                    &target.running
                } else {
                    &target.edition
                };
                if !is_live {
                    configured.set(option, file.options(&edition.written).get(option));
                }
                touched.push(option);
            }
        }
        for option in &touched {
            let entry = self.written_entry(*option, &config, &lines);
            record.written.insert(option.name().to_owned(), entry);
        }
        touched.retain(|option| *option != SizeOption::Cores || config.kind() == GuestKind::Lxc);
        if file.is_vm() {
            configured.cores = None;
            configured.max_vcpus = config.max_vcpus();
            configured.virtio_mem = config.configured_options().virtio_mem;
        }

        let after = GuestFile {
            config: &config,
            lines: &lines,
            configured,
            noted: configured,
            unfinished: &[],
        };
        let mut intent = if is_of(&self.stored, file) {
            self.stored.clone()
        } else {
            Record::default()
        };
        (intent.uuid, intent.uid) = (record.uuid.clone(), record.uid.clone());
        let record_after = record.clone();
        intent.intent = Some(Box::new(Intent { values, record }));
        Ok(Applied {
            intent,
            notes: Preparation::new(after, record_after.clone()).notes(),
            configured: Vec::from_iter(touched.into_iter().map(|it| (it, configured.get(it)))),
            own_pending: Vec::from_iter(
                record_after
                    .own_pending(&lines)
                    .into_iter()
                    .map(str::to_owned),
            ),
            record: record_after,
            text,
        })
    }

    /// The `args` of the next start after `change`. While our value is pending, the admin's words come from the active line.
    pub(crate) fn args_after(&self, change: &Change) -> Option<String> {
        let (lines, next) = (self.file.lines, self.file.config.next());
        let (mut device, mut deflates) = (change.virtio_mem, change.deflation);
        let mut args = lines.at_next_start("args").map(str::to_owned);
        if self.record.awaited.has_own_args(lines) {
            args = lines.active("args").map(str::to_owned);
            device = device.or(Some(
                next.virtio_mem
                    .map_or(DeviceChange::Remove, DeviceChange::Set),
            ));
            let has_argument = lines
                .at_next_start("args")
                .is_some_and(|args| args.contains(deflation::ARGUMENT));
            deflates = deflates.or(self.record.deflate_on_oom.then_some(has_argument));
        }
        if let Some(deflates) = deflates {
            let rest = args.as_deref().and_then(deflation::removed_from);
            args = rest.or(args).filter(|rest| !rest.is_empty());
            if deflates {
                args = Some(deflation::added_to(args.as_deref()));
            }
        }
        if device.is_none() && deflates.is_none() {
            return args;
        }
        // The device always comes first, so that the same parts give the same text.
        Device::replaced_in(
            args.as_deref(),
            device.map_or(next.virtio_mem, DeviceChange::device),
        )
    }

    fn new_lines(&self, change: &Change, runs: bool) -> ConfigLines {
        let mut lines = self.file.lines.clone();
        let args = Some(self.args_after(change))
            .filter(|args| args.as_deref() != lines.at_next_start("args"));
        let now = change.targets.iter().flat_map(|target| &target.now);
        for (option, value) in now.filter(|_| runs) {
            lines.set_now(option.name(), value.as_deref());
        }
        let sizes = change.targets.iter().flat_map(|target| &target.at_start);
        let sizes = sizes.map(|(option, value)| (option.name(), value));
        let others = (change.others.iter()).map(|(name, value)| (name.as_str(), value));
        for (name, value) in sizes
            .chain(others)
            .chain(args.iter().map(|it| ("args", it)))
        {
            let value = value.as_deref();
            if runs || lines.active(name) == value {
                lines.set_pending(name, value);
            } else {
                lines.set_now(name, value);
            }
        }
        lines
    }

    /// The entry about `option` in the record, for the new file with this `config` and these `lines`.
    fn written_entry(&self, option: SizeOption, config: &VmConfig, lines: &ConfigLines) -> Written {
        // The agent sees an unset `vcpus` as the number of all vCPUs.
        let active = |config: &VmConfig, lines: &ConfigLines| match option {
            SizeOption::Vcpus => Some(config.plugged_vcpus().to_string()),
            _ => lines.active(option.name()).map(str::to_owned),
        };
        let from = active(config, lines);
        let last = self.record.written.get(option.name());
        let mut earlier = Vec::from_iter(last.and_then(|it| it.earlier.last().cloned()));
        earlier.extend(last.map(|it| it.from.clone()));
        earlier.push(active(self.file.config, self.file.lines));
        earlier.retain(|value| *value != from);
        earlier.dedup();
        Written {
            from,
            to: lines.at_next_start(option.name()).map(str::to_owned),
            is_overwritten: false,
            earlier,
        }
    }

    /// What the notes of the VM should say; `None` if it is not prepared.
    fn notes(&self) -> Option<Notes> {
        let mut line = Line {
            deflate_on_oom: self.deflates(),
            template: self
                .record
                .for_clones
                .map(|it| it.template)
                .filter(|_| self.is_prepared()),
            ..Line::default()
        };
        for (name, option) in self.features() {
            let mut option = option.clone();
            let value = self.file.lines.at_next_start(name);
            option.values.retain(|it| Some(it.as_str()) == value);
            line.features.insert(name.clone(), option);
        }
        for resource in Resource::ALL
            .into_iter()
            .filter(|it| self.state(*it).is_prepared())
        {
            let history = &self.classified(resource).history;
            let editions = history.running().into_iter().chain(history.editions.last());
            line.editions.insert(resource, editions.cloned().collect());
        }
        let [cpu, memory] = Resource::ALL.map(|resource| self.state(resource).edition());
        let has_ceiling = cpu.has_ceiling(&self.file) || memory.has_ceiling(&self.file);
        let size = (
            Cores::whole(cpu.amount().ceil() as u32),
            Mib::from_f64(memory.amount()),
        );
        Some(Notes {
            line: line.text()?,
            size: has_ceiling.then_some(size),
        })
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
    if !file.is_scaled(option) {
        return false;
    }
    let is = file.config.configured_options();
    let [has, own, new] = [is, file.configured, file.options(wanted)].map(|it| it.get(option));
    let rank = SizeOption::rank;
    let is_reduced = rank(has) < rank(own);
    let is_on_the_way = SizeOption::is_between(new, own, has);
    let active = file.active(crate::file::resource_of(wanted));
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
