//! `vm-autoscale doctor [VMID]`: checks the node and its VMs, and shows which settings would allow more live changes.

mod leftovers;
mod text;

use serde::Serialize;

use super::output::OutputFormat;
use super::status::{holds, inactivity_reason, read_state};
use super::{CommandResult, block_on, print_stderr, read_active_settings, rights, show};
use crate::cluster::{self, HaStatus, Mounted};
use crate::daemon::offline;
use crate::host::clock;
use crate::metrics::skipped_servers;
use crate::model::{
    CapabilityCause, GuestKind, NodeName, Selection, Settings, Start, TrustTags, VmId, VmName,
    VmPattern,
};
use crate::observe::{Inspection, inspect, unreadable_items};
use crate::paths::Layout;
use crate::present::span;
use crate::pve::health::{self, Check};
use crate::pve::{CommandLimits, Datacenter, Pvesh, VmConfig, VmList, pmxcfs};

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Only this VM, managed or not; without this argument, the node and all its managed VMs
    #[arg(value_name = "VMID")]
    pub(super) vm: Option<VmId>,
}

/// All findings.
#[derive(Serialize)]
struct Report {
    node: Vec<Check>,
    /// Hints about the node, one sentence each.
    notes: Vec<String>,
    /// The pause and the unfinished releases, one sentence each.
    attention: Vec<String>,
    vms: Vec<VmFindings>,
    summary: Summary,
}

/// The number of findings of each kind: checks of the node, faults and limits of VMs, and VMs without findings.
#[derive(Debug, Default, Serialize)]
struct Summary {
    pass: usize,
    warn: usize,
    fail: usize,
}

impl Summary {
    fn count(node: &[Check], attention: &[String], vms: &[VmFindings]) -> Self {
        let passed = node.iter().filter(|check| check.ok).count();
        let clean = vms.iter().filter(|vm| vm.is_clean()).count();
        Self {
            pass: passed + clean,
            warn: attention.len() + vms.iter().map(|vm| vm.attention.len()).sum::<usize>(),
            fail: node.len() - passed + vms.iter().map(|vm| vm.faults.len()).sum::<usize>(),
        }
    }
}

/// The findings about one VM.
#[derive(Serialize)]
struct VmFindings {
    vmid: VmId,
    #[serde(skip)]
    kind: GuestKind,
    #[serde(skip)]
    name: VmName,
    #[serde(flatten, skip_serializing_if = "Option::is_none")]
    found: Option<Inspection>,
    /// Why the agent cannot manage the VM, one sentence each.
    faults: Vec<String>,
    /// The conditions that limit the agent, one sentence each.
    attention: Vec<String>,
    /// Whether the checks of the agent name a problem of the VM.
    #[serde(skip)]
    has_problem: bool,
}

impl VmFindings {
    fn is_clean(&self) -> bool {
        self.faults.is_empty() && self.attention.is_empty() && !self.has_problem
    }
}

pub(super) fn run(args: &Args, layout: &Layout, format: OutputFormat) -> CommandResult {
    let node = crate::pve::node_name(layout)?;
    // Data that cannot be read is a finding. The other checks continue without it.
    let mut unread = Vec::new();
    let settings = read_active_settings(layout);
    let settings = settings.map_err(|e| unread.extend(e.to_string().lines().map(str::to_owned)));
    let datacenter = Datacenter::read(layout).map_err(|e| unread.push(e.to_string()));
    let datacenter = datacenter.unwrap_or_default();
    let managed = managed_vms(layout, &node, settings.as_ref().ok(), &datacenter);
    let vms = match args.vm {
        Some(vm) => vec![vm],
        None => managed.clone(),
    };
    let settings = settings.unwrap_or_default();

    // Check the agent, then the node (unless one VM was requested), then each VM.
    let report = block_on(async {
        let (mut checks, attention, troubled) = check_agent(layout, args.vm);
        checks.extend(unread.into_iter().map(failed));
        let mut notes = Vec::new();
        if args.vm.is_none() {
            checks.extend(check_node(layout, &node, &vms).await);
            check_settings(layout, &settings, &datacenter, &mut checks, &mut notes);
        }
        let mut findings = Vec::new();
        for vm in &vms {
            findings.push(examine(layout, &node, &settings, &datacenter, *vm).await);
        }
        let vms = (managed.as_slice(), args.vm);
        notes.extend(leftovers::add(&mut findings, layout, &node, &settings, vms).await);
        for vm in &mut findings {
            vm.has_problem = troubled.contains(&vm.vmid);
        }
        Report {
            notes,
            summary: Summary::count(&checks, &attention, &findings),
            attention,
            node: checks,
            vms: findings,
        }
    })?;

    // Every command reports an error for a requested VM that cannot be examined.
    if let (Some(_), [vm]) = (args.vm, report.vms.as_slice())
        && vm.found.is_none()
    {
        return Err(vm.faults.join("; ").into());
    }
    let mut checks = report.node.iter();
    if let Some(remedy) = checks.find_map(|check| rights::remedy(&check.message)) {
        print_stderr(remedy);
    }
    let findings = report.summary.warn + report.summary.fail;
    Ok(show(format, &report, || text::text(&report, &node)).or_attention(findings > 0))
}

/// Checks the services of the node, the files of `vms`, and the status of HA.
async fn check_node(layout: &Layout, node: &NodeName, vms: &[VmId]) -> Vec<Check> {
    let pvesh = Pvesh::new(layout, CommandLimits::default());
    let mut checks = health::checks(layout, &pvesh).await;
    let unreadable = unreadable_items(layout, node, |vm| vms.contains(&vm));
    checks.extend(unreadable.into_iter().map(failed));
    let ha = HaStatus::read(&Mounted::new(layout.clone()));
    let ha = ha.map_or_else(|e| Some(e.to_string()), |ha| ha.problem());
    checks.extend(ha.map(failed));
    checks
}

/// Compares the settings with those of the datacenter: its metric servers and its registered tags.
fn check_settings(
    layout: &Layout,
    settings: &Settings,
    datacenter: &Datacenter,
    checks: &mut Vec<Check>,
    notes: &mut Vec<String>,
) {
    if settings.metrics.pve_servers {
        match pmxcfs::read_settled(layout, &layout.pve().join("status.cfg")) {
            Ok(servers) => notes.extend(skipped_servers(&servers.unwrap_or_default())),
            Err(e) => checks.push(failed(e.to_string())),
        }
    }
    match tag_opt_in_hint(settings, datacenter) {
        Ok(note) => notes.extend(note),
        Err(why) => checks.push(failed(why)),
    }
    notes.extend(name_opt_in_hint(settings));
}

fn failed(message: String) -> Check {
    Check { ok: false, message }
}

/// Returns the checks of the agent with the problems that it reports, the conditions that hold it back (the pause and
/// unfinished releases), and the VMs with problems. With `only`, the first two are limited to this VM.
fn check_agent(layout: &Layout, only: Option<VmId>) -> (Vec<Check>, Vec<String>, Vec<VmId>) {
    let now = clock::now();
    let mut state = match read_state(layout) {
        Ok(state) => state,
        Err(failure) => return (vec![failed(failure.message)], Vec::new(), Vec::new()),
    };
    let concerns = |vm: VmId| only.is_none_or(|only| only == vm);
    state.releases.retain(|release| concerns(release.vmid));
    let attention = holds(&state, now);
    let works = match (inactivity_reason(&state, now), &state.agent.config_rejected) {
        (Some(why), _) => failed(why),
        // The faults of the file are findings of their own.
        (None, Some(_)) => {
            failed("the agent rejected the configuration file and uses the previous one".to_owned())
        }
        (None, None) => Check {
            ok: true,
            message: format!("the agent decided {} ago", span(now.since(state.at))),
        },
    };

    // Each open problem is a failed check.
    let mut checks = vec![works];
    for problem in &state.problems {
        if only.is_some() && problem.vm != only {
            continue;
        }
        let kind = problem.vm.map_or(GuestKind::Qemu, |vm| state.kind(vm));
        let vm = match (problem.vm, only) {
            (Some(vm), None) => format!("{kind} {vm}: "),
            _ => String::new(),
        };
        let how = match problem.comes_and_goes {
            true => "comes and goes for",
            false => "for",
        };
        let since = span(now.since(problem.since));
        let why = kind.reword(&problem.why);
        checks.push(failed(format!("{vm}{why} ({how} {since})")));
    }
    let troubled = state.problems.iter().filter_map(|problem| problem.vm);
    (checks, attention, troubled.collect())
}

/// A hint about the people who can opt a VM in by a tag. An error names the tags that opt no VM in.
fn tag_opt_in_hint(settings: &Settings, datacenter: &Datacenter) -> Result<Option<String>, String> {
    // Collect the tags that select a VM: the opt-in tags, their profile variants, and those in `select.vms`.
    let own = settings.select.tags.iter();
    let named = |tag: &String| {
        let profiles = settings.profiles.keys().filter(|name| *name != "default");
        let tags = profiles.map(|name| format!("{tag}-{name}"));
        tags.chain([tag.clone()]).collect::<Vec<_>>()
    };
    let listed = settings.select.vms.iter().filter_map(|entry| match entry {
        VmPattern::Tag(tag) => Some(tag.clone()),
        _ => None,
    });
    let open: Vec<String> = own
        .flat_map(named)
        .chain(listed)
        .filter(|tag| match settings.select.trust_tags {
            TrustTags::Any => datacenter.users_can_set(tag),
            TrustTags::Registered => !datacenter.is_registered(tag),
        })
        .collect();

    if open.is_empty() {
        return Ok(None);
    }
    let (all, register) = (open.join(", "), datacenter.register(&open));
    match settings.select.trust_tags {
        TrustTags::Any => Ok(Some(format!(
            "users with the right to edit a VM's options can opt the VM in with these tags: {all}; to reserve these tags for \
             admins of the datacenter: `{register}`"
        ))),
        TrustTags::Registered => Err(format!(
            "select.trust_tags is \"registered\", but these tags are not registered and opt no VM in: {all}; register them: \
             `{register}`"
        )),
    }
}

/// A hint about the people who can opt a VM in or out by its name.
fn name_opt_in_hint(settings: &Settings) -> Option<String> {
    let entries = settings.select.vms.iter().chain(&settings.select.exclude);
    let names = entries.filter_map(|entry| match entry {
        VmPattern::Name(pattern) => Some(format!("name:{pattern}")),
        _ => None,
    });
    let names: Vec<String> = names.collect();
    (!names.is_empty()).then(|| {
        format!(
            "users with the right to edit a VM's options can rename the VM, and so opt it in or out where the configuration \
             selects by name: {}",
            names.join(", ")
        )
    })
}

/// The managed VMs of this node; all of its VMs without `settings`. None if the list of VMs cannot be read, which the
/// checks of the node report.
fn managed_vms(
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

async fn examine(
    layout: &Layout,
    node: &NodeName,
    settings: &Settings,
    datacenter: &Datacenter,
    vm: VmId,
) -> VmFindings {
    let fallback = crate::model::VmSettings::default();
    let mut faults = Vec::new();
    // A VM with unusable settings is still examined, with the built-in ones.
    let text = pmxcfs::read_vm_config(layout, node, vm).ok().flatten();
    let config = text.map(|text| VmConfig::parse(&text)).unwrap_or_default();
    let own = settings.after_opt_in(&datacenter.candidate(vm, &config));
    let own = own.unwrap_or_else(|why| {
        faults.push(why);
        &fallback
    });
    // A failed inspection is a finding about this VM and does not end the command.
    let fails_over = cluster::may_fail_over(&Mounted::new(layout.clone()), vm);
    let (found, attention) = match inspect(layout, node, vm, own, fails_over).await {
        Ok(found) => {
            let attention = warnings(&found);
            (Some(found), attention)
        }
        Err(why) => {
            faults.push(why);
            (None, Vec::new())
        }
    };
    VmFindings {
        vmid: vm,
        kind: config.kind(),
        name: config.name,
        found,
        faults,
        attention,
        has_problem: false,
    }
}

/// The conditions that limit the agent with this VM, one sentence each.
fn warnings(found: &Inspection) -> Vec<String> {
    let mut all = found.can.disagreements.clone();
    if !found.pending.is_empty() {
        let pending = found.pending.join(", ");
        let waits = format!("waits for a power cycle: {pending}");
        all.push(found.kind.reword(&waits));
    }
    let set = found.advice.settings();
    if !set.is_empty() {
        let command = offline::command(found.vmid, &set);
        let unknown = found.advice.not_known.iter();
        let unknown: String = unknown.map(|what| format!("; unknown: {what}")).collect();
        let purpose = match found.advice.start {
            Start::NeedsRepair => "the VM does not start with its current settings; to repair them",
            _ => "one power cycle would allow more live changes",
        };
        all.push(format!("{purpose}: `{command}`{unknown}"));
    }
    if matches!(found.advice.start, Start::Refused | Start::Unknown) {
        all.extend(found.advice.not_advised.iter().cloned());
    }
    if !found.running || found.config.container.is_some() {
        return all;
    }
    let obstacle = found.can.balloon.obstacle();
    let unmeasured = obstacle.filter(|why| match why {
        CapabilityCause::NoDriver
        | CapabilityCause::DriverSilent { .. }
        | CapabilityCause::NoMemoryStatistics => true,
        CapabilityCause::Text(error) => error.contains(crate::pve::qmp::LATE),
        _ => false,
    });
    all.extend(unmeasured.map(|why| format!("{why}: the VM's memory cannot be measured")));
    all
}

#[cfg(test)]
mod tests;
