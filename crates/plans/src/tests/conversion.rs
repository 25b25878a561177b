//! The preparations of earlier releases, which overwrote `cores` or `memory`. tests/data/releases/record-preparations has the kinds of VMs.

use vm_autoscale_model::{CpuMethod, Percentage};
use vm_autoscale_options::{Hotplug, VmConfig};

use super::orders::Killed;
use super::proxmox::ORIGINAL;
use super::*;

const STAGES: [&str; 3] = ["pending", "active", "grown"];

#[expect(clippy::disallowed_methods, reason = "the test reads its recordings")]
fn recorded(stage: &str, file: &str) -> Option<String> {
    let folder =
        concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/data/releases/f51ab2ee/preparations");
    std::fs::read_to_string(format!("{folder}/{stage}/{file}")).ok()
}

impl Node {
    /// The VM of this `kind`, as 0.8.0 has left it at this `stage`.
    fn upgraded(kind: u32, stage: &str) -> Self {
        let mut node = Self::with_range("").automatic();
        node.put(&recorded(stage, &format!("{kind}.conf")).unwrap());
        node.put_record(&recorded(stage, &format!("{kind}.prepared.json")).unwrap());
        let facts = recorded(stage, &format!("{kind}.vms.json"));
        node.files.put("vm-autoscale/vms/101.json", facts.as_deref());
        let own = node.settings.profiles.get_mut("default").unwrap();
        own.relative.cpu_max =
            Percentage::try_from(if kind == 106 { "400%" } else { "200%" }.to_owned()).ok();
        match kind {
            102 => own.memory.method = MemoryMethod::Balloon,
            103 => (own.cpu.method, own.relative.memory_max) = (CpuMethod::Cpulimit, None),
            104..=106 => own.relative.memory_max = None,
            107 => own.relative.cpu_max = None,
            108 => own.memory.method = MemoryMethod::Dimm,
            _ => {}
        }
        node
    }

    fn put_record(&self, record: &str) {
        let list = format!(
            r#"{{"version":1,"ids":{{"{}":{{"node":"{}","type":"qemu","version":1}}}}}}"#,
            vm(),
            node()
        );
        self.files.put(".vmlist", Some(&list));
        self.files.put(RECORD, Some(record));
    }

    fn undo(&self) {
        self.run(UndoPrepare::new(vm(), true));
    }

    /// The options of the next start, without the notes and the identifiers that a copy replaces.
    fn options(&self) -> Vec<String> {
        self.power_cycle();
        options(&self.backup())
    }
}

fn options(text: &str) -> Vec<String> {
    let lines = text.lines().filter(|line| !line.starts_with('#') && !line.starts_with("vmgenid"));
    let mut lines: Vec<String> = lines.map(str::to_owned).collect();
    lines.sort();
    lines
}

fn plain(kind: u32) -> Vec<String> {
    options(&recorded("plain", &format!("{kind}.conf")).unwrap())
}

/// `cores`, the vCPUs at the start, and whether the VM has slots.
fn cpu(config: &VmConfig) -> (u32, u32, bool) {
    (config.cores, config.plugged_vcpus(), config.vcpu_slots.is_some())
}

#[test]
fn each_kind_gets_the_admins_cores_back_or_keeps_its_options_and_the_running_vm_stays_as_it_is() {
    for (kind, expected) in [
        (101, (2, 2, true)),
        (102, (2, 2, true)),
        (103, (2, 4, true)),
        (104, (4, 2, false)),
        (105, (2, 2, true)),
        (106, (4, 1, false)),
        (107, (2, 2, false)),
        (108, (2, 2, true)),
    ] {
        for stage in STAGES {
            let node = Node::upgraded(kind, stage);
            let before = node.guest().config;
            node.settle();
            let (guest, what) = (node.guest(), format!("{kind} {stage}"));
            assert_eq!(cpu(&guest.config), cpu(&before), "{what}");
            assert_eq!(guest.config.cpulimit, before.cpulimit, "{what}");
            assert_eq!(
                cpu(&guest.config.next_as_configured(&guest.configured)),
                expected,
                "{what}: {}",
                guest.text
            );
            assert_eq!(node.next().memory, before.next().memory, "{what}");
            assert_eq!(
                node.next().hotplug.contains(&Hotplug::Cpu),
                [104, 106].contains(&kind),
                "{what}"
            );
            assert_eq!(node.findings(), [""; 0], "{what}");
            assert_eq!(node.power_cycle(), [""; 0], "{what}");
        }
    }
}

#[test]
fn an_undo_brings_back_the_admins_file_before_and_after_the_conversion() {
    for kind in 101..=108 {
        for (stage, steps) in
            STAGES.into_iter().flat_map(|stage| (0..3).map(move |steps| (stage, steps)))
        {
            let node = Node::upgraded(kind, stage);
            if steps > 0 {
                node.settle();
            }
            if steps > 1 {
                node.power_cycle();
                node.settle();
            }
            node.undo();
            assert_eq!(node.options(), plain(kind), "{kind} {stage} {steps}");
        }
    }
}

#[test]
fn until_its_power_cycle_a_converted_vm_scales_as_before() {
    let node = Node::upgraded(101, "active");
    node.settle();
    for count in [4, 1, 2, 3] {
        node.scale(&format!("vcpus={count}"));
        node.settle();
        assert_eq!(
            (cpu(&node.guest().config), cpu(&node.next())),
            ((4, count, false), (2, 2, true))
        );
    }
}

#[test]
fn a_snapshot_a_backup_and_a_clone_that_bring_the_old_options_back_are_converted() {
    for stage in ["active", "grown"] {
        for way in 0..3 {
            let node = Node::upgraded(101, stage).stopped();
            let backup = node.backup();
            node.snapshot("s1");
            node.settle();
            node.qm("cores=3");
            node.settle();
            match way {
                0 => node.roll_back("s1"),
                _ => node.restore(&backup),
            }
            if way == 2 {
                node.clone_elsewhere();
            }
            node.settle();
            assert_eq!(cpu(&node.next()), (2, 2, true), "{stage} {way}: {}", node.guest().text);
        }
    }
}

#[test]
fn a_conversion_that_is_killed_at_any_write_is_completed() {
    for kind in [101, 103, 107] {
        let whole = Node::upgraded(kind, "grown");
        whole.settle();
        let expected = whole.options();
        for writes in 0..4 {
            let node = Node::upgraded(kind, "grown");
            let guest = node.guest();
            let plan = node.plan(&mut Prepare::automatic(vm(), Due::Repair, false)).unwrap();
            let Some(Step::Edit(edit)) = plan.steps.last() else { panic!("{:?}", plan.steps) };
            edit.apply(&Killed(&node.files, writes.into()), &guest, &guest, true).ok();
            node.settle();
            assert_eq!(node.options(), expected, "{kind} {writes}");
        }
    }
}

#[test]
fn options_that_are_kept_count_as_the_admins_and_the_journal_says_so_once() {
    for (kind, edit, values) in
        [(104, "cores=8", [2, 8, 0, 4096]), (102, "memory=16384", [0, 2, 4198, 16384])]
    {
        let node = Node::upgraded(kind, "active");
        let lines = || {
            let guest = node.guest();
            let plan = node.plan(&mut Prepare::automatic(vm(), Due::Repair, false)).unwrap();
            let results = plan.steps.iter().filter_map(|step| match step {
                Step::Edit(edit) => edit.apply(&node.files, &guest, &guest, true).ok(),
                _ => None,
            });
            let lines =
                results.flat_map(|result| result.repairs).filter_map(|repair| repair.report(vm()));
            lines.filter(|line| line.contains("count as yours")).count()
        };
        assert_eq!([lines(), lines()], [1, 0], "{kind}");
        node.qm(edit);
        node.settle();
        assert_eq!(node.values(), values);
    }
}

#[test]
fn an_excluded_vm_only_gets_its_cores_back_and_one_without_a_maximum_keeps_its_range() {
    let node = Node::upgraded(105, "active");
    node.set("tags", "no-autoscale");
    node.settle();
    assert_eq!(cpu(&node.next()), (2, 2, false));

    let mut node = Node::upgraded(101, "active");
    node.settings.profiles.get_mut("default").unwrap().relative.cpu_max = None;
    node.settle();
    assert_eq!(cpu(&node.next()), (4, 2, false));
}

#[test]
fn a_ceiling_becomes_a_virtio_mem_device_on_request() {
    for stage in STAGES {
        let node = Node::upgraded(102, stage);
        node.settle();
        let node = node.with_method(MemoryMethod::VirtioMem);
        node.settle();
        assert!(node.next().virtio_mem.is_some(), "{stage}");
        assert_eq!(node.values(), [0, 2, 0, 4096], "{stage}");
    }
}

/// A record of a release before 0.7.0.
fn first_record(state: &str) -> serde_json::Value {
    let all: serde_json::Value = serde_json::from_str(include_str!("first_records.json")).unwrap();
    all[state].clone()
}

#[test]
fn the_undos_of_a_record_of_format_1_work_in_both_orders_before_and_after_its_migration() {
    let prepared = "cores: 4\nhotplug: network,disk,cpu,usb\nmemory: 8192\nshares: 0\nvcpus: 2\n";
    let undo_rightsize: fn(&Node) =
        |node| drop(node.run(Rightsize::new(vm(), [Resize::Undo(Resource::Memory)], false)));
    for (state, rest) in [
        ("prepared", "balloon: 4198\n"),
        ("prepared and resized", "balloon: 5120\n\n[PENDING]\nballoon: 5245\nmemory: 10240\n"),
        (
            "undone",
            "balloon: 4198\n\n[PENDING]\ncores: 2\ndelete: balloon,hotplug,shares,vcpus\nmemory: 4096\n",
        ),
    ] {
        for is_converted in [false, true] {
            for undos in [[Node::undo, undo_rightsize], [undo_rightsize, Node::undo]] {
                let node = Node::with_range("");
                node.put(&format!("meta: creation-qemu=9.2.0,ctime=1760000000\nostype: l26\ntags: autoscale\n{prepared}{rest}"));
                node.put_record(&first_record(state).to_string());
                if is_converted {
                    vm_autoscale_cluster::migrate_guests(&node.files, &super::node()).unwrap();
                    assert!(node.record().unwrap().ends_with(r#""format":3}"#));
                    node.settle();
                }
                undos.iter().for_each(|undo| undo(&node));
                assert_eq!(node.options(), options(ORIGINAL), "{state} {is_converted}");
            }
        }
    }
}

#[test]
fn a_record_of_0_2_0_is_extended_and_undone() {
    let node = Node::with_range("balloon: 4096\ncores: 2\nmemory: 6144\nostype: l26\nshares: 0\n");
    let record = r#"{"uuid":null,"uid":null,"deflate_on_oom":false,"format":1,"options":{
        "balloon":{"before":null,"staged":["4096"]},"memory":{"before":"4096","staged":["6144"]},
        "shares":{"before":null,"staged":["0"]}}}"#;
    node.put_record(record);
    node.run(Rightsize::new(vm(), [to_gib(2)], false));
    node.undo();
    assert_eq!(node.values(), [0, 2, 0, 2048]);
}

#[test]
fn a_change_that_0_3_0_left_planned_applies_once_the_guest_has_its_values() {
    let node = Node::with_range(ORIGINAL);
    let after = first_record("resized");
    // That release nested a whole record, and marked the command with an empty `resized`.
    let values = &after["resized"]["memory"]["after"]["actual"];
    let killed = serde_json::json!({
        "uuid": null, "uid": null, "options": {}, "deflate_on_oom": false, "format": 1,
        "written": after["written"], "resized": {}, "planned": [values, after],
    });
    node.put_record(&killed.to_string());
    assert_eq!(node.rightsized(), None);
    node.qm("memory=2048");
    let memory = node.rightsized().unwrap().memory.unwrap();
    assert_eq!((memory.from, memory.to), (4096.0, 2048.0));
    node.run(Rightsize::new(vm(), [Resize::Undo(Resource::Memory)], false));
    assert_eq!(node.values(), [0, 2, 0, 4096]);
}
