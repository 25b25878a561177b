//! Clones, restored backups and rollbacks of a VM keep a record of the configured options.

use std::collections::BTreeSet;

use super::*;

const GENERATION: &str = "0c37d6b1-e164-4883-8dd7-6bf8c5a10162";

/// A VM with the identifiers that PVE generates to distinguish VMs.
fn marked(id: u32) -> Vm {
    let uuid = format!("uuid=1daaa778-c77d-46cc-87b2-f41dd36b8{id}");
    Vm::new(id).set("smbios1", uuid).set("vmgenid", GENERATION)
}

#[test]
fn another_uuid_and_a_rollback_leave_the_baseline() {
    let node = Node::with([marked(101).cores(8).vcpus(1).cpu(3.5)]);
    node.write_config(GIVES);
    let daemon = node.daemon();
    applied(&daemon, 101, "cpu");
    let then = node.vm(101).vcpus;
    node.set_conf(101, "smbios1", Some("uuid=99999999-c77d-46cc-87b2-f41dd36b8101"));
    decides(&daemon, 3);
    node.set_load(101, |load| load.cpu = Curve::Constant(7.5));
    eventually("it is served as before", || node.vm(101).vcpus >= 8);
    applied(&daemon, 101, "cpu");
    decides(&daemon, 2);
    assert_eq!(baseline(&node, 101)["vcpus"], 1);
    // A rollback brings the sizes of that time back, and another generation.
    node.set_conf(101, "vmgenid", Some("11111111-e164-4883-8dd7-6bf8c5a10162"));
    node.set_conf(101, "vcpus", Some(&then.to_string()));
    decides(&daemon, 3);
    assert_eq!(changes_by_hand(&daemon, 101), Vec::<String>::new());
    let run = node.agent(["release", "101"]);
    assert!(matches!(run.code, Some(0 | 3)), "{run:?}");
    eventually("its own vCPUs are back", || node.conf(101).contains("vcpus: 1\n"));
}

/// A VM that an agent had scaled, and its copies by Proxmox VE (tests/data/recordings/copies).
macro_rules! recorded {
    ($name:literal) => {
        include_str!(concat!("../../../data/recordings/copies/", $name, ".conf"))
    };
}

/// The lines of `config` that `release` puts back.
fn sizes(config: &str) -> BTreeSet<&str> {
    let active = config.split("\n[").next().unwrap_or_default();
    let names = ["vcpus", "cpulimit", "balloon", "shares"];
    let is_size = |line: &&str| names.contains(&line.split(':').next().unwrap_or_default());
    active.lines().filter(is_size).collect()
}

const OWN: [&str; 2] = ["balloon: 1024", "vcpus: 2"];

#[test]
fn copies_of_a_vm_keep_a_record_of_the_configured_options() {
    let vm = marked(101).cores(8).vcpus(2).memory(8192).balloon(1024).cpu(6.5).uses_memory(3500.0);
    // The source of the recorded copies, at their sizes.
    let node = Node::with([vm.set("meta", "creation-qemu=10.2.2,ctime=1795499580")]);
    node.write_config(
        "check_interval: 1s
profiles: {default: {shrink: always, watch_first: 0s, cooldown: {up: 1s, down: 1s}}}
vms: {101: {cpu: {min: 6, max: 6}, memory: {min: 5GiB, max: 5GiB}}}
",
    );
    let daemon = node.daemon();
    eventually("the VM has the sizes of the copies", || {
        node.vm(101).balloon_mib == 5120 && !node.conf(101).contains("balloon: ")
    });
    applied(&daemon, 101, "cpu");
    applied(&daemon, 101, "memory");
    let line = |config: &str| {
        let mut lines = config.lines();
        let line = lines.find(|line| line.starts_with("#<!-- vm-autoscale"));
        let line = line.and_then(|line| Some(line.split_once(" set%3A")?.0.to_owned()));
        line.unwrap_or_else(|| panic!("{config}"))
    };
    // The recorded copies have the line without a version, and an agent that set `shares`.
    let versioned =
        line(recorded!("source")).replace("%3A ", "%3A version=1 ").replace(" shares=", "");
    assert_eq!(line(&node.conf(101)), versioned);

    // The source confirms them only if an agent has written their balloon to its file too, as earlier releases did.
    daemon.stop();
    let path = "etc/pve/vm-autoscale/vms/101.json";
    let mut facts: serde_json::Value = serde_json::from_str(&node.read(path)).unwrap();
    facts["baseline"]["reach"]["balloon"] = serde_json::json!([5120, null]);
    facts["baseline"]["reach"]["shares"] = serde_json::json!([0, 0]);
    node.write(path, &facts.to_string());
    let daemon = node.daemon();
    decides(&daemon, 2);

    let copies = [
        recorded!("clone"),
        recorded!("template"),
        recorded!("restored"),
        recorded!("restored-unique"),
    ];
    for (id, copy) in (200..).zip(copies) {
        let place = |id: u32, text: &str| {
            node.write(&format!("etc/pve/nodes/pve1/qemu-server/{id}.conf"), text);
        };
        place(id, copy);
        place(id + 100, &copy.replace("tags: autoscale;prod", "tags: prod"));
    }
    // Its new owner gives a clone another size: that is the clone's own.
    let resized = recorded!("clone").replace("vcpus: 6", "vcpus: 4");
    node.write("etc/pve/nodes/pve1/qemu-server/400.conf", &resized);
    eventually("the node lists them", || node.read("etc/pve/.vmlist").contains("\"400\""));
    let doctor = node.agent(["doctor"]).stdout;
    for part in ["Guests 300-303\n", "`qm set VMID --balloon 1024 --vcpus 2 --delete shares`"] {
        assert!(doctor.contains(part), "{part}: {doctor}");
    }
    // The exact line restores a copy, and then there is nothing to report.
    let line = "set 300 --balloon 1024 --vcpus 2 --delete shares";
    node.qm(line.split(' ')).succeeded();
    let doctor = node.agent(["doctor"]).stdout;
    assert!(doctor.contains("Guests 301-303\n") && !doctor.contains("300"), "{doctor}");
    for vm in (200..204).chain([301, 400, 101]) {
        let run = node.agent(["release".to_owned(), vm.to_string()]);
        assert!(matches!(run.code, Some(0 | 3)), "{run:?}");
        let config = node.conf(vm);
        let own = match vm {
            400 => ["balloon: 1024", "vcpus: 4"],
            _ => OWN,
        };
        assert_eq!(sizes(&config), own.into(), "VM {vm}");
        assert!(!config.contains("autoscale"), "VM {vm}: {config}");
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_vm_that_is_restored_over_itself_has_its_configured_options_after_a_release() {
    for backup in [recorded!("restored"), recorded!("restored-unique")] {
        let vm = marked(101).cores(8).vcpus(2).memory(8192).balloon(1024);
        let node = Node::with([vm.cpu(3.5).uses_memory(3500.0)]);
        node.write_config(GIVES);
        let daemon = node.daemon();
        applied(&daemon, 101, "cpu");
        applied(&daemon, 101, "memory");
        node.control(&Command::Stop { vm: 101 });
        node.write("etc/pve/nodes/pve1/qemu-server/101.conf", backup);
        node.control(&Command::Start { vm: 101 });
        node.await_boot(101);
        node.set_load(101, |load| load.cpu = Curve::Constant(7.5));
        eventually("the agent goes on from there", || node.vm(101).vcpus == 8);
        applied(&daemon, 101, "cpu");
        assert_eq!(changes_by_hand(&daemon, 101), Vec::<String>::new());
        let run = node.agent(["release", "101"]);
        assert!(matches!(run.code, Some(0 | 3)), "{run:?}");
        // With another UUID it is another VM, and only its notes say that it had auto-ballooning.
        if backup == recorded!("restored-unique") {
            assert!(
                node.conf(101).contains("vcpus: 2\n") && node.conf(101).contains("shares: 0\n"),
                "{run:?}"
            );
        } else {
            assert_eq!(sizes(&node.conf(101)), OWN.into(), "{run:?}");
        }
    }
}
