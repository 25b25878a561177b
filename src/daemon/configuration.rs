//! The configuration of the running daemon: the node's own file, which has priority over the cluster's file. This
//! module watches the cluster's file.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::task::spawn_blocking;

use super::DaemonError;
use super::startup::from_disk;
use crate::commands::Reread;
use vm_autoscale_cluster::{self as cluster, FilesError, Mounted, SharedSettings};
use vm_autoscale_host::Job;
use vm_autoscale_host::paths::Layout;
use vm_autoscale_model::{Hook, Moment, Pause, Settings};
use vm_autoscale_notify as notify;
use vm_autoscale_present::detail;

/// The interval of the checks of the cluster's file. /etc/pve does not announce changes by other nodes (pve-cluster:
/// pmxcfs.c sends no notifications).
const REREAD_INTERVAL: Duration = Duration::from_secs(30);
/// The time limit for the first check, at the start.
const FIRST_READ_LIMIT: Duration = Duration::from_secs(2);
/// The time for which a later check may delay the daemon. The result of a slower check is used the next time.
const GLANCE: Duration = Duration::from_millis(20);

/// The active settings, and the errors of the present files.
#[derive(Debug)]
pub(super) struct Configuration {
    layout: Layout,
    pub(super) settings: Arc<Settings>,
    /// The digest of `settings`, for the report to the other nodes.
    pub(super) digest: String,
    pub(super) notify: notify::Settings,
    /// The reason why the present files are not active, if they are not.
    pub(super) rejected: Option<String>,
    /// The pause that is active while the settings of the cluster are unknown.
    pub(super) hold: Option<Pause>,
    /// The time of the last change of the node's own file when it was read.
    pub(super) modified: Option<Moment>,
    known: SharedSettings,
    watcher: Job<Result<Option<String>, FilesError>>,
    /// When the next check of the cluster's file is due.
    next_read: Instant,
    /// Whether valid settings are stored on disk. A dry run stores nothing.
    keeps: bool,
    /// The hooks for the API, which runs in parallel to the ticks.
    hooks: watch::Sender<BTreeMap<String, Hook>>,
}

impl Configuration {
    pub(super) async fn open(layout: &Layout, keeps: bool) -> Result<Self, DaemonError> {
        let mut watcher = Job::default();
        let known = match watcher.run_within(FIRST_READ_LIMIT, cluster_file_reader(layout)).await {
            Some(Ok(text)) => SharedSettings::Text(text),
            Some(Err(why)) => SharedSettings::Unread(why.to_string()),
            None => {
                SharedSettings::Unread(format!("no answer for {} s", FIRST_READ_LIMIT.as_secs()))
            }
        };
        let shared = known.clone();
        let read = move |layout: &Layout| cluster::active_settings(layout, &shared);
        let active = from_disk(&layout.config_file(), layout, read).await??;
        let mut configuration = Self {
            layout: layout.clone(),
            settings: Arc::default(),
            digest: String::new(),
            notify: notify::Settings::default(),
            rejected: None,
            hold: None,
            modified: None,
            known,
            watcher,
            next_read: Instant::now(),
            keeps,
            hooks: watch::Sender::default(),
        };
        // A rejection is kept in `rejected`.
        let _ = configuration.activate(Ok(active));
        Ok(configuration)
    }

    /// Whether the cluster's file differs from the last version that was read. Waits at most [`GLANCE`].
    pub(super) async fn has_changed(&mut self) -> bool {
        let is_due = !self.watcher.is_idle() || self.next_read <= Instant::now();
        is_due && self.read_cluster_file().await
    }

    /// As [`Self::has_changed`], also if no check is due.
    pub(super) async fn read_cluster_file(&mut self) -> bool {
        let read = cluster_file_reader(&self.layout);
        let Some(seen) = self.watcher.run_within(GLANCE, read).await else {
            return false;
        };
        self.next_read = Instant::now() + REREAD_INTERVAL;
        match seen {
            Ok(text) if self.known != SharedSettings::Text(text.clone()) => {
                self.known = SharedSettings::Text(text);
                true
            }
            // An unreadable file is no change.
            _ => false,
        }
    }

    /// Stores the settings that this agent has just written for the cluster, so that they do not count as a change.
    pub(super) fn note_written(&mut self, text: String) {
        self.known = SharedSettings::Text(Some(text));
    }

    /// Returns a function that reads the node's own file again and combines it with the known settings of the cluster.
    /// The function blocks while the disk does not respond.
    pub(super) fn reread_task(&self) -> impl FnOnce() -> Reread + Send + 'static {
        let layout = self.layout.clone();
        let known = self.known.clone();
        move || cluster::active_settings(&layout, &known).map_err(|error| error.to_string())
    }

    /// The hooks; the receiver gets each later change.
    pub(super) fn hooks(&self) -> watch::Receiver<BTreeMap<String, Hook>> {
        self.hooks.subscribe()
    }

    /// The names of the active files, as text for people.
    pub(super) fn origin(&self) -> String {
        let own = self.layout.config_file().display().to_string();
        match &self.known {
            SharedSettings::Text(Some(_)) => detail::layered_files(&own, cluster::CONFIG),
            _ => own,
        }
    }

    /// Applies the configuration that was read. An invalid file changes nothing.
    ///
    /// # Errors
    /// The reason why all settings stay active, or why the last valid file of the cluster is used instead of the
    /// present one.
    pub(super) fn activate(&mut self, read: Reread) -> Result<(), String> {
        // An admin who asks for a reload can have edited the cluster's file since the last check.
        self.next_read = Instant::now();
        match read {
            Ok(active) => {
                for warning in &active.loaded.warnings {
                    tracing::warn!("{warning}");
                }
                if let Some(first) = active.loaded.overridden.first() {
                    tracing::info!("/etc/pve/{}:{first}", cluster::CONFIG);
                }
                self.settings = Arc::new(active.loaded.settings);
                self.digest = cluster::digest(&self.settings);
                self.hooks.send_replace(self.settings.hooks.clone());
                self.notify = active.loaded.notify;
                self.rejected = active.rejected.map(|error| error.to_string());
                self.hold = active.hold;
                self.modified = active.modified;
                if self.rejected.is_none() && self.keeps {
                    self.keep_known();
                }
            }
            Err(why) => self.rejected = Some(why),
        }
        self.rejected.clone().map_or(Ok(()), Err)
    }

    /// Stores the cluster's valid file on the node's own disk, for a start without /etc/pve.
    fn keep_known(&self) {
        let layout = self.layout.clone();
        let known = self.known.clone();
        spawn_blocking(move || {
            if let Err(e) = known.write_local_copy(&layout) {
                let path = layout.last_good_config();
                tracing::warn!("cannot write {}: {e}", path.display());
            }
        });
    }
}

fn cluster_file_reader(
    layout: &Layout,
) -> impl FnOnce() -> Result<Option<String>, FilesError> + use<> {
    let files = Mounted::new(layout.clone());
    move || cluster::read_settings(&files)
}
