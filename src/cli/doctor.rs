//! `vm-autoscale doctor [VMID]`: checks the node and its VMs, and shows which settings would allow more live changes.

use super::output::OutputFormat;
use super::status::read_state;
use super::{CommandResult, block_on, print_stderr, rights, show};
use crate::diagnose::{Report, Summary};
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{NodeName, VmId};

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Only this VM, managed or not; without this argument, the node and all its managed VMs
    #[arg(value_name = "VMID")]
    pub(super) vm: Option<VmId>,
}

pub(super) fn run(args: &Args, layout: &Layout, format: OutputFormat) -> CommandResult {
    let node = vm_autoscale_pve::node_name(layout)?;
    let state = read_state(layout).map_err(|failure| failure.message);
    let report = block_on(Report::collect(layout, &node, args.vm, state))?;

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
    Ok(show(format, &report, || text(&report, &node)).or_attention(findings > 0))
}

/// The findings about the node, then those about each VM, and their sum.
fn text(report: &Report, node: &NodeName) -> String {
    let mut text = String::new();
    // The node comes first; it has a heading only if it has checks.
    if !report.node.is_empty() {
        text += &format!("Node {node}\n");
    }
    for check in &report.node {
        let result = if check.ok { "PASS" } else { "FAIL" };
        text += &format!("  {result} {}\n", check.message);
    }
    for note in &report.notes {
        text += &format!("  note {note}\n");
    }
    for warning in &report.attention {
        text += &format!("  WARN {warning}\n");
    }
    if report.vms.iter().any(|vm| vm.found.is_some()) {
        text += "\nWhat Proxmox VE can change live. The agent stays within the limits of each VM: vm-autoscale explain VMID\n";
    }

    // Each VM gets one block: its levers, then its findings.
    for vm in &report.vms {
        text += &format!("\n{} {}", vm.kind, vm.vmid);
        text += &match vm.name.as_str() {
            "" => "\n".to_owned(),
            name => format!(" ({name})\n"),
        };
        if let Some(found) = &vm.found {
            for (lever, can) in found.can.levers() {
                text += &format!("  {lever:<9} {can}\n");
            }
        }
        for fault in &vm.faults {
            text += &format!("  FAIL {fault}\n");
        }
        for hint in vm.found.iter().flat_map(|found| &found.hints) {
            text += &format!("  note {hint}\n");
        }
        for warning in &vm.attention {
            text += &format!("  WARN {warning}\n");
        }
        if vm.is_clean() {
            text += "  PASS no fault found\n";
        }
    }

    // A report without VMs says how to get one.
    if report.vms.is_empty() {
        text += "\nNo VM of this node is managed. Opt one in: vm-autoscale manage VMID\n";
    }
    let Summary { pass, warn, fail } = report.summary;
    text += &format!("\nPASS {pass}, WARN {warn}, FAIL {fail}\n");
    text
}
