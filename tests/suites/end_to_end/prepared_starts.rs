//! A prepared VM starts with what a plain one would have, also right after an edit, as a clone, and after a hibernation.

use vm_autoscale_options::VmConfig;

use crate::support::scenario::Curve;
use crate::support::virtio_mem::stock;
use crate::support::{Daemon, Node, eventually};

const QUICK_START: &str =
    "select: {vms: [101]}\nvms: {101: {prepare: true, cpu: {max: 200%}, memory: {max: 200%}}}\n";

/// A node whose VM of 2 cores runs with the preparation of the quick start.
fn prepared() -> (Node, Daemon) {
    let node = Node::with([stock().cores(2)]);
    node.write_config(QUICK_START);
    let daemon = node.daemon();
    daemon.says("Run `qm reboot 101`.");
    qm(&node, "reboot 101");
    node.await_boot(101);
    daemon.says("CPU can reach the 4 cores");
    (node, daemon)
}

fn qm(node: &Node, words: &str) {
    node.qm(words.split(' ')).succeeded();
}

fn config(node: &Node, id: u32) -> VmConfig {
    VmConfig::parse(&node.conf(id))
}

#[test]
fn an_edit_is_repaired_without_waiting_for_a_tick() {
    let (node, daemon) = prepared();
    daemon.stop();
    node.write_config(&format!("{QUICK_START}check_interval: 1h\n"));
    let daemon = node.daemon();
    daemon.says("it manages 1 guest");
    qm(&node, "stop 101");
    qm(&node, "clone 101 130");
    qm(&node, "set 130 --numa 1 --sockets 2 --cores 3");
    eventually("the slots of the clone have its cores", || node.conf(130).contains("cores=3,"));
    qm(&node, "start 130");
    node.await_boot(130);
    assert_eq!(node.vm(130).vcpus, 6);
}

#[test]
fn a_vm_with_a_wide_device_starts_on_a_desktop_cpu() {
    let args = "-m maxmem=512G -object memory-backend-ram,id=vmas-mem,size=4096M,reserve=off -device \
        virtio-mem-pci,id=vmas,memdev=vmas-mem,bus=pci.2,addr=0x1e,memaddr=0x7f00000000,unplugged-inaccessible=off";
    let node = Node::with([stock().set("cpu", "host").set("args", args).stopped()]);
    let cpuinfo = std::fs::read_to_string(node.path("proc/cpuinfo")).unwrap();
    node.write("proc/cpuinfo", &cpuinfo.replace("48 bits physical", "39 bits physical"));
    assert_ne!(node.qm(["start", "101"]).code, Some(0));
    node.write_config("");
    node.daemon().says("39 address bits; the configuration is repaired");
    qm(&node, "start 101");
}

#[test]
fn more_cores_take_effect_in_an_unmanaged_clone_and_after_a_release() {
    let (node, _daemon) = prepared();
    qm(&node, "clone 101 130");
    node.agent(["release", "101"]).succeeded();
    for id in [130, 101] {
        qm(&node, &format!("set {id} --cores 6"));
        eventually("the next start has all cores", || {
            config(&node, id).next().plugged_vcpus() == 6
        });
    }
}

#[test]
fn a_grown_vm_boots_with_its_configured_vcpus_and_takes_the_cores_of_a_playbook() {
    let (node, daemon) = prepared();
    node.set_load(101, |load| load.cpu = Curve::Constant(3.8));
    eventually("the VM has grown, but not for its next start", || {
        let config = config(&node, 101);
        (config.vcpus, config.next().vcpus) == (Some(4), None)
    });
    let found = node.agent(["doctor", "101"]).stdout;
    assert!(found.contains("no fault found"), "{found}");
    let status = node.agent(["status"]).stdout;
    assert!(!status.contains("power cycle"), "{status}");
    daemon.stop();
    qm(&node, "set 101 --cores 2");
    qm(&node, "reboot 101");
    assert_eq!(config(&node, 101).plugged_vcpus(), 2);
}

#[test]
fn a_grown_vm_that_the_dialog_resizes_boots_with_that_size() {
    let (node, daemon) = prepared();
    node.set_load(101, |load| load.cpu = Curve::Constant(3.8));
    daemon.says("vCPUs 2 → 4");
    node.set_load(101, |load| load.cpu = Curve::Constant(0.2));
    qm(&node, "set 101 --cores 4 --delete vcpus");
    qm(&node, "reboot 101");
    node.await_boot(101);
    daemon.says("CPU can reach the 8 cores");
    assert_eq!((config(&node, 101).vcpus, node.vm(101).vcpus), (None, 4));
}

#[test]
fn each_clone_of_a_template_gets_the_percentages_of_its_own_size() {
    let template = stock().cores(2).stopped().set("template", 1);
    let node = Node::with([template.set("meta", "creation-qemu=9.2.0,ctime=1760000000")]);
    node.write_config("");
    let daemon = node.daemon();
    daemon.eventually("the agent runs", |_| true);
    let manage = "manage 101 --max-cpu 200% --max-memory 200% --prepare";
    node.agent(manage.split(' ')).succeeded();
    for (id, cores, memory) in [(130, 1, 1024), (131, 3, 6144)] {
        qm(&node, &format!("clone 101 {id}"));
        qm(&node, &format!("set {id} --cores {cores} --memory {memory}"));
        eventually("the clone is prepared for its size", || {
            let config = config(&node, id);
            let growth = config.virtio_mem.map(|device| device.size.0);
            (config.plugged_vcpus(), config.cores) == (cores, cores) && growth >= Some(memory)
        });
        let line = format!("the {} GiB that you allow", 2 * memory / 1024);
        let found = node.agent(["doctor", &id.to_string(), "--all"]).stdout;
        assert!(found.contains(&line), "{found}");
    }
}

#[test]
fn on_an_old_qemu_server_a_hibernated_vm_has_no_pending_values_until_it_has_resumed() {
    let node = Node::with([stock().cores(2).set("args", "-rtc base=utc")]);
    std::fs::create_dir_all(node.path("var/lib/dpkg")).unwrap();
    node.write("var/lib/dpkg/status", "Package: qemu-server\nVersion: 8.4.1\n");
    node.write_config(QUICK_START);
    let daemon = node.daemon();
    daemon.says("Run `qm reboot 101`.");
    let before = config(&node, 101).next().clone();

    node.set_conf(101, "lock", Some("suspended"));
    eventually("nothing is pending", || config(&node, 101).pending.is_empty());
    node.set_conf(101, "lock", None);
    eventually("the values are back", || *config(&node, 101).next() == before);
    assert!(!daemon.log().contains("no longer prepared"), "{}", daemon.log());
}

#[test]
fn doctor_names_the_way_out_of_a_damaged_record() {
    let (node, _daemon) = prepared();
    let record = "etc/pve/vm-autoscale/prepared/101.json";
    node.write(record, "");
    let found = node.agent(["doctor"]).stdout;
    assert!(
        found.contains("prepared/101.json cannot be used") && found.contains("delete that file"),
        "{found}"
    );
    std::fs::remove_file(node.path(record)).unwrap();

    let facts = "etc/pve/vm-autoscale/vms/101.json";
    node.write(facts, "{");
    let found = node.agent(["doctor"]).stdout;
    assert!(found.contains("vms/101.json is damaged") && found.contains("moved away"), "{found}");
    std::fs::remove_file(node.path(facts)).unwrap();

    node.agent(["prepare", "101", "--undo"]).succeeded();
    let next = config(&node, 101).next().clone();
    assert_eq!((next.cores, next.virtio_mem), (2, None));
}
