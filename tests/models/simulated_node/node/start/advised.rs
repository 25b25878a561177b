//! Checks that VMs start with the options that the product advises. The tests apply the advice to every configuration,
//! and start the VM by the rules of the simulated node and, if there is one, with a real QEMU.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use vm_autoscale_model::{Cores, Mib};
use vm_autoscale_options::advice::deflation;
use vm_autoscale_options::ladder::DimmLimits;
use vm_autoscale_options::{Methods, StartNode, StartNodes, TargetSize, VmConfig, advice_for};

use super::*;

const CPUS: u32 = 12;

/// All VM configurations in tests/data: the files, and the outputs of recorded commands.
fn recorded() -> Vec<String> {
    let mut all = BTreeSet::new();
    let mut folders = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("../../data")];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            let is = |kind: &str| path.extension().is_some_and(|extension| extension == kind);
            if path.is_dir() {
                folders.push(path);
            } else if is("conf") {
                all.insert(fs::read_to_string(path).unwrap());
            } else if is("txt") {
                let text = fs::read_to_string(path).unwrap();
                let configs = text.split("\n--- config ").skip(1);
                let configs =
                    configs.filter_map(|part| part.split_once('\n')?.1.split("\n---").next());
                all.extend(configs.filter(|text| text.contains("memory: ")).map(str::to_owned));
            }
        }
    }
    // Only containers have a root file system in their configuration.
    all.retain(|text| !text.contains("rootfs: "));
    all.into_iter().collect()
}

fn any_config() -> impl Strategy<Value = String> {
    let line = prop_oneof![
        (1u32..6).prop_map(|n| format!("sockets: {n}")),
        (1u32..14).prop_map(|n| format!("cores: {n}")),
        (1u32..10).prop_map(|n| format!("vcpus: {n}")),
        (2u64..90).prop_map(|n| format!("memory: {}", n * 256)),
        (16u64..20_000).prop_map(|n| format!("memory: {n}")),
        (30u64..64).prop_map(|n| format!("memory: {}\nnet0: virtio,bridge=vmbr0", n * 1024)),
        (0u64..3000).prop_map(|n| format!("balloon: {n}")),
        prop::sample::select(vec![
            "hotplug: cpu",
            "hotplug: memory",
            "hotplug: cpu,memory,disk",
            "hotplug: 0",
            "hotplug: 1",
            "numa: 1",
            "numa: 1",
            "numa0: cpus=0,memory=2048",
            "numa0: cpus=0-1,hostnodes=0,memory=4096,policy=bind",
            "virtiofs0: share",
            "hugepages: 2",
            "hostpci0: 01:00.0",
            "arch: aarch64",
            "machine: virt",
            "machine: q35",
            "machine: viommu=virtio",
            "machine: viommu=virtio,type=virt",
            "machine: pc-i440fx-2.6",
            "args: -cpu host,kvm=off",
            "args: -smp 4,maxcpus=8",
            "args: -device virtio-rng-pci",
            "amd-sev: type=std",
            "cpu: kvm32",
            "cpu: qemu64",
            "cpu: qemu32",
            "cpu: kvm64,phys-bits=36",
            "affinity: 0-3",
            "ostype: win11",
            "ostype: l26",
        ])
        .prop_map(str::to_owned),
    ];
    // DIMMs are advised only for Linux. A later line can name another system.
    prop::collection::vec(line, 1..9)
        .prop_map(|lines| format!("ostype: l26\n{}\n", lines.join("\n")))
}

/// The active options of a configuration. As in Proxmox VE, the last line of an option counts.
fn options(text: &str) -> Config {
    let active = text.lines().take_while(|line| !line.starts_with('['));
    let pairs =
        active.filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(": "));
    pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
}

/// The configuration with the advised options, and their number; `None` if nothing is advised.
fn followed(text: &str) -> Option<(Config, usize)> {
    let node = StartNode {
        cpus: Some(CPUS),
        limits: DimmLimits {
            address_bits: Some(48),
            vhost_regions: Some(VHOST_REGIONS as u32),
            is_arm: false,
        },
    };
    let places = StartNodes {
        virtio_mem: Default::default(),
        cpus_elsewhere: Default::default(),
        ceiling: None,
        here: node,
        others: Vec::new(),
        memory: Some(Mib::gib(128)),
    };
    let wish = TargetSize {
        cpu: Cores::whole(16),
        // Half of the VMs get a maximum that the balloon can serve.
        memory: match text.len() % 2 {
            0 => Mib::gib(96),
            _ => Mib(memory_mib(&options(text)) * 3 / 2),
        },
        host_cpus: CPUS,
    };
    let all = Methods {
        vcpus: true,
        cpu_limit: false,
        dimms: true,
        balloon: true,
        ceiling: true,
        ..Methods::NONE
    };
    let lines = options(text).into_iter().map(|(key, value)| format!("{key}: {value}\n"));
    let advice = advice_for(&VmConfig::parse(&lines.collect::<String>()), &places, wish, all);
    let mut config = options(text);
    // Advice that does not claim to know the start need not repair a VM that does not start.
    if advice.start == vm_autoscale_model::Start::Unknown && start(&config).is_err() {
        return None;
    }
    for line in &advice.lines {
        match line.setting.target() {
            (option, Some(value)) => config.insert(option.to_owned(), value.to_owned()),
            (option, None) => config.remove(option),
        };
    }
    let args =
        advice.own_args(Default::default()).written_to(config.get("args").map(String::as_str));
    config.extend(args.map(|args| ("args".to_owned(), args)));
    if deflation::obstacle(&advice.applied_to(&VmConfig::parse(text))).is_none() {
        let args = deflation::added_to(config.get("args").map(String::as_str));
        config.insert("args".to_owned(), args);
    }
    let changes = advice.lines.len() + usize::from(advice.vcpu_slots.is_some());
    (changes > 0).then_some((config, changes))
}

fn start(config: &Config) -> Result<()> {
    Machine::start(config, 20_000, CPUS)?.connect_vhost(config, VHOST_REGIONS)
}

#[test]
fn the_advised_configurations_of_recorded_vms_start() {
    let all = recorded();
    let advised: Vec<_> = all.iter().filter_map(|text| followed(text)).collect();
    println!("{} of {} configurations are advised", advised.len(), all.len());
    assert!(advised.len() >= 20);
    for (config, _) in advised {
        let started = start(&config);
        assert!(started.is_ok(), "{:?}: {config:#?}", started.err());
    }
}

#[test]
fn every_advised_configuration_starts() {
    let advised = any_config().prop_filter_map("no advice", |text| followed(&text));
    proptest!(ProptestConfig::with_cases(3000), |((config, _) in advised)| {
        let started = start(&config);
        prop_assert!(started.is_ok(), "{:?}: {config:#?}", started.err());
    });
}

/// The CPU and memory part of the command line that Proxmox VE creates for `config`, for software emulation.
fn arguments(config: &Config, machine: &Machine) -> Vec<String> {
    let (sockets, cores) = machine.topology.configured;
    let boot = machine.boot_memory / MIB;
    let memory = if machine.memory_hotplug {
        format!("size={boot},slots=255,maxmem=65536M")
    } else {
        boot.to_string()
    };
    let mut all = vec!["-smp".to_owned(), machine.topology.option.clone(), "-m".to_owned(), memory];
    let cpu = config.get("cpu").map_or("", String::as_str).split(',').next().unwrap_or_default();
    let model = match cpu {
        "kvm32" | "qemu32" | "qemu64" => cpu,
        _ => "kvm64",
    };
    let mut push = |option: &str, value: String| all.extend([option.to_owned(), value]);
    push("-cpu", model.to_owned());
    for index in 1..=machine.topology.devices.len() as u32 {
        let (socket, core) = (index / cores, index % cores);
        let place = format!("id=cpu{},socket-id={socket},core-id={core},thread-id=0", index + 1);
        push("-device", format!("{model}-x86_64-cpu,{place}"));
    }
    // A ceiling can exceed the machine that runs the test, so QEMU must not reserve the memory.
    let backend =
        |id: &str, mib: f64| format!("memory-backend-ram,id={id},size={mib}M,reserve=off");
    if machine.numa {
        for socket in 0..sockets {
            let part = boot as f64 / f64::from(sockets);
            push("-object", backend(&format!("ram-node{socket}"), part));
            let (low, high) = (socket * cores, (socket + 1) * cores - 1);
            push(
                "-numa",
                format!("node,nodeid={socket},cpus={low}-{high},memdev=ram-node{socket}"),
            );
        }
    } else {
        push("-object", backend("ram", boot as f64));
        push("-machine", "memory-backend=ram".to_owned());
    }
    for dimm in &machine.dimms {
        push("-object", format!("memory-backend-ram,id={},size={}M", dimm.memdev, dimm.size / MIB));
        push(
            "-device",
            format!("pc-dimm,id={},memdev={},node={}", dimm.id, dimm.memdev, dimm.node),
        );
    }
    if machine.balloon.is_some() {
        push("-device", "virtio-balloon-pci,id=balloon0".to_owned());
    }
    all.extend(extra_arguments(config).map(str::to_owned));
    all
}

/// Starts a real QEMU up to the first instruction and ends it. The error is the output of QEMU.
fn qemu(arguments: &[String]) -> Result<(), String> {
    let fixed =
        "-accel tcg -machine pc -nodefaults -display none -serial none -monitor none -S -qmp stdio";
    let mut child = Command::new("qemu-system-x86_64")
        .args(fixed.split(' '))
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|e| e.to_string())?;
    let orders = b"{\"execute\":\"qmp_capabilities\"}\n{\"execute\":\"quit\"}\n";
    // A QEMU that refused the start does not read its input.
    child.stdin.take().unwrap().write_all(orders).ok();
    let output = child.wait_with_output().map_err(|e| e.to_string())?;
    if output.status.success() {
        Ok(())
    } else {
        Err(String::from_utf8_lossy(&output.stderr).into_owned())
    }
}

#[test]
#[ignore = "needs QEMU"]
fn the_advised_configurations_start_in_a_real_qemu() {
    let mut runner = TestRunner::deterministic();
    let any = any_config();
    let mut generated = Vec::new();
    while generated.len() < 40 {
        let text = any.new_tree(&mut runner).unwrap().current();
        // Options that software emulation on this machine cannot have: other architectures, devices of a node, and huge
        // pages.
        let not_here = [
            "aarch64",
            "virt",
            "hostpci",
            "hugepages",
            "amd-sev",
            "i440fx-2.6",
            "kvm=off",
            "numa0",
        ];
        // With or without advice, QEMU refuses a `maxcpus` in `args` that is no multiple of the cores of all sockets.
        let count = |key: &str| options(&text).get(key).map_or(1, |n| n.parse().unwrap());
        let never_starts =
            text.contains("maxcpus=8") && !8_u32.is_multiple_of(count("sockets") * count("cores"));
        if !never_starts && !not_here.iter().any(|word| text.contains(word)) {
            generated.extend(followed(&text));
        }
    }
    let recorded = recorded();
    let recorded = recorded.iter().filter_map(|text| followed(text));
    // The recorded configurations refer to a kernel that does not exist here.
    let recorded = recorded.map(|(mut config, lines)| {
        config.remove("args");
        (config, lines)
    });
    let (mut lines, mut started) = (0, 0);
    for (config, advised) in generated.into_iter().chain(recorded) {
        let machine = Machine::start(&config, 20_000, CPUS).unwrap();
        if let Err(why) = qemu(&arguments(&config, &machine)) {
            panic!("{why}\n{config:#?}");
        }
        (lines, started) = (lines + advised, started + 1);
    }
    println!("{started} configurations with {lines} lines of advice were started");
    assert!(lines >= 40, "{lines} lines of advice were started");
}

#[test]
#[ignore = "needs QEMU"]
fn a_real_qemu_refuses_the_configurations_that_the_simulated_qemu_refuses() {
    let config = |text: &str| options(text);
    for (text, args, words) in [
        ("cores: 4\nvcpus: 2\nhotplug: cpu\n", "-cpu qemu64", "nvalid CPU type"),
        ("cores: 4\nvcpus: 2\nhotplug: cpu\n", "-smp 4,maxcpus=8", "exists"),
        (
            "sockets: 2\nnuma: 1\nmemory: 2048\nhotplug: memory\ncpu: kvm32\n",
            "",
            "phys-bits too low",
        ),
    ] {
        let mut config = config(text);
        let refused = |config: &Config| Machine::start(config, 20_000, CPUS).is_err();
        // The layout is computed without the option that prevents the start, because the refused VM has none.
        let calm: BTreeMap<_, _> =
            config.clone().into_iter().filter(|(key, _)| key != "cpu").collect();
        let machine = Machine::start(&calm, 20_000, CPUS).unwrap();
        if !args.is_empty() {
            config.insert("args".to_owned(), args.to_owned());
        }
        assert!(refused(&config), "{text}");
        let why = qemu(&arguments(&config, &machine)).unwrap_err();
        assert!(why.contains(words), "{text}{args}: {why}");
    }
}
