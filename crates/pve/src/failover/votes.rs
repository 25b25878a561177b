//! The votes of the nodes, and how many of them a quorum needs (`corosync.conf`; votequorum(5), corosync-qdevice(8)).

use std::collections::BTreeMap;

use vm_autoscale_host::ReadError;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::NodeName;

use crate::Members;

/// The votes of a cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Votes {
    nodes: BTreeMap<String, u32>,
    /// The votes that the nodes of a quorum have at least. A quorum device counts as working.
    pub needed: u32,
}

impl Votes {
    /// Reads the votes of `members`. A node that the file does not name has one.
    ///
    /// # Errors
    /// The file exists but cannot be read.
    pub fn read(layout: &Layout, members: &Members) -> Result<Self, ReadError> {
        let text = super::read_optional(layout, "corosync.conf")?;
        Ok(Self::parse(&text, &Vec::from_iter(members.nodes.keys())))
    }

    /// The votes of `node`.
    pub fn of(&self, node: &NodeName) -> u32 {
        self.nodes.get(node.as_str()).copied().unwrap_or(1)
    }

    fn parse(text: &str, members: &[&NodeName]) -> Self {
        let mut votes = Self {
            nodes: BTreeMap::new(),
            needed: 0,
        };
        let (mut open, mut values) = (Vec::new(), BTreeMap::new());
        for line in text
            .lines()
            .map(str::trim)
            .filter(|it| !it.starts_with('#'))
        {
            if let Some(section) = line.strip_suffix('{') {
                open.push(section.trim());
            } else if let Some((key, value)) = line.split_once(':') {
                values.insert((open.last().copied(), key.trim()), value.trim());
            } else if line == "}" && open.pop() == Some("node") {
                let [name, count] =
                    ["name", "quorum_votes"].map(|key| values.remove(&(Some("node"), key)));
                let count = count.and_then(|it| it.parse().ok());
                votes.nodes.extend(name.map(str::to_owned).zip(count));
            }
        }
        let value = |section, key| values.get(&(Some(section), key)).copied();
        let of_nodes = (members.iter().map(|node| votes.of(node))).fold(0, u32::saturating_add);
        let of_device = match (value("device", "votes"), value("net", "algorithm")) {
            (Some(votes), _) => votes.parse().unwrap_or(0),
            (None, Some("lms")) => of_nodes.saturating_sub(1),
            (None, _) => 0,
        };
        votes.needed = match value("quorum", "two_node") {
            Some("1") if members.len() == 2 => 1,
            _ => (of_nodes.saturating_add(of_device) / 2 + 1)
                .saturating_sub(of_device)
                .max(1),
        };
        votes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn votes(nodes: usize, text: &str) -> Votes {
        let names = Vec::from_iter((1..=nodes).map(|it| format!("pve{it}").parse().unwrap()));
        Votes::parse(text, &Vec::from_iter(&names))
    }

    #[test]
    fn a_quorum_is_more_than_half_of_the_votes() {
        assert_eq!([2, 3, 4].map(|nodes| votes(nodes, "").needed), [2, 2, 3]);
        let heavy = votes(
            2,
            "nodelist {\n node {\n name: pve1\n quorum_votes: 2\n }\n node {\n name: pve2\n }\n}\n",
        );
        let of = |name: &str| heavy.of(&name.parse().unwrap());
        assert_eq!((of("pve1"), of("pve2"), heavy.needed), (2, 1, 2));
    }

    #[test]
    fn a_quorum_device_and_two_node_let_one_node_suffice() {
        let device = |votes, algorithm| {
            format!(
                "quorum {{\n device {{\n net {{\n algorithm: {algorithm}\n }}\n {votes}\n }}\n}}\n"
            )
        };
        assert_eq!(votes(2, &device("votes: 1", "ffsplit")).needed, 1);
        assert_eq!(votes(4, &device("votes: 1", "ffsplit")).needed, 2);
        assert_eq!(votes(3, &device("", "lms")).needed, 1);
        assert_eq!(votes(2, "quorum {\n two_node: 1\n}\n").needed, 1);
        assert_eq!(votes(2, "quorum {\n # two_node: 1\n}\n").needed, 2);
    }
}
