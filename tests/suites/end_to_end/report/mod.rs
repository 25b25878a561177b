//! `vm-autoscale report`, and the samples of unmanaged guests.

mod shortage;

use crate::support::{Node, Run, Vm, eventually_within, pause, records};

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::{Value, json};

use crate::support::scenario::{OtherSpec, Scenario};
use records::{DAY, PVE_9};

fn report(node: &Node, arguments: &[&str]) -> Run {
    let mut process = node.agent_process([&["report"], arguments].concat());
    process.env("COLUMNS", "80");
    Run::execute(process, "report")
}

fn guests(node: &Node) -> BTreeMap<u64, Value> {
    let report = report(node, &["--output-format", "json"]).json();
    let guests = report["guests"].as_array().unwrap().iter();
    guests.map(|guest| (guest["vmid"].as_u64().unwrap(), guest.clone())).collect()
}

fn unmanaged(id: u32) -> Vm {
    Vm::new(id)
        .without("tags")
        .cores(4)
        .vcpus(4)
        .memory(4096)
        .balloon(4096)
        .cpu(0.5)
        .uses_memory(1000.0)
}

/// All files below `path`, except the status files that pmxcfs generates.
fn files(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::from([(path.to_owned(), fs::read(path).unwrap_or_default())]);
    for entry in fs::read_dir(path).into_iter().flatten().flatten() {
        if !entry.file_name().to_string_lossy().starts_with('.') {
            found.extend(files(&entry.path()));
        }
    }
    found
}

#[test]
fn the_first_report_of_an_ordinary_node_fits_a_screen_and_changes_nothing() {
    let node = Node::fleet();
    node.write_config("");
    let fleet: serde_yaml::Value =
        serde_yaml::from_str(include_str!("../../../data/fleet.yaml")).unwrap();
    for (id, guest) in
        ["vms", "containers"].iter().flat_map(|kind| fleet[kind].as_mapping().unwrap())
    {
        let config = vm_autoscale_options::VmConfig::parse(guest["config"].as_str().unwrap());
        if let Some(cores) = guest["load"]["cpu"].as_f64() {
            records::simulate(&node, id.as_u64().unwrap() as u32, config.cores.into(), cores, 14);
        }
    }
    let before = files(&node.path("etc/pve"));

    let page = node.path("report.html");
    let all = report(&node, &["--html", page.to_str().unwrap()]);
    let [starved, idle] = ["117", "old-ci"].map(|guest| report(&node, &[guest]));
    assert_eq!([all.code, starved.code, idle.code], [Some(3), Some(3), Some(0)], "{all:?}");
    let screens = [all.stdout, starved.stdout, idle.stdout].join("\n────────\n");
    assert!(screens.lines().all(|line| line.chars().count() <= 80), "{screens}");
    let (_, day) = screens.split_once("provisional until ").unwrap();
    insta::assert_snapshot!("fleet", screens.replace(&day[..10], "YYYY-MM-DD"));
    assert_eq!(node.read("report.html").matches("<details").count(), 19);
    assert_eq!(files(&node.path("etc/pve")), before);
    assert!(node.commands().iter().all(|argv| argv[1] == "get"));

    node.qm(["set", "117", "--cores", "4"]).succeeded();
    let pending = report(&node, &["117"]).stdout;
    assert!(pending.contains("Pending for the next power cycle: cores"), "{pending}");
}

#[test]
fn one_failing_source_or_guest_does_not_hide_the_others() {
    let node = Node::with([101, 102, 103].map(unmanaged));
    records::simulate(&node, 101, 4.0, 1.0, 2);
    let _never_answers = UnixListener::bind(node.path("run/rrdcached.sock")).unwrap();
    node.faults("- {command: pvesh, args: /nodes/pve1/qemu/102/rrddata, do: fail, text: RRD error, code: 2}");
    node.set_conf(103, "memory", Some("much"));
    node.write("var/lib/vm-autoscale/history.db", &"no database".repeat(100));

    let guests = guests(&node);
    assert_eq!(guests[&101]["cpu"]["peak_source"], "records");
    assert_eq!(guests[&102]["cpu"]["peak_source"], "now");
    assert!(guests[&102]["cpu"]["missing"].to_string().contains("RRD error"), "{guests:?}");
    assert_eq!(guests[&103]["verdict"], "unknown");

    fs::remove_file(node.path("run/rrdcached.sock")).unwrap();
    let run = report(&node, &["101", "999", "--csv"]);
    assert_eq!((run.code, run.stdout.lines().count()), (Some(1), 2), "{run:?}");
    assert!(run.stderr.contains("999") && run.stderr.contains("history.db"), "{run:?}");
}

#[test]
fn the_report_of_a_cluster_names_the_nodes_that_do_not_answer() {
    let other = Node::shaped(
        |it| it.node.name = "pve2".into(),
        [unmanaged(201).name("customer-with-a-long-name-db")],
    );
    let shape = |scenario: &mut Scenario| {
        scenario.node.cluster = Some("lab".into());
        for (name, online) in [("pve2", true), ("pve3", true), ("pve4", false)] {
            scenario.others.insert(name.into(), OtherSpec { online, ..OtherSpec::default() });
            scenario.elsewhere.entry(name.into()).or_default();
        }
        scenario.elsewhere.insert("pve2".into(), [(201, unmanaged(201).config())].into());
    };
    let node = Node::shaped(shape, [unmanaged(101)]);
    // The stand-in for ssh runs the command on the second simulated node, and finds no program on any other.
    let ssh = format!(
        "#!/bin/sh\ncase \"$*\" in *HostKeyAlias=pve2*) ;; *) exit 127;; esac\n\
         until [ \"$1\" = /usr/bin/vm-autoscale ]; do shift; done; shift\necho Welcome\nexec {:?} --root {:?} \"$@\"\n",
        env!("CARGO_BIN_EXE_vm-autoscale"),
        other.root()
    );
    node.write("usr/bin/ssh", &ssh);
    fs::set_permissions(node.path("usr/bin/ssh"), fs::Permissions::from_mode(0o755)).unwrap();

    let run = report(&node, &["--cluster"]);
    assert_eq!(run.code, Some(3), "{run:?}");
    for part in [
        "2 guests on pve1, pve2",
        "VM 201 pve2 cust",
        "-db oversized",
        "Node pve3 did not answer: vm-autoscale is not installed there, or root's shell\nprofile keeps it from running.",
        "Node pve4 did not answer: the node is offline.",
    ] {
        assert!(run.stdout.contains(part), "{part}: {}", run.stdout);
    }
    let one = report(&node, &["201", "--cluster"]).succeeded();
    assert!(one.stdout.contains("on pve2: oversized"), "{one:?}");
    let there = report(&node, &["201"]).succeeded();
    assert!(there.stdout.contains("on pve2: oversized"), "{there:?}");
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn the_agent_samples_unmanaged_guests_without_billing_them_unless_that_is_off() {
    crate::support::avoid_end_of_month();
    let [off, on] = [(); 2].map(|()| Node::with([unmanaged(101), unmanaged(102).stopped()]));
    off.write_config("history: {all_guests: false}\n");
    on.write_config("");
    let config = on.conf(101);
    let daemons = [off.daemon(), on.daemon()];
    eventually_within(
        Duration::from_secs(150),
        "the metrics have the report, and the history a sample",
        || {
            pause(Duration::from_secs(1));
            let verdict = "vm_autoscale_report_verdict{id=\"qemu/101\",verdict=\"oversized\"} 1";
            on.agent(["metrics"]).stdout.contains(verdict)
                && on.agent(["history", "--samples", "101"]).code == Some(0)
        },
    );
    on.write("var/lib/pve-sim/pvedaemon", "hides 101");
    let (status, text) = crate::api::metrics_for_auditor(&on);
    assert!(status == 200 && text.contains("qemu/102") && !text.contains("qemu/101"), "{text}");
    assert!(!off.agent(["metrics"]).succeeded().stdout.contains("vm_autoscale_report_"));
    assert!(daemons.into_iter().all(|daemon| daemon.stop().success()));

    let samples = |node: &Node, vm| {
        node.agent(["history", "--samples", vm, "--since", "1h", "--output-format", "json"])
    };
    let series = samples(&on, "101").succeeded().json();
    let need = |resource: &str| {
        series[resource]["need"].as_array().unwrap().iter().find_map(Value::as_f64).unwrap()
    };
    assert!(
        (0.3..0.7).contains(&need("cpu")) && (1000.0..1400.0).contains(&need("memory")),
        "{series}"
    );
    assert_eq!([samples(&on, "102").code, samples(&off, "101").code], [Some(1); 2]);
    let ledger = on.agent(["ledger", "--csv"]).stdout;
    let billed =
        ledger.lines().map(|line| Vec::from_iter(line.split(',').skip(6).take(2)).join(","));
    let mut billed = Vec::from_iter(billed);
    billed.dedup();
    assert_eq!(billed, ["core_hours,gib_hours", "0.000,0.000"], "{ledger}");
    assert_eq!((on.conf(101), on.commands().len()), (config, 0));

    // `trends` names the size of the report, which knows that this system needs 4 GiB.
    on.set_conf(101, "ostype", Some("win11"));
    let trends = on.agent(["trends", "101", "--output-format", "json"]);
    let size = &trends.succeeded().json()["memory"]["fixed_size"]["for_all"];
    assert_eq!([size, &guests(&on)[&101]["memory"]["size"]], [4096.0; 2]);
}

#[test]
#[ignore = "needs Debian's rrdcached and rrdtool"]
fn rrdcached_gives_the_busiest_minute_of_both_formats_without_pvesh() {
    const PVE_8: records::Format = ("pve2-vm", &[1, 30, 180, 720, 10_080], 70);
    let node = Node::with([101, 102, 103, 104].map(unmanaged));
    let spike = |at: i64| move |ago| if ago == at { 3.0 } else { 0.2 };
    records::create(&node, 101, PVE_9, 0..20 * DAY, spike(15 * DAY));
    records::create(&node, 102, PVE_8, 0..20 * DAY, spike(15 * DAY));
    // This guest has seen an upgrade.
    records::create(&node, 103, PVE_8, 5 * DAY..20 * DAY, spike(15 * DAY));
    records::create(&node, 103, PVE_9, 0..5 * DAY, |_| 0.2);
    records::create(&node, 104, PVE_9, 0..20 * DAY, spike(2));
    let _rrdcached = records::rrdcached(&node);

    let guests = guests(&node);
    assert_eq!(guests.len(), 4);
    for guest in guests.values() {
        let cpu = &guest["cpu"];
        assert_eq!(
            [&cpu["peak"], &cpu["peak_source"]],
            [&json!(3.0), &json!("records")],
            "{guest}"
        );
        assert!((cpu["days"].as_f64().unwrap() - 20.0).abs() < 0.4, "{guest}");
        assert_eq!(guest["memory"]["verdict"], "oversized", "`mem` of the records is not the need");
    }
    assert!(node.commands().is_empty());
}

#[test]
#[ignore = "needs Debian's rrdcached and rrdtool"]
fn the_old_file_counts_for_its_time_and_a_destroyed_guest_not_at_all() {
    const PVE_8: records::Format = ("pve2-vm", &[1, 30, 180, 720, 10_080], 70);
    let node = Node::with([101, 102].map(unmanaged));
    let spike = |ago| if ago == 15 * DAY { 3.0 } else { 0.2 };
    // The migration of Proxmox VE 9.0 has copied only the means.
    records::create(&node, 101, PVE_8, 3 * DAY..20 * DAY, spike);
    let old = node.path("var/lib/rrdcached/db/pve2-vm/101");
    fs::rename(&old, old.with_extension("old")).unwrap();
    records::create(&node, 101, PVE_9, 0..20 * DAY, |_| 0.2);
    records::create(&node, 102, PVE_9, 0..20 * DAY, spike);
    let end = (vm_autoscale_host::clock::now().minute() - 2 * DAY) * 60;
    let task =
        format!("UPID:pve1:00001234:00005678:{end:08X}:qmdestroy:102:root@pam: {end:08X} OK\n");
    node.write("var/log/pve/tasks/index", &task);
    let _rrdcached = records::rrdcached(&node);

    let guests = guests(&node);
    let seen = [101, 102].map(|vm| {
        let cpu = &guests[&vm]["cpu"];
        [cpu["peak"].as_f64().unwrap(), cpu["days"].as_f64().unwrap().round()]
    });
    assert_eq!(seen, [[3.0, 20.0], [0.2, 2.0]]);
}
