//! Guests that leave new vCPUs offline.

use super::{await_line, large_node, qm, run, start};
use crate::support::{Vm, eventually};

#[test]
fn ignored_vcpus_are_taken_back_and_a_cpu_limit_helps() {
    let with_hotplug = |id| {
        Vm::stock(id)
            .cores(8)
            .vcpus(2)
            .set("hotplug", "cpu")
            .cpu(6.0)
    };
    let node = large_node([
        with_hotplug(101).without("agent"),
        with_hotplug(102),
        with_hotplug(103),
        with_hotplug(104),
    ]);
    let daemon = start(&node, "vms: {102: {guest_agent: read}}");
    let text = run(&node, "manage 101 --prepare").succeeded().stdout;
    assert!(
        text.contains("/etc/udev/rules.d/") && text.contains("--cpu-method cpulimit"),
        "{text}"
    );
    run(&node, "manage 102 104 --prepare").succeeded();
    // Nobody has announced the use of this guest agent.
    run(&node, "manage 103").succeeded();

    eventually("the prepared guest uses more", || {
        node.vm(104).cpu_used > 5.0
    });
    for id in [101, 102, 103] {
        await_line(
            &daemon,
            id,
            "CPU can reach 2 of the 8 cores that you allow: the guest leaves new vCPUs offline",
        );
        eventually("the plug is taken back", || node.vm(id).vcpus == 2);
        let doctor = run(&node, &format!("doctor {id}"));
        assert!(
            doctor.code == Some(3) && doctor.stdout.contains("udev"),
            "{doctor:?}"
        );
    }

    let text = run(&node, "manage 101 --prepare --cpu-method cpulimit")
        .succeeded()
        .stdout;
    assert!(
        text.contains("licences") && text.contains("qm reboot 101"),
        "{text}"
    );
    assert_eq!(node.vm(101).vcpus, 2);
    qm(&node, "reboot 101");
    eventually("the guest uses more", || node.vm(101).cpu_used > 5.0);
    await_line(&daemon, 101, "CPU can reach the 8 cores that you allow.");
}
