use super::*;

const NOW: Moment = Moment::from_millis(1_800_000_000_000);

/// The data of a guest to which the agent gave these values of `option`, one after the other.
fn changed(text: impl Fn(&str) -> String, option: &str, own: &str, set: &[&str]) -> VmFacts {
    let before = VmConfig::parse(&text(own));
    let mut facts = VmFacts::new("pve1".parse().unwrap(), &before, "", NOW);
    let mut is = before.configured_options();
    for value in set {
        let options = [(option, (*value).to_owned())];
        facts.baseline.record_intent(&is, &options, NOW);
        assert_eq!(facts.accept(&text(value), NOW), []);
        is = VmConfig::parse(&text(value)).configured_options();
    }
    facts
}

#[test]
fn a_container_that_was_rolled_back_or_restored_keeps_its_configured_sizes() {
    let text = |memory: &str| format!("rootfs: x\nmemory: {memory}\n");
    let facts = |set: &[&str]| changed(text, "memory", "4096", set);
    let now = facts(&["3696", "3328", "3008"]);
    let found = |text: &str| {
        let mut facts = now.clone();
        let edits = facts.accept(text, NOW).len();
        (edits, facts.baseline.own.memory.0)
    };
    let snapshot = |memory: &str| format!("\n[before]\n{}", text(memory));
    assert_eq!(found(&(text("3696") + &snapshot("3696"))), (0, 4096));
    // A backup contains the notes of the time at which it was made.
    let then = facts(&["3696", "3328"]).baseline;
    let notes = notes::line(&then, then.agent_values()).unwrap();
    let backup = format!("#{}\n{}", notes.replace(':', "%3A"), text("3328"));
    assert_eq!(found(&backup), (0, 4096));
    // A person sets a new size, or the configured size again.
    assert_eq!(found(&text("3500")), (1, 3500));
    assert_eq!(found(&(text("4096") + &snapshot("4096"))), (1, 4096));
}

#[test]
fn an_edit_after_a_rollback_that_changed_no_size_is_a_persons() {
    let of = |generation: u32, vcpus: &str| {
        format!(
            "cores: 16\nvcpus: {vcpus}\nvmgenid: 0c37d6b1-e164-4883-8dd7-6bf8c5a1016{generation}\n"
        )
    };
    let mut facts = changed(|vcpus| of(1, vcpus), "vcpus", "4", &["14", "8"]);
    assert!(!facts.recognise_rollback(&VmConfig::parse(&of(1, "8"))));
    assert!(facts.recognise_rollback(&VmConfig::parse(&of(2, "8"))));
    assert_eq!(facts.accept(&of(2, "10"), NOW).len(), 1);
    // After a rollback that changes a size, `accept` compares the sizes.
    assert!(!facts.recognise_rollback(&VmConfig::parse(&of(3, "12"))));
    assert_eq!(facts.accept(&of(3, "12"), NOW), []);
}

#[test]
fn a_container_with_the_agents_cores_and_a_new_network_card_is_the_same_container() {
    let of = |card: u32, cores: &str| {
        format!("rootfs: x\ncores: {cores}\nnet0: name=eth0,hwaddr=BC:24:11:00:00:0{card}\n")
    };
    let config = |card, cores| VmConfig::parse(&of(card, cores));
    let mut facts = changed(|cores| of(1, cores), "cores", "8", &["2"]);
    assert!(!facts.matches_config(&config(2, "4")));
    assert!(facts.matches_config(&config(2, "2")));
    // The new card is stored, so that a later edit of the cores changes nothing.
    assert!(facts.recognise_rollback(&config(2, "2")));
    assert!(facts.matches_config(&config(2, "4")));
}

#[test]
fn a_value_that_the_agent_left_pending_stays_the_agents_during_other_changes() {
    let text = |vcpus: &str| format!("cores: 8\nvcpus: {vcpus}\n");
    let mut facts = changed(text, "vcpus", "4", &[]);
    let own = facts.baseline.own;
    facts.baseline.record_intent(&own, &[("vcpus", "2".to_owned())], NOW);
    let interrupted = text("4") + "\n[PENDING]\nvcpus: 2\n";
    assert_eq!(facts.accept(&interrupted, NOW), []);
    assert_eq!(facts.left_pending(&interrupted), [SizeOption::Vcpus]);
    // A power cycle applies the value.
    assert_eq!(facts.accept(&text("2"), NOW), []);
    assert_eq!(facts.baseline.own, own);
}
