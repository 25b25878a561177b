//! Each state of a preparation with each event. The same VM without the agent says which size is right.

use super::proxmox::ORIGINAL;
use super::*;
use vm_autoscale_pve::VmConfig;

type Step = fn(&Node);

/// How a VM comes to each state. The agent reacts after each step, and the steps of the agent leave the plain VM alone.
const STATES: [(&str, &[Step]); 13] = [
    ("pending", &[]),
    ("prepared", &[cycle]),
    ("grown", &[cycle, |it| scale(it, "vcpus=4 balloon=6000")]),
    ("reduced", &[cycle, |it| scale(it, "vcpus=1 balloon=3000")]),
    ("reduced while pending", &[|it| scale(it, "balloon=3000")]),
    (
        "edit pending",
        &[cycle, |it| edit(it, "cores=3 memory=6144")],
    ),
    (
        "edited",
        &[cycle, |it| edit(it, "cores=3 memory=6144"), cycle],
    ),
    (
        "edited while stopped",
        &[cycle, |it| {
            edit(it, "cores=3 memory=6144");
            cycle(it);
        }],
    ),
    ("undo pending", &[cycle, undo]),
    ("undone", &[cycle, undo, cycle]),
    ("reverted", &[Node::revert]),
    ("rolled back", &[cycle, |it| it.roll_back("s0")]),
    (
        "copy",
        &[cycle, Node::clone_elsewhere, |it| it.snapshot("s0")],
    ),
];

const EVENTS: [(&str, &[Step]); 17] = [
    ("nothing", &[]),
    ("a larger size", &[|it| edit(it, "cores=5 memory=10240")]),
    (
        "a larger size, and a start at once",
        &[|it| {
            edit(it, "cores=5 memory=10240");
            cycle(it);
        }],
    ),
    (
        "a smaller size",
        &[|it| edit(it, "cores=1 memory=2048 balloon=2048")],
    ),
    ("a playbook that runs twice", &[playbook, playbook]),
    (
        "doubling in the dialogs",
        &[|it| edit(it, "cores=4 vcpus= memory=8192 balloon= shares=")],
    ),
    (
        "doubling by Terraform",
        &[|it| edit(it, "memory=8192 balloon=0")],
    ),
    (
        "an edit and Revert",
        &[cycle, |it| edit(it, "cores=5 memory=10240"), Node::revert],
    ),
    (
        "the first values from a tool",
        &[|it| edit(it, "cores=2 memory=4096 balloon=1024")],
    ),
    ("a deleted `shares`", &[|it| edit(it, "shares=")]),
    (
        "a rollback to before the preparation",
        &[|it| it.roll_back("s0")],
    ),
    (
        "that rollback, and doubling",
        &[
            |it| it.roll_back("s0"),
            |it| edit(it, "cores=4 memory=8192"),
        ],
    ),
    (
        "a rollback after a resize",
        &[
            |it| it.snapshot("s1"),
            playbook,
            cycle,
            |it| it.roll_back("s1"),
        ],
    ),
    (
        "a rollback after an undo",
        &[|it| it.snapshot("s1"), undo, cycle, |it| it.roll_back("s1")],
    ),
    ("a clone", &[Node::clone_elsewhere]),
    (
        "a clone that a playbook resizes",
        &[|it| {
            it.clone_elsewhere();
            edit(it, "cores=5 memory=10240");
        }],
    ),
    ("an undo", &[undo]),
];

fn has_agent(node: &Node) -> bool {
    node.settings.profiles["default"].prepare
}

fn cycle(node: &Node) {
    node.power_cycle();
}

fn edit(node: &Node, words: &str) {
    assert!(node.qm(words), "{words}: {}", node.guest().text);
}

fn playbook(node: &Node) {
    edit(node, "cores=7 memory=14336 balloon=14336");
}

fn scale(node: &Node, words: &str) {
    // What virtio-mem plugs never reaches the file.
    let has_device = node.guest().config.virtio_mem.is_some();
    if has_agent(node) {
        node.scale(
            words
                .strip_suffix(" balloon=6000")
                .filter(|_| has_device)
                .unwrap_or(words),
        );
    }
}

fn undo(node: &Node) {
    node.run(UndoPrepare::new(vm(), true));
}

/// The cores and the memory with which the VM starts when the agent does not scale it.
fn size(node: &Node) -> (u64, u64) {
    let guest = node.guest();
    let next = guest.config.next_as_configured(&guest.configured);
    (
        next.plugged_vcpus().into(),
        next.configured_options().most_memory().0,
    )
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn in_each_state_each_event_leaves_the_vm_the_size_of_a_plain_one() {
    play_table(MemoryMethod::Balloon);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn with_virtio_mem_each_event_leaves_the_vm_the_memory_options_of_a_plain_one() {
    play_table(MemoryMethod::Auto);
}

/// `memory`, `balloon` and `shares` at the next start, without the agent's scaling.
fn memory_options(node: &Node) -> (Mib, Option<Mib>, Option<u32>) {
    let guest = node.guest();
    let next = guest.config.next_as_configured(&guest.configured);
    (next.memory, next.balloon, next.shares)
}

fn play_table(method: MemoryMethod) {
    let (mut faults, plugs) = (Vec::new(), method == MemoryMethod::Auto);
    for config in [ORIGINAL.to_owned(), format!("balloon: 1024\n{ORIGINAL}")] {
        for ((state, before), (event, steps)) in STATES
            .iter()
            .flat_map(|it| EVENTS.iter().map(move |event| (it, event)))
        {
            let (ours, plain) = (
                Node::with_range(&config, 64)
                    .with_method(method)
                    .automatic(),
                Node::with_range(&config, 64),
            );
            let ceilings = |node: &Node| {
                let next = node.guest().config.next().clone();
                (next.cores, (!plugs).then_some(next.memory))
            };
            // Whether the last step of the event has changed an option that can be a ceiling, and whether that is `cores`.
            let [ours_changed, plain_changed] = [&ours, &plain].map(|node| {
                let mut changed = Vec::new();
                let snapshot: Step = |it| it.snapshot("s0");
                for step in [&snapshot]
                    .into_iter()
                    .chain(*before)
                    .chain(*steps)
                    .chain([&(cycle as Step)])
                {
                    let before = ceilings(node);
                    step(node);
                    changed.push((before != ceilings(node), before.0 != ceilings(node).0));
                    if has_agent(node) {
                        node.settle();
                    }
                }
                changed[changed.len() - 2]
            });
            // An edit to the very values of a ceiling leaves no trace, and a copy has no line from the moment of an undo.
            let doubles = event.ends_with("and doubling");
            let is_unseen = doubles && plain_changed.0 && !ours_changed.0;
            if is_unseen && plugs {
                assert_eq!(memory_options(&ours), memory_options(&plain), "{state}");
            }
            if is_unseen || *state == "undo pending" && event.starts_with("a clone") {
                continue;
            }
            let ((cores, memory), mut wanted) = (size(&ours), size(&plain));
            // After a rollback, the agent restores the ceiling of the cores, but not that of the memory.
            if doubles && plain_changed.1 && !ours_changed.1 {
                wanted.0 = 2;
            }
            // Only the notes of a reduced copy name its size, and they raise nothing.
            let is_unconfirmed = state.starts_with("reduced") && event.starts_with("a clone");
            // A VM without a balloon gets one, which reports its need.
            let is_plain = memory_options(&ours) == memory_options(&plain)
                || memory_options(&plain).1 == Some(Mib::ZERO) && memory == wanted.1;
            let has_size = cores == wanted.0
                && if plugs {
                    is_plain
                } else {
                    (wanted.1..wanted.1 + 512).contains(&memory)
                };
            let (findings, text) = (ours.findings(), ours.guest().text);
            let is_prepared = ours.guest().preparation(&ours.files).unwrap().is_prepared();
            undo(&ours);
            ours.power_cycle();
            let is_restored = size(&ours) == wanted
                && ours.guest().lines.active("args").is_none()
                && ours.guest().configured.shares.is_none();
            let is_in_notes = text.contains("<!-- vm-autoscale prepared")
                || VmConfig::parse(&text).next().virtio_mem.is_some();
            if !(is_unconfirmed || has_size && findings.is_empty())
                || !is_restored
                || is_in_notes != is_prepared
            {
                faults.push(format!(
                    "{state}, {event}: not {wanted:?}; {findings:?}\n{text}\nafter the undo:\n{}",
                    ours.backup()
                ));
            }
        }
    }
    assert!(
        faults.is_empty(),
        "{} faults\n{}",
        faults.len(),
        faults.join("\n")
    );
}

/// A node with the prepared VM, which has been restarted.
fn prepared(config: &str) -> Node {
    let node = Node::with_range(config, 64).automatic();
    node.settle();
    assert_eq!(node.power_cycle(), [""; 0]);
    node.settle();
    node
}

#[test]
fn a_rollback_tells_a_plain_vm_from_a_prepared_one_with_the_same_cores() {
    for vcpus in ["vcpus=1", "vcpus=2", "vcpus=3"] {
        let node = prepared(ORIGINAL);
        node.scale(vcpus);
        node.snapshot("s-prepared");
        undo(&node);
        cycle(&node);
        edit(&node, "cores=4");
        cycle(&node);
        node.settle();
        node.scale(vcpus);
        node.snapshot("s-plain");
        for (snapshot, cores) in [("s-plain", 4), ("s-prepared", 2), ("s-plain", 4)] {
            node.roll_back(snapshot);
            node.settle();
            assert_eq!(size(&node).0, cores, "{vcpus}: {}", node.guest().text);
        }
    }
}

#[test]
fn an_edit_right_after_a_rollback_applies_to_the_edition_of_the_snapshot() {
    let node = Node::with_range(ORIGINAL, 64);
    node.scale("vcpus=1");
    node.scale("vcpus=2");
    let node = node.automatic();
    node.settle();
    node.snapshot("s-pending");
    assert_eq!(node.guest().config.next().cores, 4);
    node.roll_back("s-pending");
    edit(&node, "cores=4");
    node.settle();
    assert_eq!(size(&node).0, 4, "{}", node.guest().text);

    // After the edit, the file has the very values of the preparation for three cores.
    let node = prepared(ORIGINAL);
    node.scale("vcpus=3");
    node.snapshot("s-grown");
    for cores in ["cores=3", "cores=5"] {
        edit(&node, cores);
        node.settle();
        cycle(&node);
        node.settle();
    }
    node.roll_back("s-grown");
    edit(&node, "cores=6");
    cycle(&node);
    node.settle();
    assert_eq!(size(&node).0, 6, "{}", node.guest().text);
}

#[test]
fn a_rollback_drops_the_vcpus_that_were_meant_only_until_the_power_cycle() {
    let node = prepared(ORIGINAL);
    node.scale("vcpus=1");
    node.snapshot("s-reduced");
    edit(&node, "cores=3");
    node.settle();
    cycle(&node);
    node.settle();
    node.scale("vcpus=1");
    node.roll_back("s-reduced");
    // The VM starts at once, and the agent gives it the size from before the rollback.
    node.scale("vcpus=3");
    node.settle();
    node.scale("vcpus=1");
    node.settle();
    node.snapshot("s-interim");
    node.roll_back("s-interim");
    // The same happens to a stopped VM.
    node.scale("vcpus=3");
    node.settle();
    assert_eq!(size(&node).0, 2, "{}", node.guest().text);
}

#[test]
fn revert_does_not_bring_back_a_balloon_that_the_admin_has_deleted() {
    let node = Node::with_range(&format!("balloon: 1024\n{ORIGINAL}"), 64).automatic();
    node.settle();
    edit(&node, "memory=6144 balloon= shares=");
    node.settle();
    node.revert();
    node.settle();
    undo(&node);
    let options = (Mib(4096), None, None);
    assert_eq!(memory_options(&node), options, "{}", node.guest().text);
}

#[test]
fn an_undo_ends_auto_ballooning_up_to_the_ceiling_of_a_vm_that_has_lost_its_shares() {
    let node = prepared(ORIGINAL);
    edit(&node, "shares=");
    undo(&node);
    let running = node.guest().config;
    assert_eq!(
        (running.balloon, running.shares),
        (Some(Mib(4198)), Some(0))
    );
    assert_eq!(memory_options(&node), (Mib(4096), None, None));
}

#[test]
fn revert_takes_back_an_edit_of_a_vm_that_was_scaled_while_its_preparation_was_pending() {
    let node = Node::with_range(&format!("hotplug: cpu\n{ORIGINAL}"), 64).automatic();
    node.settle();
    for vcpus in ["vcpus=1", "vcpus=2"] {
        node.scale(vcpus);
        node.settle();
    }
    edit(&node, "cores=3");
    node.settle();
    node.revert();
    node.settle();
    assert_eq!(size(&node).0, 2, "{}", node.guest().text);
}

#[test]
fn revert_takes_back_an_edit_to_the_vcpus_of_a_grown_vm() {
    let node = prepared(ORIGINAL);
    node.scale("vcpus=3");
    edit(&node, "cores=3");
    node.settle();
    node.scale("vcpus=1");
    node.revert();
    node.settle();
    assert_eq!(size(&node).0, 2, "{}", node.guest().text);
}

#[test]
fn a_rollback_to_before_the_preparation_turns_auto_ballooning_on_again() {
    for memory in [4096, 6144] {
        let node = Node::with_range(&format!("balloon: 1024\n{ORIGINAL}"), 64);
        node.scale("balloon=1024 shares=0");
        node.snapshot("s-plain");
        edit(&node, &format!("memory={memory}"));
        cycle(&node);
        let node = node.automatic();
        node.settle();
        cycle(&node);
        node.settle();
        node.roll_back("s-plain");
        node.settle();
        undo(&node);
        let options = (Mib(4096), Some(Mib(1024)), None);
        assert_eq!(memory_options(&node), options, "{}", node.guest().text);
    }
}

#[test]
fn a_preparation_leaves_the_running_vm_alone_but_ends_auto_ballooning() {
    for (minimum, raised) in [("", None), ("balloon: 1024\n", Some(Mib(4096)))] {
        let node = Node::with_range(&format!("{minimum}{ORIGINAL}"), 64).automatic();
        assert_eq!(node.settle(), raised);
        let running = node.guest().config;
        assert_eq!(
            (running.plugged_vcpus(), running.memory_given()),
            (2, Mib(4096))
        );
        assert_eq!(node.values(), [2, 4, 4198, 8192]);
    }
}

#[test]
fn a_smaller_size_waits_for_the_power_cycle_unless_only_the_balloon_is_set_and_the_guest_fits() {
    for (words, is_automatic, running) in [
        ("memory=2048 balloon=2048", true, 4198),
        ("balloon=1100", true, 4198),
        ("balloon=1100", false, 4198),
        ("memory=1100 balloon=1100", false, 4198),
        ("balloon=2048", true, 2048),
        ("balloon=2048", false, 2048),
    ] {
        let mut node = prepared(ORIGINAL);
        node.settings.profiles.get_mut("default").unwrap().prepare = is_automatic;
        edit(&node, words);
        let wanted = node.guest().config.memory_given().0;
        let raised = node.settle();
        assert_eq!(node.guest().config.balloon, Some(Mib(running)), "{words}");
        assert_eq!(
            raised,
            (running > wanted).then_some(Mib(running)),
            "{words}"
        );
        assert!((wanted..wanted + 256).contains(&size(&node).1), "{words}");
    }
}

#[test]
fn the_minimum_of_a_playbook_never_becomes_the_size_of_the_running_vm() {
    let node = prepared(&format!("balloon: 1024\n{ORIGINAL}"));
    for words in [
        "balloon=1024",
        "memory=4096 balloon=1024",
        "memory=4096 balloon=1024",
    ] {
        edit(&node, words);
        assert_eq!(node.settle(), Some(Mib(4198)), "{words}");
        assert_eq!(node.guest().config.memory_given(), Mib(4198), "{words}");
    }
    node.power_cycle();
    let config = node.guest().config;
    assert_eq!(
        (config.memory, config.balloon, config.shares),
        (Mib(4096), Some(Mib(1024)), None)
    );
}

#[test]
fn revert_of_one_option_drops_the_others_of_its_edition() {
    let node = prepared(ORIGINAL);
    edit(&node, "cores=3 memory=6144");
    node.settle();
    edit(&node, "cores=4 memory=8192");
    node.settle();
    assert_eq!(
        (node.values(), node.guest().config.pending),
        ([2, 4, 4198, 8192], Vec::new())
    );
}

#[test]
fn revert_of_one_option_is_no_rollback_in_a_vm_without_a_vmgenid() {
    let node = Node::with_range(ORIGINAL, 64).automatic();
    node.put(ORIGINAL);
    node.settle();
    edit(&node, "memory=3072 balloon=3072");
    node.settle();
    edit(&node, "memory=4096");
    node.settle();
    undo(&node);
    let options = (Mib(4096), None, None);
    assert_eq!(memory_options(&node), options, "{}", node.guest().text);
}

#[test]
fn a_restored_backup_has_its_size_also_if_it_was_scaled_then() {
    for scaled in ["", "vcpus=4 balloon=6000", "vcpus=1 balloon=3000"] {
        let node = prepared(ORIGINAL);
        node.scale(scaled);
        let backup = node.backup();
        playbook(&node);
        node.settle();
        node.power_cycle();
        node.settle();
        node.restore(&backup);
        node.settle();
        assert_eq!(node.values(), [2, 4, 4198, 8192], "{scaled}");
    }
}

#[test]
fn a_vm_without_a_record_or_the_line_is_plain_and_gets_only_a_warning() {
    let node = prepared(ORIGINAL);
    let without_notes = node.backup().split_once('\n').unwrap().1.to_owned();
    node.files
        .put(&RECORD.replace("101", "9000"), node.record().as_deref());
    node.files.put(RECORD, None);
    node.put(&without_notes);
    undo(&node);
    assert_eq!(node.guest().text, without_notes);
    let state = vm_autoscale_cluster::GuestState {
        is_managed: true,
        runs: true,
        doubts_dimms: false,
    };
    let found = vm_autoscale_cluster::Aftermath::read(
        &node.files,
        &super::node(),
        places().here,
        vm(),
        state,
    )
    .unwrap();
    assert!(found.next_start.sentences(vm())[0].contains("`prepare` gave to VM 9000"));
}

#[test]
fn a_forged_line_gives_a_vm_no_more_than_it_has() {
    let has = format!("balloon: 2048\n{ORIGINAL}shares: 0\nvcpus: 1\n");
    for edition in [
        "memory=65536/4096 balloon=/2048 shares=/0",
        "memory=4096/4096 balloon=/2048 shares=/0 interim",
        "memory=x/4096 balloon=/2048 shares=/0",
        "cores=64/2 vcpus=/1 cpulimit=/",
        "cores=2/2 vcpus=/1 cpulimit=/",
    ] {
        let node = Node::with_range(
            &format!("#<!-- vm-autoscale prepared version=1; sockets=1 {edition} -->\n{has}"),
            64,
        );
        node.settle();
        undo(&node);
        assert_eq!(node.values(), [1, 2, 2048, 4096], "{edition}");
    }
}

#[test]
fn a_template_is_prepared_only_if_the_admin_names_it() {
    let mut node = Node::with_range(&format!("{ORIGINAL}template: 1\n"), 64)
        .automatic()
        .stopped();
    node.settle();
    assert_eq!(node.values(), [0, 2, 0, 4096]);
    let own = node.settings.profiles["default"].clone();
    let section = vm_autoscale_model::VmEntry {
        profile: None,
        by_profile: [("default".to_owned(), Ok(own.into()))].into(),
    };
    node.settings.vms.insert(vm(), section);
    node.settle();
    assert_eq!(node.values(), [2, 4, 4198, 8192]);
}
