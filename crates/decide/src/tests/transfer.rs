//! Tests of VMs that move to another node together with their learned state.

use proptest::prelude::*;

use super::*;
use vm_autoscale_model::{LearnedState, PolicyKind};

/// A demand that goes up and down, differently for each `seed`.
fn demand(seed: u32, tick: u32) -> (f64, u64) {
    let cpu = if (tick + seed) % (20 + seed % 7) < 6 { 3.3 } else { 0.7 };
    let memory = 2000 + u64::from((tick / 40 + seed) % 5) * 900;
    (cpu, memory)
}

/// A test with short cooldowns, so that they hide no difference.
pub(super) fn harness(policy: PolicyKind) -> Harness {
    let mut harness = Harness::with_vms([vm(101)]);
    let own = harness.profile();
    (own.policy, own.cooldown.up, own.cooldown.down) = (policy, TICK, TICK);
    harness
}

/// Runs `ticks`. Returns the size after each.
pub(super) fn live(
    harness: &mut Harness,
    seed: u32,
    ticks: std::ops::Range<u32>,
) -> Vec<(u32, u64)> {
    let mut sizes = Vec::new();
    for tick in ticks {
        let (cpu, memory) = demand(seed, tick);
        let has = f64::from(harness.vm(101).cpu.vcpus.get().unwrap());
        let actual = harness.vm(101).memory.balloon.actual.get().unwrap();
        harness.vm(101).cpu.usage = cpu_usage(cpu.min(has));
        harness.vm(101).memory.need = memory_need(memory.min(actual.0));
        harness.snapshot = later(harness.snapshot.clone(), Duration::ZERO);
        harness.step();
        let vm = harness.vm(101);
        sizes.push((vm.cpu.vcpus.get().unwrap(), vm.memory.balloon.actual.get().unwrap().0));
    }
    sizes
}

/// The learned state on the next node, which gets only the packed state.
fn moved(harness: &Harness) -> Learned {
    let id = 101.try_into().unwrap();
    let packed = harness.learned.vm_state(id).unwrap().packed();
    let mut learned = Learned::default();
    let now = harness.snapshot.at;
    learned.take_over(id, packed, now, now);
    learned
}

#[test]
fn the_next_owner_decides_as_the_last_one_would_have() {
    for policy in [PolicyKind::Adaptive, PolicyKind::Threshold] {
        for seed in 0..4 {
            let mut stays = harness(policy);
            live(&mut stays, seed, 0..1500);
            // On the other node, the cooldowns start again. The VM that stays takes over its own state, so that both
            // start equally.
            stays.learned.take_over(
                101.try_into().unwrap(),
                stays.learned.vm_state(101.try_into().unwrap()).and_then(VmLearned::packed),
                stays.snapshot.at,
                stays.snapshot.at,
            );
            let mut goes = harness(policy);
            goes.snapshot = stays.snapshot.clone();
            goes.learned = moved(&stays);
            let there = live(&mut goes, seed, 1500..2500);
            assert_eq!(there, live(&mut stays, seed, 1500..2500), "{policy:?} {seed}");
        }
    }
}

#[test]
fn the_policy_state_of_another_version_is_dropped_and_the_other_learned_state_is_kept() {
    let mut harness = harness(PolicyKind::Adaptive);
    live(&mut harness, 1, 0..300);
    let id = 101.try_into().unwrap();
    let own = harness.learned.vm_state(id).unwrap().clone();
    let mut packed = serde_json::Value::from(own.packed().unwrap());
    packed["learned_version"] = 2.into();
    packed["cpu"]["policy"] = serde_json::json!({"adaptive": {"cpu": {"books": []}}});
    packed["memory"]["added_later"] = 7.into();
    let unpacked = VmLearned::unpacked(LearnedState::from(packed.clone())).unwrap();
    assert_eq!(unpacked.packed(), own.without_policies().packed());
    // The version is right, but the state of a policy has another form.
    packed["learned_version"] = 1.into();
    let unpacked = VmLearned::unpacked(LearnedState::from(packed)).unwrap();
    let unpacked = serde_json::Value::from(unpacked.packed().unwrap());
    assert!(unpacked["cpu"]["policy"].is_null() && unpacked["memory"]["policy"].is_object());
    assert_eq!(VmLearned::unpacked(LearnedState::from(serde_json::json!("nonsense"))), None);
}

#[test]
fn the_learned_state_of_a_large_vm_whose_need_falls_all_day_can_be_transferred() {
    let mut large = vm(101);
    let (cores, gib) = (256, 1024);
    large.can = can(cores, gib * 1024);
    (large.cpu.most_vcpus, large.memory.configured) = (cores, Mib::gib(gib));
    large.memory.total = Reading::known(Mib::gib(gib), NOW, Source::Qemu);
    large.memory.balloon.actual = Reading::known(Mib::gib(gib), NOW, Source::Qemu);
    large.cpu.vcpus = Reading::known(cores, NOW, Source::Qemu);
    let mut harness = Harness::with_vms([large]);
    let own = harness.profile();
    (own.cpu.max, own.memory.max) = (Some(Cores::whole(cores)), Some(Mib::gib(gib)));
    for minute in 0..1500_u32 {
        let left = f64::from(1500 - minute) / 1500.0;
        harness.vm(101).cpu.usage = cpu_usage(f64::from(cores) * left);
        harness.vm(101).memory.need = memory_need((900.0 * 1024.0 * left) as u64);
        harness.snapshot = later(harness.snapshot.clone(), TICK * 11);
        harness.step();
    }
    let packed = harness.learned.vm_state(101.try_into().unwrap()).unwrap().packed();
    let packed = serde_json::Value::from(packed.unwrap());
    let bytes = packed.to_string().len();
    assert!(packed["memory"]["policy"].is_object(), "left behind in {bytes} bytes");
    assert!(packed["cpu"]["policy"].is_object(), "left behind in {bytes} bytes");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]

    #[test]
    fn the_transferred_state_of_a_vm_is_small_and_keeps_the_learned_values(
        loads in proptest::collection::vec((0.0..9.0f64, 300u64..16_000), 1..600),
        both: bool,
    ) {
        let mut harness = harness(PolicyKind::Adaptive);
        let own = harness.profile();
        own.cpu.rule.damping.down = Duration::from_secs(3600);
        own.cpu.min = Some(Cores::milli(100));
        let half = loads.len() / 2;
        for (index, (cpu, memory)) in loads.iter().enumerate() {
            if both && index == half {
                harness.profile().policy = PolicyKind::Threshold;
            }
            let actual = harness.vm(101).memory.balloon.actual.get().unwrap();
            harness.vm(101).cpu.usage = cpu_usage(*cpu);
            harness.vm(101).memory.need = memory_need((*memory).min(actual.0));
            harness.snapshot = later(harness.snapshot.clone(), TICK * 20);
            harness.step();
        }
        let own = harness.learned.vm_state(101.try_into().unwrap()).unwrap();
        let packed = serde_json::Value::from(own.packed().unwrap());
        let bytes = packed.to_string().len();
        prop_assert!(bytes <= LEARNED_MAX, "{} bytes", bytes);
        prop_assert!(packed["cpu"]["policy"].is_object(), "left behind in {} bytes", bytes);
        let again = VmLearned::unpacked(LearnedState::from(packed.clone())).unwrap().packed().unwrap();
        prop_assert_eq!(again, LearnedState::from(packed));
    }
}
