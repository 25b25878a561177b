use super::*;
use vm_autoscale_model::{
    Amount, ByHand, Change, ChangeResult, ConfiguredOptions, Method, Outcome, Reading, Reason,
    SizeOption, SizeValue, VmName,
};

/// A change of `vm` that took effect.
fn note(vm: &str) -> AppliedChange {
    let change = Change {
        vm: vm.parse().unwrap(),
        name: VmName::new("web"),
        method: Method::Vcpus,
        from: Amount::vcpus(2),
        to: Amount::vcpus(4),
        reason: Reason::Fits,
    };
    let done = ChangeResult {
        change,
        outcome: Outcome::Applied,
        now: Reading::unknown("not read"),
        at: Moment::default(),
        took: Duration::ZERO,
    };
    AppliedChange { done, learned: None }
}

#[test]
fn a_change_of_a_vm_is_stored_after_the_release_that_began_before() {
    let mut notes = vec![note("101"), note("102")];
    let free = take_free(&mut notes, &["101".parse().unwrap()].into());
    let vms = |notes: &[AppliedChange]| notes.iter().map(|it| it.done.change.vm.get()).sum::<u32>();
    assert_eq!((vms(&free), vms(&notes)), (102, 101));
    let free = take_free(&mut notes, &BTreeSet::new());
    assert_eq!((vms(&free), notes.len()), (101, 0));
}

#[test]
fn while_a_round_runs_the_last_one_counts_for_the_guests_that_it_covered() {
    let [known, new, away] = ["101", "102", "103"].map(|vm| vm.parse::<VmId>().unwrap());
    let seen = |free| VmPresence {
        owner: "pve1".parse().unwrap(),
        uuid: None,
        free,
        settings: Some(ConfiguredOptions::default()),
    };
    let edit = |settled| ByHand {
        vm: known,
        option: SizeOption::Vcpus,
        from: SizeValue::default(),
        to: SizeValue::default(),
        settled,
        was_agents: false,
    };
    let last = LastRound { at: Instant::now(), covered: [known].into() };
    let findings =
        ClusterFindings { by_hand: vec![edit(true), edit(false)], ..ClusterFindings::default() };
    let vms = [(known, seen(true)), (new, seen(true)), (away, seen(false))];
    let findings = last.findings_for(findings, &vms.into());
    assert_eq!(findings.holds.keys().collect::<Vec<_>>(), [&new]);
    assert_eq!(findings.by_hand, [edit(false)]);
    assert_eq!(findings.silent, None);
}
