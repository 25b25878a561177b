//! The first lines of `explain`: how much of its configured size a guest has, and why.

use crate::cli::words::number;
use vm_autoscale_model::{
    Amount, ChangeResult, ConfiguredOptions, Event, EventKind, Method, Mib, Outcome, Reason,
    Resource,
};
use vm_autoscale_record::{ResourceState, VmState};

/// The sizes of a guest without the changes of the agent.
pub(super) struct Configured {
    pub(super) options: ConfiguredOptions,
    /// The part of the memory in `options` that only makes up for the cost of the ceiling.
    pub(super) overhead: Mib,
}

/// One line for each resource whose present and configured sizes are known.
pub(super) fn lines(
    vm: &VmState,
    configured: Option<&Configured>,
    events: &[Event],
) -> Vec<String> {
    let options = configured.map(|it| &it.options);
    let overhead = configured.map_or(Mib::ZERO, |it| it.overhead);
    let full = vm.configured_memory.or(options.map(ConfiguredOptions::most_memory));
    let memory = full.map(|full| full.saturating_sub(overhead));
    let cpu = options.and_then(|options| match vm.cpu.method {
        Some(Method::Vcpus | Method::Cores) => options.cpu_size(),
        _ => options.cpu_size().into_iter().chain(options.cpulimit).min(),
    });
    let line = |label: &str, state: &ResourceState, configured: Option<Amount>| {
        let has = state.allocation.get()?;
        let configured = configured?;
        let text = if overhead > Mib::ZERO && Some(has) == full.map(Amount::Memory) {
            format!(
                "all of its configured {configured}, and {overhead} for the cost of its ceiling"
            )
        } else {
            sentence((vm, options), state, has, configured, events)
        };
        Some(format!("  {label:<9}  {text}"))
    };
    let lines = [
        line("memory", &vm.memory, memory.map(Amount::Memory)),
        line("CPU", &vm.cpu, cpu.map(Amount::Cpu)),
    ];
    lines.into_iter().flatten().collect()
}

fn sentence(
    (vm, options): (&VmState, Option<&ConfiguredOptions>),
    state: &ResourceState,
    has: Amount,
    configured: Amount,
    events: &[Event],
) -> String {
    if has == configured {
        return format!("all of its configured {configured}");
    }
    let difference = state.resource.amount((has.value() - configured.value()).abs());
    let cause = match state.resource {
        Resource::Cpu => cause_of_cpu(state, has, configured, events),
        Resource::Memory => vm.memory_target.as_ref().and_then(|target| target.reason.as_ref()),
    };
    if has.value() > configured.value() {
        let why =
            cause.map(|reason| format!("; the agent has added {difference}{}", because(reason)));
        return format!("{has}, more than its configured {configured}{}", why.unwrap_or_default());
    }
    let minimum = options
        .and_then(|options| options.balloon)
        .filter(|size| *size > Mib::ZERO && size.as_f64() < configured.value());
    let why = match (state.resource, cause) {
        (Resource::Memory, _) if vm.auto_ballooning => {
            "; the auto-ballooning of Proxmox VE controls this VM's memory too".to_owned()
        }
        (Resource::Memory, Some(reason)) => {
            format!("; the agent has reclaimed {difference}{}", because(reason))
        }
        (Resource::Memory, None)
            if matches!(
                state.reason,
                Reason::Reclaimable { .. } | Reason::ReclaimedForNode { .. }
            ) =>
        {
            format!("; the agent has reclaimed {difference}{}", because(&state.reason))
        }
        (Resource::Cpu, Some(reason)) => {
            format!("; the agent has removed {difference}{}", because(reason))
        }
        (Resource::Memory, None) if let Some(minimum) = minimum => {
            format!("; you have configured auto-ballooning, with a minimum of {minimum}")
        }
        (_, None) => "; the agent's recent changes do not explain the difference".to_owned(),
    };
    match has {
        Amount::Memory(size) if size < Mib::gib(1) => format!("{has} of {configured}{why}"),
        _ => format!("{} of {configured}{why}", number(has)),
    }
}

/// The reason of the last change that led away from the configured size, unless a later change has led back to it.
fn cause_of_cpu<'a>(
    state: &'a ResourceState,
    has: Amount,
    configured: Amount,
    events: &'a [Event],
) -> Option<&'a Reason> {
    let recorded = events.iter().filter_map(|event| match &event.kind {
        EventKind::Changed(done) => Some(&**done),
        _ => None,
    });
    let took_effect = |done: &&ChangeResult| {
        done.change.method.resource() == state.resource
            && matches!(done.outcome, Outcome::Applied | Outcome::Partial(_))
    };
    let direction = |from: Amount, to: Amount| to.value().total_cmp(&from.value());
    let away = direction(configured, has);
    let changes = recorded.chain(&state.last).filter(took_effect);
    let found = changes
        .rev()
        .map(|done| &done.change)
        .take_while(|change| direction(configured, change.to) == away)
        .find(|change| direction(change.from, change.to) == away);
    let is_reclaimed =
        matches!(state.reason, Reason::Reclaimable { .. } | Reason::ReclaimedForNode { .. });
    found.map(|change| &change.reason).or((is_reclaimed && away.is_lt()).then_some(&state.reason))
}

/// The end of the sentence about a change. It is empty for a rare reason, which the list of changes has in full.
fn because(reason: &Reason) -> &'static str {
    match reason {
        Reason::CutShort { why, .. } | Reason::LastChange { why, .. } => because(why),
        Reason::InPlaceOfProgram { adaptive, .. } => because(adaptive),
        Reason::ReclaimedForNode { enough: size, .. } | Reason::Reclaimable { original: size } => {
            match size {
                Amount::Memory(_) => " because the node was low on memory",
                Amount::Cpu(_) => " because the node was low on CPU",
            }
        }
        Reason::CalmedDown { .. } | Reason::BelowThreshold { .. } | Reason::UnusedAfterRise => {
            " because usage was low"
        }
        Reason::NeedsMore { .. }
        | Reason::Saturated { .. }
        | Reason::Throttled { .. }
        | Reason::WaitsForCpu { .. }
        | Reason::AboveThreshold { .. } => " because usage was high",
        Reason::UnderMemoryPressure { .. } | Reason::ProgramKilled { .. } => {
            " because the guest was under memory pressure"
        }
        Reason::UnusedGrowth => " because the guest did not use its growth",
        Reason::NeedRises { .. } => " because its need was rising",
        Reason::UnusedCache { .. } => " because the guest did not need its larger page cache",
        Reason::CacheTooSmall { .. } => " because the guest's page cache was too small",
        Reason::PeakAhead { .. } => " for a daily peak",
        Reason::Hinted { .. } => " because of a hint",
        Reason::AskedByProgram { .. } => " because the policy program asked for it",
        Reason::OutsideLimits { .. } => " to keep the guest within its limits",
        _ => "",
    }
}
