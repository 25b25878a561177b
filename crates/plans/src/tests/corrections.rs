//! What the agent does by itself with a stopped VM of 2 cores and 4 GiB that has `prepare: true` and may have 200 %.

use vm_autoscale_model::{Gap, LastBoot, Percentage};

use super::*;

const ORIGINAL: &str = "cores: 2\nmemory: 4096\nmeta: creation-qemu=9.2.0,ctime=1760000000\nostype: l26\ntags: autoscale\n";

impl Node {
    /// The node has `capacity` GiB for the VM.
    fn preparing(config: &str, capacity: u64) -> Self {
        let mut this = Self::with(config).free(0.0);
        this.account().capacity = Mib::gib(capacity).into();
        this.readings.vm.as_mut().unwrap().as_mut().unwrap().answers = None;
        let own = this.settings.profiles.get_mut("default").unwrap();
        let twice = Percentage::try_from("200%".to_owned()).ok();
        (own.prepare, own.relative.cpu_max, own.relative.memory_max) = (true, twice, twice);
        this.settle();
        this
    }

    /// Makes all changes that are due.
    fn settle(&self) {
        for _ in 0..3 {
            let mut command = Prepare::automatic(vm());
            loop {
                let (guest, plan) = (self.guest(), self.plan(&mut command).unwrap());
                for step in plan.steps {
                    match step {
                        Step::Edit(edit) => drop(
                            edit.apply(&self.files, &guest, &self.guest(), false)
                                .unwrap(),
                        ),
                        Step::Record(change) => change.apply(&self.files, &guest).unwrap(),
                        Step::Configure(all) => {
                            all.iter().for_each(|set| self.set(&set.option, &set.value))
                        }
                        _ => {}
                    }
                }
                if plan.is_last {
                    break;
                }
            }
        }
    }

    /// Sets the options in `edit`, as `cores=4 memory=8192`, and lets the agent follow.
    fn edit(&self, edit: &str) {
        edit.split(' ')
            .filter_map(|it| it.split_once('='))
            .for_each(|(name, value)| self.set(name, value));
        self.settle();
    }

    /// `vcpus`, `cores`, `balloon` and `memory`; 0 for an option that is not set.
    fn values(&self) -> [u64; 4] {
        let lines = ConfigLines::new(&self.guest().text);
        ["vcpus", "cores", "balloon", "memory"].map(|name| {
            lines
                .at_next_start(name)
                .map_or(0, |it| it.parse().unwrap())
        })
    }

    fn see_boot(&mut self, boot: LastBoot) {
        self.account().boots.insert(vm(), boot);
        self.settle();
    }

    fn memory_gap(&self) -> Option<Gap> {
        let mut preview = Prepare::new(PrepareOrder::for_limits(vm()), true);
        self.plan(&mut preview).unwrap();
        preview.prepared.reach.ranges[1].gap.clone()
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
        // A rollback.
        (&["memory=6144", "balloon=4198 memory=8192"], 2, 4096),
    ] {
        let node = Node::preparing(ORIGINAL, 64);
        edits.iter().for_each(|edit| node.edit(edit));
        let mut expected = fresh(cores, memory);
        if edits.ends_with(&["balloon=4096", "balloon=4096"]) {
            // The admin has taken the overhead away.
            expected[2] = 4096;
        }
        assert_eq!(
            (node.values(), node.memory_gap()),
            (expected, None),
            "{edits:?}"
        );

        node.guest().undo(&node.files, false).unwrap();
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
        (node.values(), node.memory_gap()),
        ([2, 4, 4096, 4096], Some(Gap::PreparationReverted))
    );

    let node = Node::preparing(ORIGINAL, 6);
    let [.., balloon, ceiling] = node.values();
    assert_eq!(ceiling, 6144);
    node.edit("memory=8192");
    assert_eq!(node.values(), [2, 4, balloon, 8192]);
}

#[test]
fn a_resized_copy_inherits_the_preparation_of_its_source() {
    let node = Node::preparing(ORIGINAL, 64);
    let record = |vm| format!("vm-autoscale/prepared/{vm}.json");
    node.files
        .put(&record(9000), node.files.get(&record(101)).as_deref());
    node.files.put(&record(101), None);
    node.edit("cores=3 memory=6144");
    assert_eq!(node.values(), fresh(3, 6144));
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
    assert!(matches!(node.memory_gap(), Some(Gap::Blocked { why }) if why.contains("driver")));
    node.see_boot(LastBoot::Measured {
        touched: Mib(900),
        memory: Mib(4096),
    });
    assert_eq!(node.values(), fresh(2, 4096));

    let template = Node::preparing(&format!("balloon: 0\n{ORIGINAL}template: 1\n"), 64);
    assert_eq!(template.values(), [2, 4, 0, 4096]);
}
