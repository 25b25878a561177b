//! `pve-sim play` is a shell on an ordinary node, which has a past and whose loads can be turned up.

use std::fs::File;
use std::io::Write;
use std::process::{Command, Stdio};

use crate::support;

#[test]
fn the_node_has_a_past_its_commands_and_loads_to_turn_up() {
    // Ends by itself when the container has grown, or when the test times out.
    let script = "
        qm config 101 | grep ^name
        pct config 201 | grep ^hostname
        vm-autoscale trends 118
        vm-autoscale history --samples 204 --since 7d --step 1d
        vm-autoscale backtest erp old-ci
        echo 'profiles: {default: {}, large: {memory: {max: 4GiB}}}' >$PVE_SIM_ROOT/etc/vm-autoscale/config.yaml
        systemctl reload vm-autoscale
        until vm-autoscale __complete 3 -- vm-autoscale manage --profile '' | grep large; do sleep 0.2; done
        vm-autoscale manage 204 --profile large
        load 105 memory 3GiB
        load 101 cpu 8
        until load | grep -q '101 shop-web *8.0'; do sleep 0.2; done
        while pct config 204 | grep -q '^memory: 2048'; do sleep 0.2; done
        pvesh get /cluster/resources --type vm --output-format json | grep -q shop-web && echo pvesh shows it
        vm-autoscale __complete 2 -- vm-autoscale explain ''
        load
        tr , '\\n' <$PVE_SIM_ROOT/var/lib/pve-sim/truth.json | grep oom_kills
        load 101 disk 8
        load 999 cpu 1
    ";
    let mut input = tempfile::tempfile().unwrap();
    input.write_all(script.as_bytes()).unwrap();
    std::io::Seek::rewind(&mut input).unwrap();
    let output = tempfile::tempdir().unwrap();
    let file = |name: &str| File::create(output.path().join(name)).unwrap();
    let mut play = Command::new(env!("CARGO_BIN_EXE_pve-sim"));
    play.arg("play")
        .stdin(Stdio::from(input))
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
    for expected in [
        "name: shop-web\n",
        "hostname: proxy\n",
        "none: the need is steady",
        "3 GiB as a fixed size",
        "SINCE",
        "2 guests over 24 h",
        "sizes that would do",
        "pvesh shows it\n",
        "\n204\tdocuments\n",
    ] {
        assert!(text.contains(expected), "{expected}: {text}{complained}");
    }
    let is_raised = |line: &str| line.starts_with("105 nextcloud") && line.contains("  3.0 ");
    assert!(text.lines().any(is_raised), "{text}");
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
