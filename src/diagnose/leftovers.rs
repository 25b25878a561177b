//! Finds guests that still have sizes or pending changes from this program, although no agent will restore them: unmanaged
//! guests, and clones that lack the notes of their source.

use super::guest::{VmFindings, pending_warning, reports_next_start};
use super::opt_in::{profiles, tag_without_profile};
use vm_autoscale_cluster::restore::{command, steps, steps_of_stopped};
use vm_autoscale_cluster::{
    Aftermath, CloneOrigin, GuestState, Mounted, Sources, VmFacts, restore_command_from_notes,
    unknown_line,
};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_host::{clock, pools};
use vm_autoscale_model::{
    ConfiguredOptions, Finding, GuestKind, NodeName, Remedy, Settings, Subject, VmId,
};
use vm_autoscale_observe::reduced_balloon;
use vm_autoscale_options::VmConfig;
use vm_autoscale_pve::container::ContainerRunState;
use vm_autoscale_pve::{ContainerCgroup, QemuProcess, VmList, hardware, pmxcfs};
use vm_autoscale_record::State;

/// Adds the findings about the VMs of this node that are not `managed`, and returns notes about all VMs that can be copies or
/// have a tag with an unknown profile. With `only`, just those about this VM.
pub(super) async fn add(
    findings: &mut Vec<VmFindings>,
    layout: &Layout,
    node: &NodeName,
    settings: &Settings,
    state: Option<&State>,
    (managed, only): (&[VmId], Option<VmId>),
) -> Vec<Finding> {
    let mut notes = Vec::new();
    let files = Mounted::new(layout.clone()).for_one_pass();
    // The checks of the node report the faults of these files.
    let Ok(list) = VmList::read(layout) else { return notes };
    let Ok(sources) = Sources::read(&files) else { return notes };
    let own = list.valid_guests().filter(|(_, guest)| guest.node == *node);
    for (vm, _) in own.filter(|(vm, _)| only.is_none_or(|only| only == *vm)) {
        let Some(text) = pmxcfs::read_vm_config(layout, node, vm).ok().flatten() else {
            continue;
        };
        let config = VmConfig::parse(&text);
        let is_managed = managed.contains(&vm);
        let runs = is_running(layout, vm, config.kind()).await;
        let of_guest = |text: String| Finding::new(Subject::guest(vm), text);
        if !is_managed && let Some(why) = tag_without_profile(settings, &config.tags) {
            notes.push(of_guest(format!("{} {vm}: {why}", config.kind())));
            notes.push(Finding::new(Subject::Node, profiles(settings)));
        }

        let guest = Guest { vm, text: &text, config: &config, is_managed, runs };
        let mut found = guest.compare_with_configured(&files, node, &sources, &mut notes);
        if !is_managed && runs && found.attention.is_empty() {
            found.attention.extend(leftover_balloon(layout, vm, &config).await.map(of_guest));
        }
        if !is_managed && only.is_none() {
            let guest = GuestState { is_managed, runs, doubts_dimms: false };
            // The checks of the node report a record that cannot be used.
            let aftermath = Aftermath::read(&files, node, hardware::start_node(layout), vm, guest)
                .unwrap_or_default();
            let mut warnings = Vec::new();
            if !reports_next_start(state, vm) {
                warnings = aftermath.next_start.sentences(vm);
            }
            if aftermath.waits {
                found.power_cycle =
                    Some(of_guest(pending_warning(vm, config.kind(), &config.pending)));
            }
            found.attention.extend(warnings.into_iter().map(of_guest));
        }
        let unknown = unknown_line(&text).map(|line| line.to_string());
        found.attention.extend(unknown.map(of_guest));

        // The notes matter only for a guest without shared data.
        if let Ok(None) = VmFacts::read(&files, vm) {
            let larger = restore_command_from_notes(vm, &text);
            notes.extend(
                larger
                    .map(|command| {
                        let kind = config.kind();
                        format!(
                            "{kind} {vm}: its notes record a larger configured size; if that \
                         is right, this command restores it: `{command}`"
                        )
                    })
                    .map(of_guest),
            );
        }
        merge(findings, found);
    }
    notes
}

/// The warning about a balloon that has outlived the management of its VM, for example in a snapshot with RAM.
async fn leftover_balloon(layout: &Layout, vm: VmId, config: &VmConfig) -> Option<String> {
    let has = reduced_balloon(layout, vm, config).await?;
    let size = config.memory_given();
    Some(format!(
        "is not managed, but its balloon leaves it only {has} of its {size}: {step}",
        step = Remedy::Release.step(config.kind(), vm)
    ))
}

/// A guest of this node.
#[derive(Clone, Copy)]
struct Guest<'a> {
    vm: VmId,
    /// The text of the configuration file.
    text: &'a str,
    config: &'a VmConfig,
    is_managed: bool,
    runs: bool,
}

impl Guest<'_> {
    /// Compares the sizes of the guest with the configured options. Returns the findings, and adds hints to `notes`.
    fn compare_with_configured(
        self,
        files: &Mounted,
        node: &NodeName,
        sources: &Sources,
        notes: &mut Vec<Finding>,
    ) -> VmFindings {
        let Self { vm, text, config, is_managed, runs } = self;
        let mut faults = Vec::new();
        let mut attention = Vec::new();
        match VmFacts::find(files, node, vm, text) {
            // The configured options are known.
            Ok(Some(mut facts)) => {
                facts.accept(text, clock::now());
                let own = &facts.baseline.own;
                if is_managed {
                    notes.extend(copy(sources, vm, config, own).map(|copy| copy.finding(runs)))
                } else {
                    // The next power cycle applies pending values, so the comparison includes them.
                    attention.extend(abandoned_warning(vm, runs, config.next(), own))
                }
            }
            // The configured options are unknown, but the VM can be a clone with sizes that an agent set.
            Ok(None) => match copy(sources, vm, config, &config.configured_options()) {
                Some(copy) if copy.is_likely => attention.push(copy.finding(runs)),
                copy => notes.extend(copy.map(|copy| copy.finding(runs))),
            },
            // The agent reports this fault of a managed VM.
            Err(_) if is_managed => {}
            Err(e) => faults.push(Finding::new(
                Subject::Unknown,
                format!("an agent may have changed the guest's sizes, but the check failed: {e}"),
            )),
        }
        VmFindings { faults, attention, ..VmFindings::new(vm, config) }
    }
}

/// Adds `new` to `findings`. A VM that is not in the report yet is added only if it has a finding.
fn merge(findings: &mut Vec<VmFindings>, new: VmFindings) {
    if let Some(found) = findings.iter_mut().find(|found| found.vmid == new.vmid) {
        found.faults.extend(new.faults);
        found.attention.extend(new.attention);
    } else if !new.is_clean() {
        findings.push(new);
    }
}

/// Whether `vm` runs. A VM of which this is unknown counts as running.
async fn is_running(layout: &Layout, vm: VmId, kind: GuestKind) -> bool {
    let layout = layout.clone();
    let is_stopped = move || match kind {
        GuestKind::Qemu => matches!(QemuProcess::find(&layout, vm), Ok(None)),
        GuestKind::Lxc => {
            matches!(ContainerCgroup::new(&layout, vm).run_state(), Ok(ContainerRunState::Stopped))
        }
    };
    pools::POWER_CHECKS.run(is_stopped).await != Ok(true)
}

/// The commands that restore the configured options of `vm`. The second one, `line`, could take memory that a running guest
/// needs; `release` checks the need.
fn remedy(vm: VmId, runs: bool, line: &str) -> String {
    if runs {
        format!("`vm-autoscale release {vm}`")
    } else {
        format!("`vm-autoscale release {vm}` or `{line}`")
    }
}

/// The warning about a VM that is not managed and does not have its configured options `own`.
fn abandoned_warning(
    vm: VmId,
    runs: bool,
    config: &VmConfig,
    own: &ConfiguredOptions,
) -> Option<Finding> {
    let remedy = remedy(vm, runs, &restore_command(vm, config, own)?);
    Some(Finding::new(
        Subject::guest(vm),
        format!("is not managed but still has sizes that an agent set: {remedy}"),
    ))
}

/// A VM with sizes that an agent gave to the VM `from`.
struct ClonedGuest {
    vm: VmId,
    from: VmId,
    is_likely: bool,
    /// The command that restores the configured options.
    line: String,
}

/// The origin of `vm`, if its configured options `own` were set by an agent in another VM.
fn copy(
    sources: &Sources,
    vm: VmId,
    config: &VmConfig,
    own: &ConfiguredOptions,
) -> Option<ClonedGuest> {
    let CloneOrigin { from, own, is_likely } = sources.origin(vm, config.created, own)?;
    Some(ClonedGuest { vm, from, is_likely, line: restore_command(vm, config, &own)? })
}

impl ClonedGuest {
    fn finding(self, runs: bool) -> Finding {
        let Self { vm, from, line, .. } = self;
        let when = if runs { " after a shutdown" } else { "" };
        // A warning follows the name of its VM.
        let subject = if self.is_likely { String::new() } else { format!("VM {vm} ") };
        let text = format!(
            "{subject}may be a copy of VM {from} with sizes that an agent set there; if so, this command restores \
             the configured size{when}: `{line}`"
        );
        Finding::new(Subject::Guests([vm, from].into()), text)
    }
}

/// The command that restores the settings `own`, if the VM has others.
fn restore_command(vm: VmId, config: &VmConfig, own: &ConfiguredOptions) -> Option<String> {
    let (steps, _) = match config.kind() {
        GuestKind::Qemu => steps_of_stopped(vm, config, own),
        GuestKind::Lxc => steps(vm, config, own, None),
    };
    (!steps.is_empty()).then(|| command(config.kind(), vm, &steps))
}
