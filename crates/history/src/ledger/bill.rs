//! The ledger as a bill: joins the lines of several nodes, adds them up for each customer, and says what is missing.

use std::collections::{BTreeMap, BTreeSet};

use jiff::civil::Date;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Line, Total};
use vm_autoscale_model::report::UnansweredNode;
use vm_autoscale_model::{GuestKind, Moment, NodeName, VmId};

/// The resource use of the guests of one or more nodes in a period.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Ledger {
    /// The node that was asked. Each node has its own ledger, with the time during which a guest was on that node.
    pub node: NodeName,
    /// The other nodes whose lines were added.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_nodes: Vec<NodeName>,
    /// The month, such as `2026-12`; `None` if the period is not a month.
    pub month: Option<String>,
    /// The first day.
    #[schemars(with = "vm_autoscale_model::schema::Date")]
    pub from: Date,
    /// The last day.
    #[schemars(with = "vm_autoscale_model::schema::Date")]
    pub to: Date,
    /// The time zone of the days.
    pub zone: String,
    /// The currency of the costs.
    pub currency: Option<String>,
    /// One line for each guest, plan, pool and set of tags. The ledger of a single guest has these for each day.
    pub lines: Vec<Line>,
    /// The sum of all lines.
    pub total: Total,
    /// The sums of each pool or tag, if they were asked for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub customers: Vec<Customer>,
    /// The nodes whose lines are missing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<UnansweredNode>,
    /// The ledgers that begin after the start of the period.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub late: Vec<LateStart>,
    /// The tags that opt a guest in. They name no customer.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub opt_in_tags: BTreeSet<String>,
    /// The reasons to check the bill before it is sent, as sentences.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

/// The ledger of a node that has no record of the start of the period.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LateStart {
    pub node: NodeName,
    pub at: Moment,
    /// The name of the damaged file that the ledger has replaced.
    pub damaged: Option<String>,
}

/// The property of a guest that names its customer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum CustomerKey {
    Pool,
    /// Each tag.
    Tag,
}

/// The sums of one pool or tag.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Customer {
    /// The pool or the tag; null for the guests without one.
    pub name: Option<String>,
    /// The guests, with the time in which they belonged to the customer.
    pub guests: Vec<BilledGuest>,
    #[serde(flatten)]
    pub total: Total,
}

/// The sums of one guest on all nodes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BilledGuest {
    pub vmid: VmId,
    pub kind: GuestKind,
    pub name: String,
    /// The nodes on which the guest ran.
    pub nodes: BTreeSet<NodeName>,
    #[serde(flatten)]
    pub total: Total,
}

impl Ledger {
    /// Keeps the lines for which `keep` is true. The total and the notes then cover only these.
    pub fn retain(&mut self, keep: impl FnMut(&Line) -> bool) {
        self.lines.retain(keep);
        self.opt_in_tags.retain(|tag| self.lines.iter().any(|line| line.tags.contains(tag)));
        self.sum_up();
    }

    /// Adds the ledger of another node for the same days, or the reason why there is none.
    pub fn add(&mut self, other: Result<Self, UnansweredNode>) {
        match other.and_then(|other| self.in_same_currency(other)) {
            Ok(other) => {
                self.other_nodes.push(other.node);
                self.other_nodes.sort();
                self.currency = self.currency.take().or(other.currency);
                // On the day of a move, the guest was on the other node first.
                self.lines.splice(..0, other.lines);
                self.lines.sort_by_key(|line| (line.vmid, line.from));
                self.late.extend(other.late);
                self.opt_in_tags.extend(other.opt_in_tags);
            }
            Err(missing) => self.missing.push(missing),
        }
        self.sum_up();
    }

    fn in_same_currency(&self, other: Self) -> Result<Self, UnansweredNode> {
        match (&self.currency, &other.currency) {
            (Some(own), Some(theirs)) if own != theirs => Err(UnansweredNode {
                why: format!(
                    "its prices are in {theirs}, not in {own}; set ledger.currency in the cluster's file"
                ),
                node: other.node,
            }),
            _ => Ok(other),
        }
    }

    /// Adds up the lines for each customer. If `tags` has entries, no other tag names a customer.
    pub fn group(&mut self, key: CustomerKey, tags: &[String]) {
        self.sum_up();
        let names_customer = |tag: &&String| match tags {
            [] => !self.opt_in_tags.contains(*tag),
            _ => tags.contains(tag),
        };
        let mut named: BTreeMap<&String, Vec<&Line>> = BTreeMap::new();
        let mut unnamed = Vec::new();
        let mut overlap = false;
        for line in &self.lines {
            let names: Vec<&String> = match key {
                CustomerKey::Pool => line.pool.iter().collect(),
                CustomerKey::Tag => line.tags.iter().filter(names_customer).collect(),
            };
            overlap |= names.len() > 1;
            if names.is_empty() {
                unnamed.push(line);
            }
            for name in names {
                named.entry(name).or_default().push(line);
            }
        }
        let named = named.into_iter().map(|(name, lines)| (Some(name.clone()), lines));
        let all = named.chain((!unnamed.is_empty()).then_some((None, unnamed)));
        let customer = |(name, lines): (_, Vec<&Line>)| Customer {
            name,
            total: Total::of(lines.iter().copied()),
            guests: by_guest(lines),
        };
        self.customers = all.map(customer).collect();
        if overlap {
            self.notes.push(
                "A guest with several tags counts for each of them, and once in the total."
                    .to_owned(),
            );
        }
        if self.lines.iter().any(|line| !line.labels_recorded) {
            let note = "An earlier version recorded a part of this time without pools and tags. \
                        That part has the first ones that were recorded afterwards.";
            self.notes.push(note.to_owned());
        }
    }

    /// Whether recorded time is missing: a node gave no ledger, or a ledger was damaged.
    pub fn has_lost_time(&self) -> bool {
        !self.missing.is_empty() || self.late.iter().any(|late| late.damaged.is_some())
    }

    /// The reasons why the ledger does not cover the whole period on all nodes, as sentences.
    pub(super) fn omissions(&self) -> Vec<String> {
        let missing = self.missing.iter().map(|UnansweredNode { node, why }| {
            format!("The bill is incomplete: it lacks node {node} ({why}).")
        });
        let late = self.late.iter().map(|LateStart { node, at, damaged }| match damaged {
            Some(file) => format!(
                "The bill is incomplete: the ledger of {node} was damaged, and begins again at {at}. The old file is {file}."
            ),
            None => format!("The ledger of {node} begins at {at}. Earlier time is not charged."),
        });
        missing.chain(late).collect()
    }

    /// Derives the total and the notes from the lines.
    pub(super) fn sum_up(&mut self) {
        self.total = Total::of(&self.lines);
        self.customers.clear();
        self.notes = self.omissions();
        let left = by_guest(self.lines.iter().filter(|line| line.was_managed));
        if !left.is_empty() {
            let name = |guest: &BilledGuest| format!("{} {}", guest.kind, guest.vmid);
            let names: Vec<String> = left.iter().map(name).collect();
            self.notes.push(format!(
                "The charges ended for guests that ran on without being managed: {}.",
                names.join(", ")
            ));
        }
    }
}

/// Joins the lines of each guest. The UUID keeps guests with the same number apart.
fn by_guest<'a>(lines: impl IntoIterator<Item = &'a Line>) -> Vec<BilledGuest> {
    let mut guests = BTreeMap::new();
    for line in lines {
        let key = (line.vmid, line.kind.key(), &line.uuid);
        let guest = guests.entry(key).or_insert_with(|| BilledGuest {
            vmid: line.vmid,
            kind: line.kind,
            name: line.name.clone(),
            nodes: BTreeSet::new(),
            total: Total::of([]),
        });
        guest.nodes.insert(line.node.clone());
        guest.total.add(&line.total);
    }
    guests.into_values().collect()
}
