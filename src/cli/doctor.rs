//! `vm-autoscale doctor [VMID]`: checks the node and its guests.
//!
//! The text lists the problems. `--all` or a VMID adds the passed checks and the hints. JSON always has everything.

use std::collections::BTreeMap;

use super::output::OutputFormat;
use super::prepare::text::command_for_each;
use super::status::read_state;
use super::{CommandResult, block_on, print_stderr, rights, show, words};
use crate::diagnose::{DoctorReport, Gain, Scaling, Summary, VmFindings};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::present::counted;
use vm_autoscale_model::{Amount, Capability, Hindrance, Method, NodeName, Subject, Viewer, VmId};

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
    if let (Some(_), [vm]) = (args.vm, report.vms.as_slice())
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

/// The findings about the node, then those about each guest, and the summary.
fn text(report: &DoctorReport, node: &NodeName, shows_all: bool) -> String {
    let mut text = node_findings(report, shows_all);
    if !text.is_empty() {
        text.insert_str(0, &format!("Node {node}\n"));
    }
    text += &if !shows_all {
        guests_with_findings(&report.vms)
    } else if report.vms.len() <= IN_DETAIL {
        report.vms.iter().map(in_detail).collect()
    } else {
        guests_with_findings(&report.vms) + &other_guests(&report.vms)
    };

    let Summary { pass, warn, fail } = report.summary;
    let counts = format!("PASS {pass}, WARN {warn}, FAIL {fail}");
    text += &match warn + fail {
        _ if shows_all => format!("{}\n{counts}\n", offers(&report.vms)),
        0 => format!("\nNo problems: {counts}. Add --all for details.\n"),
        _ => format!("\n{counts}. Add --all for details.\n"),
    };
    if report.vms.is_empty() {
        text += "No VM of this node is managed. Opt one in: vm-autoscale manage VMID\n";
    }
    text.trim_start().to_owned()
}

fn node_findings(report: &DoctorReport, shows_all: bool) -> String {
    let mut text = String::new();
    for check in report.node.iter().filter(|check| shows_all || !check.ok) {
        let result = if check.ok { "PASS" } else { "FAIL" };
        text += &format!("  {result} {}\n", check.message);
    }
    for note in &report.notes {
        // A note about a guest is a possible problem that only the admin can confirm.
        if shows_all || matches!(note.about, Subject::Guests(_)) {
            text += &format!("  note {note}\n");
        }
    }
    for warning in &report.attention {
        text += &format!("  WARN {warning}\n");
    }
    text
}

fn heading(vm: &VmFindings) -> String {
    match vm.name.as_str() {
        "" => format!("\n{} {}\n", vm.kind, vm.vmid),
        name => format!("\n{} {} ({name})\n", vm.kind, vm.vmid),
    }
}

fn findings(vm: &VmFindings) -> String {
    let faults = vm.faults.iter().map(|fault| format!("  FAIL {fault}\n"));
    let warnings = vm.attention.iter().map(|why| format!("  WARN {why}\n"));
    faults.chain(warnings).collect()
}

/// The changes that a guest can expect, its methods, and its findings.
fn in_detail(vm: &VmFindings) -> String {
    let mut text = heading(vm);
    // The other ranges are among the findings.
    let ranges = vm
        .ranges
        .iter()
        .filter(|range| !range.needs_attention || range.hindrance == Some(Hindrance::OfflineVcpus));
    text.extend(ranges.map(|range| format!("  {}\n", range.text)));
    if let (Some(found), Some(scaling)) = (&vm.found, &vm.scaling) {
        text += "  What Proxmox VE can change while the guest runs:\n";
        for (method, can) in found.can.methods() {
            text += &format!(
                "    {:<12}  {}\n",
                method.label(),
                capability(method, can, scaling)
            );
        }
        text.extend(found.hints.iter().map(|hint| format!("  note {hint}\n")));
    }
    text += &findings(vm);
    if vm.is_clean() {
        text += "  PASS no fault found\n";
    }
    text
}

/// The capability of a method on this node and with these settings.
fn capability(method: Method, can: &Capability, scaling: &Scaling) -> String {
    if can.obstacle().is_none() && !scaling.uses(method) {
        return format!(
            "possible, but {}.method does not choose it",
            method.resource().key()
        );
    }
    let mut can = can.clone();
    if let (
        Capability::Now {
            most: Amount::Memory(most),
            ..
        },
        Some(all),
    ) = (&mut can, scaling.node_memory)
    {
        *most = all.min(*most);
    }
    can.to_string()
}

fn guests_with_findings(vms: &[VmFindings]) -> String {
    let mut text = String::new();
    for vm in vms {
        let findings = findings(vm);
        if !findings.is_empty() {
            text += &(heading(vm) + &findings);
        }
    }
    text
}

/// Counts the guests without findings, and names those with hints.
fn other_guests(vms: &[VmFindings]) -> String {
    let mut text = "\nGuests (details: vm-autoscale doctor VMID)\n".to_owned();
    let clean = vms.iter().filter(|vm| vm.is_clean()).count();
    if clean > 0 {
        text += &format!(
            "  PASS no fault found in {clean} of {}\n",
            counted(vms.len(), "guest")
        );
    }
    let has_notes = |vm: &&VmFindings| vm.found.iter().any(|found| !found.hints.is_empty());
    let noted: Vec<VmId> = vms.iter().filter(has_notes).map(|vm| vm.vmid).collect();
    if !noted.is_empty() {
        text += &format!(
            "  note the details have hints for {}\n",
            words::ranges(&noted)
        );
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
            command_for_each("vm-autoscale prepare", &guests)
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
