//! Tests of the ledger: the agent charges only the time that it saw, and a used-up budget stops growth until the next
//! day.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use serde_json::{Value, json};
use vm_autoscale_host::clock;
use vm_autoscale_model::Moment;

use crate::hand::decides;
use crate::support::{self, Node, QUICK, Vm};
use support::scenario::{OtherSpec, Scenario};
use support::{Daemon, eventually, pause};

const HOUR: i64 = 3_600_000;

fn database(node: &Node) -> rusqlite::Connection {
    rusqlite::Connection::open(node.path("var/lib/vm-autoscale/ledger.db")).unwrap()
}

/// Milliseconds since 1970.
fn now() -> i64 {
    clock::now().as_millis()
}

/// A time zone in which the day ends in `seconds`.
fn zone_whose_day_ends_in(seconds: i64) -> String {
    let behind = (now() / 1000 + seconds).rem_euclid(86_400);
    format!("DAY+{}:{:02}:{:02}", behind / 3600, behind / 60 % 60, behind % 60)
}

/// The reason code for the CPU of the first VM.
fn code(daemon: &Daemon) -> Value {
    let state = daemon.state().unwrap_or_default();
    state["vms"][0]["cpu"]["reason"]["code"].clone()
}

/// Adds a segment that starts `at` milliseconds since 1970.
fn charge_two_core_hours(node: &Node, at: i64) {
    let segment =
        "INSERT INTO ledger SELECT id, ?1, 1, 1000, 'default', 1000, ?2, 1000, 0, 0 FROM guest";
    database(node).execute(segment, [at, 2000 * HOUR]).unwrap();
}

/// A node without a running agent. Its VM needs more vCPUs, and used up its budget two seconds ago.
fn with_used_up_budget() -> Node {
    let node = Node::with([Vm::new(101).name("web").cores(8).vcpus(1).cpu(3.5)]);
    node.write_config("profiles: {default: {mode: observe}}\n");
    let daemon = node.daemon();
    let count = "SELECT count(*) FROM ledger";
    eventually("the ledger has a segment", || {
        let segments = database(&node).query_row(count, [], |row| row.get::<_, i64>(0));
        segments.is_ok_and(|segments| segments > 0)
    });
    assert!(daemon.stop().success());
    charge_two_core_hours(&node, now() - 2000);
    node.write_config(&format!("{QUICK}    budget: {{cpu: {{per_day: 1}}}}\n"));
    node
}

#[test]
fn a_single_decision_keeps_the_budget() {
    let node = with_used_up_budget();
    // The second segment keeps the budget used up if midnight passes during the test.
    charge_two_core_hours(&node, now() + HOUR);
    let run = node.agent(["run", "--once"]).succeeded();
    assert_eq!(node.vm(101).vcpus, 1, "{run:?}");
}

#[test]
fn a_long_dry_run_follows_the_ledger() {
    let node = with_used_up_budget();
    charge_two_core_hours(&node, now() + HOUR);
    let dry_run = node.daemon_with(["--dry-run"]);
    // The dry run logs this line after its first read of the ledger.
    dry_run.says("`vm-autoscale status` shows");
    database(&node).execute("DELETE FROM ledger", []).unwrap();
    dry_run.says("would change vCPUs");
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_used_up_budget_stops_growth_until_the_next_day() {
    let node = with_used_up_budget();
    let daemon = node.daemon_in(&zone_whose_day_ends_in(60));
    eventually("the budget stops growth", || code(&daemon) == "budget_used_up");
    // In a second in which the VM does not seem saturated, the commands do not mention the budget.
    for (command, text) in
        [("explain 101", "the budget of 1 core-hour per day is used up"), ("status", "budget")]
    {
        eventually(&format!("{command} shows it"), || {
            node.agent(command.split(' ')).stdout.contains(text)
        });
    }
    assert_eq!(node.vm(101).vcpus, 1);
    eventually("the next day begins", || node.vm(101).vcpus >= 4);
    assert!(daemon.stop().success());
}

#[test]
fn a_budget_includes_the_usage_of_the_vm_on_another_node() {
    let node = Node::with([Vm::new(101).cores(8).vcpus(1).cpu(3.5)]);
    // VM 101 has used two core-hours there. A report of this form is in /etc/pve for each node.
    let until = Moment::from_millis(now() + HOUR);
    let since = json!({"until": until, "used": {"core_seconds": 7200, "mib_seconds": 0}});
    let spent = json!({"vmid": 101, "uuid": null, "has_left": true, "day": since, "month": since});
    let report = json!({"version": 1, "agent": "0.1.0", "running": true, "started": until, "written": until,
        "config": "", "problem": null, "spent": [spent]});
    let path = "etc/pve/vm-autoscale/nodes/pve2.json";
    node.write(path, &report.to_string());
    node.write_config(&format!("{QUICK}    budget: {{cpu: {{per_day: 1}}}}\n"));
    let daemon = node.daemon();
    eventually("the budget stops growth", || code(&daemon) == "budget_used_up");
    assert_eq!(node.vm(101).vcpus, 1);
}

#[test]
fn the_time_after_a_kill_is_shown_and_not_charged() {
    crate::support::avoid_end_of_month();
    let node = Node::with([Vm::new(101).name("web").cores(4).vcpus(2).cpu(0.5)]);
    let prices = "ledger: {currency: EUR, prices: {default: {2020-01-01: {core_hour: 3600}}}}\n";
    node.write_config(&format!("{prices}profiles: {{default: {{mode: observe}}}}\n"));
    let daemon = node.daemon();
    // One each second: more than three seconds lie between the first and the last.
    decides(&daemon, 5);
    let hint = ["hint", "101", "--cpu", "3", "--reason", "nightly build"];
    node.agent(hint).succeeded();
    assert!(daemon.stop().success());
    let daemon = node.daemon();
    eventually("the second agent has seen the VM", || {
        daemon.state().is_some_and(|state| state["agent"]["pid"] == daemon.pid())
    });
    daemon.crash();
    pause(Duration::from_secs(4));
    let daemon = node.daemon();
    eventually("the third agent has seen the VM", || {
        daemon.state().is_some_and(|state| state["agent"]["pid"] == daemon.pid())
    });
    assert!(daemon.stop().success());

    let ledger = node.agent(["ledger", "--output-format", "json"]).succeeded().json();
    let line = &ledger["lines"][0];
    let number = |of: &str| line[of].as_f64().unwrap();
    // The VM always has two cores, so each second costs 2 EUR.
    let (seen, unseen) = (number("seconds"), number("unseen"));
    assert!(seen >= 3.0 && unseen >= 4.0, "{ledger}");
    let used = number("core_seconds");
    assert!((used - 2.0 * seen).abs() <= 1.0, "{ledger}");
    let cost: f64 = line["cost"].as_str().unwrap().parse().unwrap();
    assert!((cost - used).abs() < 0.01, "{ledger}");
    let csv = node.agent(["ledger", "101", "--csv"]).succeeded().stdout;
    let mut lines = csv.lines();
    assert!(lines.next().unwrap().starts_with("node,vmid,name,plan,from,to,core_hours"), "{csv}");
    assert!(lines.next().unwrap().contains(",101,web,default,"), "{csv}");
    let text = node.agent(["ledger", "101"]).succeeded().stdout;
    assert!(text.contains("nightly build"), "{text}");
    let text = node.agent(["ledger"]).succeeded().stdout;
    assert!(text.contains("COST (EUR)") && text.contains("101 web"), "{text}");
}

/// Runs the agent for some decisions, calls `between`, and lets it write its ledger after some more.
fn record(node: &Node, between: impl FnOnce()) {
    support::avoid_end_of_month();
    node.write_config("profiles: {default: {mode: observe}}\n");
    let daemon = node.daemon();
    decides(&daemon, 3);
    between();
    decides(&daemon, 4);
    assert!(daemon.stop().success());
}

#[test]
fn the_bill_of_a_cluster_joins_a_guest_and_shows_a_removed_tag_and_a_missing_node() {
    let guest = || Vm::new(101).name("web").tags("autoscale;shop");
    let other = Node::shaped(|it| it.node.name = "pve2".into(), [guest()]);
    let shape = |scenario: &mut Scenario| {
        scenario.node.cluster = Some("lab".into());
        for (name, online) in [("pve2", true), ("pve3", false)] {
            scenario.others.insert(name.into(), OtherSpec { online, ..OtherSpec::default() });
            scenario.elsewhere.entry(name.into()).or_default();
        }
    };
    let node = Node::shaped(
        shape,
        [guest(), Vm::new(102).tags("lab"), Vm::new(103).tags("off").stopped()],
    );
    record(&other, || {});
    record(&node, || node.set_conf(101, "tags", Some("shop")));
    // The stand-in for ssh runs the command on the second simulated node.
    let ssh = format!(
        "#!/bin/sh\nuntil [ \"$1\" = /usr/bin/vm-autoscale ]; do shift; done; shift\nexec {:?} --root {:?} \"$@\"\n",
        env!("CARGO_BIN_EXE_vm-autoscale"),
        other.root()
    );
    node.write("usr/bin/ssh", &ssh);
    fs::set_permissions(node.path("usr/bin/ssh"), fs::Permissions::from_mode(0o755)).unwrap();

    let run =
        |more: &str| node.agent(format!("ledger --cluster --by tag {more}").split_whitespace());
    let bill = run("--output-format json").json();
    let [lab, shop] = &bill["customers"].as_array().unwrap()[..] else { panic!("{bill}") };
    assert!(lab["seconds"] == 0 && lab["unmanaged"].as_u64() > Some(0), "{bill}");
    assert_eq!(shop["guests"][0]["nodes"], json!(["pve1", "pve2"]));
    assert_eq!(shop["core_seconds"], bill["total"]["core_seconds"]);
    assert!(bill["notes"].to_string().contains("without being managed: VM 101."), "{bill}");
    for form in ["", "--csv", "--month last"] {
        let run = run(form);
        assert!(run.code == Some(3) && run.stdout.contains("it lacks node pve3"), "{run:?}");
        assert_eq!(run.stdout.contains("shop"), form != "--month last", "{run:?}");
    }
}

#[test]
fn a_backup_of_a_running_agent_restores_a_damaged_ledger() {
    let node = Node::with([Vm::new(101)]);
    let (file, copy) = (node.path("var/lib/vm-autoscale/ledger.db"), node.path("backup.db"));
    record(&node, || {
        charge_two_core_hours(&node, now() - 5000);
        database(&node).execute("UPDATE origin SET t = t - ?1", [HOUR]).unwrap();
        let back_up = || node.agent(["ledger", "--backup", copy.to_str().unwrap()]).code;
        assert_eq!([back_up(), back_up()], [Some(0), Some(1)]);
    });
    let bill = || node.agent(["ledger", "--output-format", "json"]);
    fs::write(&file, [7; 4096]).unwrap();
    record(&node, || {});
    let damaged = bill();
    assert!(damaged.code == Some(3) && damaged.stdout.contains("was damaged"), "{damaged:?}");

    for log in ["db-wal", "db-shm"] {
        fs::remove_file(file.with_extension(log)).ok();
    }
    fs::copy(&copy, &file).unwrap();
    record(&node, || {});
    let total = &bill().succeeded().json()["total"];
    assert!(
        total["core_seconds"].as_f64() > Some(7200.0) && total["unseen"].as_u64() > Some(0),
        "{total}"
    );
}
