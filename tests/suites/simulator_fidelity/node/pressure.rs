//! The memory pressure of a container, and its effect on that of the node.

use super::*;
use support::container::Ct;

/// The rise of the counter `name` during a recording.
fn rise(recording: &str, name: &str) -> f64 {
    let mut rows = recording.lines().map(|line| line.split(','));
    let at = rows.next().unwrap().position(|title| title == name).unwrap();
    let values = Vec::from_iter(rows.map(|mut row| row.nth(at).unwrap().parse::<f64>().unwrap()));
    values[values.len() - 1] - values[0]
}

/// The total of the line `some` in a pressure file, in microseconds.
fn stalled_us(node: &Node, file: &str) -> f64 {
    let text = node.read(file);
    let (_, total) = text.lines().next().unwrap().split_once("total=").unwrap();
    total.parse().unwrap()
}

const OF_CONTAINER: &str = "sys/fs/cgroup/lxc/200/memory.pressure";

#[test]
fn a_container_that_stalls_at_its_limit_shows_in_the_pressure_of_a_node_with_free_memory() {
    let container = include_str!("../../../data/recordings/containers/job-killed-after-cut.csv");
    let host =
        include_str!("../../../data/recordings/containers/node-while-a-container-thrashes.csv");
    let recorded = rise(host, "pressure.some_us") / rise(container, "pressure.some_us");

    let container = Ct::new(200).set("memory", 384).uses(0.5, 100.0);
    let node = Node::shaped(|scenario| container.on(scenario), [Vm::new(101)]);
    assert_eq!(stalled_us(&node, "proc/pressure/memory"), 0.0);
    // Between `memory.high` and `memory.max`.
    node.load_ct(200, |load| load.memory_mib = 379.0.into());
    eventually("the container stalls", || stalled_us(&node, OF_CONTAINER) > 500_000.0);
    let truth = node.truth_now();
    assert!(truth.node.memory_available_mib > truth.node.memory_mib / 2);
    node.load_ct(200, |load| load.memory_mib = 100.0.into());
    let ours = stalled_us(&node, "proc/pressure/memory") / stalled_us(&node, OF_CONTAINER);
    assert!((ours - recorded).abs() < 0.05, "{ours} {recorded}");
    let of_vm = "sys/fs/cgroup/qemu.slice/101.scope/memory.pressure";
    assert_eq!(stalled_us(&node, of_vm), 0.0);
}

#[test]
fn a_reread_shows_once_in_the_files_of_a_container_that_is_full_of_old_files() {
    let recorded = include_str!("../../../data/recordings/containers/one-reread.csv");
    let pages = rise(recorded, "workingset_refault_file");
    let container = Ct::new(200).set("memory", 512).uses(0.05, 4.0);
    let node = Node::with_containers([container.load(|load| load.read_once_mib = 1200.0.into())]);
    assert_eq!(node.ct(200).refaults, 0);
    let before = stalled_us(&node, OF_CONTAINER);
    node.load_ct(200, |load| load.reread_mib = (pages / 256.0).into());
    node.load_ct(200, |load| load.cpu = 0.1.into());
    let stat = node.read("sys/fs/cgroup/lxc/200/memory.stat");
    assert!(stat.contains(&format!("workingset_refault_file {pages}\n")));
    let stalled = stalled_us(&node, OF_CONTAINER) - before;
    assert!(stalled > 0.0 && stalled < rise(recorded, "pressure.some_us"));
    assert!(node.ct(200).cache_mib > 490.0);
}
