//! `vm-autoscale doctor [VMID]`: checks the node and its guests.
//!
//! The text lists the problems. `--all` or a VMID adds the passed checks and the hints. JSON always has everything.

use std::collections::BTreeMap;

use super::output::OutputFormat;
use super::status::read_state;
use super::{CommandResult, block_on, print_stderr, rights, show, words};
use crate::diagnose::{DoctorReport, Gain, Scaling, Summary, VmFindings};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{
    Amount, Capability, Finding, GuestKind, Hindrance, Method, NodeName, Subject, Viewer, VmId,
    counted, how_to_begin,
};
use vm_autoscale_present::{command_for_each, power_cycle_step, shared_texts};

/// The largest number of guests whose methods are listed. More of them would bury the findings.
const IN_DETAIL: usize = 4;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Check only this guest, in detail; it can be on any node, and need not be managed
    #[arg(value_name = "VMID")]
    pub(super) vm: Option<VmId>,
    /// Also show the passed checks and the hints, not only the problems
    #[arg(long)]
    all: bool,
    /// Test vCPU hotplug and ballooning on this node with a throwaway VM
    #[arg(long, conflicts_with_all = ["vm", "all", "viewer", super::other_nodes::ON_ALL_NODES])]
    self_test: bool,
    /// Run the self-test; without this option it is only described
    #[arg(long, requires = "self_test")]
    yes: bool,
    /// Print only what this user may see. For the API
    #[arg(long, hide = true)]
    viewer: Option<Viewer>,
}

pub(super) fn run(args: &Args, layout: &Layout, format: OutputFormat) -> CommandResult {
    if args.self_test {
        return super::self_test::run(args.yes, layout, format);
    }
    let node = vm_autoscale_pve::node_name(layout)?;
    let state = read_state(layout).map_err(|failure| failure.message);
    let mut report = block_on(DoctorReport::collect(layout, &node, args.vm, state))?;
    if let Some(viewer) = &args.viewer {
        report.restrict(viewer);
    }

    // Every command reports an error for a requested VM that cannot be examined.
    if let Some(_) = args.vm
        && let [vm] = report.vms.as_slice()
        && vm.found.is_none()
    {
        let faults: Vec<&str> = vm.faults.iter().map(|fault| fault.text.as_str()).collect();
        return Err(faults.join("; ").into());
    }
    if let Some(remedy) = rights::remedy(layout) {
        print_stderr(remedy);
    }
    let findings = report.summary.warn + report.summary.fail;
    let shows_all = args.all || args.vm.is_some();
    Ok(show(format, &report, || text(&report, &node, shows_all)).or_attention(findings > 0))
}

/// The power cycles that are due, the findings about the node, those about guests, and the summary.
fn text(report: &DoctorReport, node: &NodeName, shows_all: bool) -> String {
    let is_detailed = shows_all && report.vms.len() <= IN_DETAIL;
    let mut text = if is_detailed { String::new() } else { power_cycles(&report.vms) };
    let of_node = node_findings(report, shows_all);
    if !of_node.is_empty() {
        text += &format!("Node {node}\n{of_node}");
    }
    if is_detailed {
        text.extend(report.vms.iter().map(in_detail));
    } else {
        text += &guests_with_findings(&report.vms);
        text.extend(shows_all.then(|| other_guests(&report.vms)));
    }

    let Summary { pass, warn, fail } = report.summary;
    let counts = format!("PASS {pass}, WARN {warn}, FAIL {fail}");
    text += &match warn + fail {
        _ if shows_all => format!("{}\n{counts}\n", offers(&report.vms)),
        0 if !report.notes.iter().any(is_about_guests) => {
            format!("\nNo problems: {counts}. Add --all for details.\n")
        }
        _ => format!("\n{counts}. Add --all for details.\n"),
    };
    if report.vms.is_empty() {
        text += &format!("No guest of this node is managed. {}.\n", how_to_begin("VMID"));
    }
    text.trim_start().to_owned()
}

fn node_findings(report: &DoctorReport, shows_all: bool) -> String {
    let mut text = String::new();
    for check in report.node.iter().filter(|check| shows_all || !check.ok) {
        let result = if check.ok { "PASS" } else { "FAIL" };
        text += &format!("  {result} {}\n", check.message);
    }
    for warning in shared(&report.attention) {
        text += &format!("  WARN {warning}\n");
    }
    for note in shared(report.notes.iter().filter(|it| shows_all || is_about_guests(it))) {
        text += &format!("  note {note}\n");
    }
    text
}

/// Such a note is a possible problem that only the admin can confirm.
fn is_about_guests(note: &Finding) -> bool {
    matches!(note.about, Subject::Guests(_))
}

/// The texts of `findings`. Those that differ only in their guest share one line.
fn shared<'a>(findings: impl IntoIterator<Item = &'a Finding>) -> Vec<String> {
    let mut lines = Vec::new();
    let mut of_guests = Vec::new();
    for finding in findings {
        match &finding.about {
            Subject::Guests(vms) if vms.len() == 1 => {
                of_guests.extend(vms.first().map(|vm| (*vm, finding.text.clone())))
            }
            _ => lines.push(finding.text.clone()),
        }
    }
    let line = |(vms, text): (Vec<VmId>, String)| match vms[..] {
        [_] => text,
        _ => format!("for {}: {}", words::ranges(&vms), text.trim_start_matches("VM VMID: ")),
    };
    lines.extend(shared_texts(of_guests).into_iter().map(line));
    lines
}

/// One line for all VMs that wait for a power cycle.
fn power_cycles(vms: &[VmFindings]) -> String {
    let waiting = vms.iter().filter(|vm| vm.kind == GuestKind::Qemu && vm.power_cycle.is_some());
    let mut waiting: Vec<_> = waiting.map(|vm| vm.vmid).collect();
    waiting.sort();
    power_cycle_step(&waiting).map_or_else(String::new, |step| format!("WARN {step}\n"))
}

fn heading(vm: &VmFindings) -> String {
    match vm.name.as_str() {
        "" => format!("\n{} {}\n", vm.kind, vm.vmid),
        name => format!("\n{} {} ({name})\n", vm.kind, vm.vmid),
    }
}

fn findings<'a>(vm: &'a VmFindings, warnings: impl Iterator<Item = &'a Finding>) -> String {
    let faults = vm.faults.iter().map(|fault| format!("  FAIL {fault}\n"));
    faults.chain(warnings.map(|why| format!("  WARN {why}\n"))).collect()
}

/// The changes that a guest can expect, its methods, and its findings.
fn in_detail(vm: &VmFindings) -> String {
    let mut text = heading(vm) + &findings(vm, vm.warnings());
    // The other ranges are among the findings.
    let ranges = vm
        .ranges
        .iter()
        .filter(|range| !range.needs_attention || range.hindrance == Some(Hindrance::OfflineVcpus));
    text.extend(ranges.map(|range| format!("  {}\n", range.text)));
    if let Some(found) = &vm.found
        && let Some(scaling) = &vm.scaling
    {
        text += "  What Proxmox VE can change while the guest runs:\n";
        for (method, can) in found.can.methods() {
            text += &format!("    {:<12}  {}\n", method.label(), capability(method, can, scaling));
        }
        text.extend(found.hints.iter().map(|hint| format!("  note {hint}\n")));
    }
    if vm.is_clean() {
        text += "  PASS no fault found\n";
    }
    text
}

/// The capability of a method on this node and with these settings.
fn capability(method: Method, can: &Capability, scaling: &Scaling) -> String {
    if can.obstacle().is_none() && !scaling.uses(method) {
        return format!("possible, but {}.method does not choose it", method.resource().key());
    }
    let mut can = can.clone();
    if let Capability::Now { most: Amount::Memory(most), .. } = &mut can
        && let Some(all) = scaling.node_memory
    {
        *most = all.min(*most);
    }
    can.to_string()
}

/// The findings without the power cycles of VMs. Guests with equal findings share them.
fn guests_with_findings(vms: &[VmFindings]) -> String {
    let texts = vms.iter().map(|vm| {
        let restart = if vm.kind == GuestKind::Lxc { &vm.power_cycle } else { &None };
        (vm.vmid, findings(vm, restart.iter().chain(&vm.attention)))
    });
    let mut text = String::new();
    for (ids, findings) in shared_texts(texts.filter(|(_, text)| !text.is_empty())) {
        text += &match vms.iter().find(|vm| ids == [vm.vmid]) {
            Some(vm) => heading(vm),
            None => format!("\nGuests {}\n", words::ranges(&ids)),
        };
        text += &findings;
    }
    text
}

/// Counts the guests without findings, and names those with hints.
fn other_guests(vms: &[VmFindings]) -> String {
    let mut text = "\nGuests (details: vm-autoscale doctor VMID)\n".to_owned();
    let clean = vms.iter().filter(|vm| vm.is_clean()).count();
    if clean > 0 {
        text += &format!("  PASS no fault found in {clean} of {}\n", counted(vms.len(), "guest"));
    }
    let has_notes = |vm: &&VmFindings| vm.found.iter().any(|found| !found.hints.is_empty());
    let noted: Vec<VmId> = vms.iter().filter(has_notes).map(|vm| vm.vmid).collect();
    if !noted.is_empty() {
        text += &format!("  note the details have hints for {}\n", words::ranges(&noted));
    }
    text
}

/// What guests could gain, with one command for each gain. `prepare` adds these options only to a VM that it is given
/// alone, so the command is a loop.
fn offers(vms: &[VmFindings]) -> String {
    let offer = |(gain, guests): (&Gain, Vec<VmId>)| {
        let gain = match gain {
            Gain::Vcpus => "CPU hotplug, to change vCPUs live",
            Gain::Memory => "virtio-mem or a memory ceiling, to grow while running",
            Gain::Balloon => "a balloon device, to measure memory usage",
        };
        format!(
            "  {} could get {gain}:\n    {}\n",
            counted(guests.len(), "VM"),
            command_for_each(|vm| format!("vm-autoscale prepare {vm}"), &guests)
        )
    };
    let mut by_gain = BTreeMap::<&Gain, Vec<VmId>>::new();
    for vm in vms {
        for gain in &vm.gains {
            by_gain.entry(gain).or_default().push(vm.vmid);
        }
    }
    let offers: String = by_gain.into_iter().map(offer).collect();
    if offers.is_empty() {
        offers
    } else {
        format!(
            "\nOptional: not needed for the current limits, and takes one power cycle\n{offers}"
        )
    }
}
