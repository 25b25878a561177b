//! Waits for the releases that the agents of other nodes were asked for.

use std::collections::BTreeMap;
use std::error::Error;
use std::time::{Duration, Instant};

use crate::cli::{print_stderr, sleep};
use vm_autoscale_cluster::{Mounted, NodeOverview, Overview, VmOverview};
use vm_autoscale_host::clock;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{ClusterWarning, NodeName, VmId};
use vm_autoscale_pve::{Members, VmList};

/// The time without a finished release after which the command stops waiting. An agent takes a request up at its next
/// tick, and reports the end at the tick after that.
const STALLED_AFTER: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Waits until the `guests` are released on their nodes, or no more of them can be expected. Returns the others, and
/// prints what each waits for.
pub(super) fn wait(layout: &Layout, mut guests: BTreeMap<VmId, NodeName>) -> Vec<VmId> {
    let mut progressed = Instant::now();
    while !guests.is_empty() {
        let (seen, list) = match overview(layout) {
            Ok(read) => read,
            Err(why) => {
                print_stderr(format_args!("the releases on other nodes are unknown: {why}"));
                break;
            }
        };
        // A request follows its guest, as after a failover.
        for (vm, node) in &mut guests {
            if let Some(guest) = list.get(*vm) {
                node.clone_from(&guest.node);
            }
        }
        let before = guests.len();
        guests.retain(|vm, node| condition(&seen, *vm, node).is_some());
        if guests.len() < before {
            progressed = Instant::now();
        }
        let can_end = guests.values().any(|node| obstacle(&seen, node).is_none());
        if !can_end || progressed.elapsed() >= STALLED_AFTER {
            print_open(&seen, &guests);
            break;
        }
        sleep(POLL_INTERVAL);
    }
    guests.into_keys().collect()
}

fn overview(layout: &Layout) -> Result<(Overview, VmList), Box<dyn Error>> {
    let members = Members::read(layout)?;
    let list = VmList::read(layout)?;
    let files = Mounted::new(layout.clone()).for_one_pass();
    Ok((Overview::read(&files, &members, &list, clock::now())?, list))
}

fn node_in<'a>(seen: &'a Overview, node: &NodeName) -> Option<&'a NodeOverview> {
    seen.nodes.iter().find(|it| it.node == *node)
}

/// The condition that the release of `vm` on `node` waits for; `None` if it has ended.
fn condition(seen: &Overview, vm: VmId, node: &NodeName) -> Option<String> {
    use ClusterWarning::{ReleaseRequested, ReleaseWaits};
    let guest = seen.vms.iter().find(|guest| guest.vmid == vm);
    let mut warnings = guest.iter().flat_map(|it: &&VmOverview| &it.attention);
    if let Some(open) = warnings.find(|it| matches!(it, ReleaseRequested | ReleaseWaits(_))) {
        return Some(open.to_string());
    }
    // The agent has taken the request, and has not reported since.
    let managed = &node_in(seen, node)?.agent.as_ref()?.managed;
    managed.contains(&vm).then(|| "its agent still manages it".to_owned())
}

/// The reason why the agent of `node` releases nothing now.
fn obstacle<'a>(seen: &'a Overview, node: &NodeName) -> Option<&'a ClusterWarning> {
    use ClusterWarning::{
        AgentSilent, AgentStopped, NoAgent, NoQuorum, NodeOffline, NodeUnreachable,
    };
    node_in(seen, node)?.attention.iter().find(|warning| {
        matches!(
            warning,
            NodeOffline | NodeUnreachable | NoQuorum | NoAgent | AgentStopped | AgentSilent
        )
    })
}

fn print_open(seen: &Overview, guests: &BTreeMap<VmId, NodeName>) {
    for (vm, node) in guests {
        let why = condition(seen, *vm, node).unwrap_or_default();
        let obstacle = obstacle(seen, node).map(|it| format!(" ({it})"));
        print_stderr(format_args!("guest {vm} on {node}: {why}{}", obstacle.unwrap_or_default()));
    }
    if !guests.is_empty() {
        print_stderr(
            "the requests stay valid; `vm-autoscale status --cluster` shows those that are open",
        );
    }
}
