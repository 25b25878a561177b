//! Tests the capabilities of each kind of guest.

use super::*;
use crate::qmp::{Balloon, GuestStats, MemorySize, Status};

const NOW: Moment = Moment::from_millis(1_800_000_000_000);
const WISH: TargetSize = TargetSize { cpu: Cores::whole(8), memory: Mib::gib(16), host_cpus: 16 };

/// The answers of QEMU for a Linux guest with `dimms` MiB on top of `base`, whose balloon driver reported `silence`
/// seconds ago.
fn answers(base: u64, dimms: u64, silence: Option<u64>) -> Answers {
    let last_update = silence.map(|seconds| NOW - Duration::from_secs(seconds));
    Answers {
        status: Ok(Status { running: true, word: "running".into() }),
        vcpus: Err("not asked".into()),
        balloon: Ok(Some(Balloon { actual: Mib(base + dimms), max_mem: None })),
        disk_reads: None,
        halt_polling: None,
        cut_off: None,
        repeats_sizes: false,
        guest_stats: Ok(Some(GuestStats {
            fetched: None,
            digest: 0,
            last_update,
            total: Some(Mib(base + dimms)),
            free: None,
            available: Some(Mib(512)),
            disk_caches: None,
            swap_in: None,
            swap_out: None,
            major_faults: None,
            oom_kills: None,
            alloc_stalls: None,
            direct_reclaims: None,
        })),
        memory: Ok(MemorySize { virtio_mem: None, base: Mib(base), plugged: Mib(dimms) }),
    }
}

fn capabilities_of(config: &str, vcpus: u32, answers: &Answers) -> Capabilities {
    let running = Running {
        answers: Ok(answers),
        vcpus: Some(vcpus),
        now: NOW,
        dimm_limits: DimmLimits { address_bits: Some(46), vhost_regions: Some(64), is_arm: false },
    };
    capabilities(&VmConfig::parse(config), Some(running), WISH)
}

const READY: &str = "cores: 8\nvcpus: 2\nmemory: 4096\nballoon: 2048\nhotplug: disk,network,usb,memory,cpu\nnuma: 1\nostype: l26\n";

fn line(set: &[Setting]) -> String {
    set.iter().map(|s| format!("--{} {}", s.option, s.value)).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_prepared_linux_moves_by_every_method() {
    let can = capabilities_of(READY, 2, &answers(1024, 3072, Some(1)));
    assert_eq!(can.vcpus.to_string(), "can change now, 1 core to 8 cores");
    assert_eq!(can.cpulimit.to_string(), "can change now, 0.1 cores to 2 cores");
    assert_eq!(can.balloon.to_string(), "can change now, 16 MiB to 4 GiB");
    assert_eq!(can.dimm.to_string(), "can change now, 1 GiB to 497 GiB");
    assert_eq!(can.sizes[..3], [Mib(1024), Mib(1536), Mib(2048)]);
    assert_eq!(can.disagreements, Vec::<String>::new());
}

#[test]
fn the_dimms_of_a_vm_with_a_virtio_card_end_where_vhost_does() {
    let config = format!("{READY}net0: virtio=BC:24:11:00:00:01,bridge=vmbr0\n");
    let can = capabilities_of(&config, 2, &answers(1024, 3072, Some(1)));
    assert_eq!(can.dimm.to_string(), "can change now, 1 GiB to 41 GiB");
    assert_eq!(can.sizes.last(), Some(&Mib::gib(41)));
}

#[test]
fn a_linux_without_hotplug_learns_what_to_set() {
    let config = "ostype: l26\ncores: 2\nmemory: 2560\n";
    let can = capabilities_of(config, 2, &answers(2560, 0, Some(1)));
    let Capability::AfterPowerCycle { set, .. } = &can.vcpus else { panic!("{}", can.vcpus) };
    assert_eq!(line(set), "--cores 8 --hotplug network,disk,cpu,usb --vcpus 2");
    let Capability::AfterPowerCycle { set, .. } = &can.dimm else { panic!("{}", can.dimm) };
    assert_eq!(line(set), "--hotplug network,disk,memory,usb --numa 1");
    assert!(can.balloon.obstacle().is_none() && can.cpulimit.obstacle().is_none());
}

#[test]
fn a_windows_guest_takes_but_does_not_give_back() {
    let config = READY.replace("l26", "win11");
    let can = capabilities_of(&config, 2, &answers(1024, 3072, Some(1)));
    assert!(!can.vcpus.shrinks() && !can.dimm.shrinks());
    assert!(can.balloon.shrinks() && can.cpulimit.shrinks());
}

#[test]
fn an_old_machine_type_gives_no_vcpu_back() {
    for (machine, shrinks) in [
        ("pc-i440fx-2.6", false),
        ("pc-q35-2.7", true),
        ("pc-i440fx-9.2+pve1", true),
        ("q35", true),
    ] {
        let can = capabilities_of(
            &format!("{READY}machine: {machine}\n"),
            2,
            &answers(1024, 3072, Some(1)),
        );
        assert_eq!(can.vcpus.shrinks(), shrinks, "{machine}");
    }
    assert!(
        capabilities_of(&format!("{READY}machine: virt\n"), 2, &answers(1024, 3072, Some(1)))
            .vcpus
            .obstacle()
            .is_some()
    );
}

#[test]
fn a_guest_whose_balloon_driver_is_silent_cannot_balloon() {
    for (silence, says) in [(None, "does not answer"), (Some(60), "silent for 60 s")] {
        let can = capabilities_of(READY, 2, &answers(1024, 3072, silence));
        assert!(can.balloon.obstacle().unwrap().to_string().contains(says), "{}", can.balloon);
    }
}

#[test]
fn a_balloon_driver_that_reports_nothing_is_not_moved() {
    let mut empty = answers(1024, 3072, Some(1));
    let Ok(Some(stats)) = &mut empty.guest_stats else { panic!("no statistics") };
    (stats.total, stats.available) = (None, None);
    let can = capabilities_of(READY, 2, &empty);
    assert!(
        can.balloon.obstacle().unwrap().to_string().contains("does not report"),
        "{}",
        can.balloon
    );
}

#[test]
fn a_vm_without_balloon_device_can_have_one_after_a_power_cycle() {
    let can = capabilities_of(
        &READY.replace("balloon: 2048", "balloon: 0"),
        2,
        &answers(1024, 3072, None),
    );
    let Capability::AfterPowerCycle { set, .. } = &can.balloon else { panic!("{}", can.balloon) };
    assert_eq!(line(set), "--delete balloon");
}

#[test]
fn the_obstacle_that_rules_out_a_method_is_named() {
    let cases = [
        ("virtiofs0: share\n", "virtiofs", false, true),
        ("numa0: cpus=0-1,memory=4096\n", "NUMA", false, true),
        ("hugepages: 2\n", "huge pages", true, false),
        ("hostpci0: 01:00\n", "passed through", true, false),
        ("args: -device vfio-pci,host=01:00.0\n", "passed through", true, false),
        ("amd-sev: type=std\n", "encrypted", true, false),
    ];
    for (key, says, dimms, balloon) in cases {
        let can = capabilities_of(&format!("{READY}{key}"), 2, &answers(1024, 3072, Some(1)));
        assert_eq!(can.dimm.obstacle().is_none(), dimms, "{key}: {}", can.dimm);
        assert_eq!(can.balloon.obstacle().is_none(), balloon, "{key}: {}", can.balloon);
        let obstacle = can.dimm.obstacle().or(can.balloon.obstacle()).unwrap().to_string();
        assert!(obstacle.contains(says), "{obstacle}");
    }
}

#[test]
fn qemu_overrides_the_configuration_and_methods_that_pve_would_get_wrong_are_blocked() {
    // Recorded in 21-divergence-after-resume.txt: the guest completed an unplug late.
    let can = capabilities_of(
        "cores: 4\nvcpus: 2\nmemory: 3072\nhotplug: memory,cpu\nnuma: 1\n",
        1,
        &answers(1024, 1536, Some(1)),
    );
    assert_eq!(can.disagreements.len(), 2);
    assert!(can.dimm.obstacle().unwrap().to_string().contains("QEMU has 2.5 GiB"), "{}", can.dimm);
    assert!(can.vcpus.obstacle().is_none(), "fewer than configured: `qm set` can put it right");
    let more = capabilities_of(
        "cores: 4\nvcpus: 2\nmemory: 2560\nhotplug: cpu\n",
        3,
        &answers(2560, 0, Some(1)),
    );
    assert!(more.vcpus.obstacle().unwrap().to_string().contains("3 in QEMU"), "{}", more.vcpus);
}

#[test]
fn qemu_started_before_hotplug_was_switched_on_has_none() {
    let can = capabilities_of(READY, 2, &answers(4096, 0, Some(1)));
    assert!(
        can.dimm.obstacle().unwrap().to_string().contains("before memory hotplug"),
        "{}",
        can.dimm
    );
}

#[test]
fn a_vm_that_does_not_run_moves_by_nothing() {
    let can = capabilities(&VmConfig::parse(READY), None, WISH);
    assert!(can.vcpus.obstacle().is_some() && can.balloon.obstacle().is_some());
}
