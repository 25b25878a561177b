//! The shared files of the model: one order of writes, of which each node has seen a part, and an
//! agent's access to them.

use std::cell::RefCell;
use std::sync::Arc;

use vm_autoscale_cluster::{FilesError, SharedFiles, VmFacts, config_path, facts_path};
use vm_autoscale_model::{NodeName, Resource, VmId};

use super::{Broken, Mutation, NODES, VM};

/// One state of everything that matters here.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Tree {
    /// The node whose directory holds the VM's configuration.
    pub(crate) home: usize,
    /// Whether it carries `lock: migrate`.
    pub(crate) locked: bool,
    pub(crate) vcpus: u32,
    /// The VM's facts.
    pub(crate) facts: Option<Arc<str>>,
}

impl Tree {
    /// The VM's configuration as text.
    pub(crate) fn config(&self) -> String {
        let lock = if self.locked { "lock: migrate\n" } else { "" };
        format!(
            "cores: 8\nhotplug: disk,network,usb,cpu\nmemory: 2048\nname: model\ntags: autoscale\nvcpus: {}\n{lock}",
            self.vcpus
        )
    }
}

/// pmxcfs on all nodes.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Shared {
    /// The states after each write that not all nodes have seen yet. The last one is the agreed state.
    states: Vec<Tree>,
    /// Which of them each node has seen.
    seen: [usize; NODES],
    pub(crate) up: [bool; NODES],
    /// The node that is cut off from the others.
    pub(crate) cut: Option<usize>,
    /// Whether /etc/pve is shown as writable: the kernel may keep that for a second.
    pub(crate) shown: [bool; NODES],
    /// Whether the next write of facts hangs; it lands when the node thaws.
    pub(crate) hangs: [bool; NODES],
    pub(crate) hanging: Option<(usize, Arc<str>)>,
    /// Whether quorum is never lost in this test.
    pub(crate) is_safe: bool,
    /// The first facts ever written. A mutant believes that they never change.
    first: Option<Arc<str>>,
}

impl Shared {
    pub(crate) fn new(is_safe: bool) -> Self {
        let tree = Tree { home: 0, locked: false, vcpus: 1, facts: None };
        Self {
            states: vec![tree],
            seen: [0; NODES],
            up: [true; NODES],
            cut: None,
            shown: [true; NODES],
            hangs: [false; NODES],
            hanging: None,
            is_safe,
            first: None,
        }
    }

    /// The state that all nodes will reach.
    pub(crate) fn agreed(&self) -> &Tree {
        &self.states[self.states.len() - 1]
    }

    /// The files that `node` sees now.
    pub(crate) fn view(&self, node: usize) -> &Tree {
        &self.states[self.seen[node].min(self.states.len() - 1)]
    }

    /// Whether `node` belongs to the majority.
    pub(crate) fn quorate(&self, node: usize) -> bool {
        let others = (0..NODES).filter(|other| self.up[*other] && self.cut != Some(*other));
        self.up[node] && self.cut != Some(node) && others.count() * 2 > NODES
    }

    /// Whether `node` has yet to see something that can reach it.
    pub(crate) fn lags(&self, node: usize) -> bool {
        self.quorate(node) && self.seen[node] + 1 < self.states.len()
    }

    pub(crate) fn deliver(&mut self, node: usize) {
        self.seen[node] += 1;
        self.forget_seen();
    }

    /// Updates every node that can be reached.
    pub(crate) fn deliver_all(&mut self) {
        for node in 0..NODES {
            if self.quorate(node) {
                self.seen[node] = self.states.len() - 1;
            }
            self.shown[node] = self.quorate(node);
        }
        self.forget_seen();
    }

    /// One write by `node`, which then has seen everything before it; refused without quorum.
    pub(crate) fn write(&mut self, node: usize, change: impl FnOnce(&mut Tree)) -> bool {
        if !self.quorate(node) {
            return false;
        }
        let mut tree = self.agreed().clone();
        change(&mut tree);
        self.states.push(tree);
        self.seen[node] = self.states.len() - 1;
        self.forget_seen();
        true
    }

    /// Writes facts, and returns the rule that the write breaks.
    pub(crate) fn write_facts(
        &mut self,
        node: usize,
        text: &Arc<str>,
    ) -> Result<Option<Broken>, FilesError> {
        if !self.write(node, |tree| tree.facts = Some(text.clone())) {
            return Err(FilesError::NoQuorum);
        }
        self.first.get_or_insert_with(|| text.clone());
        let kept = facts(text).is_some_and(|facts| facts.baseline.own.vcpus == Some(1));
        Ok((!kept).then_some(Broken::Baseline))
    }

    /// Drop the states that all nodes have passed.
    fn forget_seen(&mut self) {
        for node in 0..NODES {
            if !self.up[node] {
                self.seen[node] = self.states.len() - 1;
            }
        }
        let oldest = self.seen.iter().copied().min().unwrap_or(0);
        self.states.drain(..oldest);
        for seen in &mut self.seen {
            *seen -= oldest;
        }
    }
}

fn facts(text: &str) -> Option<VmFacts> {
    serde_json::from_str(text).ok()
}

/// The vCPUs after the last change. They only grow in the model, so the number also orders the changes.
fn last_change(text: &str) -> Option<u32> {
    let facts = facts(text)?;
    Some(facts.changes.get(&Resource::Cpu)?.to.value() as u32)
}

/// The result of an operation on shared files.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum FileResult {
    Text(Option<Arc<str>>),
    /// Facts, and the last change that they contained.
    Facts(Option<Arc<str>>, Option<u32>),
    Bool(bool),
    Done,
    NoQuorum,
    Hangs,
}

/// An agent's access to the shared files, which does one operation per step.
///
/// Each step runs the agent's code from the beginning of the call: earlier operations get their recorded answers, one
/// more operation is really done, and the call stops at the next one. So any other event can happen between two
/// operations, and the code is the real one.
pub(crate) struct ModelFiles<'s> {
    pub(crate) node: usize,
    mutation: Mutation,
    now: RefCell<Now<'s>>,
}

struct Now<'s> {
    shared: &'s mut Shared,
    answers: Vec<FileResult>,
    /// How many answers were given in this run.
    given: usize,
    acted: bool,
    waits: bool,
    broken: Option<Broken>,
}

impl Now<'_> {
    /// The last change in the facts that this call has read.
    fn was_to_read(&self) -> Option<u32> {
        let mut read = self.answers.iter().filter_map(|answer| match answer {
            FileResult::Facts(_, last) => *last,
            _ => None,
        });
        read.next_back()
    }
}

/// The result of a step.
pub(crate) struct Stepped {
    pub(crate) answers: Vec<FileResult>,
    /// The call has not finished, so its return value means nothing.
    pub(crate) waits: bool,
    pub(crate) broken: Option<Broken>,
}

impl<'s> ModelFiles<'s> {
    pub(crate) fn new(
        shared: &'s mut Shared,
        node: usize,
        answers: Vec<FileResult>,
        mutation: Mutation,
    ) -> Self {
        let now = Now { shared, answers, given: 0, acted: false, waits: false, broken: None };
        Self { node, mutation, now: RefCell::new(now) }
    }

    pub(crate) fn end(self) -> Stepped {
        let now = self.now.into_inner();
        Stepped { answers: now.answers, waits: now.waits, broken: now.broken }
    }

    fn step(&self, act: impl FnOnce(&mut Now<'_>) -> FileResult) -> Result<FileResult, FilesError> {
        let mut now = self.now.borrow_mut();
        if now.given == now.answers.len() {
            if now.acted {
                now.waits = true;
                return Err(FilesError::Failed("waits for its next step".to_owned()));
            }
            now.acted = true;
            let answer = act(&mut now);
            now.answers.push(answer);
        }
        now.given += 1;
        match now.answers[now.given - 1].clone() {
            FileResult::NoQuorum => Err(FilesError::NoQuorum),
            FileResult::Hangs => Err(FilesError::Failed("no answer in time".to_owned())),
            answer => Ok(answer),
        }
    }

    fn read_facts(&self, now: &Now<'_>) -> Option<Arc<str>> {
        let text = now.shared.view(self.node).facts.clone()?;
        match self.mutation {
            Mutation::IgnoresFacts => None,
            Mutation::WritesFromMemory => now.shared.first.clone(),
            _ => Some(text),
        }
    }
}

/// The name of a node.
pub(crate) fn name(node: usize) -> NodeName {
    format!("pve{}", node + 1).parse().unwrap()
}

/// The VM's number.
pub(crate) fn vm() -> VmId {
    VmId::try_from(VM).unwrap()
}

fn text(answer: FileResult) -> Option<String> {
    match answer {
        FileResult::Text(text) | FileResult::Facts(text, _) => text.map(|text| text.to_string()),
        _ => None,
    }
}

/// Only the VM's configuration, its facts and the quorum are modelled. There is no HA and no pause, nothing to clear away,
/// and reports go nowhere.
impl SharedFiles for ModelFiles<'_> {
    fn read(&self, path: &str) -> Result<Option<String>, FilesError> {
        match path {
            ".vmlist" => Ok(Some("{\"version\": 1}".to_owned())),
            "vm-autoscale/sweep.json" => {
                Ok(Some(format!("{{\"at\":\"{}\",\"by\":\"pve1\"}}", super::time(0))))
            }
            _ if path == facts_path(vm()) => {
                let answer = self.step(|now| {
                    let there = now.shared.view(self.node).facts.as_deref();
                    FileResult::Facts(self.read_facts(now), there.and_then(last_change))
                });
                answer.map(text)
            }
            _ if path == config_path(&name(self.node), vm()) => {
                let answer = self.step(|now| {
                    let tree = now.shared.view(self.node);
                    let mut tree = tree.clone();
                    tree.locked &= self.mutation != Mutation::IgnoresLock;
                    let here = tree.home == self.node;
                    FileResult::Text(here.then(|| tree.config().into()))
                });
                answer.map(text)
            }
            _ => Ok(None),
        }
    }

    fn read_settled(&self, path: &str) -> Result<Option<String>, FilesError> {
        self.read(path)
    }

    fn list(&self, _: &str) -> Result<Vec<String>, FilesError> {
        Ok(Vec::new())
    }

    fn replace(&self, path: &str, text: &str) -> Result<(), FilesError> {
        if path != facts_path(vm()) {
            return Ok(());
        }
        let answer = self.step(|now| {
            let unstored = now.shared.view(self.node).facts.is_none();
            if self.mutation == Mutation::KeepsNoBaseline && unstored {
                return FileResult::Done;
            }
            if std::mem::take(&mut now.shared.hangs[self.node]) {
                now.shared.hanging = Some((self.node, text.into()));
                return FileResult::Hangs;
            }
            match now.shared.write_facts(self.node, &text.into()) {
                Ok(broken) => {
                    let forgotten = last_change(text) < now.was_to_read();
                    let forgotten = forgotten.then_some(Broken::Forgotten);
                    now.broken = now.broken.or(broken).or(forgotten);
                    FileResult::Done
                }
                Err(_) => FileResult::NoQuorum,
            }
        });
        answer.map(|_| ())
    }

    fn remove(&self, _: &str) -> Result<bool, FilesError> {
        Ok(false)
    }

    fn make_dir(&self, _: &str) -> Result<bool, FilesError> {
        Ok(false)
    }

    fn remove_dir(&self, _: &str) -> Result<bool, FilesError> {
        Ok(false)
    }

    fn ask_to_expire(&self, _: &str) {}

    fn quorate(&self) -> Result<bool, FilesError> {
        // Where quorum is never lost, asking for it is no step.
        if self.now.borrow().shared.is_safe {
            return Ok(true);
        }
        let answer = self.step(|now| {
            FileResult::Bool(
                now.shared.shown[self.node] || self.mutation == Mutation::IgnoresQuorum,
            )
        })?;
        Ok(answer == FileResult::Bool(true))
    }
}
