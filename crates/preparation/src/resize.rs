//! The editions that `rightsize` and its undo ask for. They keep the preparation, so the two undos work in either order.

use crate::change::{Change, Timing};
use crate::file::{Values, agree, options, overlay};
use crate::record::{Edition, SizeChange};
use crate::{Preparation, is_of};
use vm_autoscale_model::report::{Resized, Rightsized};
use vm_autoscale_model::{Amount, Cores, GuestKind, Mib, Moment, Resource, SizeOption};
use vm_autoscale_pve::advice::{advise, resize as rules};
use vm_autoscale_pve::{Methods, StartNodes, TargetSize};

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
    /// Whether the maximum of the resource is a size and not a percentage. A prepared VM then keeps its ceiling.
    pub keeps_ceiling: bool,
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
        let now = self.state(resource).edition();
        let step = now.rightsize.as_ref().filter(|step| !step.is_undo)?;
        (now.plain == step.after.plain || now.size == Some(step.to)).then_some(step)
    }

    /// Explains why `resource` cannot be undone although the guest still has the recorded size: the record has another
    /// identity. That can be a reused VMID, or just a container with a new network card.
    fn lost_undo(&self, resource: Resource) -> Option<String> {
        let (stored, config) = (&self.stored, self.file.config);
        let newest = stored.histories.get(&resource)?.editions.last()?;
        let step = newest.rightsize.as_ref()?;
        let is_lost = !step.is_undo
            && Some(step.to) == self.state(resource).edition().size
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

    /// The edition after `now` with these `plain` values. A prepared VM gets what `prepare` advises for its new ceiling.
    fn with_size(&self, now: &Edition, plain: Values, limits: &ResizeLimits) -> Edition {
        let file = &self.file;
        let (Some(holder), Some(from), Some(to)) = (now.holder, now.size, file.size(&plain)) else {
            return now.unprepared(file, plain);
        };
        let ceiling = if now.has_ceiling(file) {
            let config = file.with(&now.written);
            rules::ceiling(&config, (from, to), limits.keeps_ceiling, &limits.places)
        } else {
            to
        };
        let wish = TargetSize {
            cpu: Cores::from_f64(ceiling.value()),
            memory: Mib::from_f64(ceiling.value()),
            host_cpus: limits.places.here.cpus.unwrap_or_default(),
        };
        let methods = Methods {
            vcpus: holder == SizeOption::Vcpus,
            cpu_limit: holder == SizeOption::Cpulimit,
            balloon: holder == SizeOption::Balloon,
            ceiling: holder == SizeOption::Balloon,
            ..Methods::NONE
        };
        // The first preparation has settled that the guest is Linux.
        let advice = advise(&file.with(&plain).as_linux(), &limits.places, wish, methods);
        self.prepared_like(now, plain, &advice.settings())
    }

    /// The edition from before `step`, for a guest that has `now`.
    fn before(&self, step: &SizeChange, now: &Edition, limits: &ResizeLimits) -> Edition {
        let (file, before) = (&self.file, &step.before);
        if now.layers() == step.after {
            let mut edition = now.followed_by(file, before.plain.clone(), before.written.clone());
            // An edit can have stayed a ceiling.
            edition.size = Some(
                now.resource()
                    .amount(edition.amount().min(step.from.value())),
            );
            return edition;
        }
        let mut unchanged = options(now.resource()).to_vec();
        unchanged.retain(|option| agree(&now.plain, &step.after.plain, *option));
        let mut plain = overlay(&now.plain, &before.plain, &unchanged);
        let size = file.size(&before.plain).unwrap_or(step.from);
        if file.size(&plain) != Some(size) {
            plain = file.resized(&plain, size);
        }
        self.with_size(now, plain, limits)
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
        let (file, resource) = (&self.file, order.resource());
        let (now, last) = (self.state(resource).edition(), self.last_step(resource));
        let mut new = match (order, last) {
            (Resize::To(size), _) if Some(size) == now.size => return Ok(ResizeOutcome::Unchanged),
            (Resize::To(size), _) => {
                self.check_resizable(resource)?;
                self.with_size(now, file.resized(&now.plain, size), limits)
            }
            (Resize::Undo(_), Some(step)) => self.before(step, now, limits),
            (Resize::Undo(_), None) => {
                let step = now.rightsize.as_ref();
                let step = step.filter(|step| !step.is_undo && Some(step.from) != now.size);
                let replaced = step.map(|step| {
                    format!(
                        "its size was changed after rightsize; before, it was {}",
                        step.from
                    )
                });
                return (self.lost_undo(resource).or(replaced))
                    .map_or(Ok(ResizeOutcome::Unchanged), Err);
            }
        };
        let (from, to) = now
            .size
            .zip(new.size)
            .ok_or("it has all CPUs of its node")?;
        if new.written == now.written {
            return Ok(ResizeOutcome::Unchanged);
        }
        let (was, target) = (file.with(&now.written), file.with(&new.written));
        let obstacle = target.size_problem.clone().or_else(|| match order {
            Resize::To(_) => rules::doubt((&was, &target), resource, &limits.places),
            Resize::Undo(_) => rules::refusal(&target, resource, &limits.places),
        });
        if let Some(why) = obstacle {
            return Err(format!("it might not start with {to}: {why}"));
        }

        // The undo skips a size that was never active.
        let unused = last.filter(|_| self.is_size_pending(resource));
        let is_undo =
            matches!(order, Resize::Undo(_)) || unused.is_some_and(|step| step.from == to);
        let unused = unused.filter(|_| !is_undo);
        new.rightsize = Some(SizeChange {
            at,
            from: unused.map_or(from, |step| step.from),
            to,
            before: unused.map_or_else(
                || now.layers(),
                |step| self.before(step, now, limits).layers(),
            ),
            after: new.layers(),
            is_undo,
        });
        let timing = if limits.may_raise {
            Timing::Raise
        } else {
            Timing::Stay
        };
        let change = self.change_to(new, timing);
        Ok(ResizeOutcome::Change(Box::new(ResizePlan {
            from,
            to,
            is_pending: file.is_vm() && change.running_size(resource) != Some(to),
            change,
        })))
    }

    fn check_resizable(&self, resource: Resource) -> Result<(), String> {
        if self.file.config.template {
            return Err("it is a template".to_owned());
        }
        let mut names = options(resource)
            .map(SizeOption::name)
            .into_iter()
            .chain(["sockets"]);
        match names.find(|name| self.file.config.is_pending(name) && !self.waits_for(name)) {
            Some(name) => Err(format!(
                "it already has a pending change of `{name}`, which waits for a power cycle"
            )),
            None => Ok(()),
        }
    }
}
