//! What the agent does by itself with a stopped VM of 2 cores and 4 GiB that has `prepare: true` and may have 200 %.

use vm_autoscale_model::{Hindrance, LastBoot};

use super::proxmox::ORIGINAL;
use super::*;

impl Node {
    /// The node has `capacity` GiB for the VM.
    fn preparing(config: &str, capacity: u64) -> Self {
        let this = Self::with_range(config, capacity).automatic().stopped();
        this.settle();
        this
    }

    /// Sets the options in `edit`, as `cores=4 memory=8192`, and lets the agent follow.
    fn edit(&self, edit: &str) {
        assert!(self.qm(edit));
        self.settle();
    }

    fn see_boot(&mut self, boot: LastBoot) {
        self.account().boots.insert(vm(), boot);
        self.settle();
    }

    fn memory_hindrance(&self) -> Option<Hindrance> {
        let mut preview = Prepare::new(PrepareOrder::for_limits(vm()), true);
        self.plan(&mut preview).unwrap();
        preview.prepared.reach.ranges[1].hindrance.clone()
    }
}

fn fresh(cores: u32, memory: u64) -> [u64; 4] {
    let config = ORIGINAL
        .replace("cores: 2", &format!("cores: {cores}"))
        .replace("4096", &memory.to_string());
    Node::preparing(&config, 64).values()
}

#[test]
fn an_edited_vm_is_prepared_like_one_that_has_always_had_that_size() {
    for (edits, cores, memory) in [
        (&["memory=6144"][..], 2, 6144),
        (&["balloon=6144"], 2, 6144),
        (&["cores=3 memory=16384"], 3, 16384),
        (&["vcpus=3"], 3, 4096),
        (&["vcpus=1 cores=1 balloon=2048 memory=2048"], 1, 2048),
        (
            &["memory=6144", "memory=7168", "balloon=4096", "balloon=4096"],
            2,
            4096,
        ),
        // The first ceiling is a size now.
        (&["memory=6144", "memory=8192"], 2, 8192),
    ] {
        let node = Node::preparing(ORIGINAL, 64);
        edits.iter().for_each(|edit| node.edit(edit));
        let mut expected = fresh(cores, memory);
        if edits.ends_with(&["balloon=4096", "balloon=4096"]) {
            // The admin has taken the overhead away.
            expected[2] = 4096;
        }
        assert_eq!(
            (node.values(), node.memory_hindrance()),
            (expected, None),
            "{edits:?}"
        );

        node.run(UndoPrepare::new(vm(), true));
        let plain = node.guest().config;
        assert_eq!(
            (plain.max_vcpus(), plain.memory, plain.shares),
            (cores, Mib(memory), None),
            "{edits:?}"
        );
    }
}

#[test]
fn the_present_size_is_an_undo_and_the_maximum_is_a_ceiling() {
    let node = Node::preparing(ORIGINAL, 64);
    node.edit("balloon=4096 memory=4096");
    assert_eq!(
        (node.values(), node.memory_hindrance()),
        ([2, 4, 0, 4096], Some(Hindrance::PreparationReverted))
    );

    let node = Node::preparing(ORIGINAL, 6);
    let [.., balloon, ceiling] = node.values();
    assert_eq!(ceiling, 6144);
    node.edit("memory=8192");
    assert_eq!(node.values(), [2, 4, balloon, 8192]);
}

#[test]
fn a_lowered_ceiling_rises_after_a_measured_boot_and_for_no_other_free_memory() {
    let boot = |touched| LastBoot::Measured {
        touched: Mib(touched),
        memory: Mib(6144),
    };
    for (touched, ceiling) in [(1500, 8192), (6000, 6144)] {
        let mut node = Node::preparing(ORIGINAL, 6);
        node.settings.profiles.get_mut("default").unwrap().prepare = false;
        node.see_boot(boot(touched));
        assert_eq!(node.values()[3], ceiling);
    }
    let mut node = Node::preparing(ORIGINAL, 6);
    node.account().capacity = Mib::gib(64).into();
    node.settle();
    assert_eq!(node.values()[3], 6144);
}

#[test]
fn a_silent_driver_costs_the_ceiling_until_it_answers() {
    let mut node = Node::preparing(ORIGINAL, 64);
    node.see_boot(LastBoot::NoDriver);
    assert_eq!(node.values(), [2, 4, 0, 4096]);
    assert!(
        matches!(node.memory_hindrance(), Some(Hindrance::Blocked { why }) if why.contains("driver"))
    );
    node.see_boot(LastBoot::Measured {
        touched: Mib(900),
        memory: Mib(4096),
    });
    assert_eq!(node.values(), fresh(2, 4096));

    let template = Node::with_range(&format!("balloon: 0\n{ORIGINAL}template: 1\n"), 64).stopped();
    template.run(Prepare::new(PrepareOrder::for_limits(vm()), false));
    assert_eq!(template.values(), [2, 4, 0, 4096]);
}
