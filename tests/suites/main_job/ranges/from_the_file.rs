//! `prepare: true`: when the agent prepares a VM by itself, and when it does not.

use super::{FILE, await_line, large_node, qm, reload, run, start};
use crate::support::command::Command;
use crate::support::{Daemon, Node, Vm, eventually};

/// The number of preparations in the log of `daemon`.
fn preparations(daemon: &Daemon) -> usize {
    daemon.log().matches("prepare by vm-autoscale: ").count()
}

#[test]
fn the_file_a_reload_and_one_reboot_are_enough_and_one_command_undoes_them() {
    let node = large_node([Vm::stock(101).memory(2048)]);
    let original = node.conf(101);
    let available = node.vm(101).available_mib;
    let daemon = start(&node, "");
    reload(&node, &daemon, FILE);
    daemon.says(
        "WARN VM 101: memory can reach 2 of the 16 GiB that you allow. CPU can reach 2 of the 8 cores that you allow. Run `qm reboot 101`.",
    );
    daemon.says("VM 101: The guest agent brings new vCPUs online");
    qm(&node, "reboot 101");
    daemon.says("INFO VM 101: memory can reach the 16 GiB that you allow.");
    // The device and the slots take a little.
    assert!(node.vm(101).available_mib >= available - 100.0);
    assert_eq!(daemon.log().matches(" VM 101").count(), 4, "{}", daemon.log());
    let explained = run(&node, "explain 101").stdout;
    assert!(explained.contains("its configured 2 GiB"), "{explained}");

    node.set_load(101, |load| {
        load.cpu = 12.0.into();
        load.memory_mib = 1700.0.into();
    });
    eventually("the guest has more", || {
        node.vm(101).vcpus_online == 8 && node.vm(101).total_mib > 2400.0
    });
    assert_eq!((preparations(&daemon), node.vm(101).oom_kills), (1, 0));

    node.set_load(101, |load| load.memory_mib = 200.0.into());
    daemon.eventually("the need falls", |state| {
        state["vms"][0]["memory"]["need"].as_f64().is_some_and(|need| need < 1000.0)
    });
    let text = run(&node, "release 101 --undo-prepare").succeeded().stdout;
    assert!(text.contains("qm reboot 101") && !text.contains("tmpfs"), "{text}");
    qm(&node, "reboot 101");
    assert_eq!(node.conf(101), original);

    daemon.says("INFO VM 101 keeps its size although `select.vms` has it");
    for command in ["status", "doctor", "check-config"] {
        eventually(&format!("{command} names the released VM"), || {
            let shown = run(&node, command);
            (shown.stdout + &shown.stderr).contains("vm-autoscale manage 101")
        });
    }
}

#[test]
fn a_reverted_preparation_is_repeated_only_for_another_range() {
    let node = large_node([101, 102].map(|id| Vm::stock(id).tags("autoscale-grow")));
    let config = "profiles: {grow: {prepare: true, memory: {max: 200%}}}";
    let daemon = start(&node, config);
    for id in [101, 102] {
        await_line(&daemon, id, "qm reboot");
    }
    run(&node, "prepare 101 --undo").succeeded();
    qm(&node, "set 102 --revert args");
    for id in [101, 102] {
        await_line(&daemon, id, "no longer prepared");
    }
    daemon.await_decisions(3);
    assert_eq!(daemon.log().matches("no longer prepared").count(), 2, "{}", daemon.log());

    assert_eq!(preparations(&daemon), 2);

    // The agent of another node has only /etc/pve.
    assert!(daemon.stop().success());
    std::fs::remove_dir_all(node.path("var/lib/vm-autoscale")).unwrap();
    let daemon = start(&node, config);
    await_line(&daemon, 102, "no longer prepared");
    daemon.await_decisions(3);
    for id in [101, 102] {
        assert!(!node.conf(id).contains("virtio-mem"), "{}", node.conf(id));
    }

    reload(&node, &daemon, &config.replace("200%", "300%"));
    for id in [101, 102] {
        await_line(&daemon, id, "of the 12 GiB that you allow. Run `qm reboot");
    }
}

#[test]
fn the_agent_waits_for_its_mode_a_pause_a_lock_and_quorum() {
    let node =
        Node::shaped(|scenario| scenario.node.cluster = Some("lab".to_owned()), [Vm::stock(101)]);
    let daemon = start(&node, &format!("{FILE}    mode: recommend\n"));
    let stays_unprepared = || {
        daemon.await_decisions(3);
        assert!(!node.conf(101).contains("[PENDING]"), "{}", daemon.log());
    };
    await_line(&daemon, 101, "manage 101 --prepare`, then");
    stays_unprepared();

    run(&node, "pause").succeeded();
    reload(&node, &daemon, FILE);
    await_line(&daemon, 101, "agent prepares the VM as soon as");
    stays_unprepared();

    node.set_conf(101, "lock", Some("backup"));
    daemon.await_decisions(3);
    run(&node, "resume").succeeded();
    stays_unprepared();

    node.control(&Command::Quorum { quorate: false });
    daemon.await_decisions(3);
    node.set_conf(101, "lock", None);
    stays_unprepared();

    node.control(&Command::Quorum { quorate: true });
    await_line(&daemon, 101, "qm reboot 101");
    assert!(!daemon.log().contains("is not prepared"), "{}", daemon.log());
}

#[test]
fn only_a_limit_of_root_causes_a_preparation() {
    let node = large_node([101, 102].map(|id| Vm::stock(id).tags("autoscale")));
    for (id, by) in [(101, "alice@pve"), (102, "root@pam")] {
        let limits = serde_json::json!({"limits": {"cpu": {"max": 6, "by": by}}});
        node.write(&format!("etc/pve/vm-autoscale/users/{id}.json"), &limits.to_string());
    }
    let daemon = start(&node, "profiles: {default: {prepare: true, allow: {cpu: {max: 1..8}}}}");
    await_line(&daemon, 102, "2 of the 6 cores that you allow. Run `qm reboot 102`");
    await_line(
        &daemon,
        101,
        "2 of the 6 cores that you allow. Run `vm-autoscale manage 101 --prepare`",
    );
    assert_eq!(preparations(&daemon), 1);
}

#[test]
fn a_further_preparation_does_not_repeat_the_notes_of_the_first() {
    let node = large_node([Vm::stock(101)]);
    let file = |max| {
        format!("select: {{vms: [101]}}\nvms: {{101: {{prepare: true, cpu: {{max: {max}}}}}}}")
    };
    let daemon = start(&node, &file(4));
    await_line(&daemon, 101, "of the 4 cores that you allow. Run `qm reboot 101`");
    reload(&node, &daemon, &file(24));
    daemon.says("of the 24 cores that you allow. Run `qm reboot 101`");
    let log = daemon.log();
    assert_eq!(log.matches("brings new vCPUs online;").count(), 1, "{log}");
}

#[test]
fn a_vm_of_an_unknown_system_is_prepared_when_its_driver_reports() {
    let node = large_node([Vm::stock(101).without("ostype").stopped()]);
    let daemon = start(&node, FILE);
    await_line(&daemon, 101, "ostype: l26");
    qm(&node, "start 101");
    await_line(
        &daemon,
        101,
        "memory can reach 4 of the 16 GiB that you allow. Run `qm reboot 101`",
    );
}

#[test]
fn a_starved_vm_that_waits_for_its_power_cycle_is_not_told_to_prepare_again() {
    let node = large_node([Vm::stock(101).cpu(8.0)]);
    let daemon = start(&node, FILE);
    await_line(&daemon, 101, "qm reboot 101");
    eventually("the report names the power cycle", || {
        let text = run(&node, "report 101").stdout;
        text.contains("\n  qm reboot 101") && !text.contains("--prepare")
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_power_cycle_that_would_leave_a_grown_vm_below_its_need_has_a_warning() {
    let node = large_node([Vm::stock(101).memory(16384).balloon(2048).set("shares", 0)]);
    let daemon = start(&node, &FILE.replace("prepare: true", "prepare: false"));
    await_line(&daemon, 101, "memory can reach the 16 GiB");
    eventually("the balloon is full", || {
        let vm = node.vm(101);
        !vm.booting && vm.total_mib < 3000.0 && vm.balloon_mib == vm.balloon_target_mib
    });
    eventually("the guest needs more than its size", || {
        let vm = node.vm(101);
        node.set_load(101, |load| load.memory_mib = (vm.total_mib - 300.0).min(3000.0).into());
        vm.total_mib > 3300.0
    });
    node.set_load(101, |load| load.memory_mib = 3000.0.into());
    qm(&node, "set 101 --memory 2048 --balloon 0");
    for command in ["status", "doctor 101"] {
        eventually(&format!("{command} has the warning"), || {
            run(&node, command).stdout.contains("and has only 2 GiB after its next power cycle")
        });
    }
}
