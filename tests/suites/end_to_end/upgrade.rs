//! The files that each release has stored, from `tests/data/releases`, with the present program.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use vm_autoscale_cluster::weekly::Sender;
use vm_autoscale_cluster::{AgentReport, Mounted};
use vm_autoscale_history::Reader;
use vm_autoscale_model::weekly::{NodeWeek, WEEK};
use vm_autoscale_model::{Moment, Stored};

use crate::support::scenario::{ContainerSpec, GuestSpec, VmSpec};
use crate::support::{Node, Run, Vm, eventually};

const DATA: &str = "var/lib/vm-autoscale";
const SHARED: &str = "etc/pve/vm-autoscale";

/// The directory of each release.
fn releases() -> Vec<PathBuf> {
    let all = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/releases");
    let mut releases = entries(&all);
    releases.retain(|path| path.is_dir());
    assert!(releases.len() >= 2, "{releases:?}");
    releases
}

/// The sorted entries of `directory`; none if it does not exist.
fn entries(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths
}

fn read(path: impl AsRef<Path>) -> String {
    let path = path.as_ref();
    fs::read_to_string(path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

fn stem(path: &Path) -> &str {
    path.file_stem().unwrap().to_str().unwrap()
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in entries(from) {
        let target = to.join(entry.file_name().unwrap());
        if entry.is_dir() {
            copy(&entry, &target)
        } else {
            fs::write(target, fs::read(entry).unwrap()).unwrap()
        }
    }
}

/// Parses JSON. The first release wrote a duration as an object; the present form is a number of seconds.
fn parse(text: &str) -> Value {
    fn convert(value: &mut Value) {
        if let Ok(span) = serde_json::from_value::<std::time::Duration>(value.clone())
            && value.is_object()
        {
            *value = json!(span.as_secs_f64());
        }
        match value {
            Value::Object(map) => map.values_mut().for_each(convert),
            Value::Array(items) => items.iter_mut().for_each(convert),
            _ => {}
        }
    }
    let mut value = serde_json::from_str(text).unwrap();
    convert(&mut value);
    value
}

/// Whether `now` has each key and value of `then`.
fn contains(now: &Value, then: &Value) -> bool {
    match (now, then) {
        (Value::Object(now), Value::Object(then)) => {
            (then.iter()).all(|(key, then)| now.get(key).is_some_and(|now| contains(now, then)))
        }
        (Value::Array(now), Value::Array(then)) => {
            now.len() == then.len() && now.iter().zip(then).all(|(now, then)| contains(now, then))
        }
        (Value::Number(now), Value::Number(then)) => {
            (now.as_f64().unwrap() - then.as_f64().unwrap()).abs() < 1e-6
        }
        _ => now == then,
    }
}

fn run_json(node: &Node, command: &str) -> Run {
    node.agent(command.split(' ').chain(["--output-format", "json"]))
}

/// A node with the guests and the files that `release` left. Its channel appends each message to `delivered`.
fn upgraded(release: &Path) -> Node {
    let guests = |kind: &str| {
        let files = entries(&release.join("node/etc/pve/nodes/pve1").join(kind));
        (files.into_iter()).map(|file| (stem(&file).parse::<u32>().unwrap(), read(&file)))
    };
    let node =
        Node::shaped(
            |scenario| {
                scenario.vms.extend(guests("qemu-server").map(|(id, text)| {
                    let config = Some(text);
                    (id, VmSpec { config, guest: GuestSpec::with_udev_rule(), ..VmSpec::default() })
                }));
                scenario.containers.extend(guests("lxc").map(|(id, config)| {
                    (id, ContainerSpec { config, ..ContainerSpec::default() })
                }));
            },
            [],
        );
    for directory in [DATA, SHARED] {
        copy(&release.join("node").join(directory), &node.path(directory));
    }
    let config = read(release.join("node/etc/vm-autoscale/config.yaml"));
    let (config, _) = config.split_once("notify:").unwrap();
    let append = format!("(cat; echo) >>{}", node.path("delivered").display());
    let channel = json!({"type": "command", "program": "/bin/sh", "args": ["-c", append]});
    node.write_config(&format!("{config}notify: {{channels: {{phone: {channel}}}}}\n"));
    node
}

/// The events in `value` and below it, each as its subject and its time.
fn events_in(value: &Value) -> BTreeSet<(String, String)> {
    if let (Some(at), Some(kind)) = (value["at"].as_str(), value["event"].as_str()) {
        let keys = ["/vm/id", "/change/lever", "/lever", "/resource", "/what"];
        let subject = json!([kind, keys.map(|key| value.pointer(key))]);
        return BTreeSet::from([(subject.to_string(), at.to_owned())]);
    }
    match value {
        Value::Object(map) => map.values().flat_map(events_in).collect(),
        Value::Array(items) => items.iter().flat_map(events_in).collect(),
        _ => BTreeSet::new(),
    }
}

/// The events in the complete lines of `files`.
fn events_of(files: &[PathBuf]) -> BTreeSet<(String, String)> {
    let texts = files.iter().filter_map(|file| fs::read_to_string(file).ok());
    let values = |text: String| -> Vec<Value> {
        let lines = text.lines().map(serde_json::from_str);
        lines.filter_map(Result::ok).collect()
    };
    texts.flat_map(values).flat_map(|value| events_in(&value)).collect()
}

fn history_is_whole(node: &Node, release: &Path) {
    let stored = read(release.join("node").join(DATA).join("history.jsonl"));
    let run = run_json(node, "history --last 1000").succeeded();
    assert_eq!(run.stderr, "");
    let shown = run.json();
    assert!(shown.as_array().unwrap().len() >= stored.lines().count());
    for (now, then) in shown.as_array().unwrap().iter().zip(stored.lines()) {
        // The version of the line's format is no part of the event.
        let mut event = parse(then);
        event.as_object_mut().unwrap().remove("format");
        assert!(contains(now, &event), "{now}\n{then}");
    }
}

/// The lines of a guest's configuration without its tags, which a release removes.
fn untagged(config: &str) -> BTreeSet<&str> {
    let lines = config.lines();
    lines.filter(|line| !line.is_empty() && !line.starts_with("tags:")).collect()
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn all_that_a_release_stored_opens() {
    for release in releases() {
        println!("{}", release.display());
        let node = upgraded(&release);
        let data = release.join("node").join(DATA);
        history_is_whole(&node, &release);
        // The databases give the same answers as then.
        if release.join("ledger.json").exists() {
            let bill = parse(&read(release.join("ledger.json")));
            let now = run_json(&node, bill["command"].as_str().unwrap()).json();
            let mut then = bill["output"]["lines"].clone();
            // The time without an agent goes on.
            for line in then.as_array_mut().unwrap() {
                line.as_object_mut().unwrap().remove("unseen");
            }
            assert!(then[0].is_object() && contains(&now["lines"], &then), "{now}\n{then}");
        }

        // The node and the cluster are paused, with their reasons, and can be resumed without a daemon.
        let resumed = run_json(&node, "resume --cluster").succeeded().json();
        assert_eq!(resumed["was_paused"], true);
        assert_eq!(resumed["still"]["reason"], "upgrade");
        let daemon = node.daemon();
        daemon.eventually("the agent has the pause and the guests", |state| {
            state["pause"]["reason"] == "upgrade" && state["vms"][0]["vmid"] == 101
        });
        history_is_whole(&node, &release);
        eventually("the files of the guests have their present form", || {
            let has = |directory: &str, text: &str| {
                let files = entries(&node.path(SHARED).join(directory));
                files
                    .iter()
                    .all(|file| fs::read_to_string(file).is_ok_and(|json| json.contains(text)))
            };
            has("prepared", r#""format":3"#) && has("vms", r#""intents":{"#)
        });
        let status = run_json(&node, "status").json();
        assert_eq!(status["vms"][0]["cpu"]["outcome"], "applied", "{status:#}");
        for file in entries(&release.join("node").join(SHARED).join("users")) {
            let explained = run_json(&node, &format!("explain {}", stem(&file))).json();
            let limits = &parse(&read(&file))["limits"];
            assert!(contains(&explained["limits"], limits), "{explained:#}");
        }

        // The latest event about a subject replaces the earlier ones in a queue.
        let latest = BTreeMap::from_iter(events_of(&entries(&data.join("spool"))));
        let waiting = BTreeSet::from_iter(latest);
        assert!(waiting.len() > 3, "{waiting:?}");
        eventually("the waiting notifications are delivered", || {
            events_of(&[node.path("delivered")]).is_superset(&waiting)
        });
        let left = events_of(&entries(&data.join("left")));
        eventually("the events of commands are recorded", || {
            events_in(&run_json(&node, "history --last 1000").json()).is_superset(&left)
        });

        // A released guest of `select.vms` stays released.
        let shared = release.join("node").join(SHARED);
        for mark in entries(&shared.join("released")) {
            let mut managed = status["vms"].as_array().unwrap().iter();
            assert!(!managed.any(|vm| vm["vmid"] == parse(stem(&mark))), "{status:#}");
        }

        // Each guest gets the configured options and notes back.
        node.agent(["resume"]).succeeded();
        for record in entries(&shared.join("prepared")) {
            for command in ["prepare", "rightsize"] {
                let run = node.agent([command, stem(&record), "--undo"]);
                assert!(matches!(run.code, Some(0 | 3)), "{run:?}");
            }
            node.qm(["stop", stem(&record)]).succeeded();
            node.qm(["start", stem(&record)]).succeeded();
        }
        let unfinished = entries(&data.join("releases"));
        for owners in entries(&release.join("owners")) {
            let id = stem(&owners);
            let kind = if id.starts_with('2') { "lxc" } else { "qemu-server" };
            let config = || node.read(&format!("etc/pve/nodes/pve1/{kind}/{id}.conf"));
            if config().contains("tags: autoscale")
                && !unfinished.iter().any(|file| stem(file) == id)
            {
                let run = node.agent(["release", id]);
                assert!(matches!(run.code, Some(0 | 3)), "{run:?}");
            }
            eventually(&format!("guest {id} is as its owner made it"), || {
                untagged(&config()) == untagged(&read(&owners))
            });
        }
        let log = daemon.log();
        for complaint in ["damaged", "cannot be used", "cannot be read", "not sent"] {
            assert!(!log.contains(complaint), "{log}");
        }
        assert!(daemon.stop().success());
    }
}

#[test]
fn the_pressure_events_the_failover_figures_and_the_weekly_files_of_0_3_0_open() {
    let mut releases = releases().into_iter();
    let release = releases.find(|release| release.ends_with("4b68b722")).unwrap();
    let root = tempfile::tempdir().unwrap();
    copy(&release.join("node"), root.path());
    let shared = root.path().join(SHARED);

    let stored = read(shared.join("nodes/pve1.json"));
    let offer = json!(AgentReport::decode(&stored).unwrap().offer);
    assert!(contains(&offer, &parse(&stored)["offer"]), "{offer}");
    let stored = read(shared.join("weekly/pve1.json"));
    let week = NodeWeek::decode(&stored).unwrap().encode().unwrap();
    assert!(contains(&parse(&week), &parse(&stored)), "{week}");

    // With a damaged mark, the schedule would begin again, and nothing would be due.
    let node = upgraded(&release);
    let files = Mounted::new(vm_autoscale_host::paths::Layout::new(node.root()));
    let mark = parse(&read(shared.join("weekly.json")))["after"].clone();
    let next = serde_json::from_value::<Moment>(mark).unwrap() + WEEK;
    assert_eq!(Sender::default().is_due(&files, next, next), Ok(true));

    let history = Reader::open(&root.path().join(DATA).join("history.db")).unwrap();
    let vm = "101".parse().unwrap();
    let [cpu, memory] = history.pressure_events(vm, Moment::default(), next).unwrap();
    assert_eq!((cpu.len(), memory.len()), (1, 2));
}

#[test]
fn the_example_configuration_of_each_release_loads() {
    let node = Node::with([Vm::new(101).without_hotplug()]);
    for release in releases() {
        // The changelog has this upgrade step.
        node.write_config(
            &read(release.join("example.yaml")).replace("fit_elsewhere", "failover_fit"),
        );
        // An example names files that do not exist here, which is a warning.
        let checked = node.agent(["check-config"]);
        assert!(matches!(checked.code, Some(0 | 3)), "{checked:?}");
    }
}

#[test]
fn pause_release_and_prepare_need_no_daemon() {
    let node = Node::with([Vm::new(101), Vm::new(102).without_hotplug()]);
    node.write_config("");
    node.agent(["pause", "--reason", "no agent"]).succeeded();
    assert!(node.read("var/lib/vm-autoscale/pause.json").contains("no agent"));
    let resumed = run_json(&node, "resume").succeeded().json();
    assert_eq!(resumed["was_paused"], true);
    node.agent(["release", "101"]).succeeded();
    assert!(!node.conf(101).contains("autoscale"));
    assert_eq!(run_json(&node, "prepare 102 --yes").json()["done"], true);
    let history = run_json(&node, "history").json();
    let commands = history.as_array().unwrap().iter();
    let commands = commands.filter_map(|event| event["order"]["command"].as_str());
    assert_eq!(Vec::from_iter(commands), ["pause", "resume", "release", "prepare"]);
}

#[test]
fn a_file_of_a_later_format_is_named_and_stays_as_it_is() {
    let later = "{\"format\":9,\"version\":9}\n";
    let own = [
        "history.1.jsonl",
        "spool/phone.jsonl",
        "spool/removed.jsonl",
        "memory.json",
        "memory.log",
        "pause.json",
        "cluster-config.json",
        "commands.json",
        "releases/101.json",
        "lowered/200",
    ];
    let shared = [
        "vms/102.json",
        "nodes/pve9.json",
        "users/101.json",
        "releases/101.json",
        "pause",
        "sweep.json",
    ];
    let own = own.map(|name| format!("{DATA}/{name}"));
    let files = [&own[..], &shared.map(|name| format!("{SHARED}/{name}"))].concat();
    let node = Node::with([Vm::new(101), Vm::new(102)]);
    node.write_config("notify: {channels: {phone: {type: command, program: /bin/true}}}\n");
    for file in &files {
        node.write(file, later);
    }
    let daemon = node.daemon();
    daemon.eventually("the agent counts the files as a pause", |state| {
        state["pause"]["by"].as_str().is_some_and(|by| by.contains("unknown format"))
    });
    for command in ["pause", "resume", "pause --cluster", "resume --cluster", "hint 101 --cpu 2"] {
        let run = node.agent(command.split(' '));
        assert_eq!(run.code, Some(1), "{command}: {run:?}");
    }
    assert!(node.conf(101).contains("autoscale"), "an unknown request was carried out");
    node.agent(["release", "101"]);
    node.agent(["release", "102"]);
    let doctor = run_json(&node, "doctor").stdout;
    assert!(daemon.stop().success());
    for file in &files {
        assert_eq!(node.read(file), later, "{file}");
        let named = format!("{file} cannot be used: it has format 9");
        assert!(doctor.contains(&named), "{file}: {doctor}");
    }
    let history = node.agent(["history"]).succeeded();
    assert!(history.stderr.contains("1 event of an unknown format"), "{history:?}");
}
