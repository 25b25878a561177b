//! The number of further guests that fit.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Failover;
use crate::report::{GuestNeed, NeedReport, SizeVerdict};
use crate::{GuestKind, Mib, NodeName, Resource, sufficient_size};

/// The fraction of a node's memory that guests cannot use, as with the default of `host.max_memory`.
const KEPT_FREE: f64 = 0.1;

/// The further guests of a typical size that fit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MoreGuests {
    pub count: usize,
    /// The memory of each: the median of the recommended sizes.
    pub each_mib: Mib,
    /// Whether they leave the free memory that high availability needs after the loss of a node.
    #[serde(rename = "keeps_failover_room")]
    pub keeps_failover_capacity: bool,
    /// Whether the safe limit of an overcommitted node has lowered the number.
    #[serde(default)]
    pub at_safe_limit: bool,
    /// The part of each node.
    pub nodes: Vec<MoreOnNode>,
}

/// The further guests that fit on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MoreOnNode {
    pub node: NodeName,
    pub count: usize,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeMemory {
    pub node: NodeName,
    /// The memory that its kernel manages.
    pub total: Mib,
    pub available: Mib,
}

impl MoreGuests {
    /// The sum of `nodes`.
    pub fn new(each_mib: Mib, keeps_failover_capacity: bool, nodes: Vec<MoreOnNode>) -> Self {
        Self {
            count: nodes.iter().map(|node| node.count).sum(),
            each_mib,
            keeps_failover_capacity,
            at_safe_limit: false,
            nodes,
        }
    }

    /// The guests that fit on `nodes` if all guests in `reports` have the recommended sizes, and at most
    /// [`Failover::spare`]. `None` if no guest runs, because there is no typical size then.
    pub fn at_sufficient_sizes(
        reports: &[&NeedReport],
        nodes: &[NodeMemory],
        failover: Option<&Failover>,
    ) -> Option<Self> {
        let guests = || {
            let all = reports.iter().flat_map(|report| &report.guests);
            all.filter(|guest| guest.verdict != SizeVerdict::Stopped)
        };
        let spare = failover.and_then(|failover| failover.spare.as_ref());
        let each = match spare {
            Some(spare) => spare.each_mib,
            None => Self::typical_size(guests().map(|guest| (guest.kind, sufficient(guest))))?,
        };
        let on_node = |memory: &NodeMemory| {
            let here = || guests().filter(|guest| guest.node == memory.node);
            let unpromised = memory.total.saturating_sub(here().map(sufficient).sum());
            let (now, then): (Vec<_>, Vec<_>) = here().map(occupied_now_and_then).unzip();
            let free =
                (memory.available + now.into_iter().sum()).saturating_sub(then.into_iter().sum());
            let capacity = unpromised.min(free).as_f64() - KEPT_FREE * memory.total.as_f64();
            let most = spare.map_or(usize::MAX, |spare| {
                let same = spare.nodes.iter().find(|it| it.node == memory.node);
                same.map_or(0, |it| it.count)
            });
            MoreOnNode {
                node: memory.node.clone(),
                count: most.min((capacity / each.as_f64()) as usize),
            }
        };
        let mut nodes: Vec<_> = nodes.iter().map(on_node).collect();
        let mut at_safe_limit = false;
        let figures = reports.iter().flat_map(|report| &report.overcommit);
        for figure in figures.filter(|it| it.memory.configured_mib > it.memory.capacity_mib) {
            let most = (figure.memory.left().as_f64() / each.as_f64()) as usize;
            for more in nodes.iter_mut().filter(|it| it.node == figure.node && it.count > most) {
                more.count = most;
                at_safe_limit = true;
            }
        }
        Some(Self { at_safe_limit, ..Self::new(each, spare.is_some(), nodes) })
    }

    /// The median size of the VMs, or of the containers if there is no VM. Many small containers would suggest capacity for
    /// hundreds of guests.
    pub fn typical_size(guests: impl Iterator<Item = (GuestKind, Mib)>) -> Option<Mib> {
        let (vms, containers): (Vec<_>, Vec<_>) = guests
            .filter(|(_, size)| *size > Mib::ZERO)
            .partition(|(kind, _)| *kind == GuestKind::Qemu);
        let mut sizes = if vms.is_empty() { containers } else { vms };
        sizes.sort_by_key(|(_, size)| *size);
        Some(sizes.get(sizes.len() / 2)?.1)
    }
}

/// A guest with an unknown need keeps its size. A container keeps its limit, but occupies only what it uses.
fn sufficient(guest: &GuestNeed) -> Mib {
    let size = guest.memory.size.or(guest.memory.has);
    let peak = if guest.kind == GuestKind::Lxc && !guest.memory.provisional {
        guest.memory.peak
    } else {
        None
    };
    let at_peak = peak.map(|it| sufficient_size(guest.kind, Resource::Memory.amount(it)).value());
    size.map_or(Mib::ZERO, |size| Mib::from_f64(size.min(at_peak.unwrap_or(size))))
}

/// The memory that a guest occupies now, and at its recommended size. There it counts with at least its peak, so that a rise
/// to that peak changes nothing.
fn occupied_now_and_then(guest: &GuestNeed) -> (Mib, Mib) {
    let memory = &guest.memory;
    let Some((occupied, has)) = memory.occupied.zip(memory.has) else {
        return (guest.freed_mib, Mib::ZERO);
    };
    // No resize frees the memory of QEMU itself.
    let now = Mib::from_f64(occupied.min(has));
    let peak = memory.peak.map_or(Mib::ZERO, Mib::from_f64);
    (now, now.max(peak).min(sufficient(guest)))
}
