use super::initramfs::{append, memory_modules};
use super::vm::Origin;
use super::*;

#[test]
fn only_an_unedited_vm_with_its_own_vmid_in_args_is_a_test_vm() {
    let named = "boot:  \nname: vm-autoscale-self-test\ntags: no-autoscale\n";
    let args = "args: -append 'quiet vm_autoscale_self_test=999999 quiet'\n";
    for (more, origin) in [
        (args.to_owned(), Origin::SelfTest),
        (format!("#note\n{args}lock: backup\n\n[PENDING]\nvcpus: 1\n"), Origin::SelfTest),
        (String::new(), Origin::Other),
        (format!("#{args}"), Origin::Other),
        (args.replace("999999", "999998"), Origin::Other),
        (args.replace("999999", "9999990"), Origin::Other),
        (format!("{args}scsi0: local:vm-999999-disk-0\n"), Origin::Edited),
        (format!("{args}unused0: local:vm-999999-disk-0\n"), Origin::Edited),
        (format!("{args}[PENDING]\nsata0: local:vm-999999-disk-0\n"), Origin::Edited),
        (
            format!("{args}parent: self-test\n[self-test]\n{args}snaptime: 1\nvmstate: local:a\n"),
            Origin::SelfTest,
        ),
        (format!("[snapshot]\n{args}"), Origin::Edited),
    ] {
        let vm = "999999".parse().unwrap();
        assert_eq!(Origin::of(vm, &format!("{named}{more}")), origin, "{more}");
    }
}

#[test]
fn each_kernel_module_is_loaded_once_and_after_its_dependencies() {
    let others = "k/virtio_net.ko: k/virtio.ko\nk/virtio_pci_modern_dev.ko:\n";
    assert!(memory_modules(others).is_empty());
    let all = format!(
        "{others}k/virtio_pci.ko.xz: k/virtio.ko k/ring.ko\nk/virtio_balloon.ko: k/virtio.ko k/ring.ko\n"
    );
    assert_eq!(
        memory_modules(&all),
        ["k/ring.ko", "k/virtio.ko", "k/virtio_pci.ko.xz", "k/virtio_balloon.ko"]
    );
}

#[test]
fn the_name_and_the_content_of_an_entry_are_padded() {
    let mut archive = Vec::new();
    append(&mut archive, "/ab", 0o100_755, b"hello");
    assert_eq!(&archive[..22], b"07070100000000000081ed");
    assert_eq!(&archive[54..62], b"00000005");
    assert_eq!(&archive[94..], b"0000000300000000ab\0\0\0\0hello\0\0\0");
}

#[test]
fn the_speed_of_a_balloon_counts_only_what_the_guest_has_lost() {
    // All 512 MiB in that time would pass.
    let speed = balloon_speed(Mib(902), Mib(453), Duration::from_millis(3200));
    assert_eq!(speed, 140);
    assert_eq!(judge_balloon(speed, Mib(463)).0, StepResult::Warn);
}

#[test]
fn a_balloon_that_is_slow_or_frees_little_is_a_warning() {
    let assumed = BALLOON_FREES as u64;
    assert_eq!(judge_balloon(assumed, Mib(500)).0, StepResult::Pass);
    assert_eq!(judge_balloon(assumed - 1, Mib(500)).0, StepResult::Warn);
    assert_eq!(judge_balloon(assumed, Mib(100)).0, StepResult::Warn);
}

#[test]
fn the_name_of_the_node_is_replaced_as_a_word() {
    let text = "pvesh: /etc/pve/nodes/pve/x on 'pve', pve-manager, pve";
    assert_eq!(
        without_name(text, &"pve".parse().unwrap()),
        "pvesh: /etc/pve/nodes/NODE/x on 'NODE', pve-manager, NODE"
    );
}
