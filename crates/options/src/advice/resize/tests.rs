//! Tests the options of a new size for each kind of guest.

use super::*;
use crate::StartNode;
use crate::ladder::DimmLimits;

const DIMMS: &str = "ostype: l26\nnuma: 1\nhotplug: cpu,memory\n";
const HELD: &str = "memory: 6144\nballoon: 4096\nshares: 0\n";

fn places() -> StartNodes {
    let limits = DimmLimits { address_bits: Some(46), vhost_regions: Some(64), is_arm: false };
    let node = |cpus| StartNode { cpus: Some(cpus), limits };
    StartNodes {
        virtio_mem: Default::default(),
        cpus_elsewhere: Default::default(),
        ceiling: None,
        here: node(32),
        others: vec![("pve2".to_owned(), node(12))],
        memory: Some(Mib::gib(64)),
    }
}

fn mib(size: u64) -> Amount {
    Amount::Memory(Mib(size))
}

fn resized(config: &VmConfig, size: Amount) -> VmConfig {
    config.with(&Vec::from_iter(&settings(config, size)))
}

#[test]
fn the_coupled_options_follow_the_size() {
    let cpus = Amount::vcpus;
    for (config, size, expected) in [
        ("memory: 8192", mib(2048), "memory=2048"),
        ("memory: 8192\nballoon: 0", mib(2048), "memory=2048"),
        ("memory: 8192\nballoon: 1024", mib(2048), "memory=2048"),
        ("memory: 8192\nballoon: 4096", mib(2048), "memory=2048 balloon=2048"),
        ("memory: 2048\nballoon: 2048", mib(4096), "memory=4096 balloon=4096"),
        (HELD, mib(2048), "balloon=2048"),
        (HELD, mib(8192), "memory=8192 balloon=8192"),
        ("cores: 2\nsockets: 2", cpus(7), "cores=4"),
        ("cores: 8\nvcpus: 2", cpus(4), "vcpus=4"),
        ("cores: 2\nvcpus: 2", cpus(4), "cores=4 vcpus=4"),
        ("cores: 8\ncpulimit: 1.5", cpus(3), "cpulimit=3"),
        ("cores: 2\ncpulimit: 2", cpus(4), "cores=4 cpulimit=4"),
        ("cores: 8\ncpulimit: 6", cpus(2), "cores=2"),
        ("rootfs: x\nmemory: 8192\nswap: 512", mib(640), "memory=640"),
        ("rootfs: x\ncores: 2", cpus(4), "cores=4"),
        ("rootfs: x\ncpulimit: 0.5", cpus(1), "cpulimit=1"),
    ] {
        let words = settings(&VmConfig::parse(config), size).into_iter();
        let words = Vec::from_iter(words.map(|it| format!("{}={}", it.option, it.value)));
        assert_eq!(words.join(" "), expected, "{config}");
    }
}

#[test]
fn a_size_with_which_the_vm_might_not_start_has_a_reason() {
    let huge = "numa: 1\nhugepages: 1024\n";
    let backend = "args: -object memory-backend-ram,id=m,size=8G\n";
    for (config, size, expected) in [
        ("", mib(2048), None),
        ("args: -cpu host\n", mib(2048), None),
        (huge, mib(2048), None),
        (DIMMS, mib(2560), None),
        (DIMMS, mib(2600), Some("the next size is 3 GiB")),
        (huge, mib(2560), Some("not a multiple of its huge pages")),
        (huge, mib(16_384), Some("more huge pages")),
        ("numa: 1\nsockets: 3\n", mib(2048), Some("split evenly")),
        ("numa: 1\nnuma0: cpus=0,memory=8192\n", mib(2048), Some("topology")),
        (backend, mib(2048), Some("its `args`")),
        ("args: -smp 1\n", Amount::vcpus(2), Some("its `args`")),
        ("cpu: kvm32\n", mib(16_384), Some("with more memory")),
        ("", mib(70_000), Some("has less memory")),
        ("", Amount::vcpus(16), Some("on node pve2")),
    ] {
        let from = VmConfig::parse(&format!("memory: 8192\n{config}"));
        let why = doubt((&from, &resized(&from, size)), size.resource(), &places());
        match (&why, expected) {
            (Some(why), Some(part)) => assert!(why.contains(part), "{config}: {why}"),
            _ => assert_eq!(why.as_deref(), expected, "{config}"),
        }
    }
}

#[test]
fn only_a_scale_up_that_the_running_vm_can_take_is_live() {
    let dimms = format!("{DIMMS}memory: 4096\ncores: 8\nvcpus: 2\n");
    let ballooned = format!("{dimms}balloon: 2048\n");
    for (config, size, expected) in [
        (dimms.as_str(), mib(6144), &["memory"][..]),
        (&dimms, mib(2048), &[]),
        (&ballooned, mib(6144), &[]),
        (&dimms, Amount::vcpus(4), &["vcpus"]),
        (&dimms, Amount::vcpus(10), &[]),
        (&dimms, Amount::vcpus(1), &[]),
        ("ostype: l26\ncores: 8\nvcpus: 2", Amount::vcpus(4), &[]),
        ("cores: 8\ncpulimit: 1", Amount::vcpus(4), &["cpulimit"]),
        (HELD, mib(5120), &["balloon"]),
        (HELD, mib(2048), &[]),
        (HELD, mib(8192), &[]),
    ] {
        let running = VmConfig::parse(config);
        let live = live_options(&running, &resized(&running, size), size.resource());
        assert_eq!(live, expected, "{config}: {size}");
    }
}
