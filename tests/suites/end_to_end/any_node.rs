//! Commands for the guests of another node, and the state of a cluster of two simulated nodes.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};

use pve_sim::node::scenario::{OtherSpec, Scenario};
use serde_json::{Value, json};

use crate::support::{Daemon, Node, QUICK, Run, Vm, eventually};

const SHARED: &str = "etc/pve/vm-autoscale";

fn guest(id: u32) -> Vm {
    Vm::new(id).tags("web")
}

/// pve1 with VM 101, and pve2 with VM 201 and the stopped VM 202. They share the files of the agents.
fn cluster() -> [Node; 2] {
    let node = |name: &str, own: Vec<Vm>, other: &str, theirs: &[u32]| {
        let shape = |scenario: &mut Scenario| {
            (scenario.node.name, scenario.node.cluster) = (name.into(), Some("lab".into()));
            scenario.others.insert(other.into(), OtherSpec::default());
            let configs = theirs.iter().map(|id| (*id, guest(*id).config()));
            scenario.elsewhere.insert(other.into(), configs.collect());
        };
        let node = Node::shaped(shape, own);
        node.write_config(QUICK);
        node
    };
    let one = node("pve1", vec![guest(101)], "pve2", &[201, 202]);
    let two = node("pve2", vec![guest(201), guest(202).stopped()], "pve1", &[101]);
    fs::create_dir_all(one.path(SHARED)).unwrap();
    symlink(one.path(SHARED), two.path(SHARED)).unwrap();
    connect(&one, &two, "", "");
    connect(&two, &one, "", "");
    [one, two]
}

/// Gives `from` an `ssh` that runs its command on `to`. Like sshd, it joins the words and passes them to a shell. The
/// script runs `before` first, and has `after` behind the command.
fn connect(from: &Node, to: &Node, before: &str, after: &str) {
    let (program, root) = (env!("CARGO_BIN_EXE_vm-autoscale"), to.root().display());
    let script = format!(
        "#!/bin/sh\nuntil [ \"$1\" = /usr/bin/vm-autoscale ]; do shift; done; shift\n{before}\n\
         echo Banner >&2; echo Welcome\nsh -c \"'{program}' --root '{root}' $*\" {after}\n"
    );
    from.write("usr/bin/ssh", &script);
    fs::set_permissions(from.path("usr/bin/ssh"), fs::Permissions::from_mode(0o755)).unwrap();
}

const REFUSED: &str =
    "echo 'ssh: connect to host 192.0.2.2 port 22: Connection refused' >&2; exit 255";

fn agent(node: &Node) -> Daemon {
    let daemon = node.daemon();
    daemon.eventually("the agent has decided", |_| true);
    daemon
}

fn run(node: &Node, line: &str) -> Run {
    node.agent(line.split(' '))
}

fn data(node: &Node, line: &str) -> Run {
    run(node, &format!("--output-format json {line}"))
}

fn ids(guests: &Value) -> Vec<u64> {
    let guests = guests.as_array().unwrap().iter();
    guests.map(|it| it["vmid"].as_u64().unwrap()).collect()
}

#[track_caller]
fn ends(run: &Run, code: i32, text: &str) {
    let says = run.stdout.contains(text) || run.stderr.contains(text);
    assert!(run.code == Some(code) && says, "{code}, {text}: {run:?}");
}

#[test]
fn commands_reach_the_node_of_each_guest_and_print_one_result() {
    let [one, two] = cluster();
    let _agents = [agent(&one), agent(&two)];
    let managed = data(&one, "manage 201 --memory ..150%").succeeded();
    assert_eq!((&managed.json()["vmid"], &*managed.stderr), (&json!(201), ""));
    assert!(two.conf(201).contains("autoscale") && !one.conf(101).contains("autoscale"));

    let note = "it's \"$(id)\"; *  & more";
    one.agent(["hint", "201", "--cpu", "3", "--reason", note]).succeeded();
    assert_eq!(data(&two, "hint 201").json()["hints"][0]["reason"], note);
    eventually("the hint acts", || two.conf(201).contains("vcpus: 3"));
    let explained = run(&one, "explain 201").stdout;
    assert!(explained.starts_with("VM 201 (vm201) on pve2"), "{explained}");
    assert_eq!(ids(&data(&one, "doctor 201").json()["vms"]), [201]);
    let history = one.agent(["history", "201", "--from", "2020-01-01 03:00"]);
    ends(&history, 0, "pve2  ");
    ends(&history, 0, "manage by root@pam");

    let tagged = data(&one, "manage --tag web nobody");
    ends(&tagged, 1, "no guest of this cluster matches");
    assert_eq!(ids(&tagged.json()["guests"]), [101, 201, 202]);
    assert_eq!(tagged.json()["failures"].as_array().unwrap().len(), 1);
    assert_eq!(ids(&data(&one, "prepare vm201").json()["guests"]), [201]);
    let all = run(&one, "manage --all --cluster");
    ends(&all, 0, "== pve1 ==\nVM 101 (vm101) was already managed");
    ends(&all, 0, "== pve2 ==\nVM 201 (vm201) was already managed");
    let checked = data(&one, "doctor --cluster").json();
    assert_eq!(ids(&checked["nodes"]["pve1"]["vms"]), [101]);
    assert_eq!(ids(&checked["nodes"]["pve2"]["vms"]), [201, 202]);

    ends(&run(&one, "make-room 202"), 0, "free on pve2 for guest 202");
    let mut hookscript = one.agent_process(["make-room", "202"]);
    hookscript.env("PVE_MIGRATED_FROM", "pve2");
    ends(&Run::execute(hookscript, "make-room"), 0, "are free for guest 202");

    ends(&run(&one, "release 201"), 0, "VM 201 is no longer managed");
    assert!(two.conf(201).contains("vcpus: 1"));
}

#[test]
fn a_node_that_is_old_silent_or_without_the_guest_is_named() {
    let [one, two] = cluster();
    let _agents = [agent(&one), agent(&two)];

    connect(&one, &two, REFUSED, "");
    let partial = data(&one, "manage --all --cluster");
    ends(&partial, 1, "Connection refused (exit code 255); nothing was changed there");
    assert_eq!(ids(&partial.json()["guests"]), [101]);
    assert_eq!(partial.json()["unanswered"][0]["node"], "pve2");
    ends(&run(&one, "explain 201"), 1, "node pve2 did not answer");
    ends(&run(&one, "history 201"), 3, "No events on the nodes that answered");
    ends(&run(&one, "doctor --cluster"), 3, "node pve2 did not answer");

    connect(&one, &two, "exit 0", "");
    ends(&run(&one, "manage 201"), 1, ".bashrc; nothing was changed there");

    connect(&one, &two, "", ">/dev/null; exit 255");
    ends(&run(&one, "manage 201"), 1, "may have taken effect");
    assert!(two.conf(201).contains("autoscale"));

    connect(&one, &two, "[ \"$1\" != __relayed ] || exit 2", "");
    let hint = one.agent(["hint", "201", "--cpu", "2", "--reason", "a; b"]);
    ends(&hint, 1, "upgrade it; nothing was changed there");

    // Each node believes that the other one has the guest.
    connect(&one, &two, "", "");
    one.place_on("pve2", guest(300));
    two.place_on("pve1", guest(300));
    for node in [&one, &two] {
        eventually("it is listed", || node.read("etc/pve/.vmlist").contains("\"300\""));
    }
    ends(&run(&one, "manage 300"), 1, "pve2: guest 300 has moved to node pve1");
}

#[test]
fn history_and_explain_show_the_changes_on_an_earlier_node() {
    let [one, two] = cluster();
    let _agents = [agent(&one), agent(&two)];
    run(&one, "manage 201").succeeded();
    run(&one, "hint 201 --cpu 3").succeeded();
    eventually("the change is shared", || {
        let facts = fs::read_to_string(one.path(&format!("{SHARED}/vms/201.json")));
        let facts: Value = serde_json::from_str(&facts.unwrap_or_default()).unwrap_or_default();
        facts["changes"]["cpu"]["node"] == "pve2"
    });
    let file = |node: &str| format!("etc/pve/nodes/{node}/qemu-server/201.conf");
    let config = two.conf(201);
    for node in [&two, &one] {
        fs::remove_file(node.path(&file("pve2"))).unwrap();
        node.write(&file("pve1"), &config);
    }

    let shows = |text: &str| run(&one, "explain 201").stdout.contains(text);
    eventually("explain has the change", || shows("on pve2: vCPUs 1 → 3"));
    ends(&run(&one, "history 201"), 0, "vCPUs 1 → 3");
    connect(&one, &two, REFUSED, "");
    let explained = run(&one, "explain 201");
    ends(&explained, 3, "on pve2: CPU 1");
    ends(&explained, 3, "node pve2 did not answer");
}

#[test]
fn a_release_of_the_cluster_reaches_what_each_agent_selects_and_shows_while_it_is_open() {
    let [one, two] = cluster();
    two.write_config(&format!("{QUICK}select: {{vms: [201]}}\n"));
    let (_first, second) = (agent(&one), agent(&two));
    let manages =
        |vms: Value| data(&one, "status --cluster").json()["nodes"][1]["agent"]["managed"] == vms;
    eventually("pve2 reports its guest", || manages(json!([201])));
    ends(&run(&one, "release --all"), 0, "`vm-autoscale release --all --cluster`");

    assert!(second.stop().success());
    let open = run(&one, "release --all --cluster");
    ends(
        &open,
        3,
        "guest 201 on pve2: its release waits for the agent of its node (agent was stopped)",
    );
    ends(&run(&one, "status --cluster"), 3, "its release waits");
    let _second = agent(&two);
    eventually("the agent releases it", || manages(json!([])));

    run(&two, "manage 201").succeeded();
    eventually("pve2 reports its guest", || manages(json!([201])));
    ends(&run(&one, "release --all --cluster"), 0, "1 of them on other nodes");
    assert!(manages(json!([])));
}

#[test]
fn a_release_from_before_the_last_manage_is_dropped_and_a_later_one_follows_the_guest() {
    let [one, two] = cluster();
    let second = agent(&two);
    run(&two, "manage 201").succeeded();
    // pve1 comes back with the requests that waited there when it failed.
    two.set_conf(202, "tags", Some("autoscale"));
    let request = json!({"id": 7, "by": "root@pam", "since": "2020-01-01T00:00:00Z", "format": 1});
    for vm in [201, 202] {
        one.write(&format!("var/lib/vm-autoscale/releases/{vm}.json"), &request.to_string());
    }
    let first = agent(&one);
    first.says("`manage` has opted the guest in since the request");
    first.says("sent to the agent of node pve2");
    eventually("the other request is carried out", || !two.conf(202).contains("autoscale"));

    // An earlier version hands each request over.
    one.write(&format!("{SHARED}/releases/201.json"), &request.to_string());
    second.says("a waiting release was cancelled, because `manage` was run after it");
    assert!(two.conf(201).contains("autoscale"));
}
