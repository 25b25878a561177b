//! Removes the VMs that the caller has no permission to see from responses. The permission to see a node does not
//! include its VMs.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use serde_json::{Value, json};

use super::answer::ApiProblem;
use super::caller::Caller;
use super::respond::ServerContext;
use crate::access::Right;
use crate::history::Money;
use crate::model::VmId;
use crate::record::State;

/// The lists of a report that have the findings of `doctor` and `check-config`, as free text.
const FINDINGS: [&str; 4] = ["attention", "node", "notes", "warnings"];
/// The lists with such findings in the entry of a VM.
const VM_FINDINGS: [&str; 2] = ["attention", "faults"];
/// The options of `qm` and `pct` that mark the next number in a finding as a quantity.
const OPTIONS: [&str; 3] = ["--memory", "--balloon", "--shares"];
/// The units that mark a number in a finding as a quantity.
const UNITS: [&str; 6] = ["ms", "s", "min", "h", "MiB", "GiB"];

impl ServerContext {
    /// Removes the VMs that the caller has no permission to see from a report.
    pub(super) async fn limit(
        &self,
        caller: &Caller,
        report: &mut Value,
    ) -> Result<(), ApiProblem> {
        if let Some(seen) = self.visible_guests(caller, vms_in(report)).await? {
            limit_report(report, &seen);
        }
        Ok(())
    }

    /// The VMs that the caller has permission to see, including those of `vms` that no longer exist. `None` means all
    /// VMs.
    pub(super) async fn visible_guests(
        &self,
        caller: &Caller,
        mut vms: BTreeSet<VmId>,
    ) -> Result<Option<BTreeSet<VmId>>, ApiProblem> {
        let access = &self.sources.access;
        let Some(mut seen) = caller.visible(access).await? else {
            return Ok(None);
        };
        vms.retain(|vm| !seen.contains(vm));
        // Proxmox VE does not list removed VMs, but the permissions on their numbers can still exist.
        for vm in vms {
            let right = Right::on_vm(vm, &["VM.Audit"]);
            if caller.has(access, &right).await? {
                seen.insert(vm);
            }
        }
        Ok(Some(seen))
    }
}

/// Removes all VMs except `seen`, and their problems, from the state.
pub(super) fn limit_state(state: &mut State, seen: &BTreeSet<VmId>) {
    state.vms.retain(|vm| seen.contains(&vm.vmid));
    state
        .releases
        .retain(|release| seen.contains(&release.vmid));
    state
        .problems
        .retain(|problem| problem.vm.is_none_or(|vm| seen.contains(&vm)));
}

/// The VMs in a report, including those that its findings can name.
fn vms_in(report: &Value) -> BTreeSet<VmId> {
    let entries = |list: &str| report[list].as_array().into_iter().flatten();
    let vms = ["vms", "lines"].into_iter().flat_map(entries);
    let vms = vms.filter_map(|of| u32::try_from(of["vmid"].as_u64()?).ok()?.try_into().ok());
    let findings = FINDINGS.into_iter().flat_map(entries);
    let of_vms = entries("vms").flat_map(|vm| VM_FINDINGS.map(|list| &vm[list]));
    let named = findings.chain(of_vms).flat_map(possible_vms);
    vms.chain(named).collect()
}

/// Removes all VMs except `seen` from a report. The total of a ledger becomes the sum of the remaining lines.
fn limit_report(report: &mut Value, seen: &BTreeSet<VmId>) {
    let is_visible = |of: &Value| seen.iter().any(|vm| of["vmid"] == vm.get());
    if let Some(Value::Array(vms)) = report.get_mut("vms") {
        vms.retain(is_visible);
        for vm in vms {
            limit_findings(vm, &VM_FINDINGS, seen);
        }
    }
    limit_findings(report, &FINDINGS, seen);
    if let Some(Value::Array(lines)) = report.get_mut("lines") {
        lines.retain(is_visible);
        report["total"] = total(lines);
    }
}

/// Removes the findings that can name other VMs than `seen` from these `lists` of `entry`.
fn limit_findings(entry: &mut Value, lists: &[&str], seen: &BTreeSet<VmId>) {
    for list in lists {
        if let Some(Value::Array(findings)) = entry.get_mut(list) {
            findings.retain(|finding| possible_vms(finding).is_subset(seen));
        }
    }
}

/// The numbers in the texts of a finding that can be VMIDs. Findings quote paths, keys and errors of other programs, so
/// each number counts, whatever words surround it, unless it is a quantity or an address. A doubt hides the finding.
fn possible_vms(finding: &Value) -> BTreeSet<VmId> {
    match finding {
        Value::String(text) => {
            let words: Vec<&str> = text.split(' ').collect();
            let is_unit =
                |word: &&str| UNITS.contains(&word.trim_end_matches([')', ',', ';', ':']));
            let mut vms = BTreeSet::new();
            for (at, word) in words.iter().enumerate() {
                let is_quantity = words.get(at + 1).is_some_and(is_unit)
                    || words[..at]
                        .last()
                        .is_some_and(|word| OPTIONS.contains(word));
                if !is_quantity && !is_address(word) {
                    let numbers = word.split(|c: char| !c.is_ascii_digit());
                    vms.extend(numbers.filter_map(|number| number.parse::<VmId>().ok()));
                }
            }
            vms
        }
        Value::Array(items) => items.iter().flat_map(possible_vms).collect(),
        Value::Object(fields) => fields.values().flat_map(possible_vms).collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) => BTreeSet::new(),
    }
}

/// Whether `word` is an IP address, with or without a port.
fn is_address(word: &str) -> bool {
    let word = word.trim_matches(['(', ')', ',', ';', ':']);
    word.parse::<IpAddr>().is_ok() || word.parse::<SocketAddr>().is_ok()
}

fn total(lines: &[Value]) -> Value {
    let sum = |key: &str| {
        lines
            .iter()
            .filter_map(|line| line[key].as_i64())
            .sum::<i64>()
    };
    // Money is printed with two decimals. A line without a price makes the total unknown.
    let cost = |line: &Value| line["cost"].as_str()?.replace('.', "").parse::<i64>().ok();
    let cost: Option<i64> = lines.iter().map(cost).sum();
    json!({
        "core_seconds": lines.iter().filter_map(|line| line["core_seconds"].as_f64()).sum::<f64>(),
        "mib_seconds": sum("mib_seconds"), "seconds": sum("seconds"), "unseen": sum("unseen"),
        "cost": cost.map(Money),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sentences_of_doctor_do_not_name_hidden_vms() {
        let seen = BTreeSet::from([101.try_into().unwrap()]);
        let node = json!([{"ok": true, "message": "the agent decided 1 s ago"}, {"ok": false, "message": "VM 102: x"}]);
        let mut report = json!({
            "attention": ["Paused by a", "CT 205 is being released by b", "VM 101 is being released by a"],
            "node": node,
            "notes": ["VM 102 may be a copy of VM 103", "CT 205: its notes record larger original sizes"],
            "warnings": [{"message": "VM 102 (db) needs 3 cores"}],
        });
        limit_report(&mut report, &seen);
        assert_eq!(report["notes"], json!([]));
        assert_eq!(report["warnings"], json!([]));
        assert_eq!(
            report["attention"],
            json!(["Paused by a", "VM 101 is being released by a"])
        );
        assert_eq!(report["node"].as_array().unwrap().len(), 1);
    }

    #[test]
    fn a_finding_about_a_hidden_vm_is_removed_in_any_wording() {
        let [own, hidden] = [101, 102].map(|vm| VmId::try_from(vm).unwrap());
        for finding in [
            json!("the container 102 is locked"),
            json!("VM 101 may be a copy of VM 102"),
            json!("`vm-autoscale release 102` waits for 120 s"),
            json!({"ok": false, "message": "/etc/pve/lxc/102.conf cannot be read"}),
            json!({"ok": false, "message": "the HA state of vm:102 is unknown"}),
            json!({"path": "vms.102.cpu.max", "message": "is too small"}),
        ] {
            for list in FINDINGS {
                let mut report = json!({list: [finding]});
                // The agent asks for the permission on this number, so an admin keeps the finding.
                assert!(vms_in(&report).contains(&hidden), "{finding}");
                limit_report(&mut report, &BTreeSet::from([own, hidden]));
                assert_eq!(report[list], json!([finding]));
                limit_report(&mut report, &BTreeSet::from([own]));
                assert_eq!(report[list], json!([]), "{finding}");
            }
        }
    }

    #[test]
    fn the_owner_of_a_copy_gets_its_commands_but_not_the_number_of_a_hidden_source() {
        let own = "has the sizes of an agent: `qm set 101 --memory 2048 --shares 1000`";
        let mut report = json!({"vms": [{"vmid": 101, "attention": ["is a copy of VM 103", own]}]});
        assert!(vms_in(&report).contains(&103.try_into().unwrap()));
        limit_report(&mut report, &BTreeSet::from([101.try_into().unwrap()]));
        assert_eq!(report["vms"][0]["attention"], json!([own]));
    }

    #[test]
    fn a_quantity_an_address_and_a_line_number_are_not_vms() {
        let message = "36 bits, 512 MiB free (for 340 ms) at 192.168.1.200:8006, 10.0.0.101";
        let finding = json!({"line": 102, "message": message});
        assert_eq!(possible_vms(&finding), BTreeSet::new());
    }

    #[test]
    fn the_total_of_a_ledger_does_not_reveal_hidden_vms() {
        let line = |vmid: u32, cost: Option<&str>| json!({"vmid": vmid, "core_seconds": 0.5, "mib_seconds": 20, "seconds": 5, "unseen": 1, "cost": cost});
        let seen = BTreeSet::from([101, 102].map(|vm| vm.try_into().unwrap()));
        let limited = |lines: Value| {
            let mut ledger = json!({"lines": lines, "total": {"cost": "99.00"}});
            limit_report(&mut ledger, &seen);
            ledger["total"].clone()
        };
        let lines = json!([
            line(101, Some("1.50")),
            line(102, Some("0.07")),
            line(103, None)
        ]);
        let total = json!({"core_seconds": 1.0, "mib_seconds": 40, "seconds": 10, "unseen": 2, "cost": "1.57"});
        assert_eq!(limited(lines), total);
        let unpriced = json!([line(101, Some("1.50")), line(102, None)]);
        assert_eq!(limited(unpriced)["cost"], Value::Null);
    }
}
