//! Which VMs are managed: by `manage`, pools, names, ranges and tags, and by which tags an admin trusts.

use crate::support::{Daemon, Node, QUICK, Vm, eventually, history_says};

/// The VMs that the daemon manages now.
fn managed(daemon: &Daemon) -> Vec<u64> {
    let state = daemon.state().unwrap_or_default();
    let vms = state["vms"].as_array().cloned().unwrap_or_default();
    vms.iter().filter_map(|vm| vm["vmid"].as_u64()).collect()
}

fn tags(node: &Node, vm: u32) -> String {
    let conf = node.conf(vm);
    let line = conf.lines().find_map(|line| line.strip_prefix("tags: "));
    line.unwrap_or_default().to_owned()
}

#[test]
fn manage_opts_in_and_leaves_the_other_tags_alone() {
    let node = Node::with([Vm::new(101).tags("prod;web"), Vm::new(102).tags("")]);
    node.write_config(&format!("{QUICK}  database: {{priority: 200}}\n"));
    let daemon = node.daemon();
    daemon.eventually("the agent decides", |state| state["vms"].is_array());
    let run = node.agent(["manage", "101"]).succeeded();
    assert!(run.stdout.contains("with the profile default"), "{run:?}");
    assert_eq!(tags(&node, 101), "autoscale;prod;web");
    let again = node.agent(["manage", "101"]).succeeded().stdout;
    assert!(again.contains("was already managed with the profile default"), "{again}");
    node.agent(["manage", "101", "--profile", "database"]).succeeded();
    assert_eq!(tags(&node, 101), "autoscale-database;prod;web");
    eventually("the daemon manages it, and no other", || managed(&daemon) == [101]);
    history_says(&node, 101, "manage by root@pam: qm set 101 --tags 'prod;web;autoscale'");
    let history = node.agent(["history", "101"]).succeeded().stdout;
    assert!(!history.contains("already"), "{history}");
    let unknown = node.agent(["manage", "102", "--profile", "databse"]);
    assert_eq!((unknown.code, tags(&node, 102)), (Some(1), String::new()));
    assert!(unknown.stderr.contains("default"), "{unknown:?}");
    node.agent(["release", "101"]).succeeded();
    assert_eq!(tags(&node, 101), "prod;web");
}

#[test]
fn manage_waits_for_a_change_in_progress() {
    let node = Node::with([Vm::new(101).cores(4).vcpus(1).cpu(4.0)]);
    node.write_config(&format!(
        "{QUICK}    memory: {{method: off}}\n  database: {{priority: 200}}\n"
    ));
    node.faults("- {command: qm, args: set 101 --vcpus, do: delay, seconds: 5}\n");
    let daemon = node.daemon();
    daemon.eventually("the VM is being changed", |state| {
        state["vms"][0]["cpu"]["reason"]["code"] == "in_progress"
    });
    node.agent(["manage", "101", "--profile", "database"]).succeeded();
    assert_eq!(tags(&node, 101), "autoscale-database");
    assert_eq!(node.vm(101).vcpus, 4);
}

#[test]
fn pools_names_ranges_and_tags_select_and_exclude() {
    let vms = [
        Vm::new(101).tags(""),
        Vm::new(102).tags("").name("Web-2"),
        Vm::new(201).tags(""),
        Vm::new(202).tags("legacy"),
        Vm::new(203).tags("autoscale"),
        Vm::new(301).tags(""),
    ];
    let node = Node::with(vms);
    node.write("etc/pve/user.cfg", "user:root@pam:1:0::::\npool:prod::101,203::\n");
    node.write_config(&format!(
        "{QUICK}select: {{vms: [pool:prod, \"name:web-*\", 201-202], exclude: [tag:legacy, 203]}}\n"
    ));
    let daemon = node.daemon();
    eventually("the agent manages those", || managed(&daemon) == [101, 102, 201]);
    node.agent(["release", "102"]).succeeded();
    eventually("the released VM is left alone", || managed(&daemon) == [101, 201]);
    let excluded = node.agent(["manage", "203"]);
    assert!(excluded.stderr.contains("select.exclude"), "{excluded:?}");
}

#[test]
fn the_excluding_tag_ends_a_maximum_below_the_configured_size_only_if_it_is_registered() {
    let vm = |id| Vm::new(id).tags("").vcpus(4);
    let node = Node::with([vm(101), vm(102), vm(103)]);
    let config = "select: {vms: [101-103]}\nvms: {103: {cpu: {max: 200%}}}\n";
    node.write_config(&format!("{QUICK}{config}"));
    let daemon = node.daemon();
    eventually("all are managed", || managed(&daemon) == [101, 102, 103]);
    node.agent(["manage", "101", "--cpu", "2..2"]).succeeded();
    node.agent(["manage", "102", "--cpu", "1..6"]).succeeded();
    // The file then has the maximum, and only the agent's record has the configured size.
    eventually("the maximum applies", || node.conf(101).contains("vcpus: 2\n"));
    for vm in ["101", "102", "103"] {
        node.qm(["set", vm, "--tags", "no-autoscale"]).succeeded();
    }
    eventually("only the VM with the low maximum stays", || managed(&daemon) == [101]);

    let ignored = "the tag no-autoscale has no effect, because the guest has a maximum below its configured size";
    let doctor = node.agent(["doctor"]).stdout;
    assert_eq!(doctor.matches("no-autoscale has no effect").count(), 1, "{doctor}");
    for (vm, is_excluded) in [("101", false), ("102", true), ("103", true)] {
        let report = node.agent(["report", vm, "--output-format", "json"]).stdout;
        let compact = report.replace(' ', "");
        assert_eq!(compact.contains("\"excluded\":true"), is_excluded, "{report}");
        let prepared = node.agent(["prepare", vm, "--yes"]);
        assert_eq!(prepared.stderr.contains("it is excluded"), is_excluded, "{prepared:?}");
    }
    let log = daemon.log();
    assert!(log.contains(&format!("VM 101: {ignored}")), "{log}");
    assert_eq!(log.matches("no-autoscale has no effect").count(), 1, "{log}");
    assert_eq!(node.vm(101).vcpus, 2);

    node.write("etc/pve/datacenter.cfg", "registered-tags: no-autoscale\n");
    eventually("it is excluded", || managed(&daemon).is_empty());
    let refused = node.agent(["prepare", "101", "--yes"]);
    assert!(refused.stderr.contains("it is excluded"), "{refused:?}");
}

#[test]
fn only_registered_tags_opt_in_where_no_others_are_trusted() {
    let node = Node::with([Vm::new(101)]);
    node.write_config(QUICK);
    let doctor = node.agent(["doctor", "--all"]).stdout;
    assert!(
        doctor.contains("note users with the right to edit a VM's options can opt the VM in"),
        "{doctor}"
    );
    let nobody = "user-tag-access: user-allow=none\n";
    node.write("etc/pve/datacenter.cfg", nobody);
    assert!(!node.agent(["doctor"]).stdout.contains("can opt the VM in"));
    node.write_config(&format!("{QUICK}select: {{trust_tags: registered}}\n"));
    let daemon = node.daemon();
    daemon.eventually("the agent decides", |state| state["vms"].is_array());
    assert!(managed(&daemon).is_empty());
    let line = "pvesh set /cluster/options --registered-tags 'autoscale'";
    let doctor = node.agent(["doctor"]);
    assert_eq!(doctor.code, Some(3));
    assert!(doctor.stdout.contains(&format!("register them: `{line}`")), "{doctor:?}");
    let refused = node.agent(["manage", "101"]);
    assert!(refused.stderr.contains(line), "{refused:?}");
    node.write("etc/pve/datacenter.cfg", "registered-tags: autoscale\n");
    eventually("the daemon manages it", || managed(&daemon) == [101]);
    assert!(!node.agent(["doctor"]).stdout.contains("registered-tags"));
}

#[test]
fn unreadable_pools_stop_the_agent_only_if_a_pool_excludes_vms() {
    for (select, managed) in [("{}", 1), ("{exclude: ['pool:prod']}", 0)] {
        let node = Node::with([Vm::new(101)]);
        let _ = std::fs::remove_file(node.path("etc/pve/user.cfg"));
        std::fs::create_dir(node.path("etc/pve/user.cfg")).unwrap();
        node.write_config(&format!("select: {select}\n"));
        let state = node.agent(["run", "--once", "--output-format", "json"]).json();
        assert_eq!(state["vms"].as_array().unwrap().len(), managed, "{select}");
    }
}

#[test]
fn pools_that_become_unreadable_stop_the_agent_if_a_pool_excludes_vms() {
    let node = Node::with([Vm::new(101).cores(4).vcpus(1)]);
    node.write_config(&format!("{QUICK}select: {{exclude: ['pool:prod']}}\n"));
    let daemon = node.daemon();
    eventually("the daemon manages the VM", || managed(&daemon) == [101]);
    let _ = std::fs::remove_file(node.path("etc/pve/user.cfg"));
    std::fs::create_dir(node.path("etc/pve/user.cfg")).unwrap();
    eventually("the agent counts the failure", || {
        let status = node.agent(["status", "--agent"]).stdout;
        status.contains("user.cfg")
    });
    node.set_load(101, |load| load.cpu = 4.0.into());
    daemon.await_decisions(5);
    assert_eq!(node.vm(101).vcpus, 1);
}
