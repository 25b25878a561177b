//! Changes the configured size of a guest for `rightsize` and `rightsize --undo`.
//!
//! A guest has two sets of values: the *actual* ones, and the *plain* ones that it would have without `prepare`. A new size
//! changes both, so the two undos work in either order. A running VM gets pending values, as in [`undo`](super::undo).

use std::collections::BTreeMap;

use super::record::{Changes, Layers, SizeChange};
use super::{OwnedConfig, Record, Sizes, Values, own_pending};
use crate::authorization::{Denied, read_config_text};
use crate::baseline::is_between;
use crate::facts::VmFacts;
use crate::files::{FilesError, SharedFiles, facts_path};
use vm_autoscale_host::clock;
use vm_autoscale_model::report::{Resized, Rightsized};
use vm_autoscale_model::{
    Amount, ConfiguredOptions, GuestKind, Identity, NodeName, Resource, Setting, SizeOption, VmId,
};
use vm_autoscale_pve::advice::resize::{self as rules, size_of};
use vm_autoscale_pve::config_file::ConfigLines;
use vm_autoscale_pve::{StartNodes, VmConfig};

/// The requested change of one resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resize {
    /// Give the guest this size.
    To(Amount),
    /// Bring back the size from before the last change.
    Undo(Resource),
}

impl Resize {
    /// The resource.
    pub fn resource(self) -> Resource {
        match self {
            Self::To(size) => size.resource(),
            Self::Undo(resource) => resource,
        }
    }
}

/// What bounds a new size.
#[derive(Debug, Clone)]
pub struct ResizeLimits {
    /// The nodes on which the guest can start.
    pub places: StartNodes,
    /// Whether the maximum of the resource is a size and not a percentage. A prepared VM then keeps its ceiling.
    pub keeps_ceiling: bool,
}

/// A change of the configured size, for the configuration from which it was derived.
#[derive(Debug, Clone)]
pub struct ResizePlan {
    /// The configured size at the next start, without this change.
    pub from: Amount,
    /// The new size.
    pub to: Amount,
    /// The options to change in the configuration; `None` deletes one. A size that the agent set stays if it still fits.
    pub values: BTreeMap<String, Option<String>>,
    /// Those of `values` that raise a running VM to the new size at once.
    pub live: Vec<Setting>,
    /// The values that become pending again after `live`, which gives the running VM only a part of them.
    pub after_live: Vec<Setting>,
    /// Whether a running VM has the new size only through `live` or a power cycle.
    pub is_pending: bool,
    /// The configured values of the resource.
    target: Values,
    /// The part of the record that the change replaces.
    pub(super) changes: Changes,
}

/// The answer to a [`Resize`].
#[derive(Debug, Clone)]
pub enum ResizeOutcome {
    /// The guest has the size already.
    Unchanged,
    /// The guest keeps its size, for this reason.
    LeftOut(String),
    /// The guest can get the size.
    Change(Box<ResizePlan>),
}

/// The changes of `rightsize` that can be undone in the guest `vm` of `node`. Does not wait for a missing file.
///
/// # Errors
/// The guest has a record, and that or another of its files cannot be read.
pub fn rightsized(
    files: &impl SharedFiles,
    node: &NodeName,
    vm: VmId,
) -> Result<Option<Rightsized>, Denied> {
    let stored = Record::read(files, vm)?;
    let has_step = |resource| stored.size_change(resource).is_some();
    if stored.planned.is_none() && !Resource::ALL.into_iter().any(has_step) {
        return Ok(None);
    }
    let text = read_config_text(files, node, vm)?;
    let facts = match files.read(&facts_path(vm))? {
        Some(_) => VmFacts::find(files, node, vm, &text)?,
        None => None,
    };
    Ok(OwnedConfig::new(node, vm, text, facts).rightsized(files)?)
}

impl OwnedConfig {
    /// The changes of `rightsize` that can be undone in the guest.
    ///
    /// # Errors
    /// The record cannot be read.
    pub fn rightsized(&self, files: &impl SharedFiles) -> Result<Option<Rightsized>, FilesError> {
        let record = self.preparation(files)?;
        let steps = Resource::ALL.map(|resource| self.last_step(&record, resource));
        let at = steps.iter().flatten().map(|step| step.at).max();
        let [cpu, memory] = steps.map(|step| {
            step.map(|step| Resized {
                from: step.from.value(),
                to: step.to.value(),
                pending: self.is_pending(&record, step.to.resource()),
            })
        });
        Ok(at.map(|at| Rightsized { at, cpu, memory }))
    }

    /// Explains why `resource` cannot be undone although the guest still has the recorded size: the record has another
    /// identity. That can be a reused VMID, or just a container with a new network card.
    fn lost_undo(
        &self,
        files: &impl SharedFiles,
        resource: Resource,
    ) -> Result<Option<String>, FilesError> {
        let record = Record::read(files, self.vm)?;
        let has_uids = record.uid.is_some() && self.config.uid.is_some();
        let is_same = Identity::new(&record.uuid, &record.uid).can_be(self.config.identity());
        let [_, size] = self.sizes(resource);
        let step = record
            .size_change(resource)
            .filter(|step| Some(step.to) == size);
        let identifier = match self.config.kind() {
            GuestKind::Qemu => "UUID",
            GuestKind::Lxc => "MAC address",
        };
        Ok(step.filter(|_| !is_same && !has_uids).map(|step| {
            format!(
                "its {identifier} has changed since rightsize, so it may be a different guest; if it is the same one, set {} \
                 in Proxmox VE",
                step.from
            )
        }))
    }

    /// Updates the preparation in `record` to the size that the guest really has. A rollback, or a revert of pending
    /// values, may have undone or redone a `rightsize`.
    pub(super) fn follow_rollback(&self, record: &mut Record) {
        for (resource, step) in record.changes.resized.clone() {
            let actual = self.layers(record, resource).actual;
            let mut sides = [step.before, step.after].into_iter();
            if let Some(side) = sides.find(|side| side.actual == actual && side.plain != actual) {
                for (name, option) in &mut record.changes.options {
                    if let Some(plain) = side.plain.get(name) {
                        option.before.clone_from(plain);
                    }
                }
                self.update_sizes(record, &side, resource);
            }
        }
    }

    /// The configured size of `resource` in the running guest, and at its next start.
    pub fn sizes(&self, resource: Resource) -> [Option<Amount>; 2] {
        let next = self.layers(&Record::default(), resource).actual;
        [
            size_of(&self.configured, resource),
            self.size(&next, resource),
        ]
    }

    fn is_pending(&self, record: &Record, resource: Resource) -> bool {
        size_of(&self.configured, resource)
            != self.size(&self.layers(record, resource).actual, resource)
    }

    pub(super) fn layers(&self, record: &Record, resource: Resource) -> Layers {
        let (mut actual, mut plain) = (Values::new(), Values::new());
        for name in rules::options(resource) {
            let value = match record.written.get(name) {
                Some(written) if written.is_overwritten => written.to.clone(),
                _ => self.configured_value(name),
            };
            let prepared = record.changes.options.get(name);
            let prepared = prepared.filter(|option| option.was_pending(value.as_deref()));
            let before = prepared.map_or_else(|| value.clone(), |option| option.before.clone());
            actual.insert(name.to_owned(), value);
            plain.insert(name.to_owned(), before);
        }
        Layers { actual, plain }
    }

    /// The configuration at the next start, with `values`.
    pub(super) fn with_values(&self, values: &Values) -> VmConfig {
        let mut lines = ConfigLines::new(&self.text);
        for (name, value) in values {
            lines.set_now(name, value.as_deref());
        }
        VmConfig::parse(&lines.text()).next().clone()
    }

    pub(super) fn size(&self, values: &Values, resource: Resource) -> Option<Amount> {
        size_of(&self.with_values(values).configured_options(), resource)
    }

    /// The last change of `resource`, unless somebody has set another size since.
    fn last_step<'r>(&self, record: &'r Record, resource: Resource) -> Option<&'r SizeChange> {
        let step = record.size_change(resource)?;
        let now = self.layers(record, resource);
        // A later `prepare` may have raised `balloon` by the memory that the guest's kernel needs for the ceiling.
        (now.plain == step.after.plain || self.size(&now.actual, resource) == Some(step.to))
            .then_some(step)
    }

    pub(super) fn resized(&self, values: &Values, size: Amount, ceiling: Option<Amount>) -> Values {
        let settings = rules::settings(&self.with_values(values), size, ceiling);
        let mut values = values.clone();
        values.extend(
            settings
                .into_iter()
                .map(|setting| (setting.option, Some(setting.value))),
        );
        values
    }

    /// The new values of a guest that has `now`, given the `plain` values for `size`. The ceiling of a prepared VM is
    /// adjusted too.
    fn following(
        &self,
        now: &Layers,
        plain: Values,
        size: Amount,
        limits: &ResizeLimits,
    ) -> Layers {
        if now.actual == now.plain {
            let actual = plain.clone();
            return Layers { actual, plain };
        }
        let [top, ..] = rules::options(size.resource());
        let is_raised = now.actual.get(top) != now.plain.get(top);
        let from = self.size(&now.plain, size.resource());
        let ceiling = from.filter(|_| is_raised).map(|from| {
            let config = self.with_values(&now.actual);
            rules::ceiling(&config, (from, size), limits.keeps_ceiling, &limits.places)
        });
        let actual = self.resized(&now.actual, size, ceiling);
        Layers { actual, plain }
    }

    /// The values from before `step`, for a guest that has `now`.
    fn before(&self, step: &SizeChange, now: &Layers, limits: &ResizeLimits) -> Layers {
        if *now == step.after {
            return step.before.clone();
        }
        let mut plain = now.plain.clone();
        for (name, value) in &mut plain {
            if step.after.plain.get(name) == Some(value) {
                *value = step.before.plain.get(name).cloned().flatten();
            }
        }
        let resource = step.from.resource();
        let size = self.size(&step.before.plain, resource).unwrap_or(step.from);
        if self.size(&plain, resource) != Some(size) {
            plain = self.resized(&plain, size, None);
        }
        self.following(now, plain, size, limits)
    }

    /// Plans `order`.
    ///
    /// # Errors
    /// The record cannot be read.
    pub fn plan_resize(
        &self,
        files: &impl SharedFiles,
        order: Resize,
        limits: &ResizeLimits,
    ) -> Result<ResizeOutcome, FilesError> {
        if let Resize::Undo(resource) = order
            && let Some(why) = self.lost_undo(files, resource)?
        {
            return Ok(ResizeOutcome::LeftOut(why));
        }
        let (stored, prepared) = (self.record(files)?, self.preparation(files)?);
        let planned = self.plan(stored, &prepared, order, limits);
        Ok(planned.unwrap_or_else(ResizeOutcome::LeftOut))
    }

    /// An error is the reason why the guest is left out.
    fn plan(
        &self,
        stored: Record,
        prepared: &Record,
        order: Resize,
        limits: &ResizeLimits,
    ) -> Result<ResizeOutcome, String> {
        let resource = order.resource();
        let now = self.layers(prepared, resource);
        let (last, from) = (
            self.last_step(prepared, resource),
            self.size(&now.actual, resource),
        );
        let new = match (order, last) {
            (Resize::To(size), _) if Some(size) == from => return Ok(ResizeOutcome::Unchanged),
            (Resize::To(size), _) => {
                self.check_resizable(prepared, resource)?;
                self.following(&now, self.resized(&now.plain, size, None), size, limits)
            }
            (Resize::Undo(_), Some(step)) => self.before(step, &now, limits),
            (Resize::Undo(_), None) => {
                let step = prepared.size_change(resource);
                return match step.filter(|step| Some(step.from) != from) {
                    Some(step) => Err(format!(
                        "its size was changed after rightsize; before, it was {}",
                        step.from
                    )),
                    None => Ok(ResizeOutcome::Unchanged),
                };
            }
        };
        let (was, target) = (self.with_values(&now.actual), self.with_values(&new.actual));
        let (from, to) = from
            .zip(size_of(&target.configured_options(), resource))
            .ok_or("it has all CPUs of its node")?;
        if new.actual == now.actual {
            return Ok(ResizeOutcome::Unchanged);
        }
        let obstacle = target.size_problem.clone().or_else(|| match order {
            Resize::To(_) => rules::doubt((&was, &target), resource, &limits.places),
            Resize::Undo(_) => rules::refusal(&target, resource, &limits.places),
        });
        if let Some(why) = obstacle {
            return Err(format!("it might not start with {to}: {why}"));
        }

        let mut record = stored;
        self.update_preparation(&mut record, prepared, &new);
        if !prepared.changes.options.is_empty() {
            record.changes.is_undone = false;
            self.update_sizes(&mut record, &new, resource);
        }
        // The undo skips a size that was never active.
        let unused = last.filter(|_| self.is_pending(prepared, resource));
        let is_undo =
            matches!(order, Resize::Undo(_)) || unused.is_some_and(|step| step.from == to);
        let unused = unused.filter(|_| !is_undo);
        let step = SizeChange {
            at: self.at,
            from: unused.map_or(from, |step| step.from),
            to,
            before: unused.map_or_else(|| now.clone(), |step| self.before(step, &now, limits)),
            after: new.clone(),
            is_undo,
        };
        record.changes.resized.insert(resource, step);
        let plan = self.plan_for((from, to), new.actual, record.changes);
        Ok(ResizeOutcome::Change(Box::new(plan)))
    }

    fn check_resizable(&self, record: &Record, resource: Resource) -> Result<(), String> {
        if self.config.template {
            return Err("it is a template".to_owned());
        }
        let ours = own_pending(record, &self.config, &self.text);
        let is_foreign = |name: &&str| {
            self.config.is_pending(name)
                && !ours.iter().any(|option| option == name)
                && !self.has_pending(record, name)
        };
        let mut names = rules::options(resource).into_iter().chain(["sockets"]);
        match names.find(is_foreign) {
            Some(name) => Err(format!(
                "it already has a pending change of `{name}`, which waits for a power cycle"
            )),
            None => Ok(()),
        }
    }

    /// Makes `record` describe a preparation of the guest with the `new` values, if it is `prepared`.
    fn update_preparation(&self, record: &mut Record, prepared: &Record, new: &Layers) {
        for ((name, actual), plain) in new.actual.iter().zip(new.plain.values()) {
            if actual != plain || self.has_pending(prepared, name) {
                let option = record.changes.options.entry(name.clone()).or_default();
                option.before.clone_from(plain);
                option.pending.extend(actual.clone());
            } else if let Some((option, value)) =
                record.changes.options.get_mut(name).zip(actual.as_ref())
            {
                // An earlier `prepare` can have had the same value.
                option.pending.remove(value);
            }
        }
    }

    pub(super) fn update_sizes(&self, record: &mut Record, new: &Layers, resource: Resource) {
        if let Some((base, ceiling)) = &mut record.changes.sizes {
            let plain = Sizes::of(&self.with_values(&new.plain).configured_options());
            let actual = self.with_values(&new.actual);
            match resource {
                Resource::Cpu => (base.vcpus, ceiling.vcpus) = (plain.vcpus, actual.max_vcpus()),
                Resource::Memory => (base.memory, ceiling.memory) = (plain.memory, actual.memory),
            }
        }
    }

    /// The plan that makes `target` the configured values.
    pub(super) fn plan_for(
        &self,
        (from, to): (Amount, Amount),
        target: Values,
        changes: Changes,
    ) -> ResizePlan {
        let (resource, lines) = (to.resource(), ConfigLines::new(&self.text));
        let wanted = self.with_values(&target);
        let active = |name: &str| lines.active(name).map(str::to_owned);
        let mut values = target.clone();
        for name in rules::options(resource) {
            if self.keeps_agents_value(name, &wanted.configured_options(), &values) {
                values.insert(name.to_owned(), active(name));
            }
        }
        // The configured values that the running guest has without a command.
        let mut running = self.configured;
        for option in self.size_options(resource) {
            if values.get(option.name()) == Some(&active(option.name())) {
                running.set(option, wanted.configured_options().get(option));
            }
        }
        let mut live = Vec::new();
        let size = size_of(&running, resource);
        if self.config.kind() == GuestKind::Qemu
            && size.is_some_and(|size| size.value() < to.value())
        {
            let names = rules::live_options(&self.config, &self.with_values(&values), resource);
            let setting = |name| Some(Setting::new(name, values.get(name)?.as_ref()?));
            live.extend(names.into_iter().filter_map(setting));
        }
        values.retain(|name, value| lines.at_next_start(name) != value.as_deref());
        ResizePlan {
            from,
            to,
            values,
            live,
            after_live: Vec::new(),
            is_pending: self.config.kind() == GuestKind::Qemu && size != Some(to),
            target,
            changes,
        }
    }

    /// The options of `resource` that the baseline has.
    fn size_options(&self, resource: Resource) -> impl Iterator<Item = SizeOption> {
        let is_vm = self.config.kind() == GuestKind::Qemu;
        SizeOption::ALL.into_iter().filter(move |option| {
            rules::options(resource).contains(&option.name())
                && !(is_vm && *option == SizeOption::Cores)
        })
    }

    /// Whether the agent's value of the option `name` stays in the file, so that `wanted` goes only into the baseline.
    /// The guest will start with `values`, in which the options before this one are final.
    fn keeps_agents_value(&self, name: &str, wanted: &ConfiguredOptions, values: &Values) -> bool {
        let Some(option) = self
            .agents_options()
            .into_iter()
            .find(|option| option.name() == name)
        else {
            return false;
        };
        let is = self.config.configured_options();
        let [has, own, new] = [&is, &self.configured, wanted].map(|options| options.get(option));
        let is_reduced = SizeOption::rank(has) < SizeOption::rank(own);
        let is_on_the_way = is_between(new, own, has);
        let next = self.with_values(values);
        // The agent raises a reduced VM to any size that the running QEMU can have.
        let is_owed = |most: u64| is_reduced && new > own && new <= Some(most);
        match (is.kind, option) {
            // A container that the agent has grown needs what it has.
            (GuestKind::Lxc, _) => {
                is_on_the_way || !is_reduced && SizeOption::rank(new) < SizeOption::rank(has)
            }
            // A release leaves the DIMMs of a running VM.
            (_, SizeOption::Memory) => new == own,
            (_, SizeOption::Vcpus) => {
                (is_on_the_way || is_owed(is.max_vcpus.into()))
                    && self.config.plugged_vcpus() <= next.max_vcpus()
            }
            (_, SizeOption::Balloon) => {
                (is_on_the_way || is_owed(is.memory.0)) && is.balloon <= Some(next.memory)
            }
            // With the agent's `shares: 0`, the configured minimum would be the size of the guest.
            (_, SizeOption::Shares) => next.balloon == is.balloon,
            _ => is_on_the_way,
        }
    }

    /// Stores that the guest is about to change by `plan`.
    ///
    /// # Errors
    /// The record cannot be read or written. The guest must not be changed.
    pub fn begin_resize(&self, files: &impl SharedFiles, plan: &ResizePlan) -> Result<(), Denied> {
        let mut intent = self.record(files)?;
        intent.planned = Some((plan.target.clone(), plan.changes.clone()));
        self.note_written(&mut intent, plan);
        Ok(intent.write(files, self.vm)?)
    }

    fn note_written(&self, record: &mut Record, plan: &ResizePlan) {
        let mut values = plan.values.clone();
        // A later `prepare` can make `vcpus` explicit before the new cores are active.
        if values.contains_key("cores") && self.with_values(&values).vcpus.is_none() {
            values.entry("vcpus".to_owned()).or_default();
        }
        for (name, value) in values {
            let written = self.written(&name, value);
            record.written.insert(name, written);
        }
    }

    /// Gives a VM the values of `plan`: pending ones if it `runs`. The caller has held the VM's lock since [`Self::read`].
    ///
    /// # Errors
    /// The VM would not start, or the files cannot be written. The call can be repeated with a new plan.
    pub fn resize(
        &self,
        files: &impl SharedFiles,
        plan: &ResizePlan,
        runs: bool,
    ) -> Result<(), Denied> {
        self.begin_resize(files, plan)?;
        let mut intent = self.record(files)?;
        self.write_values(files, &mut intent, &plan.values, |_| !runs)?;
        self.end_resize(files, plan)
    }

    /// Stores that the configuration has the values of `plan`. Those that are not pending enter the baseline.
    ///
    /// # Errors
    /// The files cannot be read or written.
    pub fn end_resize(&self, files: &impl SharedFiles, plan: &ResizePlan) -> Result<(), Denied> {
        let text = read_config_text(files, &self.node, self.vm)?;
        if let Some(mut facts) = VmFacts::find(files, &self.node, self.vm, &text)? {
            let (config, now) = (VmConfig::parse(&text), clock::now());
            facts.accept(&text, now);
            let (was, wanted) = (facts.baseline.own, self.with_values(&plan.target));
            let (mut own, mut names) = (was, Vec::new());
            for option in self.size_options(plan.to.resource()) {
                names.push(option.name());
                if !config.is_pending(option.name()) {
                    own.set(option, wanted.configured_options().get(option));
                }
            }
            // This also forgets the agent's recent values, so that the new size is not mistaken for one of them.
            facts.baseline.adopt_configured_options(&own, &names);
            let [is, next] = [&config, config.next()].map(VmConfig::configured_options);
            facts.baseline.accept_with_pending(&is, &next, &[], now);
            // A clone has its baseline in its notes, and needs a file only if the configured size has changed.
            if own != was || files.read(&facts_path(self.vm))?.is_some() {
                facts.write(files, self.vm)?;
            }
        }
        let mut record = self.record(files)?;
        (record.changes, record.planned) = (plan.changes.clone(), None);
        self.note_written(&mut record, plan);
        Ok(record.write(files, self.vm)?)
    }
}

#[cfg(test)]
mod tests;
