//! A release that cannot finish: it is visible everywhere, the agent retries it, and a user can cancel it.

use super::access::{BOB, send};
use super::http::ask;
use super::{QUICK, last_command};
use crate::support::command::Command;
use crate::support::scenario::MonitorState;
use crate::support::{self, Daemon, Node, Vm, eventually, history_says};

/// A node whose VM 101 the agent has grown from 1 vCPU.
fn grown() -> (Node, Daemon) {
    let vm = Vm::new(101).name("web").cores(8).vcpus(1).cpu(2.5);
    // A node alone never loses quorum.
    let node = Node::shaped(|scenario| scenario.node.cluster = Some("test".into()), [vm]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    eventually("the agent scales it", || node.vm(101).vcpus >= 4);
    daemon.eventually("and the change has ended", |state| {
        let cpu = &state["vms"][0]["cpu"];
        cpu["allocation"].as_f64() >= Some(4.0) && cpu["reason"]["code"] != "in_progress"
    });
    (node, daemon)
}

/// Gives VM 101 a lock, as a backup does, or takes it away.
fn lock(node: &Node, locked: bool) {
    node.set_conf(101, "lock", locked.then_some("backup"));
}

/// The warnings in the answer to a release of VM 101 with this `body`.
pub(crate) fn warnings(node: &Node, body: &str) -> String {
    let answer = ask(node, "POST", "guests/qemu/101/release", body);
    assert_eq!(answer.status, 200, "{}", answer.body);
    answer.body["data"]["attention"].to_string()
}

pub(crate) const PREVIEW: &str = r#"{"dry_run": true}"#;

#[test]
fn the_preview_of_a_release_names_what_it_waits_for_and_changes_nothing() {
    let (node, daemon) = grown();
    assert_eq!(warnings(&node, PREVIEW), "[]");
    lock(&node, true);
    let waits = warnings(&node, PREVIEW);
    assert!(waits.contains("the release waits: the guest's configuration is locked"), "{waits}");
    lock(&node, false);
    daemon.await_decisions(2);
    assert!(node.conf(101).contains("autoscale") && node.vm(101).vcpus >= 4);
    assert!(!daemon.log().contains("release by"), "{}", daemon.log());
}

#[test]
fn a_locked_vm_waits_visibly_and_is_released_when_the_lock_goes_also_after_a_restart() {
    let (node, daemon) = grown();
    node.agent(["hint", "101", "--cpu", "1"]).succeeded();
    lock(&node, true);
    let waits = node.agent(["release", "101"]);
    assert_eq!(waits.code, Some(3), "{waits:?}");
    assert!(waits.stderr.contains("locked (backup)"), "{waits:?}");
    assert!(waits.stderr.contains("--cancel"), "{waits:?}");
    eventually("status shows the release", || {
        let status = node.agent(["status"]);
        let line = "VM 101 is being released by root@pam";
        status.code == Some(3) && status.stdout.contains(line)
    });
    let doctor = node.agent(["doctor", "101"]);
    assert!(doctor.stdout.contains("WARN VM 101 is being released by"), "{doctor:?}");
    daemon.eventually("the decision says why", |state| {
        state["vms"][0]["cpu"]["why"]
            == "the VM is being released: the guest's configuration is locked (backup)"
    });
    let explained = node.agent(["explain", "101"]).succeeded().stdout;
    assert!(
        explained.contains("the VM is being released: the guest's configuration is locked"),
        "{explained}"
    );
    daemon.says("release by root@pam: waiting: the guest's configuration is locked");
    last_command(&node, "/outcome", "waiting");
    let hint = node.agent(["hint", "101", "--cpu", "2"]);
    assert_eq!(hint.code, Some(1), "{hint:?}");
    assert!(hint.stderr.contains("is being released"), "{hint:?}");

    daemon.crash();
    let daemon = node.daemon();
    daemon
        .eventually("the release survives the agent", |state| state["releases"][0]["vmid"] == 101);
    lock(&node, false);
    eventually("the guest is released", || !node.conf(101).contains("autoscale"));
    eventually("its vCPUs are back", || node.vm(101).vcpus == 1);
    daemon.eventually("the guest is not managed", |state| {
        state["vms"].as_array().is_some_and(Vec::is_empty) && state["releases"].is_null()
    });
    eventually("its hint is withdrawn", || {
        !node.path("etc/pve/vm-autoscale/users/101.json").exists()
    });
    let command = last_command(&node, "/outcome", "done");
    assert_eq!(command["by"], "root@pam");
    assert!(!node.path("etc/pve/vm-autoscale/vms/101.json").exists());
    eventually("the order is removed", || {
        !node.path("var/lib/vm-autoscale/releases/101.json").exists()
    });
    assert!(!daemon.log().contains("by hand"), "{}", daemon.log());
}

#[test]
fn a_release_that_is_taken_back_leaves_the_vm_to_the_agent_with_its_first_baseline() {
    let (node, daemon) = grown();
    lock(&node, true);
    assert_eq!(node.agent(["release", "101"]).code, Some(3));
    node.agent(["release", "101", "--cancel"]).succeeded();
    let again = node.agent(["release", "101", "--cancel"]);
    assert_eq!(again.code, Some(1), "{again:?}");
    lock(&node, false);
    node.set_load(101, |load| load.cpu = crate::support::scenario::Curve::Constant(6.5));
    eventually("the agent serves it again", || node.vm(101).vcpus >= 7);
    daemon.says("cancel release by root@pam");
    eventually("no change is in hand", || node.agent(["release", "101"]).code == Some(0));
    assert!(node.conf(101).contains("vcpus: 1\n"), "{}", node.conf(101));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_release_whose_command_has_no_effect_keeps_the_baseline() {
    let refuses =
        "set --delete tags, do: fail, code: 255, text: 400 Parameter verification failed.";
    for (fault, why) in [
        ("set --vcpus, do: nothing", "changed nothing"),
        ("set --delete tags, do: nothing", "changed nothing"),
        (refuses, "remove the tag yourself"),
    ] {
        let (node, _daemon) = grown();
        node.faults(&format!("- {{command: qm, args: {fault}}}\n"));
        let waits = node.agent(["release", "101"]);
        assert_eq!(waits.code, Some(3), "{waits:?}");
        assert!(waits.stderr.contains(why), "{waits:?}");
        assert!(node.conf(101).contains("tags: autoscale"));
        assert!(node.path("etc/pve/vm-autoscale/vms/101.json").exists());
    }
}

#[test]
fn a_qm_that_is_killed_half_way_is_tried_again() {
    let (node, daemon) = grown();
    node.faults("- {command: qm, args: set --vcpus, at: half_plugged, do: kill, times: 1}\n");
    let first = node.agent(["release", "101"]);
    assert_eq!(first.code, Some(3), "{first:?}");
    eventually("the second attempt releases it", || !node.conf(101).contains("autoscale"));
    eventually("its vCPUs are back", || node.vm(101).vcpus == 1);
    history_says(&node, 101, "release by root@pam: waiting: ");
    daemon.stop();
}

#[test]
fn without_quorum_a_release_starts_no_command_and_survives_a_restart() {
    let (node, daemon) = grown();
    node.control(&Command::Quorum { quorate: false });
    eventually("the log has the lost quorum", || daemon.log().contains("no quorum"));
    let begun = node.commands_but_checks().len();
    let waits = node.agent(["release", "101"]);
    assert_eq!(waits.code, Some(3), "{waits:?}");
    assert!(waits.stderr.contains("no quorum"), "{waits:?}");
    assert_eq!(node.commands_but_checks().len(), begun);
    daemon.crash();
    let _daemon = node.daemon();
    node.control(&Command::Quorum { quorate: true });
    eventually("the guest is released", || !node.conf(101).contains("autoscale"));
    eventually("its vCPUs are back", || node.vm(101).vcpus == 1);
}

#[test]
fn without_an_agent_a_release_works_offline_and_names_its_obstacle() {
    let (node, daemon) = grown();
    daemon.stop();
    lock(&node, true);
    let locked = node.agent(["release", "101", "--offline"]);
    assert_eq!(locked.code, Some(1), "{locked:?}");
    assert!(locked.stderr.contains("locked (backup)"), "{locked:?}");
    lock(&node, false);
    let run = node.agent(["release", "101", "--offline"]).succeeded();
    assert!(run.stdout.contains("no longer managed"), "{run:?}");
    assert_eq!(node.vm(101).vcpus, 1);
    last_command(&node, "/outcome", "done");
    let again = node.agent(["release", "101", "--offline"]);
    assert_eq!(again.code, Some(1), "{again:?}");
    assert!(again.stderr.contains("is not managed"), "{again:?}");
}

#[test]
fn a_vm_that_was_never_managed_is_refused() {
    let node = Node::with([Vm::new(101), Vm::new(102).tags("other")]);
    node.write_config(QUICK);
    let daemon = node.daemon();
    super::decided(&daemon);
    let run = node.agent(["release", "102"]);
    assert_eq!(run.code, Some(1), "{run:?}");
    assert!(run.stderr.contains("VM 102 is not managed"), "{run:?}");
    assert!(node.conf(102).contains("tags: other"));
}

#[test]
fn a_vm_that_leaves_the_node_ends_its_release_and_says_so() {
    let (node, daemon) = grown();
    lock(&node, true);
    assert_eq!(node.agent(["release", "101"]).code, Some(3));
    let conf = "etc/pve/nodes/pve1/qemu-server/101.conf";
    std::fs::remove_file(node.path(conf)).unwrap();
    eventually("the release is given up", || {
        daemon.log().contains("cancel release by vm-autoscale")
    });
    eventually("nothing of it is kept", || {
        !node.path("var/lib/vm-autoscale/releases/101.json").exists()
    });
}

#[test]
fn no_memory_is_taken_from_a_vm_while_its_need_is_unknown() {
    let vm = Vm::new(101).balloon(2048).set("shares", 0);
    let node = Node::with([vm.uses_memory(500.0)]);
    node.qm(["set", "101", "--balloon", "1536"]).succeeded();
    eventually("the VM is small", || node.vm(101).balloon_mib == 1536);
    node.write_config(&format!("{QUICK}    memory: {{min: 3GiB}}\n"));
    let daemon = node.daemon();
    eventually("the file has followed the scale-up", || node.conf(101).contains("balloon: 3072\n"));
    daemon.stop();

    let monitor = |state| node.control(&Command::Monitor { vm: 101, state });
    monitor(MonitorState::Hangs);
    let release = || node.agent(["release", "101", "--offline"]);
    let refused = release();
    assert!(refused.stderr.contains("does not report"), "{refused:?}");
    assert!(node.vm(101).balloon_mib >= 3072);

    monitor(MonitorState::Answers);
    eventually("the configured balloon is back", || {
        release();
        node.conf(101).contains("balloon: 1536\n")
    });
}

#[test]
fn a_size_that_the_admin_set_for_the_next_start_survives_a_scale_up_and_a_release() {
    let node = Node::with([101, 102].map(|id| Vm::new(id).cores(8).vcpus(1).cpu(1.5)));
    node.write_config(QUICK);
    let daemon = node.daemon();
    for id in [101, 102] {
        crate::hand::applied(&daemon, id, "cpu");
        node.qm(["set", &id.to_string(), "--cores", "12", "--vcpus", "10"]);
        assert!(node.conf(id).contains("[PENDING]\ncores: 12\nvcpus: 10"));
    }

    let released = node.agent(["release", "101"]);
    assert!(released.stdout.contains("vcpus waits for a power cycle"), "{released:?}");
    assert!(node.conf(101).contains("vcpus: 10"));

    node.set_load(102, |load| load.cpu = 8.0.into());
    eventually("VM 102 is still served", || node.vm(102).vcpus == 8);
    assert_eq!(crate::hand::baseline(&node, 102)["vcpus"], 10);
}

#[test]
fn a_release_plugs_the_dimms_again_that_the_agent_took() {
    let node = Node::with([Vm::new(101).memory(4096).without("balloon").uses_memory(300.0)]);
    let unplugs = "    memory: {method: dimm, unplug: true}\n";
    node.write_config(&format!("{}{}{unplugs}", support::QUICK, support::GIVES_BACK));
    let daemon = node.daemon();
    crate::hand::applied(&daemon, 101, "memory");
    assert!(!node.conf(101).contains("memory: 4096"));
    node.agent(["release", "101"]).succeeded();
    assert!(node.conf(101).contains("memory: 4096"));
}

#[test]
fn an_order_from_another_node_ends_only_with_the_release_on_the_node_of_the_vm() {
    let order = |id: u32| format!("etc/pve/vm-autoscale/releases/{id}.json");
    let (node, daemon) = grown();
    node.write(&order(999), "{}");
    assert_eq!(node.agent(["release", "999"]).code, Some(1));
    daemon.stop();
    assert!(node.path(&order(999)).exists());

    node.write(&order(101), "{}");
    node.agent(["release", "101", "--offline"]).succeeded();
    assert!(!node.path(&order(101)).exists());
}

#[test]
fn an_order_is_stored_only_for_a_guest_that_exists_and_is_recorded() {
    let (node, daemon) = grown();
    let refused = ask(&node, "POST", "cluster/releases", r#"{"vmid": 999}"#);
    assert_eq!(refused.status, 404, "{refused:?}");
    assert!(!node.path("etc/pve/vm-autoscale/releases/999.json").exists());

    let ordered = ask(&node, "POST", "cluster/releases", r#"{"vmid": 101}"#);
    assert_eq!(ordered.status, 200, "{ordered:?}");
    daemon.says("request release by root@pam");
    eventually("the agent carries the order out", || node.vm(101).vcpus == 1);
}

#[test]
fn only_an_administrator_can_force_a_release() {
    let node = Node::with([101, 102].map(Vm::new));
    node.write_config(QUICK);
    let daemon = node.daemon();
    super::decided(&daemon);
    // Bob administers VM 102.
    let (path, body) = ("guests/qemu/102/release", r#"{"force": true}"#);
    let refused = send(&node, BOB, "POST", path, body);
    let message = refused.body["message"].as_str().unwrap_or_default();
    assert!(refused.status == 403 && message.starts_with("force needs"), "{refused:?}");
    assert_eq!(ask(&node, "POST", path, body).status, 200);
    last_command(&node, "/order/force", true);
}
