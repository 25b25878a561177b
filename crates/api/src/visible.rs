//! Removes the VMs that the caller has no permission to see from responses. The permission to see a node does not
//! include its VMs.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use serde_json::{Value, json};

use super::answer::ApiProblem;
use super::caller::Caller;
use super::respond::ServerContext;
use crate::access::Right;
use vm_autoscale_history::Money;
use vm_autoscale_model::{Event, EventKind, VmId};
use vm_autoscale_record::State;

/// The lists of a report that have the findings of `doctor` and `check-config`, as free text.
const FINDINGS: [&str; 5] = ["attention", "faults", "node", "notes", "warnings"];
/// The lists with such findings in the entry of a VM.
const VM_FINDINGS: [&str; 2] = ["attention", "faults"];
/// The options of `qm` and `pct` that mark the next number in a finding as a quantity.
const OPTIONS: [&str; 3] = ["--memory", "--balloon", "--shares"];
/// The units that mark a number in a finding as a quantity.
const UNITS: [&str; 6] = ["ms", "s", "min", "h", "MiB", "GiB"];
/// The settings whose value is a list of guests.
const GUEST_LISTS: [&str; 2] = ["select.vms", "select.exclude"];
/// The replacement of a text that can name a guest which the caller has no permission to see.
const HIDDEN: &str = "hidden, because it can name a guest on which you have no VM.Audit";

impl ServerContext {
    /// Hides the texts of the node's own `events` that can name a VM which the caller has no permission to see.
    pub(super) async fn limit_events(
        &self,
        caller: &Caller,
        events: &mut [Event],
    ) -> Result<(), ApiProblem> {
        let texts: Vec<&mut String> = events.iter_mut().flat_map(node_texts).collect();
        let named = texts.iter().flat_map(|text| vms_in_text(text)).collect();
        if let Some(seen) = self.visible_guests(caller, named).await? {
            texts.into_iter().for_each(|text| hide(text, &seen));
        }
        Ok(())
    }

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
    let failures = state.agent.figures.failures.values_mut();
    let failures = failures.map(|failure| &mut failure.why);
    let problems = state.problems.iter_mut().filter(|of| of.vm.is_none());
    let problems = problems.map(|problem| &mut problem.why);
    for text in failures
        .chain(problems)
        .chain(&mut state.agent.config_rejected)
    {
        hide(text, seen);
    }
}

/// The VMs that the texts about the agent and the node in `state` can name.
pub(super) fn vms_in_state_texts(state: &State) -> BTreeSet<VmId> {
    let failures = state.agent.figures.failures.values();
    let failures = failures.map(|failure| &failure.why);
    let problems = state.problems.iter().filter(|of| of.vm.is_none());
    let problems = problems.map(|problem| &problem.why);
    let texts = failures.chain(problems).chain(&state.agent.config_rejected);
    texts.flat_map(|text| vms_in_text(text)).collect()
}

/// The free texts of an event that belongs to no guest.
fn node_texts(event: &mut Event) -> Vec<&mut String> {
    if event.vm.is_some() {
        return Vec::new();
    }
    match &mut event.kind {
        EventKind::ConfigRejected { why } | EventKind::Degraded { why, .. } => vec![why],
        EventKind::Command(record) => vec![&mut record.detail],
        EventKind::Daily(day) => day.attention.iter_mut().collect(),
        _ => Vec::new(),
    }
}

/// Replaces `text` if it can name other VMs than `seen`.
fn hide(text: &mut String, seen: &BTreeSet<VmId>) {
    if !vms_in_text(text).is_subset(seen) {
        HIDDEN.clone_into(text);
    }
}

/// Removes the parts about the node from the `doctor` report of `vm`, for a caller that may see only the guest: the author
/// and the reason of a pause, the faults of the configuration, and the names of the profiles.
pub(super) fn limit_to_guest(report: &mut Value, state: &State, vm: VmId) {
    let kind = state.kind(vm);
    // Apart from the pause, the list has only the release of this guest.
    for line in items_mut(report, "attention") {
        let own = format!("{kind} {vm} ");
        if !line.as_str().is_some_and(|line| line.starts_with(&own)) {
            *line = "An administrator has paused the agent".into();
        }
    }
    for note in items_mut(report, "notes") {
        let parts = note.as_str().and_then(|all| all.split_once("; profiles: "));
        if let Some(own) = parts.map(|(own, _)| own.to_owned()) {
            *note = own.into();
        }
    }
    // The first check says whether the agent works.
    if let Some(Value::Array(checks)) = report.get_mut("node") {
        let problems = state.problems.iter().filter(|of| of.vm == Some(vm));
        let problems: Vec<String> = problems.map(|of| of.why.clone()).collect();
        let is_problem = |check: &Value| {
            let message = check["message"].as_str().unwrap_or_default();
            problems.iter().any(|why| message.starts_with(why))
        };
        let others = checks.split_off(checks.len().min(1));
        checks.extend(others.into_iter().filter(is_problem));
    }
}

/// The items of the list `list` in `entry`; none if there is no such list.
fn items<'v>(entry: &'v Value, list: &str) -> std::slice::Iter<'v, Value> {
    entry[list].as_array().map_or(&[][..], Vec::as_slice).iter()
}

fn items_mut<'v>(entry: &'v mut Value, list: &str) -> std::slice::IterMut<'v, Value> {
    let items = entry.get_mut(list).and_then(Value::as_array_mut);
    items.map(Vec::as_mut_slice).unwrap_or_default().iter_mut()
}

/// The VMs in a report, including those that its findings and settings can name.
fn vms_in(report: &Value) -> BTreeSet<VmId> {
    let entries = |list: &str| items(report, list);
    let spent = entries("nodes").flat_map(|node| items(&node["agent"], "spent"));
    let vms = ["vms", "lines"].into_iter().flat_map(entries).chain(spent);
    let vms = vms.filter_map(|of| u32::try_from(of["vmid"].as_u64()?).ok()?.try_into().ok());
    let findings = FINDINGS.into_iter().flat_map(entries);
    let of_vms = entries("vms").flat_map(|vm| VM_FINDINGS.map(|list| &vm[list]));
    let of_nodes = entries("nodes").flat_map(|of| [&of["attention"], &of["agent"]["problem"]]);
    let texts = findings.chain(of_vms).chain(of_nodes);
    let named = texts.chain([&report["error"]]).flat_map(possible_vms);
    let in_settings = entries("effective").flat_map(vms_in_setting);
    vms.chain(named).chain(in_settings).collect()
}

/// The VMs that an effective setting names: the items of a list of guests, or the VM of a hook (`vm 101, cpu 6`).
fn vms_in_setting(setting: &Value) -> BTreeSet<VmId> {
    let [key, value] = ["key", "value"].map(|name| setting[name].as_str().unwrap_or_default());
    if GUEST_LISTS.contains(&key) {
        vms_in_text(value)
    } else if key.starts_with("hooks.") {
        vms_in_text(value.split(',').next().unwrap_or_default())
    } else {
        BTreeSet::new()
    }
}

/// Removes all VMs except `seen` from the effective `settings`.
fn limit_settings(settings: &mut Vec<Value>, seen: &BTreeSet<VmId>) {
    for setting in settings.iter_mut() {
        if GUEST_LISTS.iter().any(|key| setting["key"] == *key) {
            let list = setting["value"].as_str().unwrap_or_default();
            let all = list.trim_matches(['[', ']']).split(", ");
            let kept = Vec::from_iter(all.filter(|item| vms_in_text(item).is_subset(seen)));
            setting["value"] = format!("[{}]", kept.join(", ")).into();
        }
    }
    settings.retain(|setting| vms_in_setting(setting).is_subset(seen));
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
    if let Some(Value::String(error)) = report.get_mut("error") {
        hide(error, seen);
    }
    if let Some(Value::Array(settings)) = report.get_mut("effective") {
        limit_settings(settings, seen);
    }
    for node in items_mut(report, "nodes") {
        for warning in items_mut(node, "attention") {
            if let Value::String(warning) = warning {
                hide(warning, seen);
            }
        }
        if let Some(Value::String(problem)) = node.pointer_mut("/agent/problem") {
            hide(problem, seen);
        }
        if let Some(Value::Array(spent)) = node.pointer_mut("/agent/spent") {
            spent.retain(is_visible);
        }
    }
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
        Value::String(text) => vms_in_text(text),
        Value::Array(items) => items.iter().flat_map(possible_vms).collect(),
        Value::Object(fields) => fields.values().flat_map(possible_vms).collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) => BTreeSet::new(),
    }
}

/// The numbers in `text` that can be VMIDs.
fn vms_in_text(text: &str) -> BTreeSet<VmId> {
    let words: Vec<&str> = text.split(' ').collect();
    let is_unit = |word: &&str| UNITS.contains(&word.trim_end_matches([')', ',', ';', ':']));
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
    use vm_autoscale_model::{Boundary, Failures};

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
    fn the_settings_do_not_name_hidden_vms() {
        let setting = |key: &str, value: &str| json!({"key": key, "value": value});
        let mut report = json!({"effective": [
            setting("select.vms", "[101, 200-299, pool:prod]"),
            setting("select.exclude", "[779]"),
            setting("hooks.own", "vm 101, memory 512MiB, for 30m"),
            setting("hooks.other", "vm 778, cpu 6, for 30m"),
            setting("history.max_size", "256MiB"),
        ]});
        let named = Vec::from_iter(vms_in(&report).iter().map(|vm| vm.get()));
        assert_eq!(named, [101, 200, 299, 778, 779]);
        limit_report(&mut report, &BTreeSet::from([101.try_into().unwrap()]));
        let kept = json!([
            setting("select.vms", "[101, pool:prod]"),
            setting("select.exclude", "[]"),
            setting("hooks.own", "vm 101, memory 512MiB, for 30m"),
            setting("history.max_size", "256MiB"),
        ]);
        assert_eq!(report["effective"], kept);
    }

    #[test]
    fn the_reports_of_other_agents_do_not_name_hidden_vms() {
        let agent = json!({"problem": "VM 778: locked", "spent": [{"vmid": 101}, {"vmid": 779}]});
        let attention = json!(["VM 778: locked", "the node is offline"]);
        let mut report =
            json!({"nodes": [{"agent": agent, "attention": attention}, {"agent": null}]});
        assert_eq!(vms_in(&report).len(), 3);
        limit_report(&mut report, &BTreeSet::from([101.try_into().unwrap()]));
        let agent = json!({"problem": HIDDEN, "spent": [{"vmid": 101}]});
        let first = json!({"agent": agent, "attention": [HIDDEN, "the node is offline"]});
        assert_eq!(report, json!({"nodes": [first, {"agent": null}]}));
    }

    #[test]
    fn the_failures_of_the_agent_do_not_name_hidden_vms() {
        let mut state: State =
            serde_json::from_str(include_str!("../../../tests/data/fuzz/state/state")).unwrap();
        let failure = |why: &str| Failures {
            count: 1,
            last: state.at,
            why: why.to_owned(),
        };
        let failures = [
            (Boundary::Monitors, failure("VM 778: no answer in time")),
            (Boundary::Qm, failure("VM 101: no answer within 120 s")),
        ];
        state.agent.figures.failures = failures.into();
        assert!(vms_in_state_texts(&state).contains(&778.try_into().unwrap()));
        limit_state(&mut state, &BTreeSet::from([101.try_into().unwrap()]));
        let whys = Vec::from_iter(state.agent.figures.failures.values().map(|of| &of.why));
        assert_eq!(whys, [HIDDEN, "VM 101: no answer within 120 s"]);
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
