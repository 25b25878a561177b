//! The weekly summary of the cluster, which is joined from one [`NodeWeek`] for each node.

mod node;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::failover::Failover;
use crate::report::PressureKind;
use crate::{Amount, GuestKind, Mib, Moment, NodeName, Resource, VmId, VmName};

pub use node::{NodeWeek, has_served};

/// The time that a summary covers.
pub const WEEK: Duration = Duration::from_secs(7 * 86_400);
/// The most newly starved guests that a summary describes. It has the numbers of the others.
const MOST_STARVED: usize = 15;
/// The most oversized guests, and the most grown guests, that a summary lists.
const MOST_LISTED: usize = 5;

/// The summary of a week for the whole cluster.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Week {
    /// The start of the week. It ends with the event.
    pub from: Moment,
    /// The name of the cluster; null on a single node.
    pub cluster: Option<String>,
    /// The nodes whose guests are counted.
    pub nodes: Vec<NodeName>,
    /// The nodes whose guests are not counted.
    pub missing: Vec<MissingNode>,
    /// The number of guests on `nodes`.
    pub guests: usize,
    /// The first guests that were starved in this week, but not at the last summary.
    pub newly_starved: Vec<StarvedGuest>,
    /// The other newly starved guests.
    pub more_newly_starved: Vec<VmId>,
    /// The guests that are starved, and were so at the last summary.
    pub still_starved: Vec<VmId>,
    /// The memory that could be freed.
    pub memory: SpareMemory,
    /// The scale-ups that served a guest.
    #[serde(rename = "growths")]
    pub scale_ups: ScaleUps,
    /// Whether the cluster can lose a node; null on a single node, and if that is unknown.
    pub failover: Option<Failover>,
}

/// A node whose guests a summary lacks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MissingNode {
    pub node: NodeName,
    pub why: NoFigures,
}

/// The reason why a summary lacks the guests of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum NoFigures {
    Offline,
    /// No agent runs on the node.
    NoAgent,
    /// The agent has just started, or has an earlier version.
    NotShared,
    /// The agent makes no report, as with `history.all_guests: false`.
    NotSampled,
}

/// A guest in a summary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WeekGuest {
    pub vmid: VmId,
    pub kind: GuestKind,
    pub name: VmName,
    pub node: NodeName,
}

/// A guest that is starved, or was so during the week at its present size.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StarvedGuest {
    #[serde(flatten)]
    pub guest: WeekGuest,
    /// The resources that the guest lacks.
    pub resources: Vec<Resource>,
    /// The most serious pressure event.
    #[serde(rename = "sign")]
    pub pressure_event: Option<PressureKind>,
    /// The end of the shortage; null while it lasts.
    pub until: Option<Moment>,
    /// The command that helps. It works on any node.
    pub next: String,
}

/// The memory above the recommended sizes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SpareMemory {
    /// The number of guests that `rightsize` would give less memory.
    pub guests: usize,
    /// The memory that these guests would give up.
    pub excess_mib: Mib,
    /// The part of `excess_mib` that they occupy, which their nodes would get back.
    pub freed_mib: Mib,
    /// The memory that other guests would free, for which a week of data is still missing.
    pub provisional_mib: Mib,
    /// The guests that free the most.
    pub largest: Vec<OversizedGuest>,
}

/// A guest that `rightsize` would give less memory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OversizedGuest {
    #[serde(flatten)]
    pub guest: WeekGuest,
    /// The configured size.
    pub has_mib: Mib,
    /// The recommended size.
    pub size_mib: Mib,
    /// The memory that the node would get back.
    pub freed_mib: Mib,
}

/// The scale-ups of a week with which the agent met a need.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Growths")]
pub struct ScaleUps {
    pub count: usize,
    /// The guests that grew.
    pub vmids: BTreeSet<VmId>,
    /// The guests that grew most often.
    pub most: Vec<GrownGuest>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GrownGuest {
    #[serde(flatten)]
    pub guest: WeekGuest,
    pub count: usize,
    /// The largest size of each resource that grew.
    pub up_to: Vec<Amount>,
}

impl Week {
    pub fn new_count(&self) -> usize {
        self.newly_starved.len() + self.more_newly_starved.len()
    }

    /// Joins `parts` into the week that ends at `now`. `known` are the guests that were starved at the last summary.
    /// Also returns the guests that are starved now.
    pub fn join(
        now: Moment,
        mut parts: Vec<NodeWeek>,
        known: &BTreeSet<VmId>,
    ) -> (Self, BTreeSet<VmId>) {
        let mut week = Self { from: now - WEEK, ..Self::default() };
        // After a migration, two parts can have the same guest. The newer one counts.
        parts.sort_by_key(|part| Reverse(part.at));
        let mut seen = BTreeSet::new();
        let mut starved = BTreeSet::new();
        for part in parts {
            week.nodes.extend(part.guests.map(|_| part.node));
            week.guests += part.guests.unwrap_or(0);
            let described = part.starved.into_iter();
            for guest in described.filter(|it| seen.insert(it.guest.vmid)) {
                starved.extend(guest.until.is_none().then_some(guest.guest.vmid));
                if !known.contains(&guest.guest.vmid) {
                    week.newly_starved.push(guest);
                }
            }
            for vm in part.more_starved.into_iter().filter(|vm| seen.insert(*vm)) {
                starved.insert(vm);
                week.more_newly_starved.extend((!known.contains(&vm)).then_some(vm));
            }
            week.memory.add(part.memory);
            week.scale_ups.add(part.scale_ups);
        }
        week.nodes.sort();
        week.still_starved = starved.intersection(known).copied().collect();
        week.newly_starved.sort_by_key(StarvedGuest::rank);
        let described = week.newly_starved.len().min(MOST_STARVED);
        let rest = week.newly_starved.drain(described..);
        week.more_newly_starved.extend(rest.map(|it| it.guest.vmid));
        week.more_newly_starved.sort();
        (week, starved)
    }
}

impl StarvedGuest {
    /// The key for the order of urgency.
    fn rank(&self) -> (bool, bool, Option<PressureKind>, VmId) {
        let has_ended = self.until.is_some();
        (has_ended, self.pressure_event.is_none(), self.pressure_event, self.guest.vmid)
    }
}

impl SpareMemory {
    fn add(&mut self, other: Self) {
        self.guests += other.guests;
        self.excess_mib = self.excess_mib + other.excess_mib;
        self.freed_mib = self.freed_mib + other.freed_mib;
        self.provisional_mib = self.provisional_mib + other.provisional_mib;
        for guest in other.largest {
            if self.largest.iter().all(|it| it.guest.vmid != guest.guest.vmid) {
                self.largest.push(guest);
            }
        }
        self.largest.sort_by_key(|it| (Reverse((it.freed_mib, it.has_mib)), it.guest.vmid));
        self.largest.truncate(MOST_LISTED);
    }
}

impl ScaleUps {
    /// Adds the scale-ups of `other`. A guest that has moved can be in both.
    fn add(&mut self, other: Self) {
        self.count += other.count;
        self.vmids.extend(other.vmids);
        for grown in other.most {
            let same = self.most.iter_mut().find(|it| it.guest.vmid == grown.guest.vmid);
            match same {
                Some(same) => {
                    same.count += grown.count;
                    grown.up_to.into_iter().for_each(|size| same.reach(size));
                }
                None => self.most.push(grown),
            }
        }
        self.most.sort_by_key(|it| (Reverse(it.count), it.guest.vmid));
        self.most.truncate(MOST_LISTED);
    }
}

impl GrownGuest {
    /// Notes that the guest grew to `size`.
    fn reach(&mut self, size: Amount) {
        let same = self.up_to.iter_mut().find(|it| it.resource() == size.resource());
        match same {
            Some(largest) if largest.value() < size.value() => *largest = size,
            Some(_) => {}
            None => self.up_to.push(size),
        }
        self.up_to.sort_by_key(|size| size.resource());
    }
}
