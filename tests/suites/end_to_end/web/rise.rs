//! The page of the node and that of a guest, while the load of a prepared VM rises.

use super::browser::Browser;
use super::scenarios::{picture_of_manual, pictures};
use super::site::{ROOT, Site};
use crate::support::scenario::Statistics;
use crate::support::{Node, Vm, eventually, pause};

const CONFIG: &str = "\
select: {vms: [101-104]}
profiles:
  default: {prepare: true, cpu: {max: 400%}, memory: {max: 400%}}
";

/// The text of the first row with bars.
const FIRST_ROW: &str =
    "return document.querySelector('.ranges li').innerText.replace(/\\s+/g, ' ')";

#[test]
#[ignore = "needs chromium-driver"]
fn both_pages_show_the_need_the_sizes_and_the_range_during_a_rise() {
    let guests = [
        (101, "shop", 4, 0.9, 2300.0),
        (102, "mail", 2, 0.2, 900.0),
        (103, "wiki", 2, 0.3, 700.0),
        (104, "erp", 4, 0.4, 1500.0),
    ];
    let vms = guests.map(|(id, name, gib, cores, mib)| {
        let vm = Vm::stock(id).name(name).memory(gib * 1024).cpu(cores).uses_memory(mib);
        vm.guest(|guest| guest.statistics = Statistics::NewQemuNewKernel).stopped()
    });
    let node = Node::shaped(
        |scenario| (scenario.node.cpus, scenario.node.memory_mib) = (32, 64 * 1024),
        vms,
    );
    node.write_config(CONFIG);
    let site = Site::with_node(node, &[]);
    for (id, ..) in guests {
        eventually("the VM is prepared", || site.node.conf(id).contains("virtio-mem-pci"));
        site.node.qm(["start", &id.to_string()]).succeeded();
    }
    let browser = Browser::open(1280, false);
    browser.go_as(ROOT, &site.url());
    let row_has = |texts: &[&str]| {
        browser.says("Managed guests");
        eventually(&format!("the first row has {texts:?}"), || {
            let row = browser.run(FIRST_ROW);
            texts.iter().all(|text| row.as_str().unwrap().contains(text))
        });
    };
    row_has(&[
        "101 shop",
        "has 2 cores configured 2, range 2 to 8 cores",
        "has 4 GiB configured 4 GiB, range 1 GiB to 16 GiB",
    ]);

    for mib in (1550..=4900).step_by(50) {
        site.node.set_load(104, |load| {
            (load.cpu, load.memory_mib) = (4.6.into(), f64::from(mib).into())
        });
        pause(std::time::Duration::from_millis(400));
    }
    row_has(&["104 erp", "needs 4.", "configured 2,", "configured 4 GiB,"]);
    assert_eq!(browser.barriers(), "");
    browser.resize(390, 760);
    let top = browser.run("return document.querySelector('.ranges').getBoundingClientRect().top");
    assert!(top.as_f64().unwrap() < 250.0, "{top}");
    browser.picture(&pictures().join("rise-phone.png"), false);
    browser.resize(1280, 760);
    browser.picture(&picture_of_manual("rise"), false);

    browser.run("location.hash = '#/vm/104?span=hour'");
    browser.says("instead of the configured 4 GiB");
    let label = || browser.run("return document.querySelector('.plot')?.ariaLabel");
    eventually("the chart of the CPU is drawn", || label().is_string());
    assert!(label().as_str().unwrap().contains(" to 4."), "{}", label());
    browser.says("Configured now");
    browser.says("Recommended as a fixed size: 7");
    assert!(!browser.text().contains("configured 4.1 GiB"));
    browser.picture(&pictures().join("rise-guest.png"), true);
    assert_eq!(browser.complaints(), [""; 0]);
}
