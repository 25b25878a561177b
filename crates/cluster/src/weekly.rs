//! The weekly summary: what the agents share for it, and which of them sends it.
//!
//! Every agent of a cluster keeps its figures in `weekly/<node>.json`, whatever its own settings are, because another node
//! can have the channels. The agent that first gets the lock after the appointed time sends the summary, and notes that in
//! `weekly.json`.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use vm_autoscale_model::weekly::{MissingNode, NoFigures, NodeWeek, WEEK, Week};
use vm_autoscale_model::{DecodeError, Format, Moment, NodeName, Stored, VmId};
use vm_autoscale_pve::{Members, VmList};

use super::files::{FilesError, SharedFiles, check_format, read_list, report_path};
use super::lock::Lock;
use super::report::AgentReport;

/// The directory with the figures of the nodes.
pub(super) const FIGURES: &str = "vm-autoscale/weekly";
/// The file with the [`Marker`].
const MARKER: &str = "vm-autoscale/weekly.json";

/// The time after which an agent writes its figures again, although they have no news.
const REFRESH_AFTER: Duration = Duration::from_secs(6 * 3600);
/// Older figures are missing. An agent looks at its figures once an hour.
const STALE_AFTER: Duration = Duration::from_secs(8 * 3600);
/// The shortest time between the appointed times of two summaries. So nodes that differ in their setting or their time
/// zone send one summary a week together.
const APART: Duration = Duration::from_secs(WEEK.as_secs() / 2);

/// The state of the summary in the cluster.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Marker {
    /// Only a later appointed time causes a summary.
    after: Moment,
    /// The guests that were starved at the last summary.
    starved: BTreeSet<VmId>,
}

impl Stored for Marker {
    const FORMAT: Format = Format::LastWeek;
}

impl Marker {
    /// The marker; `None` if it is missing or damaged.
    fn read(files: &impl SharedFiles) -> Result<Option<Self>, FilesError> {
        match files.read_settled(MARKER)?.map(Self::decode) {
            Some(Err(DecodeError::Unknown(why))) => {
                Err(FilesError::Failed(format!("/etc/pve/{MARKER} cannot be used: {why}")))
            }
            marker => Ok(marker.and_then(Result::ok)),
        }
    }

    fn write(&self, files: &impl SharedFiles) -> Result<(), FilesError> {
        files.replace(MARKER, &self.encode()?)
    }
}

fn figures_path(node: &NodeName) -> String {
    format!("{FIGURES}/{node}.json")
}

/// The figures that `node` has shared, unless they are damaged or of an unknown format.
fn read_figures(files: &impl SharedFiles, node: &NodeName) -> Result<Option<NodeWeek>, FilesError> {
    let text = files.read_settled(&figures_path(node))?;
    Ok(text.and_then(|text| NodeWeek::decode(text).ok()))
}

/// The guests that were starved at the last summary.
fn known(files: &impl SharedFiles) -> BTreeSet<VmId> {
    let marker = Marker::read(files).ok().flatten();
    marker.unwrap_or_default().starved
}

/// Shares the figures of this node, if they have news or the shared ones are old. A single node shares nothing.
pub fn share(files: &impl SharedFiles, own: NodeWeek) -> Result<(), FilesError> {
    let members: Members = read_list(files, ".members")?;
    if members.cluster.is_none() {
        return Ok(());
    }
    let own = own.shortened(&known(files));
    let is_current = |last: NodeWeek| {
        last.at <= own.at && own.at.since(last.at) < REFRESH_AFTER && !own.has_news_since(&last)
    };
    if read_figures(files, &own.node)?.is_some_and(is_current) {
        return Ok(());
    }
    let path = figures_path(&own.node);
    check_format(files, &path, Format::NodeWeek)?;
    files.replace(&path, &own.encode()?)?;
    // The figures of a node that has left the cluster.
    for name in files.list(FIGURES)? {
        let is_member = |node: &str| {
            members.unreadable.contains_key(node)
                || members.nodes.keys().any(|it| it.as_str() == node)
        };
        if name.strip_suffix(".json").is_some_and(|it| !is_member(it)) {
            files.remove(&format!("{FIGURES}/{name}"))?;
        }
    }
    Ok(())
}

/// A summary that has not been sent yet.
#[derive(Debug)]
pub struct Draft {
    /// The summary, without the answer about failover.
    pub week: Week,
    /// The guests that the next summary does not call newly starved.
    starved: BTreeSet<VmId>,
}

impl Draft {
    /// Joins the figures of this node with those that the other nodes have shared. Changes nothing.
    pub fn gather(files: &impl SharedFiles, own: NodeWeek) -> Result<Self, FilesError> {
        let members: Members = read_list(files, ".members")?;
        let vms: VmList = read_list(files, ".vmlist")?;
        let now = own.at;
        let here = own.node.clone();
        let mut parts = vec![own];
        let mut missing = Vec::new();
        for (node, member) in members.nodes.iter().filter(|(node, _)| **node != here) {
            match read_figures(files, node)?.filter(|it| now.since(it.at) < STALE_AFTER) {
                Some(part) => parts.push(part),
                None => missing.push(MissingNode {
                    node: node.clone(),
                    why: match member.online {
                        0 => NoFigures::Offline,
                        _ if has_agent(files, node, now)? => NoFigures::NotShared,
                        _ => NoFigures::NoAgent,
                    },
                }),
            }
        }
        for part in &mut parts {
            part.starved.retain(|it| vms.has(it.guest.vmid));
            part.more_starved.retain(|vm| vms.has(*vm));
            missing.extend(
                part.guests
                    .is_none()
                    .then(|| MissingNode { node: part.node.clone(), why: NoFigures::NotSampled }),
            );
        }
        missing.sort_by(|one, other| one.node.cmp(&other.node));

        let known = known(files);
        let (mut week, mut starved) = Week::join(now, parts, &known);
        // A guest has not recovered just because its node is silent.
        let is_unseen = |vm: &&VmId| {
            let guest = vms.get(**vm);
            guest.is_some_and(|guest| missing.iter().any(|it| it.node == guest.node))
        };
        starved.extend(known.iter().filter(is_unseen));
        week.cluster = members.cluster.map(|cluster| cluster.name);
        week.missing = missing;
        Ok(Self { week, starved })
    }
}

fn has_agent(files: &impl SharedFiles, node: &NodeName, now: Moment) -> Result<bool, FilesError> {
    let text = files.read_settled(&report_path(node))?;
    let report = text.and_then(|text| AgentReport::decode(text).ok());
    Ok(report.is_some_and(|report| report.running && report.is_recent(now)))
}

/// One agent's attempts to be the sender.
#[derive(Debug)]
pub struct Sender {
    lock: Lock,
    /// The marker for a summary that this agent has sent, until it is written.
    unwritten: Option<Marker>,
}

impl Default for Sender {
    fn default() -> Self {
        Self { lock: Lock::new("weekly"), unwritten: None }
    }
}

impl Sender {
    /// Whether the summary of the `appointed` time, which has passed at `now`, is still to be sent. The first call in a
    /// cluster only starts the schedule, so that a new setting sends nothing at once.
    ///
    /// # Errors
    /// The cluster has no quorum, or the shared files cannot be used. Call again later.
    pub fn is_due(
        &mut self,
        files: &impl SharedFiles,
        appointed: Moment,
        now: Moment,
    ) -> Result<bool, FilesError> {
        // Without quorum, the marker can be outdated.
        if !files.quorate()? {
            return Err(FilesError::NoQuorum);
        }
        self.write_marker(files)?;
        match Marker::read(files)? {
            Some(marker) if marker.after <= now + WEEK => Ok(appointed > marker.after),
            // A marker far in the future comes from a wrong clock.
            marker => {
                let starved = marker.unwrap_or_default().starved;
                let after = now;
                Marker { after, starved }.write(files).map(|()| false)
            }
        }
    }

    /// Passes the summary to `send`, unless another agent has sent it. `clock` gives the time since the process started.
    /// Returns false if another agent holds the lock; then begin again later with [`Self::is_due`].
    ///
    /// The marker follows the message. If the agent dies between them, the summary is sent twice rather than never.
    pub fn send(
        &mut self,
        files: &impl SharedFiles,
        appointed: Moment,
        Draft { week, starved }: Draft,
        clock: impl Fn() -> Duration,
        send: impl FnOnce(Week),
    ) -> Result<bool, FilesError> {
        if !self.lock.try_acquire(files, clock())? {
            return Ok(false);
        }
        let done = Marker::read(files).and_then(|marker| {
            if marker.is_some_and(|marker| appointed <= marker.after) {
                return Ok(true);
            }
            // The lock can expire while /etc/pve hangs.
            if !self.lock.is_held(clock()) {
                return Ok(false);
            }
            send(week);
            let after = appointed + APART;
            self.unwritten = Some(Marker { after, starved });
            self.write_marker(files).map(|()| true)
        });
        // The lock keeps the other agents from sending the summary again, while this one retries the marker.
        if self.unwritten.is_none() {
            self.lock.release(files, clock());
        }
        done
    }

    fn write_marker(&mut self, files: &impl SharedFiles) -> Result<(), FilesError> {
        if let Some(marker) = &self.unwritten
            && Marker::read(files)?.is_none_or(|shared| shared.after < marker.after)
        {
            marker.write(files)?;
        }
        self.unwritten = None;
        Ok(())
    }
}
