//! The settings that a backtest uses.

use super::{OFFICE, backtest, node, pairs, trace};

#[test]
fn the_configuration_that_is_named_decides() {
    let node = node();
    let file = trace(&node, "office.csv", OFFICE);
    let changes = |config: &str| {
        let config = trace(&node, "try.yaml", config);
        let run =
            backtest(&node, &["--config", &config, "--trace", &file, "--output-format", "json"]);
        let report = run.json();
        report["total"]["cpu"]["vm_autoscale"]["changes"].as_u64().unwrap()
    };
    let usual = changes("profiles:\n  default:\n    mode: observe\n");
    assert!(usual > 1, "asked is what would have been done");
    assert!(changes("profiles:\n  default:\n    cooldown: {down: 12h}\n") < usual);
    assert_eq!(changes("profiles:\n  default:\n    cpu: {method: off}\n"), 0);
}

#[test]
fn the_clusters_settings_lie_below_the_configuration_that_is_named_and_below_that_of_the_node() {
    let node = node();
    let file = trace(&node, "office.csv", OFFICE);
    let held = |config: &[&str]| {
        let asked = [config, &["--trace", &file, "--output-format", "json"]].concat();
        let run = backtest(&node, &asked);
        let report = run.json();
        pairs(&report["vms"][0]["cpu"])
    };
    node.write_config("check_interval: 1s\n");
    assert!(held(&[]).len() > 1);
    std::fs::create_dir_all(node.path("etc/pve/vm-autoscale")).unwrap();
    let cluster = "profiles: {default: {cpu: {method: off}}}\n";
    node.write("etc/pve/vm-autoscale/config.yaml", cluster);
    assert_eq!(held(&[]), [(0.0, 6.0)], "the cluster switches CPU off");
    let other = trace(&node, "other.yaml", "host: {max_cpu: 70%}\n");
    assert_eq!(held(&["--config", &other]), [(0.0, 6.0)]);
    let on = trace(&node, "on.yaml", "profiles: {default: {cpu: {method: vcpus}}}\n");
    assert!(held(&["--config", &on]).len() > 1, "this file says otherwise");
    node.write("etc/pve/vm-autoscale/config.yaml", "nonsense: 1\n");
    let run = backtest(&node, &["--trace", &file]);
    assert_eq!(run.code, Some(0), "{run:?}");
    let text = "run without the cluster's settings: its settings have faults";
    assert!(run.stderr.contains(text), "{run:?}");
}

/// Two profiles, and a VM with a section of its own.
const OWN: &str = "profiles:\n  default: {cpu: {min: 2}}\n  large: {cpu: {min: 4}}\n\
    vms:\n  101: {memory: {min: 5GiB}}\n  102: {profile: large}\n";

#[test]
fn a_trace_that_is_called_by_a_vms_number_is_sized_by_that_vms_section() {
    let node = node();
    node.write_config(OWN);
    let run = |name: &str, more: &[&str]| {
        let file = trace(&node, name, OFFICE);
        let asked = [&["--trace", &file, "--output-format", "json"], more].concat();
        let report = backtest(&node, &asked).json();
        let least = |list: &str| {
            let allocations = pairs(&report["vms"][0][list]);
            allocations.iter().map(|(_, amount)| *amount).fold(f64::INFINITY, f64::min)
        };
        (least("cpu"), least("memory"), report["notes"].clone())
    };
    let note = |trace: &str, vm: &str, profile: &str| {
        let text = format!(
            "{trace}: uses the settings of VM {vm} with the profile {profile}, up to the ceilings of the trace."
        );
        serde_json::json!([text])
    };
    let (cpu, memory, notes) = run("101-web.csv", &[]);
    assert_eq!((cpu, memory), (2.0, 5120.0));
    assert_eq!(notes, note("101-web", "101", "default"));
    let (cpu, memory, notes) = run("102.csv", &[]);
    assert!(cpu == 4.0 && memory < 5120.0, "{cpu} {memory}");
    assert_eq!(notes, note("102", "102", "large"));
    let (cpu, _, notes) = run("101.csv", &["--profile", "large"]);
    assert_eq!((cpu, notes), (4.0, note("101", "101", "large")));
    for nobody in ["1010.csv", "103-db.csv", "web-101.csv", "office.csv"] {
        let (cpu, memory, notes) = run(nobody, &[]);
        assert!(cpu == 2.0 && memory < 5120.0, "{nobody}: {cpu} {memory}");
        assert_eq!(notes, serde_json::json!([]), "{nobody}");
    }
    assert_eq!(run("office.csv", &["--profile", "large"]).0, 4.0);
}

#[test]
fn a_profile_that_does_not_exist_is_named_with_those_that_do() {
    let node = node();
    node.write_config(OWN);
    for name in ["office.csv", "101.csv"] {
        let file = trace(&node, name, OFFICE);
        let run = backtest(&node, &["--trace", &file, "--profile", "huge"]);
        assert_eq!(run.code, Some(1), "{run:?}");
        let text =
            "vm-autoscale: there is no profile \"huge\"; the configuration has: default, large\n";
        assert_eq!(run.stderr, text);
    }
    let recorded = backtest(&node, &["--vm", "101", "--profile", "large"]);
    assert_eq!(recorded.code, Some(2), "{recorded:?}");
}

#[test]
fn a_note_says_that_a_budget_is_not_simulated() {
    let node = node();
    let file = trace(&node, "office.csv", OFFICE);
    for (profile, has_note) in [("{}", false), ("{budget: {cpu: {per_day: 2}}}", true)] {
        let config = trace(&node, "try.yaml", &format!("profiles: {{default: {profile}}}"));
        let run = backtest(&node, &["--config", &config, "--trace", &file]);
        assert_eq!(run.code, Some(0), "{run:?}");
        assert_eq!(run.stdout.contains("ignores `budget`"), has_note, "{run:?}");
    }
}
