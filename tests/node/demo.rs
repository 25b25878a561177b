//! The demo runs by itself, with real processes, and the agent's day is cheaper than fixed sizes. The node that stays is a
//! shell with the node's commands.

use crate::support;

use std::fs::File;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use support::Run;

fn pve_sim(subcommand: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_pve-sim"));
    command.arg(subcommand);
    command
}

#[test]
fn the_demo_shows_a_day_a_rise_and_a_bill_that_beats_fixed_sizes() {
    let run = Run::execute(pve_sim("demo"), "pve-sim demo").succeeded();
    let says = |words: &str| {
        assert!(
            run.stdout.contains(words),
            "no {words:?} in\n{}",
            run.stdout
        )
    };
    says("2880 times as fast");
    says("generated loads");
    says("all six");
    says("CPU, cores now     since 0:00");
    says("the load wants 6 cores; the VM has 1");
    says("the agent starts `qm set 101 --vcpus");
    says("served: the guest uses all 6 cores that it wants");
    says("The bill of the day");
    says("A simulated node of 64 GiB");
    says("without the agent           7 ");
    says("pve-sim -- play");
    for line in run.stdout.lines() {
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

#[test]
fn the_node_that_stays_has_its_commands_and_loads_to_turn_up() {
    // Ends by itself when the VM has grown, or when the test times out.
    let script = "
        qm config 101 | grep ^name
        load 102 memory 3GiB
        load 103 cpu 8
        until vm-autoscale explain 103 | grep -q 'has  *8 cores'; do sleep 0.2; done
        until pvesh get /cluster/resources --type vm --output-format json | grep -q '\"maxcpu\":8'; do sleep 0.2; done
        echo pvesh shows it
        pct config 200 | grep ^hostname
        load 200 cpu 3
        until load | grep -q 'CT 200 *3.0 *[34]'; do sleep 0.2; done
        until vm-autoscale explain 102 | grep 'keeps its'; do sleep 0.2; done
        vm-autoscale __complete 2 -- vm-autoscale explain ''
        echo 'profiles: {default: {}, careful: {}}' >$PVE_SIM_ROOT/etc/vm-autoscale/config.yaml
        systemctl reload vm-autoscale
        until vm-autoscale __complete 3 -- vm-autoscale manage --profile '' | grep careful; do sleep 0.2; done
        until vm-autoscale explain 102 | grep 'needs  *3'; do sleep 0.2; done
        load
        tr , '\\n' <$PVE_SIM_ROOT/var/lib/pve-sim/truth.json | grep oom_kills
        load 103 disk 8
        load 999 cpu 1
    ";
    let mut input = tempfile::tempfile().unwrap();
    input.write_all(script.as_bytes()).unwrap();
    std::io::Seek::rewind(&mut input).unwrap();
    let output = tempfile::tempdir().unwrap();
    let file = |name: &str| File::create(output.path().join(name)).unwrap();
    let mut play = pve_sim("play");
    play.stdin(Stdio::from(input))
        .stdout(file("out"))
        .stderr(file("err"));
    let mut child = play.spawn().unwrap();
    let mut ended = None;
    support::eventually("the shell ends", || {
        ended = child.try_wait().unwrap();
        ended.is_some()
    });
    let read = |name: &str| std::fs::read_to_string(output.path().join(name)).unwrap();
    let (text, complained) = (read("out"), read("err"));
    assert!(text.contains("name: shop\n"), "{text}{complained}");
    assert!(text.contains("pvesh shows it\n"), "{text}{complained}");
    assert!(text.contains("hostname: proxy\n"), "{text}{complained}");
    // `explain` says when the idle VM shrinks.
    assert!(text.contains("min at the earliest"), "{text}{complained}");
    assert!(text.contains("\n101\tshop\n"), "{text}{complained}");
    assert!(text.contains("\ncareful\n"), "{text}{complained}");
    let batch = text.lines().find(|line| line.starts_with("103 batch"));
    assert!(
        batch.is_some_and(|line| line.contains("8.0     8")),
        "{text}"
    );
    let database = text.lines().find(|line| line.starts_with("102 db"));
    assert!(
        database.is_some_and(|line| line.contains("  3.0 ")),
        "{text}"
    );
    let kills = text.lines().filter(|line| line.contains("oom_kills"));
    assert!(kills.clone().count() >= 3, "{text}");
    assert!(kills.into_iter().all(|line| line.ends_with(":0")), "{text}");
    assert!(
        complained.contains("\"disk\": must be cpu or memory"),
        "{complained}"
    );
    assert!(
        complained.contains("VM 999 does not run on this node"),
        "{complained}"
    );
}
