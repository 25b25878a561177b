//! Changes the configured size of a guest, and takes that back. The caller names the size; the plan decides whether the
//! guest and its node can take it.

use std::collections::VecDeque;

use vm_autoscale_cluster::{HaStatus, OwnedConfig, SharedFiles};
use vm_autoscale_model::report::Resized;
use vm_autoscale_model::{
    Amount, CapabilityCause, CpuMethod, GuestKind, LeftOut, MemoryMethod, Method, Mib,
    OutcomeCause, Resource, Selection, Setting, SizesSet, VmId, least_after_one_cut,
};
use vm_autoscale_preparation::{Resize, ResizeLimits, ResizeOutcome, ResizePlan};

use crate::{GuestCommand, Inputs, Plan, RecordChange, Refusal, Step, writing};

/// The states in which high availability moves the configuration file of a guest (pve-ha-manager: Manager.pm).
const MOVING: [&str; 4] = ["migrate", "relocate", "fence", "recovery"];
/// The largest part of a smaller size that the guest may need at the time of the command.
const MOST_NEEDED: f64 = 0.9;

/// The warning about each cut of a container's memory.
const LOWER_LIMIT: &str = "a lower limit frees no memory on the node; it can make a rare job run out of memory, slow down a database, or leave Java and \
    Node.js too small a heap";

/// The last words of a refusal if the memory would be enough without the VMs that have just stopped.
const IF_A_VM_RESTARTS: &str = " if a VM that has just stopped starts again; try again in a minute";

/// The plans for one resource, in their order.
#[derive(Debug, Clone, Copy)]
enum Phase {
    Repair,
    Change,
    ReadBack { from: Amount, to: Amount },
}

/// The command `rightsize`, or its undo. It changes one resource after the other.
#[derive(Debug, Clone)]
pub struct Rightsize {
    orders: VecDeque<Resize>,
    is_preview: bool,
    phase: Phase,
    /// The answer.
    pub set: SizesSet,
}

impl GuestCommand for Rightsize {
    fn plan(&mut self, inputs: &Inputs<'_, impl SharedFiles>) -> Result<Plan, Refusal> {
        let Some(&order) = self.orders.front() else {
            return Ok(Plan::last([]));
        };
        let guest = inputs.guest;
        let exclusion = match (order, self.phase) {
            (Resize::To(_), Phase::Repair | Phase::Change) => inputs.exclusion()?,
            _ => None,
        };
        let mut plan = match (self.phase, exclusion) {
            (_, Some(why)) => self.leave_out(order.resource(), why),
            // The agent can have replaced a pending value a moment ago.
            (Phase::Repair, None) if !self.is_preview && busy(inputs)?.is_none() => {
                let plan = writing::repair(inputs, false, inputs.settings.record_in_notes)?;
                if plan.steps.is_empty() {
                    self.change(inputs, order)?
                } else {
                    self.phase = Phase::Change;
                    plan
                }
            }
            (Phase::Repair | Phase::Change, None) => self.change(inputs, order)?,
            (Phase::ReadBack { from, to }, None) => {
                let [running, next] = guest.preparation(inputs.files)?.sizes(order.resource());
                if next != Some(to) {
                    return Err(OutcomeCause::ConfigChanged.to_string().into());
                }
                self.set.done = true;
                self.add_change(from, to, running != next)
            }
        };
        self.set.kind = guest.config.kind();
        plan.is_last = self.orders.is_empty();
        Ok(plan)
    }
}

impl Rightsize {
    /// The command that carries out `orders` for `vm`, or only shows their result if it `is_preview`.
    pub fn new(vm: VmId, orders: impl IntoIterator<Item = Resize>, is_preview: bool) -> Self {
        Self {
            orders: orders.into_iter().collect(),
            is_preview,
            phase: Phase::Repair,
            set: SizesSet::unchanged(vm, GuestKind::default()),
        }
    }

    /// The size that the steps of the last plan give to the guest.
    pub fn size_in_progress(&self) -> Option<Amount> {
        match self.phase {
            Phase::ReadBack { to, .. } => Some(to),
            Phase::Repair | Phase::Change => None,
        }
    }

    fn next_order(&mut self) -> Plan {
        self.orders.pop_front();
        self.phase = Phase::Repair;
        Plan::default()
    }

    fn leave_out(&mut self, resource: Resource, why: String) -> Plan {
        self.set.left_out.push(LeftOut { resource, why });
        self.next_order()
    }

    fn add_change(&mut self, from: Amount, to: Amount, is_pending: bool) -> Plan {
        let change = Some(Resized { from: from.value(), to: to.value(), pending: is_pending });
        match to.resource() {
            Resource::Cpu => self.set.cpu = change,
            Resource::Memory => self.set.memory = change,
        }
        self.next_order()
    }

    fn change(
        &mut self,
        inputs: &Inputs<'_, impl SharedFiles>,
        order: Resize,
    ) -> Result<Plan, Refusal> {
        let guest = inputs.guest;
        let resource = order.resource();
        let is_undo = matches!(order, Resize::Undo(_));
        let limits = fixed_limits(inputs, resource)?;
        let mut bounds = ResizeLimits { places: inputs.places()?.clone(), may_raise: true };
        let preparation = guest.preparation(inputs.files)?;
        let mut change = match preparation.resize(order, &bounds, guest.at) {
            ResizeOutcome::Unchanged => return Ok(self.next_order()),
            ResizeOutcome::LeftOut(why) => return Ok(self.leave_out(resource, why)),
            ResizeOutcome::Change(change) => change,
        };
        let (need, is_running_vm) = match guest.config.kind() {
            GuestKind::Qemu => (inputs.vm()?.need(&guest.config).ok(), inputs.vm()?.runs()),
            GuestKind::Lxc => (inputs.container()?.need.clone().ok().flatten(), false),
        };
        let [active, _] = preparation.sizes(resource);
        // An undo brings back a size that the admin has chosen. It is refused only where it would take memory that the
        // guest uses, and it waits for the power cycle if the node lacks the memory.
        let obstacle = container_obstacle(inputs, &change, is_undo)?
            .or_else(|| too_small(guest, &change, need?, is_undo));
        let obstacle = match obstacle {
            None if !is_undo => match outside_limits(guest.vm, change.to, limits) {
                None => too_deep_a_cut(inputs, active.unwrap_or(change.from), change.to)?,
                outside => outside,
            },
            obstacle => obstacle,
        };
        if let Some(why) = obstacle {
            return Ok(self.leave_out(resource, why));
        }
        if let Some(why) = lack_of_memory(inputs, &change, is_running_vm)? {
            bounds.may_raise = false;
            match preparation.resize(order, &bounds, guest.at) {
                ResizeOutcome::Change(pending) if is_undo => change = pending,
                _ => return Ok(self.leave_out(resource, why)),
            }
        }

        // A pending size that is replaced was never active.
        let to = change.to;
        let from = active.filter(|active| *active != to && !is_undo);
        let from = from.unwrap_or(change.from);
        if let Amount::Memory(size) = to
            && let Some(need) = need
            && need > size
        {
            self.set.warnings.push(format!(
                "it needs {need} now, which is more than the configured size of {size}"
            ));
        }
        let busy = busy(inputs)?;
        if guest.config.kind() == GuestKind::Lxc
            && resource == Resource::Memory
            && to.value() < from.value()
            && !is_undo
        {
            self.set.warnings.push(LOWER_LIMIT.to_owned());
        }
        if self.is_preview {
            let warning = busy.map(|why| format!("the command fails while {why}"));
            let warning = warning.filter(|warning| !self.set.warnings.contains(warning));
            self.set.warnings.extend(warning);
            return Ok(self.add_change(from, to, is_running_vm && change.is_pending));
        }
        if let Some(why) = busy {
            let why = format!("{why}; run the command again later");
            return Err(Refusal::Conflict(why));
        }
        let plan = match guest.config.kind() {
            GuestKind::Qemu => writing::write(inputs, change.change)?,
            GuestKind::Lxc => Plan::of(container_steps(guest, *change)),
        };
        self.phase = Phase::ReadBack { from, to };
        Ok(plan)
    }
}

fn container_steps(guest: &OwnedConfig, ResizePlan { to, change, .. }: ResizePlan) -> Vec<Step> {
    let setting = |(name, value): (String, Option<String>)| match value {
        Some(value) => Setting::new(&name, value),
        None => Setting::new("delete", name),
    };
    let values = change.differences(&guest.lines);
    let change = Box::new(change);
    let mut steps = vec![Step::Record(RecordChange::Begin(change.clone()))];
    steps.extend((!values.is_empty()).then(|| match to {
        Amount::Cpu(_) => Step::Configure(values.into_iter().map(setting).collect()),
        Amount::Memory(size) => Step::ResizeContainer(size),
    }));
    steps.extend([Step::Record(RecordChange::End(change)), Step::UpdateNotes]);
    steps
}

/// The reason why the node cannot take `plan`, if it adds memory to a guest: at once if that `is_running_vm`, or at its next start.
fn lack_of_memory<F>(
    inputs: &Inputs<'_, F>,
    plan: &ResizePlan,
    is_running_vm: bool,
) -> Result<Option<String>, Refusal> {
    let Amount::Memory(to) = plan.to else { return Ok(None) };
    let vm = inputs.guest.vm;
    let at_once = (is_running_vm && !plan.change.live.is_empty()).then_some(to);
    let more = to.saturating_sub(inputs.guest.configured.most_memory());
    if more == Mib::ZERO && at_once.is_none() {
        return Ok(None);
    }
    Ok(match inputs.memory()? {
        Ok(account) => {
            let lacks = match at_once {
                Some(size) => account.lacks_for(vm, size),
                None if inputs.guest.config.kind() == GuestKind::Lxc => {
                    account.lacks_for_container(more)
                }
                None => account.lacks(more),
            };
            let may_fit_soon = at_once.is_some_and(|size| account.depends_on_restarts(vm, size));
            let restarts = if may_fit_soon { IF_A_VM_RESTARTS } else { "" };
            lacks.map(|lacks| format!("the node lacks {lacks} for {to}{restarts}"))
        }
        Err(why) => Some(format!("it is unknown whether the node has the memory for {to} ({why})")),
    })
}

/// The reason why the configuration must not be written now.
fn busy(inputs: &Inputs<'_, impl SharedFiles>) -> Result<Option<OutcomeCause>, Refusal> {
    let moving = HaStatus::read(inputs.files)?.blocking_state(inputs.guest.vm);
    let moving = moving.filter(|state| MOVING.contains(&state.as_str()));
    let locked = inputs.guest.config.lock.clone().map(OutcomeCause::Locked);
    Ok(locked.or(moving.map(OutcomeCause::HaState)))
}

/// The reason why a container cannot be set to the size of `change`.
fn container_obstacle<F>(
    inputs: &Inputs<'_, F>,
    change: &ResizePlan,
    is_undo: bool,
) -> Result<Option<String>, Refusal> {
    if !sets_container(inputs.guest, change) {
        return Ok(None);
    }
    let values = change.change.differences(&inputs.guest.lines);
    let method = match change.to {
        Amount::Memory(_) => Method::Limit,
        Amount::Cpu(_) if values.contains_key("cores") => Method::Cores,
        Amount::Cpu(_) => Method::ContainerCpuLimit,
    };
    let can = inputs.container()?.can.container.get(&method);
    // The error of a reading means that it is unknown whether the container runs.
    let obstacle = can.and_then(|can| can.obstacle());
    let obstacle = obstacle.filter(|why| !is_undo || matches!(why, CapabilityCause::Text(_)));
    Ok(obstacle.map(ToString::to_string))
}

fn sets_container(guest: &OwnedConfig, change: &ResizePlan) -> bool {
    guest.config.kind() == GuestKind::Lxc && !change.change.differences(&guest.lines).is_empty()
}

/// The reason why the memory of `change` is too little for a guest with this `need`.
fn too_small(guest: &OwnedConfig, change: &ResizePlan, need: Mib, is_undo: bool) -> Option<String> {
    let Amount::Memory(size) = change.to else {
        return None;
    };
    let is_too_small = if is_undo {
        sets_container(guest, change) && need >= size
    } else {
        size.as_f64() < change.from.value() && need.as_f64() > size.as_f64() * MOST_NEEDED
    };
    is_too_small.then(|| format!("it needs {need} now, so {size} would be too little"))
}

/// The reason why a change `from` one size `to` another takes too much: it goes below the guest's minimum, below half of the memory
/// that a VM has now, or below what a container has used.
fn too_deep_a_cut(
    inputs: &Inputs<'_, impl SharedFiles>,
    from: Amount,
    to: Amount,
) -> Result<Option<String>, Refusal> {
    let guest = inputs.guest;
    let resource = to.resource();
    if to.value() >= from.value() {
        return Ok(None);
    }
    let own =
        guest.with_limits(inputs.files, &*inputs.settings.after_opt_in(&inputs.candidate()?)?)?;
    let minimum = own
        .minimum(resource, &guest.configured.before(guest.preparation(inputs.files)?.rightsized()));
    if let Some(minimum) = minimum.filter(|minimum| to.value() < minimum.value()) {
        return Ok(Some(format!("{to} is below its {}.min of {minimum}", resource.key())));
    }
    let Amount::Memory(from) = from else { return Ok(None) };
    let Amount::Memory(to) = to else { return Ok(None) };
    Ok(match guest.config.kind() {
        GuestKind::Qemu => Some(least_after_one_cut(from))
            .filter(|least| to < *least)
            .map(|least| format!("one run of rightsize takes at most half of a VM's memory, so it keeps at least {least}")),
        GuestKind::Lxc => inputs.container()?.most_used
            .filter(|most| to < *most)
            .map(|most| format!("with its page cache, it has used {most} since its start, which is more than {to}")),
    })
}

/// The reason why the agent would not leave `vm` at the size `to`.
fn outside_limits(vm: VmId, to: Amount, [min, max]: [Option<Amount>; 2]) -> Option<String> {
    let below = min.filter(|min| to.value() < min.value());
    let above = max.filter(|max| to.value() > max.value());
    let (end, limit) = below.map(|min| ("min", min)).or(above.map(|max| ("max", max)))?;
    let key = to.resource().key();
    Some(format!(
        "the agent would take it from {to} to its {key}.{end} of {limit}; change that first with `vm-autoscale manage {vm} --{end}-{key} SIZE`"
    ))
}

/// The minimum and the maximum of `resource` of a managed guest, if they are sizes and not percentages.
fn fixed_limits(
    inputs: &Inputs<'_, impl SharedFiles>,
    resource: Resource,
) -> Result<[Option<Amount>; 2], Refusal> {
    let Selection::Managed(own) = inputs.settings.selection(&inputs.candidate()?) else {
        return Ok([None; 2]);
    };
    let own = inputs.guest.with_limits(inputs.files, &own)?;
    Ok(match resource {
        Resource::Cpu if own.cpu.method != CpuMethod::Off => {
            [own.cpu.min, own.cpu.max].map(|limit| limit.map(Amount::Cpu))
        }
        Resource::Memory if own.memory.method != MemoryMethod::Off => {
            [own.memory.min, own.memory.max].map(|limit| limit.map(Amount::Memory))
        }
        _ => [None; 2],
    })
}
