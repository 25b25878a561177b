//! Tests of guests that rest at their configured size.

use super::capacity::holding;
use super::*;
use vm_autoscale_model::{Hours, OtherNode, PolicyKind, Price, Prices, Shrink};

/// The reserve and the buffer of the node, in MiB.
const RESERVE: u64 = 2048;
pub(super) const BUFFER: u64 = 2621;

/// A node of 64 GiB whose VMs occupy all memory that they have, unless a test says otherwise.
pub(super) struct Node {
    pub(super) harness: Harness,
    /// The memory that the VMs can occupy above the reserve, in MiB.
    pub(super) capacity: u64,
    /// The need of each VM, in MiB.
    pub(super) needs: Vec<u64>,
    /// The most memory that each VM occupies, in MiB.
    pub(super) touched: Vec<u64>,
}

impl Node {
    /// Idle VMs from 101 on with these GiB, which have needed 1 GiB for two hours.
    pub(super) fn with(gib: &[u64]) -> Self {
        let mut node = Self::new(gib);
        assert_eq!(node.run(120), []);
        node
    }

    /// The same VMs before the first tick.
    pub(super) fn new(gib: &[u64]) -> Self {
        let vms = (101..).zip(gib).map(|(id, gib)| {
            let mut vm = holding(id, Mib::gib(*gib), 1024);
            let configured = &mut vm.configured_options;
            (configured.memory, configured.balloon, configured.shares) =
                (Mib::gib(*gib), None, None);
            vm.cpu.usage = cpu_usage(0.1);
            vm
        });
        let mut harness = Harness::with_vms(vms);
        harness.settings = Settings::default();
        Self {
            harness,
            capacity: 56 * 1024,
            needs: vec![1024; gib.len()],
            touched: vec![u64::MAX; gib.len()],
        }
    }

    pub(super) fn sizes(&self) -> Vec<u64> {
        let vms = self.harness.snapshot.vms.values();
        vms.map(|vm| vm.memory.balloon.actual.get().unwrap().0).collect()
    }

    pub(super) fn step(&mut self) -> Plan {
        let mut available = Mib(RESERVE + self.capacity);
        let snapshot = &mut self.harness.snapshot;
        for (index, vm) in snapshot.vms.values_mut().enumerate() {
            let has = vm.memory.balloon.actual.clone();
            vm.memory.resident = has.map(|has| has.min(Mib(self.touched[index])));
            vm.memory.need = memory_need(self.needs[index]);
            if vm.power == Power::Running {
                available = available.saturating_sub(vm.memory.resident.get().unwrap());
            }
        }
        snapshot.host.memory_available = Reading::known(available, NOW, Source::Proc);
        *snapshot = later(snapshot.clone(), Duration::ZERO);
        let plan = self.harness.step();
        for change in plan.changes.iter().filter(|c| c.method == Method::Balloon) {
            self.harness.vm(change.vm.get()).set_by_agent = vec![Method::Balloon];
        }
        plan
    }

    pub(super) fn run(&mut self, minutes: u64) -> Vec<Change> {
        (0..minutes * 12).flat_map(|_| self.step().changes).collect()
    }
}

#[test]
fn on_a_node_with_capacity_a_guest_keeps_its_size_and_says_why() {
    let mut node = Node::with(&[8]);
    assert_eq!(node.run(300), []);
    let reason = node.harness.reason(101, Resource::Memory);
    assert_eq!(sentence(&reason), "keeps its 8 GiB: the node has 50 GiB free");
    for resource in Resource::ALL {
        assert_eq!(node.harness.outlook(resource).shrink, None);
    }
}

#[test]
fn auto_shrinks_always_for_a_bill_a_budget_a_range_or_another_policy() {
    let causes: [fn(&mut Harness); 5] = [
        |harness| harness.profile().shrink = Shrink::Always,
        |harness| {
            let memory = &mut harness.profile().memory;
            (memory.min, memory.max) = (Some(Mib::gib(2)), Some(Mib::gib(8)));
        },
        |harness| harness.profile().budget.memory.per_day = Some(Hours(1000)),
        |harness| harness.profile().policy = PolicyKind::Threshold,
        |harness| {
            let prices = Prices { gib_hour: Price(1), ..Prices::default() };
            let by_day = [("2026-01-01".parse().unwrap(), prices)].into();
            harness.settings.ledger.prices.insert("default".into(), by_day);
        },
    ];
    for (index, cause) in causes.iter().enumerate() {
        for (shrink, shrinks) in [(Shrink::Auto, true), (Shrink::WhenNeeded, false)] {
            let mut node = Node::with(&[8]);
            cause(&mut node.harness);
            node.harness.profile().memory.rule.shrink = shrink;
            node.run(120);
            assert_eq!(node.sizes()[0] < 8192, shrinks, "{index}, {shrink:?}");
        }
    }
}

#[test]
fn a_minimum_alone_shrinks_nothing() {
    let mut node = Node::with(&[8]);
    let own = node.harness.profile();
    own.memory.min = Some(Mib::gib(2));
    own.cpu.max = Some(Cores::whole(4));
    assert_eq!(node.run(300), []);
}

#[test]
fn a_range_shrinks_only_its_own_resource() {
    let mut node = Node::with(&[8]);
    let cpu = &mut node.harness.profile().cpu;
    cpu.min = Some(Cores::whole(1));
    cpu.max = Some(Cores::whole(4));
    node.run(300);
    assert_eq!(node.harness.vm(101).cpu.vcpus.get(), Some(1));
    assert_eq!(node.sizes(), [8192]);
}

#[test]
fn a_guest_grows_above_its_configured_size_and_comes_back_to_it() {
    let mut node = Node::with(&[8]);
    node.harness.profile().memory.max = Some(Mib::gib(16));
    (node.needs[0], node.harness.vm(101).cpu.usage) = (8000, wants_four());
    assert_eq!(node.run(1).len(), 2);
    (node.needs[0], node.harness.vm(101).cpu.usage) = (1024, cpu_usage(0.1));
    node.run(400);
    assert_eq!((node.sizes()[0], node.harness.vm(101).cpu.vcpus.get()), (8192, Some(2)));
}

#[test]
fn vms_give_just_enough_in_proportion_and_get_it_back() {
    let mut node = Node::with(&[8, 16]);
    node.capacity = 24 * 1024 + BUFFER * 3 / 4 + 10;
    assert_eq!(node.run(10), []);
    node.capacity = 15 * 1024 + BUFFER;
    let changes = node.run(60);
    assert!(changes.iter().all(|c| c.method == Method::Balloon && !c.grows()));
    let sizes = node.sizes();
    assert!(sizes[0].abs_diff(5120) <= 700 && sizes[1].abs_diff(10_240) <= 700, "{sizes:?}");
    assert_eq!(node.run(300), []);
    node.capacity = 24 * 1024 + BUFFER + 10;
    node.run(10);
    assert_eq!(node.sizes(), [8192, 16_384]);
}

#[test]
fn a_higher_priority_gives_last_and_gets_back_first() {
    let mut node = Node::with(&[8, 8]);
    let first = VmSettings { priority: 200, ..VmSettings::default() };
    node.harness.settings.profiles.insert("first".into(), first);
    node.harness.vm(101).tags = vec!["autoscale-first".into()];
    for capacity in (8..19).rev() {
        node.capacity = capacity * 1024;
        node.run(2);
        let sizes = node.sizes();
        assert!(sizes[0] == 8192 || sizes[1] < 2048 + BUFFER / 4, "{sizes:?}");
    }
    assert!(node.sizes()[0] < 8192);
    node.capacity = 11 * 1024 + BUFFER + 10;
    node.run(10);
    // The configured sizes lack so little now that the buffer is smaller.
    assert_eq!(node.sizes(), [8192, 3840]);
}

#[test]
fn a_vm_keeps_its_peak_until_the_buffer_is_gone() {
    let mut node = Node::with(&[8]);
    for need in [6000, 1024] {
        node.needs[0] = need;
        node.run(20);
    }
    node.capacity = 7168;
    node.run(10);
    assert_eq!(node.sizes(), [6912]);
    node.capacity = 6144;
    node.run(10);
    assert_eq!(node.sizes(), [5440]);
    assert_eq!(node.run(60), []);
}

#[test]
fn a_vm_whose_need_rises_grows_before_it_is_under_pressure() {
    let mut node = Node::with(&[16, 16, 16]);
    node.capacity = 24 * 1024 + BUFFER;
    node.run(30);
    node.needs[0] = node.sizes()[0] - 1024;
    node.run(30);
    assert!(node.sizes()[0] > node.needs[0] + 1536, "{:?}", node.sizes());
    assert_eq!(node.run(120), []);
}

#[test]
fn memory_that_a_guest_got_back_and_does_not_occupy_yet_is_given_only_once() {
    let mut node = Node::with(&[16]);
    node.capacity = 4096;
    node.run(30);
    node.capacity = 8192 + BUFFER + 10;
    node.step();
    for _ in 0..600 {
        node.harness.step();
    }
    assert_eq!(node.sizes(), [8192]);
}

#[test]
fn up_to_its_configured_size_only_the_reserve_limits_a_guest() {
    for (available, to) in [(RESERVE + 4000, 5120.0), (RESERVE + 256, 4352.0)] {
        let mut needy = vm(101);
        (needy.configured_options.memory, needy.memory.need) = (Mib::gib(5), memory_need(4090));
        needy.fails_over = true;
        let mut harness = Harness::with_vms([needy]);
        let others = Unselected { cores: Cores::ZERO, untouched: Mib::gib(80) };
        harness.snapshot.host.unselected = Reading::known(others, NOW, Source::ConfigFile);
        harness.snapshot.host.memory_available = Reading::known(Mib(available), NOW, Source::Proc);
        assert_eq!(harness.tick().changes[0].to.value(), to);
        harness.snapshot.cluster.others = Reading::unknown("no node answers");
        harness.learned = Learned::default();
        assert_eq!(harness.tick().changes[0].to.value(), to);
    }
}

#[test]
fn vcpus_that_the_agent_took_come_back_and_other_missing_ones_do_not() {
    let mut node = Node::with(&[8]);
    node.harness.vm(101).configured_options.vcpus = Some(6);
    assert_eq!(node.run(10), []);
    node.harness.vm(101).set_by_agent = vec![Method::Vcpus];
    let targets: Vec<_> = node.run(300).iter().map(|change| change.to).collect();
    assert_eq!(targets, [Amount::vcpus(6)]);
}

#[test]
fn only_a_vm_that_deflates_goes_below_a_quarter_and_it_keeps_what_it_takes() {
    let mut node = Node::with(&[16, 16]);
    node.harness.vm(102).memory.balloon.deflates_on_oom = true;
    node.capacity = 4096;
    node.run(30);
    assert_eq!(node.sizes(), [4096, 2944]);
    // The program that needed the memory has already ended.
    node.harness.vm(102).memory.balloon.actual = Reading::known(Mib(3400), NOW, Source::Qemu);
    node.capacity = 10 * 1024;
    let changes = node.run(120);
    assert_eq!(changes[0].reason, Reason::Deflated);
    assert!(changes.iter().all(|change| change.to.value() >= 3912.0), "{changes:?}");
}

#[test]
fn a_vm_that_has_deflated_without_capacity_gives_the_memory_back_later() {
    let mut node = Node::with(&[8]);
    node.harness.profile().memory.max = Some(Mib::gib(16));
    node.harness.vm(101).memory.balloon.deflates_on_oom = true;
    node.harness.settings.host.max_memory = vm_autoscale_model::Percent::whole(10);
    node.run(1);
    node.harness.vm(101).memory.balloon.actual = Reading::known(Mib::gib(12), NOW, Source::Qemu);
    for (need, minutes) in [(11_000, 2), (1024, 300)] {
        node.needs[0] = need;
        node.run(minutes);
    }
    assert_eq!(node.sizes(), [8192]);
}

#[test]
fn a_full_node_names_what_it_lacks_and_a_vm_that_fits_elsewhere() {
    let mut node = Node::with(&[8, 12, 16]);
    assert_eq!(node.step().full, None);
    node.capacity = 9 * 1024;
    node.run(30);
    for (free, moves) in [(60, Some(102)), (16, Some(101)), (8, None)] {
        let other = OtherNode {
            name: "pve2".parse().unwrap(),
            cpus: Cores::whole(8),
            memory_total: Mib::gib(64),
            memory_available: Mib::gib(free),
        };
        node.harness.snapshot.cluster.others = Reading::known(vec![other], NOW, Source::Pvestatd);
        let full = node.step().full.unwrap();
        assert!(full.lacks.0.abs_diff(BUFFER) < 256, "{full}");
        assert_eq!(full.migration.map(|to| to.vm.get()), moves);
    }
}

#[test]
fn on_a_node_with_capacity_a_guest_in_need_gets_its_configured_size_in_one_change() {
    for (available, to) in [(48, 16_384.0), (5, 4608.0)] {
        let mut harness = Harness::with_vms([vm(101)]);
        harness.settings = Settings::default();
        harness.vm(101).memory.need = memory_need(3700);
        harness.snapshot.host.memory_available =
            Reading::known(Mib::gib(available), NOW, Source::Proc);
        assert_eq!(harness.tick().changes[0].to.value(), to);
    }
}
