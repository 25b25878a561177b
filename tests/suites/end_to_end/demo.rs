//! The demo runs by itself, with real processes: a VM grows and comes back, and a failover kills only unmanaged VMs.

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
fn the_demo_shows_a_vm_that_grows_and_comes_back_and_a_failover() {
    let output = tempfile::NamedTempFile::new().unwrap();
    let mut demo = pve_sim("demo");
    let mut demo = demo.stdout(output.reopen().unwrap()).spawn().unwrap();
    support::eventually_within(Duration::from_secs(500), "the demo ends", || {
        demo.try_wait().unwrap().is_some()
    });
    let text = std::fs::read_to_string(output.path()).unwrap();
    assert!(demo.wait().unwrap().success(), "{text}");
    let says = |words: &str| assert!(text.contains(words), "no {words:?} in\n{}", text);
    assert!(text.starts_with("1. Watch a VM"), "{text}");
    says("prepare: true");
    says("# qm reboot 101");
    says("VM 101 (shop): vCPUs 2 → ");
    says("VM 101 (shop): memory 4 GiB → ");
    says("The VM is back at its configured size");
    says("2. Watch a node fail");
    says("VMs not managed   no");
    says("VMs managed       yes, with ballooning\n");
    says("OOM-killed");
    says("All 18 managed VMs run");
    assert!(text.ends_with("pve-sim -- play\n"), "{text}");
    for line in text.lines() {
        assert!(line.chars().count() <= 80, "wider than 80 columns: {line}");
        assert!(!line.contains('\u{1b}'), "an escape without a terminal: {line}");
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
