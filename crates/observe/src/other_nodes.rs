//! Reads the free resources of the other nodes, no more often than they report them.

use std::time::{Duration, Instant};

use vm_autoscale_host::clock;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{Cores, OtherNode, Reading, Source};
use vm_autoscale_pve::nodes;

/// pvestatd reports every ten seconds (pvestatd.pm: run).
const REPORTED_EVERY: Duration = Duration::from_secs(10);

/// The last readings of the other nodes.
#[derive(Debug, Default)]
pub(super) struct OtherNodes {
    read: Option<(Instant, Reading<Vec<OtherNode>>)>,
}

impl OtherNodes {
    /// The other online nodes. Blocks while /etc/pve blocks.
    pub(super) fn read_nodes(&mut self, layout: &Layout) -> Reading<Vec<OtherNode>> {
        match &self.read {
            Some((at, others)) if at.elapsed() < REPORTED_EVERY => others.clone(),
            _ => {
                let others = read(layout);
                self.read = Some((Instant::now(), others.clone()));
                others
            }
        }
    }
}

fn read(layout: &Layout) -> Reading<Vec<OtherNode>> {
    let nodes = match nodes::other_online_nodes(layout) {
        Ok(nodes) => nodes,
        Err(e) => return Reading::unknown(e.to_string()),
    };
    let silent = nodes.iter().find(|(_, status)| status.is_none());
    let silent = silent.map(|(name, _)| name.clone());
    let reporting = nodes.into_iter().filter_map(|(name, status)| {
        let status = status?;
        Some(OtherNode {
            name,
            cpus: Cores::whole(status.cpus),
            memory_total: status.memory_total,
            memory_available: status.memory_available,
        })
    });
    let others: Vec<OtherNode> = reporting.collect();
    match silent {
        Some(name) if others.is_empty() => {
            Reading::unknown(format!("node {name} is online but reported no status"))
        }
        _ => Reading::known(others, clock::now(), Source::Pvestatd),
    }
}
