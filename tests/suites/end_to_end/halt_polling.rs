//! The time in which KVM polls for an idle vCPU is no need.

use crate::support::{Node, QUICK, Vm, eventually};

/// An idle VM with one of four vCPUs that wakes so often that its thread hardly sleeps.
fn polling(id: u32) -> Vm {
    Vm::new(id).cpu(0.03).load(|load| load.halt_polling = 0.99)
}

/// Checks that polling neither adds a vCPU nor keeps one, and that it hides no load.
fn only_work_counts(node: &Node) {
    node.write_config(&format!(
        "{QUICK}    policy: threshold\n    threshold: {{stabilization: {{down: 2s}}}}\n    memory: {{method: off}}\n"
    ));
    let daemon = node.daemon();
    daemon.await_decisions(10);
    assert_eq!(node.vm(101).vcpus, 1, "{}", daemon.log());
    assert!(!daemon.log().contains("vCPUs 1 →"), "{}", daemon.log());

    node.set_load(101, |load| load.cpu = 4.0.into());
    eventually("the guest gets its vCPUs", || node.vm(101).vcpus == 4);
    node.set_load(101, |load| load.cpu = 0.03.into());
    eventually("they are taken back", || node.vm(101).vcpus <= 2);
}

#[test]
fn polling_neither_adds_nor_keeps_a_vcpu() {
    only_work_counts(&Node::with([polling(101)]));
}

#[test]
fn under_secure_boot_qemu_tells_the_polled_time() {
    let node = Node::with([polling(101)]);
    node.write("sys/kernel/security/lockdown", "none [integrity] confidentiality\n");
    let requests = node.monitor_requests(|| only_work_counts(&node));
    assert!(requests.iter().any(|(_, request)| request["execute"] == "query-stats"));
}

#[test]
fn polling_causes_no_visits_and_starves_no_guest_in_the_report() {
    let can_grow = |vm: Vm| vm.memory(8192).balloon(4096).set("shares", 0).uses_memory(2400.0);
    let unmanaged = polling(103).without_hotplug().cores(1).tags("");
    let busy = Vm::new(102).cores(1).cpu(1.0);
    let node = Node::with([can_grow(polling(101).cpu(0.0)), can_grow(busy), unmanaged]);
    node.write_config("profiles: {default: {memory: {max: 8GiB}}}\n");
    let daemon = node.daemon();
    eventually("only the busy VM gets visits", || {
        let requests = node.monitor_requests(|| daemon.await_decisions(4));
        let visits = |vm| {
            let is_visit = |(id, request): &&(u32, serde_json::Value)| {
                *id == vm && request["arguments"]["value"] == 0
            };
            requests.iter().filter(is_visit).count()
        };
        visits(101) == 0 && visits(102) > 4
    });
    let report = node.agent(["report", "103", "--output-format", "json"]).json();
    let need = report["guests"][0]["cpu"]["now"].as_f64();
    assert!(need.is_some_and(|need| need < 0.3), "{report}");
}
