//! A guest gets what it needs and no more: for a rise, at its boot, and for its page cache.

use crate::support::container::Ct;
use crate::support::scenario::{Curve, Load, Ramp};
use crate::support::{Node, Vm, eventually};

/// A VM of `size` MiB that is prepared for 12 GiB.
fn prepared(id: u32, size: u64) -> Vm {
    let vm = Vm::stock(id).tags("autoscale").memory(12_288).balloon(size);
    vm.set("shares", 0).uses_memory(300.0)
}

fn ramp(from: f64, to: f64, speed: f64) -> Curve {
    Curve::Ramp(Ramp { from, to, over_s: (to - from) / speed, after_s: 0.0 })
}

/// The text of `command` in one line.
fn output(node: &Node, command: [&str; 2]) -> String {
    let text = node.agent(command).stdout;
    Vec::from_iter(text.split_whitespace()).join(" ")
}

#[test]
fn the_unused_lead_of_a_vm_goes_to_its_neighbour_and_the_journal_adds_up() {
    let vms = [prepared(101, 4288), prepared(102, 4288).uses_memory(2000.0)];
    let node = Node::shaped(|scenario| scenario.node.memory_mib = 17_408, vms);
    node.write_config("");
    let daemon = node.daemon();
    daemon.eventually("the needs are known", |state| {
        (0..2).all(|vm| state["vms"][vm]["memory"]["need"].is_number())
    });
    node.set_load(101, |load| load.memory_mib = ramp(300.0, 3000.0, 600.0));
    eventually("the rise has ended with a lead", || {
        let vm = node.vm(101);
        vm.balloon_mib > 5000 && vm.total_mib - vm.available_mib > 3000.0
    });

    // The lead of VM 101 depends on timing, so VM 102 takes enough to need even a small lead.
    node.set_load(102, |load| load.memory_mib = ramp(2000.0, 7600.0, 100.0));
    eventually("the neighbour has its memory", || {
        let vm = node.vm(102);
        vm.oom_kills > 0 || vm.total_mib - vm.available_mib > 7600.0
    });
    assert_eq!([101, 102].map(|id| node.vm(id).oom_kills), [0, 0]);
    assert!(node.vm(101).balloon_target_mib < 4700);

    let history = node.agent(["history", "102", "--last", "100", "--output-format", "json"]);
    let history = history.json();
    let changes = history.as_array().unwrap().iter().map(|event| &event["change"]);
    let changes = Vec::from_iter(changes.filter(|change| change["lever"] == "balloon"));
    assert!(changes.len() > 2, "{history:#}");
    for pair in changes.windows(2) {
        assert_eq!(pair[0]["to"], pair[1]["from"], "{history:#}");
    }
}

#[test]
fn the_balloon_of_a_boot_stops_at_the_need_on_a_node_above_its_limit() {
    let vm = prepared(101, 1600).memory(4096).uses_memory(1700.0);
    let vm = vm.guest(|guest| guest.balloon_mib_per_s = 100.0).stopped();
    let node = Node::shaped(|scenario| scenario.node.base_memory_mib = 40_000, [vm]);
    node.write_config("host: {max_memory: 50%}");
    let daemon = node.daemon();
    daemon.eventually("the agent decides", |state| state["vms"].is_array());
    node.qm(["start", "101"]).succeeded();
    eventually("the balloon is at rest", || {
        let vm = node.vm(101);
        vm.oom_kills > 0 || vm.balloon_mib == vm.balloon_target_mib
    });
    let vm = node.vm(101);
    assert!(vm.oom_kills == 0 && vm.available_mib > 256.0, "{vm:?}");
    assert!(vm.balloon_mib < 3072, "{vm:?}");
}

#[test]
fn guests_with_the_key_grow_for_their_cache_and_the_others_say_why_they_do_not() {
    let reads = |read_kib: f64| {
        move |load: &mut Load| {
            load.memory_mib = 300.0.into();
            (load.files_mib, load.reads_mib_per_s) = (3600.0, 200.0);
            load.read_kib = read_kib;
        }
    };
    let node = Node::shaped(
        |scenario| {
            Ct::new(200).load(reads(8.0)).on(scenario);
            Ct::new(201).load(reads(8.0)).on(scenario);
        },
        [101, 102, 103].map(|id| prepared(id, 3072)),
    );
    for (id, read_kib) in [(101, 256.0), (102, 8.0), (103, 8.0)] {
        node.set_load(id, reads(read_kib));
    }
    node.write_config(
        "vms:
  101: {memory: {max: 8GiB, grow_for_cache: true}}
  102: {memory: {max: 8GiB}}
  103: {memory: {grow_for_cache: true}}
  200: {memory: {max: 8GiB, grow_for_cache: true}}
  201: {memory: {max: 8GiB}}",
    );
    let _daemon = node.daemon();

    eventually("the files of the databases fit", || {
        node.vm(101).available_mib > 3600.0 && node.ct(200).cache_mib >= 3600.0
    });
    for id in ["102", "201"] {
        eventually("explain names the key", || {
            output(&node, ["explain", id]).contains("set memory.grow_for_cache")
        });
        assert!(!output(&node, ["doctor", id]).contains("page cache"));
    }
    for command in ["explain", "doctor"] {
        eventually("the missing maximum is named", || {
            output(&node, [command, "103"]).contains("only up to a maximum that you set")
        });
    }
    assert_eq!([102, 103].map(|id| node.vm(id).balloon_mib), [3072; 2]);
    assert_eq!(node.ct(201).memory_mib, 2048.0);
    assert!(node.vm(101).balloon_mib <= 6144);
}
