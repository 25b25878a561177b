//! Tests the advice for each kind of VM, and that the VM starts with the advised options.

use proptest::prelude::*;

use super::*;
use vm_autoscale_model::{Cores, Mib};

const ALL: Methods = Methods {
    virtio_mem: VirtioMemUse::Ignored,
    plain_memory: None,
    vcpus: true,
    cpu_limit: false,
    is_cpu_method_named: false,
    dimms: true,
    balloon: true,
    ceiling: true,
};

fn wish(cpus: u32) -> TargetSize {
    TargetSize { cpu: Cores::whole(16), memory: Mib::gib(64), host_cpus: cpus }
}

fn places(cpus: u32, others: &[(&str, Option<u32>)]) -> StartNodes {
    let node = |cpus| StartNode {
        cpus,
        limits: DimmLimits { address_bits: Some(46), vhost_regions: Some(64), is_arm: false },
    };
    let others = others.iter().map(|(name, cpus)| ((*name).to_owned(), node(*cpus)));
    StartNodes {
        virtio_mem: Default::default(),
        cpus_elsewhere: Default::default(),
        ceiling: None,
        here: node(Some(cpus)),
        others: others.collect(),
        memory: Some(Mib::gib(128)),
    }
}

fn advice(config: &str, places: &StartNodes) -> Advice {
    advise("101".parse().unwrap(), &VmConfig::parse(config), places, wish(6), ALL)
}

fn words(advice: &Advice) -> String {
    let words = advice.lines.iter().map(|l| format!("{}={}", l.setting.option, l.setting.value));
    let slots = advice.vcpu_slots.map(|slots| format!("slots={}", slots.count()));
    words.chain(slots).collect::<Vec<_>>().join(" ")
}

#[test]
fn each_class_of_vm_gets_slots_or_the_way_to_more_vcpus() {
    let by_hand = "`qm set 101 --cores 6 --hotplug network,disk,cpu,usb --vcpus 2`";
    let by_limit = "`cpu.method: cpulimit`";
    for (options, set, way) in [
        ("", "slots=6", ""),
        ("vcpus: 1", "slots=6", ""),
        ("sockets: 2", "slots=6", ""),
        ("sockets: 2\nnuma: 1", "slots=6", ""),
        ("args: -cpu host", "slots=6", ""),
        ("hostpci0: 01:00.0\nvirtiofs0: share\ncpu: custom-a", "slots=6", ""),
        ("hugepages: 2\nnuma: 1", "slots=6", ""),
        ("template: 1", "slots=6", ""),
        ("hotplug: disk,cpu", "hotplug=disk slots=6", ""),
        ("hotplug: cpu\nvcpus: 2\ncores: 6", "", ""),
        ("affinity: 0-1\nhotplug: cpu", "", ""),
        ("hotplug: cpu\nvcpus: 1", "", "`qm set 101 --cores 6`"),
        ("hookscript: local:snippets/a", "", by_hand),
        ("args: -spice port=1", "", "`cpu.method: vcpus`"),
        ("ostype: win11", "", by_limit),
        ("cpu: host,hidden=1", "", by_limit),
        ("args: -cpu host,kvm=off", "", by_limit),
        ("acpi: 0", "", by_limit),
        ("amd-sev: type=std", "", by_limit),
        ("args: -smp 4", "", "`-smp`"),
        ("arch: aarch64", "", "x86_64"),
    ] {
        let advice =
            advice(&format!("ostype: l26\ncores: 2\nmemory: 65536\n{options}\n"), &places(6, &[]));
        assert_eq!(words(&advice), set, "{options}: {:?}", advice.not_advised);
        let obstacle = advice.obstacles.get(&Resource::Cpu).map_or("", String::as_str);
        assert!(
            obstacle.contains(way) && obstacle.is_empty() == way.is_empty(),
            "{options}: {obstacle}"
        );
    }
}

#[test]
fn a_vm_gets_a_balloon_device_unless_its_memory_is_pinned() {
    for (options, set) in [
        ("", "delete=balloon"),
        ("args: -cpu host", "delete=balloon"),
        ("hostpci0: 01:00.0", ""),
        ("args: -device vfio-pci,host=01:00.0", ""),
        ("args: -overcommit mem-lock=on", ""),
        ("args: -mem-path /dev/hugepages -mem-prealloc", ""),
        ("amd-sev: type=std", ""),
    ] {
        let advice =
            advice(&format!("balloon: 0\ncores: 6\nmemory: 65536\n{options}\n"), &places(6, &[]));
        assert_eq!(words(&advice), set, "{options}");
        assert_eq!(
            advice.not_advised.iter().all(|why| why.contains("vCPUs")),
            !set.is_empty(),
            "{options}: {:?}",
            advice.not_advised
        );
    }
}

#[test]
fn a_guest_that_could_have_a_single_gibibyte_after_the_power_cycle_is_warned_of() {
    let config = VmConfig::parse("ostype: l26\nmemory: 8192\n");
    let advice = advice_for(&config, &places(6, &[]), wish(6), Methods::DIMMS);
    let unknown = advice.not_known.join(" ");
    assert!(unknown.contains("only 1 GiB after the power cycle"), "{unknown}");
}

#[test]
fn a_ceiling_is_only_named_and_fits_the_node() {
    let mut here = places(6, &[]);
    let command = |more: &str, places: &StartNodes| {
        let advice = advice(
            &format!("ostype: l26\ncores: 6\nhotplug: cpu\nmemory: 33792\n{more}\n"),
            places,
        );
        assert_eq!(words(&advice), "", "{more}");
        let (_, command) = advice.obstacles[&Resource::Memory].split_once("`qm set 101 ")?;
        Some(command.split_once('`')?.0.to_owned())
    };
    for (more, set) in [
        ("", Some("--memory 65536 --balloon 33792 --shares 0")),
        ("balloon: 20000\nshares: 0", Some("--memory 65536 --balloon 20000 --shares 0")),
        ("memory: 4096", Some("--memory 32768 --balloon 4096 --shares 0")),
        ("hostpci0: 01:00.0", None),
        ("ostype: win11", None),
        ("cpu: kvm32", None),
    ] {
        assert_eq!(command(more, &here).as_deref(), set, "{more}");
    }
    here.memory = Some(Mib(40_000));
    assert!(command("", &here).unwrap().starts_with("--memory 40000 "));
}

#[test]
fn dimms_are_advised_only_on_request_and_never_below_a_balloon() {
    let of = |more: &str, methods| {
        let config = VmConfig::parse(&format!(
            "ostype: l26\ncores: 6\nhotplug: cpu\nmemory: 4096\n{more}\n"
        ));
        advice_for(&config, &places(6, &[]), wish(6), methods)
    };
    assert_eq!(words(&of("", ALL)), "");
    for more in ["", "balloon: 4096"] {
        assert_eq!(words(&of(more, Methods::DIMMS)), "hotplug=cpu,memory numa=1");
    }
    let unaligned = of("memory: 4000", Methods::DIMMS);
    assert!(unaligned.lines.is_empty() && unaligned.not_advised[0].contains("certain sizes"));
    for balloon in ["balloon: 2048", "balloon: 2048\nshares: 0"] {
        let refused = of(balloon, Methods::DIMMS);
        assert!(refused.lines.is_empty() && refused.not_advised[0].contains("does not boot"));
    }
}

#[test]
fn windows_gets_dimms_only_on_request_and_no_advice_for_linux() {
    let config = VmConfig::parse("ostype: win11\ncores: 6\nmemory: 4096\n");
    let of = |method| {
        let mut own = VmSettings::default();
        own.memory.method = method;
        let methods = Methods::wanted_by(&own, &config.configured_options());
        advice_for(&config, &places(6, &[]), wish(6), methods)
    };
    for method in [MemoryMethod::Auto, MemoryMethod::Balloon, MemoryMethod::VirtioMem] {
        assert_eq!(words(&of(method)), "");
    }
    assert!(of(MemoryMethod::Auto).obstacles[&Resource::Memory].contains("`memory.method: dimm`"));
    let asked = of(MemoryMethod::Dimm);
    assert_eq!(words(&asked), "hotplug=network,disk,memory,usb numa=1");
    let unknown = asked.not_known.concat();
    assert!(unknown.contains("Windows") && !unknown.contains("udev"), "{unknown}");
}

#[test]
fn the_slots_cover_the_largest_node_and_no_smaller_one_limits_them() {
    let mut places = places(6, &[("pve2", Some(4)), ("pve3", None)]);
    places.cpus_elsewhere = [("pve2".to_owned(), 4), ("pve4".to_owned(), 24)].into();
    assert_eq!(words(&advice("ostype: l26\ncores: 2\nmemory: 65536\n", &places)), "slots=24");
}

#[test]
fn dimms_are_advised_only_as_far_as_vhost_allows_and_the_remedy_is_named() {
    let remedy = "options vhost max_mem_regions=509";
    let of = |mib: u64, places: &StartNodes| {
        let card = "net0: virtio=BC:24:11:00:00:01,bridge=vmbr0";
        let config = VmConfig::parse(&format!("ostype: l26\nmemory: {mib}\n{card}\n"));
        advice_for(&config, places, wish(6), Methods::DIMMS)
    };
    let mut places = places(6, &[("pve2", Some(6))]);
    for (mib, is_advised, what) in [
        (8192, true, "memory above 41 GiB"),
        (41_984, false, "memory hotplug"),
        (62_464, false, "memory hotplug"),
    ] {
        let advice = of(mib, &places);
        assert_eq!(words(&advice).contains("numa=1"), is_advised, "{advice:?}");
        let [why] = &advice.not_advised[..] else { panic!("{advice:?}") };
        let start = format!("the VM does not get {what}, because ");
        assert!(why.starts_with(&start) && why.contains(remedy), "{why}");
        assert!(!advice.not_known.concat().contains("max_mem_regions"));
    }

    places.here.limits.vhost_regions = Some(509);
    places.others[0].1 = places.here;
    let raised = of(62_464, &places);
    assert!(words(&raised).ends_with("numa=1"), "{raised:?}");
    assert_eq!(raised.not_advised, Vec::<String>::new());
    assert!(raised.not_known.concat().contains("max_mem_regions"));
}

#[test]
fn advice_that_was_followed_is_not_given_again() {
    let here = places(6, &[]);
    let config = VmConfig::parse("ostype: l26\ncores: 2\nmemory: 2100\nballoon: 0\n");
    let first = advice_for(&config, &here, wish(6), ALL);
    let next = first.applied_to(&config);
    let again = advice_for(&next, &here, wish(6), ALL);
    assert_eq!(words(&again), "", "{again:?}");
}

/// Random lines of configurations, including unusual ones.
pub(super) fn any_config() -> impl Strategy<Value = String> {
    let line = prop_oneof![
        (1u32..5).prop_map(|n| format!("sockets: {n}")),
        (1u32..10).prop_map(|n| format!("cores: {n}")),
        (1u32..10).prop_map(|n| format!("vcpus: {n}")),
        (16u64..70_000).prop_map(|n| format!("memory: {n}")),
        (0u64..8000).prop_map(|n| format!("balloon: {n}")),
        prop::sample::select(vec![
            "hotplug: cpu",
            "hotplug: memory",
            "hotplug: cpu,memory",
            "hotplug: 0",
            "hotplug: 1",
            "numa: 1",
            "numa: 0",
            "numa0: cpus=0,memory=2048",
            "virtiofs0: x",
            "net0: virtio,bridge=vmbr0",
            "hugepages: 2",
            "hugepages: 1024",
            "hostpci0: 01:00.0",
            "arch: aarch64",
            "machine: virt",
            "machine: q35",
            "machine: pc-i440fx-2.6",
            "args: -cpu host",
            "args: -smp 4",
            "args: -overcommit mem-lock=on",
            "args: -device vfio-pci,host=01:00.0",
            "amd-sev: type=std",
            "intel-tdx: type=tdx",
            "cpu: host",
            "cpu: kvm32",
            "cpu: x86-64-v2-AES",
            "cpu: custom-a",
            "cpu: kvm64,phys-bits=36",
            "affinity: 0-1",
            "ostype: win11",
            "ostype: l26",
            "template: 1",
        ])
        .prop_map(str::to_owned),
    ];
    prop::collection::vec(line, 1..9).prop_map(|lines| lines.join("\n") + "\n")
}

proptest! {
    #[test]
    fn advice_always_starts_and_is_given_once(config in any_config(), cpus in 1u32..12, other in 1u32..12, ceiling: bool) {
        let methods = Methods { ceiling, ..ALL };
        let places = places(cpus, &[("pve2", Some(other))]);
        let config = VmConfig::parse(&config);
        let advice = advice_for(&config, &places, wish(cpus), methods);
        if !words(&advice).is_empty() {
            let next = advice.applied_to(&config);
            let refused = places.start_obstacles(&next).into_iter().find(|o| matches!(o, Obstacle::Refused { .. }));
            prop_assert_eq!(refused, None);
            let has_new_dimms = next.hotplug.contains(&Hotplug::Memory) && !config.hotplug.contains(&Hotplug::Memory);
            prop_assert!(!has_new_dimms || !ceiling && next.memory_given() == next.memory);
            let sizes = |config: &VmConfig| (config.sockets, config.cores, config.vcpus, config.memory);
            prop_assert_eq!(sizes(&next), sizes(&config));
            prop_assert_eq!(words(&advice_for(&next, &places, wish(cpus), methods)), "");
        }
    }
}

#[test]
fn a_vm_without_arch_has_the_architecture_of_its_node() {
    for (is_arm, arch, gets_slots) in
        [(false, "", true), (true, "", false), (true, "arch: x86_64\n", true)]
    {
        let mut places = places(16, &[]);
        places.here.limits.is_arm = is_arm;
        let advice = advice(&format!("{arch}cores: 2\nmemory: 2048\nostype: l26\n"), &places);
        assert_eq!(advice.vcpu_slots.is_some(), gets_slots, "{is_arm} {arch}");
    }
}
