//! The agent's changes as seen from inside a container.

use crate::containers::memory;
use crate::support;
use support::container::Ct;
use support::scenario::Curve;
use support::{Node, eventually};

/// The output of a command in the container.
fn inside(node: &Node, ct: &str, command: &[&str]) -> String {
    let words = [&["exec", ct, "--"][..], command].concat();
    node.pct(words).succeeded().stdout
}

fn total_mib(node: &Node) -> u64 {
    let text = inside(node, "200", &["cat", "/proc/meminfo"]);
    let total = text.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let kib = total.and_then(|rest| rest.split_whitespace().next());
    kib.unwrap().parse::<u64>().unwrap() / 1024
}

#[test]
fn programs_in_a_container_see_its_new_cpus_and_memory_but_not_its_cpulimit() {
    let limited = Ct::new(201).set("cores", 4).set("cpulimit", 1);
    let node = Node::with_containers([
        Ct::new(200).set("cores", 1).uses(0.2, 300.0),
        limited.uses(0.2, 300.0),
    ]);
    let cpus = |ct| inside(&node, ct, &["nproc"]).trim().parse::<u32>().unwrap();
    assert_eq!((cpus("200"), total_mib(&node)), (1, 2048));
    assert_eq!(cpus("201"), 4);
    let config = memory("{max: 8GiB}");
    node.write_config(&format!("{config}    cpu: {{method: vcpus, max: 4}}\n"));
    let daemon = node.daemon();
    node.load_ct(200, |load| {
        (load.cpu, load.memory_mib) = (Curve::Constant(3.0), Curve::Constant(1900.0));
    });
    eventually("programs see more", || cpus("200") >= 3 && total_mib(&node) > 2048);
    let listed = inside(&node, "200", &["cat", "/proc/cpuinfo"]);
    let listed = listed.lines().filter(|line| line.starts_with("processor"));
    assert!(listed.count() >= 3);
    daemon.stop();
}
