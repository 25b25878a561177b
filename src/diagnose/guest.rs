//! The checks of one guest: its settings, its levers, and its pending options.

use serde::{Serialize, Serializer};

use vm_autoscale_cluster::{self as cluster, Mounted};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{GuestKind, NodeName, Selection, Setting, Settings, Start, VmId, VmName};
use vm_autoscale_observe::{Inspection, inspect};
use vm_autoscale_pve::{Datacenter, VmConfig, VmList, pmxcfs, set_command};

/// The findings about one VM.
#[derive(Serialize, schemars::JsonSchema)]
pub(crate) struct VmFindings {
    pub(crate) vmid: VmId,
    #[serde(skip)]
    pub(crate) kind: GuestKind,
    #[serde(skip)]
    pub(crate) name: VmName,
    #[serde(flatten, serialize_with = "with_unlock")]
    #[schemars(with = "Option<WithUnlock<'static>>")]
    pub(crate) found: Option<Inspection>,
    /// Why the agent cannot manage the VM, one sentence each.
    pub(crate) faults: Vec<String>,
    /// The conditions that limit the agent, one sentence each.
    pub(crate) attention: Vec<String>,
    /// Whether the checks of the agent name a problem of the VM.
    #[serde(skip)]
    pub(super) has_problem: bool,
}

#[derive(Serialize, schemars::JsonSchema)]
struct WithUnlock<'a> {
    #[serde(flatten)]
    found: &'a Inspection,
    unlock: Vec<Setting>,
}

/// Adds the key `unlock` to an inspection: the advised options without their reasons.
fn with_unlock<S: Serializer>(
    found: &Option<Inspection>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    let found = found.as_ref().map(|found| WithUnlock {
        found,
        unlock: found.advice.settings(),
    });
    found.serialize(serializer)
}

impl VmFindings {
    /// Whether no check found anything about the VM.
    pub(crate) fn is_clean(&self) -> bool {
        self.faults.is_empty() && self.attention.is_empty() && !self.has_problem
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

/// Inspects `vm` with the settings that it has, or would have after an opt-in.
pub(super) async fn examine(
    layout: &Layout,
    node: &NodeName,
    settings: &Settings,
    datacenter: &Datacenter,
    vm: VmId,
) -> VmFindings {
    let fallback = vm_autoscale_model::VmSettings::default();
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
        all.push(format!("waits for a {}: {pending}", found.kind.restart()));
    }
    let set = found.advice.settings();
    if !set.is_empty() {
        let command = set_command(found.vmid, &set);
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
    // Without a configured balloon, the lever already names the obstacle.
    let has_statistics = found.config.container.is_some() || found.config.has_balloon();
    if let (Err(why), true) = (&found.need, found.running && has_statistics) {
        all.push(format!(
            "{why}: the {}'s memory cannot be measured",
            found.kind.noun()
        ));
    }
    all
}
