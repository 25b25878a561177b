//! The findings of `doctor` as text.

use super::{Report, Summary};
use crate::model::NodeName;

/// The findings about the node, then those about each VM, and their sum.
pub(super) fn text(report: &Report, node: &NodeName) -> String {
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
