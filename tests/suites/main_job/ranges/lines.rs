//! The line about a range on each screen, and the limits that follow from a preparation.

use std::io::Write;

use super::{await_line, large_node, qm, reload, run, start};
use crate::support::container::Ct;
use crate::support::{Node, Vm, eventually};

#[test]
fn each_screen_and_the_journal_have_the_same_line() {
    let node = Node::shaped(|scenario| Ct::new(200).on(scenario), [Vm::stock(101), Vm::stock(102)]);
    let daemon = start(
        &node,
        "select: {vms: [102]}\nvms:\n  101: {cpu: {min: 2, max: 8}}\n  102: {memory: {max: 8GB}}\n  200: {cpu: {max: 4}}\n",
    );
    for (id, line) in [
        (
            102,
            "memory can reach 4 of the 8 GiB that you allow. Set `prepare: true` for it, then power-cycle the VM",
        ),
        (200, "CPU can reach 2 of the 4 cores that you allow. Set `prepare: true`"),
    ] {
        await_line(&daemon, id, line);
        for (command, code) in
            [("manage ID", 0), ("status", 0), ("doctor ID", 3), ("check-config --vm ID", 0)]
        {
            let shown = run(&node, &command.replace("ID", &id.to_string()));
            assert!(shown.stdout.contains(line) && shown.code == Some(code), "{shown:?}");
        }
        daemon.await_decisions(3);
        assert_eq!(daemon.log().matches(line).count(), 1, "{}", daemon.log());
    }
    let unused = "WARN VM 101 has settings, but it is not managed";
    assert_eq!(daemon.log().matches(unused).count(), 1);
    assert!(run(&node, "doctor").stdout.contains(unused));
}

#[test]
fn a_preparation_raises_no_minimum_and_is_no_manual_edit() {
    let vm = |id| Vm::stock(id).memory(8192);
    let node = large_node([
        vm(101),
        vm(102),
        vm(103).balloon(3072),
        vm(105).balloon(4096).set("shares", 0),
        vm(106),
    ]);
    let daemon = start(&node, "vms: {106: {cpu: {min: 1, max: 8, method: cpulimit}}}");
    for line in
        ["101 --max-memory 12G", "101 103 --max-memory 16G", "102 --max-memory 200%", "105 106"]
    {
        run(&node, &format!("manage {line} --prepare")).succeeded();
        daemon.await_decisions(3);
    }
    for id in [101, 102, 103, 106] {
        qm(&node, &format!("reboot {id}"));
    }
    // The admin has written the balloons of 103 and 105.
    for (place, min, max) in [(0, 2048, 16384), (1, 2048, 16384), (2, 3072, 16384), (3, 4096, 8192)]
    {
        daemon.eventually(&format!("guest {place} has {min} to {max} MiB"), |state| {
            let memory = &state["vms"][place]["memory"];
            memory["min"] == f64::from(min) && memory["max"] == f64::from(max)
        });
    }
    daemon.eventually("the CPU limit is no minimum", |state| {
        state["vms"][4]["cpu"]["min"] == 1.0 && state["vms"][4]["cpu"]["max"] == 8.0
    });
    assert!(!daemon.log().contains("by hand"), "{}", daemon.log());

    let undone = run(&node, "release 101-102 --undo-prepare").succeeded().stdout;
    assert_eq!(undone.matches("gets back from before prepare").count(), 2, "{undone}");
}

#[test]
fn a_vm_grows_in_the_ceiling_that_the_journal_names() {
    let node = large_node([Vm::stock(101).memory(1024)]);
    let daemon = start(
        &node,
        "select: {vms: [101]}\nvms: {101: {prepare: true, memory: {max: 16GiB, method: balloon}}}",
    );
    let before = node.conf(101);
    // A ceiling is at most eight times the size.
    let command = "set 101 --memory 8192 --balloon 1024 --shares 0";
    daemon.says(&format!("`qm {command}`"));
    assert_eq!(node.conf(101), before);
    qm(&node, command);
    qm(&node, "reboot 101");
    await_line(&daemon, 101, "8 of the 16 GiB that you allow");
    eventually("the balloon is full", || node.vm(101).balloon_mib < 1500);
    node.set_load(101, |load| load.memory_mib = 700.0.into());
    eventually("the VM grows", || node.vm(101).balloon_mib > 1200);
}

#[test]
fn the_advice_for_a_starved_vm_keeps_its_maximums() {
    let node = large_node([Vm::stock(101).tags("autoscale").cpu(3.5).uses_memory(3700.0)]);
    let _daemon =
        start(&node, "vms: {101: {cpu: {max: 8}, memory: {max: 16GiB, method: balloon}}}");
    eventually("the report advises only the preparation", || {
        run(&node, "report 101 --output-format json").json()["guests"][0]["next"][0]["command"]
            == "vm-autoscale manage 101 --prepare"
    });
}

#[test]
fn a_maximum_below_the_size_gets_a_warning_and_below_the_need_a_question() {
    let node = large_node([Vm::stock(101).memory(16384).uses_memory(11000.0)]);
    let _daemon = start(&node, "");
    let at_terminal = |max: &str, answer: &str| {
        let terminal = nix::pty::openpty(None, None).unwrap();
        let mut keyboard = std::fs::File::from(terminal.master);
        writeln!(keyboard, "{answer}").unwrap();
        let mut process = node.agent_process(["manage", "101", "--max-memory", max]);
        process.stdin(terminal.slave.try_clone().unwrap()).stderr(terminal.slave);
        process.stdout(std::process::Stdio::null()).spawn().unwrap().wait().unwrap().success()
    };
    assert!(!at_terminal("8G", "") && !node.conf(101).contains("autoscale"));
    assert!(at_terminal("14G", "n") && at_terminal("8G", "y"));
    let text = run(&node, "manage 101 --max-memory 8G").succeeded().stdout;
    assert!(
        text.contains("Warning: memory has a maximum of 8 GiB, below the configured 16 GiB"),
        "{text}"
    );
}

#[test]
fn a_reload_warns_of_limits_from_manage_that_override_the_file() {
    let node = large_node([Vm::stock(101), Vm::stock(102)]);
    let profile = "profiles: {default: {memory: {max: 150%}}}\n";
    let daemon = start(&node, profile);
    run(&node, "manage 101 102 --max-cpu 400% --max-memory 200%").succeeded();
    daemon.await_decisions(3);
    let file = format!("{profile}vms: {{101: {{cpu: {{max: 4}}, memory: {{max: 200%}}}}}}");
    reload(&node, &daemon, &file);
    daemon.says(
        "WARN VM 101 has limits from `manage` (cpu.max 400%, memory.max 200%), which override cpu.max 4 cores in the configuration. \
         Run `vm-autoscale manage 101 --cpu ..`",
    );
    run(&node, "manage 101 --cpu ..").succeeded();
    daemon.await_decisions(3);
    reload(&node, &daemon, &file.replace("150%", "120%"));
    daemon.says("VM 102 has limits from `manage` (cpu.max 400%, memory.max 200%), which override memory.max 120%");
    assert_eq!(daemon.log().matches("which override").count(), 2, "{}", daemon.log());
}

#[test]
fn advice_names_only_the_steps_that_are_missing() {
    let node = large_node([Vm::stock(101).memory(4096).uses_memory(3500.0)]);
    let daemon =
        start(&node, "{select: {vms: [101]}, vms: {101: {cpu: {max: 200%}, memory: {max: 200%}}}}");
    let acts_when = |text: &str| {
        daemon.eventually(text, |state| {
            (state["vms"][0]["memory"]["acts_when"].as_str()).is_some_and(|it| it.starts_with(text))
        });
    };
    acts_when("the VM is prepared, and a power cycle");

    run(&node, "manage 101 --prepare");
    acts_when("a power cycle has applied");
    assert!(run(&node, "explain 101").stdout.contains("acts when  a power cycle"));
    let report = run(&node, "report 101 --output-format json").json();
    assert_eq!(report["guests"][0]["memory"]["ceiling_is_pending"], true);
    daemon.says("; waits for a power cycle (`qm reboot 101`)");

    qm(&node, "reboot 101");
    await_line(&daemon, 101, "memory can reach the 8 GiB");
}

#[test]
fn new_vms_with_a_ceiling_raise_no_warning_before_their_first_boot() {
    let clone = |id| {
        let vm = Vm::stock(id).tags("autoscale").memory(12_288).balloon(2048);
        vm.set("shares", 0).uses_memory(500.0).stopped()
    };
    let node =
        Node::shaped(|scenario| scenario.node.memory_mib = 32 * 1024, [101, 102, 103].map(clone));
    let daemon = start(&node, "");
    await_line(&daemon, 101, "no longer fits");
    for id in [101, 102, 103] {
        qm(&node, &format!("start {id}"));
    }
    await_line(&daemon, 101, "memory can reach the 12 GiB");
    assert!(!daemon.log().contains("no longer fits"), "{}", daemon.log());
}
