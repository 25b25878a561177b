//! The checks of one guest: its settings, its methods, and its pending options.

use std::borrow::Cow;
use std::collections::BTreeSet;

use serde::Serialize;

use super::inspect::inspect;
use super::{Gain, Scaling, saved_state};
use crate::commands::{account_without_daemon, assess};
use std::sync::OnceLock;
use vm_autoscale_cluster::{Aftermath, GuestState, Mounted, OwnedConfig};
use vm_autoscale_host::NodeMemory;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{
    CacheObstacle, Finding, GuestAgentUse, GuestKind, Hindrance, MemoryAccount, Mib, NodeName,
    Remedy, Resource, ScalingRange, Selection, Settings, Start, Subject, VmId, VmName, VmSettings,
};
use vm_autoscale_options::{StartNode, VmConfig};
use vm_autoscale_plans::Inspection;
use vm_autoscale_preparation::Conflict;
use vm_autoscale_pve::{Datacenter, VmList, hardware, pmxcfs};
use vm_autoscale_record::{State, VmState};

#[derive(Serialize, schemars::JsonSchema)]
pub(crate) struct VmFindings {
    pub(crate) vmid: VmId,
    #[serde(skip)]
    pub(crate) kind: GuestKind,
    #[serde(skip)]
    pub(crate) name: VmName,
    #[serde(flatten)]
    pub(crate) found: Option<Inspection>,
    /// Why the agent cannot manage the VM, one sentence each.
    pub(crate) faults: Vec<Finding>,
    /// The conditions that limit the agent, one sentence each.
    pub(crate) attention: Vec<Finding>,
    /// The pending options and the ranges that wait for a power cycle, in one sentence.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) power_cycle: Option<Finding>,
    /// The requested and the reachable range of each resource.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) ranges: Vec<ScalingRange>,
    /// What `prepare` would add, although no setting asks for it. This is no fault.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) gains: BTreeSet<Gain>,
    #[serde(skip)]
    pub(crate) scaling: Option<Scaling>,
    /// Whether the checks of the agent name a problem of the VM.
    #[serde(skip)]
    pub(super) has_problem: bool,
}

impl VmFindings {
    /// A guest without findings.
    pub(super) fn new(vmid: VmId, config: &VmConfig) -> Self {
        Self {
            vmid,
            kind: config.kind(),
            name: config.name.clone(),
            found: None,
            faults: Vec::new(),
            attention: Vec::new(),
            power_cycle: None,
            ranges: Vec::new(),
            gains: BTreeSet::new(),
            scaling: None,
            has_problem: false,
        }
    }

    /// Whether no check found anything about the VM.
    pub(crate) fn is_clean(&self) -> bool {
        self.faults.is_empty() && self.warnings().next().is_none() && !self.has_problem
    }

    pub(crate) fn warnings(&self) -> impl Iterator<Item = &Finding> {
        self.power_cycle.iter().chain(&self.attention)
    }
}

/// The managed VMs of this node; all of its VMs without `settings`. None if the list of VMs cannot be read, which the
/// checks of the node report.
pub(super) fn managed_vms(
    layout: &Layout,
    node: &NodeName,
    settings: Option<&Settings>,
    datacenter: &Datacenter,
) -> Vec<VmId> {
    let Ok(list) = VmList::read(layout) else {
        return Vec::new();
    };
    let own = list.valid_guests().filter(|(_, guest)| guest.node == *node);
    let opted_in = |vm: &VmId| {
        let Some(settings) = settings else {
            return true;
        };
        let config = match pmxcfs::read_vm_config(layout, node, *vm) {
            Ok(Some(text)) => VmConfig::parse(&text),
            Ok(None) => return false,
            // The checks of the VM report this fault.
            Err(_) => return true,
        };
        settings.selection(&datacenter.candidate(*vm, &config)) != Selection::No
    };
    own.map(|(vm, _)| vm).filter(opted_in).collect()
}

/// The ranges that the guest `vm` of this node has with `settings`; none if it cannot be read.
pub(crate) async fn guest_ranges(
    layout: &Layout,
    settings: &Settings,
    state: Option<&State>,
    vm: VmId,
) -> Vec<ScalingRange> {
    let Ok(node) = vm_autoscale_pve::node_name(layout) else { return Vec::new() };
    let Ok(datacenter) = vm_autoscale_report::read_datacenter(layout, &[vm]) else {
        return Vec::new();
    };
    Examination::new(layout, &node, settings, &datacenter, state).examine(vm).await.ranges
}

/// Lets the memory among `ranges` depend on the test of virtio-mem, which only the running agent makes. It has published `state`.
fn note_test_of_device(ranges: &mut [ScalingRange], state: Option<&VmState>, vm: VmId) {
    let is_memory = |range: &ScalingRange| range.resource == Resource::Memory;
    let Some(range) = ranges.iter_mut().find(|it| is_memory(it) && it.hindrance.is_none()) else {
        return;
    };
    let tested = state.and_then(|state| state.ranges.iter().find(|it| is_memory(it)));
    match tested {
        Some(
            tested @ ScalingRange {
                hindrance: Some(Hindrance::UnusedVirtioMem { .. } | Hindrance::Unknown { .. }),
                ..
            },
        ) => range.clone_from(tested),
        Some(ScalingRange { hindrance: None, awaits_test: false, .. }) => {}
        _ => {
            range.awaits_test = true;
            range.describe(vm);
        }
    }
}

/// What the checks of all guests share.
pub(super) struct Examination<'a> {
    layout: &'a Layout,
    node: &'a NodeName,
    settings: &'a Settings,
    datacenter: &'a Datacenter,
    state: Option<&'a State>,
    files: Mounted,
    here: StartNode,
    node_memory: Option<Mib>,
    /// The first guest that needs the account of the node reads it.
    account: OnceLock<Result<MemoryAccount, String>>,
}

impl<'a> Examination<'a> {
    pub(super) fn new(
        layout: &'a Layout,
        node: &'a NodeName,
        settings: &'a Settings,
        datacenter: &'a Datacenter,
        state: Option<&'a State>,
    ) -> Self {
        let files = Mounted::new(layout.clone()).for_one_pass();
        Self {
            layout,
            node,
            settings,
            datacenter,
            state,
            files,
            here: hardware::start_node(layout),
            node_memory: NodeMemory::read(&layout.proc()).ok().map(|memory| memory.total),
            account: OnceLock::new(),
        }
    }

    /// The findings about the next start, unless the agent reports them.
    fn next_start(&self, found: &Inspection, scaling: &Scaling) -> Vec<String> {
        let vm = found.vmid;
        if reports_next_start(self.state, vm) {
            return Vec::new();
        }
        let guest = GuestState {
            // An unmanaged guest is examined only on request, and then gets the same checks.
            is_managed: true,
            runs: found.running,
            doubts_dimms: scaling.settings.guest_agent == GuestAgentUse::Online,
        };
        // The checks of the node report a record that cannot be used.
        let Ok(Aftermath { mut next_start, .. }) =
            Aftermath::read(&self.files, self.node, self.here, vm, guest)
        else {
            return Vec::new();
        };
        // The advice has its own sentence about a VM that does not start.
        next_start.conflicts.retain(|it| {
            found.advice.start == Start::Starts || !matches!(it, Conflict::NoStart(_))
        });
        next_start.sentences(vm)
    }

    /// Inspects `vm` with the settings that it has, or would have after an opt-in.
    pub(super) async fn examine(&self, vm: VmId) -> VmFindings {
        let Self {
            layout,
            node,
            settings,
            datacenter,
            state,
            ref files,
            ref account,
            node_memory,
            ..
        } = *self;
        let fallback = VmSettings::default();
        let of_guest = |text: String| Finding::new(Subject::guest(vm), text);
        // A VM with unusable settings is still examined, with the built-in ones.
        let text = pmxcfs::read_vm_config(layout, node, vm).ok().flatten();
        let config = text.as_deref().map(VmConfig::parse).unwrap_or_default();
        let mut findings = VmFindings::new(vm, &config);
        let candidate = datacenter.candidate(vm, &config);
        let own = settings.after_opt_in(&candidate);
        let own = own.unwrap_or_else(|why| {
            findings.faults.push(of_guest(why));
            Cow::Borrowed(&fallback)
        });
        // The agent reports shared data that cannot be read.
        let guest = OwnedConfig::read(files, node, vm).ok();
        let configured =
            guest.as_ref().map_or_else(|| config.configured_options(), |guest| guest.configured);
        let base = guest
            .as_ref()
            .map_or(configured, |guest| guest.known_preparation(files).percentage_base());
        let limited = guest.as_ref().and_then(|guest| guest.with_limits(files, &own).ok());
        let scaling = Scaling {
            settings: limited.as_ref().unwrap_or(&own).for_guest(&base).into_owned(),
            configured,
            node_memory,
        };

        // A failed inspection is a finding about this VM and does not end the command.
        let places = files.start_nodes(node, vm);
        let inspection = inspect(layout, node, vm, &scaling.settings, Some(configured), places);
        let mut found = match inspection.await {
            Ok(found) => found,
            Err(why) => {
                findings.faults.push(of_guest(why));
                return findings;
            }
        };
        // Only the running agent sees a reboot inside the guest.
        if let Some((readings, seen)) =
            found.readings.as_mut().zip(state.and_then(|state| state.vm(vm)))
        {
            let is_unknown =
                |range: &ScalingRange| matches!(range.hindrance, Some(Hindrance::Unknown { .. }));
            readings.may_be_booting |= seen.ranges.iter().any(is_unknown);
        }
        let mut gains = Gain::of(&found);
        let assessment = assess(files, node, settings, vm, found.readings.clone(), || {
            account.get_or_init(|| account_without_daemon(layout, node, settings)).clone()
        });
        let needed = assessment.as_ref().map(|it| Gain::of(it.inspection())).unwrap_or_default();
        let mut ranges = assessment.map(|it| it.reach.ranges).unwrap_or_default();
        if state.is_some_and(|state| state.leaves_vcpus_offline(vm)) {
            ranges
                .iter_mut()
                .for_each(|range| range.note_offline_vcpus(vm, found.config.is_windows()));
        }
        if config.virtio_mem.is_some() && found.running {
            note_test_of_device(&mut ranges, state.and_then(|state| state.vm(vm)), vm);
        }
        // `prepare` refuses an excluded guest.
        let is_excluded = settings.exclusion(&candidate).is_some();
        if is_excluded {
            gains.clear();
            ranges.clear();
        }
        let is_needed = found.advice.start == Start::NeedsRepair
            || needed.iter().any(|gain| scaling.demands(gain.resource()));
        let needs_advice = is_needed && !is_excluded;
        let mut attention = warnings(&found, &scaling, &ranges, needs_advice);
        attention.extend(settings.ignored_tag(&candidate).map(|why| why.to_string()));
        attention.extend(state.and_then(|state| small_cache(state, vm)));
        attention.extend(saved_state::warning(layout, &found).await);
        attention.extend(state.and_then(|state| state.vm(vm)?.pending_below_need()));
        attention.extend(self.next_start(&found, &scaling));
        VmFindings {
            attention: attention.into_iter().map(of_guest).collect(),
            power_cycle: power_cycle(&found, &ranges).map(of_guest),
            gains: if needs_advice { BTreeSet::new() } else { gains },
            found: Some(found),
            ranges,
            scaling: Some(scaling),
            ..findings
        }
    }
}

/// Whether the agent has the findings about the next start of `vm` as a problem. Its checks then report them.
pub(super) fn reports_next_start(state: Option<&State>, vm: VmId) -> bool {
    state.is_some_and(|state| state.has_problem(&vm_autoscale_model::Problem::NextStart(vm)))
}

/// The warning about a page cache of `vm` that is too small and does not grow. Without `memory.grow_for_cache`, such reads are ordinary work.
fn small_cache(state: &State, vm: VmId) -> Option<String> {
    let cache = state.vm(vm)?.memory.small_cache?;
    (cache.obstacle != CacheObstacle::Off).then(|| cache.sentence())
}

/// The warning about a guest whose `options` are pending.
pub(super) fn pending_warning(vm: VmId, kind: GuestKind, options: &[String]) -> String {
    let command = Remedy::PowerCycle.command(kind, vm).unwrap_or_default();
    format!(
        "waits for a {}: {}; `{command}` applies the pending changes",
        kind.restart(),
        options.join(", ")
    )
}

/// The warning about a guest that waits for a power cycle.
fn power_cycle(found: &Inspection, ranges: &[ScalingRange]) -> Option<String> {
    let waiting = ranges.iter().filter(|it| it.needs_attention && it.waits_for_power_cycle());
    match waiting.collect::<Vec<_>>()[..] {
        [cpu, memory] => Some(ScalingRange::joined(memory, cpu)),
        [range] => Some(range.text.clone()),
        _ if found.pending.is_empty() => None,
        _ => Some(pending_warning(found.vmid, found.kind, &found.pending)),
    }
}

/// The other conditions on which somebody should act, one sentence each. `needs_advice` adds the command for the advised options.
fn warnings(
    found: &Inspection,
    scaling: &Scaling,
    ranges: &[ScalingRange],
    needs_advice: bool,
) -> Vec<String> {
    let mut all = found.can.disagreements.clone();
    // The checks of the agent report offline vCPUs as a problem.
    let hindrances = ranges.iter().filter(|range| {
        range.needs_attention
            && range.hindrance != Some(Hindrance::OfflineVcpus)
            && !range.waits_for_power_cycle()
    });
    all.extend(hindrances.clone().map(|range| range.text.clone()));
    let is_named = hindrances.into_iter().any(|range| {
        matches!(range.remedy, Some(Remedy::Prepare | Remedy::AllowPreparation))
            || range.hindrance == Some(Hindrance::PreparationDue)
    });
    if needs_advice && (found.advice.start == Start::NeedsRepair || !is_named) {
        let command = Remedy::Repair.command(found.kind, found.vmid).unwrap_or_default();
        let unknown = found.advice.not_known.iter();
        let unknown: String = unknown.map(|what| format!("; unknown: {what}")).collect();
        let purpose = match found.advice.start {
            Start::NeedsRepair => "the VM does not start with its current settings; to repair them",
            _ => "to scale within its limits, the VM needs further options and one power cycle",
        };
        all.push(format!("{purpose}: `{command}`{unknown}"));
    }
    if matches!(found.advice.start, Start::Refused | Start::Unknown) {
        all.extend(found.advice.not_advised.iter().cloned());
    }
    // Windows without its balloon service is ordinary, as long as QEMU answers.
    let may_be_silent = found.config.is_windows() && found.balloon.is_some();
    // Without a configured balloon, the method already names the obstacle.
    let has_statistics = (found.config.container.is_some() || found.config.has_balloon())
        && (!may_be_silent || scaling.demands(Resource::Memory) && !found.is_windows_booting());
    if let Err(why) = &found.need
        && found.running
        && has_statistics
    {
        all.push(format!("{why}: the {}'s memory cannot be measured", found.kind.noun()));
    }
    all
}
