//! One agent of the model: its position in the tick, and one step. The product's code makes all its decisions.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::hash::{Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use vm_autoscale::daemon::learn_from_cluster;
use vm_autoscale_cluster::{AppliedChange, Member, Round, authorize, record_intent};
use vm_autoscale_decide::{self as decide, Learned, VmLearned};
use vm_autoscale_model::{Amount, Change, ChangeResult, Outcome, Reading, Settings, Source};
use vm_autoscale_observe::Readings;
use vm_autoscale_options::VmConfig;

use super::shared::{FileResult, ModelFiles, Shared, Stepped, Tree, name, vm};
use super::{Broken, Mutation, STEP_S, time};
use crate::agent::{Running, readings, view};

/// The state of an agent between its steps. Two states are equal if they print the same text.
#[derive(Debug, Clone)]
pub(crate) struct AgentState {
    member: Member,
    pub(crate) learned: Learned,
    notes: Vec<AppliedChange>,
    digest: u64,
}

impl PartialEq for AgentState {
    fn eq(&self, other: &Self) -> bool {
        self.digest == other.digest
    }
}

impl Hash for AgentState {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.digest.hash(state);
    }
}

/// The FNV-1a hash of the printed text.
struct Digest(u64);

impl Write for Digest {
    fn write_str(&mut self, text: &str) -> std::fmt::Result {
        for byte in text.bytes() {
            self.0 = (self.0 ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
        Ok(())
    }
}

impl AgentState {
    fn new(member: Member, learned: Learned, notes: Vec<AppliedChange>) -> Arc<Self> {
        let mut digest = Digest(0xcbf2_9ce4_8422_2325);
        write!(digest, "{member:?}{learned:?}{notes:?}").unwrap();
        Arc::new(Self { member, learned, notes, digest: digest.0 })
    }

    /// An agent that starts with the state on its node's disk.
    pub(crate) fn start(node: usize, learned: Learned) -> Arc<Self> {
        Self::new(Member::new(name(node)), learned, Vec::new())
    }
}

/// An agent's view of the cluster when its tick began.
#[derive(Debug, Clone, PartialEq, Hash)]
pub(crate) struct ObservedState {
    tree: Tree,
    /// The vCPUs of the VM's QEMU, if it runs here.
    running: Option<u32>,
    writable: bool,
    at: u8,
}

/// The position of an agent in its tick.
#[derive(Debug, Clone, PartialEq, Hash)]
pub(crate) enum Phase {
    Off,
    /// Between two ticks; the last one was at the time given.
    Idle {
        mind: Arc<AgentState>,
        ticked: Option<u8>,
    },
    /// In its round with the cluster.
    Round {
        mind: Arc<AgentState>,
        sight: ObservedState,
        answers: Vec<FileResult>,
    },
    /// The agent has decided to give the VM this many vCPUs, and has not begun the change.
    Decided {
        mind: Arc<AgentState>,
        from: u32,
        to: u32,
        at: u8,
    },
    /// The last check before a change. The agent breaks a rule only by facts that were visible when the check began.
    Looking {
        mind: Arc<AgentState>,
        from: u32,
        to: u32,
        blame: Option<Broken>,
        answers: Vec<FileResult>,
    },
    /// `qm` was started.
    Calling {
        mind: Arc<AgentState>,
        from: u32,
        to: u32,
    },
    /// `qm` has ended, and the agent does not know it yet.
    Called {
        mind: Arc<AgentState>,
        from: u32,
        to: u32,
        moved: bool,
        at: u8,
    },
}

/// The environment of an agent during a step.
pub(crate) struct StepContext<'s> {
    pub(crate) node: usize,
    pub(crate) now: u8,
    pub(crate) settings: &'s Settings,
    pub(crate) mutation: Mutation,
    pub(crate) shared: &'s mut Shared,
    /// The vCPUs of the VM's QEMU, if it runs on this node.
    pub(crate) running: Option<u32>,
}

impl ObservedState {
    fn new(around: &StepContext<'_>) -> Self {
        let mut tree = around.shared.view(around.node).clone();
        tree.locked &= around.mutation != Mutation::IgnoresLock;
        // The text of the facts is read later, in the round.
        tree.facts = None;
        Self {
            tree,
            running: around.running,
            writable: around.shared.shown[around.node]
                || around.mutation == Mutation::IgnoresQuorum,
            at: around.now,
        }
    }

    fn readings(&self, node: usize) -> Readings {
        let now = time(self.at);
        // Always a little above the threshold: the VM wants one vCPU more.
        let guest = self.running.map(|vcpus| Running { vcpus, uses: f64::from(vcpus) * 0.85 });
        let config = VmConfig::parse(&self.tree.config());
        let seen = view(guest, vm(), &name(self.tree.home), &config, now);
        readings(&name(node), self.writable, BTreeMap::from([(vm(), seen)]), now)
    }
}

impl Phase {
    /// Whether the agent can take a step now.
    pub(crate) fn has_step(&self, now: u8) -> bool {
        match self {
            Self::Off => false,
            Self::Idle { ticked, .. } => *ticked != Some(now),
            _ => true,
        }
    }

    /// Whether the agent is in an operation that takes less than a step of time: a round or a last check, each of which
    /// gives up after seconds, or the call of `qm` that follows a check.
    pub(crate) fn is_quick(&self) -> bool {
        matches!(self, Self::Round { .. } | Self::Looking { .. } | Self::Calling { .. })
    }

    /// Takes one step, unless the next step belongs to `qm`.
    pub(crate) fn step(self, around: &mut StepContext<'_>) -> (Self, Option<Broken>) {
        match self {
            Self::Idle { mind, .. } => {
                let sight = ObservedState::new(around);
                round(mind, sight, Vec::new(), around)
            }
            Self::Round { mind, sight, answers } => round(mind, sight, answers, around),
            Self::Decided { mind, from, to, .. } if around.mutation == Mutation::SkipsLastCheck => {
                let blame = blame(around);
                (Self::Calling { mind, from, to }, blame)
            }
            Self::Decided { mind, from, to, .. } => {
                let blame = blame(around);
                check_last(mind, (from, to), blame, Vec::new(), around)
            }
            Self::Looking { mind, from, to, blame, answers } => {
                check_last(mind, (from, to), blame, answers, around)
            }
            Self::Called { mind, from, to, moved, at } => {
                (learn(&mind, (from, to), moved, at), None)
            }
            Self::Off | Self::Calling { .. } => (self, None),
        }
    }
}

/// The rule that a call of `qm` would break if its last check began now.
fn blame(around: &StepContext<'_>) -> Option<Broken> {
    let tree = around.shared.view(around.node);
    match () {
        () if !around.shared.shown[around.node] => Some(Broken::WithoutQuorum),
        () if tree.locked && tree.home == around.node => Some(Broken::UnderLock),
        () if tree.home != around.node => Some(Broken::WrongNode),
        () => None,
    }
}

/// A step of the round; at its end the agent decides.
fn round(
    mind: Arc<AgentState>,
    sight: ObservedState,
    answers: Vec<FileResult>,
    around: &mut StepContext<'_>,
) -> (Phase, Option<Broken>) {
    let (node, mutation) = (around.node, around.mutation);
    let readings = sight.readings(node);
    let vms = readings.presence();
    let mut member = mind.member.clone();
    let round = Round {
        now: readings.at,
        at: Duration::from_secs(u64::from(sight.at) * STEP_S),
        quorate: sight.writable,
        vms: vms.clone(),
        notes: mind.notes.clone(),
        report: crate::agent::hourly_report(time(0)),
    };
    let hand = ModelFiles::new(around.shared, node, answers, mutation);
    let found = member.round(&hand, round);
    let Stepped { answers, waits, broken } = hand.end();
    if waits {
        return (Phase::Round { mind, sight, answers }, broken);
    }
    let mut learned = mind.learned.clone();
    let at = sight.at;
    let idle = |member, learned| Phase::Idle {
        mind: AgentState::new(member, learned, Vec::new()),
        ticked: Some(at),
    };
    // If the round fails, the agent changes nothing.
    let Ok(mut view) = found else {
        return (idle(member, learned), broken);
    };
    if mutation == Mutation::ForgetsCoolDown {
        view.arrivals.clear();
        view.cool_downs.clear();
    }
    learn_from_cluster(&mut learned, &view, &readings.node, readings.at);
    let snapshot = readings.assemble(view.findings(&vms, None));
    let plan = decide::plan(&snapshot, &mut learned, around.settings, snapshot.at);
    let Some(change) = plan.changes.first() else {
        return (idle(member, learned), broken);
    };
    let (from, to) = (change.from.value() as u32, change.to.value() as u32);
    let mind = AgentState::new(member, learned, Vec::new());
    (Phase::Decided { mind, from, to, at }, broken)
}

/// A step of the last check before a change.
fn check_last(
    mind: Arc<AgentState>,
    (from, to): (u32, u32),
    blame: Option<Broken>,
    answers: Vec<FileResult>,
    around: &mut StepContext<'_>,
) -> (Phase, Option<Broken>) {
    let (node, now) = (around.node, around.now);
    // The agent had to see only a condition that held during the whole check.
    let blame = blame.filter(|then| self::blame(around) == Some(*then));
    let hand = ModelFiles::new(around.shared, node, answers, around.mutation);
    let options = [("vcpus", to.to_string())];
    let cleared = authorize(&hand, &name(node), vm(), time(now))
        .and_then(|_| record_intent(&hand, &name(node), vm(), &options, time(now)));
    let Stepped { answers, waits, broken } = hand.end();
    match cleared {
        _ if waits => (Phase::Looking { mind, from, to, blame, answers }, broken),
        Ok(_) => (Phase::Calling { mind, from, to }, broken.or(blame)),
        Err(_) => (Phase::Idle { mind, ticked: Some(now) }, broken),
    }
}

/// The agent learns the outcome of its change.
fn learn(mind: &AgentState, (from, to): (u32, u32), moved: bool, at: u8) -> Phase {
    let to = Amount::vcpus(to);
    let change = Change {
        vm: vm(),
        name: VmConfig::parse("name: model\n").name,
        method: vm_autoscale_model::Method::Vcpus,
        from: Amount::vcpus(from),
        to,
        reason: vm_autoscale_model::Reason::Fits,
    };
    let outcome =
        if moved { Outcome::Applied } else { Outcome::Skipped("refused".to_owned().into()) };
    let now = Reading::known(to, time(at), Source::Qemu);
    let done = ChangeResult { change, outcome, now, at: time(at), took: Duration::from_secs(1) };
    let (mut learned, mut notes) = (mind.learned.clone(), mind.notes.clone());
    learned.record_outcome(&done);
    if moved {
        let learned = learned.vm_state(vm()).and_then(VmLearned::packed);
        notes.push(AppliedChange { done, learned });
    }
    Phase::Idle { mind: AgentState::new(mind.member.clone(), learned, notes), ticked: Some(at) }
}
