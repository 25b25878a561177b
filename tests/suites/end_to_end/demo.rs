//! The demo runs by itself, with real processes, a failover kills a VM only without the agent, and the agent's day is
//! cheaper than fixed sizes.

use crate::support;

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use support::Run;

fn pve_sim(subcommand: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_pve-sim"));
    command.arg(subcommand);
    command
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn the_demo_shows_a_failover_a_rise_and_a_bill_that_beats_fixed_sizes() {
    let output = tempfile::NamedTempFile::new().unwrap();
    let mut demo = pve_sim("demo");
    let mut demo = demo.stdout(output.reopen().unwrap()).spawn().unwrap();
    support::eventually_within(Duration::from_secs(500), "the demo ends", || {
        demo.try_wait().unwrap().is_some()
    });
    let text = std::fs::read_to_string(output.path()).unwrap();
    assert!(demo.wait().unwrap().success(), "{text}");
    let says = |words: &str| assert!(text.contains(words), "no {words:?} in\n{}", text);
    assert!(text.starts_with("Can I lose a node?"), "{}", text);
    says("GiB lacking on pve1 and pve2\n# vm-autoscale manage --all --cluster\n");
    says("pve3  with the agent\n# power off pve3\n");
    says("OOM-killed");
    says("All 18 VMs run");
    says("4320 times as fast");
    says("generated loads");
    says("all six");
    says("CPU, cores now     since 0:00");
    says("the load wants 6 cores; the VM has 1");
    says("the agent starts `qm set 101 --vcpus");
    says("served: the guest uses all 6 cores that it wants");
    says("The bill of the day");
    says("pve-sim -- play");
    for line in text.lines() {
        assert!(line.chars().count() <= 80, "wider than 80 columns: {line}");
        assert!(
            !line.contains('\u{1b}'),
            "an escape without a terminal: {line}"
        );
    }
}

/// The agent makes some reports by its own program, which it starts as `/proc/self/exe`.
#[test]
fn the_simulated_agent_can_start_itself() {
    let mut agent = pve_sim("--version");
    agent.arg0("/proc/self/exe");
    let version = Run::execute(agent, "the agent").succeeded().stdout;
    assert!(version.starts_with("vm-autoscale "), "{version}");
}
