//! The report of each agent for the others: `/etc/pve/vm-autoscale/nodes/<node>.json`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use vm_autoscale_model::failover::NodeOffer;
use vm_autoscale_model::{
    Amount, BudgetUse, Format, Moment, NodeName, Selector, Stored, VmId, sanitize,
};

use vm_autoscale_options::virtio_mem::{Support, USUAL_ADDRESS_BITS};

use super::files::{FilesError, NODES, SharedFiles, report_path};

/// The time between two reports, by which the other nodes notice a dead agent. A start, a stop, and a change of the
/// configuration, the problems, the releases or the managed guests are reported at once.
const REPORT_EVERY: Duration = Duration::from_secs(120);
/// The time by which a report can be late after two intervals.
const LATE: Duration = Duration::from_secs(45);
/// The largest number of problems that a report lists.
const PROBLEMS_MAX: usize = 20;
/// The longest problem in a report, in characters.
const PROBLEM_MAX: usize = 300;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct AgentReport {
    version: u32,
    /// The agent's version.
    pub agent: String,
    /// Whether the agent runs; false after it was stopped.
    pub running: bool,
    pub started: Moment,
    /// The time of the report, by the agent's clock.
    pub written: Moment,
    /// The digest of the active settings. Nodes with the same digest have the same configuration.
    pub config: String,
    /// The last problem, if there is one.
    pub problem: Option<String>,
    /// The user that paused the agent.
    #[serde(default)]
    pub paused: Option<String>,
    /// The need and the allocation of the managed guests at the time of the report; `None` soon after the start.
    #[serde(default)]
    pub load: Option<Load>,
    /// The resource use on this node of each guest with a budget. After a migration, the agent of the new node adds it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub spent: Vec<GuestSpent>,
    /// The seconds between two reports.
    #[serde(default)]
    every: u32,
    /// The guests that the agent manages on its node.
    #[serde(default)]
    pub managed: BTreeSet<VmId>,
    /// The number of problems that `status` shows on the node.
    #[serde(default)]
    pub problem_count: usize,
    /// The first 20 of them.
    #[serde(default)]
    pub problems: Vec<ReportedProblem>,
    /// The releases that the agent has begun, each with the condition that it waits for.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "BTreeMap<String, String>")]
    pub releases: BTreeMap<VmId, String>,
    /// What the answer about failover needs of this node; `None` on a single node, and just after the start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub offer: Option<Arc<NodeOffer>>,
    /// The guests that the agent would manage; `None` for rules that this version cannot read.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "if_readable")]
    #[schemars(skip)]
    pub selector: Option<Selector>,
    /// The address bits of the node's CPUs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub address_bits: Option<u32>,
}

fn if_readable<'de, D: serde::Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Selector>, D::Error> {
    Ok(serde_json::from_value(serde_json::Value::deserialize(deserializer)?).ok())
}

/// A problem of a node or of one of its guests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct ReportedProblem {
    pub vm: Option<VmId>,
    /// The name of the problem.
    pub what: String,
    /// The cause, and the reaction of the agent.
    pub why: String,
}

/// The resource use of one guest on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct GuestSpent {
    pub vmid: VmId,
    /// The UUID of the guest, which distinguishes it from a later one with the same number; `None` if it has none.
    pub uuid: Option<String>,
    /// Whether the guest is on another node now. Its use on this node does not increase any more.
    #[serde(rename = "has_left")]
    pub is_on_other_node: bool,
    /// The use in the current day and month.
    #[serde(flatten)]
    pub spent: BudgetUse,
}

/// All managed guests of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct Load {
    pub guests: usize,
    /// One sum for each resource, over the guests whose need and allocation are known. No sum if there is no such
    /// guest.
    pub sums: Vec<LoadSum>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct LoadSum {
    pub need: Amount,
    pub allocation: Amount,
}

impl Stored for AgentReport {
    const FORMAT: Format = Format::Report;
}

impl AgentReport {
    /// The report of an agent that runs.
    pub fn new(agent: &str, started: Moment, config: String, problem: Option<&str>) -> Self {
        Self {
            version: Format::Report.version(),
            agent: agent.to_owned(),
            running: true,
            started,
            written: started,
            config,
            problem: problem.map(|problem| sanitize(problem, PROBLEM_MAX)),
            paused: None,
            load: None,
            spent: Vec::new(),
            every: REPORT_EVERY.as_secs() as u32,
            managed: BTreeSet::new(),
            problem_count: 0,
            problems: Vec::new(),
            releases: BTreeMap::new(),
            offer: None,
            selector: None,
            address_bits: None,
        }
    }

    /// Promises a report every two minutes, or at each tick if the `check_interval` is longer.
    pub fn set_interval(&mut self, check_interval: Duration) {
        let ticks = REPORT_EVERY.as_secs().div_ceil(check_interval.as_secs().max(1));
        let every = check_interval.as_secs().max(1).saturating_mul(ticks);
        self.every = u32::try_from(every).unwrap_or(u32::MAX);
    }

    fn interval(&self) -> Duration {
        Duration::from_secs(self.every.into())
    }

    /// Adds a problem that lasts.
    pub fn add_problem(&mut self, vm: Option<VmId>, what: &str, why: &str) {
        self.problem_count += 1;
        if self.problems.len() < PROBLEMS_MAX {
            let what = what.to_owned();
            let why = sanitize(why, PROBLEM_MAX);
            self.problems.push(ReportedProblem { vm, what, why });
        }
    }

    /// The report without the data that only agents read.
    pub(super) fn without_internal_fields(&self) -> Self {
        Self { spent: Vec::new(), offer: None, selector: None, address_bits: None, ..self.clone() }
    }

    /// Whether the report differs from `last`. The time does not count, and neither does a new load, resource use or
    /// reason of a known problem or release, which waits for the next regular report. The first load counts, and so does the use of a guest that has left the
    /// node.
    fn needs_publishing(&self, last: &Self) -> bool {
        let same = Self {
            written: last.written,
            load: last.load.clone().or_else(|| self.load.clone()),
            spent: last.spent.clone(),
            problems: last.problems.clone(),
            releases: last.releases.clone(),
            ..self.clone()
        };
        let name = |problem: &ReportedProblem| (problem.vm, problem.what.clone());
        let has_same_subjects = self.problems.iter().map(name).eq(last.problems.iter().map(name))
            && self.releases.keys().eq(last.releases.keys());
        let is_reported = |guest: &GuestSpent| {
            let same = |known: &&GuestSpent| known.is_on_other_node && known.vmid == guest.vmid;
            let known = last.spent.iter().find(same);
            known.is_some_and(|known| known.spent.month == guest.spent.month)
        };
        let mut moved = self.spent.iter().filter(|guest| guest.is_on_other_node);
        same != *last || !has_same_subjects || !moved.all(is_reported)
    }

    /// Whether at most one regular report is missing since this one. A time in the future counts as recent.
    pub fn is_recent(&self, now: Moment) -> bool {
        now.since(self.written) <= self.interval() * 2 + LATE
    }

    /// The reports of all nodes. A report that is damaged or has an unknown format is `None`.
    pub fn read_all(files: &impl SharedFiles) -> Result<Vec<(NodeName, Option<Self>)>, FilesError> {
        let mut reports = Vec::new();
        for name in files.list(NODES)? {
            let Some(Ok(node)) = name.strip_suffix(".json").map(str::parse::<NodeName>) else {
                continue;
            };
            if let Some(text) = files.read_settled(&report_path(&node))? {
                reports.push((node, Self::decode(text).ok()));
            }
        }
        Ok(reports)
    }
}

/// What the nodes of the cluster allow for virtio-mem. `node` is this one, and has `address_bits`.
pub(super) fn virtio_mem_support(
    files: &impl SharedFiles,
    node: &NodeName,
    address_bits: Option<u32>,
) -> Result<Support, FilesError> {
    let reports: BTreeMap<_, _> = AgentReport::read_all(files)?.into_iter().collect();
    let others = files.list("nodes")?.into_iter().filter_map(|name| name.parse::<NodeName>().ok());
    let of_others = others
        .filter(|other| other != node)
        .map(|other| reports.get(&other)?.as_ref()?.address_bits);
    let all = of_others.chain([address_bits]).map(|bits| bits.unwrap_or(USUAL_ADDRESS_BITS));
    Ok(Support { address_bits: all.min().unwrap_or(USUAL_ADDRESS_BITS), may_change_args: true })
}

/// A short digest of settings (FNV-1a, 64 bits). It detects differences but gives no protection against manipulation.
pub fn digest(settings: &impl Serialize) -> String {
    let text = serde_json::to_vec(settings).unwrap_or_default();
    let fold = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    format!("{:016x}", text.iter().fold(0xcbf2_9ce4_8422_2325, fold))
}

/// Writes the reports of this agent when they are due.
#[derive(Debug, Clone, Default)]
pub(super) struct Reporter {
    /// The last report, with its time by a monotonic clock.
    written: Option<(Duration, AgentReport)>,
}

impl Reporter {
    /// Writes `report` if it is due. `at` is the time since the process started.
    pub(super) fn write_if_due(
        &mut self,
        files: &impl SharedFiles,
        node: &NodeName,
        report: AgentReport,
        at: Duration,
        now: Moment,
    ) -> Result<(), FilesError> {
        let due = self.written.as_ref().is_none_or(|(when, last)| {
            report.needs_publishing(last) || at.saturating_sub(*when) >= last.interval()
        });
        if due {
            let report = AgentReport { written: now, ..report };
            files.replace(&report_path(node), &report.encode()?)?;
            self.written = Some((at, report));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vm_autoscale_model::{Consumption, Cores, PeriodConsumption};

    #[test]
    fn the_use_of_a_guest_is_reported_at_once_only_when_the_guest_leaves() {
        let with = |is_on_other_node, core_ms| {
            let since = PeriodConsumption {
                until: Moment::from_millis(1000),
                used: Consumption { core_ms, mib_s: 0 },
            };
            let mut report = AgentReport::new("1", Moment::default(), "same".to_owned(), None);
            report.spent.push(GuestSpent {
                vmid: VmId::try_from(101).unwrap(),
                uuid: None,
                is_on_other_node,
                spent: BudgetUse { day: since, month: since },
            });
            report
        };
        assert!(!with(false, 2).needs_publishing(&with(false, 1)));
        assert!(with(true, 2).needs_publishing(&with(false, 2)));
        assert!(!with(true, 2).needs_publishing(&with(true, 2)));
        assert!(with(true, 3).needs_publishing(&with(true, 2)), "its last minutes");
        assert!(!with(false, 3).needs_publishing(&with(true, 2)), "it has come back");
        let text = serde_json::to_string(&with(true, 1500)).unwrap();
        assert_eq!(serde_json::from_str::<AgentReport>(&text).unwrap(), with(true, 1500));
        assert!(with(true, 2).without_internal_fields().spent.is_empty());
    }

    #[test]
    fn a_dead_agent_shows_within_five_minutes_unless_it_reports_less_often() {
        let minutes = |count: u64| Moment::default() + Duration::from_secs(count * 60);
        let mut report = AgentReport::new("1", minutes(0), String::new(), None);
        report.set_interval(Duration::from_secs(10));
        assert!(report.is_recent(minutes(4)) && !report.is_recent(minutes(5)));
        report.set_interval(Duration::from_secs(600));
        assert!(report.is_recent(minutes(20)) && !report.is_recent(minutes(21)));
    }

    #[test]
    fn a_new_problem_or_release_is_reported_at_once_but_not_its_next_figure() {
        let vm = VmId::try_from(101).unwrap();
        let calm = AgentReport::new("1", Moment::default(), "same".to_owned(), None);
        let with_problem = |what, why| {
            let mut report = calm.clone();
            report.add_problem(Some(vm), what, why);
            report
        };
        let with_release =
            |why: &str| AgentReport { releases: [(vm, why.to_owned())].into(), ..calm.clone() };
        let first = with_problem("at max", "needs 3 GiB");
        assert!(first.needs_publishing(&calm) && calm.needs_publishing(&first));
        assert!(with_problem("killed", "needs 3 GiB").needs_publishing(&first));
        assert!(!with_problem("at max", "needs 4 GiB").needs_publishing(&first));
        assert!(with_release("lacks 1 GiB").needs_publishing(&calm));
        assert!(!with_release("lacks 1 GiB").needs_publishing(&with_release("lacks 2 GiB")));
        let report = with_release("lacks 1 GiB");
        assert_eq!(AgentReport::decode(report.encode().unwrap()).unwrap(), report);
    }

    #[test]
    fn another_load_alone_causes_no_write() {
        let with = |cores: Option<u32>| {
            let mut report = AgentReport::new("1", Moment::default(), "same".to_owned(), None);
            report.load = cores.map(|cores| {
                let (need, allocation) =
                    (Amount::Cpu(Cores::whole(1)), Amount::Cpu(Cores::whole(cores)));
                Load { guests: 1, sums: vec![LoadSum { need, allocation }] }
            });
            report
        };
        assert!(!with(Some(4)).needs_publishing(&with(Some(2))));
        assert!(with(Some(4)).needs_publishing(&with(None)), "the first load");
        let stopped = AgentReport { running: false, ..with(Some(2)) };
        assert!(stopped.needs_publishing(&with(Some(2))));
    }
}
