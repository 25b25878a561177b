//! Makes the settings that a VM needs to reach its limits while it runs, and takes them back.

use crate::assessment::{Advised, Assessment, Automatic, Due};
use vm_autoscale_cluster::{OwnedConfig, SharedFiles};
use vm_autoscale_model::{
    ADD_UDEV_RULE, AdminLimits, CPU_LIMIT_COSTS, CpuMethod, DeflateOnOom, DimmsUndone, GrowthRange,
    GuestKind, Prepared, Remedy, Start, VirtioMemChange, VmId, VmSettings,
};
use vm_autoscale_options::advice::{DeviceChange, deflation, terraform};
use vm_autoscale_options::{Advice, Hotplug, VmConfig, read_notes, set_command};
use vm_autoscale_preparation::Change;

use crate::{FileEdit, GuestCommand, Inputs, Plan, Refusal, Step, StepResult, ceiling, writing};

/// What the caller asks of `prepare`.
#[derive(Debug, Clone, Copy)]
pub struct PrepareOrder {
    pub vm: VmId,
    pub deflate_on_oom: bool,
    /// Whether to leave out the methods that no limit asks for.
    pub only_needed: bool,
    /// Limits of `manage` that are not stored, for a preview.
    pub limits: AdminLimits,
    /// Whether the caller may change `args`, which Proxmox VE allows only to root.
    pub is_root: bool,
}

impl PrepareOrder {
    /// The order to set only what the stored limits of `vm` need.
    pub fn for_limits(vm: VmId) -> Self {
        Self {
            vm,
            deflate_on_oom: false,
            only_needed: true,
            limits: AdminLimits::default(),
            is_root: true,
        }
    }
}

/// The plans of `prepare`, in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The only plan of a preview.
    Show,
    Repair,
    Change,
    /// A repair for the memory hotplug that the command has added.
    RepairForDimms,
    ReadBack,
}

#[derive(Debug, Clone)]
pub struct Prepare {
    order: PrepareOrder,
    /// What is due, if the agent has given the order.
    due: Option<Due>,
    /// Whether the guest may not bring its DIMMs online at boot.
    doubts_dimms: bool,
    phase: Phase,
    /// Whether the agent has taken memory hotplug back.
    pub dimms_undone: Option<DimmsUndone>,
    /// The answer.
    pub prepared: Prepared,
}

impl GuestCommand for Prepare {
    fn commits_memory(&self) -> bool {
        !matches!(self.phase, Phase::Show | Phase::ReadBack)
    }

    fn plan(&mut self, inputs: &Inputs<'_, impl SharedFiles>) -> Result<Plan, Refusal> {
        let guest = inputs.guest;
        if self.due.is_some() && guest.config.is_hibernated() {
            return Ok(Plan::last([Step::Edit(FileEdit::Withhold)]));
        }
        // An excluded VM that has our words must still start.
        let is_repair = self.phase == Phase::Repair
            && (self.due.is_some() || guest.known_preparation(inputs.files).is_withheld());
        if matches!(self.phase, Phase::Show | Phase::Repair | Phase::Change)
            && !is_repair
            && let Some(why) = inputs.exclusion()?
        {
            if self.due.is_some() {
                return Ok(Plan::last([]));
            }
            let kind = guest.config.kind();
            return Err(Refusal::Conflict(format!(
                "{kind} {} is not prepared, because {why}",
                guest.vm
            )));
        }
        match self.phase {
            Phase::Repair | Phase::RepairForDimms => {
                let is_first = self.phase == Phase::Repair;
                let in_notes = inputs.settings.record_in_notes;
                let plan = writing::repair(inputs, self.doubts_dimms || !is_first, in_notes)?;
                self.phase = if is_first { Phase::Change } else { Phase::ReadBack };
                let is_last = self.due == Some(Due::Repair);
                Ok(Plan { is_last, ..plan })
            }
            Phase::Show | Phase::Change => self.change(inputs),
            Phase::ReadBack => {
                let ranges = Assessment::new(inputs, self.order)?.reach.ranges;
                let prepared = &mut self.prepared;
                prepared.done = prepared.has_changes();
                prepared.reach.needs_prepare = false;
                prepared.reach.ranges = ranges;
                let (found, _) =
                    guest.preparation(inputs.files)?.next_start(inputs.circumstances());
                prepared.warnings = found.sentences(guest.vm);
                prepared.pending = guest.config.pending_changes(&guest.configured);
                Ok(Plan::last([]))
            }
        }
    }
}

impl Prepare {
    fn change(&mut self, inputs: &Inputs<'_, impl SharedFiles>) -> Result<Plan, Refusal> {
        let mut assessment = Assessment::new(inputs, self.order)?;
        let automatic = assessment.automatic.take();
        match (self.due, automatic) {
            (None, _) => {}
            (Some(_), Some(Automatic::UndoDimms(change, undone))) => {
                let plan = writing::write(inputs, *change)?;
                self.dimms_undone = Some(undone);
                return Ok(Plan { is_last: true, ..plan });
            }
            (Some(Due::Preparation), Some(Automatic::Prepare(advised))) => {
                assessment.advised = *advised
            }
            _ => return Ok(Plan::last([])),
        }
        let ranges = std::mem::take(&mut assessment.advised.ranges);
        let for_clones = assessment.for_clones;
        let (prepared, change) = advise(inputs, assessment, self.order)?;
        if self.phase == Phase::Show {
            self.prepared = prepared;
            return Ok(Plan::last([]));
        }
        if prepared.changes_args() && !self.order.is_root {
            return Err(Refusal::OnlyRoot);
        }
        // A stopped VM gets memory hotplug at once, so its file does not reveal that the guest has never booted with it.
        let hotplug = prepared.set.iter().find(|it| it.option == "hotplug");
        let adds_dimms = hotplug.is_some_and(|it| it.value.contains("memory"))
            && !inputs.guest.config.hotplug.contains(&Hotplug::Memory);
        let plan = if prepared.has_changes() || !ranges.is_empty() {
            writing::write(inputs, change.for_ranges(ranges).for_clones(for_clones))?
        } else {
            Plan::default()
        };
        self.prepared = prepared;
        self.phase = if adds_dimms { Phase::RepairForDimms } else { Phase::ReadBack };
        Ok(plan)
    }

    /// The command that repairs the next start of `vm`, and makes the change that is [`due`](Assessment::due).
    pub fn automatic(vm: VmId, due: Due, doubts_dimms: bool) -> Self {
        Self { due: Some(due), doubts_dimms, ..Self::new(PrepareOrder::for_limits(vm), false) }
    }

    /// The command that carries out `order`, or only shows its settings if it `is_preview`.
    pub fn new(order: PrepareOrder, is_preview: bool) -> Self {
        Self {
            order,
            due: None,
            doubts_dimms: false,
            dimms_undone: None,
            phase: if is_preview { Phase::Show } else { Phase::Repair },
            prepared: no_answer(order.vm),
        }
    }
}

/// The settings that the guest needs to grow while it runs, and the change that makes them.
fn advise(
    inputs: &Inputs<'_, impl SharedFiles>,
    assessment: Assessment,
    order: PrepareOrder,
) -> Result<(Prepared, Change), Refusal> {
    let Inputs { files, guest, .. } = *inputs;
    let vm = guest.vm;
    let config = &guest.config;
    let Assessment { reach, growth, advised, .. } = assessment;
    let Advised { own, found, .. } = advised;
    let notes = read_notes(&guest.text).unwrap_or_default();
    if config.kind() == GuestKind::Lxc {
        let prepared = Prepared {
            growth,
            reach,
            terraform: terraform::lines(config, &notes),
            ..unchanged(guest)
        };
        return Ok((prepared, Change::default()));
    }
    let mut advice = found.advice;
    let mut next = advice.applied_to(&config.next_as_configured(&guest.configured));
    let is_too_high = order.deflate_on_oom
        && ceiling::limit(inputs, &next.configured_options(), next.memory, true)?.is_some();
    let deflate_on_oom = offer_deflation(&mut next, &mut advice, order.deflate_on_oom, is_too_high);

    let preparation = guest.preparation(files)?;
    let change = preparation.prepare(&advice, deflate_on_oom == DeflateOnOom::Added);
    // A size that the agent has set can stay in the file. Then only the baseline gets the new value.
    let values = change.differences(&guest.lines);
    advice.lines.retain(|line| values.contains_key(line.setting.target().0));
    let set = advice.settings();

    let mut prepared = Prepared {
        command: (!set.is_empty()).then(|| set_command(vm, &set)),
        set,
        reasons: advice.lines.into_iter().map(|line| line.why).collect(),
        not_advised: advice.not_advised,
        not_known: advice.not_known,
        costs: advice.costs,
        warnings: preparation.next_start(inputs.circumstances()).0.sentences(vm),
        start: advice.start,
        growth,
        notes: cpu_notes(vm, &own, &next),
        vcpu_slots: advice.vcpu_slots.map(|slots| slots.count()),
        reach,
        deflate_on_oom,
        virtio_mem: advice.virtio_mem.map(|change| match change {
            DeviceChange::Set(_) => VirtioMemChange::Added,
            DeviceChange::Remove => VirtioMemChange::Removed,
        }),
        terraform: terraform::lines(&next, &notes),
        ..unchanged(guest)
    };
    prepared.reach.needs_prepare = prepared.has_changes();
    Ok((prepared, change))
}

/// The command `prepare --undo`. It uses no settings, so it also works with a faulty configuration.
#[derive(Debug, Clone)]
pub struct UndoPrepare {
    is_root: bool,
    /// The answer.
    pub prepared: Prepared,
}

impl UndoPrepare {
    /// The command that takes back what `prepare` has changed in `vm`, for a caller who `is_root` or not.
    pub fn new(vm: VmId, is_root: bool) -> Self {
        Self { is_root, prepared: no_answer(vm) }
    }
}

impl GuestCommand for UndoPrepare {
    fn plan(&mut self, inputs: &Inputs<'_, impl SharedFiles>) -> Result<Plan, Refusal> {
        let guest = inputs.guest;
        let vm = inputs.guest.vm;
        if self.prepared.undone.is_none() && guest.config.kind() == GuestKind::Qemu {
            let preparation = guest.preparation(inputs.files)?;
            let options = preparation.undo().1.restored;
            if !self.is_root && options.iter().any(|option| option == "args") {
                return Err(Refusal::OnlyRoot);
            }
            return Ok(Plan::of([Step::Edit(FileEdit::UndoPreparation)]));
        }
        let undone = self.prepared.undone.clone().unwrap_or_default();
        let done = !undone.restored.is_empty();
        let memory = guest.config.next().memory;
        let readings = if done { inputs.vm_or_error()?.as_ref().ok() } else { None };
        let need = readings.and_then(|readings| readings.need(&guest.config).ok());
        let warning = need.filter(|need| *need > memory).map(|need| {
            format!("the guest needs {need} now, and has at most {memory} from its next start on; `qm set {vm} --memory MIB` gives it more")
        });
        self.prepared = Prepared {
            done,
            warnings: warning.into_iter().collect(),
            undone: Some(undone),
            ..unchanged(guest)
        };
        Ok(Plan::last([]))
    }

    fn note(&mut self, result: StepResult) {
        self.prepared.undone = result.undone;
    }
}

/// The answer for a `guest` in which nothing changes.
fn unchanged(guest: &OwnedConfig) -> Prepared {
    Prepared {
        kind: guest.config.kind(),
        pending: guest.config.pending_changes(&guest.configured),
        ..no_answer(guest.vm)
    }
}

fn no_answer(vmid: VmId) -> Prepared {
    Prepared {
        vmid,
        kind: GuestKind::default(),
        set: Vec::new(),
        reasons: Vec::new(),
        not_advised: Vec::new(),
        not_known: Vec::new(),
        costs: Vec::new(),
        notes: Vec::new(),
        warnings: Vec::new(),
        start: Start::Starts,
        command: None,
        done: false,
        pending: Vec::new(),
        growth: GrowthRange::default(),
        reach: Default::default(),
        deflate_on_oom: DeflateOnOom::Unavailable,
        virtio_mem: None,
        vcpu_slots: None,
        terraform: Default::default(),
        undone: None,
    }
}

/// Says how the VM `vm` comes to use added CPU once it has the `prepared` configuration.
fn cpu_notes(vm: VmId, own: &VmSettings, prepared: &VmConfig) -> Vec<String> {
    let plugs = prepared.has_vcpu_hotplug() && !prepared.is_windows();
    match own.cpu.method {
        CpuMethod::Cpulimit => vec![format!("With a CPU limit, {CPU_LIMIT_COSTS}.")],
        CpuMethod::Off => Vec::new(),
        _ if !plugs => Vec::new(),
        _ if prepared.has_guest_agent() && own.guest_agent.onlines_vcpus() => {
            vec![
                "The guest agent brings new vCPUs online; `guest_agent: off` prevents that."
                    .to_owned(),
            ]
        }
        _ => vec![
            format!(
                "Debian, Ubuntu, Fedora and Alpine leave new vCPUs offline. Run this in the guest: `{ADD_UDEV_RULE}`"
            ),
            format!("Alternatively, {}.", Remedy::UseCpuLimit.step(GuestKind::Qemu, vm)),
        ],
    }
}

/// Adds `deflate-on-oom` to the configuration `next` if it `is_wanted`, or the reason against it to `advice`. The
/// ceiling `is_too_high` if the node cannot hold all of it.
fn offer_deflation(
    next: &mut VmConfig,
    advice: &mut Advice,
    is_wanted: bool,
    is_too_high: bool,
) -> DeflateOnOom {
    let lacks_memory = is_too_high.then(|| format!("the VM could then take its whole ceiling of {}, which the node does not have beside its other guests; lower `memory` first", next.memory));
    match deflation::obstacle(next).or(lacks_memory) {
        _ if next.deflate_on_oom == Some(true) => DeflateOnOom::Present,
        _ if matches!(advice.start, Start::Refused | Start::Unknown) => DeflateOnOom::Unavailable,
        Some(why) => {
            advice.not_advised.extend(
                is_wanted.then(|| format!("the VM does not get deflate-on-oom, because {why}")),
            );
            DeflateOnOom::Unavailable
        }
        None if is_wanted => {
            next.deflate_on_oom = Some(true);
            DeflateOnOom::Added
        }
        None => DeflateOnOom::Offered,
    }
}
