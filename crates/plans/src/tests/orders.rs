//! `rightsize` with `prepare`, the agent, power cycles and both undos in every order, and after a kill.

use std::cell::Cell;

use vm_autoscale_cluster::{FilesError, SharedFiles};
use vm_autoscale_model::report::Rightsized;
use vm_autoscale_model::{ConfiguredOptions, Cores};
use vm_autoscale_preparation::{ResizeLimits, ResizeOutcome};

use super::proxmox::ORIGINAL;
use super::*;
use Event::{Balloon, PowerCycle, Prepare, Rightsize, UndoPrepare, UndoRightsize};

/// The VM with a ceiling of the admin.
const HELD: &str =
    "balloon: 4096\ncores: 2\nmemory: 8192\nostype: l26\nshares: 0\ntags: autoscale\n";

const SMALLER: Amount = Amount::Memory(Mib(2048));
const LARGER: Amount = Amount::Memory(Mib(5120));
const MORE_CORES: Amount = Amount::Cpu(Cores::whole(3));
const FEWER_CORES: Amount = Amount::Cpu(Cores::whole(1));

#[derive(Debug, Clone, Copy, PartialEq)]
enum Event {
    Rightsize(Amount),
    UndoRightsize,
    Prepare,
    UndoPrepare,
    PowerCycle,
    /// The agent sets the balloon to this size.
    Balloon(u64),
}

impl Node {
    fn after(config: &str, events: &[Event]) -> Self {
        let node = Self::with_range(config);
        for event in events {
            node.apply(*event, events);
        }
        node
    }

    fn apply(&self, event: Event, past: &[Event]) {
        let resize =
            |orders: &[Resize]| self.run(crate::Rightsize::new(vm(), orders.to_vec(), false));
        match event {
            Rightsize(size) => {
                assert_eq!(resize(&[Resize::To(size)]).0.set.left_out, [], "{past:?}")
            }
            UndoRightsize => drop(resize(&Resource::ALL.map(Resize::Undo))),
            Prepare => drop(self.run(crate::Prepare::new(PrepareOrder::for_limits(vm()), false))),
            UndoPrepare => drop(self.run(crate::UndoPrepare::new(vm(), true))),
            PowerCycle => assert_eq!(self.power_cycle(), [""; 0], "{past:?}"),
            Balloon(size) => {
                self.scale(&format!("shares=0 balloon={size}"));
                self.settle();
            }
        }
    }

    fn as_configured(&self) -> ConfiguredOptions {
        let guest = self.guest();
        let next = guest.config.next_as_configured(&guest.configured);
        next.configured_options()
    }

    fn size(&self, resource: Resource) -> Option<Amount> {
        self.guest().preparation(&self.files).unwrap().sizes(resource)[1]
    }

    pub(super) fn rightsized(&self) -> Option<Rightsized> {
        self.guest().preparation(&self.files).unwrap().rightsized()
    }
}

/// All sequences of `events` in which each occurs at most once.
fn orders(events: &[Event]) -> Vec<Vec<Event>> {
    let mut all = vec![Vec::new()];
    for (place, first) in events.iter().enumerate() {
        let mut rest = events.to_vec();
        rest.remove(place);
        all.extend(orders(&rest).into_iter().map(|rest| [vec![*first], rest].concat()));
    }
    all
}

fn is_resized(past: &[Event]) -> bool {
    let last = past.iter().rfind(|it| matches!(it, Rightsize(_) | UndoRightsize));
    matches!(last, Some(Rightsize(_)))
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn in_every_order_the_vm_starts_keeps_what_it_has_and_gets_its_file_back() {
    let original = Node::after(ORIGINAL, &[]).guest().text;
    for size in [SMALLER, LARGER, MORE_CORES, FEWER_CORES] {
        for past in orders(&[Rightsize(size), Prepare, PowerCycle, UndoPrepare, UndoRightsize]) {
            let Some((last, before)) = past.split_last() else {
                continue;
            };
            let node = Node::after(ORIGINAL, before);
            let had = node.guest().config;
            node.apply(*last, &past);
            let has = node.guest().config;
            let is_kept = has.plugged_vcpus() >= had.plugged_vcpus()
                && has.memory_given() >= had.memory_given();
            assert!(is_kept || *last == PowerCycle, "{past:?}");
            assert_eq!(node.rightsized().is_some(), is_resized(&past), "{past:?}");
            assert_eq!(node.size(size.resource()) == Some(size), is_resized(&past), "{past:?}");
            assert_eq!(node.findings(), [""; 0], "{past:?}");

            for undos in [[UndoPrepare, UndoRightsize], [UndoRightsize, UndoPrepare]] {
                let node = Node::after(ORIGINAL, &[&past, &undos[..1]].concat());
                if is_resized(&past) && undos[0] == UndoPrepare {
                    let has = vm_autoscale_options::advice::resize::size_of(
                        &node.as_configured(),
                        size.resource(),
                    );
                    assert_eq!(has, Some(size), "{past:?}");
                }
                node.apply(undos[1], &past);
                node.power_cycle();
                assert_eq!(node.guest().text, original, "{past:?}, {undos:?}");
            }
        }
    }
}

#[test]
fn a_reduced_vm_gets_the_new_configured_size_and_the_agent_sees_no_edit_by_hand() {
    let auto = format!("balloon: 3072\n{ORIGINAL}");
    for (config, start) in
        [(ORIGINAL, &[][..]), (&auto, &[]), (HELD, &[]), (ORIGINAL, &[Prepare, PowerCycle])]
    {
        let start = [start, &[Balloon(3500)]].concat();
        let before = Node::after(config, &start).as_configured();
        for size in [SMALLER, LARGER] {
            for past in orders(&[Rightsize(size), Balloon(1536), PowerCycle, UndoRightsize]) {
                let node = Node::after(config, &[&start, &past, &[PowerCycle][..]].concat());
                // This is what a release restores.
                let configured = node.guest().configured;
                if is_resized(&past) {
                    assert_eq!(
                        Amount::Memory(configured.most_memory()),
                        size,
                        "{config}{start:?}{past:?}"
                    );
                    assert_eq!(node.size(Resource::Memory), Some(size));
                } else {
                    assert_eq!(configured, before, "{config}{start:?}{past:?}");
                }
            }
        }
    }
}

#[test]
fn a_resized_vm_is_prepared_like_one_that_has_always_had_that_size() {
    let node =
        Node::after(ORIGINAL, &[Prepare, PowerCycle, Rightsize(SMALLER), Rightsize(FEWER_CORES)]);
    let always = ORIGINAL.replace("4096", "2048").replace("cores: 2", "cores: 1");
    assert_eq!(node.values(), Node::after(&always, &[Prepare]).values());
    let done = node.rightsized().unwrap().memory.unwrap();
    assert_eq!((done.from, done.to, done.pending), (4096.0, 2048.0, true));
    node.power_cycle();
    assert!(!node.rightsized().unwrap().is_pending());
}

/// The files of a program that is killed after a number of writes.
pub(super) struct Killed<'a>(pub(super) &'a Files, pub(super) Cell<usize>);

impl SharedFiles for Killed<'_> {
    fn read(&self, path: &str) -> Result<Option<String>, FilesError> {
        self.0.read(path)
    }

    fn read_settled(&self, path: &str) -> Result<Option<String>, FilesError> {
        self.read(path)
    }

    fn list(&self, path: &str) -> Result<Vec<String>, FilesError> {
        self.0.list(path)
    }

    fn replace(&self, path: &str, text: &str) -> Result<(), FilesError> {
        self.1.set(self.1.get().checked_sub(1).ok_or(FilesError::Busy)?);
        self.0.replace(path, text)
    }

    fn remove(&self, path: &str) -> Result<bool, FilesError> {
        self.0.remove(path)
    }

    fn make_dir(&self, _: &str) -> Result<bool, FilesError> {
        Ok(true)
    }

    fn remove_dir(&self, _: &str) -> Result<bool, FilesError> {
        Ok(true)
    }

    fn ask_to_expire(&self, _: &str) {}

    fn quorate(&self) -> Result<bool, FilesError> {
        Ok(true)
    }
}

#[test]
fn after_a_kill_at_any_write_the_command_can_be_repeated_or_undone() {
    let limits = ResizeLimits { places: places(), may_raise: true };
    for start in [&[][..], &[Prepare], &[Prepare, PowerCycle, Balloon(3500)]] {
        for size in [SMALLER, LARGER] {
            let whole = Node::after(ORIGINAL, &[start, &[Rightsize(size)]].concat());
            let before = Node::after(ORIGINAL, start).as_configured();
            for (writes, repeats) in (0..4).flat_map(|writes| [(writes, false), (writes, true)]) {
                let node = Node::after(ORIGINAL, start);
                let guest = node.guest();
                let preparation = guest.preparation(&node.files).unwrap();
                let ResizeOutcome::Change(plan) =
                    preparation.resize(Resize::To(size), &limits, guest.at)
                else {
                    panic!("{start:?}")
                };
                let written =
                    guest.write(&Killed(&node.files, writes.into()), &plan.change, true, true);
                assert!(written.is_err() || writes > 2);
                if repeats {
                    node.apply(Rightsize(size), start);
                    assert_eq!(node.values(), whole.values(), "{start:?} {writes}");
                }
                node.apply(UndoRightsize, start);
                assert_eq!(node.as_configured(), before, "{start:?} {writes}");
                node.apply(UndoPrepare, start);
                assert_eq!((node.values(), node.as_configured().shares), ([0, 2, 0, 4096], None));
            }
        }
    }
}

#[test]
fn a_size_that_somebody_else_has_set_stays() {
    let node = Node::after(ORIGINAL, &[]);
    let why =
        |order| node.run(crate::Rightsize::new(vm(), [order], false)).0.set.left_out.remove(0).why;
    node.qm("memory=3000");
    assert!(why(Resize::To(SMALLER)).contains("pending change of `memory`"));
    node.apply(Rightsize(MORE_CORES), &[]);
    node.qm("cores=8");
    assert_eq!(node.rightsized(), None);
    assert!(why(Resize::Undo(Resource::Cpu)).contains("before, it was 2 cores"));
}

#[test]
fn a_rollback_leaves_no_rightsize_to_undo_and_the_size_of_the_snapshot() {
    let prepared = [Prepare, PowerCycle];
    let resized = [Prepare, PowerCycle, Rightsize(SMALLER), PowerCycle];
    for (start, event, memory) in
        [(&prepared[..], Rightsize(SMALLER), 4096), (&resized, UndoRightsize, 2048)]
    {
        let node = Node::after(ORIGINAL, start);
        node.snapshot("s");
        node.apply(event, start);
        node.roll_back("s");
        assert_eq!(node.rightsized(), None);
        assert_eq!(node.findings(), [""; 0]);
        node.apply(UndoPrepare, start);
        assert_eq!(node.as_configured().memory, Mib(memory));
    }
}

#[test]
fn a_grown_vm_gets_a_size_above_its_present_one_at_once() {
    for (grown, raised, has) in [(4500, Some(Mib(5120)), 5120), (6000, None, 6000)] {
        let node = Node::after(HELD, &[Balloon(grown)]);
        let command = crate::Rightsize::new(vm(), vec![Resize::To(LARGER)], false);
        assert_eq!(node.run(command).1, raised);
        assert_eq!(node.guest().config.balloon, Some(Mib(has)));
    }
}

#[test]
fn the_undo_brings_back_the_last_size_that_the_guest_had() {
    let memory = |events: &[Event]| Node::after(ORIGINAL, events).as_configured().memory;
    let (first, second) = (Rightsize(SMALLER), Rightsize(LARGER));
    assert_eq!(memory(&[first, second, UndoRightsize]), Mib(4096));
    assert_eq!(memory(&[first, PowerCycle, second, UndoRightsize]), Mib(2048));
}
