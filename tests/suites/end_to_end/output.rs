//! The machine-readable output of the reading commands matches `docs/output.schema.json`: every key, in every form.

use std::sync::LazyLock;

use jsonschema::Validator;
use serde_json::{Value, json};

use crate::support::{Node, Run, Vm};

const CONFIG: &str = "\
profiles:
  default: {watch_first: 0s, hand_hold: 0s}
  careful: {mode: recommend, cpu: {min: 4}}
vms:
  103: {profile: careful, schedule: {office: {from: '08:00', to: '18:00', cpu: {min: 4}}}}
notify:
  channels:
    log: {type: command, program: /bin/true}
";

/// Checks each key of an object against the definition of that name. To compile the schema takes seconds, so that is done once.
static VALIDATOR: LazyLock<Validator> = LazyLock::new(|| {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/output.schema.json");
    let mut schema: Value = serde_json::from_str(&std::fs::read_to_string(path).unwrap()).unwrap();
    let names = schema["$defs"].as_object().unwrap().keys();
    let references = names.map(|name| (name, json!({"$ref": format!("#/$defs/{name}")})));
    schema["properties"] = references.collect();
    schema["additionalProperties"] = json!(false);
    let options = jsonschema::options().should_validate_formats(true);
    options.build(&schema).unwrap()
});

/// The differences between the output of a command and its definition. A command without a definition is one.
pub(crate) fn faults(command: &str, printed: &Value) -> Vec<String> {
    let output = json!({command: printed});
    let faults = VALIDATOR.iter_errors(&output);
    faults.map(|fault| format!("{}: {fault}", fault.instance_path())).collect()
}

#[test]
fn every_reading_command_prints_what_its_schema_describes() {
    crate::support::avoid_end_of_month();
    let node = Node::with([
        Vm::new(101).name("web").cores(8).vcpus(1).cpu(6.0),
        Vm::new(102).without_hotplug(),
        Vm::new(103).cores(4).vcpus(1).cpu(3.0),
    ]);
    node.write_config(CONFIG);
    node.write("old.yaml", "scaling_thresholds: {cpu: {high: 80, low: 20}}\n");
    let trace = "# step_s=60 max_cores=4 max_memory_mib=4096\ntime_s,cpu_cores,memory_mib\n0,1,900\n60,3,2000\n";
    node.write("day.csv", trace);
    let complies = |definition: &str, arguments: &[&str]| -> Run {
        let mut run = node.agent([arguments, &["--output-format", "json"]].concat());
        // If a command can print a configuration to stdout, it prints its report to stderr.
        if arguments[0] == "import-config" {
            std::mem::swap(&mut run.stdout, &mut run.stderr);
        }
        let faults = faults(definition, &run.json());
        assert!(faults.is_empty(), "{arguments:?}: {faults:#?}\n{}", run.stdout);
        run
    };
    let [old, new, day] = ["old.yaml", "new.yaml", "day.csv"].map(|name| node.path(name));
    complies("status", &["run", "--once", "--dry-run"]);
    let daemon = node.daemon();
    daemon.eventually("VM 101 has grown and VM 103 shall grow", |state| {
        let grown = state["vms"][0]["cpu"]["outcome"] == "applied";
        grown && state["vms"][2]["cpu"]["recommended"].is_number()
    });
    let status = complies("status", &["status"]).json();
    assert!(!faults("ledger", &status).is_empty() && !faults("no-command", &status).is_empty());
    let next = &status["vms"][2]["memory"]["acts_when"];
    assert!(next.is_string(), "{status:#}");
    complies("agent", &["status", "--agent"]);
    complies("cluster", &["status", "--cluster"]);
    complies("manage", &["manage", "101"]);
    complies("explain", &["explain", "101"]);
    complies("hint", &["hint", "101", "--cpu", "2"]);
    complies("limits", &["limits", "101"]);
    daemon.eventually("the hint counts", |state| state["vms"][0]["hints"].is_array());
    complies("explain", &["explain", "101"]);
    let history = complies("history", &["history"]).json();
    let took = history.as_array().unwrap().iter().find(|event| event["event"] == "changed");
    assert!(took.unwrap()["took"].as_f64().unwrap() > 0.0, "{history}");
    complies("doctor", &["doctor"]);
    let settings = complies("check-config", &["check-config", "--vm", "103"]).json();
    assert_eq!(settings["windows"][0]["opens"], "08:00", "{settings}");
    complies("prepare", &["prepare", "102"]);
    complies("rightsize", &["rightsize", "--all"]);
    let recommended = complies("recommendations", &["apply"]).json();
    let growth = &recommended[0];
    assert!(growth["lower"]["cpu"].is_number(), "{recommended}");
    assert!(growth["upper"].is_null(), "{recommended}");
    assert_eq!(growth["first_step"], true, "{recommended}");
    complies("apply", &["apply", "103"]);
    complies("notify-test", &["notify-test"]);
    complies(
        "import-config",
        &["import-config", old.to_str().unwrap(), "--output", new.to_str().unwrap()],
    );
    complies("backtest", &["backtest", "--trace", day.to_str().unwrap()]);
    complies("paused", &["pause"]);
    complies("resumed", &["resume"]);
    complies("released", &["release", "102"]);
    // The agent writes the samples of the last minute when it ends.
    assert!(daemon.stop().success());
    complies("samples", &["history", "--samples", "101"]);
    complies("trends", &["trends", "101"]);
    complies("ledger", &["ledger"]);
    let ledger = complies("ledger", &["ledger", "101"]).json();
    assert_eq!(ledger["hints"][0]["by"], "root@pam", "{ledger:#}");
}
