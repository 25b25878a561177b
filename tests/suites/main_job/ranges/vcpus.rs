//! Guests that leave new vCPUs offline.

use super::{await_line, large_node, qm, run, start};
use crate::support::command::Command;
use crate::support::{Vm, eventually};

#[test]
fn ignored_vcpus_are_taken_back_and_a_cpu_limit_helps() {
    let with_hotplug = |id| Vm::stock(id).cores(8).vcpus(2).set("hotplug", "cpu").cpu(6.0);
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
    // The guest agent needs no preparation.
    run(&node, "manage 103").succeeded();

    for id in [103, 104] {
        eventually("the guest uses more", || node.vm(id).cpu_used > 5.0);
    }
    await_line(&daemon, 103, "CPU can reach the 8 cores that you allow.");
    for id in [101, 102] {
        await_line(
            &daemon,
            id,
            "CPU can reach 2 of the 8 cores that you allow: the guest leaves new vCPUs offline",
        );
        eventually("the plug is taken back", || node.vm(id).vcpus == 2);
        let doctor = run(&node, &format!("doctor {id}"));
        assert!(doctor.code == Some(3) && doctor.stdout.contains("udev"), "{doctor:?}");
    }

    let text = run(&node, "manage 101 --prepare --cpu-method cpulimit").succeeded().stdout;
    let command = "set 101 --cpulimit 2 --delete vcpus";
    assert!(text.contains("licences") && text.contains(command), "{text}");
    qm(&node, command);
    qm(&node, "reboot 101");
    eventually("the guest uses more", || node.vm(101).cpu_used > 5.0);
    await_line(&daemon, 101, "CPU can reach the 8 cores that you allow.");
}

#[test]
fn a_guest_agent_brings_vcpus_back_below_a_lower_maximum() {
    let node = large_node([Vm::stock(101).cores(8).set("hotplug", "cpu").cpu(0.05)]);
    let config = "\
select: {vms: [101]}
profiles:
  default: {watch_first: 0s, cooldown: {up: 1s, down: 1s}, policy: threshold, threshold: {stabilization: {down: 0s}}}
vms: {101: {cpu: {min: 1, max: 4}}}
";
    let _daemon = start(&node, config);
    eventually("the guest shrinks", || node.vm(101).vcpus == 1);
    node.set_load(101, |load| load.cpu = 3.5.into());
    eventually("the guest runs on its maximum", || node.vm(101).vcpus_online == 4);
}

#[test]
fn a_vcpu_that_the_guests_admin_has_taken_offline_stays_offline() {
    let vm = Vm::stock(101).cores(4).vcpus(3).set("hotplug", "cpu");
    let node = large_node([vm.cpu(0.05)]);
    node.control(&Command::TakeOffline { vm: 101, vcpu: 1 });
    let daemon = start(&node, "select: {vms: [101]}");
    qm(&node, "set 101 --vcpus 4");
    eventually("the plugged vCPU is online", || node.vm(101).vcpus_online > 2);
    assert_eq!(node.vm(101).vcpus_online, 3, "{}", daemon.log());
}

/// Settings under which idle VMs shrink to two vCPUs within seconds.
const SHRINKS: &str = "\
select: {vms: [101, 102]}
profiles:
  default:
    {watch_first: 0s, cooldown: {up: 1s, down: 1s}, policy: threshold, threshold: {stabilization: {down: 0s}},
     cpu: {min: 2}, memory: {method: off}}
";

#[test]
fn a_release_brings_online_only_the_vcpus_that_it_plugs_also_without_the_agent() {
    let idle = |id| Vm::stock(id).cores(5).vcpus(4).set("hotplug", "cpu");
    let node = large_node([101, 102].map(|id| idle(id).cpu(0.05)));
    let daemon = start(&node, SHRINKS);
    for vm in [101, 102] {
        eventually("the guest shrinks", || node.vm(vm).vcpus == 2);
    }
    run(&node, "release 101").succeeded();
    assert_eq!(node.vm(101).vcpus_online, 4);

    daemon.stop();
    node.control(&Command::TakeOffline { vm: 102, vcpu: 1 });
    run(&node, "release 102 --offline").succeeded();
    assert_eq!((node.vm(102).vcpus, node.vm(102).vcpus_online), (4, 3));
}

#[test]
fn a_release_warns_of_vcpus_that_it_may_not_bring_online() {
    let vm = Vm::stock(101).cores(5).vcpus(4).set("hotplug", "cpu");
    let node = large_node([vm.cpu(0.05)]);
    let daemon = start(&node, SHRINKS);
    eventually("the guest shrinks", || node.vm(101).vcpus == 2);
    daemon.stop();
    node.write_config(&format!("{SHRINKS}vms: {{101: {{guest_agent: off}}}}\n"));
    // The JSON has the warning in one line.
    let released = run(&node, "release 101 --offline --output-format json");
    assert_eq!(released.code, Some(3), "{released:?}");
    let warning = "QEMU has 4 vCPUs, the guest uses 2; run `chcpu -e 2-3` in the guest";
    assert!(released.stdout.contains(warning), "{released:?}");
    assert_eq!(node.vm(101).vcpus_online, 2);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn only_guests_that_bring_vcpus_back_go_below_their_configured_ones() {
    let idle = |id| Vm::stock(id).cores(8).vcpus(4).set("hotplug", "cpu").cpu(0.05);
    let node = large_node([
        idle(101).without("agent"),
        // The test needs one of the configured vCPUs of this guest.
        idle(102).without("agent").cores(4),
        idle(103),
        idle(104).without("agent").guest(|guest| guest.onlines_vcpus = true),
    ]);
    let config = "\
select: {vms: [101-104]}
profiles:
  default: {watch_first: 0s, cooldown: {up: 1s, down: 1s}, policy: threshold, threshold: {stabilization: {down: 0s}}}
";
    let daemon = start(&node, config);
    for id in [103, 104] {
        eventually("the guest shrinks", || node.vm(id).vcpus == 1);
    }
    for (id, least) in [(101, 4), (102, 3)] {
        await_line(&daemon, id, "the guest leaves new vCPUs offline, so the agent takes none away");
        assert_eq!(node.vm(id).vcpus_online, least, "{}", daemon.log());
    }

    node.set_load(103, |load| load.cpu = 4.0.into());
    eventually("the guest agent brings the vCPUs back", || node.vm(103).vcpus_online >= 4);
    qm(&node, "shutdown 104");
    eventually("the VM is to boot with its vCPUs", || node.conf(104).contains("vcpus: 4\n"));
}
