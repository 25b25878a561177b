//! The votes of the nodes, and how many of them a quorum needs (`corosync.conf`; votequorum(5), corosync-qdevice(8)).

use std::collections::BTreeMap;

use vm_autoscale_host::ReadError;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::NodeName;

use vm_autoscale_pve::Members;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Votes {
    nodes: BTreeMap<String, u32>,
    /// The votes that the nodes of a quorum have at least. A quorum device counts as working.
    pub needed: u32,
    /// The options of the section `quorum` that this version does not understand.
    pub not_understood: Vec<String>,
}

impl Votes {
    /// Reads the votes of `members`. A node that the file does not name has one.
    pub(crate) fn read(layout: &Layout, members: &Members) -> Result<Self, ReadError> {
        let text = vm_autoscale_pve::sections::read_optional(layout, "corosync.conf")?;
        let members = members.nodes.iter().map(|(name, it)| (name, it.online == 1));
        Ok(Self::parse(&text, &members.collect::<Vec<_>>()))
    }

    pub(crate) fn of(&self, node: &NodeName) -> u32 {
        self.nodes.get(node.as_str()).copied().unwrap_or(1)
    }

    /// Each of the `members` comes with whether it is online.
    fn parse(text: &str, members: &[(&NodeName, bool)]) -> Self {
        let mut votes = Self { nodes: BTreeMap::new(), needed: 0, not_understood: Vec::new() };
        let mut open = Vec::new();
        let mut values = BTreeMap::new();
        let mut online = BTreeMap::<u32, &NodeName>::new();
        let mut unknown_keys = Vec::new();
        for line in text.lines().map(str::trim).filter(|it| !it.starts_with('#')) {
            if let Some(section) = line.strip_suffix('{') {
                open.push(section.trim());
            } else if let Some((key, value)) = line.split_once(':') {
                if let ["quorum", within @ ..] = &open[..]
                    && !is_known(within, key.trim(), value.trim())
                {
                    unknown_keys.push(key.trim());
                }
                values.insert((open.last().copied(), key.trim()), value.trim());
            } else if line == "}" && open.pop() == Some("node") {
                let [name, count, id] = ["name", "quorum_votes", "nodeid"]
                    .map(|key| values.remove(&(Some("node"), key)));
                let member =
                    members.iter().find(|(it, is_online)| *is_online && Some(it.as_str()) == name);
                online.extend(id.and_then(|it| it.parse::<u32>().ok()).zip(member.map(|it| it.0)));
                let count = count.and_then(|it| it.parse().ok());
                votes.nodes.extend(name.map(str::to_owned).zip(count));
            }
        }
        let value = |section, key| values.get(&(Some(section), key)).copied();
        let of_nodes = members.iter().map(|(node, _)| votes.of(node)).fold(0, u32::saturating_add);
        let of_device = match (value("device", "votes"), value("net", "algorithm")) {
            (Some(votes), _) => votes.parse().unwrap_or(0),
            (None, Some("lms")) => of_nodes.saturating_sub(1),
            (None, _) => 0,
        };
        // Exactly half of the votes are a quorum with the tie breaker, which is the same as one more vote for it. The option
        // turns `two_node` off (votequorum.c: are_we_quorate, votequorum_readconfig).
        let breaks_ties = value("quorum", "auto_tie_breaker") == Some("1");
        let tie_breaker = match value("quorum", "auto_tie_breaker_node") {
            None | Some("lowest") => online.values().next(),
            Some("highest") => online.values().next_back(),
            Some(ids) => ids.split(' ').find_map(|id| online.get(&id.parse().ok()?)),
        };
        if breaks_ties
            && of_device == 0
            && let Some(node) = tie_breaker
        {
            votes.nodes.insert(node.to_string(), votes.of(node).saturating_add(1));
        }
        let is_two_node =
            value("quorum", "two_node") == Some("1") && members.len() == 2 && !breaks_ties;
        if is_two_node {
            // One vote is then a quorum, however many are expected (votequorum.c: calculate_quorum).
            votes.needed = 1;
            unknown_keys.retain(|key| *key != "expected_votes");
        } else {
            let majority = of_nodes.saturating_add(of_device) / 2 + 1;
            votes.needed = majority.saturating_sub(of_device).max(1);
        }
        let sentence = |key| super::not_understood(key, "corosync.conf");
        votes.not_understood = unknown_keys.into_iter().map(sentence).collect();
        votes
    }
}

/// Whether an option in these `sections` below `quorum` is followed here, or cannot cost a running cluster its quorum.
fn is_known(sections: &[&str], key: &str, value: &str) -> bool {
    match (sections, key) {
        ([], "provider") => value == "corosync_votequorum",
        ([], "two_node" | "auto_tie_breaker") => matches!(value, "0" | "1"),
        ([], "auto_tie_breaker_node" | "wait_for_all") => true,
        ([], "last_man_standing" | "last_man_standing_window") => true,
        (["device"], "model" | "votes" | "timeout" | "sync_timeout") => true,
        (["device", "net"], "algorithm") => matches!(value, "ffsplit" | "lms"),
        (["device", "net"], "host" | "port" | "tls" | "tie_breaker") => true,
        (["device", "net"], "connect_timeout" | "force_ip_version") => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn votes(nodes: usize, text: &str) -> Votes {
        let names = Vec::from_iter((1..=nodes).map(|it| format!("pve{it}").parse().unwrap()));
        Votes::parse(text, &Vec::from_iter(names.iter().map(|it| (it, true))))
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
    fn only_the_tie_breaker_survives_alone() {
        let nodes = "nodelist {\n node {\n name: pve1\n nodeid: 1\n }\n node {\n name: pve2\n nodeid: 2\n }\n}\n";
        for (option, expected) in [
            ("", [true, false]),
            ("two_node: 1", [true, false]),
            ("auto_tie_breaker_node: highest", [false, true]),
            ("auto_tie_breaker_node: 2 1", [false, true]),
        ] {
            let votes =
                votes(2, &format!("{nodes}quorum {{\n auto_tie_breaker: 1\n {option}\n}}\n"));
            let survives = |name: &str| votes.of(&name.parse().unwrap()) >= votes.needed;
            assert_eq!(["pve1", "pve2"].map(survives), expected, "{option}");
            assert_eq!(votes.not_understood, [""; 0]);
        }
    }

    #[test]
    fn expected_votes_make_no_difference_only_beside_two_node() {
        let text = "quorum {\n expected_votes: 1\n two_node: 1\n}\n";
        assert_eq!(votes(2, text).needed, 1);
        assert_eq!(votes(2, text).not_understood.len(), 0);
        assert_eq!(votes(3, text).not_understood.len(), 1);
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
