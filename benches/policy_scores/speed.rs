//! Measures the time of `vm-autoscale backtest` for 100 VMs with a month each.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use crate::lab::contest::Contestant;

/// Traces, and the number of their copies that make 100 months.
const INPUTS: [(&str, usize); 2] = [
    // A month of CPU in steps of five minutes.
    ("vms-300s/bitbrains-636.csv", 100),
    // Two weeks of CPU and memory in steps of a minute.
    ("servers-60s/server-1-6.csv", 214),
];

/// Prints the time for each policy of the agent among `contestants`.
pub(crate) fn show(contestants: &[Contestant]) -> Result<(), String> {
    println!("== Backtest of 100 VMs with a month each\n");
    let ours = |contestant: &&Contestant| matches!(contestant, Contestant::Ours(_));
    for (name, copies) in INPUTS {
        let traces = crate::lab::sets::folder()?;
        for policy in contestants.iter().filter(ours).map(|it| it.name()) {
            let seconds = backtest(policy, &traces.join(name), copies);
            let seconds = seconds.map_err(|e| format!("backtest of {name}: {e}"))?;
            println!("{policy:14}{name:30}{seconds:6.1} s");
        }
    }
    Ok(())
}

/// The seconds that the command takes for `copies` of `trace`.
fn backtest(policy: &str, trace: &Path, copies: usize) -> std::io::Result<f64> {
    let folder = tempfile::tempdir()?;
    let config = folder.path().join("config.yaml");
    let text = format!("profiles: {{default: {{policy: {policy}}}}}\n");
    std::fs::write(&config, text)?;
    let mut command = Command::new(vm_autoscale_support::programs::agent());
    command.args(["backtest", "--config"]).arg(config);
    command.arg("--trace").stdout(Stdio::null());
    for number in 0..copies {
        let copy = folder.path().join(format!("copy{number}.csv"));
        std::fs::copy(trace, &copy)?;
        command.arg(copy);
    }
    let began = Instant::now();
    match command.status()? {
        status if status.success() => Ok(began.elapsed().as_secs_f64()),
        status => Err(std::io::Error::other(status.to_string())),
    }
}
