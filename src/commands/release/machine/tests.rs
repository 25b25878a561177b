//! Runs the machine against a model of one guest, the disk and /etc/pve.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;
use vm_autoscale_api::Released;

#[derive(Debug, Clone)]
enum Action {
    Request,
    RequestOnOtherNode,
    Cancel,
    /// A round lists the request in /etc/pve, and an attempt may start.
    Tick(Option<Obstacle>),
    Succeed,
    Fail(&'static str),
    /// The attempt finds the node full.
    NoCapacity,
    ForceOnOtherNode,
    Migrate,
    Manage,
    /// The agent is killed and starts again. Its attempt has done either nothing, or all but the report of its end.
    Restart {
        after_work: bool,
    },
    Wait(u64),
}

/// The failure of an attempt on a full node.
const FULL: &str = "full";

struct World {
    machine: Releases<u64>,
    at: Situation,
    is_managed: bool,
    disk: Option<StoredRelease>,
    cluster: Option<ReleaseRequest>,
    attempt: Option<Attempt>,
    last_id: u64,
    /// The callers without an answer.
    callers: BTreeSet<u64>,
    /// Whether a sender was told that the release will happen, and nobody has cancelled it.
    is_committed: bool,
    records: Vec<CommandRecord>,
}

impl World {
    fn new() -> Self {
        let at = Situation {
            vm: "101".parse().unwrap(),
            kind: GuestKind::Qemu,
            is_here: true,
            now: Instant::now(),
            wall_clock: Moment::from_millis(1_800_000_000_000),
        };
        Self {
            machine: Releases::new(BTreeMap::new(), at.now),
            at,
            is_managed: true,
            disk: None,
            cluster: None,
            attempt: None,
            last_id: 0,
            callers: BTreeSet::new(),
            is_committed: false,
            records: Vec::new(),
        }
    }

    fn run(&mut self, actions: impl IntoIterator<Item = Action>) {
        for action in actions {
            self.at.wall_clock = self.at.wall_clock + Duration::from_millis(1);
            self.act(action);
            self.is_committed &= self.is_managed;
            let is_stored = self.disk.is_some() || self.cluster.is_some();
            assert!(is_stored || !self.is_committed, "a kill would lose the release");
            if !self.machine.contains(self.at.vm) {
                assert!(self.disk.is_none(), "a restart would repeat the release");
                assert!(self.attempt.is_none(), "the guest is free during an attempt");
                assert!(self.callers.is_empty(), "a caller gets no answer");
            }
        }
    }

    fn act(&mut self, action: Action) {
        match action {
            Action::Request => self.send(|sender| Input::Request { sender, force: false }),
            Action::Cancel => {
                // A request that no round has listed yet can be cancelled too.
                self.is_committed &= self.machine.contains(self.at.vm) || !self.at.is_here;
                self.send(Input::Cancel);
            }
            Action::RequestOnOtherNode | Action::ForceOnOtherNode => {
                let force = matches!(action, Action::ForceOnOtherNode);
                let (by, since) = (Actor::Root, self.at.wall_clock);
                self.cluster = Some(ReleaseRequest { by, since, force });
                self.is_committed = true;
            }
            Action::Tick(obstacle) => {
                if let Some(request) = self.cluster.clone().filter(|_| self.at.is_here) {
                    self.step(Input::Listed(request));
                }
                let may_restore = self.attempt.is_some() || obstacle.is_none();
                self.step(Input::Due(obstacle));
                assert!(may_restore || self.attempt.iter().all(|it| it.obstacle.is_some()));
            }
            Action::Succeed => self.end_attempt(None),
            Action::Fail(why) => self.end_attempt(Some(why)),
            Action::NoCapacity => self.end_attempt(Some(FULL)),
            Action::Migrate => self.at.is_here = !self.at.is_here,
            Action::Manage => self.is_managed |= !self.machine.contains(self.at.vm),
            Action::Restart { after_work } => {
                if let Some(attempt) = self.attempt.take().filter(|_| after_work) {
                    self.work(attempt, None);
                }
                self.callers.clear();
                let stored = self.disk.iter().map(|it| (self.at.vm, it.clone()));
                self.machine = Releases::new(stored.collect(), self.at.now);
            }
            Action::Wait(seconds) => self.at.now += Duration::from_secs(seconds),
        }
    }

    fn send(&mut self, command: fn(Sender<u64>) -> Input<u64>) {
        self.last_id += 1;
        let (id, by, caller) = (self.last_id, Actor::Root, Some(self.last_id));
        self.callers.insert(id);
        self.step(command(Sender { id, by, caller }));
    }

    fn end_attempt(&mut self, failure: Option<&str>) {
        if let Some(attempt) = self.attempt.take() {
            let end = self.work(attempt, failure);
            self.step(Input::Ended(end));
        }
    }

    /// The model of `run_attempt`.
    fn work(&mut self, attempt: Attempt, failure: Option<&str>) -> AttemptEnd {
        if let Some(why) = attempt.obstacle {
            self.disk = Some(attempt.request);
            return AttemptEnd::Failed(why);
        }
        if !self.at.is_here {
            if !attempt.is_first {
                let StoredRelease { by, since, force, .. } = attempt.request;
                self.cluster = Some(ReleaseRequest { by, since, force });
                return AttemptEnd::HandedOver("pve2".parse().unwrap());
            }
            return AttemptEnd::NotHere(String::new());
        }
        if attempt.is_first && !self.is_managed {
            return AttemptEnd::NotManaged(String::new());
        }
        let force = attempt.request.force;
        (self.disk, self.cluster) = (Some(attempt.request), None);
        match failure {
            Some(FULL) if !force => {
                return AttemptEnd::Waits(MemoryWait::NodeLacks(vm_autoscale_model::Mib::gib(3)));
            }
            Some(FULL) | None => {}
            Some(why) => return AttemptEnd::Failed(why.to_owned()),
        }
        self.is_managed = false;
        let released = Released {
            notes: Vec::new(),
            undone: None,
            vmid: self.at.vm,
            kind: self.at.kind,
            commands: Vec::new(),
            removed_tags: Vec::new(),
            listed: false,
            prepared: Vec::new(),
            attention: Vec::new(),
        };
        AttemptEnd::Released(ReleaseResult { released, settings: None })
    }

    fn step(&mut self, input: Input<u64>) {
        for effect in self.machine.step(self.at, input) {
            match effect {
                Effect::Attempt(attempt) => {
                    assert!(self.attempt.replace(attempt).is_none(), "two attempts")
                }
                Effect::RemoveRequest(Place::Disk) => self.disk = None,
                Effect::RemoveRequest(Place::Cluster) => {
                    assert!(self.at.is_here, "the request belongs to another node");
                    self.cluster = None;
                }
                Effect::ForgetGuest(_) => assert!(!self.is_managed),
                Effect::Record(record) => self.records.push(record),
                Effect::CommandResult(caller, result) => self.check_answer(caller, result),
            }
        }
    }

    fn check_answer(&mut self, caller: u64, result: Result<CommandResult, ApiProblem>) {
        assert!(self.callers.remove(&caller), "a second answer");
        assert_eq!(self.records.last().unwrap().id, caller, "no record");
        match result {
            Ok(CommandResult::Released(_)) => assert!(!self.is_managed),
            Ok(CommandResult::Waiting(waiting)) => self.is_committed |= waiting.next_try.is_some(),
            Ok(CommandResult::ReleaseCancelled { .. }) => {
                assert!(!self.machine.contains(self.at.vm));
                assert!(self.cluster.is_none() || !self.at.is_here);
                self.is_committed = false;
            }
            _ => {}
        }
    }
}

fn action() -> impl Strategy<Value = Action> {
    let no_quorum = Obstacle::EtcPve("no quorum".to_owned());
    let obstacle = prop::sample::select(vec![Obstacle::Change, Obstacle::Stop, no_quorum]);
    prop_oneof![
        2 => Just(Action::Request),
        1 => Just(Action::RequestOnOtherNode),
        1 => Just(Action::Cancel),
        5 => prop::option::weighted(0.3, obstacle).prop_map(Action::Tick),
        1 => Just(Action::Succeed),
        3 => Just(Action::Fail("locked")),
        2 => Just(Action::NoCapacity),
        1 => Just(Action::ForceOnOtherNode),
        1 => Just(Action::Migrate),
        1 => Just(Action::Manage),
        1 => any::<bool>().prop_map(|after_work| Action::Restart { after_work }),
        2 => (0..70_u64).prop_map(Action::Wait),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn a_committed_release_happens_and_each_caller_gets_one_answer(
        actions in prop::collection::vec(action(), 0..60),
    ) {
        let mut world = World::new();
        world.run(actions);
        world.at.is_here = true;
        world.run([Action::Succeed, Action::Wait(60), Action::Tick(None), Action::Succeed]);
        prop_assert!(!world.is_committed && !world.machine.contains(world.at.vm));
        prop_assert_eq!(world.cluster, None);
    }
}

#[test]
fn attempts_have_growing_pauses_and_the_same_failure_is_recorded_once() {
    let mut world = World::new();
    world.run([Action::Request, Action::Tick(None)]);
    for (why, pause) in [
        ("locked", 5),
        ("locked", 10),
        ("no quorum", 20),
        ("locked", 40),
        ("failed after 1 s", 60),
        ("failed after 2 s", 60),
    ] {
        world.run([Action::Fail(why), Action::Wait(pause - 1), Action::Tick(None)]);
        assert!(world.attempt.is_none());
        world.run([Action::Wait(1), Action::Tick(None)]);
        assert!(world.attempt.is_some());
    }
    let recorded = Vec::from_iter(world.records.iter().map(|it| it.detail.as_str()));
    assert_eq!(recorded, ["locked", "no quorum", "failed after 1 s"]);
}

#[test]
fn a_repeated_request_behind_a_change_is_stored_within_a_minute_with_the_new_number() {
    let (mut world, tick) = (World::new(), Action::Tick(Some(Obstacle::Change)));
    world.run([Action::Request, Action::Request, tick.clone()]);
    assert!(world.attempt.is_none());
    world.run([Action::Wait(55), tick, Action::Succeed]);
    assert!(world.is_committed);
    assert_eq!(world.disk.unwrap().id, 2);
}

#[test]
fn a_cancelled_request_that_could_not_be_removed_does_not_start_again() {
    let mut world = World::new();
    world.run([Action::RequestOnOtherNode]);
    let request = world.cluster.clone();
    for _ in 0..10 {
        let no_quorum = Obstacle::EtcPve("no quorum".to_owned());
        world.run([Action::Tick(Some(no_quorum)), Action::Succeed, Action::Wait(10)]);
    }
    world.run([Action::Cancel]);
    world.cluster = request;
    world.run([Action::Tick(None)]);
    assert!(world.attempt.is_none() && world.cluster.is_none());
}

#[test]
fn a_release_that_waits_for_memory_leaves_its_guest_to_the_ticks_until_it_is_forced() {
    let mut world = World::new();
    let holds = |world: &World| world.machine.holds(world.at.vm);
    world.run([Action::Request, Action::Tick(None), Action::NoCapacity]);
    assert!(world.is_committed && !holds(&world));

    let no_quorum = Obstacle::EtcPve("no quorum".to_owned());
    world.run([Action::Wait(60), Action::Tick(Some(no_quorum))]);
    assert!(world.attempt.is_none() && !holds(&world));
    world.run([Action::Tick(None)]);
    assert!(holds(&world), "the attempt can change the guest");
    world.run([Action::NoCapacity]);
    assert_eq!(world.records.len(), 1);

    world.run([Action::ForceOnOtherNode, Action::Tick(None), Action::NoCapacity]);
    assert!(!world.is_managed);
    let order = &world.records.last().unwrap().order;
    assert!(matches!(order, Command::Release { order, .. } if order.force));
}
