//! The changes that `rightsize` and its undo ask for. They keep the preparation, so the two undos work in either order.

use crate::change::{Change, Timing};
use crate::file::{Values, agree, options, overlay, with_settings};
use crate::record::{Layers, SizeChange};
use crate::{Preparation, is_of};
use vm_autoscale_model::report::{Resized, Rightsized};
use vm_autoscale_model::{Amount, GuestKind, Moment, Resource, SizeOption};
use vm_autoscale_options::StartNodes;
use vm_autoscale_options::advice::resize as rules;

/// The requested change of one resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resize {
    To(Amount),
    /// Bring back the size from before the last change.
    Undo(Resource),
}

impl Resize {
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
    /// Whether a running VM may get a larger size at once.
    pub may_raise: bool,
}

/// A change of the configured size.
#[derive(Debug, Clone)]
pub struct ResizePlan {
    /// The configured size at the next start, without this change.
    pub from: Amount,
    pub to: Amount,
    /// Whether a running VM gets the new size only with a power cycle.
    pub is_pending: bool,
    /// The change of the options.
    pub change: Change,
}

/// The answer to a [`Resize`].
#[derive(Debug, Clone)]
pub enum ResizeOutcome {
    Unchanged,
    /// The guest keeps its size, for this reason.
    LeftOut(String),
    /// The guest can get the size.
    Change(Box<ResizePlan>),
}

impl Preparation<'_> {
    /// The changes of `rightsize` that can be undone in the guest.
    pub fn rightsized(&self) -> Option<Rightsized> {
        let steps = Resource::ALL.map(|resource| self.last_step(resource));
        let at = steps.iter().flatten().map(|step| step.at).max()?;
        let [cpu, memory] = steps.map(|step| {
            step.map(|step| Resized {
                from: step.from.value(),
                to: step.to.value(),
                pending: self.is_size_pending(step.to.resource()),
            })
        });
        Some(Rightsized { at, cpu, memory })
    }

    fn is_size_pending(&self, resource: Resource) -> bool {
        let [running, next] = self.sizes(resource);
        running != next
    }

    /// The last change of `resource`, unless it is undone or somebody has set another size since.
    fn last_step(&self, resource: Resource) -> Option<&SizeChange> {
        let now = self.layers(resource).plain;
        let step = self.record.resized.get(&resource).filter(|step| !step.is_undo)?;
        (now == step.after.plain || self.file.size(&now) == Some(step.to)).then_some(step)
    }

    /// Explains why `resource` cannot be undone although the guest still has the recorded size: the record has another
    /// identity. That can be a reused VMID, or just a container with a new network card.
    fn lost_undo(&self, resource: Resource) -> Option<String> {
        let stored = &self.stored;
        let config = self.file.config;
        let step = stored.resized.get(&resource)?;
        let is_lost = !step.is_undo
            && Some(step.to) == self.file.size(&self.layers(resource).plain)
            && !is_of(stored, &self.file)
            && (stored.uid.is_none() || config.uid.is_none());
        let identifier = match config.kind() {
            GuestKind::Qemu => "UUID",
            GuestKind::Lxc => "MAC address",
        };
        is_lost.then(|| {
            format!(
                "its {identifier} has changed since rightsize, so it may be a different guest; if it is the same one, set {} \
                 in Proxmox VE",
                step.from
            )
        })
    }

    /// The values after `now` for these `plain` ones. Overwritten sizes keep their ceiling, and the overhead of it.
    fn with_size(&self, now: &Layers, plain: Values) -> Layers {
        let file = &self.file;
        if now.plain == now.written {
            return Layers::plain(plain);
        }
        let overhead = file.held_at(&now.written) - file.held_at(&now.plain);
        let written =
            file.resized(&now.written, now.resource().amount(file.held_at(&plain) + overhead));
        Layers { written, plain }
    }

    /// The values from before `step`, for a guest that has those of `now`.
    fn before(&self, step: &SizeChange, now: &Layers) -> Layers {
        let file = &self.file;
        let before = &step.before;
        if *now == step.after {
            return before.clone();
        }
        let mut unchanged = options(now.resource()).to_vec();
        unchanged.retain(|option| agree(&now.plain, &step.after.plain, *option));
        let mut plain = overlay(&now.plain, &before.plain, &unchanged);
        let size = file.size(&before.plain).unwrap_or(step.from);
        if file.size(&plain) != Some(size) {
            plain = file.resized(&plain, size);
        }
        self.with_size(now, plain)
    }

    /// Plans `order`, which is given `at` this time.
    pub fn resize(&self, order: Resize, limits: &ResizeLimits, at: Moment) -> ResizeOutcome {
        let planned = self.plan_resize(order, limits, at);
        planned.unwrap_or_else(ResizeOutcome::LeftOut)
    }

    /// An error is the reason why the guest is left out.
    fn plan_resize(
        &self,
        order: Resize,
        limits: &ResizeLimits,
        at: Moment,
    ) -> Result<ResizeOutcome, String> {
        let file = &self.file;
        let resource = order.resource();
        let now = &self.layers(resource);
        let present = file.size(&now.plain);
        let last = self.last_step(resource);
        let new = match (order, last) {
            (Resize::To(size), _) if Some(size) == present => return Ok(ResizeOutcome::Unchanged),
            (Resize::To(size), _) => {
                self.check_resizable(resource)?;
                self.with_size(now, file.resized(&now.plain, size))
            }
            (Resize::Undo(_), Some(step)) => self.before(step, now),
            (Resize::Undo(_), None) => {
                let step = self.record.resized.get(&resource);
                let step = step.filter(|step| !step.is_undo && Some(step.from) != present);
                let replaced = step.map(|step| {
                    format!("its size was changed after rightsize; before, it was {}", step.from)
                });
                return self
                    .lost_undo(resource)
                    .or(replaced)
                    .map_or(Ok(ResizeOutcome::Unchanged), Err);
            }
        };
        let (from, to) = present.zip(file.size(&new.plain)).ok_or("it has all CPUs of its node")?;
        if new.written == now.written {
            return Ok(ResizeOutcome::Unchanged);
        }
        let was = file.with(&now.written);
        let target = file.with(&new.written);
        let obstacle = target.size_problem.clone().or_else(|| match order {
            Resize::To(_) => rules::doubt((&was, &target), resource, &limits.places),
            Resize::Undo(_) => rules::refusal(&target, resource, &limits.places),
        });
        if let Some(why) = obstacle {
            return Err(format!("it might not start with {to}: {why}"));
        }

        // The undo skips a size that was never active.
        let unused = if self.is_size_pending(resource) { last } else { None };
        let is_undo =
            matches!(order, Resize::Undo(_)) || unused.is_some_and(|step| step.from == to);
        let unused = if !is_undo { unused } else { None };
        let step = SizeChange {
            at,
            from: unused.map_or(from, |step| step.from),
            to,
            before: unused.map_or_else(|| now.clone(), |step| self.before(step, now)),
            after: new.clone(),
            is_undo,
        };
        let mut change = self.no_change();
        change.record.resized.insert(resource, step);
        self.set_size(
            &mut change,
            new.written.clone(),
            if limits.may_raise { Timing::Raise } else { Timing::Stay },
        );
        let is_pending = file.is_vm()
            && self.size_until_power_cycle(&change, &new.written) != file.size(&new.written);
        if new.plain != new.written {
            change.record.overwritten.retain(|layers| *layers != new);
            change.record.overwritten.push(new);
        }
        Ok(ResizeOutcome::Change(Box::new(ResizePlan { from, to, is_pending, change })))
    }

    /// The configured size of a running VM after the `change` to the `wanted` values.
    fn size_until_power_cycle(&self, change: &Change, wanted: &Values) -> Option<Amount> {
        let file = &self.file;
        let differences = change.differences(file.lines);
        let resource = crate::file::resource_of(wanted);
        let mut kept = options(resource).to_vec();
        kept.retain(|option| !differences.contains_key(option.name()) && !file.is_pending(*option));
        let mut running = overlay(&file.running(resource), wanted, &kept);
        for option in options(resource) {
            if file.lines.active(option.name()) == crate::file::text(wanted, option) {
                running = overlay(&running, wanted, &[option]);
            }
        }
        file.size(&with_settings(&running, &change.live))
    }

    fn check_resizable(&self, resource: Resource) -> Result<(), String> {
        if self.file.config.template {
            return Err("it is a template".to_owned());
        }
        let mut names = options(resource).map(SizeOption::name).into_iter().chain(["sockets"]);
        match names.find(|name| self.file.config.is_pending(name) && !self.waits_for(name)) {
            Some(name) => Err(format!(
                "it already has a pending change of `{name}`, which waits for a power cycle"
            )),
            None => Ok(()),
        }
    }
}
