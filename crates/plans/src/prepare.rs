//! Makes the settings that a VM needs to reach its limits while it runs, and takes them back.

use crate::assessment::{Advised, Assessment, Automatic};
use vm_autoscale_cluster::SharedFiles;
use vm_autoscale_model::present::{ADD_UDEV_RULE, CPU_LIMIT_COSTS, cpu_limit_offer};
use vm_autoscale_model::{
    AdminLimits, Correction, CpuMethod, DeflateOnOom, GrowthRange, GuestKind, Mib, Prepared,
    Resource, Setting, Start, VmId, VmSettings,
};
use vm_autoscale_pve::advice::{deflation, terraform};
use vm_autoscale_pve::guest_agent::has_guest_agent;
use vm_autoscale_pve::{Advice, Hotplug, VmConfig, read_notes, set_command};

use crate::repair::repair_steps;
use crate::rightsize::IF_A_VM_RESTARTS;
use crate::{
    FileEdit, GuestCommand, Inputs, Plan, RecordChange, Refusal, Step, StepResult, ceiling,
    correction,
};

/// What the caller asks of `prepare`.
#[derive(Debug, Clone, Copy)]
pub struct PrepareOrder {
    /// The guest.
    pub vm: VmId,
    /// Whether to add `deflate-on-oom`.
    pub deflate_on_oom: bool,
    /// Whether to leave out the methods that no limit asks for.
    pub only_needed: bool,
    /// Limits of `manage` that are not stored, for a preview.
    pub limits: AdminLimits,
}

impl PrepareOrder {
    /// The order to set only what the stored limits of `vm` need.
    pub fn for_limits(vm: VmId) -> Self {
        Self {
            vm,
            deflate_on_oom: false,
            only_needed: true,
            limits: AdminLimits::default(),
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
    ReadBack,
}

/// The command `prepare`.
#[derive(Debug, Clone)]
pub struct Prepare {
    order: PrepareOrder,
    /// Whether the agent has given the order.
    is_automatic: bool,
    phase: Phase,
    /// What the command has corrected before its own work.
    pub corrections: Vec<Correction>,
    /// The answer.
    pub prepared: Prepared,
}

impl GuestCommand for Prepare {
    fn commits_memory(&self) -> bool {
        !matches!(self.phase, Phase::Show | Phase::ReadBack)
    }

    fn plan(&mut self, inputs: &Inputs<'_, impl SharedFiles>) -> Result<Plan, Refusal> {
        let guest = inputs.guest;
        // The assessment has no automatic preparation for an excluded guest.
        if self.phase != Phase::ReadBack
            && !self.is_automatic
            && let Some(why) = inputs.exclusion()?
        {
            let kind = guest.config.kind();
            return Err(Refusal::Conflict(format!(
                "{kind} {} is not prepared, because {why}",
                guest.vm
            )));
        }
        match self.phase {
            Phase::Repair => {
                let steps = repair_steps(inputs)?;
                self.phase = Phase::Change;
                Ok(Plan::of(steps))
            }
            Phase::Show | Phase::Change => {
                let mut assessment = Assessment::new(inputs, self.order)?;
                match assessment
                    .automatic
                    .take()
                    .filter(|_| self.phase == Phase::Change)
                {
                    Some(Automatic::FollowEdit(change, ranges))
                        if self.corrections.len() < Resource::ALL.len() =>
                    {
                        return Ok(self.correct(correction::follow_edit(inputs, change, ranges)?));
                    }
                    _ if !self.is_automatic => {}
                    Some(Automatic::UndoCeiling) => {
                        return Ok(self.correct(correction::undo_ceiling(inputs)?));
                    }
                    // After a correction, the VM may still be booting.
                    Some(Automatic::Prepare(advised)) if self.corrections.is_empty() => {
                        assessment.advised = *advised
                    }
                    _ => return Ok(Plan::last([])),
                }
                let ranges = std::mem::take(&mut assessment.advised.ranges);
                let end = (!ranges.is_empty())
                    .then_some(Step::Record(RecordChange::EndPreparation(ranges)));
                let (prepared, mut steps) = advise(inputs, assessment, self.order, self.phase)?;
                let commits = live_balloon(inputs, &prepared)?;
                let obstacle = match commits {
                    Some(size) => balloon_obstacle(inputs, size)?,
                    None => None,
                };
                self.prepared = prepared;
                if self.phase == Phase::Show {
                    self.prepared.warnings.extend(obstacle);
                    return Ok(Plan::last([]));
                }
                if let Some(why) = obstacle {
                    return Err(Refusal::Conflict(why));
                }
                if !self.prepared.has_changes() {
                    steps.clear();
                }
                steps.extend(end);
                self.phase = Phase::ReadBack;
                Ok(Plan {
                    commits,
                    ..Plan::of(steps)
                })
            }
            Phase::ReadBack => {
                let ranges = Assessment::new(inputs, self.order)?.reach.ranges;
                let prepared = &mut self.prepared;
                prepared.done = prepared.has_changes();
                prepared.reach.needs_prepare = false;
                prepared.reach.ranges = ranges;
                prepared.warnings = guest.next_start(inputs.files, false)?.sentences(guest.vm);
                prepared.pending.clone_from(&guest.config.pending);
                Ok(Plan::last([]))
            }
        }
    }
}

impl Prepare {
    fn correct(&mut self, (correction, plan): (Correction, Plan)) -> Plan {
        self.corrections.push(correction);
        plan
    }

    /// The command that makes the change that is [due](Assessment::due) in `vm`.
    pub fn automatic(vm: VmId) -> Self {
        Self {
            is_automatic: true,
            ..Self::new(PrepareOrder::for_limits(vm), false)
        }
    }

    /// The command that carries out `order`, or only shows its settings if it `is_preview`.
    pub fn new(order: PrepareOrder, is_preview: bool) -> Self {
        Self {
            order,
            is_automatic: false,
            corrections: Vec::new(),
            phase: match is_preview {
                true => Phase::Show,
                false => Phase::Repair,
            },
            prepared: unchanged(order.vm, &VmConfig::default()),
        }
    }
}

/// The settings that the guest needs to grow while it runs, and the steps that make them.
fn advise(
    inputs: &Inputs<'_, impl SharedFiles>,
    assessment: Assessment,
    order: PrepareOrder,
    phase: Phase,
) -> Result<(Prepared, Vec<Step>), Refusal> {
    let Inputs { files, guest, .. } = *inputs;
    let vm = guest.vm;
    let config = &guest.config;
    let Assessment {
        reach,
        growth,
        advised,
        ..
    } = assessment;
    let Advised { own, found, .. } = advised;
    let notes = read_notes(&guest.text).unwrap_or_default();
    if config.kind() == GuestKind::Lxc {
        let prepared = Prepared {
            growth,
            reach,
            terraform: terraform::lines(config, &notes),
            ..unchanged(vm, config)
        };
        return Ok((prepared, Vec::new()));
    }
    let mut advice = found.advice;
    let mut next = advice.applied_to(&config.next_as_configured(&guest.configured));
    let is_too_high = order.deflate_on_oom
        && ceiling::limit(inputs, &next.configured_options(), next.memory, true)?.is_some();
    let deflate_on_oom = offer_deflation(&mut next, &mut advice, order.deflate_on_oom, is_too_high);

    // A size that the agent has set stays as it is: only the baseline gets the new value, and `qm` does not.
    let all = advice.settings();
    let is_held = guest.configured.shares == Some(0)
        && config.memory_given() < config.memory
        && guest.set_by_agent("balloon").is_none();
    let waits = |setting: &Setting| match setting.option.as_str() {
        // With hotplug, `qm` would plug the vCPUs for a CPU limit at once, and many guests would leave them offline.
        "vcpus" => own.cpu.method == CpuMethod::Cpulimit,
        // `qm` would raise the balloon at once, but the guest needs the overhead of a higher ceiling only from its next start.
        "balloon" => is_held && setting.value.parse().ok().map(Mib) > config.balloon,
        _ => false,
    };
    advice
        .lines
        .retain(|line| waits(&line.setting) || guest.set_by_agent(&line.setting.option).is_none());
    let set = advice.settings();
    let (at_next_start, by_qm): (Vec<_>, Vec<_>) = set.iter().cloned().partition(waits);
    let deflates = deflate_on_oom == DeflateOnOom::Added;
    let mut steps = vec![Step::Record(RecordChange::BeginPreparation {
        settings: all.clone(),
        deflates,
    })];
    let sets_balloon = by_qm.iter().any(|set| set.option == "balloon");
    steps.extend((!by_qm.is_empty()).then_some(Step::Configure(by_qm)));
    // `qm set --balloon` would also return the reclaimed memory, which the node may not have, and would end a shrink.
    if phase == Phase::Change
        && sets_balloon
        && let Some(has) = inputs.vm()?.balloon()
    {
        let account = inputs.memory()?.as_ref().ok();
        let target = account.and_then(|account| account.shrinking.get(&vm));
        let keeps = target.map_or(has, |to| has.min(*to));
        if keeps + Mib(1) < config.memory_given() {
            steps.push(Step::Optional(
                Box::new(Step::LowerBalloon(keeps)),
                "it has got its reclaimed memory back",
            ));
        }
    }
    let in_baseline = all.into_iter().filter(|setting| !waits(setting));
    steps.push(Step::Record(RecordChange::SetBaseline(
        in_baseline.collect(),
    )));
    if !at_next_start.is_empty() {
        steps.push(Step::Edit(FileEdit::SetAtNextStart(at_next_start)));
    }
    steps.extend(deflates.then_some(Step::Edit(FileEdit::AddDeflation)));
    // A stopped VM gets memory hotplug at once, so its file does not reveal that the guest has never booted with it.
    let has_dimms = |config: &VmConfig| config.hotplug.contains(&Hotplug::Memory);
    steps.push(Step::Repair {
        doubts_dimms: has_dimms(&next) && !has_dimms(config),
    });
    if inputs.settings.record_in_notes {
        steps.push(Step::Optional(
            Box::new(Step::Edit(FileEdit::AddSentence)),
            "its notes do not say that it is prepared",
        ));
    }

    let mut prepared = Prepared {
        command: (!set.is_empty()).then(|| set_command(vm, &set)),
        set,
        reasons: advice.lines.into_iter().map(|line| line.why).collect(),
        not_advised: advice.not_advised,
        not_known: advice.not_known,
        costs: advice.costs,
        warnings: guest.next_start(files, false)?.sentences(vm),
        start: advice.start,
        growth,
        notes: cpu_notes(vm, &own, &next)
            .into_iter()
            .chain(numa_note(&next))
            .collect(),
        reach,
        deflate_on_oom,
        terraform: terraform::lines(&next, &notes),
        ..unchanged(vm, config)
    };
    prepared.reach.needs_prepare = prepared.has_changes();
    Ok((prepared, steps))
}

/// The size to which the settings in `prepared` move the balloon of a running VM at once. That happens only if they replace
/// a pending `balloon` of an undo, while the active one is the agent's, or if they end auto-ballooning.
fn live_balloon<F>(inputs: &Inputs<'_, F>, prepared: &Prepared) -> Result<Option<Mib>, Refusal> {
    let (config, configured) = (&inputs.guest.config, &inputs.guest.configured);
    let set = prepared.set.iter().find(|set| set.option == "balloon");
    let size = set.and_then(|set| set.value.parse().ok()).map(Mib);
    let is_agents = config.shares == Some(0) && config.balloon != configured.balloon;
    let ends_auto_ballooning = configured.auto_ballooning().can_lower();
    let size = size.map(|size| size.min(config.memory));
    let size =
        size.filter(|size| (is_agents || ends_auto_ballooning) && *size != config.memory_given());
    Ok(match size {
        Some(size) if inputs.vm()?.runs() => Some(size),
        _ => None,
    })
}

/// The reason why the running VM must not get this `size` now.
fn balloon_obstacle<F>(inputs: &Inputs<'_, F>, size: Mib) -> Result<Option<String>, Refusal> {
    let (vm, has) = (inputs.guest.vm, inputs.guest.config.memory_given());
    let reboot = format!("; run `qm reboot {vm}` first");
    let why = match size < has {
        true => Some(format!("the agent has given it {has}{reboot}")),
        false => match inputs.memory()? {
            Ok(account) => {
                let remedy = if account.depends_on_restarts(vm, size) {
                    IF_A_VM_RESTARTS
                } else if inputs.guest.config.is_pending("balloon") {
                    &reboot
                } else {
                    "; free memory on the node first"
                };
                (account.lacks_for(vm, size)).map(|lacks| format!("the node lacks {lacks}{remedy}"))
            }
            Err(why) => Some(format!("the node's memory is unknown ({why}){reboot}")),
        },
    };
    Ok(why.map(|why| {
        format!("VM {vm} cannot be prepared now: that would set its balloon to {size} at once, and {why}")
    }))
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
        let prepared = unchanged(vm, &VmConfig::default());
        Self { is_root, prepared }
    }
}

impl GuestCommand for UndoPrepare {
    fn plan(&mut self, inputs: &Inputs<'_, impl SharedFiles>) -> Result<Plan, Refusal> {
        let (guest, vm) = (inputs.guest, inputs.guest.vm);
        if self.prepared.undone.is_none() && guest.config.kind() == GuestKind::Qemu {
            let options = guest.plan_undo(inputs.files)?.restored;
            if !self.is_root && options.iter().any(|option| option == "args") {
                return Err(Refusal::OnlyRoot);
            }
            return Ok(Plan::of([Step::Edit(FileEdit::UndoPreparation)]));
        }
        let undone = self.prepared.undone.clone().unwrap_or_default();
        let (done, memory) = (!undone.restored.is_empty(), guest.config.next().memory);
        let readings = match done {
            true => inputs.vm_or_error()?.as_ref().ok(),
            false => None,
        };
        let need = readings.and_then(|readings| readings.need(&guest.config).ok());
        let warning = need.filter(|need| *need > memory).map(|need| {
            format!("the guest needs {need} now, and has at most {memory} from its next start on; `qm set {vm} --memory MIB` gives it more")
        });
        self.prepared = Prepared {
            done,
            warnings: Vec::from_iter(warning),
            undone: Some(undone),
            ..unchanged(vm, &guest.config)
        };
        Ok(Plan::last([]))
    }

    fn note(&mut self, result: StepResult) {
        self.prepared.undone = result.undone;
    }
}

fn unchanged(vmid: VmId, config: &VmConfig) -> Prepared {
    Prepared {
        vmid,
        kind: config.kind(),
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
        pending: config.pending.clone(),
        growth: GrowthRange::default(),
        reach: Default::default(),
        deflate_on_oom: DeflateOnOom::Unavailable,
        terraform: Default::default(),
        undone: None,
    }
}

/// Says how the VM `vm` comes to use added CPU once it has the `prepared` configuration.
fn cpu_notes(vm: VmId, own: &VmSettings, prepared: &VmConfig) -> Vec<String> {
    let plugs = prepared.hotplug.contains(&Hotplug::Cpu) && !prepared.is_windows();
    match own.cpu.method {
        CpuMethod::Cpulimit => vec![format!("With a CPU limit, {CPU_LIMIT_COSTS}.")],
        CpuMethod::Off => Vec::new(),
        _ if !plugs => Vec::new(),
        _ if has_guest_agent(prepared) && own.guest_agent.onlines_vcpus() => {
            vec![
                "The guest agent brings new vCPUs online; `guest_agent: off` prevents that."
                    .to_owned(),
            ]
        }
        _ => vec![
            format!(
                "Debian, Ubuntu, Fedora and Alpine leave new vCPUs offline. Run this in the guest: `{ADD_UDEV_RULE}`"
            ),
            format!("Alternatively, {}.", cpu_limit_offer(vm)),
        ],
    }
}

/// The cost of a `prepared` configuration with a NUMA node that has no vCPU. Proxmox VE makes each socket a NUMA node with an equal part of
/// the memory (QemuServer/Memory.pm: config), and fills the first socket with vCPUs first.
fn numa_note(prepared: &VmConfig) -> Option<String> {
    let (sockets, plugged) = (prepared.sockets, prepared.plugged_vcpus());
    let empty = sockets.saturating_sub(plugged.div_ceil(prepared.cores.max(1)));
    (prepared.numa && !prepared.has_custom_numa() && empty > 0).then(|| {
        format!(
            "With {plugged} vCPUs, {empty} of the VM's {sockets} NUMA nodes will have memory but no vCPU, which can slow the guest down. \
             One socket or `cpu.method: cpulimit` avoids that."
        )
    })
}

/// Adds `deflate-on-oom` to the configuration `next` if it `is_wanted`, or the reason against it to `advice`. The
/// ceiling `is_too_high` if the node cannot hold all of it.
fn offer_deflation(
    next: &mut VmConfig,
    advice: &mut Advice,
    is_wanted: bool,
    is_too_high: bool,
) -> DeflateOnOom {
    let lacks_memory = is_too_high.then(|| format!("the VM could then take its whole ceiling of {}, which the node does not have beside its other guests; undo the preparation, and prepare it again with --deflate-on-oom for a lower ceiling", next.memory));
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
