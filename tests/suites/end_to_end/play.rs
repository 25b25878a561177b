//! `pve-sim play` is a shell on an ordinary node, which has a past and whose loads can be turned up, or on a
//! cluster, in which a node can fail.

use std::fs::File;
use std::io::Write;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::support;

/// Runs `script` in the shell of `play`, and returns its stdout and its stderr.
fn play(options: &[&str], script: &str) -> (String, String) {
    let mut input = tempfile::tempfile().unwrap();
    input.write_all(script.as_bytes()).unwrap();
    std::io::Seek::rewind(&mut input).unwrap();
    let output = tempfile::tempdir().unwrap();
    let file = |name: &str| File::create(output.path().join(name)).unwrap();
    let mut play = Command::new(env!("CARGO_BIN_EXE_pve-sim"));
    play.arg("play")
        .args(options)
        .stdin(Stdio::from(input))
        .stdout(file("out"))
        .stderr(file("err"));
    let mut child = play.spawn().unwrap();
    let mut ended = None;
    support::eventually_within(Duration::from_secs(400), "the shell ends", || {
        ended = child.try_wait().unwrap();
        ended.is_some()
    });
    let read = |name: &str| std::fs::read_to_string(output.path().join(name)).unwrap();
    (read("out"), read("err"))
}

#[test]
fn the_shell_has_the_commands_of_the_node_and_the_agent() {
    let script = "qm config 101 | grep ^name\nvm-autoscale trends 118\n";
    let (text, complained) = play(&[], script);
    assert!(text.starts_with("name: shop-web\n"), "{text}{complained}");
    assert!(text.contains("over 14 days"), "{text}{complained}");
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn the_node_has_a_past_its_commands_and_loads_to_turn_up() {
    // Ends by itself when the container has grown, or when the test times out.
    let script = "
        qm config 101 | grep ^name
        pct config 201 | grep ^hostname
        vm-autoscale trends 118
        vm-autoscale history --samples 204 --since 7d --step 1d
        vm-autoscale backtest erp old-ci
        echo 'profiles: {default: {}, large: {memory: {max: 4GiB}}}' >$PVE_SIM_ROOT/etc/pve/vm-autoscale/config.yaml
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
    let (text, complained) = play(&[], script);
    for expected in [
        "name: shop-web\n",
        "hostname: proxy\n",
        "the need is steady",
        "8 GiB as a fixed size",
        "SINCE",
        "2 guests over 24 h",
        "vm-autoscale report",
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
    assert!(complained.contains("\"disk\": must be cpu or memory"), "{complained}");
    assert!(complained.contains("VM 999 does not run on this node"), "{complained}");
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn two_commands_give_every_guest_its_size_and_the_undo_restores_every_file() {
    let script = r#"
        await() { for _ in $(seq 200); do eval "$1" >/dev/null 2>&1 && return; sleep 0.3; done; echo "never: $1"; vm-autoscale report; }
        files() { for f in $PVE_SIM_ROOT/etc/pve/nodes/pve1/{qemu-server,lxc}/*.conf; do sort $f; done; }
        cycle() { for f in $(grep -l PENDING $PVE_SIM_ROOT/etc/pve/nodes/pve1/qemu-server/*.conf); do qm reboot $(basename $f .conf) >&2; done; }
        count() { vm-autoscale report --csv | grep -c -e ,starved, -e ,oversized,; }
        files >$PVE_SIM_ROOT/before
        test $(count) -gt 5 || echo "nothing to gain"
        vm-autoscale rightsize --all >&2 || echo "the preview ends with $?"
        files | diff $PVE_SIM_ROOT/before -
        vm-autoscale rightsize --all --yes >&2 || echo "rightsize ends with $?"
        vm-autoscale manage 117 204 --max-cpu 200% --max-memory 150% --prepare >&2 || echo "manage ends with $?"
        cycle
        await '! vm-autoscale report --csv | grep ,starved, && vm-autoscale rightsize --all'
        qm config 118 | grep ^memory
        qm config 117 | grep ^memory
        tr , '\n' <$PVE_SIM_ROOT/var/lib/pve-sim/truth.json | grep 'oom_kills":[1-9]'
        grep 'by hand' $PVE_SIM_ROOT/var/lib/pve-sim/agent.log
        vm-autoscale release --all >&2
        vm-autoscale rightsize --all --undo >&2 || echo "the undo ends with $?"
        vm-autoscale prepare --all --undo >&2
        cycle
        files | diff $PVE_SIM_ROOT/before -
    "#;
    let (text, printed) = play(&[], script);
    let expected = "the preview ends with 3\nmemory: 8192\nmemory: 6144\n";
    assert_eq!(text, expected, "{printed}");
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn in_a_cluster_a_node_fails_and_its_vms_start_on_the_others() {
    let script = r#"
        await() { for _ in $(seq 400); do eval "$1" >/dev/null 2>&1 && return; sleep 0.3; done; echo "never: $1"; power; exit; }
        pve=$PVE_SIM_ROOT/etc/pve
        echo 'qm config 202 | grep ^name' | ssh pve2
        ssh pve3 vm-autoscale manage 301 >/dev/null
        await 'vm-autoscale status --cluster | grep ^pve3'
        vm-autoscale report --cluster | grep -o wiki3 | head -1
        echo 'max_workers: 2' >$pve/datacenter.cfg
        await 'ssh pve2 "grep max_workers \$PVE_SIM_ROOT/etc/pve/datacenter.cfg"'
        load 301 cpu 3
        power off pve3
        grep -o '"pve3.*"online": .' $pve/.members
        ssh pve3 true || echo "ssh ends with $?"
        await 'load | grep "^301 web3 *3.0"'
        await 'ssh pve2 qm status 302 | grep running'
        await 'vm-autoscale status | grep ^301'
        await 'power | grep "OOM killer"'
        power off pve2
        grep -o '"quorate": .' $pve/.members
        qm set 106 --name x
        power on pve3
        grep -o '"quorate": .' $pve/.members
        await 'power | grep "^pve3 *on .* 350"'
        power off pve1
        qm list
        ssh example.org
        echo "root $PVE_SIM_ROOT"
    "#;
    let (text, complained) = play(&["--nodes", "3"], script);
    let (text, root) = text.split_once("root ").unwrap_or((&text, ""));
    let expected = r#"name: db2
wiki3
"pve3": { "id": 3, "online": 0
ssh ends with 255
"quorate": 0
update VM 106: -name x
"quorate": 1
"#;
    assert_eq!(text, expected, "{complained}");
    for expected in [
        "connect to host pve3 port 22: No route to host",
        "Permission denied",
        "pve1 is off",
        "no node of the simulated cluster, which has pve1, pve2, pve3",
    ] {
        assert!(complained.contains(expected), "{expected}: {complained}");
    }
    let cluster = std::path::Path::new(root.trim()).parent().unwrap();
    assert!(!cluster.exists(), "{root}");
}
