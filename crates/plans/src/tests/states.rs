//! Each state of a preparation with each event. The same VM without the agent says which size is right.

use super::proxmox::ORIGINAL;
use super::starts::prepared;
use super::*;

type Step = fn(&Node);

/// How a VM comes to each state. The agent reacts after each step, and the steps of the agent leave the plain VM alone.
const STATES: [(&str, &[Step]); 13] = [
    ("pending", &[]),
    ("prepared", &[cycle]),
    ("grown", &[cycle, |it| scale(it, "vcpus=4")]),
    ("reduced", &[cycle, |it| scale(it, "vcpus=1 balloon=3000")]),
    ("reduced while pending", &[|it| scale(it, "balloon=3000")]),
    ("edit pending", &[cycle, |it| edit(it, "cores=3 memory=6144")]),
    ("edited", &[cycle, |it| edit(it, "cores=3 memory=6144"), cycle]),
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
    ("copy", &[cycle, Node::clone_elsewhere, |it| it.snapshot("s0")]),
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
    ("a smaller size", &[|it| edit(it, "cores=1 memory=2048 balloon=2048")]),
    ("a playbook that runs twice", &[playbook, playbook]),
    ("doubling in the dialogs", &[|it| edit(it, "cores=4 vcpus= memory=8192 balloon= shares=")]),
    ("doubling by Terraform", &[|it| edit(it, "memory=8192 balloon=0")]),
    ("an edit and Revert", &[cycle, |it| edit(it, "cores=5 memory=10240"), Node::revert]),
    ("the first values from a tool", &[|it| edit(it, "cores=2 memory=4096 balloon=1024")]),
    ("a deleted `shares`", &[|it| edit(it, "shares=")]),
    ("a rollback to before the preparation", &[|it| it.roll_back("s0")]),
    (
        "that rollback, and doubling",
        &[|it| it.roll_back("s0"), |it| edit(it, "cores=4 memory=8192")],
    ),
    (
        "a rollback after a resize",
        &[|it| it.snapshot("s1"), playbook, cycle, |it| it.roll_back("s1")],
    ),
    ("a rollback after an undo", &[|it| it.snapshot("s1"), undo, cycle, |it| it.roll_back("s1")]),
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
    if has_agent(node) {
        node.scale(words);
    }
}

fn undo(node: &Node) {
    node.run(UndoPrepare::new(vm(), true));
}

/// The vCPUs of the next start, and its `memory`, `balloon` and `shares` without the agent's scaling.
fn size(node: &Node) -> (u32, Mib, Option<Mib>, Option<u32>) {
    let guest = node.guest();
    let next = guest.config.next_as_configured(&guest.configured);
    // A VM without a balloon gets one, which reports its need.
    let balloon = next.balloon.filter(|size| *size > Mib::ZERO);
    (node.next().plugged_vcpus(), next.memory, balloon, next.shares)
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn in_each_state_each_event_leaves_the_vm_the_size_of_a_plain_one() {
    let mut faults = Vec::new();
    for config in [ORIGINAL.to_owned(), format!("balloon: 1024\n{ORIGINAL}")] {
        for ((state, before), (event, steps)) in
            STATES.iter().flat_map(|it| EVENTS.iter().map(move |event| (it, event)))
        {
            // Only the notes of a reduced copy name its size, and they raise nothing.
            if state.starts_with("reduced") && event.starts_with("a clone") {
                continue;
            }
            let ours = Node::with_range(&config).automatic();
            let plain = Node::with_range(&config);
            for node in [&ours, &plain] {
                let snapshot: Step = |it| it.snapshot("s0");
                for step in
                    [&snapshot].into_iter().chain(*before).chain(*steps).chain([&(cycle as Step)])
                {
                    step(node);
                    if has_agent(node) {
                        node.settle();
                    }
                }
            }
            let wanted = size(&plain);
            let findings = ours.findings();
            let text = ours.guest().text;
            let has_size = size(&ours) == wanted && findings.is_empty();
            undo(&ours);
            ours.power_cycle();
            if !has_size || size(&ours) != wanted || ours.guest().lines.active("args").is_some() {
                faults.push(format!(
                    "{state}, {event}: not {wanted:?}; {findings:?}\n{text}\nafter the undo:\n{}",
                    ours.backup()
                ));
            }
        }
    }
    assert!(faults.is_empty(), "{} faults\n{}", faults.len(), faults.join("\n"));
}

/// The active `vcpus`, and those of the next start.
fn vcpus(node: &Node) -> [Option<u32>; 2] {
    [node.guest().config.vcpus, node.next().vcpus]
}

#[test]
fn the_file_has_the_agents_vcpus_only_while_the_vm_is_scaled() {
    let node = prepared();
    let at_rest = node.guest().text;
    for count in [4, 1, 3] {
        node.scale(&format!("vcpus={count}"));
        node.settle();
        assert_eq!(vcpus(&node), [Some(count), None]);
        assert!(!node.guest().preparation(&node.files).unwrap().waits_for_power_cycle());
    }
    node.scale("vcpus=2");
    assert_eq!(node.guest().text, at_rest);
    node.scale("vcpus=4");
    assert_eq!(node.power_cycle(), [""; 0]);
    assert_eq!(vcpus(&node), [None, None]);
}

#[test]
fn the_admins_vcpus_are_pending_beside_those_of_the_agent() {
    let node = Node::with_range(&format!("{ORIGINAL}vcpus: 1\n")).automatic();
    node.settle();
    node.power_cycle();
    node.scale("vcpus=4");
    assert_eq!(vcpus(&node), [Some(4), Some(1)]);
    edit(&node, "vcpus=2");
    for count in [3, 2, 4] {
        node.scale(&format!("vcpus={count}"));
        node.settle();
        assert_eq!(vcpus(&node), [Some(count), Some(2)]);
    }
}

#[test]
fn revert_a_rollback_a_restore_and_a_clone_of_a_scaled_vm_end_at_the_configured_size() {
    let events: [Step; 4] = [
        Node::revert,
        |it| it.roll_back("s1"),
        |it| it.restore(&it.backup()),
        Node::clone_elsewhere,
    ];
    for (number, event) in events.into_iter().enumerate() {
        for (count, runs) in [(4, true), (4, false), (1, true), (1, false)] {
            let node = prepared();
            node.scale(&format!("vcpus={count}"));
            node.snapshot("s1");
            let node = if runs { node } else { node.stopped() };
            event(&node);
            node.settle();
            // No record confirms the notes of that clone.
            let expected = (number == 3 && count == 1).then_some(1);
            assert_eq!(node.next().vcpus, expected, "{number} {count} {runs}");
        }
    }
}

#[test]
fn a_grown_copy_without_notes_ends_at_its_cores() {
    let node = prepared().stopped();
    node.set("vcpus", "4");
    node.clone_elsewhere();
    node.settle();
    assert_eq!(vcpus(&node), [None, None]);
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
        let node = Node::with_range(&format!(
            "#<!-- vm-autoscale prepared version=1; sockets=1 {edition} -->\n{has}"
        ));
        node.settle();
        undo(&node);
        assert_eq!(node.values(), [1, 2, 2048, 4096], "{edition}");
    }
}

#[test]
fn a_template_is_prepared_only_if_the_admin_names_it() {
    let mut node = Node::with_range(&format!("{ORIGINAL}template: 1\n")).automatic().stopped();
    node.settle();
    assert_eq!(node.next().own_args(), Default::default());
    let own = node.settings.profiles["default"].clone();
    let section = vm_autoscale_model::VmEntry {
        profile: None,
        by_profile: [("default".to_owned(), Ok(own.into()))].into(),
    };
    node.settings.vms.insert(vm(), section);
    node.settle();
    assert!(node.next().vcpu_slots.is_some() && node.next().virtio_mem.is_some());
}
