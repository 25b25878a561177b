//! Makes the settings that a VM needs to reach its limits while it runs, and takes them back.

use vm_autoscale_cluster::{OwnedConfig, SharedFiles};
use vm_autoscale_model::{
    AdminLimits, ConfiguredOptions, CpuMethod, DeflateOnOom, GrowthRange, GuestKind, Limits,
    MemoryMethod, Mib, Prepared, Resource, Setting, Settings, Span, Start, VmId, VmSettings,
};
use vm_autoscale_pve::advice::{deflation, terraform};
use vm_autoscale_pve::{Advice, Hotplug, VmConfig, read_notes, set_command};

use crate::repair::repair_steps;
use crate::rightsize::IF_A_VM_RESTARTS;
use crate::{FileEdit, GuestCommand, Inputs, Plan, RecordChange, Refusal, Step, StepResult, reach};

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
    phase: Phase,
    /// The answer.
    pub prepared: Prepared,
}

impl GuestCommand for Prepare {
    fn plan(&mut self, inputs: &Inputs<'_, impl SharedFiles>) -> Result<Plan, Refusal> {
        let guest = inputs.guest;
        if self.phase != Phase::ReadBack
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
                let (prepared, steps) = advise(inputs, self.order, self.phase)?;
                let commits = live_balloon(inputs, &prepared)?;
                let obstacle = match commits {
                    Some(size) => balloon_obstacle(inputs, size)?,
                    None => None,
                };
                self.prepared = prepared;
                if self.phase == Phase::Show || !self.prepared.has_changes() {
                    self.prepared.warnings.extend(obstacle);
                    return Ok(Plan::last([]));
                }
                if let Some(why) = obstacle {
                    return Err(Refusal::Conflict(why));
                }
                self.phase = Phase::ReadBack;
                Ok(Plan {
                    commits,
                    ..Plan::of(steps)
                })
            }
            Phase::ReadBack => {
                let prepared = &mut self.prepared;
                (prepared.done, prepared.reach.needs_prepare) = (true, false);
                prepared.warnings = guest.next_start(inputs.files, false)?.sentences(guest.vm);
                prepared.pending.clone_from(&guest.config.pending);
                Ok(Plan::last([]))
            }
        }
    }
}

impl Prepare {
    /// The command that carries out `order`, or only shows its settings if it `is_preview`.
    pub fn new(order: PrepareOrder, is_preview: bool) -> Self {
        Self {
            order,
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
    order: PrepareOrder,
    phase: Phase,
) -> Result<(Prepared, Vec<Step>), Refusal> {
    let Inputs {
        files,
        guest,
        settings,
        ..
    } = *inputs;
    let (vm, config) = (guest.vm, &guest.config);
    // The settings that the guest has, or would have if it were managed.
    let mut limits = guest.limits(files)?;
    limits.admin.update(order.limits);
    let own = settings.after_opt_in(&inputs.candidate()?)?;
    let own = own.with_limits(&limits);
    let own = own.for_guest(&guest.percentage_base(files)).into_owned();

    let notes = read_notes(&guest.text).unwrap_or_default();
    if config.kind() == GuestKind::Lxc {
        let growth = growth_of_container(&own, &guest.configured);
        let prepared = Prepared {
            growth,
            reach: reach::of_container(growth, &own, &guest.configured),
            terraform: terraform::lines(config, &notes),
            ..unchanged(vm, config)
        };
        return Ok((prepared, Vec::new()));
    }
    let own = match order.only_needed {
        true => without_spare_methods(own, guest, settings),
        false => own,
    };
    let found = (inputs.vm()?).inspection(
        vm,
        config.clone(),
        &own,
        &guest.configured,
        inputs.places()?,
    );
    let reach = reach::of_vm(&found, &own, &guest.configured);
    let mut advice = found.advice;
    let mut next = advice.applied_to(&config.next_as_configured(&guest.configured));
    let deflate_on_oom = offer_deflation(&mut next, &mut advice, order.deflate_on_oom);

    // A size that the agent has set stays as it is: only the baseline gets the new value, and `qm` does not.
    let all = advice.settings();
    // With hotplug, `qm` would plug the vCPUs for a CPU limit at once, and many guests would leave them offline.
    let waits =
        |setting: &Setting| own.cpu.method == CpuMethod::Cpulimit && setting.option == "vcpus";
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
    steps.extend((!by_qm.is_empty()).then_some(Step::Configure(by_qm)));
    // `qm set --balloon` would also return the reclaimed memory, which the node may not have, and would end a shrink.
    let reduced = inputs
        .vm()?
        .balloon()
        .filter(|has| *has + Mib(1) < config.memory_given());
    let reduced = reduced.filter(|_| set.iter().any(|set| set.option == "balloon"));
    if let Some(has) = reduced.filter(|_| phase == Phase::Change) {
        let account = inputs.memory()?.as_ref().ok();
        let target = account.and_then(|account| account.shrinking.get(&vm));
        steps.push(Step::Optional(
            Box::new(Step::LowerBalloon(target.map_or(has, |to| has.min(*to)))),
            "it has got its reclaimed memory back",
        ));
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

    let mut prepared = Prepared {
        command: (!set.is_empty()).then(|| set_command(vm, &set)),
        set,
        reasons: advice.lines.into_iter().map(|line| line.why).collect(),
        not_advised: advice.not_advised,
        not_known: advice.not_known,
        costs: advice.costs,
        warnings: guest.next_start(files, false)?.sentences(vm),
        start: advice.start,
        growth: advice.growth,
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
    let ends_auto_ballooning =
        configured.shares != Some(0) && configured.balloon_minimum().is_some();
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

/// Turns scaling off for a resource that the VM cannot scale yet and that no limit asks to scale, so that it gets no advice.
fn without_spare_methods(
    mut own: VmSettings,
    guest: &OwnedConfig,
    settings: &Settings,
) -> VmSettings {
    let next = guest.config.next_as_configured(&guest.configured);
    let configured = next.configured_options();
    let sized = own.for_guest(&configured).into_owned();
    let is_needed = |resource| {
        sized.demands_method(resource, &configured)
            || sized.shrinks_always(resource, &settings.ledger)
    };
    let has_spare_cores = Some(Limits::widest(&sized, &configured).cpu_max) > configured.cpu_size();
    if !next.hotplug.contains(&Hotplug::Cpu) && !has_spare_cores && !is_needed(Resource::Cpu) {
        own.cpu.method = CpuMethod::Off;
    }
    if !next.has_balloon() && !is_needed(Resource::Memory) {
        own.memory.method = MemoryMethod::Off;
    }
    own
}

/// Adds `deflate-on-oom` to the configuration `next` if it `is_wanted`, or the reason against it to `advice`.
fn offer_deflation(next: &mut VmConfig, advice: &mut Advice, is_wanted: bool) -> DeflateOnOom {
    match deflation::obstacle(next) {
        _ if next.deflate_on_oom == Some(true) => DeflateOnOom::Present,
        _ if matches!(advice.start, Start::Refused | Start::Unknown) => DeflateOnOom::Unavailable,
        Some(why) => {
            advice
                .not_advised
                .extend(is_wanted.then(|| format!("deflate-on-oom: {why}")));
            DeflateOnOom::Unavailable
        }
        None if is_wanted => {
            next.deflate_on_oom = Some(true);
            DeflateOnOom::Added
        }
        None => DeflateOnOom::Offered,
    }
}

/// A container reaches its limits without preparation.
fn growth_of_container(own: &VmSettings, configured: &ConfiguredOptions) -> GrowthRange {
    fn span<T: Copy + Ord>(least: T, max: T, is_off: bool) -> Span<T> {
        let most = if is_off { least } else { max.max(least) };
        Span { least, most }
    }
    let (own, limits) = (own.for_guest(configured), Limits::widest(own, configured));
    // A CPU limit grows only up to `cores`.
    let keeps_cpu = match configured.cores {
        Some(_) => own.cpu.method != CpuMethod::Vcpus,
        None => own.cpu.method == CpuMethod::Off,
    };
    GrowthRange {
        cpu: configured
            .cpu_size()
            .map(|size| span(size, limits.cpu_max, keeps_cpu)),
        memory: Some(span(
            configured.memory,
            limits.memory_max,
            own.memory.method != MemoryMethod::Auto,
        )),
    }
}
