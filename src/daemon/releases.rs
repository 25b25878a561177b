//! The unfinished releases. The agent repeats each one until it succeeds or is cancelled, also after a restart.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::Instant;

use vm_autoscale_api::{Answer, ApiProblem, Request};
use vm_autoscale_host::{self as host, LoadResult, OnDamage};
use vm_autoscale_model::present::detail;
use vm_autoscale_model::{Actor, Format, GuestKind, Moment, Stored, VmId};
use vm_autoscale_record::{HourlyWarnings, OpenRelease, without_numbers};

/// The pause before the second attempt. It doubles with each attempt, up to [`LONGEST_PAUSE`].
const FIRST_PAUSE: Duration = Duration::from_secs(5);
/// The longest pause. It is short because a lock or a lost quorum can end at any time, and an attempt that meets one
/// starts no process.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

/// The time within which a new release is stored. After 60 s, the API tells the caller that the agent continues.
const STORE_WITHIN: Duration = Duration::from_secs(50);

/// The time after which a request of another node counts as removed if no round has listed it.
const UNLISTED: Duration = Duration::from_secs(30);

/// The channel for the response to a command.
pub(super) type Reply = oneshot::Sender<Result<Answer, ApiProblem>>;

/// A requested release, as stored in its file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredRelease {
    /// The number of the command.
    pub(super) id: u64,
    /// The sender of the command.
    pub(super) by: Actor,
    /// The time of the request.
    pub(super) since: Moment,
}

impl Stored for StoredRelease {
    const FORMAT: Format = Format::Release;
}

/// An unfinished release.
#[derive(Debug)]
pub(super) struct Release {
    pub(super) stored: StoredRelease,
    /// The reason why the last attempt failed; empty until the first one has ended.
    pub(super) why: String,
    /// The reasons of the last hour.
    reasons: HourlyWarnings,
    /// Whether an attempt is running.
    pub(super) runs: bool,
    /// The pause after the next attempt that fails.
    pause: Duration,
    next: Instant,
    /// The receiver of the outcome, until the first attempt has ended.
    pub(super) reply: Option<Reply>,
    /// The commands that cancel the release, while an attempt is running.
    pub(super) cancels: Vec<Request>,
}

/// All unfinished releases by VM.
#[derive(Debug)]
pub(super) struct Releases {
    directory: PathBuf,
    open: BTreeMap<VmId, Release>,
    /// The requests of other nodes, by VM and time of the request, with the time at which a round last listed them.
    taken: BTreeMap<(VmId, Moment), Instant>,
}

impl Releases {
    /// Loads the releases that an earlier process left in `directory`. Renames damaged files only if `writes`.
    pub(super) fn open(directory: PathBuf, writes: bool) -> Self {
        let on_damage = OnDamage::for_writer(writes);
        let mut open = BTreeMap::new();
        for path in files(&directory) {
            let vm = path
                .file_stem()
                .and_then(|name| name.to_str()?.parse().ok());
            match (vm, host::load::<StoredRelease>(&path, on_damage)) {
                (Some(vm), Ok(LoadResult::Value(stored))) => {
                    open.insert(vm, Release::new(stored, None));
                }
                (_, Ok(LoadResult::Missing)) => {}
                (_, Ok(LoadResult::SetAside(aside, why))) => tracing::warn!(
                    "{} cannot be used ({why}): it was renamed to {}; run `vm-autoscale release` again",
                    path.display(),
                    aside.display()
                ),
                (None, Ok(LoadResult::Value(_))) => {
                    tracing::warn!("{} is ignored: its name is not a VMID", path.display());
                }
                (_, Err(e)) => tracing::warn!(
                    "{} cannot be read ({e}): run `vm-autoscale release` again",
                    path.display()
                ),
            }
        }
        Self {
            directory,
            open,
            taken: BTreeMap::new(),
        }
    }

    pub(super) fn get_mut(&mut self, vm: VmId) -> Option<&mut Release> {
        self.open.get_mut(&vm)
    }

    pub(super) fn contains(&self, vm: VmId) -> bool {
        self.open.contains_key(&vm)
    }

    /// Marks the request that another node made for `vm` at `since` as accepted. Returns whether it was marked before.
    pub(super) fn mark_accepted(&mut self, vm: VmId, since: Moment) -> bool {
        self.taken.retain(|_, listed| listed.elapsed() < UNLISTED);
        self.taken.insert((vm, since), Instant::now()).is_some()
    }

    /// Forgets the requests for `vm`, which has left the node. If it returns with its request, the release starts again.
    pub(super) fn forget_requests(&mut self, vm: VmId) {
        self.taken.retain(|(of, _), _| *of != vm);
    }

    /// Adds a release. Its first attempt is due at once.
    pub(super) fn insert(&mut self, vm: VmId, release: Release) {
        self.open.insert(vm, release);
    }

    pub(super) fn remove(&mut self, vm: VmId) -> Option<Release> {
        self.open.remove(&vm)
    }

    /// The VMs whose next attempt is due.
    pub(super) fn due(&self, now: Instant) -> Vec<VmId> {
        let due = |release: &Release| !release.runs && release.next <= now;
        let open = self.open.iter().filter(|(_, release)| due(release));
        open.map(|(vm, _)| *vm).collect()
    }

    /// The guests that are being released, each with the reason why its release is not finished.
    pub(super) fn reasons(&self) -> impl Iterator<Item = (VmId, &str)> {
        self.open
            .iter()
            .map(|(vm, release)| (*vm, release.waits_for()))
    }

    /// All releases, for the state file. `kind_of` looks up the kind of a guest.
    pub(super) fn all(&self, kind_of: impl Fn(VmId) -> GuestKind) -> Vec<OpenRelease> {
        let open = self.open.iter().map(|(vm, release)| OpenRelease {
            vmid: *vm,
            kind: kind_of(*vm),
            by: release.stored.by.clone(),
            since: release.stored.since,
            why: release.waits_for().to_owned(),
        });
        open.collect()
    }

    /// The file of the release of `vm`.
    pub(super) fn file(&self, vm: VmId) -> PathBuf {
        self.directory.join(format!("{vm}.json"))
    }
}

impl Release {
    /// A release whose first attempt is due at once.
    pub(super) fn new(stored: StoredRelease, reply: Option<Reply>) -> Self {
        Self {
            stored,
            why: String::new(),
            reasons: HourlyWarnings::default(),
            runs: false,
            pause: FIRST_PAUSE,
            next: Instant::now(),
            reply,
            cancels: Vec::new(),
        }
    }

    /// Replaces the request by a later one. The next attempt is due at once. Returns the earlier request, and the channel
    /// to its caller if that caller still waits.
    pub(super) fn request_again(&mut self, request: Request) -> (StoredRelease, Option<Reply>) {
        let earlier = self.stored.clone();
        (self.stored.id, self.stored.by) = (request.id, request.by);
        self.next = self.next.min(Instant::now());
        (earlier, self.reply.replace(request.reply))
    }

    /// Whether the caller has waited so long for the first attempt that the release must be stored now.
    pub(super) fn is_overdue(&self) -> bool {
        self.reply.is_some() && self.next.elapsed() >= STORE_WITHIN
    }

    /// The condition that the release waits for, as text.
    pub(super) fn waits_for(&self) -> &str {
        match self.why.as_str() {
            "" => detail::RELEASE_RUNS,
            why => why,
        }
    }

    /// Records that an attempt failed because of `why`. Returns whether the reason is new within the last hour, and the
    /// pause before the next attempt.
    pub(super) fn failed(&mut self, why: String) -> (bool, Duration) {
        let reason = without_numbers(&why);
        let news = without_numbers(&self.why) != reason && self.reasons.is_new(&reason);
        let pause = self.pause;
        self.why = why;
        self.next = Instant::now() + pause;
        self.pause = (pause * 2).min(LONGEST_PAUSE);
        (news, pause)
    }
}

/// Removes the file of a finished release.
pub(super) fn remove_release_file(file: &Path) -> io::Result<()> {
    match host::remove_stored(file, Format::Release) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => Err(e),
        _ => Ok(()),
    }
}

/// The files in `directory`; none if the directory does not exist yet.
fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = match fs::read_dir(directory) {
        Ok(entries) => entries,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Vec::new(),
        Err(e) => {
            tracing::warn!(
                "{} cannot be read ({e}): unfinished releases are not retried",
                directory.display()
            );
            return Vec::new();
        }
    };
    let paths = entries.flatten().map(|entry| entry.path());
    paths
        .filter(|path| path.extension().is_some_and(|e| e == "json"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_survives_the_process_and_a_damaged_file_is_set_aside() {
        let dir = tempfile::tempdir().unwrap();
        let vm: VmId = "101".parse().unwrap();
        let stored = StoredRelease {
            id: 7,
            by: Actor::Root,
            since: Moment::from_millis(1_800_000_000_000),
        };
        let releases = Releases::open(dir.path().join("releases"), true);
        assert!(!releases.contains(vm));
        host::save(&releases.file(vm), &stored).unwrap();
        fs::write(dir.path().join("releases/102.json"), "{").unwrap();
        let mut again = Releases::open(dir.path().join("releases"), true);
        assert_eq!(again.get_mut(vm).unwrap().stored, stored);
        assert!(!again.contains("102".parse().unwrap()));
        assert!(dir.path().join("releases/102.json.damaged").exists());
        remove_release_file(&again.file(vm)).unwrap();
        remove_release_file(&again.file(vm)).unwrap();
        assert!(!Releases::open(dir.path().join("releases"), true).contains(vm));
    }

    #[tokio::test(start_paused = true)]
    async fn a_repeated_release_has_the_new_number_and_is_overdue_within_a_minute() {
        let (by, since) = (Actor::Root, Moment::from_millis(0));
        let mut release = Release::new(StoredRelease { id: 7, by, since }, None);
        let vmid = "101".parse().unwrap();
        let (earlier, _) = release.request_again(Request {
            id: 8,
            command: vm_autoscale_model::Command::Release { vmid },
            by: Actor::Root,
            rights: vm_autoscale_api::CallerRights::Admin,
            key: None,
            reply: oneshot::channel().0,
        });
        assert_eq!((earlier.id, release.stored.id), (7, 8));
        assert!(!release.is_overdue());
        tokio::time::advance(Duration::from_secs(55)).await;
        assert!(release.is_overdue());
    }

    #[tokio::test(start_paused = true)]
    async fn attempts_have_growing_pauses_and_the_same_failure_is_news_once() {
        let stored = StoredRelease {
            id: 7,
            by: Actor::Root,
            since: Moment::from_millis(0),
        };
        let mut releases = Releases::open("/no/such/directory".into(), true);
        let vm: VmId = "101".parse().unwrap();
        releases.insert(vm, Release::new(stored, None));
        assert_eq!(releases.due(Instant::now()), [vm]);
        let release = releases.get_mut(vm).unwrap();
        let locked = || "locked".to_owned();
        assert_eq!(release.failed(locked()), (true, FIRST_PAUSE));
        assert_eq!(release.failed(locked()), (false, FIRST_PAUSE * 2));
        for _ in 0..5 {
            release.failed(locked());
        }
        assert_eq!(
            release.failed("no quorum".to_owned()),
            (true, LONGEST_PAUSE)
        );
        let reasons = [
            "locked",
            "no quorum",
            "failed after 1 s",
            "failed after 2 s",
        ];
        let news = reasons.map(|why| release.failed(why.to_owned()).0);
        assert_eq!(news, [false, false, true, false]);
        assert_eq!(releases.due(Instant::now()), []);
        assert_eq!(releases.due(Instant::now() + LONGEST_PAUSE), [vm]);
    }
}
