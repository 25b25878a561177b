//! A model of pmxcfs on several nodes: all changes have one order, and each node applies them at its own pace.
//!
//! The model has no side effects: the caller passes the time and makes every choice. The rules are those in the source
//! of pve-cluster, as far as users of the file system can observe them. `tests.rs` compares the model with recordings
//! of a real pmxcfs.

mod membership;
mod tree;

use std::collections::BTreeMap;

pub use tree::{Entry, Errno, Tree};

/// A lock can be removed after this time without a refresh (CFS_LOCK_TIMEOUT).
pub const LOCK_TIMEOUT_MS: u64 = 120_000;

/// A change, in the form that is sent to all nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    Create {
        path: String,
    },
    Write {
        path: String,
        offset: usize,
        data: Vec<u8>,
    },
    Truncate {
        path: String,
        size: usize,
    },
    Rename {
        from: String,
        to: String,
    },
    Unlink {
        path: String,
    },
    MakeDir {
        path: String,
    },
    RemoveDir {
        path: String,
    },
    SetTime {
        path: String,
        mtime_s: u64,
    },
    /// Removes an expired lock, if it has not changed since.
    Expire {
        path: String,
        version: u64,
    },
}

/// A change in the common order.
#[derive(Debug, Clone)]
struct Message {
    change: Change,
    sender: usize,
    /// The sender's clock in seconds, which becomes the modification time.
    stamp_s: u64,
    sent_ms: u64,
}

/// The state of one node.
#[derive(Debug, Clone)]
struct Node {
    name: String,
    tree: Tree,
    applied: usize,
    up: bool,
    /// Whether the node has applied changes that the others never received. It must then take over the state of the
    /// others.
    diverged: bool,
    /// Nodes in the same partition can reach each other.
    partition: usize,
    /// The version of each lock, and the time at which this node first saw that version.
    locks: BTreeMap<String, (u64, u64)>,
    started_ms: u64,
}

/// pmxcfs on all nodes of a cluster.
#[derive(Debug, Clone)]
pub struct Cluster {
    nodes: Vec<Node>,
    order: Vec<Message>,
    now_ms: u64,
}

impl Cluster {
    /// A cluster of these nodes, all of them running and connected.
    pub fn new(names: &[&str]) -> Self {
        let node = |name: &&str| Node {
            name: (*name).to_owned(),
            tree: Tree::new(names),
            applied: 0,
            up: true,
            diverged: false,
            partition: 0,
            locks: BTreeMap::new(),
            started_ms: 0,
        };
        Self { nodes: names.iter().map(node).collect(), order: Vec::new(), now_ms: 0 }
    }

    /// Sets the time; an earlier time is ignored.
    pub fn set_time(&mut self, now_ms: u64) {
        self.now_ms = self.now_ms.max(now_ms);
        for node in 0..self.nodes.len() {
            self.watch_locks(node);
        }
    }

    pub fn name(&self, node: usize) -> &str {
        &self.nodes[node].name
    }

    /// Lets `node` apply up to `count` further changes. A node without quorum applies none.
    pub fn deliver(&mut self, node: usize, count: usize) {
        if self.is_quorate(node) {
            self.apply_up_to(node, (self.nodes[node].applied + count).min(self.order.len()));
        }
    }

    /// Lets `node` apply the changes that are at least `delay_ms` old.
    pub fn deliver_older(&mut self, node: usize, delay_ms: u64) {
        let (now, applied) = (self.now_ms, self.nodes[node].applied.min(self.order.len()));
        let ripe = self.order[applied..]
            .iter()
            .take_while(|message| message.sent_ms + delay_ms <= now)
            .count();
        self.deliver(node, ripe);
    }

    fn apply_up_to(&mut self, node: usize, end: usize) {
        while self.nodes[node].applied < end {
            let message = self.order[self.nodes[node].applied].clone();
            // The result is the same on every node, and only the sender uses it.
            let _ = self.apply_next(node, &message);
        }
    }

    fn apply_next(&mut self, node: usize, message: &Message) -> Result<(), Errno> {
        let version = self.nodes[node].applied as u64 + 1;
        let state = &mut self.nodes[node];
        state.applied += 1;
        let result = state.tree.apply(&message.change, message.sender, message.stamp_s, version);
        self.watch_locks(node);
        result
    }

    /// Stores the time at which this node first saw the present version of each lock, by the node's own clock.
    fn watch_locks(&mut self, node: usize) {
        let now = self.now_ms;
        let state = &mut self.nodes[node];
        let present: Vec<(String, u64)> =
            state.tree.locks().map(|(path, entry)| (path.clone(), entry.version)).collect();
        state.locks.retain(|path, _| present.iter().any(|(p, _)| p == path));
        for (path, version) in present {
            let seen = state.locks.entry(path).or_insert((version, now));
            if seen.0 != version {
                *seen = (version, now);
            }
        }
    }

    /// Sends a change from `node`, whose clock shows `stamp_s`. Returns the result after this node has applied the
    /// change, as the system call does.
    pub fn change(&mut self, node: usize, change: Change, stamp_s: u64) -> Result<(), Errno> {
        if !self.is_quorate(node) {
            return Err(Errno::Acces);
        }
        if let Change::SetTime { path, mtime_s: 0 } = &change
            && tree::is_lock(path)
        {
            self.ask_to_expire(node, path.clone());
            return Err(Errno::Acces);
        }
        let message = Message { change, sender: node, stamp_s, sent_ms: self.now_ms };
        self.apply_up_to(node, self.order.len());
        self.order.push(message.clone());
        self.apply_next(node, &message)
    }

    /// The node with the lowest number in the partition checks its own timer (dcdb.c: dcdb_deliver).
    fn ask_to_expire(&mut self, node: usize, path: String) {
        let judge =
            (0..self.nodes.len()).find(|other| self.are_connected(node, *other)).unwrap_or(node);
        let Some((version, since)) = self.nodes[judge].locks.get(&path).copied() else {
            return;
        };
        if self.now_ms.saturating_sub(since) > LOCK_TIMEOUT_MS {
            let expire = Change::Expire { path, version };
            let message =
                Message { change: expire, sender: judge, stamp_s: 0, sent_ms: self.now_ms };
            self.apply_up_to(judge, self.order.len());
            self.order.push(message.clone());
            let _ = self.apply_next(judge, &message);
        }
    }

    /// The entry at `path` on `node`.
    pub fn entry(&self, node: usize, path: &str) -> Option<&Entry> {
        self.nodes[node].tree.get(path)
    }

    /// The names in a directory on `node`.
    pub fn names(&self, node: usize, directory: &str) -> Vec<String> {
        self.nodes[node].tree.names(directory)
    }

    /// The state that all nodes will reach.
    pub fn agreed(&self) -> Tree {
        let sound = self.nodes.iter().filter(|node| !node.diverged);
        let mut latest = sound.max_by_key(|node| node.applied).map(|n| (n.applied, n.tree.clone()));
        if let Some((applied, tree)) = &mut latest {
            for (at, message) in self.order.iter().enumerate().skip(*applied) {
                let _ = tree.apply(&message.change, message.sender, message.stamp_s, at as u64 + 1);
            }
        }
        latest.map(|(_, tree)| tree).unwrap_or_default()
    }

    /// The content of a file that pmxcfs generates, on `node`.
    pub fn made_up(&self, node: usize, name: &str) -> Option<String> {
        let state = &self.nodes[node];
        match name {
            ".vmlist" => Some(vmlist(&state.tree, state.applied)),
            ".version" => Some(format!(
                "{{\n\"starttime\": {},\n\"vmlist\": {}\n}}\n",
                state.started_ms / 1000,
                state.applied
            )),
            ".members" => Some(self.members(node)),
            _ => None,
        }
    }
}

/// The address of a node. It is on this machine and differs between processes, so that servers of the nodes can use it.
pub fn address(node: usize) -> String {
    let [.., high, low] = std::process::id().to_be_bytes();
    format!("127.{high}.{low}.{}", node + 1)
}

/// The list of guests, with the `counter` that `.version` has too (status.c: cfs_create_vmlist_msg).
fn vmlist(tree: &Tree, counter: usize) -> String {
    let ids: Vec<String> = tree
        .guests()
        .map(|(vm, node, kind, version)| {
            format!(
                "\"{vm}\": {{ \"node\": \"{node}\", \"type\": \"{kind}\", \"version\": {version} }}"
            )
        })
        .collect();
    if ids.is_empty() {
        return format!("{{\n\"version\": {counter}\n}}\n");
    }
    format!("{{\n\"version\": {counter},\n\"ids\": {{\n{}}}\n\n}}\n", ids.join(",\n"))
}

#[cfg(test)]
mod tests;
