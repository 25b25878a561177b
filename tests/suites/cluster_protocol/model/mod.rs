//! The ownership protocol, model-checked: stateright explores every order of the steps of the agents, the cluster and
//! its faults, within the bounds of a test.
//!
//! The agents run the product's own code: `Member::round`, `clear`, `decide::plan`, `Learned`. Each operation on shared
//! files is a step of its own, between any two of which anything else can happen: migrations begin and end, nodes die,
//! are cut off and come back, HA moves the VM, agents are killed and start again, writes reach other nodes late, the
//! kernel shows an old state of quorum, writes hang and land later.
//!
//! Assumptions: a round, and a last check with the following call of `qm`, take less than 30 s (each gives up after
//! seconds); writes reach connected nodes within 30 s; `qm` refuses under a lock, on the wrong node and without quorum,
//! as recorded. The model does not verify these assumptions. A decision may have any age.
//!
//! An agent loses no fact that it could read when it began to write. A write of the previous owner can get lost if the
//! next owner takes over at the same moment: the checker found this case. The loss is harmless, since cooldowns begin
//! anew and the VM's size is read from QEMU.

mod agent;
mod events;
mod shared;
mod state;

use stateright::{Checker, HasDiscoveries, Model};
use vm_autoscale_model::Moment;

use events::Budget;
use state::Ownership;

/// The third node has no agent and no VM: it exists for the quorum.
const NODES: usize = 3;
const AGENTS: usize = 2;
const VM: u32 = 101;
/// A step of time, in seconds.
const STEP_S: u64 = 30;
/// A cooldown, in steps of time.
const COOL: u8 = 1;

fn time(steps: u8) -> Moment {
    Moment::from_millis(1_800_000_000_000 + i64::from(steps) * STEP_S as i64 * 1000)
}

/// The rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Broken {
    TwoAgents,
    WithoutQuorum,
    UnderLock,
    WrongNode,
    Baseline,
    Forgotten,
}

impl Broken {
    /// The rule as a sentence.
    fn rule(self) -> &'static str {
        match self {
            Self::TwoAgents => "no two agents change a VM within its cooldown",
            Self::WithoutQuorum => "nothing is changed without quorum",
            Self::UnderLock => "nothing is changed under a lock",
            Self::WrongNode => "nothing is changed from another node",
            Self::Baseline => "what is to be put back is kept",
            Self::Forgotten => "no change that was written down is forgotten",
        }
    }
}

/// A fault of the protocol that the checker must find.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Mutation {
    None,
    /// Acts on a decision without looking again.
    SkipsLastCheck,
    IgnoresLock,
    IgnoresQuorum,
    /// Does not begin cooldowns anew when it takes a VM over.
    ForgetsCoolDown,
    /// Believes of every VM that it was never changed before.
    IgnoresFacts,
    /// Changes a VM before its settings are stored.
    KeepsNoBaseline,
    /// Writes facts based on an earlier read, not on the current file.
    WritesFromMemory,
}

/// The events of a test, their maximum counts, and the limit of the search.
struct Scenario {
    budget: Budget,
    /// The maximum number of steps to try, shortest paths first; `None` explores all.
    at_most: Option<usize>,
}

const MIGRATION: Scenario =
    Scenario { budget: Budget { moves: 1, ..Budget::with_time(2) }, at_most: None };
const PARTITION: Scenario =
    Scenario { budget: Budget { cuts: 1, crashes: 1, ..Budget::with_time(1) }, at_most: None };
const FAILOVER: Scenario =
    Scenario { budget: Budget { deaths: 1, ..Budget::with_time(2) }, at_most: None };
const CRASH: Scenario = Scenario {
    budget: Budget { moves: 1, crashes: 1, ..Budget::with_time(1) },
    at_most: Some(40_000),
};
const LATE_WRITE: Scenario = Scenario {
    budget: Budget { moves: 1, late: 1, ..Budget::with_time(1) },
    at_most: Some(40_000),
};

/// Explores a test; no rule may be broken. Returns whether both agents changed the VM on any path.
fn walk(name: &str, scenario: &Scenario) -> bool {
    let began = std::time::Instant::now();
    // One thread: the checker's own sharing of work costs more than a second one gains.
    let checker = Ownership::new(scenario.budget, Mutation::None).checker();
    let checker = match scenario.at_most {
        Some(count) => checker.target_state_count(count).spawn_bfs().join(),
        None => checker.spawn_bfs().join(),
    };
    println!(
        "{name}: {} states, {} of them different, up to {} steps deep, {:.1} s",
        checker.state_count(),
        checker.unique_state_count(),
        checker.max_depth(),
        began.elapsed().as_secs_f64()
    );
    let found = checker.discoveries();
    let broken = found.iter().find(|(_, path)| path.last_state().broken.is_some());
    if let Some((rule, path)) = broken {
        panic!("{name}: {rule}: not after {:?}", path.clone().into_actions());
    }
    found.contains_key(state::BOTH)
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_migration_at_any_instant_breaks_no_rule() {
    assert!(walk("migration", &MIGRATION), "both agents act, or nothing was shown");
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_partition_and_a_crash_at_any_instant_break_no_rule() {
    walk("partition and crash", &PARTITION);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_failover_at_any_instant_breaks_no_rule() {
    assert!(walk("failover", &FAILOVER), "both agents act, or nothing was shown");
}

#[test]
fn a_crash_during_a_migration_breaks_no_rule() {
    walk("migration and crash", &CRASH);
}

#[test]
fn a_write_that_hangs_and_lands_after_the_vm_has_moved_breaks_no_rule() {
    walk("migration and late write", &LATE_WRITE);
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn every_fault_of_the_protocol_has_a_counter_example() {
    let short = Scenario { budget: Budget { moves: 1, ..Budget::with_time(1) }, at_most: None };
    let table = [
        (Mutation::SkipsLastCheck, &PARTITION, Broken::WithoutQuorum),
        (Mutation::IgnoresLock, &short, Broken::UnderLock),
        (Mutation::IgnoresQuorum, &PARTITION, Broken::WithoutQuorum),
        (Mutation::ForgetsCoolDown, &short, Broken::TwoAgents),
        (Mutation::IgnoresFacts, &short, Broken::Baseline),
        (Mutation::KeepsNoBaseline, &short, Broken::Baseline),
        (Mutation::WritesFromMemory, &short, Broken::Forgotten),
    ];
    let mut wrong = Vec::new();
    for (mutation, scenario, expected) in table {
        let checker = Ownership::new(scenario.budget, mutation)
            .checker()
            .finish_when(HasDiscoveries::AnyOf([expected.rule()].into()))
            .spawn_bfs()
            .join();
        let steps = checker.discovery(expected.rule());
        let steps = steps.map(stateright::Path::into_actions);
        println!("{mutation:?} leads to {expected:?}: {steps:?}");
        if steps.is_none() {
            wrong.push(mutation);
        }
    }
    assert_eq!(wrong, []);
}
