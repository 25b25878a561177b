//! What no size that a caller names can get past: exclusions, minimums, and the peak of a container.

use proptest::prelude::*;
use vm_autoscale_model::{Capabilities, CapabilityCause, LimitValue, Percentage, Power, VmPattern};
use vm_autoscale_observe::ContainerReadings;

use super::*;

const CONTAINER: &str =
    "cores: 2\nmemory: 8192\nnet0: name=eth0,hwaddr=BC:24:11:00:00:01\nrootfs: local:1\n";

impl Node {
    /// A running container that needs 300 MiB.
    fn with_container(config: &str, most_used: u64) -> Self {
        let mut node = Self::with(config);
        node.readings.container = Some(Ok(ContainerReadings {
            power: Power::Running,
            can: Capabilities::none(CapabilityCause::OnlyForVms),
            need: Ok(Some(Mib(300))),
            most_used: Some(Mib(most_used)),
            limit: Ok(Some(Mib(8192))),
        }));
        node
    }

    fn exclude(&mut self) {
        self.settings.select.exclude = vec![VmPattern::from(vm())];
    }
}

#[test]
fn an_excluded_vm_is_not_prepared_and_still_gets_its_undo() {
    let mut node = Node::with(PLAIN).free(8192.0);
    assert!(node.rightsize(to_gib(4), false).0.done);
    node.exclude();
    let order = PrepareOrder {
        is_root: true,
        vm: vm(),
        deflate_on_oom: true,
        only_needed: false,
        limits: Default::default(),
    };
    for is_preview in [true, false] {
        let refusal = node.plan(&mut Prepare::new(order, is_preview));
        assert!(
            matches!(&refusal, Err(Refusal::Conflict(why)) if why.contains("select.exclude")),
            "{refusal:?}"
        );
    }
    assert!(node.rightsize(Resize::Undo(Resource::Memory), false).0.done);
    assert_eq!(node.guest().config.next().memory, Mib(8192));
}

#[test]
fn a_container_is_cut_with_a_warning_and_not_below_its_peak() {
    let node = Node::with_container(CONTAINER, 1500);
    let (set, _) = node.rightsize(to_gib(2), true);
    assert!(set.memory.is_some() && set.warnings[0].contains("frees no memory"), "{set:?}");
    let (set, _) = node.rightsize(to_gib(1), true);
    assert!(set.left_out[0].why.contains("has used 1.46 GiB"), "{set:?}");
}

#[test]
fn an_overcommitted_node_raises_a_container_into_unoccupied_memory_and_no_vm() {
    let container = Node::with_container(CONTAINER, 8000).free(-4096.0);
    assert!(container.rightsize(to_gib(10), true).0.memory.is_some());
    let why = |node: &Node| node.rightsize(to_gib(11), true).0.left_out.remove(0).why;
    assert_eq!(why(&container), "the node lacks 1 GiB for 11 GiB");
    assert_eq!(why(&Node::with(PLAIN).free(-4096.0)), "the node lacks 7 GiB for 11 GiB");
}

#[test]
fn an_undo_whose_record_has_another_identity_names_the_earlier_size() {
    let uuid = |digit| format!("uuid=aa7f66a9-4fd7-4a49-9c8e-00000000000{digit}");
    let node = Node::with(&format!("{PLAIN}smbios1: {}\n", uuid(1)));
    node.rightsize(to_gib(4), false);
    node.set("smbios1", &uuid(2));
    let undo = || node.rightsize(Resize::Undo(Resource::Memory), false).0.left_out;
    assert!(undo()[0].why.ends_with("set 8 GiB in Proxmox VE"));
    node.set("memory", "8192");
    assert!(undo().is_empty());
}

proptest! {
    #[test]
    fn no_series_of_sizes_passes_a_floor_or_changes_an_excluded_guest(
        config in prop::sample::select(vec![PLAIN, "balloon: 8192\ncores: 2\nmemory: 12288\nostype: l26\nshares: 0\n", CONTAINER]),
        sizes in prop::collection::vec(1u64..20, 1..4),
        most_used in 300u64..8192,
        minimum in prop::option::of((1u64..=100, any::<bool>())),
        (is_listed, is_tagged) in (prop::bool::weighted(0.15), prop::bool::weighted(0.15)),
    ) {
        let is_container = config == CONTAINER;
        let mut node = Node::with_container(config, most_used).free(65_536.0);
        let mut floor = if is_container { most_used } else { 4096 };
        if let Some((percent, is_percentage)) = minimum {
            let own = node.settings.profiles.get_mut("default").unwrap();
            let size = 8192 * percent / 100;
            (own.memory.min, own.relative.memory_min) = if is_percentage {
LimitValue::Percentage(Percentage::try_from(format!("{percent}%")).unwrap()).split()
} else {
LimitValue::Size(Mib(size)).split()
};
            floor = floor.max(size);
        }
        if is_listed {
            node.exclude();
        }
        if is_tagged {
            node.set("tags", "no-autoscale");
        }

        let version = node.files.version.get();
        for halves in sizes {
            // The test makes no steps for a container.
            let (set, _) = node.rightsize(Resize::To(Amount::Memory(Mib(halves * 512))), is_container);
            prop_assert!(set.memory.is_none_or(|change| change.to >= floor as f64 && !is_listed && !is_tagged), "{set:?}");
        }
        prop_assert!(!(is_listed || is_tagged) || node.files.version.get() == version);
    }
}
