//! Stories of the commands that an admin runs for one VM: doctor, prepare, release.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "what fails here fails the test"
)]

use crate::support;

use crate::hand::decides;
use support::scenario::Curve;
use support::{MORE_OF_BOTH, Node, QUICK, Vm, eventually};

#[test]
fn doctor_finds_a_prepared_vm_well_and_says_what_each_lever_does() {
    let node = Node::with([Vm::new(101).name("web").cores(8).memory(4096).balloon(2048)]);
    node.write_config("profiles:\n  default:\n    memory: {max: 8GiB}\n");
    let silent = node.agent(["doctor"]);
    assert_eq!(silent.code, Some(3), "{silent:?}");
    assert!(silent.stdout.contains("FAIL") && silent.stdout.contains("the agent does not run"));
    let daemon = node.daemon();
    daemon.eventually("it has decided", |state| state["vms"][0]["vmid"] == 101);
    let run = node.agent(["doctor"]);
    assert_eq!(run.code, Some(0), "{run:?}");
    for text in [
        "PASS the agent decided",
        "Proxmox VE 9",
        "VM 101 (web)",
        "can change now, 1 core to 8 cores",
        "dimm",
        "note Proxmox VE also changes the balloon",
    ] {
        assert!(run.stdout.contains(text), "{text}: {}", run.stdout);
    }
    let json = node
        .agent(["doctor", "101", "--output-format", "json"])
        .json();
    assert_eq!(json["vms"][0]["vcpus"]["can"], "now");
}

#[test]
fn doctor_names_the_exact_line_that_unlocks_more_and_exits_3() {
    let node = Node::with([Vm::new(101).without_hotplug().cores(2).memory(2100)]);
    node.write_config(&format!("{QUICK}{MORE_OF_BOTH}"));
    let run = node.agent(["doctor", "101"]);
    assert_eq!(run.code, Some(3), "{run:?}");
    let line = "qm set 101 --hotplug network,disk,cpu,memory,usb --cores 8 --vcpus 2 --numa 1 --memory 2560";
    assert!(run.stdout.contains(line), "{}", run.stdout);
}

#[test]
fn doctor_sees_a_file_that_anyone_may_read_and_a_metric_server_without_metrics() {
    let node = Node::with([Vm::new(101).tags("")]);
    node.write_config(&format!("{QUICK}metrics: {{pve_servers: true}}\n"));
    let server = "graphite: old\n\tserver 10.0.0.8\n\tport 2003\n";
    node.write("etc/pve/status.cfg", server);
    let file = node.path("etc/vm-autoscale/config.yaml");
    std::fs::set_permissions(&file, std::os::unix::fs::PermissionsExt::from_mode(0o644)).unwrap();
    let run = node.agent(["doctor"]);
    assert_eq!(run.code, Some(3));
    assert!(run.stdout.contains("chmod 0640"), "{}", run.stdout);
    let note = "the metric server old gets no metrics";
    assert!(run.stdout.contains(note), "{}", run.stdout);
}

#[test]
fn doctor_reports_a_faulty_configuration_and_checks_the_rest() {
    let node = Node::with([Vm::new(101).name("web")]);
    node.write_config("hosst: {}\n");
    let run = node.agent(["doctor"]);
    assert_eq!(run.code, Some(3), "{run:?}");
    let parts = [
        "hosst",
        "the agent does not run",
        "Proxmox VE 9",
        "VM 101 (web)",
    ];
    for text in parts {
        assert!(run.stdout.contains(text), "{text}: {}", run.stdout);
    }
}

#[test]
fn doctor_ends_with_the_counts_of_its_findings() {
    let node = Node::with([
        Vm::new(101).without_hotplug().cores(2).memory(2100),
        Vm::new(102).cores(8).memory(4096),
    ]);
    node.write_config("profiles:\n  default:\n    memory: {max: 4GiB}\n");
    let run = node.agent(["doctor"]);
    let found = |word: &str| {
        let lines = run.stdout.lines();
        lines
            .filter(|line| line.starts_with(&format!("  {word} ")))
            .count()
    };
    let counts = (found("PASS"), found("WARN"), found("FAIL"));
    assert!(counts.0 >= 6 && counts.1 >= 1, "{}", run.stdout);
    let (pass, warn, fail) = counts;
    let last = format!("PASS {pass}, WARN {warn}, FAIL {fail}");
    assert_eq!(
        run.stdout.lines().last(),
        Some(last.as_str()),
        "{}",
        run.stdout
    );
    let json = node.agent(["doctor", "--output-format", "json"]).json();
    let summary = serde_json::json!({"pass": pass, "warn": warn, "fail": fail});
    assert_eq!(json["summary"], summary);
}

#[test]
fn a_vm_that_does_not_exist_is_one_error_for_every_command_of_one_vm() {
    let node = Node::with([Vm::new(101)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    daemon.eventually("VM 101 is managed", has_a_vm);
    let commands = "doctor 999, doctor 999 --output-format json, prepare 999, manage 999, explain 999, apply 999, \
        release 999, hint 999 --cpu 2, ledger 999, check-config --vm 999, backtest --vm 999, history 999, \
        history --samples 999, trends 999";
    for command in commands.split(", ") {
        let run = node.agent(command.split_whitespace());
        assert_eq!((run.code, run.stdout.as_str()), (Some(1), ""), "{command}");
        let said = "vm-autoscale: there is no VM or container 999 in this cluster; `qm list` and `pct list` show those of this node\n";
        assert_eq!(run.stderr, said, "{command}");
    }
}

#[test]
fn an_option_without_a_command_prints_the_help_with_all_commands() {
    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_vm-autoscale"));
    command.args(["--root", "/nonexistent"]);
    let run = support::Run::execute(command, "--root");
    assert_eq!(run.code, Some(2), "{run:?}");
    let help = &run.stderr;
    assert!(help.contains("  check-config "), "{help}");
    assert!(!help.contains("__complete"), "{help}");
}

#[test]
fn no_json_object_has_a_key_twice() {
    let node = Node::with([Vm::new(101), Vm::new(102).without_hotplug()]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    daemon.eventually("it has both VMs", |state| {
        state["vms"].as_array().is_some_and(|vms| vms.len() == 2)
    });
    for command in [
        "doctor",
        "doctor 101",
        "status",
        "status --cluster",
        "explain 101",
        "history",
        "prepare 102",
        "check-config --vm 101",
    ] {
        let words = command.split(' ').chain(["--output-format", "json"]);
        let run = node.agent(words);
        let once: Result<KeysOnce, _> = serde_json::from_str(&run.stdout);
        assert!(once.is_ok(), "{command}: {:?}: {}", once.err(), run.stdout);
    }
}

#[test]
fn history_says_when_there_is_more_than_it_shows() {
    let node = Node::with([Vm::new(101)]);
    node.write_config(QUICK);
    run_once(&node);
    run_once(&node);
    let all = node.agent(["history"]).succeeded();
    assert_eq!(all.stderr, "", "{all:?}");
    let two = node.agent(["history", "-n", "2"]).succeeded();
    assert_eq!(two.stdout.lines().count(), 2);
    let text = "earlier events are not shown; to see more: --last 20";
    assert!(two.stderr.contains(text), "{two:?}");
}

#[test]
fn printing_ends_when_the_reader_has_gone() {
    let node = Node::with([Vm::new(101)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    daemon.eventually("it has the VM", has_a_vm);
    for command in [
        "status --watch",
        "status",
        "explain 101",
        "doctor",
        "history",
        "check-config --vm 101",
        "resume",
        "completions bash",
    ] {
        let mut shell = std::process::Command::new("bash");
        shell.args(["-c", "exec 3> >(true); wait $!; exec \"$@\" >&3", "-"]);
        shell.args([env!("CARGO_BIN_EXE_vm-autoscale"), "--root"]);
        shell.arg(node.root()).args(command.split(' '));
        let run = support::Run::execute(shell, command);
        assert!(matches!(run.code, Some(0 | 3)), "{command}: {run:?}");
        assert!(!run.stderr.contains("ipe"), "{command}: {run:?}");
    }
}

fn has_a_vm(state: &serde_json::Value) -> bool {
    state["vms"].as_array().is_some_and(|vms| !vms.is_empty())
}

/// A daemon that starts and stops, both of which are events.
fn run_once(node: &Node) {
    let daemon = node.daemon();
    daemon.eventually("it has the VM", has_a_vm);
    daemon.stop();
}

/// A JSON document in which no object has a key twice.
struct KeysOnce;

impl<'de> serde::Deserialize<'de> for KeysOnce {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(KeysOnceVisitor)
    }
}

struct KeysOnceVisitor;

impl<'de> serde::de::Visitor<'de> for KeysOnceVisitor {
    type Value = KeysOnce;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("JSON")
    }

    fn visit_map<A: serde::de::MapAccess<'de>>(self, mut map: A) -> Result<KeysOnce, A::Error> {
        let mut keys = std::collections::BTreeSet::new();
        while let Some((key, KeysOnce)) = map.next_entry::<String, KeysOnce>()? {
            if !keys.insert(key.clone()) {
                return Err(serde::de::Error::custom(format!("{key:?} is there twice")));
            }
        }
        Ok(KeysOnce)
    }

    fn visit_seq<A: serde::de::SeqAccess<'de>>(self, mut seq: A) -> Result<KeysOnce, A::Error> {
        while seq.next_element::<KeysOnce>()?.is_some() {}
        Ok(KeysOnce)
    }

    fn visit_bool<E>(self, _: bool) -> Result<KeysOnce, E> {
        Ok(KeysOnce)
    }

    fn visit_i64<E>(self, _: i64) -> Result<KeysOnce, E> {
        Ok(KeysOnce)
    }

    fn visit_u64<E>(self, _: u64) -> Result<KeysOnce, E> {
        Ok(KeysOnce)
    }

    fn visit_f64<E>(self, _: f64) -> Result<KeysOnce, E> {
        Ok(KeysOnce)
    }

    fn visit_str<E>(self, _: &str) -> Result<KeysOnce, E> {
        Ok(KeysOnce)
    }

    fn visit_unit<E>(self) -> Result<KeysOnce, E> {
        Ok(KeysOnce)
    }
}

#[test]
fn prepare_shows_first_then_sets_and_a_power_cycle_does_the_rest() {
    let node = Node::with([Vm::new(101).without_hotplug().cores(2).memory(2048)]);
    let config = format!("{QUICK}{MORE_OF_BOTH}");
    node.write_config(&config.replace("hand_hold: 0s", "hand_hold: 1h"));
    let shown = node.agent(["prepare", "101"]);
    assert_eq!(shown.code, Some(3), "{shown:?}");
    assert!(shown.stdout.contains("Nothing was changed"));
    assert!(!node.conf(101).contains("[PENDING]"));
    let alone = node.agent(["prepare", "101", "--yes"]);
    assert_eq!(alone.code, Some(1), "{alone:?}");
    assert!(alone.stderr.contains("does not run"), "{alone:?}");
    let daemon = node.daemon();
    daemon.eventually("the agent decides", |state| state["vms"][0]["vmid"] == 101);
    let done = node.agent(["prepare", "101", "--yes"]);
    assert_eq!(done.code, Some(3), "{done:?}");
    assert!(done.stdout.contains("power cycle"), "{}", done.stdout);
    assert_eq!(node.vm(101).vcpus, 2, "nothing changes while it runs");
    let run = node.agent(["prepare", "101"]);
    assert!(
        run.stdout.contains("no setting has to be changed"),
        "{}",
        run.stdout
    );
    assert!(
        run.stdout.contains("Waits for a power cycle"),
        "{}",
        run.stdout
    );
    node.qm(["reboot", "101"]).succeeded();
    eventually("it runs again", || node.running_vm(101).is_some());
    let vm = node.vm(101);
    assert_eq!((vm.vcpus, vm.vcpus_max, vm.memory_mib), (2, 8, 2048));
    let history = node.agent(["history", "101"]).succeeded().stdout;
    assert!(
        history.contains("prepare by root@pam: qm set 101 --hotplug"),
        "{history}"
    );
    // A value that the agent set on an order is not a manual edit, after which the agent would wait.
    node.set_load(101, |load| load.cpu = Curve::Constant(7.0));
    eventually("the VM gets more at once", || node.vm(101).vcpus >= 7);
    assert!(!daemon.log().contains("vcpus was changed by hand"));
    daemon.stop();
    let again = node.agent(["prepare", "101"]).succeeded();
    assert!(again.stdout.contains("is ready"), "{}", again.stdout);
}

#[test]
fn prepare_uses_the_maximum_of_an_unmanaged_vm_and_reports_a_vm_that_would_not_start() {
    let vm = |id| Vm::new(id).without_hotplug().cores(2).tags("");
    let node = Node::with([vm(101), vm(102)]);
    node.set_conf(102, "cores", Some("32"));
    node.write_config("vms: {101: {cpu: {max: 4}}}\n");
    for command in ["prepare", "doctor"] {
        let shown = node.agent([command, "101"]).stdout;
        assert!(shown.contains("--cores 4"), "{shown}");
    }
    let refused = node.agent(["prepare", "102"]);
    assert_eq!(refused.code, Some(3), "{refused:?}");
    assert!(refused.stdout.contains("does not start"), "{refused:?}");
    assert!(!refused.stdout.contains("is ready"), "{refused:?}");
}

#[test]
fn a_vm_whose_next_start_is_in_doubt_is_not_called_ready() {
    let node = Node::with([101, 102].map(|id| Vm::new(id).cores(4).vcpus(2)));
    node.set_conf(101, "args", Some("-cpu host"));
    node.set_conf(102, "numa", None);
    node.write_config("");
    for (vm, words) in [
        ("101", "unknown whether the VM starts"),
        ("102", "does not start"),
    ] {
        for command in ["prepare", "doctor"] {
            let run = node.agent([command, vm]);
            let text = run.stdout.split_whitespace().collect::<Vec<_>>().join(" ");
            assert!(run.code == Some(3) && text.contains(words), "{run:?}");
            assert!(
                !text.contains("is ready") && !text.contains("no fault found"),
                "{run:?}"
            );
        }
    }
}

#[test]
fn release_puts_everything_back_and_the_vm_is_left_alone() {
    let node = Node::with([Vm::new(101)
        .cores(8)
        .vcpus(1)
        .cpu(3.5)
        .memory(8192)
        .balloon(1024)
        .uses_memory(3000.0)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("the agent scales it", || {
        node.vm(101).vcpus >= 4 && node.conf(101).contains("shares: 0")
    });
    let run = node.agent(["release", "101"]).succeeded();
    assert!(run.stdout.contains("no longer managed"), "{}", run.stdout);
    let conf = node.conf(101);
    assert!(
        conf.contains("vcpus: 1\n") && conf.contains("balloon: 1024"),
        "{conf}"
    );
    assert!(
        !conf.contains("shares") && !conf.contains("autoscale"),
        "{conf}"
    );
    assert!(!node.path("etc/pve/vm-autoscale/vms/101.json").exists());
    eventually("its vCPUs are back", || node.vm(101).vcpus == 1);
    daemon.eventually("it is not managed", |state| {
        state["vms"].as_array().is_some_and(Vec::is_empty)
    });
    let text = node.agent(["history", "101"]).succeeded().stdout;
    assert!(
        text.contains("no longer managed; settings now: ")
            && text.contains("release by root@pam: "),
        "{text}"
    );
    daemon.says("release by root@pam: ");
    node.qm(["set", "101", "--tags", "autoscale"]).succeeded();
    eventually("a tag opts in anew", || node.vm(101).vcpus >= 4);
}

#[test]
fn a_guest_that_gives_no_vcpu_back_is_released_and_has_its_own_after_a_power_cycle() {
    let windows = Vm::new(101).cores(8).vcpus(2).set("ostype", "win11");
    let windows = windows.guest(|guest| guest.releases_vcpus = false);
    let node = Node::with([windows.cpu(6.5)]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("the agent gives it more", || node.vm(101).vcpus >= 7);
    let run = node.agent(["release", "101"]);
    assert_eq!(run.code, Some(3), "{run:?}");
    let waits = "vcpus waits for a power cycle";
    assert!(run.stdout.contains(waits), "{run:?}");
    let conf = node.conf(101);
    assert!(!conf.contains("\ntags:"), "{conf}");
    assert!(!node.path("etc/pve/vm-autoscale/vms/101.json").exists());
    daemon.eventually("it is not managed", |state| {
        state["vms"].as_array().is_some_and(Vec::is_empty)
    });
    let doctor = node.agent(["doctor"]).stdout;
    assert!(!doctor.contains("an agent set"), "{doctor}");
    node.qm(["reboot", "101"]).succeeded();
    eventually("it has its own vCPUs", || {
        node.running_vm(101).is_some_and(|vm| vm.vcpus == 2)
    });
}

#[test]
fn a_vm_that_the_file_selects_is_released_offline_and_managed_again_later() {
    let node = Node::shaped(
        |scenario| scenario.node.memory_mib = 4096,
        [Vm::new(101).tags("").memory(8192).without("balloon")],
    );
    node.write_config("select: {vms: [101]}\n");
    let run = node.agent(["release", "--all", "--offline"]);
    assert_eq!(run.code, Some(3), "{run:?}");
    assert!(run.stdout.contains("remove that entry"), "{run:?}");
    // After the release the VMs may use more memory than the node has.
    let room = "can now use 8 GiB of memory together, but the node has 4 GiB";
    let text = run.stderr.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(text.contains(room), "{run:?}");
}

#[test]
fn no_command_deletes_a_line_that_proxmox_ve_does_not_understand() {
    let node = Node::with([
        Vm::new(101).cores(8).cpu(6.5),
        Vm::new(102).tags(""),
        Vm::new(103).tags(""),
    ]);
    // The agent itself does not know the options of each version.
    node.set_conf(101, "mykey", Some("precious"));
    node.set_conf(102, "mykey", Some("precious"));
    node.set_conf(103, "hostpci0", Some("01:00.0\nhostpci1 02:00.0"));
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("Proxmox VE is asked", || {
        let asked = |argv: &Vec<String>| argv[..] == ["qm", "config", "101"];
        node.commands().iter().any(asked)
    });
    decides(&daemon, 5);
    assert_eq!(node.vm(101).vcpus, 1);
    assert!(node.conf(101).contains("mykey: precious\n"));
    for (vm, line) in [("102", "mykey"), ("103", "hostpci1 02:00.0")] {
        let run = node.agent(["manage", vm]);
        assert_eq!(run.code, Some(1), "{run:?}");
        let why = run.stderr.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(why.contains(line) && why.contains("would delete"), "{why}");
        assert!(node.conf(vm.parse().unwrap()).contains(line));
    }
    node.set_conf(101, "mykey", None);
    eventually("the agent changes the VM", || node.vm(101).vcpus >= 7);
}
