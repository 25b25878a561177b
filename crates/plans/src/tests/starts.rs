//! The default preparation: which VMs get the device, where they start, and what they keep.

use super::orders::Killed;
use super::proxmox::ORIGINAL;
use super::*;
use vm_autoscale_model::{CpuMethod, Hindrance};
use vm_autoscale_options::start_rules::{Obstacle, obstacles};
use vm_autoscale_options::{Hotplug, VmConfig};

const FOLDER: &str = "-virtfs local,id=data,path=/tank/data,security_model=none,mount_tag=data";
/// The device that 0.7.0 gave to a VM of 4 GiB.
const WIDE_DEVICE: &str = "-m maxmem=512G -object memory-backend-ram,id=vmas-mem,size=4096M,reserve=off -device \
    virtio-mem-pci,id=vmas,memdev=vmas-mem,bus=pci.2,addr=0x1e,memaddr=0x7f00000000,unplugged-inaccessible=off";

/// The quick start for a running VM with these `options` beside the original ones.
pub(super) fn quick_start(options: &str) -> Node {
    Node::with_range(&format!("{ORIGINAL}{options}")).automatic()
}

pub(super) fn prepared() -> Node {
    let node = quick_start("");
    node.settle();
    node.power_cycle();
    node.settle();
    node
}

impl Node {
    pub(super) fn next(&self) -> VmConfig {
        self.guest().config.next().clone()
    }

    fn has_range(&self) -> bool {
        let next = self.next();
        next.vcpu_slots.is_some() && next.virtio_mem.is_some()
    }

    /// `qm set --args`, or Revert with the active value.
    pub(super) fn set_args(&self, args: Option<&str>) {
        let mut lines = self.guest().lines;
        lines.set_pending("args", args);
        self.put(&lines.text());
    }

    fn hindrance(&self, resource: Resource) -> Option<Hindrance> {
        let order = PrepareOrder::for_limits(vm());
        let reach = self.run(Prepare::new(order, true)).0.prepared.reach;
        let mut ranges = reach.ranges.into_iter();
        ranges.find(|range| range.resource == resource)?.hindrance
    }

    pub(super) fn move_to(&mut self, cpus: u32, address_bits: u32) {
        self.places.here.cpus = Some(cpus);
        self.places.here.limits.address_bits = Some(address_bits);
    }

    pub(super) fn starts(&self) -> bool {
        let found = obstacles(&self.next(), self.places.here);
        !found.iter().any(|it| matches!(it, Obstacle::Refused { .. }))
    }
}

#[test]
fn auto_leaves_a_vm_that_is_not_known_to_take_the_device_and_names_a_method_that_works() {
    for (options, obstacle, method) in [
        ("hookscript: local:snippets/first-boot\n", "hookscript", Some(MemoryMethod::VirtioMem)),
        ("args: -spice port=1,password=secret\n", "`-spice`", Some(MemoryMethod::VirtioMem)),
        ("virtiofs0: share\n", "`qm set 101 --memory 8192 --balloon 4096 --shares 0`", None),
        ("memory: 256\n", "below 512 MiB", Some(MemoryMethod::VirtioMem)),
        ("hostpci0: 01:00.0\n", "passthrough", Some(MemoryMethod::Dimm)),
        ("args: -numa node\n", "`-numa`", None),
    ] {
        let node = quick_start(options);
        let before = node.next();
        node.settle();
        let next = node.next();
        assert_eq!(
            (next.virtio_mem, next.memory, next.balloon),
            (None, before.memory, None),
            "{options}"
        );
        let Some(Hindrance::Blocked { why }) = node.hindrance(Resource::Memory) else {
            panic!("{options}: {:?}", node.hindrance(Resource::Memory))
        };
        assert!(why.contains(obstacle) && !why.contains("secret"), "{why}");
        let Some(method) = method else {
            assert!(!why.contains("memory.method"), "{why}");
            continue;
        };
        let name = serde_json::to_value(method).unwrap();
        assert!(why.contains(&format!("`memory.method: {}`", name.as_str().unwrap())), "{why}");
        let node = node.with_method(method);
        node.settle();
        let next = node.next();
        let grows = next.virtio_mem.is_some() || next.hotplug.contains(&Hotplug::Memory);
        assert!(grows, "{options}");
    }
}

#[test]
fn auto_gives_the_device_beside_arguments_that_were_tried() {
    let ignition = format!("-fw_cfg 'name=opt/a,string={}'", "mkdir -m 700 a;".repeat(400));
    for options in [
        "args: -cpu kvm64,+sse3\n".to_owned(),
        "args: -device ivshmem-plain,memdev=a -object memory-backend-file,id=a,size=32M\n"
            .to_owned(),
        format!("args: {FOLDER} {ignition}\n"),
        "hookscript: local:snippets/make-room.sh\n".to_owned(),
    ] {
        let node = quick_start(&options);
        let before = node.next().args;
        node.settle();
        assert!(node.next().virtio_mem.is_some(), "{options}");
        assert_eq!(node.next().args, before);
    }
}

#[test]
fn the_method_overrules_the_list_but_no_conflict() {
    let ignition = format!("-fw_cfg 'string={}'", "a".repeat(6000));
    for (args, has_device) in [("-spice port=1", true), (&format!("{ignition} -m 1024"), false)] {
        let node = quick_start(&format!("args: {args}\n")).with_method(MemoryMethod::VirtioMem);
        node.settle();
        assert_eq!(node.next().virtio_mem.is_some(), has_device);
    }
}

#[test]
fn a_vm_with_its_own_balloon_device_gets_no_second_one() {
    for method in [MemoryMethod::Auto, MemoryMethod::VirtioMem] {
        let node =
            quick_start("args: -device virtio-balloon-pci\nballoon: 0\n").with_method(method);
        node.settle();
        assert!(!node.next().has_balloon());
    }
}

#[test]
fn the_disks_keep_the_queues_of_the_configured_vcpus() {
    let node = prepared();
    let queues = || node.next().vcpu_slots.unwrap().size;
    assert_eq!(queues(), 2);
    node.qm("cores=3");
    node.settle();
    assert_eq!(queues(), 3);
    node.run(UndoPrepare::new(vm(), true));
    assert_eq!(node.guest().lines.at_next_start("args"), None);
}

#[test]
fn the_method_balloon_only_names_the_ceiling_and_uses_it_once_the_admin_has_set_it() {
    let node = quick_start("").with_method(MemoryMethod::Balloon).stopped();
    node.settle();
    assert_eq!(node.values(), [0, 2, 0, 4096]);
    let hindrance = format!("{:?}", node.hindrance(Resource::Memory));
    assert!(
        hindrance.contains("`qm set 101 --memory 8192 --balloon 4096 --shares 0`"),
        "{hindrance}"
    );
    node.qm("memory=8192 balloon=4096 shares=0");
    node.settle();
    assert_eq!((node.values(), node.hindrance(Resource::Memory)), ([0, 2, 4096, 8192], None));
}

#[test]
fn a_cpu_limit_follows_the_cores_and_gives_way_to_the_admins_own_in_the_end() {
    let mut node = quick_start("cpulimit: 8\n").stopped();
    node.settings.profiles.get_mut("default").unwrap().cpu.method = CpuMethod::Cpulimit;
    let cpu = || {
        node.settle();
        let next = node.next();
        (next.cores, next.plugged_vcpus(), next.cpulimit.map(|limit| limit.ceil()))
    };
    assert_eq!(cpu(), (2, 4, Some(2)));
    node.qm("cores=4");
    assert_eq!(cpu(), (4, 8, Some(4)));
    node.run(UndoPrepare::new(vm(), true));
    assert_eq!(cpu(), (4, 4, Some(8)));
}

#[test]
fn cpu_hotplug_makes_way_for_the_slots_and_the_slots_for_the_admins_hotplug() {
    let node = quick_start("hotplug: disk,cpu\n").stopped();
    node.settle();
    assert!(node.has_range() && !node.next().hotplug.contains(&Hotplug::Cpu));
    node.run(UndoPrepare::new(vm(), true));
    assert_eq!(node.guest().lines.active("hotplug"), Some("disk,cpu"));

    let node = prepared().stopped();
    node.qm("hotplug=cpu");
    node.settle();
    assert!(node.next().vcpu_slots.is_none() && node.next().hotplug.contains(&Hotplug::Cpu));
}

#[test]
fn an_excluded_vm_gets_the_repairs_without_which_it_would_not_start() {
    let mut node = prepared().stopped();
    node.move_to(32, 46);
    node.set("tags", "no-autoscale");
    node.qm("cores=24");
    assert!(!node.starts());
    node.settle();
    assert!(node.starts());
    assert_eq!(node.next().plugged_vcpus(), 24);
}

#[test]
fn a_vm_that_arrives_on_a_smaller_node_is_repaired_for_it() {
    let mut node = quick_start(&format!("args: {WIDE_DEVICE} {FOLDER}\ncores: 6\n")).stopped();
    node.settle();
    node.set("args", &format!("{WIDE_DEVICE} {FOLDER}"));
    node.move_to(8, 39);
    assert!(!node.starts());
    assert_eq!(node.findings().len(), 1, "{:?}", node.findings());
    node.settle();
    let next = node.next();
    assert!(node.starts());
    assert_eq!((next.cores, next.vcpus), (6, None));
    assert_eq!(next.virtio_mem.unwrap().size, Mib(4096));
    assert_eq!(next.args.words().join(" "), FOLDER);
}

#[test]
fn a_wide_device_is_narrowed_when_its_vm_has_stopped() {
    let mut node = quick_start(&format!("args: {WIDE_DEVICE}\n"));
    node.settings.profiles.get_mut("default").unwrap().prepare = false;
    node.settle();
    assert_eq!(node.guest().config.pending, [""; 0]);
    let node = node.stopped();
    node.settle();
    assert!(node.guest().text.contains("args: -m maxmem=128G "));
}

#[test]
fn an_argument_that_hides_kvm_takes_the_slots_back() {
    let node = prepared();
    node.set_args(Some("-cpu host,kvm=off"));
    node.settle();
    let next = node.next();
    assert_eq!((next.cores, next.vcpus), (2, None));
    assert!(next.vcpu_slots.is_none() && next.virtio_mem.is_some());
}

#[test]
fn arguments_that_are_added_by_hand_survive_a_pending_preparation_and_a_pending_undo() {
    let node = quick_start("");
    node.settle();
    node.put(&format!("args: {FOLDER}\n{}", node.guest().text));
    node.settle();
    node.power_cycle();
    assert!(node.has_range());
    assert_eq!(node.next().args.words().join(" "), FOLDER);

    node.run(UndoPrepare::new(vm(), true));
    node.put(&node.guest().text.replacen(FOLDER, &format!("{FOLDER} -rtc base=utc"), 1));
    node.settle();
    assert_eq!(node.guest().lines.at_next_start("args"), Some(&*format!("{FOLDER} -rtc base=utc")));
    assert!(!node.record().unwrap().contains("tank"));
}

#[test]
fn pending_arguments_of_the_admin_have_precedence_over_the_active_ones() {
    let node = quick_start("args: -rtc base=utc\n");
    node.set_args(Some(FOLDER));
    node.settle();
    assert!(node.has_range());
    assert_eq!(node.next().args.words().join(" "), FOLDER);
}

#[test]
fn a_second_line_for_args_gets_a_warning() {
    let node = prepared();
    node.put(&format!("args: {FOLDER}\n{}", node.guest().text));
    assert!(node.findings()[0].contains("several lines for args"));
}

#[test]
fn the_agent_restores_a_range_that_a_tool_or_a_rollback_has_taken() {
    let events: [fn(&Node); 2] = [|it| it.set_args(Some(FOLDER)), |it| it.roll_back("s0")];
    for (number, event) in events.into_iter().enumerate() {
        let node = quick_start("");
        node.snapshot("s0");
        node.settle();
        node.power_cycle();
        node.settle();
        event(&node);
        node.settle();
        assert!(node.has_range(), "{number}: {}", node.guest().text);
    }
}

#[test]
fn the_agent_gives_up_after_revert_an_undo_or_a_tool_that_keeps_undoing() {
    let reverted = quick_start("");
    reverted.settle();
    reverted.revert();
    reverted.set_args(None);

    let undone = prepared();
    undone.run(UndoPrepare::new(vm(), true));

    let contested = quick_start("").stopped();
    for _ in 0..4 {
        contested.settle();
        assert!(contested.has_range());
        contested.qm("args=");
    }

    for node in [reverted, undone, contested] {
        node.settle();
        node.power_cycle();
        node.settle();
        assert_eq!(node.next().own_args(), Default::default());
        assert_eq!(node.hindrance(Resource::Memory), Some(Hindrance::PreparationReverted));
        node.run(Prepare::new(PrepareOrder::for_limits(vm()), false));
        assert!(node.has_range());
    }
}

#[test]
fn after_a_kill_at_any_write_the_agent_completes_each_kind_of_preparation() {
    let methods = [MemoryMethod::Auto, MemoryMethod::Dimm];
    for (method, with_cpu) in methods.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let new = || {
            let mut node = quick_start("").with_method(method);
            let own = node.settings.profiles.get_mut("default").unwrap();
            own.relative.cpu_max.take_if(|_| !with_cpu);
            node
        };
        let whole = new();
        whole.settle();
        for writes in 0..3 {
            let node = new();
            let mut command = Prepare::automatic(vm(), Due::Preparation, false);
            assert!(node.plan(&mut command).unwrap().steps.is_empty());
            let (guest, plan) = (node.guest(), node.plan(&mut command).unwrap());
            let Some(Step::Edit(edit)) = plan.steps.first() else { panic!("{:?}", plan.steps) };
            let killed = Killed(&node.files, writes.into());
            assert!(edit.apply(&killed, &guest, &guest, true).is_err());
            node.settle();
            assert_eq!(node.guest().text, whole.guest().text, "{method:?} {writes}");
            // A preparation that was never written is not one that a tool has undone.
            assert!(!node.record().unwrap().contains("repeated"));
        }
    }
}
