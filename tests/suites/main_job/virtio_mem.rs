//! A stock VM grows through virtio-mem, and its `memory` stays its own.

use crate::support::virtio_mem::stock;
use crate::support::{Node, eventually};

fn options(node: &Node) -> Vec<String> {
    let conf = node.conf(101);
    let lines = conf.lines().filter(|line| !line.starts_with('#') && !line.is_empty());
    lines.map(str::to_owned).collect()
}

#[test]
fn a_stock_vm_grows_and_returns_and_only_its_args_change() {
    let node = Node::with([stock().set("args", "-rtc base=utc")]);
    let plain = options(&node);
    let daemon = node.with_virtio_mem();
    node.await_test_of_virtio_mem();
    daemon.says("memory can reach the 12 GiB");
    let prepared = options(&node);
    let changed = Vec::from_iter(prepared.iter().filter(|line| !plain.contains(line)));
    assert!(
        matches!(changed[..], [args] if args.contains("virtio-mem-pci") && args.ends_with(" -rtc base=utc")),
        "{changed:?}"
    );

    node.begin_backup(101);
    node.rise_to(7000.0);
    node.end_backup(101);
    daemon.eventually("the screens count the plugged memory", |state| {
        state["vms"][0]["memory"]["allocation"].as_f64() > Some(7000.0)
    });
    eventually("the screens name one size above the peak", || {
        let json = |words: [&str; 2]| {
            node.agent(words.into_iter().chain(["--output-format", "json"])).json()
        };
        let size = json(["report", "101"])["guests"][0]["memory"]["size"].clone();
        size.as_f64() > Some(7000.0)
            && json(["trends", "101"])["memory"]["fixed_size"]["for_all"] == size
    });
    node.fall();
    eventually("the memory is unplugged", || node.vm(101).plugged_mib < 64);
    assert_eq!((options(&node), node.vm(101).balloon_mib), (prepared, 4096));

    node.agent(["prepare", "101", "--undo"]);
    node.qm(["reboot", "101"]).succeeded();
    assert_eq!(options(&node), plain);
}
