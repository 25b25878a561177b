//! The placements against those of the real HA manager.

use serde::Deserialize;
use vm_autoscale_model::failover::Counted;

use super::*;

#[derive(Deserialize)]
struct Recording {
    name: String,
    manager: String,
    files: BTreeMap<String, String>,
    losses: BTreeMap<NodeName, Loss>,
}

#[derive(Deserialize)]
struct Loss {
    starts_on: BTreeMap<String, Option<NodeName>>,
    lacks_mib: BTreeMap<NodeName, Mib>,
}

#[test]
fn each_guest_starts_where_the_real_manager_started_it() {
    let recordings = include_str!("../../../../../tests/data/recordings/ha-failovers.jsonl");
    assert_eq!(recordings.lines().count(), 22);
    let mut differences = Vec::new();
    for line in recordings.lines() {
        let (Recording { name, manager, files, losses }, lab) =
            (serde_json::from_str(line).unwrap(), Lab::empty());
        files.iter().for_each(|(path, text)| lab.write(path, text));
        let mut facts = Cluster::read(&lab.layout, NOW).unwrap().unwrap().facts;
        facts.counted = Some(match manager.as_str() {
            "4.0.7" => Counted::HaGuests,
            _ => Counted::AllGuests,
        });
        // The recorded lacks have a reserve of 2 GiB on nodes of any size.
        for size in facts
            .nodes
            .iter_mut()
            .filter(|node| node.agent.is_err())
            .filter_map(|node| node.size.as_mut())
        {
            let reserve = vm_autoscale_model::Settings::default().host.reserve(size.memory);
            size.for_guests = (size.for_guests + reserve).saturating_sub(Mib::gib(2));
        }
        // The recorded lacks have the containers at their limits.
        facts.guests.iter_mut().for_each(|it| it.occupied = None);
        let exact = crate::failover(&facts);
        facts.counted = None;
        let without_agents = crate::failover(&facts);
        for (node, loss) in losses {
            let at = exact.nodes.iter().position(|it| it.node == node).unwrap();
            let ha = &exact.nodes[at].ha;
            let placed = ha
                .placement
                .iter()
                .flat_map(|it| it.guests.iter().map(|vm| (*vm, Some(it.node.clone()))));
            let down = ha.stays_down.iter().chain(&ha.cannot_start).map(|vm| (*vm, None));
            let ours = (BTreeMap::from_iter(placed.chain(down)), ha.lacks_mib);
            let real = loss.starts_on.into_iter().map(|(it, to)| (it[3..].parse().unwrap(), to));
            let real = (real.collect(), loss.lacks_mib.into_values().sum());
            if ours != real {
                differences.push(format!("{name}, {node}:\n{ours:?}\n{real:?}"));
            }
            assert!(without_agents.nodes[at].ha.answer >= ha.answer, "{name}, {node}");
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
