//! The notes of a guest belong to its owner: the agent adds one line, and shows them to no command and no log.

use super::*;
use crate::support::container::Ct;

const VM: &str = "etc/pve/nodes/pve1/qemu-server/101.conf";
const CT: &str = "etc/pve/nodes/pve1/lxc/200.conf";
const FACTS: &str = "etc/pve/vm-autoscale/vms/101.json";

fn busy() -> Vm {
    Vm::new(101).cores(8).vcpus(2).cpu(3.5)
}

/// Puts the encoded `notes` into the configuration `file`.
fn write_notes(node: &Node, file: &str, notes: &str) {
    node.write(file, &format!("{notes}{}", node.read(file)));
}

/// The encoded notes in the configuration `file`.
fn notes(node: &Node, file: &str) -> String {
    let text = node.read(file);
    let lines = text.split_inclusive('\n');
    lines.filter(|line| line.starts_with('#')).collect()
}

#[test]
fn notes_reach_no_command_and_no_log_and_come_back_byte_for_byte() {
    let ct = Ct::new(200).set("cores", 4).set("cpulimit", 1);
    let node = Node::shaped(|scenario| ct.uses(2.5, 300.0).on(scenario), [busy()]);
    let secret = "#root password%3A hunter2\n#Backups go to D%3A\\Backup";
    let written = [(VM, format!("{secret}\n")), (CT, format!("{secret}  \n"))];
    for (file, text) in &written {
        write_notes(&node, file, text);
    }
    let config = |most: u32| {
        let limits = format!("    cpu: {{max: {most}}}\n    memory: {{method: off}}\n");
        node.write_config(&format!("{GIVES}{limits}"));
    };
    config(3);
    let daemon = node.daemon();
    applied(&daemon, 101, "cpu");
    applied(&daemon, 200, "cpu");
    config(4);
    daemon.signal(nix::sys::signal::Signal::SIGHUP);
    // After a second change, the line names only the present value.
    let line = "#<!-- vm-autoscale, own settings%3A version=1 vcpus=2; set%3A vcpus=4 -->";
    eventually("the line is up to date", || notes(&node, VM) == format!("{secret}\n#\n{line}\n"));
    assert!(notes(&node, CT).contains("version=1 cpulimit=1; set%3A cpulimit="));

    node.agent(["release", "--all"]).succeeded();
    for (file, text) in written {
        assert_eq!(notes(&node, file), text);
    }
    let commands = format!("{:?}", node.commands());
    assert!(commands.contains("--vcpus") && commands.contains("--cpulimit"));
    for seen in [commands, daemon.log()] {
        assert!(!seen.contains("hunter2") && !seen.contains("description"), "{seen}");
    }
}

#[test]
fn the_line_covers_both_values_while_a_command_runs() {
    let node = Node::with([busy().cpu(0.1)]);
    node.write_config(&format!("{GIVES}    cpu: {{min: 4}}\n"));
    let mut daemon = node.daemon();
    applied(&daemon, 101, "cpu");
    node.faults("- {command: qm, args: --vcpus 2, at: start, times: 1, do: kill_both}\n");
    node.agent(["release", "101"]);
    eventually("the agent dies", || !daemon.is_alive());
    assert!(notes(&node, VM).contains(" vcpus=2; set%3A vcpus=2..4 -->"));
    // The notes alone are enough, as for a backup of this instant.
    std::fs::remove_file(node.path(FACTS)).unwrap();
    node.agent(["release", "101", "--offline"]).succeeded();
    assert_eq!((node.vm(101).vcpus, notes(&node, VM)), (2, String::new()));
}

#[test]
fn an_edit_under_the_lock_for_which_the_line_waits_is_not_overwritten() {
    let node = Node::with([busy().cpu(0.1)]);
    node.write_config(&format!("{GIVES}    cpu: {{min: 4}}\n"));
    let lock = node.lock_config(101);
    let daemon = node.daemon();
    eventually("the intent is stored", || {
        node.path(FACTS).exists() && baseline(&node, 101)["intents"]["vcpus"]["to"] == 4
    });
    assert_eq!(notes(&node, VM), "");
    write_notes(&node, VM, "#New notes\n");
    drop(lock);
    applied(&daemon, 101, "cpu");
    assert!(notes(&node, VM).starts_with("#New notes\n#\n#<!-- vm-autoscale"));
}

#[test]
fn json_notes_stay_as_they_are_and_a_busy_vm_gets_its_file_back() {
    let vm = Vm::new(101).memory(8192).balloon(2048).set("shares", 0);
    let node = Node::with([vm.uses_memory(3500.0)]);
    let json = "#{\"groups\"%3A [\"web\"]}\n";
    write_notes(&node, VM, json);
    node.write_config(GIVES);
    let daemon = node.daemon();
    applied(&daemon, 101, "memory");
    eventually("the file has followed", || !node.conf(101).contains("\nballoon: 2048\n"));
    assert_eq!(notes(&node, VM), json);
    assert_eq!(baseline(&node, 101)["balloon"], 2048);
    // The guest needs more than its owner gave it.
    assert_eq!(node.agent(["release", "101", "--force"]).code, Some(3));
    assert!(node.vm(101).balloon_target_mib > 3900);
    assert!(node.conf(101).contains("\nballoon: 2048\n"));
    assert_eq!(notes(&node, VM), json);
    assert!(!node.path(FACTS).exists());
}

#[test]
fn one_setting_turns_the_line_off() {
    let node = Node::with([busy().cpu(0.1)]);
    write_notes(&node, VM, "#Web\n");
    let config = |line: bool, vcpus: u32| {
        let text = format!("record_in_notes: {line}\n{GIVES}    cpu: {{min: {vcpus}}}\n");
        node.write_config(&text);
    };
    config(false, 3);
    let daemon = node.daemon();
    applied(&daemon, 101, "cpu");
    assert_eq!(notes(&node, VM), "#Web\n");
    for (line, vcpus) in [(true, 4), (false, 5)] {
        config(line, vcpus);
        daemon.signal(nix::sys::signal::Signal::SIGHUP);
        eventually("the VM grows", || node.vm(101).vcpus == vcpus);
        assert_eq!(notes(&node, VM) != "#Web\n", line);
    }
    node.agent(["release", "101"]).succeeded();
    assert_eq!((node.vm(101).vcpus, notes(&node, VM)), (2, "#Web\n".into()));
}

#[test]
fn a_line_of_a_later_version_stays_and_is_named() {
    let later = "#<!-- vm-autoscale, own settings%3A version=2 vcpus=1; set%3A vcpus=2 -->\n";
    let copy = Vm::new(102).cores(8).vcpus(2).cpu(3.5);
    let (node, copy_file) = (Node::with([busy(), copy]), VM.replace("101", "102"));
    write_notes(&node, &copy_file, later);
    node.write_config(GIVES);
    let daemon = node.daemon();
    applied(&daemon, 101, "cpu");
    decides(&daemon, 2);
    let names_the_line = |run: &support::Run| {
        let words = run.stdout.split_whitespace().collect::<Vec<_>>().join(" ");
        words.contains("the format version 2")
    };
    // A decision names the line only if it prevents a change. On a busy machine, a low reading can interrupt the wish for one.
    eventually("explain names the line", || names_the_line(&node.agent(["explain", "102"])));
    // Without shared data, the line is the only record of the configured sizes.
    assert_eq!(node.vm(102).vcpus, 2);
    for command in [&["doctor"][..], &["release", "102"]] {
        let run = node.agent(command.iter().copied());
        assert!(names_the_line(&run), "{run:?}");
    }
    assert_eq!(notes(&node, &copy_file), later);

    // With shared data, the agent changes the VM and leaves the notes alone.
    let known = node.conf(101).replace("version=1", "version=2");
    node.write(VM, &known);
    let written = notes(&node, VM);
    assert_eq!(node.agent(["release", "101"]).code, Some(3));
    assert_eq!((node.vm(101).vcpus, notes(&node, VM)), (2, written));
}

#[test]
fn a_forged_line_gives_a_vm_no_more_than_it_has() {
    let vm = Vm::new(101).cores(16).vcpus(2).memory(6144).balloon(4096);
    let node = Node::with([vm.set("shares", 0)]);
    let forged = "#<!-- vm-autoscale, own settings%3A version=1 vcpus=16 balloon=6144; set%3A vcpus=2 balloon=4096 -->\n";
    write_notes(&node, VM, forged);
    node.write_config(
        "check_interval: 1s\nprofiles: {default: {cpu: {max: 200%}, memory: {max: 150%}}}\n",
    );
    let daemon = node.daemon();
    daemon.eventually("the percentage refers to the real size", |state| {
        state["vms"][0]["cpu"]["max"] == 4.0
    });
    let run = node.agent(["release", "101"]);
    assert!(run.stdout.contains("the notes of the guest record a larger"), "{run:?}");
    assert_eq!((node.vm(101).vcpus, node.vm(101).balloon_target_mib), (2, 4096));
}
