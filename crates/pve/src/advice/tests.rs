//! Tests the advice for each kind of VM, and that the VM starts with the advised options.

use proptest::prelude::*;

use super::*;
use vm_autoscale_model::{Cores, Mib};

const ALL: Methods = Methods {
    virtio_mem: VirtioMemUse::Ignored,
    plain_memory: None,
    vcpus: true,
    cpu_limit: false,
    dimms: true,
    balloon: true,
    ceiling: true,
};

fn wish(cpus: u32) -> TargetSize {
    TargetSize {
        cpu: Cores::whole(16),
        memory: Mib::gib(64),
        host_cpus: cpus,
    }
}

fn places(cpus: u32, others: &[(&str, Option<u32>)]) -> StartNodes {
    let node = |cpus| StartNode {
        cpus,
        limits: DimmLimits {
            address_bits: Some(46),
            vhost_regions: Some(64),
            is_arm: false,
        },
    };
    let others = others
        .iter()
        .map(|(name, cpus)| ((*name).to_owned(), node(*cpus)));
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
    advise(&VmConfig::parse(config), places, wish(6), ALL)
}

fn words(advice: &Advice) -> String {
    let words = advice
        .lines
        .iter()
        .map(|l| format!("{}={}", l.setting.option, l.setting.value));
    words.collect::<Vec<_>>().join(" ")
}

#[test]
fn each_kind_of_vm_gets_the_expected_advice() {
    let here = places(6, &[]);
    for (config, set) in [
        (
            "ostype: l26\ncores: 2\nmemory: 2100\n",
            "hotplug=network,disk,cpu,usb cores=6 vcpus=2 memory=18432 balloon=2624 shares=0",
        ),
        // FreeBSD and others would have only 1 GiB after the power cycle.
        ("ostype: other\ncores: 6\nhotplug: cpu\nmemory: 2048\n", ""),
        ("ostype: win11\ncores: 6\nhotplug: cpu\nmemory: 2048\n", ""),
        (
            "ostype: l26\nhostpci0: 01:00.0\ncores: 6\nhotplug: cpu\nmemory: 2048\n",
            "",
        ),
        (
            "ostype: l26\nhostpci0: 01:00.0\nballoon: 0\ncores: 6\nhotplug: cpu\nmemory: 2048\n",
            "",
        ),
        (
            "sockets: 4\ncores: 1\nmemory: 65536\n",
            "hotplug=network,disk,cpu,usb vcpus=4",
        ),
        ("arch: aarch64\ncores: 2\nmemory: 2048\n", ""),
        ("args: -cpu host,kvm=off\ncores: 2\nmemory: 65536\n", ""),
        (
            "args: -device vfio-pci,host=01:00.0\nballoon: 0\ncores: 6\nhotplug: cpu\nmemory: 65536\n",
            "",
        ),
        (
            "args: -overcommit mem-lock=on\nballoon: 0\ncores: 6\nhotplug: cpu\nmemory: 65536\n",
            "",
        ),
        (
            "args: -mem-path /dev/hugepages -mem-prealloc\nballoon: 0\ncores: 6\nhotplug: cpu\nmemory: 65536\n",
            "",
        ),
        (
            "amd-sev: type=std\nballoon: 0\ncores: 2\nmemory: 2048\n",
            "",
        ),
        ("hotplug: memory\nmemory: 2100\ncores: 8\n", ""),
        (
            "hotplug: memory,cpu\nmemory: 2100\ncores: 6\nvcpus: 2\n",
            "numa=1 memory=2560",
        ),
        (
            "affinity: 0,2-3\ncores: 2\nhotplug: cpu\nmemory: 65536\nvcpus: 2\n",
            "cores=3",
        ),
        (
            "hugepages: 2\nnuma: 1\ncores: 6\nhotplug: cpu\nmemory: 2048\n",
            "",
        ),
        // The huge pages are no obstacle to more vCPUs, and args with -cpu none to a balloon.
        (
            "hugepages: 2\nnuma: 1\ncores: 2\nhotplug: cpu\nmemory: 2048\n",
            "cores=6 vcpus=2",
        ),
        (
            "args: -cpu host\nballoon: 0\ncores: 2\nhotplug: cpu\nmemory: 65536\n",
            "balloon=65536 shares=0",
        ),
        (
            "balloon: 0\ncores: 6\nhotplug: cpu\nmemory: 65536\n",
            "balloon=65536 shares=0",
        ),
        (
            "template: 1\ncores: 2\n",
            "hotplug=network,disk,cpu,usb cores=6 vcpus=2",
        ),
    ] {
        let advice = advice(config, &here);
        assert_eq!(words(&advice), set, "{config}: {:?}", advice.not_advised);
        assert!(
            !set.is_empty() || !advice.not_advised.is_empty(),
            "{config}: nothing is reported"
        );
        assert!(advice.lines.iter().all(|line| !line.why.is_empty()));
    }
}

#[test]
fn a_guest_that_could_have_a_single_gibibyte_after_the_power_cycle_is_warned_of() {
    let config = VmConfig::parse("ostype: l26\nmemory: 8192\n");
    let advice = advise(&config, &places(6, &[]), wish(6), Methods::DIMMS);
    let unknown = advice.not_known.join(" ");
    assert!(
        unknown.contains("only 1 GiB after the power cycle"),
        "{unknown}"
    );
}

#[test]
fn the_balloon_makes_room_where_it_can() {
    let mut here = places(6, &[]);
    let plain = "ostype: l26\ncores: 6\nhotplug: cpu\nmemory: 33792\n";
    let balloon = "memory=65536 balloon=34522 shares=0";
    for (more, set) in [
        ("", balloon),
        ("balloon: 0", balloon),
        ("balloon: 33000\nshares: 0", "memory=65536 balloon=33730"),
        ("balloon: 20000\nshares: 0", "memory=65536 balloon=20730"),
        ("balloon: 20000", balloon),
        ("memory: 8192", "memory=65536 balloon=9504 shares=0"),
        ("hostpci0: 01:00.0", ""),
        ("ostype: win11", ""),
        ("cpu: kvm32", ""),
    ] {
        assert_eq!(
            words(&advice(&format!("{plain}{more}\n"), &here)),
            set,
            "{more}"
        );
    }
    here.memory = Some(Mib(40_000));
    assert!(words(&advice(plain, &here)).starts_with("memory=40000 "));
}

#[test]
fn dimms_are_advised_only_on_request_and_never_below_a_balloon() {
    let of = |more: &str, methods| {
        let config = VmConfig::parse(&format!(
            "ostype: l26\ncores: 6\nhotplug: cpu\nmemory: 4000\n{more}\n"
        ));
        advise(&config, &places(6, &[]), wish(6), methods)
    };
    let unasked = of("", ALL);
    assert_eq!(words(&unasked), "memory=32768 balloon=4662 shares=0");
    let dimms = "hotplug=cpu,memory numa=1 memory=4096";
    assert_eq!(words(&of("", Methods::DIMMS)), dimms);
    assert_eq!(
        words(&of("balloon: 4000", Methods::DIMMS)),
        format!("{dimms} balloon=4096")
    );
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
        advise(&config, &places(6, &[]), wish(6), methods)
    };
    for method in [
        MemoryMethod::Auto,
        MemoryMethod::Balloon,
        MemoryMethod::VirtioMem,
    ] {
        assert_eq!(words(&of(method)), "");
    }
    assert!(of(MemoryMethod::Auto).obstacles[&Resource::Memory].contains("`memory.method: dimm`"));
    let asked = of(MemoryMethod::Dimm);
    assert_eq!(words(&asked), "hotplug=network,disk,memory,usb numa=1");
    let unknown = asked.not_known.concat();
    assert!(
        unknown.contains("Windows") && !unknown.contains("udev"),
        "{unknown}"
    );
}

#[test]
fn no_advice_changes_a_running_guest_whose_new_size_is_pending() {
    let wish = TargetSize {
        memory: Mib::gib(12),
        ..wish(6)
    };
    let of = |pending: &str| {
        let active = "ostype: l26\ncores: 4\nhotplug: cpu\nmemory: 8192\n";
        let config = VmConfig::parse(&format!("{active}[PENDING]\n{pending}\n"));
        words(&advise_running(
            &config,
            &config.configured_options(),
            &places(6, &[]),
            wish,
            ALL,
        ))
    };
    assert_eq!(of("memory: 6144"), "cores=6 vcpus=4");
    assert_eq!(of("cores: 2"), "memory=12288 balloon=8294 shares=0");
    assert_eq!(
        of("memory: 10240"),
        "cores=6 vcpus=4 memory=12288 balloon=10295 shares=0"
    );
}

#[test]
fn a_large_ceiling_is_made_up_for_and_each_cost_is_named() {
    let config = VmConfig::parse("ostype: l26\ncores: 2\nmemory: 1024\n");
    let wish = TargetSize {
        memory: Mib::gib(4),
        ..wish(6)
    };
    let advice = advise(&config, &places(6, &[]), wish, ALL);
    assert!(
        words(&advice).ends_with("memory=4096 balloon=1246 shares=0"),
        "{advice:?}"
    );
    let costs = advice.costs.concat();
    for cost in ["one queue", "fewer CPUs", "tmpfs", "hibernation"] {
        assert_eq!(costs.matches(cost).count(), 1, "{cost}");
    }
    let prepared = advice.applied_to(&config);
    assert!(
        advise(&prepared, &places(6, &[]), wish, ALL)
            .costs
            .is_empty()
    );
}

#[test]
fn the_smallest_node_that_high_availability_may_use_bounds_the_cores() {
    let config = "cores: 2\nmemory: 65536\n";
    assert!(words(&advice(config, &places(6, &[("pve2", Some(4))]))).contains("cores=4"));
    let silent = advice(config, &places(6, &[("pve2", None)]));
    assert_eq!(words(&silent), "");
    assert!(silent.not_advised[0].contains("not known"), "{silent:?}");
}

#[test]
fn dimms_are_advised_only_as_far_as_vhost_allows_and_the_remedy_is_named() {
    let remedy = "options vhost max_mem_regions=509";
    let of = |mib: u64, places: &StartNodes| {
        let card = "net0: virtio=BC:24:11:00:00:01,bridge=vmbr0";
        let config = VmConfig::parse(&format!("ostype: l26\nmemory: {mib}\n{card}\n"));
        advise(&config, places, wish(6), Methods::DIMMS)
    };
    let mut places = places(6, &[("pve2", Some(6))]);
    for (mib, is_advised, what) in [
        (8192, true, "memory above 41 GiB"),
        (41_984, false, "memory hotplug"),
        (61_440, false, "memory hotplug"),
    ] {
        let advice = of(mib, &places);
        assert_eq!(words(&advice).contains("numa=1"), is_advised, "{advice:?}");
        let [why] = &advice.not_advised[..] else {
            panic!("{advice:?}")
        };
        let start = format!("the VM does not get {what}, because ");
        assert!(why.starts_with(&start) && why.contains(remedy), "{why}");
        assert!(!advice.not_known.concat().contains("max_mem_regions"));
    }

    places.here.limits.vhost_regions = Some(509);
    places.others[0].1 = places.here;
    let raised = of(61_440, &places);
    assert!(words(&raised).ends_with("memory=62464"), "{raised:?}");
    assert_eq!(raised.not_advised, Vec::<String>::new());
    assert!(raised.not_known.concat().contains("max_mem_regions"));
}

#[test]
fn advice_that_was_followed_is_not_given_again() {
    let here = places(6, &[]);
    let config = VmConfig::parse("ostype: l26\ncores: 2\nmemory: 2100\nballoon: 0\n");
    let first = advise(&config, &here, wish(6), ALL);
    let settings = first.settings();
    let next = config.with(&settings.iter().collect::<Vec<_>>());
    let again = advise(&next, &here, wish(6), ALL);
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
        let advice = advise(&config, &places, wish(cpus), methods);
        if !advice.lines.is_empty() {
            let settings = advice.settings();
            let next = config.with(&settings.iter().collect::<Vec<_>>());
            let refused = places.start_obstacles(&next).into_iter().find(|o| matches!(o, Obstacle::Refused { .. }));
            prop_assert_eq!(refused, None);
            let has_new_dimms = next.hotplug.contains(&Hotplug::Memory) && !config.hotplug.contains(&Hotplug::Memory);
            prop_assert!(!has_new_dimms || !ceiling && next.memory_given() == next.memory);
            prop_assert!(next.memory_given() >= config.memory_given());
            prop_assert!(next.vcpus.is_none_or(|vcpus| vcpus <= next.max_vcpus()));
            prop_assert!(next.plugged_vcpus() <= config.plugged_vcpus().max(1));
            prop_assert_eq!(advise(&next, &places, wish(cpus), methods).lines, vec![]);
        }
    }
}

#[test]
fn a_vm_without_arch_has_the_architecture_of_its_node() {
    let root = tempfile::tempdir().unwrap();
    let layout = vm_autoscale_host::paths::Layout::new(root.path());
    std::fs::create_dir_all(layout.proc()).unwrap();
    for (cpu, arch, gets_hotplug) in [
        ("vendor_id\t: GenuineIntel", "", true),
        ("CPU implementer\t: 0x41", "", false),
        ("CPU implementer\t: 0x41", "arch: x86_64\n", true),
    ] {
        std::fs::write(
            layout.proc().join("cpuinfo"),
            format!("processor\t: 0\n{cpu}\n\n"),
        )
        .unwrap();
        let mut places = places(16, &[]);
        places.here.limits.is_arm = DimmLimits::read(&layout).is_arm;
        let settings = advice(
            &format!("{arch}cores: 2\nmemory: 2048\nostype: l26\n"),
            &places,
        )
        .settings();
        assert_eq!(
            settings.iter().any(|it| it.option == "hotplug"),
            gets_hotplug,
            "{cpu} {arch}"
        );
    }
}
