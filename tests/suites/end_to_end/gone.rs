//! Tests of the page docs/upgrade-and-removal.md. Each begins with a VM that the agent has scaled, and ends with the
//! configuration that its owner had written.

use std::collections::BTreeSet;
use std::fs;

use serde_json::Value;

use crate::kills::lines;
use crate::support::command::Command;
use crate::support::{Daemon, Node, Vm, eventually, history_says};

const FACTS: &str = "etc/pve/vm-autoscale/vms/101.json";

/// A node whose VM 101 the agent has given more CPU and memory.
struct Scaled {
    node: Node,
    daemon: Daemon,
    before: BTreeSet<String>,
}

impl Scaled {
    fn new() -> Self {
        Self::beside(None)
    }

    /// The same with one more VM.
    fn beside(other: Option<Vm>) -> Self {
        let vm = Vm::new(101).cores(8).vcpus(2).memory(8192).balloon(1024);
        let vm = vm.set("meta", "creation-qemu=10.2.2,ctime=1795499580");
        let vm = vm.cpu(3.5).uses_memory(3000.0);
        let node = Node::with([vm].into_iter().chain(other));
        let before = lines(&node.conf(101));
        // With a minimum, the agent gives the memory at once, and ends auto-ballooning for that.
        node.write_config("profiles: {default: {memory: {min: 8GiB}}}\n");
        let daemon = node.daemon();
        eventually("the agent scales it", || {
            let vm = node.vm(101);
            vm.vcpus >= 4 && !node.conf(101).contains("balloon: ")
        });
        daemon.eventually("no change is in hand", |state| {
            ["cpu", "memory"].iter().all(|resource| {
                let current = &state["vms"][0][resource];
                // Unknown: on a busy machine, QEMU may not answer in time after a change.
                let has_ended = current["outcome"] == "applied" || current["outcome"] == "unknown";
                has_ended && current["reason"]["code"] != "in_progress"
            })
        });
        Self { node, daemon, before }
    }

    /// Ends the agent, and removes the paths `lost` under the root.
    fn without_agent(self, lost: &[&str]) -> (Node, BTreeSet<String>) {
        assert!(self.daemon.stop().success());
        let has = lines(&self.node.conf(101));
        assert_ne!(has, self.before, "the sizes stay as they are");
        for path in lost {
            fs::remove_dir_all(self.node.path(path)).unwrap();
        }
        // The package installs a configuration file.
        self.node.write_config("");
        (self.node, self.before)
    }
}

/// Runs the one command that the page names. The command restores the VM.
#[track_caller]
fn puts_right(node: &Node, command: &str, before: &BTreeSet<String>) {
    let run = node.agent(command.split(' '));
    assert!(matches!(run.code, Some(0 | 3)), "{run:?}");
    assert_eq!(lines(&node.conf(101)), *before, "{run:?}");
    assert!(!node.path(FACTS).exists(), "nothing is kept of it");
}

#[test]
fn a_service_that_was_stopped_for_good_leaves_sizes_that_one_command_puts_back() {
    let (node, before) = Scaled::new().without_agent(&[]);
    // The configuration would select the VM regardless of its tags, but that matters only to an agent.
    node.write_config("select: {vms: [101]}\n");
    puts_right(&node, "release --all --offline", &before);
}

#[test]
fn a_vm_on_a_node_whose_agent_never_ran_is_released_by_the_program_alone() {
    let (node, before) = Scaled::new().without_agent(&["var/lib/vm-autoscale", "etc/vm-autoscale"]);
    let facts = node.read(FACTS);
    let elsewhere = facts.replace(r#""owner":"pve1""#, r#""owner":"pve2""#);
    assert_ne!(facts, elsewhere);
    node.write(FACTS, &elsewhere);
    // A faulty configuration does not prevent it.
    node.write_config("check_intervall: 7s\n");
    puts_right(&node, "release 101 --offline", &before);
}

#[test]
fn a_vm_whose_tag_was_removed_by_hand_is_named_by_doctor_and_released() {
    let Scaled { node, daemon, before } = Scaled::new();
    node.set_conf(101, "tags", None);
    daemon.eventually("the guest is not managed", |state| {
        state["vms"].as_array().is_some_and(Vec::is_empty)
    });
    history_says(&node, 101, "keeps the sizes that the agent set");
    let doctor = node.agent(["doctor"]);
    // A `qm set` could take memory that the running VM needs.
    let line = "still has sizes that an agent set: `vm-autoscale release 101`\n";
    assert!(doctor.code == Some(3) && doctor.stdout.contains(line), "{doctor:?}");
    puts_right(&node, "release 101", &before);
}

#[test]
fn no_command_takes_needed_memory_from_a_vm_after_its_release() {
    let vm = Vm::new(101).memory(8192).balloon(2048).set("shares", 0);
    let node = Node::with([vm.uses_memory(3500.0)]);
    node.write_config("check_interval: 1s\n");
    let _daemon = node.daemon();
    eventually("the agent gives it more", || node.vm(101).balloon_mib > 3900);
    let release = node.agent(["release", "101", "--force"]);
    assert!(
        release.code == Some(3) && release.stdout.contains("is not reduced to 2 GiB"),
        "{release:?}"
    );
    assert!(node.conf(101).contains("balloon: 2048\n"));
    assert!(!node.agent(["doctor", "101"]).stdout.contains("--balloon"));
    assert_eq!(node.agent(["release", "101"]).code, Some(3));
    assert!(node.vm(101).balloon_target_mib > 3900 && node.vm(101).oom_kills == 0);

    node.set_load(101, |load| load.memory_mib = 500.0.into());
    eventually("a release takes the memory that is no longer needed", || {
        node.agent(["release", "101"]);
        node.vm(101).balloon_target_mib == 2048
    });
}

#[test]
fn a_node_that_was_reinstalled_finds_the_shared_settings_again() {
    let own = ["var/lib/vm-autoscale", "run/vm-autoscale", "etc/vm-autoscale"];
    let (node, before) = Scaled::new().without_agent(&own);
    let daemon = node.daemon();
    daemon.eventually("the agent still manages the VM", |state| state["vms"][0]["vmid"] == 101);
    puts_right(&node, "release 101", &before);
    assert!(!daemon.log().contains("by hand"), "{}", daemon.log());
}

#[test]
fn after_the_only_node_is_reinstalled_the_notes_of_restored_vms_supply_the_baseline() {
    let all =
        ["var/lib/vm-autoscale", "run/vm-autoscale", "etc/vm-autoscale", "etc/pve/vm-autoscale"];
    let (node, before) = Scaled::new().without_agent(&all);
    let daemon = node.daemon();
    daemon.eventually("the agent manages the VM", |state| state["vms"][0]["vmid"] == 101);
    puts_right(&node, "release --all", &before);
}

#[test]
fn without_the_program_the_shared_file_has_the_former_values_for_qm() {
    let (node, before) = Scaled::new().without_agent(&[]);
    let facts: Value = serde_json::from_str(&node.read(FACTS)).unwrap();
    for option in ["shares", "balloon", "cpulimit", "vcpus"] {
        let arguments = match &facts["baseline"][option] {
            Value::Null => ["--delete".to_owned(), option.to_owned()],
            value => [format!("--{option}"), value.to_string()],
        };
        let set = ["set", "101"].map(str::to_owned);
        node.qm(set.into_iter().chain(arguments)).succeeded();
    }
    fs::remove_file(node.path(FACTS)).unwrap();
    node.qm(["set", "101", "--delete", "tags"]).succeeded();
    // The line in the notes does no harm: it names sizes that the VM no longer has.
    let mut now = lines(&node.conf(101));
    now.retain(|line| !line.starts_with('#'));
    assert_eq!(now, before);
    let doctor = node.agent(["doctor"]).stdout;
    assert!(!doctor.contains("an agent set"), "{doctor}");
}

/// The clone that `qm clone --description` makes of VM 101 (tests/data/recordings/copies/clone-with-description.conf).
fn clone_without_notes(node: &Node, tags: &str) -> String {
    let source = node.conf(101);
    let kept = source.lines().filter(|line| !line.starts_with('#') && !line.starts_with("tags:"));
    let kept: String = kept.map(|line| format!("{line}\n")).collect();
    format!("#A copy\n{kept}tags: {tags}\n")
}

/// The lines with sizes that `release` restores.
fn sizes(config: &str) -> BTreeSet<String> {
    let names = ["vcpus", "cpulimit", "balloon", "shares"];
    let is_size = |line: &String| names.contains(&line.split(':').next().unwrap_or_default());
    lines(config).into_iter().filter(is_size).collect()
}

#[test]
fn doctor_names_a_clone_without_notes_and_its_command_but_no_release_changes_it() {
    let (node, before) = Scaled::new().without_agent(&[]);
    let own = sizes(&before.into_iter().collect::<Vec<_>>().join("\n"));
    for (vm, tags) in [(200, "autoscale"), (300, "web"), (400, "web")] {
        let copy = clone_without_notes(&node, tags);
        node.write(&format!("etc/pve/nodes/pve1/qemu-server/{vm}.conf"), &copy);
    }
    eventually("the node lists them", || node.read("etc/pve/.vmlist").contains("\"400\""));
    let doctor = node.agent(["doctor"]).stdout;
    let warning = "Guests 200 300 400\n  WARN may be a copy of VM 101";
    assert!(doctor.contains(warning), "{doctor}");
    let line = doctor.split('`').find(|it| it.starts_with("qm set VMID"));
    let line = line.unwrap_or_else(|| panic!("{doctor}")).replace("VMID", "300");
    // The exact line restores a copy.
    node.qm(line.split(' ').skip(1)).succeeded();
    assert_eq!(sizes(&node.conf(300)), own, "{line}");
    let scaled = sizes(&node.conf(400));
    let run = node.agent(["release", "--all", "--offline"]);
    assert!(matches!(run.code, Some(0 | 3)), "{run:?}");
    assert_ne!(scaled, own);
    for vm in [200, 400] {
        assert_eq!(sizes(&node.conf(vm)), scaled, "{run:?}");
    }
}

#[test]
fn an_agent_that_finds_a_clone_without_notes_only_warns() {
    let scaled = Scaled::beside(Some(Vm::new(102).tags("web")));
    let (node, _) = scaled.without_agent(&[]);
    node.control(&Command::Stop { vm: 102 });
    let copy = clone_without_notes(&node, "autoscale");
    node.write("etc/pve/nodes/pve1/qemu-server/102.conf", &copy);
    node.control(&Command::Start { vm: 102 });
    // The source keeps its sizes.
    node.write_config("profiles: {default: {mode: observe}}\n");
    let daemon = node.daemon();
    daemon.says("WARN VM 102 has the sizes that an agent set in VM 101");
    assert!(daemon.log().contains("if it is a copy of that VM, set vcpus 2"));
    assert!(!node.path("etc/pve/vm-autoscale/vms/102.json").exists());
}

#[test]
fn a_release_names_the_line_that_qm_would_delete_and_ends_when_it_is_corrected() {
    let (node, before) = Scaled::new().without_agent(&[]);
    node.set_conf(101, "affinity", Some("the first two"));
    let offline = node.agent(["release", "101", "--offline"]);
    assert_eq!(offline.code, Some(1), "{offline:?}");
    let daemon = node.daemon();
    daemon.eventually("the agent reads the line", |state| {
        state["vms"][0]["cpu"]["reason"]["code"] == "unreadable"
    });
    let explain = node.agent(["explain", "101"]);
    let doctor = node.agent(["doctor", "101"]);
    let release = node.agent(["release", "101"]);
    assert_eq!(release.code, Some(3), "{release:?}");
    for run in [offline, explain, doctor, release] {
        let text = format!("{}{}", run.stdout, run.stderr);
        // A terminal breaks lines at blanks.
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        for words in ["affinity: ", "would delete", "/etc/pve/qemu-server/101.conf"] {
            assert!(text.contains(words), "{words}: {run:?}");
        }
    }
    assert!(node.conf(101).contains("affinity: the first two\n"));
    node.set_conf(101, "affinity", None);
    eventually("the release goes on by itself", || {
        lines(&node.conf(101)) == before && !node.path(FACTS).exists()
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn unusual_notes_neither_block_a_release_nor_get_lost() {
    let too_long = format!("#{} Lager\n", "x".repeat(9000));
    let notes: [&[u8]; 4] =
        [b"#f\xfcr das Lager\n", b"#a%00 Lager\n", too_long.as_bytes(), b"description: Lager\n"];
    for note in notes {
        let (node, _) = Scaled::new().without_agent(&[]);
        let edited = [note, node.conf(101).as_bytes()].concat();
        fs::write(node.path("etc/pve/nodes/pve1/qemu-server/101.conf"), edited).unwrap();
        let run = node.agent(["release", "101", "--offline"]);
        let conf = node.conf(101);
        assert!(!node.path(FACTS).exists(), "{run:?}");
        assert!(conf.contains("\nvcpus: 2\n") && conf.contains("Lager"), "{conf}");
    }
}
