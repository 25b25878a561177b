//! The report of `doctor`: the checks of the agent, of the node and of each guest.

use futures_util::{StreamExt, stream};
use serde::Serialize;

use super::agent::{check_agent, starved_unmanaged};
use super::formats::unknown_formats;
use super::guest::{Examination, VmFindings, managed_vms};
use super::opt_in::{name_opt_in_hint, tag_opt_in_hint};
use super::overcommit::{beyond_safe_limit, refilled_huge_pages, slow_zfs_cache};
use super::{failed, failure, leftovers};
use crate::commands::GUESTS_AT_ONCE;
use vm_autoscale_cluster::{self as cluster, HaStatus, Mounted, SelectionDifferences};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_metrics::skipped_servers;
use vm_autoscale_model::{Finding, GuestKind, NodeName, Settings, Subject, VmId};
use vm_autoscale_notify as notify;
use vm_autoscale_observe::unreadable_items;
use vm_autoscale_options::VmConfig;
use vm_autoscale_pve::health::{self, Check};
use vm_autoscale_pve::packages::hibernation_warning;
use vm_autoscale_pve::{CommandLimits, Datacenter, Pvesh, VmList, pmxcfs};
use vm_autoscale_record::State;

#[derive(Serialize, schemars::JsonSchema)]
#[schemars(rename = "Report")]
pub(crate) struct DoctorReport {
    pub(crate) node: Vec<Check>,
    /// Hints about the node, one sentence each.
    pub(crate) notes: Vec<Finding>,
    /// The pause, the unfinished releases and the warnings about the node, one sentence each.
    pub(crate) attention: Vec<Finding>,
    pub(crate) vms: Vec<VmFindings>,
    pub(crate) summary: Summary,
}

/// The number of findings of each kind: checks of the node, faults and limits of VMs, and VMs without findings.
#[derive(Debug, Default, Serialize, schemars::JsonSchema)]
pub(crate) struct Summary {
    pub(crate) pass: usize,
    pub(crate) warn: usize,
    pub(crate) fail: usize,
}

impl Summary {
    pub(super) fn count(node: &[Check], attention: &[Finding], vms: &[VmFindings]) -> Self {
        let passed = node.iter().filter(|check| check.ok).count();
        let clean = vms.iter().filter(|vm| vm.is_clean()).count();
        Self {
            pass: passed + clean,
            warn: attention.len() + vms.iter().map(|vm| vm.warnings().count()).sum::<usize>(),
            fail: node.len() - passed + vms.iter().map(|vm| vm.faults.len()).sum::<usize>(),
        }
    }
}

impl DoctorReport {
    /// Checks `node` and its managed guests, or `only` one guest. `state` is the state of the daemon, or the reason why
    /// there is none.
    pub(crate) async fn collect(
        layout: &Layout,
        node: &NodeName,
        only: Option<VmId>,
        state: Result<State, String>,
    ) -> Self {
        // Data that cannot be read is a finding. The other checks continue without it.
        let mut unread = Vec::new();
        let settings =
            cluster::read_active_settings::<notify::Settings>(layout).map(|loaded| loaded.settings);
        let settings =
            settings.map_err(|e| unread.extend(e.to_string().lines().map(str::to_owned)));
        let list = VmList::read(layout).ok();
        let guests = list.iter().flat_map(VmList::valid_guests);
        let own: Vec<_> = guests.filter(|(_, it)| it.node == *node).map(|(vm, _)| vm).collect();
        let datacenter = vm_autoscale_report::read_datacenter(layout, &own)
            .map_err(|e| unread.push(e.to_string()));
        let datacenter = datacenter.unwrap_or_default();
        let managed = managed_vms(layout, node, settings.as_ref().ok(), &datacenter);
        let vms = match only {
            Some(vm) => vec![vm],
            None => managed.clone(),
        };
        let settings = settings.unwrap_or_default();

        let overcommit = state.as_ref().map_or_else(
            |_| Default::default(),
            |state| {
                [
                    beyond_safe_limit(state),
                    refilled_huge_pages(layout, state),
                    slow_zfs_cache(layout, state),
                ]
            },
        );

        // Check the agent, then the node (unless one VM was requested), then each VM.
        let (mut checks, mut attention, troubled) = check_agent(state.clone(), only);
        let edit = state.as_ref().ok().and_then(|state| super::unread_edit(layout, state));
        attention.extend(edit.map(|text| Finding::new(Subject::Node, text)));
        checks.extend(unread.into_iter().map(|why| failed(Subject::Unknown, why)));
        let mut notes = Vec::new();
        if only.is_none() {
            let starved = state.as_ref().ok().and_then(|state| {
                let guests = Subject::Guests(state.starved_unmanaged.iter().copied().collect());
                Some(Finding::new(guests, starved_unmanaged(state)?))
            });
            notes.extend(starved);
            checks.extend(check_node(layout, node, &vms).await);
            attention.extend(overcommit.into_iter().flatten());
            attention.extend(crate::self_test::leftover_warnings(layout, node));
            let hibernation = if own.iter().any(|vm| has_pending_options(layout, node, *vm)) {
                hibernation_warning(layout)
            } else {
                None
            };
            attention.extend(hibernation.map(|text| Finding::new(Subject::Node, text)));
            check_settings(layout, &settings, &datacenter, &mut checks, &mut notes);
        }
        let finding = |(vm, of, line): (VmId, NodeName, String)| {
            (of == *node && only.is_none_or(|only| only == vm))
                .then(|| Finding::new(Subject::guest(vm), line))
        };
        attention.extend(
            super::unused::unused_sections(layout, &settings).into_iter().filter_map(finding),
        );
        notes.extend(
            super::unused::released_guests(layout, &settings).into_iter().filter_map(finding),
        );
        attention.extend(selected_only_here(layout, node, &settings, &vms));
        let examination =
            Examination::new(layout, node, &settings, &datacenter, state.as_ref().ok());
        let examined = stream::iter(&vms).map(|vm| examination.examine(*vm));
        let mut findings: Vec<_> = examined.buffered(GUESTS_AT_ONCE).collect().await;
        let vms = (managed.as_slice(), only);
        notes.extend(
            leftovers::add(&mut findings, layout, node, &settings, state.as_ref().ok(), vms).await,
        );
        for vm in &mut findings {
            vm.has_problem = troubled.contains(&vm.vmid);
        }
        Self {
            notes,
            summary: Summary::count(&checks, &attention, &findings),
            attention,
            node: checks,
            vms: findings,
        }
    }
}

/// Whether `vm` is a VM with pending options.
fn has_pending_options(layout: &Layout, node: &NodeName, vm: VmId) -> bool {
    let text = pmxcfs::read_vm_config(layout, node, vm).ok().flatten();
    text.map(|text| VmConfig::parse(&text))
        .is_some_and(|config| config.kind() == GuestKind::Qemu && !config.pending.is_empty())
}

/// The warning about those of `vms` that the agent of another node would not manage.
fn selected_only_here(
    layout: &Layout,
    node: &NodeName,
    settings: &Settings,
    vms: &[VmId],
) -> Option<Finding> {
    let read =
        |vm: &VmId| Some((*vm, VmConfig::parse(&pmxcfs::read_vm_config(layout, node, *vm).ok()??)));
    let configs: Vec<_> = vms.iter().filter_map(read).collect();
    let guests = configs.iter().map(|(vm, config)| (*vm, config));
    let warning =
        SelectionDifferences::find::<notify::Settings>(layout, settings, guests)?.warning()?;
    let subject = if let [vm] = vms { Subject::guest(*vm) } else { Subject::Unknown };
    Some(Finding::new(subject, warning))
}

/// Checks the services of the node, the files of `vms`, and the status of HA.
async fn check_node(layout: &Layout, node: &NodeName, vms: &[VmId]) -> Vec<Check> {
    let pvesh = Pvesh::new(layout, CommandLimits::default());
    let mut checks = health::checks(layout, &pvesh).await;
    let unreadable = unreadable_items(layout, node, |vm| vms.contains(&vm));
    checks.extend(unreadable.into_iter().map(failure));
    checks.extend(unknown_formats(layout).into_iter().map(failure));
    let files = Mounted::new(layout.clone());
    let damaged = cluster::damaged_records(&files).into_iter();
    checks.extend(damaged.map(|(vm, why)| failed(Subject::guest(vm), why)));
    let ha = HaStatus::read(&files);
    let ha = ha.map_or_else(|e| Some(e.to_string()), |ha| ha.problem());
    checks.extend(ha.map(|why| failed(Subject::Unknown, why)));
    checks
}

/// Compares the settings with those of the datacenter: its metric servers and its registered tags.
fn check_settings(
    layout: &Layout,
    settings: &Settings,
    datacenter: &Datacenter,
    checks: &mut Vec<Check>,
    notes: &mut Vec<Finding>,
) {
    let of_node = |text: String| Finding::new(Subject::Node, text);
    if settings.metrics.pve_servers {
        match pmxcfs::read_renamed(layout, &layout.pve().join("status.cfg")) {
            Ok(servers) => {
                notes.extend(skipped_servers(&servers.unwrap_or_default()).into_iter().map(of_node))
            }
            Err(e) => checks.push(failed(Subject::Node, e.to_string())),
        }
    }
    match tag_opt_in_hint(settings, datacenter) {
        Ok(note) => notes.extend(note.map(of_node)),
        Err(why) => checks.push(failed(Subject::Node, why)),
    }
    notes.extend(name_opt_in_hint(settings).map(|text| Finding::new(Subject::Unknown, text)));
}
