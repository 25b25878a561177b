//! A guest gets back what the agent has taken, also after it has opted out, and nothing else.

use super::*;
use vm_autoscale_model::{MemoryMethod, Shrink};

type OptOut = fn(&mut Harness);

const WAYS: [(&str, OptOut); 4] = [
    ("no tag", |it| it.vm(101).tags.clear()),
    ("excluded", |it| it.vm(101).tags.push("no-autoscale".into())),
    ("recommend", |it| it.profile().mode = Mode::Recommend),
    ("off", |it| it.profile().memory.method = MemoryMethod::Off),
];

/// VM 101, which the agent has reduced to 4 of its 16 GiB.
fn reduced() -> Harness {
    let mut harness = Harness::with_vms([vm(101)]);
    harness.profile().shrink = Shrink::Always;
    harness.vm(101).set_by_agent = vec![Method::Balloon];
    harness.tick();
    harness
}

fn memory_targets(harness: &mut Harness) -> Vec<Amount> {
    harness.snapshot = later(harness.snapshot.clone(), Duration::from_secs(60));
    let changes = harness.tick().changes.into_iter();
    changes.filter(|change| change.method == Method::Balloon).map(|change| change.to).collect()
}

#[test]
fn the_memory_returns_in_every_way_of_opting_out_also_after_a_restart() {
    for (way, opt_out) in WAYS {
        let mut harness = reduced();
        harness.learned =
            serde_json::from_str(&serde_json::to_string(&harness.learned).unwrap()).unwrap();
        opt_out(&mut harness);
        assert_eq!(memory_targets(&mut harness), [Amount::Memory(Mib::gib(16))], "{way}");
    }
}

#[test]
fn a_guest_that_is_not_selected_has_no_verdict_and_is_forgotten_at_its_size() {
    let mut harness = reduced();
    harness.vm(101).tags.clear();
    assert_eq!(harness.tick().verdicts, []);
    assert_eq!(harness.learned.possibly_reduced().count(), 1);
    harness.vm(101).set_by_agent.clear();
    harness.tick();
    assert_eq!(harness.learned.possibly_reduced().count(), 0);
}

#[test]
fn a_guest_is_not_forgotten_while_the_file_of_its_last_shrink_is_unread() {
    let mut harness = reduced();
    let id = harness.vm(101).id;
    harness.learned.start_cool_down(id, Resource::Memory, harness.snapshot.at);
    harness.vm(101).tags.clear();
    harness.vm(101).set_by_agent.clear();
    harness.tick();
    harness.vm(101).set_by_agent = vec![Method::Balloon];
    assert_eq!(memory_targets(&mut harness), [Amount::Memory(Mib::gib(16))]);
}

#[test]
fn a_guest_with_the_agents_balloon_is_not_forgotten_while_a_larger_memory_is_pending() {
    let mut harness = reduced();
    harness.vm(101).tags.clear();
    let size = harness.vm(101).memory.allocated().get().unwrap();
    harness.vm(101).configured_options.memory = size;
    harness.vm(101).memory.balloon.most = Some(Mib::gib(16));
    harness.tick();
    assert_eq!(harness.learned.possibly_reduced().count(), 1);

    harness.vm(101).configured_options.memory = Mib::gib(16);
    harness.vm(101).memory.balloon.most = None;
    assert_eq!(memory_targets(&mut harness), [Amount::Memory(Mib::gib(16))]);
}

#[test]
fn a_size_that_the_agent_has_only_recommended_stays() {
    let mut harness = Harness::with_vms([vm(101)]);
    harness.profile().mode = Mode::Recommend;
    harness.tick();
    harness.vm(101).set_by_agent = vec![Method::Balloon];
    assert_eq!(memory_targets(&mut harness), []);
}

#[test]
fn a_busy_node_refuses_only_the_cores_above_the_configured_ones() {
    let mut busy = vm(101);
    busy.configured_options.vcpus = Some(3);
    busy.cpu.usage = cpu_usage(2.0);
    let mut harness = Harness::with_vms([busy]);
    harness.snapshot.host.cpu_used = Reading::known(Cores::whole(16), NOW, Source::Proc);
    let targets = Vec::from_iter(harness.tick().changes.iter().map(|change| change.to));
    assert_eq!(targets, [Amount::vcpus(3)]);
}

#[test]
fn a_vm_that_arrives_reduced_gets_its_memory_although_it_is_not_managed() {
    let mut arrived = vm(101);
    (arrived.tags, arrived.resumed, arrived.set_by_agent) =
        (Vec::new(), true, vec![Method::Balloon]);
    let mut harness = Harness::with_vms([]);
    harness.snapshot.host.demand.arrived.insert(arrived.id);
    harness.tick();
    assert_eq!(Vec::from_iter(harness.learned.possibly_reduced()), [arrived.id]);
    harness.snapshot.vms.insert(arrived.id, arrived);
    assert_eq!(memory_targets(&mut harness), [Amount::Memory(Mib::gib(16))]);
}
