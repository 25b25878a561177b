//! Which nodes run and reach each other: partitions, quorum, the state transfer at a join, and `.members`.

use super::{Change, Cluster, Message, address};

impl Cluster {
    pub fn is_up(&self, node: usize) -> bool {
        self.nodes[node].up
    }

    /// Whether `node` is in a partition of more than half of all nodes.
    pub fn is_quorate(&self, node: usize) -> bool {
        self.nodes[node].up && self.reached(node) * 2 > self.nodes.len()
    }

    fn reached(&self, node: usize) -> usize {
        let here = self.nodes[node].partition;
        self.nodes.iter().filter(|other| other.up && other.partition == here).count()
    }

    /// Whether `a` and `b` can reach each other.
    pub fn are_connected(&self, a: usize, b: usize) -> bool {
        let (a, b) = (&self.nodes[a], &self.nodes[b]);
        a.up && b.up && a.partition == b.partition
    }

    /// Moves `node` to a partition.
    pub fn set_partition(&mut self, node: usize, partition: usize) {
        self.nodes[node].partition = partition;
        self.resync();
    }

    /// Disconnects `node` at once, before the others receive its last changes: the changes succeeded on this node, but
    /// no other node will ever apply them (corosync delivers messages in an agreed order, also before all nodes have
    /// received them). Returns the number of lost renames, each of which replaced a file.
    pub fn cut_off_abruptly(&mut self, node: usize, partition: usize) -> usize {
        let mut lost = 0;
        let others = (0..self.nodes.len())
            .filter(|other| *other != node && self.are_connected(node, *other));
        if let Some(known) = others.map(|other| self.nodes[other].applied).max() {
            let renames = |message: &&Message| matches!(message.change, Change::Rename { .. });
            lost = self.order[known.min(self.order.len())..].iter().filter(renames).count();
            self.order.truncate(known);
            self.nodes[node].diverged = self.nodes[node].applied > known;
        }
        self.set_partition(node, partition);
        lost
    }

    /// Stops or starts pmxcfs on `node`. After a start, the node gets the state of the nodes with quorum.
    pub fn set_up(&mut self, node: usize, up: bool) {
        self.nodes[node].up = up;
        self.nodes[node].started_ms = self.now_ms;
        self.nodes[node].locks.clear();
        self.resync();
    }

    /// A node that joins the partition with quorum gets the state of that partition at once (dfsm: state transfer).
    fn resync(&mut self) {
        let quorate: Vec<usize> =
            (0..self.nodes.len()).filter(|node| self.is_quorate(*node)).collect();
        for node in &quorate {
            if !self.nodes[*node].diverged {
                self.apply_up_to(*node, self.order.len());
            }
        }
        let Some(leader) = quorate.iter().find(|node| !self.nodes[**node].diverged).copied() else {
            return;
        };
        for node in quorate {
            if self.nodes[node].diverged {
                self.nodes[node].tree = self.nodes[leader].tree.clone();
                self.nodes[node].applied = self.order.len();
                self.nodes[node].diverged = false;
            }
        }
    }

    pub(super) fn members(&self, node: usize) -> String {
        let quorate = u8::from(self.is_quorate(node));
        let list: Vec<String> = (0..self.nodes.len())
            .map(|other| {
                let online = u8::from(self.are_connected(node, other));
                format!(
                    "\"{}\": {{ \"id\": {}, \"online\": {online}, \"ip\": \"{}\"}}",
                    self.name(other),
                    other + 1,
                    address(other)
                )
            })
            .collect();
        format!(
            "{{\n\"nodename\": \"{}\",\n\"version\": {},\n\"cluster\": {{ \"name\": \"sim\", \"version\": 3, \"nodes\": {}, \
             \"quorate\": {quorate} }},\n\"nodelist\": {{\n{}\n}}\n}}\n",
            self.name(node),
            self.reached(node),
            self.nodes.len(),
            list.join(",\n")
        )
    }
}
