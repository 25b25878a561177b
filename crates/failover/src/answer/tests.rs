use std::collections::BTreeSet;

use vm_autoscale_decide::least_size;
use vm_autoscale_fixture as fixture;
use vm_autoscale_model::failover::{AgentObstacle, Boot, FailoverRisk, HaRules, NodeSize, Usage};
use vm_autoscale_model::{Mode, NodeName, PolicyKind, VmSettings};

use super::fit::fit;
use super::*;
use FailoverAnswer::{No, WithBallooning, Yes};

fn name(node: u32) -> NodeName {
    format!("pve{node}").parse().unwrap()
}

fn id(vm: u32) -> VmId {
    vm.try_into().unwrap()
}

/// Three nodes with 60 GiB for guests, each with `count` unmanaged HA VMs of 8 GiB that need 2.
fn cluster(count: u32) -> ClusterFacts {
    let node = |node| NodeFacts {
        name: name(node),
        online: true,
        in_maintenance: false,
        votes: 1,
        size: Some(NodeSize {
            cpus: 16,
            memory: Mib::gib(64),
            for_guests: Mib::gib(60),
            used: Usage::default(),
        }),
        agent: Ok("same".to_owned()),
    };
    let of_node = |node: u32| (1..=count).map(move |place| guest(node * 100 + place, 8));
    ClusterFacts {
        needed_votes: 2,
        nodes: (1..=3).map(node).collect(),
        guests: (1..=3).flat_map(of_node).collect(),
        ..ClusterFacts::default()
    }
}

/// The first digit of `vm` is its node.
fn guest(vm: u32, gib: u64) -> GuestFacts {
    let size = Mib::gib(gib);
    GuestFacts {
        least_cpus: 4,
        scheduled: Usage { cores: 4.0, memory: size },
        peak: Some(Mib::gib(2)),
        least: Some(Mib(2560)),
        recommended: Some(Mib(size.0 / 2).max(Mib::gib(3))),
        ha: Some(HaRules { relocations: 1, ..HaRules::default() }),
        ..GuestFacts::new(id(vm), name(vm.to_string()[..1].parse().unwrap()), size)
    }
}

fn managed(mut facts: ClusterFacts) -> ClusterFacts {
    facts.guests.iter_mut().for_each(|it| it.managed = true);
    facts
}

fn with(guests: impl IntoIterator<Item = GuestFacts>) -> ClusterFacts {
    ClusterFacts { guests: guests.into_iter().collect(), ..cluster(0) }
}

fn ruled(vm: u32, edit: impl FnOnce(&mut HaRules)) -> GuestFacts {
    let mut guest = guest(vm, 8);
    edit(guest.ha.as_mut().unwrap());
    guest
}

/// The answer for the HA guests of pve1.
fn first(facts: &ClusterFacts) -> Takeover {
    failover(facts).nodes.remove(0).ha
}

/// The guests that pve2 and pve3 get from pve1.
fn placed(facts: &ClusterFacts, counted: Counted) -> [Vec<u32>; 2] {
    let cluster = Cluster::new(facts, &[]);
    let placement = Placement::by_scheduler(&cluster, 0, &cluster.homeless(0, Scope::Ha), counted);
    [1, 2].map(|node| placement.arrivals[node].iter().map(|it| it.guest.id.get()).collect())
}

#[test]
fn the_three_answers() {
    assert_eq!(first(&cluster(4)).text, "yes");
    assert_eq!(first(&cluster(6)).text, "no: 27.5 GiB lacking on pve2 and pve3");
    assert_eq!(first(&managed(cluster(6))).text, "yes, with ballooning");
    assert_eq!(first(&managed(cluster(16))).answer, No);
}

#[test]
fn the_named_opt_ins_are_enough_and_are_not_all_guests() {
    let mut facts = cluster(6);
    let failover = failover(&facts);
    let named = BTreeSet::from_iter(failover.nodes.iter().flat_map(|it| &it.ha.opt_in));
    assert!(named.len() < facts.guests.len(), "{named:?}");
    assert!(failover.next[0].command.starts_with("vm-autoscale manage 101 102 "));
    (facts.guests.iter_mut()).for_each(|it| it.managed = named.contains(&it.id));
    assert_eq!(super::failover(&facts).for_ha(), WithBallooning);
}

#[test]
fn guests_without_ballooning_are_to_be_made_smaller() {
    let mut facts = managed(cluster(6));
    facts.guests.iter_mut().for_each(|it| it.least = None);
    let answer = first(&facts);
    assert_eq!((answer.answer, answer.opt_in.len(), answer.make_smaller.len()), (No, 0, 8));
    assert_eq!(answer.still_lacks_mib, Mib::ZERO);
    facts.guests.iter_mut().for_each(|it| it.recommended = None);
    assert_eq!(failover(&facts).next, [], "a peak alone is no reason for a cut");
    facts.guests.iter_mut().for_each(|it| it.peak = None);
    let failover = failover(&facts);
    assert_eq!((failover.next.len(), failover.unknown_needs), (0, 18));
}

#[test]
fn guests_count_in_full_where_no_agent_with_their_settings_works() {
    let mut facts = managed(cluster(6));
    facts.nodes[1].agent = Err(AgentObstacle::Paused);
    assert_eq!(first(&facts).full_nodes, [name(2)]);

    let mut facts = managed(with([guest(101, 64)]));
    assert_eq!(first(&facts).answer, WithBallooning);
    facts.nodes[1].agent = Ok("other".to_owned());
    assert_eq!(first(&facts).answer, No);
}

#[test]
fn a_vm_that_has_reclaimed_memory_needs_an_agent_on_its_new_node() {
    let mut facts = managed(with([guest(101, 8)]));
    facts.guests[0].starts_reduced = true;
    facts.nodes[1].agent = Err(AgentObstacle::NoOffer);
    assert_eq!(first(&facts).text, "yes");
    facts.nodes[1].agent = Err(AgentObstacle::Stopped);
    assert_eq!(first(&facts).text, "no: no agent on pve2 returns reclaimed memory");
}

#[test]
fn the_cache_of_a_large_vm_fills_before_its_balloon_is_down() {
    let mut facts = managed(with([guest(101, 64), guest(201, 50), guest(301, 50)]));
    facts.guests[1].managed = false;
    assert_eq!(first(&facts).obstacle, Some(FailoverObstacle::TooFast));
    facts.guests[0].next_size = Mib::gib(12);
    assert_eq!(first(&facts).obstacle, Some(FailoverObstacle::TooFast));
    facts.guests[0].next_size = Mib::gib(11);
    assert_eq!(first(&facts).answer, WithBallooning);
}

#[test]
fn a_guest_is_placed_whole() {
    let facts = with([guest(101, 40), guest(201, 30), guest(301, 30)]);
    assert_eq!(first(&facts).text, "no: 10.5 GiB lacking on pve2");
}

#[test]
fn windows_needs_free_memory_or_the_hookscript() {
    let mut facts = managed(cluster(7));
    facts.guests.retain(|it| it.node != name(1) || it.id == id(101));
    facts.guests[0].boot = Boot::Sudden(Mib::gib(8));
    let answer = first(&facts);
    assert_eq!((answer.answer, answer.obstacle), (No, Some(FailoverObstacle::TooFast)));
    for (node, answer) in [(3, No), (2, WithBallooning)] {
        facts.guests[0].makes_room_on = [name(node)].into();
        assert_eq!(first(&facts).answer, answer);
    }
    facts.guests[0].makes_room_on.clear();
    facts.guests[0].boot = Boot::Gradual;
    assert_eq!(first(&facts).answer, WithBallooning);
}

#[test]
fn memory_that_is_reclaimed_from_windows_admits_no_failover() {
    for windows in [0, 1] {
        let mut facts = with([guest(101, 16), guest(201, 46), guest(301, 46)]);
        facts.guests[0].makes_room_on = [name(2)].into();
        facts.guests[windows].managed = true;
        assert_eq!(first(&facts).answer, WithBallooning);
        facts.guests[windows].boot = Boot::Sudden(facts.guests[windows].size);
        assert_eq!(first(&facts).text, "no: 2.5 GiB lacking on pve2");
    }
}

#[test]
fn one_balloon_is_too_slow_for_many_boots() {
    let large = [guest(201, 55), guest(301, 55)];
    let facts =
        |count: u32| managed(with((101..101 + count).map(|vm| guest(vm, 8)).chain(large.clone())));
    assert_eq!(first(&facts(2)).answer, WithBallooning);
    assert_eq!(first(&facts(12)).obstacle, Some(FailoverObstacle::TooFast));
}

#[test]
fn no_balloon_moves_while_the_guests_that_have_started_still_fit() {
    let (mut linux, mut windows) = (guest(201, 8), guest(101, 4));
    (linux.managed, windows.boot) = (true, Boot::Sudden(windows.size));
    let residents = [Footprint::resident(&linux, true); 4];
    let arrivals = [Footprint::arrival(&windows, true); 8];
    let all: Mib = residents.iter().chain(&arrivals).map(|it| it.size).sum();
    let fit = fit(all.saturating_sub(Mib(1000)), &residents, &arrivals);
    assert_eq!((fit.lacks, fit.is_too_fast), (Mib(1000), true));
}

#[test]
fn the_balloon_of_an_arrival_waits_for_its_programs() {
    let mut linux = guest(101, 8);
    linux.managed = true;
    let answer = |gib| fit(Mib::gib(gib), &[], &[Footprint::arrival(&linux, true)]).answer;
    assert_eq!([7, 8, 9].map(answer), [No, WithBallooning, Yes]);
}

#[test]
fn basic_counts_guests_in_the_order_of_their_names_and_ignores_memory() {
    let mut container = guest(199, 1);
    container.kind = GuestKind::Lxc;
    let facts = with([
        guest(101, 8),
        guest(1000, 8),
        container,
        guest(201, 58),
        guest(301, 1),
        guest(302, 1),
    ]);
    assert_eq!(placed(&facts, Counted::AllGuests), [vec![199, 1000], vec![101]]);
    assert_eq!(first(&facts).full_nodes, [name(2)]);
}

#[test]
fn the_answer_holds_whether_or_not_the_manager_counts_other_guests() {
    let mut facts = with([guest(101, 8), guest(201, 58)]);
    facts.guests[1].ha = None;
    assert_eq!(placed(&facts, Counted::AllGuests), [vec![], vec![101]]);
    assert_eq!(placed(&facts, Counted::HaGuests), [vec![101], vec![]]);
    assert_eq!(first(&facts).answer, No);
}

#[test]
fn static_follows_the_configured_memory_and_dynamic_the_used_one() {
    let mut facts = with([guest(101, 8), guest(201, 50), guest(301, 2), guest(302, 2)]);
    facts.nodes[2].size.as_mut().unwrap().used.memory = Mib::gib(30);
    facts.scheduler = Scheduler::Static;
    assert_eq!(placed(&facts, Counted::AllGuests), [vec![], vec![101]]);
    facts.scheduler = Scheduler::Dynamic;
    assert_eq!(placed(&facts, Counted::AllGuests), [vec![101], vec![]]);
}

#[test]
fn the_rules_come_before_the_scheduler() {
    let facts = with([
        ruled(101, |it| it.nodes = [(name(1), 9), (name(2), 1), (name(3), 2)].into()),
        ruled(102, |it| it.together = [id(101)].into()),
        ruled(103, |it| it.apart = [id(201)].into()),
        ruled(104, |it| it.nodes = [(name(1), 1)].into()),
        guest(201, 8),
    ]);
    assert_eq!(placed(&facts, Counted::AllGuests), [vec![104], vec![101, 102, 103]]);

    let mut strict =
        with([ruled(101, |it| (it.nodes, it.is_strict) = ([(name(1), 0)].into(), true))]);
    let names_it = |facts: &ClusterFacts| {
        let hidden = crate::restricted(failover(facts), |_| false);
        serde_json::to_string(&hidden).unwrap().contains("101")
    };
    assert_eq!((first(&strict).answer, first(&strict).stays_down), (Yes, vec![id(101)]));
    assert!(!names_it(&strict));
    strict.guests[0].ha.as_mut().unwrap().nodes.insert(name(2), 0);
    assert_eq!(failover(&strict).moves, ["HA guests of pve1: 101 to pve2."]);
    assert!(!names_it(&strict));
    strict.nodes[1].in_maintenance = true;
    assert_eq!(first(&strict).text, "no: no other node may take guest 101");
    assert!(!names_it(&strict));
}

#[test]
fn a_vm_with_too_many_cpus_is_tried_on_one_more_node() {
    let mut facts = with([guest(101, 8)]);
    facts.nodes[1].size.as_mut().unwrap().cpus = 2;
    assert_eq!(placed(&facts, Counted::AllGuests), [vec![], vec![101]]);
    facts.guests[0] = ruled(101, |it| it.relocations = 0);
    assert_eq!(first(&facts).text, "no: too few CPUs for guest 101");
}

#[test]
fn a_node_in_maintenance_votes_but_gets_no_guest() {
    let mut facts = cluster(4);
    facts.nodes[1].in_maintenance = true;
    assert_eq!(first(&facts).text, "no: 5.5 GiB lacking on pve3");
}

#[test]
fn two_nodes_lose_their_quorum_also_with_the_one_that_has_no_guest() {
    let mut facts = with([guest(201, 8)]);
    facts.nodes.pop();
    assert_eq!(first(&facts).obstacle, Some(FailoverObstacle::Quorum));
    facts.needed_votes = 1;
    assert_eq!(failover(&facts).for_ha(), Yes);
}

#[test]
fn an_admin_places_the_other_guests_where_they_fit() {
    let mut facts = with([guest(101, 20), guest(102, 40), guest(201, 15), guest(301, 35)]);
    facts.guests.iter_mut().for_each(|it| it.ha = None);
    let failover = failover(&facts);
    assert_eq!((failover.nodes[0].all.answer, failover.nodes[0].ha.guests), (Yes, 0));
    assert_eq!(
        (crate::text::warning(&failover, FailoverRisk::Memory), failover.spare),
        (None, None)
    );
    facts.guests[1] = GuestFacts { ha: None, ..guest(102, 50) };
    assert_eq!(super::failover(&facts).nodes[0].all.answer, No);
    assert_eq!(super::failover(&managed(facts)).nodes[0].all.answer, WithBallooning);
}

#[test]
fn more_guests_leave_the_capacity_for_a_failover() {
    assert_eq!(failover(&cluster(6)).spare.unwrap().count, 0);
    let spare = failover(&cluster(2)).spare.unwrap();
    // Two nodes have 120 GiB, of which the six VMs take 49. All three have capacity for 39 more.
    assert_eq!(spare.each_mib, Mib::gib(3));
    assert!((18..=22).contains(&spare.count), "{spare:?}");
}

#[test]
fn a_vm_keeps_its_peak_with_headroom_and_its_minimum() {
    let (own, configured) = (VmSettings::default(), fixture::vm(101).configured_options);
    let least = |own: &VmSettings, gib| least_size(own, &configured, Mib::gib(gib));
    assert_eq!([1, 10].map(|gib| least(&own, gib)), [Some(Mib::gib(4)), Some(Mib(11_776))]);
    let edits: [fn(&mut VmSettings); 4] = [
        |own| own.mode = Mode::Recommend,
        |own| own.policy = PolicyKind::Command,
        |own| own.memory.method = vm_autoscale_model::MemoryMethod::Off,
        |own| own.changes.per_hour = Some(4),
    ];
    for edit in edits {
        let mut own = own.clone();
        edit(&mut own);
        assert_eq!(least(&own, 1), None);
    }
}
