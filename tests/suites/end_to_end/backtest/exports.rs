//! Tests of `vm-autoscale backtest` with the exports of other tools.

use serde_json::json;

use super::{backtest, node, trace};

#[test]
fn the_errors_lead_from_an_export_to_the_report_of_the_same_trace_in_the_own_form() {
    let node = node();
    let (mut own, mut export) = (
        "# step_s=60 max_cores=4 max_memory_mib=8192\ntime_s,cpu_cores,memory_mib\n".to_owned(),
        "\"Time\",\"web\",\"RAM\"\n".to_owned(),
    );
    for minute in 0..60_u64 {
        let (cores, gib) = if minute < 30 { (0.5, 1_u64) } else { (3.0, 5) };
        own += &format!("{},{cores},{}\n", 1_798_722_000 + 60 * minute, gib << 10);
        export += &format!("2026-12-31 13:{minute:02}:00,{},{}\n", cores * 25.0, gib << 30);
    }
    let (own, export) = (trace(&node, "own.csv", &own), trace(&node, "export.csv", &export));
    let mut args = vec!["--trace", &export, "--output-format", "json", "--time-zone", "UTC"];
    for [option, value] in [
        ["--cpu-column", "web"],
        ["--cpu-unit", "percent"],
        ["--max-cores", "4"],
        ["--memory-unit", "Bytes"],
        ["--max-memory", "8GiB"],
    ] {
        let run = backtest(&node, &args);
        assert_eq!(run.code, Some(1), "{run:?}");
        assert!(run.stderr.contains(option), "{option}: {}", run.stderr);
        args.extend([option, value]);
    }
    let report = backtest(&node, &args).json();
    let expected = backtest(&node, &["--trace", &own, "--output-format", "json"]).json();
    assert_eq!(report["total"], expected["total"]);
    assert_eq!(report["total"]["cpu"]["demand_core_hours"], 1.75);
    assert_eq!(
        report["notes"],
        json!([
            "export: CPU is read from \"web\", in percent of the whole guest.",
            "export: memory is read from \"RAM\", in bytes.",
            "export: a value lasts 1m, the usual time between two; --step gives another.",
        ])
    );
}

#[test]
fn the_time_without_values_has_no_demand_in_the_report() {
    let node = node();
    let rows = "time_s,cpu_cores,memory_mib\n0,2,\n3600,2,2048\n7200,,2048\n36000,1,1024\n";
    let file = trace(&node, "gaps.csv", rows);
    let sizes = ["--max-cores", "4", "--max-memory", "4GiB"];
    let run =
        backtest(&node, &[&["--trace", &file, "--output-format", "json"], &sizes[..]].concat());
    let total = &run.json()["total"];
    assert_eq!((&total["hours"], &total["unknown_hours"]), (&json!(3.0), &json!(8.0)));
    assert_eq!(total["cpu"]["demand_core_hours"], 5.0);
    assert_eq!(total["memory"]["demand_gib_hours"], 5.0);
}

#[test]
fn a_wrong_option_for_traces_is_an_error_of_usage() {
    let node = node();
    for args in [
        ["--vm", "101", "--cpu-unit", "percent"],
        ["--trace", "a.csv", "--cpu-unit", "bytes"],
        ["--trace", "a.csv", "--max-cores", "5000"],
        ["--trace", "a.csv", "--max-memory", "1MiB"],
        ["--trace", "a.csv", "--step", "0s"],
        ["--trace", "a.csv", "--time-zone", "Nowhere/Else"],
    ] {
        let run = backtest(&node, &args);
        assert_eq!(run.code, Some(2), "{run:?}");
        assert!(run.stderr.contains(args[2]), "{}", run.stderr);
    }
}
