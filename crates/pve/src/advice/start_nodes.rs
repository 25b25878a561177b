//! Reads the nodes on which a guest can start.

use std::collections::BTreeMap;

use super::StartNodes;
use crate::nodes;
use crate::start_rules::StartNode;
use crate::virtio_mem::Support;
use vm_autoscale_host::NodeMemory;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::NodeName;

impl StartNodes {
    /// The nodes on which a guest can start: this one, and all others if it `fails_over`. Blocks.
    pub fn read(layout: &Layout, fails_over: bool) -> Result<Self, String> {
        let this_node = StartNode::read(layout);
        let limits = this_node.limits;
        let mut others = match nodes::all_other_nodes(layout) {
            Ok(others) => others,
            Err(why) if fails_over => return Err(why.to_string()),
            // The agent of a smaller node repairs a VM that arrives there.
            Err(_) => BTreeMap::new(),
        };
        let known = others
            .iter()
            .filter_map(|(name, status)| Some((name.to_string(), status.as_ref()?.cpus)));
        let cpus_elsewhere: BTreeMap<_, _> = known.collect();
        if !fails_over {
            others.clear();
        }
        // Other nodes report their CPUs but not their limits of DIMMs, so those of this node are assumed.
        let other = |(name, status): (NodeName, Option<nodes::NodeStatus>)| {
            let cpus = status.map(|status| status.cpus);
            (name.to_string(), StartNode { cpus, limits })
        };
        let here = NodeMemory::read(&layout.proc()).ok().map(|memory| memory.total);
        let memory = others.values().map(|status| status.map(|status| status.memory_total));
        Ok(Self {
            virtio_mem: Support::default(),
            ceiling: None,
            memory: memory.fold(here, Ord::min),
            here: this_node,
            others: others.into_iter().map(other).collect(),
            cpus_elsewhere,
        })
    }
}
