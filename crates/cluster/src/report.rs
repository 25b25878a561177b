//! The report of each agent for the others: `/etc/pve/vm-autoscale/nodes/<node>.json`.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use vm_autoscale_model::{Amount, BudgetUse, Format, Moment, NodeName, Stored, VmId, sanitize};

use super::files::{FilesError, NODES, SharedFiles, report_path};

/// The time between two reports. A start, a stop and a new or rejected configuration are reported at once.
const REPORT_EVERY: Duration = Duration::from_secs(3600);
/// The longest problem in a report, in characters.
const PROBLEM_MAX: usize = 300;

/// The report of an agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct AgentReport {
    version: u32,
    /// The agent's version.
    pub agent: String,
    /// Whether the agent runs; false after it was stopped.
    pub running: bool,
    /// The time at which the agent started.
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
}

/// The resource use of one guest on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct GuestSpent {
    /// The number of the guest.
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
    /// The number of guests.
    pub guests: usize,
    /// One sum for each resource, over the guests whose need and allocation are known. No sum if there is no such
    /// guest.
    pub sums: Vec<LoadSum>,
}

/// The sum of one resource.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
pub struct LoadSum {
    /// The need.
    pub need: Amount,
    /// The allocation.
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
        }
    }

    /// The report without the data that only agents read.
    pub(super) fn without_internal_fields(&self) -> Self {
        Self {
            spent: Vec::new(),
            ..self.clone()
        }
    }

    /// Whether the report differs from `last`. The time does not count, and neither does a new load or resource use,
    /// which waits for the next regular report. The first load counts, and so does the use of a guest that has left the
    /// node.
    fn needs_publishing(&self, last: &Self) -> bool {
        let same = Self {
            written: last.written,
            load: last.load.clone().or_else(|| self.load.clone()),
            spent: last.spent.clone(),
            ..self.clone()
        };
        let is_reported = |guest: &GuestSpent| {
            let same = |known: &&GuestSpent| known.is_on_other_node && known.vmid == guest.vmid;
            let known = last.spent.iter().find(same);
            known.is_some_and(|known| known.spent.month == guest.spent.month)
        };
        let mut moved = self.spent.iter().filter(|guest| guest.is_on_other_node);
        same != *last || !moved.all(is_reported)
    }

    /// Whether the report is at most two report intervals and five minutes old. A time in the future counts as recent.
    pub fn is_recent(&self, now: Moment) -> bool {
        now.since(self.written) <= REPORT_EVERY * 2 + Duration::from_secs(300)
    }

    /// The reports of all nodes. A report that is damaged or has an unknown format is `None`.
    ///
    /// # Errors
    /// The shared files could not be read.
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
            report.needs_publishing(last) || at.saturating_sub(*when) >= REPORT_EVERY
        });
        if due {
            let report = AgentReport {
                written: now,
                ..report
            };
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
                spent: BudgetUse {
                    day: since,
                    month: since,
                },
            });
            report
        };
        assert!(!with(false, 2).needs_publishing(&with(false, 1)));
        assert!(with(true, 2).needs_publishing(&with(false, 2)));
        assert!(!with(true, 2).needs_publishing(&with(true, 2)));
        assert!(
            with(true, 3).needs_publishing(&with(true, 2)),
            "its last minutes"
        );
        assert!(
            !with(false, 3).needs_publishing(&with(true, 2)),
            "it has come back"
        );
        let text = serde_json::to_string(&with(true, 1500)).unwrap();
        assert_eq!(
            serde_json::from_str::<AgentReport>(&text).unwrap(),
            with(true, 1500)
        );
        assert!(with(true, 2).without_internal_fields().spent.is_empty());
    }

    #[test]
    fn another_load_alone_causes_no_write() {
        let with = |cores: Option<u32>| {
            let mut report = AgentReport::new("1", Moment::default(), "same".to_owned(), None);
            report.load = cores.map(|cores| {
                let (need, allocation) = (
                    Amount::Cpu(Cores::whole(1)),
                    Amount::Cpu(Cores::whole(cores)),
                );
                Load {
                    guests: 1,
                    sums: vec![LoadSum { need, allocation }],
                }
            });
            report
        };
        assert!(!with(Some(4)).needs_publishing(&with(Some(2))));
        assert!(
            with(Some(4)).needs_publishing(&with(None)),
            "the first load"
        );
        let stopped = AgentReport {
            running: false,
            ..with(Some(2))
        };
        assert!(stopped.needs_publishing(&with(Some(2))));
    }
}
