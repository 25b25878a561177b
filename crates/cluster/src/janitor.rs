//! Removes the shared data of VMs that no longer exist.
//!
//! Each agent removes the data that it owned last. The daily duties for the whole cluster are done by the agent that
//! holds their lock: removing the data of failed nodes, and creating the daily summary.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use vm_autoscale_model::{Day, DecodeError, Format, Moment, NodeName, Stored, VmId};
use vm_autoscale_pve::VmList;

use super::daily;
use super::facts::VmFacts;
use super::files::{
    FilesError, NODES, SHARED, SharedFiles, USERS, VMS, check_format, facts_path, read_list,
    report_path,
};
use super::lock::Lock;
use super::preparation_records::{PREPARED, remove_record};
use super::release_requests::{self, MANAGED};
use super::released::{RELEASED, mark_released};
use super::report::AgentReport;
use super::user_settings::remove_user_settings;

/// The time between two comparisons of shared data and VMs. A VM counts as deleted if two comparisons in a row did not
/// find it, because a configuration can be missing for a moment while it is replaced (libfuse 2.9: lib/fuse.c:
/// hide_node).
const CHECK_EVERY: Duration = Duration::from_secs(600);
/// The time between two clean-ups for failed nodes.
const SWEEP_EVERY: Duration = Duration::from_secs(24 * 3600);

/// The last clean-up for failed nodes: `/etc/pve/vm-autoscale/sweep.json`.
#[derive(Debug, Serialize, Deserialize)]
struct LastSweep {
    at: Moment,
    by: NodeName,
}

impl Stored for LastSweep {
    const FORMAT: Format = Format::Sweep;
}

/// The state of the clean-up of this agent.
#[derive(Debug, Clone)]
pub(super) struct Janitor {
    checked: Option<Duration>,
    seen: Leftover,
    lock: Lock,
}

/// Candidates for removal. They are removed if two comparisons in a row find them.
#[derive(Debug, Clone, Default)]
struct Leftover {
    /// VMs with shared data but without a configuration on any node.
    vms: BTreeSet<VmId>,
    /// VMs with files of users, of `prepare` or of a release, but without a configuration on any node.
    users: BTreeSet<VmId>,
    /// Temporary files of interrupted writers.
    litter: BTreeSet<String>,
}

impl Default for Janitor {
    fn default() -> Self {
        Self { checked: None, seen: Leftover::default(), lock: Lock::new("sweep") }
    }
}

/// The present time: since the process started, and by the wall clock.
#[derive(Debug, Clone, Copy)]
pub(super) struct Clock {
    pub(super) at: Duration,
    pub(super) now: Moment,
}

#[derive(Debug, Default)]
pub(super) struct CleanUpResult {
    /// The VMs whose shared data were removed.
    pub(super) removed: Vec<VmId>,
    /// The daily summary, if this agent had to create it.
    pub(super) day: Option<Result<Day, FilesError>>,
}

impl Janitor {
    /// Runs the clean-up if it is due.
    pub(super) fn clean_up(
        &mut self,
        files: &impl SharedFiles,
        node: &NodeName,
        clock: Clock,
    ) -> Result<CleanUpResult, FilesError> {
        let age = self.checked.map(|checked| clock.at.saturating_sub(checked));
        if age.is_some_and(|age| age < CHECK_EVERY) {
            return Ok(CleanUpResult::default());
        }

        // Remove only leftovers that two consecutive checks have found.
        let found = Leftover::find(files)?;
        self.checked = Some(clock.at);
        let leftover = Leftover {
            vms: &found.vms & &self.seen.vms,
            users: &found.users & &self.seen.users,
            litter: &found.litter & &self.seen.litter,
        };
        self.seen = found;
        for vm in &leftover.users {
            remove_user_settings(files, *vm)?;
            remove_record(files, *vm)?;
            release_requests::end_release(files, *vm)?;
            files.remove(&release_requests::managed_path(*vm))?;
            mark_released(files, *vm, false)?;
        }
        let mut removed = remove(files, &leftover.vms, |owner| owner == node)?;

        // Only one agent at a time does the daily duties. The lock can expire while /etc/pve hangs.
        let began = Instant::now();
        if !is_due(&last_sweep(files)?, clock.now) || !self.lock.try_acquire(files, clock.at)? {
            return Ok(CleanUpResult { removed, day: None });
        }
        let swept = sweep(files, node, clock.now, &leftover);
        self.lock.release(files, clock.at + began.elapsed());
        let swept = swept?;
        removed.extend(swept.removed);
        let day = swept.day;
        Ok(CleanUpResult { removed, day })
    }
}

impl Leftover {
    fn find(files: &impl SharedFiles) -> Result<Self, FilesError> {
        let vms: VmList = read_list(files, ".vmlist")?;
        let ids = files.guests(VMS)?.into_iter();
        let mut leftover = Self {
            // A VM with an unreadable entry still exists.
            vms: ids.filter(|vm| !vms.has(*vm)).collect(),
            users: files
                .guests(USERS)?
                .into_iter()
                .chain(files.guests(PREPARED)?)
                .chain(files.guests(&release_requests::directory())?)
                .chain(files.guests(RELEASED)?)
                .chain(files.guests(MANAGED)?)
                .filter(|vm| !vms.has(*vm))
                .collect(),
            litter: BTreeSet::new(),
        };
        // Temporary files of writers, and files that libfuse hides if they were open when they were replaced. A writer
        // needs them for milliseconds, so a file that two comparisons find is unused.
        let is_litter = |name: &String| name.contains(".tmp.") || name.starts_with(".fuse_hidden");
        for directory in [
            SHARED,
            VMS,
            NODES,
            USERS,
            RELEASED,
            MANAGED,
            PREPARED,
            &release_requests::directory(),
            super::weekly::FIGURES,
        ] {
            let names = files.list(directory)?.into_iter().filter(is_litter);
            leftover.litter.extend(names.map(|name| format!("{directory}/{name}")));
        }
        Ok(leftover)
    }
}

/// Performs the daily duties. The caller holds the lock.
fn sweep(
    files: &impl SharedFiles,
    node: &NodeName,
    now: Moment,
    leftover: &Leftover,
) -> Result<CleanUpResult, FilesError> {
    // Another agent can have done the duties before this one got the lock.
    let before = last_sweep(files)?;
    if !is_due(&before, now) {
        return Ok(CleanUpResult::default());
    }

    // A running agent removes the data of its own VMs. The sweep does it for the owners without one.
    let reports: BTreeMap<NodeName, Option<AgentReport>> =
        AgentReport::read_all(files)?.into_iter().collect();
    let nodes = files.list("nodes")?;
    let is_node = |name: &NodeName| nodes.iter().any(|node| node == name.as_str());
    let lives = |owner: &NodeName| {
        let report = reports.get(owner).and_then(Option::as_ref);
        is_node(owner) && report.is_some_and(|report| report.running && report.is_recent(now))
    };
    let removed = remove(files, &leftover.vms, |owner| !lives(owner))?;
    for name in reports.keys().filter(|name| !is_node(name)) {
        if check_format(files, &report_path(name), Format::Report).is_ok() {
            files.remove(&report_path(name))?;
        }
    }
    for path in &leftover.litter {
        files.remove(path)?;
    }

    let by = node.clone();
    files.replace(&marker(), &LastSweep { at: now, by }.encode()?)?;
    // The summary is reported at most once. If the agent fails here, the next summary comes tomorrow. After the first
    // installation there is no day to report.
    let day = || daily::day(files, &read_list(files, ".vmlist")?, now);
    Ok(CleanUpResult { removed, day: before.and_then(Result::ok).map(|_| day()) })
}

fn marker() -> String {
    format!("{SHARED}/sweep.json")
}

/// The content of the file, if there is one.
type Marker = Option<Result<LastSweep, DecodeError>>;

fn last_sweep(files: &impl SharedFiles) -> Result<Marker, FilesError> {
    let text = files.read_settled(&marker())?;
    Ok(text.map(LastSweep::decode))
}

/// Whether there was no sweep in the last day. A time more than a day in the future comes from a wrong clock and does
/// not count.
fn is_due(last: &Marker, now: Moment) -> bool {
    let current =
        |swept: &LastSweep| swept.at <= now + SWEEP_EVERY && now.since(swept.at) < SWEEP_EVERY;
    match last {
        Some(Ok(swept)) => !current(swept),
        // The agents of the version that wrote the file do the duties.
        Some(Err(DecodeError::Unknown(_))) => false,
        Some(Err(DecodeError::Damaged(_))) | None => true,
    }
}

/// Removes the shared data of the VMs in `gone` whose last owner `chosen` accepts.
fn remove(
    files: &impl SharedFiles,
    gone: &BTreeSet<VmId>,
    chosen: impl Fn(&NodeName) -> bool,
) -> Result<Vec<VmId>, FilesError> {
    let mut removed = Vec::new();
    for vm in gone {
        let Ok(Some(facts)) = VmFacts::read(files, *vm) else {
            continue;
        };
        if chosen(&facts.owner) && !read_list::<VmList>(files, ".vmlist")?.has(*vm) {
            files.remove(&facts_path(*vm))?;
            removed.push(*vm);
        }
    }
    Ok(removed)
}
