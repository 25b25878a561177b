//! A guest grows above its configured size ahead of a rise, also during a backup, and its neighbours do not pay for that.

use crate::support::command::Command;
use crate::support::container::Ct;
use crate::support::scenario::Curve;
use crate::support::{Node, Vm, eventually};

/// A VM of 2 GiB that `prepare` has given a ceiling of 8 GiB.
fn prepared(id: u32) -> Vm {
    let vm = Vm::stock(id).tags("autoscale").memory(8192).balloon(2048);
    vm.set("shares", 0).uses_memory(500.0)
}

#[test]
fn a_vm_grows_during_its_backup_and_the_file_follows_afterwards() {
    let node = Node::with([prepared(101)]);
    node.write_config("");
    let daemon = node.daemon();
    daemon.eventually("the need is known", |state| state["vms"][0]["memory"]["need"].is_number());
    node.control(&Command::BeginBackup { vm: 101 });
    eventually("the backup runs", || node.conf(101).contains("lock: backup"));
    let locked = node.conf(101);

    // The guest survives each step only after the scale-up for the one before.
    while node.vm(101).balloon_target_mib < 5000 {
        let has = node.vm(101).balloon_target_mib;
        eventually("the balloon is at rest", || node.vm(101).balloon_mib >= has);
        node.set_load(101, |load| load.memory_mib = Curve::Constant(has as f64 - 600.0));
        eventually("the VM grows", || node.vm(101).balloon_target_mib > has);
    }
    assert_eq!((node.vm(101).oom_kills, node.conf(101)), (0, locked));
    eventually("explain names the cause", || {
        node.agent(["explain", "101"]).stdout.contains("the agent has added")
    });

    node.control(&Command::EndBackup { vm: 101 });
    eventually("the file has the size", || {
        node.conf(101).contains(&format!("balloon: {}\n", node.vm(101).balloon_mib))
    });
    assert!(!daemon.log().contains("by hand"), "{}", daemon.log());
}

#[test]
fn a_container_grows_during_its_backup_and_the_file_follows_afterwards() {
    let node = Node::with_containers([Ct::new(200).set("memory", 1024).uses(0.1, 100.0)]);
    node.write_config("vms: {200: {memory: {max: 4GiB}}}");
    node.pct(["set", "200", "--lock", "backup"]).succeeded();
    let _daemon = node.daemon();
    node.load_ct(200, |load| load.memory_mib = Curve::Constant(980.0));
    eventually("the container grows", || node.ct(200).memory_mib > 1100.0);
    assert!(node.ct_conf(200).contains("memory: 1024\n"));

    node.pct(["unlock", "200"]).succeeded();
    eventually("the file has the size", || {
        node.ct_conf(200).contains(&format!("memory: {}\n", node.ct(200).memory_mib))
    });
}

#[test]
fn the_advised_ceiling_fits_and_doctor_warns_when_it_has_ceased_to() {
    let neighbour = |id| Vm::stock(id).memory(8192);
    let vms = [Vm::stock(101).memory(4096), neighbour(102)];
    let node = Node::shaped(|scenario| scenario.node.memory_mib = 24 * 1024, vms);
    node.write_config("select: {vms: [101]}\nvms: {101: {memory: {max: 800%, method: balloon}}}");
    let daemon = node.daemon();
    daemon.eventually("the agent has decided", |state| state["vms"].is_array());
    let run = node.agent(["prepare", "101", "--deflate-on-oom", "--yes"]);
    let (_, command) = run.stdout.split_once("`qm ").unwrap();
    let (command, _) = command.split_once('`').unwrap();
    node.qm(command.split(' ')).succeeded();
    node.qm(["reboot", "101"]).succeeded();
    node.await_boot(101);
    let ceiling = node.vm(101).memory_mib;
    assert!((8192..=14 * 1024).contains(&ceiling), "{ceiling}");
    let warns = || node.agent(["doctor", "101"]).stdout.contains("without asking");
    assert!(!warns());

    let later = neighbour(103).set("onboot", 1);
    node.write("etc/pve/nodes/pve1/qemu-server/103.conf", &later.config());
    eventually("doctor warns", warns);
}

/// A node whose VM 101 and container 200 have grown for a job that has ended. VM 102 is larger, and has its configured size.
fn node_after_a_job() -> (Node, crate::support::Daemon) {
    let vms = [prepared(101), prepared(102).balloon(6144)];
    let node = Node::shaped(|scenario| Ct::new(200).uses(0.2, 300.0).on(scenario), vms);
    node.write_config("check_interval: 1s\nvms: {200: {memory: {max: 8GiB}}}");
    let daemon = node.daemon();
    node.set_load(101, |load| load.memory_mib = Curve::Constant(1600.0));
    node.load_ct(200, |load| load.memory_mib = Curve::Constant(1900.0));
    eventually("both guests have grown", || {
        node.vm(101).balloon_mib > 2200 && node.ct(200).memory_mib > 2200.0
    });
    eventually("the OOM killer would end the grown VM", || {
        [101, 102].map(|id| node.oom_score(id)) == ["990", "0"]
    });
    node.set_load(101, |load| load.memory_mib = Curve::Constant(500.0));
    node.load_ct(200, |load| load.memory_mib = Curve::Constant(300.0));
    daemon.eventually("the agent has seen the end of the jobs", |state| {
        [0, 2].into_iter().all(|guest| {
            let need = state["vms"][guest]["memory"]["need"].as_f64();
            need.is_some_and(|need| need < 1000.0)
        })
    });
    (node, daemon)
}

fn have_configured_sizes(node: &Node) -> bool {
    node.vm(101).balloon_mib == 2048 && node.ct(200).memory_mib == 2048.0
}

#[test]
fn a_pause_takes_back_unused_growth_and_the_oom_score() {
    let (node, _daemon) = node_after_a_job();
    node.agent(["pause"]).succeeded();
    eventually("the guests have their sizes", || {
        have_configured_sizes(&node) && node.oom_score(101) == "0"
    });
}

#[test]
fn a_stop_takes_back_unused_growth() {
    let (node, daemon) = node_after_a_job();
    // A stop leaves a guest alone whose last scale-up is still running.
    daemon.await_decisions(4);
    daemon.signal(nix::sys::signal::Signal::SIGTERM);
    eventually("the guests have their sizes", || have_configured_sizes(&node));
}

#[test]
fn the_range_line_says_what_the_node_can_back_until_the_neighbour_has_a_range() {
    let neighbour = Vm::stock(102).memory(24_576).uses_memory(1000.0);
    // Memory that the neighbour had not touched would be free for growth.
    let neighbour = neighbour.load(|load| load.files_mib = 24_576.0);
    let node = Node::shaped(
        |scenario| scenario.node.memory_mib = 30_720,
        [prepared(101).memory(4096), neighbour],
    );
    node.write_config("vms: {101: {memory: {max: 4GiB}}}");
    let daemon = node.daemon();
    let line = |state: &serde_json::Value| state["vms"][0]["ranges"].to_string();
    daemon.eventually("the line names the step", |state| {
        line(state).contains("of the 4 GiB that you allow, because the node has no more to spare. To get more, select the other VMs and give them `memory: {min: 50%}`")
    });
    node.agent(["manage", "--all", "--min-memory", "50%"]).succeeded();
    daemon.eventually("the range has memory behind it", |state| {
        line(state).contains("can reach the 4 GiB that you allow")
    });
}

#[test]
fn a_scale_up_does_not_wait_for_the_lock_of_a_migration_and_its_end_is_no_error() {
    let node = Node::with([prepared(101)]);
    node.write_config("");
    let daemon = node.daemon();
    daemon.eventually("the need is known", |state| state["vms"][0]["memory"]["need"].is_number());
    let _migration = node.lock_config(101);
    node.set_conf(101, "lock", Some("migrate"));
    daemon.await_decisions(2);
    node.set_load(101, |load| load.memory_mib = Curve::Constant(1700.0));
    daemon.says("applied in");
    assert!(!daemon.log().contains("applied in 10 s"), "{}", daemon.log());

    // The migration ends right after the next scale-up has begun.
    let has = node.vm(101).balloon_target_mib;
    node.set_load(101, |load| load.memory_mib = Curve::Constant(has as f64 - 600.0));
    eventually("the VM grows again", || node.vm(101).balloon_target_mib > has);
    let there = node.path("etc/pve/nodes/pve2/qemu-server");
    std::fs::create_dir_all(&there).unwrap();
    std::fs::rename(node.path("etc/pve/nodes/pve1/qemu-server/101.conf"), there.join("101.conf"))
        .unwrap();
    node.control(&Command::Stop { vm: 101 });
    daemon.await_decisions(12);
    assert!(!daemon.log().contains("ERROR"), "{}", daemon.log());
}
